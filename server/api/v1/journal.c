/* Implements endpoints that Consul does not have: the journal of cluster events, the history of a
 * key, node or service as derived from that journal, the status of Patroni clusters, and each
 * server's Raft and disk statistics ("vitals"). See docs/reference/diagnostic-api.md. */

#include <stdlib.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"
#include "server/base/duration.h"
#include "server/base/wall.h"
#include "server/cluster/backup/backup_status.h"
#include "server/diagnostics/explain/explain.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/net/pki/certificate_report.h"
#include "server/state/commands/txn.h"
#include "server/state/json/record_json.h"
#include "server/state/patroni/patroni_read.h"

/* maximum number of store entries examined for one chunk of a response */
enum { JOURNAL_CHUNK_ENTRIES = 4096 };

struct journal_range {
    uint64_t now_ms, since_ms, until_ms, after;
};

/* Parses the query parameter `name`, which is a timestamp or a duration before now, into a
 * wall-clock time in `*ms`. If the parameter is missing, `*ms` is unchanged. Returns false if it is
 * invalid. */
static bool range_time(const struct http_request *request, const char *name, uint64_t now_ms,
                       uint64_t *ms)
{
    const struct slice text = http_param_value(request, name);
    struct errmsg err;
    int64_t ns;

    if (text.size > 0 && duration_parse(text, &ns, &err) && ns >= 0) {
        *ms = (uint64_t)ns / NS_PER_MS < now_ms ? now_ms - (uint64_t)ns / NS_PER_MS : 0;
        return true;
    }
    return text.size == 0 || wall_parse(text, ms);
}

static bool range_parse(const struct http_request *request, struct journal_range *out)
{
    const struct slice after = http_param_value(request, "after");
    struct errmsg err;

    *out = (struct journal_range){.now_ms = wall_now_ms(), .until_ms = UINT64_MAX};
    const bool valid = range_time(request, "since", out->now_ms, &out->since_ms) &&
                       range_time(request, "until", out->now_ms, &out->until_ms) &&
                       (after.size == 0 || http_parse_u64(after, &out->after, &err));

    out->since_ms = max_u64(out->since_ms, journal_horizon_ms(out->now_ms));
    return valid;
}

static void journal_read(struct http_request *request, struct http_read_spec spec)
{
    if (!range_parse(request, &(struct journal_range){0})) {
        http_reply_error(request, 400,
                         "since and until must be a duration such as 90m or a timestamp such as "
                         "2026-01-31T12:00:00Z, and after must be the ID of a journal entry");
        return;
    }
    spec.flags = HTTP_READ_INDEX_HEADERS;
    listing_watch(&spec, STORE_TOPIC_JOURNAL);
    http_read_start(request, &spec);
}

/* --- Journal entries --- */

/* Returns the permission that a caller needs to see a key in the results without having named that
 * key in the request. */
static enum caller_access listing_access(const struct http_request *request)
{
    return v1_of(request)->config->acl.key_list ? ACCESS_LIST : ACCESS_READ;
}

static bool may_list(const struct http_request *request, struct slice key)
{
    return caller_may(&request->caller, RESOURCE_KEY, key, listing_access(request));
}

static bool journal_matches(const struct http_request *request, const struct journal_entry *entry)
{
    static const struct {
        const char *name;
        enum journal_field field;
    } filters[] = {{"key", JOURNAL_KEY},
                   {"session", JOURNAL_SESSION},
                   {"node", JOURNAL_NODE},
                   {"service", JOURNAL_SERVICE}};

    for (size_t i = 0; i < ARRAY_COUNT(filters); i++) {
        const struct slice name = http_param_value(request, filters[i].name);

        if (name.size > 0 && !explain_is_about(entry, filters[i].field, name)) {
            return false;
        }
    }
    if (entry->text[JOURNAL_KEY].size > 0 && http_param_value(request, "key").size == 0 &&
        !may_list(request, entry->text[JOURNAL_KEY])) {
        return false;
    }
    return slice_starts_with(entry->text[JOURNAL_KEY], http_param_value(request, "prefix")) &&
           slice_starts_with(slice_from_text(journal_kind_names[entry->kind]),
                             http_param_value(request, "kind"));
}

