/* Implements the endpoints that describe templated policies, and the expanded view of a token. Both
 * show the policies that templates stand for. */

#include <openssl/sha.h>

#include "server/api/v1/acl.h"
#include "server/base/json_decode.h"
#include "server/state/tables/acl_template.h"

/* The JSON Schema of the variables of a template that takes a name. */
#define TEMPLATE_SCHEMA                                                                            \
    "{\"type\":\"object\",\"properties\":{\"name\":{\"type\":\"string\",\"minLength\":1}},"        \
    "\"required\":[\"name\"]}"

enum { TEMPLATE_ID_BYTES = 16 }; /* bytes of the rules' hash that form a generated policy's ID */

/* Appends the policy that a template yields for `variable`. The ID is derived from the rules. */
static void put_generated(struct buffer *out, const struct acl_template *template,
                          struct slice variable, struct slice packed_datacenters)
{
    unsigned char hash[SHA256_DIGEST_LENGTH] = {0};
    struct buffer rules = {0};
    char id[2 * TEMPLATE_ID_BYTES + 1];

    acl_template_render(&rules, template, variable);
    out->failed |=
        rules.failed || SHA256((const unsigned char *)rules.data, rules.size, hash) == NULL;
    for (size_t i = 0; i < TEMPLATE_ID_BYTES; i++) {
        (void)snprintf(id + 2 * i, 3, "%02x", hash[i]);
    }
    json_open(out, '{');
    json_member_text(out, "ID", id);
    buffer_printf(out,
                  ",\"Name\":\"synthetic-policy-%s\",\"Description\":\"synthetic policy generated "
                  "from templated policy: %s\"",
                  id, template->name);
    json_member_string(out, "Rules", buffer_slice(&rules));
    acl_put_datacenters(out, packed_datacenters);
    buffer_append_char(out, '}');
    buffer_deinit(&rules);
}

/* --- The expanded view of a token --- */

struct expansion {
    struct buffer *out;
    struct store_txn *txn;
    struct buffer seen; /* the packed IDs of the policies that have been written */
    uint32_t seen_count;
};

static void expand_template(void *context, const struct acl_template *template,
                            struct slice variable, struct slice packed_datacenters)
{
    put_generated(((struct expansion *)context)->out, template, variable, packed_datacenters);
}

/* Appends the policies of a token or role, except those that have been written already. */
static void expand_holder(struct expansion *expansion, const struct acl_record *holder)
{
    struct reader it = strings_begin(holder->policies);
    struct acl_record policy;
    struct slice id, name;

    while (strings_next(&it, &id) && strings_next(&it, &name) && !expansion->out->failed) {
        const struct strings seen =
            strings_from_packed(buffer_slice(&expansion->seen), expansion->seen_count);

        if (!strings_contain(seen, id) && acl_find_by_id(expansion->txn, ACL_POLICY, id, &policy)) {
            strings_pack_add(&expansion->seen, id);
            expansion->seen_count++;
            acl_put_record(expansion->out, expansion->txn, &policy, ACL_VIEW_WHOLE);
            expansion->out->failed |= expansion->seen.failed;
            static_assert(HTTP_RESPONSE_BYTES_MAX == 256 << 20, "store_strerror names the limit");
            if (expansion->out->size > HTTP_RESPONSE_BYTES_MAX) {
                store_fail(expansion->txn, STORE_ERESPONSE);
            }
        }
    }
    expansion->out->failed |= !acl_visit_templates(holder, expand_template, expansion);
}

