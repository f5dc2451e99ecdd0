#ifndef SERVER_GOSSIP_CORE_GOSSIP_H
#define SERVER_GOSSIP_CORE_GOSSIP_H

/* Gossip as Consul 1.8's agents speak it on the LAN port: memberlist finds out who is alive
 * (SWIM with Lifeguard), Serf adds leaving in order, user events and queries. This is the protocol
 * alone: no socket, no clock, no randomness but the seeded generator, no global state. The same
 * calls give the same outputs, so that a simulator can run thousands of members in one process.
 *
 * The host's duties:
 *  1. pass every datagram of the port to gossip_receive(), and call gossip_tick() no later than
 *     gossip_deadline_us();
 *  2. collect what an accepted connection sends until gossip_scan_stream() finds it whole, pass it
 *     to gossip_serve(), write the answer, close. One connection carries one exchange, of at most
 *     GOSSIP_STREAM_MS;
 *  3. do what the functions of `struct gossip_callbacks` ask for. They are called while the core
 * works: they must not call the core.
 *
 * Times are microseconds of a monotonic clock, never less than in the call before. Whatever cannot
 * be read is counted and dropped. No function keeps a slice that it was given. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/gossip/core/keyring.h"

enum {
    GOSSIP_NAME_BYTES_MAX = 128,
    GOSSIP_META_BYTES_MAX = 512,  /* the tags, encoded */
    GOSSIP_EVENT_BYTES_MAX = 512, /* name and payload of a user event, encoded */
    GOSSIP_MEMBERS_MAX = 128 * 1024,
    GOSSIP_PACKET_BYTES_MAX = 65535,
    GOSSIP_STREAM_BYTES_MAX = 20 * 1024 * 1024,
    GOSSIP_STREAM_MS = 10000,
    GOSSIP_VERSION_BYTES = 6,
    GOSSIP_DIMENSIONS = 8,
};

#define GOSSIP_NEVER UINT64_MAX

struct gossip_address {
    uint8_t ip[16];
    uint8_t ip_size; /* 4 or 16; 0: none */
    uint16_t port;
};

bool gossip_address_equal(const struct gossip_address *a, const struct gossip_address *b);

/* What an operator sees (`consul members`). Serf's numbers. */
enum gossip_status { GOSSIP_ALIVE = 1, GOSSIP_LEAVING, GOSSIP_LEFT, GOSSIP_FAILED };

/* Valid until the next call that changes the core. */
struct gossip_member {
    struct slice name;
    struct slice meta; /* the tags as they are sent: read them with gossip_tag() */
    struct gossip_address address;
    uint8_t versions[GOSSIP_VERSION_BYTES]; /* memberlist's least, greatest, spoken; then Serf's */
    enum gossip_status status;
    uint32_t incarnation;
    uint64_t changed_us; /* when it last became alive, or ceased to be */
    /* With gossip_options.observe, while it is suspected or failed: this member has asked it
     * itself, by datagrams and over TCP, for 2.5 s and in vain. Whoever calls it dead need not be
     * right. */
    bool silent;
};

enum gossip_event_type {
    GOSSIP_EVENT_JOINED = 1, /* member: is alive, for the first time or again */
    GOSSIP_EVENT_UPDATED,    /* member: has other tags, or another address, or is about to leave */
    GOSSIP_EVENT_FAILED,     /* member */
    GOSSIP_EVENT_LEFT,       /* member: left in order, or an operator has given it up */
    GOSSIP_EVENT_REAPED,     /* member: is forgotten after this call */
    /* name, address, reason: a stranger says that it is that member, and is not believed. Told once
     * a minute, for as long as it speaks. */
    GOSSIP_EVENT_REFUSED,
    GOSSIP_EVENT_USER,     /* name, payload, ltime: a user event, told once */
    GOSSIP_EVENT_RESPONSE, /* name (who answers, once), payload, ltime: to gossip_query() */
    GOSSIP_EVENT_KEYRING,  /* the key ring has changed: store gossip_keyring() */
    GOSSIP_EVENT_GONE,     /* gossip_leave() is over: the process may end */
    GOSSIP_EVENT_OBSERVED, /* member: `silent` has changed */
};

/* Valid during the call that tells it. */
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
    /* Sends a datagram. It may be lost: an error needs no answer, it counts as silence. */
    void (*send)(void *context, const struct gossip_address *to, struct slice packet);
    /* Connects to `to`, writes `request`, passes the answer to gossip_answer(). If anything fails,
     * nobody needs to know. */
    void (*call)(void *context, const struct gossip_address *to, struct slice request);
    void (*tell)(void *context, const struct gossip_event *event);
    /* Why whoever says that it is alive is none of this pool (valid until the next call); NULL: it
     * is. May be NULL. */
    const char *(*refuse)(void *context, const struct gossip_member *newcomer);
};

/* Consul's gossip_lan: the same in all members. */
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

