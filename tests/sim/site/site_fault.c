/* The faults of the site simulator, and the choice of those that an episode injects. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus.h"
#include "tests/sim/site/site_fault.h"
#include "tests/sim/site/site_neighbor.h"

enum {
    BURSTS_MAX = 4,
    LARGE_TAG_BYTES = 7000,
    BULK_WRITES = 16,
    BULK_BYTES = 8192,
    BLIPS = 3,
    COMMIT_FAILURES = 5,
};

/* TCP retransmits after 200, 600 and 1400 ms. Without stream repair, an outage of this length
 * therefore silences a link for longer than the election timeout of one second. */
#define BLIP_TIME (700 * MS)
#define REBALANCE_TIME (180 * SECOND) /* Every client agent rebalances within this time. */

static unsigned faults_running;
static unsigned web_services; /* number of "web" services registered so far */

uint64_t pick(uint64_t low, uint64_t high)
{
    return random_from(&site.random, low, high);
}

bool one_in(unsigned count)
{
    return pick(1, count) == 1;
}

uint64_t pick_duration(void)
{
    return one_in(3) ? pick(100 * MS, 10 * SECOND) : pick(10 * SECOND, 45 * SECOND);
}

unsigned pick_nodes(void)
{
    const unsigned all = (1U << site.node_count) - 1, servers = (1U << site.server_count) - 1;
    const unsigned any = (unsigned)pick(1, all);

    if (one_in(4)) {
        return 1U << pick(0, site.node_count - 1);
    }
    return one_in(3) && (any & ~servers) != 0 ? any & ~servers : any;
}

struct node *primary_or_first(void)
{
    for (struct node *node = site.databases; node < site.applications; node++) {
        if (node->patroni->role == ROLE_PRIMARY && !node->host->off &&
            node->identity == IDENTITY_OWN) {
            return node;
        }
    }
    return site.databases;
}

static void switch_over(void *context)
{
    const struct node *node = primary_or_first();

    (void)context;
    trace("%s is asked to switch over", node->host->name);
    node->patroni->switchover_requested = true;
}

void endure(uint64_t duration)
{
    if (!one_in(4)) {
        kernel_at(now + pick(0, duration), switch_over, NULL);
    }
    thread_sleep(duration);
}

/* --- faults --- */

void block(unsigned side, unsigned traffic)
{
    for (size_t a = 0; a < site.node_count; a++) {
        for (size_t b = 0; b < site.node_count; b++) {
            hosts[a].blocked[b] = (side >> a & 1) != (side >> b & 1) ? traffic : 0;
        }
    }
    site.partitioned = traffic != 0;
}

void partition(unsigned side, unsigned traffic, uint64_t duration)
{
    /* While TCP backs off after an earlier partition, only stream repair carries a connection. A
     * block of gossip would then cut the server port too, which the checks do not expect. */
    while (traffic == TRAFFIC_GOSSIP && net_server_port_backs_off()) {
        thread_sleep(100 * MS);
    }
    for (size_t i = 0; i < site.node_count; i++) {
        if ((side >> i & 1) != 0) {
            trace("%s is cut off: %s", hosts[i].name,
                  traffic == TRAFFIC_ALL      ? "all ports"
                  : traffic == TRAFFIC_GOSSIP ? "gossip"
                                              : "server port");
        }
    }
    block(side, traffic);
    endure(duration);
    if (traffic == TRAFFIC_ALL && !one_in(3)) {
        trace("gossip passes again");
        block(side, TRAFFIC_SERVER);
        thread_sleep(pick(SECOND, 10 * SECOND));
    }
    trace("the partition ends");
    block(0, 0);
}

static void fault_partition(void)
{
    const unsigned side = pick_nodes();
    const unsigned traffic = one_in(2) ? TRAFFIC_ALL : one_in(3) ? TRAFFIC_GOSSIP : TRAFFIC_SERVER;

    partition(side, traffic, pick_duration());
}

static void crash(void *context)
{
    const struct node *node = context;

    trace("%s crashes", node->host->name);
    process_kill(node->agent);
}

/* Simulates a rack that loses its network. Cuts off the primary's host, alone or with some other
 * client agents, for long enough that Patroni replaces the primary. The old primary's agent may
 * restart meanwhile, while it has a service registration that it has not been able to send to the
 * servers. */
