/* Tests the leader's session timers. A leadership transfer must not restart them. No session may
 * end early after a renewal, and none may be renewed once its end is in the log. Nor may a
 * transfer restart the time for which tombstones are kept. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "server/consensus/consensus_clock.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/message.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/resumed_term.h"
#include "tests/unit/support/unit.h"

/* These times are so long that the duration of a test does not matter. */
enum { TTL_MS = 10 * 3600 * 1000, REMAINING_MS = 3600 * 1000, SLACK_MS = 600 * 1000 };

static const struct uuid session_id = {{0xff, 1}};

static struct consensus *leader(struct cluster *cluster)
{
    return cluster->servers[leader_of(cluster)].consensus;
}

static bool timers_run(struct cluster *cluster)
{
    return all_know_a_leader(cluster) &&
           leader(cluster)->sessions.timers_term == leader(cluster)->term;
}

/* Returns whether all servers have applied the log, and the leader knows that each can take over.
 */
static bool all_have_the_log(struct cluster *cluster)
{
    for (int i = 0; timers_run(cluster) && i < cluster->plan.servers; i++) {
        const struct consensus_peer_status *status =
            consensus_peer_status_of(leader(cluster), raft_id_of(cluster, i));

        if (!has_vote(cluster, i) || (status != NULL && status->status.catching_up) ||
            cluster->servers[i].consensus->apply.index != raft_last_index(leader(cluster)->raft)) {
            return false;
        }
    }
    return timers_run(cluster);
}

static void set_remaining(struct consensus *consensus, const struct uuid *id, uint64_t remaining_ms)
{
    assert_int_equal(session_timers_retry(consensus->sessions.timers, id,
                                          consensus_now_ms(consensus) + remaining_ms),
                     0);
    consensus_wake(consensus);
}

static void assert_remaining(struct consensus *consensus, uint64_t expected_ms)
{
    const struct session_timer *timer =
        session_timers_find(consensus->sessions.timers, &session_id);

    assert_non_null(timer);
    assert_in_range(timer->due_ms - consensus_now_ms(consensus), expected_ms - SLACK_MS,
                    expected_ms + SLACK_MS);
}

/* Starts a cluster with one session, of which REMAINING_MS are left. */
static struct cluster *cluster_with_session(int servers)
{
    const struct session session = {.id = session_id,
                                    .name = SLICE_LITERAL("s"),
                                    .node = SLICE_LITERAL("n"),
                                    .ttl = SLICE_LITERAL("10h"),
                                    .ttl_ms = TTL_MS};
    const struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("n"), .address = SLICE_LITERAL("127.0.0.1")}};
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = servers, .raft_multiplier = 5});
    struct buffer command = {0};

    (void)cluster_leader(cluster);
    command_encode_register(&command, &registration);
    cluster_propose(cluster, 0, &command);
    cluster_written(cluster);
    command_encode_session_create(&command, &session);
    cluster_propose(cluster, 0, &command);
    cluster_written(cluster);
    cluster_wait(cluster, all_have_the_log);
    set_remaining(leader(cluster), &session_id, REMAINING_MS);
    return cluster;
}

static bool renewal_found;

static void on_renewed(void *context, enum consensus_error error, bool found)
{
    struct cluster *cluster = context;

    assert_int_equal(error, CONSENSUS_OK);
    renewal_found = found;
    cluster->open--;
}

/* Renews the session through the leader, and returns whether it exists. The leader handles the
 * renewal before any other event. */
static bool renew(struct cluster *cluster)
{
    cluster->open++;
    consensus_session_renew(leader(cluster), &session_id, NULL, on_renewed, cluster);
    consensus_session_tick(leader(cluster));
    cluster_wait(cluster, all_have_responses);
    return renewal_found;
}

/* --- transfers --- */

static bool has_offered(struct cluster *cluster)
{
    return cluster->servers[cluster->target].consensus->succession.offered_term != 0;
}

static bool successor_leads(struct cluster *cluster)
{
    return leader_of(cluster) != cluster->target && timers_run(cluster);
}

