/* Storage of ACL tokens, policies and roles. STORE_ACL has three kinds of entries:
 * - the kind's letter and an ID -> the record;
 * - that letter in upper case and a name (for a token, the hash of its secret) -> the ID;
 * - "bootstrap" -> the index of the last bootstrap. */

#include "server/state/tables/acl.h"

#include <assert.h>
#include <endian.h>
#include <inttypes.h>
#include <openssl/sha.h>

#include "kv/util/ascii.h"
#include "kv/util/macros.h"
#include "server/state/tables/restore_record.h"
#include "server/state/tables/site_token.h"

#define ACL_INDEX_NAME SLICE_LITERAL("acl")
#define TEXT(slice) (int)(slice).size, (slice).data

/* --- records --- */

void acl_encode(struct buffer *out, const struct acl_record *record)
{
    buffer_put_u8(out, (uint8_t)record->kind);
    buffer_put_string(out, record->id);
    buffer_put_string(out, record->name);
    buffer_put_string(out, record->description);
    buffer_put_string(out, record->rules);
    buffer_put_string(out, record->compiled);
    buffer_put_strings(out, record->datacenters);
    buffer_put_strings(out, record->policies);
    buffer_put_strings(out, record->roles);
    buffer_put_strings(out, record->services);
    buffer_put_strings(out, record->nodes);
    buffer_put_u8(out, record->local);
    buffer_put_u64(out, record->created_ms);
    buffer_put_u64(out, record->expires_ms);
    buffer_put_u64(out, record->create_index);
    buffer_put_u64(out, record->modify_index);
    if (record->templates.count > 0 || record->expires_zone_minutes != 0) {
        buffer_put_strings(out, record->templates);
    }
    if (record->expires_zone_minutes != 0) {
        buffer_put_u16(out, (uint16_t)record->expires_zone_minutes);
    }
}

bool acl_decode(struct slice bytes, struct acl_record *out)
{
    struct reader it = reader_from(bytes);
    const uint8_t kind = reader_u8(&it);
    struct uuid id;

    out->kind = (enum acl_kind)kind;
    out->id = reader_string(&it);
    out->name = reader_string(&it);
    out->description = reader_string(&it);
    out->rules = reader_string(&it);
    out->compiled = reader_string(&it);
    out->datacenters = reader_strings(&it);
    out->policies = reader_strings(&it);
    out->roles = reader_strings(&it);
    out->services = reader_strings(&it);
    out->nodes = reader_strings(&it);
    out->local = reader_u8(&it) != 0;
    out->created_ms = reader_u64(&it);
    out->expires_ms = reader_u64(&it);
    out->create_index = reader_u64(&it);
    out->modify_index = reader_u64(&it);
    out->templates = it.at < it.end ? reader_strings(&it) : (struct strings){0};
    out->expires_zone_minutes = 0;
    if (it.at < it.end) {
        out->expires_zone_minutes = (int16_t)reader_u16(&it);
        it.failed |= out->expires_zone_minutes == 0;
    }
    return reader_done(&it) && (kind == ACL_POLICY || kind == ACL_ROLE || kind == ACL_TOKEN) &&
           uuid_parse(out->id, &id) &&
           out->name.size <= (kind == ACL_TOKEN ? ACL_SECRET_BYTES_MAX : ACL_NAME_BYTES_MAX) &&
           out->policies.count <= 2 * ACL_LINKS_MAX && out->roles.count <= 2 * ACL_LINKS_MAX;
}

const char *acl_kind_name(enum acl_kind kind)
{
    return kind == ACL_POLICY ? "policy" : kind == ACL_ROLE ? "role" : "token";
}

struct acl_record acl_anonymous(void)
{
    return (struct acl_record){.kind = ACL_TOKEN,
                               .id = SLICE_LITERAL(ACL_ANONYMOUS_ID),
                               .name = SLICE_LITERAL(ACL_ANONYMOUS_SECRET),
                               .description = SLICE_LITERAL("Anonymous Token")};
}

