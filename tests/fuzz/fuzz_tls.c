/* Fuzzes a TLS handshake and one record, authenticated by a shared key or by certificates. The
 * input overwrites part of the traffic. The receiver must never read data that was not sent, and
 * must never accept a peer with a different key. */

#include <assert.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/stream_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Damage to the TLS traffic. `bytes` overwrite the traffic from offset `at`. The offset counts the
 * bytes of both directions together. */
struct damage {
    size_t at, passed;
    struct slice bytes;
};

static struct slice fuzz_key(void *context, size_t position)
{
    return position == 0 ? slice_from(context, 16) : SLICE_EMPTY;
}

static void fuzz_carry(struct tls *from, struct tls *to, struct damage *damage)
{
    struct buffer wire = {0};

    tls_take_output(from, &wire);
    for (size_t i = 0; i < wire.size; i++, damage->passed++) {
        if (damage->passed >= damage->at && damage->passed - damage->at < damage->bytes.size) {
            wire.data[i] = damage->bytes.data[damage->passed - damage->at];
        }
    }
    if (wire.size > 0) {
        (void)tls_put(to, wire.data, wire.size);
    }
    buffer_deinit(&wire);
}

/* Runs a TLS handshake between the two sides and sends one record, applying `damage` to the
 * traffic. Returns true if the accepting side concludes that its peer has the shared key. */
static bool fuzz_talk(struct tls *sides[2], const struct tls_keys *keys, bool keyed,
                      struct damage *damage)
{
    int states[2] = {UV_EAGAIN, UV_EAGAIN};
    char greeting[1 + TLS_PROOF_BYTES];

    for (int iteration = 0; iteration < 6; iteration++) {
        const int side = iteration % 2;

        states[side] = states[side] == UV_EAGAIN ? tls_shake_hands(sides[side]) : states[side];
        fuzz_carry(sides[side], sides[!side], damage);
    }
    if (states[0] != 0 || states[1] != 0 || tls_write(sides[0], "P", 1) != 0) {
        return false;
    }
    fuzz_carry(sides[0], sides[1], damage);
    const ssize_t count = tls_read(sides[1], greeting, sizeof(greeting));

    assert(count < 0 || greeting[0] == (keyed ? 'P' : 'K'));
    return count > 0 && (keyed || tls_proof_valid(sides[1], keys, greeting + 1));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static char secrets[2][17] = {"0123456789abcdef", "fedcba9876543210"};
    static struct tls_context *bare, *certified;

    if (bare == NULL) {
        struct pair pair = {.directory = "/tmp/stream-XXXXXX"};

        assert(mkdtemp(pair.directory) != NULL);
        certified = pair_context(&pair, "localhost");
        assert(rmdir(pair.directory) == 0);
        assert(tls_context_new(&(struct tls_options){.own_authorities = true}, &bare, NULL) == 0);
    }
    if (size < 3) {
        return 0;
    }
    const bool keyed = data[0] & 1, untrusted = data[0] & 2;
    const struct tls_keys ours = {secrets[0], fuzz_key}, theirs = {secrets[untrusted], fuzz_key};
    struct damage damage = {.at = data[1] % 8U * 256U + data[2],
                            .bytes = slice_from((const char *)data + 3, size - 3)};
    struct tls *sides[2] = {keyed ? tls_keyed_new(bare, &theirs, true)
                                  : tls_client_new(certified, "localhost", false),
                            keyed ? tls_keyed_new(bare, &ours, false)
                                  : tls_server_new(certified, TLS_CALLERS_VERIFIED)};

    if (!keyed) {
        tls_prove(sides[0], 'K', &theirs);
    }
    const bool trusted = fuzz_talk(sides, &ours, keyed, &damage);

    assert(untrusted ? !trusted : trusted || size > 3);
    tls_session_free(sides[0]);
    tls_session_free(sides[1]);
    return 0;
}
