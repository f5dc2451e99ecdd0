/* Unwraps received datagrams and assembles outgoing ones. From the outside in, a datagram can have
 * these layers: encryption, a checksum, compression, and a compound message that holds several
 * messages. Checksums and compression are optional for a sender. We accept both but use neither. */

#include <assert.h>
#include <zlib.h>

#include "server/gossip/core/gossip_internal.h"

enum {
    /* Maximum number of nested layers, such as checksum and compression, examined in one gossip
     * message. */
    WRAPPINGS_MAX = 4,
    /* Maximum size of a gossip datagram after decompression. */
    INFLATED_BYTES_MAX = 64 * 1024,
    /* Maximum compression ratio accepted. Real messages reach at most 10. */
    INFLATED_MULT_MAX = 32,
    CRC_BYTES = 4,
};

/* --- receiving --- */

/* Decompresses LZW as used in GIF. Codes are packed least significant bit first and grow from 9 to
 * 12 bits. Code 256 clears the table and code 257 ends the input. Every table entry is a string
 * that already appears in the output, so the table stores only its offset and length. */
static bool lzw_read(struct slice in, size_t bytes_max, struct buffer *out)
{
    /* LZW's special codes, table size and code widths. */
    enum { CLEAR = 256, END = 257, FIRST = 258, ENTRIES_MAX = 4096, WIDTH_MIN = 9, WIDTH_MAX = 12 };
    struct {
        size_t at;
        size_t size;
    } table[ENTRIES_MAX];
    size_t next = FIRST;
    size_t last_size = 0; /* length of the previous string, or 0 after a clear code */
    unsigned width = WIDTH_MIN;
    uint32_t bits = 0;
    unsigned held = 0;

    for (size_t i = 0; i < in.size; i++) {
        bits |= (uint32_t)(uint8_t)in.data[i] << held;
        held += 8;
        if (held < width) {
            continue;
        }
        const uint32_t code = bits & ((1U << width) - 1);
        bits >>= width;
        held -= width;
        if (code == END) {
            return true;
        }
        if (code == CLEAR) {
            next = FIRST;
            last_size = 0;
            width = WIDTH_MIN;
            continue;
        }
        /* Add an entry that consists of the previous string and the first byte of the current one.
         * The current code may already refer to this new entry. */
        if (last_size > 0 && next < ENTRIES_MAX) {
            table[next].at = out->size - last_size;
            table[next].size = last_size + 1;
            next++;
        }
        if (code >= next) {
            return false;
        }
        const size_t size = code < CLEAR ? 1 : table[code].size;
        if (out->size + size > bytes_max || buffer_reserve(out, size) == NULL) {
            return false;
        }
        for (size_t k = 0; k < size; k++) {
            out->data[out->size + k] = code < CLEAR ? (char)code : out->data[table[code].at + k];
        }
        out->size += size;
        last_size = size;
        if (next == 1U << width && width < WIDTH_MAX) {
            width++;
        }
    }
    return false;
}

static bool crc_fits(struct slice message)
{
    struct reader reader = reader_from(message);
    uint32_t sum = 0;

    for (size_t i = 0; i < CRC_BYTES; i++) {
        sum = sum << 8 | reader_u8(&reader);
    }
    return !reader.failed &&
           crc32_z(0, (const unsigned char *)reader.at, (size_t)(reader.end - reader.at)) == sum;
}

bool gossip_unwrap(struct slice message, size_t bytes_max, struct buffer *inflated,
                   struct slice *out)
{
    struct message compress;

    const size_t limit = message.size * INFLATED_MULT_MAX;

    for (size_t i = 0; i < WRAPPINGS_MAX && message.size > 0; i++) {
        const struct slice body = slice_from(message.data + 1, message.size - 1);
        struct reader reader = reader_from(body);

        switch ((uint8_t)message.data[0]) {
        case MESSAGE_CRC:
            if (!crc_fits(body)) {
                return false;
            }
            message = slice_from(body.data + CRC_BYTES, body.size - CRC_BYTES);
            break;
        case MESSAGE_COMPRESS:
            /* Decompress only once. Nested compression could expand a few bytes enormously. */
            if (inflated->size > 0 || !message_read(&reader, &compress) || compress.algo != 0 ||
                !lzw_read(compress.buf, limit < bytes_max ? limit : bytes_max, inflated)) {
                return false;
            }
            message = buffer_slice(inflated);
            break;
        default:
            *out = message;
            return true;
        }
    }
    return false;
}

static void hear(struct gossip *gossip, const struct gossip_address *from, struct slice message)
{
    struct message read;

    if (message.size < 2) {
        gossip->counters.dropped++;
        return;
    }
    const uint8_t type = (uint8_t)message.data[0];
    const struct slice body = slice_from(message.data + 1, message.size - 1);
    if (type == MESSAGE_USER) {
        gossip_hear_serf(gossip, body);
        return;
    }
    struct reader reader = reader_from(body);
    if (!message_read(&reader, &read)) {
        gossip->counters.dropped++;
        return;
    }
    switch (type) {
    case MESSAGE_PING:
        gossip_hear_ping(gossip, from, &read);
        break;
    case MESSAGE_INDIRECT_PING:
        gossip_hear_indirect_ping(gossip, from, &read);
        break;
    case MESSAGE_ACK:
        gossip_hear_ack(gossip, &read);
        break;
    case MESSAGE_NACK:
        gossip_hear_nack(gossip, &read);
        break;
    case MESSAGE_ALIVE:
        gossip_hear_alive(gossip, &read);
        break;
    case MESSAGE_SUSPECT:
        gossip_hear_suspect(gossip, &read);
        break;
    case MESSAGE_DEAD:
        gossip_hear_dead(gossip, &read);
        break;
    default:
        gossip->counters.dropped++;
    }
}

