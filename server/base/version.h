#ifndef SERVER_BASE_VERSION_H
#define SERVER_BASE_VERSION_H

#define PROCONSUL_VERSION "0.3.0"
/* Goes up with a version that writes what earlier ones cannot read. */
#define PROCONSUL_FORMAT 3
/* The Consul whose behaviour we answer with; clients branch on it. */
#define PROCONSUL_CONSUL_VERSION "1.8.7"

#endif
