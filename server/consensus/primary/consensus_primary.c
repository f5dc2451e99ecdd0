/* The option primary_follows_lock makes the DNS name of a database's primary follow the holder of
 * its leader lock (docs/reference/primary-name.md). This file has the parts of that feature that
 * cannot be computed from the replicated state alone. The leader turns the feature on once every
 * server has the option set. It also decides whether a lock holder whose node or check has failed
 * stays in DNS, which it does while it still renews its session, and it withdraws a holder that is
 * about to demote itself. Every server logs the outcomes and exports them as metrics.
 *
 * It withdraws by the session's timer, but only if the heartbeats of the session's agent have
 * stopped too. It keeps omitting the holder after the lock has expired. A new leader waits for the
 * full time again. The omission ends with a new lock, or half a second after a renewal, once the
 * member key reports a running leader. */

#include "server/consensus/primary/consensus_primary.h"

#include <assert.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/primary/consensus_primary_log.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/patroni/patroni_timing.h"
#include "server/state/primary/primary_check.h"

/* How often the leader checks whether lock holders whose nodes have failed still renew their
 * sessions, and whether primary_follows_lock must be turned on or off. */
enum { PRIMARY_TICK_MS = 200 };
/* How often the leader checks whether the remembered ties of removed nodes have expired. */
enum { PRIMARY_EXPIRY_MS = 10 * 60 * 1000 };
/* How soon after its last search the leader looks for overdue holders, if their state may change.
 */
enum { PRIMARY_OVERDUE_MS = 1000 };
/* Patroni writes its role to its member key within this time after a renewal. */
enum { PRIMARY_REPORT_MS = 500 };

/* --- agreeing on the rule --- */

/* Returns whether primary_follows_lock should be on for the cluster, which requires all servers to
 * have the option set. `on` is the current state. A server that has not reported its setting
 * leaves that state as it is. */
static bool primary_is_wanted(const struct consensus *consensus, bool on)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    bool wanted = consensus->options.primary_follows_lock;

    for (size_t i = 0; wanted && i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, id);

        if (id != consensus->id) {
            wanted = peer != NULL && peer->knows_primary ? peer->wants_primary : on;
        }
    }
    return wanted;
}

/* --- keeping a holder whose node has failed --- */

static void primary_on_replaced(struct watch_observer *observer)
{
    struct consensus_primary *primary = CONTAINER_OF(observer, struct consensus_primary, observer);

    primary->none_failed = false;
    primary->overdue_next_ms =
        min_u64(primary->overdue_next_ms, primary->overdue_searched_ms + PRIMARY_OVERDUE_MS);
}

static void primary_on_change(struct watch_observer *observer, enum store_topic topic,
                              struct slice key)
{
    (void)key;
    if (topic == STORE_TOPIC_TIE_HEALTH || topic == STORE_TOPIC_PATRONI ||
        topic == STORE_TOPIC_SERVICE_TIE) {
        primary_on_replaced(observer);
    }
}

void consensus_primary_start(struct consensus *consensus)
{
    consensus->primary.observer =
        (struct watch_observer){.on_change = primary_on_change, .on_replaced = primary_on_replaced};
    watch_table_observe(consensus->options.watches, &consensus->primary.observer);
}

/* Returns whether a lock holder with a critical check is evidently still alive. It must have
 * renewed its session within the TTL, and after the check turned critical at state index
 * `failed_index`. `kept` is the previous result. A new leader has seen no renewals yet, so at first
 * the result is false, except for a remote instance that is already kept. */
static bool primary_holder_lives(struct consensus *consensus, struct store_txn *txn,
                                 const struct primary_tie *tie, uint64_t failed_index, bool kept,
                                 uint64_t now_ms)
{
    const struct session_timer *timer =
        session_timers_find(consensus->sessions.timers, &tie->session);
    struct session session;

    if (failed_index == 0 || !session_find(txn, &tie->session, &session)) {
        return false;
    }
    /* A timer runs for twice the TTL, so more than one TTL is left only during the first. Unlike
     * the time of the last renewal, the timer leaves out the pauses of this server. */
    if (timer == NULL || timer->ending_index != 0 ||
        timer->due_ms <= consensus_session_time_ms(consensus, now_ms) + session.ttl_ms) {
        return false;
    }
    if (timer->renewal == NULL) {
        /* An instance can outlast its server for months, and must not lose its name at every
         * election. */
        return kept && (tie->flags & PRIMARY_REMOTE) != 0;
    }
    /* A holder that is already kept need not have renewed after `failed_index`. That
     * index advances whenever the check is rewritten, but the check has been critical all
     * along, so the earlier renewal still counts. */
    return kept || timer->renewal->index + restore_index_offset(txn) >= failed_index;
}

