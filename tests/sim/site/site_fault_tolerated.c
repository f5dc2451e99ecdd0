/* The faults of the site simulator that must not cause a failover. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus.h"
#include "tests/sim/site/site_fault.h"

enum { SMALL_VALUE_BYTES = 256 * 1024 };
enum { FILL_VALUE_BYTES = 60000 }; /* A Patroni cluster may write this much to a full state. */
enum { FILL_ATTEMPTS = 15 };

/* Autopilot removes or promotes a server within this time, whatever the settings. */
#define AUTOPILOT_TIME_MAX (180 * SECOND)

/* Returns a set of servers: all, a majority that includes the leader, or any that is not empty. */
static unsigned pick_servers(void)
{
    const unsigned all = (1U << site.server_count) - 1;
    unsigned set = check_leader() != NULL ? node_bit(check_leader()) : 0;

    if (one_in(3)) {
        return all;
    }
    if (one_in(2)) {
        return (unsigned)pick(1, all);
    }
    while ((size_t)__builtin_popcount(set) <= site.server_count / 2) {
        set |= 1U << pick(0, site.server_count - 1);
    }
    return set;
}

/* Makes the syncs of `servers` take `common`, or a different time for each if that is 0. The server
 * `crashed`, which may be NULL, crashes meanwhile. */
static void slow_down(unsigned servers, uint64_t common, struct node *crashed)
{

    for (size_t i = 0; i < site.server_count; i++) {
        if ((servers >> i & 1) != 0) {
            hosts[i].sync_time = common != 0 ? common : pick(200 * MS, SYNC_TIME_MAX);
            trace("the syncs of %s take %" PRIu64 " ms", hosts[i].name, hosts[i].sync_time / MS);
        }
    }
    thread_sleep(pick(15 * SECOND, 45 * SECOND));
    if (crashed != NULL) {
        crash_and_restart(crashed);
        thread_sleep(LONG_OUTAGE + 2 * CONTACT_TIME_MAX);
    }
    trace("the disks are fast again");
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].sync_time = 0;
    }
}

void fault_slow(void)
{
    const unsigned servers = pick_servers();
    const uint64_t common = one_in(3) ? 0 : pick(200 * MS, SYNC_TIME_MAX);

    slow_down(servers, common, one_in(3) ? check_leader() : NULL);
}

/* Slows down the disk of one follower. Reads there must return each new value without waiting for
 * that disk, once its first sync has shown how slow it is. */
void fault_lag(void)
{
    const struct node *leader = check_leader();
    struct buffer response = {0};

    if (leader == NULL) {
        return;
    }
    struct host *follower = &hosts[(leader->host->index + 1) % site.server_count];

    follower->sync_time = pick(150 * MS, 700 * MS);
    for (int i = 0; i < 10; i++, thread_sleep(pick(SECOND, 2 * SECOND))) {
        const char digit = (char)('0' + i);
        const struct slice value = slice_from(&digit, 1);

        operate("PUT", "/v1/kv/lag", value, NULL);
        if (i > 0 &&
            (http_call(follower, "GET", "/v1/kv/lag?raw", SLICE_EMPTY, 100 * MS, &response) !=
                 200 ||
             !slice_equal(buffer_slice(&response), value)) &&
            check_exceeds(CHECK_AVAILABLE, 1)) {
            fail("available: a read on %s has waited for its disk, or is outdated", follower->name);
        }
    }
    follower->sync_time = 0;
    buffer_deinit(&response);
}

/* Forces an election while every sync takes longer than the election timeout. */
void fault_election(void)
{
    slow_down((1U << site.server_count) - 1, pick(2 * SECOND, SYNC_TIME_MAX), check_leader());
}

/* Blocks the syncs of `servers` for `duration`, or all their writes if `frozen` is set. */
static void stall(unsigned servers, bool frozen, uint64_t duration)
{
    for (size_t i = 0; i < site.server_count; i++) {
        if ((servers >> i & 1) != 0) {
            trace("the disk of %s %s", hosts[i].name, frozen ? "is frozen" : "hangs");
            *(frozen ? &hosts[i].disk_frozen : &hosts[i].disk_hangs) = true;
        }
    }
    thread_sleep(duration);
    trace("the stall ends");
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].disk_frozen = hosts[i].disk_hangs = false;
    }
}

