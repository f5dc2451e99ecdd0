/* Records and verifies the facts of an authorization. Encoded facts consist of the SHA-256 digest
 * of all results, followed by the lookups. Each lookup is a u8 fact_kind and a string. The results
 * are not included, because they can be much larger than the command. */

#include "server/state/tables/guard.h"

#include <openssl/sha.h>
#include <string.h>

#include "kv/catalog/catalog_key.h"

/* Commands contain these values. */
enum fact_kind {
    FACT_ON_NODE = 1, /* Not a lookup: names the node for the lookups that follow. */
    FACT_NODE_NAME,
    FACT_NODE_WITH_ID,
    FACT_SERVICE_NAME,
    FACT_SERVICE_SPELLINGS,
    FACT_CHECK_SERVICE,
    FACT_CHECK,
    FACT_QUERY,
};

/* Results are replaced by their digest whenever they exceed this size. */
enum { RESULTS_FOLD_BYTES = 4096 };

/* --- recording --- */

void guard_deinit(struct guard *guard)
{
    buffer_deinit(&guard->lookups);
    buffer_deinit(&guard->results);
}

static void results_fold(struct guard *guard)
{
    unsigned char digest[SHA256_DIGEST_LENGTH];
    struct buffer *results = &guard->results;

    if (results->failed ||
        SHA256((const unsigned char *)results->data, results->size, digest) == NULL) {
        results->failed = true;
        return;
    }
    buffer_clear(results);
    buffer_append(results, digest, sizeof(digest));
}

static void put_result(struct guard *guard, struct slice result)
{
    if (guard->recording) {
        buffer_put_string(&guard->results, result);
        if (guard->results.size > RESULTS_FOLD_BYTES) {
            results_fold(guard);
        }
    }
}

/* Records a lookup, and whether it found its record. Returns `found`. */
static bool put_lookup(struct guard *guard, enum fact_kind kind, struct slice name, bool found)
{
    if (guard->recording) {
        buffer_put_u8(&guard->lookups, (uint8_t)kind);
        buffer_put_string(&guard->lookups, name);
        buffer_put_u8(&guard->results, found ? 1 : 0);
    }
    return found;
}

static void put_node(struct guard *guard, struct slice node)
{
    if (!slice_equal(node, guard->node)) {
        guard->node = node;
        put_lookup(guard, FACT_ON_NODE, node, true);
    }
}

/* --- lookups --- */