static bool timer_is_inherited(struct cluster *cluster)
{
    return successor_leads(cluster) &&
           !session_timers_find(leader(cluster)->sessions.timers, &session_id)->provisional;
}

/* Starts a transfer. cluster->target is the former leader afterwards. */
static struct consensus *start_transfer(struct cluster *cluster)
{
    struct consensus *former = leader(cluster);

    cluster->target = leader_of(cluster);
    assert_int_equal(consensus_transfer(former), RAFT_OK);
    cluster_wait(cluster, has_offered);
    return former;
}

/* Regression test: every transfer restarted the timers, so a dead primary kept its lock for as long
 * as the disks kept stalling. The last renewal is needed for the journal and the primary's name. */
static void transfers_keep_the_timer_and_the_last_renewal(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct buffer sender = {0};

    (void)state;
    journal_encode(&sender, &(struct journal_entry){.text[JOURNAL_AGENT] = SLICE_LITERAL("db1")});
    const uint64_t renewed_ms = consensus_now_ms(leader(cluster));

    session_timers_renewed(leader(cluster)->sessions.timers, &session_id, renewed_ms, 7,
                           buffer_slice(&sender));
    for (int i = 0; i < 3; i++) {
        (void)start_transfer(cluster);
        cluster_wait(cluster, timer_is_inherited);
        assert_remaining(leader(cluster), REMAINING_MS);
        cluster_wait(cluster, all_have_the_log);
    }
    const struct session_renewal *last =
        session_timers_find(leader(cluster)->sessions.timers, &session_id)->renewal;

    assert_non_null(last);
    assert_int_equal(last->index, 7);
    assert_in_range(last->at_ms, renewed_ms, consensus_now_ms(leader(cluster)));
    assert_true(slice_equal(slice_from(last->sender, last->size), buffer_slice(&sender)));
    buffer_deinit(&sender);
    cluster_free(cluster);
}

static void on_handed_over(void *context)
{
    struct cluster *cluster = context;

    cluster->open--;
}

static bool all_timers_are_sent(struct cluster *cluster)
{
    return successor_leads(cluster) &&
           !consensus_succession_is_sending(cluster->servers[cluster->target].consensus);
}

/* The timers are larger than the link's queue. The real session's timer is sent last. */
static void a_stopping_leader_passes_on_100000_timers(void **state)
{
    static const char name[150] = "client";
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *former = leader(cluster);
    struct buffer sender = {0};

    (void)state;
    journal_encode(&sender,
                   &(struct journal_entry){.text[JOURNAL_AGENT] = slice_from(name, sizeof(name))});
    assert_true(100000 * sender.size > LINK_QUEUE_BYTES_MAX);
    for (uint32_t i = 0; i < 100000; i++) {
        struct uuid id = {{0}};

        memcpy(id.bytes + 1, &i, sizeof(i));
        set_remaining(former, &id, REMAINING_MS / 2);
        session_timers_renewed(former->sessions.timers, &id, 1, 1, buffer_slice(&sender));
        if (i % 1000 == 0) {
            (void)uv_run(&cluster->loop, UV_RUN_NOWAIT); /* The heartbeats must continue. */
        }
    }
    cluster->target = leader_of(cluster);
    cluster->open++;
    consensus_hand_over(former, on_handed_over, cluster);
    cluster_wait(cluster, all_timers_are_sent);
    cluster_wait(cluster, all_have_responses);
    cluster_wait(cluster, timer_is_inherited);
    assert_remaining(leader(cluster), REMAINING_MS);
    buffer_deinit(&sender);
    cluster_free(cluster);
}

static bool successor_is_elected(struct cluster *cluster)
{
    return leader_of(cluster) >= 0 && leader_of(cluster) != cluster->target;
}

static bool successor_has_received(struct cluster *cluster)
{
    return successor_is_elected(cluster) && all_know_a_leader(cluster) &&
           session_timers_count(leader(cluster)->succession.inherited.timers) > 0 &&
           raft_commit_index(leader(cluster)->raft) == raft_last_index(leader(cluster)->raft);
}

