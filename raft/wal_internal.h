#ifndef RAFT_WAL_INTERNAL_H
#define RAFT_WAL_INTERNAL_H

/* Definitions shared by the wal_*.c files: the disk format (docs/internals/formats.md), the
 * segment index, the window of cached entries, and the state that the event loop and the writer
 * thread exchange.
 *
 * Both threads use `struct wal_shared`, under its lock. The event loop owns `struct wal_window` and
 * the direct members of `struct wal`. The writer thread owns `struct wal_writer`. Before that
 * thread starts and after it ends, the event loop owns that struct too. */

#include <pthread.h>
#include <stdatomic.h>

#include "raft/crc32c.h"
#include "raft/wal.h"

/* --- layout --- */

enum {
    WAL_FORMAT_VERSION = 1,
    WAL_HEADER_BYTES = 96,
    /* Offset and size of the "synced length", which says how much of the segment has been synced.
     * It is overwritten, so it does not share a sector of 512 bytes with the header. */
    WAL_SYNCED_OFFSET = 512,
    WAL_SYNCED_BYTES = 12,
    /* Offset of the first record in a segment. Appends never rewrite the page before it. */
    WAL_FIRST_OFFSET = 4096,
    WAL_RECORD_BYTES = 32,
    WAL_ALIGN_BYTES = 8,
    /* Size of a buffer for a segment's file name. */
    WAL_NAME_BYTES_MAX = 32,
    WAL_SEGMENT_BYTES_DEFAULT = 64 * 1024 * 1024,
    WAL_CACHE_BYTES_DEFAULT = 16 * 1024 * 1024,
    /* Maximum size of a batch that combines several writes. A single write may be larger. */
    WAL_BATCH_BYTES_MAX = 8 * 1024 * 1024,
    /* Maximum number of writes in one batch. */
    WAL_BATCH_WRITES_MAX = 512,
    WAL_FULL_RETRY_MS = 500,
    /* most bytes that the writer zeroes past the log's end to speed up later syncs */
    WAL_AHEAD_BYTES = 256 * 1024,
    /* size of the buffer of zeros that is used to zero or compare parts of a segment */
    WAL_ZERO_BYTES = 64 * 1024,
    WAL_IDLE_MS = 100, /* default for wal_options.idle_ms */
};

enum wal_record_type {
    WAL_RECORD_ENTRY = 1,
    WAL_RECORD_HARD_STATE = 2, /* stores the current term in `term`, and the vote in `index` */
    /* Drops the entries at the end of the log. The record's `index` is the first dropped entry, and
     * its `term` is the term of the entry before that one. */
    WAL_RECORD_TRUNCATE = 3,
    /* The "commit mark", which ends a batch of records that are synced together. It is unrelated to
     * Raft's commit index. The record's `index` is the log's last index, and its `term` field holds
     * the batch's size in bytes. */
    WAL_RECORD_COMMIT = 4,
    /* Ends a segment (the "seal"). This record forms a batch by itself. `index` holds the next
     * segment's id. */
    WAL_RECORD_SEAL = 5,
    /* drops all entries after a snapshot; the log continues after `index` and `term` */
    WAL_RECORD_RESET = 6,
    WAL_RECORD_TYPE_LAST = WAL_RECORD_RESET,
};

struct wal_header {
    uint32_t version;
    uint32_t salt;   /* random initial value of every record's CRC in this segment */
    uint64_t id;     /* the segment's number, which is 1 more than that of the previous segment */
    uint64_t bytes;  /* preallocated size of the file */
    raft_index next; /* the index that the log's next entry had when the segment was created */
    raft_term prev_term; /* term of the entry before `next` */
    raft_term term;      /* term and vote when the segment was created */
    raft_id vote;
    uint64_t prev_end; /* offset of the seal record that ends the previous segment, or 0 */
};

struct wal_record {
    uint32_t size;  /* payload bytes */
    uint32_t batch; /* batch number within the segment, starting at 1 */
    uint8_t type;
    uint8_t entry_type;
    uint64_t index;
    uint64_t term;
};

