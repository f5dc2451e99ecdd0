/* Compiles the rules of an ACL policy from HCL or JSON. */

#include "server/state/json/policy.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "kv/acl/caller.h"
#include "kv/util/macros.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/base/spelling.h"

/* The resources of Consul's features that Proconsul lacks. */
static const struct policy_foreign {
    const char *name;
    bool is_level;  /* Its value is an access level, and not a block. */
    bool has_rules; /* Its blocks can have rules for our resources, which are then lost. */
} policy_foreign[] = {
    {"mesh", true, false},      {"peering", true, false},
    {"identity", false, false}, {"identity_prefix", false, false},
    {"namespace", false, true}, {"namespace_prefix", false, true},
    {"partition", false, true}, {"partition_prefix", false, true},
    {"sentinel", false, false},
};

/* The state for parsing one top-level section of a policy, such as key_prefix. */
struct policy_section {
    const char *key; /* as the policy spells it */
    enum caller_resource resource;
    bool prefix;
    /* Maps the name of each rule so far to its access level. NULL for an imported policy. */
    json_t *seen;
    json_t *warnings;
    struct buffer *out;
    struct errmsg *err;
};

static int policy_malformed(const struct policy_section *section, const char *expected)
{
    return errmsg_set(section->err, -1, "Failed to parse ACL rules: %s must have %s",
                      caller_resource_names[section->resource], expected);
}

/* Adds a warning about the rule for `name`, or about the whole section if `name` is NULL. */
static void policy_warn(const struct policy_section *section, const char *name, const char *flaw)
{
    struct buffer text = {0};

    if (section->warnings == NULL || json_array_size(section->warnings) == POLICY_WARNINGS_MAX) {
        return;
    }
    buffer_printf(&text, "The rule %s ", section->key);
    if (name != NULL) {
        buffer_append_quoted(&text, slice_from(name, strnlen(name, 100)));
        buffer_append_char(&text, ' ');
    }
    buffer_append_text(&text, flaw);
    (void)json_array_append_new(section->warnings, json_stringn_nocheck(text.data, text.size));
    buffer_deinit(&text);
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
        policy_warn(section, NULL, "has no effect: write its access level in lower case");
        return 0;
    }
    permissions_put_rule(section->out, section->resource, slice_from_text(name),
                         section->prefix || !caller_resource_is_named(section->resource), access);
    return 0;
}

/* Warns of a name that is probably not meant. A catch-all query template has the empty name. */
static void policy_review_name(const struct policy_section *section, const char *name)
{
    if (section->resource == RESOURCE_KEY && name[0] == '/') {
        policy_warn(section, name,
                    "matches no key of Patroni or of /v1/kv: remove the slash at its start");
    } else if (name[0] == '\0' && !section->prefix && section->resource != RESOURCE_QUERY) {
        policy_warn(section, name, "matches only the empty name: append _prefix to match all");
    }
}

