/* Messages over TCP: pings, and the push/pull in which two members exchange their full state. An
 * encrypted message starts with a five-byte header that holds its type and length. The
 * authentication tag also covers this header. */

#include <assert.h>

#include "server/gossip/core/gossip_internal.h"

enum {
    SYNC_MS = 30000,
    SYNC_AGAIN_MS = 1000, /* minimum interval between two push/pulls */
    /* A push/pull that is scheduled because a broadcast may have been missed is delayed by up to
     * this time per member of the pool. The size of a push/pull also grows with the pool, so this
     * limits the traffic to about 10 KB/s. */
    SYNC_NODE_MS = 30,
    MISSED_MS = 4000, /* time within which the broadcast about a new member normally arrives */
    /* Above this many members, each doubling of the pool adds SYNC_MS to the push/pull interval. */
    SYNC_SCALE_NODES = 32,
    /* In a pool with more members, a client agent takes care to fetch the member list only once. In
     * a smaller one, joining through every address is cheap, and spreads the news sooner. */
    LARGE_POOL_NODES = 64,
    ENCRYPTED_HEAD_BYTES = 5,
    /* A push/pull may list suspected members that we do not know, and we ping them to find out
     * whether they are alive. This is the maximum number of such pings per push/pull, because its
     * addresses may be forged. */
    NEWCOMERS_MAX = 64,
    /* Maximum size of a TCP gossip message after decompression, as in later versions of
     * memberlist. */
    INFLATED_STREAM_BYTES_MAX = 40 * 1024 * 1024,
};

static const char unreadable[] = "the gossip message is malformed";
static const char other_cluster[] = "the two members belong to different clusters; check "
                                    "retry_join, and whether an address has been reused";
static const char not_joined[] = "the agent has not yet reached any of its retry_join addresses";

/* --- framing --- */

/* Returns the length of the encrypted part, as stated in the header. */
static size_t encrypted_size(struct slice received)
{
    size_t size = 0;

    assert(received.size >= ENCRYPTED_HEAD_BYTES);
    for (size_t i = 1; i < ENCRYPTED_HEAD_BYTES; i++) {
        size = size << 8 | (uint8_t)received.data[i];
    }
    return size;
}

bool gossip_scan_stream(struct gossip_scan *scan, struct slice received)
{
    struct message head;

    if (received.size < ENCRYPTED_HEAD_BYTES) {
        return false;
    }
    if (received.data[0] == MESSAGE_ENCRYPT) {
        return received.size - ENCRYPTED_HEAD_BYTES >= encrypted_size(received);
    }
    if (scan->at == 0) {
        *scan = (struct gossip_scan){.at = 1, .values = 1};
    }
    struct reader reader = reader_from(received);
    (void)reader_bytes(&reader, scan->at);
    bool whole = pack_skip(&reader, &scan->values);
    scan->at = (size_t)(reader.at - received.data);
    if (whole && received.data[0] == MESSAGE_PUSH_PULL && !scan->in_nodes) {
        struct reader again = reader_from(slice_from(received.data + 1, scan->at - 1));

        if (message_read(&again, &head)) {
            *scan = (struct gossip_scan){.at = scan->at,
                                         .values = head.nodes,
                                         .tail = head.user_state_bytes,
                                         .in_nodes = true};
            whole = pack_skip(&reader, &scan->values);
            scan->at = (size_t)(reader.at - received.data);
        }
    }
    return whole && received.size - scan->at >= scan->tail;
}

/* Appends a message in its TCP form, encrypting it if the configuration requires that. */
static void stream_write(struct gossip *gossip, struct slice plain, struct buffer *out)
{
    char head[ENCRYPTED_HEAD_BYTES] = {MESSAGE_ENCRYPT};
    const size_t size = plain.size + KEYRING_OVERHEAD_BYTES;

    if (gossip->keyring.count == 0 || gossip->send_plain) {
        buffer_append_slice(out, plain);
        return;
    }
    for (size_t i = 1; i < ENCRYPTED_HEAD_BYTES; i++) {
        head[i] = (char)(size >> (8 * (ENCRYPTED_HEAD_BYTES - 1 - i)));
    }
    buffer_append(out, head, sizeof(head));
    gossip_encrypt(gossip, plain, slice_from(head, sizeof(head)), out);
}

