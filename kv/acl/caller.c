/* Encoding, indexing and evaluation of ACL rules. */

#include "kv/acl/caller.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

const char *const caller_resource_names[RESOURCE_PUBLIC] = {
    "acl", "agent", "event", "key", "keyring", "node", "operator", "query", "service", "session"};

bool caller_resource_is_named(enum caller_resource resource)
{
    return resource != RESOURCE_ACL && resource != RESOURCE_KEYRING &&
           resource != RESOURCE_OPERATOR;
}

enum caller_access caller_access_from(struct slice word)
{
    static const char *const words[] = {"", "read", "list", "write", "deny"};
    enum caller_access access = ACCESS_DENY;

    while (access > 0 && !slice_equal_nocase(word, slice_from_text(words[access]))) {
        access--;
    }
    return access;
}

/* --- permissions --- */

/* The merged ACL rules for one name. `exact` is the access level for exactly this name, and
 * `prefix` is the level for all names that start with it. A level of 0 means that there is no such
 * rule. */
struct permissions_rule {
    struct slice name;
    /* The rule whose name is the longest proper prefix of this name. */
    const struct permissions_rule *parent;
    uint8_t resource;
    uint8_t exact;
    uint8_t prefix;
};

void permissions_put_head(struct buffer *out, struct slice accessor, uint64_t expires_ms,
                          bool allow)
{
    buffer_put_string(out, accessor);
    buffer_put_u64(out, expires_ms);
    buffer_put_u8(out, allow);
}

void permissions_put_rule(struct buffer *out, enum caller_resource resource, struct slice name,
                          bool prefix, enum caller_access access)
{
    assert(resource < RESOURCE_PUBLIC);
    assert(access <= ACCESS_DENY);
    buffer_put_u8(out, (uint8_t)resource);
    buffer_put_u8(out, prefix ? 0 : (uint8_t)access);
    buffer_put_u8(out, prefix ? (uint8_t)access : 0);
    buffer_put_string(out, name);
}

/* The limits are encoded as rules that grant nothing, for two resources that otherwise have no
 * names. */
#define LIMIT_NODE RESOURCE_OPERATOR
#define LIMIT_SCOPE RESOURCE_KEYRING

void permissions_put_limits(struct buffer *out, struct slice node, struct slice scope)
{
    permissions_put_rule(out, LIMIT_NODE, node, false, 0);
    permissions_put_rule(out, LIMIT_SCOPE, scope, false, 0);
}

/* Parses permissions->bytes. Stores the rules in permissions->rules if that array has been
 * allocated. Returns the number of rules, or -1 if the bytes are malformed. */
static int64_t permissions_read(struct permissions *permissions)
{
    struct reader it = reader_from(permissions->bytes);
    int64_t count = 0;

    permissions->accessor = reader_string(&it);
    permissions->expires_ms = reader_u64(&it);
    permissions->allow = reader_u8(&it) != 0;
    for (; it.at < it.end && !it.failed; count++) {
        struct permissions_rule rule = {.resource = reader_u8(&it)};

        rule.exact = reader_u8(&it);
        rule.prefix = reader_u8(&it);
        rule.name = reader_string(&it);
        if (rule.resource >= RESOURCE_PUBLIC || rule.exact > ACCESS_DENY ||
            rule.prefix > ACCESS_DENY) {
            return -1;
        }
        if (rule.resource == LIMIT_NODE) {
            permissions->node = rule.name;
        } else if (rule.resource == LIMIT_SCOPE) {
            permissions->scope = rule.name;
        }
        if (permissions->rules != NULL) {
            permissions->rules[count] = rule;
        }
    }
    return it.failed ? -1 : count;
}

static int rule_compare(const void *left, const void *right)
{
    const struct permissions_rule *a = left;
    const struct permissions_rule *b = right;

    return a->resource != b->resource ? a->resource - b->resource : slice_compare(a->name, b->name);
}

