/* Applies alive, suspect and dead messages to members (SWIM 4.2). At the same incarnation, suspect
 * overrides alive, and dead overrides both. Only a higher incarnation makes a member alive again,
 * and only the member itself may raise its incarnation. */

#include <math.h>
#include <stdlib.h>

#include "kv/util/ascii.h"
#include "server/gossip/core/gossip_internal.h"

enum {
    NAME_FREE_MS = 30000, /* Another host may take a dead member's name after this time. */
    /* When this many members have joined since the last push/pull, we may have missed the broadcast
     * about another join, so we schedule an extra push/pull. */
    CAME_MANY = 16,
    /* A node that keeps being refused admission to the pool for the same reason is reported again
     * at this interval. */
    REFUSED_MS = 60000,
    INCARNATION_FREE = INT32_MAX,
    INCARNATION_STEP = 65536,
    GROWTH_MS = 60000,
    /* Maximum number of new members accepted per minute. It stops forged members from flooding the
     * catalog. */
    GROWTH_MAX = 4096,
    /* Ratio of the longest suspicion timeout (no other member confirms the suspicion) to the
     * shortest (enough members confirm it). */
    SUSPICION_MAX_MULT = 6,
};

void gossip_health_change(struct gossip *gossip, int change)
{
    const int health = (int)gossip->health + change;

    gossip->health = health < 0 ? 0 : health > HEALTH_MAX ? HEALTH_MAX : (uint32_t)health;
}

void gossip_member_become(struct gossip *gossip, struct gossip_peer *member, enum state state,
                          enum gossip_status status)
{
    const bool lives = state <= STATE_SUSPECT;
    const bool lived = member->state <= STATE_SUSPECT;

    gossip->alive_count += (size_t)lives - (size_t)lived;
    gossip->unknown_count -= member->state == STATE_UNKNOWN && state != STATE_UNKNOWN;
    gossip->failed_count +=
        (size_t)(status == GOSSIP_FAILED) - (size_t)(member->shown.status == GOSSIP_FAILED);
    if (lives != lived || status != member->shown.status) {
        member->shown.changed_us = gossip->now_us;
    }
    member->state = state;
    member->shown.status = status;
    gossip_observe(gossip, member);
}

struct message gossip_message_about(const struct gossip_peer *member)
{
    const struct gossip_member *shown = &member->shown;

    return (struct message){
        .node = shown->name,
        .name = shown->name, /* A push/pull uses this field instead of `node`. */
        .incarnation = shown->incarnation,
        .addr = gossip_address_ip(&shown->address),
        .port = shown->address.port,
        .meta = shown->meta,
        .vsn = slice_from((const char *)shown->versions, GOSSIP_VERSION_BYTES),
    };
}

void gossip_announce(struct gossip *gossip)
{
    const struct message alive = gossip_message_about(gossip->self);

    gossip_spread_message(gossip, TOPIC_MEMBER, MESSAGE_ALIVE, &alive, &gossip->self->broadcast);
}

/* Returns whether a claimed incarnation number is plausible. A member refutes a claim by announcing
 * a higher number. A forged claim with a number near the maximum could therefore keep the member
 * dead permanently. For this reason, values in the upper half of the range are accepted only in
 * small steps. */
static bool is_possible(uint32_t known, uint32_t claimed)
{
    return claimed != UINT32_MAX &&
           (claimed <= INCARNATION_FREE || claimed <= known || claimed - known <= INCARNATION_STEP);
}

/* Refutes a false claim about this member by broadcasting `alive` with a higher incarnation. */
static void refute(struct gossip *gossip, uint32_t claimed)
{
    struct gossip_member *self = &gossip->self->shown;

    if (gossip->leave != LEAVE_NONE || !is_possible(self->incarnation, claimed)) {
        return;
    }
    if (claimed >= self->incarnation) {
        self->incarnation = claimed + 1;
        gossip_health_change(gossip, 1);
        gossip_announce(gossip);
    } else if (gossip->self->broadcast == NULL) {
        /* The claim has an old incarnation, so we have refuted it before, but its sender has not
         * seen that. Repeat the `alive` broadcast. */
        gossip_announce(gossip);
    }
}

