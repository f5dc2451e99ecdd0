/* Compiles the rules of an ACL policy from HCL or JSON. */

#include "server/state/json/policy.h"

#include <string.h>
#include <strings.h>

#include "kv/acl/caller.h"
#include "server/base/hcl.h"
#include "server/base/json.h"

/* The state for parsing one top-level section of a policy, such as key_prefix. */
struct policy_section {
    enum caller_resource resource;
    bool prefix;
    /* Maps the name of each rule so far to its access level. NULL if rules may conflict. */
    json_t *seen;
    struct buffer *out;
    struct errmsg *err;
};

static int policy_malformed(const struct policy_section *section, const char *expected)
{
    return errmsg_set(section->err, -1, "Failed to parse ACL rules: %s must have %s",
                      caller_resource_names[section->resource], expected);
}

/* Fails if an earlier rule for the same name has another access level. */
static int policy_check_conflict(const struct policy_section *section, const char *name,
                                 enum caller_access access)
{
    struct buffer rule = {0};
    int rc = 0;

    if (section->seen == NULL) {
        return 0;
    }
    buffer_printf(&rule, "%s%s \"%s\"", caller_resource_names[section->resource],
                  section->prefix ? "_prefix" : "", name);
    buffer_append_char(&rule, '\0');
    const json_t *before = rule.failed ? NULL : json_object_get(section->seen, rule.data);

    if (before != NULL && json_integer_value(before) != access) {
        rc = errmsg_set(section->err, -1,
                        "Failed to parse ACL rules: %.200s has two conflicting rules; remove one",
                        rule.data);
    } else if (rule.failed ||
               json_object_set_new_nocheck(section->seen, rule.data, json_integer(access)) != 0) {
        rc = errmsg_set(section->err, -1, "out of memory");
    }
    buffer_deinit(&rule);
    return rc;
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
    if (policy_check_conflict(section, name, access) != 0) {
        return -1;
    }
    /* Consul accepts a capitalized access level such as `operator = "Read"`, but such a rule grants
     * nothing. */
    if (access != ACCESS_DENY && !caller_resource_is_named(section->resource) &&
        strpbrk(json_string_value(level), "READWIT") != NULL) {
        return 0;
    }
    permissions_put_rule(section->out, section->resource, slice_from_text(name),
                         section->prefix || !caller_resource_is_named(section->resource), access);
    return 0;
}

static int policy_read_rule(const struct policy_section *section, const char *name, json_t *rule)
{
    const char *member;
    json_t *value;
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
    /* Member names ignore case, so "Policy" can contradict "policy". */
    json_object_foreach(rule, member, value)
    {
        if (strcasecmp(member, "policy") == 0 &&
            policy_check_conflict(section, name, caller_access_from(json_slice(value))) != 0) {
            return -1;
        }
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

/* Reads the rules for `name` from `value`. If `name` is NULL, `value` maps names to their rules.
 * Either can be a list, because blocks can be repeated. HCL_DEPTH_MAX bounds the recursion. */
static int policy_read_blocks(const struct policy_section *section, const char *name, json_t *value)
{
    json_t *item;
    int rc = 0;

    if (json_is_array(value)) {
        for (size_t i = 0; rc == 0 && i < json_array_size(value); i++) {
            rc = policy_read_blocks(section, name, json_array_get(value, i));
        }
        return rc;
    }
    if (name != NULL) {
        return policy_read_rule(section, name, value);
    }
    if (!json_is_object(value)) {
        return policy_malformed(section, "a name and a block");
    }
    json_object_foreach(value, name, item)
    {
        rc = rc != 0 ? rc : policy_read_blocks(section, name, item);
    }
    return rc;
}

static int policy_read_section(const struct policy_section *section, json_t *value)
{
    if (caller_resource_is_named(section->resource)) {
        return policy_read_blocks(section, NULL, value);
    }
    const bool empty = json_is_string(value) && json_string_length(value) == 0;

    return section->prefix || empty ? 0 : policy_put(section, "", value);
}

int policy_compile(struct slice text, enum policy_origin origin, struct buffer *out,
                   struct errmsg *err)
{
    const bool strict = origin == POLICY_NEW;
    struct errmsg reason = {"out of memory"};
    json_t *root =
        hcl_parse_either(text, strict ? HCL_REPEATS_AGREE : HCL_REPEATS_COLLECT, &reason);
    json_t *seen = strict ? json_object() : NULL;
    int rc = root == NULL || (strict && seen == NULL)
                 ? errmsg_set(err, -1, "Failed to parse ACL rules: %.300s", reason.text)
                 : 0;
    const char *name;
    json_t *value;

    json_object_foreach(root, name, value)
    {
        for (enum caller_resource resource = 0; rc == 0 && resource < RESOURCE_PUBLIC; resource++) {
            const size_t size = strlen(caller_resource_names[resource]);

            if (strncasecmp(name, caller_resource_names[resource], size) == 0 &&
                (name[size] == '\0' || strcasecmp(name + size, "_prefix") == 0)) {
                rc = policy_read_section(
                    &(struct policy_section){resource, name[size] != '\0', seen, out, err}, value);
            }
        }
    }
    json_decref(seen);
    json_decref(root);
    return rc;
}
