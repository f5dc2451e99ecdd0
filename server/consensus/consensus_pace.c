/* Decides when a busy leader sends messages to each follower.
 *
 * Even a small message costs its receiver a wake-up, a sync and a transaction. The leader therefore
 * collects new writes while a batch is in flight. It sends immediately only to the followers that
 * it needs for a quorum. Reads are batched in a similar way. To Raft, all this looks like a network
 * with slightly more delay. A leader that is not busy delays no write. */

#include "server/consensus/consensus_pace.h"

#include <assert.h>
#include <stdlib.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/consensus/consensus_internal.h"

enum {
    PACE_BATCH_US_MAX = 3000, /* longest time that a busy leader delays a write to batch it */
    PACE_BATCH_WRITES = 256,  /* a batch with this many writes is proposed immediately */
    PACE_LULL_US = 200,       /* stop waiting for more writes if none arrives for this long */
    /* While batches follow each other within this time, a follower's entries and commit index wait
     * this long for the next batch, unless a quorum or a client needs them. Stale reads should lag
     * by at most 5 ms, which leaves 1.5 ms for the network and the follower's sync. */
    PACE_STEADY_US = 3500,
    /* Otherwise, entries that are not needed for a quorum wait for their commit, so that the
     * follower wakes up once for both, but no longer than this. */
    PACE_LONE_US = 2000,
    /* A consistent read makes the leader send heartbeats to confirm its leadership. A follower that
     * is not needed for a quorum gets such heartbeats no more often than once in this time. */
    PACE_ROUNDS_US = 5000,
    /* A client whose blocking query has returned usually waits for the next change. Its follower
     * therefore gets this many further entries without delay. */
    PACE_WATCHED_ENTRIES = 16,
    PACE_BUSY_US = 400, /* the leader is busy if a write follows the last batch within this time */
    PACE_RESPONSE_US = 12, /* estimated time to apply a write and respond to its client */
    /* A server counts as busy with reads if one request for the leader's commit index covers at
     * least this many reads. It then holds back new reads until the response arrives, so that they
     * share the next request. */
    PACE_READS_MANY = 8,
    PACE_READS_US_MAX = 500, /* longest time that a busy server delays a read to batch it */
};

/* --- a timer with finer resolution than libuv's --- */

static void pace_on_timer(uv_poll_t *poll, int status, int events)
{
    struct consensus *consensus = poll->data;
    uint64_t expiries;

    (void)status;
    (void)events;
    if (read(consensus->pace.fd, &expiries, sizeof(expiries)) > 0) {
        consensus->pace.armed_ns = 0;
        consensus_wake(consensus);
    }
}

int consensus_pace_open(struct consensus *consensus, struct errmsg *err)
{
    struct consensus_pace *pace = &consensus->pace;

    pace->fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
    if (pace->fd < 0) {
        return errmsg_set_errno(err, STORE_EIO, "cannot create a timer");
    }
    pace->poll = malloc(sizeof(*pace->poll));
    if (pace->poll == NULL || uv_poll_init(consensus->options.loop, pace->poll, pace->fd) != 0) {
        free(pace->poll);
        pace->poll = NULL;
        (void)close(pace->fd);
        return errmsg_set(err, STORE_ENOMEM, "cannot set up the event loop");
    }
    pace->poll->data = consensus;
    /* Cannot fail after uv_poll_init. */
    (void)uv_poll_start(pace->poll, UV_READABLE, pace_on_timer);
    return 0;
}

static uint64_t pace_after(uint64_t ns, uint64_t us)
{
    return ns + UINT64_C(1000) * us;
}

/* --- batches --- */

/* Returns when the leader should propose the writes that it is holding back. They wait while the
 * previous batch is in flight. After that batch completes, its clients are likely to write again,
 * so the wait continues as long as new writes keep arriving. It never exceeds PACE_BATCH_US_MAX. */
static uint64_t pace_batch_due_ns(const struct consensus_pace *pace)
{
    const uint64_t latest_ns = pace_after(pace->since_ns, PACE_BATCH_US_MAX);
    const uint64_t lull_ns = pace_after(pace->stirred_ns, PACE_LULL_US);

    assert(pace->waiting > 0);
    if (pace->waiting >= PACE_BATCH_WRITES ||
        (pace->flying == 0 && pace->waiting >= pace->expected)) {
        return pace->since_ns;
    }
    return pace->flying > 0 || latest_ns < lull_ns ? latest_ns : lull_ns;
}