/* A leader whose disk stalls right after its election cannot start its timers. */
static void a_leader_that_has_applied_nothing_passes_on_what_it_received(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *first = start_transfer(cluster);
    struct consensus *second = NULL;

    (void)state;
    for (int i = 0; i < 3; i++) {
        if (raft_id_of(cluster, i) == first->succession.successor) {
            second = cluster->servers[i].consensus;
        }
    }
    assert_non_null(second);
    second->apply.stalled = true;
    second->apply.retry_ms = UINT64_MAX;
    cluster_wait(cluster, successor_has_received);
    assert_ptr_equal(start_transfer(cluster), second);
    cluster_wait(cluster, timer_is_inherited);
    assert_remaining(leader(cluster), REMAINING_MS);
    cluster_free(cluster);
}

static void a_leader_renews_during_a_transfer_that_fails(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *consensus = leader(cluster);
    const int absent = (leader_of(cluster) + 1) % 3;
    const struct raft_event event = {.type = RAFT_EVENT_TRANSFER,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .peer = raft_id_of(cluster, absent)};
    int rc;

    (void)state;
    rc = consensus_step(consensus, &event);
    assert_int_equal(rc, RAFT_OK);
    cluster_stop(cluster, absent);
    assert_true(renew(cluster));
    assert_remaining(consensus, 2 * (uint64_t)TTL_MS);
    assert_false(consensus_succession_is_sending(consensus));
    cluster_free(cluster);
}

static void deliver(struct consensus *consensus, raft_id from, raft_term term, raft_index index)
{
    const struct message_timer timer = {.session = session_id, .remaining_ms = REMAINING_MS};
    struct buffer payload = {0};

    message_put_timers(&payload, term, index);
    assert_true(message_put_timer(&payload, &timer));
    consensus_on_timers(consensus, from, buffer_slice(&payload));
    buffer_deinit(&payload);
}

static void a_late_timer_is_used_only_if_no_later_renewal_is_possible(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *former = start_transfer(cluster);
    const raft_term term = former->succession.offered_term;

    (void)state;
    former->succession.offered_term = 0; /* The test delivers the timers itself. */
    cluster_wait(cluster, successor_leads);
    struct consensus *successor = leader(cluster);
    const raft_index index = successor->apply.index;

    deliver(successor, former->id, term - 1, index);
    deliver(successor, former->id + 1, term, index);
    assert_remaining(successor, 2 * (uint64_t)TTL_MS);

    consensus_session_replaced(successor);
    deliver(successor, former->id, term, index - 1);
    assert_remaining(successor, 2 * (uint64_t)TTL_MS);

    deliver(successor, former->id, term, index);
    assert_remaining(successor, REMAINING_MS);

    assert_true(renew(cluster));
    deliver(successor, former->id, term, index);
    assert_remaining(successor, 2 * (uint64_t)TTL_MS);
    cluster_free(cluster);
}

/* --- expiry --- */

static bool former_leader_has_no_expiry(struct cluster *cluster)
{
    return cluster->servers[cluster->target].consensus->sessions.expiries == 0;
}

/* Regression test: an expiry stayed queued during a transfer, and was then forwarded to the new
 * leader, which may have acknowledged a renewal meanwhile. */
static void an_expiry_is_not_forwarded_to_the_next_leader(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *former = start_transfer(cluster);

    (void)state;
    former->succession.offered_term = 0; /* The timers are lost. */
    set_remaining(former, &session_id, 0);
    former->loop.in_iteration = true;
    consensus_session_expire(former, consensus_now_ms(former));
    former->loop.in_iteration = false;
    assert_int_equal(former->sessions.expiries, 1);
    cluster_wait(cluster, successor_leads);
    cluster_wait(cluster, former_leader_has_no_expiry);
    assert_true(renew(cluster));
    cluster_free(cluster);
}

static bool expiry_is_in_the_log(struct cluster *cluster)
{
    return leader(cluster)->sessions.expiries == 1 && leader(cluster)->writes.queued_count == 0;
}

static void time_out_writes(struct consensus *consensus)
{
    consensus_write_sweep(consensus, consensus_now_ms(consensus) + CLUSTER_HOLD_MS);
    assert_int_equal(consensus->sessions.expiries, 0);
}

