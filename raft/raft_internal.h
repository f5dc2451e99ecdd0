#ifndef RAFT_RAFT_INTERNAL_H
#define RAFT_RAFT_INTERNAL_H

/* The state of the Raft core and the functions that its files share, with one section per file.
 * Only raft/ includes this header.
 *
 * A step has three phases. First the event is fully validated, so that an error changes nothing.
 * Then a handler updates the state and marks which messages are due. Finally raft_flush() in raft.c
 * sends them. A message that must wait for the disk stays marked until a later step finds the write
 * durable. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "raft/raft.h"

enum {
    /* Most log writes that the core tracks individually while they are not durable yet. Further
     * writes are merged into the record of the newest one. */
    RAFT_WRITES_MAX = 256,
    /* The leader stamps its requests with a "round" number that followers echo, and computes its
     * lease from the start time of the acknowledged round. This is the number of recent rounds
     * whose start time it remembers. At most one round starts per millisecond, plus one per
     * read. */
    RAFT_ROUNDS_MAX = 1024,
    /* Most servers whose positions are remembered. Some may be outside the configuration. */
    RAFT_REPORTS_MAX = 2 * RAFT_SERVERS_MAX,
};

/* The highest valid term. No cluster can reach it through elections. The limit keeps arithmetic on
 * terms from untrusted messages from overflowing. It must not exceed wal_term_max in wal_recover.c,
 * or a valid log would be rejected at startup. */
static const raft_term RAFT_TERM_MAX = UINT64_MAX / 4;
/* A message is rejected if its term exceeds the current term by more than this. Even at one
 * election per millisecond, such a gap would take 49 days to arise. Without the limit, one message
 * could push a server to RAFT_TERM_MAX, and no further election would be possible. */
static const raft_term RAFT_TERM_JUMP_MAX = (raft_term)1 << 32;
/* The highest valid log index. It keeps index arithmetic from overflowing. */
static const raft_index RAFT_INDEX_MAX = UINT64_MAX / 4;
static const uint64_t RAFT_NEVER_MS = UINT64_MAX;

/* --- raft_log.c: terms and indexes of the entries --- */

/* The terms of entries first_index..last_index, stored as runs of equal terms. prev_term is the
 * term of entry first_index - 1. */
struct raft_log {
    raft_index first_index;
    raft_index last_index;
    raft_term prev_term;
    struct raft_term_run *runs;
    size_t run_count;
    size_t run_capacity;
};

/* Copies the recovered state. Returns RAFT_ENOMEM, or RAFT_EINVAL if it is inconsistent. */
int raft_log_init(struct raft_log *log, const struct raft_state *state);
void raft_log_deinit(struct raft_log *log);
/* Reserves memory for `count` more runs of equal terms, so that raft_log_append cannot fail. May
 * return RAFT_ENOMEM. */
int raft_log_reserve(struct raft_log *log, size_t count);
/* Appends one entry. The caller must have called raft_log_reserve. `term` must not be lower than
 * the last entry's term. */
void raft_log_append(struct raft_log *log, raft_term term);
/* Drops the entries up to `index`, which must be in the log. The term of entry `index` becomes
 * prev_term. */
void raft_log_compact(struct raft_log *log, raft_index index);
/* Drops all entries and restarts the log after `index`. */
void raft_log_reset(struct raft_log *log, raft_index index, raft_term term);
/* Drops entries at and after `from`. */
void raft_log_truncate(struct raft_log *log, raft_index from);
/* Returns the term of the entry at `index`, which may be in the log or be first_index - 1. Returns
 * 0 for any other index. */
raft_term raft_log_term_at(const struct raft_log *log, raft_index index);
raft_term raft_log_last_term(const struct raft_log *log);
/* Returns the last index at or before `index` whose term is at most `term`. The result is never
 * below first_index - 1. */
raft_index raft_log_skip_back(const struct raft_log *log, raft_index index, raft_term term);

/* --- the core's state --- */

/* A log write that the core has asked its caller to make, and that is not yet reported durable. */
struct raft_write {
    uint64_t sequence;
    /* last entry that the write makes durable; 0 if its entries were dropped */
    raft_index end_index;
};

enum raft_peer_state {
    /* The leader does not know yet up to where the follower's log matches its own. It sends one
     * append request at a time until one matches. */
    RAFT_PEER_PROBE = 1,
    RAFT_PEER_REPLICATE, /* the logs match, so several append requests may be in flight at once */
    RAFT_PEER_SNAPSHOT,  /* the peer needs a snapshot; heartbeats continue */
};

