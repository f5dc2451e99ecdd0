#ifndef SERVER_GOSSIP_CORE_GOSSIP_INTERNAL_H
#define SERVER_GOSSIP_CORE_GOSSIP_INTERNAL_H

/* The core's state, and what its files do for each other. Each file has one idea:
 *  gossip.c             life, timers, what the host calls
 *  gossip_message.c     the messages, field by field
 *  gossip_packet.c      datagrams: wrappings taken off, messages and news packed together
 *  gossip_table.c       the members, by name and in random order
 *  gossip_queue.c       news that is waiting to be passed on
 *  gossip_probe.c       who answers? (SWIM)
 *  gossip_reach.c       do those answer this member who are called dead?
 *  gossip_state.c       alive, suspect, dead: what becomes of what is heard (SWIM, Lifeguard)
 *  gossip_sync.c        streams: two members tell each other all they know
 *  gossip_serf.c        leaving in order, user events
 *  gossip_query.c       questions to all, and the answers that Consul needs
 *  gossip_coordinate.c  where members are in the network (Vivaldi) */

#include <sys/queue.h>

#include "server/gossip/core/gossip.h"
#include "server/gossip/core/gossip_message.h"

enum {
    MS = 1000, /* microseconds */
    SECOND = 1000 * MS,
    HEALTH_MAX = 7, /* the worst */
    CONFIRMATIONS_MAX = 2,
    UNKNOWN_MAX = 4096, /* members of which only the name was heard */
    REFUSED_MAX = 16,   /* strangers that are told of within a minute */
    RELAYS_MAX = 256,   /* indirect pings that this member helps with at one time */
    RECENT_MAX = 512,   /* events, and queries, that are known again */
    TRANSMITS_MAX = 64, /* of one piece of news; 4 x log10 of any pool is less */
    QUEUE_MAX = 16384,  /* pieces of news that wait */
    PACKET_ROOM = 1400, /* bytes of a datagram, sealed: fits any Ethernet */
    PART_BYTES = 2,     /* what each part of a compound costs beside itself */
    PARTS_MAX = 127,    /* memberlist 0.2 misreads more */
};

/* --- the members --- */

/* memberlist's view; gossip_member.status is Serf's. */
enum state {
    STATE_ALIVE = 0,
    STATE_SUSPECT = 1,
    STATE_DEAD = 2,
    STATE_LEFT = 3,
    STATE_UNKNOWN, /* no more than its name was heard, in an intent that was faster than `alive` */
};

/* Lifeguard: the more members confirm a suspicion, the sooner it becomes a death. */
struct suspicion {
    uint64_t start_us;
    uint64_t due_us;
    uint32_t wanted; /* confirmations that shorten it to the least time */
    uint32_t count;  /* accusers */
    /* Hashes of their names; the first does not confirm. */
    uint64_t reporters[1 + CONFIRMATIONS_MAX];
};

struct gossip_peer {
    struct gossip_member shown; /* owns name and tags */
    struct gossip_peer *next;   /* in its bucket */
    size_t position;            /* in gossip->members */
    enum state state;
    uint64_t ltime;         /* of the newest intent about it */
    struct broadcast *news; /* the newest alive, suspect or dead about it, while that waits */
    struct suspicion suspicion;
    uint64_t answered_us; /* observed: when it last answered this member, or came under doubt, */
    uint64_t ask_us;      /* when it is asked next, */
    uint32_t asked;       /* and how often it was, since then */
    uint32_t round_trips_us[3]; /* of its last acks; 0: none */
    uint64_t response_ltime;    /* of the newest query of ours that it has responded to, */
    uint64_t responses;         /* and a bit for each one before, that one's the lowest */
    uint32_t left_in_sync;      /* gossip->syncs when a push/pull called it left */
    bool doubtful;              /* dead, says this member, which heard from nobody then */
    bool prune;                 /* to be forgotten as soon as it has left */
};

/* --- news --- */

/* In the order in which they are sent. */
enum topic { TOPIC_MEMBER, TOPIC_INTENT, TOPIC_QUERY, TOPIC_EVENT, TOPICS };

struct broadcast {
    TAILQ_ENTRY(broadcast) entry;
    struct broadcast **owner; /* points here until this is dropped; NULL: nobody's */
    enum topic topic;
    uint32_t sent; /* how often */
    size_t size;
    char bytes[];
};
TAILQ_HEAD(broadcasts, broadcast);