/* Regression test: the timeout made the session renewable again, and it then ended anyway. */
static void an_expiry_that_times_out_in_the_log_still_prevents_renewals(void **state)
{
    struct cluster *cluster = cluster_with_session(1);

    (void)state;
    set_remaining(leader(cluster), &session_id, 0);
    cluster_wait(cluster, expiry_is_in_the_log);
    time_out_writes(leader(cluster));
    assert_false(renew(cluster));
    cluster_free(cluster);
}

/* Regression test: the failure of an earlier term's expiry left the session one second to live. */
static void a_failed_expiry_does_not_shorten_a_restarted_timer(void **state)
{
    struct cluster *cluster = cluster_with_session(1);
    struct consensus *consensus = leader(cluster);

    (void)state;
    set_remaining(consensus, &session_id, 0);
    cluster_wait(cluster, expiry_is_in_the_log);
    set_remaining(consensus, &session_id, REMAINING_MS); /* as after a re-election */
    time_out_writes(consensus);
    assert_remaining(consensus, REMAINING_MS);
    cluster_free(cluster);
}

/* --- restores and slow commands --- */

static void a_restore_does_not_revive_a_session_whose_end_is_in_the_log(void **state)
{
    struct cluster *cluster = cluster_with_session(1);

    (void)state;
    set_remaining(leader(cluster), &session_id, 0);
    cluster_wait(cluster, expiry_is_in_the_log);
    consensus_session_replaced(leader(cluster));
    assert_false(renew(cluster));
    cluster_free(cluster);
}

static bool reads_fail;

static int before_read(void *context)
{
    return reads_fail ? STORE_ENOMEM : consensus_apply_flush(context);
}

/* Regression test: the restored sessions never got timers, so they could neither be renewed nor
 * expire. */
static void the_timers_start_after_a_restore_even_if_a_read_fails(void **state)
{
    struct cluster *cluster = cluster_with_session(1);
    struct consensus *consensus = leader(cluster);

    (void)state;
    session_timers_clear(consensus->sessions.timers);
    store_before_read(consensus->store, before_read, consensus);
    reads_fail = true;
    consensus_session_replaced(consensus);
    reads_fail = false;
    assert_int_equal(session_timers_count(consensus->sessions.timers), 0);
    assert_true(renew(cluster));
    cluster_free(cluster);
}

/* Regression test: the timers stood still for as long as one slow command followed another. */
static void a_series_of_slow_commands_does_not_stop_the_timers(void **state)
{
    struct cluster *cluster = cluster_with_session(1);
    struct consensus *consensus = leader(cluster);
    const raft_index index = consensus->apply.index;
    const uint64_t start_ms = consensus_now_ms(consensus);

    (void)state;
    set_remaining(consensus, &session_id, 5 * (uint64_t)CONSENSUS_PAUSE_MS);
    consensus->loop.in_iteration = true;
    consensus->apply.held = true;
    for (uint64_t i = 0; i <= 10; i++) {
        assert_int_equal(consensus->sessions.expiries, 0);
        consensus_session_expire(consensus, start_ms + i * CONSENSUS_PAUSE_MS / 2);
        consensus->apply.index++;
    }
    assert_int_equal(consensus->sessions.expiries, 1);
    consensus->apply.index = index;
    consensus->apply.held = false;
    consensus->loop.in_iteration = false;
    cluster_free(cluster);
}

/* --- tombstones --- */

static uint64_t tombstones_of(struct consensus *consensus)
{
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const uint64_t count = store_table_count(&txn, STORE_TOMBSTONE);

    assert_int_equal(store_read_end(&txn), 0);
    return count;
}

/* Lets CONSENSUS_REAP_MS pass for the removal of tombstones, `count` times. */
static void pass_reap_intervals(struct cluster *cluster, int count)
{
    for (int i = 0; i < count; i++) {
        for (int which = 0; which < cluster->plan.servers; which++) {
            struct consensus *consensus = cluster->servers[which].consensus;

            consensus->sessions.reap_next_ms = 0;
            consensus_session_reap(consensus);
        }
    }
    /* This write follows the leader's commands in the log. */
    cluster_put(cluster, leader_of(cluster), "other", "v");
    cluster_written(cluster);
    cluster_wait(cluster, all_have_the_log);
}

