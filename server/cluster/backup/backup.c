/* Schedules a server's backups, takes one before a restore, and prepares each archive for the
 * helper process. */

#include "server/cluster/backup/backup.h"

#include <ctype.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "kv/util/volume.h"
#include "server/base/duration.h"
#include "server/base/file_queue.h"
#include "server/base/json.h"
#include "server/base/random.h"
#include "server/base/wall.h"
#include "server/cluster/backup/backup_helper.h"
#include "server/net/check/script.h"
#include "server/state/snapshot/archive.h"

#define BACKUP_LOG "agent.backup"

enum {
    /* A server that is further behind takes no backup, because old data would displace newer. */
    BACKUP_LAG_MS_MAX = 5000,
    /* The pause after each attempt. It is half of the interval if that is shorter. */
    BACKUP_PAUSE_MS = 60 * 1000,
    /* The helper may take this long, or one interval if that is longer. */
    BACKUP_TIMEOUT_MS_MIN = 60 * 1000,
    /* A backup is overdue after two intervals and this time, which allows for the first election.
     */
    BACKUP_GRACE_MS = 10 * 1000,
    /* Backups leave this many copies of the data and units of the volume free in data_dir. Two of
     * the copies are for a backup's temporary files, and the rest is for the log and snapshots. */
    BACKUP_RESERVE_COPIES = 5,
    BACKUP_RESERVE_UNITS = BACKUP_HELPER_MARGIN_UNITS,
    BACKUP_ONCE_RETAIN = 10, /* the number of backups from before a restore that are kept */
};

/* The archive of one backup. It belongs to the worker thread while that runs. */
struct backup_archive {
    struct store *store;
    struct raft_configuration configuration;
    struct buffer servers;
    uint8_t acl_restrictions;
    uint64_t time_ms, index, reserve_bytes;
    uint64_t bytes; /* the size of the archive; until that is written, the size of the data */
    int fd;         /* -1 if there is no archive */
    /* There was no space to write the archive. `fd` is then the directory in which it is missing.
     */
    bool lacks_space;
    struct errmsg err;
};

struct backup {
    struct backup_options options;
    struct backup_status status;
    struct config_backup settings; /* the settings in use; they change only between attempts */
    bool listed;                   /* status.last_ms accounts for the files in the directory */
    bool freed;                    /* backup_free has left the memory to the worker's callback */
    uint8_t spread;                /* a random number that keeps the servers' schedules apart */
    uint64_t enabled_ms;           /* when the directory was set (uv_now) */
    uint64_t paused_ms;            /* no attempt starts before this time (uv_now) */
    uint64_t awaited_bytes;        /* passes from one helper to the next (backup_helper.h) */
    /* The last attempt has only freed space, and the next one follows without a pause. If that one
     * lacks space too, it has failed. */
    bool continues;
    bool working;
    uv_work_t work;
    struct backup_archive archive;
    struct script *helper;       /* NULL unless the helper process exists */
    bool reported;               /* The helper has exited or timed out. */
    bool once;                   /* This is the backup before a restore, and not the schedule. */
    enum backup_outcome outcome; /* It is read only with `once`. */
    char name[NAME_MAX + 1];     /* of the file that the last helper was to store */
};

/* Puts a problem into the status, or an empty text for none. Returns true if it is a new problem. A
 * lasting one is logged only once. */
static bool backup_set_error(struct backup *backup, struct slice reason)
{
    char *error = backup->status.error;
    const bool changed = !slice_equal(reason, slice_from_text(error));

    (void)snprintf(error, sizeof(backup->status.error), "%.*s", (int)reason.size, reason.data);
    return changed && reason.size > 0;
}

static void backup_fail(struct backup *backup, struct slice reason)
{
    metrics_count(backup->options.metrics, METRIC_BACKUP_FAILURES, 1);
    backup->continues = false;
    backup->outcome = backup->outcome == BACKUP_PENDING ? BACKUP_FAILED : backup->outcome;
    if (backup_set_error(backup, reason) && !backup->once) {
        log_write(LOG_ERROR, BACKUP_LOG, "the scheduled backup failed and will be retried: %s",
                  backup->status.error);
    }
}

/* Ends an attempt. Closing the archive frees its blocks, so a worker does that. */
static void backup_finish(struct backup *backup)
{
    file_close_later(backup->options.loop, backup->archive.fd);
    backup->archive.fd = -1;
    if (backup->continues) {
        return;
    }
    backup->paused_ms =
        uv_now(backup->options.loop) + min_u64(backup->settings.interval_ms / 2, BACKUP_PAUSE_MS);
}

/* --- the helper process --- */

/* Takes the number after `prefix` from the last line of the helper's output, and removes that line.
 * Returns false if there is none. */