/* --- alive --- */

/* Returns why a node with these tags may not join, or NULL if it may. This corresponds to Consul's
 * merge delegate. */
static const char *tags_refusal(const struct gossip *gossip, const struct gossip_member *newcomer)
{
    const struct gossip_member *self = &gossip->self->shown;

    if (gossip->wan) {
        return slice_equal(gossip_tag(newcomer, "role"), SLICE_LITERAL("consul"))
                   ? NULL
                   : "it is not a server";
    }
    if (!slice_equal(gossip_tag(newcomer, "dc"), gossip_tag(self, "dc"))) {
        return "it is in another datacenter";
    }
    if (!slice_equal(gossip_tag(newcomer, "segment"), gossip_tag(self, "segment"))) {
        return "it is in another network segment";
    }
    const struct slice id = gossip_tag(newcomer, "id");
    if (id.size > 0 && slice_equal(id, gossip_tag(self, "id")) &&
        !slice_equal(newcomer->name, self->name) &&
        /* A node with our id and our address is just this member under its previous name. */
        !gossip_address_equal(&newcomer->address, &self->address)) {
        return "it has this member's node id: either it is this node's previous name and address, "
               "or one data_dir is a copy of the other";
    }
    return NULL;
}

void gossip_refuse(struct gossip *gossip, struct slice name, const struct gossip_address *address,
                   const char *reason)
{
    const struct gossip_event event = {
        .type = GOSSIP_EVENT_REFUSED, .name = name, .address = *address, .reason = reason};
    const uint64_t hash = gossip_hash(name) ^ gossip_hash(gossip_address_ip(address)) * 3 ^
                          gossip_hash(slice_from_text(reason)) * 5;
    size_t slot = REFUSED_MAX;

    for (size_t i = 0; i < REFUSED_MAX; i++) {
        if (gossip->refused[i].until_us <= gossip->now_us) {
            slot = i;
        } else if (gossip->refused[i].hash == hash) {
            return;
        }
    }
    if (slot == REFUSED_MAX) {
        return;
    }
    gossip->refused[slot].hash = hash;
    gossip->refused[slot].until_us = gossip->now_us + (uint64_t)REFUSED_MS * MS;
    gossip->callbacks.notify(gossip->callbacks.context, &event);
}

/* Returns whether a known member name may be announced from a different address. If the node id is
 * unchanged, the same node has moved. */
static bool may_move(const struct gossip *gossip, const struct gossip_peer *member,
                     const struct gossip_member *claimed)
{
    const struct slice id = gossip_tag(claimed, "id");

    return (id.size > 0 && slice_equal(id, gossip_tag(&member->shown, "id"))) ||
           member->state == STATE_LEFT || member->state == STATE_UNKNOWN ||
           (member->state == STATE_DEAD &&
            gossip->now_us - member->shown.changed_us > (uint64_t)NAME_FREE_MS * MS);
}

/* Copies the contents of an `alive` message into the member. Returns false if memory runs out. */
static bool member_update(struct gossip_peer *member, const struct gossip_member *claimed)
{
    struct gossip_member *shown = &member->shown;

    if (!slice_equal(shown->meta, claimed->meta)) {
        char *meta = malloc(claimed->meta.size + 1); /* The extra byte avoids malloc(0). */
        if (meta == NULL) {
            return false;
        }
        memcpy(meta, claimed->meta.data, claimed->meta.size);
        free((char *)(uintptr_t)shown->meta.data);
        shown->meta = slice_from(meta, claimed->meta.size);
        /* During a migration, a Proconsul server can have the role of a client agent. */
        member->server = slice_equal(gossip_tag(shown, "role"), SLICE_LITERAL("consul")) ||
                         gossip_tag(shown, GOSSIP_TAG_CLUSTER).size > 0;
    }
    shown->address = claimed->address;
    memcpy(shown->versions, claimed->versions, sizeof(shown->versions));
    shown->incarnation = claimed->incarnation;
    return true;
}

