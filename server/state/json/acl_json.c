/* Parses and validates the JSON of ACL tokens, policies and roles, and writes them as JSON. */

#include "server/state/json/acl_json.h"

#include <openssl/sha.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "kv/util/uuid.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/base/log.h"
#include "server/base/text.h"
#include "server/base/wall.h"
#include "server/state/json/policy.h"

#define ACL_RESERVED "00000000-0000-0000-0000-0000000000"
#define ACL_NAME_RULE "Only alphanumeric characters, '-' and '_' are allowed"

enum {
    ACL_IDENTITY_BYTES_MAX = 256, /* maximum length of the name in a service or node identity */
    ACL_LIFE_MS_MIN = 60 * 1000,
};

const char *acl_title(enum acl_kind kind)
{
    return kind == ACL_POLICY ? "Policy" : kind == ACL_ROLE ? "Role" : "Token";
}

/* --- Parsing and validation --- */

/* clang-format off */
#define FIELD(name, type, member) {name, JSON_FIELD_##type, offsetof(struct acl_form, member)}
#define IGNORED(name) {name, JSON_FIELD_ANY, 0}
#define COMMON FIELD("Description", STRING, record.description), \
    IGNORED("Hash"), IGNORED("CreateIndex"), IGNORED("ModifyIndex")
#define NAMED FIELD("ID", STRING, record.id), FIELD("Name", STRING, record.name)
#define HOLDER FIELD("Policies", ARRAY, policies), FIELD("ServiceIdentities", ARRAY, services), \
    FIELD("NodeIdentities", ARRAY, nodes), FIELD("TemplatedPolicies", ARRAY, templates)
/* clang-format on */

static const struct json_field policy_fields[] = {COMMON, NAMED,
                                                  FIELD("Rules", STRING, record.rules),
                                                  FIELD("Datacenters", STRINGS, datacenters)};
static const struct json_field role_fields[] = {COMMON, NAMED, HOLDER};
static const struct json_field token_fields[] = {COMMON,
                                                 HOLDER,
                                                 FIELD("AccessorID", STRING, record.id),
                                                 FIELD("SecretID", STRING, record.name),
                                                 FIELD("Roles", ARRAY, roles),
                                                 FIELD("Local", BOOL, record.local),
                                                 FIELD("Rules", STRING, record.rules),
                                                 FIELD("AuthMethod", STRING, auth_method),
                                                 FIELD("ExpirationTime", STRING, expiration),
                                                 FIELD("ExpirationTTL", DURATION, ttl_ns),
                                                 IGNORED("CreateTime")};
static const struct json_field link_fields[] = {NAMED};
static const struct json_field service_fields[] = {FIELD("ServiceName", STRING, record.name),
                                                   FIELD("Datacenters", STRINGS, datacenters)};
static const struct json_field node_fields[] = {FIELD("NodeName", STRING, record.name),
                                                FIELD("Datacenter", STRING, record.id)};
static const struct json_field template_fields[] = {
    FIELD("TemplateName", STRING, record.name), FIELD("TemplateVariables", OBJECT, templates),
    FIELD("Datacenters", STRINGS, datacenters), IGNORED("TemplateID")};

/* Validates a JSON list of links (to policies or roles), identities or templated policies. The list
 * must not exceed ACL_LINKS_MAX items, and each item may have only the members in `fields`. */
static bool items_valid(const json_t *list, const struct json_field *fields, size_t count,
                        struct errmsg *err)
{
    struct acl_form ignored;

    if (json_array_size(list) > ACL_LINKS_MAX) {
        return errmsg_fail(err, "a list has more than %d items", ACL_LINKS_MAX);
    }
    for (size_t i = 0; i < json_array_size(list); i++) {
        if (!json_decode(json_array_get(list, i), "structs.ACLLink", fields, count, &ignored,
                         err)) {
            return false;
        }
    }
    return true;
}

