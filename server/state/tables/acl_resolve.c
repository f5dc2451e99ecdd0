/* Resolves the secret of an ACL token to its permissions. acl.h declares the functions. */

#include "server/state/tables/acl.h"
#include "server/state/tables/site_token.h"

static bool counts_in(struct slice packed_datacenters, const char *datacenter)
{
    struct reader it = reader_from(packed_datacenters);
    bool found = packed_datacenters.size == 0;

    while (!found && it.at < it.end && !it.failed) {
        found = slice_equal(reader_string(&it), slice_from_text(datacenter));
    }
    return found;
}

bool acl_visit_templates(const struct acl_record *holder,
                         void (*visit)(void *context, const struct acl_template *template,
                                       struct slice variable, struct slice packed_datacenters),
                         void *context)
{
    struct reader it = strings_begin(holder->services);
    struct buffer one = {0};
    struct slice name, variable, where;
    bool ok = true;

    while (strings_next(&it, &variable) && strings_next(&it, &where)) {
        visit(context, acl_template_find(SLICE_LITERAL(ACL_TEMPLATE_SERVICE)), variable, where);
    }
    it = strings_begin(holder->nodes);
    while (ok && strings_next(&it, &variable) && strings_next(&it, &where)) {
        buffer_clear(&one);
        strings_pack_add(&one, where);
        ok = !one.failed;
        if (ok) {
            visit(context, acl_template_find(SLICE_LITERAL(ACL_TEMPLATE_NODE)), variable,
                  buffer_slice(&one));
        }
    }
    buffer_deinit(&one);
    it = strings_begin(holder->templates);
    while (strings_next(&it, &name) && strings_next(&it, &variable) && strings_next(&it, &where)) {
        const struct acl_template *template = acl_template_find(name);

        if (template != NULL) {
            visit(context, template, variable, where);
        }
    }
    return ok;
}

struct resolution {
    const char *datacenter;
    struct buffer *out;
};

static void resolve_template(void *context, const struct acl_template *template,
                             struct slice variable, struct slice packed_datacenters)
{
    const struct resolution *resolution = context;

    if (counts_in(packed_datacenters, resolution->datacenter)) {
        acl_template_compile(resolution->out, template, variable);
    }
}

/* Appends the rules of a token or role to `out`. */
static void resolve_holder(struct store_txn *txn, const struct acl_record *holder,
                           const char *datacenter, struct buffer *out)
{
    struct reader it = strings_begin(holder->policies);
    struct resolution resolution = {datacenter, out};
    struct acl_record policy;
    struct slice id, name;

    out->failed |= !acl_visit_templates(holder, resolve_template, &resolution);
    while (out->size <= ACL_PERMISSIONS_BYTES_MAX && strings_next(&it, &id) &&
           strings_next(&it, &name)) {
        if (acl_find_by_id(txn, ACL_POLICY, id, &policy) &&
            counts_in(policy.datacenters.packed, datacenter)) {
            buffer_append_slice(out, policy.compiled);
        }
    }
    static_assert(ACL_PERMISSIONS_BYTES_MAX == 8 << 20, "store_strerror names the limit");
    if (store_require_memory(txn, !out->failed) && out->size > ACL_PERMISSIONS_BYTES_MAX) {
        store_fail(txn, STORE_ERULES);
    }
}

bool acl_may_travel(struct store_txn *txn, struct slice secret)
{
    struct acl_record token;

    if (acl_find_by_secret(txn, secret, &token)) {
        return !token.local;
    }
    return store_ok(txn);
}

struct permissions *acl_resolve(struct store_txn *txn, struct slice secret, const char *datacenter,
                                bool allow, uint64_t now_ms)
{
    struct acl_record token, role;
    struct site_grant grant = {.role = SITE_ROLES};
    struct permissions *permissions = NULL;
    struct buffer bytes = {0};
    struct slice id, name;

    if (!acl_find_by_name(txn, ACL_TOKEN, secret, &token) &&
        !site_token_authenticate(txn, secret, &token, &grant)) {
        /* Accept the anonymous token even before the leader has created it, so that the default
         * policy applies. */
        token = acl_anonymous();
        if (!slice_equal(secret, token.name)) {
            return NULL;
        }
    }
    if (acl_is_expired(token.expires_ms, now_ms)) {
        return NULL;
    }
    struct reader it = strings_begin(token.roles);

    permissions_put_head(&bytes, token.id, token.expires_ms, allow);
    site_token_put_rules(&bytes, &grant);
    resolve_holder(txn, &token, datacenter, &bytes);
    while (strings_next(&it, &id) && strings_next(&it, &name)) {
        if (acl_find_by_id(txn, ACL_ROLE, id, &role)) {
            resolve_holder(txn, &role, datacenter, &bytes);
        }
    }
    /* A record that could not be read might have deny rules. */
    if (store_ok(txn)) {
        permissions = permissions_new(buffer_slice(&bytes));
        store_require_memory(txn, permissions != NULL);
    }
    buffer_deinit(&bytes);
    return permissions;
}
