/* Implements the public functions of the Raft log. Everything here runs on the event loop. */

#include "raft/wal.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "raft/wal_internal.h"

enum { WAL_MAGIC = 0x57414c31 };

const char *wal_strerror(int code)
{
    switch ((enum wal_error)code) {
    case WAL_OK:
        return "no error";
    case WAL_ENOMEM:
        return "out of memory";
    case WAL_EIO:
        return "I/O error on the Raft log";
    case WAL_ECORRUPT:
        return "the Raft log is corrupt";
    case WAL_ELOCKED:
        return "the Raft log is in use by another process";
    case WAL_EFORMAT:
        return "the Raft log was written by a newer version of Proconsul";
    case WAL_ENOTFOUND:
        return "no such entry in the Raft log";
    case WAL_EINVAL:
        return "the write is too large or malformed";
    case WAL_EAGAIN:
        return "out of file descriptors or memory while reading the Raft log";
    case WAL_EDENIED:
        return "no permission to open the Raft log";
    case WAL_ENOSPC:
        return "no space to open the Raft log";
    }
    return "unknown Raft log error";
}

/* --- opening and closing --- */

int wal_open_error(int error)
{
    if (error == EMFILE || error == ENFILE || error == ENOMEM || error == ENOLCK) {
        return WAL_EAGAIN;
    }
    if (error == EACCES || error == EPERM) {
        return WAL_EDENIED;
    }
    if (error == ENOSPC || error == EDQUOT) {
        return WAL_ENOSPC;
    }
    return WAL_EIO;
}

static void wal_open_options(struct wal *wal, const struct wal_options *options)
{
    wal->options = *options;
    wal->memory = options->dir == NULL;
    if (wal->options.segment_bytes == 0) {
        wal->options.segment_bytes = WAL_SEGMENT_BYTES_DEFAULT;
    }
    if (wal->options.segment_bytes < WAL_SEGMENT_BYTES_MIN) {
        wal->options.segment_bytes = WAL_SEGMENT_BYTES_MIN;
    }
    if (wal->options.segment_bytes > WAL_SEGMENT_BYTES_MAX) {
        wal->options.segment_bytes = WAL_SEGMENT_BYTES_MAX;
    }
    wal->options.segment_bytes &= ~(size_t)(WAL_ALIGN_BYTES - 1);
    if (wal->options.cache_bytes == 0) {
        wal->options.cache_bytes = WAL_CACHE_BYTES_DEFAULT;
    }
    if (wal->options.full_retry_ms == 0) {
        wal->options.full_retry_ms = WAL_FULL_RETRY_MS;
    }
    if (wal->options.idle_ms == 0) {
        wal->options.idle_ms = WAL_IDLE_MS;
    }
}

int wal_init(struct wal *wal, const struct wal_options *options)
{
    pthread_condattr_t attributes;

    memset(wal, 0, sizeof(*wal));
    wal_open_options(wal, options);
    wal->files = options->files == NULL ? &wal_files_default : options->files;
    wal->magic = WAL_MAGIC;
    wal->dir_fd = -1;
    wal->lock_fd = -1;
    wal->read_fd = -1;
    wal->writer.fd = -1;
    wal->writer.spare_fd = -1;
    wal->writer.segment_bytes = wal->options.segment_bytes;
    wal->writer.next = 1;
    wal->first = 1;
    crc32c_init(&wal->crc32c);
    if (pthread_mutex_init(&wal->shared.lock, NULL) != 0) {
        return WAL_ENOMEM;
    }
    bool made = pthread_condattr_init(&attributes) == 0;
    if (made) {
        made = pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC) == 0 &&
               pthread_cond_init(&wal->shared.wake, &attributes) == 0;
        (void)pthread_condattr_destroy(&attributes); /* Cannot fail. */
    }
    if (!made) {
        (void)pthread_mutex_destroy(&wal->shared.lock); /* Cannot fail on an unlocked mutex. */
        return WAL_ENOMEM;
    }
    return WAL_OK;
}