/* Stalls one disk after another for a few seconds, as the checkpoints of databases do. */
void fault_checkpoints(void)
{
    const uint64_t duration = pick(SECOND, 5 * SECOND), pause = pick(0, 5 * SECOND);

    for (uint64_t end = now + LONG_OUTAGE, i = 0; now < end; i++) {
        stall(1U << i % site.server_count, false, duration);
        thread_sleep(pause);
    }
}

/* Stalls several disks together. Sometimes a follower is down meanwhile. */
static void stall_together(bool frozen)
{
    const unsigned servers = pick_servers();
    struct node *down = &site.nodes[pick(0, site.server_count - 1)];
    const bool stops = one_in(4) && down != check_leader();

    if (stops) {
        node_kill(down, false);
        thread_sleep(pick(SECOND, 5 * SECOND));
    }
    stall(servers, frozen, pick_duration());
    if (stops) {
        node_start(down);
    }
}

void fault_stall(void)
{
    stall_together(false);
}

void fault_frozen(void)
{
    stall_together(true);
}

/* Cuts one link between the leader and a follower, which is the primary's host if possible. */
void fault_link(void)
{
    const struct node *leader = check_leader();
    struct node *node = primary_or_first();

    while (!node->server || node == leader) {
        node = &site.nodes[pick(0, site.server_count - 1)];
    }
    set_defect(node, DEFECT_LEADER_LINK, true);
    endure(pick(20 * SECOND, 45 * SECOND));
    set_defect(node, DEFECT_LEADER_LINK, false);
}

static void pause_servers(void *context)
{
    const struct node *leader = context;
    const unsigned servers = one_in(2) ? node_bit(leader) : pick_servers();
    const uint64_t duration =
        pick(SECOND, (servers & node_bit(leader)) != 0 ? 6 * SECOND : 2500 * MS);

    for (const struct node *node = site.nodes; node < site.clients; node++) {
        if ((servers & node_bit(node)) != 0) {
            trace("%s is paused for %" PRIu64 " ms", node->host->name, duration / MS);
            node->agent->stopped_until = now + duration;
        }
    }
}

/* Freezes all disks and pauses some servers, as a snapshot of their virtual machines does. */
void fault_snapshot(void)
{
    struct node *leader = check_leader();
    struct consensus_stats stats;

    if (leader == NULL) {
        return;
    }
    consensus_stats(leader->consensus, &stats);
    kernel_at(now + pick(MS, 3 * SECOND), pause_servers, leader);
    stall((1U << site.server_count) - 1, true, pick(15 * SECOND, 30 * SECOND));
    check_leader_kept(leader, stats.term);
}

static void starve_server(void *context)
{
    const struct node *node = context;

    node->agent->stopped_until = now + 950 * MS;
}

/* Lets each server run for 50 ms of every second, at a moment of its own. */
void fault_starve(void)
{
    const struct node *node = primary_or_first();
    const uint64_t end = now + 40 * SECOND;
    char renewal[80];

    for (struct node *server = site.nodes; server < site.clients; server++) {
        for (uint64_t at = now + pick(MS, SECOND); at < end; at += SECOND) {
            kernel_at(at, starve_server, server);
        }
    }
    for (bool reads = true; now < end; reads = !reads) {
        const uint64_t began_at = now;

        (void)snprintf(renewal, sizeof(renewal), "/v1/session/renew/%s", node->patroni->session);
        const int status =
            http_call(node->host, reads ? "GET" : "PUT", reads ? "/v1/kv/" LEADER_KEY : renewal,
                      SLICE_EMPTY, site.patroni.retry_timeout, NULL);

        trace("starved servers respond after %" PRIu64 " ms", (now - began_at) / MS);
        if (status != 200 && check_exceeds(CHECK_AVAILABLE, 1)) {
            fail("available: a request to starved servers has failed with status %d", status);
        }
        thread_sleep(pick(MS, SECOND));
    }
    thread_sleep(SECOND);
}

