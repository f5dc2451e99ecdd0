/* Patroni reads bootstrap.dcs only when it creates a cluster. For one that runs, the commands
 * record that section, and print what has changed in it as commands of patronictl. They print only
 * the changes, because the operator may have edited the dynamic configuration meanwhile. */

#include <stdlib.h>

#include "server/cli/site/site_internal.h"
#include "server/state/patroni/patroni_config.h"

/* The program for a change of pg_hba. It puts each new rule behind the one that precedes it in the
 * generated list, and so keeps the operator's own rules and their places. */
static const char rules_program[] =
    "import json, sys, yaml; "
    "drop, add = json.loads(sys.argv[1]); "
    "rules = yaml.safe_load(sys.stdin)[\"postgresql\"][\"pg_hba\"]; "
    "rules = [r for r in rules if r not in drop]; "
    "[rules.insert(rules.index(a) + 1 if a in rules else 0, r) for a, r in add if r not in rules]; "
    "print(yaml.safe_dump({\"postgresql\": {\"pg_hba\": rules}}))";

json_t *site_basic_dynamic(struct site *site, const json_t *cluster)
{
    json_t *delay = json_object_get(cluster, "early_failover");
    json_t *dcs = json_pack("{sb sb si si si}", "synchronous_mode", true, "failsafe_mode", true,
                            "ttl", SITE_TTL_S, "retry_timeout", SITE_RETRY_TIMEOUT_S, "loop_wait",
                            PATRONI_RECOMMENDED_LOOP_WAIT_S);
    json_t *postgresql = site_child(dcs, "postgresql");

    (void)json_object_set(postgresql, "use_pg_rewind", json_true());
    site_set(site_child(postgresql, "parameters"), "wal_sender_timeout",
             site_format(site, "%ds", PATRONI_RECOMMENDED_WAL_SENDER_TIMEOUT_S));
    if (delay != NULL) {
        (void)json_object_set(site_child(dcs, "proconsul"), "early_failover", delay);
    }
    return site_keep(site, dcs);
}

static const char *record_name(struct site *site, const char *scope)
{
    return site_format(site, "dynamic-%s.json", scope);
}

void site_add_dynamic(struct site *site, const struct site_member *member)
{
    char *text = json_dumps(site_lookup(member->settings, "bootstrap.dcs"), JSON_INDENT(2));
    const struct patroni_config config = patroni_config_parse(slice_from_text(text));
    const char *unclear = patroni_config_unclear(&config, 0);

    if (unclear != NULL) {
        site_note(
            site,
            site_format(
                site,
                "Patroni may reject or misread %s in the local settings of %s. Check its value.",
                unclear, member->scope));
    }
    site_set(site->files, record_name(site, member->scope), site_format(site, "%s\n", text));
    free(text);
}

/* --- the report --- */

static const char *as_json(struct site *site, const json_t *value)
{
    struct buffer text = {0};

    site_put_json(&text, value);
    return json_string_value(site_keep_buffer(site, &text));
}

/* Appends an option of edit-config for each value that differs below `path`. Either value can be
 * NULL. HCL_DEPTH_MAX bounds the recursion, and so does the parser of the record. */
static void put_differences(struct site *site, struct buffer *out, const char *path, json_t *old,
                            json_t *new)
{
    if (json_equal(old, new)) {
        return;
    }
    if (json_object_size(new != NULL ? new : old) == 0 &&
        !(json_is_object(old) && json_is_object(new))) {
        const char *value = as_json(site, new != NULL ? new : json_null());

        buffer_printf(out, " -s %s",
                      site_shell_word(site, site_format(site, "%s=%s", path, value)));
        return;
    }
    json_t *keys = site_keep(site, json_object()), *value;
    const char *key;

    (void)json_object_update(keys, new);
    (void)json_object_update(keys, old);
    json_object_foreach(keys, key, value)
    {
        put_differences(site, out, path[0] == '\0' ? key : site_format(site, "%s.%s", path, key),
                        json_object_get(old, key), json_object_get(new, key));
    }
}

/* Returns the argument of rules_program: the rules to drop, and pairs of a predecessor and a rule
 * to add. A rule that has moved is in both lists. */