static int wal_open_dir(struct wal *wal, char *message)
{
    const struct wal_files *files = wal->files;

    wal->dir_fd = files->dir_open(files->context, wal->dir_name);
    if (wal->dir_fd < 0) {
        return wal_error(message, wal_open_error(-wal->dir_fd),
                         "%s: failed to open or create the directory: %s", wal->dir_name,
                         strerror(-wal->dir_fd));
    }
    wal->lock_fd = files->lock(files->context, wal->dir_fd, "lock");
    if (wal->lock_fd == -EWOULDBLOCK) {
        return wal_error(
            message, WAL_ELOCKED,
            "%s: the log is in use by another process; two servers must not share a data directory",
            wal->dir_name);
    }
    if (wal->lock_fd < 0) {
        return wal_error(message, wal_open_error(-wal->lock_fd),
                         "%s/lock: failed to lock the file: %s", wal->dir_name,
                         strerror(-wal->lock_fd));
    }
    return WAL_OK;
}

/* Loads the last two configurations in the log. */
static int wal_open_configurations(struct wal *wal, char *message)
{
    const struct wal_indexes *list = &wal->recovered_configurations;

    for (size_t i = 0; i < 2 && i < list->count; i++) {
        const raft_index index = list->items[list->count - 1 - i];
        struct raft_entry entry = {0};
        int rc = wal_read_disk(wal, index, &entry, message);
        if (rc != WAL_OK) {
            return rc;
        }
        if (raft_configuration_decode(entry.data, entry.size, &wal->configurations[i]) != 0) {
            return wal_error(message, WAL_ECORRUPT,
                             "%s: entry %" PRIu64 " contains an invalid Raft configuration",
                             wal->options.dir, index);
        }
        wal->configurations[i].index = index;
    }
    return WAL_OK;
}

static int wal_open_disk(struct wal *wal, const char *dir, char *message)
{
    wal->dir_name = strdup(dir);
    wal->configurations = calloc(2, sizeof(*wal->configurations));
    if (wal->dir_name == NULL || wal->configurations == NULL) {
        return wal_error(message, WAL_ENOMEM, "out of memory");
    }
    wal->options.dir = wal->dir_name;
    int rc = wal_open_dir(wal, message);
    if (rc == WAL_OK) {
        rc = wal_recover(wal, message);
    }
    return rc == WAL_OK ? wal_open_configurations(wal, message) : rc;
}

void wal_deinit(struct wal *wal)
{
    struct wal_shared *shared = &wal->shared;
    const int fds[] = {wal->read_fd, wal->writer.fd, wal->writer.spare_fd, wal->lock_fd,
                       wal->dir_fd};

    /* Free the cache of entries (the window) before the chunk lists, because cached entries may
     * point into chunks on those lists. This frees nothing twice: wal_window_deinit frees only
     * chunks that are marked durable, and a chunk gets that mark only when it leaves the lists. */
    for (struct wal_chunk *chunk = shared->done.head; chunk != NULL; chunk = chunk->next) {
        assert(!chunk->durable);
    }
    wal_window_deinit(&wal->window);
    wal_chunk_list_free(&shared->done);
    wal_chunk_list_free(&shared->queue);
    wal_chunk_list_free(&wal->writer.current.chunks);
    wal_segments_deinit(&shared->segments);
    for (size_t i = 0; i < sizeof(fds) / sizeof(fds[0]); i++) {
        if (fds[i] >= 0) {
            wal->files->close(wal->files->context, fds[i]);
        }
    }
    (void)pthread_cond_destroy(&shared->wake);
    (void)pthread_mutex_destroy(&shared->lock);
    free(wal->runs);
    free(wal->configurations);
    free(wal->recovered_configurations.items);
    free(wal->read_buffer);
    free(wal->dir_name);
    wal->magic = 0;
}

static void wal_free(struct wal *wal)
{
    wal_deinit(wal);
    free(wal);
}

static int wal_open_thread(struct wal *wal, char *message)
{
    if (!wal->options.stepped) {
        int error = pthread_create(&wal->thread, NULL, wal_writer_run, wal);
        if (error != 0) {
            return wal_error(message, WAL_ENOMEM, "failed to start the log writer thread: %s",
                             strerror(error));
        }
    }
    wal->started = true;
    return WAL_OK;
}