/* Cuts links between the followers, and then stalls the leader's disk under a large backlog. The
 * leader may hand over only to a follower that still reaches a majority. */
void fault_star(void)
{
    const struct node *leader = check_leader();
    const bool all = one_in(2);

    if (leader == NULL) {
        return;
    }
    for (size_t a = 0; a < site.server_count; a++) {
        for (size_t b = 0; b < a; b++) {
            if (&hosts[a] != leader->host && &hosts[b] != leader->host && (all || !one_in(3))) {
                trace("%s is cut off from %s", hosts[a].name, hosts[b].name);
                hosts[a].blocked[b] = hosts[b].blocked[a] = TRAFFIC_ALL;
                site.partitioned = true;
            }
        }
    }
    thread_sleep(pick(5 * SECOND, 20 * SECOND));
    leader->host->log_backlog_bytes = (size_t)64 * MIB;
    stall(node_bit(leader), one_in(2), pick(20 * SECOND, 45 * SECOND));
    leader->host->log_backlog_bytes = 0;
    trace("the partition ends");
    block(0, 0);
}

/* Overwrites one key until more has been written than the servers' volumes hold. */
void fault_small(void)
{
    static const char value[SMALL_VALUE_BYTES];
    uint64_t failing_since = 0;

    for (uint64_t written = 0; written < site.disk_bytes; written += sizeof(value)) {
        const int status = http_call(site.applications->host, "PUT", "/v1/kv/bulk",
                                     slice_from(value, sizeof(value)), OPERATOR_TIMEOUT, NULL);

        if (check_exceeds(CHECK_SPACE, check_lasting(status != 200, &failing_since))) {
            fail("space: writes fail with status %d on volumes of %" PRIu64 " MiB", status,
                 site.disk_bytes / MIB);
            return;
        }
        thread_sleep(status == 200 ? 20 * MS : 200 * MS);
    }
}

static bool fill_request(const char *method, const char *path, size_t bytes)
{
    static const char value[SMALL_VALUE_BYTES];

    return http_call(site.applications->host, method, path, slice_from(value, bytes),
                     OPERATOR_TIMEOUT, NULL) == 200;
}

/* Repeats a request once a second, because the log may have to wait for a snapshot. */
static bool fill_insist(const char *method, const char *path, size_t bytes)
{
    for (int i = 0; i < FILL_ATTEMPTS; i++) {
        if (fill_request(method, path, bytes)) {
            return true;
        }
        thread_sleep(SECOND);
    }
    if (check_exceeds(CHECK_SPACE, FILL_ATTEMPTS * SECOND)) {
        fail("space: %s %s keeps failing after a client has filled the state", method, path);
    }
    return false;
}

/* Adds keys as fast as possible until one is refused. Patroni's keys must remain writable for more
 * than the size of a volume, and the added keys can then be deleted. */
void fault_fill(void)
{
    const size_t bytes = pick(FILL_VALUE_BYTES, SMALL_VALUE_BYTES);
    unsigned count = 0;
    char path[32];

    do {
        (void)snprintf(path, sizeof(path), "/v1/kv/fill/%u", count++);
    } while (fill_request("PUT", path, bytes));
    trace("the state is full after %u keys of %zu bytes", count, bytes);
    for (uint64_t written = 0; written < site.disk_bytes; written += FILL_VALUE_BYTES) {
        if (!fill_insist("PUT", "/v1/kv/service/" SCOPE "/history", FILL_VALUE_BYTES)) {
            return;
        }
    }
    (void)fill_insist("DELETE", "/v1/kv/fill/?recurse", 0);
}

/* Waits for up to `limit` until the leader counts `server` as a voter, or no longer does. Returns
 * false if that does not happen. */
