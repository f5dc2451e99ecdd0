/* Reports the lagging replicas of a cluster. The status shows the stored list and the stored
 * omissions, so it always agrees with DNS. Its sentences and warnings follow the present evidence,
 * because a level outlasts its cause. */

#include <stdio.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cluster/readers/patroni_lag.h"
#include "server/diagnostics/patroni/patroni_internal.h"

static const char *const explanations[READERS_REASONS] = {
    [READERS_REASON_BEHIND] = "it has not reported WAL that is older than max_replica_lag",
    [READERS_REASON_REPLAY] = "it has not replayed WAL that is older than max_replica_lag",
    [READERS_REASON_DISCONNECTED] = "it lacks WAL and does not stream",
    [READERS_REASON_TIMELINE] = "it is on an old timeline and does not stream",
    [READERS_REASON_ABANDONED] = "it is on a timeline that a recovery or a failover has abandoned, "
                                 "and needs pg_rewind or a rebuild",
};

/* --- evidence --- */

void patroni_readers_read(struct patroni_cluster *cluster)
{
    struct readers_scan scan;
    struct primary_tie tie;

    readers_scan_begin(&scan, cluster->txn, cluster->leader_key);
    while (readers_scan_next(&scan, &tie)) {
        cluster->has_readers = true;
        cluster->health->records++;
        /* A service from a file may have the only checks that call Patroni's REST API. */
        if (scan.opted_in) {
            patroni_facts_add_checks(&cluster->facts, cluster->txn, &tie,
                                     &cluster->health->records);
        }
    }
    readers_scan_end(&scan);
}

/* --- the report --- */

struct omission {
    bool omitted; /* The rule omits an instance of the member that would otherwise be named. */
    bool named;   /* A name for readers returns an instance of the member. */
};

static struct omission omission_of(const struct patroni_cluster *cluster, struct slice member)
{
    struct omission omission = {0};
    struct readers_scan scan;
    struct primary_tie tie;

    readers_scan_begin(&scan, cluster->txn, cluster->leader_key);
    while (readers_scan_next(&scan, &tie)) {
        cluster->health->records++;
        if (!slice_equal(tie.member, member) ||
            !readers_instance_serves(cluster->txn, &tie, scan.opted_in)) {
            continue;
        }
        if ((tie.flags & READERS_FLAGS) != 0) {
            omission.omitted = true;
        } else {
            omission.named = true;
        }
    }
    readers_scan_end(&scan);
    return omission;
}

/* Returns why a replica that has a level is late, or NULL if nothing shows that at present. */
static const char *explain(struct patroni_cluster *cluster, const struct readers_lag *lag)
{
    const struct slice member = lag->member;
    const struct patroni_lag_replica replica = patroni_lag_find(cluster->view->lag, member);
    const struct patroni_member_facts *report = patroni_facts_member(&cluster->facts, member);

    /* The check of a replica that has just started can pass before its key says that it runs. */
    if (report != NULL && report->key.text.size > 0 && !patroni_report_replicates(&report->key)) {
        return NULL;
    }
    if (lag->reason == READERS_REASON_ABANDONED) {
        const uint64_t timeline = report != NULL ? report->key.timeline : 0;
        const bool follows =
            timeline > 0 && timeline == patroni_source_of(&cluster->facts).timeline;

        return follows ? NULL : explanations[lag->reason];
    }
    if (replica.nostream && replica.reason == READERS_REASON_NONE) {
        return "the WAL archive has reached it later than max_replica_lag allows";
    }
    return explanations[replica.reason];
}

