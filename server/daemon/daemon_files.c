/* Periodic work on files: detecting changed configuration files (auto_reload_config), and recording
 * that this server runs (server_rejoin_age_max). A worker thread does it, so that a slow disk
 * cannot stall the event loop. The files are polled, because inotify misses network file systems
 * and the swapped symbolic links with which Kubernetes updates a volume. */

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/wall.h"
#include "server/daemon/daemon_internal.h"

#define LAST_SEEN_FILE "server_metadata.json" /* Consul's name and format */

enum {
    FILES_POLL_MS = 1000, /* how often auto_reload_config looks for changed files */
    /* how often a server with server_rejoin_age_max records that it runs */
    FILES_LAST_SEEN_MS = 3600 * 1000,
};

struct daemon_files {
    struct daemon *daemon; /* NULL after daemon_files_stop */
    uv_work_t work;
    uint64_t poll_ms, last_seen_ms; /* when each task is due; UINT64_MAX if it is disabled */
    uint64_t applied, previous;     /* the fingerprints at the last reload and the last poll */
    struct buffer next_paths;       /* replaces `paths` at the next poll, unless it is empty */
    /* While `busy` is set, the members below it belong to the worker. */
    bool busy;
    bool records;        /* the worker records the time instead of polling */
    struct buffer paths; /* from config_list_files */
    uint64_t fingerprint;
    char *data_dir;
    int error;
};

/* --- changed files --- */

/* Returns a hash of the file's name and of the attributes that change with its content. */
static uint64_t file_fingerprint(int directory, const char *path, struct stat *status)
{
    char text[PATH_MAX + 96];

    if (fstatat(directory, path, status, 0) != 0) {
        *status = (struct stat){0};
    }
    if (S_ISDIR(status->st_mode)) {
        return 0;
    }
    (void)snprintf(text, sizeof(text), "%s %ju %jd %jd.%ld", path, (uintmax_t)status->st_ino,
                   (intmax_t)status->st_size, (intmax_t)status->st_ctim.tv_sec,
                   status->st_ctim.tv_nsec);
    return hash_slice(HASH_INITIAL, slice_from_text(text));
}

/* In a directory, only configuration files and certificates count. A log file or an editor's swap
 * file beside them must not cause reloads. */
static bool name_counts(const char *name)
{
    static const char *const patterns[] = {"*.json", "*.hcl", "*.pem", "*.crt"};

    for (size_t i = 0; i < ARRAY_COUNT(patterns); i++) {
        if (fnmatch(patterns[i], name, 0) == 0) {
            return true;
        }
    }
    return false;
}

/* The hashes are added, so that the order of a directory does not matter. */
static uint64_t paths_fingerprint(const struct buffer *paths)
{
    uint64_t sum = 0;

    for (size_t at = 0; !paths->failed && at < paths->size; at += strlen(paths->data + at) + 1) {
        struct stat status;

        sum += file_fingerprint(AT_FDCWD, paths->data + at, &status);
        DIR *directory = S_ISDIR(status.st_mode) ? opendir(paths->data + at) : NULL;

        if (directory == NULL) {
            continue;
        }
        for (const struct dirent *entry; (entry = readdir(directory)) != NULL;) {
            if (name_counts(entry->d_name)) {
                sum += file_fingerprint(dirfd(directory), entry->d_name, &status);
            }
        }
        (void)closedir(directory);
    }
    return sum;
}

/* --- the age of a server --- */

static int last_seen_write(const char *data_dir)
{
    char text[64];

    (void)snprintf(text, sizeof(text), "{\"last_seen_unix\":%" PRIu64 "}", wall_now_ms() / 1000);
    return file_replace(data_dir, LAST_SEEN_FILE, slice_from_text(text), true);
}

static int last_seen_check(const struct config *config, struct errmsg *err)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/" LAST_SEEN_FILE, config->data_dir);
    if (config->rejoin_age_max_s == 0) {
        /* The file is not updated now, and would be out of date if the limit were set again. */
        (void)unlink(path);
        return 0;
    }
    json_t *metadata = json_load_file(path, 0, NULL);
    const json_int_t seen_s = json_integer_value(json_object_get(metadata, "last_seen_unix"));

    json_decref(metadata);
    if (seen_s > 0 && (json_int_t)(wall_now_ms() / 1000) - seen_s > config->rejoin_age_max_s) {
        return errmsg_set(err, -1,
                          "refusing to rejoin cluster because server has been offline for more "
                          "than the configured server_rejoin_age_max (%" PRIu32
                          "h). If the other servers have a leader, move the contents of data_dir "
                          "elsewhere, which discards this server's copy of the data. Otherwise "
                          "remove %.200s to start with the old state",
                          config->rejoin_age_max_s / 3600, path);
    }
    return 0;
}