/* Stores the messages of a datagram in `parts`, and returns their number. */
static size_t split(struct gossip *gossip, struct slice datagram, struct slice parts[UINT8_MAX])
{
    struct reader sizes = reader_from(datagram);
    size_t found = 0;

    if (reader_u8(&sizes) != MESSAGE_COMPOUND) {
        parts[0] = datagram;
        return 1;
    }
    const size_t count = reader_u8(&sizes);
    struct reader bodies = sizes;
    (void)reader_bytes(&bodies, PART_BYTES * count);
    while (found < count && !bodies.failed) {
        const size_t high = reader_u8(&sizes);

        parts[found] = reader_bytes(&bodies, high << 8 | reader_u8(&sizes));
        found += bodies.failed ? 0 : 1;
    }
    gossip->counters.dropped += bodies.failed ? 1 : 0;
    return found;
}

static bool has_foreign_label(const struct gossip *gossip, struct slice message)
{
    struct reader reader = reader_from(message);
    struct message read;

    return message_has_label(reader_u8(&reader)) && message_read(&reader, &read) &&
           gossip_label_is_foreign(gossip, read.label);
}

/* Processes the messages of a datagram. One label applies to all of them. */
static void hear_datagram(struct gossip *gossip, const struct gossip_address *from,
                          struct slice datagram)
{
    struct slice parts[UINT8_MAX];
    const size_t count = split(gossip, datagram, parts);

    for (size_t i = 0; i < count; i++) {
        if (has_foreign_label(gossip, parts[i])) {
            gossip->counters.dropped++;
            return;
        }
    }
    gossip_heard(gossip);
    for (size_t i = 0; i < count; i++) {
        hear(gossip, from, parts[i]);
    }
}

void gossip_receive(struct gossip *gossip, uint64_t now_us, const struct gossip_address *from,
                    struct slice packet)
{
    struct buffer plain = {0};
    struct buffer inflated = {0};
    struct slice message;

    gossip->now_us = now_us;
    gossip->counters.received++;
    gossip->encrypted =
        gossip->keyring.count > 0 && keyring_decrypt(&gossip->keyring, packet, SLICE_EMPTY, &plain);
    if (gossip->encrypted) {
        packet = buffer_slice(&plain);
    } else if (gossip->keyring.count > 0 && !gossip->accept_plain) {
        packet = SLICE_EMPTY;
    }
    if (gossip->closed || !gossip_unwrap(packet, INFLATED_BYTES_MAX, &inflated, &message)) {
        gossip->counters.dropped++;
    } else {
        hear_datagram(gossip, from, message);
    }
    buffer_deinit(&plain);
    buffer_deinit(&inflated);
}

/* --- sending --- */

/* Finishes adding a message to the outgoing datagram by recording the message's size. The message
 * starts at offset `begin` of `out->messages`. */
static void put_end(struct outgoing *out, size_t begin)
{
    assert(out->count < PARTS_MAX);
    out->sizes[out->count++] = (uint16_t)(out->messages.size - begin);
}

void gossip_put(struct gossip *gossip, enum message_type type, const struct message *message)
{
    const size_t begin = gossip->out.messages.size;

    if (type >= MESSAGE_SERF) {
        buffer_append_char(&gossip->out.messages, MESSAGE_USER);
    }
    message_write(&gossip->out.messages, type, message);
    put_end(&gossip->out, begin);
}

void gossip_put_serf(struct gossip *gossip, struct slice message)
{
    const size_t begin = gossip->out.messages.size;

    buffer_append_char(&gossip->out.messages, MESSAGE_USER);
    buffer_append_slice(&gossip->out.messages, message);
    put_end(&gossip->out, begin);
}

void gossip_encrypt(struct gossip *gossip, struct slice plain, struct slice extra,
                    struct buffer *out)
{
    for (size_t i = 0; i < KEYRING_NONCE_BYTES && ++gossip->nonce[i] == 0; i++) {
    }
    keyring_encrypt(&gossip->keyring, gossip->nonce, plain, extra, out);
}

void gossip_send(struct gossip *gossip, const struct gossip_address *to, bool with_broadcasts)
{
    struct outgoing *out = &gossip->out;
    struct buffer *packet = &gossip->packet;

    if (with_broadcasts) {
        gossip_queue_fill(gossip);
    }
    buffer_clear(packet);
    if (out->count > 1) {
        buffer_append_char(packet, MESSAGE_COMPOUND);
        buffer_append_char(packet, (char)out->count);
        for (size_t i = 0; i < out->count; i++) {
            buffer_append_char(packet, (char)(out->sizes[i] >> 8));
            buffer_append_char(packet, (char)out->sizes[i]);
        }
    }
    buffer_append_slice(packet, buffer_slice(&out->messages));
    struct slice bytes = buffer_slice(packet);
    if (gossip->keyring.count > 0 && !gossip->send_plain) {
        buffer_clear(&out->messages);
        gossip_encrypt(gossip, bytes, SLICE_EMPTY, &out->messages);
        bytes = buffer_slice(&out->messages);
    }
    if (out->count > 0 && !packet->failed && !out->messages.failed) {
        gossip->counters.sent++;
        gossip->counters.sent_bytes += bytes.size;
        gossip->callbacks.send(gossip->callbacks.context, to, bytes);
    }
    out->count = 0;
    buffer_clear(&out->messages);
}
