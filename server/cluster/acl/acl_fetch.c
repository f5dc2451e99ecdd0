/* Runs a fetch as a sequence of stages. A stage queues its requests, and the next one begins when
 * all of them have been answered. Tokens are read before the roles and policies that they link to,
 * so that no link is newer than its target. */

#include "server/cluster/acl/acl_fetch.h"

#include <stdlib.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cluster/acl/acl_difference.h"
#include "server/cluster/forward/router.h"
#include "server/consensus/consensus.h"
#include "server/state/commands/restore.h"

enum {
    ACL_FETCH_CALLS_MAX = 16, /* Requests that one fetch from the primary has in progress. */
    /* Maximum number of records in one request to the primary datacenter, unless it is a list. */
    ACL_FETCH_IDS_MAX = 256,
    /* Maximum size of a response from the primary datacenter, such as the list of its tokens. */
    ACL_FETCH_BYTES_MAX = 64 * 1024 * 1024,
    ACL_FETCH_LIST_MS = 60 * 1000, /* Timeout of the requests of ACL replication. */
    ACL_FETCH_TOKEN_MS = 3000, /* Timeout of a request to the primary that a client waits for. */
};

const char *const acl_list_targets[ACL_TABLES] = {"/v1/acl/policies?" ACL_PRIMARY_PARAM,
                                                  "/v1/acl/roles?" ACL_PRIMARY_PARAM,
                                                  "/v1/acl/tokens?global&" ACL_PRIMARY_PARAM};

static const char fetch_rewound_text[] =
    "the primary datacenter has gone back to an earlier state, as after a restore";

enum stage {
    STAGE_SOURCE,
    STAGE_TOKENS,
    STAGE_SECRETS,
    STAGE_ROLES,
    STAGE_POLICIES,
    STAGE_RULES,
    STAGE_SOURCE_AGAIN,
    STAGE_STORE,
};

struct acl_fetch {
    struct acl_fetch_options options;
    acl_fetch_done done; /* NULL once the fetch is cancelled. */
    void *context;
    enum stage stage;
    bool all, adopt, preview;
    bool proposing;
    bool failed; /* The result is final, and the fetch ends. */
    struct acl_source source;
    struct acl_replication_status status; /* as it was stored when the fetch began */
    bool rewound;  /* The primary datacenter's records may be older than the copies. */
    bool reported; /* An adoption has proposed its status. */
    uint64_t base_index;
    struct acl_fetched fetched;
    json_t *queue; /* The requests of this stage, each as [target, token, body]. */
    size_t sent, pending;
    struct fetch_call {
        struct acl_fetch *fetch;
        struct upstream_call *call;
    } calls[ACL_FETCH_CALLS_MAX];
    struct buffer changes; /* The differences, as strings that each fit into one command. */
    struct reader unstored;
    struct acl_fetch_result result;
};

static void fetch_advance(struct acl_fetch *fetch);

static void fetch_fail(struct acl_fetch *fetch, enum acl_replication_state state, const char *what,
                       struct slice why)
{
    if (!fetch->failed) {
        fetch->failed = true;
        fetch->result.state = state;
        (void)errmsg_set(&fetch->result.error, 0, "%s%.*s", what,
                         why.size < 200 ? (int)why.size : 200, why.data);
    }
}

static void fetch_check(struct acl_fetch *fetch, int rc)
{
    if (rc != STORE_OK) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING, store_strerror(rc), SLICE_EMPTY);
    }
}

/* --- requests --- */

static void request_add(struct acl_fetch *fetch, const char *target, struct slice token,
                        struct slice body)
{
    json_t *request = json_array();

    (void)json_array_append_new(request, json_string_nocheck(target));
    (void)json_array_append_new(request, json_stringn_nocheck(token.data, token.size));
    (void)json_array_append_new(request, json_stringn_nocheck(body.data, body.size));
    const bool whole = json_array_size(request) == 3;

    if (json_array_append_new(fetch->queue, request) != 0 || !whole) {
        fetch_check(fetch, STORE_ENOMEM);
    }
}

static struct slice replication_token(const struct acl_fetch *fetch)
{
    return slice_from_text(fetch->options.config->acl.tokens[ACL_USE_REPLICATION]);
}

