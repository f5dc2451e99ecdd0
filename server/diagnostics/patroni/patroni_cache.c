/* Keeps the status of each Patroni cluster in its entry of the index. The index discards it when
 * one of the cluster's records changes. */

#include <stdlib.h>

#include "server/diagnostics/patroni/patroni_internal.h"

/* A cluster with more JSON and permissions is evaluated for each request that lists it. */
enum { RESULT_BYTES_MAX = 16384 };

/* Copies the results into one allocation of the exact size. Returns false if memory runs out. */
static bool entry_keep(struct patroni_entry *entry, struct patroni_result *kept)
{
    kept->has_permissions = kept->permissions.size <= RESULT_BYTES_MAX;
    if (kept->permissions.size + kept->json.size > RESULT_BYTES_MAX) {
        kept->json = SLICE_EMPTY;
    }
    if (!kept->has_permissions) {
        kept->permissions = SLICE_EMPTY;
    }
    struct patroni_result *result =
        malloc(sizeof(*kept) + kept->permissions.size + kept->json.size);

    if (result == NULL) {
        return false;
    }
    *result = *kept;
    result->permissions.data =
        memcpy(result->bytes, kept->permissions.data, kept->permissions.size);
    result->json.data =
        memcpy(result->bytes + kept->permissions.size, kept->json.data, kept->json.size);
    free(entry->result);
    entry->result = result;
    return true;
}

void patroni_cache_complete_view(struct patroni_cache *cache, struct store_txn *txn,
                                 struct patroni_view *view)
{
    view->journal = &cache->journal;
    view->restart_index = patroni_journal_follow(&cache->journal, txn);
    if (view->restart_index != cache->restart_index) {
        cache->restart_index = view->restart_index;
        patroni_index_discard_results(cache->index);
    }
    view->index = cache->index;
    view->dns = cache->dns;
    view->server = cache->server;
    view->now_ms = cache->index->now_ms;
    view->outdated = cache->index->outdated;
    view->disturbed_ms = cache->index->disturbed_ms;
}

/* Evaluates the status of a current entry, unless the entry already has it. If the transaction
 * fails, the entry stays current without a status. Diagnostics must not discard its proposal. */
static void cache_fill(struct patroni_cache *cache, struct store_txn *txn,
                       struct patroni_entry *entry, bool render, size_t *records)
{
    static const struct caller anyone = {.unrestricted = true};
    const struct patroni_result *known = entry->result;
    struct patroni_result result = {.rendered = render};
    struct patroni_inputs inputs = {0};
    struct buffer json = {0};
    struct patroni_view view = {.caller = &anyone,
                                .key_access = ACCESS_READ,
                                .inputs = &inputs,
                                .history = &entry->history,
                                .lag = &entry->lag};

    if (known != NULL && (known->rendered || !render)) {
        return;
    }
    patroni_cache_complete_view(cache, txn, &view);
    patroni_evaluate(&view, txn, patroni_entry_key(entry), render ? &json : NULL, &result.health);
    *records += result.health.records;
    result.permissions = store_bytes(txn, &inputs.permissions);
    result.json = store_bytes(txn, &json);
    for (struct reader it = reader_from(store_bytes(txn, &inputs.services));
         store_ok(txn) && !reader_done(&it);) {
        patroni_index_depend(cache->index, txn, entry, reader_string(&it));
    }
    if (store_ok(txn)) {
        patroni_index_expire_at(cache->index, entry, result.health.expires_ms);
        store_require_memory(txn, entry_keep(entry, &result));
    }
    buffer_deinit(&json);
    buffer_deinit(&inputs.permissions);
    buffer_deinit(&inputs.services);
}

bool patroni_cache_make_current(struct patroni_cache *cache, struct store_txn *txn, size_t position,
                                bool render, size_t *records)
{
    if (!patroni_index_make_current(cache->index, txn, position, records)) {
        return false;
    }
    cache_fill(cache, txn, cache->index->entries[position], render, records);
    return store_ok(txn);
}

static void cache_observe(void *context, struct store_txn *txn, struct patroni_entry *entry,
                          size_t *records)
{
    cache_fill(context, txn, entry, false, records);
}

static bool dns_settings_equal(const struct dns_config *a, const struct dns_config *b)
{
    return a->only_passing == b->only_passing && a->resolve_host_names == b->resolve_host_names &&
           a->recursor_count == b->recursor_count && slice_equal(a->corrections, b->corrections);
}

int patroni_cache_follow_dns(struct patroni_cache *cache)
{
    struct dns_config config = *cache->dns_config;

    if (cache->server.corrections != NULL) {
        config.corrections = cache->server.corrections(cache->server.context);
    }
    if (cache->dns != NULL && dns_settings_equal(dns_peek_config(cache->dns), &config)) {
        return STORE_OK;
    }
    config.restricted = false;
    struct dns_peek *dns = dns_peek_new(&config, NULL, NULL);

    if (dns == NULL) {
        return STORE_ENOMEM;
    }
    dns_peek_free(cache->dns);
    cache->dns = dns;
    patroni_index_discard_results(cache->index);
    return STORE_OK;
}

struct patroni_cache *patroni_cache_new(struct patroni_index *index, const struct dns_config *dns)
{
    struct patroni_cache *cache = malloc(sizeof(*cache));

    if (cache == NULL) {
        return NULL;
    }
    *cache = (struct patroni_cache){.index = index,
                                    .dns_config = dns,
                                    .journal = {.losses = json_object(), .stops = json_object()}};
    if (cache->journal.losses == NULL || cache->journal.stops == NULL ||
        patroni_cache_follow_dns(cache) != STORE_OK) {
        patroni_cache_free(cache);
        return NULL;
    }
    patroni_index_observe(index, cache_observe, cache);
    return cache;
}

void patroni_cache_free(struct patroni_cache *cache)
{
    if (cache != NULL) {
        patroni_index_observe(cache->index, NULL, NULL);
        dns_peek_free(cache->dns);
        json_decref(cache->journal.losses);
        json_decref(cache->journal.stops);
        free(cache);
    }
}

void patroni_cache_start(struct patroni_cache *cache, struct patroni_server server, uint64_t term,
                         uint64_t index)
{
    cache->server = server;
    cache->journal.start_term = term;
    cache->journal.start_index = index;
}

int patroni_cache_version(struct patroni_cache *cache, uint64_t *version)
{
    const int rc = patroni_cache_follow_dns(cache);

    if (rc != STORE_OK) {
        return rc;
    }
    return patroni_index_version(cache->index, version);
}
