/* Starts and stops the agents of the site simulator, and replaces the few functions through which
 * agents in one real process would disturb each other. */

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/daemon/role.h"
#include "tests/sim/site/site.h"

#define RESTART_DELAY SECOND

enum { MULTIPLIER_MAX = 10 };

static struct patroni patronis[DATABASES];
/* The generator of the random settings, and the raft_multiplier of all servers, or 0 if each server
 * draws its own. */
static uint64_t settings_random;
static unsigned common_multiplier;

static unsigned pick_setting(unsigned low, unsigned high)
{
    return (unsigned)random_from(&settings_random, low, high);
}

void nodes_create(void)
{
    const size_t servers = site.server_count;
    const size_t first = site.combined ? servers - DATABASES : servers; /* the first database */

    settings_random = site.seed << 32;
    common_multiplier = pick_setting(0, 2) == 0 ? pick_setting(1, MULTIPLIER_MAX) : 0;
    site.node_count = first + DATABASES + APPLICATIONS;
    site.clients = &site.nodes[servers];
    site.databases = &site.nodes[first];
    site.applications = site.databases + DATABASES;
    for (unsigned i = 0; i < ALL_HOSTS; i++) {
        const bool database = i >= first && i < first + DATABASES;
        const size_t before = i < servers ? 0 : database ? servers : first + DATABASES;

        hosts[i].index = i;
        hosts[i].disk_bytes = i < servers ? site.disk_bytes : 0;
        net_set_address(&hosts[i], i);
        (void)snprintf(hosts[i].name, sizeof(hosts[i].name), "%s%u",
                       i < servers ? "s"
                       : database  ? "db"
                                   : "app",
                       (unsigned char)(i - before + 1));
        site.nodes[i] = (struct node){.host = &hosts[i],
                                      .server = i < servers,
                                      .multiplier = 1,
                                      .patroni = database ? &patronis[i - first] : NULL};
        memcpy(site.nodes[i].first_name, hosts[i].name, sizeof(hosts[i].name));
    }
}

static struct node *node_current(void)
{
    return &site.nodes[process_current()->host->index];
}

bool node_runs(const struct node *node)
{
    return node->agent != NULL && !node->agent->dead;
}

bool node_responds(const struct node *node)
{
    return node_runs(node) && now >= node->agent->stopped_until;
}

unsigned node_bit(const struct node *node)
{
    return 1U << node->host->index;
}

unsigned node_voters(const struct node *server)
{
    struct consensus_peer peers[HOSTS_MAX];
    const size_t count = consensus_peers(server->consensus, peers, HOSTS_MAX);
    unsigned voters = 0;

    for (size_t i = 0; i < count; i++) {
        for (const struct node *node = site.nodes; node < site.clients; node++) {
            voters |=
                peers[i].voter && strcmp(peers[i].name, node->host->name) == 0 ? node_bit(node) : 0;
        }
    }
    return voters;
}

/* Appends settings that are drawn at each start of a server, as if an operator changed them one
 * server at a time. */
static void node_put_random_settings(struct buffer *out, struct node *node)
{
    node->multiplier = common_multiplier != 0 ? common_multiplier : pick_setting(1, MULTIPLIER_MAX);
    trace("%s has raft_multiplier %u", node->host->name, node->multiplier);
    buffer_printf(out, "performance { raft_multiplier = %u\n", node->multiplier);
    buffer_printf(out, "rpc_hold_timeout = \"%us\" }\n", pick_setting(3, 15));
    buffer_printf(out, "autopilot { server_stabilization_time = \"%us\"\n", pick_setting(1, 15));
    buffer_printf(out, "max_trailing_logs = %u }\n", pick_setting(50, 1000));
    if (!site.snapshots && pick_setting(0, 1) == 0) {
        buffer_printf(out, "raft_snapshot_threshold = %u\n", pick_setting(16, 256));
        buffer_printf(out, "raft_snapshot_interval = \"%us\"\n", pick_setting(1, 30));
        buffer_printf(out, "raft_trailing_logs = %u\n", pick_setting(1, 256));
    }
}

/* Appends the definitions of a database's services for the primary and for a replica. */
static void node_put_services(struct buffer *out, const struct host *host)
{
    for (int primary = 0; primary < 2; primary++) {
        const char *role = primary ? "primary" : "replica";

        buffer_printf(out, "services { name = \"" SCOPE "\"\nid = \"%s\"\nport = 5432\n", role);
        buffer_printf(out, "tags = [\"%s\"]\n", primary ? "master" : "replica");
        if (site.acl) {
            buffer_append_text(out, "token = \"" TOKEN_PATRONI "\"\n");
        }
        if (primary) {
            buffer_append_text(out, "meta { patroni-leader-key = \"" LEADER_KEY "\"\n");
            buffer_printf(out, "patroni-member = \"%s\" }\n", host->name);
        }
        buffer_printf(out, "check { http = \"http://%s:%d/%s\"\ninterval = \"5s\" } }\n",
                      host->address, PORT_REST, role);
    }
}

