#ifndef RAFT_WAL_H
#define RAFT_WAL_H

/* The write-ahead log stores Raft entries, the term and the vote as records in segment files. A
 * dedicated writer thread uses group commit: everything that is queued during one sync forms the
 * next batch. Recent entries are cached in memory, and older ones are read from their segments.
 * docs/internals/formats.md describes the format.
 *
 * Call all functions from one thread, the event loop. The callbacks in `struct wal_options` run on
 * the writer thread.
 *
 * If wal_options.stepped is set, there is no writer thread, and the caller does the writer's work
 * by calling wal_step. With a simulated file system (wal_options.files), such a log is fully
 * deterministic. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "raft/raft.h"
#include "raft/wal_file.h"

enum wal_error {
    WAL_OK = 0,
    WAL_ENOMEM = -1,
    WAL_EIO = -2, /* a system call failed; the message has the details */
    /* data that was already synced is corrupt; the message names file and offset */
    WAL_ECORRUPT = -3,
    WAL_ELOCKED = -4,   /* another process has the directory open */
    WAL_EFORMAT = -5,   /* the log was written by a newer version */
    WAL_ENOTFOUND = -6, /* the index is not in the log */
    WAL_EINVAL = -7,  /* a write exceeds WAL_WRITE_BYTES_MAX or has an entry type outside 1..255 */
    WAL_EAGAIN = -8,  /* out of file descriptors or memory; try again later */
    WAL_EDENIED = -9, /* the process lacks the permission to open the log */
    WAL_ENOSPC = -10, /* the volume has no space for the writes that opening the log needs */
};
/* Returns a static description of a wal_error. */
const char *wal_strerror(int code);

enum {
    /* Size of an error message buffer, including the NUL. */
    WAL_ERROR_BYTES_MAX = 512,
    /* Maximum size of one write on disk, counting the payloads plus 32 bytes per record. */
    WAL_WRITE_BYTES_MAX = 64 * 1024 * 1024,
    /* Smallest segment size. A smaller segment_bytes is raised to this. */
    WAL_SEGMENT_BYTES_MIN = 8 * 1024,
    /* Largest segment size. A larger segment_bytes is lowered to this. */
    WAL_SEGMENT_BYTES_MAX = 1024 * 1024 * 1024,
    /* Longest wait for a trim; see struct wal_allowance. */
    WAL_TRIM_WAIT_MS = 10 * 1000,
    /* A shorter wait only slows a burst of writes, and is not reported as a full disk. */
    WAL_TRIM_QUIET_MS = 1000,
};

/* What the log may allocate next; see wal_options.on_allocate. */
struct wal_allowance {
    uint64_t segment_bytes; /* size of the next segment, if that is below the configured size */
    /* Space by which the log may grow without a trim. If the next segment is larger, the log waits
     * for wal_trim, unless it is too short to be trimmed. It waits at most WAL_TRIM_WAIT_MS for
     * each segment, because the entries that a trim depends on might be the ones that are waiting.
     */
    uint64_t growth_bytes;
};

struct wal_options {
    const char *dir;      /* created if missing; NULL keeps the log in memory only (-dev) */
    size_t segment_bytes; /* preallocated size of a segment; 0 selects 64 MiB */
    size_t cache_bytes;   /* size of the cache of recent entries; 0 selects 16 MiB */
    void *context;
    /* Reports that all writes up to `sequence` are durable. It runs on the writer thread and must
     * only forward the notification, for example with uv_async_send. This callback is required; the
     * others may be NULL. */
    void (*on_durable)(void *context, uint64_t sequence);
    /* on_failed reports that a write or sync failed and that the log accepts no more writes. The
     * caller must stop the process, because the page cache cannot be trusted after a failed sync.
     * `message` is valid during the call.
     *
     * A full disk is not fatal. The writer calls on_full(true), retries until there is space, and
     * then calls on_full(false). The disk counts as full as soon as the next segment cannot be
     * preallocated. At that point the current segment usually still has space for terms and votes.
     *
     * Both callbacks run on the writer thread. */
    void (*on_failed)(void *context, const char *message);
    void (*on_full)(void *context, bool full);
    /* Reports the sync time and size of each batch. It runs on the writer thread. */
    void (*on_synced)(void *context, uint64_t sync_us, size_t entries, size_t bytes);
    /* Is called before each attempt to allocate space for a segment. `log_bytes` is the result of
     * wal_disk_bytes. It runs on the writer thread, or inside wal_open for a new log. */
    struct wal_allowance (*on_allocate)(void *context, uint64_t log_bytes);
    const struct wal_files *files; /* borrowed until wal_close; NULL selects wal_files_default */
    /* start no writer thread; the caller does the writer's work by calling wal_step */
    bool stepped;
    uint32_t full_retry_ms; /* retry interval while the disk is full; 0 selects 500 */
    /* Once the log has been idle for this long, the writer appends a record which shows that the
     * last batch was synced. Recovery can then tell later corruption of that batch from a write
     * torn by a crash. A busy log records how far it is synced at this interval. 0 selects 100. */
    uint32_t idle_ms;
};