bool acl_form_read(struct acl_form *form, enum acl_kind kind, struct errmsg *err)
{
    const struct json_field *fields = token_fields;
    size_t count = ARRAY_COUNT(token_fields);

    if (kind == ACL_POLICY) {
        fields = policy_fields;
        count = ARRAY_COUNT(policy_fields);
    } else if (kind == ACL_ROLE) {
        fields = role_fields;
        count = ARRAY_COUNT(role_fields);
    }
    form->record.kind = kind;
    if (!json_decode(form->root, acl_title(kind), fields, count, form, err) ||
        !items_valid(form->policies, link_fields, ARRAY_COUNT(link_fields), err) ||
        !items_valid(form->roles, link_fields, ARRAY_COUNT(link_fields), err) ||
        !items_valid(form->services, service_fields, ARRAY_COUNT(service_fields), err) ||
        !items_valid(form->nodes, node_fields, ARRAY_COUNT(node_fields), err) ||
        !items_valid(form->templates, template_fields, ARRAY_COUNT(template_fields), err)) {
        return false;
    }
    if (form->expiration.size > 0 && !wall_parse(form->expiration, &form->record.expires_ms)) {
        return errmsg_fail(err, "ExpirationTime must be a timestamp such as 2026-01-31T12:00:00Z");
    }
    return true;
}

void acl_form_deinit(struct acl_form *form)
{
    json_decref(form->root);
    for (size_t i = 0; i < ARRAY_COUNT(form->packed); i++) {
        buffer_deinit(&form->packed[i]);
    }
}

static struct slice item_text(const json_t *list, size_t position, const char *member)
{
    return json_slice(json_find(json_array_get(list, position), member));
}

/* Checks the length and characters of a name. If `identity` is set, the name is that of a service
 * or node identity. Such a name must also be in lower case, and must start and end with a letter or
 * digit. */
