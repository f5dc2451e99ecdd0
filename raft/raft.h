#ifndef RAFT_RAFT_H
#define RAFT_RAFT_H

/* The Raft core: leader election with pre-vote and check-quorum, log replication, commitment,
 * leader lease and ReadIndex, leadership transfer, membership changes and snapshots. Section
 * numbers in this directory refer to Ongaro's dissertation.
 *
 * The core is a deterministic step function. It has no I/O, clock or global state, and its only
 * source of randomness is a generator seeded from `struct raft_options`. It stores terms and
 * indexes but no payloads. The caller keeps the entries in its log (see wal.h) and copies them into
 * outgoing APPEND messages.
 *
 * For each event, the caller must:
 *
 * 1. Call raft_step() with the event.
 * 2. Pass the update's write to its log as one unit, in the order hard state, reset, truncation,
 *    entries. Deliver RAFT_EVENT_PERSISTED with the write's sequence number once the write is
 *    durable. Writes must become durable in sequence order.
 * 3. Send the update's messages immediately. The core holds back votes and append acknowledgements
 *    until it receives PERSISTED, so the caller cannot send them too early (3.8). Messages may be
 *    lost, delayed, duplicated and reordered.
 * 4. Apply the entries up to update->apply_index, in order. The caller may go on up to
 *    update->commit_index, but must then discard the state after a restart unless the log has the
 *    last entry that was applied.
 * 5. Deliver RAFT_EVENT_TICK no later than update->deadline_ms.
 * 6. Read the clock again for each event, because the lease depends on it. A deposed leader can
 *    serve stale state if its clock lags by more than lease_guard_ms - lease_ms or stops while the
 *    machine is suspended.
 *
 * The caller also manages snapshots. The core only knows where the log begins.
 *
 * 7. Once a snapshot of the applied state is durable, call raft_compact() with the snapshot's index
 *    or a lower one, and only then trim the log. The snapshot must contain the configuration that
 *    raft_configuration_at() returns for its index.
 * 8. When update->snapshot_from is set, fetch that server's newest snapshot, verify it and make it
 *    durable. Its index must be at least update->snapshot_index. The core repeats the request for
 *    as long as it needs the snapshot, so the caller can ignore the request during a fetch and can
 *    abandon a fetch at any time. After the fetch, call raft_snapshot_wanted(), replace the state
 *    with the snapshot, and deliver RAFT_EVENT_SNAPSHOT_INSTALLED. Do all three in one event loop
 *    iteration, without applying any entry in between.
 * 9. At startup, compare the log with the snapshot on disk (index s, term t). If entry s has term
 *    t, use the log as it is; the entry just before the log's first one also counts. If the log
 *    ends before s or has a different term at s, reset it to begin after s. The reset keeps the
 *    term and vote, except that a stored term below t becomes t with no vote. If the log begins
 *    after s + 1, a newer snapshot is missing and the server must not use the log.
 *
 * To cope with lost and reverted disks, the caller also has these duties:
 *
 * 10. If a message fails with RAFT_EINVAL, deliver it again as RAFT_EVENT_REJECTED.
 * 11. Store raft_catch_up() whenever it changes, and each result of raft_commit_to_save(). Pass
 *     both to the next raft_new(). */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

typedef uint64_t raft_id; /* 0 means no server */
typedef uint64_t raft_term;
typedef uint64_t raft_index; /* the first entry has index 1 */

enum {
    /* Most servers in a Raft configuration, including non-voters. */
    RAFT_SERVERS_MAX = 16,
    /* Largest size of raft_server.info, in which the caller stores a server's node id, name and
     * address. The core does not interpret these bytes. */
    RAFT_SERVER_INFO_BYTES_MAX = 240,
    /* Size of the largest encoded configuration. */
    RAFT_CONFIGURATION_BYTES_MAX = 8 + RAFT_SERVERS_MAX * (16 + RAFT_SERVER_INFO_BYTES_MAX),
    RAFT_APPEND_ENTRIES_MAX = 4096, /* most entries in one append request */
    RAFT_INFLIGHT_MAX = 1024,       /* upper limit of raft_options.inflight_max */
    RAFT_READS_MAX = 1024, /* most reads that may wait for a quorum; further reads get RAFT_EBUSY */
    /* An operator's recovery from a lost majority must raise the term by this much. No series of
     * elections does that, so the recovered servers can be told from those that were lost. */
    RAFT_RECOVERY_TERMS = 1 << 20,
};