struct wal;

/* Opens or creates the log and recovers its state. Recovery discards an incomplete last batch,
 * because that batch was never acknowledged. Any earlier corruption is an error. The caller
 * releases `*out` with wal_close.
 *
 * `*state` receives the recovered state, with commit_index 0. The runs and configurations in
 * `*state` belong to the log and are valid until the first wal_write.
 *
 * On failure, returns WAL_ENOMEM, WAL_EIO, WAL_ECORRUPT, WAL_ELOCKED, WAL_EFORMAT, WAL_EDENIED,
 * WAL_ENOSPC or WAL_EAGAIN. `message` (WAL_ERROR_BYTES_MAX bytes) then holds an explanation for the
 * operator. */
int wal_open(const struct wal_options *options, struct wal **out, struct raft_state *state,
             char *message);

/* The changes from one Raft step that must become durable. The fields correspond to those of struct
 * raft_update. */
struct wal_write {
    uint64_t sequence; /* must increase with every write */
    bool hard_state_changed;
    raft_term term;
    raft_id vote;
    /* If not 0, the write first discards the whole log, after a snapshot that is ahead of it or
     * conflicts with it and that wal_snapshot_synced has reported (asserted). The log continues
     * after this index, whose entry has the term reset_term. The term and vote are kept. A crash
     * leaves either the complete old log or the new one. truncate_from must be 0. */
    raft_index reset_index;
    raft_term reset_term;
    raft_index truncate_from;
    const struct raft_entry *entries; /* borrowed for the call; payloads are copied */
    size_t entry_count;
    /* do not wake the writer until wal_uncork, so that several writes share one sync */
    bool corked;
};

/* Queues the write for the writer thread and makes its entries readable immediately. Never waits
 * for the disk.
 *
 * The entries must follow the log's last entry or begin at `truncate_from`. `truncate_from` must
 * not be below the log's first index. Both conditions are asserted, because the Raft core
 * guarantees them.
 *
 * Returns WAL_ENOMEM, WAL_EINVAL, or WAL_EIO if the writer has failed. Nothing is queued after an
 * error. */
int wal_write(struct wal *wal, const struct wal_write *write);
/* Wakes the writer for the writes that were queued with `corked` set, so that they share one sync.
 * Cannot fail. */
void wal_uncork(struct wal *wal);
/* Reports that the entries up to `index` are applied and unlikely to be read again. The log evicts
 * such entries until the cache is down to a sixteenth of cache_bytes. Cannot fail. */
void wal_applied(struct wal *wal, raft_index index);

/* Reads one entry from the cache or from disk. The payload belongs to the log and is valid until
 * the next call to any wal function. Returns WAL_ENOTFOUND, WAL_EIO, WAL_ECORRUPT or WAL_EAGAIN on
 * failure. WAL_EAGAIN cannot occur for an entry in the most recently read segment, unless the entry
 * is larger than any read before. */
int wal_entry(struct wal *wal, raft_index index, struct raft_entry *out);

/* Returns the highest index in first..last for which the payloads from `first` on fit in
 * `bytes_max`, but at least `first`. This is the callback for raft_options.batch_end, with the
 * struct wal as `context`. The entries first..last must be in the log. Does no I/O and cannot
 * fail. */
raft_index wal_batch_end(void *context, raft_index first, raft_index last, size_t bytes_max);

/* Returns the index of the first entry, or of the next entry if the log is empty. */
raft_index wal_first_index(const struct wal *wal);
/* Returns the index of the last entry, durable or not, or wal_first_index() - 1 if there is
 * none. */
raft_index wal_last_index(const struct wal *wal);
/* Returns the number of bytes that are queued but not yet durable, for back-pressure. */
size_t wal_pending_bytes(const struct wal *wal);
/* Returns the allocated size in bytes of all segments, including the preallocated next segment. */
uint64_t wal_disk_bytes(const struct wal *wal);
/* Returns how many microseconds the oldest pending write has waited, or 0 if there is none. This is
 * the only way to detect a hung disk, because a blocked writer calls no callbacks. */
uint64_t wal_oldest_us(const struct wal *wal);

/* Number of buckets in a histogram. Bucket i counts values in [2^(i-1), 2^i), and the last bucket
 * also counts all larger values. */
enum { WAL_HISTOGRAM_SIZE = 24 };
/* The writer's statistics since wal_open. */
struct wal_stats {
    uint64_t batches; /* number of batches written, which is also the number of their syncs */
    uint64_t entries;
    uint64_t bytes;
    uint64_t sync_us; /* total time spent syncing batches */
    uint64_t sync_us_max;
    uint64_t sync_us_histogram[WAL_HISTOGRAM_SIZE];
    uint64_t batch_entries_histogram[WAL_HISTOGRAM_SIZE];
};
/* Copies the statistics to `*out`. May be called from any thread. */
void wal_stats(const struct wal *wal, struct wal_stats *out);