static void stream_write_message(struct gossip *gossip, enum message_type type,
                                 const struct message *message, struct buffer *out)
{
    buffer_clear(&gossip->scratch);
    message_write(&gossip->scratch, type, message);
    stream_write(gossip, buffer_slice(&gossip->scratch), out);
}

void gossip_call(struct gossip *gossip, const struct gossip_address *to, enum message_type type,
                 const struct message *message)
{
    struct buffer request = {0};

    stream_write_message(gossip, type, message, &request);
    if (!request.failed) {
        gossip->callbacks.call(gossip->callbacks.context, to, buffer_slice(&request));
    }
    buffer_deinit(&request);
}

/* A received TCP message and the buffers used to decrypt and decompress it. */
struct stream {
    struct buffer opened;
    struct buffer inflated;
    struct slice message; /* points into one of the buffers above or into the received bytes */
};

static bool stream_decrypt(const struct gossip_keyring *keyring, struct slice received,
                           struct buffer *out)
{
    struct reader reader = reader_from(received);
    const struct slice head = reader_bytes(&reader, ENCRYPTED_HEAD_BYTES);

    return keyring_decrypt(keyring, reader_bytes(&reader, received.size - head.size), head, out);
}

bool gossip_stream_has_key(struct slice received, const struct gossip_key *key)
{
    struct buffer plain = {0};
    const bool fits = stream_decrypt(&(struct gossip_keyring){1, {*key}}, received, &plain);

    buffer_deinit(&plain);
    return fits;
}

/* Decrypts and unwraps a received message. Returns NULL on success, or the reason for rejecting
 * it. */
static const char *stream_read(const struct gossip *gossip, struct slice received,
                               struct stream *stream)
{
    const bool encrypted =
        received.size > ENCRYPTED_HEAD_BYTES && received.data[0] == MESSAGE_ENCRYPT;

    if (encrypted && gossip->keyring.count == 0) {
        return "Remote state is encrypted and encryption is not configured";
    }
    if (!encrypted && gossip->keyring.count > 0 && !gossip->accept_plain) {
        return "Encryption is configured but remote state is not encrypted";
    }
    if (encrypted) {
        if (!stream_decrypt(&gossip->keyring, received, &stream->opened)) {
            return "No installed keys could decrypt the message";
        }
        received = buffer_slice(&stream->opened);
    }
    if (!gossip_unwrap(received, INFLATED_STREAM_BYTES_MAX, &stream->inflated, &stream->message) ||
        stream->message.size < 2) {
        return unreadable;
    }
    return NULL;
}

static void stream_deinit(struct stream *stream)
{
    buffer_deinit(&stream->opened);
    buffer_deinit(&stream->inflated);
}

/* --- push/pull --- */

static bool sync_lists(const struct gossip *gossip, const struct gossip_peer *member, bool brief)
{
    return (!brief || member->server || member == gossip->self) && member->state != STATE_UNKNOWN &&
           !gossip_is_mistaken(gossip, member);
}

/* Appends a push/pull message. The message includes dead members. A member that returns can thus
 * see that it was declared dead, and can refute that. A `brief` message has only the servers and
 * this member. `question` is that of a peek, or empty. */
static void sync_write(struct gossip *gossip, bool join, bool brief, struct slice question,
                       struct buffer *out)
{
    const struct message_layout layout = message_layout_of(MESSAGE_NODE);
    struct buffer plain = {0};
    struct buffer state = {0};
    struct buffer reply = {0};
    struct message head = {.join = join, .brief = brief, .label = gossip->label};