static void fault_rack(void)
{
    struct node *node = primary_or_first();
    const unsigned others = one_in(4) ? 0 : pick_nodes() >> site.server_count << site.server_count;
    const unsigned traffic = one_in(3) ? TRAFFIC_SERVER : TRAFFIC_ALL;

    if (one_in(3)) {
        kernel_at(now + pick(20 * SECOND, 24 * SECOND), crash, node);
    }
    partition(others | 1U << node->host->index, traffic, pick(25 * SECOND, 45 * SECOND));
}

static void restart(void *context)
{
    node_start(context);
}

/* Stops the nodes in the bit mask `nodes`, and restarts them at different times within `duration`.
 * The node `lost`, which may be NULL, stays down for an additional LONG_OUTAGE. */
static void outage(unsigned nodes, const struct node *lost, uint64_t duration)
{
    const uint64_t how = pick(0, 3);

    for (size_t i = 0; i < site.node_count; i++) {
        struct node *node = &site.nodes[i];

        if ((nodes >> i & 1) == 0) {
            continue;
        }
        if (how == 0) {
            node_terminate(node);
        } else {
            node_kill(node, how > 1);
        }
        kernel_at(now + (node == lost ? duration + LONG_OUTAGE : pick(duration / 2, duration)),
                  restart, node);
    }
    endure(duration);
    thread_sleep(lost == NULL ? MS : LONG_OUTAGE + MS);
}

static void fault_restart(void)
{
    const unsigned nodes = pick_nodes();

    outage(nodes, NULL, pick_duration());
}

/* Cuts the power of one server or of all at once. Their disks hang first, so that they have writes
 * to lose. A single server has then applied entries that its log lacks. */
static void fault_power(void)
{
    const bool all = one_in(2);
    struct node *first = all ? site.nodes : &site.nodes[pick(0, site.server_count - 1)];
    const struct node *end = all ? site.clients : first + 1;

    endure(pick(5 * SECOND, 15 * SECOND));
    for (struct node *node = first; node < end; node++) {
        node->host->disk_hangs = true;
    }
    endure(pick(100 * MS, 5 * SECOND));
    for (struct node *node = first; node < end; node++) {
        node_kill(node, true);
        node->host->disk_hangs = false;
        kernel_at(now + pick(SECOND, 20 * SECOND), restart, node);
    }
    thread_sleep(20 * SECOND + MS);
}

/* A server dies while half of the others are down, so these never hear of it in gossip. */
static void fault_unseen(void)
{
    const size_t absent = site.server_count / 2;
    struct node *dead = &site.nodes[absent];
    struct buffer response = {0};
    char path[64];

    for (size_t i = 0; i <= absent; i++) {
        node_kill(&site.nodes[i], false);
    }
    thread_sleep(20 * SECOND);
    for (size_t i = 0; i < absent; i++) {
        node_start(&site.nodes[i]);
    }
    thread_sleep(9 * SECOND); /* Autopilot would remove the dead server later. */
    (void)snprintf(path, sizeof(path), "/v1/health/node/%.32s", dead->host->name);
    operate("GET", path, SLICE_EMPTY, &response);
    buffer_append_char(&response, '\0');
    if (strstr(response.data, "Agent not live") == NULL && check_exceeds(CHECK_DEAD, NEVER)) {
        fail("dead: %s is still passing after the other servers have returned", dead->host->name);
    }
    buffer_deinit(&response);
    node_start(dead);
}

/* Takes down the primary's host together with some other nodes. The other nodes return soon, but
 * the primary's host stays down for a long time. */
static void fault_blackout(void)
{
    const struct node *lost = primary_or_first();
    unsigned nodes = (unsigned)pick(0, (1U << site.node_count) - 1);

    /* Often take down all servers except the leader, which is then the only server that still knows
     * about the primary's host. */
    if (!one_in(3) && check_leader() != NULL) {
        nodes = ((1U << site.server_count) - 1) & ~(1U << check_leader()->host->index);
    }
    outage(nodes | 1U << lost->host->index, lost, pick(SECOND, 40 * SECOND));
}

void restore(const struct buffer *snapshot)
{
    trace("a snapshot is being restored");
    site.paused_until = one_in(2) ? now + pick(10 * SECOND, 20 * SECOND) : 0;
    site.restored_at = site.sessions_safe_since = NEVER;
    site.rewound = true;
    operate("PUT", "/v1/snapshot", buffer_slice(snapshot), NULL);
    site.restored_at = now;
    trace("the snapshot has been restored");
    /* Patroni compares its member key with the stored one, and so corrects a restored role. */
    for (struct node *node = site.databases; node < site.applications; node++) {
        node->patroni->published = ROLE_UNKNOWN;
    }
}