/* Checks one member of a rule's block. */
static int policy_review_member(const struct policy_section *section, const char *name,
                                const char *member, const json_t *value)
{
    /* Member names ignore case, so "Policy" can contradict "policy". */
    if (strcasecmp(member, "policy") == 0) {
        return policy_check_conflict(section, name, caller_access_from(json_slice(value)));
    }
    if (strcasecmp(member, "intentions") == 0 && section->resource == RESOURCE_SERVICE) {
        return section->seen == NULL || json_is_string(value) || json_is_null(value)
                   ? 0
                   : policy_malformed(section, "a string as its intentions");
    }
    if (strcasecmp(member, "sentinel") != 0) {
        policy_warn(section, name, "has a field without effect: keep only its policy");
    }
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
        policy_warn(section, NULL, "has no effect: give it a name before its block");
        return strcasecmp(name, "policy") == 0 ? 0
                                               : policy_malformed(section, "a block for each name");
    }
    if (policy_put(section, name, level) != 0) {
        return -1;
    }
    policy_review_name(section, name);
    json_object_foreach(rule, member, value)
    {
        if (policy_review_member(section, name, member, value) != 0) {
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
    if (section->prefix) {
        policy_warn(section, NULL, "has no effect: that resource has no names, so omit _prefix");
        return 0;
    }
    return json_is_unset(value) ? 0 : policy_put(section, "", value);
}

/* Rejects a resource that nobody has, and suggests the nearest of ours. */
static int policy_refuse_unknown(const struct policy_section *section)
{
    char name[32], nearest[sizeof(name)] = "";
    size_t least = SIZE_MAX;

    for (enum caller_resource resource = 0; resource < RESOURCE_PUBLIC; resource++) {
        for (int prefix = 0; prefix <= caller_resource_is_named(resource); prefix++) {
            (void)snprintf(name, sizeof(name), "%s%s", caller_resource_names[resource],
                           prefix ? "_prefix" : "");
            if (spelling_distance(section->key, name) < least) {
                least = spelling_distance(section->key, name);
                memcpy(nearest, name, sizeof(name));
            }
        }
    }
    return errmsg_set(section->err, -1,
                      "Failed to parse ACL rules: unknown resource \"%.100s\"; correct or remove "
                      "it. The most similar one is %s",
                      section->key, nearest);
}

/* Checks a section of a new policy whose resource is not one of ours. */
static int policy_review_foreign(const struct policy_section *section, const json_t *value)
{
    const enum caller_access access = caller_access_from(json_slice(value));

    for (size_t i = 0; i < ARRAY_COUNT(policy_foreign); i++) {
        const struct policy_foreign *foreign = &policy_foreign[i];

        if (strcasecmp(section->key, foreign->name) != 0) {
            continue;
        }
        if (foreign->is_level && !json_is_unset(value) && (access == 0 || access == ACCESS_LIST)) {
            return errmsg_set(section->err, -1, "Invalid %s policy: it must be read, write or deny",
                              foreign->name);
        }
        if (foreign->has_rules) {
            policy_warn(section, NULL,
                        "has no effect, because Proconsul has no namespaces or partitions: move "
                        "the rules in it to the top level");
        }
        return 0;
    }
    return policy_refuse_unknown(section);
}

/* Sets the resource that section->key names. Returns false if it is not one of ours. */
static bool policy_find_resource(struct policy_section *section)
{
    for (enum caller_resource resource = 0; resource < RESOURCE_PUBLIC; resource++) {
        const size_t size = strlen(caller_resource_names[resource]);

        if (strncasecmp(section->key, caller_resource_names[resource], size) == 0 &&
            (section->key[size] == '\0' || strcasecmp(section->key + size, "_prefix") == 0)) {
            section->resource = resource;
            section->prefix = section->key[size] != '\0';
            return true;
        }
    }
    return false;
}

int policy_compile(struct slice text, enum policy_origin origin, struct buffer *out,
                   json_t *warnings, struct errmsg *err)
{
    const bool strict = origin == POLICY_NEW;
    struct errmsg reason = {"out of memory"};
    json_t *root =
        hcl_parse_either(text, strict ? HCL_REPEATS_AGREE : HCL_REPEATS_COLLECT, &reason);
    struct policy_section section = {
        .seen = strict ? json_object() : NULL, .warnings = warnings, .out = out, .err = err};
    int rc = root == NULL || (strict && section.seen == NULL)
                 ? errmsg_set(err, -1, "Failed to parse ACL rules: %.300s", reason.text)
                 : 0;
    json_t *value;

    json_object_foreach(root, section.key, value)
    {
        if (rc == 0 && policy_find_resource(&section)) {
            rc = policy_read_section(&section, value);
        } else if (rc == 0 && strict) {
            rc = policy_review_foreign(&section, value);
        }
    }
    json_decref(section.seen);
    json_decref(root);
    return rc;
}
