#ifndef SERVER_GOSSIP_CORE_GOSSIP_H
#define SERVER_GOSSIP_CORE_GOSSIP_H

/* The gossip protocol that Consul 1.8 agents speak on the LAN and WAN ports. It has two layers:
 * memberlist detects which members are alive (SWIM with Lifeguard), and Serf adds graceful leaves,
 * user events and queries.
 *
 * This module, the gossip core, contains only the protocol. It has no sockets, no clock and no
 * global state, and its only source of randomness is a seeded generator. The same calls therefore
 * always produce the same outputs, and a simulator can run thousands of members in one process.
 *
 * The caller must:
 * - Pass every datagram received on the port to gossip_receive().
 * - Call gossip_tick() no later than gossip_deadline_us().
 * - Read from each accepted connection until gossip_scan_stream() reports a complete message, pass
 *   the message to gossip_serve(), write the response and close the connection. A connection
 *   carries one exchange and lasts at most GOSSIP_STREAM_MS.
 * - Implement `struct gossip_callbacks`. The callbacks run inside the core's functions, so they
 *   must not call back into the core.
 *
 * Times are microseconds on a monotonic clock and must not decrease between calls. Malformed input
 * is counted and dropped. No function retains a slice that is passed to it. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/gossip/core/keyring.h"

/* The tag that says how long a member is remembered after it has failed, as a Go duration. */
#define GOSSIP_TAG_RECONNECT "rc_tm"
/* The tags with the cluster ID of a Proconsul server and of a Proconsul client agent. */
#define GOSSIP_TAG_CLUSTER "cluster"
#define GOSSIP_TAG_MEMBER_OF "member_of"

enum {
    /* Maximum length of a member's name. */
    GOSSIP_NAME_BYTES_MAX = 128,
    GOSSIP_META_BYTES_MAX = 512, /* Maximum size of a member's encoded tags. */
    /* Maximum combined size of a user event's name and encoded payload. */
    GOSSIP_EVENT_BYTES_MAX = 512,
    /* Maximum number of members, including those that have failed or left. */
    GOSSIP_MEMBERS_MAX = 128 * 1024,
    /* Maximum size of a received gossip datagram. */
    GOSSIP_PACKET_BYTES_MAX = 65535,
    /* Maximum size of a gossip message received over TCP. */
    GOSSIP_STREAM_BYTES_MAX = 20 * 1024 * 1024,
    GOSSIP_STREAM_MS = 10000,
    GOSSIP_VERSION_BYTES = 6,
    GOSSIP_DIMENSIONS = 8,
};

#define GOSSIP_NEVER UINT64_MAX

struct gossip_address {
    uint8_t ip[16];
    uint8_t ip_size; /* number of bytes used in `ip`: 4 or 16, or 0 if there is no address */
    uint16_t port;
};

/* Returns whether both the IP addresses and the ports are equal. */
bool gossip_address_equal(const struct gossip_address *a, const struct gossip_address *b);

/* A member's status as `consul members` shows it. The values are the same as Serf's. */
enum gossip_status { GOSSIP_ALIVE = 1, GOSSIP_LEAVING, GOSSIP_LEFT, GOSSIP_FAILED };

/* A member of the pool. The pointer and its slices are valid until the next call that modifies the
 * core. */
struct gossip_member {
    struct slice name;
    struct slice meta; /* encoded tags; read them with gossip_tag() */
    struct gossip_address address;
    /* Protocol versions: memberlist's minimum, maximum and current, then the same for Serf. */
    uint8_t versions[GOSSIP_VERSION_BYTES];
    enum gossip_status status;
    uint32_t incarnation;
    uint64_t changed_us; /* time of the last change of status */
    /* True if the member is suspected or failed, and has also not responded to our own UDP and TCP
     * pings for 2.5 s. Unlike the reports of other members, which may be wrong, this is a
     * first-hand observation. It outlasts a forced leave. It is set only if gossip_options.observe
     * is true. */
    bool silent;
    /* The shortest of the last three round trips to the member, or 0 before its first ack. */
    uint32_t round_trip_us;
    /* The coordinate in the member's last ack. It is NULL before the first ack, and in a LAN pool,
     * whose coordinates are in the catalog. */
    const struct gossip_coordinate *coordinate;
};

