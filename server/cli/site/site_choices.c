/* The attributes of a cluster whose safe value could disturb it if it is already running. A new
 * cluster gets the safe value in its description. An existing one keeps its behavior until the
 * operator sets the attribute, and `site generate` names the step for that. */

#include <fnmatch.h>

#include "kv/util/macros.h"
#include "server/cli/site/site_internal.h"

#define GUIDE "docs/how-to/upgrade-cluster.md"

enum { WORDS_MAX = 3, RETAINED_WAL_MB = 2048 };

static json_t *safe_retained_wal(struct site *site, const char *scope)
{
    (void)site;
    (void)scope;
    return json_integer(RETAINED_WAL_MB);
}

/* No host name has an underscore, so the result differs from every name in another datacenter. */
static json_t *safe_member_suffix(struct site *site, const char *scope)
{
    const char *datacenter = site_setting(site, "datacenter");

    (void)scope;
    if (strcmp(datacenter, "dc1") == 0) {
        return NULL;
    }
    return json_string_nocheck(site_format(site, "_%s", datacenter));
}

static json_t *safe_true(struct site *site, const char *scope)
{
    (void)site;
    (void)scope;
    return json_true();
}

static const struct choice {
    const char *key;
    bool any_cluster; /* It also applies without configure_patroni. */
    bool of_alias;    /* PgBouncer depends on it, so the next cluster of an alias must keep it. */
    /* The values of a choice among words. The first applies without the attribute, the last is the
     * safe one, and any other is a stage on the way there. */
    const char *words[WORDS_MAX + 1];
    /* For any other choice: returns a new reference to the safe value, or NULL if none is needed.
     */
    json_t *(*safe)(struct site *site, const char *scope);
    const char *risk;   /* what happens without the safe value */
    const char *anchor; /* the section of GUIDE with the step */
} choices[] = {
    {.key = "pool_mode",
     .of_alias = true,
     .any_cluster = true,
     .words = {"transaction", "session"},
     .risk = "PgBouncer's clients share session state, such as search_path and advisory locks",
     .anchor = "session-pooling"},
    {.key = "generate_roles",
     .safe = safe_true,
     .of_alias = true,
     .risk = "An application without a role of its own has the superuser's password",
     .anchor = "roles-for-applications"},
    {.key = "pg_hba",
     .words = {"files", "dynamic"},
     .risk = "Patroni ignores a pg_hba from `patronictl edit-config`",
     .anchor = "move-pg_hba-to-the-dynamic-configuration"},
    {.key = "admit",
     .words = {"subnets", "named"},
     .risk = "Each member admits every host of its own subnets",
     .anchor = "admit-only-named-hosts"},
    {.key = "tls",
     .of_alias = true,
     .words = {"off", "offered", "required"},
     .risk = "Rows and passwords can travel unencrypted",
     .anchor = "require-tls"},
    {.key = "member_suffix",
     .safe = safe_member_suffix,
     .risk = "A member can confirm commits in place of one with its name in another datacenter",
     .anchor = "rename-the-members"},
    {.key = "retained_wal_mb",
     .safe = safe_retained_wal,
     .risk = "A replica may not return after a reboot, and a stuck one can fill the primary's disk",
     .anchor = "limit-the-retained-wal"},
    {.key = "fence",
     .safe = safe_true,
     .risk = "A primary whose Patroni is killed or frozen keeps committing beside its successor",
     .anchor = "add-the-fence"},
};

/* The secrets tell, because checksums.json need not be in a backup of the directory. A cluster
 * without hosts has no secrets. */
void site_find_existing(struct site *site)
{
    const char *scope, *key;
    json_t *cluster, *token;

    json_object_foreach(site->clusters, scope, cluster)
    {
        const char *pattern = site_format(site, "*/patroni-%s", scope);
        bool found = site_item(cluster, "hosts", 0) == NULL ||
                     site_password(site, scope, "superuser")[0] != '\0';

        json_object_foreach(site->tokens, key, token)
        {
            found = found || fnmatch(pattern, key, 0) == 0;
        }
        if (found) {
            site_set(site->existing, scope, "");
        }
    }
}