int wal_open(const struct wal_options *options, struct wal **out, struct raft_state *state,
             char *message)
{
    assert(options->on_durable != NULL);
    message[0] = '\0';
    struct wal *wal = calloc(1, sizeof(*wal));
    if (wal == NULL) {
        return wal_error(message, WAL_ENOMEM, "out of memory");
    }
    int rc = wal_init(wal, options);
    if (rc != WAL_OK) {
        free(wal);
        return wal_error(message, rc, "out of memory while creating a mutex");
    }
    if (!wal->memory) {
        rc = wal_open_disk(wal, options->dir, message);
    }
    /* Read these before the writer thread starts and takes ownership of wal->writer. */
    const raft_term term = wal->writer.term;
    const raft_id vote = wal->writer.vote;
    wal->shared.synced_end = wal->writer.end;
    if (rc == WAL_OK) {
        rc = wal_open_thread(wal, message);
    }
    if (rc != WAL_OK) {
        wal_free(wal);
        return rc;
    }
    bool configured = !wal->memory && wal->configurations[0].index != 0;
    bool configured_before = !wal->memory && wal->configurations[1].index != 0;
    *state = (struct raft_state){
        .term = term,
        .vote = vote,
        .first_index = wal->first,
        .last_index = wal->last,
        .runs = wal->runs,
        .run_count = wal->run_count,
        .prev_term = wal->prev_term,
        .configuration = configured ? &wal->configurations[0] : NULL,
        .configuration_before = configured_before ? &wal->configurations[1] : NULL,
    };
    *out = wal;
    return WAL_OK;
}

void wal_close(struct wal *wal)
{
    if (wal == NULL) {
        return;
    }
    assert(wal->magic == WAL_MAGIC);
    assert(wal->started);
    (void)pthread_mutex_lock(&wal->shared.lock);
    wal->shared.stop = true;
    (void)pthread_cond_signal(&wal->shared.wake);
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (wal->options.stepped) {
        enum wal_progress progress;
        do {
            progress = wal_writer_step(wal);
            /* The writer never reports that it is idle once `stop` is set. */
            assert(progress != WAL_PROGRESS_IDLE);
        } while (progress != WAL_PROGRESS_ENDED);
    } else {
        int error = pthread_join(wal->thread, NULL);
        assert(error == 0);
    }
    wal_free(wal);
}

bool wal_step(struct wal *wal)
{
    assert(wal->magic == WAL_MAGIC);
    assert(wal->options.stepped);
    return wal_writer_step(wal) == WAL_PROGRESS_WORKED;
}

uint64_t wal_step_due_us(const struct wal *wal)
{
    assert(wal->magic == WAL_MAGIC);
    assert(wal->options.stepped);
    return wal_writer_due_us(wal);
}

void wal_abandon(struct wal *wal)
{
    if (wal != NULL) {
        assert(wal->magic == WAL_MAGIC);
        assert(wal->options.stepped);
        wal_free(wal);
    }
}

/* --- writing --- */

/* Computes the encoded size of the write. Returns WAL_EINVAL if the write is too large or has an
 * invalid entry type. */
static int wal_write_measure(const struct wal_write *write, size_t *bytes)
{
    uint64_t sum = 0;

    sum += write->hard_state_changed ? WAL_RECORD_BYTES : 0;
    sum += write->reset_index != 0 ? WAL_RECORD_BYTES : 0;
    sum += write->truncate_from != 0 ? WAL_RECORD_BYTES : 0;
    for (size_t i = 0; i < write->entry_count; i++) {
        const struct raft_entry *entry = &write->entries[i];
        if (entry->size > WAL_WRITE_BYTES_MAX || (int)entry->type < 1 || (int)entry->type > 255) {
            return WAL_EINVAL;
        }
        sum += wal_record_span((uint32_t)entry->size);
        if (sum > WAL_WRITE_BYTES_MAX) {
            return WAL_EINVAL;
        }
    }
    *bytes = (size_t)sum;
    return WAL_OK;
}