/* Error codes. A call that returns an error leaves the core unchanged. */
enum raft_error {
    RAFT_OK = 0,
    RAFT_ENOMEM = -1,
    RAFT_ENOTLEADER = -2, /* this server is not the leader */
    RAFT_EBUSY = -3,      /* too many uncommitted entries or waiting reads */
    RAFT_EINVAL = -4,     /* the event or other input is invalid */
    RAFT_ETRANSFER = -5,  /* a leadership transfer is in progress; retry soon */
    /* The previous configuration change is not committed yet, or the leader has not yet committed
     * an entry of its own term. Retry soon. */
    RAFT_ECHANGE = -6,
    RAFT_ESTALE = -7, /* the snapshot is no longer needed */
};

/* Returns a static description of a raft_error. */
const char *raft_strerror(int code);

enum raft_entry_type {
    RAFT_ENTRY_NOOP = 1,
    RAFT_ENTRY_COMMAND = 2,
    RAFT_ENTRY_CONFIGURATION = 3,
};

/* A log entry. `data` is borrowed from the code that filled in the struct. */
struct raft_entry {
    raft_index index;
    raft_term term;
    enum raft_entry_type type;
    const void *data;
    size_t size;
};

struct raft_server {
    raft_id id;
    bool voter;
    uint8_t info_size;
    char info[RAFT_SERVER_INFO_BYTES_MAX];
};

/* The servers of a cluster, sorted by id. `index` is the index of the log entry that holds this
 * configuration, or 0. */
struct raft_configuration {
    raft_index index;
    size_t count;
    struct raft_server servers[RAFT_SERVERS_MAX];
};

/* Returns the server with this ID, which points into `configuration`, or NULL. */
const struct raft_server *raft_configuration_find(const struct raft_configuration *configuration,
                                                  raft_id id);
/* Encodes a valid configuration, without its index, into `out`, which must hold
 * RAFT_CONFIGURATION_BYTES_MAX bytes. Returns the encoded size. Cannot fail. */
size_t raft_configuration_encode(const struct raft_configuration *configuration, void *out);
/* Decodes untrusted bytes into `*out`, with index 0. Returns RAFT_EINVAL and leaves `*out`
 * unchanged if the encoding is malformed, the ids are unsorted, repeated or zero, or there is no
 * voter. */
int raft_configuration_decode(const void *data, size_t size, struct raft_configuration *out);

enum raft_role { RAFT_FOLLOWER = 1, RAFT_PRE_CANDIDATE, RAFT_CANDIDATE, RAFT_LEADER };

enum raft_message_type {
    RAFT_PRE_VOTE_REQUEST = 1,
    RAFT_PRE_VOTE_RESPONSE,
    RAFT_VOTE_REQUEST,
    RAFT_VOTE_RESPONSE,
    RAFT_APPEND_REQUEST, /* a request without entries is a heartbeat */
    RAFT_APPEND_RESPONSE,
    /* The leader asks a follower to start an election now (3.10). The follower must have all of the
     * leader's entries. */
    RAFT_TIMEOUT_NOW,
    /* The leader asks a follower to fetch the leader's snapshot, because the entries that the
     * follower needs are no longer in the leader's log. */
    RAFT_SNAPSHOT_REQUEST,
    RAFT_MESSAGE_TYPE_LAST = RAFT_SNAPSHOT_REQUEST,
};

