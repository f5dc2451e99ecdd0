/* Encodes and decodes memberlist and Serf messages, using a table of their fields. */

#include "server/gossip/core/gossip_message.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"

enum field_kind { FIELD_RAW, FIELD_ENCODED, FIELD_U32, FIELD_U64, FIELD_BOOL };

struct field {
    struct slice name;
    enum field_kind kind;
    size_t offset;
};

#define FIELD(text, kind, member)                                                                  \
    {{text, sizeof(text) - 1}, FIELD_##kind, offsetof(struct message, member)}

/* This table must stay sorted by name, because field_find() uses binary search. */
static const struct field fields[] = {
    FIELD("Addr", RAW, addr),
    FIELD("Algo", U32, algo),
    FIELD("Brief", BOOL, brief),
    FIELD("Buf", RAW, buf),
    FIELD("CC", BOOL, cc),
    FIELD("DelegateCur", U32, delegate[0]),
    FIELD("DelegateMax", U32, delegate[1]),
    FIELD("DelegateMin", U32, delegate[2]),
    FIELD("DestAddr", ENCODED, dest_addr),
    FIELD("DestName", RAW, dest_name),
    FIELD("Error", RAW, error),
    FIELD("EventLTime", U64, event_ltime),
    FIELD("Events", ENCODED, events),
    FIELD("Filters", ENCODED, filters),
    FIELD("Flags", U32, flags),
    FIELD("From", RAW, from),
    FIELD("ID", U32, id),
    FIELD("Incarnation", U32, incarnation),
    FIELD("Join", BOOL, join),
    FIELD("Key", RAW, key),
    FIELD("Keys", ENCODED, keys),
    FIELD("LTime", U64, ltime),
    FIELD("Label", U64, label),
    FIELD("LeftMembers", ENCODED, left_members),
    FIELD("Message", RAW, text),
    FIELD("Meta", RAW, meta),
    FIELD("Nack", BOOL, nack),
    FIELD("Name", RAW, name),
    FIELD("Node", RAW, node),
    FIELD("Nodes", U32, nodes),
    FIELD("Payload", RAW, payload),
    FIELD("Port", U32, port),
    FIELD("PrimaryKey", RAW, primary_key),
    FIELD("ProtocolCur", U32, protocol[0]),
    FIELD("ProtocolMax", U32, protocol[1]),
    FIELD("ProtocolMin", U32, protocol[2]),
    FIELD("Prune", BOOL, prune),
    FIELD("QueryLTime", U64, query_ltime),
    FIELD("RelayFactor", U32, relay_factor),
    FIELD("Result", BOOL, result),
    FIELD("SeqNo", U32, seq_no),
    FIELD("SourceAddr", RAW, source_addr),
    FIELD("SourceNode", RAW, source_node),
    FIELD("SourcePort", U32, source_port),
    FIELD("State", U32, state),
    FIELD("Status", U32, status),
    FIELD("StatusLTimes", ENCODED, status_ltimes),
    FIELD("Tags", ENCODED, tags),
    FIELD("Target", RAW, target),
    FIELD("Timeout", U64, timeout_ns),
    FIELD("UserMsgLen", U32, user_bytes),
    FIELD("UserStateLen", U32, user_state_bytes),
    FIELD("Vsn", RAW, vsn),
};

/* The fields that are written for each message type. They are in byte order of their names, as
 * Consul agents write them. */
static const char *const type_fields[MESSAGE_TYPES] = {
    [MESSAGE_PING] = "Node SeqNo SourceAddr SourceNode SourcePort",
    [MESSAGE_INDIRECT_PING] = "Nack Node Port SeqNo SourceAddr SourceNode SourcePort Target",
    [MESSAGE_ACK] = "Payload SeqNo",
    [MESSAGE_SUSPECT] = "From Incarnation Node",
    [MESSAGE_ALIVE] = "Addr Incarnation Meta Node Port Vsn",
    [MESSAGE_DEAD] = "From Incarnation Node",
    [MESSAGE_PUSH_PULL] = "Join Nodes UserStateLen",
    [MESSAGE_COMPRESS] = "Algo Buf",
    [MESSAGE_NACK] = "SeqNo",
    [MESSAGE_ERROR] = "Error",
    [MESSAGE_LEAVE] = "LTime Node Prune",
    [MESSAGE_JOIN] = "LTime Node",
    [MESSAGE_STATE] = "EventLTime Events LTime LeftMembers QueryLTime StatusLTimes",
    [MESSAGE_EVENT] = "CC LTime Name Payload",
    [MESSAGE_QUERY] =
        "Addr Filters Flags ID LTime Name Payload Port RelayFactor SourceNode Timeout",
    [MESSAGE_RESPONSE] = "Flags From ID LTime Payload",
    [MESSAGE_MEMBER] =
        ("Addr DelegateCur DelegateMax DelegateMin Name Port ProtocolCur ProtocolMax "
         "ProtocolMin Status Tags"),
    [MESSAGE_KEY_REQUEST] = "Key",
    [MESSAGE_KEY_RESPONSE] = "Keys Message PrimaryKey Result",
    [MESSAGE_RELAY] = "DestAddr DestName",
    [MESSAGE_NODE] = "Addr Incarnation Meta Name Port State Vsn",
    [MESSAGE_EVENTS] = "Events LTime",
    [MESSAGE_EVENTS_ONE] = "Name Payload",
};

static int field_compare(const void *name, const void *field)
{
    return slice_compare(*(const struct slice *)name, ((const struct field *)field)->name);
}

static const struct field *field_find(struct slice name)
{
    return bsearch(&name, fields, ARRAY_COUNT(fields), sizeof(fields[0]), field_compare);
}

static void field_write(msgpack_packer *packer, struct buffer *out, const struct field *field,
                        const void *value)
{
    pack_raw(packer, field->name);
    switch (field->kind) {
    case FIELD_RAW:
        pack_raw(packer, *(const struct slice *)value);
        break;
    case FIELD_ENCODED:
        if (((const struct slice *)value)->data == NULL) {
            msgpack_pack_nil(packer);
        } else {
            buffer_append_slice(out, *(const struct slice *)value);
        }
        break;
    case FIELD_U32:
        msgpack_pack_uint32(packer, *(const uint32_t *)value);
        break;
    case FIELD_U64:
        msgpack_pack_uint64(packer, *(const uint64_t *)value);
        break;
    case FIELD_BOOL:
        (void)(*(const bool *)value ? msgpack_pack_true(packer) : msgpack_pack_false(packer));
        break;
    }
}

bool message_has_label(enum message_type type)
{
    return type == MESSAGE_PING || type == MESSAGE_INDIRECT_PING || type == MESSAGE_NACK ||
           type == MESSAGE_PUSH_PULL;
}

struct message_layout message_layout_of(enum message_type type)
{
    struct message_layout layout = {.type = type};
    const char *names = type_fields[type];

    assert(names != NULL);
    while (*names != '\0') {
        const size_t size = strcspn(names, " ");
        const struct field *field = field_find(slice_from(names, size));

        assert(field != NULL);
        assert(layout.count < ARRAY_COUNT(layout.fields));
        layout.fields[layout.count++] = (uint8_t)(field - fields);
        names += size + (names[size] == ' ');
    }
    return layout;
}

void message_write_as(struct buffer *out, const struct message_layout *layout,
                      const struct message *message)
{
    msgpack_packer packer = pack_into(out);
    const enum message_type type = layout->type;
    const bool labeled = message->label != 0 && message_has_label(type);
    const bool brief = message->brief && type == MESSAGE_PUSH_PULL;
    const bool asks = message->payload.size > 0 && type == MESSAGE_PUSH_PULL;

    if (type < MESSAGE_NODE) {
        buffer_append_char(out, (char)(type >= MESSAGE_SERF ? type - MESSAGE_SERF : type));
    }
    msgpack_pack_map(&packer, layout->count + labeled + brief + asks);
    for (size_t i = 0; i < layout->count; i++) {
        const struct field *field = &fields[layout->fields[i]];

        field_write(&packer, out, field, (const char *)message + field->offset);
    }
    if (labeled) {
        field_write(&packer, out, field_find(SLICE_LITERAL("Label")), &message->label);
    }
    if (brief) {
        field_write(&packer, out, field_find(SLICE_LITERAL("Brief")), &message->brief);
    }
    if (asks) {
        field_write(&packer, out, field_find(SLICE_LITERAL("Payload")), &message->payload);
    }
}

void message_write(struct buffer *out, enum message_type type, const struct message *message)
{
    const struct message_layout layout = message_layout_of(type);

    message_write_as(out, &layout, message);
}

static void field_read(struct reader *reader, const struct field *field, void *value)
{
    struct pack_value read;

    if (field->kind == FIELD_ENCODED) {
        *(struct slice *)value = pack_read_encoded(reader);
        return;
    }
    if (field->kind == FIELD_RAW) {
        *(struct slice *)value = pack_read_raw(reader);
        return;
    }
    if (!pack_read(reader, &read) || read.kind == PACK_NIL) {
        return;
    }
    if (read.kind != (field->kind == FIELD_BOOL ? PACK_BOOL : PACK_NUMBER) ||
        (field->kind == FIELD_U32 && read.number > UINT32_MAX)) {
        reader->failed = true;
    } else if (field->kind == FIELD_BOOL) {
        *(bool *)value = read.number != 0;
    } else if (field->kind == FIELD_U32) {
        *(uint32_t *)value = (uint32_t)read.number;
    } else {
        *(uint64_t *)value = read.number;
    }
}

enum { MESSAGE_STATE_LEFT = 3 }; /* memberlist's StateLeft */

bool message_read(struct reader *reader, struct message *message)
{
    *message = (struct message){0};
    const uint64_t count = pack_read_head(reader, PACK_MAP);

    for (uint64_t i = 0; i < count && !reader->failed; i++) {
        const struct field *field = field_find(pack_read_raw(reader));

        if (field != NULL) {
            field_read(reader, field, (char *)message + field->offset);
        } else {
            (void)pack_read_encoded(reader);
        }
    }
    /* Reject a message that carries the highest possible incarnation number. A member refutes a
     * suspect or dead message by announcing a higher number, so it could never refute this one. The
     * exception is the record of an expelled node, which Consul's agents repeat in every push/pull.
     * gossip_state.c does not apply it. */
    reader->failed |= message->incarnation == UINT32_MAX && message->state != MESSAGE_STATE_LEFT &&
                      !(message->from.size > 0 && slice_equal(message->from, message->node));
    return !reader->failed;
}