/* Returns the size in bytes of the incomplete batch that was discarded during recovery, so that the
 * caller can log it. Returns 0 after a clean shutdown. */
uint64_t wal_cut_bytes(const struct wal *wal);

/* Reports that a snapshot is durable: its file is synced and has its final name, and its directory
 * is synced. `index` and `term` identify the snapshot's last entry. wal_trim and a reset may drop
 * entries only after this call. The log does not persist this information, so after wal_open, call
 * this function again for the newest valid snapshot. An index lower than in an earlier call is
 * ignored. Cannot fail. */
void wal_snapshot_synced(struct wal *wal, raft_index index, raft_term term);

/* How a newly opened log relates to the newest snapshot on disk. */
enum wal_fit {
    WAL_FITS = 1, /* the log continues from the snapshot or contains its last entry */
    /* The log ends before the snapshot or conflicts with it. Call wal_reset_closed. */
    WAL_FIT_RESET,
    /* There is a gap between the snapshot and the log, so a newer snapshot is missing. The server
     * must not use the log. */
    WAL_FIT_NO_SNAPSHOT,
    /* A snapshot exists, but the log has been lost, and with it the stored term and vote. The
     * server may have forgotten a vote, so it must not vote under its old id. */
    WAL_FIT_NO_LOG,
};
/* Compares the state from wal_open with the snapshot whose last entry has `index` and `term`. Pass
 * 0 for both if there is no snapshot. Cannot fail. */
enum wal_fit wal_fit(const struct raft_state *state, raft_index index, raft_term term);

/* Opens the log, resets it like reset_index, waits until the reset is durable, and closes the log.
 * Use this at startup if the server crashed after storing a snapshot but before resetting its log.
 * If the stored term is below `term`, it is raised to `term` and the vote is cleared. An `index` of
 * 0 changes only the term. Only the options `dir`, `segment_bytes`, `files` and `stepped` are used.
 * Reports errors as wal_open does. */
int wal_reset_closed(const struct wal_options *options, raft_index index, raft_term term,
                     char *message);

/* Considers the finished segments that hold no entry after `last`. Returns the lowest index at
 * which the log may begin, so that those segments take at most `bytes` of disk space. The result is
 * the first index of a segment and at most `last` + 1, or 0 if the segments fit already. Does no
 * I/O and cannot fail. */
raft_index wal_first_within(struct wal *wal, raft_index last, uint64_t bytes);

/* Returns the lowest index above `index` at which a segment begins, which wal_trim needs to drop
 * entry `index`. Returns 0 if there is no such segment yet. Once that entry is durable, the call
 * then makes the writer begin a new segment, which uses up the spare one. Call it again until it
 * returns an index. Does no I/O and cannot fail. */
raft_index wal_split(struct wal *wal, raft_index index);

/* Drops the segments that contain only entries below `index`. An index beyond the end of the log is
 * treated as the end. The entries must be covered by wal_snapshot_synced (asserted); an in-memory
 * log only requires them to be applied. The writer thread deletes the files later and reports a
 * failure through on_failed. If the writer has already failed, drops nothing and returns WAL_EIO
 * with an explanation in `message` (WAL_ERROR_BYTES_MAX bytes). */
int wal_trim(struct wal *wal, raft_index index, char *message);

/* Reads the durable records from the disk, and verifies their checksums. Returns false if a segment
 * is damaged, unreadable or missing, with an explanation in `message` (WAL_ERROR_BYTES_MAX bytes).
 * The writer then stops using that segment, so that it can be trimmed. A segment is skipped if
 * memory or file descriptors run out. Call this function on a worker thread. */
bool wal_verify(struct wal *wal, char *message);
/* Returns the index that wal_trim needs to drop all damage that wal_verify has found. Returns 0 if
 * there is none, or if the writer has not left the damaged segment yet. Does no I/O. */
raft_index wal_first_intact(struct wal *wal);

/* Performs the writer's next task on a log without a writer thread (wal_options.stepped). A task is
 * one of these: deleting trimmed segments, preallocating the next segment, writing and syncing one
 * batch, or marking the last batch as synced. The callbacks run inside this call and must not call
 * back into the log. Returns false if there is nothing to do now or the writer has failed. */
bool wal_step(struct wal *wal);
/* Returns the time at which wal_step must next be called for timed work, or UINT64_MAX if no such
 * work is pending. The time is in microseconds on the clock of wal_options.files. */
uint64_t wal_step_due_us(const struct wal *wal);

/* Frees the log without writing anything, as if the process had been killed. The log must have no
 * writer thread (wal_options.stepped). Accepts NULL. */
void wal_abandon(struct wal *wal);

/* Waits until all queued writes are durable, stops the writer thread and frees the log. Accepts
 * NULL. If the disk is full, the writer retries once. If that fails too, it discards the queued
 * writes without reporting them durable, and calls on_failed. */
void wal_close(struct wal *wal);

#endif
