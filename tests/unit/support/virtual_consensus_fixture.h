#ifndef TESTS_UNIT_SUPPORT_VIRTUAL_CONSENSUS_FIXTURE_H
#define TESTS_UNIT_SUPPORT_VIRTUAL_CONSENSUS_FIXTURE_H

/* Runs the cluster of consensus_fixture.h in virtual time. The clock advances by VIRTUAL_TICK_MS in
 * each event loop iteration, so a timeout passes quickly, and a busy machine causes none. The
 * servers keep their logs in memory, because the clock does not wait for a disk. A stopped server
 * therefore loses its data. */

#include <sys/syscall.h>
#include <time.h>

#include "kv/util/units.h"
#include "tests/unit/support/consensus_fixture.h"

enum { VIRTUAL_SERVERS = 3, VIRTUAL_TICK_MS = 10 };

/* Other threads keep 0 here and read the real clock, because they pass deadlines to the kernel. */
static _Thread_local uint64_t virtual_ms;
static uv_idle_t virtual_ticker;

/* Replaces the C library's function, also for libuv. */
int clock_gettime(clockid_t clock, struct timespec *out)
{
    if (virtual_ms == 0 ||
        (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE && clock != CLOCK_BOOTTIME)) {
        return (int)syscall(SYS_clock_gettime, clock, out);
    }
    out->tv_sec = (time_t)(virtual_ms / 1000);
    out->tv_nsec = (long)(virtual_ms % 1000) * NS_PER_MS;
    return 0;
}

static inline void virtual_on_tick(uv_idle_t *ticker)
{
    (void)usleep(50); /* The kernel may need this CPU to deliver the packets. */
    /* Workers and full sockets need real time, in which any timeout could pass on this clock. */
    if (ticker->loop->active_reqs.count > 0) {
        return;
    }
    virtual_ms += VIRTUAL_TICK_MS;
    uv_update_time(ticker->loop);
}

static inline bool virtual_all_serve(struct cluster *cluster)
{
    for (int i = 0; i < VIRTUAL_SERVERS; i++) {
        if (!has_vote(cluster, i) || cluster->servers[i].consensus->catch_up.active ||
            consensus_feature_level(cluster->servers[i].consensus) != FEATURE_LEVEL_MAX) {
            return false;
        }
    }
    return all_know_a_leader(cluster);
}

/* Starts three servers and waits until all of them vote. `configure` changes the options of each
 * server, and may be NULL. Free the result with virtual_cluster_free. */
static inline struct cluster *virtual_cluster_new(void (*configure)(struct consensus_options *))
{
    virtual_ms = 24 * 3600 * 1000;
    struct cluster *cluster = cluster_new_as((struct cluster_plan){.expect = VIRTUAL_SERVERS});

    assert_int_equal(uv_now(&cluster->loop), virtual_ms);
    assert_int_equal(uv_idle_init(&cluster->loop, &virtual_ticker), 0);
    assert_int_equal(uv_idle_start(&virtual_ticker, virtual_on_tick), 0);
    for (int i = 0; i < VIRTUAL_SERVERS; i++) {
        cluster_prepare(cluster, i);
        cluster->servers[i].options.data_dir = NULL;
        if (configure != NULL) {
            configure(&cluster->servers[i].options);
        }
        cluster_start(cluster, i);
    }
    cluster_wait(cluster, virtual_all_serve);
    return cluster;
}

static inline void virtual_cluster_free(struct cluster *cluster)
{
    cluster_stop_all(cluster);
    uv_close((uv_handle_t *)&virtual_ticker, NULL);
    cluster_free(cluster);
}

static inline struct consensus *virtual_leader(struct cluster *cluster)
{
    return cluster->servers[cluster_leader(cluster)].consensus;
}

/* Returns the first running server after the leader. */
static inline struct consensus *virtual_follower(struct cluster *cluster)
{
    const int leader = cluster_leader(cluster);
    struct consensus *next = cluster->servers[(leader + 1) % VIRTUAL_SERVERS].consensus;

    return next != NULL ? next : cluster->servers[(leader + 2) % VIRTUAL_SERVERS].consensus;
}

#endif