/* Regression test: each leader began the 15 minutes again, so frequent changes of leader kept all
 * tombstones, and the state grew until it was full. */
static void a_change_of_leader_does_not_prolong_tombstones(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct buffer command = {0};

    (void)state;
    cluster_put(cluster, 0, "k", "v");
    cluster_written(cluster);
    command_encode_kv(&command, COMMAND_KV_DELETE, SLICE_LITERAL("k"), SLICE_EMPTY, 0, 0, NULL);
    cluster_propose(cluster, 0, &command);
    cluster_written(cluster);
    cluster_wait(cluster, all_have_the_log);

    pass_reap_intervals(cluster, CONSENSUS_REAP_MARKS - 5);
    (void)start_transfer(cluster);
    cluster_wait(cluster, successor_leads);
    pass_reap_intervals(cluster, 1);
    assert_int_equal(tombstones_of(leader(cluster)), 1);
    pass_reap_intervals(cluster, 5);
    assert_int_equal(tombstones_of(leader(cluster)), 0);
    cluster_free(cluster);
}

/* --- resumed terms --- */

/* Shows the sessions a loss of the quorum, after which the leader resumes its term. */
static void interrupt_term(struct consensus *consensus)
{
    consensus->role = RAFT_FOLLOWER;
    consensus_session_leader_changed(consensus);
    consensus->role = RAFT_LEADER;
    consensus_session_leader_changed(consensus);
    consensus_session_applied(consensus);
}

static void a_resumed_term_restarts_a_timer_unless_its_end_is_in_the_log(void **state)
{
    struct cluster *cluster = cluster_with_session(1);

    (void)state;
    interrupt_term(leader(cluster));
    assert_remaining(leader(cluster), 2 * (uint64_t)TTL_MS);
    set_remaining(leader(cluster), &session_id, 0);
    cluster_wait(cluster, expiry_is_in_the_log);
    interrupt_term(leader(cluster));
    assert_false(renew(cluster));
    cluster_free(cluster);
}

/* The resumption makes the renewed timer provisional again. */
static void a_late_timer_is_not_used_after_a_resumed_term(void **state)
{
    struct cluster *cluster = cluster_with_session(3);
    struct consensus *former = start_transfer(cluster);
    const raft_term term = former->succession.offered_term;

    (void)state;
    former->succession.offered_term = 0; /* The test delivers the timers itself. */
    cluster_wait(cluster, successor_leads);
    struct consensus *successor = leader(cluster);

    assert_true(renew(cluster));
    resume_term(successor);
    deliver(successor, former->id, term, successor->apply.index);
    assert_remaining(successor, 2 * (uint64_t)TTL_MS);
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(transfers_keep_the_timer_and_the_last_renewal),
        cmocka_unit_test(a_stopping_leader_passes_on_100000_timers),
        cmocka_unit_test(a_leader_that_has_applied_nothing_passes_on_what_it_received),
        cmocka_unit_test(a_leader_renews_during_a_transfer_that_fails),
        cmocka_unit_test(a_late_timer_is_used_only_if_no_later_renewal_is_possible),
        cmocka_unit_test(an_expiry_is_not_forwarded_to_the_next_leader),
        cmocka_unit_test(an_expiry_that_times_out_in_the_log_still_prevents_renewals),
        cmocka_unit_test(a_failed_expiry_does_not_shorten_a_restarted_timer),
        cmocka_unit_test(a_restore_does_not_revive_a_session_whose_end_is_in_the_log),
        cmocka_unit_test(the_timers_start_after_a_restore_even_if_a_read_fails),
        cmocka_unit_test(a_series_of_slow_commands_does_not_stop_the_timers),
        cmocka_unit_test(a_change_of_leader_does_not_prolong_tombstones),
        cmocka_unit_test(a_resumed_term_restarts_a_timer_unless_its_end_is_in_the_log),
        cmocka_unit_test(a_late_timer_is_not_used_after_a_resumed_term),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