static json_t *rules_change(struct site *site, const json_t *old, const json_t *new)
{
    json_t *drop = json_deep_copy(json_object_get(old, "pg_hba")), *add = json_array();
    const char *rule, *previous = "";
    size_t position = 0;

    for (size_t i = 0; (rule = site_item(new, "pg_hba", i)) != NULL; previous = rule, i++) {
        size_t at = position;

        while (at < json_array_size(drop) &&
               strcmp(json_slice(json_array_get(drop, at)).data, rule) != 0) {
            at++;
        }
        if (json_array_remove(drop, at) == 0) {
            position = at;
        } else {
            (void)json_array_append_new(add, json_pack("[ss]", previous, rule));
        }
    }
    return site_keep(site, json_pack("[oo]", drop, add));
}

/* Returns the cluster with the delay that its superseded files have, because the operator may have
 * changed early_failover before the first run of this version. */
static const json_t *with_former_delay(struct site *site, const char *scope)
{
    static const char key[] = "\n      early_failover: ";
    const json_t *cluster = json_object_get(site->clusters, scope);
    const char *host;

    for (size_t i = 0; (host = site_item(cluster, "hosts", i)) != NULL; i++) {
        const char *name = site_format(site, "hosts/%s/config-%s.yml", host, scope);
        const char *text = json_string_value(json_object_get(site->changes, name));

        if (text != NULL) {
            const char *line = strstr(text, key);
            json_t *delay =
                line != NULL ? json_integer(strtol(line + strlen(key), NULL, 10)) : NULL;

            return site_keep(site, json_pack("{so*}", "early_failover", delay));
        }
    }
    return cluster;
}

/* A directory of 1.3.0 has no record. Its clusters were created with these settings. */
static json_t *previous_record(struct site *site, const char *scope)
{
    const json_t *text = json_object_get(site->changes, record_name(site, scope));
    json_t *record = site_keep(site, json_loads(json_slice(text).data, 0, NULL));

    if (!json_is_object(record)) {
        record = site_basic_dynamic(site, with_former_delay(site, scope));
        (void)site_overlay(site, record, site_local_setting(site, scope, NULL, "bootstrap.dcs"));
        /* Patroni has ignored such a list, so a move replaces it as a whole. */
        (void)json_object_del(json_object_get(record, "postgresql"), "pg_hba");
    }
    return record;
}

static void report_cluster(struct site *site, const char *scope, const json_t *cluster, json_t *new)
{
    const char *tool = site_format(site, "patronictl -c /etc/patroni/%s.yml",
                                   site_needs_instance(cluster) ? scope : "config");
    json_t *old = previous_record(site, scope);
    json_t *before = json_object_get(old, "postgresql"),
           *after = json_object_get(new, "postgresql");
    const json_t *rules = json_object_get(after, "pg_hba"), *change = NULL;
    struct buffer options = {0};

    if (site_item(before, "pg_hba", 0) != NULL && rules != NULL &&
        !json_equal(json_object_get(before, "pg_hba"), rules)) {
        change = rules_change(site, before, after);
        (void)json_object_del(before, "pg_hba");
        (void)json_object_del(after, "pg_hba");
    }
    put_differences(site, &options, "", old, new);
    const char *settings = json_string_value(site_keep_buffer(site, &options));

    if (change == NULL && settings[0] == '\0') {
        return;
    }
    cli_say("==> The dynamic configuration of %s has changed. If the cluster runs, apply that on "
            "one %s:\n",
            scope, site_has_coordinator(site, scope) ? "host of each Citus group" : "of its hosts");
    if (change != NULL) {
        (void)printf(
            "    %s show-config %s | python3 -c '%s' %s | %s edit-config %s --force --apply -\n",
            tool, scope, rules_program, site_shell_word(site, as_json(site, change)), tool, scope);
    }
    if (settings[0] != '\0') {
        (void)printf("    %s edit-config %s --force%s\n", tool, scope, settings);
        cli_say("    `patronictl list` then shows whether PostgreSQL needs a restart.\n");
    }
}

/* If the record is missing after a restore of the directory, no change is known. */
static bool has_changed(struct site *site, const char *scope)
{
    const char *name = record_name(site, scope);
    const bool of_1_3 = json_object_get(site->checksums, name) == NULL &&
                        json_object_get(site->checksums, site_password_file(site, scope)) != NULL;

    return of_1_3 || json_is_string(json_object_get(site->changes, name));
}

void site_dynamic_report(struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        const char *text = json_get_text(site->files, record_name(site, scope));
        json_t *new = site_keep(site, json_loads(text, 0, NULL));

        if (new != NULL && !site_is_new(site, scope) && has_changed(site, scope)) {
            report_cluster(site, scope, cluster, new);
        }
    }
}