static bool is_text(struct slice name)
{
    return name.size > 0 && !ascii_has_control(name);
}

static bool alive_read(const struct message *alive, struct gossip_member *out)
{
    *out = (struct gossip_member){
        .name = alive->node, .meta = alive->meta, .incarnation = alive->incarnation};
    if (alive->incarnation == UINT32_MAX || alive->vsn.size != GOSSIP_VERSION_BYTES ||
        alive->meta.size == 0 || alive->meta.size > GOSSIP_META_BYTES_MAX ||
        !is_text(alive->node) || !gossip_address_from(alive->addr, alive->port, &out->address)) {
        return false;
    }
    memcpy(out->versions, alive->vsn.data, GOSSIP_VERSION_BYTES);
    return true;
}

/* Counts a previously unknown member against the limit of GROWTH_MAX new members per minute.
 * Returns whether the member may be added. */
static bool may_grow(struct gossip *gossip)
{
    if (gossip->newcomer || gossip->now_us - gossip->grown_us > (uint64_t)GROWTH_MS * MS) {
        gossip->grown_us = gossip->now_us;
        gossip->grown = 0;
    }
    return gossip->grown++ < GROWTH_MAX;
}

static bool is_outcast(const struct gossip *gossip, const struct gossip_member *node, bool joining)
{
    return gossip->callbacks.is_outcast != NULL &&
           gossip->callbacks.is_outcast(gossip->callbacks.context, node, joining);
}

/* Announces that a node has left, with the highest incarnation so that the node cannot refute it.
 * Consul's agents then ignore the node until they forget it, which takes at least 30 s. The node
 * stays in the member table for a while, so that push/pulls also carry the announcement. */
static void expel(struct gossip *gossip, const struct gossip_member *node)
{
    struct gossip_peer *member = gossip_member_find(gossip, node->name);
    const bool known = member != NULL && member->state != STATE_UNKNOWN;

    gossip_refuse(gossip, node->name, &node->address, GOSSIP_OUTCAST_REASON);
    if (known && !is_outcast(gossip, &member->shown, false)) {
        return; /* The name now belongs to a proper member. */
    }
    if ((member == NULL &&
         (!may_grow(gossip) || (member = gossip_member_add(gossip, node->name)) == NULL)) ||
        (!known && !member_update(member, node)) ||
        (member->expelled && member->broadcast != NULL)) {
        return;
    }
    const struct message dead = {
        .node = member->shown.name, .from = member->shown.name, .incarnation = UINT32_MAX};
    const bool shown = known && !member->expelled;

    member->expelled = true;
    gossip->expelled_us = gossip->now_us;
    member->shown.incarnation = UINT32_MAX;
    gossip_member_become(gossip, member, STATE_LEFT, GOSSIP_LEFT);
    gossip_spread_message(gossip, TOPIC_MEMBER, MESSAGE_DEAD, &dead, &member->broadcast);
    /* Without a leave intent, Serf would count the node as failed and keep reconnecting to it. */
    gossip_intend(gossip, MESSAGE_LEAVE, member, false);
    if (shown) {
        gossip_notify(gossip, GOSSIP_EVENT_LEFT, member);
    }
}

bool gossip_is_outcast(const struct gossip *gossip, const struct message *alive, bool joining)
{
    struct gossip_member claimed;

    return alive_read(alive, &claimed) && is_outcast(gossip, &claimed, joining);
}

void gossip_notify_peeked(struct gossip *gossip, const struct message *alive, struct slice reply)
{
    struct gossip_member claimed;

    if (alive_read(alive, &claimed)) {
        gossip->callbacks.notify(gossip->callbacks.context,
                                 &(struct gossip_event){.type = GOSSIP_EVENT_PEEKED,
                                                        .member = &claimed,
                                                        .payload = reply});
    }
}

void gossip_spare_outcasts(struct gossip *gossip, bool on)
{
    gossip->spares_outcasts = on;
}

void gossip_admit_strays(struct gossip *gossip, bool on)
{
    gossip->admits_strays = on;
}

uint64_t gossip_expelled_us(const struct gossip *gossip)
{
    return gossip->expelled_us;
}

