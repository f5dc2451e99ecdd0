/* Decides whether a server starts by catching up (raft/raft_catch_up.c), and preserves that state
 * across restarts in the file data_dir/catching-up. A server that starts with an empty log may have
 * lost one, so it does not vote.
 *
 * The one exception is the first election of a new cluster. A server may vote for a candidate that
 * it chose to bootstrap the cluster (consensus_bootstrap.c). A server makes such a choice only
 * while no member has Raft state, so a server that lost its log never makes one. The file also
 * records the choice, because the server may restart between the choice and the vote, or between
 * the vote and the first entry. */

#include "server/consensus/membership/consensus_catch_up.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"

/* This file in data_dir marks a server that may not vote yet. */
#define CATCH_UP_FILE "catching-up"

static const char catch_up_text[] =
    "This server has not caught up with its cluster yet, and does not vote. Do not remove.\n";

/* The line that a server adds to data_dir/catching-up when it votes in the first election of a new
 * cluster. If the file has this line, the server counts as caught up as soon as it has a log
 * entry. */
static const char catch_up_voted_text[] = "voted\n";

/* The line that stands for RAFT_CATCHING_UP_UNVERIFIED. */
static const char catch_up_unverified_text[] = "unverified\n";

enum {
    /* Largest size of the file data_dir/catching-up: its explanatory text, one line per chosen
     * bootstrap server, and the "voted" line. */
    CATCH_UP_FILE_BYTES_MAX =
        sizeof(catch_up_text) + CATCH_UP_CHOSEN_MAX * 17 + sizeof(catch_up_voted_text)
};

/* Blocks until the file is on disk. Only a server with an empty log writes the file, and such a
 * server has nothing to serve. */
static int catch_up_write(const struct consensus *consensus, struct errmsg *err)
{
    char path[PATH_MAX];
    char text[CATCH_UP_FILE_BYTES_MAX];
    int size = snprintf(text, sizeof(text), "%s", catch_up_text);

    assert(consensus->catch_up.chosen_count <= CATCH_UP_CHOSEN_MAX);
    assert(consensus->catch_up.active != consensus->catch_up.voted);
    for (size_t i = 0; i < consensus->catch_up.chosen_count; i++) {
        size += snprintf(text + size, sizeof(text) - (size_t)size, "%016" PRIx64 "\n",
                         consensus->catch_up.chosen[i]);
    }
    if (consensus->catch_up.voted) {
        size += snprintf(text + size, sizeof(text) - (size_t)size, "%s", catch_up_voted_text);
    }
    assert((size_t)size < sizeof(text));
    consensus_path(consensus, CATCH_UP_FILE, path);
    if ((errno = file_write_synced(path, slice_from(text, (size_t)size))) != 0 ||
        (errno = file_sync_directory(consensus->options.data_dir)) != 0) {
        return errmsg_set_errno(err, STORE_EIO, "cannot write %.300s", path);
    }
    return 0;
}

/* Reads from the catching-up file which servers this one chose to bootstrap the cluster, and
 * its other lines. Lines that cannot be parsed are ignored. */
static void catch_up_read(struct consensus *consensus, const char *path)
{
    FILE *file = fopen(path, "re");
    char line[sizeof(catch_up_text)];

    while (file != NULL && fgets(line, sizeof(line), file) != NULL) {
        const size_t digits = strspn(line, "0123456789abcdef");

        if (digits == 16 && line[digits] == '\n' &&
            consensus->catch_up.chosen_count < CATCH_UP_CHOSEN_MAX) {
            consensus->catch_up.chosen[consensus->catch_up.chosen_count++] =
                strtoull(line, NULL, 16);
        }
        consensus->catch_up.voted =
            consensus->catch_up.voted || strcmp(line, catch_up_voted_text) == 0;
        if (strcmp(line, catch_up_unverified_text) == 0) {
            consensus->catch_up.unverified = true;
        }
    }
    if (file != NULL) {
        (void)fclose(file); /* The file was only read. */
    }
}

/* A server that restarts with a leftover file does not vote until a leader has brought it up to
 * date. A new cluster has no such leader yet. The removal therefore blocks while the server has
 * nothing to serve, and is queued only afterwards. */