struct acl_key {
    char bytes[1 + ACL_NAME_BYTES_MAX + 1];
};

/* Builds a STORE_ACL key in `key`: the byte `letter`, followed by `text` in lower case. A text that
 * does not fit is truncated. The truncated key is still longer than any stored key, so it matches
 * no record. */
static struct slice key_of(struct acl_key *key, unsigned letter, struct slice text)
{
    size_t size = 1;

    key->bytes[0] = (char)letter;
    for (; size <= text.size && size < sizeof(key->bytes); size++) {
        key->bytes[size] = slice_lower(text.data[size - 1]);
    }
    return slice_from(key->bytes, size);
}

static struct slice key_of_name(struct acl_key *key, enum acl_kind kind, struct slice name)
{
    const struct slice plain = key_of(key, kind - 'a' + 'A', name);

    if (kind != ACL_TOKEN) {
        return plain;
    }
    const bool hashed = SHA256((const unsigned char *)name.data, name.size,
                               (unsigned char *)key->bytes + 1) != NULL;

    /* If hashing failed, this server would use a wrong key, and its state would diverge from that
     * of the other servers. */
    assert(hashed);
    return slice_from(key->bytes, 1 + SHA256_DIGEST_LENGTH);
}

bool acl_entry_valid(struct slice key, struct slice value)
{
    struct acl_record record;
    struct acl_key own;
    struct uuid id;

    if (slice_equal(key, ACL_BOOTSTRAP_KEY)) {
        return value.size == sizeof(uint64_t);
    }
    if (key.size > 0 && (key.data[0] == 'P' || key.data[0] == 'R' || key.data[0] == 'T')) {
        return key.size < sizeof(own.bytes) && uuid_parse(value, &id);
    }
    return acl_decode(value, &record) && slice_equal(key, key_of(&own, record.kind, record.id));
}

void acl_summary_add(struct acl_summary *summary, struct slice key, struct slice value)
{
    struct acl_record token;

    if (slice_equal(key, ACL_BOOTSTRAP_KEY)) {
        summary->bootstrapped = true;
    } else if (key.size > 0 && key.data[0] == ACL_TOKEN && acl_decode(value, &token) &&
               !slice_equal(token.id, SLICE_LITERAL(ACL_ANONYMOUS_ID))) {
        summary->has_tokens = true;
    }
}

void acl_put_entries(struct buffer *chunk, const struct acl_record *record)
{
    struct buffer bytes = {0};
    struct acl_key key;

    acl_encode(&bytes, record);
    restore_record_put(chunk, STORE_ACL, key_of(&key, record->kind, record->id),
                       buffer_slice(&bytes));
    restore_record_put(chunk, STORE_ACL, key_of_name(&key, record->kind, record->name), record->id);
    chunk->failed |= bytes.failed;
    buffer_deinit(&bytes);
}

/* Only strings with the length of an ID get a key, which is then no larger than they are. */
static void derive_links(struct buffer *keys, struct strings links, struct slice member)
{
    struct slice link;

    for (struct reader it = strings_begin(links); strings_next(&it, &link);) {
        if (link.size == UUID_TEXT_BYTES) {
            catalog_group_derive(keys, (struct catalog_group){CATALOG_GROUP_LINK, link}, member);
        }
    }
}

void acl_derive(struct buffer *keys, struct slice key, struct slice value)
{
    struct acl_record record;

    if (acl_decode(value, &record)) {
        derive_links(keys, record.policies, key);
        derive_links(keys, record.roles, key);
    }
}

/* --- reading --- */

bool acl_find_by_id(struct store_txn *txn, enum acl_kind kind, struct slice id,
                    struct acl_record *out)
{
    struct acl_key key;
    struct slice value;

    return store_find(txn, STORE_ACL, key_of(&key, kind, id), &value) &&
           store_require(txn, acl_decode(value, out));
}

