#ifndef SERVER_DAEMON_DAEMON_INTERNAL_H
#define SERVER_DAEMON_DAEMON_INTERNAL_H

/* What the files of the host share. */

#include "server/daemon/daemon.h"

/* --- host_http.c --- */

/* The configuration's limits have changed. */
void host_reload_http(struct host *host);

/* --- host_metrics.c --- */

int host_metrics_start(struct host *host, struct errmsg *err);
/* Updates the gauges that are read off the parts: when a client asks for metrics, and before each
 * interval ends. All parts must have started. */
void host_metrics_read(struct host *host);
/* Ends the interval when it is over. */
void host_metrics_tick(struct host *host, uint64_t now_ms);

/* --- host_coordinate.c --- */

void host_coordinate_tick(struct host *host, uint64_t now_ms);

/* --- host_security.c. Each returns 0, or -1 with `err` --- */

/* Before any part starts: reads certificates and kept tokens. */
int host_security_start(struct host *host, struct errmsg *err);
/* Gossip has started: its keys open the server port, too. */
int host_security_use_keys(struct host *host, struct errmsg *err);
/* Logs which ports are open to whom, unless all are closed to strangers. */
void host_security_report(const struct host *host);

/* A reload in two steps, so that a failure between them changes nothing. */
struct host_certificates {
    struct tls_context *https, *rpc; /* owned; NULL: the port has no files */
};
int host_certificates_read(const struct config *config, struct host_certificates *out,
                           struct errmsg *err);
void host_certificates_free(const struct host_certificates *certificates);
/* Takes the certificates, and the tokens and verify_ keys of `config`. */
void host_security_reload(struct host *host, const struct config *config,
                          const struct host_certificates *certificates);

/* For v1.set_token; `context` is the host. */
int host_set_token(void *context, enum acl_use use, struct slice secret, struct errmsg *err);
/* Sets the gauges of certificates, and logs their faults once a day. */
void host_certificates_watch(struct host *host);
void host_security_stop(struct host *host);

/* --- host_watch.c --- */

/* Ends all watches, and starts those of `config`, which is borrowed for the call; NULL: none. */
void host_watches_set(struct host *host, const struct config *config);
/* Starts those again that have ended. */
void host_watches_tick(struct host *host);

#endif