/* Requests the records whose IDs are the keys of `ids`. With `own_secret`, they are policies or
 * roles of that token, which may read them without any permission. */
static void request_records(struct acl_fetch *fetch, enum acl_table table, json_t *ids,
                            struct slice own_secret)
{
    const bool tokens = table == ACL_TOKENS;
    const char *quote = own_secret.size > 0 ? "" : "\"";
    struct buffer list = {0}, text = {0};
    size_t count = 0;
    const char *id;
    json_t *unused;

    json_object_foreach(ids, id, unused)
    {
        buffer_printf(&list, "%s%s%s%s", list.size > 0 ? "," : "", quote, id, quote);
        if (++count % ACL_FETCH_IDS_MAX != 0 && count < json_object_size(ids)) {
            continue;
        }
        buffer_clear(&text);
        if (own_secret.size > 0) {
            buffer_printf(&text, "/v1/internal/acl/%s/%.*s%c",
                          table == ACL_ROLES ? "roles" : "policies", (int)list.size, list.data, 0);
        } else {
            buffer_printf(&text, "{\"%s\":[%.*s]}", tokens ? "AccessorIDs" : "PolicyIDs",
                          (int)list.size, list.data);
        }
        if (list.failed || text.failed) {
            fetch_check(fetch, STORE_ENOMEM);
        } else if (own_secret.size > 0) {
            request_add(fetch, text.data, own_secret, SLICE_EMPTY);
        } else {
            request_add(fetch,
                        tokens ? "/v1/internal/acl/token-batch" : "/v1/internal/acl/policy-batch",
                        replication_token(fetch), buffer_slice(&text));
        }
        buffer_clear(&list);
    }
    buffer_deinit(&list);
    buffer_deinit(&text);
}

static void id_add(struct acl_fetch *fetch, json_t *ids, const char *id)
{
    if (json_object_set_new(ids, id, json_true()) != 0) {
        fetch_check(fetch, STORE_ENOMEM);
    }
}

/* --- stages --- */

static void plan_tokens(struct acl_fetch *fetch, struct store_txn *txn)
{
    struct acl_record token;
    struct acl_scan scan;

    if (fetch->result.listed) {
        request_add(fetch, acl_list_targets[ACL_TOKENS], replication_token(fetch), SLICE_EMPTY);
        return;
    }
    request_add(fetch, ACL_SOURCE_TARGET, SLICE_LITERAL(ACL_ANONYMOUS_SECRET), SLICE_EMPTY);
    acl_scan_begin(&scan, txn, ACL_TOKEN);
    while (acl_scan_next(&scan, &token)) {
        if (!token.local && !slice_equal(token.id, SLICE_LITERAL(ACL_ANONYMOUS_ID))) {
            request_add(fetch, ACL_SOURCE_TARGET, token.name, SLICE_EMPTY);
        }
    }
    acl_scan_end(&scan);
}

/* A list has no secrets and no rules. Requests those that are needed and not known. */
static void plan_missing(struct acl_fetch *fetch, struct store_txn *txn, enum acl_table table)
{
    json_t *ids = json_object();
    const char *id;
    json_t *record;

    json_object_foreach(fetch->fetched.records[table], id, record)
    {
        if (!acl_fetched_complete(txn, table, record) &&
            acl_replicates(fetch->options.config, table)) {
            id_add(fetch, ids, id);
        }
    }
    request_records(fetch, table, ids, SLICE_EMPTY);
    json_decref(ids);
}

static void plan_links(struct acl_fetch *fetch, const json_t *links, json_t *seen, json_t *ids)
{
    for (size_t i = 0; i < json_array_size(links); i++) {
        const struct slice id = json_slice(json_object_get(json_array_get(links, i), "ID"));

        if (uuid_parse(id, &(struct uuid){0}) && json_object_get(seen, id.data) == NULL) {
            id_add(fetch, seen, id.data);
            id_add(fetch, ids, id.data);
        }
    }
}

