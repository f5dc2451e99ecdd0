/* Exchanges failure reports between servers, so that no single server decides that a member has
 * failed.
 *
 * Each server reports the members that it cannot reach itself, and the leader counts the reports. A
 * server sends its report when the report changes and when a peer connects. It also repeats the
 * report every CONSENSUS_FAILURE_REPORT_MS, because messages can be lost. A report from a server
 * that has gone silent does not count. */

#include "server/consensus/membership/consensus_failure_report.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_peer_lookup.h"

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

void consensus_report_failures(struct consensus *consensus, struct slice ids)
{
    assert(message_failure_report_valid(ids));
    if (slice_equal(buffer_slice(&consensus->failure_reports.failed_ids), ids) ||
        !failure_report_replace(&consensus->failure_reports.failed_ids, ids)) {
        return;
    }
    consensus->failure_reports.sent_ms = consensus_now_ms(consensus);
    peers_send_all(consensus->peers, MESSAGE_FAILURE_REPORT, ids);
    consensus_wake(consensus); /* consensus_end_iteration flushes the queued frames. */
}

void consensus_failure_report_announce(struct consensus *consensus, uint64_t now_ms)
{
    if (duration_since_ms(consensus->failure_reports.sent_ms, now_ms) >=
        CONSENSUS_FAILURE_REPORT_MS) {
        consensus->failure_reports.sent_ms = now_ms;
        peers_send_all(consensus->peers, MESSAGE_FAILURE_REPORT,
                       buffer_slice(&consensus->failure_reports.failed_ids));
    }
}

void consensus_failure_report_announce_to(struct consensus *consensus, raft_id id)
{
    (void)peers_send(consensus->peers, id, MESSAGE_FAILURE_REPORT,
                     buffer_slice(&consensus->failure_reports.failed_ids));
}

/* --- reports from other servers --- */

/* Returns the slot for the report of server `id`. A server that reports for the first time gets a
 * slot that no server in the Raft configuration uses. The reporting server itself need not be in
 * the configuration, because it may be about to be added. Returns NULL if servers in the
 * configuration occupy all slots. */
static struct consensus_reporter *failure_report_slot(struct consensus *consensus, raft_id id)
{
    struct consensus_reporter *slot = NULL;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->failure_reports.reporters[i].id == id) {
            return &consensus->failure_reports.reporters[i];
        }
        if (slot == NULL || consensus->failure_reports.reporters[i].id == 0) {
            slot = consensus_server(consensus, consensus->failure_reports.reporters[i].id) != NULL
                       ? slot
                       : &consensus->failure_reports.reporters[i];
        }
    }
    if (slot != NULL) {
        slot->id = id;
        buffer_clear(&slot->failed_ids);
    }
    return slot;
}

void consensus_on_failure_report(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_reporter *reporter = failure_report_slot(consensus, from);

    if (!message_failure_report_valid(payload)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed list of failed members");
        return;
    }
    if (reporter != NULL && !slice_equal(buffer_slice(&reporter->failed_ids), payload) &&
        failure_report_replace(&reporter->failed_ids, payload) &&
        consensus->options.on_failure_report != NULL) {
        consensus->options.on_failure_report(consensus->options.context);
    }
}

size_t consensus_failure_reporters(const struct consensus *consensus, const struct uuid *member,
                                   size_t *voters, struct buffer *names)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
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
        if (id == consensus->id) {
            count += failure_report_has(&consensus->failure_reports.failed_ids, member);
        } else if (consensus_peer_status_is_recent(consensus,
                                                   consensus_peer_status_of(consensus, id))) {
            for (size_t k = 0; k < RAFT_SERVERS_MAX; k++) {
                count +=
                    consensus->failure_reports.reporters[k].id == id &&
                    failure_report_has(&consensus->failure_reports.reporters[k].failed_ids, member);
            }
        }
        assert(count <= before + 1); /* No voter counts twice. */
        if (names != NULL && count > before) {
            buffer_printf(names, "%s%s", before > 0 ? ", " : "",
                          consensus_server_name(consensus, id, name, sizeof(name)));
        }
    }
    return count;
}

void consensus_failure_report_deinit(struct consensus *consensus)
{
    buffer_deinit(&consensus->failure_reports.failed_ids);
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        buffer_deinit(&consensus->failure_reports.reporters[i].failed_ids);
    }
}