/* Events or queries that were seen, so that none is taken twice. */
struct recent {
    uint64_t ltime;
    uint64_t hash;
    struct slice bytes; /* of events: owned, a list of one MESSAGE_EVENTS_ONE */
};
struct recents {
    struct recent *ring; /* RECENT_MAX of them, once there was one */
    uint64_t total;
    uint64_t forgotten_ltime; /* what is older, or as old, may have been seen */
};

/* --- the rest --- */

struct probe {
    struct gossip_peer *target; /* NULL: none under way */
    uint32_t number;
    uint64_t sent_us;
    bool helped;  /* others and TCP have been asked */
    bool reached; /* over TCP */
    uint32_t nacks_wanted;
    uint32_t nacks;
};

/* An indirect ping of another member. */
struct relay {
    uint32_t number; /* our ping's; 0: this place is free */
    uint32_t asker_number;
    struct gossip_address asker;
    uint64_t due_us;
    bool nack;
};

enum timer {
    TIMER_PROBE,
    TIMER_RELAY,
    TIMER_GOSSIP,
    TIMER_SUSPICION,
    TIMER_OBSERVE,
    TIMER_SEEK,
    TIMER_SYNC,
    TIMER_RECONNECT,
    TIMER_REAP,
    TIMER_LEAVE,
    TIMERS,
};

enum leave_stage { LEAVE_NONE, LEAVE_INTENT, LEAVE_DEAD, LEAVE_LINGER, LEAVE_GONE };

/* The datagram that is being put together. */
struct outgoing {
    size_t count;
    uint16_t sizes[PARTS_MAX];
    struct buffer messages;
};

struct gossip {
    struct gossip_callbacks callbacks;
    struct gossip_timing timing;
    uint64_t forget_failed_us;
    bool observe;
    bool accept_plain;
    bool send_plain;
    struct gossip_keyring keyring;
    uint8_t nonce[KEYRING_NONCE_BYTES];
    uint64_t random;
    uint64_t now_us;
    uint64_t due_us[TIMERS];
    struct gossip_counters counters;

    struct gossip_peer *self;
    struct gossip_peer **members; /* in random order: it is the order of the probes */
    size_t member_count;
    size_t member_capacity;
    struct gossip_peer **buckets; /* a power of two, 0 at first */
    size_t bucket_count;
    size_t alive_count; /* alive or suspect, this one included: all sums use it */
    size_t failed_count;
    size_t unknown_count;

    struct broadcasts queue[TOPICS][TRANSMITS_MAX];
    size_t queue_count;
    uint64_t spread_us; /* when news was last sent for its own sake */
    bool newcomer;      /* what is being heard is news to this member alone */
    struct outgoing out;
    struct buffer scratch; /* for one message, never kept over a call */
    struct buffer packet;  /* and for what is made of it */

    /* Strangers of whom the host was told: hashes, and when they may be told of again. */
    struct {
        uint64_t hash;
        uint64_t until_us;
    } refused[REFUSED_MAX];
    uint64_t grown_us; /* since when new members are counted */
    uint32_t grown;    /* how many came since then */
    bool sealed;       /* what is being heard came from somebody who has the key */

    bool claimed;    /* this member has insisted on its name against another address */
    uint32_t health; /* 0: well; Lifeguard's awareness */
    uint32_t number; /* of the last ping */
    size_t probe_next;
    struct probe probe;
    struct relay relays[RELAYS_MAX];

    enum leave_stage leave;
    uint64_t leave_us;                        /* when the stage ends at the latest */
    struct broadcast *own_intent;             /* while it waits */
    uint64_t clock, event_clock, query_clock; /* Lamport's */
    struct recents events, queries;
    bool knows_events; /* it has been a member: events that it did not hear of are news */
    uint64_t query_salt;
    uint64_t heard_us;    /* when anything came last, from whomever, */
    uint64_t returned_us; /* and when it did after a long silence */
    uint32_t syncs;
    uint64_t synced_us; /* when this member last asked another one for all it knows */
    uint32_t came;      /* members that have joined since */
    uint32_t newcomers; /* unknown suspects in what another one tells */

    struct gossip_coordinate coordinate;
    double adjustments[20];
    uint32_t adjustment_next;
};