    if (question.size > 0 && gossip->callbacks.reply != NULL) {
        gossip->callbacks.reply(gossip->callbacks.context, question, &reply);
        head.payload = buffer_slice(&reply);
    }
    for (size_t i = 0; i < gossip->member_count; i++) {
        head.nodes += sync_lists(gossip, gossip->members[i], brief);
    }
    if (!brief) {
        gossip_state_write(gossip, &state);
    }
    head.user_state_bytes = (uint32_t)state.size;
    message_write(&plain, MESSAGE_PUSH_PULL, &head);
    for (size_t i = 0; i < gossip->member_count; i++) {
        const struct gossip_peer *member = gossip->members[i];

        if (sync_lists(gossip, member, brief)) {
            struct message node = gossip_message_about(member);

            node.state = member->state;
            message_write_as(&plain, &layout, &node);
        }
    }
    buffer_append_slice(&plain, buffer_slice(&state));
    if (state.failed || reply.failed || plain.failed) {
        out->failed = true;
    } else {
        stream_write(gossip, buffer_slice(&plain), out);
    }
    buffer_deinit(&plain);
    buffer_deinit(&reply);
    buffer_deinit(&state);
}

/* Merges one member from a push/pull as if the information had arrived by broadcast. */
static void sync_merge_node(struct gossip *gossip, struct message *node)
{
    struct gossip_address address;

    node->from = node->state == STATE_LEFT ? node->name : gossip->self->shown.name;
    if (node->state == STATE_ALIVE) {
        gossip_hear_alive(gossip, node);
    } else if (node->state == STATE_LEFT) {
        gossip_hear_dead(gossip, node);
    } else if (gossip_find(gossip, node->name) != NULL) {
        /* The sender lists a member that we know as suspected or dead. In both cases we only
         * suspect the member, because the sender itself may have been cut off from the network. */
        gossip_hear_suspect(gossip, node);
    } else if (node->state == STATE_SUSPECT && gossip->newcomers++ < NEWCOMERS_MAX &&
               gossip_address_from(node->addr, node->port, &address)) {
        gossip_ping_with(gossip, node, &address, ++gossip->number);
    }
}

/* Returns true if a push/pull from `from` describes another host, at whose address this pool
 * already has a live member of the same name. Such a record is no reason to refuse the sender.
 * After all servers were rebuilt, an agent can still list a former server as alive, because its
 * successor answers the pings. */
static bool sync_is_hearsay(struct gossip *gossip, const struct message *node,
                            const struct gossip_address *from)
{
    const struct gossip_peer *known = gossip_member_find(gossip, node->name);
    struct gossip_address address;

    return from != NULL && known != NULL && known->state == STATE_ALIVE &&
           gossip_address_from(node->addr, node->port, &address) &&
           gossip_address_equal(&address, &known->shown.address) &&
           !slice_equal(gossip_address_ip(from), gossip_address_ip(&address));
}

/* Returns NULL if the sender of a push/pull may be of this member's cluster, or the reason for
 * refusing it. `nodes` is positioned after `head`. A sender without a label counts as foreign if it
 * knows live servers only of other clusters. */
static const char *sync_check_cluster(struct gossip *gossip, const struct message *head,
                                      struct reader nodes, const struct gossip_address *from)
{
    struct message node;
    struct message foreign = {.node = SLICE_EMPTY};
    bool own = false;

    if (gossip->closed && from != NULL && (head->nodes > 0 || head->user_state_bytes > 0)) {
        return not_joined;
    }
    if (gossip->label == 0 || head->label == gossip->label) {
        return NULL;
    }
    for (uint32_t i = 0; i < head->nodes && message_read(&nodes, &node); i++) {
        const enum kinship kinship =
            node.state == STATE_ALIVE ? gossip_kinship(gossip, node.meta) : KINSHIP_OTHER;

        node.node = node.name;
        own |= kinship == KINSHIP_OWN_SERVER;
        if (kinship == KINSHIP_FOREIGN_SERVER && !sync_is_hearsay(gossip, &node, from)) {
            foreign = node;
        }
    }
    if (head->label == 0 && (own || foreign.node.size == 0)) {
        return NULL;
    }
    /* The reason for refusing a server names both clusters. */
    const char *reason = foreign.node.size > 0 ? gossip_refusal(gossip, &foreign) : NULL;