/* --- scheduling --- */

static void files_free(struct daemon_files *files)
{
    buffer_deinit(&files->paths);
    buffer_deinit(&files->next_paths);
    free(files->data_dir);
    free(files);
}

static void files_work(uv_work_t *work)
{
    struct daemon_files *files = work->data;

    if (files->records) {
        files->error = last_seen_write(files->data_dir);
    } else {
        files->fingerprint = paths_fingerprint(&files->paths);
    }
}

static void files_on_worked(uv_work_t *work, int status)
{
    struct daemon_files *files = work->data;
    struct errmsg ignored;

    (void)status; /* The work is never cancelled. */
    files->busy = false;
    if (files->daemon == NULL) {
        files_free(files);
    } else if (files->records && files->error != 0) {
        log_write(LOG_WARN, "agent", "cannot write %s/" LAST_SEEN_FILE ": %s", files->data_dir,
                  strerror(files->error));
    } else if (!files->records) {
        /* Wait for a poll without further changes, because a certificate and its key, or a file
         * that is being written, change in several steps. */
        const bool stable = files->fingerprint == files->previous;

        files->previous = files->fingerprint;
        if (stable && files->fingerprint != files->applied) {
            files->applied = files->fingerprint;
            log_write(LOG_INFO, "agent", "a configuration or TLS file has changed");
            (void)daemon_reload(files->daemon, &ignored); /* daemon_reload logs any error. */
        }
    }
}

int daemon_files_start(struct daemon *daemon, struct errmsg *err)
{
    const struct config *config = daemon->config;
    const bool has_state = config->server && config->data_dir != NULL;
    const bool records = has_state && config->rejoin_age_max_s != 0;

    if (has_state && last_seen_check(config, err) != 0) {
        return -1;
    }
    if (!records && !config->auto_reload) {
        return 0;
    }
    struct daemon_files *files = calloc(1, sizeof(*files));

    if (files == NULL || (records && (files->data_dir = strdup(config->data_dir)) == NULL)) {
        free(files);
        return errmsg_set(err, -1, "out of memory");
    }
    files->daemon = daemon;
    files->work.data = files;
    files->last_seen_ms = records ? 0 : UINT64_MAX;
    files->poll_ms = config->auto_reload ? 0 : UINT64_MAX;
    config_list_files(config, &files->paths);
    files->applied = files->previous = paths_fingerprint(&files->paths);
    daemon->files = files;
    return 0;
}

void daemon_files_reload(struct daemon *daemon, const struct config *config)
{
    if (daemon->files != NULL) {
        buffer_clear(&daemon->files->next_paths);
        config_list_files(config, &daemon->files->next_paths);
    }
}

void daemon_files_tick(struct daemon *daemon, uint64_t now_ms)
{
    struct daemon_files *files = daemon->files;

    if (files == NULL || files->busy || (now_ms < files->last_seen_ms && now_ms < files->poll_ms)) {
        return;
    }
    files->records = now_ms >= files->last_seen_ms;
    if (files->records) {
        files->last_seen_ms = now_ms + FILES_LAST_SEEN_MS;
    } else {
        files->poll_ms = now_ms + FILES_POLL_MS;
    }
    if (files->next_paths.size > 0) {
        buffer_deinit(&files->paths);
        files->paths = files->next_paths;
        files->next_paths = (struct buffer){0};
    }
    files->busy = true;
    /* This fails only for a missing callback. */
    (void)uv_queue_work(daemon->loop, &files->work, files_work, files_on_worked);
}

void daemon_files_stop(struct daemon *daemon)
{
    if (daemon->files != NULL && daemon->files->busy) {
        daemon->files->daemon = NULL;
    } else if (daemon->files != NULL) {
        files_free(daemon->files);
    }
    daemon->files = NULL;
}
