/* Tests that a site keeps the voters that it needs. Servers reboot, get signals and are replaced,
 * between restores and changes of the disks' speed. Never more than a minority is down, and the
 * others must commit a write before any of those returns. That must also hold if an operator asks
 * for the removal of any server meanwhile. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus.h"
#include "tests/sim/site/site_fault.h"

enum { ROUNDS = 5 };

#define PROGRESS_TIME_MAX (120 * SECOND)
#define SLOW_SYNC_TIME (2 * SECOND)
#define SHORT_ABSENCE (10 * SECOND) /* Autopilot does not act on an absence that ends by then. */

/* Sets of servers. The hosts outside `members` are spare, and `down` is a minority of `members`. */
static unsigned members, down;
/* The servers that are down and may have lost their votes, because two were away together. */
static unsigned removable;
static unsigned returned;   /* the server that has returned last, or its replacement */
static uint64_t stopped_at; /* when a server was last stopped */
static bool slow_disks;

static size_t count_of(unsigned set)
{
    return (size_t)__builtin_popcount(set);
}

static unsigned all_servers(void)
{
    return (1U << site.server_count) - 1;
}

/* `set` must not be empty. */
static struct node *pick_among(unsigned set)
{
    for (;;) {
        struct node *server = &site.nodes[pick(0, site.server_count - 1)];

        if ((set & node_bit(server)) != 0) {
            return server;
        }
    }
}

const struct node *running_leader(void)
{
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        if (node_runs(server) && server->consensus != NULL &&
            consensus_is_leader(server->consensus)) {
            return server;
        }
    }
    return NULL;
}

/* Repeats a request until a leader has served it. */
static void require(const char *method, const char *target, struct slice body,
                    struct buffer *response)
{
    for (const uint64_t end = now + PROGRESS_TIME_MAX; now < end; thread_sleep(200 * MS)) {
        const struct node *leader = running_leader();

        if (leader != NULL &&
            http_call(leader->host, method, target, body, LONG_OUTAGE, response) == 200) {
            return;
        }
    }
    if (check_exceeds(CHECK_VOTER, 1)) {
        fail("voter: %s %s keeps failing, although %zu of %zu servers run", method, target,
             count_of(members & ~down), site.size);
    }
}

static bool read_id(const struct node *server, char id[UUID_TEXT_BYTES + 1])
{
    char path[sizeof(server->host->directory) + TEXT_BYTES];

    (void)snprintf(path, sizeof(path), "%s/node-id", server->host->directory);
    FILE *file = fopen(path, "r");

    if (file == NULL) {
        return false;
    }
    const bool found = fgets(id, UUID_TEXT_BYTES + 1, file) != NULL;

    (void)fclose(file);
    return found;
}

/* The list may still show a predecessor with the same name, so the ID must match too. */
static bool has_vote(const struct node *server)
{
    const struct node *leader = running_leader();
    struct consensus_peer peers[HOSTS_MAX];
    char id[UUID_TEXT_BYTES + 1];
    bool votes = false;

    if (read_id(server, id) && leader != NULL) {
        const size_t count = consensus_peers(leader->consensus, peers, HOSTS_MAX);

        for (size_t i = 0; i < count; i++) {
            votes |= peers[i].voter && strstr(id, peers[i].id) != NULL;
        }
    }
    return votes;
}

/* Waits for a server's vote, as the manual tells an operator to do. */
static void await_vote(const struct node *server)
{
    for (const uint64_t end = now + PROGRESS_TIME_MAX; !has_vote(server); thread_sleep(SECOND)) {
        if (now > end) {
            fail("voter: %s gets no vote", server->host->name);
            return;
        }
    }
    require("PUT", "/v1/kv/size", SLICE_EMPTY, NULL); /* This commits the promotion too. */
}

static void start_empty(struct node *server)
{
    trace("%s gets an empty data directory", server->host->name);
    server->generation++;
    node_start(server);
    await_vote(server);
}

/* Sends SIGTERM to a set of servers at once, and waits for their end. */
static void terminate(unsigned set)
{
    for (struct node *server = site.nodes; server < site.clients; server++) {
        if ((set & node_bit(server)) != 0) {
            node_terminate(server);
        }
    }
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        for (const uint64_t end = now + PROGRESS_TIME_MAX;
             (set & node_bit(server)) != 0 && node_runs(server); thread_sleep(100 * MS)) {
            if (now > end) {
                fail("exit: %s ignores SIGTERM", server->host->name);
                return;
            }
        }
    }
}

/* Terminates random members until the site has its intended size. */
static void retire_surplus(void)
{
    const unsigned before = members;

    while (count_of(members) > site.size) {
        members &= ~node_bit(pick_among(members));
    }
    terminate(before & ~members);
}

/* Adds servers on the spare hosts, and then retires as many, as an autoscaling group does. */
static void replace_group(void)
{
    do {
        struct node *server = pick_among(all_servers() & ~members);

        start_empty(server);
        members |= node_bit(server);
    } while (members != all_servers() && one_in(2));
    retire_surplus();
}

