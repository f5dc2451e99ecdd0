/* Rebuilds the store at startup.
 *
 * The primary may have changed while this server was down, however it stopped. The server therefore
 * loads only its snapshot, and has no state (replica_has_state) until a leader has confirmed a
 * read. */

#include "server/replica/storage/replica_rebuild.h"

#include <inttypes.h>
#include <stdlib.h>

#include "server/base/log.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_internal.h"
#include "server/replica/storage/replica_open.h"
#include "server/replica/storage/replica_volume.h"

/* --- startup --- */

int replica_rebuild_load(const struct replica *replica, struct replica_files *files,
                         struct errmsg *err)
{
    const struct raft_state *state = &files->state;
    struct snapshot_meta *list = calloc(SNAPSHOT_LIST_MAX, sizeof(*list));
    size_t count = 0;

    if (list == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    int rc = snapshot_list(files->snapshots, list, SNAPSHOT_LIST_MAX, &count, err);

    for (size_t i = 0; i < count && list[i].index + 1 >= state->first_index; i++) {
        log_write(LOG_INFO, REPLICA_LOG, "loading the state from a snapshot: index=%" PRIu64,
                  list[i].index);
        rc = snapshot_load(files->snapshots, &list[i], replica->store, NULL, err);
        if (rc == SNAPSHOT_OK) {
            files->loaded_index = list[i].index;
            files->loaded_term = list[i].term;
        }
        if (rc != SNAPSHOT_ECORRUPT) {
            break;
        }
        log_write(LOG_ERROR, REPLICA_LOG, "a snapshot cannot be loaded: %s", err->text);
    }
    free(list);
    if (rc == SNAPSHOT_EFULL || rc == SNAPSHOT_ENOMEM) {
        const struct errmsg cause = *err;

        return errmsg_set(err, rc, "%s. Give this server more memory", cause.text);
    }
    /* The listing omits a snapshot whose header could not be read this time. */
    if (rc == 0 && files->loaded_index + 1 < state->first_index) {
        return errmsg_set(err, SNAPSHOT_EIO, "cannot read the snapshot that precedes the Raft log");
    }
    /* A complete log needs no snapshot. */
    return rc == SNAPSHOT_ECORRUPT && state->first_index == 1 ? 0 : rc;
}

void replica_rebuild_begin(struct replica *replica, const struct replica_files *files)
{
    const struct raft_state *state = &files->state;

    if (replica->options.data_dir == NULL) {
        replica->rebuild.phase = REBUILD_DONE;
        return;
    }
    replica_apply_advance(replica, files->loaded_index, files->loaded_term);
    replica->rebuild.last_index = state->last_index;
    if (state->last_index > 0) {
        log_write(LOG_INFO, REPLICA_LOG,
                  "rebuilding the state, which is not used until this server has caught up with a "
                  "leader: applied_index=%" PRIu64 " last_index=%" PRIu64,
                  replica->apply.index, state->last_index);
    }
}

/* --- catching up --- */

static void rebuild_on_read(void *context, enum replica_error error,
                            const struct replica_freshness *freshness)
{
    struct replica *replica = context;

    (void)freshness;
    replica->rebuild.phase = error == REPLICA_OK ? REBUILD_CONFIRMED : REBUILD_BEHIND;
    replica_wake(replica);
}

void replica_outdate_state(struct replica *replica)
{
    /* A read that began earlier does not cover what has been relayed since. */
    if (replica->rebuild.phase == REBUILD_CONFIRMING) {
        replica_read_cancel(replica, &replica->rebuild.read);
    }
    replica->rebuild.phase = REBUILD_BEHIND;
}

void replica_rebuild_sweep(struct replica *replica)
{
    struct replica_rebuild *rebuild = &replica->rebuild;

    /* A heartbeat proves nothing, because it may come from a leader that has been deposed. */
    if (rebuild->phase == REBUILD_BEHIND && replica->leader != 0) {
        rebuild->phase = REBUILD_CONFIRMING;
        replica_read(replica, &rebuild->read, REPLICA_DEFAULT, rebuild_on_read, replica);
    }
    if (rebuild->phase == REBUILD_CONFIRMED) {
        rebuild->phase = REBUILD_DONE;
        log_write(LOG_INFO, REPLICA_LOG, "the state is rebuilt: applied_index=%" PRIu64,
                  replica->apply.index);
        replica_volume_check_state(replica); /* At startup, only the snapshot's size was known. */
        if (replica->role == RAFT_LEADER && replica->options.on_leader_changed != NULL) {
            replica->options.on_leader_changed(replica->options.context);
        }
    }
}

bool replica_rebuild_needs_sweep(const struct replica *replica)
{
    return replica->rebuild.phase == REBUILD_CONFIRMED ||
           (replica->rebuild.phase == REBUILD_BEHIND && replica->leader != 0 &&
            !replica->apply.stalled);
}
