#ifndef SERVER_BASE_VERSION_H
#define SERVER_BASE_VERSION_H

/* The version numbers of Proconsul and of the Consul release that it emulates. */

#define PROCONSUL_VERSION "1.4.0"

/* The Consul version that Proconsul emulates and reports. Clients choose their behaviour based on
 * this version. It is the latest one whose API was compared with Proconsul's. */
#define PROCONSUL_CONSUL_VERSION "1.21.4"

#endif