/* Stops servers until `count` are down. The one that has just returned is mostly needed. */
static void stop_servers(size_t count)
{
    while (count_of(down) < count) {
        struct node *server = pick_among(members & ~down & ~(one_in(4) ? 0 : returned));

        down |= node_bit(server);
        stopped_at = now;
        if (one_in(3)) {
            terminate(node_bit(server));
        } else {
            node_kill(server, one_in(2));
        }
    }
}

static bool has_intended_size(void)
{
    const struct node *leader = running_leader();
    struct consensus_peer peers[HOSTS_MAX];

    return leader != NULL && consensus_peers(leader->consensus, peers, HOSTS_MAX) <= site.size;
}

/* An empty server takes a dead one's name at a new address. The dead one remains a voter until
 * autopilot removes it. */
static void replace_elsewhere(struct node *server)
{
    static unsigned moves;
    struct host *unused = &hosts[HOSTS_MAX + moves++];
    const unsigned number = unused->address_number;

    node_kill(server, true);
    net_set_address(unused, server->host->address_number);
    net_set_address(server->host, number);
    trace("%s gets the address %s", server->host->name, server->host->address);
    start_empty(server);
    for (const uint64_t end = now + PROGRESS_TIME_MAX; !has_intended_size(); thread_sleep(SECOND)) {
        if (now > end) {
            fail("voter: the predecessor of %s is not removed", server->host->name);
            return;
        }
    }
    require("PUT", "/v1/kv/size", SLICE_EMPTY, NULL); /* This commits the removal too. */
}

/* A server that is down returns, or is replaced. */
static void bring_back(void)
{
    struct node *server = pick_among(down);
    const bool replaces = one_in(3);

    if (count_of(down) > 1 && site.min_quorum == 0 &&
        (replaces || slow_disks || now - stopped_at > SHORT_ABSENCE)) {
        removable = down;
    }
    returned = node_bit(server);
    down &= ~returned;
    if (replaces && one_in(3)) {
        start_empty(server);
    } else if (replaces) {
        replace_elsewhere(server);
    } else {
        node_start(server);
    }
    if ((removable & node_bit(server)) != 0) {
        thread_sleep(2 * CONTACT_TIME_MAX); /* The leader may not have noticed the return yet. */
        await_vote(server);
        removable &= ~node_bit(server);
    }
}

/* Keeps one server away for long enough that autopilot finds it dead. */
static void reboot_one(void)
{
    stop_servers(1);
    thread_sleep(pick(25 * SECOND, 45 * SECOND));
    bring_back();
    thread_sleep(pick(0, 5 * SECOND));
}

static void set_disks(bool slow)
{
    slow_disks = slow;
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].sync_time = slow && !one_in(4) ? pick(200 * MS, SLOW_SYNC_TIME) : 0;
        trace("the syncs of %s take %" PRIu64 " ms", hosts[i].name, hosts[i].sync_time / MS);
    }
}

void fault_size(void)
{
    struct buffer snapshot = {0};

    members = all_servers();
    site.sessions_safe_since = NEVER;
    /* The other hosts have no influence on the voters, and would only slow the run down. */
    for (struct node *node = site.clients; node < site.nodes + site.node_count; node++) {
        node_kill(node, true);
    }
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        await_vote(server);
    }
    require("GET", "/v1/snapshot", SLICE_EMPTY, &snapshot);
    retire_surplus();
    for (unsigned round = 0; round < ROUNDS; round++) {
        set_disks(one_in(3));
        if (members != all_servers() && one_in(2)) {
            replace_group();
        }
        if (down == 0 && one_in(2)) {
            reboot_one();
        }
        stop_servers(site.size / 2);
        require("PUT", "/v1/kv/size", SLICE_EMPTY, NULL);
        if (one_in(4)) {
            trace("a snapshot is being restored");
            require("PUT", "/v1/snapshot", buffer_slice(&snapshot), NULL);
        }
        thread_sleep(pick_duration());
        do {
            bring_back();
        } while (down != 0 && (one_in(2) || round == ROUNDS - 1));
        thread_sleep(pick(0, one_in(2) ? 5 * SECOND : 15 * SECOND));
    }
    set_disks(false);
    for (struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        node_start(node);
    }
    buffer_deinit(&snapshot);
}

/* --- requests to remove a server --- */

enum { REMOVAL_ROUNDS = 6 };

static unsigned requests_open;

/* Takes a server out of service, often in a way that leaves its connections open. */
static void break_server(struct node *server)
{
    down |= node_bit(server);
    if (one_in(3)) {
        trace("%s freezes", server->host->name);
        server->agent->stopped_until = now + 100 * LONG_OUTAGE;
    } else if (one_in(2)) {
        set_defect(server, DEFECT_HANG, true);
    } else {
        node_kill(server, one_in(2));
    }
}