/* Appends the node's configuration to `out`, as an -hcl command-line argument. Every setting that
 * is not listed here keeps its default value, including all timeouts. */
static void node_put_config(struct buffer *out, struct node *node)
{
    buffer_printf(out, "-hcl=node_name = \"%s\"\nbind_addr = \"%s\"\ndata_dir = \"",
                  node->host->name, node->host->address);
    buffer_append_text(out, node->host->directory);
    buffer_append_text(out, "\"\nretry_interval = \"1s\"\nretry_join = [");
    for (size_t i = 0; i < site.server_count; i++) {
        buffer_printf(out, "\"%s\",", hosts[i].address);
    }
    buffer_append_text(out, "]\n");
    if (node->server) {
        buffer_printf(out, "server = true\nbootstrap_expect = %zu\n",
                      site.size != 0 ? site.size : site.server_count);
        buffer_append_text(out, "ports { serf_wan = -1 }\n");
        buffer_printf(out, "primary_follows_lock = %s\n", site.rule ? "true" : "false");
    }
    if (site.acl) {
        buffer_append_text(out, "acl { enabled = true\ndefault_policy = \"deny\"\ntokens {\n"
                                "agent = \"" TOKEN_AGENT "\"\ndns = \"" TOKEN_DNS "\"\n");
        buffer_printf(out, "initial_management = \"%s\" } }\n",
                      node->server ? TOKEN_MANAGEMENT : "");
    }
    if (node->patroni != NULL && site.setup == SETUP_FILES) {
        node_put_services(out, node->host);
    }
    if (node->server && site.session_check_grace != 0) {
        buffer_printf(out, "session_check_grace = \"%us\"\n",
                      (unsigned)(site.session_check_grace / SECOND));
    }
    if (node->server && site.size != 0) {
        buffer_append_text(out, "leave_on_terminate = true\n");
    }
    if (node->server && site.min_quorum != 0) {
        buffer_printf(out, "autopilot { min_quorum = %zu }\n", site.min_quorum);
    }
    if (node->server && site.unlimited) {
        buffer_append_text(out, "limits { state_max_size = 1073741824 }\n");
    }
    if (node->server && site.snapshots) {
        buffer_append_text(out, "raft_snapshot_threshold = 32\nraft_snapshot_interval = \"1s\"\n"
                                "raft_trailing_logs = 1\n");
    }
    if (node->server && site.random_settings) {
        node_put_random_settings(out, node);
    } else if (node->server && site.starved) {
        node->multiplier = 5;
        buffer_append_text(out, "performance { raft_multiplier = 5 }\n");
    }
    buffer_append_char(out, '\0');
}

void node_run_agent(char *argument)
{
    const struct host *host = process_current()->host;
    struct config *config;
    struct errmsg err;

    if (config_load(1, &argument, &config, &err) != 0) {
        fail("the configuration of %s is invalid: %s", host->name, err.text);
        return;
    }
    (void)(config->server ? server_run(config) : client_run(config));
}

void node_agent_main(void *context)
{
    struct buffer argument = {0};

    node_put_config(&argument, context);
    node_run_agent(argument.data);
}

/* Restarts an agent that has exited, as a service manager does. */
static void node_supervise(void *context)
{
    struct node *node = context;

    if (node->wanted && !node_runs(node)) {
        node_start(node);
    }
    kernel_at(now + RESTART_DELAY, node_supervise, node);
}

void node_start_agent(struct node *node)
{
    struct patroni *patroni = node->patroni;

    if (node->agent == NULL) {
        kernel_at(now + RESTART_DELAY, node_supervise, node);
    }
    node->host->off = false;
    node->wanted = true;
    if (!node_runs(node)) {
        trace("%s starts", node->host->name);
        node->consensus = NULL;
        node->started_at = now;
        (void)snprintf(node->host->directory, sizeof(node->host->directory), "%s/%s-%u",
                       site.directory, node->first_name, node->generation);
        node->terminated = false;
        node->agent = process_start(node->host, node_agent_main, node);
        check_started(node);
        if (patroni != NULL) {
            patroni->reported = HEALTH_UNKNOWN;
        }
    }
}

void node_start(struct node *node)
{
    struct patroni *patroni = node->patroni;

    node_start_agent(node);
    if (patroni != NULL && (patroni->process == NULL || patroni->process->dead)) {
        patroni->process = process_start(node->host, patroni_main, node);
    }
}

