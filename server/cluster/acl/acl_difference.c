/* Compares the ACL records of the primary datacenter with the stored copies. */

#include "server/cluster/acl/acl_difference.h"

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/state/json/acl_json.h"

static const enum acl_kind kinds[ACL_TABLES] = {ACL_POLICY, ACL_ROLE, ACL_TOKEN};

/* Returns the member that a list omits, or NULL if the list has whole records. */
static const char *detail_of(enum acl_table table)
{
    return table == ACL_TOKENS ? "SecretID" : table == ACL_POLICIES ? "Rules" : NULL;
}

/* --- parsing --- */

bool acl_fetched_init(struct acl_fetched *fetched)
{
    bool ok = true;

    for (size_t table = 0; table < ACL_TABLES; table++) {
        fetched->records[table] = json_object();
        ok = ok && fetched->records[table] != NULL;
    }
    return ok;
}

void acl_fetched_deinit(struct acl_fetched *fetched)
{
    for (size_t table = 0; table < ACL_TABLES; table++) {
        json_decref(fetched->records[table]);
    }
}

json_t *acl_fetched_parse(struct slice body)
{
    struct buffer repaired = {0};

    body = json_repair(&repaired, body) ? buffer_slice(&repaired) : body;
    json_t *json = repaired.failed || body.size == 0
                       ? NULL
                       : json_loadb(body.data, body.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);

    buffer_deinit(&repaired);
    return json;
}

/* Parses a timestamp. A missing one is 0. */
static bool time_of(const json_t *object, const char *name, uint64_t *ms)
{
    *ms = 0;
    return json_get_slice(object, name).size == 0 || wall_parse(json_get_slice(object, name), ms);
}

static uint64_t hash_of(const json_t *policy)
{
    struct buffer bytes = {0};
    const bool ok = json_base64_decode(&bytes, json_get_slice(policy, "Hash"), NULL);
    struct reader it = reader_from(buffer_slice(&bytes));
    const uint64_t hash = reader_u64(&it);

    buffer_deinit(&bytes);
    return ok ? hash : 0;
}

bool acl_source_parse(const json_t *anonymous, struct acl_source *out)
{
    const struct slice cluster = json_get_slice(anonymous, "ClusterID");

    *out = (struct acl_source){0};
    return slice_equal(json_get_slice(anonymous, "AccessorID"), SLICE_LITERAL(ACL_ANONYMOUS_ID)) &&
           time_of(anonymous, "CreateTime", &out->created_ms) &&
           (cluster.size == 0 || uuid_parse(cluster, &out->cluster));
}

bool acl_secret_usable(struct slice secret)
{
    return secret.size > 0 && acl_secret_valid(secret) &&
           !slice_equal(secret, SLICE_LITERAL("<hidden>"));
}

static bool record_add(struct acl_fetched *fetched, enum acl_table table, json_t *record,
                       bool detailed)
{
    const struct slice id = json_get_slice(record, table == ACL_TOKENS ? "AccessorID" : "ID");
    const char *detail = detail_of(table);

    /* A legacy token has rules of its own. Without them it could allow more than it should. */
    if (table == ACL_TOKENS && json_is_object(record) &&
        (json_is_true(json_object_get(record, "Local")) || id.size == 0 ||
         json_is_true(json_object_get(record, "Legacy")) ||
         json_get_slice(record, "Rules").size > 0)) {
        return true;
    }
    if (detail != NULL && !detailed) {
        (void)json_object_del(record, detail); /* It is usually missing. */
    } else if (detail != NULL && json_object_get(record, detail) == NULL &&
               json_object_set_new(record, detail, json_string("")) != 0) {
        return false;
    }
    return uuid_parse(id, &(struct uuid){0}) &&
           json_object_set(fetched->records[table], id.data, record) == 0;
}

bool acl_fetched_add(struct acl_fetched *fetched, enum acl_table table, json_t *json, bool detailed)
{
    bool ok = json_is_array(json) || json_is_null(json);

    if (json_is_object(json)) {
        return detailed && record_add(fetched, table, json, true);
    }
    for (size_t i = 0; ok && i < json_array_size(json); i++) {
        ok = record_add(fetched, table, json_array_get(json, i), detailed);
    }
    return ok;
}

bool acl_fetched_remove(struct acl_fetched *fetched, enum acl_table table, struct slice id)
{
    char text[UUID_TEXT_BYTES + 1];

    return uuid_parse(id, &(struct uuid){0}) && slice_copy_text(id, text, sizeof(text)) &&
           json_object_set_new(fetched->records[table], text, json_null()) == 0;
}

