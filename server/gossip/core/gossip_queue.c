/* The broadcast queue. A broadcast stays queued until it has been sent often enough to have reached
 * every member, by default 4 x log10(members) times. Within each topic, the broadcasts with the
 * fewest transmissions are sent first. */

#include <stdlib.h>

#include "server/gossip/core/gossip_internal.h"

enum {
    /* Stop filling a datagram after this many broadcasts were too large for its remaining space. */
    MISFITS_MAX = 16,
    NODES_MAX = 16, /* Upper limit of gossip_lan.gossip_nodes. */
    BURST_MAX = 8,  /* Maximum number of datagrams sent to one member in one gossip round. */
    /* For every BURST_BROADCASTS broadcasts in the queue, a gossip round sends one extra datagram
     * to each member that it has chosen. */
    BURST_BROADCASTS = 32,
    /* While fewer than QUEUE_SHORT broadcasts are queued, each is sent SENT_MORE extra times. This
     * costs little and makes losses much rarer. In a pool of 300 members, 1 in 500 broadcasts fails
     * to reach every member if it is sent 12 times. If it is sent 16 times, only 1 in 25,000
     * does. */
    QUEUE_SHORT = 16,
    SENT_MORE = 4,
    /* A broadcast that enters an idle queue waits this long, so that broadcasts queued at about the
     * same time can share a datagram. */
    GATHER_MS = 5,
};

static uint32_t transmits_wanted(const struct gossip *gossip)
{
    const uint32_t more = gossip->queue_count < QUEUE_SHORT ? SENT_MORE : 0;
    uint32_t digits = 0; /* ceil(log10(members + 1)), without paging in the math library */

    for (size_t rest = gossip->alive_count; rest > 0; rest /= 10) {
        digits++;
    }
    const uint32_t wanted = gossip->timing.retransmit_mult * digits + more;

    return wanted < TRANSMITS_MAX ? wanted : TRANSMITS_MAX;
}

/* Frees a broadcast that has already been removed from its list. */
static void queue_forget(struct gossip *gossip, struct broadcast *broadcast)
{
    gossip->queue_count--;
    if (broadcast->owner != NULL) {
        *broadcast->owner = NULL;
    }
    free(broadcast);
}

void gossip_queue_drop(struct gossip *gossip, struct broadcast *broadcast)
{
    if (broadcast != NULL) {
        TAILQ_REMOVE(&gossip->queue[broadcast->topic][broadcast->sent], broadcast, entry);
        queue_forget(gossip, broadcast);
    }
}

void gossip_queue_drop_queries(struct gossip *gossip)
{
    for (size_t sent = 0; sent < TRANSMITS_MAX; sent++) {
        struct broadcast *broadcast = TAILQ_FIRST(&gossip->queue[TOPIC_QUERY][sent]);

        while (broadcast != NULL) {
            struct broadcast *next = TAILQ_NEXT(broadcast, entry);

            gossip_queue_drop(gossip, broadcast);
            broadcast = next;
        }
    }
}

/* Drops one broadcast. It is taken from the topic with the lowest priority, and is the one that has
 * been sent most often. */
static void queue_drop_last(struct gossip *gossip)
{
    for (size_t topic = TOPICS; topic > 0; topic--) {
        for (size_t sent = TRANSMITS_MAX; sent > 0; sent--) {
            struct broadcast *broadcast = TAILQ_FIRST(&gossip->queue[topic - 1][sent - 1]);

            if (broadcast != NULL) {
                gossip_queue_drop(gossip, broadcast);
                return;
            }
        }
    }
}

void gossip_queue_clear(struct gossip *gossip)
{
    while (gossip->queue_count > 0) {
        queue_drop_last(gossip);
    }
}

void gossip_spread(struct gossip *gossip, enum topic topic, struct slice bytes,
                   struct broadcast **owner)
{
    if (owner != NULL) {
        gossip_queue_drop(gossip, *owner);
    }
    if (bytes.size + PART_BYTES * 2 + LABEL_BYTES > PACKET_CAPACITY - KEYRING_OVERHEAD_BYTES) {
        gossip->counters.dropped++;
        return;
    }
    if (gossip->queue_count >= QUEUE_MAX) {
        queue_drop_last(gossip);
    }
    struct broadcast *broadcast = malloc(sizeof(*broadcast) + bytes.size);
    if (broadcast == NULL) {
        /* Losing the broadcast is like losing a packet. The next push/pull repairs the loss. */
        return;
    }
    *broadcast = (struct broadcast){.owner = owner, .topic = topic, .size = bytes.size};
    memcpy(broadcast->bytes, bytes.data, bytes.size);
    TAILQ_INSERT_TAIL(&gossip->queue[topic][0], broadcast, entry);
    gossip->queue_count++;
    if (owner != NULL) {
        *owner = broadcast;
    }
    if (gossip->due_us[TIMER_GOSSIP] == GOSSIP_NEVER) {
        /* If the queue has been idle, send the broadcast almost immediately. It then reaches all
         * members within a few round trips. */
        const uint64_t soon_us = gossip->now_us + (uint64_t)GATHER_MS * MS;
        const uint64_t earliest_us =
            gossip->spread_us + gossip->timing.gossip_interval_ms * (uint64_t)MS;

        gossip_wake(gossip, TIMER_GOSSIP, soon_us > earliest_us ? soon_us : earliest_us);
    }
}