enum gossip_event_type {
    GOSSIP_EVENT_JOINED = 1, /* `member` is alive, for the first time or again. */
    /* `member` has changed its tags or address, or has announced or withdrawn a leave. */
    GOSSIP_EVENT_UPDATED,
    GOSSIP_EVENT_FAILED, /* `member` has failed. */
    GOSSIP_EVENT_LEFT,   /* `member` left gracefully or was removed by force-leave. */
    GOSSIP_EVENT_REAPED, /* `member` will be forgotten when the callback returns. */
    /* The node `name` at `address` was not admitted to the pool, for `reason`. The event repeats
     * once a minute for as long as the node keeps trying to join. */
    GOSSIP_EVENT_REFUSED,
    /* A user event with `name`, `payload` and `ltime` has arrived. Each is reported once. */
    GOSSIP_EVENT_USER,
    /* The member `name` has responded to a query with `payload`. `ltime` is the value that
     * gossip_query() returned for that query. Each member's response is reported once. */
    GOSSIP_EVENT_RESPONSE,
    GOSSIP_EVENT_KEYRING, /* The keyring has changed. The caller should persist gossip_keyring(). */
    GOSSIP_EVENT_GONE,    /* gossip_leave() has finished, and the process may exit. */
    GOSSIP_EVENT_OBSERVED, /* The `silent` field of `member` has changed. */
    GOSSIP_EVENT_PEEKED,   /* `member` is alive in another pool, according to gossip_peeked(). */
    /* A node that calls itself `name` has sent `payload` with gossip_send_direct(). */
    GOSSIP_EVENT_DIRECT,
    GOSSIP_EVENT_PINGED, /* A node that advertises `name` and `address` has pinged this member. */
};

/* An event passed to gossip_callbacks.notify. It is valid only during that call. */
struct gossip_event {
    enum gossip_event_type type;
    const struct gossip_member *member;
    struct slice name;
    struct slice payload;
    uint64_t ltime;
    struct gossip_address address;
    const char *reason;
};

struct gossip_callbacks {
    void *context;
    /* Sends a datagram. Errors need not be reported, because the protocol tolerates lost
     * datagrams. */
    void (*send)(void *context, const struct gossip_address *to, struct slice packet);
    /* Connects to `to`, writes `request` and passes the response to gossip_receive_response().
     * Errors need not be reported. */
    void (*call)(void *context, const struct gossip_address *to, struct slice request);
    /* Reports an event. */
    void (*notify)(void *context, const struct gossip_event *event);
    /* Decides whether a node that announces itself as alive may be a member. Returns NULL to accept
     * the node, or the reason for refusing it, which must stay valid until the next call. This
     * callback may be NULL. */
    const char *(*refuse)(void *context, const struct gossip_member *newcomer);
    /* Decides whether a node must be kept out of the whole pool. Such a node is not only refused.
     * The core also makes other members, which would accept the node, drop it. With `joining`, the
     * node's pool is asking to join this one, and only that request is at stake. May be NULL. */
    bool (*is_outcast)(void *context, const struct gossip_member *node, bool joining);
    /* Appends the reply to the `question` of another member's gossip_peek(). May be NULL. */
    void (*reply)(void *context, struct slice question, struct buffer *out);
};

/* Consul's gossip_lan settings. They must be the same on all members. */
struct gossip_timing {
    uint32_t probe_interval_ms;
    uint32_t probe_timeout_ms;
    uint32_t gossip_interval_ms;
    uint32_t gossip_nodes;
    uint32_t suspicion_mult;
    uint32_t retransmit_mult;
};

#define GOSSIP_TIMING_LAN ((struct gossip_timing){1000, 500, 200, 3, 4, 4})

