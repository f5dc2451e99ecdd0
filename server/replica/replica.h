#ifndef SERVER_REPLICA_REPLICA_H
#define SERVER_REPLICA_REPLICA_H

/* This server's replica of the cluster state. It connects the Raft core, the Raft log, the links to
 * other servers and the store to which the log is applied. Callers submit writes as encoded
 * commands, and reads wait here until the local store is recent enough. All functions and callbacks
 * run on the event loop. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/net/link.h"
#include "server/state/commands/command.h"
#include "server/state/tables/autopilot.h"

struct member;
struct membership;
struct metrics;
struct port;
struct replica;
struct watch_table;

/* Settings that can change while the replica runs. */
struct replica_limits {
    /* take a snapshot only after this many entries were applied since the last one */
    uint64_t snapshot_threshold;
    uint32_t snapshot_interval_ms; /* how often to check whether a snapshot is due */
    uint64_t trailing_logs; /* entries to keep in the log although a snapshot contains them */
    /* the shortest interval for comparing the states and for verifying the files; 0 disables
     * both */
    uint64_t check_interval_ms;
};

/* Options for replica_open. Everything they point to must outlive the replica. */
struct replica_options {
    uv_loop_t *loop;
    /* This server's identity. Its cluster_id is ignored, because the replica persists the ID
     * itself. */
    struct link_identity self;
    const char *bind_addr;        /* address on which to listen, at self.server_port */
    const char *data_dir;         /* NULL keeps everything in memory */
    uint32_t bootstrap_expect;    /* servers needed to form a new cluster; 0 to only join one */
    uint32_t raft_multiplier;     /* lengthens the timeouts of Raft and autopilot; at least 1 */
    uint32_t rpc_hold_timeout_ms; /* how long requests wait for a leader */
    /* If a write to the Raft log is still not on disk after this long, the disk counts as stalled.
     * 0 disables the check. */
    uint32_t disk_stall_timeout_ms;
    uint64_t state_bytes_max;          /* size limit of the state; 0 derives one */
    struct autopilot_config autopilot; /* initial settings for a new cluster */
    struct replica_limits limits;
    /* whether this server records events in the journal, the cluster's event history */
    bool journal;
    /* Whether this server is configured to make the DNS name of a database's primary follow the
     * holder of its leader lock (state/primary/primary_write.h). The leader turns the feature on
     * only if all servers set this. */
    bool primary_follows_lock;
    /* Whether this server permits early failover (state/primary/early.h). All servers must. */
    bool allow_early_failover;
    /* The cluster's feature level must not rise above this one. 0 means no limit. */
    uint32_t feature_level_max;
    uint8_t acl_restrictions; /* those of this server's configuration (enum acl_restriction) */
    /* Determines who may use the server port (net/port.h). NULL allows everyone. */
    const struct trust *trust;
    struct watch_table *watches;
    struct metrics *metrics; /* NULL disables metrics */
    /* Called when the leader, the term or this server's role changes. May be NULL. */
    void (*on_leader_changed)(void *context);
    /* Called every 100 to 350 ms, when the event loop is awake anyway. Periodic work that runs here
     * needs no timer, and so causes no wake-ups on an idle server. May be NULL. */
    void (*on_sweep)(void *context);
    /* Returns the TLS context with which early failover reaches Patroni's REST API, or NULL if
     * there is none yet. The context must stay valid until replica_stop. */
    struct tls_context *(*check_tls)(void *context);
    /* Called when another server reports that the set of gossip members that it cannot reach has
     * changed. May be NULL. */
    void (*on_failure_report)(void *context);
    /* Called when the result of replica_acl_restrictions has changed. May be NULL. */
    void (*on_acl_changed)(void *context);
    void *context;
};

/* Opens the Raft log in data_dir, and rebuilds the store. Until replica_start, the caller may only
 * read the store. Returns 0 and sets `*out`, which the caller frees with replica_free, or returns
 * an error code and sets `err`. */
int replica_open(const struct replica_options *options, struct replica **out, struct errmsg *err);
/* Listens on the server port and starts to take part in the cluster. The replica finds the other
 * servers through `membership`, which is borrowed until replica_stop. Returns 0, or an error code
 * with `err` set. After a failure, the replica can only be freed. */