/* A callback that table_chunk calls for each record of a store table. If the record belongs in the
 * response, the callback appends its JSON to `item` and may raise `*index`, the response's
 * X-Consul-Index, to the record's index. */
typedef void (*table_item)(const struct http_request *request, struct store_txn *txn,
                           struct slice key, struct slice value, struct buffer *item,
                           uint64_t *index);

/* Writes the next chunk of a JSON array with the records of a store table, starting at the key in
 * chunk->last. `put` formats each record. chunk->name serves only as a flag for placing commas: it
 * is empty until the first item has been listed. */
static void table_chunk(const struct http_request *request, struct store_txn *txn,
                        struct http_chunk *chunk, enum store_table table, table_item put)
{
    struct buffer unwanted = {0}, item = {0};
    struct buffer *out = chunk->out != NULL ? chunk->out : &unwanted;
    const size_t full = out->size + HTTP_CHUNK_BYTES;
    struct store_scan scan;
    struct slice key, value;
    bool paused = false;

    store_scan_from(&scan, txn, table, SLICE_EMPTY, store_bytes(txn, &chunk->last));
    buffer_append_text(out, chunk->begun ? "" : "[");
    chunk->begun = true;
    for (int i = 0; store_scan_next(&scan, &key, &value); i++) {
        if (i == JOURNAL_CHUNK_ENTRIES || out->size >= full) {
            buffer_clear(&chunk->last);
            buffer_append_slice(&chunk->last, key);
            paused = true;
            break;
        }
        buffer_clear(&item);
        put(request, txn, key, value, &item, &chunk->index);
        if (item.size > 0) {
            buffer_append_char(chunk->name.size == 0 ? &chunk->name : out, ',');
            buffer_append_slice(out, buffer_slice(&item));
        }
        out->failed |= item.failed;
    }
    store_scan_end(&scan);
    chunk->done = !paused;
    buffer_append_text(out, chunk->done ? "]" : "");
    buffer_deinit(&unwanted);
    buffer_deinit(&item);
    store_require_memory(txn, !chunk->last.failed && !chunk->name.failed);
}

static void journal_item(const struct http_request *request, struct store_txn *txn,
                         struct slice key, struct slice value, struct buffer *item, uint64_t *index)
{
    const struct journal_range *range = request->state;
    struct journal_entry entry;

    if (!store_require(txn, journal_record_decode(key, value, &entry))) {
        return;
    }
    if (entry.time_ms >= range->since_ms && entry.time_ms <= range->until_ms &&
        journal_redact(&request->caller, &entry) && journal_matches(request, &entry)) {
        explain_put_entry(item, &entry);
        *index = entry.index > *index ? entry.index : *index;
    }
}

static void journal_chunk(struct http_request *request, struct store_txn *txn,
                          struct http_chunk *chunk)
{
    struct journal_range range;
    uint64_t key;

    (void)range_parse(request, &range); /* journal_read has validated the range. */
    if (!chunk->begun) {
        buffer_append_slice(&chunk->last, journal_key_behind(range.after, range.since_ms, &key));
    }
    request->state = &range;
    table_chunk(request, txn, chunk, STORE_JOURNAL, journal_item);
    request->state = NULL;
}

static void journal_list(struct http_request *request)
{
    journal_read(request, (struct http_read_spec){.chunk = journal_chunk});
}

/* --- Explanations --- */

/* Runs one step of computing the history of a key, node or service for /v1/operator/explain/. The
 * whole response is written in the last step. Unlike other chunk callbacks, this one is therefore
 * never called with a NULL chunk->out just to compute X-Consul-Index. */
static void explain_chunk(struct http_request *request, struct store_txn *txn,
                          struct http_chunk *chunk)
{
    const char target = request->path.data[strlen("/v1/operator/explain/")];
    struct consensus_freshness freshness;
    struct journal_range range;

    consensus_freshness(v1_of(request)->consensus, &freshness);
    (void)range_parse(request, &range); /* journal_read has validated the range. */
    struct explain_question question = {.target = target == 'k'   ? JOURNAL_KEY
                                                  : target == 'n' ? JOURNAL_NODE
                                                                  : JOURNAL_SERVICE,
                                        .name = request->rest,
                                        .caller = &request->caller,
                                        .key_access = listing_access(request),
                                        .since_ms = range.since_ms,
                                        .now_ms = range.now_ms,
                                        .known_leader = freshness.known_leader};

