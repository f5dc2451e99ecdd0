#ifndef TESTS_UNIT_SUPPORT_FOUNDING_H
#define TESTS_UNIT_SUPPORT_FOUNDING_H

/* Gives an empty store a feature level, as the first leader of a site does. Without that it has
 * level 4, whose rules no site runs. Every test that applies commands needs this. */

#include <assert.h>

#include "server/state/tables/feature_level.h"

/* Use this only to test the rules of a lower level, or a rise. */
static inline void found_store_at(struct store *store, enum feature_level level)
{
    struct store_txn txn;

    store_write_begin(store, &txn);
    feature_level_raise(&txn, level);
    const int rc = store_write_commit(&txn);

    assert(rc == 0);
    store_changes_free(&txn);
}

static inline void found_store(struct store *store)
{
    found_store_at(store, FEATURE_LEVEL_MAX);
}

#endif