bool acl_fetched_complete(struct store_txn *txn, enum acl_table table, json_t *record)
{
    const bool token = table == ACL_TOKENS;
    const struct slice id = json_get_slice(record, token ? "AccessorID" : "ID");
    struct slice detail = SLICE_LITERAL(ACL_ANONYMOUS_SECRET);
    struct acl_record stored;
    uint64_t created_ms;

    if (!token || !slice_equal(id, SLICE_LITERAL(ACL_ANONYMOUS_ID))) {
        /* A token that was deleted and created again may have the same ID and another secret. */
        if (!acl_find_by_id(txn, kinds[table], id, &stored) || stored.local ||
            (token ? !time_of(record, "CreateTime", &created_ms) || created_ms != stored.created_ms
                   : stored.source_hash == 0 || stored.source_hash != hash_of(record))) {
            return false;
        }
        detail = token ? stored.name : stored.rules;
    }
    return json_object_set_new(
               record, detail_of(table),
               json_stringn_nocheck(detail.size > 0 ? detail.data : "", detail.size)) == 0;
}

/* --- comparing --- */

struct comparison {
    const struct acl_fetched *fetched;
    struct store_txn *txn;
    uint64_t now_ms;
    struct acl_difference *difference;
    struct buffer changes; /* Those of the command that is being built. */
    json_t *linked;        /* The IDs that the fetched tokens and roles link to. */
    enum acl_table table;
};

static void changes_flush(struct comparison *comparison)
{
    if (comparison->changes.size > 0) {
        buffer_put_string(comparison->difference->out, buffer_slice(&comparison->changes));
    }
    store_require_memory(comparison->txn,
                         !comparison->changes.failed && !comparison->difference->out->failed);
    buffer_clear(&comparison->changes);
}

static void change_add(struct comparison *comparison, const struct acl_record *record, bool remove)
{
    acl_copy_add(&comparison->changes, record, remove);
    comparison->difference->removed += remove;
    comparison->difference->written += !remove;
    if (comparison->changes.size >= ACL_COPY_BYTES) {
        changes_flush(comparison);
    }
}

/* Returns true if `json` is a whole record, as opposed to a deletion or a record that disappeared
 * before its secret or rules were read. */
static bool is_present(const struct comparison *comparison, const json_t *json)
{
    const char *detail = detail_of(comparison->table);

    return json_is_object(json) && (detail == NULL || json_object_get(json, detail) != NULL);
}

/* Removes the names from a list of links, so that renaming a target does not change the holder.
 * Returns false if a target is neither fetched nor stored. */
static bool links_prepare(struct comparison *comparison, enum acl_table table, json_t *links)
{
    struct acl_record target;
    bool found = true;

    for (size_t i = 0; i < json_array_size(links); i++) {
        json_t *link = json_array_get(links, i);
        const struct slice id = json_get_slice(link, "ID");

        (void)json_object_del(link, "Name"); /* It may be missing. */
        if (json_object_set_new_nocheck(comparison->linked, id.data, json_true()) != 0) {
            store_fail(comparison->txn, STORE_ENOMEM);
        }
        found = found && (json_object_get(comparison->fetched->records[table], id.data) != NULL ||
                          acl_find_by_id(comparison->txn, kinds[table], id, &target));
    }
    return found;
}

static int form_fill(struct acl_form *form, enum acl_kind kind, const json_t *json,
                     struct errmsg *err)
{
    const bool token = kind == ACL_TOKEN;

    *form = (struct acl_form){.record = {.kind = kind,
                                         .id = json_get_slice(json, token ? "AccessorID" : "ID"),
                                         .name = json_get_slice(json, token ? "SecretID" : "Name"),
                                         .description = json_get_slice(json, "Description")},
                              .imported = true};
    if (kind == ACL_POLICY) {
        form->record.rules = json_get_slice(json, "Rules");
        form->record.source_hash = hash_of(json);
        form->datacenters = json_object_get(json, "Datacenters");
    } else {
        form->policies = json_object_get(json, "Policies");
        form->roles = token ? json_object_get(json, "Roles") : NULL;
        form->services = json_object_get(json, "ServiceIdentities");
        form->nodes = json_object_get(json, "NodeIdentities");
        form->templates = json_object_get(json, "TemplatedPolicies");
    }
    const json_t *lists[] = {form->policies, form->roles, form->services, form->nodes,
                             form->templates};

    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        if (json_array_size(lists[i]) > ACL_LINKS_MAX) {
            return errmsg_set(err, -1, "a list has more than %d items", ACL_LINKS_MAX);
        }
    }
    if (token ? !acl_secret_usable(form->record.name) ||
                    !time_of(json, "CreateTime", &form->record.created_ms) ||
                    !time_of(json, "ExpirationTime", &form->record.expires_ms)
              : form->record.name.size == 0 || form->record.name.size > ACL_NAME_BYTES_MAX) {
        return errmsg_set(err, -1, "its name, secret or timestamps are invalid");
    }
    return acl_form_pack(form, err);
}