bool consensus_pace_gathers(struct consensus *consensus, size_t waiting)
{
    struct consensus_pace *pace = &consensus->pace;
    const uint64_t now_ns = uv_hrtime();

    assert(consensus->role == RAFT_LEADER);
    if (waiting > 0 && pace->waiting == 0) {
        const bool busy = pace->flying > 0 || now_ns < pace_after(pace->stirred_ns, PACE_BUSY_US);

        pace->since_ns = now_ns;
        pace->expected = busy ? pace->expected : 0;
    }
    pace->stirred_ns = waiting > pace->waiting ? now_ns : pace->stirred_ns;
    pace->waiting = waiting;
    /* Hold the writes back until their batch is due, but only in a cluster of several servers. A
     * single server gains nothing from waiting, because it sends no messages and its log writer
     * does its own batching. */
    if (waiting == 0 ||
        (raft_configuration(consensus->raft)->count > 1 && now_ns < pace_batch_due_ns(pace))) {
        return true;
    }
    if (now_ns < pace_after(pace->proposed_ns, PACE_STEADY_US)) {
        /* The batch's own commit must fall into this period, so it is longer than one interval. */
        pace->steady_until_ns = pace_after(now_ns, 2 * (uint64_t)PACE_STEADY_US);
    }
    pace->proposed_ns = now_ns;
    pace->flying += waiting;
    pace->waiting = 0;
    return false;
}

uint64_t consensus_pace_gather_reads_ns(size_t reads)
{
    return reads >= PACE_READS_MANY ? pace_after(uv_hrtime(), PACE_READS_US_MAX) : 0;
}

void consensus_pace_send(struct consensus *consensus)
{
    const raft_index writes =
        consensus_apply_pending(consensus) ? consensus->apply_index - consensus->apply.index : 0;

    (void)peers_flush(consensus->peers, pace_after(uv_hrtime(), writes * PACE_RESPONSE_US));
}

void consensus_pace_flush(struct consensus *consensus)
{
    struct consensus_pace *pace = &consensus->pace;
    const uint64_t now_ns = uv_hrtime();
    uint64_t due_ns = peers_flush(consensus->peers, now_ns);

    assert(consensus->loop.in_iteration);
    if (consensus->role != RAFT_LEADER) {
        pace->flying = pace->waiting = 0;
    } else if (pace->flying > 0 && consensus->apply.index == raft_last_index(consensus->raft)) {
        pace->expected = pace->waiting + pace->flying;
        pace->flying = 0;
        pace->stirred_ns = now_ns;
    }
    if (pace->waiting > 0 && pace_batch_due_ns(pace) < due_ns) {
        due_ns = pace_batch_due_ns(pace);
    }
    if (consensus->reads.dirty && consensus->reads.gather_until_ns != 0 &&
        consensus->reads.gather_until_ns < due_ns) {
        due_ns = consensus->reads.gather_until_ns;
    }
    due_ns = due_ns == UINT64_MAX ? 0 : due_ns;
    /* While writes are waiting, each new write postpones the deadline. Leave the timer at the
     * earlier deadline, because waking up too early is cheaper than rearming the timer for every
     * write. */
    if (due_ns != pace->armed_ns &&
        (pace->waiting == 0 || pace->armed_ns == 0 || due_ns < pace->armed_ns)) {
        const struct itimerspec when = {
            .it_value = {(time_t)(due_ns / NS_PER_S), (long)(due_ns % NS_PER_S)}};

        pace->armed_ns = due_ns;
        /* Cannot fail for a valid time. */
        (void)timerfd_settime(pace->fd, TFD_TIMER_ABSTIME, &when, NULL);
    }
}

/* --- followers --- */

static struct consensus_paced *pace_of(struct consensus *consensus, raft_id id)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const struct raft_server *server = raft_configuration_find(configuration, id);

    if (server == NULL) {
        return NULL;
    }
    return &consensus->pace.servers[server - configuration->servers];
}