/* The state that the leader keeps for replicating its log to one other server. */
struct raft_peer {
    raft_id id;
    bool voter;
    enum raft_peer_state state;
    raft_index match_index; /* the peer's log is durable and matches the leader's up to here */
    raft_index acked_index; /* the highest match_index in this term, on any connection */
    raft_index next_index;  /* first entry of the next request */
    raft_index sent_commit_index; /* commit index in the last request sent */
    /* In RAFT_PEER_PROBE: the append request that tests for a match has been sent. Until the
     * response arrives, heartbeats repeat the test without entries. */
    bool probe_sent;
    bool sent;                /* an append request was sent in this step */
    uint64_t snapshot_due_ms; /* when to repeat the snapshot request */
    uint64_t acked_round;     /* newest round number that the peer has echoed in this term, or 0 */
    uint64_t acked_sent_ms;   /* when the leader first sent a request with the number acked_round */
    uint64_t responded_ms;    /* time of the last response, or RAFT_NEVER_MS */
    uint64_t heartbeat_sent_ms; /* when the last heartbeat, or entries in its place, were sent */
    uint64_t heartbeat_round;   /* the round of that request; 0 before the first */
    uint64_t unsteady_until_ms; /* The peer's heartbeats are not postponed before this time. */
    /* Ring buffer with one element per unacknowledged append request: the index of the request's
     * last entry. The memory is a slice of raft.inflight_pool. When a peer moves to another
     * position in raft.peers, the two positions swap their slices, so that none is lost. */
    raft_index *inflight;
    size_t inflight_first;
    size_t inflight_count;
    uint64_t merge_due_ms; /* when the elements of a full ring buffer may be merged */
};

/* A read that waits until a quorum confirms the leadership, or until the leader has committed an
 * entry of its term. */
struct raft_waiting_read {
    uint64_t token;
    bool quorum;
    /* the read is confirmed once a quorum has echoed this round number or a later one */
    uint64_t round;
};

/* The last position that another server has reported. */
struct raft_report {
    raft_id id;
    struct raft_position position;
};

struct raft {
    struct raft_options options;
    uint64_t random;
    uint64_t now_ms;
    uint64_t deadline_ms; /* raft_update.deadline_ms of the last step */
    bool knows_others;    /* raft_event.knows_others of the current step */

    /* Persistent state, including writes that are not durable yet. */
    raft_term term;
    raft_id vote;
    struct raft_log log;
    struct raft_configuration configuration;
    /* The previous configuration. It takes effect again if the entry that holds `configuration` is
     * truncated. */
    struct raft_configuration configuration_before;
    raft_index commit_index;

    /* Progress of the writes to disk. */
    raft_index durable_index;
    uint64_t sequence;            /* sequence number of the newest log write */
    uint64_t persisted_sequence;  /* sequence number of the newest durable write */
    uint64_t hard_state_sequence; /* sequence number of the newest write of the term and vote */
    struct raft_write writes[RAFT_WRITES_MAX];
    size_t write_first;
    size_t write_count;

    raft_id leader;
    enum raft_role role;

    /* Messages and writes that are due. The event handlers only set these flags, and the end of the
     * step (raft_flush, raft_step_end) acts on them. */
    bool vote_requests_due;  /* request votes once this server's own vote is durable */
    bool ack_due;            /* send an append response to the current leader */
    bool broadcast_due;      /* send a message to every peer in this step */
    bool hard_state_changed; /* include the term and vote in this step's write */