/* Little-endian accessors, spelled out so that each compiles to a single load or store. */
static inline void wal_put_u32(uint8_t *at, uint32_t value)
{
    at[0] = (uint8_t)value;
    at[1] = (uint8_t)(value >> 8);
    at[2] = (uint8_t)(value >> 16);
    at[3] = (uint8_t)(value >> 24);
}

static inline void wal_put_u64(uint8_t *at, uint64_t value)
{
    wal_put_u32(at, (uint32_t)value);
    wal_put_u32(at + 4, (uint32_t)(value >> 32));
}

static inline uint32_t wal_get_u32(const uint8_t *at)
{
    return (uint32_t)at[0] | (uint32_t)at[1] << 8 | (uint32_t)at[2] << 16 | (uint32_t)at[3] << 24;
}

static inline uint64_t wal_get_u64(const uint8_t *at)
{
    return (uint64_t)wal_get_u32(at) | (uint64_t)wal_get_u32(at + 4) << 32;
}

/* Returns the size on disk, including padding, of a record with `size` payload bytes. */
static inline uint64_t wal_record_span(uint32_t size)
{
    return WAL_RECORD_BYTES +
           (((uint64_t)size + WAL_ALIGN_BYTES - 1) & ~(uint64_t)(WAL_ALIGN_BYTES - 1));
}

void wal_header_encode(const struct crc32c *crc32c, const struct wal_header *header,
                       uint8_t out[WAL_HEADER_BYTES]);
/* Decodes an untrusted segment header. Returns WAL_ECORRUPT or WAL_EFORMAT on failure. */
int wal_header_decode(const struct crc32c *crc32c, const uint8_t *bytes, size_t size,
                      struct wal_header *out);

/* Encodes the synced length of a segment, which is `end` bytes. */
void wal_synced_encode(const struct crc32c *crc32c, uint32_t salt, uint64_t end,
                       uint8_t out[WAL_SYNCED_BYTES]);
/* Decodes an untrusted synced length. Returns 0 if a crash has torn it, or if it was never written,
 * as in the segments of version 0.7.0. */
uint64_t wal_synced_decode(const struct crc32c *crc32c, uint32_t salt,
                           const uint8_t bytes[WAL_SYNCED_BYTES]);

/* Writes all fields of a record header except the batch number and checksum. The event loop calls
 * this function when it queues a record. The writer thread later fills in the two remaining fields
 * with wal_record_seal, so the two threads never write the same bytes. */
void wal_record_encode(const struct wal_record *record, uint8_t out[WAL_RECORD_BYTES]);
void wal_record_seal(const struct crc32c *crc32c, uint32_t salt, uint32_t batch, uint8_t *bytes);
/* Reads the fields that wal_record_encode writes, without validation. `batch` is set to 0. */
static inline struct wal_record wal_record_head(const uint8_t bytes[WAL_RECORD_BYTES])
{
    return (struct wal_record){
        .size = wal_get_u32(bytes + 4),
        .type = bytes[12],
        .entry_type = bytes[13],
        .index = wal_get_u64(bytes + 16),
        .term = wal_get_u64(bytes + 24),
    };
}

static inline uint32_t wal_record_batch(const uint8_t bytes[WAL_RECORD_BYTES])
{
    return wal_get_u32(bytes + 8);
}

/* Decodes untrusted bytes. Returns true if a complete, valid record starts at `offset`. */
bool wal_record_decode(const struct crc32c *crc32c, uint32_t salt, const uint8_t *bytes,
                       uint64_t size, uint64_t offset, struct wal_record *out);