static bool helper_take_number(struct slice *output, const char *prefix, uint64_t *number)
{
    const char *newline = memrchr(output->data, '\n', output->size);
    const size_t start = newline == NULL ? 0 : (size_t)(newline + 1 - output->data);
    struct slice line = slice_from(output->data + start, output->size - start);

    if (!slice_take_prefix(&line, slice_from_text(prefix)) || line.size == 0) {
        return false;
    }
    output->size = start > 0 ? start - 1 : 0;
    return decimal_parse(line, UINT64_MAX, number);
}

static void helper_on_report(void *context, enum probe_status result, struct slice output)
{
    struct backup *backup = context;
    const struct backup_archive *archive = &backup->archive;
    struct errmsg err;

    backup->reported = true;
    output.size -= output.size > 0 && output.data[output.size - 1] == '\n';
    const bool saved = helper_take_number(&output, BACKUP_HELPER_NEWEST, &backup->status.last_ms) &&
                       archive->fd >= 0 && !archive->lacks_space;

    backup->awaited_bytes = 0;
    (void)helper_take_number(&output, BACKUP_HELPER_AWAITED, &backup->awaited_bytes);
    if (saved) {
        backup->outcome = BACKUP_SAVED;
        log_write(LOG_INFO, BACKUP_LOG,
                  "saved and verified a backup: directory=%s index=%" PRIu64 " bytes=%" PRIu64,
                  backup->settings.directory, archive->index, archive->bytes);
    }
    if (result == PROBE_WARNING) { /* The helper has exited with status 1. */
        backup_fail(backup, output);
    } else if (result != PROBE_PASSING) {
        /* The text for a timeout is about health checks, and is left out. */
        if (slice_starts_with(output, SLICE_LITERAL("Timed out"))) {
            output = SLICE_LITERAL("the disk is too slow or frozen");
        }
        (void)errmsg_set(&err, -1, "the process that writes to %.200s did not finish: %.*s",
                         backup->settings.directory, (int)output.size, output.data);
        backup_fail(backup, slice_from_text(err.text));
    } else if (archive->lacks_space && (backup->continues || backup->once)) {
        backup_fail(backup, SLICE_LITERAL(BACKUP_HELPER_DATA_DIR_FULL));
    } else {
        backup->continues = archive->fd >= 0 && archive->lacks_space;
        if (!backup->continues && backup_set_error(backup, output)) {
            log_write(LOG_WARN, BACKUP_LOG, "%s", backup->status.error);
        }
    }
}

static void helper_on_ended(void *context)
{
    struct backup *backup = context;

    backup->helper = NULL;
    if (backup->listed) {
        backup_finish(backup);
    }
    backup->listed = true;
}

/* Returns the owned name by which the helper recognizes this server's files. It includes the
 * cluster, so that a rebuilt, empty cluster does not remove the backups that it still needs. */
static json_t *helper_owner(const struct backup *backup)
{
    char node[65], cluster[UUID_TEXT_BYTES + 1];

    (void)snprintf(node, sizeof(node), "%s", backup->options.config->node_name);
    for (char *at = node; *at != '\0'; at++) {
        *at = isalnum((unsigned char)*at) || *at == '-' || *at == '.' ? *at : '_';
    }
    uuid_format(consensus_cluster_id(backup->options.consensus), cluster);
    return json_sprintf("%s%s-%.8s", backup->once ? "before-restore_" : "", node, cluster);
}

static bool helper_add_number(json_t *args, uint64_t number)
{
    return json_array_append_new(args, json_sprintf("%" PRIu64, number)) == 0;
}

/* Starts the helper. It stores the archive, frees the space for one, or only lists the files. */
static void helper_start(struct backup *backup)
{
    const struct backup_archive *archive = &backup->archive;
    const struct config_backup *settings = &backup->settings;
    /* /proc names the running program even after an upgrade, but a bare root has no /proc. */
    const char *program =
        access("/proc/self/exe", F_OK) == 0 ? "/proc/self/exe" : (const char *)getauxval(AT_EXECFN);
    json_t *owner = helper_owner(backup);

    backup_helper_name(backup->name, sizeof(backup->name), archive->time_ms,
                       owner != NULL ? json_string_value(owner) : "", archive->index);
    json_t *args =
        json_pack("[s, s, s*, s, o]", program, BACKUP_HELPER_OPTION,
                  settings->by_default ? BACKUP_HELPER_MARGIN : NULL, settings->directory, owner);
    const struct script_spec spec = {.args = args,
                                     .input_fd = archive->fd < 0 ? 0 : archive->fd,
                                     .timeout_ms =
                                         max_u64(settings->interval_ms, BACKUP_TIMEOUT_MS_MIN),
                                     .output_bytes_max = 2 * ERRMSG_BYTES_MAX};
    bool built = args != NULL;

    if (archive->fd >= 0) {
        built = built && helper_add_number(args, settings->retain) &&
                helper_add_number(args, archive->time_ms) &&
                helper_add_number(args, archive->index) &&
                helper_add_number(args, archive->reserve_bytes) &&
                helper_add_number(args, backup->awaited_bytes);
    }
    backup->reported = false;
    if (built) {
        backup->helper =
            script_start(backup->options.loop, &spec,
                         &(struct script_handlers){backup, helper_on_report, helper_on_ended});
    }
    json_decref(args);
    if (backup->helper == NULL) {
        backup_fail(backup, SLICE_LITERAL("out of memory"));
        backup_finish(backup);
    }
}

