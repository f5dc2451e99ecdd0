/* Decides when an agent is in doubt, whom it then names, whom it asks, and when.
 *
 * Patroni's REST API also carries POST /failsafe and the comparison of replicas in a failover.
 * Patroni waits 2 s for each, and from 4.0.8 and 4.1.1 on it serves that API with five threads
 * by default. A busy replica can therefore demote a healthy primary. The agent always "watches"
 * only:
 * - The last holder that the servers have reported.
 * - Each member that DNS would name as a primary or standby leader without a correction.
 * - Each member whose last response had one of those roles.
 *
 * It "searches" among the others only while it is out of contact, and every watched member is
 * ruled out in one of these ways:
 * - Its last response had a status other than 200, was a replica's, or came from another member.
 * - It has been asked in vain for 15 s. A refused connection, a late response and an unknown
 *   api_url count as silence.
 * - It is superseded, or may be a copy of a former member. If the agent has never seen a holder,
 *   a listed primary counts as no copy.
 *
 * An agent that watches nobody searches after 15 s without contact. A search ends when it finds
 * a member that claims the lock, even a paused one.
 *
 * In contact, a response counts for two and a half intervals. Out of contact, it counts until
 * the member responds again or the doubt ends. A later timeline overrides it. After 15 s of
 * silence, so does another member that claims the lock on the same timeline, as a new standby
 * leader does. */

#include "server/agent/doubt/doubt_rule.h"

#include <assert.h>

static bool cluster_has(const struct doubt_cluster *cluster, enum tie_fact fact)
{
    for (size_t i = 0; i < cluster->count; i++) {
        if ((cluster->instances[i].facts & fact) != 0) {
            return true;
        }
    }
    return false;
}

bool doubt_exists(const struct doubt_cluster *cluster)
{
    return !cluster->in_contact || cluster->returning || !cluster_has(cluster, TIE_LOCKED) ||
           cluster_has(cluster, TIE_UNHEARD);
}

/* Returns true if the instance's responses may affect the name of any other than itself. An agent
 * that has never seen a holder can only go by the member keys. */
static bool instance_is_eligible(const struct doubt_cluster *cluster,
                                 const struct doubt_instance *instance)
{
    if (!cluster->saw_holder) {
        return (instance->facts & TIE_LIVE) != 0;
    }
    return instance->memory.last_seen == DOUBT_MEMBER || instance->memory.last_seen == DOUBT_HOLDER;
}

/* Returns true if the instance reports that it runs in `role` on the highest timeline. */
static bool instance_claims(const struct doubt_cluster *cluster,
                            const struct doubt_instance *instance, enum patroni_role role)
{
    const struct patroni_leadership *report = &instance->report;

    return instance_is_eligible(cluster, instance) && report->role == role && report->running &&
           report->timeline == cluster->timeline;
}

/* Returns the member that Patroni's responses show to have `role`, or NULL. */
static const struct doubt_instance *cluster_leader(const struct doubt_cluster *cluster,
                                                   enum patroni_role role)
{
    const struct doubt_instance *leader = NULL;

    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];

        if (!instance_claims(cluster, instance, role)) {
            continue;
        }
        /* A rival counts even with status 503, which Patroni also sends if its loop is late. */
        if (leader != NULL && leader->member != instance->member) {
            return NULL;
        }
        if (leader == NULL || (instance->facts & TIE_HOLDER) != 0) {
            leader = instance;
        }
    }
    if (leader == NULL || !leader->report.has_lock || leader->report.paused) {
        return NULL;
    }
    const bool lock_decides = cluster->in_contact && (cluster_has(cluster, TIE_LOCKED) ||
                                                      (leader->facts & TIE_OTHER_HOLDER) != 0);

    return lock_decides && (leader->facts & TIE_HOLDER) == 0 ? NULL : leader;
}

/* Takes note of a held lock. Out of contact, it is only the last thing that the servers said, so it
 * does not undo what Patroni has said since. */
static void instance_see_lock(struct doubt_instance *instance, bool in_contact)
{
    struct doubt_memory *memory = &instance->memory;

    if (in_contact) {
        *memory = (struct doubt_memory){.superseded = false};
    }
    if ((instance->facts & TIE_HOLDER) != 0) {
        memory->last_seen = DOUBT_HOLDER;
        memory->timeline = max_u64(memory->timeline, instance->key_timeline);
    } else if ((instance->facts & TIE_LIVE) != 0) {
        memory->last_seen = DOUBT_MEMBER;
    } else {
        memory->last_seen = DOUBT_ABSENT;
    }
}

static uint64_t cluster_timeline(const struct doubt_cluster *cluster)
{
    uint64_t highest = 0;

    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];

        highest = max_u64(highest, instance->memory.timeline);
        if (instance_is_eligible(cluster, instance) && instance->report.timeline > highest) {
            highest = instance->report.timeline;
        }
    }
    return highest;
}

