/* Sends direct pings to members that are suspected or failed. This has two purposes. A failure
 * report may come from a member with a bad link, so servers verify it themselves. Also, a member
 * that was cut off must find out quickly when the network is back. */

#include "server/gossip/core/gossip_internal.h"

enum {
    FAILED_PING_MS = 1000,
    /* A member counts as silent after this long without an ack. This time is shorter than the
     * shortest suspicion timeout, so the result is known before the member is declared dead. */
    SILENT_MS = 2500,
    PING_MS = 500,
    /* If gossip_options.observe is false, a failed member gets only one direct ping. The ping is
     * sent after a random delay between this value and twice this value. */
    PING_ONCE_MS = 2000,
    /* Maximum interval between direct pings to a silent member. */
    PING_MS_MAX = 30000,
    /* The interval between direct pings to a suspected or failed member is the time since its last
     * ack, divided by this number. */
    PING_AGE_SHARE = 8,
    /* Maximum number of direct pings to suspected or failed members sent in one burst. More would
     * overflow the socket buffer. */
    PINGS_MAX = 64,
    PINGS_PAUSE_MS = 10,
    /* This node considers itself cut off from the network after receiving nothing from any member
     * for this long. */
    ALONE_MS = 3000,
    /* While this node is cut off from the network, it wrongly declares other members failed. After
     * it regains contact, it keeps distrusting those failures for this long. By then, other members
     * have corrected the wrong ones. */
    DOUBT_MS = 10000,
    SEEK_MS = 250,
    SEEK_PINGS = 3,
};

/* Returns the sequence number for direct pings to a member. The number depends only on the member's
 * name, so acks can be matched without a list of outstanding pings. */
static uint32_t reach_number(const struct gossip *gossip, const struct gossip_peer *member)
{
    return (uint32_t)gossip_hash(member->shown.name) ^ (uint32_t)gossip->query_salt;
}

/* --- direct observation --- */

static bool is_doubted(const struct gossip_peer *member)
{
    return member->state == STATE_SUSPECT || member->shown.status == GOSSIP_FAILED;
}

static void observe_set(struct gossip *gossip, struct gossip_peer *member, bool silent)
{
    if (member->shown.silent != silent) {
        member->shown.silent = silent;
        gossip_notify(gossip, GOSSIP_EVENT_OBSERVED, member);
    }
}

void gossip_observe(struct gossip *gossip, struct gossip_peer *member)
{
    if (member->shown.status == GOSSIP_FAILED) {
        gossip_wake(gossip, TIMER_RECONNECT, gossip->now_us + (uint64_t)FAILED_PING_MS * MS);
    }
    if (!is_doubted(member)) {
        member->ping_us = 0;
        /* A forced leave is no sign of life. Servers that have missed it see the member as failed,
         * and may need this observation for a majority. */
        if (member->state != STATE_DEAD) {
            observe_set(gossip, member, false);
        }
    } else if (gossip->observe && member->ping_us == 0) {
        member->responded_us = member->ping_us = gossip->now_us;
        member->ping_count = 0;
        gossip_wake(gossip, TIMER_OBSERVE, member->ping_us);
    } else if (member->shown.status == GOSSIP_FAILED && !gossip->observe && member->ping_us == 0) {
        /* Schedule a single ping to the failed member. The member may be alive and may have refuted
         * its failure in a message that we missed. The ping makes it repeat the refutation. */
        member->ping_us = gossip->now_us + (uint64_t)PING_ONCE_MS * MS +
                          gossip_random(gossip, (uint64_t)PING_ONCE_MS * MS);
        gossip_wake(gossip, TIMER_OBSERVE, member->ping_us);
    }
}

/* Returns the delay until the next direct ping to a suspected or failed member. The longer the
 * member has not responded, the longer the delay. */
static uint64_t observe_pause_us(const struct gossip *gossip, const struct gossip_peer *member)
{
    const uint64_t pause_us = (gossip->now_us - member->responded_us) / PING_AGE_SHARE;

    if (pause_us < (uint64_t)PING_MS * MS) {
        return (uint64_t)PING_MS * MS;
    }
    return pause_us < (uint64_t)PING_MS_MAX * MS ? pause_us : (uint64_t)PING_MS_MAX * MS;
}

static void observe_ping(struct gossip *gossip, struct gossip_peer *member)
{
    const uint32_t number = reach_number(gossip, member);

    gossip_ping_member(gossip, member, number);
    /* Add a TCP ping to the second unanswered UDP ping only. A connection attempt to a dead host
     * stays open for a long time, so repeated attempts would pile up. */
    if (++member->ping_count == 2) {
        gossip_ping_stream(gossip, member, number);
    }
    member->ping_us =
        gossip->observe ? gossip->now_us + observe_pause_us(gossip, member) : GOSSIP_NEVER;
}