    if (reason == NULL && from != NULL) {
        gossip_refuse(gossip, SLICE_EMPTY, from, other_cluster);
    }
    return reason != NULL ? reason : other_cluster;
}

/* Returns true if this member is new to the pool that a push/pull describes. It may already know a
 * few members of a large pool, whose broadcasts have overtaken the response to its join. */
static bool sync_is_first(const struct gossip *gossip, const struct message *head,
                          const struct gossip_address *from)
{
    return gossip->alive_count == 1 ||
           (from == NULL && head->join && head->nodes > LARGE_POOL_NODES &&
            gossip->alive_count < head->nodes / 2);
}

enum sync_use { SYNC_PEEK, SYNC_CHECK, SYNC_MERGE };

/* Reads a push/pull message. SYNC_CHECK only checks whether the message is acceptable, and
 * SYNC_PEEK checks it as if it were a join. `from` is the requester's address, or NULL for a
 * response. Returns NULL on success, or the reason for refusing the message. */
static const char *sync_read(struct gossip *gossip, struct slice sync,
                             const struct gossip_address *from, enum sync_use use)
{
    struct reader reader = reader_from(slice_from(sync.data + 1, sync.size - 1));
    size_t known = 0, unknown = 0;
    const char *objection = NULL; /* set if the pool has an outcast */
    struct message head;
    struct message node;

    if (!message_read(&reader, &head)) {
        return unreadable;
    }
    const char *refusal =
        use == SYNC_CHECK ? sync_check_cluster(gossip, &head, reader, from) : NULL;

    if (refusal != NULL) {
        return refusal;
    }
    gossip->newcomer = use == SYNC_MERGE && sync_is_first(gossip, &head, from);
    gossip->newcomers = 0;
    for (uint32_t i = 0; i < head.nodes && message_read(&reader, &node); i++) {
        node.node = node.name;
        if (use == SYNC_MERGE) {
            sync_merge_node(gossip, &node);
        } else if (node.state != STATE_ALIVE || !(head.join || use == SYNC_PEEK)) {
            continue;
        } else if (gossip_is_outcast(gossip, &node, false)) {
            objection = GOSSIP_OUTCAST_REASON;
        } else if (from != NULL && gossip_find(gossip, node.name) == NULL &&
                   gossip_is_outcast(gossip, &node, true)) {
            objection =
                "a Proconsul server that is rebuilding its state cannot share members with a "
                "Consul server; join again when its cluster has a leader";
        } else {
            const char *reason = NULL;

            if (use == SYNC_PEEK) {
                gossip_notify_peeked(gossip, &node, head.payload);
            } else if (!sync_is_hearsay(gossip, &node, from) &&
                       gossip_kinship(gossip, node.meta) < KINSHIP_FOREIGN_SERVER &&
                       (reason = gossip_refusal(gossip, &node)) != NULL) {
                return reason;
            }
            ++*(gossip_find(gossip, node.name) != NULL ? &known : &unknown);
        }
    }
    gossip->newcomer = false;
    /* A pool around an outcast that shares no member with this one is another site. Merging with it
     * would expel that site's servers and give its agents this cluster's data. gossip_admit_strays
     * makes an exception for a single agent, which would otherwise stay with the outcast. */
    if (objection != NULL && known == 0 &&
        (from == NULL || unknown != 1 || !gossip->admits_strays)) {
        if (from != NULL) {
            gossip_refuse(gossip, SLICE_EMPTY, from, objection);
        }
        return objection;
    }
    const struct slice state = reader_bytes(&reader, head.user_state_bytes);
    if (use == SYNC_MERGE && (head.nodes > 0 || state.size > 0)) {
        gossip_state_merge(gossip, state, head.join);
    }
    return reader.failed ? unreadable : NULL;
}