/* Starts at `rule` and follows the `parent` links, which lead to ever shorter names. Returns the
 * first rule whose name is a prefix of `name`, or NULL if there is none. */
static const struct permissions_rule *rule_above(const struct permissions_rule *rule,
                                                 struct slice name)
{
    while (rule != NULL && !slice_starts_with(name, rule->name)) {
        rule = rule->parent;
    }
    return rule;
}

/* Sorts the rules, merges rules for the same name, and links each rule to its parent. */
static void permissions_index(struct permissions *permissions, size_t count)
{
    struct permissions_rule *last = NULL;
    uint32_t kept = 0;

    qsort(permissions->rules, count, sizeof(*permissions->rules), rule_compare);
    for (size_t i = 0; i < count; i++) {
        struct permissions_rule rule = permissions->rules[i];

        if (last != NULL && rule_compare(last, &rule) == 0) {
            last->exact = rule.exact > last->exact ? rule.exact : last->exact;
            last->prefix = rule.prefix > last->prefix ? rule.prefix : last->prefix;
            continue;
        }
        if (last != NULL && last->resource == rule.resource) {
            rule.parent = rule_above(last, rule.name);
        }
        last = &permissions->rules[kept++];
        *last = rule;
        for (size_t later = rule.resource + 1U; later <= RESOURCE_PUBLIC; later++) {
            permissions->first[later] = kept;
        }
    }
}

struct permissions *permissions_new(struct slice bytes)
{
    const int64_t count = permissions_read(&(struct permissions){.bytes = bytes});
    struct permissions *permissions =
        count < 0 ? NULL
                  : calloc(1, sizeof(*permissions) +
                                  (size_t)count * sizeof(struct permissions_rule) + bytes.size);

    if (permissions != NULL) {
        permissions->rules = (struct permissions_rule *)(void *)(permissions + 1);
        permissions->bytes =
            slice_from(memcpy(permissions->rules + count, bytes.data, bytes.size), bytes.size);
        permissions_index(permissions, (size_t)permissions_read(permissions));
    }
    return permissions;
}

/* Returns the index of the resource's first rule whose name sorts after `name`. */
static uint32_t permissions_upper_bound(const struct permissions *permissions,
                                        enum caller_resource resource, struct slice name)
{
    uint32_t low = permissions->first[resource];
    uint32_t high = permissions->first[resource + 1];

