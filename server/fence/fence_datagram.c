/* Encodes and authenticates the fences' datagrams. */

#include "server/fence/fence_datagram.h"

#include <openssl/core_names.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>

#define DATAGRAM_START SLICE_LITERAL("PCFN\x01")

enum { SIGNATURE_BYTES = 32, CONTENT_BYTES = FENCE_DATAGRAM_BYTES - SIGNATURE_BYTES };

/* Looking up the algorithms costs more than a signature, so one context serves all calls. */
static EVP_MAC_CTX *shared_context(void)
{
    static EVP_MAC_CTX *context;

    if (context == NULL) {
        EVP_MAC *mac = EVP_MAC_fetch(NULL, "HMAC", NULL);
        char digest[] = "SHA256";
        const OSSL_PARAM parameters[] = {
            OSSL_PARAM_utf8_string(OSSL_MAC_PARAM_DIGEST, digest, sizeof(digest) - 1),
            OSSL_PARAM_END};

        context = mac != NULL ? EVP_MAC_CTX_new(mac) : NULL;
        if (context != NULL && EVP_MAC_CTX_set_params(context, parameters) != 1) {
            EVP_MAC_CTX_free(context);
            context = NULL;
        }
        EVP_MAC_free(mac);
    }
    return context;
}

/* Returns false if memory runs out. */
static bool sign(const struct fence_file *file, const char *content, uint8_t out[SIGNATURE_BYTES])
{
    EVP_MAC_CTX *context = shared_context();

    return context != NULL && EVP_MAC_init(context, file->key, FENCE_KEY_BYTES, NULL) == 1 &&
           EVP_MAC_update(context, (const uint8_t *)content, CONTENT_BYTES) == 1 &&
           EVP_MAC_update(context, (const uint8_t *)file->prefix, strlen(file->prefix)) == 1 &&
           EVP_MAC_final(context, out, &(size_t){0}, SIGNATURE_BYTES) == 1;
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
