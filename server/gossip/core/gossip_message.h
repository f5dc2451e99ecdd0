#ifndef SERVER_GOSSIP_CORE_GOSSIP_MESSAGE_H
#define SERVER_GOSSIP_CORE_GOSSIP_MESSAGE_H

/* The messages of memberlist and Serf. Each message is a MessagePack map from field names to
 * values. A field name has the same meaning in every message, so one struct represents all of
 * them. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/base/pack.h"

enum message_type {
    /* memberlist's types. The value is the first byte of the message. */
    MESSAGE_PING = 0,
    MESSAGE_INDIRECT_PING,
    MESSAGE_ACK,
    MESSAGE_SUSPECT,
    MESSAGE_ALIVE,
    MESSAGE_DEAD,
    MESSAGE_PUSH_PULL,
    MESSAGE_COMPOUND,
    MESSAGE_USER, /* wraps a Serf message */
    MESSAGE_COMPRESS,
    MESSAGE_ENCRYPT,
    MESSAGE_NACK,
    MESSAGE_CRC,
    MESSAGE_ERROR,
    /* Serf's types. The first byte of the message is the value minus MESSAGE_SERF. */
    MESSAGE_SERF = 16,
    MESSAGE_LEAVE = MESSAGE_SERF,
    MESSAGE_JOIN,
    MESSAGE_STATE, /* Serf's part of a push/pull */
    MESSAGE_EVENT,
    MESSAGE_QUERY,
    MESSAGE_RESPONSE,
    /* Response to Serf's name conflict query. This type and the next two are payloads of queries
     * and responses. */
    MESSAGE_MEMBER,
    MESSAGE_KEY_REQUEST,
    MESSAGE_KEY_RESPONSE,
    MESSAGE_RELAY,
    /* Parts of other messages. They have no type byte. */
    MESSAGE_NODE = 32, /* one member in a push/pull */
    MESSAGE_EVENTS,    /* the user events with one Lamport time, in a MESSAGE_STATE */
    MESSAGE_EVENTS_ONE,
    MESSAGE_TYPES,
};

/* A message of any type. Fields that the type does not have are zero. After decoding, the slices
 * point into the input. A slice whose `data` is NULL represents nil. */
struct message {
    struct slice addr, source_addr, target; /* IP addresses of 4 or 16 bytes */
    struct slice name, node, from, source_node, dest_name;
    /* A push/pull has a payload only in Proconsul; see gossip_peek. */
    struct slice meta, vsn, payload, buf, key, error, text, primary_key;
    struct slice dest_addr, events, filters, keys, left_members, status_ltimes,
        tags; /* These fields hold nested MessagePack values, which are left encoded. */
    uint64_t ltime, event_ltime, query_ltime, timeout_ns;
    /* Proconsul's addition to pings, nacks and push/pulls: the label of the sender's cluster. The
     * field is omitted if it is 0. */
    uint64_t label;
    uint32_t seq_no, incarnation, state, status, id, flags;
    uint32_t port, source_port, relay_factor, algo, nodes, user_state_bytes, user_bytes;
    /* current, maximum and minimum protocol version of memberlist (`protocol`) and of Serf
     * (`delegate`) */
    uint32_t protocol[3], delegate[3];
    bool nack, join, cc, prune, result;
    /* Proconsul's addition to push/pulls, which is omitted if it is false. In a request, it says
     * that a list of the servers suffices. In a response, it says that the client agents are
     * omitted. */
    bool brief;
};

/* Returns whether messages of this type can carry message.label. */
bool message_has_label(enum message_type type);
/* Appends the type byte, if the type has one, and the map of the type's fields. Sets `out->failed`
 * if memory runs out. */
void message_write(struct buffer *out, enum message_type type, const struct message *message);

/* The fields of one type of message. Looking them up once speeds up the writing of many messages.
 */
struct message_layout {
    enum message_type type;
    size_t count;
    uint8_t fields[12];
};
struct message_layout message_layout_of(enum message_type type);
/* Like message_write, for the type of `layout`. */
void message_write_as(struct buffer *out, const struct message_layout *layout,
                      const struct message *message);

/* Decodes a message of any type. `reader` must be positioned after the type byte. Unknown fields
 * are skipped and missing fields are zero. The slices in `message` point into the reader's input.
 * Returns false if the input is not a map or a value is invalid for its field. */
bool message_read(struct reader *reader, struct message *message);

#endif
