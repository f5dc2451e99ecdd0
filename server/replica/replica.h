#ifndef SERVER_REPLICA_REPLICA_H
#define SERVER_REPLICA_REPLICA_H

/* This server's replica of the state: the Raft core, its log, its peers, and the store that the log
 * is applied to, driven by the loop. Writes go in as commands, reads wait here until the local
 * store may answer them. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/net/link.h"
#include "server/state/autopilot.h"
#include "server/state/command.h"

struct membership;
struct metrics;
struct port;
struct replica;
struct watch_table;

/* What may change while the replica runs. */
struct replica_limits {
    uint64_t snapshot_threshold;   /* entries since the last snapshot, for the next one */
    uint32_t snapshot_interval_ms; /* between looks whether one is due */
    uint64_t trailing_logs;        /* entries kept before a snapshot */
};

/* What is pointed to is borrowed for the replica's life. */
struct replica_options {
    uv_loop_t *loop;
    struct link_identity self; /* its cluster_id is not looked at: the replica keeps that itself */
    const char *bind_addr;     /* where to listen, on self.server_port */
    const char *data_dir;      /* NULL: nothing is kept */
    uint32_t bootstrap_expect; /* so many servers form a new cluster; 0: this one only joins */
    uint32_t raft_multiplier;  /* of all times in Raft, at least 1 */
    uint32_t rpc_hold_timeout_ms;      /* how long requests wait for a leader */
    uint32_t disk_stall_timeout_ms;    /* a leader whose disk hangs hands over; 0: never */
    uint64_t state_bytes_max;          /* of the store */
    struct autopilot_config autopilot; /* what a new cluster begins with */
    struct replica_limits limits;
    bool journal;              /* this server writes to the journal */
    const struct trust *trust; /* who may use the server port (net/port.h); NULL: anybody */
    struct watch_table *watches;
    struct metrics *metrics; /* NULL: nothing is counted */
    /* On the loop: another server leads now, or none. May be NULL. */
    void (*on_leader_changed)(void *context);
    /* On the loop: another server holds other members for failed than before. May be NULL. */
    void (*on_failure_report)(void *context);
    void *context;
};

/* Opens log and store in data_dir. Until replica_start the store may be read, nothing more. */
int replica_open(const struct replica_options *options, struct replica **out, struct errmsg *err);
/* Listens, finds the others through `membership`, which must stay until replica_stop, and takes
 * part in the cluster. On failure the replica can only be freed. */
int replica_start(struct replica *replica, struct membership *membership, struct errmsg *err);
/* Valid until replica_free. */
struct store *replica_store(const struct replica *replica);
/* The server port, for other protocols on it; it closes with replica_stop. */
struct port *replica_port(const struct replica *replica);
/* Zero while none is known. Valid until replica_free. */
const struct uuid *replica_cluster_id(const struct replica *replica);
void replica_set_limits(struct replica *replica, const struct replica_limits *limits);
/* Before an orderly stop: a leader hands leadership to another server, so that nobody has to wait
 * for an election. `done` is called once, later, on the loop: when this server does not lead, or
 * gave up after a second. */
void replica_hand_over(struct replica *replica, void (*done)(void *context), void *context);
/* Stops: takes no more requests, fails those that wait, closes peers and log. The store stays
 * readable. */
void replica_stop(struct replica *replica);
/* replica_stop, if that was not called, and closes the store: nobody may have a transaction open.
 * NULL is accepted. */
void replica_free(struct replica *replica);

/* A member joined, failed, came back or left: dial it, and see whether a new cluster can be formed.
 */
void replica_members_changed(struct replica *replica);

/* --- who is alive --- */

/* This server gets no answer from these members: their node ids, 16 bytes each, ascending. Copied,
 * and told to the other servers if it is news. */
void replica_report_failures(struct replica *replica, struct slice ids);
/* How many voters hold the member for failed, by their own observation, and how many there are.
 * Their names are appended to `names`, unless that is NULL. */
size_t replica_failure_reporters(const struct replica *replica, const struct uuid *member,
                                 size_t *voters, struct buffer *names);

/* --- errors --- */