/* Requests each role or policy that a fetched token uses, with the secret of one such token. */
static void plan_own(struct acl_fetch *fetch, enum acl_table table)
{
    json_t *seen = json_object(), *ids = json_object();
    const char *id;
    json_t *token;

    json_object_foreach(fetch->fetched.records[ACL_TOKENS], id, token)
    {
        const struct slice secret = json_slice(json_object_get(token, "SecretID"));
        const json_t *roles = json_object_get(token, "Roles");

        if (!acl_secret_usable(secret)) {
            continue;
        }
        plan_links(fetch, table == ACL_ROLES ? roles : json_object_get(token, "Policies"), seen,
                   ids);
        for (size_t i = 0; table == ACL_POLICIES && i < json_array_size(roles); i++) {
            const json_t *role = json_object_get(fetch->fetched.records[ACL_ROLES],
                                                 json_get_text(json_array_get(roles, i), "ID"));

            plan_links(fetch, json_object_get(role, "Policies"), seen, ids);
        }
        request_records(fetch, table, ids, secret);
        (void)json_object_clear(ids); /* If `ids` is NULL, id_add has reported that. */
    }
    json_decref(seen);
    json_decref(ids);
}

static void plan_store(struct acl_fetch *fetch, struct store_txn *txn)
{
    struct acl_fetched *fetched = &fetch->fetched;
    struct acl_difference difference = {.out = &fetch->changes};
    const bool first = fetch->adopt || !acl_source_is_stored(txn);

    fetched->whole[ACL_POLICIES] = fetched->whole[ACL_ROLES] = fetch->result.listed;
    fetched->whole[ACL_TOKENS] = fetch->all;
    acl_difference(fetched, txn, wall_now_ms(), &difference);
    if (!store_ok(txn)) {
        return; /* A false difference must not stop the replication. */
    }
    fetch->result.written = difference.written;
    fetch->result.outdated = difference.outdated;
    fetch->result.removed = difference.removed;
    if (difference.skipped.text[0] != '\0') {
        fetch->result.state = ACL_REPLICATION_FAILING;
        fetch->result.error = difference.skipped;
    }
    fetch->failed |= fetch->adopt && fetch->result.state != ACL_REPLICATION_HEALTHY;
    /* A restore that has changed no record does no harm. */
    if (fetch->rewound && !fetch->adopt && (!fetch->all || fetch->changes.size > 0)) {
        fetch_fail(fetch, ACL_REPLICATION_STOPPED, fetch_rewound_text, SLICE_EMPTY);
    }
    if (fetch->all && first && fetch->changes.size == 0) {
        buffer_put_string(&fetch->changes, SLICE_EMPTY); /* Store only the source. */
    }
    store_require_memory(txn, !fetch->changes.failed);
    fetch->unstored = reader_from(fetch->preview ? SLICE_EMPTY : buffer_slice(&fetch->changes));
}

static void stage_plan(struct acl_fetch *fetch, struct store_txn *txn)
{
    const enum acl_table linked = fetch->stage == STAGE_ROLES ? ACL_ROLES : ACL_POLICIES;

    switch (fetch->stage) {
    case STAGE_SOURCE:
    case STAGE_SOURCE_AGAIN:
        request_add(fetch, ACL_SOURCE_TARGET, SLICE_LITERAL(ACL_ANONYMOUS_SECRET), SLICE_EMPTY);
        break;
    case STAGE_TOKENS:
        plan_tokens(fetch, txn);
        break;
    case STAGE_SECRETS:
    case STAGE_RULES:
        if (fetch->result.listed) {
            plan_missing(fetch, txn, fetch->stage == STAGE_SECRETS ? ACL_TOKENS : ACL_POLICIES);
        }
        break;
    case STAGE_ROLES:
    case STAGE_POLICIES:
        if (fetch->result.listed) {
            request_add(fetch, acl_list_targets[linked], replication_token(fetch), SLICE_EMPTY);
        } else {
            plan_own(fetch, linked);
        }
        break;
    case STAGE_STORE:
        plan_store(fetch, txn);
        break;
    }
}

static void stage_begin(struct acl_fetch *fetch, enum stage stage)
{
    struct store_txn txn;

    fetch->stage = stage;
    fetch->sent = 0;
    (void)json_array_clear(fetch->queue);
    store_read_begin(fetch->options.store, &txn);
    stage_plan(fetch, &txn);
    fetch_check(fetch, store_read_end(&txn));
}

/* --- responses --- */