bool acl_find_by_name(struct store_txn *txn, enum acl_kind kind, struct slice name,
                      struct acl_record *out)
{
    struct acl_key key;
    struct slice id;

    return store_find(txn, STORE_ACL, key_of_name(&key, kind, name), &id) &&
           acl_find_by_id(txn, kind, id, out);
}

bool acl_find_by_secret(struct store_txn *txn, struct slice secret, struct acl_record *out)
{
    struct site_grant grant;

    return acl_find_by_name(txn, ACL_TOKEN, secret, out) ||
           site_token_authenticate(txn, secret, out, &grant);
}

uint64_t acl_warning_ms(const struct acl_record *token)
{
    const uint64_t ahead_ms_max = UINT64_C(30) * 24 * 3600 * 1000;

    if (token->expires_ms <= token->created_ms) {
        return token->expires_ms;
    }
    const uint64_t ahead_ms = (token->expires_ms - token->created_ms) / 10;

    if (ahead_ms > ahead_ms_max) {
        return token->expires_ms - ahead_ms_max;
    }
    return token->expires_ms - ahead_ms;
}

bool acl_is_revoked(struct store_txn *txn, struct slice id)
{
    struct acl_record token;

    return acl_find_by_id(txn, ACL_TOKEN, id, &token) && token.expires_ms == ACL_REVOKED_MS;
}

void acl_scan_from(struct acl_scan *scan, struct store_txn *txn, enum acl_kind kind,
                   struct slice link, struct slice position)
{
    const bool linked = link.size == UUID_TEXT_BYTES && store_derives(txn, STORE_ACL);

    scan->letter = (char)kind;
    struct slice prefix = slice_from(&scan->letter, 1);

    if (linked) {
        prefix = catalog_group_key(&scan->links, (struct catalog_group){CATALOG_GROUP_LINK, link},
                                   prefix);
    }
    store_scan_from(&scan->scan, txn, linked ? STORE_DERIVED : STORE_ACL, prefix,
                    position.size > 0 ? position : prefix);
}

void acl_scan_begin(struct acl_scan *scan, struct store_txn *txn, enum acl_kind kind)
{
    acl_scan_from(scan, txn, kind, SLICE_EMPTY, SLICE_EMPTY);
}

bool acl_scan_next(struct acl_scan *scan, struct acl_record *out)
{
    struct store_txn *txn = scan->scan.txn;
    struct slice key, value;

    if (!store_scan_next(&scan->scan, &key, &value)) {
        return false;
    }
    if (scan->scan.table == STORE_DERIVED) {
        key = slice_from(key.data + CATALOG_GROUP_BYTES, key.size - CATALOG_GROUP_BYTES);
        store_require(txn, store_find(txn, STORE_ACL, key, &value));
    }
    return store_ok(txn) && store_require(txn, acl_decode(value, out));
}

void acl_scan_end(struct acl_scan *scan)
{
    store_scan_end(&scan->scan);
}

void acl_scan_pause(struct acl_scan *scan, struct buffer *position)
{
    struct slice key, value;

    buffer_clear(position);
    if (store_scan_next(&scan->scan, &key, &value)) {
        buffer_append_slice(position, key);
        store_require_memory(scan->scan.txn, !position->failed);
    }
    acl_scan_end(scan);
}

uint64_t acl_index(struct store_txn *txn)
{
    return store_index_get(txn, ACL_INDEX_NAME);
}

/* --- writing ---
 * A function that takes `err` and returns false has rejected the command and changed nothing. */

/* Resolves `*links`, a record's links to policies or to roles. Looks up the ID of each link that is
 * given by name, and removes duplicates. Afterwards `*links` borrows from `out`. A link to a
 * missing record is rejected, unless `err` is NULL, in which case the link is dropped. */
