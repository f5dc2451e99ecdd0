/* Decides whether this server accepts a write now, from a client or from a follower. */

#include "server/consensus/consensus_refusal.h"

#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/storage/consensus_space.h"

enum consensus_error consensus_write_refusal(struct consensus *consensus, struct slice command)
{
    if (command.size > CONSENSUS_COMMAND_BYTES_MAX) {
        return CONSENSUS_ETOOLARGE;
    }
    if (consensus->role == RAFT_LEADER && !consensus_feature_level_permits(consensus, command)) {
        return CONSENSUS_EUPGRADING;
    }
    /* This server could not compute the result. A leader's own commands, such as the end of a
     * session, may also rest on its wrong state. */
    if (consensus->compare.differs) {
        return CONSENSUS_ENOLEADER;
    }
    if (consensus->role != RAFT_LEADER && consensus->operators.leave_ms != 0 &&
        consensus_now_ms(consensus) >= consensus->operators.leave_ms) {
        return CONSENSUS_ENOLEADER; /* A removed server would not learn the result. */
    }
    consensus_space_check(consensus, command.size);
    if (atomic_load(&consensus->log.full) && consensus->role == RAFT_LEADER) {
        return CONSENSUS_ELOGFULL;
    }
    if (consensus->disk.commits_stalled && consensus->role == RAFT_LEADER) {
        return consensus->disk.sync_stalled ? CONSENSUS_EDISK : CONSENSUS_EQUORUMDISK;
    }
    /* When the store is almost full, only the leader refuses commands that add data, to keep a
     * reserve free for deletes. A follower has to apply whatever the leader commits anyway, so it
     * refuses such commands only once it has become unable to apply entries. */
    if (((consensus->space.store_full && consensus->role == RAFT_LEADER) ||
         consensus->apply.stalled) &&
        command_grows(command) &&
        (consensus->apply.stalled || !consensus_space_spares(consensus, command))) {
        return CONSENSUS_EFULL;
    }
    return CONSENSUS_OK;
}
