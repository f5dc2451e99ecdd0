/* Serf queries, which go to all members. We respond to the two kinds that Consul needs:
 * - Key queries, with which `consul keyring` lists and changes the gossip keys.
 * - Conflict queries. A Consul client sends one when another host uses the client's name. The
 *   client leaves the pool unless most members respond with the client's own address. */

#include <openssl/evp.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/gossip/core/gossip_internal.h"

enum {
    RELAY_FACTOR_MAX = 5, /* Maximum number of members that relay a query response, as in Consul. */
    UNSAVED_BYTES_MAX = 16 * 1024, /* Further key changes get no response while the disk hangs. */
    FLAG_ACK = 1,
    FLAG_NO_SPREAD = 2,
    FILTER_NAMES = 0,
    KEY_TEXT_BYTES = 4 * ((KEYRING_KEY_BYTES_MAX + 2) / 3) + 1,
};

/* The name of the queries that gossip_send_direct() sends. */
#define DIRECT_NAME SLICE_LITERAL("proconsul:direct")

/* Derives the id of one of our queries from its Lamport time, so that we can recognize responses
 * without storing the query. */
static uint32_t query_id(const struct gossip *gossip, uint64_t ltime)
{
    return (uint32_t)((gossip->query_salt ^ ltime) * 0x9e3779b97f4a7c15U >> 32);
}

/* Returns whether the query's filters select this member. Consul's own queries have no filters.
 * Only the filter by node names is supported, and any other filter excludes this member. */
static bool is_selected(const struct gossip *gossip, struct slice filters)
{
    struct reader reader = reader_from(filters);
    const uint64_t count = filters.size > 0 ? pack_read_head(&reader, PACK_LIST) : 0;

    for (uint64_t i = 0; i < count && !reader.failed; i++) {
        struct reader filter = reader_from(pack_read_raw(&reader));
        bool fits = false;

        if (reader_u8(&filter) == FILTER_NAMES) {
            const uint64_t names = pack_read_head(&filter, PACK_LIST);

            for (uint64_t k = 0; k < names && !filter.failed; k++) {
                fits |= slice_equal(pack_read_raw(&filter), gossip->self->shown.name);
            }
        }
        if (!fits) {
            return false;
        }
    }
    return !reader.failed;
}

/* --- responses --- */

static void respond_conflict(const struct gossip *gossip, struct slice name, struct buffer *out)
{
    const struct gossip_peer *member = gossip_member_find(gossip, name);

    if (member == NULL || member->state == STATE_UNKNOWN) {
        buffer_append_char(out, MESSAGE_MEMBER - MESSAGE_SERF);
        buffer_append_char(out, (char)0xc0); /* MessagePack nil */
        return;
    }
    struct message response = gossip_message_about(member);
    response.status = member->shown.status;
    response.tags = slice_from(response.meta.data + 1, response.meta.size - 1);
    for (size_t i = 0; i < 3; i++) {
        response.protocol[i] = member->shown.versions[2 - i];
        response.delegate[i] = member->shown.versions[5 - i];
    }
    message_write(out, MESSAGE_MEMBER, &response);
}

static struct slice key_text(const struct gossip_key *key, char out[KEY_TEXT_BYTES])
{
    const int size =
        EVP_EncodeBlock((unsigned char *)out, (const unsigned char *)key->bytes, key->size);

    return slice_from(out, (size_t)size);
}

static void respond_failure(const char *failure, struct buffer *out)
{
    message_write(out, MESSAGE_KEY_RESPONSE,
                  &(struct message){.result = failure == NULL,
                                    .text = slice_from_text(failure == NULL ? "" : failure),
                                    .primary_key = SLICE_EMPTY});
}

static void respond_list_keys(const struct gossip_keyring *keyring, struct buffer *out)
{
    struct buffer keys = {0};
    msgpack_packer packer = pack_into(&keys);
    char text[KEY_TEXT_BYTES];
    struct message response = {.result = keyring->count > 0, .text = SLICE_EMPTY};

    msgpack_pack_array(&packer, keyring->count);
    for (size_t i = 0; i < keyring->count; i++) {
        pack_raw(&packer, key_text(&keyring->keys[i], text));
    }
    response.keys = buffer_slice(&keys);
    response.primary_key = keyring->count > 0 ? key_text(&keyring->keys[0], text) : SLICE_EMPTY;
    if (!response.result) {
        response.text = SLICE_LITERAL("Keyring is empty (encryption not enabled)");
    }
    message_write(out, MESSAGE_KEY_RESPONSE, &response);
    buffer_deinit(&keys);
}