void gossip_expel_outcasts(struct gossip *gossip, uint64_t now_us)
{
    gossip->now_us = now_us;
    for (size_t i = 0; i < gossip->member_count && !gossip->spares_outcasts; i++) {
        const struct gossip_peer *member = gossip->members[i];

        if (member->state <= STATE_SUSPECT && is_outcast(gossip, &member->shown, false)) {
            expel(gossip, &member->shown);
        }
    }
}

const char *gossip_refusal(struct gossip *gossip, const struct message *alive)
{
    const struct gossip_peer *known = gossip_member_find(gossip, alive->node);
    struct gossip_member claimed;

    if (!alive_read(alive, &claimed)) {
        return NULL;
    }
    /* Skip the check of the tags if they are unchanged. They were checked when the member first
     * announced them. */
    const char *reason = known != NULL && slice_equal(known->shown.meta, claimed.meta)
                             ? NULL
                             : tags_refusal(gossip, &claimed);
    if (reason == NULL && gossip->callbacks.refuse != NULL) {
        reason = gossip->callbacks.refuse(gossip->callbacks.context, &claimed);
    }
    if (reason != NULL) {
        gossip_refuse(gossip, claimed.name, &claimed.address, reason);
    }
    return reason;
}

static void hear_alive_self(struct gossip *gossip, const struct gossip_member *claimed)
{
    const struct gossip_member *self = &gossip->self->shown;
    const bool elsewhere = !gossip_address_equal(&claimed->address, &self->address);

    if (claimed->incarnation < self->incarnation || gossip->leave != LEAVE_NONE) {
        return;
    }
    if (elsewhere && gossip->claimed) {
        gossip_refuse(gossip, claimed->name, &claimed->address, "it has this member's name");
        return;
    }
    /* The message describes either this member before a restart, or another host with the same
     * name. Refute the claim of another host only once, because two hosts that kept refuting each
     * other would flood the pool. */
    gossip->claimed |= elsewhere;
    if (elsewhere || claimed->incarnation > self->incarnation ||
        !slice_equal(claimed->meta, self->meta)) {
        refute(gossip, claimed->incarnation);
    }
}

