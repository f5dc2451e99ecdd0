/* Do those answer this member who are called dead? A rumour may come from a member with a bad link;
 * and whoever was cut off must learn soon that it is back. */

#include "server/gossip/core/gossip_internal.h"

enum {
    FAILED_PING_MS = 1000,
    SILENT_MS = 2500, /* less than the shortest suspicion, so that the answer is there before the
                       * death */
    ASK_MS = 500,
    ASK_ONCE_MS = 2000, /* to twice that, after a death: members that do not observe */
    ASK_MS_MAX = 30000,
    ASK_AGE_SHARE = 8, /* who is silent for 8 s is asked each second, and so on */
    ASKS_MAX = 64,     /* at one time: more would not fit the socket's buffer */
    ASKS_PAUSE_MS = 10,
    ALONE_MS = 3000,  /* in which others would have been heard, had there been any */
    DOUBT_MS = 10000, /* after which others have told what is so */
    SEEK_MS = 250,
    SEEK_ASKS = 3,
};

/* Pings of this kind have the same number as long as the member has its name: so its answers are
 * known without a list of questions. */
static uint32_t reach_number(const struct gossip *gossip, const struct gossip_peer *member)
{
    return (uint32_t)gossip_hash(member->shown.name) ^ (uint32_t)gossip->query_salt;
}

/* --- this member's own view --- */

static bool is_doubted(const struct gossip_peer *member)
{
    return member->state == STATE_SUSPECT || member->shown.status == GOSSIP_FAILED;
}

static void observe_set(struct gossip *gossip, struct gossip_peer *member, bool silent)
{
    if (member->shown.silent != silent) {
        member->shown.silent = silent;
        gossip_tell(gossip, GOSSIP_EVENT_OBSERVED, member);
    }
}

void gossip_observe(struct gossip *gossip, struct gossip_peer *member)
{
    if (member->shown.status == GOSSIP_FAILED) {
        gossip_wake(gossip, TIMER_RECONNECT, gossip->now_us + (uint64_t)FAILED_PING_MS * MS);
    }
    if (!is_doubted(member)) {
        member->ask_us = 0;
        observe_set(gossip, member, false);
    } else if (gossip->observe && member->ask_us == 0) {
        member->answered_us = member->ask_us = gossip->now_us;
        member->asked = 0;
        gossip_wake(gossip, TIMER_OBSERVE, member->ask_us);
    } else if (member->shown.status == GOSSIP_FAILED && !gossip->observe && member->ask_us == 0) {
        /* Whoever missed that it was a false alarm learns it so. */
        member->ask_us = gossip->now_us + (uint64_t)ASK_ONCE_MS * MS +
                         gossip_random(gossip, (uint64_t)ASK_ONCE_MS * MS);
        gossip_wake(gossip, TIMER_OBSERVE, member->ask_us);
    }
}

/* How long to wait until the next question: the longer it is silent, the longer. */
static uint64_t observe_pause_us(const struct gossip *gossip, const struct gossip_peer *member)
{
    const uint64_t pause_us = (gossip->now_us - member->answered_us) / ASK_AGE_SHARE;

    if (pause_us < (uint64_t)ASK_MS * MS) {
        return (uint64_t)ASK_MS * MS;
    }
    return pause_us < (uint64_t)ASK_MS_MAX * MS ? pause_us : (uint64_t)ASK_MS_MAX * MS;
}

static void observe_ask(struct gossip *gossip, struct gossip_peer *member)
{
    const uint32_t number = reach_number(gossip, member);

    gossip_ask_member(gossip, member, number);
    /* After each answer once: a connection to a dead host is open for long. */
    if (++member->asked == 2) {
        gossip_ask_stream(gossip, member, number);
    }
    member->ask_us =
        gossip->observe ? gossip->now_us + observe_pause_us(gossip, member) : GOSSIP_NEVER;
}

void gossip_observe_tick(struct gossip *gossip)
{
    size_t asks = 0;

    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[i];

        if (member->ask_us == 0) {
            continue;
        }
        if (gossip->observe && gossip->now_us - member->answered_us >= (uint64_t)SILENT_MS * MS) {
            observe_set(gossip, member, true);
        }
        if (member->ask_us <= gossip->now_us && asks < ASKS_MAX) {
            observe_ask(gossip, member);
            asks++;
        }
        gossip_wake(gossip, TIMER_OBSERVE,
                    member->ask_us > gossip->now_us
                        ? member->ask_us
                        : gossip->now_us + (uint64_t)ASKS_PAUSE_MS * MS);
    }
}

/* --- together --- */

/* Each failed member is asked about once a second, by whichever member it is: when it can be
 * reached again, it learns that it is held for dead, and refutes. */
void gossip_reconnect_tick(struct gossip *gossip)
{
    if (gossip->failed_count == 0) {
        return; /* The next one to fail wakes this timer. */
    }
    gossip_wake(gossip, TIMER_RECONNECT, gossip->now_us + (uint64_t)FAILED_PING_MS * MS);
    if (gossip_random(gossip, gossip->alive_count) >= gossip->failed_count) {
        return;
    }
    const size_t start = (size_t)gossip_random(gossip, gossip->member_count);
    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[(start + i) % gossip->member_count];

        if (member->shown.status == GOSSIP_FAILED) {
            gossip_ask_member(gossip, member, reach_number(gossip, member));
            return;
        }
    }
}

/* --- when nobody is heard --- */

bool gossip_is_alone(const struct gossip *gossip)
{
    return gossip->now_us - gossip->heard_us > (uint64_t)ALONE_MS * MS;
}

bool gossip_is_mistaken(const struct gossip *gossip, const struct gossip_peer *member)
{
    return member->shown.status == GOSSIP_FAILED && member->doubtful &&
           (gossip_is_alone(gossip) ||
            gossip->now_us - gossip->returned_us < (uint64_t)DOUBT_MS * MS);
}

void gossip_seek(struct gossip *gossip)
{
    gossip_wake(gossip, TIMER_SEEK, gossip->now_us);
}

/* The first packet that passes tells those who held this member for dead. */
void gossip_seek_tick(struct gossip *gossip)
{
    size_t asks = 0;

    if (gossip->now_us - gossip->heard_us < (uint64_t)SEEK_MS * MS && gossip->alive_count > 1) {
        return;
    }
    for (size_t i = 0; i < 3 * gossip->member_count && asks < SEEK_ASKS; i++) {
        struct gossip_peer *member = gossip->members[gossip_random(gossip, gossip->member_count)];

        if (member != gossip->self && member->state <= STATE_DEAD) {
            gossip_ask_member(gossip, member, reach_number(gossip, member));
            asks++;
        }
    }
    if (asks > 0) {
        gossip_wake(gossip, TIMER_SEEK, gossip->now_us + (uint64_t)SEEK_MS * MS);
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
    /* Whom it suspected meanwhile it must ask once more. */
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
    if (member->ask_us != 0) {
        member->answered_us = gossip->now_us;
        member->asked = 0;
        observe_set(gossip, member, false);
    }
    if (gossip_is_mistaken(gossip, member)) {
        gossip_member_revive(gossip, member);
        gossip_sync_soon(gossip, 1);
    }
}