int replica_start(struct replica *replica, struct membership *membership, struct errmsg *err);
/* Returns the replica's store, which is valid until replica_free. */
struct store *replica_store(const struct replica *replica);
/* Returns true if this server's state says that `site remove` has removed the member. The leader
 * does not add such a server. The caller must have no open transaction. */
bool replica_member_is_removed(const struct replica *replica, const struct member *member);
/* Returns the server port, so that other protocols can be served on it. The port is valid from
 * replica_start until replica_stop. */
struct port *replica_port(const struct replica *replica);
/* Returns the cluster ID, which is all zeros while it is unknown. The pointer is valid until
 * replica_free. */
const struct uuid *replica_cluster_id(const struct replica *replica);
/* Returns the ACL restrictions that this server must enforce (enum acl_restriction): those of its
 * configuration and those of the cluster. The result is valid from replica_open on. */
uint8_t replica_acl_restrictions(const struct replica *replica);
/* Returns false while this server is empty and has not heard from a leader. The cluster may then
 * have restrictions that replica_acl_restrictions lacks. */
bool replica_acl_is_known(const struct replica *replica);
/* Replaces the snapshot settings with a copy of `limits`. */
void replica_set_limits(struct replica *replica, const struct replica_limits *limits);
/* Prepares for a graceful stop. If this server is the leader, it transfers leadership, so that the
 * cluster does not have to wait for an election timeout. `done` is called once this server is not
 * the leader, or after a second if the transfer does not succeed. It is called exactly once, and
 * never before this function has returned. */
void replica_hand_over(struct replica *replica, void (*done)(void *context), void *context);
/* Fails all waiting requests with REPLICA_ESTOPPED, waits for worker threads, and closes the links
 * and the Raft log. The store remains readable. A second call does nothing. */
void replica_stop(struct replica *replica);
/* Stops the replica if necessary, closes the store and frees the replica. No store transaction may
 * be open. Accepts NULL. */
void replica_free(struct replica *replica);

/* Notifies the replica that a member joined, failed, recovered or left. The replica dials any new
 * servers and checks whether it can bootstrap a new cluster. */
void replica_members_changed(struct replica *replica);
/* Notifies the replica of a change of `member`, which is borrowed. The leader thus removes a server
 * that has left even if gossip forgets that server at once. */
void replica_member_changed(struct replica *replica, const struct member *member);

/* --- failure reports --- */

/* Sets the list of members that this server cannot reach, and sends it to the other servers if it
 * has changed. `ids` contains 16-byte node IDs in ascending order and is copied. */
void replica_report_failures(struct replica *replica, struct slice ids);
/* Returns the number of voters that report `member` as unreachable, and sets `*voters` to the total
 * number of voters. Reports from servers that have gone silent do not count. If `names` is not
 * NULL, appends the comma-separated names of the reporting servers to it. */
size_t replica_failure_reporters(const struct replica *replica, const struct uuid *member,
                                 size_t *voters, struct buffer *names);

/* --- agent heartbeats; without ACLs, only the agents of tied instances send them --- */

/* What an agent says about itself. The values are part of the protocol. */
enum replica_agent_state {
    REPLICA_AGENT_LEAVING,  /* It is leaving the cluster, or has lost its address. */
    REPLICA_AGENT_UNSYNCED, /* Its records in the catalog may be out of date. */
    REPLICA_AGENT_SYNCED,
};

/* An agent is live for this long after a heartbeat. Gossip needs longer to detect a dead host. */
enum { REPLICA_AGENT_LIVE_MS = 4500 };

/* What the heartbeats that any server has received say about an agent. */
struct replica_contact {
    uint64_t heard_ms; /* when the last one arrived (uv_now), or 0 if the agent is leaving */
    bool steady; /* They have said REPLICA_AGENT_SYNCED for seconds, so they are no delayed ones. */
};

/* Records a heartbeat, and passes it on to the other servers. The caller must have verified that
 * the sender may write `node`. Borrows its arguments. The heartbeat is lost if memory runs out. */
void replica_hear_agent(struct replica *replica, struct slice node, const struct uuid *id,
                        enum replica_agent_state state);
/* Returns the contact with the agent that has this name and node ID. It is zero if there has been
 * none in the last five minutes. */