void consensus_primary_stop(struct consensus *consensus)
{
    if (consensus->primary.observer.on_change != NULL) {
        watch_table_ignore(consensus->options.watches, &consensus->primary.observer);
        consensus->primary.observer.on_change = NULL;
    }
}

/* Appends consensus->command to `commands`, as a string. */
static void primary_add_command(struct consensus *consensus, struct store_txn *txn,
                                struct buffer *commands)
{
    buffer_put_string(commands, store_bytes(txn, &consensus->command));
    store_require_memory(txn, !commands->failed);
}

/* Appends a command to `commands` if the tie's `flag`, which is PRIMARY_KEPT or PRIMARY_RENEWED,
 * must change. `failed_index` is 0 if the check that the flag is about has not failed. */
static void primary_review_keep(struct consensus *consensus, struct store_txn *txn,
                                const struct primary_tie *tie, enum primary_flag flag,
                                uint64_t failed_index, uint64_t now_ms, struct buffer *commands)
{
    const bool was_kept = (tie->flags & flag) != 0;
    const struct primary_keep keep = {
        .node = tie->node,
        .service_id = tie->service_id,
        .session = tie->session,
        .check_index = failed_index,
        .kept = primary_holder_lives(consensus, txn, tie, failed_index, was_kept, now_ms),
        .of_checks = flag == PRIMARY_RENEWED};

    if (keep.kept != was_kept) {
        buffer_clear(&consensus->command);
        command_encode_primary_keep(&consensus->command, &keep);
        primary_add_command(consensus, txn, commands);
    }
}

/* Finds the lock holders whose nodes have failed, or whose checks get no response. Such a holder
 * should have PRIMARY_KEPT or PRIMARY_RENEWED, which keep it in DNS, exactly while it still renews
 * its session. Appends a command to `commands` for each flag that must change. */
static void primary_find_keeps(struct consensus *consensus, struct store_txn *txn, uint64_t now_ms,
                               struct buffer *commands)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct catalog_check check;
    bool troubled = false;

    assert(consensus_leader_is_ready(consensus)); /* The timers hold the renewals. */
    assert(consensus->primary.proposals == 0);
    if (consensus->primary.none_failed) {
        return;
    }
    primary_scan_cluster(&scan, txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        if (uuid_is_zero(&tie.session)) {
            continue;
        }
        const bool failed =
            catalog_check_find(txn, tie.node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) &&
            catalog_check_is_critical(&check);
        const bool unanswered = (tie.flags & PRIMARY_UNANSWERED) != 0;

        troubled |= failed || unanswered;
        primary_review_keep(consensus, txn, &tie, PRIMARY_KEPT, failed ? check.modify_index : 0,
                            now_ms, commands);
        if (unanswered) {
            primary_review_keep(consensus, txn, &tie, PRIMARY_RENEWED,
                                primary_failures_get(txn, &tie).index, now_ms, commands);
        }
    }
    primary_scan_end(&scan);
    consensus->primary.none_failed = !troubled;
}

/* --- withdrawing a holder that is about to demote itself --- */

/* Returns true if an overdue holder, which has renewed its session again, is still or again the
 * primary. One that has demoted itself also renews, but then reports that in its member key. */
static bool primary_has_returned(const struct primary_tie *tie,
                                 const struct session_renewal *renewal,
                                 const struct patroni_timing *timing, uint64_t now_ms)
{
    if (renewal == NULL || duration_since_ms(renewal->at_ms, now_ms) >= timing->withdrawal_ms ||
        (tie->flags & (PRIMARY_LIVE | PRIMARY_LEADING)) == PRIMARY_LIVE) {
        return false;
    }
    return duration_since_ms(renewal->at_ms, now_ms) >= PRIMARY_REPORT_MS ||
           (renewal->previous_ms != 0 &&
            duration_since_ms(renewal->previous_ms, now_ms) < timing->withdrawal_ms);
}

