/* Composes pg_hba. The operator's rules come first, and thus take precedence. The generated ones
 * are the same on all members, so that whoever can use one primary can use the next. */

#include "server/base/cidr.h"
#include "server/cli/site/site_internal.h"

#define IN_FILE "postgresql.pg_hba"
#define IN_DYNAMIC "bootstrap.dcs.postgresql.pg_hba"

/* --- networks --- */

static bool has_host_bits(const struct cidr *network)
{
    for (unsigned bit = network->bits; bit < network->ip_size * 8U; bit++) {
        if ((network->ip[bit / 8] & (0x80U >> (bit % 8))) != 0) {
            return true;
        }
    }
    return false;
}

bool site_check_networks(struct site *site, const json_t *cluster)
{
    struct cidr network;
    const char *item;

    for (size_t i = 0; (item = site_item(cluster, "networks", i)) != NULL; i++) {
        if (!cidr_parse(item, &network) || has_host_bits(&network)) {
            return site_error_at(site, cluster, "networks",
                                 "Invalid network \"%s\": give its first address and the length of "
                                 "its prefix, as in 10.0.5.0/24, or 10.0.5.7/32 for one host",
                                 item);
        }
    }
    return true;
}

/* --- the generated rules --- */

/* Returns the name of one of Patroni's users as a field of a rule, or NULL if it cannot be one. */
static const char *user_field(struct site *site, const struct site_member *member, const char *kind)
{
    const char *path = site_format(site, "postgresql.authentication.%s.username", kind);
    const char *name = json_slice(site_lookup(member->settings, path)).data;

    if (name[0] == '\0' || name[0] == '/' || strpbrk(name, "\"\r\n") != NULL) {
        (void)site_error(site,
                         "The local settings of %s need a quoted name for %s, with no double quote "
                         "or line break in it, and no slash first",
                         member->scope, path);
        return NULL;
    }
    const bool plain = strpbrk(name, " \t,#+@\\") == NULL && strcmp(name, "all") != 0;

    return plain ? name : site_format(site, "\"%s\"", name);
}

/* Admits every user from `source`, and also replication if `replicator` is not NULL. */
static void admit(struct site *site, const struct site_member *member, json_t *list,
                  const char *source, const char *replicator)
{
    const char *type = site_chooses(member->cluster, "tls", "required") ? "hostssl" : "host";

    site_list_add(list, "rules", site_format(site, "%s all all %s scram-sha-256", type, source));
    if (replicator != NULL) {
        site_list_add(
            list, "rules",
            site_format(site, "%s replication %s %s scram-sha-256", type, replicator, source));
    }
}

/* The description does not show which network a host without an address is in. */
static void note_uncovered(struct site *site, const struct site_member *member, const char *name)
{
    const bool known =
        json_object_get(site->checksums, site_format(site, "hosts/%s/host.hcl", name)) != NULL;

    if (!known || site_item(member->cluster, "networks", 0) == NULL) {
        site_note(
            site,
            site_format(site,
                        "%s has no address, so the pg_hba of %s has no rule for it. Give the host "
                        "its address in %s, or make sure that the cluster's networks cover it.",
                        name, member->scope, site_path(site, SITE_DESCRIPTION)));
    }
}

static void admit_hosts(struct site *site, const struct site_member *member, json_t *list,
                        const char *replicator)
{
    const char *name, *network;
    json_t *host;

    if (site_chooses(member->cluster, "admit", "subnets")) {
        admit(site, member, list, "samenet", replicator);
    } else {
        /* A member's own programs, such as a pooler or a backup, come from these addresses. */
        admit(site, member, list, "127.0.0.1/32", replicator);
        admit(site, member, list, "::1/128", replicator);
    }
    json_object_foreach(site->hosts, name, host)
    {
        const char *address = json_get_text(host, "address");
        const bool is_member = site_list_has(member->cluster, "hosts", name);
        const bool is_client = site_used_for(site, host, member->cluster) != NULL;
        const int bits = strchr(address, ':') != NULL ? 128 : 32;

        if (address[0] != '\0' && (is_member || is_client)) {
            admit(site, member, list, site_format(site, "%s/%d", address, bits),
                  is_member ? replicator : NULL);
        } else if (is_client) {
            note_uncovered(site, member, name);
        }
    }
    for (size_t i = 0; (network = site_item(member->cluster, "networks", i)) != NULL; i++) {
        admit(site, member, list, network, NULL);
    }
}

/* Admits one of Patroni's users through the socket. Patroni runs as postgres, so the method peer
 * admits its superuser under that name, and under no other. */
