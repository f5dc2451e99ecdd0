#ifndef TESTS_UNIT_SUPPORT_RESUMED_TERM_H
#define TESTS_UNIT_SUPPORT_RESUMED_TERM_H

/* Lets a leader resume its term, without the faults that normally lead to that. */

#include "raft/raft_internal.h"
#include "tests/unit/support/consensus_fixture.h"

/* Shows the sessions the Raft core's new role. The event loop does not run, so no election can
 * begin. */
static inline void resume_show_role(struct consensus *consensus, enum raft_role role)
{
    const struct raft_event tick = {.type = RAFT_EVENT_TICK, .now_ms = consensus->raft->now_ms};
    struct raft_update update = {0};

    assert_int_equal(raft_step(consensus->raft, &tick, &update), RAFT_OK);
    update.leadership_changed = true; /* The role has changed before the step. */
    consensus_take(consensus, &update);
    assert_int_equal(consensus->role, role);
    consensus_succession_leader_changed(consensus);
    consensus_session_leader_changed(consensus);
    consensus_session_applied(consensus);
}

/* Makes the leader of several servers lose its quorum, and resume its term at once. */
static inline void resume_term(struct consensus *consensus)
{
    raft_quorum_lost(consensus->raft);
    resume_show_role(consensus, RAFT_FOLLOWER);
    raft_resume_leading(consensus->raft);
    resume_show_role(consensus, RAFT_LEADER);
}

#endif
