/* Reads and writes the files in data_dir/serf. */

#include "server/gossip/serf_dir.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/gossip/serf_snapshot.h"

#define LOG_MODULE "agent.gossip"

/* Maximum length of the path of a file in data_dir/serf. */
enum { PATH_BYTES_MAX = 4096 };

static const char *const lan_names[SERF_FILES] = {"local.snapshot", "local.keyring",
                                                  "untried.keyring", "used.digests"};
static const char *const wan_names[SERF_FILES] = {"remote.snapshot", "remote.keyring"};

struct serf_dir {
    char path[PATH_BYTES_MAX - 64];
    const char *const *names; /* lan_names or wan_names */
    struct file_queue *queue;
    struct gossip *gossip;
    uint64_t awaited; /* `gossip` waits until this many jobs have finished. */
};

static void file_path(const struct serf_dir *dir, enum serf_file file, char out[PATH_BYTES_MAX])
{
    (void)snprintf(out, PATH_BYTES_MAX, "%s/%s", dir->path, dir->names[file]);
}

/* --- reading --- */

/* Appends the file's content to `out`. Returns 0 or an errno value, which is EFBIG if the file is
 * larger than `bytes_max`. */
static int file_load(const struct serf_dir *dir, enum serf_file file, size_t bytes_max,
                     struct buffer *out)
{
    char path[PATH_BYTES_MAX];

    file_path(dir, file, path);
    const int error = file_read(path, bytes_max, out);

    if (error == EFBIG) {
        buffer_clear(out);
    }
    return error;
}

void serf_dir_read_snapshot(const struct serf_dir *dir, struct buffer *out)
{
    (void)file_load(dir, SERF_FILE_MEMBERS, SERF_DIR_MEMBERS_BYTES_MAX, out);
}

/* serf/local.snapshot may have been written by Consul, which appends a line each time a member
 * becomes alive. An address can therefore appear several times. Duplicates are harmless and are not
 * removed. */
size_t serf_dir_read_members(const struct serf_dir *dir, bool after_leave, struct buffer *out,
                             uint64_t *event_clock)
{
    struct buffer text = {0};
    struct serf_record record;
    size_t count = 0;

    serf_dir_read_snapshot(dir, &text);
    for (struct slice rest = buffer_slice(&text); serf_snapshot_next(&rest, &record);) {
        if (record.kind == SERF_RECORD_LEAVE && !after_leave) {
            buffer_clear(out);
            count = 0;
        } else if (record.kind == SERF_RECORD_ALIVE && record.address.size > 0) {
            buffer_append_slice(out, record.address);
            buffer_append_char(out, '\0');
            count++;
        } else if (record.kind == SERF_RECORD_EVENT_CLOCK) {
            *event_clock = record.time + 1; /* The caller wants the time of the next event. */
        }
    }
    buffer_deinit(&text);
    return out->failed ? 0 : count;
}

static const char *keys_parse(struct slice text, struct gossip_keyring *out)
{
    json_t *list = json_loadb(text.data, text.size, 0, NULL);
    const char *failure = json_is_array(list) ? NULL : "the file is not a JSON array";
    struct errmsg ignored;
    json_t *item;
    size_t i;

    json_array_foreach(list, i, item)
    {
        struct buffer key = {0};

        if (failure == NULL &&
            !json_base64_decode(&key, slice_from(json_string_value(item), json_string_length(item)),
                                &ignored)) {
            failure = "a key is not valid base64";
        }
        if (failure == NULL) {
            failure = keyring_install(out, buffer_slice(&key));
        }
        buffer_deinit(&key);
    }
    json_decref(list);
    return failure != NULL ? failure : out->count == 0 ? "the file contains no keys" : NULL;
}

int serf_dir_read_keys(const struct serf_dir *dir, enum serf_file file, struct gossip_keyring *out,
                       struct errmsg *err)
{
    struct buffer text = {0};
    char path[PATH_BYTES_MAX];

    *out = (struct gossip_keyring){0};
    const int rc = file_load(dir, file, SERF_DIR_KEYS_BYTES_MAX, &text);
    const char *failure = rc == ENOENT ? NULL
                          : rc != 0    ? strerror(rc)
                                       : keys_parse(buffer_slice(&text), out);
    buffer_deinit(&text);
    if (failure == NULL) {
        return 0;
    }
    file_path(dir, file, path);
    if (file == SERF_FILE_KEYS) {
        file_queue_report(dir->queue, path, failure);
    }
    return errmsg_set(err, -1, "cannot read the gossip keys in %s: %s", path, failure);
}

/* --- writing --- */

void serf_dir_write(struct serf_dir *dir, enum serf_file file, struct buffer *content)
{
    /* If memory ran out while building the content, keep the old file. */
    if (!content->failed && content->size > 0) {
        file_queue_replace(dir->queue, dir->path, dir->names[file], buffer_slice(content));
    }
    buffer_deinit(content);
}

void serf_dir_write_keys(struct serf_dir *dir, enum serf_file file,
                         const struct gossip_keyring *keyring)
{
    struct buffer text = {0};

    buffer_append_char(&text, '[');
    for (size_t i = 0; i < keyring->count; i++) {
        json_next(&text);
        json_put_base64(&text, slice_from(keyring->keys[i].bytes, keyring->keys[i].size));
    }
    buffer_append_char(&text, ']');
    serf_dir_write(dir, file, &text);
}

static void dir_report_saving(void *context)
{
    struct serf_dir *dir = context;

    gossip_set_saving_keys(dir->gossip, file_queue_finished(dir->queue) < dir->awaited,
                           file_queue_failure(dir->queue) != NULL);
}

void serf_dir_await_keys(struct serf_dir *dir, struct gossip *gossip)
{
    if (dir != NULL) {
        dir->gossip = gossip;
        dir->awaited = file_queue_queued(dir->queue);
        file_queue_watch(dir->queue, dir_report_saving, dir);
        dir_report_saving(dir);
    }
}

void serf_dir_remove(struct serf_dir *dir, enum serf_file file)
{
    file_queue_remove(dir->queue, dir->path, dir->names[file]);
}

bool serf_dir_problem(const struct serf_dir *dir, struct errmsg *out)
{
    return file_queue_problem(dir->queue, out);
}

/* --- creation and destruction --- */

int serf_dir_new(uv_loop_t *loop, const char *data_dir, bool wan, struct serf_dir **out,
                 struct errmsg *err)
{
    struct serf_dir *dir = calloc(1, sizeof(*dir));

    if (dir == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    dir->names = wan ? wan_names : lan_names;
    const int size = snprintf(dir->path, sizeof(dir->path), "%s/serf", data_dir);
    if (size < 0 || (size_t)size >= sizeof(dir->path)) {
        free(dir);
        return errmsg_set(err, -1, "data_dir is too long");
    }
    (void)mkdir(dir->path, 0700); /* The queue tries again, and reports a failure. */
    dir->queue = file_queue_new(loop, LOG_ERROR, LOG_MODULE);
    if (dir->queue == NULL) {
        free(dir);
        return errmsg_set(err, -1, "out of memory");
    }
    *out = dir;
    return 0;
}

void serf_dir_free(struct serf_dir *dir)
{
    if (dir != NULL) {
        file_queue_free(dir->queue);
        free(dir);
    }
}
