/* Parses the lines of Serf's snapshot files. */

#include "server/gossip/serf_snapshot.h"

#include "kv/util/decimal.h"

/* Parses "NAME IP:PORT". The address follows the last space. */
static struct serf_record parse_alive(struct slice text)
{
    const char *space = memrchr(text.data, ' ', text.size);
    const char *address = space == NULL ? text.data : space + 1;

    return (struct serf_record){
        .kind = SERF_RECORD_ALIVE,
        .name = slice_from(text.data, space == NULL ? 0 : (size_t)(space - text.data)),
        .address = slice_from(address, (size_t)(text.data + text.size - address))};
}

/* Parses "ID NAME IP PORT". */
static struct serf_record parse_server(struct slice text, enum serf_record_kind kind)
{
    const struct serf_record last = parse_alive(text);
    struct serf_record record = parse_alive(last.name);
    uint64_t port;

    if (record.name.size <= UUID_TEXT_BYTES + 1 ||
        !uuid_parse(slice_from(record.name.data, UUID_TEXT_BYTES), &record.id) ||
        !decimal_parse(last.address, UINT16_MAX, &port)) {
        return (struct serf_record){.kind = SERF_RECORD_OTHER};
    }
    record.kind = kind;
    record.name =
        slice_from(record.name.data + UUID_TEXT_BYTES + 1, record.name.size - UUID_TEXT_BYTES - 1);
    record.port = (uint16_t)port;
    return record;
}

/* Parses "ID HASH". */
static struct serf_record parse_cluster(struct slice text)
{
    const struct serf_record words = parse_alive(text);
    struct serf_record record = {.kind = SERF_RECORD_CLUSTER};

    return uuid_parse(words.name, &record.id) &&
                   decimal_parse(words.address, UINT64_MAX, &record.hash)
               ? record
               : (struct serf_record){.kind = SERF_RECORD_OTHER};
}

static struct serf_record parse_line(struct slice line)
{
    struct uuid id;
    uint64_t time;

    if (slice_equal(line, SLICE_LITERAL("leave"))) {
        return (struct serf_record){.kind = SERF_RECORD_LEAVE};
    }
    if (slice_take_prefix(&line, SLICE_LITERAL("alive: "))) {
        return parse_alive(line);
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_SERVER_PREFIX))) {
        return parse_server(line, SERF_RECORD_SERVER);
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_PEER_PREFIX))) {
        return parse_server(line, SERF_RECORD_PEER);
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_CLUSTER_PREFIX))) {
        return parse_cluster(line);
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_NEIGHBOR_PREFIX))) {
        return uuid_parse(line, &id) ? (struct serf_record){.kind = SERF_RECORD_NEIGHBOR, .id = id}
                                     : (struct serf_record){.kind = SERF_RECORD_OTHER};
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_SCOPE_PREFIX))) {
        return (struct serf_record){.kind = SERF_RECORD_SCOPE, .name = line};
    }
    if (slice_equal(line, SLICE_LITERAL(SERF_SCOPES_KNOWN))) {
        return (struct serf_record){.kind = SERF_RECORD_SCOPES_KNOWN};
    }
    if (slice_take_prefix(&line, SLICE_LITERAL(SERF_SELF_PREFIX))) {
        return (struct serf_record){.kind = SERF_RECORD_SELF, .address = line};
    }
    if (slice_take_prefix(&line, SLICE_LITERAL("not-alive: "))) {
        return (struct serf_record){.kind = SERF_RECORD_NOT_ALIVE, .name = line};
    }
    /* The limit leaves the clock enough range to keep counting. */
    if (slice_take_prefix(&line, SLICE_LITERAL("event-clock: ")) &&
        decimal_parse(line, INT64_MAX / 2, &time)) {
        return (struct serf_record){.kind = SERF_RECORD_EVENT_CLOCK, .time = time};
    }
    return (struct serf_record){.kind = SERF_RECORD_OTHER};
}

bool serf_snapshot_next(struct slice *text, struct serf_record *out)
{
    if (text->size == 0) {
        return false;
    }
    *out = parse_line(slice_take_field(text, '\n'));
    return true;
}