/* Returns whether the holder's tie should have PRIMARY_OVERDUE. Lowers overdue_next_ms to the time
 * at which that can change without a change of the store. */
static bool primary_is_overdue(struct consensus *consensus, struct store_txn *txn,
                               const struct primary_tie *tie, uint64_t now_ms)
{
    const struct session_timer *timer =
        session_timers_find(consensus->sessions.timers, &tie->session);
    const struct patroni_timing timing = patroni_timing_find(txn, tie->leader_key);
    const bool was_overdue = (tie->flags & PRIMARY_OVERDUE) != 0;
    uint64_t *next_ms = &consensus->primary.overdue_next_ms;
    struct session session;

    if (timer == NULL || !session_find(txn, &tie->session, &session)) {
        return was_overdue;
    }
    /* A pause that begins now does not undo a demotion, so only a renewal ends the flag. */
    if (was_overdue) {
        *next_ms = now_ms;
        return !primary_has_returned(tie, timer->renewal, &timing, now_ms);
    }
    if (!timing.demotes) {
        return false;
    }
    if (timer->ending_index != 0) {
        *next_ms = now_ms; /* The session has expired, but may yet be renewed. */
        return false;
    }
    const struct session_renewal *renewal = timer->renewal;
    const uint64_t gap_ms = renewal != NULL && renewal->previous_ms != 0
                                ? duration_since_ms(renewal->previous_ms, renewal->at_ms)
                                : 0;
    /* As in primary_holder_lives, the timer leaves out the pauses of this server. */
    const uint64_t quiet_ms = duration_since_ms(
        timer->due_ms, consensus_session_time_ms(consensus, now_ms) + 2 * session.ttl_ms);
    const uint64_t left_ms = duration_since_ms(quiet_ms, patroni_withdrawal_ms(&timing, gap_ms));

    /* A late renewal can set an earlier time than this one, but not as early as loop_wait. */
    *next_ms = min_u64(*next_ms, now_ms + (left_ms > 0 ? min_u64(left_ms, timing.loop_wait_ms)
                                                       : PRIMARY_OVERDUE_MS));
    /* A late renewal alone shows no loss of the servers. Patroni is late while it retries a write,
     * or sleeps for a former loop_wait, and demotes nothing if it has died. The member key is read
     * because the holder may have missed the end of a pause. */
    return left_ms == 0 && consensus_agent_is_silent(consensus, session.node) &&
           !patroni_is_paused(primary_member_value(txn, tie));
}

/* Appends a command to `commands` for each holder whose flag PRIMARY_OVERDUE must change. */
static void primary_find_overdue(struct consensus *consensus, struct store_txn *txn,
                                 uint64_t now_ms, struct buffer *commands)
{
    struct primary_scan scan;
    struct primary_tie tie;

    if (now_ms < consensus->primary.overdue_next_ms) {
        return;
    }
    consensus->primary.overdue_searched_ms = now_ms;
    consensus->primary.overdue_next_ms = UINT64_MAX;
    primary_scan_cluster(&scan, txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        if ((tie.flags & PRIMARY_HOLDER) == 0) {
            continue;
        }
        const bool overdue = primary_is_overdue(consensus, txn, &tie, now_ms);

        if (overdue == ((tie.flags & PRIMARY_OVERDUE) != 0) || !store_ok(txn)) {
            continue;
        }
        log_write(overdue ? LOG_WARN : LOG_INFO, PRIMARY_LOG, "%s: node=%.*s key=\"%.*s\"",
                  overdue ? "omitting the lock's holder from the primary's name, because it has "
                            "lost the servers and will demote itself; check its agent"
                          : "no longer omitting the lock's holder, which renews its session again",
                  (int)tie.node.size, tie.node.data, (int)tie.leader_key.size, tie.leader_key.data);
        buffer_clear(&consensus->command);
        command_encode_primary_keep(&consensus->command,
                                    &(struct primary_keep){.node = tie.node,
                                                           .service_id = tie.service_id,
                                                           .session = tie.session,
                                                           .kept = !overdue,
                                                           .of_renewals = true});
        primary_add_command(consensus, txn, commands);
    }
    primary_scan_end(&scan);
}

