/* Finds the running members whose registration is lost. Patroni does not notice that its instance
 * has lost its check or has disappeared, so only an operator can repair that.
 *
 * An instance counts as missing only if another running member has one, or if it was removed
 * with its node during the member's present session. An agent that loses its data_dir while a
 * replica's check fails leaves that failure in the catalog, and only `doctor` reports the loss. */

#include <stdio.h>

#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/primary/primary_write.h"

/* A registration takes a moment to reach the catalog, and Patroni repeats a failed one in its next
 * cycle. Only a longer absence is a loss. */
enum { LOST_MS = 15000 };

void patroni_registration_add(struct patroni_cluster *cluster, const struct primary_tie *tie,
                              bool checked)
{
    const bool tied = tie->leader_key.size > 0;

    /* A definition in a file cannot be lost, and an instance that the member has left behind says
     * nothing about its present registration. */
    if (tied &&
        (tie->flags & (PRIMARY_DECLARED | PRIMARY_LIVE | PRIMARY_OUTDATED)) != PRIMARY_LIVE) {
        return;
    }
    /* A moved instance is kept only while its member renews. Otherwise the whole host may be down.
     */
    const bool abandoned = (tie->flags & (PRIMARY_MOVED | PRIMARY_KEPT)) == PRIMARY_MOVED;

    cluster->registers |= tied;
    for (size_t i = 0; i < cluster->facts.count; i++) {
        if (slice_equal(cluster->facts.reports[i].name, tie->member)) {
            cluster->registrations[i].listed = true;
            cluster->registrations[i].unchecked |= tied && !checked && !abandoned;
        }
    }
}

/* Returns true if the member has no instance, although it should have one. No key says whether
 * register_service is on. The evidence is another member's instance, or the removal of the member's
 * own during its present session. */
static bool member_is_missing(const struct patroni_cluster *cluster, size_t position)
{
    const struct patroni_member_facts *report = &cluster->facts.reports[position];
    struct patroni_key bytes;

    if (cluster->registrations[position].listed) {
        return false;
    }
    const struct slice id = patroni_key(&bytes, cluster->scope, SLICE_LITERAL("/"), report->name);

    return cluster->registers ||
           primary_removal_index(cluster->txn, report->node, id) > report->session_index;
}

/* Returns true once the member has had no checked instance for LOST_MS. */
static bool loss_lasts(const struct patroni_cluster *cluster, struct slice name, bool applies)
{
    const struct patroni_view *view = cluster->view;

    /* A caller who sees only a part of the cluster must not affect what others see. */
    if (view->history == NULL || view->outdated || cluster->facts.hidden ||
        cluster->health->has[PATRONI_HIDDEN]) {
        return false;
    }
    const uint64_t since_ms = patroni_history_unchecked(view->history, name, applies, view->now_ms);

    return applies &&
           patroni_is_over(since_ms + LOST_MS, view->now_ms, &cluster->health->expires_ms);
}

static void lost_names_add(struct patroni_cluster *cluster, struct slice name)
{
    char *names = cluster->lost_names;
    const size_t used = strlen(names);

    (void)snprintf(names + used, sizeof(cluster->lost_names) - used, "%s%.*s", used > 0 ? ", " : "",
                   (int)name.size, name.data);
    cluster->facts.lost = slice_from_text(names);
}

void patroni_registration_check(struct patroni_cluster *cluster)
{
    for (size_t i = 0; i < cluster->facts.count; i++) {
        const struct patroni_member_facts *report = &cluster->facts.reports[i];
        struct patroni_registration *registration = &cluster->registrations[i];
        /* Patroni registers only in these states. */
        const bool runs =
            patroni_report_leads(&report->key) || patroni_report_replicates(&report->key);
        const bool missing = member_is_missing(cluster, i);

        registration->lost =
            loss_lasts(cluster, report->name, runs && (missing || registration->unchecked));
        if (registration->lost) {
            lost_names_add(cluster, report->name);
        }
    }
}