/* --- the archive --- */

void backup_put_servers(struct buffer *out, const struct consensus *consensus)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count = consensus_peers(consensus, peers, RAFT_SERVERS_MAX);

    buffer_append_char(out, '[');
    for (size_t i = 0; i < count; i++) {
        json_open(out, '{');
        json_member_u64(out, "Suffrage", peers[i].voter ? 0 : 1);
        json_member_text(out, "ID", peers[i].id);
        json_member_text(out, "Address", peers[i].address);
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
}

/* Writes the archive and verifies it as a restore would. Runs on a worker thread. */
static void archive_on_work(uv_work_t *work)
{
    struct backup *backup = work->data;
    struct backup_archive *archive = &backup->archive;
    const char *directory = backup->options.spool_dir;
    const struct archive_cluster cluster = {buffer_slice(&archive->servers),
                                            archive->acl_restrictions};
    struct archive *verified = NULL;
    struct snapshot_meta meta;
    const struct volume volume = volume_measure(directory);

    archive->reserve_bytes = BACKUP_RESERVE_COPIES * archive->bytes +
                             BACKUP_RESERVE_UNITS * volume_unit_bytes(volume.size_bytes);
    archive->lacks_space = volume.free_bytes < archive->reserve_bytes;
    if (archive->lacks_space) {
        archive->fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        if (archive->fd < 0) {
            (void)errmsg_set_errno(&archive->err, -1, "cannot open %s", directory);
        }
        return;
    }
    if (archive_save(archive->store, &archive->configuration, &cluster, NULL, directory, &meta,
                     &archive->fd, &archive->bytes, &archive->err) != SNAPSHOT_OK) {
        return;
    }
    archive->index = meta.index;
    /* The archive is one of the temporary files, so it has taken a part of the reserve. */
    if (archive->bytes < archive->reserve_bytes) {
        archive->reserve_bytes -= archive->bytes;
    }
    if (archive_open(archive->fd, directory, meta.bytes, NULL, &verified, &archive->err) !=
        SNAPSHOT_OK) {
        (void)close(archive->fd); /* The file has no name, so closing deletes it. */
        archive->fd = -1;
    }
    archive_free(verified);
}

static void archive_on_worked(uv_work_t *work, int status)
{
    struct backup *backup = work->data;

    (void)status; /* The work is never cancelled. */
    backup->working = false;
    buffer_deinit(&backup->archive.servers);
    consensus_store_release(backup->options.consensus);
    if (backup->freed) {
        backup_free(backup);
    } else if (backup->archive.fd >= 0) {
        helper_start(backup);
    } else {
        backup_fail(backup, slice_from_text(backup->archive.err.text));
        backup_finish(backup);
    }
}

static void archive_start(struct backup *backup, uint64_t wall_ms)
{
    struct consensus *consensus = backup->options.consensus;
    struct backup_archive *archive = &backup->archive;
    struct consensus_stats stats;

    if (consensus_lag_ms(consensus) > BACKUP_LAG_MS_MAX ||
        !consensus_configuration(consensus, &archive->configuration)) {
        if (backup->status.overdue && backup->status.error[0] == '\0') {
            backup_fail(backup, SLICE_LITERAL("this server has no leader or is behind"));
        }
        return;
    }
    archive->store = consensus_store(consensus);
    archive->acl_restrictions = acl_restrictions(&backup->options.config->acl);
    archive->time_ms = wall_ms;
    /* The helper needs an index even if there is no space for the archive. */
    consensus_stats(consensus, &stats);
    archive->index = stats.applied_index;
    archive->bytes = consensus_snapshot_bytes(consensus);
    backup_put_servers(&archive->servers, consensus);
    random_bytes(&backup->spread, sizeof(backup->spread));
    backup->working = true;
    consensus_store_hold(consensus);
    /* This fails only for a missing callback. */
    (void)uv_queue_work(backup->options.loop, &backup->work, archive_on_work, archive_on_worked);
}

/* --- the schedule --- */

static bool backup_is_busy(const struct backup *backup)
{
    return backup->working || backup->helper != NULL;
}