    /* State of elections. */
    uint64_t election_timeout_ms;
    uint64_t election_due_ms;
    uint64_t refuse_until_ms; /* refuse votes until this time, to protect a leader's lease */
    /* when to test the disk if the leader stays silent, or RAFT_NEVER_MS */
    uint64_t disk_test_due_ms;
    bool testing_disk;          /* The write of that test is not durable yet. */
    bool may_resume;            /* This server has led the current term until it lost its quorum. */
    bool supporter_awaits_disk; /* A server in `pre_votes` can follow, but cannot store a vote. */
    bool leader_lost;           /* the connection to the last known leader was lost */
    /* Until this time, failed elections are retried quickly rather than after a full timeout. It is
     * set when the leader is lost or absent, and is 0 once there is a leader again. */
    uint64_t hurry_until_ms;
    /* this server is a candidate because the leader is transferring leadership to it */
    bool transfer_vote;
    raft_id vote_response_to; /* candidate that gets our vote once the vote is on disk, or 0 */
    /* When this server cast the vote that it is storing, or RAFT_NEVER_MS. */
    uint64_t voted_ms;
    uint64_t campaigned_ms; /* when this server last became a candidate */
    bool split_retried;     /* It has retried a split vote early since it last knew a leader. */
    bool votes[RAFT_SERVERS_MAX]; /* votes received, by position in the configuration */
    bool pre_votes[RAFT_SERVERS_MAX];
    /* This server has requested votes in the current term, and has neither led nor followed since.
     */
    bool votes_requested;

    /* State that limits the damage from reverted disks (raft_revert.c). */
    uint64_t started_ms;
    bool listening;              /* This server has not caught up with a leader since its start. */
    uint64_t preferred_until_ms; /* A listening server may prefer this one until then. */
    struct raft_report reports[RAFT_REPORTS_MAX];
    size_t report_count;
    raft_index later_configuration_index; /* See raft_is_outdated. */
    raft_id term_leader;                  /* like `leader`, but it stays until the term ends */
    struct raft_rival rival;
    raft_index saved_commit_index; /* See raft_commit_to_save. It is never beyond the log. */
    raft_term saved_commit_term;
    raft_term term_skip; /* this server's share of the terms to skip */
    /* This server has helped to choose the current term, so no earlier run has used the next. */
    bool term_chosen;
    raft_id pre_voted_for;   /* the last candidate that got a pre-vote in this term, or 0 */
    raft_term pre_vote_skip; /* the sum of the shares in `pre_votes` */

    /* State of catching up (raft_catch_up.c). */
    enum raft_catch_up catch_up;
    raft_term catch_up_term;   /* the term of the leader that this server follows */
    raft_index catch_up_index; /* that leader's commit index at the first contact */

    /* State that is used while this server is a follower. */
    uint64_t contact_ms; /* time of the last message from a leader, or RAFT_NEVER_MS */
    /* this server's log is known to match the current leader's up to here */
    raft_index verified_index;
    /* The match index that needs no further acknowledgement to the leader. The follower sends a new
     * acknowledgement once its match index exceeds this value. */
    raft_index acked_index;
    uint64_t leader_round; /* newest round received from the current leader */

    /* State that is used while this server is the leader. */
    struct raft_peer peers[RAFT_SERVERS_MAX];
    size_t peer_count;
    raft_index *inflight_pool;
    raft_index own_term_index; /* index of the no-op entry that began this leader's term */
    /* When this server became leader or the configuration last changed. The leader steps down if no
     * quorum responds for quorum_ms, but that time never counts from before this moment. A pause
     * advances it. */
    uint64_t quorum_since_ms;
    uint64_t heartbeat_sent_ms; /* when all peers were last sent a request that needs a response */
    uint64_t heartbeat_round;   /* the round of those requests; 0 before the first in a term */
    uint64_t heartbeat_reads;   /* the number of reads since heartbeat_sent_ms */
    uint64_t round;
    /* when each recent round number was first used; index is round % RAFT_ROUNDS_MAX */
    uint64_t round_started_ms[RAFT_ROUNDS_MAX];
    uint64_t read_round;       /* newest round of heartbeats that was started to confirm a read */
    raft_id transfer_to;       /* target of the leadership transfer, or 0 */
    uint64_t transfer_due_ms;  /* when the transfer is abandoned */
    uint64_t transfer_send_ms; /* when to send TIMEOUT_NOW again */
    /* This leader has sent TIMEOUT_NOW, so another server may be elected at any time. It does not
     * rely on its lease for the rest of the term. */
    bool lease_given_up;
    struct raft_waiting_read waiting[RAFT_READS_MAX];
    size_t waiting_count;

    /* The results of the current step, which raft_step returns in struct raft_update. */
    raft_index truncate_from;
    raft_index reset_index;
    bool configuration_changed;
    raft_id snapshot_from;
    raft_index snapshot_index;
    struct raft_entry *entries;
    size_t entry_count;
    size_t entry_capacity;
    struct raft_message *messages;
    size_t message_count;
    size_t message_capacity;
    struct raft_read reads[RAFT_READS_MAX];
    size_t read_count;
    uint8_t configuration_bytes[RAFT_CONFIGURATION_BYTES_MAX];
};