/* Encodes the write into a new chunk. The writer adds batch numbers and checksums later. */
static struct wal_chunk *wal_write_encode(const struct wal *wal, const struct wal_write *write,
                                          size_t bytes)
{
    struct wal_chunk *chunk = malloc(sizeof(*chunk) + bytes);
    if (chunk == NULL) {
        return NULL;
    }
    *chunk = (struct wal_chunk){.sequence = write->sequence,
                                .queued_us = wal->files->now_us(wal->files->context),
                                .size = bytes};
    uint8_t *at = chunk->bytes;
    if (write->hard_state_changed) {
        struct wal_record record = {
            .type = WAL_RECORD_HARD_STATE, .index = write->vote, .term = write->term};
        wal_record_encode(&record, at);
        at += WAL_RECORD_BYTES;
    }
    if (write->reset_index != 0) {
        struct wal_record record = {
            .type = WAL_RECORD_RESET,
            .index = write->reset_index,
            .term = write->reset_term,
        };
        wal_record_encode(&record, at);
        at += WAL_RECORD_BYTES;
    }
    if (write->truncate_from != 0) {
        struct wal_record record = {
            .type = WAL_RECORD_TRUNCATE,
            .index = write->truncate_from,
            .term = wal_runs_term_at(wal, write->truncate_from - 1),
        };
        wal_record_encode(&record, at);
        at += WAL_RECORD_BYTES;
    }
    for (size_t i = 0; i < write->entry_count; i++) {
        const struct raft_entry *entry = &write->entries[i];
        struct wal_record record = {
            .size = (uint32_t)entry->size,
            .type = WAL_RECORD_ENTRY,
            .entry_type = (uint8_t)entry->type,
            .index = entry->index,
            .term = entry->term,
        };
        size_t span = (size_t)wal_record_span(record.size);
        wal_record_encode(&record, at);
        if (entry->size > 0) {
            memcpy(at + WAL_RECORD_BYTES, entry->data, entry->size);
        }
        size_t used = WAL_RECORD_BYTES + entry->size;
        memset(at + used, 0, span - used);
        at += span;
    }
    assert(at == chunk->bytes + bytes);
    return chunk;
}

/* Evicts durable entries up to `last` from the cache, until the size of the cache is at most
 * `bytes`. */
static void wal_evict(struct wal *wal, raft_index last, size_t bytes)
{
    struct wal_window *window = &wal->window;

    while (!wal->memory && window->count > 0 && window->bytes > bytes && window->first <= last &&
           window->slots[window->first & (window->capacity - 1)].chunk->durable) {
        wal_window_pop(window);
    }
}

/* Takes back the chunks that the writer thread has written, and shrinks the cache to its limit.
 * Returns false if the writer has failed. */
static bool wal_collect(struct wal *wal)
{
    (void)pthread_mutex_lock(&wal->shared.lock);
    bool failed = wal->shared.failed;
    struct wal_chunk *chunk = wal->shared.done.head;
    wal->shared.done = (struct wal_chunk_list){0};
    (void)pthread_mutex_unlock(&wal->shared.lock);
    while (chunk != NULL) {
        struct wal_chunk *next = chunk->next;
        chunk->durable = true;
        if (chunk->slots == 0) {
            free(chunk);
        }
        chunk = next;
    }
    wal_evict(wal, wal->last, wal->options.cache_bytes);
    return !failed;
}

/* Closes the segment that was read last. An open file would keep its disk space after the writer
 * has deleted it. */
static void wal_read_close(struct wal *wal)
{
    if (wal->read_fd >= 0) {
        /* A close error cannot lose data, because the file was opened read-only. */
        wal->files->close(wal->files->context, wal->read_fd);
        wal->read_fd = -1;
    }
}

/* Makes the write's entries readable. The caller has reserved the space. */
static void wal_write_publish(struct wal *wal, const struct wal_write *write,
                              struct wal_chunk *chunk)
{
    uint32_t offset = 0;

    if (write->reset_index != 0) {
        wal_read_close(wal);
        wal_window_truncate(&wal->window, 0);
        wal->run_count = 0;
        wal->first = write->reset_index + 1;
        wal->last = write->reset_index;
        wal->prev_term = write->reset_term;
        offset += WAL_RECORD_BYTES;
    }
    if (write->truncate_from != 0) {
        wal_window_truncate(&wal->window, write->truncate_from);
        wal_runs_truncate(wal, write->truncate_from);
        wal->last = write->truncate_from - 1;
        offset += WAL_RECORD_BYTES;
    }
    offset += write->hard_state_changed ? WAL_RECORD_BYTES : 0;
    for (size_t i = 0; i < write->entry_count; i++) {
        const struct raft_entry *entry = &write->entries[i];
        assert(entry->index == wal->last + 1);
        assert(entry->term >= wal_runs_term_at(wal, wal->last));
        wal_window_push(&wal->window, entry->index, chunk, offset);
        wal_runs_push(wal, entry->index, entry->term);
        wal->last = entry->index;
        offset += (uint32_t)wal_record_span((uint32_t)entry->size);
    }
    wal->sequence = write->sequence;
}