/* Notes the index that the primary datacenter reports for `table`. A restore makes Consul's indexes
 * go backwards. */
static void index_take(struct acl_fetch *fetch, enum acl_table table, uint64_t index)
{
    fetch->rewound |= index < fetch->status.indexes[table];
    if (fetch->result.indexes[table] == 0) {
        fetch->result.indexes[table] = index;
    }
}

static void source_take(struct acl_fetch *fetch, const json_t *anonymous, uint64_t index)
{
    const struct acl_source before = fetch->source;
    const uint64_t copied = fetch->status.indexes[ACL_TOKENS];
    struct store_txn txn;
    struct errmsg err;

    if (!acl_source_parse(anonymous, &fetch->source)) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING, "the anonymous token is malformed", SLICE_EMPTY);
        return;
    }
    fetch->result.consul = uuid_is_zero(&fetch->source.cluster);
    index_take(fetch, ACL_TOKENS, index);
    /* Proconsul's indexes keep growing, so it reports its restores. */
    fetch->rewound |= copied > 0 && json_get_u64(anonymous, "RestoreIndex") > copied;
    if (fetch->stage != STAGE_SOURCE && fetch->all &&
        memcmp(&before, &fetch->source, sizeof(before)) != 0) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING, "another cluster has responded", SLICE_EMPTY);
    }
    if (fetch->adopt) {
        return;
    }
    store_read_begin(fetch->options.store, &txn);
    if (!acl_source_is_accepted(&txn, &fetch->source, &err) && store_ok(&txn)) {
        fetch_fail(fetch, ACL_REPLICATION_STOPPED, err.text, SLICE_EMPTY);
    }
    fetch_check(fetch, store_read_end(&txn));
}

static void take_response(struct acl_fetch *fetch, const struct upstream_response *response)
{
    const enum acl_table table = fetch->stage <= STAGE_SECRETS ? ACL_TOKENS
                                 : fetch->stage == STAGE_ROLES ? ACL_ROLES
                                                               : ACL_POLICIES;
    const bool batch = fetch->stage == STAGE_SECRETS || fetch->stage == STAGE_RULES;
    const bool list = fetch->result.listed && !batch;
    json_t *json = acl_fetched_parse(response->body);

    if (fetch->stage == STAGE_SOURCE || fetch->stage == STAGE_SOURCE_AGAIN) {
        source_take(fetch, json, response->index);
    } else if (!acl_fetched_add(&fetch->fetched, table, json, !list)) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING, "the primary datacenter sent a malformed record",
                   SLICE_EMPTY);
    } else if (list) {
        index_take(fetch, table, response->index);
    }
    json_decref(json);
}

/* Handles a 403. Returns false if the fetch cannot continue. A replication token that lacks a
 * permission must not stop revocations, so the fetch continues with what it can read. */
static bool denial_take(struct acl_fetch *fetch, struct slice text)
{
    static const struct slice unknown = SLICE_LITERAL("ACL not found");

    if (fetch->stage == STAGE_TOKENS && !fetch->result.listed) {
        return text.size > 0 && memmem(text.data, text.size, unknown.data, unknown.size) != NULL;
    }
    if (!fetch->result.listed || (fetch->stage != STAGE_TOKENS && fetch->stage != STAGE_SECRETS)) {
        return false;
    }
    fetch->result.state = ACL_REPLICATION_FAILING;
    (void)errmsg_set(&fetch->result.error, 0,
                     "the primary datacenter rejects acl.tokens.replication, which needs acl = "
                     "\"%s\": %.*s",
                     fetch->options.config->acl.token_replication ? "write" : "read",
                     text.size < 200 ? (int)text.size : 200, text.data);
    if (fetch->stage == STAGE_TOKENS) {
        fetch->result.listed = false;
        stage_begin(fetch, STAGE_TOKENS);
    }
    return true;
}

static void fetch_on_response(void *context, const struct upstream_response *response)
{
    struct fetch_call *slot = context;
    struct acl_fetch *fetch = slot->fetch;

    slot->call = NULL;
    fetch->pending--;
    if (response->status == 200) {
        take_response(fetch, response);
    } else if (response->status != 403 || !denial_take(fetch, response->body)) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING,
                   "a request to the primary datacenter failed: ", response->body);
    }
    fetch_advance(fetch);
}

