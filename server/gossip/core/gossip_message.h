#ifndef SERVER_GOSSIP_CORE_GOSSIP_MESSAGE_H
#define SERVER_GOSSIP_CORE_GOSSIP_MESSAGE_H

/* The messages of memberlist and Serf. Each is a MessagePack map from field names to values, and a
 * name means the same in all of them; so there is one struct for all, and a table of names. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/base/pack.h"

enum message_type {
    /* memberlist's: the first byte of what is sent. */
    MESSAGE_PING = 0,
    MESSAGE_INDIRECT_PING,
    MESSAGE_ACK,
    MESSAGE_SUSPECT,
    MESSAGE_ALIVE,
    MESSAGE_DEAD,
    MESSAGE_PUSH_PULL,
    MESSAGE_COMPOUND,
    MESSAGE_USER, /* one of Serf's follows */
    MESSAGE_COMPRESS,
    MESSAGE_ENCRYPT,
    MESSAGE_NACK,
    MESSAGE_CRC,
    MESSAGE_ERROR,
    /* Serf's: the first byte is less by MESSAGE_SERF. */
    MESSAGE_SERF = 16,
    MESSAGE_LEAVE = MESSAGE_SERF,
    MESSAGE_JOIN,
    MESSAGE_STATE, /* Serf's part of a push/pull */
    MESSAGE_EVENT,
    MESSAGE_QUERY,
    MESSAGE_RESPONSE,
    MESSAGE_MEMBER, /* the answer to Serf's name query; this and the next two are payloads */
    MESSAGE_KEY_REQUEST,
    MESSAGE_KEY_RESPONSE,
    MESSAGE_RELAY,
    /* Parts of others, without a first byte. */
    MESSAGE_NODE = 32, /* of a push/pull */
    MESSAGE_EVENTS,    /* of MESSAGE_STATE: the events of one ltime */
    MESSAGE_EVENTS_ONE,
    MESSAGE_TYPES,
};

/* Fields that a type does not have are zero. Slices are borrowed from what was read; one without
 * data is nil. */
struct message {
    struct slice addr, source_addr, target; /* 4 or 16 bytes */
    struct slice name, node, from, source_node, dest_name;
    struct slice meta, vsn, payload, buf, key, error, text, primary_key;
    struct slice dest_addr, events, filters, keys, left_members, status_ltimes,
        tags; /* still encoded */
    uint64_t ltime, event_ltime, query_ltime, timeout_ns;
    uint32_t seq_no, incarnation, state, status, id, flags;
    uint32_t port, source_port, relay_factor, algo, nodes, user_state_bytes, user_bytes;
    uint32_t protocol[3], delegate[3]; /* spoken, greatest, least */
    bool nack, join, cc, prune, result;
};

/* Appends the type's first byte, if it has one, and its map. */
void message_write(struct buffer *out, enum message_type type, const struct message *message);
/* Reads the map of any type, behind its first byte. Unknown fields are passed over, missing ones
 * are zero. False on anything else than a map with fitting values. */
bool message_read(struct reader *reader, struct message *message);

#endif