/* --- the leader's periodic work --- */

/* Appends a command to `commands` if the remembered ties of removed nodes need the time. */
static void primary_find_expiry(struct consensus *consensus, struct store_txn *txn, uint64_t now_ms,
                                struct buffer *commands)
{
    const uint64_t wall_ms = wall_now_ms();

    if (now_ms < consensus->primary.next_expiry_ms) {
        return;
    }
    consensus->primary.next_expiry_ms = now_ms + PRIMARY_EXPIRY_MS;
    if (primary_expiry_is_due(txn, wall_ms)) {
        buffer_clear(&consensus->command);
        command_encode_primary_expire(&consensus->command, wall_ms);
        primary_add_command(consensus, txn, commands);
    }
}

static void primary_on_proposed(void *context, enum consensus_error error,
                                const struct command_result *result)
{
    struct consensus *consensus = context;

    /* Errors are ignored, because the next consensus_primary_sweep proposes the command again. */
    (void)error;
    (void)result;
    assert(consensus->primary.proposals > 0);
    consensus->primary.proposals--;
}

void consensus_primary_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct buffer commands = {0};
    struct store_txn txn;

    if (!consensus_leader_is_ready(consensus)) {
        return;
    }
    if (consensus->primary.proposals > 0 || now_ms < consensus->primary.next_ms) {
        return;
    }
    consensus->primary.next_ms = now_ms + PRIMARY_TICK_MS;
    store_read_begin(consensus->store, &txn);
    const bool on = primary_is_on(&txn);

    if (store_ok(&txn) && primary_is_wanted(consensus, on) != on) {
        log_write(LOG_INFO, PRIMARY_LOG, "%s",
                  on ? "turning primary_follows_lock off, because a server has it set to false"
                     : "turning primary_follows_lock on, because all servers have it set");
        buffer_clear(&consensus->command);
        command_encode_primary_switch(&consensus->command, !on);
        primary_add_command(consensus, &txn, &commands);
    } else {
        primary_find_keeps(consensus, &txn, now_ms, &commands);
        primary_find_overdue(consensus, &txn, now_ms, &commands);
        primary_find_expiry(consensus, &txn, now_ms, &commands);
    }
    if (store_read_end(&txn) != STORE_OK) {
        /* The next sweep repeats all searches. */
        consensus->primary.overdue_next_ms = 0;
        consensus->primary.none_failed = false;
        consensus->primary.next_expiry_ms = 0;
        buffer_deinit(&commands);
        return;
    }
    for (struct reader it = reader_from(buffer_slice(&commands)); !reader_done(&it);) {
        consensus->primary.proposals++;
        consensus_propose_journaled(consensus, reader_string(&it), &(struct journal_entry){0},
                                    primary_on_proposed, consensus);
    }
    buffer_deinit(&commands);
}

/* --- the log and the metrics --- */

void consensus_primary_metrics(struct consensus *consensus)
{
    struct metrics *metrics = consensus->options.metrics;
    struct primary_scan scan;
    struct primary_tie tie;
    struct store_txn txn;
    unsigned omitted = 0, kept = 0;

    store_read_begin(consensus->store, &txn);
    const bool on = primary_is_on(&txn);

    primary_scan_cluster(&scan, &txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        kept += (tie.flags & PRIMARY_KEPT) != 0;
        omitted += primary_is_stale_claim(tie.flags);
    }
    primary_scan_end(&scan);
    if (store_read_end(&txn) == STORE_OK) {
        metrics_gauge(metrics, METRIC_PRIMARY_FOLLOWS_LOCK, on ? 1 : 0);
        metrics_gauge(metrics, METRIC_PRIMARY_KEPT, kept);
        metrics_gauge(metrics, METRIC_PRIMARY_OMITTED, omitted);
    }
}
