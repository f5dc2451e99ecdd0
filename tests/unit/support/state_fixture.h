#ifndef TESTS_UNIT_SUPPORT_STATE_FIXTURE_H
#define TESTS_UNIT_SUPPORT_STATE_FIXTURE_H

/* Fixture for the state machine tests: a store in its own temporary directory under /tmp. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "server/state/tables/derived.h"
#include "tests/unit/support/founding.h"

enum { FIXTURE_STORE_BYTES = 64 << 20 };

struct fixture {
    char dir[64];
    struct store *store;
    struct store_txn txn;
};

/* Use this only to test the rules of a lower level, or a rise. */
static inline void fixture_open_at(struct fixture *fixture, enum feature_level level)
{
    struct errmsg err = {""};

    memset(fixture, 0, sizeof(*fixture));
    strcpy(fixture->dir, "/tmp/proconsul-state-XXXXXX");
    assert_non_null(mkdtemp(fixture->dir));
    const struct store_options options = {.bytes_max = FIXTURE_STORE_BYTES,
                                          .derive = derived_tables};
    if (store_open(&options, &fixture->store, &err) != 0) {
        fail_msg("%s", err.text);
    }
    found_store_at(fixture->store, level);
}

static inline void fixture_open(struct fixture *fixture)
{
    fixture_open_at(fixture, FEATURE_LEVEL_MAX);
}

static inline void fixture_close(struct fixture *fixture)
{
    struct dirent *entry;

    store_close(fixture->store);
    DIR *dir = opendir(fixture->dir);
    assert_non_null(dir);
    while ((entry = readdir(dir)) != NULL) {
        (void)unlinkat(dirfd(dir), entry->d_name, 0);
    }
    (void)closedir(dir);
    assert_int_equal(rmdir(fixture->dir), 0);
}

static inline void fixture_begin(struct fixture *fixture)
{
    store_write_begin(fixture->store, &fixture->txn);
}

static inline void fixture_commit(struct fixture *fixture)
{
    assert_int_equal(store_write_commit(&fixture->txn), 0);
    store_changes_free(&fixture->txn);
}

/* Discards the writes of a transaction that has had no error. */
static inline void fixture_abort(struct fixture *fixture)
{
    assert_int_equal(fixture->txn.failure, STORE_OK);
    store_write_abort(&fixture->txn);
}

static inline uint64_t fixture_checksum(struct store_txn *txn)
{
    const uint64_t checksum = store_checksum(txn);

    assert_true(store_ok(txn));
    return checksum;
}

static inline struct slice text(const char *chars)
{
    return chars == NULL ? SLICE_EMPTY : slice_from_text(chars);
}

#endif
