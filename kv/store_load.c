/* Replaces the whole state, by filling a new LMDB environment and then switching to it. */

#include "kv/store_internal.h"

/* A load commits after this many bytes. LMDB allocates memory for all pages that a transaction
 * changes, and keeps it until the environment is closed. */
enum { LOAD_STEP_BYTES = 256 * 1024 };

void store_load_begin(struct store *store, struct store_load *load)
{
    *load = (struct store_load){.txn = {.store = store, .write = true}, .table = STORE_META};
    load->txn.failure = store_error_from(store_env_open(store, &load->env));
    if (store_ok(&load->txn)) {
        store_write_begin_in(store, load->env, &load->txn);
    }
}

static bool load_is_in_order(const struct store_load *load, enum store_table table,
                             struct slice key)
{
    if (table <= STORE_META || table >= STORE_TABLE_COUNT || table < load->table) {
        return false;
    }
    return table > load->table || slice_compare(key, buffer_slice(&load->key)) > 0;
}

void store_load_put(struct store_load *load, enum store_table table, struct slice key,
                    struct slice value)
{
    struct store_txn *txn = &load->txn;

    if (!store_require(txn, load_is_in_order(load, table, key))) {
        return;
    }
    buffer_clear(&load->key);
    buffer_append_slice(&load->key, key);
    load->table = table;
    store_append(txn, table, store_bytes(txn, &load->key), value);
    txn->work.bytes += key.size + value.size;
    if (txn->work.bytes >= LOAD_STEP_BYTES && store_write_commit(txn) == STORE_OK) {
        store_write_begin_in(txn->store, load->env, txn);
    }
}

/* Makes `env` the store's environment. The caller must release the former one, which is returned.
 */
static struct store_env *load_switch(struct store *store, struct store_env *env)
{
    struct store_env *old = store->env;

    env->number = (uint16_t)(old->number + 1);
    (void)pthread_mutex_lock(&store->lock);
    store->env = env;
    (void)pthread_mutex_unlock(&store->lock);
    return old;
}

int store_load_commit(struct store_load *load, uint64_t term, uint64_t index)
{
    struct store *store = load->txn.store;

    store_applied_set(&load->txn, term, index);
    const int rc = store_write_commit(&load->txn);

    if (rc == STORE_OK) {
        load->env = load_switch(store, load->env);
    }
    store_load_abort(load); /* This releases whichever environment is not in use. */
    return rc;
}

void store_load_abort(struct store_load *load)
{
    buffer_deinit(&load->key);
    store_write_abort(&load->txn);
    if (load->env != NULL) {
        store_env_release(load->txn.store, load->env, NULL);
    }
}

void store_replace(struct store *store, struct store *copy)
{
    assert(!atomic_load(&store->write_active));
    store_env_release(store, load_switch(store, copy->env), NULL);
    copy->env = NULL;
    store_close(copy);
}

int store_copy(struct store *store, struct store **copy, uint64_t *index)
{
    struct store_txn source;
    struct store_load load;
    struct errmsg err;
    uint64_t term;

    *copy = NULL;
    const int open_rc = store_open(&store->options, copy, &err);

    if (open_rc != STORE_OK) {
        return open_rc;
    }
    store_read_begin(store, &source);
    store_load_begin(*copy, &load);
    store_applied_get(&source, &term, index);
    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        store_scan_begin(&scan, &source, table, SLICE_EMPTY);
        while (store_ok(&load.txn) && store_scan_next(&scan, &key, &value)) {
            store_load_put(&load, table, key, value);
        }
        store_scan_end(&scan);
    }
    const int rc = store_read_end(&source);

    if (rc != STORE_OK) {
        store_load_abort(&load);
        return rc;
    }
    return store_load_commit(&load, term, *index);
}