/* --- raft.c --- */

/* Adds an outgoing message with the current term. The caller fills in the remaining fields. */
struct raft_message *raft_message_add(struct raft *raft, enum raft_message_type type, raft_id to);
void raft_term_set(struct raft *raft, raft_term term, raft_id vote);
/* Returns true if the current term and vote are durable. */
bool raft_hard_state_durable(const struct raft *raft);
/* Returns the highest index that is both committed and durable on this server. */
raft_index raft_apply_index(const struct raft *raft);
/* Appends an entry to the log and to this step's write. raft_step has reserved the space. */
void raft_entry_append(struct raft *raft, const struct raft_entry *entry);
/* Drops the entries at and after `from`, which must be above the commit index. */
void raft_entries_truncate(struct raft *raft, raft_index from);
bool raft_is_only_voter(const struct raft *raft, const struct raft_configuration *configuration);
/* Returns the highest value that more than half of `values` reach. Reorders the array. */
uint64_t raft_quorum_value(uint64_t *values, size_t count);

/* --- raft_configuration.c --- */

bool raft_configuration_valid(const struct raft_configuration *configuration);
bool raft_configuration_is_voter(const struct raft_configuration *configuration, raft_id id);

/* Returns RAFT_EINVAL unless the configuration `to` differs from `from` in exactly one server, and
 * any added server is a non-voter. */
int raft_configuration_check_change(const struct raft_configuration *from,
                                    const struct raft_configuration *to);

/* --- raft_snapshot.c --- */

/* Returns RAFT_EINVAL for a request that no correct server would send. Changes nothing. */
int raft_snapshot_request_check(const struct raft_message *message);
void raft_snapshot_request(struct raft *raft, const struct raft_message *message);
int raft_snapshot_installed_check(const struct raft *raft, const struct raft_snapshot *snapshot);
void raft_snapshot_installed(struct raft *raft, const struct raft_snapshot *snapshot);

/* --- raft_election.c --- */

uint64_t raft_random(struct raft *raft);
/* Returns true if this server may start an election, once it has stopped listening. */
bool raft_may_campaign(const struct raft *raft);
void raft_election_timer_start(struct raft *raft);
void raft_election_timeout(struct raft *raft);
/* Stores the unchanged term and vote again, to find out whether the disk responds. */
void raft_disk_test(struct raft *raft);
/* Steps down because no quorum has responded for quorum_ms. */
void raft_quorum_lost(struct raft *raft);
/* Becomes a follower of `leader` (0 if unknown) in `term`, which is the current or a later term. */
void raft_become_follower(struct raft *raft, raft_term term, raft_id leader);
/* Records that a message from the current leader arrived. */
void raft_leader_heard(struct raft *raft);
void raft_pre_vote_request(struct raft *raft, const struct raft_message *message);
void raft_pre_vote_response(struct raft *raft, const struct raft_message *message);
void raft_vote_request(struct raft *raft, const struct raft_message *message);
void raft_vote_response(struct raft *raft, const struct raft_message *message);
/* Handles the loss of the connection to `peer`. */
void raft_leader_lost(struct raft *raft, raft_id peer);
/* Called when every other server has reported that it has no leader, as after a restart of the
 * whole site. A server that has just started then has no leader to protect, and waits only for the
 * lease. */
void raft_leader_absent(struct raft *raft);
void raft_timeout_now(struct raft *raft, const struct raft_message *message);
/* Sends the messages that were waiting for the term and vote to become durable. */
void raft_election_flush(struct raft *raft);

/* --- raft_revert.c --- */

/* Begins to listen. Call it once the persistent state has been loaded. */
void raft_revert_init(struct raft *raft, const struct raft_state *state);
int raft_position_check(const struct raft *raft, const struct raft_event *event);
void raft_position_heard(struct raft *raft, raft_id id, const struct raft_position *position);
/* Stops preferring server `id`, because the connection to it was lost. */
void raft_report_lost(struct raft *raft, raft_id id);
/* Returns false if listening forbids a vote for a candidate with this last entry. The candidate may
 * be this server. */