void consensus_pace_on_response(struct consensus *consensus, const struct raft_message *response)
{
    struct consensus_paced *server = pace_of(consensus, response->from);

    if (server != NULL) {
        server->match_index = response->granted ? response->match_index : 0;
        server->round = response->round;
        server->order = ++consensus->pace.responses;
    }
}

void consensus_pace_forwarded(struct consensus *consensus, raft_id from, raft_index last)
{
    struct consensus_paced *server = pace_of(consensus, from);

    assert(last > consensus->apply.index);
    if (server != NULL) {
        server->awaited_index = max_u64(server->awaited_index, last);
    }
}

void consensus_note_watched(struct consensus *consensus)
{
    if (consensus->role == RAFT_LEADER || consensus->leader == 0 ||
        consensus->apply.index < consensus->pace.watched_index) {
        return;
    }
    consensus->pace.watched_index = consensus->apply.index + PACE_WATCHED_ENTRIES / 2;
    /* A lost message only means that a commit may be delayed as usual. */
    (void)peers_send(consensus->peers, consensus->leader, MESSAGE_WATCHED, SLICE_EMPTY);
    consensus_wake(consensus);
}

void consensus_on_watched(struct consensus *consensus, raft_id from, struct slice payload)
{
    (void)payload;
    if (consensus->role == RAFT_LEADER) {
        consensus_pace_forwarded(consensus, from,
                                 raft_last_index(consensus->raft) + PACE_WATCHED_ENTRIES);
    }
}

static bool pace_is_awaiting(const struct consensus_paced *follower)
{
    return follower->sent_commit_index < follower->awaited_index;
}

static bool pace_is_ahead(const struct consensus_paced *a, const struct consensus_paced *b)
{
    if (a->match_index != b->match_index) {
        return a->match_index > b->match_index;
    }
    if (a->round != b->round) {
        return a->round > b->round;
    }
    /* A follower whose client is waiting gets its entries immediately in any case. */
    return pace_is_awaiting(a) != pace_is_awaiting(b) ? pace_is_awaiting(a) : a->order < b->order;
}

/* Returns whether this follower is among the fastest voters, which together with the leader form a
 * quorum. The leader does not delay entries for those. Followers are ranked by their last
 * responses, so the group changes whenever one follower overtakes another. */
static bool pace_is_needed(const struct consensus *consensus,
                           const struct consensus_paced *follower)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t voters = 0, ahead = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        voters += server->voter;
        ahead += server->voter && (server->id == consensus->id ||
                                   pace_is_ahead(&consensus->pace.servers[i], follower));
    }
    return ahead <= voters / 2;
}

uint64_t consensus_pace_due_ns(struct consensus *consensus, const struct raft_message *message)
{
    struct consensus_paced *follower =
        message->type == RAFT_APPEND_REQUEST ? pace_of(consensus, message->to) : NULL;

    if (follower == NULL) {
        return PEERS_AT_ONCE;
    }
    const struct consensus_paced before = *follower;
    const bool commits = before.sent_commit_index < message->commit_index;
    const bool has_news = commits || message->entry_count > 0;
    const bool catches_up = message->entry_count > 0 &&
                            message->prev_index + message->entry_count < message->commit_index;

    follower->sent_commit_index = message->commit_index;
    follower->sent_ns = uv_hrtime();
    if ((has_news && pace_is_awaiting(&before)) || catches_up ||
        (message->round != 0 && pace_is_needed(consensus, follower))) {
        return PEERS_AT_ONCE;
    }
    if (!has_news) {
        return pace_after(before.sent_ns, PACE_ROUNDS_US);
    }
    if (follower->sent_ns >= consensus->pace.steady_until_ns) {
        return commits ? PEERS_AT_ONCE : pace_after(follower->sent_ns, PACE_LONE_US);
    }
    return pace_after(follower->sent_ns, PACE_STEADY_US);
}

void consensus_pace_close(struct consensus *consensus)
{
    if (consensus->pace.poll != NULL) {
        uv_close((uv_handle_t *)consensus->pace.poll, consensus_on_closed);
        (void)close(consensus->pace.fd);
    }
}