static void catch_up_remove(const struct consensus *consensus)
{
    char path[PATH_MAX];

    assert(
        !consensus->catch_up.active); /* Without the file, a restart would let this server vote. */
    if (consensus->options.data_dir == NULL) {
        return;
    }
    if (consensus->raft != NULL &&
        (consensus->apply.index > 0 || file_queue_busy(consensus->files))) {
        file_queue_remove(consensus->files, consensus->options.data_dir, CATCH_UP_FILE);
        return;
    }
    consensus_path(consensus, CATCH_UP_FILE, path);
    if ((unlink(path) != 0 && errno != ENOENT) ||
        (errno = file_sync_directory(consensus->options.data_dir)) != 0) {
        log_write(LOG_WARN, CONSENSUS_LOG, "cannot remove %s: %s", path, strerror(errno));
    }
}

static int catch_up_load(struct consensus *consensus, const struct raft_state *state,
                         struct errmsg *err)
{
    char path[PATH_MAX];

    if (consensus->options.data_dir == NULL) {
        /* A server without a data_dir always forms its own cluster, so it has nothing to catch up
         * with. */
        return 0;
    }
    consensus->catch_up = (struct consensus_catch_up){.active = consensus->rejoin.active};
    if (consensus->rejoin.active) {
        return 0; /* The file is written if the others are replaced. */
    }
    consensus_path(consensus, CATCH_UP_FILE, path);
    if (access(path, F_OK) == 0) {
        /* A single server has nobody to catch up with, even if the file's removal was lost. */
        const bool led_alone = state->vote == consensus->id && state->configuration != NULL &&
                               state->configuration->count == 1;

        catch_up_read(consensus, path);
        if (led_alone || (consensus->catch_up.voted && state->last_index > 0)) {
            consensus->catch_up.voted = false;
            catch_up_remove(consensus);
            return 0;
        }
        consensus->catch_up.active = true;
        if (!consensus->catch_up.voted) {
            return 0;
        }
        /* This server voted in a new cluster's first election, but restarted before it received a
         * log entry. Go back to the state before the vote. The server that bootstraps the cluster
         * will request the vote again. */
        consensus->catch_up.voted = false;
        return catch_up_write(consensus, err);
    }
    if (errno != ENOENT) {
        return errmsg_set_errno(err, STORE_EIO, "cannot access %.300s", path);
    }
    if (state->last_index > 0) {
        return 0;
    }
    consensus->catch_up.active = true;
    return catch_up_write(consensus, err);
}

/* Returns the state that data_dir/catching-up records. */
static enum raft_catch_up catch_up_recorded(const struct consensus *consensus)
{
    if (!consensus->catch_up.active) {
        return RAFT_CAUGHT_UP;
    }
    return consensus->catch_up.unverified ? RAFT_CATCHING_UP_UNVERIFIED : RAFT_CATCHING_UP;
}

int consensus_catch_up_open(struct consensus *consensus, struct raft_state *state,
                            struct errmsg *err)
{
    const int rc = catch_up_load(consensus, state, err);

    state->catch_up = catch_up_recorded(consensus);
    return rc;
}

int consensus_catch_up_save(const struct consensus *consensus)
{
    return file_replace(consensus->options.data_dir, CATCH_UP_FILE, slice_from_text(catch_up_text),
                        true);
}

void consensus_catch_up_end(struct consensus *consensus)
{
    if (consensus->catch_up.active) {
        consensus->catch_up.active = false;
        raft_catch_up_end(consensus->raft);
        catch_up_remove(consensus);
    }
}

int consensus_catch_up_forget(const struct consensus *consensus, struct errmsg *err)
{
    char path[PATH_MAX];

    assert(consensus->raft == NULL);
    consensus_path(consensus, CATCH_UP_FILE, path);
    if ((unlink(path) != 0 && errno != ENOENT) ||
        (errno = file_sync_directory(consensus->options.data_dir)) != 0) {
        return errmsg_set_errno(err, STORE_EIO, "cannot remove %.300s", path);
    }
    return 0;
}