static bool is_stored(struct store_txn *txn, const struct acl_record *record)
{
    struct buffer wanted = {0}, found = {0};
    struct acl_record stored;

    /* Search by name, because a record that has lost its name to another one must get it back. */
    if (!acl_find_by_name(txn, record->kind, record->name, &stored)) {
        return false;
    }
    stored.create_index = stored.modify_index = 0;
    acl_encode(&wanted, record);
    acl_encode(&found, &stored);
    const bool same = slice_equal(store_bytes(txn, &wanted), store_bytes(txn, &found));

    buffer_deinit(&wanted);
    buffer_deinit(&found);
    return same;
}

/* Handles a record that Proconsul cannot use. Its previous version stays. A new policy becomes one
 * that denies everything, because it may have been meant to deny something. */
static void record_skip(struct comparison *comparison, const struct acl_record *record,
                        const char *reason)
{
    struct acl_record stand_in;
    struct buffer compiled = {0};

    (void)errmsg_set(&comparison->difference->skipped, 0, "cannot copy %s %.*s: %.300s",
                     acl_kind_name(record->kind), (int)record->id.size, record->id.data, reason);
    if (record->kind != ACL_POLICY ||
        acl_find_by_id(comparison->txn, ACL_POLICY, record->id, &stand_in)) {
        return;
    }
    for (enum caller_resource resource = 0; resource < RESOURCE_PUBLIC; resource++) {
        permissions_put_rule(&compiled, resource, SLICE_EMPTY, true, ACCESS_DENY);
    }
    stand_in = (struct acl_record){
        .kind = ACL_POLICY,
        .id = record->id,
        .name = record->id,
        .description = SLICE_LITERAL("Denies everything, in place of a policy that is not valid"),
        .compiled = store_bytes(comparison->txn, &compiled)};
    change_add(comparison, &stand_in, false);
    buffer_deinit(&compiled);
}

static void compare_fetched(struct comparison *comparison, const json_t *json)
{
    const bool resolved =
        links_prepare(comparison, ACL_POLICIES, json_object_get(json, "Policies"));
    struct acl_form form;
    struct errmsg err;

    (void)links_prepare(comparison, ACL_ROLES, json_object_get(json, "Roles"));
    /* A role that is copied alone must not take permissions away until its policies arrive. */
    if (comparison->table == ACL_ROLES && !resolved && !comparison->fetched->whole[ACL_POLICIES]) {
        return;
    }
    if (form_fill(&form, kinds[comparison->table], json, &err) != 0) {
        record_skip(comparison, &form.record, err.text);
    } else if (acl_copy_collides(comparison->txn, &form.record)) {
        record_skip(comparison, &form.record, "a local token has the same accessor ID or secret");
    } else if (!acl_is_expired(form.record.expires_ms, comparison->now_ms) &&
               !is_stored(comparison->txn, &form.record)) {
        change_add(comparison, &form.record, false);
    }
    acl_form_deinit(&form);
}

static void compare_stored(struct comparison *comparison, const struct acl_record *stored)
{
    char id[UUID_TEXT_BYTES + 1];

    (void)slice_copy_text(stored->id, id, sizeof(id)); /* acl_decode accepts only UUIDs. */
    if (stored->local ||
        is_present(comparison,
                   json_object_get(comparison->fetched->records[comparison->table], id))) {
        return;
    }
    /* A list omits links to deleted records, so this one was deleted after its holder was listed.
     * The holder may have been given a replacement meanwhile, and must get that first. */
    if (comparison->table != ACL_TOKENS && json_object_get(comparison->linked, id) != NULL) {
        comparison->difference->outdated = true;
    } else {
        change_add(comparison, stored, true);
    }
}

void acl_difference(const struct acl_fetched *fetched, struct store_txn *txn, uint64_t now_ms,
                    struct acl_difference *difference)
{
    struct comparison comparison = {.fetched = fetched,
                                    .txn = txn,
                                    .now_ms = now_ms,
                                    .difference = difference,
                                    .linked = json_object()};
    const char *id;
    json_t *json;
    struct acl_record stored;
    struct acl_scan scan;

    for (enum acl_table table = 0; table < ACL_TABLES; table++) {
        comparison.table = table;
        json_object_foreach(fetched->records[table], id, json)
        {
            if (json_is_null(json)) {
                change_add(&comparison,
                           &(struct acl_record){.kind = kinds[table], .id = slice_from_text(id)},
                           true);
            } else if (is_present(&comparison, json)) {
                compare_fetched(&comparison, json);
            }
        }
    }
    for (enum acl_table table = 0; table < ACL_TABLES; table++) {
        if (!fetched->whole[table]) {
            continue;
        }
        comparison.table = table;
        acl_scan_begin(&scan, txn, kinds[table]);
        while (acl_scan_next(&scan, &stored)) {
            compare_stored(&comparison, &stored);
        }
        acl_scan_end(&scan);
    }
    changes_flush(&comparison);
    buffer_deinit(&comparison.changes);
    json_decref(comparison.linked);
}
