/* Tells the operator what a command has changed, and what remains to be done. */

#include <fnmatch.h>

#include "kv/util/macros.h"
#include "server/base/hcl.h"
#include "server/cli/site/site_internal.h"

#define RELOAD "reload the agent"
#define RESTART "restart the agent"

struct effect {
    const char *subject, *action;
};

static const struct effect file_effects[] = {
    {SITE_DATABASE_CA, "reload the agent, and any Patroni or PgBouncer that has a copy of the CA"},
    {"*.pem", RELOAD},
    {"server-*.crt", "update Patroni's settings and reload it"},
    {"coordinator.hcl", RELOAD},
    {"replica-ports.hcl", RELOAD},
    {"patroni-*", "update Patroni's settings and reload it"},
    {"config-*.yml", "update Patroni's settings and reload it"},
    {"pgbouncer.ini", "reload PgBouncer"},
    {"pgbouncer-users.txt", "append the users to userlist.txt, and reload PgBouncer"},
    {"pgbouncer-dns.conf", "run `systemctl daemon-reload` and restart PgBouncer"},
    {"dnsmasq.conf", "restart dnsmasq"},
};

/* The settings, at the top level, in acl.tokens or in http_config, that need no restart. */
static const struct effect setting_effects[] = {
    {"agent", RELOAD},
    {"dns", RELOAD},
    {"config_file_service_registration", RELOAD},
    {"encrypt", "change the gossip key as docs/how-to/security.md describes"},
    {"revoked_tokens", RELOAD},
    {"check_ca_file", RELOAD},
    {"authenticate_first", RELOAD},
};

/* Removes a setting from a parsed file, and returns its value or JSON's null. */
static json_t *setting_take(struct site *site, json_t *root, const char *key)
{
    json_t *tokens = json_object_get(json_object_get(root, "acl"), "tokens");
    json_t *http = site_child(root, "http_config"); /* An empty block equals a missing one. */
    json_t *parent = root;

    if (json_object_get(tokens, key) != NULL) {
        parent = tokens;
    } else if (json_object_get(http, key) != NULL) {
        parent = http;
    }
    json_t *value = site_keep(site, json_incref(json_object_get(parent, key)));

    return json_object_del(parent, key) == 0 ? value : json_null();
}

static void add_agent_actions(struct site *site, json_t *host, const char *name)
{
    json_t *old = site_keep(site, hcl_parse(json_get_slice(site->changes, name), NULL));
    json_t *new = site_keep(site, hcl_parse(json_get_slice(site->files, name), NULL));

    for (size_t i = 0; i < ARRAY_COUNT(setting_effects); i++) {
        const struct effect *effect = &setting_effects[i];
        const json_t *before = setting_take(site, old, effect->subject);

        if (!json_equal(before, setting_take(site, new, effect->subject))) {
            site_list_add(host, "actions", effect->action);
        }
    }
    if (!json_equal(old, new)) {
        site_list_add(host, "actions", RESTART);
    }
}

/* Returns what the fence needs after a change of its file. Patroni must have the hook only while
 * the fence runs, or a promotion would wait for the long delay. */
static const char *fence_action(struct site *site, const char *name, const char *file)
{
    const char *scope = file + strlen("fence-");
    const char *unit =
        site_format(site, "proconsul-fence@%.*s", (int)(strlen(scope) - strlen(".conf")), scope);
    json_t *old = site_keep(site, hcl_parse(json_get_slice(site->changes, name), NULL));
    json_t *new = site_keep(site, hcl_parse(json_get_slice(site->files, name), NULL));

    if (json_object_get(site->files, name) == NULL) {
        return site_format(site, "after Patroni's reload, run `systemctl disable --now %s`", unit);
    }
    if (json_object_get(site->checksums, name) == NULL) {
        return site_format(site, "before Patroni gets its file, run `systemctl enable --now %s`",
                           unit);
    }
    for (const char *const *key = (const char *const[]){"token", "key", NULL}; *key != NULL;
         key++) {
        (void)json_object_del(old, *key);
        (void)json_object_del(new, *key);
    }
    return site_format(site, "run `systemctl %s %s`", json_equal(old, new) ? "reload" : "restart",
                       unit);
}

/* Returns the action that any change of a host's file needs, or NULL if there is none. */
static const char *file_effect(const char *file)
{
    for (size_t i = 0; i < ARRAY_COUNT(file_effects); i++) {
        if (fnmatch(file_effects[i].subject, file, 0) == 0) {
            return file_effects[i].action;
        }
    }
    return NULL;
}

/* Asks for a switchover if a database host has been renamed or deleted in the description. */
static void print_switchover(const struct site *site, const char *name, const json_t *host)
{
    const char *file;

    /* `site remove` has already checked for a primary. */
    if (json_object_get(site->hosts, name) != NULL ||
        strcmp(site->call->command->name, "remove") == 0) {
        return;
    }
    for (size_t i = 0; (file = site_item(host, "files", i)) != NULL; i++) {
        if (fnmatch("patroni-*", file, 0) == 0) {
            cli_say("==> If %s runs a primary, run `patronictl switchover` first. Patroni's "
                    "sessions there end, even if the host is only renamed.\n",
                    name);
            return;
        }
    }
}