/* gossip.c */
uint64_t gossip_random(struct gossip *gossip, uint64_t below);              /* 0 to below - 1 */
void gossip_wake(struct gossip *gossip, enum timer timer, uint64_t due_us); /* then or before */
void gossip_tell(struct gossip *gossip, enum gossip_event_type type,
                 const struct gossip_peer *member);
uint64_t gossip_hash(struct slice text);
bool gossip_address_from(struct slice ip, uint32_t port, struct gossip_address *out);
struct slice gossip_address_ip(const struct gossip_address *address);

/* gossip_packet.c */
/* Puts a message into the datagram that gossip_send() ends. */
void gossip_put(struct gossip *gossip, enum message_type type, const struct message *message);
void gossip_put_serf(struct gossip *gossip, struct slice message); /* already encoded */
/* Adds what fits of the news, and sends. `news` false: only what was put. So it must be for all who
 * need not be members: a few bytes with a forged sender must not send him many. */
void gossip_send(struct gossip *gossip, const struct gossip_address *to, bool news);
/* Appends `plain` sealed, with the next nonce; `extra` as in keyring_seal(). */
void gossip_seal(struct gossip *gossip, struct slice plain, struct slice extra, struct buffer *out);
/* Takes off CRC and compression. The result borrows from `message` or from `inflated`. */
bool gossip_unwrap(struct slice message, size_t bytes_max, struct buffer *inflated,
                   struct slice *out);

/* gossip_table.c */
struct gossip_peer *gossip_member_find(const struct gossip *gossip, struct slice name);
/* By the lower half of the hash of its name. */
struct gossip_peer *gossip_member_find_hash(const struct gossip *gossip, uint32_t hash);
/* Whether that member lives there, as far as is known. */
bool gossip_member_is_at(const struct gossip *gossip, struct slice name,
                         const struct gossip_address *address);
/* Adds an unknown one. NULL: no memory, or the name does not do. */
struct gossip_peer *gossip_member_add(struct gossip *gossip, struct slice name);
void gossip_member_remove(struct gossip *gossip, struct gossip_peer *member);
/* Up to `wanted` random members that are alive or suspect; never this one nor `except`. */
size_t gossip_member_pick(struct gossip *gossip, size_t wanted, const struct gossip_peer *except,
                          struct gossip_peer **out);
void gossip_member_shuffle(struct gossip *gossip);
void gossip_table_deinit(struct gossip *gossip);

/* gossip_queue.c */
/* Passes `bytes` on to all. `owner` (may be NULL) points to the broadcast while that waits; what it
 * pointed to is replaced. */
void gossip_spread(struct gossip *gossip, enum topic topic, struct slice bytes,
                   struct broadcast **owner);
void gossip_spread_message(struct gossip *gossip, enum topic topic, enum message_type type,
                           const struct message *message, struct broadcast **owner);
/* Puts as much news into the datagram as fits. */
void gossip_queue_fill(struct gossip *gossip);
void gossip_queue_drop(struct gossip *gossip, struct broadcast *broadcast); /* NULL is accepted */
void gossip_queue_tick(struct gossip *gossip);
void gossip_queue_clear(struct gossip *gossip);

/* gossip_probe.c */
/* Pings a member, and says in the same datagram what is held against it. */
void gossip_ask(struct gossip *gossip, const struct message *about, const struct gossip_address *to,
                uint32_t number);
/* Pings a member, and says what all hold against it. */
void gossip_ask_member(struct gossip *gossip, const struct gossip_peer *member, uint32_t number);
void gossip_ask_stream(struct gossip *gossip, const struct gossip_peer *member, uint32_t number);
void gossip_probe_tick(struct gossip *gossip);
void gossip_relay_tick(struct gossip *gossip);
void gossip_hear_ping(struct gossip *gossip, const struct gossip_address *from,
                      const struct message *ping);
void gossip_hear_indirect_ping(struct gossip *gossip, const struct gossip_address *from,
                               const struct message *ping);
void gossip_hear_ack(struct gossip *gossip, const struct message *ack);
void gossip_hear_nack(struct gossip *gossip, const struct message *nack);