/* --- requests and responses --- */

/* Returns the head of a push/pull that sync_read has accepted. */
static struct message sync_head(struct slice sync)
{
    struct reader reader = reader_from(slice_from(sync.data + 1, sync.size - 1));
    struct message head;

    (void)message_read(&reader, &head);
    return head;
}

void gossip_serve(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                  struct slice request, struct buffer *response)
{
    struct stream stream = {0};
    struct message ping;

    gossip->now_us = now_us;
    gossip->counters.received++;
    gossip_heard(gossip);
    const char *reason = stream_read(gossip, request, &stream);
    if (reason != NULL) {
        gossip_refuse(gossip, SLICE_EMPTY, from, reason);
    } else if (stream.message.data[0] == MESSAGE_PUSH_PULL) {
        reason = sync_read(gossip, stream.message, from, SYNC_CHECK);
        if (reason == NULL) {
            const struct message head = sync_head(stream.message);

            /* Write the response before merging the requester's state. The response then shows
             * whether the pool considered the requester dead or left until now, so that the
             * requester can refute that. */
            sync_write(gossip, head.join, head.brief && gossip->member_count > LARGE_POOL_NODES,
                       head.payload, response);
            (void)sync_read(gossip, stream.message, from, SYNC_MERGE);
        }
    } else if (stream.message.data[0] == MESSAGE_PING) {
        struct reader reader = reader_from(stream.message);

        (void)reader_u8(&reader);
        if (message_read(&reader, &ping) && slice_equal(ping.node, gossip->self->shown.name) &&
            !gossip->closed && !gossip_label_is_foreign(gossip, ping.label)) {
            ping = (struct message){.seq_no = ping.seq_no};
            stream_write_message(gossip, MESSAGE_ACK, &ping, response);
        }
    } else {
        reason = unreadable;
    }
    if (reason != NULL) {
        const struct message error = {.error = slice_from_text(reason)};

        gossip->counters.dropped++;
        stream_write_message(gossip, MESSAGE_ERROR, &error, response);
    }
    stream_deinit(&stream);
}

void gossip_join(struct gossip *gossip, struct buffer *request)
{
    sync_write(gossip, true, false, SLICE_EMPTY, request);
}

/* Processes a response that is not a push/pull. Returns NULL for an ack, or an error text
 * otherwise. */
static const char *response_read(struct gossip *gossip, struct slice response, struct errmsg *err)
{
    struct reader reader = reader_from(response);
    const uint8_t type = reader_u8(&reader);
    struct message read;

    if (!message_read(&reader, &read)) {
        return unreadable;
    }
    if (type == MESSAGE_ACK) {
        gossip->probe.reached |= read.seq_no == gossip->probe.number;
        gossip_reach_ack(gossip, read.seq_no);
        return NULL;
    }
    (void)errmsg_set(err, 0, "%.*s", (int)read.error.size,
                     read.error.size > 0 ? read.error.data : "");
    return err->text;
}

/* `brief` is NULL, except for the response to a peek. */
static bool take_response(struct gossip *gossip, uint64_t now_us, struct slice response,
                          bool *brief, struct errmsg *err)
{
    const bool peek = brief != NULL;
    struct stream stream = {0};
    struct errmsg refusal;

    gossip->now_us = now_us;
    gossip->counters.received++;
    gossip_heard(gossip);
    const char *reason = stream_read(gossip, response, &stream);
    if (reason == NULL && stream.message.data[0] != MESSAGE_PUSH_PULL) {
        reason = response_read(gossip, stream.message, &refusal);
    } else if (reason == NULL) {
        reason = sync_read(gossip, stream.message, NULL, peek ? SYNC_PEEK : SYNC_CHECK);
        if (reason == NULL && peek) {
            *brief = sync_head(stream.message).brief;
        } else if (reason == NULL) {
            (void)sync_read(gossip, stream.message, NULL, SYNC_MERGE);
            if (sync_head(stream.message).join) {
                gossip_intend(gossip, MESSAGE_JOIN, gossip->self, false);
            }
        }
    }
    if (reason != NULL) {
        gossip->counters.dropped++;
        (void)errmsg_set(err, 0, "%s", reason);
    }
    stream_deinit(&stream);
    return reason == NULL;
}

