/* Assigns and persists the cluster ID.
 *
 * If the cluster has no ID, a new leader appends a command that sets one.
 *
 * Each server that has applied the command also saves the ID in a file. The file is needed because
 * a machine crash can wipe the store, and without a leader the server cannot tell which log entries
 * are committed. The ID never changes once it is applied, so the file is never out of date. */

#include "server/consensus/membership/consensus_cluster.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/consensus/consensus_internal.h"
#include "server/state/tables/cluster_id.h"

#define CLUSTER_FILE "cluster-id"

enum { CLUSTER_FILE_BYTES_MAX = 4096 };

/* --- the cluster-id file --- */

/* Reads the ID from the file. Leaves `*out` unchanged if the file is missing, is unreadable, or was
 * truncated by a crash. The ID is then read from the store later. */
static void cluster_read(const struct consensus *consensus, struct uuid *out)
{
    struct buffer text = {0};
    char path[PATH_MAX];
    const int error = file_read(consensus_path(consensus, "raft/" CLUSTER_FILE, path),
                                CLUSTER_FILE_BYTES_MAX, &text);

    if (text.size > UUID_TEXT_BYTES) {
        text.size = UUID_TEXT_BYTES; /* An editor may have added a newline. */
    }
    if (error == 0 && !uuid_parse(buffer_slice(&text), out)) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "%s does not contain a valid cluster ID and will be rewritten", path);
    } else if (error != 0 && error != ENOENT) {
        log_write(LOG_WARN, CONSENSUS_LOG, "cannot read %s; check the disk: %s", path,
                  strerror(error));
    }
    buffer_deinit(&text);
}

/* If the write fails, the next start repeats it, because the ID is also in the store. */
static void cluster_write(const struct consensus *consensus, const char *id)
{
    char dir[PATH_MAX];

    if (consensus->options.data_dir == NULL) {
        return;
    }
    (void)snprintf(dir, sizeof(dir), "%s/raft", consensus->options.data_dir);
    file_queue_replace(consensus->files, dir, CLUSTER_FILE, slice_from(id, UUID_TEXT_BYTES));
}

/* --- learning the ID --- */

/* Reads the ID from the store and saves it in the file. Returns false if it is not new. */
static bool cluster_learn(struct consensus *consensus)
{
    char text[UUID_TEXT_BYTES + 1];
    struct store_txn txn;
    struct uuid id;

    store_read_begin(consensus->store, &txn);
    const bool found = cluster_id_find(&txn, &id);

    /* After an error, the next periodic check tries again. */
    if (store_read_end(&txn) != STORE_OK || !found || uuid_equal(&id, &consensus->cluster.id)) {
        return false;
    }
    consensus->cluster.id = id;
    uuid_format(&consensus->cluster.id, text);
    log_write(LOG_INFO, CONSENSUS_LOG, "the cluster's id is %s", text);
    cluster_write(consensus, text);
    return true;
}

void consensus_cluster_open(struct consensus *consensus)
{
    if (consensus->options.data_dir != NULL) {
        cluster_read(consensus, &consensus->cluster.id);
    }
    (void)cluster_learn(consensus); /* Unlike the file, a snapshot has a checksum. */
}

static void cluster_announce(struct consensus *consensus)
{
    peers_cluster_id(consensus->peers, &consensus->cluster.id);
    membership_cluster_id(consensus->membership, &consensus->cluster.id);
}

void consensus_cluster_resume(struct consensus *consensus)
{
    if (!uuid_is_zero(&consensus->cluster.id)) {
        return;
    }
    consensus_cluster_open(consensus);
    if (!uuid_is_zero(&consensus->cluster.id)) {
        cluster_announce(consensus);
    }
}

/* --- assigning an ID --- */

void consensus_cluster_start(struct consensus *consensus, struct buffer *out)
{
    if (uuid_is_zero(&consensus->cluster.id)) {
        const struct uuid id = random_uuid();

        command_encode_cluster_id(out, &id);
    }
}

void consensus_cluster_sweep(struct consensus *consensus)
{
    if (uuid_is_zero(&consensus->cluster.id) && cluster_learn(consensus)) {
        cluster_announce(consensus);
    }
}
