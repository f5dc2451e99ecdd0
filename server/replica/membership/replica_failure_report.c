/* Exchanges failure reports between servers, so that no single server decides that a member has
 * failed.
 *
 * Each server reports the members that it cannot reach itself, and the leader counts the reports. A
 * server sends its report when the report changes and when a peer connects. It also repeats the
 * report every REPLICA_FAILURE_REPORT_MS, because messages can be lost. A report from a server that
 * has gone silent does not count. */

#include "server/replica/membership/replica_failure_report.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"

static int failure_report_compare(const void *a, const void *b)
{
    return memcmp(a, b, UUID_BYTES);
}

static bool failure_report_has(const struct buffer *ids, const struct uuid *id)
{
    assert(ids->size % UUID_BYTES == 0);
    return ids->size > 0 && bsearch(id->bytes, ids->data, ids->size / UUID_BYTES, UUID_BYTES,
                                    failure_report_compare) != NULL;
}

static bool failure_report_replace(struct buffer *ids, struct slice with)
{
    buffer_clear(ids);
    buffer_append_slice(ids, with);
    return !ids->failed;
}

void replica_report_failures(struct replica *replica, struct slice ids)
{
    assert(message_failure_report_valid(ids));
    if (slice_equal(buffer_slice(&replica->failure_reports.failed_ids), ids) ||
        !failure_report_replace(&replica->failure_reports.failed_ids, ids)) {
        return;
    }
    replica->failure_reports.sent_ms = replica_now_ms(replica);
    peers_send_all(replica->peers, MESSAGE_FAILURE_REPORT, ids);
    replica_wake(replica); /* replica_end_iteration flushes the queued frames. */
}

void replica_failure_report_announce(struct replica *replica, uint64_t now_ms)
{
    if (duration_since_ms(replica->failure_reports.sent_ms, now_ms) >= REPLICA_FAILURE_REPORT_MS) {
        replica->failure_reports.sent_ms = now_ms;
        peers_send_all(replica->peers, MESSAGE_FAILURE_REPORT,
                       buffer_slice(&replica->failure_reports.failed_ids));
    }
}

void replica_failure_report_announce_to(struct replica *replica, raft_id id)
{
    (void)peers_send(replica->peers, id, MESSAGE_FAILURE_REPORT,
                     buffer_slice(&replica->failure_reports.failed_ids));
}

/* --- reports from other servers --- */

/* Returns the slot for the report of server `id`. A server that reports for the first time gets a
 * slot that no server in the Raft configuration uses. The reporting server itself need not be in
 * the configuration, because it may be about to be added. Returns NULL if servers in the
 * configuration occupy all slots. */
static struct replica_reporter *failure_report_slot(struct replica *replica, raft_id id)
{
    struct replica_reporter *slot = NULL;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->failure_reports.reporters[i].id == id) {
            return &replica->failure_reports.reporters[i];
        }
        if (slot == NULL || replica->failure_reports.reporters[i].id == 0) {
            slot = replica_server(replica, replica->failure_reports.reporters[i].id) != NULL
                       ? slot
                       : &replica->failure_reports.reporters[i];
        }
    }
    if (slot != NULL) {
        slot->id = id;
        buffer_clear(&slot->failed_ids);
    }
    return slot;
}

void replica_on_failure_report(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_reporter *reporter = failure_report_slot(replica, from);

    if (!message_failure_report_valid(payload)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed list of failed members");
        return;
    }
    if (reporter != NULL && !slice_equal(buffer_slice(&reporter->failed_ids), payload) &&
        failure_report_replace(&reporter->failed_ids, payload) &&
        replica->options.on_failure_report != NULL) {
        replica->options.on_failure_report(replica->options.context);
    }
}

size_t replica_failure_reporters(const struct replica *replica, const struct uuid *member,
                                 size_t *voters, struct buffer *names)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    size_t count = 0;

    *voters = 0;
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const size_t before = count;
        char name[GOSSIP_NAME_BYTES_MAX + 1];

        if (!configuration->servers[i].voter) {
            continue;
        }
        ++*voters;
        if (id == replica->id) {
            count += failure_report_has(&replica->failure_reports.failed_ids, member);
        } else if (replica_peer_status_is_recent(replica, replica_peer_status_of(replica, id))) {
            for (size_t k = 0; k < RAFT_SERVERS_MAX; k++) {
                count +=
                    replica->failure_reports.reporters[k].id == id &&
                    failure_report_has(&replica->failure_reports.reporters[k].failed_ids, member);
            }
        }
        assert(count <= before + 1); /* No voter counts twice. */
        if (names != NULL && count > before) {
            buffer_printf(names, "%s%s", before > 0 ? ", " : "",
                          replica_server_name(replica, id, name, sizeof(name)));
        }
    }
    return count;
}

void replica_failure_report_deinit(struct replica *replica)
{
    buffer_deinit(&replica->failure_reports.failed_ids);
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        buffer_deinit(&replica->failure_reports.reporters[i].failed_ids);
    }
}
