#ifndef SERVER_GOSSIP_CORE_GOSSIP_INTERNAL_H
#define SERVER_GOSSIP_CORE_GOSSIP_INTERNAL_H

/* The state of the gossip core and the functions that its files share:
 * - gossip.c: creation, timers and accessors
 * - gossip_message.c: encoding and decoding of messages
 * - gossip_packet.c: unwrapping and assembly of datagrams
 * - gossip_table.c: the member table
 * - gossip_queue.c: the queue of broadcasts
 * - gossip_probe.c: failure detection (SWIM)
 * - gossip_reach.c: direct pings to suspected and failed members
 * - gossip_state.c: the alive, suspect and dead states (SWIM, Lifeguard)
 * - gossip_cluster.c: the separation of clusters
 * - gossip_sync.c: TCP messages and the push/pull exchange of the full state
 * - gossip_serf.c: graceful leaves and user events
 * - gossip_query.c: Serf queries and the responses that Consul needs
 * - gossip_coordinate.c: network coordinates (Vivaldi) */

#include <sys/queue.h>

#include "kv/util/hash_table.h"
#include "server/gossip/core/gossip.h"
#include "server/gossip/core/gossip_message.h"

enum {
    MS = 1000, /* microseconds per millisecond */
    SECOND = 1000 * MS,
    HEALTH_MAX = 7, /* Worst value of Lifeguard's local health score. */
    /* A suspicion times out sooner if other members confirm it. At most this many confirmations
     * count. */
    CONFIRMATIONS_MAX = 2,
    /* Maximum number of members of which only the name is known, because their join or leave intent
     * arrived before their `alive` message. */
    UNKNOWN_MAX = 4096,
    /* Maximum number of reports per minute about nodes that were not admitted to the gossip
     * pool. */
    REFUSED_MAX = 16,
    RELAYS_MAX = 256, /* Maximum number of concurrent indirect pings made for other members. */
    /* Number of user events, and separately of queries, remembered to detect duplicates. */
    RECENT_MAX = 512,
    /* Maximum number of transmissions of one broadcast. The normal count, 4 x log10(members), is
     * below this limit for every pool size. */
    TRANSMITS_MAX = 64,
    QUEUE_MAX = 16384, /* Maximum number of queued broadcasts. */
    /* A datagram is filled up to this many bytes, including the encryption overhead. A datagram of
     * this size fits into an Ethernet frame. */
    PACKET_CAPACITY = 1400,
    PART_BYTES = 2,   /* bytes that a compound message spends on the length of each message in it */
    LABEL_BYTES = 28, /* space for the message that labels a datagram of broadcasts */
    /* Maximum number of parts in a compound message. memberlist 0.2 misreads messages with more
     * parts. */
    PARTS_MAX = 127,
};

/* --- members --- */

/* A member's state in memberlist. Its status in Serf is gossip_member.status. */
enum state {
    STATE_ALIVE = 0,
    STATE_SUSPECT = 1,
    STATE_DEAD = 2,
    STATE_LEFT = 3,
    /* Only the name is known, from a join or leave intent that arrived before the `alive`
     * message. */
    STATE_UNKNOWN,
};

/* A suspicion that a member has failed. The more other members confirm the suspicion, the sooner
 * the suspected member is declared dead (Lifeguard). */
struct suspicion {
    uint64_t start_us;
    uint64_t due_us;
    /* The number of confirmations from other members at which the suspicion's timeout reaches its
     * minimum. */
    uint32_t wanted;
    uint32_t count; /* number of entries in `reporters` */
    /* Hashes of the names of the members that reported the suspicion. The first report does not
     * count as a confirmation. */
    uint64_t reporters[1 + CONFIRMATIONS_MAX];
};

struct gossip_peer {
    struct gossip_member shown; /* public view of the member; owns the name and the tags */
    struct hash_link link;      /* link in gossip->by_name */
    size_t position;            /* index in gossip->members */
    enum state state;
    uint64_t ltime; /* Lamport time of the newest join or leave intent for this member */
    /* the queued alive, suspect or dead broadcast about this member, or NULL */
    struct broadcast *broadcast;
    struct suspicion suspicion;
    /* This node pings suspected and failed members directly (gossip_reach.c). This is when the
     * member last responded to such a ping, or when the pings began. */
    uint64_t responded_us;
    /* when this node next pings the suspected or failed member directly, or 0 if it is not pinging
     * the member */
    uint64_t ping_us;
    uint32_t ping_count;        /* number of direct pings since responded_us */
    uint32_t round_trips_us[3]; /* round-trip times of the last three acks; 0 if unused */
    uint64_t response_ltime;    /* Lamport time of our newest query to which the member responded */
    /* Bit n is set if the member responded to the query with Lamport time response_ltime - n. */
    uint64_t responses;
    /* Number (gossip->syncs) of the last push/pull that listed this member as having left. */
    uint32_t left_in_sync;
    /* The member was declared dead while this node was receiving nothing from anyone. The fault may
     * therefore lie with this node's own network, and the member may be alive. */
    bool doubtful;
    /* Remove the member from the member list as soon as it has left, as `force-leave -prune`
     * requests. */
    bool prune;
    bool server;   /* Its tags are those of a Consul or Proconsul server. */
    bool expelled; /* This node has declared the member left because it is an outcast. */
};