static bool links_resolve(struct store_txn *txn, enum acl_kind kind, struct strings *links,
                          struct buffer *out, struct errmsg *err)
{
    struct reader it = strings_begin(*links);
    struct acl_record target;
    struct slice id, name;

    *links = (struct strings){0};
    while (strings_next(&it, &id) && strings_next(&it, &name)) {
        const bool found = id.size > 0 ? acl_find_by_id(txn, kind, id, &target)
                                       : acl_find_by_name(txn, kind, name, &target);

        if (!found && err != NULL) {
            return errmsg_fail(err, "No such ACL %s with %s \"%.*s\"", acl_kind_name(kind),
                               id.size > 0 ? "ID" : "name", TEXT(id.size > 0 ? id : name));
        }
        if (found && !strings_contain(*links, target.id)) {
            strings_pack_add(out, target.id);
            strings_pack_add(out, SLICE_EMPTY);
            *links = strings_from_packed(store_bytes(txn, out), links->count + 2);
        }
    }
    return true;
}

/* Stores an ACL record under its ID and under its name. `before` is the stored version that the
 * record replaces, or NULL for a new record. */
static bool record_put(struct store_txn *txn, uint64_t index, struct acl_record record,
                       const struct acl_record *before, struct errmsg *err)
{
    struct buffer policies = {0}, roles = {0}, bytes = {0};
    struct acl_key key, name_key;
    const bool linked = links_resolve(txn, ACL_POLICY, &record.policies, &policies, err) &&
                        links_resolve(txn, ACL_ROLE, &record.roles, &roles, err);

    if (linked) {
        /* Encode now, because the first write invalidates slices read from the store. */
        const struct slice name = key_of_name(&name_key, record.kind, record.name);

        record.create_index = before == NULL ? index : before->create_index;
        record.modify_index = index;
        acl_encode(&bytes, &record);
        if (before != NULL) {
            store_delete(txn, STORE_ACL, key_of_name(&key, before->kind, before->name));
        }
        store_put(txn, STORE_ACL, name, record.id);
        store_put_buffer(txn, STORE_ACL, key_of(&key, record.kind, record.id), &bytes);
    }
    buffer_deinit(&policies);
    buffer_deinit(&roles);
    return linked;
}

static bool name_is_free(struct store_txn *txn, const struct acl_record *record, bool update,
                         struct errmsg *err)
{
    const char *title = record->kind == ACL_POLICY ? "Policy" : "Role";
    struct acl_record other;

    if (!acl_find_by_name(txn, record->kind, record->name, &other) ||
        slice_equal_nocase(other.id, record->id)) {
        return true;
    }
    return errmsg_fail(err, "Invalid %s: A %s with %s \"%.*s\" already exists", title,
                       update ? acl_kind_name(record->kind) : title, update ? "name" : "Name",
                       TEXT(record->name));
}

bool acl_token_id_is_taken(struct store_txn *txn, struct slice id)
{
    struct acl_record other;

    return acl_find_by_id(txn, ACL_TOKEN, id, &other) ||
           acl_find_by_name(txn, ACL_TOKEN, id, &other);
}

static bool apply_create(struct store_txn *txn, uint64_t index, const struct acl_record *record,
                         struct errmsg *err)
{
    if (record->kind != ACL_TOKEN) {
        if (!name_is_free(txn, record, false, err)) {
            return false;
        }
    } else if (acl_token_id_is_taken(txn, record->id)) {
        return errmsg_fail(err, "Invalid Token: AccessorID is already in use");
    } else if (acl_token_id_is_taken(txn, record->name) ||
               slice_equal_nocase(record->id, record->name)) {
        return errmsg_fail(err, "Invalid Token: SecretID is already in use");
    }
    return record_put(txn, index, *record, NULL, err);
}

/* Rejects an update that changes a token's secret, local flag or expiry time. Otherwise copies the
 * secret and the timestamps from `before` to `token`. */