/* A Raft message. All types share one flat struct; fields that a type does not use are 0. */
struct raft_message {
    enum raft_message_type type;
    raft_id from;
    raft_id to;
    raft_term term;
    /* Vote requests: the candidate's last entry. */
    raft_index last_index;
    raft_term last_term;
    /* Vote requests: this election is part of a leadership transfer. Voters normally refuse to vote
     * while they hear from a leader, but here the leader itself asked for the election. */
    bool transfer;
    /* Append requests: prev_index and prev_term identify the entry before the first one sent, and
     * commit_index is the leader's commit index.
     * Snapshot requests: prev_index and prev_term identify the last entry that the leader has
     * compacted away. */
    raft_index prev_index;
    raft_term prev_term;
    raft_index commit_index;
    size_t entry_count; /* entries prev_index+1 .. prev_index+entry_count */
    /* A counter that the leader puts in append requests, snapshot requests and TIMEOUT_NOW, and
     * that a follower echoes in its append response. The echo tells the leader which request was
     * received, and so confirms its leadership as of that request, even if the logs do not match.
     * Leases and ReadIndex rely on this (raft_read.c). An append request with round 0 and no
     * entries only announces the commit index, and gets no response.
     * A refused pre-vote echoes a round only if the candidate is the sender's former leader, and
     * the sender's disk is the only obstacle. */
    uint64_t round;
    /* Responses: the vote was granted, or the append request matched the log. */
    bool granted;
    /* Append responses. If `granted` is true, the follower's log is durable and equals the leader's
     * log up to match_index. Otherwise match_index is the prev_index that did not match. The leader
     * should then retry at or before hint_index. hint_term is the term of the follower's entry at
     * hint_index.
     * Append requests: match_index is the highest index that the follower has acknowledged to this
     * leader. A follower with a shorter log has lost entries (raft_catch_up.c). */
    raft_index match_index;
    raft_index hint_index;
    raft_term hint_term;
    /* Granted pre-votes: the sender's share of the number of terms that the election skips (see
     * raft_options.term_skip_max). */
    raft_term term_skip;
};

/* What a server reports about its log, so that the others can cope with a reverted disk
 * (raft_revert.c). All zeros stand for a server that is running but cannot report. */
struct raft_position {
    raft_index last_index;
    raft_term last_term;
    bool may_campaign;
    bool listening; /* The server has just started, and prefers the most up-to-date candidate. */
    /* The leader whose entries the server has committed, which may be itself, that leader's term,
     * and the index of the last committed configuration. All are 0 if there is no such leader. */
    raft_id leader;
    raft_term leader_term;
    raft_index configuration_index;
};

/* A server that may have lost entries takes no part in elections (raft_catch_up.c). */
enum raft_catch_up {
    RAFT_CAUGHT_UP,
    RAFT_CATCHING_UP,
    /* A leader has reported the loss, and may yet turn out to have another history. */
    RAFT_CATCHING_UP_UNVERIFIED,
};

/* The last leader that has contradicted this server's log. `leader` is 0 if there is none. */
struct raft_rival {
    raft_id leader;
    raft_term term;
    uint64_t rejected_ms; /* when its last message was rejected */
};

