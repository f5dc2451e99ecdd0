/* Examines the host's generated files, and reports their digests. */

#include "server/daemon/daemon_installed.h"

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "server/base/duration.h"
#include "server/base/file.h"
#include "server/base/json.h"
#include "server/base/text.h"
#include "server/config/config_generated.h"
#include "server/daemon/daemon_internal.h"
#include "server/state/snapshot/sha256.h"
#include "server/state/tables/site_token.h"

enum {
    MEASURE_MS_MAX = 5000, /* With a stalled disk, the report then lacks the files on disk. */
    RECORD_BYTES_MAX = 64 * 1024,
    RECORD_PATH_BYTES_MAX = 200,
    RECORDED_MAX = 128, /* Further files count as unchecked. */
};

struct daemon_installed {
    bool stopped;
    json_t *loaded; /* the checksums at the start or at the last successful reload */
    uv_work_t work;
    uint64_t started_ms;
    /* While `busy` is set, the members below `again` belong to the worker. */
    bool busy;
    bool again; /* A report was requested after the work had begun. */
    json_t *present;
    json_t *recorded; /* has a [checksum, path, state] for each file of another program */
    char directory[];
};

/* --- on the worker thread --- */

void daemon_installed_parse(struct slice text, json_t *out)
{
    (void)text_read(&text, NULL); /* Jansson rejects each line that is not UTF-8. */
    while (text.size > 0 && json_array_size(out) < RECORDED_MAX) {
        struct slice path = text_trim(slice_take_field(&text, '\n'));
        const struct slice checksum = slice_take_field(&path, ' ');

        (void)slice_take_prefix(&path, SLICE_LITERAL("*")); /* the mark of sha256sum --binary */
        path = text_trim(path);
        if (checksum.size == SHA256_TEXT_BYTES && path.size > 0 &&
            path.size <= RECORD_PATH_BYTES_MAX && memchr(path.data, 0, path.size) == NULL) {
            (void)json_array_append_new(
                out, json_pack("[s%s%]", checksum.data, checksum.size, path.data, path.size));
        }
    }
}

/* Unlike the time of modification, the time of the last change cannot be set by a copy. */
static const char *state_of(const char *path, struct timespec recorded)
{
    struct stat status;

    if (path[0] != '/') {
        return "noted";
    }
    if (stat(path, &status) != 0) {
        return errno == ENOENT ? "missing" : "unknown";
    }
    const struct timespec changed = status.st_ctim;
    const bool later = changed.tv_sec != recorded.tv_sec ? changed.tv_sec > recorded.tv_sec
                                                         : changed.tv_nsec > recorded.tv_nsec;

    return later ? "changed" : "unchanged";
}

static void read_record(const char *path, json_t *recorded)
{
    struct buffer text = {0};
    struct stat status;
    size_t i = json_array_size(recorded);

    if (stat(path, &status) == 0 && S_ISREG(status.st_mode) &&
        file_read(path, RECORD_BYTES_MAX, &text) == 0) {
        daemon_installed_parse(buffer_slice(&text), recorded);
    }
    for (; i < json_array_size(recorded); i++) {
        json_t *file = json_array_get(recorded, i);
        const char *state = state_of(json_string_value(json_array_get(file, 1)), status.st_mtim);

        (void)json_array_append_new(file, json_string(state));
    }
    buffer_deinit(&text);
}

static void installed_work(uv_work_t *work)
{
    struct daemon_installed *installed = work->data;
    char path[PATH_MAX];

    json_decref(installed->present);
    json_decref(installed->recorded);
    installed->present = config_scan_generated(installed->directory);
    installed->recorded = json_array();
    (void)snprintf(path, sizeof(path), "%s/installed", installed->directory);
    DIR *entries = opendir(path);

    if (entries == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(entries)) != NULL;) {
        if (fnmatch("*.sha256", entry->d_name, 0) == 0) {
            (void)snprintf(path, sizeof(path), "%s/installed/%s", installed->directory,
                           entry->d_name);
            read_record(path, installed->recorded);
        }
    }
    (void)closedir(entries); /* It was only read. */
}

/* --- on the event loop --- */

static void installed_free(struct daemon_installed *installed)
{
    json_decref(installed->loaded);
    json_decref(installed->present);
    json_decref(installed->recorded);
    free(installed);
}