static bool update_token(struct acl_record *token, const struct acl_record *before,
                         struct errmsg *err)
{
    if (token->name.size > 0 && !slice_equal(token->name, before->name)) {
        return errmsg_fail(err, "Changing a tokens SecretID is not permitted");
    }
    if (token->local != before->local) {
        return errmsg_fail(err, "cannot toggle local mode of %.*s", TEXT(token->id));
    }
    if (token->expires_ms != 0 && token->expires_ms != before->expires_ms) {
        return errmsg_fail(err, "Cannot change expiration time of %.*s", TEXT(token->id));
    }
    token->name = before->name;
    token->created_ms = before->created_ms;
    token->expires_ms = before->expires_ms;
    token->expires_zone_minutes = before->expires_zone_minutes;
    return true;
}

static bool apply_update(struct store_txn *txn, uint64_t index, struct acl_record record,
                         struct errmsg *err)
{
    struct acl_record before;

    if (!acl_find_by_id(txn, record.kind, record.id, &before)) {
        if (record.kind == ACL_TOKEN) {
            return errmsg_fail(err, "Cannot find token \"%.*s\"", TEXT(record.id));
        }
        return errmsg_fail(err, "cannot find %s %.*s", acl_kind_name(record.kind), TEXT(record.id));
    }
    if (slice_equal(record.id, SLICE_LITERAL(ACL_MANAGEMENT_ID)) &&
        (record.datacenters.count > 0 || !slice_equal(record.rules, before.rules))) {
        return errmsg_fail(err,
                           "Changing the %s the builtin global-management policy is not permitted",
                           record.datacenters.count > 0 ? "Datacenters of" : "Rules for");
    }
    const bool allowed = record.kind == ACL_TOKEN ? update_token(&record, &before, err)
                                                  : name_is_free(txn, &record, true, err);

    if (!allowed) {
        return false;
    }
    return record_put(txn, index, record, &before, err);
}

static bool apply_delete(struct store_txn *txn, const struct acl_record *record, struct errmsg *err)
{
    struct acl_record before;
    struct acl_key key;

    if (acl_find_by_id(txn, record->kind, record->id, &before)) {
        if (slice_equal(before.id, SLICE_LITERAL(ACL_MANAGEMENT_ID)) ||
            slice_equal(before.id, SLICE_LITERAL(ACL_ANONYMOUS_ID))) {
            return errmsg_fail(err, "Delete operation not permitted on the %s",
                               before.kind == ACL_TOKEN ? "anonymous token"
                                                        : "builtin global-management policy");
        }
        store_delete(txn, STORE_ACL, key_of_name(&key, before.kind, before.name));
    }
    store_delete(txn, STORE_ACL, key_of(&key, record->kind, record->id));
    return true;
}

static bool apply_revoke(struct store_txn *txn, uint64_t index, struct acl_record token,
                         struct errmsg *err)
{
    struct acl_record before;

    if (slice_equal(token.id, SLICE_LITERAL(ACL_ANONYMOUS_ID))) {
        return errmsg_fail(err, "Delete operation not permitted on the anonymous token");
    }
    if (acl_find_by_id(txn, ACL_TOKEN, token.id, &before)) {
        token.name = before.name;
    }
    token.expires_ms = ACL_REVOKED_MS;
    return record_put(txn, index, token, NULL, err);
}

struct acl_record acl_builtin_policy(enum caller_access access, struct buffer *rules,
                                     struct buffer *compiled)
{
    const bool write = access == ACCESS_WRITE;
    const char *level = write ? "write" : "read";

