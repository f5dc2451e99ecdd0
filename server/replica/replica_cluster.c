/* The cluster's id. A leader whose cluster has none puts one into the log, as soon as it is
 * connected to all servers of the configuration and none of them is of a version that would stop at
 * that entry. Each server that has applied the entry keeps the id in a file, too: the state may be
 * lost with the machine, and without a leader nobody knows which entries of the log are committed.
 * An applied entry never changes, so the file is never wrong. */

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/replica/replica_internal.h"
#include "server/state/cluster_id.h"

enum { CLUSTER_PATH_BYTES_MAX = 4096 };

/* --- the file --- */

static void cluster_path(const struct replica *replica, char *out)
{
    (void)snprintf(out, CLUSTER_PATH_BYTES_MAX, "%s/raft/cluster-id", replica->options.data_dir);
}

/* `*out` is zero if there is no file, or a crash cut it short: then the state has the id. */
static int cluster_read(const struct replica *replica, struct uuid *out, struct errmsg *err)
{
    char path[CLUSTER_PATH_BYTES_MAX];
    char text[UUID_TEXT_BYTES];
    ssize_t size;
    int fd;

    memset(out, 0, sizeof(*out));
    cluster_path(replica, path);
    fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return errno == ENOENT ? 0 : errmsg_set_errno(err, STORE_EIO, "cannot open %.300s", path);
    }
    size = read(fd, text, sizeof(text));
    (void)close(fd); /* Only read from. */
    if (size < 0) {
        return errmsg_set_errno(err, STORE_EIO, "cannot read %.300s", path);
    }
    if (!uuid_parse(slice_from(text, (size_t)size), out)) {
        memset(out, 0, sizeof(*out));
        log_write(LOG_WARN, REPLICA_LOG,
                  "%s does not contain a valid cluster ID and will be rewritten", path);
    }
    return 0;
}

static void cluster_write(const struct replica *replica, const char *id)
{
    char path[CLUSTER_PATH_BYTES_MAX];
    char dir[CLUSTER_PATH_BYTES_MAX];

    if (replica->options.data_dir == NULL) {
        return;
    }
    cluster_path(replica, path);
    (void)snprintf(dir, sizeof(dir), "%s/raft", replica->options.data_dir);
    if ((errno = file_write_synced(path, slice_from(id, UUID_TEXT_BYTES))) != 0 ||
        (errno = file_sync_directory(dir)) != 0) {
        /* It is in the state as well: the next start tries again. */
        log_write(LOG_WARN, REPLICA_LOG, "cannot write %s: %s", path, strerror(errno));
    }
}

/* --- learning it --- */

/* Takes it from the state, if it is there. */
static bool cluster_learn(struct replica *replica)
{
    char text[UUID_TEXT_BYTES + 1];
    struct store_txn txn;
    int rc = store_read_begin(replica->store, &txn);

    if (rc != STORE_OK) {
        return false; /* The next turn tries again. */
    }
    rc = cluster_id_get(&txn, &replica->cluster.id);
    store_read_end(&txn);
    if (rc != STORE_OK) {
        return false;
    }
    uuid_format(&replica->cluster.id, text);
    log_write(LOG_INFO, REPLICA_LOG, "the cluster's id is %s", text);
    cluster_write(replica, text);
    return true;
}

int replica_cluster_open(struct replica *replica, struct errmsg *err)
{
    int rc = 0;

    if (replica->options.data_dir != NULL) {
        rc = cluster_read(replica, &replica->cluster.id, err);
    }
    if (rc == 0 && uuid_is_zero(&replica->cluster.id)) {
        (void)cluster_learn(replica);
    }
    return rc;
}

/* --- giving it one --- */

static bool cluster_is_ready(const struct replica *replica)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;

        if (id != replica->id && !peers_knows_cluster_ids(replica->peers, id)) {
            return false;
        }
    }
    return true;
}

void replica_cluster_start(struct replica *replica, struct buffer *out)
{
    if (uuid_is_zero(&replica->cluster.id) && replica->cluster.term < replica->term &&
        cluster_is_ready(replica)) {
        const struct uuid id = random_uuid();

        command_encode_cluster_id(out, &id);
    }
}

static void cluster_on_proposed(void *context, enum replica_error error,
                                const struct command_result *result)
{
    struct replica *replica = context;

    (void)result; /* If two ids were proposed, the first one counts. */
    if (error != REPLICA_OK) {
        replica->cluster.term = 0; /* The next turn of a leader tries again. */
    }
}

void replica_cluster_turn(struct replica *replica)
{
    if (!uuid_is_zero(&replica->cluster.id)) {
        return;
    }
    if (cluster_learn(replica)) {
        peers_cluster_id(replica->peers, &replica->cluster.id);
        membership_cluster_id(replica->membership, &replica->cluster.id);
        return;
    }
    if (replica->role != RAFT_LEADER || replica->sessions.timers_term != replica->term) {
        return;
    }
    buffer_clear(&replica->command);
    replica_cluster_start(replica, &replica->command);
    if (replica->command.size > 0 && !replica->command.failed) {
        replica->cluster.term = replica->term;
        replica_propose(replica, buffer_slice(&replica->command), cluster_on_proposed, replica);
    }
}
