/* Records and verifies the facts of an authorization. Encoded facts consist of the SHA-256 digest
 * of all results, followed by the lookups. Each lookup is a u8 fact_kind and a string. The results
 * are not included, because they can be much larger than the command. */

#include "server/state/tables/facts.h"

#include <openssl/sha.h>
#include <string.h>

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

void facts_deinit(struct facts *facts)
{
    buffer_deinit(&facts->lookups);
    buffer_deinit(&facts->results);
}

static void results_fold(struct facts *facts)
{
    unsigned char digest[SHA256_DIGEST_LENGTH];
    struct buffer *results = &facts->results;

    if (results->failed ||
        SHA256((const unsigned char *)results->data, results->size, digest) == NULL) {
        results->failed = true;
        return;
    }
    buffer_clear(results);
    buffer_append(results, digest, sizeof(digest));
}

static void put_result(struct facts *facts, struct slice result)
{
    if (facts->recording) {
        buffer_put_string(&facts->results, result);
        if (facts->results.size > RESULTS_FOLD_BYTES) {
            results_fold(facts);
        }
    }
}

/* Records a lookup, and whether it found its record. Returns `found`. */
static bool put_lookup(struct facts *facts, enum fact_kind kind, struct slice name, bool found)
{
    if (facts->recording) {
        buffer_put_u8(&facts->lookups, (uint8_t)kind);
        buffer_put_string(&facts->lookups, name);
        buffer_put_u8(&facts->results, found ? 1 : 0);
    }
    return found;
}

static void put_node(struct facts *facts, struct slice node)
{
    if (!slice_equal(node, facts->node)) {
        facts->node = node;
        put_lookup(facts, FACT_ON_NODE, node, true);
    }
}

/* --- lookups --- */

bool facts_node_name(struct facts *facts, struct slice node, struct slice *name)
{
    struct catalog_node stored;

    put_node(facts, node);
    if (!put_lookup(facts, FACT_NODE_NAME, SLICE_EMPTY,
                    catalog_node_find(facts->txn, node, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(facts, *name);
    return true;
}

bool facts_node_with_id(struct facts *facts, struct slice id, struct slice *name)
{
    struct catalog_node stored;

    if (!put_lookup(facts, FACT_NODE_WITH_ID, id,
                    catalog_node_find_by_id(facts->txn, id, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(facts, *name);
    return true;
}

bool facts_service_name(struct facts *facts, struct slice node, struct slice id, struct slice *name)
{
    struct catalog_service stored;

    put_node(facts, node);
    if (!put_lookup(facts, FACT_SERVICE_NAME, id,
                    catalog_service_find(facts->txn, node, id, &stored))) {
        return false;
    }
    *name = stored.name;
    put_result(facts, *name);
    return true;
}

size_t facts_service_spellings(struct facts *facts, struct slice name,
                               struct slice others[FACTS_SPELLINGS_MAX])
{
    struct catalog_scan scan;
    struct catalog_service instance;
    size_t count = 0;

    catalog_instances_begin(&scan, facts->txn, name);
    for (size_t i = 0; i < FACTS_SPELLINGS_MAX && catalog_instances_next(&scan, &instance, NULL);
         i++) {
        if (!slice_equal(instance.name, name)) {
            others[count++] = instance.name;
            put_result(facts, instance.name);
        }
    }
    catalog_scan_end(&scan);
    put_result(facts, SLICE_EMPTY); /* Ends the list. */
    put_lookup(facts, FACT_SERVICE_SPELLINGS, name, true);
    return count;
}

bool facts_check_service(struct facts *facts, struct slice node, struct slice id,
                         struct slice *name)
{
    struct catalog_check check;
    struct catalog_service service;

    put_node(facts, node);
    if (!put_lookup(facts, FACT_CHECK_SERVICE, id,
                    catalog_check_find(facts->txn, node, id, &check))) {
        return false;
    }
    if (check.service_id.size == 0) {
        *name = SLICE_EMPTY;
    } else if (catalog_service_find(facts->txn, node, check.service_id, &service)) {
        /* The check's own copy of the name is outdated if its service has been renamed. */
        *name = service.name;
    } else {
        *name = check.service_name;
    }
    put_result(facts, *name);
    return true;
}

bool facts_check(struct facts *facts, struct slice node, struct slice id, struct catalog_check *out)
{
    put_node(facts, node);
    if (!put_lookup(facts, FACT_CHECK, id, catalog_check_find(facts->txn, node, id, out))) {
        return false;
    }
    if (facts->recording) {
        buffer_put_u64(&facts->results, out->modify_index);
    }
    return true;
}

bool facts_query(struct facts *facts, const struct uuid *id, struct query *out)
{
    if (!put_lookup(facts, FACT_QUERY, slice_from((const char *)id->bytes, UUID_BYTES),
                    query_find(facts->txn, id, out))) {
        return false;
    }
    put_result(facts, out->name);
    put_result(facts, slice_from((const char *)out->session.bytes, UUID_BYTES));
    put_result(facts, query_is_named(out) ? SLICE_LITERAL("named") : SLICE_EMPTY);
    return true;
}

/* --- encoding and verifying --- */

/* Ends the recording, and returns the digest of all results. It borrows from `facts`. */
static struct slice facts_finish(struct facts *facts)
{
    results_fold(facts);
    store_require_memory(facts->txn, !facts->lookups.failed);
    return store_bytes(facts->txn, &facts->results);
}

void facts_encode(struct facts *facts, struct buffer *out)
{
    if (store_bytes(facts->txn, &facts->lookups).size == 0) {
        return;
    }
    buffer_append_slice(out, facts_finish(facts));
    buffer_append_slice(out, buffer_slice(&facts->lookups));
    store_require_memory(facts->txn, !out->failed);
}

bool facts_valid(struct slice encoded)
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

static void lookup_repeat(struct facts *facts, enum fact_kind kind, struct slice name)
{
    struct slice results[FACTS_SPELLINGS_MAX];
    struct catalog_check check;
    struct query query;
    struct uuid id;

    switch (kind) {
    case FACT_ON_NODE:
        put_node(facts, name);
        break;
    case FACT_NODE_NAME:
        facts_node_name(facts, facts->node, results);
        break;
    case FACT_NODE_WITH_ID:
        facts_node_with_id(facts, name, results);
        break;
    case FACT_SERVICE_NAME:
        facts_service_name(facts, facts->node, name, results);
        break;
    case FACT_SERVICE_SPELLINGS:
        facts_service_spellings(facts, name, results);
        break;
    case FACT_CHECK_SERVICE:
        facts_check_service(facts, facts->node, name, results);
        break;
    case FACT_CHECK:
        facts_check(facts, facts->node, name, &check);
        break;
    case FACT_QUERY:
        memcpy(id.bytes, name.data, UUID_BYTES);
        facts_query(facts, &id, &query);
        break;
    }
}

bool facts_hold(struct store_txn *txn, struct slice encoded)
{
    struct facts facts = {.txn = txn, .recording = true};
    struct reader it = reader_from(encoded);
    const struct slice digest = reader_bytes(&it, SHA256_DIGEST_LENGTH);

    while (!reader_done(&it)) {
        const enum fact_kind kind = reader_u8(&it);

        lookup_repeat(&facts, kind, reader_string(&it));
    }
    const bool hold = slice_equal(digest, facts_finish(&facts));

    facts_deinit(&facts);
    return hold;
}