/* With a typing error in its metadata, a declared instance can neither be asked nor be reported as
 * the holder, so nothing would end its omission. A failing check shows that it is no former primary
 * that must stay omitted. */
static bool instance_may_be_mistyped(const struct doubt_cluster *cluster,
                                     const struct doubt_instance *instance)
{
    return (instance->facts & (TIE_DECLARED | TIE_LIVE)) == TIE_DECLARED &&
           (instance->facts & (TIE_API_FAILING | TIE_BLOCKED)) != 0 &&
           !instance_is_eligible(cluster, instance);
}

/* `leader` is the member that the responses show to be the leader, or NULL. */
static bool instance_is_superseded(const struct doubt_cluster *cluster,
                                   const struct doubt_instance *instance,
                                   const struct doubt_instance *leader)
{
    const struct patroni_leadership *report = &instance->report;

    if (report->has_lock && (instance_claims(cluster, instance, PATRONI_ROLE_PRIMARY) ||
                             instance_claims(cluster, instance, PATRONI_ROLE_STANDBY_LEADER))) {
        return false;
    }
    if (instance->memory.maybe_mistyped && report->timeline == 0) {
        return false;
    }
    if (leader != NULL) {
        return instance->member != leader->member || !instance_is_eligible(cluster, instance);
    }
    /* A timeline alone never supersedes the holder, because a replica that has diverged, or that
     * was promoted by hand in a pause, is on a higher one too. */
    const bool behind = cluster->saw_holder && instance->memory.last_seen != DOUBT_HOLDER &&
                        report->timeline > 0 && report->timeline < cluster->timeline;

    return instance->memory.superseded || behind;
}

/* Silence does not take back what a member has said about itself. */
static void instance_see_response(struct doubt_instance *instance)
{
    const struct patroni_leadership *report = &instance->report;

    if (!instance->responded) {
        return;
    }
    instance->memory.leads =
        report->role == PATRONI_ROLE_PRIMARY || report->role == PATRONI_ROLE_STANDBY_LEADER;
    instance->memory.denies = !report->has_lock || report->role == PATRONI_ROLE_REPLICA;
}

/* Discards the claim of a member that has long been silent, once another member claims the lock.
 * A new standby leader begins no timeline, so its dead predecessor would stay its rival. */
static void instance_yield(const struct doubt_cluster *cluster, struct doubt_instance *instance)
{
    for (size_t i = 0; i < cluster->count && instance->silent && instance->memory.leads; i++) {
        const struct doubt_instance *other = &cluster->instances[i];

        if (other->member != instance->member && !other->silent && other->report.has_lock &&
            instance_claims(cluster, other, instance->report.role)) {
            instance->responded = false;
            instance->report = (struct patroni_leadership){0};
            return;
        }
    }
}

void doubt_remember(struct doubt_cluster *cluster)
{
    const bool locked = cluster_has(cluster, TIE_LOCKED);

    cluster->saw_holder = false;
    for (size_t i = 0; i < cluster->count; i++) {
        if (locked) {
            instance_see_lock(&cluster->instances[i], cluster->in_contact);
        }
        instance_see_response(&cluster->instances[i]);
        cluster->saw_holder |= cluster->instances[i].memory.last_seen != DOUBT_UNSEEN;
    }
    cluster->timeline = cluster_timeline(cluster);
    for (size_t i = 0; i < cluster->count; i++) {
        instance_yield(cluster, &cluster->instances[i]);
    }
    const struct doubt_instance *leader = cluster_leader(cluster, PATRONI_ROLE_PRIMARY);

    if (leader == NULL) {
        leader = cluster_leader(cluster, PATRONI_ROLE_STANDBY_LEADER);
    }
    for (size_t i = 0; i < cluster->count; i++) {
        struct doubt_instance *instance = &cluster->instances[i];

        instance->memory.maybe_mistyped |= instance_may_be_mistyped(cluster, instance);
        instance->memory.superseded = instance_is_superseded(cluster, instance, leader);
        instance->memory.timeline = cluster->timeline;
    }
}

/* Returns true if another member responds at the instance's address. As for a check, a declared
 * name is not compared, because it stays in the file when the member is renamed. */
static bool instance_is_displaced(const struct doubt_instance *instance)
{
    if ((instance->facts & TIE_DECLARED) != 0) {
        return instance->report.other_scope;
    }
    return instance->report.other_member;
}

/* Returns true if the member may have demoted itself since its last response. A lock that has
 * expired or is out of sight no longer shows that, because the member may have recovered. */
