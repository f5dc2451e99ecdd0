/* Decides the flags of one tie from the facts about it. */

#include "server/state/primary/primary_rule.h"

#include <assert.h>

/* --- the instance and its member key --- */

/* Returns true if Patroni registered the instance in a leader's role. */
static bool claims_leader(const struct primary_facts *facts)
{
    return facts->tagged && !facts->replica;
}

/* Returns true if the member key says whether the instance is remote or outdated. The key does not
 * describe the registration of a declared instance, which comes from a file. */
static bool key_describes_registration(const struct primary_facts *facts)
{
    return facts->live && !facts->declared;
}

static bool is_remote(const struct primary_facts *facts)
{
    /* The last known result stays when the key is gone. */
    if (!key_describes_registration(facts)) {
        return facts->was_remote;
    }
    return facts->moved || facts->elsewhere;
}

/* Patroni registers or deregisters at every change of its role or state, but behind a load balancer
 * that request may reach another node. A remote instance must therefore agree with the key. */
static bool key_contradicts(const struct primary_facts *facts)
{
    if (!key_describes_registration(facts)) {
        return facts->was_outdated;
    }
    if (!is_remote(facts)) {
        return false;
    }
    if (claims_leader(facts)) {
        return !facts->leads;
    }
    return !facts->replicates;
}

static bool is_outdated(const struct primary_facts *facts)
{
    /* The member has registered again on a working node, so DNS must drop the moved copy. */
    if (facts->moved && facts->has_working_copy) {
        return true;
    }
    return key_contradicts(facts);
}

bool primary_is_current_copy(const struct primary_facts *facts)
{
    return key_describes_registration(facts) && !facts->moved && !key_contradicts(facts);
}

/* --- the leader lock --- */

bool primary_proves_holder(const struct primary_facts *facts)
{
    if (!facts->locked || !facts->has_holder_name) {
        return false;
    }
    /* The name is not enough, because a member that has moved leaves its old instance behind. */
    if (facts->declared) {
        return facts->on_lock_node;
    }
    return facts->live;
}

static bool follows_lock(const struct primary_facts *facts)
{
    if (!facts->locked) {
        return false;
    }
    /* A typing error in the metadata must not hide every instance, including the real primary. */
    if (facts->declared) {
        return primary_proves_holder(facts) || facts->service_has_proof;
    }
    return true;
}

static bool is_holder(const struct primary_facts *facts)
{
    if (!follows_lock(facts) || !facts->has_holder_name) {
        return false;
    }
    if (primary_proves_holder(facts)) {
        return true;
    }
    /* The name alone counts while no other instance is proven to be the holder's. */
    if (!facts->service_has_proof) {
        return true;
    }
    /* A copy of the proven instance leads to the same PostgreSQL. */
    return !facts->declared && facts->address_has_proof;
}

static bool is_omitted(const struct primary_facts *facts)
{
    /* A lookup of the primary would not find any other instance. */
    const bool claims = facts->declared || facts->tagged;

    /* A free lock does not take back that another member has held it. */
    if (!facts->locked) {
        return claims && facts->was_superseded;
    }
    /* A confirmed name has no typing error, so the holder need not have an instance. On the lock's
     * node, the name may merely have stayed in the file of a holder that was renamed. */
    if (facts->confirmed && !facts->has_holder_name && !facts->on_lock_node) {
        return true;
    }
    return claims && follows_lock(facts) && !is_holder(facts);
}

/* --- a failed node --- */

static enum primary_keeper choose_keeper(const struct primary_facts *facts)
{
    const bool runs_elsewhere = facts->live && is_remote(facts);

    /* Nothing checks a kept instance any more, so it must agree with its member key. */
    if (is_outdated(facts)) {
        return PRIMARY_KEEPER_NONE;
    }
    if (is_holder(facts)) {
        if (runs_elsewhere || facts->on_lock_node) {
            return PRIMARY_KEEPER_LOCK;
        }
        return PRIMARY_KEEPER_NONE;
    }
    /* Only the lock can keep a leader's name. */
    if (runs_elsewhere && !claims_leader(facts)) {
        return PRIMARY_KEEPER_MEMBER;
    }
    return PRIMARY_KEEPER_NONE;
}

/* The Raft leader starts the keeping, because only it sees renewals (primary_keep_apply). This rule
 * ends it when the node recovers or the session changes. */