/* Why the replica did not do what it was asked. */
enum replica_error {
    REPLICA_OK = 0,
    REPLICA_ENOLEADER = -601,    /* none was found within rpc_hold_timeout */
    REPLICA_ELOST = -602,        /* the leader changed meanwhile; the outcome is unknown */
    REPLICA_EBUSY = -603,        /* a queue is full: nothing was done, and it may be tried again */
    REPLICA_EUNANSWERED = -604,  /* by the leader, in time; the outcome is unknown */
    REPLICA_EUNCOMMITTED = -605, /* in time; the outcome is unknown */
    REPLICA_EMALFORMED = -606,
    REPLICA_EUNKNOWN = -607, /* the leader has an older version, without this kind of command */
    REPLICA_ETOOLARGE = -608,
    REPLICA_ELOGFULL = -609,  /* no space for the log */
    REPLICA_EDISK = -610,     /* the log's disk hangs */
    REPLICA_EFULL = -611,     /* no space for the state */
    REPLICA_EFULLHERE = -612, /* this server had none, so its state is not up to date */
    REPLICA_ESTOPPED = -613,
    REPLICA_EREFUSED = -614, /* by a leader of another version, for a reason of its own */
};
/* The text for a client. */
const char *replica_strerror(enum replica_error error);

/* --- writes --- */

/* Called once, on the loop, never from inside replica_propose. `result` is filled only with
 * REPLICA_OK: the command was applied here. */
typedef void (*replica_propose_done)(void *context, enum replica_error error,
                                     const struct command_result *result);

/* Sends an encoded command into the log, through the leader wherever it is; waits inside up to
 * rpc_hold_timeout for a leader; REPLICA_EBUSY at once when too much waits already. The command is
 * copied. The answer comes from this server's own apply. */
void replica_propose(struct replica *replica, struct slice command, replica_propose_done done,
                     void *context);

/* The same, and what the command does is written into the journal, with a copy of the evidence.
 * This server adds its name. */
void replica_attest(struct replica *replica, struct slice command,
                    const struct journal_entry *evidence, replica_propose_done done, void *context);
/* Writes a copy of the entry into the journal as soon as there is a leader; its time is now, unless
 * it has one. It is lost if the process ends before, or too many wait. */
void replica_note(struct replica *replica, const struct journal_entry *note);

/* --- reads --- */

enum replica_consistency { REPLICA_DEFAULT, REPLICA_CONSISTENT, REPLICA_STALE };

/* What a read may say of its freshness. */
struct replica_freshness {
    bool known_leader;
    /* How old the store may be: since the leader was heard, or since nothing that it said could be
     * applied for want of space. */
    uint64_t last_contact_ms;
};

/* With REPLICA_OK the local store may be read now, in this call: it is as fresh as the mode
 * promises. */
typedef void (*replica_read_done)(void *context, enum replica_error error,
                                  const struct replica_freshness *freshness);

/* Embedded in the caller's request, so that a vanished client can withdraw it. */
struct replica_read {
    replica_read_done done;
    void *context;
    /* The replica's. */
    enum replica_consistency consistency;
    uint64_t start_ns; /* by uv_hrtime, for the metrics */
    uint64_t deadline_ms;
    uint64_t sent_ms;
    uint64_t index;
    int state;
    TAILQ_ENTRY(replica_read) entry;
};

/* Calls done at once when the store may be read right away (stale; the leader within its lease),
 * else later; holds the read up to rpc_hold_timeout while no leader is known. */
void replica_read(struct replica *replica, struct replica_read *read,
                  enum replica_consistency consistency, replica_read_done done, void *context);
/* The read is not wanted any more; done is not called. No effect on one that was answered. */
void replica_read_cancel(struct replica *replica, struct replica_read *read);

/* For blocking queries that wake later: freshness as of now. */
void replica_freshness(const struct replica *replica, struct replica_freshness *out);
/* False while the store is empty because there is no space to rebuild the state: nothing may be
 * concluded from what is not in it. */
bool replica_has_state(const struct replica *replica);

/* --- sessions --- */

/* Restarts a session's TTL timer on the leader. `found` is false when it has
 * ended. When found, the local store is up to date enough to show the session in this call.
 * `sender` is copied, as evidence for the day when the session expires; it may be NULL. */
typedef void (*replica_renew_done)(void *context, enum replica_error error, bool found);
void replica_session_renew(struct replica *replica, const struct uuid *id,
                           const struct journal_entry *sender, replica_renew_done done,
                           void *context);

/* --- what operators ask of the leader --- */