int wal_write(struct wal *wal, const struct wal_write *write)
{
    size_t bytes;

    assert(wal->magic == WAL_MAGIC);
    assert(write->sequence > wal->sequence);
    assert(write->truncate_from == 0 || write->truncate_from >= wal->first);
    assert(write->truncate_from <= wal->last + 1);
    assert(write->reset_index == 0 || write->truncate_from == 0);
    /* The log may be reset only to a snapshot that is already durable. Otherwise a crash could lose
     * both the snapshot and the entries. */
    assert(write->reset_index <= wal->snapshot_index || wal->memory);
    if (!wal_collect(wal)) {
        return WAL_EIO;
    }
    int rc = wal_write_measure(write, &bytes);
    if (rc != WAL_OK) {
        return rc;
    }
    if (wal_window_reserve(&wal->window, write->entry_count) != WAL_OK ||
        wal_runs_reserve(wal, write->entry_count) != WAL_OK) {
        return WAL_ENOMEM;
    }
    struct wal_chunk *chunk = wal_write_encode(wal, write, bytes);
    if (chunk == NULL) {
        return WAL_ENOMEM;
    }
    /* Add the chunk's entries to the cache before queueing the chunk, because the writer thread may
     * modify a queued chunk. */
    wal_write_publish(wal, write, chunk);
    atomic_fetch_add(&wal->shared.pending_bytes, bytes);
    (void)pthread_mutex_lock(&wal->shared.lock);
    wal_chunk_list_push(&wal->shared.queue, chunk);
    (void)pthread_mutex_unlock(&wal->shared.lock);
    wal->corked = true;
    if (!write->corked) {
        wal_uncork(wal);
    }
    return WAL_OK;
}

void wal_applied(struct wal *wal, raft_index index)
{
    (void)wal_collect(wal); /* The next write will report a writer failure. */
    wal_evict(wal, index, wal->options.cache_bytes / 16);
}

void wal_uncork(struct wal *wal)
{
    if (wal->corked) {
        wal->corked = false;
        /* Signal without holding the lock. Otherwise the writer would wake up and immediately block
         * on the lock. */
        (void)pthread_cond_signal(&wal->shared.wake);
    }
}

/* --- reading --- */

static int wal_read_bytes(struct wal *wal, const struct wal_segment *segment, uint64_t offset,
                          size_t bytes, char *message)
{
    const struct wal_files *files = wal->files;
    char name[WAL_NAME_BYTES_MAX];

    wal_segment_name(segment->id, name);
    if (wal->read_capacity < bytes) {
        uint8_t *grown = realloc(wal->read_buffer, bytes);
        if (grown == NULL) {
            return wal_error(message, WAL_EAGAIN, "out of memory");
        }
        wal->read_buffer = grown;
        wal->read_capacity = bytes;
    }
    if (wal->read_fd < 0 || wal->read_id != segment->id) {
        wal_read_close(wal);
        wal->read_fd = files->open(files->context, wal->dir_fd, name, WAL_FILE_READ);
        if (wal->read_fd < 0) {
            const int error = -wal->read_fd;
            const bool passing = error == EMFILE || error == ENFILE || error == ENOMEM;
            return wal_error(message, passing ? WAL_EAGAIN : WAL_EIO,
                             "%s/%s: failed to open the segment: %s", wal->options.dir, name,
                             strerror(error));
        }
        wal->read_id = segment->id;
    }
    const int error = wal_read_all(files, wal->read_fd, wal->read_buffer, bytes, offset);

    if (error != 0) {
        return wal_error(message, WAL_EIO, "%s/%s: read failed at offset %" PRIu64 ": %s",
                         wal->options.dir, name, offset,
                         error == -ENODATA ? "unexpected end of file" : strerror(-error));
    }
    return WAL_OK;
}