bool await_voter(const struct node *server, bool votes, uint64_t limit)
{
    for (const uint64_t end = now + limit; now < end; thread_sleep(SECOND)) {
        const struct node *leader = check_leader();

        if (leader != NULL && node_runs(leader) && leader->consensus != NULL &&
            ((node_voters(leader) & node_bit(server)) != 0) == votes) {
            return true;
        }
    }
    return false;
}

/* Kills a server, and removes it as an operator does. Autopilot would keep it. */
static void kill_and_remove(struct node *server)
{
    char target[TEXT_BYTES];

    node_kill(server, one_in(2));
    thread_sleep(2 * CONTACT_TIME_MAX);
    (void)snprintf(target, sizeof(target), "/v1/agent/force-leave/%s", server->host->name);
    operate("PUT", target, SLICE_EMPTY, NULL);
    if (await_voter(server, false, AUTOPILOT_TIME_MAX)) {
        trace("%s has been removed", server->host->name);
    }
}

/* Keeps a server down until it has been removed. It must vote again after its return. */
void fault_reboot(void)
{
    struct node *server = &site.nodes[pick(0, site.server_count - 1)];

    kill_and_remove(server);
    thread_sleep(pick(0, 10 * SECOND));
    node_start(server);
    if (!await_voter(server, true, AUTOPILOT_TIME_MAX) && check_exceeds(CHECK_VOTER, 1)) {
        fail("voter: %s does not vote again after its reboot", server->host->name);
    }
}

/* Keeps the server with the primary's registration down until it has been removed. The server
 * then returns, or a new one takes its name. The databases must keep their names. */
void fault_replace(void)
{
    const struct host *registrar = primary_or_first()->patroni->registrar;
    struct node *server = &site.nodes[registrar != NULL ? registrar->index : 0];

    kill_and_remove(server);
    for (int i = 0; i < 2; i++) {
        thread_sleep(pick(CONTACT_TIME_MAX, 2 * CONTACT_TIME_MAX));
        for (const struct node *node = site.databases; node < site.applications; node++) {
            check_named(node);
        }
        if (i == 0) {
            server->generation += one_in(2);
            node_start(server);
        }
    }
    endure(pick(SECOND, 10 * SECOND));
}

/* Blocks only gossip, for long enough that each side declares the other failed. */
void fault_gossip(void)
{
    const unsigned side = one_in(2) ? node_bit(primary_or_first()) : pick_nodes();

    partition(side, TRAFFIC_GOSSIP, pick(LONG_OUTAGE, 2 * LONG_OUTAGE));
}

/* Writes a key through another server, and then reads it through the isolated leader `context`.
 * Followers whose connections have been reset elect a successor without waiting for a timeout. */
static void write_elsewhere(void *context)
{
    const struct node *leader = context;
    const struct host *other = &hosts[(leader->host->index + 1) % site.server_count];
    char target[TEXT_BYTES];

    net_reset_peers(leader->host);
    (void)snprintf(target, sizeof(target), "/v1/kv/%" PRIu64, now);
    thread_sleep(10 * MS);
    if (http_call(other, "PUT", target, SLICE_EMPTY, 2 * SECOND, NULL) == 200) {
        check_read(leader, strrchr(target, '/') + 1);
    }
}

/* Cuts off the leader's host. It must not serve reads from its lease once another leader has
 * committed a write. */
void fault_isolate(void)
{
    const struct node *leader = check_leader() != NULL ? check_leader() : site.nodes;
    const struct node *slowest = leader;

    /* The lease is at risk if the leader has a higher multiplier than its followers. Such a server
     * seldom wins an election. */
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        slowest = server->multiplier > slowest->multiplier ? server : slowest;
    }
    if (slowest != leader) {
        transfer_to(slowest);
        thread_sleep(pick(SECOND, 3 * SECOND));
    }
    (void)thread_start(write_elsewhere, &site.nodes[slowest->host->index]);
    partition(node_bit(slowest), TRAFFIC_ALL, pick(5 * SECOND, 20 * SECOND));
}