    for (enum caller_resource resource = 0; resource < RESOURCE_PUBLIC; resource++) {
        permissions_put_rule(compiled, resource, SLICE_EMPTY, true, access);
        if (!caller_resource_is_named(resource)) {
            buffer_printf(rules, "\n%s = \"%s\"", caller_resource_names[resource], level);
            continue;
        }
        buffer_printf(rules, "\n%s_prefix \"\" {\n\tpolicy = \"%s\"\n",
                      caller_resource_names[resource], level);
        if (resource == RESOURCE_SERVICE) {
            buffer_printf(rules, "\tintentions = \"%s\"\n", level);
        }
        buffer_append_char(rules, '}');
    }
    return (struct acl_record){
        .kind = ACL_POLICY,
        .id = slice_from_text(write ? ACL_MANAGEMENT_ID : ACL_READ_ONLY_ID),
        .name = slice_from_text(write ? "global-management" : ACL_READ_ONLY_NAME),
        .description = slice_from_text(
            write ? "Builtin Policy that grants unlimited access"
                  : "Builtin Policy that grants unlimited read-only access to all components"),
        .rules = buffer_slice(rules),
        .compiled = buffer_slice(compiled)};
}

/* Creates the global-management policy and the anonymous token, unless that policy exists. */
static void builtins_put(struct store_txn *txn, uint64_t index, uint64_t now_ms)
{
    struct acl_record anonymous = acl_anonymous();
    struct acl_record policy;
    struct buffer rules = {0}, compiled = {0};

    if (acl_find_by_id(txn, ACL_POLICY, SLICE_LITERAL(ACL_MANAGEMENT_ID), &policy)) {
        return;
    }
    policy = acl_builtin_policy(ACCESS_WRITE, &rules, &compiled);
    store_require_memory(txn, !rules.failed && !compiled.failed);
    record_put(txn, index, policy, NULL, NULL);
    buffer_deinit(&rules);
    buffer_deinit(&compiled);
    anonymous.created_ms = now_ms;
    record_put(txn, index, anonymous, NULL, NULL);
}

static void bootstrap_put(struct store_txn *txn, uint64_t index)
{
    const uint64_t bytes = htole64(index);

    store_put(txn, STORE_ACL, ACL_BOOTSTRAP_KEY, slice_from((const char *)&bytes, sizeof(bytes)));
}

static void apply_initialize(struct store_txn *txn, uint64_t index, struct acl_record token)
{
    struct buffer link = {0};

    builtins_put(txn, index, token.created_ms);
    if (token.name.size == 0 || acl_token_id_is_taken(txn, token.name)) {
        return;
    }
    strings_pack_add(&link, SLICE_LITERAL(ACL_MANAGEMENT_ID));
    strings_pack_add(&link, SLICE_EMPTY);
    token.policies = strings_from_packed(store_bytes(txn, &link), 2);
    token.roles = (struct strings){0};
    /* builtins_put has ensured that the policy exists. */
    record_put(txn, index, token, NULL, NULL);
    bootstrap_put(txn, index);
    buffer_deinit(&link);
}

int acl_check_bootstrap(struct store_txn *txn, uint64_t reset_index, struct errmsg *err)
{
    struct slice value;

    if (!store_find(txn, STORE_ACL, ACL_BOOTSTRAP_KEY, &value)) {
        return 0;
    }
    struct reader it = reader_from(value);
    const uint64_t last = reader_u64(&it);

    if (reset_index == 0) {
        return errmsg_set(
            err, ACL_EBOOTSTRAPPED,
            "Permission denied: ACL bootstrap no longer allowed (reset index: %" PRIu64 ")", last);
    }
    if (reset_index != last) {
        return errmsg_set(err, ACL_EINVAL,
                          "Invalid bootstrap reset index (specified %" PRIu64
                          ", reset index: %" PRIu64 ")",
                          reset_index, last);
    }
    return 0;
}

static bool apply_verb(struct store_txn *txn, uint64_t index, enum acl_verb verb,
                       const struct acl_record *record, struct errmsg *err)
{
    switch (verb) {
    case ACL_CREATE:
        return apply_create(txn, index, record, err);
    /* A cloned token has a randomly generated ID and secret, so they need no uniqueness check. */
    case ACL_CLONE:
        return record_put(txn, index, *record, NULL, NULL);
    case ACL_UPDATE:
        return apply_update(txn, index, *record, err);
    case ACL_DELETE:
        return apply_delete(txn, record, err);
    case ACL_REVOKE:
        return apply_revoke(txn, index, *record, err);
    case ACL_BOOTSTRAP:
    case ACL_INITIALIZE:
        apply_initialize(txn, index, *record);
        return true;
    }
    return store_fail(txn, STORE_ECORRUPT);
}

