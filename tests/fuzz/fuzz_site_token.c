/* Fuzzes the secrets of site tokens. The input is tried as a secret, and as a change to a valid
 * secret. Only the valid secret may be accepted. */

#include <assert.h>
#include <stdlib.h>

#include "server/state/tables/site_token.h"

#define KEY SLICE_LITERAL("5d1f7c0e-3b52-4c8e-9a41-6f0d2e7b8c93")

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns a transaction that is shared by all inputs, in which the key is stored. */
static struct store_txn *fuzz_txn(void)
{
    static struct store *store;
    static struct store_txn txn;
    const struct store_options options = {.bytes_max = 64 << 20};
    char id[UUID_TEXT_BYTES + 1];
    struct errmsg err;

    if (store != NULL) {
        return &txn;
    }
    if (store_open(&options, &store, &err) != 0) {
        abort();
    }
    store_write_begin(store, &txn);
    if (!site_token_key_id(KEY, id) ||
        acl_apply(&txn, 1, ACL_CREATE,
                  &(struct acl_record){.kind = ACL_TOKEN, .id = slice_from_text(id), .name = KEY},
                  &err) != 0) {
        abort();
    }
    return &txn;
}

static void fuzz_secret(struct slice secret, const struct site_token *valid)
{
    struct site_grant grant;
    struct acl_record token;
    const bool accepted = site_token_authenticate(fuzz_txn(), secret, &token, &grant);

    assert(accepted == slice_equal(secret, slice_from_text(valid->secret)));
    (void)site_token_id_is_issued(fuzz_txn(), secret);
    assert(store_ok(fuzz_txn()));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct site_grant grant = {SITE_HOST, SLICE_LITERAL("db1"), SLICE_LITERAL("a,b"),
                                     SLICE_EMPTY};
    struct site_token valid;

    if (!site_token_sign(KEY, &grant, (const uint8_t *)"nonce", &valid)) {
        abort();
    }
    struct site_token changed = valid;
    const size_t length = strlen(valid.secret);

    for (size_t i = 0; i + 1 < size; i += 2) {
        changed.secret[data[i] % length] = (char)data[i + 1];
    }
    fuzz_secret(slice_from((const char *)data, size), &valid);
    fuzz_secret(slice_from(changed.secret, length), &valid);
    return 0;
}
