#ifndef SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_RESPONDER_H
#define SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_RESPONDER_H

/* The part of doctor (doctor.h) that runs on every server and client agent. When a server asks
 * for a report, the host opens a connection to that server. It presents each of its tokens,
 * compares its DNS answers with the server's, and sends its findings. The connection is separate
 * from the one that carries Patroni's requests, and is closed afterwards. */

#include <sys/queue.h>
#include <uv.h>

#include "server/diagnostics/doctor/doctor_findings.h"

struct config;
struct dns_server;
struct membership;
struct consensus;
struct trust;

/* The caller sets the members up to `settings`, and zeroes the rest. The pointers are borrowed
 * until doctor_responder_stop. */
struct doctor_responder {
    uv_loop_t *loop;
    const struct config *config;
    const struct trust *trust;
    struct membership *membership;
    struct consensus *consensus; /* NULL on a client agent */
    struct dns_server *dns;      /* NULL if DNS is off */
    void *context;
    /* The first begins the measurements that `inspect` needs. The report waits while the second
     * returns true, which it must do for at most a few seconds. */
    void (*measure)(void *context);
    bool (*is_measuring)(void *context);
    /* Adds the findings that this host has about itself, without a node. */
    void (*inspect)(void *context, struct doctor_findings *findings);
    /* Returns an owned object with the digests of the generated files, or NULL. */
    json_t *(*files)(void *context);
    /* On a server, returns an owned object with the settings that all servers should share. */
    json_t *(*settings)(void *context);
    LIST_HEAD(, doctor_session) sessions; /* at most one for each server */
};

/* Starts a report to the member `server`, which has sent the untrusted `ticket`. Does nothing if
 * that is not a server of this cluster, or if a report to it is in progress. It may be called from
 * a gossip callback. */
void doctor_responder_call(struct doctor_responder *responder, struct slice server,
                           const struct uuid *ticket);
/* Abandons the reports in progress. Their memory is freed in a later loop iteration. */
void doctor_responder_stop(struct doctor_responder *responder);

#endif