static bool admit_patroni(struct site *site, const struct site_member *member, json_t *list,
                          bool replication)
{
    const char *user = user_field(site, member, replication ? "replication" : "superuser");

    if (user != NULL && (replication || strcmp(user, "postgres") != 0)) {
        site_list_add(list, "rules",
                      site_format(site, "local %s %s scram-sha-256",
                                  replication ? "replication" : "all", user));
    }
    return user != NULL;
}

static bool add_generated_rules(struct site *site, const struct site_member *member, json_t *list)
{
    const char *replicator = user_field(site, member, "replication");

    if (replicator == NULL || !admit_patroni(site, member, list, false)) {
        return false;
    }
    site_list_add(list, "rules", "local all all peer");
    (void)admit_patroni(site, member, list, true);
    admit_hosts(site, member, list, replicator);
    return true;
}

/* --- the operator's rules --- */

/* Returns the fields of a rule, or an empty list if it has quotes, a list with blanks, a reference
 * to a file or several lines. Only PostgreSQL can judge such a rule. */
static json_t *plain_fields(struct site *site, const char *rule)
{
    json_t *fields = site_keep(site, json_array());

    if (strpbrk(rule, "\"\\@\r\n") != NULL || strstr(rule, ", ") != NULL ||
        strstr(rule, ",\t") != NULL) {
        return fields;
    }
    for (size_t size; rule += strspn(rule, " \t"), (size = strcspn(rule, " \t#")) > 0;
         rule += size) {
        (void)json_array_append_new(fields, json_stringn_nocheck(rule, size));
    }
    return fields;
}

static bool field_is(const json_t *fields, size_t index, const char *word)
{
    return strcmp(json_slice(json_array_get(fields, index)).data, word) == 0;
}

/* Returns what PostgreSQL would surely miss in a rule, or NULL. */
static const char *rule_fault(const json_t *fields)
{
    static const char *const remote[] = {"host",       "hostssl",      "hostnossl",
                                         "hostgssenc", "hostnogssenc", NULL};
    const struct slice type = json_slice(json_array_get(fields, 0));
    const bool local = field_is(fields, 0, "local");

    if (type.size == 0 || slice_starts_with(type, SLICE_LITERAL("include"))) {
        return NULL;
    }
    if (!local && !slice_is_one_of(type, remote)) {
        return "must begin with a type such as local, host or hostssl";
    }
    if (json_array_size(fields) < (local ? 4U : 5U)) {
        return local ? "needs a database, a user and a method"
                     : "needs a database, a user, an address and a method";
    }
    if (!local && cidr_of_address(json_slice(json_array_get(fields, 3))).ip_size != 0 &&
        cidr_of_address(json_slice(json_array_get(fields, 4))).ip_size == 0) {
        return "needs the length of a prefix after its address, as in 10.0.5.7/32";
    }
    return NULL;
}

/* A rule such as Debian's `local replication all peer` would lock out Patroni, whose own rule
 * therefore goes before it. */
static void add_own_rule(struct site *site, const struct site_member *member, json_t *list,
                         const char *rule)
{
    const json_t *fields = plain_fields(site, rule);

    if (json_array_size(fields) == 4 && field_is(fields, 0, "local") &&
        (field_is(fields, 3, "peer") || field_is(fields, 3, "ident"))) {
        /* add_generated_rules reports an invalid user. */
        (void)admit_patroni(site, member, list,
                            strstr(json_slice(json_array_get(fields, 1)).data, "replication") !=
                                NULL);
    }
    site_list_add(list, "rules", rule);
}

static bool add_own_rules(struct site *site, const struct site_member *member, json_t *list,
                          const char *path)
{
    const json_t *rules = site_lookup(member->settings, path);
    bool good = rules == NULL || json_is_array(rules);

    for (size_t i = 0; good && i < json_array_size(rules); i++) {
        const char *rule = json_slice(json_array_get(rules, i)).data;
        const char *fault = rule_fault(plain_fields(site, rule));

        /* The message does not quote the rule, which may have a password. */
        if (fault != NULL) {
            return site_error(site,
                              "In the local settings of %s, rule %zu of %s %s. PostgreSQL would "
                              "not start with it",
                              member->scope, i + 1, path, fault);
        }
        good = json_is_string(json_array_get(rules, i));
        add_own_rule(site, member, list, rule);
    }
    return good ||
           site_error(site, "In the local settings of %s, %s must be a list of quoted rules",
                      member->scope, path);
}

static bool has_secret(const json_t *rules)
{
    for (size_t i = 0; i < json_array_size(rules); i++) {
        const char *rule = json_slice(json_array_get(rules, i)).data;

        if (strstr(rule, "ldapbindpasswd") != NULL || strstr(rule, "radiussecret") != NULL) {
            return true;
        }
    }
    return false;
}