bool site_is_new(const struct site *site, const char *scope)
{
    return json_object_get(site->existing, scope) == NULL;
}

/* Returns the safe value, or NULL if the choice does not apply to the cluster. */
static json_t *safe_value(struct site *site, const struct choice *choice, const char *scope)
{
    size_t last = 0;

    if (!choice->any_cluster && !site_configures_patroni(json_object_get(site->clusters, scope))) {
        return NULL;
    }
    if (choice->safe != NULL) {
        return site_keep(site, choice->safe(site, scope));
    }
    while (choice->words[last + 1] != NULL) {
        last++;
    }
    return site_keep(site, json_string(choice->words[last]));
}

/* Returns the value for a new cluster, or NULL if it gets none. */
static json_t *first_value(struct site *site, const struct choice *choice, const char *scope)
{
    json_t *safe = safe_value(site, choice, scope), *other;
    const char *name;

    json_object_foreach(site->clusters, name, other)
    {
        if (safe != NULL && choice->of_alias && !site_is_new(site, name) &&
            site_share_applications(json_object_get(site->clusters, scope), other)) {
            return json_object_get(other, choice->key);
        }
    }
    return safe;
}

void site_choices_complete(struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        for (size_t i = 0; site_is_new(site, scope) && i < ARRAY_COUNT(choices); i++) {
            if (json_object_get(cluster, choices[i].key) == NULL) {
                /* This adds nothing for NULL. */
                (void)json_object_set(cluster, choices[i].key,
                                      first_value(site, &choices[i], scope));
            }
        }
    }
}

bool site_choices_check(struct site *site, const json_t *cluster)
{
    for (size_t i = 0; i < ARRAY_COUNT(choices); i++) {
        const struct choice *choice = &choices[i];
        const json_t *given = json_object_get(cluster, choice->key);
        json_t *valid = site_keep(site, json_object());

        for (size_t k = 0; choice->words[k] != NULL; k++) {
            site_list_add(valid, "words", choice->words[k]);
        }
        if (given != NULL && choice->safe == NULL &&
            !slice_is_one_of(json_slice(given), choice->words)) {
            return site_error_at(site, cluster, choice->key, "%s must be \"%s\"", choice->key,
                                 site_list_join(site, valid, "words", "\" or \""));
        }
    }
    return true;
}

bool site_chooses(const json_t *cluster, const char *key, const char *value)
{
    const char *given = json_string_value(json_object_get(cluster, key));

    for (size_t i = 0; given == NULL && i < ARRAY_COUNT(choices); i++) {
        if (strcmp(choices[i].key, key) == 0) {
            given = choices[i].words[0];
        }
    }
    return given != NULL && strcmp(given, value) == 0;
}

/* An operator who has written the first word has decided to keep it. */
static bool is_open(const struct choice *choice, const json_t *cluster, const json_t *safe)
{
    const json_t *given = json_object_get(cluster, choice->key);

    if (safe == NULL || given == NULL) {
        return safe != NULL;
    }
    return choice->safe == NULL && !json_equal(given, safe) &&
           !site_chooses(cluster, choice->key, choice->words[0]);
}

void site_choices_report(struct site *site)
{
    const char *scope;
    json_t *cluster;

    if (strcmp(site->call->command->name, "generate") != 0) {
        return;
    }
    json_object_foreach(site->clusters, scope, cluster)
    {
        for (size_t i = 0; i < ARRAY_COUNT(choices); i++) {
            const json_t *safe = safe_value(site, &choices[i], scope);
            struct buffer value = {0};

            if (is_open(&choices[i], cluster, safe)) {
                site_put_json(&value, safe);
                cli_say("==> %s lacks %s = %s. %s.\n    Follow " GUIDE "#%s\n", scope,
                        choices[i].key, json_string_value(site_keep_buffer(site, &value)),
                        choices[i].risk, choices[i].anchor);
            }
        }
    }
}
