/* Acts on evidence that this server and the others have different histories, which can happen after
 * a server's disk was reverted. raft/raft_revert.c finds the evidence.
 *
 * A server rejects a leader that contradicts its committed entries. It gives up its log only if a
 * majority of the voters in its own configuration follow that leader. Its own history can then make
 * no further progress, and at most a minority can take this step. The server continues as with
 * damaged files (consensus_rejoin.c), which keeps the old files.
 *
 * COMMIT_FILE lets a restarted server still recognize such a leader. CONFLICT_FILE keeps it from
 * using a log that it has given up.
 *
 * The commit index is saved in each new term, after a rejection, at shutdown, and otherwise
 * every COMMIT_SAVE_MS while it changes. For 30 s after a rejection, the server supports no
 * candidate with the rejected leader's log. */

#include "server/consensus/storage/consensus_conflict.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_vitals.h"
#include "server/consensus/storage/consensus_open.h"

/* Holds the index and term of a recently committed entry. */
#define COMMIT_FILE "committed"
/* The file has the first name until the log has been replaced, and the second one afterwards. */
#define CONFLICT_FILE "log-conflict"
#define CONFLICT_LOST_FILE "lost-writes"
#define CONFLICT_CAUSE "a majority of the servers follows a leader that contradicts the Raft log"
#define CONFLICT_SEE "see docs/how-to/recovery.md#lost-writes"

enum {
    CONFLICT_LOG_MS = 60 * 1000, /* The interval between log messages about a conflict. */
    /* The interval for saving the commit index within a term. Each save costs two syncs. */
    COMMIT_SAVE_MS = 10 * 1000,
    COMMIT_FILE_BYTES = 2 * sizeof(uint64_t),
};

/* --- the commit index --- */

void consensus_conflict_load_commit(const struct consensus *consensus, struct raft_state *state)
{
    char path[PATH_MAX];
    struct buffer content = {0};

    /* Without the file, the server only recognizes fewer conflicts. */
    if (consensus->options.data_dir != NULL &&
        file_read(consensus_path(consensus, COMMIT_FILE, path), COMMIT_FILE_BYTES, &content) == 0) {
        struct reader reader = reader_from(buffer_slice(&content));

        state->saved_commit_index = reader_u64(&reader);
        state->saved_commit_term = reader_u64(&reader);
    }
    buffer_deinit(&content);
}

int consensus_conflict_forget_commit(const struct consensus *consensus, struct errmsg *err)
{
    char path[PATH_MAX];

    if (unlink(consensus_path(consensus, COMMIT_FILE, path)) != 0 && errno != ENOENT) {
        return errmsg_set_errno(err, STORE_EIO, "cannot remove %.300s", path);
    }
    return 0;
}

/* Puts the new content of COMMIT_FILE into consensus->scratch. Returns false if there is none. */
static bool conflict_encode_commit(struct consensus *consensus, bool due)
{
    const raft_index index = raft_commit_to_save(consensus->raft, due);

    if (index == 0 || consensus->options.data_dir == NULL) {
        return false;
    }
    buffer_clear(&consensus->scratch);
    buffer_put_u64(&consensus->scratch, index);
    buffer_put_u64(&consensus->scratch, raft_term_at(consensus->raft, index));
    return !consensus->scratch.failed;
}

void consensus_conflict_stop(struct consensus *consensus)
{
    /* A stalled disk must not delay the exit. After an error, the older index remains valid. */
    if (consensus->raft != NULL && !consensus->disk.sync_stalled &&
        conflict_encode_commit(consensus, true)) {
        (void)file_replace(consensus->options.data_dir, COMMIT_FILE,
                           buffer_slice(&consensus->scratch), true);
    }
}

/* --- the record of lost writes --- */

int consensus_conflict_check_marker(const struct consensus *consensus, struct errmsg *err)
{
    char path[PATH_MAX];

    if (access(consensus_path(consensus, CONFLICT_FILE, path), F_OK) == 0) {
        return errmsg_set(err, CONSENSUS_EUNUSABLE, CONFLICT_CAUSE);
    }
    if (errno != ENOENT) {
        return errmsg_set_errno(err, STORE_EIO, "cannot access %.300s", path);
    }
    return 0;
}

int consensus_conflict_replaced(const struct consensus *consensus, struct errmsg *err)
{
    char source[PATH_MAX];
    char target[PATH_MAX];

    if (access(consensus_path(consensus, CONFLICT_FILE, source), F_OK) != 0 && errno == ENOENT) {
        return 0;
    }
    if (rename(source, consensus_path(consensus, CONFLICT_LOST_FILE, target)) != 0) {
        return errmsg_set_errno(err, -1, "cannot rename %.300s", source);
    }
    return 0;
}

void consensus_conflict_open(struct consensus *consensus)
{
    char path[PATH_MAX];
    struct stat status;

    if (consensus->options.data_dir == NULL ||
        (stat(consensus_path(consensus, CONFLICT_FILE, path), &status) != 0 &&
         stat(consensus_path(consensus, CONFLICT_LOST_FILE, path), &status) != 0)) {
        return;
    }
    const uint64_t age_ms = duration_since_ms((uint64_t)status.st_mtime * 1000, wall_now_ms());

    consensus->conflict.alarm_until_ms =
        consensus_now_ms(consensus) + duration_until_ms(CONSENSUS_ALARM_MS, age_ms);
}