static void print_host(struct site *site, const char *name, json_t *host)
{
    const char *directory = site_format(site, "hosts/%s", name), *file;
    const char *action = "no reload or restart is needed";

    for (size_t i = 0; (file = site_item(host, "files", i)) != NULL; i++) {
        const char *effect = file_effect(file);

        if (effect != NULL) {
            site_list_add(host, "actions", effect);
        } else if (fnmatch("fence-*.conf", file, 0) == 0) {
            site_list_add(host, "actions",
                          fence_action(site, site_format(site, "%s/%s", directory, file), file));
        } else if (fnmatch("*.hcl", file, 0) == 0) {
            add_agent_actions(site, host, site_format(site, "%s/%s", directory, file));
        }
    }
    if (site_list_has(host, "actions", RESTART)) {
        site_list_remove(host, "actions", RELOAD);
    }
    if (json_object_get(site->hosts, name) == NULL) {
        cli_say("==> %s: no longer in the site, so stop its agent\n", name);
        return;
    }
    if (json_object_get(site->checksums, site_format(site, "%s/host.hcl", directory)) == NULL) {
        action = "start the agent";
    } else if (site_item(host, "actions", 0) != NULL) {
        action = site_list_join(site, host, "actions", "; ");
    }
    cli_say("==> %s: install these files; %s\n", name, action);
    for (size_t i = 0; (file = site_item(host, "files", i)) != NULL; i++) {
        const char *path = site_format(site, "%s/%s", directory, file);

        (void)printf("    %s%s\n", site_path(site, path),
                     json_object_get(site->files, path) == NULL ? " (delete it on the host)" : "");
    }
}

static void print_changes(struct site *site)
{
    json_t *hosts = site_keep(site, json_object()), *value;
    char host[64], file[128];
    const char *name;

    json_object_foreach(site->changes, name, value)
    {
        if (sscanf(name, "hosts/%63[^/]/%127s", host, file) != 2) {
            cli_say("==> %s %s\n", json_object_get(site->files, name) ? "Wrote" : "Deleted",
                    site_path(site, name));
        } else if (strcmp(file, "token-ids") != 0 && strcmp(file, "primary-names") != 0) {
            site_list_add(site_child(hosts, host), "files", file);
        }
    }
    json_object_foreach(hosts, name, value)
    {
        print_switchover(site, name, value);
    }
    json_object_foreach(hosts, name, value)
    {
        print_host(site, name, value);
    }
    if (json_object_size(hosts) == 0) {
        cli_say("==> No host has changed files.\n");
    }
}

/* Prints the command that cleans up after `owner`. */
static void print_command(struct site *site, const char *owner)
{
    const char *verb = "revoke";

    if (owner[0] == '\0') {
        owner = "-unused";
    } else if (json_object_get(site->hosts, owner) == NULL) {
        verb = "remove";
    }
    (void)printf("    proconsul site %s -dir %s %s\n", verb, site_shell_word(site, site->dir),
                 site_shell_word(site, owner));
}

static void print_leftovers(struct site *site)
{
    json_t *owners = site_keep(site, json_object()), *value;
    const char *key;

    json_object_foreach(site->unused, key, value)
    {
        site_list_add(owners, json_string_value(value), key);
    }
    json_object_foreach(owners, key, value)
    {
        cli_say("==> These old tokens still work. Revoke them after the rollout:\n");
        for (size_t i = 0; i < json_array_size(value); i++) {
            cli_say("    %s\n", site_item(owners, key, i));
        }
        print_command(site, key);
    }
    json_object_foreach(site->servers, key, value)
    {
        if (site_is_former_server(site, key)) {
            cli_say("==> The servers keep the former address %s in retry_join until you run:\n",
                    key);
            print_command(site, json_string_value(value));
        }
    }
}

void site_report(struct site *site, const char *saved)
{
    const char *name;
    json_t *value;

    if (json_object_size(site->checksums) == 0) {
        cli_say("==> %s holds all secrets of the site. Keep it in a safe place.\n", site->dir);
    }
    json_object_foreach(site->edited, name, value)
    {
        cli_say("==> %s had been edited. Saved it as %s/%s\n", name, saved, name);
    }
    print_changes(site);
    json_object_foreach(site->clusters, name, value)
    {
        if (json_object_get(value, "port") == NULL || site_item(value, "databases", 0) == NULL) {
            cli_say("==> PgBouncer omits the cluster %s until %s has its port and databases.\n",
                    name, site_path(site, SITE_DESCRIPTION));
        }
    }
    json_object_foreach(site->notes, name, value)
    {
        cli_say("==> %s\n", name);
    }
    site_dynamic_report(site);
    if (json_object_size(site->changes) > 0) {
        cli_say("==> `proconsul site apply` installs the files, and makes these changes on the "
                "hosts.\n");
    }
    site_choices_report(site);
    print_leftovers(site);
}