bool gossip_receive_response(struct gossip *gossip, uint64_t now_us, struct slice response,
                             struct errmsg *err)
{
    return take_response(gossip, now_us, response, NULL, err);
}

void gossip_peek(struct gossip *gossip, bool brief, struct slice question, struct buffer *request)
{
    stream_write_message(gossip, MESSAGE_PUSH_PULL,
                         &(struct message){.brief = brief, .payload = question}, request);
}

bool gossip_peeked(struct gossip *gossip, uint64_t now_us, struct slice response, bool *brief,
                   struct errmsg *err)
{
    return take_response(gossip, now_us, response, brief, err);
}

static bool sync_find_self(const struct gossip *gossip, struct slice sync,
                           struct gossip_address *out)
{
    struct reader reader = reader_from(sync);
    struct message head, node;

    if (reader_u8(&reader) != MESSAGE_PUSH_PULL || !message_read(&reader, &head)) {
        return false;
    }
    for (uint32_t i = 0; i < head.nodes; i++) {
        if (!message_read(&reader, &node)) {
            return false;
        }
        if (slice_equal(node.name, gossip->self->shown.name)) {
            return gossip_address_from(node.addr, node.port, out);
        }
    }
    *out = (struct gossip_address){.ip_size = 0};
    return true;
}

bool gossip_peeked_self(const struct gossip *gossip, struct slice response,
                        struct gossip_address *out)
{
    struct stream stream = {0};
    const bool valid = stream_read(gossip, response, &stream) == NULL &&
                       sync_find_self(gossip, stream.message, out);

    stream_deinit(&stream);
    return valid;
}

/* --- scheduling --- */

void gossip_sync_soon(struct gossip *gossip, uint32_t within_ms)
{
    const uint64_t earliest_us = gossip->synced_us + (uint64_t)SYNC_AGAIN_MS * MS;
    const uint64_t due_us = gossip->now_us + gossip_random(gossip, within_ms * (uint64_t)MS);

    gossip_wake(gossip, TIMER_SYNC, earliest_us > due_us ? earliest_us : due_us);
}

void gossip_sync_missed(struct gossip *gossip)
{
    const uint64_t pause_ms = (uint64_t)SYNC_NODE_MS * gossip->alive_count + MISSED_MS;

    if (gossip->now_us - gossip->synced_us > pause_ms * MS) {
        gossip_sync_soon(gossip, (uint32_t)pause_ms);
    }
}

void gossip_sync_tick(struct gossip *gossip)
{
    uint64_t intervals = 1;
    struct gossip_peer *member;

    for (size_t nodes = SYNC_SCALE_NODES; nodes < gossip->alive_count; nodes *= 2) {
        intervals++;
    }
    if (gossip_member_pick(gossip, 1, NULL, &member) == 1) {
        struct buffer request = {0};

        sync_write(gossip, false, false, SLICE_EMPTY, &request);
        if (!request.failed) {
            gossip->callbacks.call(gossip->callbacks.context, &member->shown.address,
                                   buffer_slice(&request));
        }
        buffer_deinit(&request);
        gossip->synced_us = gossip->now_us;
        gossip->came = 0;
    }
    gossip_wake(gossip, TIMER_SYNC, gossip->now_us + intervals * SYNC_MS * (uint64_t)MS);
}
