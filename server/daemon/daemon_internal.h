#ifndef SERVER_DAEMON_DAEMON_INTERNAL_H
#define SERVER_DAEMON_DAEMON_INTERNAL_H

/* What the files of the host share. */

#include "server/daemon/daemon.h"

/* --- daemon_http.c --- */

/* The configuration's limits have changed. */
void daemon_reload_http(struct daemon *daemon);

/* --- daemon_metrics.c --- */

int daemon_metrics_start(struct daemon *daemon, struct errmsg *err);
/* Updates the gauges that are read off the parts: when a client asks for metrics, and before each
 * interval ends. All parts must have started. */
void daemon_metrics_read(struct daemon *daemon);
/* Ends the interval when it is over. */
void daemon_metrics_tick(struct daemon *daemon, uint64_t now_ms);

/* --- daemon_coordinate.c --- */

void daemon_coordinate_tick(struct daemon *daemon, uint64_t now_ms);

/* --- daemon_security.c. Each returns 0, or -1 with `err` --- */

/* Before any part starts: reads certificates and kept tokens. */
int daemon_security_start(struct daemon *daemon, struct errmsg *err);
/* Gossip has started: its keys open the server port, too. */
int daemon_security_use_keys(struct daemon *daemon, struct errmsg *err);
/* Logs which ports are open to whom, unless all are closed to strangers. */
void daemon_security_report(const struct daemon *daemon);

/* A reload in two steps, so that a failure between them changes nothing. */
struct daemon_certificates {
    struct tls_context *https, *rpc; /* owned; NULL: the port has no files */
};
int daemon_certificates_read(const struct config *config, struct daemon_certificates *out,
                             struct errmsg *err);
void daemon_certificates_free(const struct daemon_certificates *certificates);
/* Takes the certificates, and the tokens and verify_ keys of `config`. */
void daemon_security_reload(struct daemon *daemon, const struct config *config,
                            const struct daemon_certificates *certificates);

/* For v1.set_token; `context` is the host. */
int daemon_set_token(void *context, enum acl_use use, struct slice secret, struct errmsg *err);
/* Sets the gauges of certificates, and logs their faults once a day. */
void daemon_certificates_watch(struct daemon *daemon);
void daemon_security_stop(struct daemon *daemon);

/* --- daemon_watch.c --- */

/* Ends all watches, and starts those of `config`, which is borrowed for the call; NULL: none. */
void daemon_watches_set(struct daemon *daemon, const struct config *config);
/* Starts those again that have ended. */
void daemon_watches_tick(struct daemon *daemon);

#endif