enum replica_operation {
    REPLICA_HEALTH = 1,     /* answer: replica_health_decode */
    REPLICA_REMOVE_ID,      /* argument: a node id */
    REPLICA_REMOVE_ADDRESS, /* argument: "ip:port" */
    REPLICA_TRANSFER,       /* argument: a node id, or empty: whoever is best */
    REPLICA_OPERATION_LAST = REPLICA_TRANSFER,
};
/* Called once, on the loop, never from inside replica_operate. `failure` is NULL when it was done,
 * else the text for a 500. `answer` is borrowed for the call. */
typedef void (*replica_operate_done)(void *context, const char *failure, struct slice answer);
/* Has the leader do it, wherever it is; waits up to rpc_hold_timeout. The argument is copied. */
void replica_operate(struct replica *replica, enum replica_operation operation,
                     struct slice argument, replica_operate_done done, void *context);
/* Before a stop for good: has the leader take this server out of the configuration, so that quorums
 * get smaller, and tells the others. `done` is called once, later, whether or not that worked. */
void replica_leave(struct replica *replica, void (*done)(void *context), void *context);

enum { REPLICA_ADDRESS_BYTES = 96 }; /* of a server in the configuration, with its port */
/* What the leader knows of one server. */
struct replica_server_health {
    char id[UUID_TEXT_BYTES + 1];
    char name[128];
    char address[REPLICA_ADDRESS_BYTES]; /* "ip:port", or a name's, of peers.json */
    uint8_t status;                      /* enum member_status, 0: no member */
    bool leader, voter, healthy;
    uint64_t last_contact_ms; /* UINT64_MAX: none yet */
    uint64_t last_term, last_index;
    int64_t stable_s; /* Unix time since when it is healthy, or not */
};
enum { REPLICA_HEALTH_MAX = 16 };
struct replica_health {
    bool healthy;
    uint32_t failure_tolerance;
    size_t count;
    struct replica_server_health servers[REPLICA_HEALTH_MAX];
};
/* False for bytes that are none. */
bool replica_health_decode(struct slice bytes, struct replica_health *out);

/* --- workers of others --- */

/* While a worker reads the store, or counts on the replica to be there when it is done: stopping
 * waits for it. On the loop; each hold needs its release. */
void replica_store_hold(struct replica *replica);
void replica_store_release(struct replica *replica);
/* The servers as of what is applied here, copied. False while that is not known: they change. */
struct raft_configuration;
bool replica_configuration(const struct replica *replica, struct raft_configuration *out);

/* --- looking in --- */

bool replica_is_leader(const struct replica *replica);
/* "ip:port" of the leader's server port into `out`, "" when none is known. */
void replica_leader_address(const struct replica *replica, char *out, size_t out_bytes);
/* Visits the servers of the Raft configuration; returns how many there are. */
struct replica_peer {
    char id[UUID_TEXT_BYTES + 1];
    char name[128];
    char address[REPLICA_ADDRESS_BYTES];
    bool voter;
    bool leader;
    bool connected; /* to this server, or it is this one */
};
size_t replica_peers(const struct replica *replica, struct replica_peer *out, size_t out_max);
/* What a server tells the others of its condition, once a second. */
struct replica_condition {
    char version[32];
    uint64_t applied_index;
    uint64_t sync_us; /* of its log: a mean in which the last syncs count most */
    uint64_t state_bytes, disk_free_bytes;
    bool short_of_space, disk_stalled;
};
struct replica_vitals {
    struct replica_peer peer;
    bool heard;                         /* by this server, in the last seconds */
    struct replica_condition condition; /* zeros: it has told none */
};
/* As replica_peers. It asks nobody, so it works without a leader. */
size_t replica_vitals(const struct replica *replica, struct replica_vitals *out, size_t out_max);
struct replica_stats {
    uint64_t term, commit_index, applied_index, last_index;
    uint64_t log_bytes;         /* of the log on disk */
    uint64_t log_pending_bytes; /* queued for it, not yet durable */
    uint64_t log_sync_us_max;   /* longest sync of a batch since the start */
    bool log_full;              /* its disk */
    const char *state;          /* "Leader", "Follower", "Candidate" */
};
void replica_stats(const struct replica *replica, struct replica_stats *out);
/* Brings what the replica counts itself into the server's metrics. */
void replica_metrics(struct replica *replica);
/* The log entry that holds the configuration in force. */
uint64_t replica_peers_index(const struct replica *replica);

#endif