/* gossip_reach.c */
/* To be called when it may have come under doubt, or out of it. */
void gossip_observe(struct gossip *gossip, struct gossip_peer *member);
void gossip_observe_tick(struct gossip *gossip);
/* An ack that answers none of the regular probes. */
void gossip_reach_ack(struct gossip *gossip, uint32_t number);
void gossip_reconnect_tick(struct gossip *gossip);
/* A probe had no answer at all: asks around whether anybody is there, until something is heard. */
void gossip_seek(struct gossip *gossip);
void gossip_seek_tick(struct gossip *gossip);
/* To be called for all that comes, before it is read. */
void gossip_heard(struct gossip *gossip);
bool gossip_is_alone(const struct gossip *gossip);
/* Whether this member alone called it dead, while it was cut off: others know better. */
bool gossip_is_mistaken(const struct gossip *gossip, const struct gossip_peer *member);

/* gossip_state.c */
/* All that an `alive` and its like say of a member; borrows from it. */
struct message gossip_message_about(const struct gossip_peer *member);
void gossip_refuse(struct gossip *gossip, struct slice name, const struct gossip_address *address,
                   const char *reason);
/* Why whoever an `alive` speaks of does not belong here, and tells it; NULL: it does. */
const char *gossip_refusal(struct gossip *gossip, const struct message *alive);
void gossip_hear_alive(struct gossip *gossip, const struct message *alive);
/* What this member held against it was wrong: nobody else needs to know. */
void gossip_member_revive(struct gossip *gossip, struct gossip_peer *member);
void gossip_hear_suspect(struct gossip *gossip, const struct message *suspect);
void gossip_hear_dead(struct gossip *gossip, const struct message *dead);
void gossip_announce(struct gossip *gossip);
void gossip_member_become(struct gossip *gossip, struct gossip_peer *member, enum state state,
                          enum gossip_status status);
void gossip_health_change(struct gossip *gossip, int change);
void gossip_suspicion_tick(struct gossip *gossip);
/* Lets all suspicions last longer. */
void gossip_suspicion_extend(struct gossip *gossip, uint64_t us);

/* gossip_sync.c */
/* Has the host open a connection for one exchange. */
void gossip_call(struct gossip *gossip, const struct gossip_address *to, enum message_type type,
                 const struct message *message);
void gossip_sync_tick(struct gossip *gossip);
/* Asks another member for all it knows, at a random time `within_ms`, but not twice a second. */
void gossip_sync_soon(struct gossip *gossip, uint32_t within_ms);
/* The same, where a stranger may be the cause: the larger the pool, the later. */
void gossip_sync_missed(struct gossip *gossip);

/* gossip_serf.c */
void gossip_hear_serf(struct gossip *gossip, struct slice message);
/* Tells all that `member` joins (MESSAGE_JOIN) or leaves. */
void gossip_intend(struct gossip *gossip, enum message_type type, struct gossip_peer *member,
                   bool prune);
void gossip_state_write(const struct gossip *gossip, struct buffer *out);
void gossip_state_merge(struct gossip *gossip, struct slice state, bool join);
/* Notes an event or query. False: it was seen, or is so old that it may have been. */
bool gossip_recent_add(struct recents *recents, uint64_t ltime, uint64_t hash, struct slice bytes);
void gossip_recent_deinit(struct recents *recents);
/* Moves a clock past `ltime`. False: it is so far ahead that nobody can have said it in good faith.
 */
bool gossip_clock_see(uint64_t *clock, uint64_t ltime);
void gossip_leave_tick(struct gossip *gossip);
void gossip_reap_tick(struct gossip *gossip);

/* gossip_query.c */
void gossip_hear_query(struct gossip *gossip, const struct message *query);
void gossip_hear_response(struct gossip *gossip, const struct message *response);
/* `message`: what is to be sent on. */
void gossip_hear_relay(struct gossip *gossip, const struct message *relay, struct slice message);

/* gossip_coordinate.c */
void gossip_coordinate_init(struct gossip_coordinate *coordinate);
void gossip_coordinate_write(const struct gossip_coordinate *coordinate, struct buffer *out);
bool gossip_coordinate_read(struct slice payload, struct gossip_coordinate *out);
/* Learns from an ack of `member` that took `round_trip_us`. */
void gossip_coordinate_learn(struct gossip *gossip, struct gossip_peer *member,
                             const struct gossip_coordinate *other, uint64_t round_trip_us);

#endif
