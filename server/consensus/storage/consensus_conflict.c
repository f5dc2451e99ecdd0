/* Acts on evidence that this server and the others have different histories, which can happen after
 * a server's disk was reverted. raft/raft_revert.c finds the evidence.
 *
 * A server rejects a leader that contradicts its committed entries. It gives up its log only if a
 * majority of the voters in its own configuration follow that leader. Its own history can then make
 * no further progress, and at most a minority can take this step. The server continues as with
 * damaged files (consensus_rejoin.c), which keeps the old files.
 *
 * A restarted server does not know which of its entries are committed, and would let the leader
 * overwrite them. CONFLICT_FILE therefore keeps it from using the log again. */

#include "server/consensus/storage/consensus_conflict.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/storage/consensus_open.h"

/* The file has the first name until the log has been replaced, and the second one afterwards. */
#define CONFLICT_FILE "log-conflict"
#define CONFLICT_LOST_FILE "lost-writes"
#define CONFLICT_CAUSE "a majority of the servers follows a leader that contradicts the Raft log"
#define CONFLICT_SEE "see docs/how-to/recovery.md#lost-writes"

enum {
    CONFLICT_LOG_MS = 60 * 1000, /* The interval between log messages about a conflict. */
    /* A rejected log gets no pre-vote for this long. The majority may need a server with the
     * largest raft_multiplier, which campaigns within 20 s. */
    CONFLICT_WITHHOLD_MS = 30 * 1000,
};

/* --- the file --- */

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

bool consensus_conflict_is_known(const struct consensus *consensus,
                                 const struct raft_message *message)
{
    /* A leader of an earlier term needs the response that deposes it. */
    return (message->type == RAFT_APPEND_REQUEST || message->type == RAFT_SNAPSHOT_REQUEST) &&
           message->from == consensus->conflict.leader &&
           message->term == consensus->conflict.term && message->term >= consensus->term;
}

bool consensus_conflict_withholds_vote(const struct consensus *consensus,
                                       const struct raft_message *message)
{
    const struct consensus_conflict *conflict = &consensus->conflict;

    if (message->type != RAFT_PRE_VOTE_REQUEST || conflict->leader == 0) {
        return false;
    }
    /* If both histories have used the term, the candidate may have this server's own history. */
    if (raft_position(consensus->raft).last_term == conflict->term) {
        return false;
    }
    /* The followers of the rejected leader have its log too, and could take turns with it. */
    return message->last_term == conflict->term &&
           duration_since_ms(conflict->rejected_ms, consensus_now_ms(consensus)) <
               CONFLICT_WITHHOLD_MS;
}

void consensus_conflict_rejected(struct consensus *consensus, const struct raft_event *event)
{
    const struct raft_message *message = event->message;
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    if (!consensus_conflict_is_known(consensus, message) &&
        !raft_contradicts(consensus->raft, event)) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "rejected an invalid Raft message, which can follow the restore of a server's "
                  "machine: type=%d term=%" PRIu64
                  " see=docs/how-to/recovery.md#restore-a-servers-machine",
                  (int)message->type, message->term);
        return;
    }
    consensus->conflict.leader = message->from;
    consensus->conflict.term = message->term;
    consensus->conflict.rejected_ms = consensus_now_ms(consensus);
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

bool consensus_conflict_rejects(const struct consensus *consensus)
{
    return consensus->conflict.leader != 0 &&
           duration_since_ms(consensus->conflict.rejected_ms, consensus_now_ms(consensus)) <
               CONSENSUS_OUTAGE_MS;
}

/* --- giving up the log --- */

static void conflict_record(struct consensus *consensus, uint64_t now_ms)
{
    const raft_index index = raft_commit_index(consensus->raft);
    const raft_term term = raft_term_at(consensus->raft, index);
    char text[256];

    (void)snprintf(text, sizeof(text),
                   "The leader of term %" PRIu64 " contradicted this server's Raft log, which was "
                   "committed at least up to index %" PRIu64 " of term %" PRIu64 ".\n",
                   consensus->conflict.term, index, term);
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
           consensus->snapshots.work == NULL && !file_queue_busy(consensus->files) &&
           wal_oldest_us(consensus->wal) == 0;
}

void consensus_conflict_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_conflict *conflict = &consensus->conflict;
    struct errmsg cause;

    if (conflict->outvoted) {
        /* The previous sweep has made DNS stop using the store, which may therefore be emptied. */
        (void)errmsg_set(&cause, CONSENSUS_EUNUSABLE, CONFLICT_CAUSE);
        if (conflict_files_are_idle(consensus) && consensus_open_give_up(consensus, &cause)) {
            conflict->outvoted = false;
            conflict->leader = 0;
        }
    } else if (consensus->options.data_dir != NULL && consensus_conflict_rejects(consensus) &&
               raft_majority_follows(consensus->raft, conflict->leader, conflict->term)) {
        conflict_record(consensus, now_ms);
    }
}