    while (low < high) {
        const uint32_t middle = low + (high - low) / 2;

        if (slice_compare(permissions->rules[middle].name, name) <= 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

/* Returns true if any rule for a name under `prefix` grants less than write access. */
static bool permissions_limit_tree(const struct permissions *permissions,
                                   enum caller_resource resource, struct slice prefix)
{
    for (uint32_t i = permissions->first[resource]; i < permissions->first[resource + 1]; i++) {
        const struct permissions_rule *rule = &permissions->rules[i];

        if (slice_starts_with(rule->name, prefix) &&
            ((rule->exact != 0 && rule->exact != ACCESS_WRITE) ||
             (rule->prefix != 0 && rule->prefix != ACCESS_WRITE))) {
            return true;
        }
    }
    return false;
}

/* Returns how closely a rule matches a name that starts with the rule's name, and stores the access
 * that it grants. A higher rank takes precedence, and 0 means that the rule does not apply. */
static size_t rule_rank(const struct permissions_rule *rule, struct slice name, uint8_t *level)
{
    const bool exact = rule->name.size == name.size && rule->exact != 0;

    *level = exact ? rule->exact : rule->prefix;
    return *level == 0 ? 0 : 1 + rule->name.size + exact;
}

/* Returns true if a rule for another spelling of the service's name withholds write access, and is
 * more specific than all rules for this spelling. The catalog and DNS ignore case, so a write to
 * "PG" would otherwise get around a rule that protects "pg". */
static bool permissions_limit_spelling(const struct permissions *permissions, struct slice name)
{
    size_t own = 0;
    size_t other = 0;
    bool limited = false;

    for (uint32_t i = permissions->first[RESOURCE_SERVICE];
         i < permissions->first[RESOURCE_SERVICE + 1]; i++) {
        const struct permissions_rule *rule = &permissions->rules[i];
        uint8_t level;

        if (rule->name.size > name.size ||
            !slice_equal_nocase(rule->name, slice_from(name.data, rule->name.size))) {
            continue;
        }
        const size_t rank = rule_rank(rule, name, &level);

        if (slice_starts_with(name, rule->name)) {
            own = rank > own ? rank : own;
        } else if (rank > 0 && rank >= other) {
            limited = level != ACCESS_WRITE || (rank == other && limited);
            other = rank;
        }
    }
    return limited && other > own;
}

/* --- authorization --- */

static bool caller_is_granted(const struct caller *caller, enum caller_resource resource,
                              struct slice name, enum caller_access access)
{
    const struct permissions *permissions = caller->permissions;
    const bool tree = access == ACCESS_WRITE_TREE;

    assert(access != ACCESS_DENY);
    if (caller->unrestricted || resource == RESOURCE_PUBLIC) {
        return true;
    }
    if (permissions == NULL || (tree && permissions_limit_tree(permissions, resource, name)) ||
        (resource == RESOURCE_SERVICE && access == ACCESS_WRITE &&
         permissions_limit_spelling(permissions, name))) {
        return false;
    }
    /* Find the last rule that sorts at or before `name`. Every rule whose name is a prefix of
     * `name` is either that rule or reachable through its `parent` links. */
    const uint32_t behind = permissions_upper_bound(permissions, resource, name);
    const struct permissions_rule *rule = behind == permissions->first[resource]
                                              ? NULL
                                              : rule_above(&permissions->rules[behind - 1], name);
    uint8_t level = rule != NULL && rule->name.size == name.size && !tree ? rule->exact : 0;

    for (; level == 0 && rule != NULL; rule = rule->parent) {
        level = rule->prefix;
    }
    if (level == 0) {
        return permissions->allow && resource != RESOURCE_ACL;
    }
    return level != ACCESS_DENY && level >= (tree ? ACCESS_WRITE : access);
}

bool caller_may(const struct caller *caller, enum caller_resource resource, struct slice name,
                enum caller_access access)
{
    const bool may = caller_is_granted(caller, resource, name, access);
    struct caller_denial *denial = caller->denial;

    if (!may && denial != NULL) {
        denial->caller = caller;
        denial->resource = resource;
        denial->access = access;
        denial->name_size = name.size < sizeof(denial->name) ? name.size : sizeof(denial->name);
        if (denial->name_size > 0) {
            memcpy(denial->name, name.data, denial->name_size);
        }
    }
    return may;
}

bool caller_reaches(const struct caller *caller, struct slice node)
{
    return caller->permissions == NULL || caller->permissions->node.size == 0 ||
           slice_equal_nocase(caller->permissions->node, node);
}

bool caller_is_host(const struct caller *caller)
{
    return caller->permissions != NULL && caller->permissions->node.size > 0 &&
           caller->permissions->scope.size == 0;
}

struct slice caller_scope(const struct caller *caller)
{
    return caller->permissions == NULL ? SLICE_EMPTY : caller->permissions->scope;
}

bool caller_sees(const struct caller *caller, struct slice node, struct slice service)
{
    return caller_may(caller, RESOURCE_NODE, node, ACCESS_READ) &&
           (service.size == 0 || caller_may(caller, RESOURCE_SERVICE, service, ACCESS_READ));
}

bool caller_sees_check(const struct caller *caller, const struct catalog_check *check)
{
    return check->service_id.size > 0
               ? caller_may(caller, RESOURCE_SERVICE, check->service_name, ACCESS_READ)
               : caller_may(caller, RESOURCE_NODE, check->node, ACCESS_READ);
}

/* Reduces an access level to what matters for a read. Returns `otherwise` if there is no level. */
static uint8_t level_for_reading(uint8_t level, uint8_t highest, uint8_t otherwise)
{
    if (level == 0) {
        return otherwise;
    }
    if (level != ACCESS_DENY && level > highest) {
        return highest;
    }
    return level;
}

void caller_put_readable(struct buffer *out, const struct caller *caller,
                         enum caller_resource resource, struct slice prefix)
{
    const struct permissions *permissions = caller->permissions;

    buffer_put_u8(out, caller->unrestricted);
    if (caller->unrestricted || permissions == NULL) {
        buffer_put_string(out, SLICE_EMPTY);
        return;
    }
    const uint8_t highest =
        resource == RESOURCE_KEY && caller->key_list ? ACCESS_LIST : ACCESS_READ;
    const uint8_t by_default = permissions->allow ? highest : ACCESS_DENY;
    const size_t start = buffer_string_begin(out);

    buffer_put_u8(out, highest);
    buffer_put_u8(out, by_default);
    for (uint32_t i = permissions->first[resource]; i < permissions->first[resource + 1]; i++) {
        const struct permissions_rule *rule = &permissions->rules[i];
        const size_t common = rule->name.size < prefix.size ? rule->name.size : prefix.size;
        uint8_t inherited = 0;

        if (!slice_equal_nocase(slice_from(rule->name.data, common),
                                slice_from(prefix.data, common))) {
            continue;
        }
        for (const struct permissions_rule *above = rule->parent; above != NULL && inherited == 0;
             above = above->parent) {
            inherited = above->prefix;
        }
        inherited = level_for_reading(inherited, highest, by_default);
        const uint8_t below = level_for_reading(rule->prefix, highest, inherited);
        const uint8_t exact = level_for_reading(rule->exact, highest, below);

        if (below != inherited || exact != inherited) {
            buffer_put_string(out, rule->name);
            buffer_put_u8(out, below);
            buffer_put_u8(out, exact);
        }
    }
    buffer_string_end(out, start);
}

const char *caller_refusal(const struct caller *caller)
{
    return caller->permissions == NULL && !caller->unrestricted ? "ACL not found"
                                                                : "Permission denied";
}

const struct caller_denial *caller_last_denial(const struct caller *caller)
{
    if (caller->denial == NULL || caller->denial->caller != caller || caller->permissions == NULL) {
        return NULL;
    }
    return caller->denial;
}

void caller_forget_denial(const struct caller *caller)
{
    if (caller->denial != NULL && caller->denial->caller == caller) {
        caller->denial->caller = NULL;
    }
}

void caller_put_permission(struct buffer *out, const struct caller_denial *denial)
{
    buffer_printf(out, "%s:%s", caller_resource_names[denial->resource],
                  denial->access == ACCESS_READ   ? "read"
                  : denial->access == ACCESS_LIST ? "list"
                                                  : "write");
}

static bool caller_has_level(const struct caller *caller, enum caller_access lowest)
{
    const struct permissions *permissions = caller->permissions;

    if (caller->unrestricted || permissions == NULL) {
        return caller->unrestricted;
    }
    for (uint32_t i = 0; i < permissions->first[RESOURCE_PUBLIC]; i++) {
        const struct permissions_rule *rule = &permissions->rules[i];

        if ((rule->exact >= lowest && rule->exact != ACCESS_DENY) ||
            (rule->prefix >= lowest && rule->prefix != ACCESS_DENY)) {
            return true;
        }
    }
    return permissions->allow;
}

bool caller_may_write_something(const struct caller *caller)
{
    return caller_has_level(caller, ACCESS_WRITE);
}

bool caller_may_read_something(const struct caller *caller)
{
    return caller_has_level(caller, ACCESS_READ);
}