struct replica_contact replica_agent_contact(const struct replica *replica, struct slice node,
                                             const struct uuid *id);
/* Returns true if the heartbeats of this node's agent have stopped within the last five minutes. An
 * agent that sends none, such as Consul's, is never silent. A change of the result wakes
 * STORE_TOPIC_SERVICE_TIE for the lock holders on that node. */
bool replica_agent_is_silent(const struct replica *replica, struct slice node);
/* Appends the servers of the Raft configuration for membership_confirm_servers. Appends nothing if
 * this server has no leader, because it may have been removed. */
void replica_put_servers(const struct replica *replica, struct buffer *out);

/* --- errors --- */

/* Reasons why a request to the replica can fail. */
enum replica_error {
    REPLICA_OK = 0,
    REPLICA_ENOLEADER = -601,    /* no leader was found within rpc_hold_timeout */
    REPLICA_ELOST = -602,        /* the leader changed during the request; the outcome is unknown */
    REPLICA_EBUSY = -603,        /* a queue is full; the request had no effect and can be retried */
    REPLICA_EUNANSWERED = -604,  /* the leader did not respond in time; the outcome is unknown */
    REPLICA_EUNCOMMITTED = -605, /* the write was not committed in time; the outcome is unknown */
    REPLICA_EMALFORMED = -606,
    REPLICA_EUNKNOWN = -607, /* the leader's version does not support this kind of command */
    REPLICA_ETOOLARGE = -608,
    REPLICA_ELOGFULL = -609, /* there is no space for the Raft log */
    REPLICA_EDISK = -610,    /* the disk of the Raft log is not responding */
    REPLICA_EFULL = -611,    /* there is no space for the state */
    /* this server's store is out of date, because there is no space to apply new entries */
    REPLICA_EFULLHERE = -612,
    REPLICA_ESTOPPED = -613,
    REPLICA_EREFUSED = -614,    /* the leader sent an error that this version does not recognize */
    REPLICA_EUPGRADING = -618,  /* the command needs a higher feature level */
    REPLICA_EQUORUMDISK = -619, /* the disks of too many followers are not responding */
};
/* Returns the static text that clients see for `error`. */
const char *replica_strerror(enum replica_error error);

/* --- writes --- */

/* Reports the outcome of a write. The callback is called exactly once, and never from inside
 * replica_propose. REPLICA_OK means that this server has applied the command. `result` is set only
 * with REPLICA_OK, and is borrowed for the call. */
typedef void (*replica_propose_done)(void *context, enum replica_error error,
                                     const struct command_result *result);

/* Submits an encoded command to the Raft log, forwarding it to the leader if necessary. The command
 * is copied. The write waits up to rpc_hold_timeout for a leader. It fails with REPLICA_EBUSY if
 * too many writes are waiting. `done` is called when this server has applied the command or the
 * write has failed. */
void replica_propose(struct replica *replica, struct slice command, replica_propose_done done,
                     void *context);

/* Like replica_propose, but also records the command's effects in the journal, the cluster's event
 * history. `origin` describes the circumstances of the command, such as which client sent it, and
 * is copied into the journal entries. If the server field of `origin` is empty, it is set to this
 * server's name. */
void replica_propose_journaled(struct replica *replica, struct slice command,
                               const struct journal_entry *origin, replica_propose_done done,
                               void *context);
/* Fails the queued writes that have the callback `done`, so that they are not forwarded to another
 * leader. That callback must not propose anything. */
void replica_write_withdraw(struct replica *replica, replica_propose_done done);
/* Queues a copy of the journal entry `note`. The entry is written to the journal as soon as there
 * is a leader. An entry without a time gets the current time. The entry is lost if the process
 * exits first or if too many entries are waiting. */
void replica_note(struct replica *replica, const struct journal_entry *note);

/* --- reads --- */

enum replica_consistency { REPLICA_DEFAULT, REPLICA_CONSISTENT, REPLICA_STALE };

/* How up to date the local store is. */
struct replica_freshness {
    bool known_leader;
    /* Milliseconds since the last contact with the leader. A server that has no space to apply
     * entries falls behind although it is in contact. Such a server reports how long it has been
     * unable to apply entries, if that time is longer. */
    uint64_t last_contact_ms;
};