void gossip_observe_tick(struct gossip *gossip)
{
    size_t pings = 0;

    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[i];

        if (member->ping_us == 0) {
            continue;
        }
        if (gossip->observe && gossip->now_us - member->responded_us >= (uint64_t)SILENT_MS * MS) {
            observe_set(gossip, member, true);
        }
        if (member->ping_us <= gossip->now_us && pings < PINGS_MAX) {
            observe_ping(gossip, member);
            pings++;
        }
        gossip_wake(gossip, TIMER_OBSERVE,
                    member->ping_us > gossip->now_us
                        ? member->ping_us
                        : gossip->now_us + (uint64_t)PINGS_PAUSE_MS * MS);
    }
}

/* --- reconnecting to failed members --- */

/* Pings a random failed member, with a probability chosen so that the pool as a whole pings each
 * failed member about once a second. If the member is reachable again, it learns from the ping that
 * it was declared dead, and refutes that claim. */
void gossip_reconnect_tick(struct gossip *gossip)
{
    if (gossip->failed_count == 0) {
        return; /* The next failure restarts this timer. */
    }
    gossip_wake(gossip, TIMER_RECONNECT, gossip->now_us + (uint64_t)FAILED_PING_MS * MS);
    if (gossip_random(gossip, gossip->alive_count) >= gossip->failed_count) {
        return;
    }
    const size_t start = (size_t)gossip_random(gossip, gossip->member_count);
    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[(start + i) % gossip->member_count];

        if (member->shown.status == GOSSIP_FAILED) {
            gossip_ping_member(gossip, member, reach_number(gossip, member));
            return;
        }
    }
}

/* --- when this member is cut off --- */

/* Converts one of the durations above to microseconds. They assume one probe a second. The WAN pool
 * probes less often, so several seconds without a message are normal there. */
static uint64_t paced_us(const struct gossip *gossip, uint32_t ms)
{
    const uint32_t interval_ms = gossip->timing.probe_interval_ms;

    return (uint64_t)ms * (gossip->wan && interval_ms > 1000 ? interval_ms : MS);
}

bool gossip_is_alone(const struct gossip *gossip)
{
    return gossip->now_us - gossip->heard_us > paced_us(gossip, ALONE_MS);
}

bool gossip_is_mistaken(const struct gossip *gossip, const struct gossip_peer *member)
{
    return member->shown.status == GOSSIP_FAILED && member->doubtful &&
           (gossip_is_alone(gossip) ||
            gossip->now_us - gossip->returned_us < paced_us(gossip, DOUBT_MS));
}

void gossip_seek(struct gossip *gossip)
{
    gossip_wake(gossip, TIMER_SEEK, gossip->now_us);
}

/* While this node receives nothing and may be cut off from the network, pings a few random members
 * at short intervals. Once the network is back, the first ping that gets through shows its
 * recipient that this node is still alive. */
void gossip_seek_tick(struct gossip *gossip)
{
    size_t pings = 0;

    if (gossip->now_us - gossip->heard_us < paced_us(gossip, SEEK_MS) && gossip->alive_count > 1) {
        return;
    }
    for (size_t i = 0; i < 3 * gossip->member_count && pings < SEEK_PINGS; i++) {
        struct gossip_peer *member = gossip->members[gossip_random(gossip, gossip->member_count)];

        if (member != gossip->self && member->state <= STATE_DEAD) {
            gossip_ping_member(gossip, member, reach_number(gossip, member));
            pings++;
        }
    }
    if (pings > 0) {
        gossip_wake(gossip, TIMER_SEEK, gossip->now_us + paced_us(gossip, SEEK_MS));
    }
}

void gossip_heard(struct gossip *gossip)
{
    const uint64_t before_us = gossip->heard_us;
    const bool was_alone = gossip_is_alone(gossip);

    gossip->heard_us = gossip->now_us;
    if (!was_alone) {
        return;
    }
    gossip->returned_us = gossip->now_us;
    /* This is the first message after this node was cut off from the network. Withdraw the
     * suspicions that began meanwhile, because no ack could have reached this node. */
    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[i];

        if (member->state == STATE_SUSPECT && member->suspicion.start_us > before_us) {
            gossip_member_revive(gossip, member);
        }
    }
    gossip_sync_soon(gossip, 1);
}

void gossip_reach_ack(struct gossip *gossip, uint32_t number)
{
    struct gossip_peer *member =
        gossip_member_find_hash(gossip, number ^ (uint32_t)gossip->query_salt);

    if (member == NULL) {
        return;
    }
    if (member->ping_us != 0) {
        member->responded_us = gossip->now_us;
        member->ping_count = 0;
        observe_set(gossip, member, false);
    }
    if (gossip_is_mistaken(gossip, member)) {
        gossip_member_revive(gossip, member);
        gossip_sync_soon(gossip, 1);
    }
}