struct gossip_tag {
    struct slice key;
    struct slice value;
};

/* Options for gossip_new(), which borrows them only for the call. */
struct gossip_options {
    struct slice name;
    struct gossip_address address; /* address at which others reach this member */
    /* Consul requires the tags role, dc, segment, id, vsn, vsn_min, vsn_max and build. Servers also
     * need the tag port. The gossip core refuses a node whose dc or segment differs from this
     * member's, or whose id equals this member's. */
    const struct gossip_tag *tags;
    size_t tag_count;
    struct gossip_timing timing;
    /* This is the WAN pool. It admits the servers of every datacenter and nothing else, and it
     * keeps the members' coordinates. */
    bool wan;
    bool observe; /* Probe suspected members directly; the result is in gossip_member.silent. */
    /* The value that gossip_event_clock() returned before this node's last restart. User events
     * that were fired since then are still delivered to this node, however old they are. If the
     * value is 0 (unknown), events fired before this node joins are not delivered. */
    uint64_t event_clock;
    /* how long a failed member stays in the member list (reconnect_timeout), or 0 for Consul's
     * default of 72 h */
    uint32_t forget_failed_s;
    /* The gossip encryption keys. If there are none, gossip is not encrypted. */
    struct gossip_keyring keyring;
    /* Accept unencrypted messages even if there are keys (encrypt_verify_incoming is false). */
    bool accept_plain;
    /* Send messages unencrypted even if there are keys (encrypt_verify_outgoing is false). */
    bool send_plain;
    /* Initial encryption nonce. It must be random, so that no two members use the same one. */
    uint8_t nonce[KEYRING_NONCE_BYTES];
    uint64_t seed;
    struct gossip_callbacks callbacks;
};

struct gossip;

/* Creates a gossip core whose only member is this node. The caller owns the result and frees it
 * with gossip_free(). Returns NULL if memory runs out, if the name is empty or too long, or if the
 * tags are too long. */
struct gossip *gossip_new(const struct gossip_options *options, uint64_t now_us);
/* Frees the core and all of its members without notifying the rest of the pool. Accepts NULL. */
void gossip_free(struct gossip *gossip);

/* Runs the timers that are due. If the call is more than a probe timeout late, the core assumes
 * that the process stalled and does not count the delay against other members. */
void gossip_tick(struct gossip *gossip, uint64_t now_us);
/* Returns the time at which gossip_tick() must next be called. Any call that modifies the core can
 * change this time. */
uint64_t gossip_deadline_us(const struct gossip *gossip);

/* Processes one untrusted datagram. A datagram that cannot be decrypted or parsed is counted and
 * dropped. */
void gossip_receive(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                    struct slice packet);

/* The progress of gossip_scan_stream() on one connection. Initialize it to zero. */
struct gossip_scan {
    size_t at;
    /* number of MessagePack values that must still arrive to complete the message */
    uint64_t values;
    /* number of raw bytes that follow the MessagePack values (Serf's state in a push/pull) */
    size_t tail;
    bool in_nodes;
};
/* Returns whether `received`, which holds all bytes read from a connection so far, contains a
 * complete message. Scanning is necessary because an unencrypted message does not state its length.
 * Each call resumes where the previous one stopped. */
bool gossip_scan_stream(struct gossip_scan *scan, struct slice received);
/* Processes a request received over TCP and appends the response to `response`. A malformed or
 * refused request gets an error message as its response. Nothing is appended if no response is
 * due. */
void gossip_serve(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                  struct slice request, struct buffer *response);

/* Appends a join request to `request`. The caller sends it over TCP to any member of the pool and
 * passes the response to gossip_receive_response(). Sets `request->failed` if memory runs out. */
void gossip_join(struct gossip *gossip, struct buffer *request);
/* Appends a request for another pool's members that reveals none of this pool's. A join cannot be
 * refused afterwards, because the other side merges the request without waiting for a reply. With
 * `brief`, a Proconsul member of a large pool lists only the servers and itself. Unless `question`
 * is empty, that member's gossip_callbacks.reply gets it, and the reply is the payload of each
 * GOSSIP_EVENT_PEEKED. */