enum raft_event_type {
    RAFT_EVENT_TICK = 1, /* time has passed */
    /* A message arrived. The event's `message` field is used. An append request also uses `entries`
     * and `entry_count`, and `entry_count` must equal message->entry_count. */
    RAFT_EVENT_MESSAGE,
    RAFT_EVENT_PERSISTED, /* the log write numbered `sequence` and all earlier ones are durable */
    /* Appends `entries` to the leader's log. The core reads their type, data and size, assigns
     * index and term, and returns exactly these entries in update->entries. Errors:
     * RAFT_ENOTLEADER, RAFT_EBUSY, RAFT_ETRANSFER.
     *
     * A CONFIGURATION entry must be proposed alone. It must differ from raft_configuration() in
     * exactly one server, which is added as a non-voter, promoted, demoted, given new info or
     * removed; otherwise the error is RAFT_EINVAL. It can also fail with RAFT_ECHANGE. A
     * configuration takes effect when it is appended. A leader that removes itself keeps leading
     * until the change is committed, then steps down and asks the server with the longest log to
     * take over.
     *
     * Promote a server only when its match_index (see raft_progress) is near the end of the log.
     * A server that lost its disk must not vote under its old id until it has caught up. */
    RAFT_EVENT_PROPOSE,
    /* Requests a read. Uses `read_token` and `read_quorum`. On a server that is not the leader,
     * update->reads reports RAFT_ENOTLEADER. Error: RAFT_EBUSY. */
    RAFT_EVENT_READ,
    /* The connection to `peer` was reset, refused or closed unexpectedly, which suggests that the
     * peer's process has died. It may return with an older disk, so a leader stops counting its
     * acknowledgements. If `peer` is the known leader, this server does not wait for election_ms,
     * but starts an election as soon as lease_guard_ms allows. Any later message from the leader
     * cancels the early election. The caller must therefore deliver the messages already received
     * on the connection before this event. Repeated or mistaken events are harmless. */
    RAFT_EVENT_PEER_LOST,
    /* A connection to `peer` has been established. A leader sends its heartbeats at once, so that a
     * server that has restarted need not wait for the next ones. The caller may omit this event. */
    RAFT_EVENT_PEER_UP,
    /* Transfers leadership to the voter `peer`. If `peer` is 0, the core chooses among the voters
     * that respond, need no snapshot and are not in `avoid`. It prefers the longest log, and then
     * the most recent response.
     *
     * The transfer lasts at most election_ms (see update->role and raft_transfer_target). During
     * the transfer, proposals fail with RAFT_ETRANSFER. Errors: RAFT_ENOTLEADER; RAFT_EINVAL if
     * there is no such voter; RAFT_ETRANSFER if a transfer to another server is in progress. */
    RAFT_EVENT_TRANSFER,
    /* `snapshot` is durable and has replaced this server's state. The log now begins after the
     * snapshot; later entries are kept if the log matches the snapshot. Call raft_snapshot_wanted()
     * first. Errors: RAFT_ESTALE if the snapshot is no longer needed; RAFT_EINVAL if it is
     * invalid. */
    RAFT_EVENT_SNAPSHOT_INSTALLED,
    /* The server `peer` of this cluster has reported `position`. With raft_options.listens, the
     * caller must send raft_position() to each server when it connects, and then regularly. */
    RAFT_EVENT_POSITION,
    /* Repeats a RAFT_EVENT_MESSAGE that has failed. Its sender becomes raft_rival(). Error:
     * RAFT_EINVAL unless raft_contradicts() is true for the message. */
    RAFT_EVENT_REJECTED,
};

/* The last entry that a snapshot covers, and the configuration as of that entry. */
struct raft_snapshot {
    raft_index index;
    raft_term term;
    const struct raft_configuration *configuration;
};

/* An input to raft_step(), borrowed for the call. The type determines which fields are used. */
struct raft_event {
    enum raft_event_type type;
    uint64_t now_ms;   /* monotonic; must not decrease between events */
    bool knows_others; /* The caller knows of other servers, whatever the configuration says. */
    const struct raft_message *message;
    const struct raft_entry *entries;
    size_t entry_count;
    uint64_t sequence;
    uint64_t read_token;
    bool read_quorum; /* confirm leadership with a quorum even if the lease is valid */
    raft_id peer;
    const raft_id *avoid;
    size_t avoid_count;
    struct raft_snapshot snapshot;
    const struct raft_position *position;
};

/* The result of a RAFT_EVENT_READ. If `status` is 0, the caller may serve the read once it has
 * applied the log up to `index`. */
struct raft_read {
    uint64_t token;
    int status; /* 0 or RAFT_ENOTLEADER */
    raft_index index;
};

/* The actions that the caller must take after a step. The memory belongs to the core and is valid
 * until the next raft_step(), except that entry payloads are borrowed from the event. */
struct raft_update {
    /* The fields up to entry_count describe one write that the caller must make to its log.
     * `sequence` numbers the write, and is 0 if there is nothing to write. */
    uint64_t sequence;
    bool hard_state_changed; /* term and vote must be stored with this write */
    raft_term term;
    raft_id vote;
    /* If not 0, the caller must first discard its whole log, because a snapshot has replaced it.
     * The log then continues after this index, whose entry has the term reset_term. truncate_from
     * is 0 whenever this field is set. */
    raft_index reset_index;
    raft_term reset_term;
    raft_index truncate_from; /* if not 0, delete the entries from this index on before appending */
    const struct raft_entry *entries;
    size_t entry_count;

    const struct raft_message *messages;
    size_t message_count;

    const struct raft_read *reads;
    size_t read_count;

    raft_index commit_index; /* highest index known to be committed */
    /* apply entries up to here: they are committed and durable on this server */
    raft_index apply_index;