static void installed_on_done(uv_work_t *work, int status)
{
    struct daemon_installed *installed = work->data;

    (void)status; /* The work is never cancelled. */
    installed->busy = installed->again && !installed->stopped;
    installed->again = false;
    if (installed->busy) {
        (void)uv_queue_work(work->loop, work, installed_work, installed_on_done); /* cannot fail */
    } else if (installed->stopped) {
        installed_free(installed);
    }
}

void daemon_installed_load(struct daemon *daemon, const struct config *config)
{
    const char *directory;
    json_t *loaded = config_generated(config, &directory);

    /* A site that is configured by hand can have files of the same names, but no site token. */
    if (!slice_starts_with(acl_secret_for(&config->acl, ACL_USE_AGENT), SITE_HOST_PREFIX) &&
        daemon->installed == NULL) {
        return;
    }
    if (daemon->installed == NULL && loaded != NULL) {
        daemon->installed = calloc(1, sizeof(*daemon->installed) + strlen(directory) + 1);
        if (daemon->installed != NULL) {
            memcpy(daemon->installed->directory, directory, strlen(directory));
            daemon->installed->work.data = daemon->installed;
        }
    }
    if (daemon->installed != NULL) {
        json_decref(daemon->installed->loaded);
        daemon->installed->loaded = json_incref(loaded);
    }
}

void daemon_installed_measure(struct daemon *daemon)
{
    struct daemon_installed *installed = daemon->installed;

    if (installed == NULL) {
        return;
    }
    installed->again = installed->busy;
    if (!installed->busy) {
        installed->busy = true;
        installed->started_ms = uv_now(daemon->loop);
        /* This cannot fail with these arguments. */
        (void)uv_queue_work(daemon->loop, &installed->work, installed_work, installed_on_done);
    }
}

bool daemon_installed_is_measuring(const struct daemon *daemon)
{
    const struct daemon_installed *installed = daemon->installed;

    return installed != NULL && installed->busy &&
           duration_since_ms(installed->started_ms, uv_now(daemon->loop)) < MEASURE_MS_MAX;
}

static json_t *digests_of(json_t *checksums, struct slice key)
{
    json_t *digests = json_object(), *checksum;
    const char *name;

    json_object_foreach(checksums, name, checksum)
    {
        (void)json_object_set_new(digests, name,
                                  json_string(config_digest(key, json_slice(checksum)).text));
    }
    return digests;
}

static json_t *recorded_digests(const json_t *recorded, struct slice key)
{
    json_t *list = json_array(), *file;
    size_t i;

    json_array_foreach(recorded, i, file)
    {
        const struct config_hash digest = config_digest(key, json_slice(json_array_get(file, 0)));

        (void)json_array_append_new(list, json_pack("{ss sO sO}", "Digest", digest.text, "Path",
                                                    json_array_get(file, 1), "State",
                                                    json_array_get(file, 2)));
    }
    return list;
}

json_t *daemon_installed_report(const struct daemon *daemon)
{
    const struct daemon_installed *installed = daemon->installed;
    const struct gossip_keyring *keyring =
        gossip_keyring(pool_gossip(membership_pool(daemon->membership)));

    if (installed == NULL || installed->loaded == NULL || keyring->count == 0) {
        return NULL;
    }
    const struct slice key =
        slice_from((const char *)keyring->keys[0].bytes, keyring->keys[0].size);
    const struct slice unapplied = text_trim(buffer_slice(&daemon->unapplied));
    json_t *report =
        json_pack("{ss ss% so}", "Key", config_digest(key, CONFIG_KEY_PROBE).text, "Unapplied",
                  unapplied.data, unapplied.size, "Loaded", digests_of(installed->loaded, key));

    if (!installed->busy && installed->present != NULL) {
        (void)json_object_set_new(report, "Present", digests_of(installed->present, key));
        (void)json_object_set_new(report, "Recorded", recorded_digests(installed->recorded, key));
    }
    return report;
}

void daemon_installed_stop(struct daemon *daemon)
{
    struct daemon_installed *installed = daemon->installed;

    daemon->installed = NULL;
    if (installed != NULL && installed->busy) {
        installed->stopped = true;
    } else if (installed != NULL) {
        installed_free(installed);
    }
}