static void fault_restore(void)
{
    struct buffer snapshot = {0};

    operate("GET", "/v1/snapshot", SLICE_EMPTY, &snapshot);
    switch_over(NULL);
    thread_sleep(pick_duration());
    restore(&snapshot);
    buffer_deinit(&snapshot);
}

/* Replaces all servers with empty ones, whose indexes start again. Usually a backup is restored. */
static void fault_rebuild(void)
{
    struct buffer snapshot = {0};
    const bool power = one_in(2);

    operate("GET", "/v1/snapshot", SLICE_EMPTY, &snapshot);
    endure(pick_duration());
    site.sessions_safe_since = NEVER;
    site.rewound = true;
    for (struct node *node = site.nodes; node < site.clients; node++) {
        node_kill(node, power);
        node->generation++;
        if (node->patroni != NULL) {
            node->patroni->registered = ROLE_UNKNOWN;
        }
    }
    thread_sleep(pick(100 * MS, 15 * SECOND));
    trace("the servers are rebuilt");
    for (struct node *node = site.nodes; node < site.clients; node++) {
        node_start(node);
    }
    if (!one_in(3)) {
        restore(&snapshot);
    } else {
        check_data_lost();
        create_tokens();
    }
    /* The model of Patroni has no "initialize" key, so not even a restore brings its cluster. */
    send_agents_to_rebuilt_site();
    /* Registrations behind a load balancer are lost with the servers, as in Consul. The operator
     * has to make Patroni register again. */
    for (struct node *node = site.databases;
         site.setup == SETUP_BALANCER && node < site.applications; node++) {
        node->patroni->registered = ROLE_UNKNOWN;
    }
    buffer_deinit(&snapshot);
}

/* Writes large KV values to use up the space that the servers have preallocated for their logs, so
 * that a full disk takes effect. */
static void write_bulk(void *context)
{
    static const char value[BULK_BYTES];

    (void)context;
    for (unsigned i = 0; i < BULK_WRITES && check_leader() != NULL; i++) {
        (void)http_call(check_leader()->host, "PUT", "/v1/kv/bulk",
                        slice_from(value, sizeof(value)), OPERATOR_TIMEOUT, NULL);
    }
}

/* Makes the disks of some servers hang, or fills them if `hangs` is false. Usually picks the server
 * that the first application's agent is connected to, and otherwise a random set of servers. */
static void fault_disk(bool hangs)
{
    const unsigned any = (unsigned)pick(1, (1U << site.server_count) - 1);
    bool stalled = false;
    const unsigned used = net_servers_of(site.applications->agent, &stalled);
    const unsigned servers = one_in(3) || used == 0 ? any : used;

    for (size_t i = 0; i < site.server_count; i++) {
        if ((servers >> i & 1) != 0) {
            trace("the disk of %s %s", hosts[i].name, hangs ? "hangs" : "is full");
            *(hangs ? &hosts[i].disk_hangs : &hosts[i].disk_full) = true;
        }
    }
    if (!hangs && !one_in(3)) {
        (void)thread_start(write_bulk, NULL);
    }
    endure(pick_duration());
    trace("the disks are repaired");
    for (size_t i = 0; i < site.server_count; i++) {
        *(hangs ? &hosts[i].disk_hangs : &hosts[i].disk_full) = false;
    }
}

static void fault_full(void)
{
    fault_disk(false);
}

static void fault_hang(void)
{
    fault_disk(true);
}

void set_defect(struct node *node, enum defect defect, bool on)
{
    static const char *const texts[DEFECTS] = {"has a full disk", "has a hanging disk",
                                               "is cut off from the other servers",
                                               "is cut off from the leader"};
    const struct node *leader = check_leader();
    struct host *host = node->host;
    /* Stream repair bridges a blocked server port for ten seconds or more, so most cuts include
     * the gossip port. */
    const unsigned traffic = !on ? 0 : one_in(3) ? TRAFFIC_SERVER : TRAFFIC_ALL;

    trace("%s %s", host->name, on ? texts[defect] : "is repaired");
    host->disk_full = on && defect == DEFECT_FULL;
    host->disk_hangs = on && defect == DEFECT_HANG;
    for (const struct node *other = site.nodes; other < site.clients; other++) {
        const bool cut =
            defect == DEFECT_CUT_OFF || (defect == DEFECT_LEADER_LINK && other == leader);

        if (other != node && (cut || !on)) {
            host->blocked[other->host->index] = traffic;
            other->host->blocked[host->index] = traffic;
        }
    }
}