void acl_put_expansion(struct buffer *out, struct store_txn *txn, const struct acl_record *token,
                       const struct config *config)
{
    static const char *const down_policies[] = {[ACL_DOWN_EXTEND_CACHE] = "extend-cache",
                                                [ACL_DOWN_DENY] = "deny",
                                                [ACL_DOWN_ALLOW] = "allow"};
    struct expansion expansion = {.out = out, .txn = txn};
    struct buffer roles = {0};
    struct reader it = strings_begin(token->roles);
    struct acl_record role;
    struct slice id, name;

    buffer_append_char(&roles, '[');
    json_member_open(out, "ExpandedPolicies", '[');
    expand_holder(&expansion, token);
    while (strings_next(&it, &id) && strings_next(&it, &name) && !out->failed) {
        if (acl_find_by_id(txn, ACL_ROLE, id, &role)) {
            expand_holder(&expansion, &role);
            acl_put_record(&roles, txn, &role, ACL_VIEW_WHOLE);
        }
    }
    buffer_append_char(out, ']');
    json_member(out, "ExpandedRoles");
    buffer_append_slice(out, buffer_slice(&roles));
    buffer_append_char(out, ']');
    json_member_json(out, "NamespaceDefaultPolicyIDs", "null");
    json_member_json(out, "NamespaceDefaultRoleIDs", "null");
    json_member_text(out, "AgentACLDefaultPolicy", config->acl.allow ? "allow" : "deny");
    json_member_text(out, "AgentACLDownPolicy", down_policies[config->acl.down_policy]);
    json_member_text(out, "ResolvedByAgent", config->node_name);
    out->failed |= roles.failed;
    buffer_deinit(&roles);
    buffer_deinit(&expansion.seen);
}

/* --- Endpoints --- */

static void put_template(struct buffer *out, const struct acl_template *template)
{
    struct buffer rules = {0};

    acl_template_render(&rules, template, SLICE_LITERAL("{{.Name}}"));
    buffer_append_char(out, '{');
    json_member_text(out, "TemplateName", template->name);
    json_member_text(out, "Schema", template->has_variable ? TEMPLATE_SCHEMA : "");
    json_member_string(out, "Template", buffer_slice(&rules));
    json_member_text(out, "Description", template->description);
    buffer_append_char(out, '}');
    out->failed |= rules.failed;
    buffer_deinit(&rules);
}

/* Returns the template that the path names. If there is none, responds with 400 and returns
 * NULL. */
static const struct acl_template *template_of(struct http_request *request)
{
    const struct acl_template *template = acl_template_find(request->rest);

    if (template == NULL) {
        http_reply_error(request, 400, "Invalid templated policy Name: %.*s",
                         (int)request->rest.size, request->rest.data);
    }
    return template;
}

void acl_template_list(struct http_request *request)
{
    struct buffer json = {0};

    buffer_append_char(&json, '{');
    for (const struct acl_template *template = acl_templates; template->name != NULL; template ++) {
        json_member(&json, template->name);
        put_template(&json, template);
    }
    buffer_append_char(&json, '}');
    http_reply_json_take(request, &json);
}

void acl_template_read(struct http_request *request)
{
    const struct acl_template *template = template_of(request);
    struct buffer json = {0};

    if (template != NULL) {
        put_template(&json, template);
        http_reply_json_take(request, &json);
    }
}

void acl_template_preview(struct http_request *request)
{
    static const struct json_field fields[] = {{"Name", JSON_FIELD_STRING, 0}};
    struct slice variable = SLICE_EMPTY;
    struct buffer json = {0};
    struct errmsg err;

    if (!http_may(request, RESOURCE_ACL, SLICE_EMPTY, ACCESS_READ)) {
        return;
    }
    const struct acl_template *template = template_of(request);
    json_t *root =
        template == NULL ? NULL : http_body_json(request, "Failed to decode request body");

    if (root == NULL) {
        return;
    }
    if (json_decode(root, "structs.ACLTemplatedPolicyVariables", fields, 1, &variable, &err) &&
        acl_check_variable(template, variable, &err) == 0) {
        put_generated(&json, template, variable, SLICE_EMPTY);
        http_reply_json_take(request, &json);
    } else {
        http_reply_error(request, 400, "%s", err.text);
    }
    json_decref(root);
}
