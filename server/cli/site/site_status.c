/* `site status` compares the files that the directory generates with the digests that the hosts
 * report in a run of doctor. A version that the directory has once generated is outdated, and any
 * other one has been edited. */

#include <fnmatch.h>

#include "server/cli/site/site_internal.h"
#include "server/config/config_generated.h"

/* Only these two states do not count against a host. */
#define AGREES "agrees"
#define NOTED "noted"

struct comparison {
    struct site *site;
    struct slice key;     /* the directory's gossip key */
    const json_t *former; /* Maps the digest of each former version to the name of its file. */
    json_t *digests;      /* host -> its `wanted` */
    struct buffer table;
    bool differs;
    /* the current host */
    const char *host;
    json_t *wanted; /* file name -> digest */
    json_t *states; /* state -> the list of details */
};

static const char *digest_of(struct comparison *comparison, const char *checksum)
{
    return site_format(comparison->site, "%s",
                       config_digest(comparison->key, slice_from_text(checksum)).text);
}

static void add_state(struct comparison *comparison, const char *state, const char *detail)
{
    site_list_add(comparison->states, state, detail);
    comparison->differs |= strcmp(state, AGREES) != 0 && strcmp(state, NOTED) != 0;
}

static const char *state_of_version(const struct comparison *comparison, const char *digest)
{
    return json_object_get(comparison->former, digest) != NULL ? "outdated" : "edited";
}

/* --- the agent's files --- */

static void compare_agent_file(struct comparison *comparison, const json_t *report,
                               const char *name)
{
    struct site *site = comparison->site;
    const json_t *wanted = json_object_get(comparison->wanted, name);
    const json_t *present = json_object_get(json_object_get(report, "Present"), name);
    const json_t *loaded = json_object_get(json_object_get(report, "Loaded"), name);

    if (present == NULL && wanted != NULL) {
        add_state(comparison, loaded != NULL ? "edited" : "outdated",
                  site_format(site, "%s (missing)", name));
    } else if (present != NULL && json_string_length(present) == 0) {
        add_state(comparison, "unchecked", site_format(site, "%s (unreadable)", name));
    } else if (present != NULL && !json_equal(present, wanted)) {
        add_state(comparison, state_of_version(comparison, json_string_value(present)),
                  wanted != NULL ? name : site_format(site, "%s (delete it)", name));
    } else if (loaded != present && !json_equal(loaded, present)) {
        add_state(comparison, "waits for a reload", name);
    }
}

static void compare_agent(struct comparison *comparison, const json_t *report)
{
    json_t *names = site_keep(comparison->site, json_copy(comparison->wanted)), *value;
    const char *unapplied = json_get_text(report, "Unapplied"), *name;

    (void)json_object_update(names, json_object_get(report, "Present"));
    (void)json_object_update(names, json_object_get(report, "Loaded"));
    json_object_foreach(names, name, value)
    {
        if (config_is_generated_file(name)) {
            compare_agent_file(comparison, report, name);
        }
    }
    if (unapplied[0] != '\0') {
        add_state(comparison, "waits for a restart", unapplied);
    }
}

/* --- the files of other programs --- */

/* Judges one line of the host's records, and returns the name of its file, or "". */
static const char *compare_recorded(struct comparison *comparison, const json_t *record)
{
    const char *digest = json_get_text(record, "Digest"), *path = json_get_text(record, "Path");
    const char *state = json_get_text(record, "State"), *name;
    json_t *wanted;

    json_object_foreach(comparison->wanted, name, wanted)
    {
        if (strcmp(json_string_value(wanted), digest) != 0) {
            continue;
        }
        if (strcmp(state, "changed") == 0) {
            add_state(comparison, "edited", path);
        } else if (strcmp(state, "missing") == 0) {
            add_state(comparison, "edited", site_format(comparison->site, "%s (missing)", path));
        } else if (strcmp(state, NOTED) == 0) {
            add_state(comparison, NOTED, path);
        } else if (strcmp(state, "unchanged") != 0) {
            add_state(comparison, "unchecked",
                      site_format(comparison->site, "%s (no access)", path));
        }
        return name;
    }
    if (strcmp(state, "missing") == 0) {
        return ""; /* The host has rightly lost a file that is no longer wanted. */
    }
    add_state(comparison,
              strcmp(state, "changed") == 0 ? "edited" : state_of_version(comparison, digest),
              path);
    return json_get_text(comparison->former, digest);
}

/* Returns true if the host's file is meant for another program than the agent. */
static bool needs_record(struct comparison *comparison, const char *name)
{
    struct site *site = comparison->site;
    const char *other;
    json_t *digest;

    if (strcmp(name, SITE_DATABASE_CA) == 0) {
        json_object_foreach(comparison->wanted, other, digest)
        {
            if (fnmatch("server-*.crt", other, 0) == 0 || strcmp(other, "pgbouncer.ini") == 0) {
                return true;
            }
        }
    }
    /* The complete configuration includes these settings. */
    if (fnmatch("patroni-*.yml", name, 0) == 0) {
        other = site_format(site, "config-%s", name + strlen("patroni-"));
        return json_object_get(comparison->wanted, other) == NULL;
    }
    return !config_is_generated_file(name) && strcmp(name, "token-ids") != 0 &&
           strcmp(name, "primary-names") != 0;
}