/* --- broadcasts --- */

/* The kinds of broadcast, from highest to lowest priority. */
enum topic { TOPIC_MEMBER, TOPIC_INTENT, TOPIC_QUERY, TOPIC_EVENT, TOPICS };

struct broadcast {
    TAILQ_ENTRY(broadcast) entry;
    /* Points to the variable through which another struct refers to this broadcast, such as
     * gossip_peer.broadcast, or is NULL. That variable is set to NULL when the broadcast is freed.
     */
    struct broadcast **owner;
    enum topic topic;
    uint32_t sent; /* number of transmissions so far */
    size_t size;
    char bytes[];
};
TAILQ_HEAD(broadcasts, broadcast);

/* A user event or query that has been seen. It is remembered so that duplicates can be ignored. */
struct recent {
    uint64_t ltime;
    uint64_t hash;
    /* For a user event, its name and payload, encoded for a push/pull as a list of one
     * MESSAGE_EVENTS_ONE. The entry owns the bytes. Empty for a query. */
    struct slice bytes;
};
struct recents {
    struct recent *ring; /* RECENT_MAX entries, allocated on first use */
    uint64_t total;
    /* Messages up to this Lamport time are too old to be looked up in the ring, so they are treated
     * as duplicates. */
    uint64_t forgotten_ltime;
};

/* --- probes, timers and the core itself --- */

struct probe {
    struct gossip_peer *target; /* NULL if no probe is in progress */
    uint32_t number;
    uint64_t sent_us;
    /* The first ping timed out, so this node has asked other members for help with indirect pings,
     * and has sent a TCP ping. */
    bool helped;
    bool reached; /* The target responded to the TCP ping. */
    uint32_t nacks_wanted;
    uint32_t nacks;
};

/* An indirect ping that this member performs for another member. */
struct relay {
    uint32_t number; /* sequence number of our ping, or 0 if the slot is free */
    uint32_t requester_number;
    struct gossip_address requester;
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

/* The datagram that is being assembled. */
struct outgoing {
    size_t count;
    uint16_t sizes[PARTS_MAX];
    struct buffer messages;
};

struct gossip {
    struct gossip_callbacks callbacks;
    struct gossip_timing timing;
    uint64_t forget_failed_us;
    bool wan;
    bool observe;
    bool accept_plain;
    bool send_plain;
    struct gossip_keyring keyring;
    bool rotating; /* See gossip_rotate. */
    uint8_t nonce[KEYRING_NONCE_BYTES];
    uint64_t random;
    uint64_t now_us;
    uint64_t due_us[TIMERS];
    struct gossip_counters counters;

    struct gossip_peer *self;
    /* All members in random order, which is also the order in which they are probed. */
    struct gossip_peer **members;
    size_t member_count;
    size_t member_capacity;
    struct hash_table by_name; /* the same members, by the low 32 bits of gossip_hash */
    /* Number of alive or suspected members, including this one. All formulas use this as the size
     * of the pool. */
    size_t alive_count;
    size_t failed_count;
    size_t unknown_count;

    struct broadcasts queue[TOPICS][TRANSMITS_MAX];
    size_t queue_count;
    uint64_t spread_us; /* when the gossip timer last sent broadcasts */
    /* Set while this node, which knows no other live member yet, merges a push/pull. It does not
     * broadcast the members that it learns about then, because the rest of the pool already knows
     * them. */
    bool newcomer;
    uint64_t label;       /* the first bytes of the cluster ID, or 0 if it is not known */
    bool closed;          /* set by gossip_set_closed */
    bool admits_strays;   /* set by gossip_admit_strays */
    bool spares_outcasts; /* set by gossip_spare_outcasts */
    uint64_t expelled_us; /* when any member last expelled a node, or 0 if none has */
    struct outgoing out;
    struct buffer scratch; /* temporary buffer for encoding one message */
    struct buffer packet;  /* temporary buffer for assembling one datagram */

