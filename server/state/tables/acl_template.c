/* Defines the built-in policy templates and expands them. */

#include "server/state/tables/acl_template.h"

/* clang-format off */
#define ALL(resource, access) {RESOURCE_##resource, ACCESS_##access, NULL}
#define OWN(resource, suffix) {RESOURCE_##resource, ACCESS_WRITE, suffix}

const struct acl_template acl_templates[] = {
    {"builtin/api-gateway", "Register an API gateway, and read all nodes and services", true,
     {ALL(NODE, READ), ALL(SERVICE, READ), OWN(SERVICE, "")}},
    {"builtin/dns", "Read everything that DNS queries need", false,
     {ALL(NODE, READ), ALL(SERVICE, READ), ALL(QUERY, READ)}},
    {ACL_TEMPLATE_NODE, "Register a node, and read all services", true,
     {OWN(NODE, ""), ALL(SERVICE, READ)}},
    {"builtin/nomad-client", "Permissions of a Nomad client", false,
     {ALL(AGENT, READ), ALL(NODE, READ), ALL(SERVICE, WRITE), ALL(KEY, READ)}},
    {"builtin/nomad-server", "Permissions of a Nomad server", false,
     {ALL(ACL, WRITE), ALL(AGENT, READ), ALL(NODE, READ), ALL(SERVICE, WRITE)}},
    {ACL_TEMPLATE_SERVICE, "Register a service, and read all nodes and services", true,
     {OWN(SERVICE, ""), OWN(SERVICE, "-sidecar-proxy"), ALL(SERVICE, READ), ALL(NODE, READ)}},
    {.name = NULL},
};
/* clang-format on */

const struct acl_template *acl_template_find(struct slice name)
{
    for (const struct acl_template *template = acl_templates; template->name != NULL; template ++) {
        if (slice_equal(name, slice_from_text(template->name))) {
            return template;
        }
    }
    return NULL;
}

/* Replaces the contents of `name` with the name or prefix to which the rule applies. */
static void rule_name(struct buffer *name, const struct acl_template_rule *rule,
                      struct slice variable)
{
    buffer_clear(name);
    if (rule->suffix != NULL) {
        buffer_append_slice(name, variable);
        buffer_append_text(name, rule->suffix);
    }
}

void acl_template_compile(struct buffer *out, const struct acl_template *template,
                          struct slice variable)
{
    struct buffer name = {0};

    for (size_t i = 0; i < ACL_TEMPLATE_RULES_MAX && template->rules[i].access != 0; i++) {
        const struct acl_template_rule *rule = &template->rules[i];

        rule_name(&name, rule, variable);
        permissions_put_rule(out, rule->resource, buffer_slice(&name), rule->suffix == NULL,
                             rule->access);
        out->failed |= name.failed;
    }
    buffer_deinit(&name);
}

void acl_template_render(struct buffer *out, const struct acl_template *template,
                         struct slice variable)
{
    struct buffer name = {0};

    for (size_t i = 0; i < ACL_TEMPLATE_RULES_MAX && template->rules[i].access != 0; i++) {
        const struct acl_template_rule *rule = &template->rules[i];
        const char *resource = caller_resource_names[rule->resource];
        const char *level = rule->access == ACCESS_WRITE ? "write" : "read";

        if (!caller_resource_is_named(rule->resource)) {
            buffer_printf(out, "\n%s = \"%s\"", resource, level);
            continue;
        }
        rule_name(&name, rule, variable);
        buffer_printf(out, "\n%s%s ", resource, rule->suffix == NULL ? "_prefix" : "");
        buffer_append_quoted(out, buffer_slice(&name));
        buffer_printf(out, " {\n\tpolicy = \"%s\"\n}", level);
        out->failed |= name.failed;
    }
    buffer_deinit(&name);
}