static void respond_change_keys(struct gossip *gossip, const struct message *query,
                                struct buffer *out,
                                const char *(*change)(struct gossip_keyring *, struct slice))
{
    struct reader reader = reader_from(query->payload);
    struct message read;
    const char *failure = "the key request is malformed";

    if (reader_u8(&reader) == MESSAGE_KEY_REQUEST - MESSAGE_SERF && message_read(&reader, &read)) {
        failure = gossip->keyring.count == 0 ? "No keyring to modify (encryption not enabled)"
                                             : change(&gossip->keyring, read.key);
    }
    if (failure == NULL) {
        gossip->keys_ltime = query->ltime;
        gossip_notify(gossip, GOSSIP_EVENT_KEYRING, NULL);
    }
    if (failure != NULL || !gossip->saving_keys) {
        respond_failure(failure, out);
    } else if (gossip->unsaved.size < UNSAVED_BYTES_MAX) {
        message_write(&gossip->unsaved, MESSAGE_QUERY, query);
    }
}

static void respond_keys(struct gossip *gossip, const struct message *query, struct buffer *out)
{
    static const struct {
        const char *name;
        const char *(*change)(struct gossip_keyring *, struct slice);
    } queries[] = {{"_serf_list-keys", NULL},
                   {"_serf_install-key", keyring_install},
                   {"_serf_use-key", keyring_use},
                   {"_serf_remove-key", keyring_remove}};

    for (size_t i = 0; i < ARRAY_COUNT(queries); i++) {
        if (!slice_equal(query->name, slice_from_text(queries[i].name))) {
            continue;
        }
        if (gossip->keyring.count > 0 && !gossip->encrypted) {
            /* Unencrypted packets are accepted while a pool is being switched to encryption.
             * However, an unencrypted request must never read or change the keys. */
            respond_failure("the request was not encrypted", out);
        } else if (gossip->rotating) {
            respond_failure("encrypt_rotation is set; finish that rotation first", out);
        } else if (queries[i].change == NULL) {
            respond_list_keys(&gossip->keyring, out);
        } else if (query->ltime < gossip->keys_ltime) {
            /* A restarted member hears recent queries again, often the newest first. */
            respond_failure("a later key change has arrived first; repeat the command", out);
        } else {
            respond_change_keys(gossip, query, out, queries[i].change);
        }
    }
}

/* Appends the payload of our response to `out`, or nothing if the query needs no response. */
static void respond_to_query(struct gossip *gossip, const struct message *query, struct buffer *out)
{
    if (!slice_equal(query->name, SLICE_LITERAL("_serf_conflict"))) {
        respond_keys(gossip, query, out);
    } else if (!slice_equal(query->payload, gossip->self->shown.name)) {
        respond_conflict(gossip, query->payload, out);
    }
}

/* Asks a few other members to relay the response, in case the direct copy is lost. */
static void respond_by_others(struct gossip *gossip, const struct message *query,
                              const struct gossip_address *requester,
                              const struct message *response)
{
    struct gossip_peer *helpers[RELAY_FACTOR_MAX];
    struct buffer address = {0};
    struct buffer relay = {0};
    msgpack_packer packer = pack_into(&address);
    const size_t wanted =
        query->relay_factor < RELAY_FACTOR_MAX ? query->relay_factor : RELAY_FACTOR_MAX;
    const size_t count = gossip_member_pick(gossip, wanted, NULL, helpers);

    msgpack_pack_map(&packer, 3);
    pack_raw(&packer, SLICE_LITERAL("IP"));
    pack_raw(&packer, gossip_address_ip(requester));
    pack_raw(&packer, SLICE_LITERAL("Port"));
    msgpack_pack_uint32(&packer, requester->port);
    pack_raw(&packer, SLICE_LITERAL("Zone"));
    pack_raw(&packer, SLICE_EMPTY);
    message_write(
        &relay, MESSAGE_RELAY,
        &(struct message){.dest_addr = buffer_slice(&address), .dest_name = query->source_node});
    message_write(&relay, MESSAGE_RESPONSE, response);
    for (size_t i = 0; i < count && !address.failed && !relay.failed; i++) {
        gossip_put_serf(gossip, buffer_slice(&relay));
        gossip_send(gossip, &helpers[i]->shown.address, false);
    }
    buffer_deinit(&address);
    buffer_deinit(&relay);
}

static void respond(struct gossip *gossip, const struct message *query, uint32_t flags,
                    struct slice payload)
{
    struct gossip_address requester;
    const struct message response = {.ltime = query->ltime,
                                     .id = query->id,
                                     .from = gossip->self->shown.name,
                                     .flags = flags,
                                     .payload = payload};

    if (gossip_address_from(query->addr, query->port, &requester)) {
        gossip_put(gossip, MESSAGE_RESPONSE, &response);
        gossip_send(gossip, &requester, false);
        if (query->relay_factor > 0) {
            respond_by_others(gossip, query, &requester, &response);
        }
    }
}

void gossip_set_saving_keys(struct gossip *gossip, bool saving, bool failed)
{
    static const char failure[] = "cannot save the keyring in data_dir; see this agent's log";
    struct reader reader = reader_from(buffer_slice(&gossip->unsaved));
    struct buffer response = {0};
    struct message query;

    gossip->saving_keys = saving;
    if (saving) {
        return;
    }
    respond_failure(failed ? failure : NULL, &response);
    while (reader_u8(&reader) == MESSAGE_QUERY - MESSAGE_SERF && message_read(&reader, &query)) {
        respond(gossip, &query, 0, buffer_slice(&response));
    }
    buffer_deinit(&response);
    buffer_deinit(&gossip->unsaved);
}