static void put_lag(struct buffer *out, const struct readers_lag *lag, bool omitted,
                    const char *summary)
{
    static const char *const levels[] = {"current", "behind", "broken"};
    char since[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_string(out, "Name", lag->member);
    json_member_text(out, "Level", levels[readers_level_of(lag->reason)]);
    json_member_text(out, "Reason", readers_reason_names[lag->reason]);
    json_member_text(out, "Since", wall_format(lag->since_ms, since));
    json_member_bool(out, "Omitted", omitted);
    json_member_text(out, "Summary", summary);
    buffer_append_char(out, '}');
}

/* Adds a sentence to the subject of the warning, as far as there is space. */
static void cluster_warn(struct patroni_cluster *cluster, struct slice member, bool named,
                         const char *summary)
{
    const enum predict_reason reason = named ? PREDICT_REPLICA_LATE : PREDICT_REPLICA_OMITTED;
    struct slice *subject = &cluster->prediction.member[reason];
    char *text = cluster->late[named];
    const struct slice added = slice_from_text(summary);
    size_t at = subject->size;

    /* The names are then as they would be without the rule, and one warning is enough. */
    if (named && cluster->prediction.applies[PREDICT_NOT_REPLICATING]) {
        return;
    }
    cluster->prediction.applies[reason] = true;
    if (at == 0 || !patroni_is_detached(cluster, member)) {
        cluster->late_member[named] = member;
    }
    if (at + 1 + added.size > sizeof(cluster->late[0])) {
        return;
    }
    if (at > 0) {
        text[at++] = ' ';
    }
    memcpy(text + at, added.data, added.size);
    *subject = slice_from(text, at + added.size);
}

static void cluster_report_lag(struct patroni_cluster *cluster, const struct readers_lag *lag)
{
    enum { NAME_BYTES_SHOWN = 128 };
    const struct omission omission = omission_of(cluster, lag->member);
    char since[WALL_TEXT_BYTES], summary[2 * NAME_BYTES_SHOWN + 256];
    const char *effect = "It still gets readers.";
    int name_bytes = NAME_BYTES_SHOWN;

    /* The level of a member that is down, or has just been promoted, concerns no reader. */
    if ((!omission.omitted && !omission.named) || slice_equal(lag->member, cluster->holder)) {
        return;
    }
    if (omission.omitted) {
        effect = "It is omitted for readers.";
        cluster->health->omitted_replicas++;
    }
    if (lag->member.size < NAME_BYTES_SHOWN) {
        name_bytes = (int)lag->member.size;
    }
    const char *explanation = explain(cluster, lag);
    const struct slice upstream = patroni_upstream_of(cluster, lag->member);

    (void)wall_format(lag->since_ms, since);
    if (explanation == NULL) {
        (void)snprintf(summary, sizeof(summary),
                       "%.*s fell behind at %s, and has yet to prove that it stays current. %s",
                       name_bytes, lag->member.data, since, effect);
    } else {
        (void)snprintf(summary, sizeof(summary), "%.*s has not been current since %s: %s. %s",
                       name_bytes, lag->member.data, since, explanation, effect);
        if (upstream.size > 0 && upstream.size < NAME_BYTES_SHOWN &&
            lag->reason != READERS_REASON_ABANDONED) {
            const size_t size = strlen(summary);

            (void)snprintf(summary + size, sizeof(summary) - size,
                           " It gets its WAL through %.*s, so check that member first.",
                           (int)upstream.size, upstream.data);
        }
        cluster_warn(cluster, lag->member, !omission.omitted, summary);
    }
    if (cluster->out != NULL) {
        put_lag(cluster->out, lag, omission.omitted, summary);
    }
}

static void cluster_report_list(struct patroni_cluster *cluster, struct slice list)
{
    struct reader it = reader_from(list);
    struct readers_lag lag;
    struct patroni_key key;

    if (cluster->out != NULL) {
        json_member_open(cluster->out, "LaggingReplicas", '[');
    }
    while (readers_lag_next(&it, &lag)) {
        if (patroni_sees(cluster,
                         patroni_key(&key, cluster->prefix, PATRONI_MEMBERS, lag.member))) {
            cluster_report_lag(cluster, &lag);
        }
    }
    if (cluster->out != NULL) {
        buffer_append_char(cluster->out, ']');
    }
}

void patroni_readers_evaluate(struct patroni_cluster *cluster)
{
    if (cluster->facts.hidden || cluster->facts.outdated) {
        return;
    }
    if (cluster->facts.config.replica_lag_invalid) {
        cluster->prediction.applies[PREDICT_INVALID_REPLICA_LAG] = true;
        cluster->prediction.member[PREDICT_INVALID_REPLICA_LAG] = SLICE_EMPTY;
    }
    if (!cluster->has_readers) {
        return;
    }
    const struct slice list = readers_list_get(cluster->txn, cluster->leader_key);

    if (list.size > 0) {
        cluster_report_list(cluster, list);
    }
}
