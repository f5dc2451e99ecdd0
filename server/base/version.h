#ifndef SERVER_BASE_VERSION_H
#define SERVER_BASE_VERSION_H

/* The version numbers of Proconsul, of its data format and of the Consul release that it
 * emulates. */

#define PROCONSUL_VERSION "0.4.0"
/* The version of Proconsul's data format. Increment it when a release writes data that earlier
 * releases cannot read. */
#define PROCONSUL_FORMAT 4
/* The Consul version that Proconsul emulates and reports. Clients choose their behaviour based on
 * this version. It is the latest one whose API was compared with Proconsul's. */
#define PROCONSUL_CONSUL_VERSION "1.21.4"

#endif
