/* Tells the web UI's editor what a change of a key would do to a Patroni cluster. These endpoints
 * change nothing, and /v1/kv/ accepts any value whatever they say. */

#include "kv/list.h"
#include "server/api/v1/harm.h"
#include "server/api/v1/ui_names.h"
#include "server/diagnostics/patroni/patroni_scan.h"

/* The keys in one step of a directory's listing. Each may need over a dozen lookups. */
enum { STEP_KEYS_MAX = 128 };

/* The cluster to which a key belongs. */
struct owner {
    struct harm_target target;
    struct slice suffix; /* borrows from the key, as in patroni_key_split */
};

/* Returns false unless `key` is one of Patroni's keys in a cluster that the servers know. */
static bool owner_find(const struct http_request *request, struct store_txn *txn, struct slice key,
                       struct owner *owner)
{
    struct slice prefix;

    return patroni_key_split(key, &prefix, &owner->suffix) &&
           harm_target_read(request, txn, prefix, &owner->target);
}

static bool owner_key_is(const struct owner *owner, struct slice suffix)
{
    return slice_equal(owner->suffix, suffix);
}

/* --- One key --- */

static bool patroni_reads_json(const struct owner *owner, struct slice value)
{
    if (owner_key_is(owner, PATRONI_FAILOVER)) {
        return value.size > 0; /* Patroni itself empties this key to withdraw a request. */
    }
    return !owner_key_is(owner, PATRONI_LEADER) && !owner_key_is(owner, PATRONI_INITIALIZE) &&
           !owner_key_is(owner, SLICE_LITERAL("/optime/leader"));
}

/* Adds the member "Refusal" if Patroni would take `value` for an empty one. */
static void put_refusal(struct buffer *out, const struct owner *owner, struct slice value)
{
    const size_t flags =
        JSON_DECODE_ANY | JSON_REJECT_DUPLICATES | JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL;
    json_error_t error;

    if (!patroni_reads_json(owner, value)) {
        return;
    }
    json_t *parsed = json_loadb(value.size > 0 ? value.data : "", value.size, flags, &error);

    if (parsed == NULL) {
        json_member_format(out, "Refusal",
                           "Patroni reads this key as JSON, but the text is not valid JSON: %s, "
                           "in line %d, column %d.",
                           error.text, error.line, error.column);
    } else if (owner_key_is(owner, PATRONI_CONFIG) && !json_is_object(parsed)) {
        json_member_text(out, "Refusal", "Patroni's configuration must be a JSON object.");
    }
    json_decref(parsed);
}

static void review_run(struct http_request *request, struct store_txn *txn,
                       struct http_read_result *result)
{
    struct buffer *out = &result->body;
    struct owner owner;

    json_open(out, '{');
    if (http_has_param(request, "undo") && harm_forbids_undo(txn, request->rest)) {
        json_member_text(out, "Refusal", HARM_NO_UNDO);
    } else if (owner_find(request, txn, request->rest, &owner)) {
        json_member_string(out, "Cluster", patroni_name_of(owner.target.leader_key));
        if (!http_has_param(request, "delete")) {
            put_refusal(out, &owner, request->body);
        }
        json_member_open(out, "Effects", '[');
        harm_put_effects(out, request, txn, &owner.target, request->rest, true);
        buffer_append_char(out, ']');
    }
    buffer_append_char(out, '}');
}

/* Reviews a write of the request's body to a key or, with ?delete, the key's deletion. ?undo
 * says that the body is an earlier value. */
static void review_key(struct http_request *request)
{
    struct slice prefix, suffix;

    /* Only the value of one of Patroni's keys is parsed. */
    if (!patroni_key_split(request->rest, &prefix, &suffix) || http_body_json_admit(request)) {
        http_read_start(request, &(struct http_read_spec){.run = review_run});
    }
}

/* --- A directory --- */

/* A caller that may not see the cluster does not get "Running". It gets "Cluster" only if it could
 * delete the key. */
static void put_directory_entry(struct buffer *out, const struct http_request *request,
                                struct store_txn *txn, const struct kv_entry *entry)
{
    struct owner owner;

    json_open(out, '{');
    json_member_string(out, "Key", entry->key);
    json_member_u64(out, "ModifyIndex", entry->modify_index);
    json_member_bool(out, "Locked", !uuid_is_zero(&entry->session));
    if (owner_find(request, txn, entry->key, &owner)) {
        const struct harm_change deletion = {HARM_DELETE, owner.suffix, SLICE_EMPTY};
        const bool visible = owner.target.visible;

        if (visible || caller_may(&request->caller, RESOURCE_KEY, entry->key, ACCESS_WRITE)) {
            json_member_string(out, "Cluster", patroni_name_of(owner.target.leader_key));
        }
        if (visible) {
            json_member_bool(out, "Running", harm_decide(&owner.target.cluster, &deletion) != NULL);
        }
    }
    buffer_append_char(out, '}');
}

static void directory_chunk(struct http_request *request, struct store_txn *txn,
                            struct http_chunk *chunk)
{
    struct buffer *out = chunk->out;
    struct kv_list list;
    struct kv_entry entry;

    if (out == NULL) {
        chunk->done = true; /* The response has no index. */
        return;
    }
    if (request->caller.key_list &&
        !caller_may(&request->caller, RESOURCE_KEY, request->rest, ACCESS_LIST)) {
        chunk->done = chunk->denied = true;
        return;
    }
    const size_t full = out->size + HTTP_CHUNK_BYTES;

    buffer_append_text(out, chunk->last.size == 0 ? "[" : "");
    kv_list_begin(&list, txn, request->rest, &chunk->last);
    while (list.count < STEP_KEYS_MAX && out->size < full &&
           kv_list_next(&list, &entry, &chunk->index)) {
        if (caller_may(&request->caller, RESOURCE_KEY, entry.key, ACCESS_READ)) {
            buffer_append_text(out, chunk->begun ? "," : "");
            put_directory_entry(out, request, txn, &entry);
            chunk->begun = true;
        }
    }
    chunk->done = kv_list_end(&list, &chunk->last);
    buffer_append_text(out, chunk->done ? "]" : "");
}

/* Lists the keys below a prefix without their values, each with its cluster. */
static void review_directory(struct http_request *request)
{
    http_read_start(request, &(struct http_read_spec){.chunk = directory_chunk});
}

const struct http_route v1_routes_ui_keys[] = {
    {"/v1/internal/ui/review/", V1_POST, RESOURCE_KEY, .exists = v1_is_stored,
     .handler = review_key},
    {"/v1/internal/ui/directory/", V1_GET, RESOURCE_KEY, .handler = review_directory},
    {"/v1/internal/ui/names", V1_POST, RESOURCE_KEY, HTTP_AUTHZ_NAMES, .handler = v1_ui_names},
    {.path = NULL},
};