int wal_read_disk(struct wal *wal, raft_index index, struct raft_entry *out, char *message)
{
    struct wal_record record;
    struct wal_position position = {0};
    struct wal_segment copy = {0};

    (void)pthread_mutex_lock(&wal->shared.lock);
    const struct wal_segment *segment = wal_segments_find(&wal->shared.segments, index);
    if (segment != NULL) {
        copy = *segment;
        position = segment->positions[index - segment->first];
    }
    (void)pthread_mutex_unlock(&wal->shared.lock);
    if (segment == NULL) {
        return wal_error(message, WAL_ENOTFOUND, "%s: no entry %" PRIu64, wal->options.dir, index);
    }
    uint64_t offset = (uint64_t)position.offset_units * WAL_ALIGN_BYTES;
    size_t bytes = (size_t)wal_record_span(position.size);
    int rc = wal_read_bytes(wal, &copy, offset, bytes, message);
    if (rc != WAL_OK) {
        return rc;
    }
    if (!wal_record_decode(&wal->crc32c, copy.salt, wal->read_buffer, bytes, 0, &record) ||
        record.type != WAL_RECORD_ENTRY || record.index != index || record.size != position.size) {
        return wal_error(message, WAL_ECORRUPT,
                         "%s/%016" PRIx64 ".wal: offset %" PRIu64 ": entry %" PRIu64
                         " is corrupt on disk",
                         wal->options.dir, copy.id, offset, index);
    }
    *out = (struct raft_entry){
        .index = index,
        .term = record.term,
        .type = (enum raft_entry_type)record.entry_type,
        .data = wal->read_buffer + WAL_RECORD_BYTES,
        .size = record.size,
    };
    return WAL_OK;
}

int wal_entry(struct wal *wal, raft_index index, struct raft_entry *out)
{
    char message[WAL_ERROR_BYTES_MAX];

    assert(wal->magic == WAL_MAGIC);
    /* If the cache is over its limit, evict entries that have become durable. wal_collect takes the
     * lock, so it is not called on every read. */
    if (wal->window.bytes > wal->options.cache_bytes) {
        (void)wal_collect(wal); /* Reads still work after a writer failure. */
    }
    if (index < wal->first || index > wal->last) {
        return WAL_ENOTFOUND;
    }
    if (wal_window_find(&wal->window, index, out)) {
        return WAL_OK;
    }
    assert(!wal->memory);
    int rc = wal_read_disk(wal, index, out, message);
    assert(rc != WAL_ENOTFOUND);
    return rc;
}

raft_index wal_batch_end(void *context, raft_index first, raft_index last, size_t bytes_max)
{
    struct wal *wal = context;
    struct raft_entry entry;
    size_t sum = 0;
    raft_index end = first;

    assert(wal->magic == WAL_MAGIC);
    assert(wal->first <= first);
    assert(first <= last);
    assert(last <= wal->last);
    (void)pthread_mutex_lock(&wal->shared.lock);
    for (raft_index index = first; index <= last; index++) {
        if (wal_window_find(&wal->window, index, &entry)) {
            sum += entry.size;
        } else {
            const struct wal_segment *segment = wal_segments_find(&wal->shared.segments, index);
            assert(segment != NULL);
            sum += segment->positions[index - segment->first].size;
        }
        if (sum > bytes_max) {
            break;
        }
        end = index;
    }
    (void)pthread_mutex_unlock(&wal->shared.lock);
    return end;
}

raft_index wal_first_index(const struct wal *wal)
{
    return wal->first;
}

raft_index wal_last_index(const struct wal *wal)
{
    return wal->last;
}

size_t wal_pending_bytes(const struct wal *wal)
{
    return atomic_load(&wal->shared.pending_bytes);
}

uint64_t wal_disk_bytes(const struct wal *wal)
{
    return atomic_load(&wal->shared.disk_bytes);
}

uint64_t wal_oldest_us(const struct wal *wal)
{
    /* Cast away const in order to take the lock. Locking does not change the log's visible
     * state. */
    struct wal_shared *shared = (struct wal_shared *)(uintptr_t)&wal->shared;

    (void)pthread_mutex_lock(&shared->lock);
    uint64_t since_us = shared->current_us;
    if (since_us == 0 && shared->queue.head != NULL) {
        since_us = shared->queue.head->queued_us;
    }
    (void)pthread_mutex_unlock(&shared->lock);
    const uint64_t now_us = wal->files->now_us(wal->files->context);
    return since_us != 0 && now_us > since_us ? now_us - since_us : 0;
}