/* Takes over the settings after a reload, once no attempt is in progress. */
static void backup_configure(struct backup *backup)
{
    const struct config_backup *wanted = &backup->options.config->reloadable.backup;
    const bool moved = strcmp(wanted->directory, backup->settings.directory) != 0;

    if (moved && backup->helper != NULL && backup->reported) {
        /* The helper cannot die while the old directory is frozen, and must not hold up the new. */
        script_cancel(backup->helper);
        backup->helper = NULL;
        backup_finish(backup);
    }
    if (backup_is_busy(backup)) {
        return;
    }
    if (moved) {
        backup->status = (struct backup_status){.enabled = wanted->directory[0] != '\0'};
        backup->enabled_ms = uv_now(backup->options.loop);
        backup->listed = false;
        backup->paused_ms = 0;
        backup->continues = false;
    }
    backup->settings = *wanted;
}

static void backup_update_status(struct backup *backup, uint64_t wall_ms)
{
    struct backup_status *status = &backup->status;

    if (status->enabled) {
        /* The time of a backup from the future says nothing about its age. */
        status->last_ms = status->last_ms > wall_ms ? 0 : status->last_ms;
        status->interval_ms = backup->settings.interval_ms;
        status->age_ms = status->last_ms != 0
                             ? duration_since_ms(status->last_ms, wall_ms)
                             : duration_since_ms(backup->enabled_ms, uv_now(backup->options.loop));
        status->overdue = status->age_ms > 2 * status->interval_ms + BACKUP_GRACE_MS;
    }
    metrics_gauge(backup->options.metrics, METRIC_BACKUP_AGE, (double)status->age_ms / 1000);
    metrics_gauge(backup->options.metrics, METRIC_BACKUP_INTERVAL,
                  (double)status->interval_ms / 1000);
}

void backup_tick(struct backup *backup)
{
    const struct backup_status *status = &backup->status;
    const uint64_t wall_ms = wall_now_ms();

    backup_configure(backup);
    backup_update_status(backup, wall_ms);
    if (backup_is_busy(backup) || !status->enabled ||
        uv_now(backup->options.loop) < backup->paused_ms) {
        return;
    }
    /* Each backup comes up to a tenth of the interval early, so that the servers drift apart. */
    const uint64_t early_ms = status->interval_ms / 10 * backup->spread / UINT8_MAX;

    if (backup->listed &&
        (status->last_ms == 0 || status->age_ms + early_ms >= status->interval_ms)) {
        archive_start(backup, wall_ms);
    } else if (!backup->listed && !uuid_is_zero(consensus_cluster_id(backup->options.consensus))) {
        /* The schedule continues from the newest file, so that restarts do not use up `retain`. */
        helper_start(backup);
    }
}

struct backup *backup_new(const struct backup_options *options)
{
    struct backup *backup = calloc(1, sizeof(*backup));

    if (backup != NULL) {
        backup->options = *options;
        backup->archive.fd = -1;
        backup->work.data = backup;
    }
    return backup;
}

struct backup *backup_once_new(const struct backup_options *options)
{
    struct backup *backup = backup_new(options);

    if (backup != NULL) {
        backup->once = backup->listed = true;
        backup->enabled_ms = uv_now(options->loop);
        backup->settings = options->config->reloadable.backup;
        backup->settings.retain = BACKUP_ONCE_RETAIN;
        backup->settings.interval_ms = 0; /* The helper gets BACKUP_TIMEOUT_MS_MIN. */
    }
    return backup;
}

enum backup_outcome backup_once_poll(struct backup *backup, struct errmsg *text)
{
    /* The start waits for the end of a change of the servers, as during a rebuild. */
    if (backup->outcome == BACKUP_PENDING && !backup_is_busy(backup)) {
        backup->status.overdue =
            duration_since_ms(backup->enabled_ms, uv_now(backup->options.loop)) > BACKUP_GRACE_MS;
        archive_start(backup, wall_now_ms());
    }
    if (backup->outcome == BACKUP_SAVED) {
        (void)errmsg_set(text, 0, "%s/%s", backup->settings.directory, backup->name);
    } else {
        (void)errmsg_set(text, 0, "%s", backup->status.error);
    }
    return backup->outcome;
}

const struct backup_status *backup_status(const struct backup *backup)
{
    return &backup->status;
}

void backup_free(struct backup *backup)
{
    if (backup == NULL) {
        return;
    }
    backup->freed = true;
    if (backup->helper != NULL && backup->once && backup->reported) {
        script_cancel(backup->helper); /* The server keeps running, and must collect it. */
    } else if (backup->helper != NULL) {
        /* The archive stays open until the exit, because a worker may be passing it on right now.
         */
        script_abandon(backup->helper);
        backup->archive.fd = -1;
    }
    if (!backup->working) {
        file_close_later(backup->options.loop, backup->archive.fd);
        free(backup);
    }
}