void gossip_hear_alive(struct gossip *gossip, const struct message *alive)
{
    struct gossip_member claimed;

    if (!alive_read(alive, &claimed)) {
        gossip->counters.dropped++;
        return;
    }
    struct gossip_peer *member = gossip_member_find(gossip, claimed.name);
    if (member == gossip->self) {
        hear_alive_self(gossip, &claimed);
        return;
    }
    if (!gossip->spares_outcasts && is_outcast(gossip, &claimed, false)) {
        expel(gossip, &claimed);
        return;
    }
    if (gossip_kinship(gossip, claimed.meta) == KINSHIP_FOREIGN_AGENT ||
        gossip_refusal(gossip, alive) != NULL) {
        return;
    }
    if (member != NULL && member->expelled) {
        gossip_member_remove(gossip, member); /* Its incarnation was made up. */
        member = NULL;
    }
    if (member == NULL &&
        (!may_grow(gossip) || (member = gossip_member_add(gossip, claimed.name)) == NULL)) {
        gossip->counters.dropped++;
        return;
    }
    if (member->state != STATE_UNKNOWN &&
        !is_possible(member->shown.incarnation, claimed.incarnation)) {
        gossip->counters.dropped++;
        return;
    }
    const bool moved = !gossip_address_equal(&claimed.address, &member->shown.address);
    if (moved && !may_move(gossip, member, &claimed)) {
        gossip_refuse(gossip, claimed.name, &claimed.address,
                      "its name is taken: another host uses this node name, or used it recently");
        return;
    }
    if (gossip_is_mistaken(gossip, member) && !moved &&
        claimed.incarnation == member->shown.incarnation) {
        gossip_member_revive(gossip, member);
        return;
    }
    if (member->state != STATE_UNKNOWN && claimed.incarnation <= member->shown.incarnation) {
        /* The incarnation is not newer than the one we know, so the message changes nothing.
         * However, if we consider the member dead or left, it may have restarted with a low
         * incarnation. Send it a suspect message. If it is running, it refutes that with a higher
         * incarnation, which we accept. */
        if (member->state >= STATE_DEAD) {
            const struct message about = gossip_message_about(member);
            gossip_ping_with(gossip, &about, &claimed.address, ++gossip->number);
        }
        return;
    }
    const bool joined = member->state > STATE_SUSPECT;
    const bool updated = moved || !slice_equal(claimed.meta, member->shown.meta);
    const bool replaced =
        !joined && !slice_equal(gossip_tag(&claimed, "id"), gossip_tag(&member->shown, "id"));
    if (!member_update(member, &claimed)) {
        return;
    }
    if (replaced) {
        /* A rebuilt host starts with a low incarnation, so the record of its predecessor can
         * overwrite its own. A suspect message makes it announce itself with a higher one. */
        const struct message about = gossip_message_about(member);
        gossip_ping_with(gossip, &about, &claimed.address, ++gossip->number);
    }
    const bool leaving = member->state == STATE_UNKNOWN && member->shown.status == GOSSIP_LEAVING;
    const bool was_failed = member->shown.status == GOSSIP_FAILED;
    gossip_member_become(gossip, member, STATE_ALIVE,
                         joined && !leaving ? GOSSIP_ALIVE : member->shown.status);
    if (!gossip->newcomer) {
        gossip_spread_message(gossip, TOPIC_MEMBER, MESSAGE_ALIVE, alive, &member->broadcast);
    }
    gossip->came += joined && !gossip->newcomer;
    if (joined && gossip->came == CAME_MANY) {
        gossip_sync_missed(gossip);
    }
    if (joined || updated) {
        gossip_notify(gossip, joined ? GOSSIP_EVENT_JOINED : GOSSIP_EVENT_UPDATED, member);
    }
    /* A member that we considered failed is back. If most members still appear failed, it was
     * probably this node that was cut off from the network. A push/pull quickly marks the others as
     * alive again. */
    if (was_failed && gossip->failed_count > gossip->alive_count) {
        gossip_sync_soon(gossip, 1);
    }
}

void gossip_member_revive(struct gossip *gossip, struct gossip_peer *member)
{
    const bool joined = member->shown.status == GOSSIP_FAILED;

    gossip_member_become(gossip, member, STATE_ALIVE, joined ? GOSSIP_ALIVE : member->shown.status);
    gossip_queue_drop(gossip, member->broadcast);
    if (joined) {
        gossip_notify(gossip, GOSSIP_EVENT_JOINED, member);
    }
}

/* --- suspect --- */

/* Returns the timeout of a suspicion that `confirmations` other members have confirmed (Lifeguard
 * 4.2). */
static uint64_t suspicion_us(const struct gossip *gossip, uint32_t confirmations, uint32_t wanted)
{
    const double nodes = (double)gossip->alive_count;
    const double least = gossip->timing.suspicion_mult * fmax(1, log10(nodes)) *
                         gossip->timing.probe_interval_ms * MS;
    const double most = wanted == 0 ? least : SUSPICION_MAX_MULT * least;

    if (confirmations == 0) {
        return (uint64_t)most;
    }
    const double share = log(confirmations + 1.0) / log(wanted + 1.0);
    return (uint64_t)fmax(least, most - (most - least) * share);
}

/* Records that `reporter` also suspects the member. Returns false if this reporter is already
 * recorded, or if the suspicion already has enough reporters. */
static bool suspicion_confirm(struct gossip *gossip, struct gossip_peer *member,
                              struct slice reporter)
{
    struct suspicion *suspicion = &member->suspicion;
    const uint64_t hash = gossip_hash(reporter);

    for (uint32_t i = 0; i < suspicion->count; i++) {
        if (suspicion->reporters[i] == hash) {
            return false;
        }
    }
    if (suspicion->count > suspicion->wanted) {
        return false;
    }
    suspicion->reporters[suspicion->count++] = hash;
    suspicion->due_us =
        suspicion->start_us + suspicion_us(gossip, suspicion->count - 1, suspicion->wanted);
    gossip_wake(gossip, TIMER_SUSPICION, suspicion->due_us);
    return true;
}