/* Reports the outcome of a read request. With REPLICA_OK, the local store is as up to date as the
 * consistency mode requires, and the callback may read the store. */
typedef void (*replica_read_done)(void *context, enum replica_error error,
                                  const struct replica_freshness *freshness);

/* A pending read. The caller embeds it in its own request, so that it can cancel the read if the
 * client disconnects. */
struct replica_read {
    replica_read_done done;
    void *context;
    /* The remaining fields are private to the replica. */
    enum replica_consistency consistency;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    uint64_t deadline_ms;
    uint64_t sent_ms;
    uint64_t index;
    int state;
    TAILQ_ENTRY(replica_read) entry;
};

/* Calls `done` when the local store is recent enough for `consistency`. For a stale read, `done` is
 * called before this function returns, unless replica_has_state is false. The same is usually true
 * for a default read on a leader with a valid lease. Other reads wait. After rpc_hold_timeout they
 * fail, usually with REPLICA_ENOLEADER. `read` must stay valid until `done` is called or the read
 * is cancelled. */
void replica_read(struct replica *replica, struct replica_read *read,
                  enum replica_consistency consistency, replica_read_done done, void *context);
/* Cancels a read, so that its callback is not called. Does nothing if the read has completed. */
void replica_read_cancel(struct replica *replica, struct replica_read *read);

/* Fills `*out` with the current freshness of the store. Blocking queries use this when they wake
 * up. */
void replica_freshness(const struct replica *replica, struct replica_freshness *out);
/* Returns whether the local store may be used. That is not the case after a start or
 * replica_outdate_state, until this server has caught up with a leader, or while the store differs
 * from the majority's. */
bool replica_has_state(const struct replica *replica);
/* Returns whether this server started with a log, and is waiting for a current state. */
bool replica_is_rebuilding(const struct replica *replica);
/* Returns whether this server stays out of Raft, because its log or its snapshots are unusable. */
bool replica_has_unusable_files(const struct replica *replica);
/* Takes the store out of use, as a restart does, because this server has relayed responses from a
 * newer one. Cannot fail. */
void replica_outdate_state(struct replica *replica);
/* Returns whether this server has applied everything that the leader has reported as committed,
 * including an entry of the leader's own term. Until then, the store may lack acknowledged writes,
 * for example after a restart. */
bool replica_is_caught_up(const struct replica *replica);

/* Whether this server can serve client agents and, if not, what it knows about the others. */
enum replica_fitness {
    /* It reaches a leader, and applies what is committed. */
    REPLICA_FIT,
    REPLICA_UNFIT,            /* It has a leader, and knows of no server that is fit. */
    REPLICA_UNFIT_LEADERLESS, /* It may be cut off, so servers that it cannot reach may be fit. */
    REPLICA_UNFIT_OTHERS_FIT, /* Another server has just reported that it is fit. */
};
/* Evaluates and returns this server's fitness, and logs a change. The result rests on earlier
 * evaluations, so call this function several times a second. */
enum replica_fitness replica_fitness(struct replica *replica);
/* Returns the milliseconds since the store was last known to hold everything that the leader had
 * committed. Returns UINT64_MAX if that has not been the case since the start, or if the
 * store cannot be written. Like replica_fitness, it must be called several times a second. */
uint64_t replica_lag_ms(struct replica *replica);
/* Sets whether another server has proved to be current while this one is behind. This server is
 * then unfit, even if its lag is still below the usual limit. */
void replica_set_outpaced(struct replica *replica, bool outpaced);

/* --- sessions --- */

/* Reports the outcome of a renewal. With REPLICA_OK, `found` says whether the session still exists.
 * If it does, the callback can read the session from the local store. */
typedef void (*replica_renew_done)(void *context, enum replica_error error, bool found);
/* Restarts a session's TTL timer on the leader. `done` is called exactly once, and never before
 * this function has returned. If the renewal has not succeeded after rpc_hold_timeout, it fails
 * with REPLICA_ENOLEADER.
 *
 * `sender` describes the client, is copied, and may be NULL. If the session later expires, the
 * journal uses `sender` to name the last client that renewed the session. */