void gossip_peek(struct gossip *gossip, bool brief, struct slice question, struct buffer *request);
/* Checks the response to gossip_peek() without merging it, and reports its live members with
 * GOSSIP_EVENT_PEEKED. Returns false with a message in `err` if the pool must not be joined because
 * it belongs to an outcast, or if the response is an error. On success, sets `*brief` if the
 * response has omitted the client agents. */
bool gossip_peeked(struct gossip *gossip, uint64_t now_us, struct slice response, bool *brief,
                   struct errmsg *err);
/* Finds this member's name in the response to gossip_peek(), also if the pool lists it as failed or
 * left. Sets `*out` to that address, or to none. Returns false if the response is an error or is
 * malformed. Calls no callback. */
bool gossip_peeked_self(const struct gossip *gossip, struct slice response,
                        struct gossip_address *out);
/* Processes the response to a request sent over TCP. Returns false and fills `err` if either side
 * refused the other or the response is malformed. */
bool gossip_receive_response(struct gossip *gossip, uint64_t now_us, struct slice response,
                             struct errmsg *err);

/* Starts a graceful leave. The caller must keep running the core until GOSSIP_EVENT_GONE, which
 * takes 3 to 13 s unless this member is alone. Repeated calls have no effect. */
void gossip_leave(struct gossip *gossip, uint64_t now_us);
/* Marks a failed member as left throughout the pool. If `prune` is set, the member is also
 * forgotten. Returns false if the name is unknown. This member's own name has no effect. */
bool gossip_force_leave(struct gossip *gossip, uint64_t now_us, struct slice name, bool prune);
/* Sets this member's cluster. From then on, the core labels its messages with that cluster, and
 * ignores the messages and the client agents of other clusters. gossip_callbacks.refuse decides
 * about servers. The known members of other clusters are reported with GOSSIP_EVENT_REAPED and
 * forgotten. If this member had another cluster, that applies to all members. Returns whether any
 * member was forgotten. The caller must advertise the ID with gossip_set_tags(). */
bool gossip_set_cluster(struct gossip *gossip, const struct uuid *id);
/* Sets whether the core ignores all datagrams and requests, except those of gossip_peek(). */
void gossip_set_closed(struct gossip *gossip, bool closed);
/* Expels the live members for which gossip_callbacks.is_outcast has become true. */
void gossip_expel_outcasts(struct gossip *gossip, uint64_t now_us);
/* Sets whether outcasts are tolerated as members. A pool around one is refused nevertheless. */
void gossip_spare_outcasts(struct gossip *gossip, bool on);
/* Sets whether a single unknown node may join although it has met an outcast on its way. */
void gossip_admit_strays(struct gossip *gossip, bool on);
/* Returns when this node last expelled a node or heard of an expulsion, or 0 if it never has. */
uint64_t gossip_expelled_us(const struct gossip *gossip);
/* Replaces this member's tags with a copy of `tags` and broadcasts them. Returns false and changes
 * nothing if they exceed GOSSIP_META_BYTES_MAX or memory runs out. A member that is leaving does
 * not announce the change. */
bool gossip_set_tags(struct gossip *gossip, uint64_t now_us, const struct gossip_tag *tags,
                     size_t tag_count);
/* Sends a user event to all members, including this one. Returns false if `name` and `payload`
 * together exceed GOSSIP_EVENT_BYTES_MAX. */
bool gossip_fire(struct gossip *gossip, uint64_t now_us, struct slice name, struct slice payload);
/* Returns the Lamport time of the next user event, based on the events that this member has
 * seen. */
uint64_t gossip_event_clock(const struct gossip *gossip);
/* Sends a query to all members, including this one. Returns the query's Lamport time. Each
 * GOSSIP_EVENT_RESPONSE for this query carries that time in `ltime`. `timeout_ms` tells the members
 * how long they have to respond. Each member also relays its response through `relay_factor` other
 * members, at most 5. */