static bool catch_up_has_chosen(const struct consensus *consensus, raft_id id)
{
    for (size_t i = 0; i < consensus->catch_up.chosen_count; i++) {
        if (consensus->catch_up.chosen[i] == id) {
            return true;
        }
    }
    return false;
}

void consensus_catch_up_chose(struct consensus *consensus, raft_id id)
{
    struct errmsg err;

    if (!consensus->catch_up.active || catch_up_has_chosen(consensus, id)) {
        return;
    }
    if (consensus->catch_up.chosen_count == CATCH_UP_CHOSEN_MAX) {
        /* The list of servers chosen to bootstrap the cluster is full, so overwrite its last
         * element. That server evidently did not form a cluster, or we would not be choosing
         * again. */
        consensus->catch_up.chosen_count--;
    }
    consensus->catch_up.chosen[consensus->catch_up.chosen_count++] = id;
    if (catch_up_write(consensus, &err) != 0) {
        log_write(LOG_WARN, CONSENSUS_LOG, "%s", err.text);
    }
}

/* Returns whether `message` requests a vote in a cluster's first election, and comes from a server
 * that we chose to bootstrap the cluster. */
static bool catch_up_is_first_election(const struct consensus *consensus,
                                       const struct raft_message *message)
{
    return (message->type == RAFT_PRE_VOTE_REQUEST || message->type == RAFT_VOTE_REQUEST) &&
           raft_last_index(consensus->raft) == 0 && message->last_index == 1 &&
           catch_up_has_chosen(consensus, message->from);
}

/* The file is kept until the log has an entry, because it lists the servers that this one chose to
 * bootstrap the cluster. A server with an empty log may vote only for those. If a majority
 * restarted without that list before the first entry arrived, no leader could ever be elected. */
void consensus_catch_up_allow_first_vote(struct consensus *consensus,
                                         const struct raft_message *message)
{
    struct errmsg err;

    if (!consensus->catch_up.active || !catch_up_is_first_election(consensus, message)) {
        return;
    }
    consensus->catch_up.active = false;
    consensus->catch_up.voted = true;
    raft_catch_up_end(consensus->raft);
    if (catch_up_write(consensus, &err) != 0) {
        log_write(LOG_WARN, CONSENSUS_LOG, "%s", err.text);
    }
}

/* Records that a server with a log is catching up. */
static void catch_up_queue_write(struct consensus *consensus, bool unverified)
{
    char text[sizeof(catch_up_text) + sizeof(catch_up_unverified_text)];

    consensus->catch_up = (struct consensus_catch_up){.active = true, .unverified = unverified};
    if (consensus->options.data_dir != NULL) {
        (void)snprintf(text, sizeof(text), "%s%s", catch_up_text,
                       unverified ? catch_up_unverified_text : "");
        file_queue_replace(consensus->files, consensus->options.data_dir, CATCH_UP_FILE,
                           slice_from_text(text));
    }
}

void consensus_catch_up_record(struct consensus *consensus, const struct raft_message *message,
                               bool rejected)
{
    const enum raft_catch_up state = raft_catch_up(consensus->raft);

    if (consensus->catch_up.voted && consensus->apply_index > 0) {
        consensus->catch_up.voted = false;
        catch_up_remove(consensus);
    }
    if (state == catch_up_recorded(consensus)) {
        return;
    }
    if (!consensus->catch_up.active) {
        log_write(
            LOG_WARN, CONSENSUS_LOG,
            "this server has lost entries of its Raft log, probably because its disk was restored "
            "from a snapshot; it does not vote until it has caught up: last_index=%" PRIu64
            " acknowledged=%" PRIu64,
            raft_last_index(consensus->raft), message->match_index);
    }
    if (state != RAFT_CAUGHT_UP) {
        catch_up_queue_write(consensus, state == RAFT_CATCHING_UP_UNVERIFIED);
        return;
    }
    if (rejected) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "this server votes again, because it cannot catch up with a leader that "
                  "contradicts its log: term=%" PRIu64,
                  message->term);
    } else {
        log_write(LOG_INFO, CONSENSUS_LOG,
                  "caught up with the cluster: index=%" PRIu64 " term=%" PRIu64,
                  consensus->apply_index, message->term);
    }
    consensus_catch_up_end(consensus);
}
