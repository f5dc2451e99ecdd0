/* Records whether all servers allow early failover, so that a ban also holds while the server that
 * has it is down. The fences read the result in their cluster's status.
 *
 * A server of version 1.3 tells its setting only when it is polled. As the leader, it polls the
 * others, and ends a primary's session once a majority and a standby's agent report that they have
 * lost it. This version never reports that. As the leader, it deletes the records of that rule, so
 * that the older servers and agents end their probes, and forget what they have seen. */

#include "server/consensus/consensus_early.h"

#include <assert.h>

#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/state/early/early.h"

enum { EARLY_RETRY_MS = 1000, NAME_BYTES = EARLY_NAME_BYTES_MAX + 1 };

void consensus_on_early_poll(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct reader it = reader_from(payload);
    const uint64_t stamp = reader_u64(&it);

    if (!it.failed) {
        buffer_clear(&consensus->scratch);
        buffer_put_u64(&consensus->scratch, stamp);
        buffer_put_u8(&consensus->scratch, consensus->options.allow_early_failover);
        consensus_send_scratch(consensus, from, MESSAGE_EARLY_SETTING);
    }
}

/* Polls the servers of version 1.3. The polls must not pause, because they also show such a server
 * for how long this leader may have accepted renewals. */
static void early_poll(struct consensus *consensus, uint64_t now_ms)
{
    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        const struct consensus_peer_status *peer = &consensus->peer_statuses.list[i];

        if (peer->knows_primary && !peer->announces_early) {
            buffer_clear(&consensus->scratch);
            buffer_put_u64(&consensus->scratch, now_ms);
            consensus_send_scratch(consensus, peer->id, MESSAGE_EARLY_POLL);
        }
    }
}

/* Returns the permission that follows from the servers' settings, which may borrow from `name`. A
 * server that has not reported its setting leaves the `recorded` one as it is. */
static struct early_permission early_wanted(const struct consensus *consensus,
                                            struct early_permission recorded, char name[NAME_BYTES])
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct early_permission wanted = {.state = EARLY_ALLOWED, .server = SLICE_EMPTY};

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, id);
        const bool own = id == consensus->id;

        if (!own && (peer == NULL || !peer->knows_early)) {
            wanted = recorded;
        } else if (own ? !consensus->options.allow_early_failover : !peer->allows_early) {
            return (struct early_permission){
                .state = EARLY_FORBIDDEN,
                .server = slice_from_text(consensus_server_name(consensus, id, name, NAME_BYTES))};
        }
    }
    return wanted;
}

static void early_add_command(struct buffer *commands, const struct early_record *record)
{
    const size_t start = buffer_string_begin(commands);

    command_encode_early_record(commands, record);
    buffer_string_end(commands, start);
}

/* Appends the commands that leave only the site's record, with the current permission. */
static void early_find_commands(const struct consensus *consensus, struct store_txn *txn,
                                struct buffer *commands)
{
    static const enum early_phase phases[] = {[EARLY_PENDING] = EARLY_PHASE_NONE,
                                              [EARLY_FORBIDDEN] = EARLY_PHASE_FORBIDDEN,
                                              [EARLY_ALLOWED] = EARLY_PHASE_ALLOWED};
    char name[NAME_BYTES] = "";
    const struct early_permission wanted = early_wanted(consensus, early_permission(txn), name);
    const struct early_record site = {
        .key = EARLY_SITE, .phase = phases[wanted.state], .detail = wanted.server};
    struct early_record record = early_record_get(txn, EARLY_SITE);
    struct store_scan scan;

    if (store_ok(txn) && (record.phase != site.phase || !slice_equal(record.detail, site.detail))) {
        if (wanted.state == EARLY_FORBIDDEN) {
            log_write(LOG_INFO, CONSENSUS_LOG,
                      "forbidding early failover, because a server has allow_early_failover = "
                      "false: server=%.*s",
                      (int)wanted.server.size, wanted.server.data);
        }
        early_add_command(commands, &site);
    }
    early_scan_begin(&scan, txn);
    while (early_scan_next(&scan, &record)) {
        if (!slice_equal(record.key, EARLY_SITE)) {
            early_add_command(commands,
                              &(struct early_record){.key = record.key, .detail = SLICE_EMPTY});
        }
    }
    store_scan_end(&scan);
}

static void early_on_proposed(void *context, enum consensus_error error,
                              const struct command_result *result)
{
    struct consensus *consensus = context;

    (void)result;
    assert(consensus->early.proposals > 0);
    consensus->early.proposals--;
    if (error != CONSENSUS_OK) {
        consensus->early.next_ms = consensus_now_ms(consensus) + EARLY_RETRY_MS;
    }
}

void consensus_early_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct buffer commands = {0};
    struct store_txn txn;

    if (consensus->role == RAFT_LEADER) {
        early_poll(consensus, now_ms);
    }
    if (!consensus_leader_is_ready(consensus) || consensus->early.proposals > 0 ||
        now_ms < consensus->early.next_ms) {
        return;
    }
    store_read_begin(consensus->store, &txn);
    /* A site without claims has no Patroni cluster, and needs no record. */
    if (store_table_count(&txn, STORE_CLAIM) > 0 && early_is_recorded(&txn)) {
        early_find_commands(consensus, &txn, &commands);
    }
    struct reader it = reader_from(store_bytes(&txn, &commands));
    const bool complete = store_read_end(&txn) == STORE_OK;

    while (complete && !reader_done(&it)) {
        consensus->early.proposals++;
        consensus_propose_journaled(consensus, reader_string(&it), NULL, early_on_proposed,
                                    consensus);
    }
    buffer_deinit(&commands);
}