static bool name_valid(struct slice name, bool identity)
{
    for (size_t i = 0; i < name.size; i++) {
        const char c = slice_lower(name.data[i]);
        const bool inner = !identity || (i > 0 && i + 1 < name.size);

        if ((identity && c != name.data[i]) || !((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') ||
                                                 (inner && (c == '-' || c == '_')))) {
            return false;
        }
    }
    return name.size <= (identity ? (size_t)ACL_IDENTITY_BYTES_MAX : (size_t)ACL_NAME_BYTES_MAX);
}

/* Like name_valid for a policy, whose name may also contain one slash after its first character. */
static bool policy_name_valid(struct slice name)
{
    const char *slash = memchr(name.data + 1, '/', name.size - 1);
    const size_t before = slash == NULL ? name.size : (size_t)(slash - name.data);

    return name.size <= ACL_NAME_BYTES_MAX && name_valid(slice_from(name.data, before), false) &&
           (slash == NULL || name_valid(slice_from(slash + 1, name.size - before - 1), false));
}

int acl_check_variable(const struct acl_template *template, struct slice variable,
                       struct errmsg *err)
{
    if (!template->has_variable || (variable.size > 0 && name_valid(variable, true))) {
        return 0;
    }
    return errmsg_set(
        err, -1, "validation error for templated policy \"%s\": %s", template->name,
        variable.size == 0
            ? "name is required"
            : "invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed");
}

static struct slice item_variable(const json_t *item)
{
    return json_slice(json_find(json_find(item, "TemplateVariables"), "Name"));
}

static int check_templates(const struct acl_form *form, struct errmsg *err)
{
    for (size_t i = 0; i < json_array_size(form->templates); i++) {
        const json_t *item = json_array_get(form->templates, i);
        const struct slice name = item_text(form->templates, i, "TemplateName");
        const struct acl_template *template = acl_template_find(name);

        if (name.size == 0) {
            return errmsg_set(err, -1,
                              "templated policy is missing the template name field on this %s",
                              acl_kind_name(form->record.kind));
        }
        if (template == NULL) {
            return errmsg_set(err, -1, "no such ACL templated policy with Name \"%s\"", name.data);
        }
        if (form->record.local && json_array_size(json_find(item, "Datacenters")) > 0) {
            return errmsg_set(
                err, -1,
                "Templated policy \"%s\" cannot specify a list of datacenters on a local token",
                name.data);
        }
        if (acl_check_variable(template, item_variable(item), err) != 0) {
            return -1;
        }
    }
    return 0;
}

/* Reserves the prefix "builtin/", and protects the rules of the built-in read-only policy. The
 * state machine does not check this. */
static int check_builtin(const struct acl_form *form, struct errmsg *err)
{
    const struct acl_record *policy = &form->record;
    struct buffer rules = {0}, compiled = {0};

    if (!slice_equal(policy->id, SLICE_LITERAL(ACL_READ_ONLY_ID))) {
        return slice_starts_with(policy->name, SLICE_LITERAL("builtin/"))
                   ? errmsg_set(
                         err, -1,
                         "Invalid Policy: invalid Name. Names cannot be prefixed with 'builtin/'")
                   : 0;
    }
    const bool same =
        json_array_size(form->datacenters) == 0 &&
        slice_equal(policy->rules, acl_builtin_policy(ACCESS_READ, &rules, &compiled).rules);

    buffer_deinit(&rules);
    buffer_deinit(&compiled);
    return same ? 0
                : errmsg_set(err, -1,
                             "Changing the Rules or Datacenters of the " ACL_READ_ONLY_NAME
                             " policy is not permitted");
}

static int check_identities(const struct acl_form *form, struct errmsg *err)
{
    const char *kind = acl_kind_name(form->record.kind);

    for (size_t i = 0; i < json_array_size(form->services); i++) {
        const struct slice name = item_text(form->services, i, "ServiceName");

        if (name.size == 0) {
            return errmsg_set(
                err, -1, "Service identity is missing the service name field on this %s", kind);
        }
        if (form->record.local &&
            json_array_size(json_find(json_array_get(form->services, i), "Datacenters")) > 0) {
            return errmsg_set(
                err, -1,
                "Service identity \"%s\" cannot specify a list of datacenters on a local token",
                name.data);
        }
        if (!name_valid(name, true)) {
            return errmsg_set(
                err, -1, "Service identity \"%s\" has an invalid name. " ACL_NAME_RULE, name.data);
        }
    }
    for (size_t i = 0; i < json_array_size(form->nodes); i++) {
        const struct slice name = item_text(form->nodes, i, "NodeName");

        if (name.size == 0 || item_text(form->nodes, i, "Datacenter").size == 0) {
            return errmsg_set(err, -1, "Node identity is missing the %s field on this %s",
                              name.size == 0 ? "node name" : "datacenter", kind);
        }
        if (!name_valid(name, true)) {
            return errmsg_set(err, -1, "Node identity has an invalid name. " ACL_NAME_RULE);
        }
    }
    return 0;
}

int acl_check_chosen_id(struct slice id, const char *member, struct errmsg *err)
{
    struct uuid parsed;

    if (id.size > 0 && !uuid_parse(id, &parsed)) {
        return errmsg_set(err, -1, "Invalid Token: %s is not a valid UUID", member);
    }
    return slice_starts_with(id, SLICE_LITERAL(ACL_RESERVED))
               ? errmsg_set(err, -1,
                            "Invalid Token: UUIDs with the prefix \"" ACL_RESERVED
                            "\" are reserved")
               : 0;
}

static int check_new_token(const struct acl_form *form, struct errmsg *err)
{
    const struct acl_record *token = &form->record;
    const uint64_t life_ms = token->expires_ms - token->created_ms;
    char text[64];

    if (acl_check_chosen_id(token->id, "AccessorID", err) != 0 ||
        acl_check_chosen_id(token->name, "SecretID", err) != 0) {
        return -1;
    }
    if (token->expires_ms != 0 && token->expires_ms < token->created_ms) {
        return errmsg_set(err, -1, "ExpirationTime cannot be before CreateTime");
    }
    if (token->expires_ms != 0 && life_ms < ACL_LIFE_MS_MIN) {
        duration_format((int64_t)life_ms * NS_PER_MS, text, sizeof(text));
        return errmsg_set(err, -1, "ExpirationTime cannot be less than 1m0s in the future (was %s)",
                          text);
    }
    return form->auth_method.size > 0
               ? errmsg_set(err, -1, "AuthMethod field is disallowed outside of Login")
               : 0;
}

static int check_token(struct acl_form *form, enum acl_verb verb, struct errmsg *err)
{
    struct acl_record *token = &form->record;
    char text[64];

    token->created_ms = wall_now_ms();
    if (form->ttl_ns < 0) {
        duration_format(form->ttl_ns, text, sizeof(text));
        return errmsg_set(err, -1, "Token Expiration TTL '%s' should be > 0", text);
    }
    if (form->ttl_ns > 0 && token->expires_ms != 0) {
        return errmsg_set(err, -1, "Token Expiration TTL and Expiration Time cannot both be set");
    }
    if (form->ttl_ns > 0) {
        token->expires_ms = token->created_ms + (uint64_t)form->ttl_ns / NS_PER_MS;
    }
    if (token->rules.size > 0) {
        return errmsg_set(err, -1, "Rules cannot be specified for this token");
    }
    if (verb == ACL_CREATE) {
        return check_new_token(form, err);
    }
    return form->auth_method.size > 0 ? errmsg_set(err, -1, "Cannot change AuthMethod of %.*s",
                                                   (int)token->id.size, token->id.data)
                                      : 0;
}

/* Packs a list of objects as pairs of strings. `fields` names the two members to take from each
 * object. Duplicate items are skipped. */
static struct strings pack_pairs(struct buffer *out, const json_t *list,
                                 const struct json_field fields[2])
{
    uint32_t count = 0;

    for (size_t i = 0; i < json_array_size(list); i++) {
        size_t first = 0;

        while (!json_equal(json_array_get(list, first), json_array_get(list, i))) {
            first++;
        }
        for (size_t member = 0; member < 2 && first == i; member++, count++) {
            strings_pack_add(out, item_text(list, i, fields[member].name));
        }
    }
    return strings_from_packed(buffer_slice(out), count);
}

static void pack_texts(struct buffer *out, const json_t *list)
{
    for (size_t i = 0; i < json_array_size(list); i++) {
        strings_pack_add(out, json_slice(json_array_get(list, i)));
    }
}

/* Packs service identities and merges those with the same name. A merged identity applies to every
 * datacenter that any of the originals lists. If one of the originals lists no datacenters, the
 * merged identity applies to all datacenters. */
static struct strings pack_services(struct buffer *out, const json_t *list)
{
    struct buffer datacenters = {0};
    uint32_t count = 0;

    for (size_t i = 0; i < json_array_size(list); i++) {
        const struct slice name = item_text(list, i, "ServiceName");
        bool first = true, everywhere = false;

        buffer_clear(&datacenters);
        for (size_t j = 0; j < json_array_size(list) && first; j++) {
            const json_t *named = json_find(json_array_get(list, j), "Datacenters");

            if (slice_equal(item_text(list, j, "ServiceName"), name)) {
                first = j >= i;
                everywhere = everywhere || json_array_size(named) == 0;
                pack_texts(&datacenters, first ? named : NULL);
            }
        }
        if (first) {
            strings_pack_add(out, name);
            strings_pack_add(out, everywhere ? SLICE_EMPTY : buffer_slice(&datacenters));
            out->failed = out->failed || datacenters.failed;
            count += 2;
        }
    }
    buffer_deinit(&datacenters);
    return strings_from_packed(buffer_slice(out), count);
}

/* Packs templated policies, except duplicates and those whose template is unknown. */
static struct strings pack_templates(struct buffer *out, const json_t *list)
{
    struct buffer datacenters = {0};
    uint32_t count = 0;

    for (size_t i = 0; i < json_array_size(list); i++) {
        const json_t *item = json_array_get(list, i);
        const struct acl_template *template = acl_template_find(item_text(list, i, "TemplateName"));
        size_t first = 0;

        while (!json_equal(json_array_get(list, first), item)) {
            first++;
        }
        if (template != NULL && first == i) {
            buffer_clear(&datacenters);
            pack_texts(&datacenters, json_find(item, "Datacenters"));
            strings_pack_add(out, slice_from_text(template->name));
            strings_pack_add(out, template->has_variable ? item_variable(item) : SLICE_EMPTY);
            strings_pack_add(out, buffer_slice(&datacenters));
            out->failed |= datacenters.failed;
            count += 3;
        }
    }
    buffer_deinit(&datacenters);
    return strings_from_packed(buffer_slice(out), count);
}

/* Compiles the rules of a policy. A new one loses its byte order mark, because the servers of other
 * datacenters may be unable to read that. */
static int compile_rules(struct acl_form *form, struct errmsg *err)
{
    struct acl_record *record = &form->record;
    struct errmsg cause;

    if (form->imported) {
        return policy_compile(record->rules, POLICY_IMPORTED, &form->packed[0], NULL, err);
    }
    if (text_read(&record->rules, &cause) != TEXT_OK) {
        return errmsg_set(err, -1, "Failed to parse ACL rules: %.300s", cause.text);
    }
    json_t *warnings = json_array();
    const int rc = policy_compile(record->rules, POLICY_NEW, &form->packed[0], warnings, err);

    for (size_t i = 0; rc == 0 && i < json_array_size(warnings); i++) {
        log_write(LOG_WARN, "agent.server.acl", "%s: policy=%.*s",
                  json_string_value(json_array_get(warnings, i)), (int)record->name.size,
                  record->name.data);
    }
    json_decref(warnings);
    return rc;
}

int acl_form_check(struct acl_form *form, enum acl_verb verb, struct errmsg *err)
{
    const struct acl_record *record = &form->record;

    if (record->kind != ACL_TOKEN &&
        (record->name.size == 0 ||
         !(record->kind == ACL_POLICY ? policy_name_valid(record->name)
                                      : name_valid(record->name, false)))) {
        return errmsg_set(err, -1, "Invalid %s: %s", acl_title(record->kind),
                          record->name.size == 0 ? "no Name is set"
                                                 : "invalid Name. " ACL_NAME_RULE);
    }
    if ((record->kind == ACL_TOKEN && check_token(form, verb, err) != 0) ||
        check_identities(form, err) != 0 || check_templates(form, err) != 0 ||
        acl_form_pack(form, err) != 0) {
        return -1;
    }
    return record->kind == ACL_POLICY ? check_builtin(form, err) : 0;
}

int acl_form_pack(struct acl_form *form, struct errmsg *err)
{
    struct acl_record *record = &form->record;
    struct buffer *packed = form->packed;

    if (record->rules.size > 0 && compile_rules(form, err) != 0) {
        return -1;
    }
    record->compiled = buffer_slice(&packed[0]);
    pack_texts(&packed[1], form->datacenters);
    record->datacenters =
        strings_from_packed(buffer_slice(&packed[1]), (uint32_t)json_array_size(form->datacenters));
    record->policies = pack_pairs(&packed[2], form->policies, link_fields);
    record->roles = pack_pairs(&packed[3], form->roles, link_fields);
    record->nodes = pack_pairs(&packed[4], form->nodes, node_fields);
    record->services = pack_services(&packed[5], form->services);
    record->templates = pack_templates(&packed[6], form->templates);
    for (size_t i = 0; i < ARRAY_COUNT(form->packed); i++) {
        if (packed[i].failed) {
            return errmsg_set(err, -1, "out of memory");
        }
    }
    return 0;
}

/* --- Output --- */

/* Closes a JSON array whose member name was written at offset `start` of `out`. If the array is
 * empty, removes the whole member instead. */
static void put_list_end(struct buffer *out, size_t start)
{
    if (!out->failed && out->data[out->size - 1] == '[') {
        out->size = start;
    } else {
        buffer_append_char(out, ']');
    }
}

void acl_put_datacenters(struct buffer *out, struct slice packed)
{
    const size_t start = out->size;

    json_member_open(out, "Datacenters", '[');
    for (struct reader it = reader_from(packed); it.at < it.end && !it.failed;) {
        json_next(out);
        json_put_string(out, reader_string(&it));
    }
    put_list_end(out, start);
}

/* Appends a token's or role's list of links (to policies or roles) or of identities. For links,
 * `linked` is the kind of record that they refer to. For identities, `linked` is 0. */
static void put_pairs(struct buffer *out, struct store_txn *txn, const char *member,
                      struct strings pairs, const struct json_field fields[2], enum acl_kind linked)
{
    const size_t start = out->size;
    struct reader it = strings_begin(pairs);
    struct acl_record target;
    struct slice first;

    json_member_open(out, member, '[');
    while (strings_next(&it, &first) && strings_next(&it, &target.name)) {
        if (linked != 0 && txn != NULL && !acl_find_by_id(txn, linked, first, &target)) {
            continue;
        }
        json_open(out, '{');
        json_member_string(out, fields[0].name, first);
        if (fields == service_fields) {
            acl_put_datacenters(out, target.name);
        } else {
            json_member_string(out, fields[1].name, target.name);
        }
        buffer_append_char(out, '}');
    }
    put_list_end(out, start);
}

static void put_templates(struct buffer *out, struct strings templates)
{
    const size_t start = out->size;
    struct reader it = strings_begin(templates);
    struct slice name, variable, where;

    json_member_open(out, "TemplatedPolicies", '[');
    while (strings_next(&it, &name) && strings_next(&it, &variable) && strings_next(&it, &where)) {
        json_open(out, '{');
        json_member_string(out, "TemplateName", name);
        if (variable.size > 0) {
            json_member_open(out, "TemplateVariables", '{');
            json_member_string(out, "name", variable);
            buffer_append_char(out, '}');
        }
        acl_put_datacenters(out, where);
        buffer_append_char(out, '}');
    }
    put_list_end(out, start);
}

/* Appends a hash of the record's content. A token's secret is excluded, because a weak secret could
 * be guessed from the hash. */
static void put_hash(struct buffer *out, struct acl_record record)
{
    unsigned char hash[SHA256_DIGEST_LENGTH] = {0};
    struct buffer bytes = {0};

    record.name = record.kind == ACL_TOKEN ? SLICE_EMPTY : record.name;
    record.modify_index = 0;
    acl_encode(&bytes, &record);
    out->failed = out->failed || bytes.failed ||
                  SHA256((const unsigned char *)bytes.data, bytes.size, hash) == NULL;
    json_member(out, "Hash");
    json_put_base64(out, slice_from((const char *)hash, sizeof(hash)));
    buffer_deinit(&bytes);
}

void acl_put_record(struct buffer *out, struct store_txn *txn, const struct acl_record *record,
                    enum acl_view view)
{
    const bool token = record->kind == ACL_TOKEN;
    char text[WALL_TEXT_BYTES];

    json_open(out, '{');
    if (view == ACL_VIEW_BOOTSTRAP) {
        json_member_string(out, "ID", record->name);
    }
    json_member_string(out, token ? "AccessorID" : "ID", record->id);
    if (!token) {
        json_member_string(out, "Name", record->name);
    } else {
        json_member_string(out, "SecretID",
                           view == ACL_VIEW_HIDDEN ? SLICE_LITERAL("<hidden>") : record->name);
    }
    json_member_string(out, "Description", record->description);
    if (record->kind == ACL_POLICY && view != ACL_VIEW_LISTED) {
        json_member_string(out, "Rules", record->rules);
    } else if (record->kind == ACL_POLICY && record->datacenters.count == 0) {
        json_member_json(out, "Datacenters", "null");
    }
    acl_put_datacenters(out, record->datacenters.packed);
    put_pairs(out, txn, "Policies", record->policies, link_fields, ACL_POLICY);
    put_pairs(out, txn, "Roles", record->roles, link_fields, ACL_ROLE);
    put_pairs(out, txn, "ServiceIdentities", record->services, service_fields, 0);
    put_pairs(out, txn, "NodeIdentities", record->nodes, node_fields, 0);
    put_templates(out, record->templates);
    if (token) {
        json_member_bool(out, "Local", record->local);
        if (record->expires_ms != 0) {
            json_member_text(
                out, "ExpirationTime",
                wall_format_in_zone(record->expires_ms, record->expires_zone_minutes, text));
        }
        json_member_text(out, "CreateTime", wall_format(record->created_ms, text));
    }
    put_hash(out, *record);
    json_member_u64(out, "CreateIndex", record->create_index);
    json_member_u64(out, "ModifyIndex", record->modify_index);
    buffer_append_char(out, '}');
}
