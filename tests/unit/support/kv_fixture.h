#ifndef TESTS_UNIT_SUPPORT_KV_FIXTURE_H
#define TESTS_UNIT_SUPPORT_KV_FIXTURE_H

/* Fixture with a store, a seeded random number generator, and assertions that print the store's
 * error text. Include this file after cmocka.h. */

#include <dirent.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/store.h"

struct fixture {
    struct store *store;
};

#define check_rc(expression, expected)                                                             \
    do {                                                                                           \
        const int check_rc_got = (expression);                                                     \
        if (check_rc_got != (expected)) {                                                          \
            fail_msg("%s: %d (%s), expected %d", #expression, check_rc_got,                        \
                     store_strerror(check_rc_got), (expected));                                    \
        }                                                                                          \
    } while (0)
#define check_ok(expression) check_rc(expression, STORE_OK)

static inline void fixture_open(struct fixture *fixture, size_t bytes_max)
{
    const struct store_options options = {.bytes_max = bytes_max};
    struct errmsg err = {""};

    if (store_open(&options, &fixture->store, &err) != STORE_OK) {
        fail_msg("open: %s", err.text);
    }
}

static inline void fixture_init(struct fixture *fixture)
{
    fixture_open(fixture, (size_t)64 << 20);
}

static inline void fixture_deinit(struct fixture *fixture)
{
    store_close(fixture->store);
}

/* Returns the checksum of the committed state. */
static inline uint64_t fixture_read_checksum(struct fixture *fixture)
{
    struct store_txn txn;

    store_read_begin(fixture->store, &txn);
    const uint64_t sum = store_checksum(&txn);

    check_ok(store_read_end(&txn));
    return sum;
}

/* Returns the next xorshift64* number. The sequence is the same on every machine. */
static inline uint64_t fixture_random(uint64_t *seed)
{
    *seed ^= *seed >> 12;
    *seed ^= *seed << 25;
    *seed ^= *seed >> 27;
    return *seed * UINT64_C(2685821657736338717);
}

static inline struct slice text(const char *string)
{
    return slice_from_text(string);
}

static inline void put_text(struct fixture *fixture, const char *key, const char *value)
{
    struct store_txn txn;

    store_write_begin(fixture->store, &txn);
    store_put(&txn, STORE_KV, text(key), text(value));
    check_ok(store_write_commit(&txn));
    store_changes_free(&txn);
}

#endif