void crash_and_restart(void *context)
{
    node_kill(context, false);
    kernel_at(now + pick(MS, SECOND), restart, context);
}

/* Makes servers unable to serve while agents start, lose their server or rebalance. */
static void fault_unfit(void)
{
    const enum defect defect = (enum defect)pick(0, DEFECTS - 1);
    const bool rebalances = one_in(8), before = one_in(2);

    /* Blocking queries stay on the former server after a rebalance. */
    thread_sleep(rebalances && before ? REBALANCE_TIME : CONTACT_TIME_MAX);
    bool stalled = false;
    const unsigned used = net_servers_of(site.applications->agent, &stalled);
    const unsigned servers =
        one_in(3) || used == 0 ? (unsigned)pick(1, (1U << site.server_count) - 1) : used;
    const uint64_t duration =
        rebalances && !before ? REBALANCE_TIME : pick(5 * SECOND, 20 * SECOND);

    for (size_t i = 0; i < site.node_count; i++) {
        if ((servers >> i & 1) != 0) {
            set_defect(&site.nodes[i], defect, true);
        }
        if (!rebalances && one_in(4)) {
            kernel_at(now + pick(0, 3 * SECOND), crash_and_restart, &site.nodes[i]);
        }
    }
    if (defect == DEFECT_FULL) {
        (void)thread_start(write_bulk, NULL);
    }
    endure(duration);
    for (size_t i = 0; i < site.server_count; i++) {
        if ((servers >> i & 1) != 0) {
            set_defect(&site.nodes[i], defect, false);
        }
    }
}

static void fault_freeze(void)
{
    const struct node *node = primary_or_first();
    const uint64_t duration = pick_duration();

    trace("Patroni on %s freezes", node->host->name);
    node->patroni->process->stopped_until = now + duration;
    node->patroni->reported = HEALTH_UNKNOWN;

    thread_sleep(duration);
}

/* Suspends the server of the last application's agent, which gets only DNS queries, as SIGSTOP or a
 * paused virtual machine does. Its connections stay open. The primary changes just then. Sometimes
 * the server is then reset, and starts again with its old store. */
static void fault_suspend(void)
{
    thread_sleep(CONTACT_TIME_MAX);
    bool stalled = false;
    const unsigned used = net_servers_of(site.applications[APPLICATIONS - 1].agent, &stalled);
    struct node *server = &site.nodes[used == 0 ? 0 : __builtin_ctz(used)];
    const uint64_t duration = pick(3 * SECOND, 15 * SECOND);

    const struct node *primary = primary_or_first();

    switch_over(NULL);
    for (const uint64_t end = now + site.patroni.ttl; now < end; thread_sleep(MS)) {
        const struct node *successor = primary_or_first();

        if (successor != primary && successor->patroni->role == ROLE_PRIMARY) {
            break;
        }
    }
    trace("%s is suspended", server->host->name);
    server->agent->stopped_until = now + duration;
    thread_sleep(duration - MS);
    if (one_in(2)) {
        node_kill(server, false);
        node_start(server);
    }
    thread_sleep(MS);
}

/* Runs `count` bursts. Each burst registers BURST_NAMES new services, each with a tag of
 * `tag_bytes` bytes, and then sends one client agent DNS queries for all of them at once. */
static void bursts(unsigned count, int tag_bytes)
{
    const struct node *node = &site.applications[pick(0, APPLICATIONS - 1)];
    struct buffer body = {0};

    /* TCP may still be backing off after an earlier partition. Stream repair keeps such a
     * connection working, but its rate limit is too low for a burst. */
    while (net_server_port_backs_off()) {
        thread_sleep(100 * MS);
    }
    for (; count > 0; count--) {
        for (unsigned i = 0; i < BURST_NAMES; i++, web_services++) {
            buffer_clear(&body);
            buffer_printf(&body,
                          "{\"Node\":\"web%u\",\"Address\":\"10.1.0.1\",\"Service\":"
                          "{\"Service\":\"web%u\",\"Tags\":[\"%0*d\"]}}",
                          web_services, web_services, tag_bytes, 0);
            operate("PUT", "/v1/catalog/register", buffer_slice(&body), NULL);
        }
        trace("%s is asked for %d new names", node->host->name, BURST_NAMES);
        check_burst(node, web_services - BURST_NAMES);
    }
    buffer_deinit(&body);
}