    /* The nodes that were recently reported as not admitted to the pool. Each slot holds a hash of
     * the name, address and reason, and the time when the same refusal may be reported again. */
    struct {
        uint64_t hash;
        uint64_t until_us;
    } refused[REFUSED_MAX];
    uint64_t grown_us; /* start of the current one-minute period of the rate limit on new members */
    uint32_t grown;    /* number of new members since grown_us */
    bool encrypted;    /* The message being processed was encrypted with a key in our keyring. */

    /* A node at another address has claimed this member's name, and this member has refuted that
     * once. It does not refute further claims of this kind. */
    bool claimed;
    uint32_t health; /* Lifeguard's local health score; 0 means healthy */
    uint32_t number; /* sequence number of the last ping */
    size_t probe_next;
    struct probe probe;
    struct relay relays[RELAYS_MAX];

    enum leave_stage leave;
    uint64_t leave_us;            /* deadline of the current leave stage */
    struct broadcast *own_intent; /* this member's queued join or leave intent, or NULL */
    uint64_t clock, event_clock, query_clock; /* Lamport clocks */
    struct recents events, queries;
    /* This node knows from which Lamport time on it must deliver user events, either from before
     * its restart or from its first push/pull. While this is false, a join skips all events that
     * were fired earlier. */
    bool knows_events;
    uint64_t query_salt;
    uint64_t keys_ltime;   /* Lamport time of the last query that has changed the keys */
    bool saving_keys;      /* See gossip_set_saving_keys(). */
    struct buffer unsaved; /* the encoded queries whose responses wait for that */
    uint64_t heard_us;     /* when a message last arrived from any sender */
    /* when this node last regained contact, that is, received a message after several seconds of
     * receiving nothing */
    uint64_t returned_us;
    uint32_t syncs;
    uint64_t synced_us; /* when this member last started a push/pull */
    uint32_t came;      /* number of members that have joined since synced_us */
    /* Counts the members that the push/pull being merged lists as suspected and that this node does
     * not know. It limits how many of them are pinged. */
    uint32_t newcomers;

