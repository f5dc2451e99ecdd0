/* What the servers say of themselves, which membership cannot say: whether their log is in order,
 * whether they have a leader, and whom they would have make the first configuration of a new
 * cluster. Each tells all that it is connected to, at once when something has changed and again
 * every second, since a message may be lost with its connection.
 *
 * No two first configurations may be made that one server is in. So a server withdraws its choice
 * for REPLICA_CHOICE_MS before it makes another one, and whoever is chosen counts only on what it
 * has heard within REPLICA_STANDING_MS. */

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/replica/replica_internal.h"

static_assert(2 * REPLICA_STANDING_MS <= REPLICA_CHOICE_MS,
              "nobody counts on a choice any more when the next one is made");

/* --- this server --- */

static struct replica_condition standing_condition(const struct replica *replica)
{
    return (struct replica_condition){.version = PROCONSUL_VERSION,
                                      .applied_index = replica->applied_index,
                                      .sync_us = atomic_load(&replica->sync_us),
                                      .state_bytes = replica->space.usage.used_bytes,
                                      .disk_free_bytes = replica->space.usage.disk_free_bytes,
                                      .short_of_space = replica->space.low,
                                      .disk_stalled = replica->disk.stalled};
}

static void standing_send_scratch(struct replica *replica, raft_id to, uint8_t type)
{
    if (replica->scratch.failed) {
        return; /* No memory: it is said again. */
    }
    if (to == 0) {
        peers_send_all(replica->peers, type, buffer_slice(&replica->scratch));
    } else {
        (void)peers_send(replica->peers, to, type, buffer_slice(&replica->scratch));
    }
}

/* To one server, or to all that are connected (0). */
static void standing_send(struct replica *replica, raft_id to, const struct message_standing *said)
{
    const struct replica_condition condition = standing_condition(replica);

    buffer_clear(&replica->scratch);
    message_put_standing(&replica->scratch, said);
    standing_send_scratch(replica, to, MESSAGE_STANDING);
    buffer_clear(&replica->scratch);
    message_put_vitals(&replica->scratch, &condition);
    standing_send_scratch(replica, to, MESSAGE_VITALS);
}

static struct message_standing standing_now(const struct replica *replica)
{
    return (struct message_standing){
        .fresh = replica->fresh, .led = replica->leader != 0, .choice = replica->choice};
}

void replica_standing_announce_to(struct replica *replica, raft_id id)
{
    const struct message_standing now = standing_now(replica);

    standing_send(replica, id, &now);
}

void replica_standing_turn(struct replica *replica, uint64_t now_ms)
{
    const struct message_standing now = standing_now(replica);
    const struct message_standing *last = &replica->standing_announced;

    if (now.fresh != last->fresh || now.led != last->led || now.choice != last->choice ||
        duration_since_ms(replica->standing_announced_ms, now_ms) >= REPLICA_STANDING_ANNOUNCE_MS) {
        replica->standing_announced = now;
        replica->standing_announced_ms = now_ms;
        standing_send(replica, 0, &now);
    }
}

void replica_choose(struct replica *replica, raft_id id)
{
    const uint64_t now_ms = replica_now_ms(replica);

    if (replica->choice == id || now_ms < replica->choose_from_ms) {
        return;
    }
    if (replica->choice == 0) {
        replica->choice = id;
    } else {
        replica->choice = 0;
        replica->choose_from_ms = now_ms + REPLICA_CHOICE_MS;
    }
    replica_standing_turn(replica, now_ms);
}

/* --- others --- */

const struct replica_standing *replica_standing_of(const struct replica *replica, raft_id id)
{
    for (size_t i = 0; i < replica->standing_count; i++) {
        if (replica->standings[i].id == id) {
            return &replica->standings[i];
        }
    }
    return NULL;
}

bool replica_standing_is_recent(const struct replica *replica,
                                const struct replica_standing *standing)
{
    return standing != NULL && replica_now_ms(replica) - standing->heard_ms <= REPLICA_STANDING_MS;
}

/* The slot of a server. A new server that finds none free gets the slot of the one that has been
 * silent for longest. */
static struct replica_standing *standing_slot(struct replica *replica, raft_id id)
{
    struct replica_standing *slot = &replica->standings[0];

    for (size_t i = 0; i < replica->standing_count; i++) {
        if (replica->standings[i].id == id) {
            return &replica->standings[i];
        }
        if (replica->standings[i].heard_ms < slot->heard_ms) {
            slot = &replica->standings[i];
        }
    }
    if (replica->standing_count < PEERS_MAX) {
        slot = &replica->standings[replica->standing_count++];
    }
    *slot = (struct replica_standing){.id = id};
    return slot;
}

void replica_on_standing(struct replica *replica, raft_id from, struct slice payload)
{
    struct message_standing message;
    struct replica_standing *standing;

    if (!message_get_standing(payload, &message)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed standing of a server");
        return;
    }
    if (replica_standing_of(replica, from) == NULL) {
        /* What was announced to it before it had heard of us, it has ignored. */
        replica_standing_announce_to(replica, from);
    }
    standing = standing_slot(replica, from);
    standing->heard_ms = replica_now_ms(replica);
    if (standing->said.led != message.led) {
        standing->led_changed_ms = standing->heard_ms;
    }
    const bool chose = standing->said.choice != message.choice;

    standing->said = message;
    if (chose) {
        replica_bootstrap_consider(replica);
    }
}

void replica_on_vitals(struct replica *replica, raft_id from, struct slice payload)
{
    if (replica_standing_of(replica, from) != NULL) {
        struct replica_standing *standing = standing_slot(replica, from);

        standing->has_vitals = message_get_vitals(payload, &standing->condition);
    }
}

bool replica_vitals_forget(struct replica *replica, raft_id id)
{
    const struct replica_standing *standing = replica_standing_of(replica, id);
    const bool had = standing != NULL && standing->has_vitals;

    if (had) {
        standing_slot(replica, id)->has_vitals = false;
    }
    return had;
}

size_t replica_vitals(const struct replica *replica, struct replica_vitals *out, size_t out_max)
{
    struct replica_peer peers[RAFT_SERVERS_MAX];
    const size_t count =
        replica_peers(replica, peers, out_max < RAFT_SERVERS_MAX ? out_max : RAFT_SERVERS_MAX);

    for (size_t i = 0; i < count; i++) {
        struct uuid id;

        (void)uuid_parse(slice_from_text(peers[i].id), &id); /* It was made from one. */
        const struct replica_standing *standing = replica_standing_of(replica, peers_id(&id));

        out[i] = (struct replica_vitals){.peer = peers[i]};
        if (peers_id(&id) == replica->id) {
            out[i].heard = true;
            out[i].condition = standing_condition(replica);
        } else if (standing != NULL) {
            out[i].heard = peers[i].connected &&
                           replica_now_ms(replica) - standing->heard_ms < REPLICA_OUTAGE_MS;
            out[i].condition = standing->condition;
        }
    }
    return count;
}