/* Queries a client agent's DNS for many new services at once. Sometimes does so several times,
 * so that the agent's DNS mirror holds many hundreds of names. */
static void fault_burst(void)
{
    bursts(one_in(4) ? BURSTS_MAX : 1, 1);
}

/* Queries a client agent's DNS for so many services with large tags that they do not all fit in the
 * store of the agent's DNS mirror. */
static void fault_overflow(void)
{
    bursts(2, LARGE_TAG_BYTES);
}

/* Cuts off the leader several times, for less than an election timeout. */
static void fault_blip(void)
{
    for (unsigned i = 0; i < BLIPS; i++) {
        struct consensus_stats stats;

        /* A write before the outage makes the leader's last contact recent, and one during the
         * outage loses a packet at once. */
        operate("PUT", "/v1/kv/blip", SLICE_EMPTY, NULL);
        const struct node *leader = check_leader();

        consensus_stats(leader->consensus, &stats);
        trace("%s is cut off briefly", leader->host->name);
        block(1U << leader->host->index, TRAFFIC_ALL);
        (void)http_call(leader->host, "PUT", "/v1/kv/blip", SLICE_EMPTY, BLIP_TIME, NULL);
        block(0, 0);
        thread_sleep(pick(2 * SECOND, 3 * SECOND));
        check_leader_kept(leader, stats.term);
    }
}

void transfer_to(const struct node *server)
{
    struct consensus_peer peers[HOSTS_MAX];
    const size_t count = consensus_peers(server->consensus, peers, HOSTS_MAX);
    char target[TEXT_BYTES];

    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].name, server->host->name) == 0) {
            trace("the leadership is transferred to %s", server->host->name);
            (void)snprintf(target, sizeof(target), "/v1/operator/raft/transfer-leader?id=%s",
                           peers[i].id);
            operate("POST", target, SLICE_EMPTY, NULL);
        }
    }
}

/* Moves the leadership away and back, so that a server leads again after the session timers of its
 * earlier term would have expired. */
static void fault_transfer(void)
{
    const struct node *first = check_leader();
    const size_t other = (first->host->index + pick(1, site.server_count - 1)) % site.server_count;

    transfer_to(&site.nodes[other]);
    endure(pick(site.patroni.ttl, site.patroni.ttl + 5 * SECOND));
    transfer_to(first);
    thread_sleep(site.patroni.loop_wait +
                 SECOND); /* Every Patroni renews its session within this time. */
}

static bool key_writer_runs;

/* Writes new keys in quick succession, so that the servers' transactions span several batches, and
 * reads each key back through any server. */
static void write_keys(void *context)
{
    static unsigned count;
    char key[32], text[TEXT_BYTES];

    (void)context;
    while (key_writer_runs) {
        const struct node *writer = &site.nodes[pick(0, site.server_count - 1)];

        (void)snprintf(key, sizeof(key), "keys/%u", ++count);
        /* This transaction fails, because the key does not exist yet. It would succeed on a server
         * that applied it again after the next write. */
        (void)snprintf(text, sizeof(text),
                       "[{\"KV\":{\"Verb\":\"get\",\"Key\":\"%s\"}},"
                       "{\"KV\":{\"Verb\":\"set\",\"Key\":\"%s/again\"}}]",
                       key, key);
        (void)http_call(writer->host, "PUT", "/v1/txn", slice_from_text(text), SECOND, NULL);
        (void)snprintf(text, sizeof(text), "/v1/kv/%s", key);
        if (http_call(writer->host, "PUT", text, SLICE_EMPTY, SECOND, NULL) == 200) {
            check_read(&site.nodes[pick(0, site.server_count - 1)], key);
        }
        check_states();
        thread_sleep(pick(MS, 100 * MS));
    }
    faults_running--;
}

/* Makes the commits of one server after another fail for a moment, under a load of writes. Some of
 * these servers also crash. */