/* --- incoming messages --- */

void gossip_hear_query(struct gossip *gossip, const struct message *query)
{
    struct buffer payload = {0};

    if (slice_equal(query->name, DIRECT_NAME)) {
        gossip->callbacks.notify(gossip->callbacks.context,
                                 &(struct gossip_event){.type = GOSSIP_EVENT_DIRECT,
                                                        .name = query->source_node,
                                                        .payload = query->payload});
        return;
    }
    if (!gossip_clock_see(&gossip->query_clock, query->ltime) ||
        !gossip_recent_add(&gossip->queries, query->ltime, query->id, (struct slice){0})) {
        return;
    }
    /* A query that came with the old key must not reach the members that have only the new one. */
    if ((query->flags & FLAG_NO_SPREAD) == 0 && !gossip->rotating) {
        gossip_spread_message(gossip, TOPIC_QUERY, MESSAGE_QUERY, query, NULL);
    }
    if (!is_selected(gossip, query->filters)) {
        return;
    }
    if ((query->flags & FLAG_ACK) != 0) {
        respond(gossip, query, FLAG_ACK, (struct slice){0});
    }
    respond_to_query(gossip, query, &payload);
    if (payload.size > 0) {
        respond(gossip, query, 0, buffer_slice(&payload));
    }
    buffer_deinit(&payload);
}

/* Records a member's response to a query, and returns false if it is a duplicate. Relaying can
 * deliver a response several times. To detect that, we keep one bit per member for each of the last
 * 64 queries. */
static bool is_first_response(struct gossip_peer *member, uint64_t ltime)
{
    if (ltime > member->response_ltime) {
        const uint64_t later = ltime - member->response_ltime;

        member->responses = later < 64 ? member->responses << later : 0;
        member->response_ltime = ltime;
    }
    const uint64_t bit = member->response_ltime - ltime;
    if (bit >= 64 || (member->responses >> bit & 1) != 0) {
        return false;
    }
    member->responses |= (uint64_t)1 << bit;
    return true;
}

void gossip_hear_response(struct gossip *gossip, const struct message *response)
{
    struct gossip_peer *member = gossip_member_find(gossip, response->from);

    if (response->id == query_id(gossip, response->ltime) && (response->flags & FLAG_ACK) == 0 &&
        member != NULL && is_first_response(member, response->ltime)) {
        gossip->callbacks.notify(gossip->callbacks.context,
                                 &(struct gossip_event){.type = GOSSIP_EVENT_RESPONSE,
                                                        .name = response->from,
                                                        .payload = response->payload,
                                                        .ltime = response->ltime});
    }
}

void gossip_hear_relay(struct gossip *gossip, const struct message *relay, struct slice message)
{
    const struct gossip_peer *target = gossip_member_find(gossip, relay->dest_name);

    /* Relay only to members, and only messages that fit into a datagram. This prevents an attacker
     * from directing traffic at an arbitrary address. */
    if (target == NULL || target->state > STATE_SUSPECT || message.size > PACKET_CAPACITY) {
        gossip->counters.dropped++;
        return;
    }
    gossip_put_serf(gossip, message);
    gossip_send(gossip, &target->shown.address, false);
}

uint64_t gossip_query(struct gossip *gossip, uint64_t now_us, struct slice name,
                      struct slice payload, uint32_t timeout_ms, uint32_t relay_factor)
{
    const struct gossip_member *self = &gossip->self->shown;
    const struct message query = {
        .ltime = gossip->query_clock,
        .id = query_id(gossip, gossip->query_clock),
        .addr = gossip_address_ip(&self->address),
        .port = self->address.port,
        .source_node = self->name,
        .timeout_ns = (uint64_t)timeout_ms * NS_PER_MS,
        .relay_factor = relay_factor,
        .name = name,
        .payload = payload,
    };

    gossip->now_us = now_us;
    gossip->encrypted = true;
    gossip_hear_query(gossip, &query);
    return query.ltime;
}

void gossip_send_direct(struct gossip *gossip, struct slice name, struct slice payload)
{
    const struct gossip_member *self = &gossip->self->shown;
    const struct gossip_peer *target = gossip_member_find(gossip, name);
    const struct message query = {.addr = gossip_address_ip(&self->address),
                                  .port = self->address.port,
                                  .source_node = self->name,
                                  .flags = FLAG_NO_SPREAD,
                                  .name = DIRECT_NAME,
                                  .payload = payload};

    if (target == gossip->self) {
        gossip_hear_query(gossip, &query);
    } else if (target != NULL && target->state != STATE_UNKNOWN &&
               payload.size <= GOSSIP_DIRECT_BYTES_MAX) {
        gossip_put(gossip, MESSAGE_QUERY, &query);
        gossip_send(gossip, &target->shown.address, false);
    }
}