    if (chunk->state == NULL) {
        question.of_cluster =
            target == 'k' && patroni_search_is_cluster(txn, request->rest, &(size_t){0});
        if (target == 'k' && !question.of_cluster && caller_is_host(&request->caller)) {
            chunk->denied = chunk->done = true;
            return;
        }
        chunk->state = explain_begin(&question);
        chunk->on_free = explain_free;
    }
    if (store_require_memory(txn, chunk->state != NULL)) {
        chunk->done = explain_step(chunk->state, txn, chunk->out, &chunk->index);
    }
}

static void journal_explain(struct http_request *request)
{
    if (http_check_named(request, 0, "Missing name")) {
        journal_read(request, (struct http_read_spec){.chunk = explain_chunk});
    }
}

/* --- Endpoints for the web UI --- */

static void journal_vitals(struct http_request *request)
{
    const struct v1 *v1 = v1_of(request);
    struct consensus_vitals all[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(v1->consensus, all, CONSENSUS_HEALTH_MAX);
    struct buffer out = {0};

    json_open(&out, '[');
    for (const struct consensus_vitals *one = all; one < all + count; one++) {
        json_open(&out, '{');
        json_member_text(&out, "Name", one->peer.name);
        json_member_text(&out, "Address", one->peer.address);
        json_member_bool(&out, "Leader", one->peer.leader);
        json_member_bool(&out, "Voter", one->peer.voter);
        json_member_bool(&out, "Heard", one->heard);
        json_member_text(&out, "Version", one->condition.version);
        json_member_u64(&out, "AppliedIndex", one->condition.applied_index);
        json_member_u64(&out, "SyncMicroseconds", one->condition.sync_us);
        json_member_u64(&out, "StateBytes", one->condition.state_bytes);
        json_member_u64(&out, "DiskFreeBytes", one->condition.disk_free_bytes);
        json_member_bool(&out, "ShortOfSpace", one->condition.short_of_space);
        json_member_bool(&out, "DiskStalled", one->condition.disk_stalled);
        if (v1->backup != NULL && strcmp(one->peer.id, v1->node_id) == 0) {
            json_member(&out, "Certificates");
            certificate_report_put_json(&out, v1->certificates);
            json_member(&out, "Backup");
            backup_status_put_json(&out, v1->backup);
        }
        buffer_append_char(&out, '}');
    }
    buffer_append_char(&out, ']');
    http_reply_json_take(request, &out);
}

struct patroni_listing {
    struct patroni_scan scan;
    struct filter *filter;
};

static void patroni_free(void *state)
{
    struct patroni_listing *listing = state;

    patroni_scan_deinit(&listing->scan);
    free(listing);
}

static bool patroni_matches(void *context, struct slice leader_key, struct slice status,
                            struct slice json)
{
    enum { WORK_PER_RECORD = 512 }; /* A costly filter ends the scan's step sooner. */
    struct patroni_listing *listing = context;
    const struct filter_patroni cluster = {leader_key, status, json};
    const uint64_t before = filter_work(listing->filter);
    const bool matches =
        filter_matches(listing->filter, &(struct filter_record){.patroni = &cluster});

    listing->scan.records += (filter_work(listing->filter) - before) / WORK_PER_RECORD;
    return matches;
}

/* Sets the options of `scan` from the request. Returns false if a parameter is invalid. */
static bool patroni_parse(const struct http_request *request, struct patroni_scan *scan)
{
    const struct slice limit = http_param_value(request, "limit");
    const struct slice sort = http_param_value(request, "sort");
    uint64_t count = 0;
    const bool valid = limit.size == 0 || (decimal_parse(limit, UINT32_MAX, &count) && count > 0);

    *scan = (struct patroni_scan){
        .cache = v1_of(request)->patroni,
        .view = {.caller = &request->caller, .key_access = listing_access(request)},
        .after = http_param_value(request, "after"),
        .limit = (size_t)count,
        .by_status = slice_equal(sort, SLICE_LITERAL("status")),
        .matches = request->filter != NULL ? patroni_matches : NULL};
    return valid && (sort.size == 0 || (scan->by_status && scan->after.size == 0));
}

/* The cache reads the store in transactions of its own, and their errors become that of `txn`. */
static void patroni_chunk(struct http_request *request, struct store_txn *txn,
                          struct http_chunk *chunk)
{
    if (!chunk->indexed) {
        const int rc = patroni_cache_version(v1_of(request)->patroni, &chunk->index);

        if (rc != STORE_OK) {
            store_fail(txn, rc);
            return;
        }
    }
    if (listing_is_waited_for(request, txn, chunk, NULL)) {
        return;
    }
    struct patroni_listing *listing = chunk->state;

    if (listing == NULL) {
        if ((chunk->state = listing = malloc(sizeof(*listing))) == NULL) {
            store_fail(txn, STORE_ENOMEM);
            return;
        }
        chunk->on_free = patroni_free;
        (void)patroni_parse(request, &listing->scan); /* journal_patroni has validated it. */
        listing->scan.context = listing;
        listing->filter = request->filter;
    }
    const int rc = patroni_scan_step(&listing->scan, chunk->out, &chunk->done);

    if (rc != STORE_OK) {
        store_fail(txn, rc);
    } else if (filter_failure(request->filter) != NULL) {
        store_fail(txn, STORE_EWORK);
    }
}

static void journal_patroni(struct http_request *request)
{
    struct http_read_spec spec = {.flags = HTTP_READ_INDEX_HEADERS,
                                  .watches = {{.key = SLICE_EMPTY, .topic = STORE_TOPIC_PATRONI}},
                                  .watch_count = 1,
                                  .chunk = patroni_chunk};

    if (!patroni_parse(request, &(struct patroni_scan){0})) {
        http_reply_error(request, 400,
                         "limit must be a positive number, sort must be \"status\", and after "
                         "cannot be combined with sort");
    } else if (listing_filter_begin(request, FILTER_PATRONI, false)) {
        http_read_start(request, &spec);
    }
}

static void patroni_on_dismissed(struct http_request *request, const struct command_result *result)
{
    if (result->ok) {
        http_reply_json(request, SLICE_LITERAL("true"));
    } else {
        http_reply_error(request, 404,
                         "No such warning. Check the leader key and the member's name. A member "
                         "that still holds its member key cannot be dismissed.");
    }
}

/* Writes one of the cluster's keys if the leader key exists, and responds. */
static void dismiss_by_key(struct http_request *request, struct slice suffix, struct slice member,
                           struct slice value)
{
    const struct slice leader_key = http_param_value(request, "key");
    struct buffer *command = http_command(request);
    struct slice prefix, key = SLICE_EMPTY;
    struct patroni_key bytes;
    struct buffer ops = {0};

    if (patroni_leader_key(leader_key, &prefix)) {
        key = patroni_key(&bytes, prefix, suffix, member);
    }
    if (key.size == 0) {
        http_reply_error(request, 400, "?key is not the leader key of a Patroni cluster");
        return;
    }
    txn_op_encode(&ops, &(struct txn_op){.kind = TXN_KV, .verb = TXN_GET, .key = leader_key});
    txn_op_encode(&ops,
                  &(struct txn_op){.kind = TXN_KV, .verb = TXN_SET, .key = key, .value = value});
    command_encode_txn(command, buffer_slice(&ops));
    command->failed |= ops.failed;
    buffer_deinit(&ops);
    http_write_start(request, command, patroni_on_dismissed);
}

/* Dismisses `member` if the caller sees it among the cluster's lost members, and responds. */
static void dismiss_loss(struct http_request *request, struct slice member)
{
    const struct patroni_scan scan = {
        .cache = v1_of(request)->patroni,
        .view = {.caller = &request->caller, .key_access = ACCESS_READ}};
    struct buffer text = {0};
    const int rc = patroni_scan_render(&scan, http_param_value(request, "key"), &text);
    json_t *cluster = json_loadb(text.data, text.size, JSON_ALLOW_NUL, NULL);
    const json_t *lost = json_object_get(cluster, "LostMembers"), *found = NULL;

    for (size_t i = 0; i < json_array_size(lost); i++) {
        if (slice_equal(json_get_slice(json_array_get(lost, i), "Name"), member)) {
            found = json_array_get(lost, i);
        }
    }
    if (rc != STORE_OK) {
        http_reply_error(request, 500, "Failed to read the cluster's status. Try again.");
    } else if (found == NULL) {
        patroni_on_dismissed(request, &(struct command_result){.ok = false});
    } else {
        dismiss_by_key(request, PATRONI_LOST_MEMBER, member, json_get_slice(found, "Since"));
    }
    json_decref(cluster);
    buffer_deinit(&text);
}

static void journal_dismiss(struct http_request *request)
{
    const struct claim_dismissal dismissal = {.leader_key = http_param_value(request, "key"),
                                              .member = http_param_value(request, "member")};
    const struct slice lost = http_param_value(request, "lost-member");
    const bool no_service = http_has_param(request, "no-service");
    const bool clone = http_has_param(request, "clone");
    const int choices = (dismissal.member.size > 0) + (lost.size > 0) +
                        http_has_param(request, "no-replica") + no_service + clone;

    if (dismissal.leader_key.size == 0 || choices != 1) {
        http_reply_error(request, 400,
                         "Specify ?key with the leader key, and one of ?member, ?lost-member, "
                         "?no-replica, ?no-service and ?clone");
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    if (no_service || clone) {
        dismiss_by_key(request, clone ? PATRONI_CLONE : PATRONI_NO_SERVICE, SLICE_EMPTY,
                       SLICE_EMPTY);
    } else if (lost.size > 0) {
        dismiss_loss(request, lost);
    } else {
        struct buffer *command = http_command(request);

        command_encode_dismiss(command, &dismissal);
        http_write_start(request, command, patroni_on_dismissed);
    }
}

static void locks_item(const struct http_request *request, struct store_txn *txn, struct slice key,
                       struct slice value, struct buffer *item, uint64_t *index)
{
    const struct slice locked = slice_from(key.data + UUID_BYTES, key.size - UUID_BYTES);
    struct kv_entry entry;

    (void)value;
    (void)index;
    if (store_require(txn, kv_find(txn, locked, &entry)) && may_list(request, entry.key)) {
        record_json_kv_entry(item, &entry);
    }
}

static void locks_chunk(struct http_request *request, struct store_txn *txn,
                        struct http_chunk *chunk)
{
    chunk->index = kv_index(txn);
    table_chunk(request, txn, chunk, STORE_SESSION_KEY, locks_item);
}

/* Lists the keys that are locked by sessions, for the web UI. It reads the store's index of each
 * session's keys, so it need not scan all keys. */
static void journal_locks(struct http_request *request)
{
    struct http_read_spec spec = {.flags = HTTP_READ_INDEX_HEADERS, .chunk = locks_chunk};

    listing_watch(&spec, STORE_TOPIC_KV);
    http_read_start(request, &spec);
}

static void journal_writable(struct http_request *request)
{
    http_reply_json(request, caller_may(&request->caller, RESOURCE_KEY, request->rest, ACCESS_WRITE)
                                 ? SLICE_LITERAL("true")
                                 : SLICE_LITERAL("false"));
}

const struct http_route v1_routes_journal[] = {
    {"/v1/operator/journal", V1_GET, RESOURCE_OPERATOR, HTTP_AUTHZ_NAMES, .handler = journal_list},
    {"/v1/operator/explain/key/", V1_GET, RESOURCE_KEY, .handler = journal_explain,
     .admits_hosts = true},
    {"/v1/operator/explain/node/", V1_GET, RESOURCE_NODE, .handler = journal_explain},
    {"/v1/operator/explain/service/", V1_GET, RESOURCE_SERVICE, .handler = journal_explain},
    {"/v1/operator/vitals", V1_GET, RESOURCE_OPERATOR, .handler = journal_vitals,
     .admits_hosts = true},
    {"/v1/operator/patroni", V1_GET, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .handler = journal_patroni},
    {"/v1/operator/patroni/dismiss", V1_PUT, RESOURCE_KEY, HTTP_AUTHZ_NAMES,
     .handler = journal_dismiss},
    {"/v1/internal/ui/locks", V1_GET, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .handler = journal_locks},
    {"/v1/internal/ui/writable/", V1_GET, RESOURCE_KEY, .exists = v1_is_stored,
     .handler = journal_writable},
    {.path = NULL},
};
