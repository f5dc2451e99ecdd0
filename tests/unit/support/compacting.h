#ifndef TESTS_UNIT_SUPPORT_COMPACTING_H
#define TESTS_UNIT_SUPPORT_COMPACTING_H

#include "kv/store.h"
#include "tests/unit/support/unit.h"

/* Compacts a store that nobody writes to meanwhile. */
static inline void compact_store(struct store *store)
{
    struct store *copy;
    uint64_t index;

    assert_int_equal(store_copy(store, &copy, &index), STORE_OK);
    store_replace(store, copy);
}

#endif