/* Returns the key under which a command is noted in STORE_TOPIC_ACL. It is empty if the command can
 * affect a token with another accessor ID. Site tokens depend on the records with reserved IDs, and
 * a secret that is not a UUID might hide a site token or the anonymous token. */
static struct slice change_key(enum acl_verb verb, const struct acl_record *record,
                               char key[UUID_TEXT_BYTES])
{
    const bool ordinary =
        verb == ACL_CREATE || verb == ACL_CLONE || verb == ACL_UPDATE || verb == ACL_DELETE;

    if (!ordinary || record->kind != ACL_TOKEN || record->id.size != UUID_TEXT_BYTES ||
        site_token_id_is_reserved(record->id) ||
        (record->name.size != 0 && record->name.size != UUID_TEXT_BYTES)) {
        return SLICE_EMPTY;
    }
    return slice_copy_lower(record->id, key);
}

int acl_apply(struct store_txn *txn, uint64_t index, enum acl_verb verb,
              const struct acl_record *record, struct errmsg *err)
{
    char key[UUID_TEXT_BYTES];

    if (verb == ACL_BOOTSTRAP) {
        const int refusal = acl_check_bootstrap(txn, record->modify_index, err);

        if (refusal != 0) {
            return refusal;
        }
    }
    if (!apply_verb(txn, index, verb, record, err)) {
        return ACL_EINVAL;
    }
    store_note(txn, STORE_TOPIC_ACL, change_key(verb, record, key));
    store_index_set(txn, ACL_INDEX_NAME, index);
    return 0;
}

void acl_set_index(struct store_txn *txn, uint64_t index)
{
    store_note(txn, STORE_TOPIC_ACL, SLICE_EMPTY);
    store_index_set(txn, ACL_INDEX_NAME, index);
}

void acl_set_bootstrapped(struct store_txn *txn, uint64_t index)
{
    if (!store_has(txn, STORE_ACL, ACL_BOOTSTRAP_KEY)) {
        bootstrap_put(txn, index);
    }
}

/* Removes the entry under a stored record's name, unless another record has taken that name. */
static void name_release(struct store_txn *txn, const struct acl_record *stored)
{
    struct acl_key key;
    struct slice id;
    const struct slice name = key_of_name(&key, stored->kind, stored->name);

    if (store_find(txn, STORE_ACL, name, &id) && slice_equal_nocase(id, stored->id)) {
        store_delete(txn, STORE_ACL, name);
    }
}

void acl_overwrite(struct store_txn *txn, uint64_t index, const struct acl_record *record,
                   bool remove)
{
    struct acl_record before, after = *record;
    struct buffer bytes = {0};
    struct acl_key key;
    const bool exists = acl_find_by_id(txn, record->kind, record->id, &before);

    if (exists) {
        name_release(txn, &before);
    }
    if (!remove) {
        after.create_index = exists ? before.create_index : index;
        after.modify_index = index;
        acl_encode(&bytes, &after);
        store_put(txn, STORE_ACL, key_of_name(&key, after.kind, after.name), after.id);
        store_put_buffer(txn, STORE_ACL, key_of(&key, after.kind, after.id), &bytes);
    } else if (exists) {
        store_delete(txn, STORE_ACL, key_of(&key, record->kind, record->id));
    }
}

