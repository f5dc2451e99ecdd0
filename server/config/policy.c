/* Compiles the rules of an ACL policy from HCL or JSON. */

#include "server/config/policy.h"

#include <string.h>
#include <strings.h>

#include "kv/acl/caller.h"
#include "server/base/json.h"
#include "server/config/hcl.h"

/* The state for parsing one top-level section of a policy, such as key_prefix. */
struct policy_section {
    enum caller_resource resource;
    bool prefix;
    struct buffer *out;
    struct errmsg *err;
};

/* Returns the block at `position`, or NULL after the last one. `value` is a single block, or a list
 * if the block was repeated. */
static json_t *policy_block(json_t *value, size_t position)
{
    return json_is_array(value) ? json_array_get(value, position) : position == 0 ? value : NULL;
}

static int policy_malformed(const struct policy_section *section, const char *expected)
{
    return errmsg_set(section->err, -1, "Failed to parse ACL rules: %s must have %s",
                      caller_resource_names[section->resource], expected);
}

static int policy_put(const struct policy_section *section, const char *name, const json_t *level)
{
    const enum caller_access access = caller_access_from(json_slice(level));
    const bool key = section->resource == RESOURCE_KEY;

    if (level != NULL && !json_is_string(level) && !json_is_number(level)) {
        return policy_malformed(section, "a string as its policy");
    }
    if (access == 0 || (access == ACCESS_LIST && !key)) {
        return errmsg_set(section->err, -1,
                          "Invalid %s%s policy: for \"%.100s\" it must be read, %swrite or deny",
                          caller_resource_names[section->resource],
                          section->prefix ? "_prefix" : "", name, key ? "list, " : "");
    }
    /* Consul accepts a capitalized access level such as `operator = "Read"`, but such a rule grants
     * nothing. */
    if (access != ACCESS_DENY && !caller_resource_is_named(section->resource) &&
        strpbrk(json_string_value(level), "READWIT") != NULL) {
        return 0;
    }
    rights_put_rule(section->out, section->resource, slice_from_text(name),
                    section->prefix || !caller_resource_is_named(section->resource), access);
    return 0;
}

static int policy_read_rule(const struct policy_section *section, const char *name,
                            const json_t *rule)
{
    const json_t *level = json_find(rule, "policy");
    const struct slice intentions = json_slice(json_find(rule, "intentions"));
    const enum caller_access access = caller_access_from(intentions);

    /* Consul accepts `key { policy = "read" }` without a name, but such a rule grants nothing. */
    if (!json_is_object(rule)) {
        return strcasecmp(name, "policy") == 0 ? 0
                                               : policy_malformed(section, "a block for each name");
    }
    if (policy_put(section, name, level) != 0) {
        return -1;
    }
    if (section->resource == RESOURCE_SERVICE && intentions.size > 0 &&
        (access == 0 || access == ACCESS_LIST)) {
        return errmsg_set(
            section->err, -1,
            "Invalid service%s intentions policy: &acl.ServiceRule{Name:\"%.100s\", Policy:\"%s\", "
            "Intentions:\"%.100s\", EnterpriseRule:acl.EnterpriseRule{}}",
            section->prefix ? "_prefix" : "", name, json_string_value(level), intentions.data);
    }
    return 0;
}

static int policy_read_section(const struct policy_section *section, json_t *value)
{
    json_t *block, *rules, *rule;
    const char *name;

    if (!caller_resource_is_named(section->resource)) {
        const bool empty = json_is_string(value) && json_string_length(value) == 0;

        return section->prefix || empty ? 0 : policy_put(section, "", value);
    }
    for (size_t i = 0; (block = policy_block(value, i)) != NULL; i++) {
        if (!json_is_object(block)) {
            return policy_malformed(section, "a name and a block");
        }
        json_object_foreach(block, name, rules)
        {
            for (size_t j = 0; (rule = policy_block(rules, j)) != NULL; j++) {
                if (policy_read_rule(section, name, rule) != 0) {
                    return -1;
                }
            }
        }
    }
    return 0;
}

/* Parses a policy and returns an owned value, or NULL on error. Duplicate JSON members are
 * rejected, because one could silently replace a deny rule. */
static json_t *policy_parse(struct slice text, struct errmsg *err)
{
    struct errmsg reason;
    json_error_t json_reason;
    const bool json = hcl_is_json(text);
    json_t *root = json ? json_loadb(text.data, text.size, JSON_REJECT_DUPLICATES, &json_reason)
                        : hcl_parse(text, &reason);

    if (root == NULL) {
        (void)errmsg_set(err, -1, "Failed to parse ACL rules: %.300s",
                         json ? json_reason.text : reason.text);
    }
    return root;
}

int policy_compile(struct slice text, struct buffer *out, struct errmsg *err)
{
    json_t *root = policy_parse(text, err);
    int rc = root == NULL ? -1 : 0;
    const char *name;
    json_t *value;

    json_object_foreach(root, name, value)
    {
        for (enum caller_resource resource = 0; rc == 0 && resource < RESOURCE_PUBLIC; resource++) {
            const size_t size = strlen(caller_resource_names[resource]);

            if (strncasecmp(name, caller_resource_names[resource], size) == 0 &&
                (name[size] == '\0' || strcasecmp(name + size, "_prefix") == 0)) {
                rc = policy_read_section(
                    &(struct policy_section){resource, name[size] != '\0', out, err}, value);
            }
        }
    }
    json_decref(root);
    return rc;
}