    bool leadership_changed; /* the role, term or known leader changed in this step */
    enum raft_role role;
    raft_id leader; /* 0 if unknown */
    /* raft_configuration() changed in this step, because a configuration was appended, rolled back
     * or installed with a snapshot. */
    bool configuration_changed;

    /* If not 0, the id of the server whose snapshot the caller must fetch. The snapshot's index
     * must be at least snapshot_index. */
    raft_id snapshot_from;
    raft_index snapshot_index;

    /* The latest time at which to deliver the next RAFT_EVENT_TICK. */
    uint64_t deadline_ms;
};

struct raft_options {
    raft_id id;
    uint64_t seed;         /* seed for the random election timeouts */
    uint32_t election_ms;  /* election timeouts are drawn from [election_ms, 2 * election_ms) */
    uint32_t heartbeat_ms; /* interval between heartbeats */
    /* The leader steps down if no quorum has responded for this long, or for election_ms if that is
     * longer. The time by which a tick is late does not count, because the process was paused. */
    uint32_t quorum_ms;
    /* A follower whose leader has been silent for this long tests its disk (raft_election.c). The
     * time must be below election_ms. With the test, a leader that has stepped down can lead again
     * in the same term, unless it has sent RAFT_TIMEOUT_NOW. 0 disables both. */
    uint32_t disk_test_ms;
    /* The longer interval that applies to each follower that responds within heartbeat_ms. The
     * lease then expires between heartbeats, and the next read waits for one round trip. 0 selects
     * heartbeat_ms. */
    uint32_t idle_heartbeat_ms;
    /* Duration of the leader's lease, during which it may serve reads without contacting the
     * followers. The lease starts when the leader sends a round of requests that a quorum then
     * acknowledges. */
    uint32_t lease_ms;
    /* How long a voter still refuses elections after its connection to the leader breaks
     * (RAFT_EVENT_PEER_LOST), counted from its last contact with the leader. The wait ensures that
     * the old leader's lease has expired before a new leader is elected. It must therefore exceed
     * the lease_ms of every server by the possible clock drift between two servers. The same holds
     * for election_ms. 0 selects raft_lease_guard_ms(lease_ms). This wait makes up most of the
     * failover time, so a lease of one or two heartbeats gives fast failovers. A short lease is
     * cheap: a read after the lease has expired costs only one round trip. */
    uint32_t lease_guard_ms;
    /* Maximum random delay before a server that lost its connection to the leader starts an
     * election. The delay keeps the followers from splitting the vote, so it should be as long as a
     * few disk syncs. 0 selects election_ms / 20 + 1. */
    uint32_t lost_spread_ms;
    /* Delay between raft_bootstrap and the first election, for clusters in which only one server
     * bootstraps. 0 selects a normal election timeout. */
    uint32_t bootstrap_ms;
    /* After its start, the server waits up to 2 * election_ms, and at most 6 s, for the positions
     * of the others. It supports only the most up-to-date candidates for up to 3 * election_ms
     * (raft_revert.c). */
    bool listens;
    /* An election skips up to this many terms if a revert may have made the server forget the next
     * ones. The number must be far below RAFT_RECOVERY_TERMS. 0 disables skipping. */
    uint32_t term_skip_max;
    /* The log of a rejected leader gets no pre-vote for this long. The time must exceed the longest
     * election timeout of any server. */
    uint32_t withhold_ms;
    size_t append_bytes_max; /* most payload bytes in one append request */
    /* Most unacknowledged append requests per follower. Small requests that wait for the follower's
     * disk count as one if their entries would fit in one. */
    size_t inflight_max;
    size_t uncommitted_max; /* most uncommitted entries; further proposals get RAFT_EBUSY */
    /* Limits the size of an append request. Returns the highest index in first..last for which the
     * payloads from `first` to that index fit in `bytes_max`. The result is at least `first`, and
     * must depend only on the log. The core needs this callback because it stores no payloads.
     * Earlier updates have passed all entries in first..last to the caller. */
    raft_index (*batch_end)(void *context, raft_index first, raft_index last, size_t bytes_max);
    void *context;
};

/* Returns the lease_guard_ms that protects a lease of `lease_ms` if clock rates differ by 10%. */
uint32_t raft_lease_guard_ms(uint32_t lease_ms);