bool raft_supports(const struct raft *raft, raft_index last_index, raft_term last_term);
/* Returns when to retry an election that the listening of any server may have prevented. */
uint64_t raft_retry_due_ms(struct raft *raft);
/* Returns true if an entry with this index and term cannot be in one log with the entries that this
 * server knows to be committed. */
bool raft_entry_contradicts(const struct raft *raft, raft_index index, raft_term term);
/* Handles RAFT_EVENT_REJECTED. */
void raft_rejected(struct raft *raft, const struct raft_message *message);
/* Returns true if `message` asks for a vote or pre-vote that this server must not even consider. */
bool raft_withholds_vote(const struct raft *raft, const struct raft_message *message);

/* --- raft_catch_up.c --- */

/* Begins or ends the catch-up after an append request of the current leader has been handled. */
void raft_catch_up_heard(struct raft *raft, const struct raft_message *message);
/* Ends an unverified catch-up, because a leader has been rejected. */
void raft_catch_up_rejected(struct raft *raft);

/* --- raft_replication.c --- */

void raft_become_leader(struct raft *raft);
/* Leads the current term again after raft_quorum_lost. */
void raft_resume_leading(struct raft *raft);
/* Updates the leader's peers after a configuration change. */
void raft_peers_update(struct raft *raft);
/* Makes the leader find out again which entries server `id` has. The commit index stays. */
void raft_peer_lost(struct raft *raft, raft_id id);
/* Updates the leader's peers after its log was compacted. */
void raft_peers_compacted(struct raft *raft);
/* Makes this server a follower of the sender of an append or snapshot request. If the request is
 * from an earlier term, rejects the request instead and returns false. */
bool raft_leader_follow(struct raft *raft, const struct raft_message *message);
/* Returns RAFT_EINVAL for a request that no correct server would send. Changes nothing. */
int raft_append_request_check(const struct raft *raft, const struct raft_event *event);
void raft_append_request(struct raft *raft, const struct raft_event *event);
int raft_append_response_check(const struct raft *raft, const struct raft_message *message);
void raft_append_response(struct raft *raft, const struct raft_message *message);
void raft_acknowledge_flush(struct raft *raft);
void raft_commit_advance(struct raft *raft);
void raft_replication_flush(struct raft *raft);
/* Returns when the leader must send its next heartbeat. */
uint64_t raft_heartbeat_due_ms(const struct raft *raft);
/* Returns raft_progress.last_contact_ms for a peer that has responded at least once. */
uint64_t raft_peer_silent_ms(const struct raft *raft, const struct raft_peer *peer,
                             uint64_t now_ms);
struct raft_peer *raft_peer_find(struct raft *raft, raft_id id);

/* --- raft_transfer.c: leadership transfer --- */

int raft_transfer_check(const struct raft *raft, const struct raft_event *event);
void raft_transfer(struct raft *raft, const struct raft_event *event);
/* Abandons a transfer that has timed out. */
void raft_transfer_timer(struct raft *raft);
/* Steps down if this leader is not a voter in the committed configuration. */
void raft_transfer_removed(struct raft *raft);
/* Sends TIMEOUT_NOW to the designated new leader once that server has all entries. */
void raft_transfer_flush(struct raft *raft);

/* --- raft_read.c: rounds, lease, check-quorum, reads --- */

/* Returns the round number to put in a request that the leader sends now. Followers echo the
 * number, which tells the leader how recently they accepted its leadership. A new number is used
 * whenever the clock has advanced. */
uint64_t raft_round_now(struct raft *raft);
void raft_round_acknowledged(struct raft *raft, struct raft_peer *peer, uint64_t round);
/* Implements check-quorum: returns the time at which the leader must step down unless it gets
 * further responses from a quorum. Returns RAFT_NEVER_MS if the leader is the only voter. */
uint64_t raft_check_quorum_due_ms(const struct raft *raft);
/* Postpones that time, because this leader has not run for `pause_ms`. The lease is unaffected. */
void raft_check_quorum_postpone(struct raft *raft, uint64_t pause_ms);
void raft_read(struct raft *raft, uint64_t token, bool quorum);
/* Completes the waiting reads that are now safe to serve. */
void raft_reads_release(struct raft *raft);
/* Starts a new round of heartbeats if a waiting read needs one to confirm this server's
 * leadership. */
void raft_reads_start_round(struct raft *raft);
/* Fails all waiting reads with RAFT_ENOTLEADER after a loss of leadership. */
void raft_reads_fail(struct raft *raft);

#endif