static void fetch_send(struct acl_fetch *fetch)
{
    for (struct fetch_call *slot = fetch->calls;
         slot < fetch->calls + ACL_FETCH_CALLS_MAX && !fetch->failed &&
         fetch->sent < json_array_size(fetch->queue);
         slot++) {
        if (slot->call != NULL) {
            continue;
        }
        const json_t *queued = json_array_get(fetch->queue, fetch->sent++);
        const struct slice body = json_slice(json_array_get(queued, 2));
        const struct upstream_request request = {.method = body.size > 0 ? "POST" : "GET",
                                                 .target = json_slice(json_array_get(queued, 0)),
                                                 .token = json_slice(json_array_get(queued, 1)),
                                                 .body = body,
                                                 .timeout_ms = fetch->all ? ACL_FETCH_LIST_MS
                                                                          : ACL_FETCH_TOKEN_MS,
                                                 .response_bytes_max = ACL_FETCH_BYTES_MAX,
                                                 .repeatable = true};

        slot->fetch = fetch;
        slot->call = router_call(fetch->options.router,
                                 slice_from_text(fetch->options.config->primary_datacenter),
                                 &request, fetch_on_response, slot);
        fetch->pending += slot->call != NULL;
        fetch_check(fetch, slot->call == NULL ? STORE_ENOMEM : STORE_OK);
    }
}

/* --- storing --- */

static void fetch_on_stored(void *context, enum consensus_error error,
                            const struct command_result *result)
{
    struct acl_fetch *fetch = context;
    struct store_txn txn;

    fetch->proposing = false;
    if (fetch->done == NULL) {
        acl_fetch_cancel(fetch);
        return;
    }
    if (error != CONSENSUS_OK || result->status != COMMAND_DONE) {
        fetch_fail(fetch, ACL_REPLICATION_FAILING, "cannot store the records: ",
                   slice_from_text(error != CONSENSUS_OK ? consensus_strerror(error)
                                                         : result->error.text));
    } else if (result->ok) {
        store_read_begin(fetch->options.store, &txn);
        const uint64_t offset = restore_index_offset(&txn);

        /* After an error, the older index only causes another round. */
        if (store_read_end(&txn) == STORE_OK) {
            fetch->result.local_index = result->index + offset;
        }
    }
    fetch_advance(fetch);
}

/* Proposes the next part of the changes. An adoption then stores its status, because the leader's
 * next round could otherwise find new changes and stop again. */
static void fetch_store_next(struct acl_fetch *fetch)
{
    struct buffer command = {0};

    if (fetch->unstored.at < fetch->unstored.end) {
        const struct acl_copy copy = {.source = fetch->source,
                                      .base_index = fetch->base_index,
                                      .adopt = fetch->adopt,
                                      .changes = reader_string(&fetch->unstored)};

        command_encode_acl_copy(&command, &copy);
    } else if (fetch->adopt && !fetch->preview && !fetch->reported) {
        fetch->reported = true;
        fetch->status.state = ACL_REPLICATION_HEALTHY;
        fetch->status.success_ms = wall_now_ms();
        memcpy(fetch->status.indexes, fetch->result.indexes, sizeof(fetch->status.indexes));
        command_encode_acl_status(&command, &fetch->status);
    } else {
        return;
    }
    fetch->proposing = true;
    /* The consensus module rejects an empty command, which reports the lack of memory. */
    consensus_propose(fetch->options.consensus,
                      command.failed ? SLICE_EMPTY : buffer_slice(&command), fetch_on_stored,
                      fetch);
    buffer_deinit(&command);
}

/* --- life cycle --- */

void acl_fetch_cancel(struct acl_fetch *fetch)
{
    if (fetch == NULL) {
        return;
    }
    fetch->done = NULL;
    if (fetch->proposing) {
        return;
    }
    for (size_t i = 0; i < ACL_FETCH_CALLS_MAX; i++) {
        upstream_cancel(fetch->calls[i].call);
    }
    acl_fetched_deinit(&fetch->fetched);
    json_decref(fetch->queue);
    buffer_deinit(&fetch->changes);
    free(fetch);
}

/* Sends the queued requests and begins the following stages. Returns false if there is nothing to
 * wait for. */