/* A range of entries with the same term. It extends from `first` to the start of the next run. */
struct raft_term_run {
    raft_index first;
    raft_term term;
};

/* The state recovered from disk. It is all zero for a new server. */
struct raft_state {
    raft_term term;
    raft_id vote;
    raft_index first_index;           /* first entry still in the log; 1 if nothing was compacted */
    raft_index last_index;            /* first_index - 1 when the log is empty */
    const struct raft_term_run *runs; /* borrowed for the call to raft_new */
    size_t run_count;
    raft_term prev_term;     /* term of entry first_index - 1; 0 if nothing was compacted */
    raft_index commit_index; /* an index known to be committed, such as the applied index, or 0 */
    /* The last result of raft_commit_to_save() and its term, or 0. They are ignored unless the log
     * has that entry. Unlike commit_index, they only serve to recognize another history. */
    raft_index saved_commit_index;
    raft_term saved_commit_term;
    enum raft_catch_up catch_up;
    /* The last configuration in the log, committed or not, and the configuration before it. If the
     * log lacks one of them, use the snapshot's configuration. Both must have their `index` set. A
     * pointer is NULL if that configuration does not exist. */
    const struct raft_configuration *configuration;
    const struct raft_configuration *configuration_before;
};

struct raft;

/* Creates a core from copies of `options` and `state`. The caller frees `*out` with raft_free. The
 * first election timeout starts at `now_ms`; call raft_step() right away to learn the deadline.
 *
 * The server refuses votes for election_ms after `now_ms`, because a leader's lease may depend on
 * an acknowledgement that the server sent before it restarted. It refuses them only for
 * lease_guard_ms if it is in term 0, or if it listens and all other servers report that they have
 * no leader.
 *
 * Returns RAFT_ENOMEM, or RAFT_EINVAL if `state` is inconsistent (for example, if the log ends
 * before the commit index). */
int raft_new(const struct raft_options *options, const struct raft_state *state, uint64_t now_ms,
             struct raft **out);
/* Frees the core. Accepts NULL. */
void raft_free(struct raft *raft);

/* Creates the first configuration of a new cluster as entry 1 of term 1, and returns it in `update`
 * as an ordinary write. Copies `configuration`. Returns RAFT_ENOMEM, or RAFT_EINVAL if this server
 * already has state or the configuration is invalid or does not include this server. */
int raft_bootstrap(struct raft *raft, const struct raft_configuration *configuration,
                   uint64_t now_ms, struct raft_update *update);

/* Processes one event and fills in `update`. Borrows `event` for the call. The memory that `update`
 * points to belongs to the core and is valid until the next step. Returns 0, RAFT_ENOMEM,
 * RAFT_EINVAL for an invalid event, or an error listed with the event type. An error leaves the
 * core unchanged. */
int raft_step(struct raft *raft, const struct raft_event *event, struct raft_update *update);

/* Forgets the entries up to `index`, which must be applied and covered by a durable snapshot. Does
 * nothing if they are already forgotten. Returns RAFT_EINVAL if `index` is not yet committed and
 * durable. */
int raft_compact(struct raft *raft, raft_index index);

/* Returns true if the core would accept a snapshot whose last entry has `index` and `term`. The
 * snapshot must be ahead of the commit index, and must not conflict with entries received from the
 * current leader. A leader accepts no snapshot. If the result is false,
 * RAFT_EVENT_SNAPSHOT_INSTALLED would fail with RAFT_ESTALE. */
bool raft_snapshot_wanted(const struct raft *raft, raft_index index, raft_term term);

/* --- reverted disks: none of these can fail --- */
/* Returns the position that this server reports to the others. */
struct raft_position raft_position(const struct raft *raft);
/* Returns whether this server is catching up. */
enum raft_catch_up raft_catch_up(const struct raft *raft);
/* Lets a server with an empty log take part in the first election of a new cluster. */
void raft_catch_up_end(struct raft *raft);
/* Returns the highest index that this server knows to be committed, also from before its start. */
raft_index raft_known_commit(const struct raft *raft);
/* Returns a committed index that the caller must store with its term, or 0 if there is no need. The
 * core then regards it as stored. Call it often. An index is returned for each new term and after a
 * rejection, and otherwise only if `due` is set. */
