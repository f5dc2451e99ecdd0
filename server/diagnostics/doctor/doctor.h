#ifndef SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_H
#define SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_H

/* Checks the site for `proconsul doctor` and the web UI. Any server can run it, also without
 * a leader. A run only reads, and nothing happens between two runs.
 *
 * The HTTP ports of other hosts are usually unreachable. The server therefore sends each member a
 * gossip datagram with a random ticket. The member then connects to that server's port, has its
 * tokens checked, and sends a report (doctor_responder.h).
 *
 * A problem that an election or a switchover also causes is reported only if it lasts. The run
 * repeats its checks in rounds until each such finding has disappeared or lasted long enough. */

#include <sys/queue.h>
#include <uv.h>

#include "server/diagnostics/doctor/doctor_findings.h"
#include "server/state/tables/acl.h"

enum {
    DOCTOR_REPORT_BYTES_MAX = 32 * 1024, /* maximum size of a host's report */
    DOCTOR_WAITERS_MAX = 64,             /* maximum number of requests that wait for a run */
    DOCTOR_HOST_WAITERS_MAX = 32,        /* A host's token is refused once this many are waiting. */
};

#define DOCTOR_CHECK_PATH "/v1/operator/doctor/check"
#define DOCTOR_REPORT_PATH "/v1/operator/doctor/report"

/* The first byte of a gossip datagram of doctor. The ticket follows it. */
enum doctor_message {
    DOCTOR_MESSAGE_CALL = 'c', /* The server asks for a report. */
    /* A host that cannot connect to the server sends a short report after the ticket. */
    DOCTOR_MESSAGE_REPORT = 'r',
};

struct doctor;
struct catalog_check;
struct config;
struct membership;
struct patroni_cache;
struct consensus;
struct consensus_vitals;
struct router;

/* All pointers are borrowed until doctor_free. */
struct doctor_options {
    uv_loop_t *loop;
    const struct config *config;
    struct consensus *consensus;
    struct membership *membership;
    struct router *router;
    struct patroni_cache *patroni;
};

/* A request for a run. The caller embeds it in its own state. */
struct doctor_waiter {
    /* Called once. If `finished` is true, doctor_put_result has the result. Otherwise the server is
     * stopping. */
    void (*done)(struct doctor_waiter *waiter, bool finished);
    uint64_t settle_ms; /* No finding has to last longer than this. */
    bool from_host;     /* The request has a host's token, and yields to those of operators. */
    /* The remaining fields are private. */
    TAILQ_ENTRY(doctor_waiter) entry;
    bool served; /* The current run began after the request. */
};

/* Returns an idle doctor, which the caller frees with doctor_free, or NULL if memory runs out. */
struct doctor *doctor_new(const struct doctor_options *options);
/* Fails the waiting requests and frees the doctor in a later loop iteration. Accepts NULL. */
void doctor_free(struct doctor *doctor);

/* Waits for a run that begins after this call. Waiting requests share one. `waiter` must stay
 * valid until it is done or cancelled. Returns false if too many requests are waiting. */
bool doctor_wait(struct doctor *doctor, struct doctor_waiter *waiter);
/* Withdraws a request that is not done. A run for which nobody waits ends early. */
void doctor_cancel(struct doctor *doctor, struct doctor_waiter *waiter);
/* Returns the milliseconds since the last run finished. Returns UINT64_MAX if there was none,
 * or if its findings had to last for less than `settle_ms`. */
uint64_t doctor_age_ms(const struct doctor *doctor, uint64_t settle_ms);
/* Appends the result of the last run as a JSON object, with what `caller` may see. */
void doctor_put_result(const struct doctor *doctor, const struct caller *caller,
                       struct buffer *out);
/* Like doctor_put_result, but with the findings that this server has now from its own knowledge of
 * the servers and members. It asks no host, and reads only autopilot's settings from the store. */
void doctor_put_quick(const struct doctor *doctor, struct store_txn *txn,
                      const struct caller *caller, struct buffer *out);
/* Returns true if the server is up, is a voter, and may use its vote. */
bool doctor_server_votes(const struct consensus_vitals *server);
/* Returns how many more of these servers can fail without a loss of quorum. It can be negative. */
int doctor_spare_servers(const struct consensus_vitals *servers, size_t count);
/* Returns true if this server knows that a leader has a majority now. A server remembers its leader
 * for seconds after the majority has failed, so knowing a leader is not enough. */
bool doctor_has_quorum(const struct consensus *consensus);
/* Returns true if Patroni fails this critical check by design: the check asks for a role that the
 * member does not have, or a replica has the tag noloadbalance. The result reveals no lock that
 * `caller` may not read, unless that is NULL. Borrows the arguments. */
bool doctor_check_is_expected(struct store_txn *txn, const struct caller *caller,
                              const struct catalog_check *check);

/* The progress of a search for aliases. Zero it to begin, and free `next` afterwards. */
struct doctor_aliases {
    struct buffer next; /* the key at which the scan of the services continues */
    bool done;
};

/* Adds the aliases that lead to no address to `findings`. An alias is a service whose address is
 * another name in the DNS domain. Does a few milliseconds of work, so call it until aliases->done
 * is set. Borrows the arguments. A failure of the transaction also ends the search. */
void doctor_aliases_step(struct doctor_aliases *aliases, const struct config *config,
                         struct store_txn *txn, struct doctor_findings *findings);

/* --- the requests of hosts; `ticket` is untrusted --- */

/* Checks the token that a host uses for `use`, which has the permissions of `caller`. Appends a
 * JSON array to `out`. For the DNS token, it has [name, answer, node, service] for each primary
 * that the token may read. Returns false if the ticket is not in use. */
bool doctor_check_token(struct doctor *doctor, const struct uuid *ticket, enum acl_use use,
                        const struct caller *caller, struct buffer *out);
/* Takes a host's report. Returns false if the ticket is not in use or the report is malformed. */
bool doctor_take_report(struct doctor *doctor, const struct uuid *ticket, struct slice report);
/* Adds a finding for each member that runs twice. `now_ms` is uv_now(). Any agent may call it. */
void doctor_check_clones(const struct membership *membership, uint64_t now_ms,
                         struct doctor_findings *findings);

#endif