/* Borrowed for gossip_new(). */
struct gossip_options {
    struct slice name;
    struct gossip_address address; /* where others reach this member */
    /* Consul needs role, dc, segment, id, vsn, vsn_min, vsn_max, build, of servers port, too. Who
     * differs in dc or segment, or has our id, is refused. */
    const struct gossip_tag *tags;
    size_t tag_count;
    struct gossip_timing timing;
    bool observe; /* ask whoever is suspected oneself: gossip_member.silent */
    /* gossip_event_clock() of its last life: events since then are told, however late. 0: unknown,
     * then those from before it joins are not. */
    uint64_t event_clock;
    uint32_t forget_failed_s;           /* reconnect_timeout; 0: Consul's 72 h */
    struct gossip_keyring keyring;      /* without keys gossip is plain */
    bool accept_plain;                  /* encrypt_verify_incoming is false */
    bool send_plain;                    /* encrypt_verify_outgoing is false */
    uint8_t nonce[KEYRING_NONCE_BYTES]; /* random, so that no two members ever use the same one */
    uint64_t seed;
    struct gossip_callbacks callbacks;
};

struct gossip;

/* Returns owned; free with gossip_free. NULL: no memory, or name or tags are empty or too long. */
struct gossip *gossip_new(const struct gossip_options *options, uint64_t now_us);
void gossip_free(struct gossip *gossip); /* NULL is accepted */

void gossip_tick(struct gossip *gossip, uint64_t now_us);
uint64_t gossip_deadline_us(const struct gossip *gossip);

void gossip_receive(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                    struct slice packet);

/* How far a stream has been looked through; all zero at its start. */
struct gossip_scan {
    size_t at;
    uint64_t values; /* MessagePack values that are still to come */
    size_t tail;     /* bytes behind them */
    bool in_nodes;
};
/* Whether the message that a connection has sent so far is whole: a plain one does not say how long
 * it is. Costs no more than the bytes that came since the last call. */
bool gossip_scan_stream(struct gossip_scan *scan, struct slice received);
/* Answers a request that came over a connection: appends to `answer`, which stays empty if there is
 * nothing to say. */
void gossip_serve(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                  struct slice request, struct buffer *answer);

/* Appends the request that joins the pool of whoever it is sent to. Pass the answer to
 * gossip_answer(). */
void gossip_join(struct gossip *gossip, struct buffer *request);
/* Takes the answer to a request. False: it was refused, or cannot be read; `err` says why. */
bool gossip_answer(struct gossip *gossip, uint64_t now_us, struct slice answer, struct errmsg *err);

/* Tells the others that this member leaves. Go on as before until GOSSIP_EVENT_GONE, 3 to 13 s. */
void gossip_leave(struct gossip *gossip, uint64_t now_us);
/* Gives up a failed member: it counts as left everywhere. `prune`: it is forgotten, too. False:
 * unknown. */
bool gossip_force_leave(struct gossip *gossip, uint64_t now_us, struct slice name, bool prune);
/* False: they are too long; nothing has changed. */
bool gossip_set_tags(struct gossip *gossip, uint64_t now_us, const struct gossip_tag *tags,
                     size_t tag_count);
/* Sends a user event to all, this member included. False: it is too long. */
bool gossip_fire(struct gossip *gossip, uint64_t now_us, struct slice name, struct slice payload);
/* The ltime of the next user event, as far as it has heard. */
uint64_t gossip_event_clock(const struct gossip *gossip);
/* Asks all members, this one included; returns the query's ltime, by which its responses are known.
 * `timeout_ms`: how long they should answer; `relay_factor`: through how many others, too, up to 5.
 */
uint64_t gossip_query(struct gossip *gossip, uint64_t now_us, struct slice name,
                      struct slice payload, uint32_t timeout_ms, uint32_t relay_factor);

/* Looking in. Members come in no order; they include those who failed or left. */
size_t gossip_count(const struct gossip *gossip);
/* NULL: no more than a name is known yet. */
const struct gossip_member *gossip_at(const struct gossip *gossip, size_t position);
const struct gossip_member *gossip_self(const struct gossip *gossip);
size_t gossip_alive(const struct gossip *gossip); /* how many, this one included */
const struct gossip_member *gossip_find(const struct gossip *gossip, struct slice name);
/* The value of a tag; empty if there is none. */
struct slice gossip_tag(const struct gossip_member *member, const char *key);
/* Goes through all tags; `*position` begins with 0. False: there are no more. */
bool gossip_tag_next(const struct gossip_member *member, size_t *position, struct gossip_tag *out);
const struct gossip_keyring *gossip_keyring(const struct gossip *gossip);

/* Where this member is in the network, in seconds (Vivaldi): the round trip to another one takes
 * about the distance of both vectors, plus both heights. */
struct gossip_coordinate {
    double vector[GOSSIP_DIMENSIONS];
    double error;
    double adjustment;
    double height;
};
const struct gossip_coordinate *gossip_coordinate(const struct gossip *gossip);

struct gossip_counters {
    uint64_t received; /* datagrams and streams */
    uint64_t dropped;  /* of them, or of the messages in them: could not be read */
    uint64_t sent;     /* datagrams */
    uint64_t sent_bytes;
};
const struct gossip_counters *gossip_counters(const struct gossip *gossip);

#endif