static void compare_programs(struct comparison *comparison, const json_t *records)
{
    json_t *seen = site_keep(comparison->site, json_object()), *value;
    const char *name;
    size_t i;

    json_array_foreach(records, i, value)
    {
        site_set(seen, compare_recorded(comparison, value), "");
    }
    json_object_foreach(comparison->wanted, name, value)
    {
        if (json_object_get(seen, name) == NULL && needs_record(comparison, name)) {
            add_state(comparison, "unchecked",
                      site_format(comparison->site, "%s (no record)", name));
        }
    }
}

/* --- hosts --- */

/* Returns an object that maps each host to the digests of its files, by their names. */
static json_t *wanted_digests(struct comparison *comparison)
{
    struct site *site = comparison->site;
    json_t *digests = site_keep(site, json_object()), *content;
    const char *path;

    json_object_foreach(site->files, path, content)
    {
        struct slice name = slice_from_text(path);

        if (slice_take_prefix(&name, SLICE_LITERAL("hosts/"))) {
            const struct slice host = slice_take_field(&name, '/');

            site_set(site_child(digests, site_format(site, "%.*s", (int)host.size, host.data)),
                     name.data, digest_of(comparison, site_checksum(site, content)));
        }
    }
    return digests;
}

static void judge_host(struct comparison *comparison, const json_t *report)
{
    if (report == NULL) {
        add_state(comparison, "unreachable", "It has sent no report. `proconsul doctor` says why.");
    } else if (json_object_get(comparison->site->hosts, comparison->host) == NULL) {
        add_state(comparison, "outdated", "It has generated files, but is not in the description.");
    } else if (json_object_get(report, "Loaded") == NULL) {
        add_state(comparison, "unchecked",
                  "Its agent is older than 1.4, has no generated files, or cannot connect.");
    } else if (strcmp(json_get_text(report, "Key"),
                      config_digest(comparison->key, CONFIG_KEY_PROBE).text) != 0) {
        add_state(comparison, "outdated", "It uses another gossip key, so no file was compared.");
    } else if (json_object_get(report, "Present") == NULL) {
        add_state(comparison, "unchecked", "Its agent cannot read its configuration directory.");
    } else {
        comparison->wanted = site_child(comparison->digests, comparison->host);
        compare_agent(comparison, report);
        compare_programs(comparison, json_object_get(report, "Recorded"));
    }
}

static void put_host(struct comparison *comparison, const char *host, const json_t *report)
{
    struct site *site = comparison->site;
    const char *state;
    json_t *details;

    comparison->host = host;
    comparison->states = site_keep(site, json_object());
    judge_host(comparison, report);
    const bool noted = json_object_get(comparison->states, NOTED) != NULL;

    if (json_object_size(comparison->states) == (noted ? 1 : 0)) {
        add_state(comparison, AGREES, noted ? "all other files" : "all files");
    }
    json_object_foreach(comparison->states, state, details)
    {
        cli_put_cell(&comparison->table, host);
        cli_put_cell(&comparison->table, state);
        cli_put_cell(&comparison->table, site_list_join(site, comparison->states, state, ", "));
    }
}

static void comparison_begin(struct comparison *comparison, struct site *site)
{
    json_t *former = site_keep(site, json_object()), *name;
    struct buffer key = {0};
    const char *checksum;

    /* site_secrets_open has checked the key. */
    (void)json_base64_decode(&key, json_get_slice(site->secrets, "gossip_key"), NULL);
    *comparison = (struct comparison){
        .site = site, .key = json_slice(site_keep_buffer(site, &key)), .former = former};
    comparison->digests = wanted_digests(comparison);
    json_t *files = site_former_files(site);

    json_object_foreach(files, checksum, name)
    {
        (void)json_object_set(former, digest_of(comparison, checksum), name);
    }
    cli_put_cell(&comparison->table, "Host");
    cli_put_cell(&comparison->table, "State");
    cli_put_cell(&comparison->table, "Detail");
}

bool site_status(struct site *site)
{
    json_t *result = NULL, *value;
    struct comparison comparison;
    const char *name;

    if (!site_plan(site) ||
        !site_request(site, "GET", "/v1/operator/doctor?settle=0s", "", 200, &result)) {
        return false;
    }
    json_t *reports = json_object_get(result, "Files");

    if (reports == NULL) {
        return site_error(site,
                          "The server has not sent the hosts' digests. That needs version 1.4 "
                          "on the server, and the management token");
    }
    comparison_begin(&comparison, site);
    json_object_foreach(site->hosts, name, value)
    {
        put_host(&comparison, name, json_object_get(reports, name));
    }
    json_object_foreach(reports, name, value)
    {
        if (json_object_get(site->hosts, name) == NULL && json_object_size(value) > 0) {
            put_host(&comparison, name, value);
        }
    }
    if (comparison.table.failed) {
        buffer_deinit(&comparison.table);
        return site_error(site, "Out of memory");
    }
    cli_print_table(site->call, &comparison.table, 3);
    buffer_deinit(&comparison.table);
    (void)fflush(stdout); /* The table comes before the verdict. cli_run reports a failure. */
    if (json_object_size(site->changes) > 0) {
        return site_error(site, "The directory's files are not those of its description. Run "
                                "`proconsul site generate`, and install them");
    }
    return !comparison.differs ||
           site_error(site, "Not all hosts agree with %s. See docs/reference/site-status.md",
                      site->dir);
}