void wal_stats(const struct wal *wal, struct wal_stats *out)
{
    struct wal_shared *shared = (struct wal_shared *)(uintptr_t)&wal->shared;

    (void)pthread_mutex_lock(&shared->lock);
    *out = shared->stats;
    (void)pthread_mutex_unlock(&shared->lock);
}

uint64_t wal_cut_bytes(const struct wal *wal)
{
    return wal->cut_bytes;
}

/* --- snapshots and trimming --- */

void wal_snapshot_synced(struct wal *wal, raft_index index, raft_term term)
{
    assert(wal->magic == WAL_MAGIC);
    assert(index == 0 || term != 0);
    if (index > wal->snapshot_index) {
        wal->snapshot_index = index;
    }
}

/* Advances the start of the log to `first`. */
static void wal_trim_to(struct wal *wal, raft_index first)
{
    if (first <= wal->first) {
        return;
    }
    assert(first <= wal->last + 1);
    wal->prev_term = wal_runs_term_at(wal, first - 1);
    size_t drop = 0;
    while (drop + 1 < wal->run_count && wal->runs[drop + 1].first <= first) {
        drop++;
    }
    wal->run_count -= drop;
    memmove(wal->runs, wal->runs + drop, wal->run_count * sizeof(*wal->runs));
    if (wal->run_count > 0) {
        wal->runs[0].first = first;
    }
    if (first > wal->last) {
        wal->run_count = 0;
    }
    wal->first = first;
    while (wal->window.count > 0 && wal->window.first < first) {
        wal_window_pop(&wal->window);
    }
}

raft_index wal_first_within(struct wal *wal, raft_index last, uint64_t bytes)
{
    const struct wal_segments *segments = &wal->shared.segments;
    raft_index first = 0;
    uint64_t sum = 0;

    assert(wal->magic == WAL_MAGIC);
    if (wal_disk_bytes(wal) <= bytes) {
        return 0;
    }
    (void)pthread_mutex_lock(&wal->shared.lock);
    for (size_t i = segments->count - 1; i > 0 && first == 0; i--) {
        if (segments->items[i]->first <= last + 1) {
            sum += segments->items[i - 1]->bytes;
            first = sum > bytes ? segments->items[i]->first : 0;
        }
    }
    (void)pthread_mutex_unlock(&wal->shared.lock);
    return first;
}

raft_index wal_split(struct wal *wal, raft_index index)
{
    struct wal_shared *shared = &wal->shared;
    raft_index first = 0;

    assert(wal->magic == WAL_MAGIC);
    (void)pthread_mutex_lock(&shared->lock);
    for (size_t i = 0; i < shared->segments.count && first == 0; i++) {
        const struct wal_segment *segment = shared->segments.items[i];

        if (segment->first > index) {
            first = segment->first;
        } else if (i + 1 == shared->segments.count && index < segment->first + segment->count) {
            atomic_store(&shared->finished_id, segment->id);
            (void)pthread_cond_signal(&shared->wake);
        }
    }
    (void)pthread_mutex_unlock(&shared->lock);
    return first;
}

int wal_trim(struct wal *wal, raft_index index, char *message)
{
    struct wal_shared *shared = &wal->shared;

    assert(wal->magic == WAL_MAGIC);
    message[0] = '\0';
    if (!wal_collect(wal)) {
        return wal_error(message, WAL_EIO,
                         "the Raft log is unusable after an earlier write failure");
    }
    if (index > wal->last + 1) {
        index = wal->last + 1;
    }
    assert(index <= wal->snapshot_index + 1 || index <= wal->first || wal->memory);
    wal_read_close(wal);
    (void)pthread_mutex_lock(&shared->lock);
    raft_index first = wal->memory ? index : wal->first;
    if (!wal->memory) {
        struct wal_segments *segments = &shared->segments;
        size_t drop = 0;
        while (drop + 1 < segments->count && segments->items[drop + 1]->first <= index) {
            drop++;
        }
        wal_segments_drop(shared, drop);
        first = segments->items[0]->first;
        (void)pthread_cond_signal(&shared->wake);
    }
    (void)pthread_mutex_unlock(&shared->lock);
    wal_trim_to(wal, first);
    return WAL_OK;
}