raft_index raft_commit_to_save(struct raft *raft, bool due);
/* Returns true if the RAFT_EVENT_MESSAGE `event` comes from a leader with another history: the
 * message contradicts a committed entry, its term has had another leader, or it comes from
 * raft_rival(). raft_step() rejects such a message with RAFT_EINVAL. */
bool raft_contradicts(const struct raft *raft, const struct raft_event *event);
/* Returns the last leader for which RAFT_EVENT_REJECTED has succeeded. */
struct raft_rival raft_rival(const struct raft *raft);
/* Returns true if a majority of the voters in this server's configuration have reported that they
 * follow `leader`, which must not be 0, in `term`. This server itself does not count. */
bool raft_majority_follows(const struct raft *raft, raft_id leader, raft_term term);
/* Returns true if a follower must not serve a read for which its leader has named `index`. That is
 * an entry of the leader's term, so earlier terms can have committed it only in another history. */
bool raft_read_index_contradicts(const struct raft *raft, raft_index index);
/* Returns true if this server is the only voter of a configuration that another leader is known to
 * have replaced. It neither leads nor campaigns until it has the later configuration. */
bool raft_is_outdated(const struct raft *raft);

/* --- accessors: none of these can fail --- */
/* Returns this server's current role. */
enum raft_role raft_role(const struct raft *raft);
/* Returns the id of the current leader, or 0 if it is unknown. */
raft_id raft_leader(const struct raft *raft);
/* Returns the current term, which may not be durable yet. */
raft_term raft_term_now(const struct raft *raft);
/* Returns the highest index known to be committed. */
raft_index raft_commit_index(const struct raft *raft);
/* Returns the index of the last entry, or raft_first_index() - 1 if the log is empty. */
raft_index raft_last_index(const struct raft *raft);
/* Returns the term of the entry at raft_last_index(), or 0 if there has never been an entry. */
raft_term raft_last_term(const struct raft *raft);
/* Returns the index up to which the log is durable on this server. */
raft_index raft_durable_index(const struct raft *raft);
/* Returns true if a write has not been reported as durable yet. */
bool raft_is_writing(const struct raft *raft);
/* Returns the term of the entry at `index`, or 0 if the entry is not in the log. The term of the
 * entry at raft_first_index() - 1 is also known. */
raft_term raft_term_at(const struct raft *raft, raft_index index);
/* Returns the latest configuration, whether or not it is committed. Its count is 0 if there is none
 * yet. The result belongs to the core, and the next step may change it. */
const struct raft_configuration *raft_configuration(const struct raft *raft);
/* Returns the configuration that was in effect at `index`, for inclusion in a snapshot. The result
 * belongs to the core, and the next step may change it. Returns NULL if `index` is not committed or
 * lies before raft_first_index() - 1. Also returns NULL if two newer configurations follow `index`,
 * because the core keeps only the last two. In that case, take the snapshot at a higher index. */
const struct raft_configuration *raft_configuration_at(const struct raft *raft, raft_index index);
/* Returns the first index that the core has not compacted. The caller's log may begin earlier. */
raft_index raft_first_index(const struct raft *raft);
/* Returns true if this server is the leader and its lease lets it serve default-mode reads at
 * `now_ms` without contacting a quorum (6.4.1). */
bool raft_lease_valid(const struct raft *raft, uint64_t now_ms);
/* Returns the target of the leadership transfer in progress, or 0 if there is none. */
raft_id raft_transfer_target(const struct raft *raft);
/* Returns the milliseconds since this server last heard from a leader. Returns 0 on the leader, and
 * UINT64_MAX if it has never heard from one. */
uint64_t raft_last_contact_ms(const struct raft *raft, uint64_t now_ms);
/* The leader's view of a server's replication progress. */
struct raft_progress {
    raft_index match_index;
    /* Time since the last response, or UINT64_MAX if there was none. It excludes the time by which
     * the leader postponed a heartbeat (idle_heartbeat_ms). */
    uint64_t last_contact_ms;
};
/* Fills in the progress of server `id`. For other servers, the values are meaningful only on the
 * leader. Returns false if `id` is not in the configuration. */
bool raft_progress(const struct raft *raft, raft_id id, uint64_t now_ms, struct raft_progress *out);

#endif
