/* Assigns and persists the cluster ID.
 *
 * If the cluster has no ID, a new leader appends a command that sets one.
 *
 * Each server that has applied the command also saves the ID in a file. The file is needed because
 * a machine crash can wipe the store, and without a leader the server cannot tell which log entries
 * are committed. The ID never changes once it is applied, so the file is never out of date. */

#include "server/consensus/membership/consensus_cluster.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/consensus/consensus_internal.h"
#include "server/state/tables/cluster_id.h"

#define CLUSTER_FILE "cluster-id"

/* --- the cluster-id file --- */

/* Reads the ID from the file. Sets `*out` to zero if the file is missing or was truncated by a
 * crash. The ID is then read from the store later. */
static int cluster_read(const struct consensus *consensus, struct uuid *out, struct errmsg *err)
{
    char path[PATH_MAX];
    char text[UUID_TEXT_BYTES];

    memset(out, 0, sizeof(*out));
    const int fd =
        open(consensus_path(consensus, "raft/" CLUSTER_FILE, path), O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return errno == ENOENT ? 0 : errmsg_set_errno(err, STORE_EIO, "cannot open %.300s", path);
    }
    const ssize_t size = read(fd, text, sizeof(text));
    (void)close(fd); /* The file was only read. */
    if (size < 0) {
        return errmsg_set_errno(err, STORE_EIO, "cannot read %.300s", path);
    }
    if (!uuid_parse(slice_from(text, (size_t)size), out)) {
        memset(out, 0, sizeof(*out));
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "%s does not contain a valid cluster ID and will be rewritten", path);
    }
    return 0;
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
    const struct uuid saved = consensus->cluster.id;
    char text[UUID_TEXT_BYTES + 1];
    struct store_txn txn;
    int rc = store_read_begin(consensus->store, &txn);

    if (rc != STORE_OK) {
        return false; /* The next periodic check tries again. */
    }
    rc = cluster_id_get(&txn, &consensus->cluster.id);
    store_read_end(&txn);
    if (rc != STORE_OK || uuid_equal(&saved, &consensus->cluster.id)) {
        return false;
    }
    uuid_format(&consensus->cluster.id, text);
    log_write(LOG_INFO, CONSENSUS_LOG, "the cluster's id is %s", text);
    cluster_write(consensus, text);
    return true;
}

int consensus_cluster_open(struct consensus *consensus, struct errmsg *err)
{
    int rc = 0;

    if (consensus->options.data_dir != NULL) {
        rc = cluster_read(consensus, &consensus->cluster.id, err);
    }
    if (rc == 0) {
        (void)cluster_learn(consensus); /* Unlike the file, a snapshot has a checksum. */
    }
    return rc;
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
        peers_cluster_id(consensus->peers, &consensus->cluster.id);
        membership_cluster_id(consensus->membership, &consensus->cluster.id);
    }
}