static void fault_commit(void)
{
    key_writer_runs = true;
    faults_running++;
    (void)thread_start(write_keys, NULL);
    for (unsigned i = 0; i < COMMIT_FAILURES; i++) {
        struct node *node = &site.nodes[pick(0, site.server_count - 1)];

        thread_sleep(pick(SECOND, 2 * SECOND));
        trace("the commits of %s fail", node->host->name);
        node->host->commits_fail = true;
        thread_sleep(pick(100 * MS, 2 * SECOND));
        node->host->commits_fail = false;
        if (one_in(3)) {
            crash_and_restart(node);
        }
    }
    thread_sleep(2 * SECOND);
    key_writer_runs = false;
}

/* --- the lists of faults --- */

/* Two faults can overlap if they are of different kinds, and neither is KIND_ALONE. */
enum kind { KIND_ALONE, KIND_NETWORK, KIND_PROCESS, KIND_STATE, KIND_DISK, KIND_PATRONI };

struct fault {
    const char *name;
    void (*inject)(void);
    enum kind kind;
};

static struct fault faults[] = {
    {"partition", fault_partition, KIND_NETWORK},
    {"rack", fault_rack, KIND_NETWORK},
    {"restart", fault_restart, KIND_PROCESS},
    {"blackout", fault_blackout, KIND_PROCESS},
    {"restore", fault_restore, KIND_STATE},
    {"rebuild", fault_rebuild, KIND_ALONE},
    {"full", fault_full, KIND_DISK},
    {"hang", fault_hang, KIND_DISK},
    {"unfit", fault_unfit, KIND_ALONE},
    {"freeze", fault_freeze, KIND_PATRONI},
    {"burst", fault_burst, KIND_ALONE},
    {"overflow", fault_overflow, KIND_ALONE},
};

/* These faults run only if they are selected with --fault. */
static struct fault server_faults[] = {
    {"blip", fault_blip, KIND_ALONE},       {"transfer", fault_transfer, KIND_ALONE},
    {"commit", fault_commit, KIND_ALONE},   {"move", fault_move, KIND_ALONE},
    {"reuse", fault_reuse, KIND_ALONE},     {"suspend", fault_suspend, KIND_ALONE},
    {"replace", fault_replace, KIND_ALONE}, {"lag", fault_lag, KIND_ALONE},
    {"power", fault_power, KIND_ALONE},     {"forge", fault_forge, KIND_ALONE},
    {"unseen", fault_unseen, KIND_ALONE},   {"damage", fault_damage, KIND_ALONE},
    {"errors", fault_errors, KIND_ALONE},   {"readers", fault_readers, KIND_ALONE},
    {"doubt", fault_doubt, KIND_ALONE},     {"change", fault_change, KIND_ALONE},
    {"fleet", fault_fleet, KIND_ALONE},     {"crowd", fault_crowd, KIND_ALONE},
    {"size", fault_size, KIND_ALONE},       {"backup", fault_backup, KIND_ALONE},
    {"names", fault_names, KIND_ALONE},     {"empty", fault_empty, KIND_ALONE},
    {"entries", fault_entries, KIND_ALONE}, {"late", fault_late, KIND_ALONE},
    {"removal", fault_removal, KIND_ALONE}, {"overdue", fault_overdue, KIND_ALONE},
};

/* These faults run with the probes. The last seven run only if they are selected. */
static struct fault probed_faults[] = {
    {"slow", fault_slow, KIND_DISK},
    {"election", fault_election, KIND_DISK},
    {"checkpoints", fault_checkpoints, KIND_DISK},
    {"stall", fault_stall, KIND_DISK},
    {"frozen", fault_frozen, KIND_DISK},
    {"reboot", fault_reboot, KIND_ALONE},
    {"gossip", fault_gossip, KIND_NETWORK},
    {"isolate", fault_isolate, KIND_ALONE},
    {"link", fault_link, KIND_ALONE},
    {"snapshot", fault_snapshot, KIND_ALONE},
    {"starve", fault_starve, KIND_ALONE},
    {"star", fault_star, KIND_ALONE},
    {"small", fault_small, KIND_ALONE},
    {"fill", fault_fill, KIND_ALONE},
    {"stutter", fault_stutter, KIND_ALONE},
};

enum {
    FAULTS = sizeof(faults) / sizeof(faults[0]),
    SERVER_FAULTS = sizeof(server_faults) / sizeof(server_faults[0]),
    PROBED_FAULTS = sizeof(probed_faults) / sizeof(probed_faults[0]),
};