/* Formats an error into `message` (WAL_ERROR_BYTES_MAX bytes) and returns `code`. */
int wal_error(char *message, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Returns the wal_error for a positive errno value from opening the log. */
int wal_open_error(int error);

/* --- segments and their index --- */

/* The location of an entry's record in its segment. It takes 8 bytes of memory per entry. */
struct wal_position {
    uint32_t offset_units; /* file offset in units of WAL_ALIGN_BYTES */
    uint32_t size;         /* payload bytes */
};

/* The in-memory index of one segment. The segment holds the entries first..first+count-1. Its file
 * may also contain entries that were truncated later. If `count` is 0, `first` is the index of the
 * next entry. */
struct wal_segment {
    uint64_t id;
    uint64_t bytes;
    uint32_t salt;
    raft_index first;
    size_t count;
    size_t capacity;
    struct wal_position *positions;
};

void wal_segment_name(uint64_t id, char out[WAL_NAME_BYTES_MAX]);
/* Extracts the id from a segment's file name. Returns false for any other name. */
bool wal_segment_name_parse(const char *name, uint64_t *id);
struct wal_segment *wal_segment_new(const struct wal_header *header);
void wal_segment_free(struct wal_segment *segment);

struct wal_shared;
struct wal_segments {
    struct wal_segment **items; /* in id order, without gaps; writes go to the last one */
    size_t count;
    size_t capacity;
};
/* Appends `segment` and takes ownership of it on success. May return WAL_ENOMEM. */
int wal_segments_add(struct wal_segments *segments, struct wal_segment *segment);
void wal_segments_deinit(struct wal_segments *segments);
/* Drops the positions of entries at and after `from`. */
void wal_segments_truncate(struct wal_segments *segments, raft_index from);
/* Drops the positions of all entries. `next` is the index of the next entry. */
void wal_segments_reset(struct wal_segments *segments, raft_index next);
/* Removes the oldest segments from the list, and schedules their files for deletion by the writer
 * thread. `drop` is the number of segments. The caller must hold the lock. */
void wal_segments_drop(struct wal_shared *shared, size_t drop);
/* Returns the segment that holds the entry, or NULL. */
struct wal_segment *wal_segments_find(const struct wal_segments *segments, raft_index index);
/* Allocates a copy of the segment's `positions` array with space for `more` additional entries, and
 * stores it in `*grown`. Sets `*grown` to NULL if the existing array is large enough. The segment
 * is not changed. The caller can therefore allocate without the lock, and take the lock only to
 * swap the arrays. May return WAL_ENOMEM. */
int wal_positions_grow(const struct wal_segment *segment, size_t more, struct wal_position **grown,
                       size_t *capacity);

/* --- queued writes and the window of cached entries --- */

/* The encoded records of one call to wal_write. A chunk is both the unit queued for the writer
 * thread and the memory behind the cache of recent entries. The event loop creates it. While it is
 * queued, the writer thread changes only the batch number and checksum of each record. The event
 * loop frees the chunk once it is durable and no cached entry points into it. */
struct wal_chunk {
    struct wal_chunk *next;
    uint64_t sequence;
    uint64_t queued_us;
    size_t size;
    size_t slots; /* number of cached entries that point into this chunk; event loop only */
    bool durable; /* the event loop has seen that the chunk is durable */
    uint8_t bytes[];
};

struct wal_chunk_list {
    struct wal_chunk *head;
    struct wal_chunk *tail;
};
void wal_chunk_list_push(struct wal_chunk_list *list, struct wal_chunk *chunk);
void wal_chunk_list_free(struct wal_chunk_list *list);

struct wal_slot {
    struct wal_chunk *chunk;
    uint32_t offset; /* offset of the record in chunk->bytes */
};

/* The in-memory cache of recent log entries, called the window. It holds the entries
 * first..first+count-1 in a ring buffer whose capacity is a power of two. */
struct wal_window {
    struct wal_slot *slots;
    size_t capacity;
    raft_index first;
    size_t count;
    size_t bytes; /* total size of the cached records */
};
int wal_window_reserve(struct wal_window *window, size_t more);
/* Appends an entry. The space must have been reserved with wal_window_reserve. */
void wal_window_push(struct wal_window *window, raft_index index, struct wal_chunk *chunk,
                     uint32_t offset);
void wal_window_truncate(struct wal_window *window, raft_index from);
/* Drops the oldest entry, which must be durable or trimmed. */
void wal_window_pop(struct wal_window *window);
bool wal_window_find(const struct wal_window *window, raft_index index, struct raft_entry *out);
void wal_window_deinit(struct wal_window *window);

/* --- the log and its writer --- */

struct wal_shared {
    pthread_mutex_t lock;
    pthread_cond_t wake; /* wakes the writer */
    /* The following fields, up to `failed`, are protected by `lock`. */
    struct wal_chunk_list queue; /* chunks waiting to be written */
    struct wal_chunk_list done;  /* durable chunks, for the event loop to free */
    struct wal_segments segments;
    uint64_t trim_from; /* ids of the segments that the writer must delete: trim_from..trim_to-1 */
    uint64_t trim_to;
    uint64_t synced_end; /* offset up to which the last segment is synced */
    /* when the oldest write in the batch being written was queued; 0 if there is no batch */
    uint64_t current_us;
    struct wal_stats stats;
    bool stop;
    bool failed;
    /* Counters that are read without the lock. */
    atomic_size_t pending_bytes;
    atomic_uint_fast64_t disk_bytes;
    atomic_uint_fast64_t damaged_id;  /* the last segment in which wal_verify found damage, or 0 */
    atomic_uint_fast64_t finished_id; /* the last segment that wal_split has told to end, or 0 */
};

/* A batch: the queued writes that the writer thread writes together and makes durable with one
 * sync. Only the writer uses this struct. */
struct wal_batch {
    struct wal_chunk_list chunks;
    size_t count;
    size_t bytes;
    uint64_t sequence;
    size_t entries; /* number of log entries in the batch; valid once `stamped` is set */
    bool roll;    /* the batch does not fit in the current segment, so a new one must be started */
    bool stamped; /* each record's batch number and checksum have been filled in */
};

/* The result of one iteration of the writer's loop. */
enum wal_progress {
    WAL_PROGRESS_WORKED = 1,
    WAL_PROGRESS_IDLE,  /* nothing to do until wal_writer_due_us or until new work is queued */
    WAL_PROGRESS_ENDED, /* the writer has stopped or failed */
};

/* The writer's state, including the position of the end of the log on disk. */
struct wal_writer {
    /* the segment being appended to; hold the lock to change its `positions` */
    struct wal_segment *segment;
    int fd;       /* the open file of `segment` */
    uint64_t end; /* offset of the next batch */
    /* The segment file has been written, with records or zeros, up to this offset. 0 if unknown. */
    uint64_t zeroed;
    uint32_t batch; /* number of the next batch */
    raft_index next;
    raft_term last_term;
    raft_term term;
    raft_id vote;
    int spare_fd; /* the file that is preallocated to become the next segment, or -1 */
    uint64_t spare_bytes;
    uint64_t segment_bytes;   /* size of a normal segment, as on_allocate last limited it */
    bool awaits_trim;         /* the next segment exceeds wal_allowance.growth_bytes */
    uint64_t awaits_trim_us;  /* since when */
    bool trimmed;             /* the last step deleted a segment */
    struct wal_batch current; /* the batch being written; retained while the disk is full */
    bool full;                /* on_full has reported a full disk */
    bool stuck;               /* `current` is waiting for disk space or a file descriptor */
    bool over;                /* the writer has stopped or failed */
    /* earliest time to retry a batch or the preallocation of the next segment */
    uint64_t retry_at_us;
    /* The last batch has been synced, but no record follows it on disk yet. Recovery needs a
     * following record to know that the batch was synced, so wal_writer_mark must write one if no
     * other batch comes. */
    bool mark_due;
    /* When to call wal_writer_mark if the log stays idle, or 0 if that is not scheduled. */
    uint64_t mark_at_us;
    /* When a busy log updates its synced length, or 0 if that length covers all batches. */
    uint64_t synced_at_us;
    uint64_t sync_us; /* duration of the last batch sync */
    char message[WAL_ERROR_BYTES_MAX];
};

/* Callbacks through which wal_inspect.c observes recovery. */
struct wal_observer {
    void *context;
    void (*on_segment)(void *context, const char *name, const struct wal_header *header);
    /* Called for each record of a complete batch, in order, before the record is applied. `bytes`
     * points to the record and its payload. */
    void (*on_record)(void *context, uint64_t segment_id, uint64_t offset,
                      const struct wal_record *record, const uint8_t *bytes);
};

/* A list of log indexes in ascending order. */
struct wal_indexes {
    raft_index *items;
    size_t count;
    size_t capacity;
};

struct wal {
    uint32_t magic;
    struct wal_options options; /* `dir` points to `dir_name` */
    const struct wal_files *files;
    char *dir_name;
    int dir_fd;
    int lock_fd;
    bool memory;
    bool read_only; /* the log is only being inspected, and `files` ignores all writes */
    const struct wal_observer *observer; /* may be NULL */
    struct crc32c crc32c;                /* constant after opening */

    pthread_t thread;
    bool started; /* opening succeeded and the writer may run */
    struct wal_shared shared;
    struct wal_writer writer;

    /* Owned by the event loop. */
    struct wal_window window;
    raft_index first;
    raft_index last;
    raft_term prev_term;       /* term of entry first - 1 */
    raft_index snapshot_index; /* index of the newest durable snapshot, or 0 */
    struct raft_term_run *runs;
    size_t run_count;
    size_t run_capacity;
    uint64_t sequence; /* sequence number of the last wal_write */
    bool corked;       /* writes are queued for which the writer has not been woken yet */
    uint64_t cut_bytes;
    /* the last two Raft configurations in the log, which wal_open returns in raft_state */
    struct raft_configuration *configurations;
    struct wal_indexes recovered_configurations; /* the configuration entries that wal_open found */
    int read_fd; /* file of segment read_id, kept open for reading uncached entries; or -1 */
    uint64_t read_id;
    uint8_t *read_buffer;
    size_t read_capacity;
};

/* Reserves space for `more` additional runs. A run is a range of entries with the same term. */
int wal_runs_reserve(struct wal *wal, size_t more);
void wal_runs_push(struct wal *wal, raft_index index, raft_term term);
void wal_runs_truncate(struct wal *wal, raft_index from);
/* Returns the term of an entry in the log or of the entry just before the first one. */
raft_term wal_runs_term_at(const struct wal *wal, raft_index index);

/* Reads one entry from its segment into wal->read_buffer. */
int wal_read_disk(struct wal *wal, raft_index index, struct raft_entry *out, char *message);

/* Initializes an empty log with no directory or thread. If the result is WAL_ENOMEM, there is
 * nothing to clean up. */
int wal_init(struct wal *wal, const struct wal_options *options);
/* Releases everything that the log has allocated or opened. The thread must not be running. */
void wal_deinit(struct wal *wal);

/* Loads the segments into `wal`, discards an incomplete last batch, and prepares the writer for
 * appending. */
int wal_recover(struct wal *wal, char *message);

/* Ensures that the next segment (the "spare") is preallocated, with a size of at least `bytes`. On
 * failure, sets `*error` to a negative errno. */
int wal_writer_spare(struct wal *wal, uint64_t bytes, char *message, int *error);
/* Ends the current segment, if there is one, and starts a new segment with space for `bytes` bytes
 * of records. Sets `*error` to a negative errno if the new segment could not be preallocated. */
int wal_writer_roll(struct wal *wal, uint64_t bytes, char *message, int *error);
int wal_writer_seal(struct wal *wal, int fd, struct wal_segment *segment, uint64_t end,
                    uint32_t batch, char *message);
enum wal_progress wal_writer_step(struct wal *wal);
uint64_t wal_writer_due_us(const struct wal *wal);
/* The writer thread's main function. `arg` is the struct wal. */
void *wal_writer_run(void *arg);

#endif