void replica_session_renew(struct replica *replica, const struct uuid *id,
                           const struct journal_entry *sender, replica_renew_done done,
                           void *context);
/* Drops the waiting renewal that has this `context`, without calling its callback. The leader may
 * still renew the session. Returns false if there is no such renewal. */
bool replica_session_cancel(struct replica *replica, const void *context);
/* Sets `*remaining_ms` to the time after which a session expires unless it is renewed. Returns
 * false if that is not known. A follower knows it only for about 100 sessions that expire next, and
 * learns of a renewal up to a second late. Use the result only for display. */
bool replica_session_remaining(const struct replica *replica, const struct uuid *id,
                               uint64_t *remaining_ms);

/* --- early failover --- */

/* Takes the report of the agent on `node` about the primaries that it probes, and appends the
 * response to `out`. A report is a u64 stamp from the previous response, or 0, and a list of struct
 * early_report. A response is a new stamp and a list of struct early_target, each followed by a
 * byte with enum early_duty bits. Anything that is malformed, outdated or not this agent's concern
 * is ignored. All arguments are borrowed. */
void replica_exchange_probes(struct replica *replica, struct slice node, struct slice report,
                             struct buffer *out);
/* Returns true if a Patroni cluster has turned early failover on. */
bool replica_may_hold_reads(const struct replica *replica);
/* Returns for how many milliseconds a read of `key` by a client on `node` should be delayed, or 0.
 * `listing` means that `key` is a prefix. A Patroni replica that cannot take a free leader lock
 * sleeps for loop_wait, although the next primary needs it in strict synchronous mode. */
uint64_t replica_read_hold_ms(struct replica *replica, struct slice node, struct slice key,
                              bool listing);

/* --- operator requests to the leader --- */

enum replica_operation {
    /* gets autopilot's health report; decode the result with replica_health_decode. With any
     * argument, a server without a leader gives its own report, in which no server is healthy. */
    REPLICA_HEALTH = 1,
    /* removes a server from the Raft configuration; the argument is its node ID */
    REPLICA_REMOVE_ID,
    /* removes a server from the Raft configuration; the argument is its "ip:port" */
    REPLICA_REMOVE_ADDRESS,
    /* transfers leadership; the argument is the target's node ID, or empty to let the leader
     * choose */
    REPLICA_TRANSFER,
    REPLICA_OPERATION_LAST = REPLICA_TRANSFER,
};
/* Reports the outcome of an operation. It is called exactly once, and never from inside
 * replica_operate. `failure` is NULL on success, and otherwise the text for an HTTP 500 response.
 * `failure` and `response` are valid only during the call. */
typedef void (*replica_operate_done)(void *context, const char *failure, struct slice response);
/* Runs an operation on the leader, forwarding it if necessary. The operation fails if it has not
 * finished within rpc_hold_timeout. `argument` is copied. */
void replica_operate(struct replica *replica, enum replica_operation operation,
                     struct slice argument, replica_operate_done done, void *context);
/* A server that was removed in the last 24 hours holds the feature level down. This function ends
 * that on an operator's request. `server` is a node ID, a name or an "ip:port", and is borrowed.
 * Returns false if no such server holds the level down. */
bool replica_forget_removed_server(struct replica *replica, struct slice server);
/* Like replica_forget_removed_server, for a server that an operator is removing. It may still be in
 * this server's configuration. */
void replica_forget_server(struct replica *replica, struct slice server);
/* Leaves the cluster permanently. First asks the leader to remove this server from the Raft
 * configuration, so that the server no longer counts towards the quorum. Then announces the leave
 * through gossip. `done` is called exactly once, even if the removal fails, and never before this
 * function has returned. The server is unfit from now on, and finishes its writes first. */
void replica_leave(struct replica *replica, void (*done)(void *context), void *context);