    struct gossip_coordinate coordinate;
    double adjustments[20];
    uint32_t adjustment_next;
};

/* gossip.c */
/* Returns a pseudo-random value from 0 to below - 1. */
uint64_t gossip_random(struct gossip *gossip, uint64_t below);
/* Schedules `timer` for `due_us`, unless it is already due earlier. */
void gossip_wake(struct gossip *gossip, enum timer timer, uint64_t due_us);
void gossip_notify(struct gossip *gossip, enum gossip_event_type type,
                   const struct gossip_peer *member);
uint64_t gossip_hash(struct slice text);
bool gossip_address_from(struct slice ip, uint32_t port, struct gossip_address *out);
struct slice gossip_address_ip(const struct gossip_address *address);

/* gossip_packet.c */
/* Adds a message to the datagram that the next gossip_send() sends. */
void gossip_put(struct gossip *gossip, enum message_type type, const struct message *message);
/* Like gossip_put(), but for a Serf message that is already encoded. */
void gossip_put_serf(struct gossip *gossip, struct slice message);
/* Sends the datagram that was assembled with gossip_put(). If `with_broadcasts` is set, queued
 * broadcasts fill the remaining space. `with_broadcasts` must be false if the recipient might not
 * be a member. Otherwise a small request with a forged sender address could be used for an
 * amplification attack. */
void gossip_send(struct gossip *gossip, const struct gossip_address *to, bool with_broadcasts);
/* Encrypts `plain` with the next nonce and appends the result to `out`. `extra` is additional data
 * that is authenticated but not included in the result. */
void gossip_encrypt(struct gossip *gossip, struct slice plain, struct slice extra,
                    struct buffer *out);
/* Removes the CRC and compression layers. The result points into `message` or `inflated`. */
bool gossip_unwrap(struct slice message, size_t bytes_max, struct buffer *inflated,
                   struct slice *out);

/* gossip_table.c */
struct gossip_peer *gossip_member_find(const struct gossip *gossip, struct slice name);
/* Finds a member by the low 32 bits of the hash of its name. */
struct gossip_peer *gossip_member_find_hash(const struct gossip *gossip, uint32_t hash);
/* Returns whether the named member is alive or suspected and has this address. */
bool gossip_member_is_at(const struct gossip *gossip, struct slice name,
                         const struct gossip_address *address);
/* Adds a member in STATE_UNKNOWN. Returns NULL if the name is empty or too long, the table is full,
 * or memory runs out. */
struct gossip_peer *gossip_member_add(struct gossip *gossip, struct slice name);
void gossip_member_remove(struct gossip *gossip, struct gossip_peer *member);
/* Removes a member, and reports that with GOSSIP_EVENT_REAPED. */
void gossip_member_reap(struct gossip *gossip, struct gossip_peer *member);
/* Picks up to `wanted` random members that are alive or suspected, other than this member and
 * `except`. Returns how many it stored in `out`. */
size_t gossip_member_pick(struct gossip *gossip, size_t wanted, const struct gossip_peer *except,
                          struct gossip_peer **out);
void gossip_member_shuffle(struct gossip *gossip);
void gossip_table_deinit(struct gossip *gossip);

/* gossip_queue.c */
/* Queues `bytes` for broadcast to all members. `owner`, unless NULL, is a variable that tracks the
 * latest broadcast on one subject, such as one member's state. Any older broadcast in `*owner` is
 * dropped, and `*owner` points to the new one for as long as that is queued. */
void gossip_spread(struct gossip *gossip, enum topic topic, struct slice bytes,
                   struct broadcast **owner);
void gossip_spread_message(struct gossip *gossip, enum topic topic, enum message_type type,
                           const struct message *message, struct broadcast **owner);
/* Adds as many queued broadcasts to the outgoing datagram as fit. */
void gossip_queue_fill(struct gossip *gossip);
void gossip_queue_drop(struct gossip *gossip, struct broadcast *broadcast); /* Accepts NULL. */
void gossip_queue_drop_queries(struct gossip *gossip);
void gossip_queue_tick(struct gossip *gossip);
void gossip_queue_clear(struct gossip *gossip);

/* gossip_probe.c */
/* Sends a ping together with a suspect message about the recipient, so that the recipient can
 * refute it. */
void gossip_ping_with(struct gossip *gossip, const struct message *about,
                      const struct gossip_address *to, uint32_t number);
/* Pings a member. If this node considers the member suspected, dead or leaving, the datagram also
 * informs the member of that. */
void gossip_ping_member(struct gossip *gossip, const struct gossip_peer *member, uint32_t number);
void gossip_ping_stream(struct gossip *gossip, const struct gossip_peer *member, uint32_t number);
void gossip_probe_tick(struct gossip *gossip);
void gossip_relay_tick(struct gossip *gossip);
void gossip_hear_ping(struct gossip *gossip, const struct gossip_address *from,
                      const struct message *ping);
void gossip_hear_indirect_ping(struct gossip *gossip, const struct gossip_address *from,
                               const struct message *ping);
void gossip_hear_ack(struct gossip *gossip, const struct message *ack);
void gossip_hear_nack(struct gossip *gossip, const struct message *nack);

/* gossip_reach.c */
/* Starts pinging a member directly if it is suspected or failed, and stops if it no longer is. Call
 * it whenever the member's state changes. */
void gossip_observe(struct gossip *gossip, struct gossip_peer *member);
void gossip_observe_tick(struct gossip *gossip);
/* Handles an ack that matches neither the current probe nor an indirect ping. It may be the
 * response to a direct ping of a suspected or failed member. */
void gossip_reach_ack(struct gossip *gossip, uint32_t number);
void gossip_reconnect_tick(struct gossip *gossip);
/* Starts pinging random members, and keeps doing so until any message arrives. Called when this
 * node received nothing at all during a probe. */
void gossip_seek(struct gossip *gossip);
void gossip_seek_tick(struct gossip *gossip);
/* Records that a message has arrived. Call it before processing each message. */
void gossip_heard(struct gossip *gossip);
bool gossip_is_alone(const struct gossip *gossip);
/* Returns whether this node declared the member dead while this node itself was cut off from the
 * network. Such a decision is probably wrong and must not be passed on. */
bool gossip_is_mistaken(const struct gossip *gossip, const struct gossip_peer *member);

/* gossip_state.c */
/* Returns a message that describes the member, for use as `alive` or in a push/pull. The result
 * borrows from `member`. */
struct message gossip_message_about(const struct gossip_peer *member);
void gossip_refuse(struct gossip *gossip, struct slice name, const struct gossip_address *address,
                   const char *reason);
/* Returns NULL if the node in an `alive` message may be a member. Otherwise reports the refusal and
 * returns the reason. */
const char *gossip_refusal(struct gossip *gossip, const struct message *alive);
#define GOSSIP_OUTCAST_REASON                                                                      \
    "a Proconsul cluster that is in use cannot share members with a Consul server; stop that "     \
    "server, or see docs/how-to/migration.md"
/* Returns whether the node in an `alive` message is an outcast (gossip_callbacks.is_outcast). */
bool gossip_is_outcast(const struct gossip *gossip, const struct message *alive, bool joining);
/* Reports the node in an `alive` message with GOSSIP_EVENT_PEEKED. */
void gossip_notify_peeked(struct gossip *gossip, const struct message *alive, struct slice reply);
void gossip_hear_alive(struct gossip *gossip, const struct message *alive);
/* Marks a member as alive again after this node wrongly considered it suspected or dead. Nothing is
 * broadcast. */
void gossip_member_revive(struct gossip *gossip, struct gossip_peer *member);
void gossip_hear_suspect(struct gossip *gossip, const struct message *suspect);
void gossip_hear_dead(struct gossip *gossip, const struct message *dead);
void gossip_announce(struct gossip *gossip);
void gossip_member_become(struct gossip *gossip, struct gossip_peer *member, enum state state,
                          enum gossip_status status);
void gossip_health_change(struct gossip *gossip, int change);
void gossip_suspicion_tick(struct gossip *gossip);
/* Extends all suspicions by `us` microseconds. */
void gossip_suspicion_extend(struct gossip *gossip, uint64_t us);

/* gossip_cluster.c */
/* Returns whether a message with this label comes from another cluster. */
bool gossip_label_is_foreign(const struct gossip *gossip, uint64_t label);
/* How a node relates to this member's cluster. The foreign kinds come last. */
enum kinship { KINSHIP_OTHER, KINSHIP_OWN_SERVER, KINSHIP_FOREIGN_SERVER, KINSHIP_FOREIGN_AGENT };
/* Classifies a node by its encoded tags. Returns KINSHIP_OTHER if either side has no cluster ID. */
enum kinship gossip_kinship(const struct gossip *gossip, struct slice meta);

/* gossip_sync.c */
/* Sends a message over a new TCP connection, using the `call` callback. */
void gossip_call(struct gossip *gossip, const struct gossip_address *to, enum message_type type,
                 const struct message *message);
void gossip_sync_tick(struct gossip *gossip);
/* Schedules a push/pull at a random time within `within_ms`, but at least one second after the
 * previous one. */
void gossip_sync_soon(struct gossip *gossip, uint32_t within_ms);
/* Schedules an extra push/pull because this node may have missed a broadcast. An untrusted sender
 * can trigger this, and a push/pull is larger in a larger pool, so the delay grows with the pool to
 * limit the traffic. */
void gossip_sync_missed(struct gossip *gossip);

/* gossip_serf.c */
void gossip_hear_serf(struct gossip *gossip, struct slice message);
/* Broadcasts a Serf intent, which announces that `member` joins or leaves. `type` is MESSAGE_JOIN
 * or MESSAGE_LEAVE. */
void gossip_intend(struct gossip *gossip, enum message_type type, struct gossip_peer *member,
                   bool prune);
void gossip_state_write(const struct gossip *gossip, struct buffer *out);
void gossip_state_merge(struct gossip *gossip, struct slice state, bool join);
/* Records a user event or query. Returns false if it has been seen before, or is so old that a
 * duplicate could not be detected. Also returns false if memory runs out. */
bool gossip_recent_add(struct recents *recents, uint64_t ltime, uint64_t hash, struct slice bytes);
void gossip_recent_deinit(struct recents *recents);
/* Advances a Lamport clock past `ltime`. Returns false if `ltime` is so far ahead that it must be
 * forged. */
bool gossip_clock_see(uint64_t *clock, uint64_t ltime);
void gossip_leave_tick(struct gossip *gossip);
void gossip_reap_tick(struct gossip *gossip);

/* gossip_query.c */
void gossip_hear_query(struct gossip *gossip, const struct message *query);
void gossip_hear_response(struct gossip *gossip, const struct message *response);
/* Forwards `message` to the member that `relay` names. */
void gossip_hear_relay(struct gossip *gossip, const struct message *relay, struct slice message);

/* gossip_coordinate.c */
void gossip_coordinate_init(struct gossip_coordinate *coordinate);
void gossip_coordinate_write(const struct gossip_coordinate *coordinate, struct buffer *out);
bool gossip_coordinate_read(struct slice payload, struct gossip_coordinate *out);
/* Updates this node's coordinate after an ack from `member`. `round_trip_us` is the measured
 * round-trip time, and `other` is the member's coordinate. */
void gossip_coordinate_learn(struct gossip *gossip, struct gossip_peer *member,
                             const struct gossip_coordinate *other, uint64_t round_trip_us);

#endif
