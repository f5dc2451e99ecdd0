/* Encodes and authenticates the fences' datagrams. */

#include "server/fence/fence_datagram.h"

#include <openssl/crypto.h>
#include <openssl/hmac.h>

#define DATAGRAM_START SLICE_LITERAL("PCFN\x01")

enum { SIGNATURE_BYTES = 32, CONTENT_BYTES = FENCE_DATAGRAM_BYTES - SIGNATURE_BYTES };

/* Returns false if memory runs out. */
static bool sign(const struct fence_file *file, const char *content, uint8_t out[SIGNATURE_BYTES])
{
    uint8_t input[CONTENT_BYTES + sizeof(file->prefix)];
    const size_t prefix_size = strlen(file->prefix);

    memcpy(input, content, CONTENT_BYTES);
    memcpy(input + CONTENT_BYTES, file->prefix, prefix_size);
    return HMAC(EVP_sha256(), file->key, FENCE_KEY_BYTES, input, CONTENT_BYTES + prefix_size, out,
                NULL) != NULL;
}

void fence_datagram_encode(const struct fence_file *file, const struct fence_message *message,
                           struct buffer *out)
{
    uint8_t signature[SIGNATURE_BYTES];

    buffer_clear(out);
    buffer_append_slice(out, DATAGRAM_START);
    buffer_put_u8(out, (uint8_t)message->kind);
    buffer_put_u64(out, message->from);
    buffer_put_u64(out, message->to);
    buffer_put_u64(out, message->tenure);
    buffer_put_u64(out, message->stamp_ms);
    buffer_put_u32(out, message->delay_ms);
    if (out->failed || !sign(file, out->data, signature)) {
        out->failed = true;
        return;
    }
    buffer_append(out, signature, sizeof(signature));
}

enum fence_datagram_result fence_datagram_decode(const struct fence_file *file, struct slice bytes,
                                                 struct fence_message *out)
{
    struct slice fields = bytes;
    uint8_t signature[SIGNATURE_BYTES];

    if (bytes.size != FENCE_DATAGRAM_BYTES || !slice_take_prefix(&fields, DATAGRAM_START)) {
        return FENCE_DATAGRAM_FOREIGN;
    }
    if (!sign(file, bytes.data, signature) ||
        CRYPTO_memcmp(signature, bytes.data + CONTENT_BYTES, SIGNATURE_BYTES) != 0) {
        return FENCE_DATAGRAM_WRONG_KEY;
    }
    struct reader reader = reader_from(fields);
    const uint8_t kind = reader_u8(&reader);
    struct fence_message message = {.kind = (enum fence_kind)kind};

    message.from = reader_u64(&reader);
    message.to = reader_u64(&reader);
    message.tenure = reader_u64(&reader);
    message.stamp_ms = reader_u64(&reader);
    message.delay_ms = reader_u32(&reader);
    /* The rules add these numbers, and subtract their margin from a delay. */
    if (kind == FENCE_NOTHING || kind > FENCE_STOPPED || message.from == 0 || message.to == 0 ||
        max_u64(message.tenure, message.stamp_ms) > INT64_MAX / 4 ||
        (kind <= FENCE_PROMISE && message.delay_ms < PATRONI_FENCE_DELAY_MS_MIN)) {
        return FENCE_DATAGRAM_FOREIGN;
    }
    *out = message;
    return FENCE_DATAGRAM_OK;
}