static bool fetch_run(struct acl_fetch *fetch)
{
    for (fetch_send(fetch); !fetch->failed && fetch->pending == 0; fetch_send(fetch)) {
        if (fetch->stage == STAGE_STORE) {
            fetch_store_next(fetch);
            return fetch->proposing;
        }
        if (fetch->stage == STAGE_TOKENS && !fetch->all &&
            json_object_size(fetch->fetched.records[ACL_TOKENS]) == 0) {
            return false; /* The primary datacenter has no such token. */
        }
        stage_begin(fetch, fetch->stage + 1);
    }
    return !fetch->failed;
}

static void fetch_advance(struct acl_fetch *fetch)
{
    if (!fetch_run(fetch)) {
        fetch->result.complete = !fetch->failed;
        fetch->done(fetch->context, &fetch->result);
        acl_fetch_cancel(fetch);
    }
}

static struct acl_fetch *fetch_new(const struct acl_fetch_options *options, acl_fetch_done done,
                                   void *context)
{
    struct acl_fetch *fetch = calloc(1, sizeof(*fetch));
    struct store_txn txn;

    if (fetch == NULL) {
        return NULL;
    }
    fetch->options = *options;
    fetch->done = done;
    fetch->context = context;
    fetch->queue = json_array();
    fetch->result.state = ACL_REPLICATION_HEALTHY;
    store_read_begin(options->store, &txn);
    fetch->base_index = acl_index(&txn);
    fetch->status = acl_replication_status_get(&txn);
    fetch_check(fetch, store_read_end(&txn));
    /* Later writes raise Consul's indexes again, which must not end the stop. */
    fetch->rewound = fetch->status.state == ACL_REPLICATION_STOPPED &&
                     strcmp(fetch->status.error.text, fetch_rewound_text) == 0;
    fetch->result.local_index = fetch->base_index;
    fetch_check(fetch, acl_fetched_init(&fetch->fetched) ? STORE_OK : STORE_ENOMEM);
    return fetch;
}

static struct acl_fetch *fetch_start(struct acl_fetch *fetch)
{
    if (!fetch_run(fetch)) {
        acl_fetch_cancel(fetch);
        return NULL;
    }
    return fetch;
}

struct acl_fetch *acl_fetch_all(const struct acl_fetch_options *options, enum acl_fetch_mode mode,
                                acl_fetch_done done, void *context)
{
    struct acl_fetch *fetch = fetch_new(options, done, context);

    if (fetch == NULL) {
        return NULL;
    }
    fetch->all = true;
    fetch->adopt = mode != ACL_FETCH_FOLLOW;
    fetch->preview = mode == ACL_FETCH_PREVIEW;
    fetch->result.listed = acl_replicates(options->config, ACL_POLICIES);
    stage_begin(fetch, STAGE_SOURCE);
    return fetch_start(fetch);
}

struct acl_fetch *acl_fetch_token(const struct acl_fetch_options *options, struct slice secret,
                                  acl_fetch_done done, void *context)
{
    struct acl_fetch *fetch = fetch_new(options, done, context);

    if (fetch == NULL) {
        return NULL;
    }
    fetch->stage = STAGE_TOKENS;
    request_add(fetch, ACL_SOURCE_TARGET, secret, SLICE_EMPTY);
    return fetch_start(fetch);
}

struct acl_fetch *acl_fetch_written(const struct acl_fetch_options *options, enum acl_table table,
                                    struct slice id, struct slice json, acl_fetch_done done,
                                    void *context)
{
    struct acl_fetch *fetch = fetch_new(options, done, context);

    if (fetch == NULL) {
        return NULL;
    }
    json_t *record = json.size > 0 ? acl_fetched_parse(json) : NULL;

    fetch->failed |= !(json.size > 0 ? acl_fetched_add(&fetch->fetched, table, record, true)
                                     : acl_fetched_remove(&fetch->fetched, table, id));
    json_decref(record);
    /* A revocation takes effect even if another fetch rewrites the record meanwhile. */
    fetch->base_index = json.size > 0 ? fetch->base_index : UINT64_MAX;
    fetch->stage = STAGE_SECRETS;
    return fetch_start(fetch);
}
