/* Fuzzes a fence's datagram. A fuzzer cannot find a signature, so the input is also tried with the
 * right one. An accepted datagram must have only one encoding. */

#include <assert.h>
#include <openssl/hmac.h>

#include "server/fence/fence_datagram.h"

enum { CONTENT_BYTES = FENCE_DATAGRAM_BYTES - 32 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const struct fence_file file; /* Its key and its prefix are empty. */

static enum fence_datagram_result check(const uint8_t *data, size_t size)
{
    const struct slice bytes = slice_from((const char *)data, size);
    struct fence_message message;
    const enum fence_datagram_result result = fence_datagram_decode(&file, bytes, &message);

    if (result == FENCE_DATAGRAM_OK) {
        struct buffer again = {0};

        assert(message.kind >= FENCE_ASK && message.kind <= FENCE_STOPPED);
        fence_datagram_encode(&file, &message, &again);
        assert(slice_equal(bytes, buffer_slice(&again)));
        buffer_deinit(&again);
    }
    return result;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    uint8_t authentic[FENCE_DATAGRAM_BYTES];

    (void)check(data, size);
    if (size >= CONTENT_BYTES) {
        memcpy(authentic, data, CONTENT_BYTES);
        (void)HMAC(EVP_sha256(), file.key, FENCE_KEY_BYTES, data, CONTENT_BYTES,
                   authentic + CONTENT_BYTES, NULL);
        assert(check(authentic, sizeof(authentic)) != FENCE_DATAGRAM_WRONG_KEY);
    }
    return 0;
}