static bool stays_kept(const struct primary_facts *facts, enum primary_keeper keeper)
{
    if (!facts->node_failed) {
        return false;
    }
    if (keeper == PRIMARY_KEEPER_LOCK) {
        return facts->was_kept_by_lock;
    }
    if (keeper == PRIMARY_KEEPER_MEMBER) {
        return facts->was_kept_by_member;
    }
    return false;
}

/* --- the decision --- */

static unsigned flag_if(bool condition, enum primary_flag flag)
{
    if (condition) {
        return flag;
    }
    return 0;
}

/* These hold for every combination of facts, so no content of the log or a backup can break them.
 */
static void decision_check(const struct primary_facts *facts,
                           const struct primary_decision *decision)
{
    const bool holder = (decision->flags & PRIMARY_HOLDER) != 0;
    const bool omitted = (decision->flags & PRIMARY_OMITTED) != 0;

    if (primary_proves_holder(facts)) {
        assert(holder);
    }
    if (holder) {
        assert(!omitted);
        assert(facts->locked);
        assert(facts->has_holder_name);
    }
    if (omitted) {
        assert(facts->locked || facts->was_superseded);
    }
    if ((decision->flags & PRIMARY_LEADING) != 0) {
        assert(holder);
        assert(facts->live);
    }
    if ((decision->flags & PRIMARY_KEPT) != 0) {
        assert(decision->keeper != PRIMARY_KEEPER_NONE);
        assert(facts->node_failed);
    }
    if (decision->keeper != PRIMARY_KEEPER_NONE) {
        assert((decision->flags & PRIMARY_OUTDATED) == 0);
        assert(holder == (decision->keeper == PRIMARY_KEEPER_LOCK));
    }
}

struct primary_decision primary_decide(const struct primary_facts *facts)
{
    struct primary_decision decision = {.follows_lock = follows_lock(facts),
                                        .keeper = choose_keeper(facts)};
    const bool holder = is_holder(facts);

    decision.flags |= flag_if(facts->declared, PRIMARY_DECLARED);
    decision.flags |= flag_if(facts->tagged, PRIMARY_TAGGED);
    decision.flags |= flag_if(facts->replica, PRIMARY_REPLICA);
    decision.flags |= flag_if(facts->moved, PRIMARY_MOVED);
    decision.flags |= flag_if(facts->live, PRIMARY_LIVE);
    decision.flags |= flag_if(facts->confirmed, PRIMARY_CONFIRMED);
    decision.flags |= flag_if(is_remote(facts), PRIMARY_REMOTE);
    decision.flags |= flag_if(is_outdated(facts), PRIMARY_OUTDATED);
    decision.flags |= flag_if(holder, PRIMARY_HOLDER);
    decision.flags |= flag_if(holder && facts->live && facts->leads, PRIMARY_LEADING);
    decision.flags |= flag_if(is_omitted(facts), PRIMARY_OMITTED);
    decision.flags |= flag_if(stays_kept(facts, decision.keeper), PRIMARY_KEPT);
    decision_check(facts, &decision);
    return decision;
}

/* --- a check without a response --- */

bool primary_may_be_excused(const struct primary_decision *decision)
{
    const unsigned flags = decision->flags;

    if ((flags & PRIMARY_LEADING) == 0 || decision->keeper != PRIMARY_KEEPER_LOCK) {
        return false;
    }
    /* The lock says nothing in favor of an instance that is still registered as a replica. */
    return (flags & PRIMARY_DECLARED) != 0 ||
           (flags & (PRIMARY_TAGGED | PRIMARY_REPLICA)) == PRIMARY_TAGGED;
}

unsigned primary_decide_checks(const struct primary_check_facts *facts)
{
    /* Silence does not take back a response that the member is not the primary. */
    if (facts->refused || (facts->was_refused && (facts->unanswered || facts->other))) {
        return PRIMARY_REFUSED;
    }
    if (!facts->unanswered || facts->other) {
        return 0;
    }
    /* Outside a pause, a Patroni that has stopped renewing is about to be replaced. */
    return PRIMARY_UNANSWERED | flag_if(facts->was_renewed, PRIMARY_RENEWED) |
           flag_if(facts->was_renewed || facts->paused, PRIMARY_EXCUSED);
}