uint64_t gossip_query(struct gossip *gossip, uint64_t now_us, struct slice name,
                      struct slice payload, uint32_t timeout_ms, uint32_t relay_factor);
/* The largest payload for gossip_send_direct(). */
enum { GOSSIP_DIRECT_BYTES_MAX = 1024 };
/* Sends `payload` in one datagram to the member `name`, which may be this one. Does nothing if the
 * member is unknown or the payload is too large. The datagram may be lost or duplicated. It is a
 * query that is not passed on, so Consul ignores it. */
void gossip_send_direct(struct gossip *gossip, struct slice name, struct slice payload);

/* Returns the number of positions that gossip_at() accepts. The count includes members that have
 * failed or left. */
size_t gossip_count(const struct gossip *gossip);
/* Returns the member at `position`, which must be less than gossip_count(). Members are in no
 * particular order. Returns NULL if only the member's name is known so far. The core owns the
 * result. */
const struct gossip_member *gossip_at(const struct gossip *gossip, size_t position);
/* Returns this member, which the core owns. Never returns NULL. */
const struct gossip_member *gossip_self(const struct gossip *gossip);
/* Returns the number of members that are alive or suspected, including this member itself. */
size_t gossip_alive(const struct gossip *gossip);
/* Returns the member with this name, or NULL if there is none. The core owns the result. */
const struct gossip_member *gossip_find(const struct gossip *gossip, struct slice name);
/* Returns the value of a tag, or an empty slice if the member has no such tag. The result points
 * into `member->meta`. */
struct slice gossip_tag(const struct gossip_member *member, const char *key);
/* Stores the cluster ID that a server or a client agent advertises in `*out`. Returns false and
 * leaves `*out` unchanged if it advertises none. */
bool gossip_member_cluster(const struct gossip_member *member, struct uuid *out);
/* Iterates over a member's tags. Set `*position` to 0 before the first call. Returns false if no
 * tags remain or they are malformed. The slices in `out` point into `member->meta`. */
bool gossip_tag_next(const struct gossip_member *member, size_t *position, struct gossip_tag *out);
/* Returns the current keyring, which the core owns. Key queries from other members can change
 * it. */
const struct gossip_keyring *gossip_keyring(const struct gossip *gossip);
/* Replaces this member's keyring with a copy of `keyring`. No event is reported. */
void gossip_set_keyring(struct gossip *gossip, const struct gossip_keyring *keyring);
/* While `saving` is set, the core holds back its responses to successful key changes. It then
 * sends them, as errors if `failed` is set. Serf also fails a change that it cannot save. */
void gossip_set_saving_keys(struct gossip *gossip, bool saving, bool failed);
/* Applies keyring_rotate() and reports GOSSIP_EVENT_KEYRING. Until a call with KEYRING_STAGE_NONE,
 * the core refuses key queries, with which a holder of the old key could read the new one. Does
 * nothing if gossip is not encrypted. */
void gossip_rotate(struct gossip *gossip, const struct keyring_setting *setting);
/* Returns whether a message that was received over TCP is encrypted with `key`. */
bool gossip_stream_has_key(struct slice received, const struct gossip_key *key);

/* A member's Vivaldi network coordinate, in seconds. The round-trip time between two members is
 * approximately the distance between their vectors plus both heights. */
struct gossip_coordinate {
    double vector[GOSSIP_DIMENSIONS];
    double error;
    double adjustment;
    double height;
};
/* Returns this member's current coordinate, which the core owns. */
const struct gossip_coordinate *gossip_coordinate(const struct gossip *gossip);

struct gossip_counters {
    uint64_t received; /* datagrams and TCP messages received */
    uint64_t dropped;  /* messages discarded because they were malformed or refused */
    uint64_t sent;     /* datagrams sent */
    uint64_t sent_bytes;
};
/* Returns the totals since gossip_new(). The core owns the result. */
const struct gossip_counters *gossip_counters(const struct gossip *gossip);

#endif
