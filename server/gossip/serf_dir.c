/* Reads and writes the files in data_dir/serf. */

#include "server/gossip/serf_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/json.h"
#include "server/base/log.h"

#define LOG_MODULE "agent.gossip"

/* Maximum length of the path of a file in data_dir/serf. */
enum { PATH_BYTES_MAX = 4096 };

static const char *const names[SERF_FILES] = {"local.snapshot", "local.keyring"};

struct serf_dir {
    uv_loop_t *loop;
    char path[PATH_BYTES_MAX - 64];
    uv_work_t work;
    bool working;
    bool orphaned;                     /* Free this struct once all pending writes have finished. */
    struct buffer waiting[SERF_FILES]; /* pending content of each file; empty if there is none */
    enum serf_file file;               /* the file that the worker thread is writing */
    struct buffer content;             /* the content that the worker thread is writing */
    int failed_errno;
};

static void file_path(const struct serf_dir *dir, enum serf_file file, const char *suffix,
                      char out[PATH_BYTES_MAX])
{
    (void)snprintf(out, PATH_BYTES_MAX, "%s/%s%s", dir->path, names[file], suffix);
}

/* --- reading --- */

/* Appends the file's content to `out`. Returns 0 or an errno value, which is EFBIG if the file is
 * larger than `bytes_max`. */
static int file_read(const struct serf_dir *dir, enum serf_file file, size_t bytes_max,
                     struct buffer *out)
{
    char path[PATH_BYTES_MAX];
    struct stat status;

    file_path(dir, file, "", path);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return errno;
    }
    int rc = fstat(fd, &status) == 0 ? 0 : errno;
    if (rc == 0 && (status.st_size < 0 || (size_t)status.st_size > bytes_max)) {
        rc = EFBIG;
    }
    for (size_t left = rc == 0 ? (size_t)status.st_size : 0; left > 0;) {
        char *at = buffer_reserve(out, left);
        const ssize_t count = out->failed ? -1 : read(fd, at, left);

        if (count <= 0) {
            rc = out->failed ? ENOMEM : count < 0 ? errno : 0;
            break;
        }
        out->size += (size_t)count;
        left -= (size_t)count;
    }
    (void)close(fd); /* A read-only descriptor has no data to lose. */
    return rc;
}

/* Returns the address in a line "alive: NAME IP:PORT". It follows the last space, because the name
 * may contain spaces. */
static struct slice line_address(struct slice line)
{
    const char *blank = line.size == 0 ? NULL : memrchr(line.data, ' ', line.size);

    return blank == NULL ? SLICE_EMPTY
                         : slice_from(blank + 1, (size_t)(line.data + line.size - blank - 1));
}

/* Parses a decimal number. Returns 0 if the text is not a number or is too large. */
static uint64_t number_of(struct slice text)
{
    uint64_t number = 0;

    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9' || number > INT64_MAX / 20) {
            return 0;
        }
        number = 10 * number + (uint64_t)(text.data[i] - '0');
    }
    return number;
}

/* Consul appends a line to this file each time a member becomes alive, so an address can appear
 * several times. Duplicates are harmless and are not removed. */