/* The monitoring token can read the dynamic configuration, and so can every client of the REST API.
 * The description records the decision, so that the list moves only when the operator says so. */
static void keep_secrets_in_files(struct site *site, const char *scope)
{
    json_t *cluster = json_object_get(site->clusters, scope);

    if (has_secret(site_local_setting(site, scope, NULL, IN_FILE)) &&
        strcmp(json_get_text(cluster, "pg_hba"), "files") != 0) {
        site_set(cluster, "pg_hba", "files");
        site_note(site,
                  site_format(site,
                              "%s now has pg_hba = \"files\", because a rule has a secret, which "
                              "monitoring could read in the dynamic configuration. Patroni ignores "
                              "any rules from `patronictl edit-config`, so put them into %s.",
                              scope, site_path(site, site_local_patroni(site, scope, NULL))));
    }
}

static bool check_dynamic_rules(struct site *site, const struct site_member *member)
{
    if (site_local_setting(site, member->scope, member->name, IN_FILE) != NULL) {
        return site_error(site, "%s: all members share pg_hba, so move these rules to %s",
                          site_path(site, site_local_patroni(site, member->scope, member->name)),
                          site_path(site, site_local_patroni(site, member->scope, NULL)));
    }
    return !has_secret(site_lookup(member->settings, IN_DYNAMIC)) ||
           site_error(site,
                      "In the local settings of %s, move the rule with a secret from " IN_DYNAMIC
                      " to " IN_FILE ", where monitoring cannot read it",
                      member->scope);
}

/* Without a directory that only PostgreSQL can write to, another user can take its place. */
static void check_socket(struct site *site, const struct site_member *member)
{
    const json_t *section = json_object_get(member->settings, "postgresql");
    const char *directory =
        json_slice(site_lookup(section, "parameters.unix_socket_directories")).data;

    if (!json_is_true(json_object_get(section, "use_unix_socket")) ||
        !json_is_true(json_object_get(section, "use_unix_socket_repl")) ||
        strchr(directory, '/') == NULL ||
        strcmp(site_trim(site, slice_from(directory, strcspn(directory, ","))), "/tmp") == 0) {
        site_note(site, site_format(
                            site,
                            "With the local settings of %s, Patroni logs in where other local "
                            "users can listen. Keep use_unix_socket and use_unix_socket_repl, and "
                            "a directory of PostgreSQL's own first in unix_socket_directories.",
                            member->scope));
    }
}

/* --- the place of the list --- */

/* The servers see no member's file, so the settings for the socket are repeated beside the list.
 * They tell `doctor` which rules Patroni needs. */
static void put_into_dynamic(struct site *site, const struct site_member *member, json_t *rules)
{
    json_t *own = json_object_get(member->settings, "postgresql");
    json_t *shared = site_section(site, member->settings, "bootstrap.dcs.postgresql");

    (void)json_object_del(own, "pg_hba");
    (void)json_object_set(shared, "use_unix_socket", json_object_get(own, "use_unix_socket"));
    (void)json_object_set(shared, "use_unix_socket_repl",
                          json_object_get(own, "use_unix_socket_repl"));
    (void)json_object_set(shared, "pg_hba", rules);
}

/* The tag tells `doctor` and the readers of `patronictl list` that a dynamic list is ignored. */
static void put_into_file(struct site *site, const struct site_member *member, json_t *rules)
{
    if (json_object_del(site_lookup(member->settings, "bootstrap.dcs.postgresql"), "pg_hba") == 0) {
        site_note(site, site_format(site,
                                    "%s keeps pg_hba in its files, so Patroni ignores " IN_DYNAMIC
                                    " of the local settings. Move those rules to " IN_FILE ".",
                                    member->scope));
    }
    (void)json_object_set(json_object_get(member->settings, "postgresql"), "pg_hba", rules);
    site_set(site_child(member->settings, "tags"), "pg_hba", "files");
}

bool site_add_access_rules(struct site *site, const struct site_member *member)
{
    json_t *list = site_keep(site, json_object());

    check_socket(site, member);
    keep_secrets_in_files(site, member->scope);
    const bool dynamic = site_chooses(member->cluster, "pg_hba", "dynamic");

    if ((dynamic &&
         !(check_dynamic_rules(site, member) && add_own_rules(site, member, list, IN_DYNAMIC))) ||
        !add_own_rules(site, member, list, IN_FILE) || !add_generated_rules(site, member, list)) {
        return false;
    }
    if (dynamic) {
        put_into_dynamic(site, member, json_object_get(list, "rules"));
    } else {
        put_into_file(site, member, json_object_get(list, "rules"));
    }
    return true;
}
