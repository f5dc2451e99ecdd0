#ifndef SERVER_DIAGNOSTICS_AUDIT_AUDIT_H
#define SERVER_DIAGNOSTICS_AUDIT_AUDIT_H

/* Audits the site for `proconsul doctor` and the web UI. Any server can run an audit, also without
 * a leader. An audit only reads, and nothing runs between two audits.
 *
 * The HTTP ports of other hosts are usually unreachable. The server therefore sends each member a
 * gossip datagram with a random ticket. The member then connects to that server's port, has its
 * tokens checked, and sends a report (audit_responder.h).
 *
 * A problem that an election or a switchover also causes is reported only if it lasts. The audit
 * repeats its checks in rounds until each such finding has disappeared or lasted long enough. */

#include <sys/queue.h>
#include <uv.h>

#include "server/diagnostics/audit/audit_findings.h"
#include "server/state/tables/acl.h"

enum {
    AUDIT_REPORT_BYTES_MAX = 32 * 1024, /* maximum size of a host's report */
    AUDIT_WAITERS_MAX = 64,             /* maximum number of requests that wait for an audit */
    AUDIT_HOST_WAITERS_MAX = 32,        /* A host's token is refused once this many are waiting. */
};

#define AUDIT_CHECK_PATH "/v1/operator/doctor/check"
#define AUDIT_REPORT_PATH "/v1/operator/doctor/report"

/* The first byte of an audit's gossip datagram. The ticket follows it. */
enum audit_message {
    AUDIT_MESSAGE_CALL = 'c', /* The server asks for a report. */
    /* A host that cannot connect to the server sends a short report after the ticket. */
    AUDIT_MESSAGE_REPORT = 'r',
};

struct audit;
struct config;
struct membership;
struct patroni_index;
struct replica;
struct replica_vitals;
struct router;

/* All pointers are borrowed until audit_free. */
struct audit_options {
    uv_loop_t *loop;
    const struct config *config;
    struct replica *replica;
    struct membership *membership;
    struct router *router;
    struct patroni_index *patroni;
};

/* A request for an audit. The caller embeds it in its own state. */
struct audit_waiter {
    /* Called once. If `finished` is true, audit_put_result has the result. Otherwise the server is
     * stopping. */
    void (*done)(struct audit_waiter *waiter, bool finished);
    uint64_t settle_ms; /* No finding has to last longer than this. */
    bool from_host;     /* The request has a host's token, and yields to those of operators. */
    /* The remaining fields are private. */
    TAILQ_ENTRY(audit_waiter) entry;
    bool served; /* The running audit began after the request. */
};

/* Returns an idle auditor, which the caller frees with audit_free, or NULL if memory runs out. */
struct audit *audit_new(const struct audit_options *options);
/* Fails the waiting requests and frees the auditor in a later loop iteration. Accepts NULL. */
void audit_free(struct audit *audit);

/* Waits for an audit that begins after this call. Waiting requests share one. `waiter` must stay
 * valid until it is done or cancelled. Returns false if too many requests are waiting. */
bool audit_wait(struct audit *audit, struct audit_waiter *waiter);
/* Withdraws a request that is not done. An audit for which nobody waits ends early. */
void audit_cancel(struct audit *audit, struct audit_waiter *waiter);
/* Returns the milliseconds since the last audit finished. Returns UINT64_MAX if there was none,
 * or if its findings had to last for less than `settle_ms`. */
uint64_t audit_age_ms(const struct audit *audit, uint64_t settle_ms);
/* Appends the result of the last audit as a JSON object, with what `caller` may see. */
void audit_put_result(const struct audit *audit, const struct caller *caller, struct buffer *out);
/* Like audit_put_result, but with the findings that this server has now from its own knowledge of
 * the servers and members. It asks no host, and does not read the store. */
void audit_put_quick(const struct audit *audit, const struct caller *caller, struct buffer *out);
/* Returns how many more of these servers can fail without a loss of quorum. It can be negative. */
int audit_spare_servers(const struct replica_vitals *servers, size_t count);

/* --- the requests of hosts; `ticket` is untrusted --- */

/* Checks the token that a host uses for `use`, which has the permissions of `caller`. Appends a
 * JSON array to `out`. For the DNS token, it has [name, answer, node, service] for each primary
 * that the token may read. Returns false if the ticket is not in use. */
bool audit_check_token(struct audit *audit, const struct uuid *ticket, enum acl_use use,
                       const struct caller *caller, struct buffer *out);
/* Takes a host's report. Returns false if the ticket is not in use or the report is malformed. */
bool audit_take_report(struct audit *audit, const struct uuid *ticket, struct slice report);

#endif