size_t serf_dir_read_members(const struct serf_dir *dir, bool after_leave, struct buffer *out,
                             uint64_t *event_clock)
{
    struct buffer text = {0};
    size_t count = 0;

    (void)file_read(dir, SERF_FILE_MEMBERS, SERF_DIR_MEMBERS_BYTES_MAX, &text);
    struct reader reader = reader_from(buffer_slice(&text));
    while (reader.at < reader.end) {
        const char *end = memchr(reader.at, '\n', (size_t)(reader.end - reader.at));
        const size_t size = (size_t)((end == NULL ? reader.end : end) - reader.at);
        const struct slice line = reader_bytes(&reader, size);
        const struct slice address = line_address(line);

        (void)reader_u8(&reader);
        if (slice_equal(line, SLICE_LITERAL("leave")) && !after_leave) {
            buffer_clear(out);
            count = 0;
        } else if (slice_starts_with(line, SLICE_LITERAL("alive: ")) && address.size > 0) {
            buffer_append_slice(out, address);
            buffer_append_char(out, '\0');
            count++;
        } else if (slice_starts_with(line, SLICE_LITERAL("event-clock: "))) {
            /* The file stores the time of the last event, not the next one. */
            *event_clock = number_of(address) + 1;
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

int serf_dir_read_keys(const struct serf_dir *dir, struct gossip_keyring *out, struct errmsg *err)
{
    struct buffer text = {0};
    char path[PATH_BYTES_MAX];

    *out = (struct gossip_keyring){0};
    const int rc = file_read(dir, SERF_FILE_KEYS, SERF_DIR_KEYS_BYTES_MAX, &text);
    const char *failure = rc == ENOENT ? NULL
                          : rc != 0    ? strerror(rc)
                                       : keys_parse(buffer_slice(&text), out);
    buffer_deinit(&text);
    if (failure == NULL) {
        return 0;
    }
    file_path(dir, SERF_FILE_KEYS, "", path);
    return errmsg_set(err, -1, "cannot read the gossip keys in %s: %s", path, failure);
}

/* --- writing --- */

static int file_write(const struct serf_dir *dir, enum serf_file file, struct slice content)
{
    char path[PATH_BYTES_MAX];
    char temporary[PATH_BYTES_MAX];

    file_path(dir, file, "", path);
    file_path(dir, file, ".tmp", temporary);
    const int fd = open(temporary, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0) {
        return errno;
    }
    int rc = 0;
    for (size_t written = 0; rc == 0 && written < content.size;) {
        const ssize_t count = write(fd, content.data + written, content.size - written);

        if (count >= 0) {
            written += (size_t)count;
        } else if (errno != EINTR) {
            rc = errno;
        }
    }
    if (rc == 0 && fsync(fd) != 0) {
        rc = errno;
    }
    if (close(fd) != 0 && rc == 0) {
        rc = errno;
    }
    if (rc == 0 && rename(temporary, path) != 0) {
        rc = errno;
    }
    if (rc != 0) {
        (void)unlink(temporary); /* If this fails, the next write overwrites the file. */
        return rc;
    }
    const int folder = open(dir->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    rc = folder < 0 || fsync(folder) != 0 ? errno : 0;
    if (folder >= 0) {
        (void)close(folder); /* A read-only descriptor has no data to lose. */
    }
    return rc;
}

static void dir_on_work(uv_work_t *work)
{
    struct serf_dir *dir = work->data;

    dir->failed_errno = file_write(dir, dir->file, buffer_slice(&dir->content));
}

static void dir_destroy(struct serf_dir *dir)
{
    for (size_t i = 0; i < SERF_FILES; i++) {
        buffer_deinit(&dir->waiting[i]);
    }
    buffer_deinit(&dir->content);
    free(dir);
}

static void dir_pump(struct serf_dir *dir);

static void dir_on_done(uv_work_t *work, int status)
{
    struct serf_dir *dir = work->data;

    (void)status; /* The work is never cancelled. */
    if (dir->failed_errno != 0) {
        log_write(LOG_ERROR, LOG_MODULE, "cannot write %s/%s: %s", dir->path, names[dir->file],
                  strerror(dir->failed_errno));
    }
    dir->working = false;
    dir_pump(dir);
}

static void dir_pump(struct serf_dir *dir)
{
    enum serf_file file = SERF_FILE_MEMBERS;

    if (dir->working) {
        return;
    }
    while (file < SERF_FILES && dir->waiting[file].size == 0) {
        file++;
    }
    if (file < SERF_FILES) {
        buffer_deinit(&dir->content);
        dir->content = dir->waiting[file];
        dir->waiting[file] = (struct buffer){0};
        dir->file = file;
        dir->working = uv_queue_work(dir->loop, &dir->work, dir_on_work, dir_on_done) == 0;
    } else if (dir->orphaned) {
        dir_destroy(dir);
    }
}

void serf_dir_write(struct serf_dir *dir, enum serf_file file, struct buffer *content)
{
    if (!content->failed) { /* If memory ran out while building the content, keep the old file. */
        buffer_deinit(&dir->waiting[file]);
        dir->waiting[file] = *content;
        *content = (struct buffer){0};
    }
    buffer_deinit(content);
    dir_pump(dir);
}

void serf_dir_write_keys(struct serf_dir *dir, const struct gossip_keyring *keyring)
{
    struct buffer text = {0};

    buffer_append_char(&text, '[');
    for (size_t i = 0; i < keyring->count; i++) {
        json_next(&text);
        json_put_base64(&text, slice_from(keyring->keys[i].bytes, keyring->keys[i].size));
    }
    buffer_append_char(&text, ']');
    serf_dir_write(dir, SERF_FILE_KEYS, &text);
}

/* --- creation and destruction --- */

int serf_dir_new(uv_loop_t *loop, const char *data_dir, struct serf_dir **out, struct errmsg *err)
{
    struct serf_dir *dir = calloc(1, sizeof(*dir));

    if (dir == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    dir->loop = loop;
    dir->work.data = dir;
    const int size = snprintf(dir->path, sizeof(dir->path), "%s/serf", data_dir);
    if (size < 0 || (size_t)size >= sizeof(dir->path)) {
        free(dir);
        return errmsg_set(err, -1, "data_dir is too long");
    }
    if (mkdir(dir->path, 0700) != 0 && errno != EEXIST) {
        const int rc = errmsg_set_errno(err, -1, "cannot create directory %.300s", dir->path);

        free(dir);
        return rc;
    }
    *out = dir;
    return 0;
}

void serf_dir_free(struct serf_dir *dir)
{
    if (dir != NULL) {
        dir->orphaned = true;
        dir_pump(dir);
    }
}
