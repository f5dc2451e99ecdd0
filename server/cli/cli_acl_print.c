/* Prints tokens, policies and roles in the format of Consul 1.8. */

#include "server/cli/cli_acl.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"

const struct acl_noun acl_nouns[ACL_NOUNS] = {{"token", "tokens", "Token", "AccessorID"},
                                              {"policy", "policies", "Policy", "ID"},
                                              {"role", "roles", "Role", "ID"}};

const struct acl_list acl_lists[ACL_LISTS] = {
    {"Policies", "Policies", {"policy-id", "policy-name"}, "merge-policies"},
    {"Roles", "Roles", {"role-id", "role-name"}, "merge-roles"},
    {"ServiceIdentities",
     "Service Identities",
     {"service-identity", ""},
     "merge-service-identities"},
    {"NodeIdentities", "Node Identities", {"node-identity", ""}, "merge-node-identities"},
    {"TemplatedPolicies", "Templated Policies", {"replace-templated-policy", ""}, ""},
};

static void print_value(const char *member, const json_t *value)
{
    const struct slice text = json_slice(value);
    struct buffer hash = {0};

    if (strstr(member, "Time") != NULL && text.size > 12 && text.data[text.size - 1] == 'Z') {
        cli_printf("%.10s %.*s +0000 UTC", text.data, (int)text.size - 12, text.data + 11);
    } else if (strcmp(member, "Hash") == 0 && json_base64_decode(&hash, text, NULL)) {
        for (size_t i = 0; i < hash.size; i++) {
            cli_printf("%02x", (unsigned char)hash.data[i]);
        }
    } else if (json_is_integer(value)) {
        cli_printf("%" JSON_INTEGER_FORMAT, json_integer_value(value));
    } else {
        cli_printf("%s", json_is_true(value) ? "true" : json_is_false(value) ? "false" : text.data);
    }
    for (size_t i = 0; i < json_array_size(value); i++) {
        cli_printf("%s%s", i > 0 ? ", " : "", json_slice(json_array_get(value, i)).data);
    }
    buffer_deinit(&hash);
}

static void print_item(const json_t *item, int indent)
{
    const json_t *datacenters = json_object_get(item, "Datacenters");

    cli_printf("%*s", indent, "");
    if (json_object_get(item, "ID") != NULL) {
        cli_printf("%s - %s\n", json_get_text(item, "ID"), json_get_text(item, "Name"));
    } else if (json_object_get(item, "NodeName") != NULL) {
        cli_printf("%s (Datacenter: %s)\n", json_get_text(item, "NodeName"),
                   json_get_text(item, "Datacenter"));
    } else {
        const char *variable = json_get_text(json_object_get(item, "TemplateVariables"), "name");

        cli_printf("%s%s%s%s (Datacenters: %s", json_get_text(item, "ServiceName"),
                   json_get_text(item, "TemplateName"), variable[0] != 0 ? " name:" : "", variable,
                   json_array_size(datacenters) == 0 ? "all" : "");
        print_value("Datacenters", datacenters);
        (void)puts(")");
    }
}

void cli_acl_print_record(const struct cli_call *call, const struct acl_noun *noun, json_t *record,
                          bool listed)
{
    static const char *const lines[][2] = {{"AccessorID", "AccessorID:"},
                                           {"SecretID", "SecretID:"},
                                           {"ID", "ID:"},
                                           {"Name", "Name:"},
                                           {"Description", "Description:"},
                                           {"Datacenters", "Datacenters:"},
                                           {"Local", "Local:"},
                                           {"CreateTime", "Create Time:"},
                                           {"ExpirationTime", "Expiration Time:"},
                                           {"Legacy", "Legacy:"},
                                           {"Hash", "Hash:"},
                                           {"CreateIndex", "Create Index:"},
                                           {"ModifyIndex", "Modify Index:"}};
    const size_t count = ARRAY_COUNT(lines) - (cli_option_on(call, "meta") ? 0 : 3);
    const int indent = listed && noun != TOKEN ? 3 : 0;

    if (indent > 0) {
        cli_printf("%s:\n", json_get_text(record, "Name"));
        (void)json_object_del(record, "Name");
    } else if (listed) {
        (void)json_object_set_new(record, "Legacy", json_false());
    } else if (noun == TOKEN) {
        /* The response of `acl bootstrap` repeats the token's secret as "ID". Do not print it
         * twice. */
        (void)json_object_del(record, "ID");
    }
    for (size_t i = 0; i < count; i++) {
        const json_t *value = json_object_get(record, lines[i][0]);

        if (value != NULL || (noun == POLICY && strcmp(lines[i][0], "Datacenters") == 0)) {
            cli_printf("%*s%-*s", indent, "", noun == TOKEN ? 18 : 14, lines[i][1]);
            print_value(lines[i][0], value);
            (void)putchar('\n');
        }
    }
    for (size_t i = 0; i < ACL_LISTS; i++) {
        const json_t *items = json_object_get(record, acl_lists[i].member);

        for (size_t at = 0; at < json_array_size(items); at++) {
            if (at == 0) {
                cli_printf("%*s%s:\n", indent, "", acl_lists[i].title);
            }
            print_item(json_array_get(items, at), indent + 3);
        }
    }
    if (noun == POLICY && !listed) {
        (void)puts("Rules:");
        (void)cli_print_lines(json_get_slice(record, "Rules"));
    }
}

void cli_acl_print_expansion(const struct cli_call *call, const json_t *token)
{
    const json_t *roles = json_object_get(token, "ExpandedRoles");
    const json_t *policies = json_object_get(token, "ExpandedPolicies");

    for (size_t i = 0; i < json_array_size(roles); i++) {
        (void)puts("\n=== Role ===");
        cli_acl_print_record(call, ROLE, json_array_get(roles, i), false);
    }
    for (size_t i = 0; i < json_array_size(policies); i++) {
        (void)puts("\n=== Policy ===");
        cli_acl_print_record(call, POLICY, json_array_get(policies, i), false);
        (void)putchar('\n');
    }
    cli_printf(
        "\n=== Agent ===\nResolved By Agent: %s\nDefault Policy:    %s\nDown Policy:       %s\n",
        json_get_text(token, "ResolvedByAgent"), json_get_text(token, "AgentACLDefaultPolicy"),
        json_get_text(token, "AgentACLDownPolicy"));
}