enum { REPLICA_ADDRESS_BYTES = 96 }; /* buffer size for a server's address and port */
/* One server's entry in the autopilot health report, as seen by the leader. */
struct replica_server_health {
    char id[UUID_TEXT_BYTES + 1];
    char name[128];
    char address[REPLICA_ADDRESS_BYTES]; /* "ip:port"; peers.json may also give a host name */
    uint8_t status; /* an enum member_status, or 0 if the server is not a member */
    bool leader, voter, healthy;
    uint64_t last_contact_ms; /* UINT64_MAX if there has been no contact yet */
    uint64_t last_term, last_index;
    int64_t stable_s; /* Unix time at which `healthy` last changed */
};
/* The most servers in an autopilot health report. */
enum { REPLICA_HEALTH_MAX = 16 };
struct replica_health {
    bool healthy;
    uint32_t failure_tolerance;
    size_t count;
    struct replica_server_health servers[REPLICA_HEALTH_MAX];
};
/* Decodes the result of REPLICA_HEALTH into `*out`. Returns false if `bytes` is malformed. */
bool replica_health_decode(struct slice bytes, struct replica_health *out);

/* --- support for worker threads of other modules --- */

/* Keeps the store open for a worker thread: replica_stop will wait until the matching
 * replica_store_release. Call it on the event loop before starting a worker thread that reads the
 * store. Also call it if the worker's completion callback uses the replica. */
void replica_store_hold(struct replica *replica);
/* Releases one hold that replica_store_hold took. */
void replica_store_release(struct replica *replica);
struct raft_configuration;
/* Copies the Raft configuration as of the last applied entry to `*out`. Returns false if that
 * configuration is not available, which can happen while the configuration is changing. */
bool replica_configuration(const struct replica *replica, struct raft_configuration *out);

/* --- status --- */

/* Returns whether this server is in the leader role. It does not check the leader's lease. */
bool replica_is_leader(const struct replica *replica);
/* Returns whether this server may do the leader's work that depends on the store. A server can win
 * an election while it is still rebuilding its state. In that case, on_leader_changed is called
 * again at the end of the rebuild. */
bool replica_leads_with_state(const struct replica *replica);
/* Writes the leader's server address ("ip:port") to `out`, or "" if no leader is known. */
void replica_leader_address(const struct replica *replica, char *out, size_t out_bytes);
/* A server in the Raft configuration. */
struct replica_peer {
    char id[UUID_TEXT_BYTES + 1];
    char name[128];
    char address[REPLICA_ADDRESS_BYTES];
    bool voter;
    bool leader;
    bool connected; /* this server has a link to the peer, or is the peer */
};
/* Writes up to `out_max` servers of the current Raft configuration to `out`, and returns the number
 * written. */
size_t replica_peers(const struct replica *replica, struct replica_peer *out, size_t out_max);
/* The health data that each server sends to the others once a second. */
struct replica_condition {
    char version[32];
    uint64_t applied_index;
    uint64_t sync_us; /* moving average of the time to sync the Raft log */
    uint64_t state_bytes, disk_free_bytes;
    bool short_of_space, disk_stalled;
};
struct replica_vitals {
    struct replica_peer peer;
    bool heard;       /* this server has heard from the peer in the last few seconds */
    bool cut_off;     /* the peer reaches a follower, but not the leader */
    bool catching_up; /* the peer lacks entries, and does not vote until it has them */
    struct replica_condition condition; /* all zeros if the peer has not reported it */
    /* within the last hour, its state has differed from the others', or it has found a damaged
     * file */
    bool mismatch, damage;
    bool unusable; /* See replica_has_unusable_files. */
};
/* Like replica_peers, but adds each server's last reported condition. It uses only local data, so
 * it works without a leader. */
size_t replica_vitals(const struct replica *replica, struct replica_vitals *out, size_t out_max);
/* Returns the cluster's feature level as far as this server has applied the log. A command that
 * needs a higher level fails with REPLICA_EUPGRADING. */
enum feature_level replica_feature_level(struct replica *replica);
/* Returns the cluster's size limit for the state in bytes, or this server's if there is none. */
uint64_t replica_state_limit(const struct replica *replica);
struct replica_stats {
    uint64_t term, commit_index, applied_index, last_index;
    const char *state; /* "Leader", "Follower" or "Candidate" */
};
/* Fills `*out` with the current Raft statistics. Must not be called after replica_stop. */
void replica_stats(const struct replica *replica, struct replica_stats *out);
/* Updates the gauges that describe Raft, the log and the store. */
void replica_metrics(struct replica *replica);
/* Returns the index of the log entry that holds the current Raft configuration. */
uint64_t replica_peers_index(const struct replica *replica);

#endif
