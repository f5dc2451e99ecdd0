/* Checks and records the format of a server's data directory. */

#include "server/base/data_format.h"

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/base/written_by.h"

#define FORMAT_FILE "format"
/* Consul 0.5 kept its log under this name, and later servers refuse a data_dir that has it. */
#define GUARD_FILE "mdb"

enum { FORMAT_BYTES_MAX = 256 };

static struct slice format_text(enum feature_level level, char out[FORMAT_BYTES_MAX])
{
    /* The version is for a program that must refuse the level. Lower levels keep their text. */
    if (level > FEATURE_LEVEL_1_0) {
        (void)snprintf(out, FORMAT_BYTES_MAX, "%d %s\n", (int)level, PROCONSUL_VERSION);
    } else {
        (void)snprintf(out, FORMAT_BYTES_MAX, "%d\n", (int)level);
    }
    return slice_from_text(out);
}

static int format_write(const char *data_dir, enum feature_level level, struct errmsg *err)
{
    char text[FORMAT_BYTES_MAX];

    errno = file_replace(data_dir, FORMAT_FILE, format_text(level, text), true);
    return errno == 0 ? 0 : errmsg_set_errno(err, -1, "cannot write %.300s/" FORMAT_FILE, data_dir);
}

static bool format_dir_has(const char *data_dir, const char *name)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/%s", data_dir, name);
    return access(path, F_OK) == 0;
}

/* Returns true if a file in the subdirectory `name` may match `pattern`. The subdirectory alone
 * proves nothing, because it may be the mount point of an empty volume. */
static bool format_dir_matches(const char *data_dir, const char *name, const char *pattern)
{
    char path[PATH_MAX];
    bool found = false;

    (void)snprintf(path, sizeof(path), "%s/%s", data_dir, name);
    DIR *directory = opendir(path);

    if (directory == NULL) {
        return errno != ENOENT; /* Never mark a directory as new that may have a log. */
    }
    while (!found) {
        errno = 0;
        const struct dirent *entry = readdir(directory);

        if (entry == NULL) {
            found = errno != 0; /* A failed volume must not pass for an empty one. */
            break;
        }
        found = fnmatch(pattern, entry->d_name, 0) == 0;
    }
    (void)closedir(directory);
    return found;
}

enum data_content data_format_content(const char *data_dir)
{
    if (format_dir_matches(data_dir, "raft", "*.wal")) {
        return DATA_LOG;
    }
    if (format_dir_has(data_dir, "raft/cluster-id") ||
        format_dir_matches(data_dir, "snapshots", "*.snapshot")) {
        return DATA_LOG_LOST;
    }
    return DATA_NONE;
}

/* Parses the level, and the version that may follow it after a space. */
static struct written_by format_parse(const char *text)
{
    char *rest;
    long level = strtol(text, &rest, 10);

    /* A damaged file names no level. The log's entries are checked too. A rise rewrites it. */
    if (level <= 0) {
        level = FEATURE_LEVEL_STORED_MIN;
    } else if (level > UINT8_MAX) {
        level = UINT8_MAX;
    }
    return written_by_other(slice_from_text(rest + strspn(rest, " ")), (uint8_t)level);
}

/* Reads the file. The level is 0 if there is none. */
static int format_read(const char *data_dir, struct written_by *format, struct errmsg *err)
{
    struct buffer content = {0};
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/" FORMAT_FILE, data_dir);
    int error = file_read(path, FORMAT_BYTES_MAX, &content);

    buffer_append_char(&content, '\0');
    *format = (struct written_by){0};
    if (content.failed) {
        error = ENOMEM;
    } else if (error == 0) {
        *format = format_parse(content.data);
    }
    buffer_deinit(&content);
    if (error != 0 && error != ENOENT) {
        errno = error;
        return errmsg_set_errno(err, -1, "cannot read %.300s", path);
    }
    return 0;
}

/* Refuses a directory in which a Consul server has run. Patroni's current keys may be in Consul's
 * files, so only the operator can decide which data counts. */
static int format_check_consul(const char *data_dir, struct errmsg *err)
{
    if (!format_dir_has(data_dir, "raft/raft.db") &&
        !format_dir_has(data_dir, "raft/wal/wal-meta.db")) {
        return 0;
    }
    if (data_format_content(data_dir) == DATA_NONE) {
        return errmsg_set(err, -1,
                          "%.200s is the data_dir of a Consul server. Keep it, set data_dir to a "
                          "new directory, and import the data with `proconsul migrate`, or with "
                          "`consul snapshot save` and `proconsul snapshot restore`, which replaces "
                          "the new servers' data; see docs/how-to/migration.md",
                          data_dir);
    }
    return errmsg_set(err, -1,
                      "Consul has run in %.120s. Proconsul's Raft files are still there, so do "
                      "not empty the directory. Consul may have granted locks meanwhile, so first "
                      "stop Patroni as in docs/how-to/recovery.md#consul-has-run-in-a-servers-"
                      "directory. Then move whichever of raft/raft.db, raft/wal, raft/snapshots "
                      "and raft/peers.info exist elsewhere",
                      data_dir);
}

/* Keeps a Consul server from forming an empty site beside the log, for example after configuration
 * management has put that program back. A full or read-only volume must not stop the start. */
static void format_keep_consul_out(const char *data_dir)
{
    static const char text[] =
        "This directory holds the data of a Proconsul server, which Consul cannot read.\n"
        "This file keeps Consul from starting an empty site here. Do not remove it.\n"
        "Install Proconsul again, or see \"Go back to Consul\" in its manual.\n";

    if (format_dir_has(data_dir, GUARD_FILE)) {
        return;
    }
    const int error = file_replace(data_dir, GUARD_FILE, slice_from_text(text), true);

    if (error != 0) {
        log_write(LOG_WARN, "agent",
                  "cannot write %s/" GUARD_FILE ", which keeps Consul out of this directory; check "
                  "the volume, and the next start tries again: %s",
                  data_dir, strerror(error));
    }
}

int data_format_check(const char *data_dir, struct errmsg *err)
{
    struct written_by format;

    if (format_check_consul(data_dir, err) != 0 || format_read(data_dir, &format, err) != 0 ||
        written_by_check(&format, data_dir, -1, err) != 0) {
        return -1;
    }
    const enum data_content content = data_format_content(data_dir);

    if (content != DATA_NONE && format.level < FEATURE_LEVEL_STORED_MIN) {
        return errmsg_set(err, -1,
                          "%.200s has not reached feature level %d: upgrade all servers to 0.9.0 "
                          "first, one release at a time, and run them without feature_level_max; "
                          "see docs/how-to/upgrade.md",
                          data_dir, FEATURE_LEVEL_STORED_MIN);
    }
    format_keep_consul_out(data_dir);
    if (content == DATA_NONE && format.level != FEATURE_LEVEL_STORED_MIN) {
        return format_write(data_dir, FEATURE_LEVEL_STORED_MIN, err);
    }
    return 0;
}

void data_format_save(struct file_queue *queue, const char *data_dir, enum feature_level level)
{
    char text[FORMAT_BYTES_MAX];

    file_queue_replace(queue, data_dir, FORMAT_FILE, format_text(level, text));
}

enum feature_level data_format_load(const char *data_dir)
{
    struct errmsg ignored;
    struct written_by format;

    if (data_dir == NULL || format_read(data_dir, &format, &ignored) != 0 ||
        format.level < FEATURE_LEVEL_STORED_MIN || format.level > FEATURE_LEVEL_MAX) {
        return FEATURE_LEVEL_STORED_MIN;
    }
    return (enum feature_level)format.level;
}