/* --- the evidence --- */

/* Returns true at most once per CONFLICT_LOG_MS. */
static bool conflict_may_log(struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (now_ms < consensus->conflict.log_ms) {
        return false;
    }
    consensus->conflict.log_ms = now_ms + CONFLICT_LOG_MS;
    return true;
}

void consensus_conflict_rejected(struct consensus *consensus, const struct raft_event *event)
{
    const struct raft_message *message = event->message;
    struct raft_event rejection = *event;
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    rejection.type = RAFT_EVENT_REJECTED;
    if (consensus_step(consensus, &rejection) != RAFT_OK) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "rejected an invalid Raft message, which can follow the restore of a server's "
                  "machine: type=%d term=%" PRIu64
                  " see=docs/how-to/recovery.md#restore-a-servers-machine",
                  (int)message->type, message->term);
        return;
    }
    if (conflict_may_log(consensus)) {
        log_write(
            LOG_ERROR, CONSENSUS_LOG,
            "rejecting a leader that contradicts this server's Raft log, probably because a "
            "server's disk was restored from a snapshot; " CONFLICT_SEE ": leader=%s term=%" PRIu64,
            consensus_server_name(consensus, message->from, name, sizeof(name)), message->term);
    }
}

void consensus_conflict_hear(struct consensus *consensus, raft_id from,
                             const struct raft_position *position)
{
    const struct raft_event event = {.type = RAFT_EVENT_POSITION,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .peer = from,
                                     .position = position};
    /* A message of the other leader may have deposed this server just before. */
    const bool led = consensus->role == RAFT_LEADER || consensus_has_state(consensus);
    const bool was_outdated = raft_is_outdated(consensus->raft);
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    if (consensus_step(consensus, &event) != RAFT_OK || !led || was_outdated ||
        !raft_is_outdated(consensus->raft)) {
        return;
    }
    consensus_outdate_state(consensus);
    log_write(LOG_ERROR, CONSENSUS_LOG,
              "this server has led by itself although its site has other voters, probably because "
              "its disk was restored from a snapshot, so it stops serving its data; " CONFLICT_SEE
              ": reported_by=%s",
              consensus_server_name(consensus, from, name, sizeof(name)));
}

/* --- giving up the log --- */

static void conflict_record(struct consensus *consensus, uint64_t now_ms)
{
    const raft_index index = raft_known_commit(consensus->raft);
    const raft_term term = raft_term_at(consensus->raft, index);
    char text[256];

    (void)snprintf(text, sizeof(text),
                   "The leader of term %" PRIu64 " contradicted this server's Raft log, which was "
                   "committed at least up to index %" PRIu64 " of term %" PRIu64 ".\n",
                   raft_rival(consensus->raft).term, index, term);
    file_queue_replace(consensus->files, consensus->options.data_dir, CONFLICT_FILE,
                       slice_from_text(text));
    log_write(LOG_ERROR, CONSENSUS_LOG,
              "acknowledged writes were lost: " CONFLICT_CAUSE ", so this server replaces its "
              "files and keeps the old ones; " CONFLICT_SEE ": commit_index=%" PRIu64
              " term=%" PRIu64,
              index, term);
    consensus->conflict.outvoted = true;
    consensus->conflict.alarm_until_ms = now_ms + CONSENSUS_ALARM_MS;
}

/* Returns whether nothing uses the files, and closing them would not block. */
static bool conflict_files_are_idle(const struct consensus *consensus)
{
    return consensus->role != RAFT_LEADER && !consensus->apply.held &&
           consensus->snapshots.work == NULL && consensus->store_holds == 0 &&
           !file_queue_busy(consensus->files) && wal_oldest_us(consensus->wal) == 0;
}

void consensus_conflict_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_conflict *conflict = &consensus->conflict;
    const struct raft_rival rival = raft_rival(consensus->raft);
    struct errmsg cause;

    if (conflict_encode_commit(consensus, now_ms >= conflict->save_ms)) {
        conflict->save_ms = now_ms + COMMIT_SAVE_MS;
        file_queue_replace(consensus->files, consensus->options.data_dir, COMMIT_FILE,
                           buffer_slice(&consensus->scratch));
    }
    if (conflict->outvoted) {
        /* The previous sweep has made DNS stop using the store, which may therefore be emptied. */
        (void)errmsg_set(&cause, CONSENSUS_EUNUSABLE, CONFLICT_CAUSE);
        if (conflict_files_are_idle(consensus) && consensus_open_give_up(consensus, &cause)) {
            conflict->outvoted = false;
        }
    } else if (consensus->options.data_dir != NULL && consensus_conflict_rejects(consensus) &&
               raft_majority_follows(consensus->raft, rival.leader, rival.term)) {
        conflict_record(consensus, now_ms);
    }
}
