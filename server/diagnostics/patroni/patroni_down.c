/* Reports the replicas that are down, while that is too recent for a warning. Such a replica
 * changes neither the status nor a metric, so that a planned reboot raises no alert. */

#include <string.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/patroni/patroni_internal.h"

bool patroni_is_down(const struct patroni_member_facts *member)
{
    return member->key.state != PATRONI_PG_UNKNOWN &&
           (member->contact != PATRONI_RESPONDS || member->key.state != PATRONI_PG_RUNNING);
}

/* `due_ms` is the Unix time by which it becomes a warning. */
static void down_add(struct patroni_cluster *cluster, struct slice name, uint64_t due_ms,
                     const char *summary)
{
    struct buffer *out = cluster->out;
    char due[WALL_TEXT_BYTES];

    /* A former primary has a problem of its own. */
    if (slice_equal(name, cluster->holder) ||
        slice_equal(name, cluster->subject[PATRONI_FORMER_PRIMARY])) {
        return;
    }
    cluster->health->down_replicas++;
    if (out == NULL) {
        return;
    }
    if (cluster->health->down_replicas == 1) {
        json_member_open(out, "DownReplicas", '[');
    }
    json_open(out, '{');
    json_member_string(out, "Name", name);
    json_member_text(out, "Severity", patroni_severity_names[PATRONI_INFO]);
    json_member_text(out, "WarningAt", wall_format(due_ms, due));
    patroni_put_text(cluster, "Summary", summary, name);
    json_member_format(out, "Advice",
                       "Unless it returns, this becomes a warning by %.10s %.8s UTC.", due,
                       due + strlen("YYYY-MM-DDT"));
    patroni_put_runbook(out, PREDICT_MEMBER_DOWN);
    buffer_append_char(out, '}');
}

/* Adds a member that has a key. A stop becomes a warning only long after that key has expired. */
static void down_add_listed(struct patroni_cluster *cluster,
                            const struct patroni_member_facts *member)
{
    const struct patroni_member_history past =
        patroni_history_of(cluster->facts.history, member->name);
    const uint64_t stopped_ms = patroni_stopped_ms(cluster, member->name);
    uint64_t due_ms = past.down_wall_ms + PATRONI_LASTING_MS;

    if (!patroni_is_down(member) || past.down_ms == 0 ||
        past.down_ms + PATRONI_LASTING_MS <= cluster->facts.now_ms) {
        return;
    }
    if (stopped_ms != 0 && member->key.state == PATRONI_PG_STOPPED) {
        due_ms = stopped_ms + PATRONI_STOPPED_MS;
    } else if (cluster->health->paused) {
        due_ms += PATRONI_STOPPED_MS;
    }
    down_add(cluster, member->name, due_ms,
             member->key.state == PATRONI_PG_RUNNING
                 ? "Patroni cluster {Cluster}: the replica {Subject} is down or does not respond."
                 : "Patroni cluster {Cluster}: the replica {Subject} is down.");
}

void patroni_report_down(struct patroni_cluster *cluster)
{
    const bool *applies = cluster->prediction.applies;
    const struct patroni_facts *facts = &cluster->facts;

    /* If no replica could take over, there is a warning with the same runbook already. */
    if (!cluster->held || facts->hidden || facts->outdated || applies[PREDICT_NO_REPLICA] ||
        applies[PREDICT_REPLICA_DOWN] || applies[PREDICT_REPLICA_SILENT]) {
        return;
    }
    for (size_t i = 0; i < facts->count; i++) {
        down_add_listed(cluster, &facts->reports[i]);
    }
    for (size_t i = 0; i < cluster->absence_count; i++) {
        down_add(
            cluster, cluster->absences[i].name, cluster->absences[i].due_ms,
            "Patroni cluster {Cluster}: the replica {Subject} is down, and no longer reports.");
    }
    if (cluster->out != NULL && cluster->health->down_replicas > 0) {
        buffer_append_char(cluster->out, ']');
    }
}