void node_kill(struct node *node, bool power)
{
    trace("%s %s", node->host->name, power ? "loses power" : "is killed");
    node->wanted = false;
    node->host->off |= power;
    process_kill(node->agent);
    if (power) {
        power_fail(node->host);
    }
    if (power && node->patroni != NULL) {
        process_kill(node->patroni->process);
    }
}

void node_terminate(struct node *node)
{
    trace("%s gets SIGTERM", node->host->name);
    node->wanted = false;
    if (node_runs(node)) {
        node->terminated = true;
        site.sessions_safe_since = NEVER;
        loop_signal(node->agent, SIGTERM);
    }
}

/* --- access for the checks --- */

WRAP(int, consensus_start,
     (struct consensus * consensus, struct membership *membership, struct errmsg *err))
{
    const int rc = REAL(consensus_start)(consensus, membership, err);

    /* A server of the second cluster may run on the host of a node. */
    node_current()->consensus =
        rc == 0 && node_current()->agent == process_current() ? consensus : NULL;
    return rc;
}

WRAP(void, consensus_stop, (struct consensus * consensus))
{
    node_current()->consensus = NULL;
    REAL(consensus_stop)(consensus);
}

/* --- failing commits. A transaction fails at its last write or at the commit itself. --- */

static void node_fail_transaction(struct store_txn *txn)
{
    const struct node *node = node_current();

    if (node->host->commits_fail && node->consensus != NULL && kernel_random(0, 1) == 0) {
        store_fail(txn, STORE_EFULL);
    }
}

WRAP(void, store_applied_set, (struct store_txn * txn, uint64_t term, uint64_t index))
{
    if (store_ok(txn)) {
        node_fail_transaction(txn);
    }
    REAL(store_applied_set)(txn, term, index);
}

WRAP(int, store_write_commit, (struct store_txn * txn))
{
    const struct consensus *consensus = node_current()->consensus;

    /* The event loop's batch draws a number even if it has failed, so that the seeds keep their
     * digests. */
    if (store_ok(txn) || (consensus != NULL && txn == &consensus->apply.batch.txn)) {
        node_fail_transaction(txn);
    }
    return REAL(store_write_commit)(txn);
}

/* --- repeatable addresses. A watch table seeds its hash with its own address, and the hash decides
 * the order in which a restore wakes the blocking queries. --- */

enum { TABLE_SPACING = 1 << 20 };

static uintptr_t table_address = (uintptr_t)1 << 30;
static bool table_wanted;

WRAP(void *, calloc, (size_t count, size_t size))
{
    if (!table_wanted) {
        return REAL(calloc)(count, size);
    }
    table_wanted = false;
    table_address += TABLE_SPACING;
    void *table = mmap((void *)table_address, count * size, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    return table == MAP_FAILED ? NULL : table;
}

WRAP(int, watch_table_new, (struct watch_table * *out))
{
    table_wanted = true;
    return REAL(watch_table_new)(out);
}

WRAP(void, watch_table_free, (struct watch_table * table))
{
    (void)table;
}

/* --- state that belongs to a real process --- */

WRAP(void, log_output, (const struct log_event *event))
{
    trace("    %s [%s] %s: %s", process_current()->host->name, log_level_name(event->level),
          event->module, event->text);
    /* No fault changes a state or a synced file, so these would be false alarms. */
    if ((strstr(event->text, "state differs") != NULL ||
         strstr(event->text, "states differ") != NULL ||
         strstr(event->text, "is damaged, so") != NULL) &&
        check_exceeds(CHECK_STATE, 1)) {
        fail("state: %s reports: %s", process_current()->host->name, event->text);
    }
}

/* An agent leaves the site by sending a signal to its own process. */
WRAP(int, kill, (pid_t pid, int number))
{
    if (process_current() == NULL || pid != getpid()) {
        return REAL(kill)(pid, number);
    }
    loop_signal(process_current(), number);
    return 0;
}

WRAP(void, log_tap_set, (log_tap tap, void *context, enum log_level level))
{
    (void)tap;
    (void)context;
    (void)level;
}

WRAP(bool, process_guard_start, (void (*on_signal)(void *), void *context))
{
    (void)on_signal;
    (void)context;
    return false;
}

WRAP(void, process_tame_allocator, (bool started))
{
    (void)started;
}

WRAP(void, process_trim, (uv_loop_t * loop))
{
    (void)loop;
}

WRAP(void, process_drop_start, (void))
{
}

/* Reports unlimited resources to the agents. Simulated descriptors have very high numbers, which an
 * agent would otherwise take as a sign that it is running out of descriptors. */
WRAP(int, getrlimit, (int resource, struct rlimit *out))
{
    if (process_current() == NULL) {
        return REAL(getrlimit)(resource, out);
    }
    *out = (struct rlimit){RLIM_INFINITY, RLIM_INFINITY};
    return 0;
}