bool guard_node_name(struct guard *guard, struct slice node, struct slice *name)
{
    struct catalog_node stored;

    put_node(guard, node);
    if (!put_lookup(guard, FACT_NODE_NAME, SLICE_EMPTY,
                    catalog_node_find(guard->txn, node, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(guard, *name);
    return true;
}

bool guard_node_with_id(struct guard *guard, struct slice id, struct slice *name)
{
    struct catalog_node stored;

    if (!put_lookup(guard, FACT_NODE_WITH_ID, id,
                    catalog_node_find_by_id(guard->txn, id, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(guard, *name);
    return true;
}

bool guard_service_name(struct guard *guard, struct slice node, struct slice id, struct slice *name)
{
    struct catalog_service stored;

    put_node(guard, node);
    if (!put_lookup(guard, FACT_SERVICE_NAME, id,
                    catalog_service_find(guard->txn, node, id, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(guard, *name);
    return true;
}

size_t guard_service_spellings(struct guard *guard, struct slice name,
                               struct slice others[GUARD_SPELLINGS_MAX])
{
    struct catalog_scan scan;
    struct slice key, value, spelling = SLICE_EMPTY;
    size_t count = 0;

    catalog_instances_begin(&scan, guard->txn, name);
    for (size_t i = 0; i < GUARD_SPELLINGS_MAX && catalog_scan_next(&scan, &key, &value); i++) {
        /* The instance's key follows the service's name and a NUL. */
        key = slice_from(key.data + name.size + 1, key.size - name.size - 1);
        if (store_require(guard->txn, store_find(guard->txn, STORE_SERVICE, key, &value) &&
                                          catalog_service_decode_name(value, &spelling)) &&
            !slice_equal(spelling, name)) {
            others[count++] = spelling;
            put_result(guard, spelling);
        }
    }
    catalog_scan_end(&scan);
    put_result(guard, SLICE_EMPTY); /* Ends the list. */
    put_lookup(guard, FACT_SERVICE_SPELLINGS, name, true);
    return count;
}

bool guard_check_service(struct guard *guard, struct slice node, struct slice id,
                         struct slice *name)
{
    struct catalog_check check;
    struct catalog_service service;

    put_node(guard, node);
    if (!put_lookup(guard, FACT_CHECK_SERVICE, id,
                    catalog_check_find(guard->txn, node, id, &check))) {
        return false;
    }
    if (check.service_id.size == 0) {
        *name = SLICE_EMPTY;
    } else if (catalog_service_find(guard->txn, node, check.service_id, &service)) {
        /* The check's own copy of the name is outdated if its service has been renamed. */
        *name = service.name;
    } else {
        *name = check.service_name;
    }
    put_result(guard, *name);
    return true;
}

bool guard_check(struct guard *guard, struct slice node, struct slice id, struct catalog_check *out)
{
    put_node(guard, node);
    if (!put_lookup(guard, FACT_CHECK, id, catalog_check_find(guard->txn, node, id, out))) {
        return false;
    }
    if (guard->recording) {
        buffer_put_u64(&guard->results, out->modify_index);
    }
    return true;
}

bool guard_query(struct guard *guard, const struct uuid *id, struct query *out)
{
    if (!put_lookup(guard, FACT_QUERY, slice_from((const char *)id->bytes, UUID_BYTES),
                    query_find(guard->txn, id, out))) {
        return false;
    }
    put_result(guard, out->name);
    put_result(guard, slice_from((const char *)out->session.bytes, UUID_BYTES));
    put_result(guard, query_is_named(out) ? SLICE_LITERAL("named") : SLICE_EMPTY);
    return true;
}

/* --- encoding and verifying --- */

/* Ends the recording, and returns the digest of all results. It borrows from `guard`. */
static struct slice guard_finish(struct guard *guard)
{
    results_fold(guard);
    store_require_memory(guard->txn, !guard->lookups.failed);
    return store_bytes(guard->txn, &guard->results);
}

void guard_encode(struct guard *guard, struct buffer *out)
{
    if (store_bytes(guard->txn, &guard->lookups).size == 0) {
        return;
    }
    buffer_append_slice(out, guard_finish(guard));
    buffer_append_slice(out, buffer_slice(&guard->lookups));
    store_require_memory(guard->txn, !out->failed);
}

bool guard_valid(struct slice encoded)
{
    struct reader it = reader_from(encoded);

    (void)reader_bytes(&it, SHA256_DIGEST_LENGTH);
    do {
        const uint8_t kind = reader_u8(&it);
        const struct slice name = reader_string(&it);

        if (it.failed || kind < FACT_ON_NODE || kind > FACT_QUERY ||
            (kind == FACT_QUERY && name.size != UUID_BYTES)) {
            return false;
        }
    } while (!reader_done(&it));
    return true;
}

static void lookup_repeat(struct guard *guard, enum fact_kind kind, struct slice name)
{
    struct slice results[GUARD_SPELLINGS_MAX];
    struct catalog_check check;
    struct query query;
    struct uuid id;

    switch (kind) {
    case FACT_ON_NODE:
        put_node(guard, name);
        break;
    case FACT_NODE_NAME:
        guard_node_name(guard, guard->node, results);
        break;
    case FACT_NODE_WITH_ID:
        guard_node_with_id(guard, name, results);
        break;
    case FACT_SERVICE_NAME:
        guard_service_name(guard, guard->node, name, results);
        break;
    case FACT_SERVICE_SPELLINGS:
        guard_service_spellings(guard, name, results);
        break;
    case FACT_CHECK_SERVICE:
        guard_check_service(guard, guard->node, name, results);
        break;
    case FACT_CHECK:
        guard_check(guard, guard->node, name, &check);
        break;
    case FACT_QUERY:
        memcpy(id.bytes, name.data, UUID_BYTES);
        guard_query(guard, &id, &query);
        break;
    }
}

bool guard_holds(struct store_txn *txn, struct slice encoded)
{
    struct guard guard = {.txn = txn, .recording = true};
    struct reader it = reader_from(encoded);
    const struct slice digest = reader_bytes(&it, SHA256_DIGEST_LENGTH);

    while (!reader_done(&it)) {
        const enum fact_kind kind = reader_u8(&it);

        lookup_repeat(&guard, kind, reader_string(&it));
    }
    const bool hold = slice_equal(digest, guard_finish(&guard));

    guard_deinit(&guard);
    return hold;
}
