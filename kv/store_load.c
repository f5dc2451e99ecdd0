/* Replaces the whole state, by filling a new LMDB environment and then switching to it. */

#include "kv/store_internal.h"

/* A load commits after this many bytes. LMDB allocates memory for all pages that a transaction
 * changes, and keeps it until the environment is closed. */
enum { LOAD_STEP_BYTES = 256 * 1024 };

int store_load_begin(struct store *store, struct store_load *load)
{
    *load = (struct store_load){.table = STORE_META};
    int rc = store_error_from(store_env_open(store, &load->env));

    if (rc != STORE_OK) {
        return rc;
    }
    rc = store_write_begin_in(store, load->env, &load->txn);
    if (rc != STORE_OK) {
        store_load_abort(load);
    }
    return rc;
}

int store_load_put(struct store_load *load, enum store_table table, struct slice key,
                   struct slice value)
{
    struct store_txn *txn = &load->txn;

    if (txn->failure != 0) {
        return txn->failure;
    }
    if (table <= STORE_META || table >= STORE_TABLE_COUNT || table < load->table ||
        (table == load->table && load->any && slice_compare(key, buffer_slice(&load->key)) <= 0)) {
        txn->failure = STORE_ECORRUPT;
        return STORE_ECORRUPT;
    }
    buffer_clear(&load->key);
    buffer_append_slice(&load->key, key);
    if (load->key.failed) {
        txn->failure = STORE_ENOMEM;
        return STORE_ENOMEM;
    }
    load->table = table;
    load->any = true;
    int rc = store_append(txn, table, key, value);

    txn->work.bytes += key.size + value.size;
    if (rc == STORE_OK && txn->work.bytes >= LOAD_STEP_BYTES) {
        rc = store_write_commit(txn);
        if (rc == STORE_OK) {
            rc = store_write_begin_in(txn->store, load->env, txn);
        }
    }
    txn->failure = rc;
    return rc;
}

int store_load_commit(struct store_load *load, uint64_t term, uint64_t index)
{
    struct store *store = load->txn.store;
    int rc = load->txn.failure;

    if (rc == STORE_OK) {
        rc = store_applied_set(&load->txn, term, index);
    }
    if (rc == STORE_OK) {
        rc = store_write_commit(&load->txn);
    }
    if (rc == STORE_OK) {
        struct store_env *old = store->env;

        load->env->number = (uint16_t)(old->number + 1);
        (void)pthread_mutex_lock(&store->lock);
        store->env = load->env;
        (void)pthread_mutex_unlock(&store->lock);
        load->env = old;
    }
    store_load_abort(load); /* This releases whichever environment is not in use. */
    return rc;
}

void store_load_abort(struct store_load *load)
{
    buffer_deinit(&load->key);
    store_write_abort(&load->txn);
    store_env_release(load->txn.store, load->env, NULL);
}

static int compact_table(struct store_load *load, struct store_txn *source, enum store_table table)
{
    struct store_scan scan;
    struct slice key, value;
    int rc = store_scan_begin(&scan, source, table, SLICE_EMPTY);

    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        rc = store_load_put(load, table, key, value);
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

int store_compact(struct store *store)
{
    struct store_txn source;
    struct store_load load;
    uint64_t term = 0, index = 0;
    int rc = store_read_begin(store, &source);

    if (rc == STORE_OK) {
        rc = store_load_begin(store, &load);
    }
    if (rc != STORE_OK) {
        store_read_end(&source);
        return rc;
    }
    rc = store_applied_get(&source, &term, &index);
    for (enum store_table table = STORE_META + 1; rc == STORE_OK && table < STORE_TABLE_COUNT;
         table++) {
        rc = compact_table(&load, &source, table);
    }
    store_read_end(&source);
    if (rc != STORE_OK) {
        store_load_abort(&load);
        return rc;
    }
    return store_load_commit(&load, term, index);
}