void acl_lasting_save(struct store_txn *txn, struct buffer *out)
{
    struct acl_scan scan;
    struct acl_record token;

    acl_scan_begin(&scan, txn, ACL_TOKEN);
    while (acl_scan_next(&scan, &token)) {
        if (token.expires_ms == ACL_REVOKED_MS || site_token_id_is_reserved(token.id)) {
            const size_t start = buffer_string_begin(out);

            acl_encode(out, &token);
            buffer_string_end(out, start);
        }
    }
    acl_scan_end(&scan);
    store_require_memory(txn, !out->failed);
}

void acl_lasting_put(struct store_txn *txn, uint64_t index, struct slice saved)
{
    struct reader it = reader_from(saved);
    struct acl_record token;

    while (acl_decode(reader_string(&it), &token)) {
        if (!acl_is_revoked(txn, token.id)) {
            acl_overwrite(txn, index, &token, false);
        }
    }
}

/* --- settings --- */

uint8_t acl_restrictions(const struct acl_settings *settings)
{
    if (!settings->enabled) {
        return 0;
    }
    return ACL_RESTRICTS_TOKENS | (settings->allow ? 0 : ACL_RESTRICTS_DEFAULT) |
           (settings->key_list ? ACL_RESTRICTS_LISTING : 0) |
           (settings->down_policy == ACL_DOWN_ALLOW ? 0 : ACL_RESTRICTS_OUTAGE);
}

void acl_restrict(struct acl_settings *settings, uint8_t restrictions)
{
    settings->enabled = (restrictions & ACL_RESTRICTS_TOKENS) != 0;
    settings->allow = (restrictions & ACL_RESTRICTS_DEFAULT) == 0;
    settings->key_list = (restrictions & ACL_RESTRICTS_LISTING) != 0;
    if ((restrictions & ACL_RESTRICTS_OUTAGE) == 0) {
        settings->down_policy = ACL_DOWN_ALLOW;
    } else if (settings->down_policy == ACL_DOWN_ALLOW) {
        settings->down_policy = ACL_DOWN_EXTEND_CACHE;
    }
}

void acl_put_restrictions(struct buffer *out, uint8_t restrictions)
{
    static const char *const keys[] = {"acl.enabled", "acl.default_policy",
                                       "acl.enable_key_list_policy", "acl.down_policy"};
    const char *comma = "";

    for (unsigned bit = 0; bit < ARRAY_COUNT(keys); bit++) {
        if ((restrictions >> bit & 1) != 0) {
            buffer_printf(out, "%s%s", comma, keys[bit]);
            comma = ",";
        }
    }
}

struct slice acl_secret_for(const struct acl_settings *settings, enum acl_use use)
{
    const char *secret = settings->tokens[settings->tokens[use][0] != '\0' ? use : ACL_USE_DEFAULT];

    return slice_from_text(secret[0] != '\0' ? secret : ACL_ANONYMOUS_SECRET);
}

bool acl_secret_valid(struct slice secret)
{
    return secret.size <= ACL_SECRET_BYTES_MAX && !ascii_has_control(secret);
}

/* The first name is the one in acl-tokens.json. Consul 1.8 reads the recovery token only as
 * agent_master, and later versions accept that name too. */
static const char *const use_names[ACL_USES][4] = {
    [ACL_USE_DEFAULT] = {"default", "acl_token"},
    [ACL_USE_AGENT] = {"agent", "acl_agent_token"},
    [ACL_USE_RECOVERY] = {"agent_master", "agent_recovery", "acl_agent_master_token"},
    [ACL_USE_DNS] = {"dns"},
    [ACL_USE_FILES] = {"config_file_service_registration"},
    [ACL_USE_REPLICATION] = {"replication", "acl_replication_token"},
};

const char *acl_use_name(enum acl_use use)
{
    return use_names[use][0];
}

enum acl_use acl_use_from(struct slice name)
{
    for (enum acl_use use = 0; use < ACL_USES; use++) {
        for (const char *const *known = use_names[use]; *known != NULL; known++) {
            if (slice_equal(name, slice_from_text(*known))) {
                return use;
            }
        }
    }
    return ACL_USES;
}