static bool instance_is_overdue(const struct doubt_cluster *cluster,
                                const struct doubt_instance *instance)
{
    const unsigned withdrawn = TIE_HOLDER | TIE_OVERDUE;

    if (cluster->in_contact && (instance->facts & withdrawn) == withdrawn) {
        return true;
    }
    /* Slow disks of the servers cause a doubt and a late cycle too, but no demotion. */
    const bool may_lack_servers = !cluster->in_contact || (instance->facts & TIE_SILENT) != 0;

    return may_lack_servers && instance->demotion_is_due &&
           instance->report.role == PATRONI_ROLE_PRIMARY;
}

void doubt_decide(const struct doubt_cluster *cluster, enum patroni_role role,
                  enum doubt_decision *out)
{
    assert(role == PATRONI_ROLE_PRIMARY || role == PATRONI_ROLE_STANDBY_LEADER);
    const bool doubts = doubt_exists(cluster);
    const struct doubt_instance *leader = cluster_leader(cluster, role);

    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];

        out[i] = DOUBT_UNCHANGED;
        if (!doubts) {
            continue;
        }
        if (instance->report.role == PATRONI_ROLE_REPLICA || instance->memory.superseded ||
            instance_is_displaced(instance) || instance_is_overdue(cluster, instance) ||
            (leader != NULL && instance->member != leader->member)) {
            out[i] = DOUBT_OMITTED;
        } else if (leader != NULL && (instance->facts & TIE_BLOCKED) == 0) {
            out[i] = DOUBT_NAMED;
        }
    }
}

/* A member that reports a leader's role stays watched even if it is not named. Otherwise its
 * response would expire, and leave a rival on the same timeline to be named alone. */
static bool instance_is_watched(const struct doubt_instance *instance)
{
    return instance->memory.last_seen == DOUBT_HOLDER || instance->listed || instance->memory.leads;
}

/* Returns true if nothing speaks against this watched member being the leader. */
static bool instance_may_lead(const struct doubt_cluster *cluster,
                              const struct doubt_instance *instance)
{
    if (instance->memory.denies || instance->memory.superseded || instance->silent) {
        return false;
    }
    /* Without a known holder, the listed primary takes its place. In failsafe_mode, that primary
     * may have lost its member key. */
    if (!cluster->saw_holder && instance->listed) {
        return true;
    }
    /* A copy at a former member's address must not keep the agent from finding the leader. */
    return instance_is_eligible(cluster, instance);
}

/* Returns true if only the replicas can tell who the leader is. */
static bool cluster_needs_search(const struct doubt_cluster *cluster)
{
    bool watches = false;

    /* The servers report the next holder. */
    if (cluster->in_contact) {
        return false;
    }
    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];

        if (!instance_is_watched(instance)) {
            continue;
        }
        if (instance_may_lead(cluster, instance)) {
            return false;
        }
        watches = true;
    }
    /* A leader that the agent does not know counts as a silent one. */
    return watches || cluster->long_out_of_contact;
}

void doubt_choose_asked(const struct doubt_cluster *cluster, enum doubt_asking *out)
{
    const bool doubts = doubt_exists(cluster);
    const bool searches = cluster_needs_search(cluster);

    for (size_t i = 0; i < cluster->count; i++) {
        out[i] = DOUBT_LEFT_ALONE;
        if (doubts && instance_is_watched(&cluster->instances[i])) {
            out[i] = DOUBT_WATCHED;
        } else if (searches) {
            out[i] = DOUBT_SEARCHED;
        }
    }
}

bool doubt_outdates(unsigned facts_before, unsigned facts_after)
{
    const unsigned gained = facts_after & ~facts_before;
    const unsigned lost = facts_before & ~facts_after;
    /* A lock that ends together with the member key has merely expired. */
    const bool gave_up = (lost & TIE_HOLDER) != 0 && (facts_after & (TIE_LIVE | TIE_LOCKED)) != 0;

    return gave_up || (gained & (TIE_LOCKED | TIE_HOLDER)) != 0 ||
           ((gained | lost) & (TIE_REPLICA | TIE_API_FAILING)) != 0;
}

uint64_t doubt_interval_ms(size_t agent_count)
{
    const uint64_t interval_ms = (uint64_t)agent_count * DOUBT_SLOT_MS;

    return interval_ms > DOUBT_INTERVAL_MS_MIN ? interval_ms : DOUBT_INTERVAL_MS_MIN;
}

uint64_t doubt_slot_wait_ms(size_t rank, size_t agent_count, uint64_t wall_ms)
{
    assert(rank < agent_count);
    const uint64_t interval_ms = doubt_interval_ms(agent_count);
    const uint64_t slot_ms = interval_ms * rank / agent_count;

    return interval_ms - (wall_ms + interval_ms - slot_ms) % interval_ms;
}
