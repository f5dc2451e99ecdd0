/* Rebuilds the store at startup.
 *
 * The primary may have changed while this server was down, however it stopped. The server therefore
 * loads only its snapshot, and has no state (consensus_has_state) until a leader has confirmed a
 * read. */

#include "server/consensus/storage/consensus_rebuild.h"

#include <inttypes.h>
#include <stdlib.h>

#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/storage/consensus_files.h"
#include "server/consensus/storage/consensus_volume.h"

/* --- startup --- */

int consensus_rebuild_load(const struct consensus *consensus, struct consensus_files *files,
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
        log_write(LOG_INFO, CONSENSUS_LOG, "loading the state from a snapshot: index=%" PRIu64,
                  list[i].index);
        rc = snapshot_load(files->snapshots, &list[i], consensus->store, NULL, err);
        if (rc == SNAPSHOT_OK) {
            files->loaded_index = list[i].index;
            files->loaded_term = list[i].term;
        }
        if (rc != SNAPSHOT_ECORRUPT) {
            break;
        }
        log_write(LOG_ERROR, CONSENSUS_LOG, "a snapshot cannot be loaded: %s", err->text);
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

void consensus_rebuild_begin(struct consensus *consensus, const struct consensus_files *files)
{
    const struct raft_state *state = &files->state;

    if (consensus->options.data_dir == NULL) {
        consensus->rebuild.phase = REBUILD_DONE;
        return;
    }
    consensus_apply_advance(consensus, files->loaded_index, files->loaded_term);
    consensus->rebuild.last_index = state->last_index;
    if (state->last_index > 0) {
        log_write(LOG_INFO, CONSENSUS_LOG,
                  "rebuilding the state, which is not used until this server has caught up with a "
                  "leader: applied_index=%" PRIu64 " last_index=%" PRIu64,
                  consensus->apply.index, state->last_index);
    }
}

/* --- catching up --- */

static void rebuild_on_read(void *context, enum consensus_error error,
                            const struct consensus_freshness *freshness)
{
    struct consensus *consensus = context;

    (void)freshness;
    consensus->rebuild.phase = error == CONSENSUS_OK ? REBUILD_CONFIRMED : REBUILD_BEHIND;
    consensus_wake(consensus);
}

void consensus_outdate_state(struct consensus *consensus)
{
    /* A read that began earlier does not cover what has been relayed since. */
    if (consensus->rebuild.phase == REBUILD_CONFIRMING) {
        consensus_read_cancel(consensus, &consensus->rebuild.read);
    }
    consensus->rebuild.phase = REBUILD_BEHIND;
}

void consensus_rebuild_sweep(struct consensus *consensus)
{
    struct consensus_rebuild *rebuild = &consensus->rebuild;

    /* A heartbeat proves nothing, because it may come from a leader that has been deposed. */
    if (rebuild->phase == REBUILD_BEHIND && consensus->leader != 0) {
        rebuild->phase = REBUILD_CONFIRMING;
        consensus_read(consensus, &rebuild->read, CONSENSUS_DEFAULT, rebuild_on_read, consensus);
    }
    if (rebuild->phase == REBUILD_CONFIRMED) {
        rebuild->phase = REBUILD_DONE;
        log_write(LOG_INFO, CONSENSUS_LOG, "the state is rebuilt: applied_index=%" PRIu64,
                  consensus->apply.index);
        consensus_volume_check_state(
            consensus); /* At startup, only the snapshot's size was known. */
        if (consensus->role == RAFT_LEADER && consensus->options.on_leader_changed != NULL) {
            consensus->options.on_leader_changed(consensus->options.context);
        }
    }
}

bool consensus_rebuild_needs_sweep(const struct consensus *consensus)
{
    return consensus->rebuild.phase == REBUILD_CONFIRMED ||
           (consensus->rebuild.phase == REBUILD_BEHIND && consensus->leader != 0 &&
            !consensus->apply.stalled);
}
