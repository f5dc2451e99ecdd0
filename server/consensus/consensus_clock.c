/* Reads the clock, and notices when the process was paused, the machine was suspended, or the wall
 * clock that dates the journal has jumped. */

#include "server/consensus/consensus_clock.h"

#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/membership/consensus_pauses.h"
#include "server/net/mux_conn.h"
#include "server/net/port.h"

static int64_t consensus_clock_ns(clockid_t clock)
{
    struct timespec now;

    (void)clock_gettime(clock, &now); /* Cannot fail for the clocks used here. */
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

void consensus_clock_init(struct consensus *consensus)
{
    consensus->loop.boottime_ahead_ns = -consensus_clock_ns(CLOCK_MONOTONIC);
    consensus->loop.boottime_ahead_ns += consensus_clock_ns(CLOCK_BOOTTIME);
}

/* Updates loop.suspended_ms, the time that the machine has spent suspended. libuv's clock
 * (CLOCK_MONOTONIC) does not advance during a suspend, so a resumed leader would otherwise assume
 * that its lease is still valid. CLOCK_BOOTTIME does advance, so the suspended time is the
 * difference between the two clocks. They cannot be read atomically, so we read them in an order
 * that can only underestimate the difference. An overestimate could make a voter wrongly assume
 * that the leader's lease has expired. */
static void consensus_note_suspend(struct consensus *consensus)
{
    const int64_t boottime_ns = consensus_clock_ns(CLOCK_BOOTTIME);
    const int64_t ahead_ns = boottime_ns - consensus_clock_ns(CLOCK_MONOTONIC);
    const int64_t suspended_ms = (ahead_ns - consensus->loop.boottime_ahead_ns) / NS_PER_MS;

    if (suspended_ms > 0 && (uint64_t)suspended_ms > consensus->loop.suspended_ms) {
        consensus->loop.suspended_ms = (uint64_t)suspended_ms;
    }
}

/* A long gap between two readings of the clock means that the process was paused. That time must
 * not count against the disk, the other servers or the sessions. */
static void consensus_note_gap(struct consensus *consensus, uint64_t since_ms, uint64_t now_ms)
{
    const uint64_t gap_ms = duration_since_ms(since_ms, now_ms);

    if (gap_ms <= CONSENSUS_RUNNING_GAP_MS_MAX) {
        consensus->loop.running_ms += gap_ms;
    } else {
        consensus_pauses_note(&consensus->loop.pauses, gap_ms, now_ms);
    }
    if (consensus->raft != NULL && raft_is_writing(consensus->raft)) {
        consensus_sync_note_gap(&consensus->disk.window, gap_ms * 1000);
    }
    if (gap_ms <= CONSENSUS_PAUSE_MS) {
        return;
    }
    consensus->loop.resumed_ms = now_ms;
    consensus_session_paused(consensus, gap_ms);
    /* After a longer pause, the agents have given up their connections, and need the new ones. */
    if (consensus->peers != NULL && gap_ms < MUX_CONN_STALLED_MS) {
        port_note_stall(consensus_port(consensus));
    }
    log_write(LOG_WARN, CONSENSUS_LOG, "this server was paused, extending sessions: pause=%llums",
              (unsigned long long)gap_ms);
    consensus_note(consensus,
                   &(struct journal_entry){.kind = JOURNAL_NODE_PAUSED,
                                           .since_ms = consensus_wall_ms(consensus, since_ms),
                                           .text[JOURNAL_NODE] =
                                               slice_from_text(consensus->options.self.name)});
}

/* Reads the clock again instead of using libuv's cached time. libuv reads the clock only once per
 * event loop iteration. If the process is paused in the middle of an iteration, the cached time
 * would make an expired lease look valid. */
uint64_t consensus_clock_ms(struct consensus *consensus)
{
    uv_update_time(consensus->options.loop);
    consensus_note_suspend(consensus);
    const uint64_t now_ms = consensus_now_ms(consensus);
    if (consensus->loop.seen_ms != 0) {
        consensus_note_gap(consensus, consensus->loop.seen_ms, now_ms);
    }
    consensus->loop.seen_ms = now_ms;
    return now_ms;
}

void consensus_sync_note_gap(struct consensus_sync_window *window, uint64_t gap_us)
{
    if (gap_us > 2 * CONSENSUS_SYNC_WATCH_MS * 1000) {
        window->paused_us += gap_us;
    }
    if (gap_us > CONSENSUS_SYNC_GAP_MS_MAX * 1000) {
        window->excused_us += gap_us - CONSENSUS_SYNC_GAP_MS_MAX * 1000;
    }
}

/* --- the wall clock that dates the journal --- */

/* The cached time would not do, because a pause since its reading would look like a jump. */
static int64_t clock_ahead_of_uptime_ms(uint64_t wall_ms)
{
    return (int64_t)wall_ms - consensus_clock_ns(CLOCK_BOOTTIME) / NS_PER_MS;
}

void consensus_clock_announce(struct consensus *consensus, raft_id to)
{
    if (consensus->role == RAFT_LEADER) {
        buffer_clear(&consensus->scratch);
        buffer_put_u64(&consensus->scratch, wall_now_ms());
        consensus_send_scratch(consensus, to, MESSAGE_CLOCK);
    }
}

void consensus_on_clock(struct consensus *consensus, raft_id from, struct slice payload)
{
    enum { AGREEMENT_MS = 500, APART_MS = 1000 };
    struct consensus_loop *loop = &consensus->loop;
    struct reader it = reader_from(payload);
    const uint64_t wall_ms = reader_u64(&it);

    /* Two messages that have waited in one queue would agree, and both show too early a time. */
    if (it.failed || wall_ms > INT64_MAX / 2 || from != consensus->leader ||
        duration_since_ms(loop->wall_heard_at_ms, consensus_now_ms(consensus)) < APART_MS) {
        return;
    }
    loop->wall_heard_at_ms = consensus_now_ms(consensus);
    const int64_t heard_ms = clock_ahead_of_uptime_ms(wall_ms);

    /* A message that has been delayed shows too early a time, and disagrees with the last one. */
    if (llabs(heard_ms - loop->wall_heard_ms) < AGREEMENT_MS) {
        loop->wall_ahead_ms = heard_ms;
    }
    loop->wall_heard_ms = heard_ms;
}

void consensus_clock_sweep(struct consensus *consensus)
{
    enum { JUMP_MS = 2000 };
    char text[64];

    if (consensus->role != RAFT_LEADER) {
        return;
    }
    const uint64_t wall_ms = wall_now_ms();
    const int64_t own_ms = clock_ahead_of_uptime_ms(wall_ms);
    const int64_t jump_ms =
        consensus->loop.wall_ahead_ms == 0 ? 0 : own_ms - consensus->loop.wall_ahead_ms;

    consensus->loop.wall_ahead_ms = own_ms;
    if (llabs(jump_ms) < JUMP_MS || consensus->feature_level.cluster < FEATURE_LEVEL_1_4) {
        return;
    }
    (void)snprintf(text, sizeof(text), "%s by %s", jump_ms > 0 ? "ahead" : "back",
                   duration_round((uint64_t)llabs(jump_ms)).text);
    consensus_note(
        consensus,
        &(struct journal_entry){.kind = JOURNAL_CLOCK_JUMPED,
                                .time_ms = wall_ms,
                                .since_ms = wall_ms - (uint64_t)jump_ms,
                                .text[JOURNAL_NODE] = slice_from_text(consensus->options.self.name),
                                .text[JOURNAL_DETAIL] = slice_from_text(text)});
}