/* Repeats a request through the servers that work, until one has served it. */
static void require_of_the_rest(const char *method, const char *target)
{
    for (const uint64_t end = now + PROGRESS_TIME_MAX; now < end; thread_sleep(200 * MS)) {
        struct buffer response = {0};
        const int status = http_call(pick_among(members & ~down)->host, method, target, SLICE_EMPTY,
                                     2 * OPERATOR_TIMEOUT, &response);

        buffer_append_char(&response, '\0');
        const bool served = status == 200 || strstr(response.data, "was not found") != NULL;

        buffer_deinit(&response);
        if (served) {
            return;
        }
    }
    if (check_exceeds(CHECK_VOTER, 1)) {
        fail("voter: %s %s keeps failing after a request to remove a server", method, target);
    }
}

static void put_removal(const struct node *server, char *target, size_t target_bytes)
{
    char id[UUID_TEXT_BYTES + 1] = "";

    (void)read_id(server, id);
    (void)snprintf(target, target_bytes, "/v1/operator/raft/peer?id=%s", id);
}

static void request_leave(struct node *server)
{
    server->wanted = false;
    const int status =
        http_call(server->host, "PUT", "/v1/agent/leave", SLICE_EMPTY, LONG_OUTAGE, NULL);

    trace("the leave of %s has the status %d", server->host->name, status);
    if (status == 200) {
        members &= ~node_bit(server);
        node_kill(server, false);
        return;
    }
    thread_sleep(5 * SECOND);
    if (!node_runs(server) && check_exceeds(CHECK_VOTER, 1)) {
        fail("voter: %s has stopped, although its leave has failed", server->host->name);
    }
}

/* Asks for the removal of the working server `context` with leave or remove-peer. */
static void request_removal(void *context)
{
    struct node *server = context;
    const struct host *via = pick_among(members & ~down)->host;
    char target[TEXT_BYTES];

    if (one_in(2)) {
        request_leave(server);
    } else {
        put_removal(server, target, sizeof(target));
        trace("remove-peer of %s has the status %d", server->host->name,
              http_call(via, "DELETE", target, SLICE_EMPTY, LONG_OUTAGE, NULL));
    }
    requests_open--;
}

static void remove_working_servers(void)
{
    for (size_t count = pick(1, site.server_count / 2); count > 0; count--) {
        break_server(pick_among(members & ~down));
    }
    thread_sleep(pick(0, one_in(2) ? 100 * MS : 8 * SECOND));
    /* Each of several requests may be harmless by itself. */
    for (unsigned asked = 0; asked == 0 || (asked != (members & ~down) && one_in(2));) {
        struct node *server = pick_among(members & ~down & ~asked);

        asked |= node_bit(server);
        requests_open++;
        (void)thread_start(request_removal, server);
    }
    while (requests_open > 0) {
        thread_sleep(100 * MS);
    }
}

/* force-leave removes only a server that gossip has found failed. Others fail just before the
 * request, so that the site needs that server again when it returns. */
static void force_out_a_rebooting_server(void)
{
    struct node *server = pick_among(members);
    char target[TEXT_BYTES];

    node_kill(server, false);
    thread_sleep(CONTACT_TIME_MAX);
    require("PUT", "/v1/kv/size", SLICE_EMPTY, NULL);
    const struct node *leader = running_leader();

    leader = leader != NULL ? leader : pick_among(members & ~node_bit(server));
    while (count_of(down) < site.server_count / 2) {
        break_server(pick_among(members & ~down & ~node_bit(server) & ~node_bit(leader)));
    }
    (void)snprintf(target, sizeof(target), "/v1/agent/force-leave/%s", server->host->name);
    (void)http_call(leader->host, "PUT", target, SLICE_EMPTY, SECOND, NULL);
    thread_sleep(pick(SECOND, 5 * SECOND));
    node_start(server);
}

/* Restarts the servers that are down or have lost their votes, and waits until all vote. */
static void repair_all(void)
{
    for (struct node *server = site.nodes; server < site.clients; server++) {
        if ((down & node_bit(server)) != 0) {
            node_kill(server, false);
            server->host->disk_hangs = false;
        }
    }
    for (struct node *server = site.nodes; server < site.clients; server++) {
        if (!has_vote(server)) {
            node_kill(server, false);
        }
        node_start(server);
    }
    members = all_servers();
    down = 0;
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        await_vote(server);
    }
    thread_sleep(CONTACT_TIME_MAX);
}

void fault_removal(void)
{
    char target[TEXT_BYTES];

    site.sessions_safe_since = NEVER;
    for (struct node *node = site.clients; node < site.nodes + site.node_count; node++) {
        node_kill(node, true);
    }
    repair_all();
    for (unsigned round = 0; round < REMOVAL_ROUNDS; round++) {
        if (round % 2 == 0) {
            remove_working_servers();
        } else {
            force_out_a_rebooting_server();
        }
        require_of_the_rest("PUT", "/v1/kv/size");
        /* The check must not obstruct the repair. */
        put_removal(pick_among(down), target, sizeof(target));
        require_of_the_rest("DELETE", target);
        repair_all();
    }
    for (struct node *node = site.clients; node < site.nodes + site.node_count; node++) {
        node_start(node);
    }
}