static struct fault *fault_among(struct fault *list, size_t count, const char *name)
{
    for (size_t i = 0; i < count && name != NULL; i++) {
        if (strcmp(list[i].name, name) == 0) {
            return &list[i];
        }
    }
    return NULL;
}

static struct fault *fault_named(const char *name)
{
    struct fault *fault = fault_among(faults, FAULTS, name);

    fault = fault != NULL ? fault : fault_among(server_faults, SERVER_FAULTS, name);
    return fault != NULL ? fault : fault_among(probed_faults, PROBED_FAULTS, name);
}

static struct fault *pick_fault(void)
{
    return site.probes && one_in(2) ? &probed_faults[pick(0, PROBED_FAULTS - 8)]
                                    : &faults[pick(0, FAULTS - 1)];
}

bool fault_exists(const char *name)
{
    return fault_named(name) != NULL;
}

void fault_prepare(void)
{
    const struct fault *fault = fault_named(site.only_fault);

    site.probes |= fault_among(probed_faults, PROBED_FAULTS, site.only_fault) != NULL;
    site.replicating = fault != NULL && fault->inject == fault_readers;
    if (site.replicating) {
        site.rule = true;
        site.setup = SETUP_AGENTS;
    }
    site.changes = fault != NULL && fault->inject == fault_change;
    site.rule |= site.changes || (fault != NULL && fault->inject == fault_names);
    site.fleet = fault != NULL && fault->inject == fault_fleet;
    if (site.fleet && site.seed % 3 != 0) {
        site.session_check_grace = 15 * SECOND;
    }
    site.acl |= fault != NULL && fault->inject == fault_forge;
    if (fault != NULL && fault->inject == fault_entries) {
        /* These checks allow a write less time than the restore takes. */
        site.skipped_checks |= 1U << CHECK_MOVE | 1U << CHECK_WRITES;
    }
    site.starved = fault != NULL && fault->inject == fault_starve;
    site.starved |= fault != NULL && fault->inject == fault_stutter && site.seed % 4 != 0;
    if (fault != NULL && fault->inject == fault_removal) {
        site.size = site.seed % 3 == 1 ? 3 : 5;
        site.starved = site.seed % 2 == 0;
    }
    if (fault != NULL && fault->inject == fault_size) {
        site.size = site.seed % 3 == 0 ? 5 : 3;
        site.min_quorum = site.seed % 12 >= 6 ? site.size : 0;
        site.starved = site.seed % 2 == 0;
    }
    site.snapshots =
        fault != NULL && (fault->inject == fault_commit || fault->inject == fault_power ||
                          (fault->inject == fault_damage && site.seed % 3 != 0) ||
                          (fault->inject == fault_errors && site.seed % 3 != 0));
    if (fault != NULL && fault->inject == fault_small) {
        site.disk_bytes = (uint64_t)64 * MIB << (site.seed + 2) % 3; /* Seed 1 is the quickest. */
    }
    if (fault != NULL && fault->inject == fault_fill) {
        site.disk_bytes = (uint64_t)64 * MIB;
        site.unlimited = true;
    }
    /* The promise of availability is made for Patroni's default ttl and retry_timeout. The other
     * runs use shorter ones, which makes failovers more frequent. */
    site.patroni.ttl = site.probes ? 30 * SECOND : 20 * SECOND;
    site.patroni.retry_timeout = site.probes ? 10 * SECOND : 5 * SECOND;
    site.patroni.loop_wait = site.probes && one_in(2) ? 10 * SECOND : 2 * SECOND;
}

/* --- episodes --- */

static void fault_main(void *context)
{
    ((const struct fault *)context)->inject();
    faults_running--;
}

static void fault_start(struct fault *fault)
{
    trace("fault: %s", fault->name);
    faults_running++;
    (void)thread_start(fault_main, fault);
}

void fault_episode(void)
{
    struct fault *first = site.only_fault != NULL ? fault_named(site.only_fault) : pick_fault();
    struct fault *second = pick_fault();

    fault_start(first);
    if (site.only_fault == NULL && first->kind != KIND_ALONE && second->kind != KIND_ALONE &&
        first->kind != second->kind) {
        thread_sleep(pick(0, 10 * SECOND));
        fault_start(second);
    }
    while (faults_running > 0) {
        thread_sleep(100 * MS);
    }
}