void gossip_spread_message(struct gossip *gossip, enum topic topic, enum message_type type,
                           const struct message *message, struct broadcast **owner)
{
    buffer_clear(&gossip->scratch);
    if (type >= MESSAGE_SERF) {
        buffer_append_char(&gossip->scratch, MESSAGE_USER);
    }
    message_write(&gossip->scratch, type, message);
    if (!gossip->scratch.failed) {
        gossip_spread(gossip, topic, buffer_slice(&gossip->scratch), owner);
    }
}

/* Adds a queued broadcast to the datagram and moves it to `taken`. Returns false if it does not
 * fit. */
static bool queue_take(struct gossip *gossip, struct broadcast *broadcast, struct broadcasts *taken)
{
    struct outgoing *out = &gossip->out;
    const size_t space = PACKET_CAPACITY - (gossip->keyring.count > 0 ? KEYRING_OVERHEAD_BYTES : 0);

    if (PART_BYTES * (out->count + 2) + out->messages.size + broadcast->size > space ||
        out->count == PARTS_MAX) {
        return false;
    }
    out->sizes[out->count++] = (uint16_t)broadcast->size;
    buffer_append(&out->messages, broadcast->bytes, broadcast->size);
    TAILQ_REMOVE(&gossip->queue[broadcast->topic][broadcast->sent], broadcast, entry);
    TAILQ_INSERT_TAIL(taken, broadcast, entry);
    return true;
}

void gossip_queue_fill(struct gossip *gossip)
{
    struct broadcasts taken = TAILQ_HEAD_INITIALIZER(taken);
    struct broadcast *broadcast;
    struct broadcast *next;
    size_t misfits = 0;

    for (size_t i = 0; i < TOPICS * TRANSMITS_MAX && gossip->queue_count > 0; i++) {
        broadcast = TAILQ_FIRST(&gossip->queue[i / TRANSMITS_MAX][i % TRANSMITS_MAX]);
        while (broadcast != NULL && misfits < MISFITS_MAX) {
            next = TAILQ_NEXT(broadcast, entry);
            misfits += queue_take(gossip, broadcast, &taken) ? 0 : 1;
            broadcast = next;
        }
    }
    /* Put the broadcasts that were added to the datagram back into the queue, unless they have been
     * sent often enough. Doing so inside the loop above could add one of them to the same datagram
     * twice. */
    const uint32_t wanted = transmits_wanted(gossip);
    while ((broadcast = TAILQ_FIRST(&taken)) != NULL) {
        TAILQ_REMOVE(&taken, broadcast, entry);
        broadcast->sent++;
        if (broadcast->sent < wanted) {
            TAILQ_INSERT_TAIL(&gossip->queue[broadcast->topic][broadcast->sent], broadcast, entry);
        } else {
            queue_forget(gossip, broadcast);
        }
    }
}

void gossip_queue_tick(struct gossip *gossip)
{
    struct gossip_peer *chosen[NODES_MAX];
    const size_t wanted = gossip->timing.gossip_nodes;
    const size_t count =
        gossip_member_pick(gossip, wanted < NODES_MAX ? wanted : NODES_MAX, NULL, chosen);

    gossip->spread_us = gossip->now_us;
    const size_t burst = 1 + gossip->queue_count / BURST_BROADCASTS;
    for (size_t i = 0; i < count * (burst < BURST_MAX ? burst : BURST_MAX); i++) {
        /* Broadcasts are passed on unchanged, so the label needs a message of its own. Every
         * version ignores a nack that belongs to no ping. */
        if (gossip->label != 0 && gossip->queue_count > 0) {
            gossip_put(gossip, MESSAGE_NACK, &(struct message){.label = gossip->label});
        }
        gossip_send(gossip, &chosen[i % count]->shown.address, true);
    }
    /* Schedule another round only if there are broadcasts to send and members to send them to. When
     * a member joins later, the broadcast about its join restarts the timer. */
    if (count > 0 && gossip->queue_count > 0) {
        gossip_wake(gossip, TIMER_GOSSIP,
                    gossip->now_us + gossip->timing.gossip_interval_ms * (uint64_t)MS);
    }
}