void gossip_hear_suspect(struct gossip *gossip, const struct message *suspect)
{
    struct gossip_peer *member = gossip_member_find(gossip, suspect->node);

    if (member == gossip->self) {
        refute(gossip, suspect->incarnation);
        return;
    }
    if (member == NULL || member->state > STATE_SUSPECT ||
        suspect->incarnation < member->shown.incarnation ||
        !is_possible(member->shown.incarnation, suspect->incarnation)) {
        return;
    }
    if (member->state == STATE_ALIVE) {
        /* Work out how many confirmations to expect. The suspected member and the first reporter
         * cannot confirm, so none are expected unless the pool has enough members besides these
         * two. */
        const uint32_t mult = gossip->timing.suspicion_mult;
        const uint32_t wanted = mult > 2 ? mult - 2 : 0;

        member->shown.incarnation = suspect->incarnation;
        gossip_member_become(gossip, member, STATE_SUSPECT, member->shown.status);
        member->suspicion = (struct suspicion){
            .start_us = gossip->now_us,
            .wanted = gossip->alive_count < wanted + 2 ? 0
                      : wanted > CONFIRMATIONS_MAX     ? CONFIRMATIONS_MAX
                                                       : wanted,
        };
    }
    if (suspicion_confirm(gossip, member, suspect->from)) {
        gossip_spread_message(gossip, TOPIC_MEMBER, MESSAGE_SUSPECT, suspect, &member->broadcast);
    }
}

void gossip_suspicion_extend(struct gossip *gossip, uint64_t us)
{
    for (size_t i = 0; i < gossip->member_count; i++) {
        gossip->members[i]->suspicion.start_us += us;
        gossip->members[i]->suspicion.due_us += us;
        gossip->members[i]->responded_us += us;
    }
}

void gossip_suspicion_tick(struct gossip *gossip)
{
    uint64_t due_us = GOSSIP_NEVER;

    for (size_t i = 0; i < gossip->member_count; i++) {
        struct gossip_peer *member = gossip->members[i];

        if (member->state == STATE_SUSPECT && member->suspicion.due_us <= gossip->now_us) {
            const struct message dead = {.node = member->shown.name,
                                         .incarnation = member->shown.incarnation,
                                         .from = gossip->self->shown.name};
            gossip_hear_dead(gossip, &dead);
        } else if (member->state == STATE_SUSPECT && member->suspicion.due_us < due_us) {
            due_us = member->suspicion.due_us;
        }
    }
    gossip_wake(gossip, TIMER_SUSPICION, due_us);
}

/* --- dead --- */

void gossip_hear_dead(struct gossip *gossip, const struct message *dead)
{
    struct gossip_peer *member = gossip_member_find(gossip, dead->node);

    if (member == gossip->self) {
        refute(gossip, dead->incarnation);
        return;
    }
    if (dead->incarnation == UINT32_MAX) {
        gossip->expelled_us = gossip->now_us;
    }
    if (member == NULL || member->state > STATE_SUSPECT ||
        dead->incarnation < member->shown.incarnation ||
        !is_possible(member->shown.incarnation, dead->incarnation)) {
        return;
    }
    const bool left = member->shown.status == GOSSIP_LEAVING;
    member->doubtful = gossip_is_alone(gossip);
    member->shown.incarnation = dead->incarnation;
    gossip_member_become(gossip, member,
                         slice_equal(dead->from, dead->node) ? STATE_LEFT : STATE_DEAD,
                         left ? GOSSIP_LEFT : GOSSIP_FAILED);
    if (member->doubtful) {
        gossip_queue_drop(gossip, member->broadcast);
    } else {
        gossip_spread_message(gossip, TOPIC_MEMBER, MESSAGE_DEAD, dead, &member->broadcast);
    }
    gossip_notify(gossip, left ? GOSSIP_EVENT_LEFT : GOSSIP_EVENT_FAILED, member);
    if (left && member->prune) {
        gossip_wake(gossip, TIMER_REAP, gossip->now_us);
    }
}
