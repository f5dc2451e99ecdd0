/* Finds the hosts of a generated site that have loaded other shared files than the rest, as after
 * half a rollout. Nothing here shows which of two versions is the newer one. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/diagnostics/doctor/doctor_internal.h"

static const struct shared_file {
    const char *name;
    bool only_servers;
} shared_files[] = {
    {"site.hcl", false},        {"user-1-all.hcl", false}, {"ca.pem", false},
    {"database-ca.pem", false}, {"server.hcl", true},      {"user-2-servers.hcl", true},
    {"ca-key.pem", true},
};

/* Returns the digest that the host has for the file, or NULL if the host does not count. A missing
 * file is a version too. */
static const char *version_of(const struct doctor_host *host, const struct doctor_host *usual,
                              const struct shared_file *file)
{
    const json_t *loaded = json_object_get(host->files, "Loaded");
    const json_t *digest = json_object_get(loaded, file->name);

    /* The digests depend on the gossip key, and a different key has its own finding. */
    if (loaded == NULL || (file->only_servers && !host->server) ||
        strcmp(host->keyring, usual->keyring) != 0) {
        return NULL;
    }
    if (digest == NULL) {
        return "missing";
    }
    return json_string_length(digest) > 0 ? json_string_value(digest) : NULL;
}

static void compare_file(struct doctor_round *round, const struct doctor_host *usual,
                         const struct shared_file *file)
{
    json_t *counts = json_object();
    const char *common = NULL;
    uint64_t common_count = 0;

    for (size_t i = 0; i < round->host_count; i++) {
        const char *version = version_of(&round->hosts[i], usual, file);

        if (version != NULL) {
            const uint64_t count = json_get_u64(counts, version) + 1;

            (void)json_object_set_new(counts, version, json_integer((json_int_t)count));
            common = count > common_count ? version : common;
            common_count = max_u64(count, common_count);
        }
    }
    for (size_t i = 0; common != NULL && i < round->host_count; i++) {
        const struct doctor_host *host = &round->hosts[i];
        const char *version = version_of(host, usual, file);

        if (version != NULL && strcmp(version, common) != 0) {
            doctor_add(&round->findings, DOCTOR_FILES_DIFFER,
                       (struct doctor_subject){.node = host->name}, "%s", file->name);
        }
    }
    json_decref(counts);
}

void doctor_files_compare(struct doctor_round *round, const struct doctor_host *usual)
{
    for (size_t i = 0; usual != NULL && i < ARRAY_COUNT(shared_files); i++) {
        compare_file(round, usual, &shared_files[i]);
    }
}

char *doctor_files_dump(const struct doctor_round *round)
{
    json_t *hosts = json_object();

    for (size_t i = 0; i < round->host_count; i++) {
        (void)json_object_set(hosts, round->hosts[i].name, round->hosts[i].files);
    }
    char *text = json_dumps(hosts, JSON_COMPACT);

    json_decref(hosts);
    return text;
}
