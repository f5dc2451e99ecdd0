/* Synchronous replication for the model of Patroni, and the fault that tests early failover with
 * it. A database is the set of the commits that it has. A replica that can reach the primary which
 * it follows has that primary's set at once, which includes a rewind. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus.h"
#include "tests/sim/site/site.h"

#define SYNC_KEY "/v1/kv/service/" SCOPE "/sync"
#define DELAY (5 * SECOND)
#define TICK (50 * MS)
/* A report may be this old when the command that rests on it is applied. */
#define REPORT_AGE_MAX (2 * SECOND)
/* The observation of the fence may be 4 s older than the last renewal. The rest is for transit. */
#define FENCE_AGE_MAX (5 * SECOND)
#define REST_TIMEOUT (2 * SECOND) /* how long a candidate waits for a silent primary */
#define REQUEST_TIMEOUT (site.patroni.retry_timeout / PATRONI_TRIES)

enum { COMMITS_MAX = 1 << 14, TEXT_BYTES = 256 };

struct commits {
    uint8_t bits[COMMITS_MAX / 8];
};

/* The state of a PostgreSQL server. It outlasts a power failure. */
static struct database {
    struct commits commits;
    const struct node *upstream; /* the primary that a replica follows */
    const struct node *required; /* a primary's synchronous_standby_names */
    /* The sync key as its Patroni last read it. */
    const struct node *key_leader, *key_standby;
    long long key_index;
    uint64_t fence_shown_at; /* when its REST API last reported a synchronous standby */
    /* For each host, when this server last accepted its connections, and when it last had not done
     * so for DELAY. */
    uint64_t served_at[HOSTS_MAX], absent_at[HOSTS_MAX];
} databases[DATABASES];

static struct commits acknowledged;
static unsigned commit_count;
static const struct node *promoted; /* the member that was promoted last */

/* The servers have restarted since the rule was armed, so it may act only if the primary is absent
 * and no longer a primary. */
static bool servers_restarted;

/* A primary's write to the sync key that the network delays. */
static struct {
    enum { DELAY_NONE, DELAY_WANTED, DELAY_IN_TRANSIT, DELAY_DELIVERED } state;
    char target[TEXT_BYTES], value[TEXT_BYTES];
    bool accepted;
    bool overtaken; /* A candidate has read the key while the write was in transit. */
} delayed;

static struct database *database_of(const struct node *node)
{
    return &databases[node - site.databases];
}

static bool serves(const struct node *node, const struct host *client)
{
    return node->patroni->process != NULL && !node->patroni->process->dead &&
           net_passes(client, node->host, TRAFFIC_SERVER);
}

static bool is_primary(const struct node *node)
{
    return serves(node, node->host) && node->patroni->role == ROLE_PRIMARY;
}

static bool streams(const struct node *consensus, const struct node *primary)
{
    return database_of(consensus)->upstream == primary && is_primary(primary) &&
           !is_primary(consensus) && serves(consensus, primary->host);
}

/* --- PostgreSQL --- */

static void commits_add(struct commits *commits, unsigned number)
{
    commits->bits[number / 8] |= (uint8_t)(1U << number % 8);
}

static void primary_commit(const struct node *primary)
{
    struct database *database = database_of(primary);
    const unsigned number = commit_count++;

    commits_add(&database->commits, number);
    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (streams(node, primary)) {
            database_of(node)->commits = database->commits;
        }
    }
    if (database->required == NULL || streams(database->required, primary)) {
        commits_add(&acknowledged, number);
    }
}

static void sync_tick(void *context)
{
    for (const struct node *node = site.databases; node < site.applications; node++) {
        struct database *database = database_of(node);

        if (is_primary(node) && commit_count < COMMITS_MAX) {
            primary_commit(node);
        }
        for (size_t i = 0; i < site.node_count; i++) {
            if (serves(node, &hosts[i])) {
                database->served_at[i] = now;
            } else if (now - database->served_at[i] >= DELAY - 2 * TICK) {
                database->absent_at[i] = now;
            }
        }
    }
    for (size_t i = 0; promoted != NULL && i <= commit_count / 8 && i < COMMITS_MAX / 8; i++) {
        if ((acknowledged.bits[i] & ~database_of(promoted)->commits.bits[i]) != 0 &&
            check_exceeds(CHECK_DURABLE, 1)) {
            fail("durable: the new primary %s lacks an acknowledged commit", promoted->host->name);
        }
    }
    kernel_at(now + TICK, sync_tick, context);
}

static int postgresql_on_request(void *context, struct slice request, struct buffer *body)
{
    (void)body;
    (void)context;
    (void)request;
    fail("durable: a probe has sent data to PostgreSQL");
    return 0;
}

void sync_serve(void *context)
{
    http_serve(PORT_POSTGRESQL, postgresql_on_request, context);
}

/* --- Patroni --- */

void sync_describe(const struct node *node, struct buffer *body)
{
    const struct node *standby = database_of(node)->required;

    buffer_append_text(body, "{\"replication\":[");
    if (standby != NULL && streams(standby, node)) {
        database_of(node)->fence_shown_at = now;
        buffer_printf(body, "{\"application_name\":\"%s\",\"sync_state\":\"sync\"}",
                      standby->host->name);
    }
    buffer_append_text(body, "]}");
}

/* The key's Flags repeat the members, so that the value need not be decoded. They also count the
 * writes, so that each one changes the key's index. */
static unsigned flag_of(const struct node *node)
{
    return node == NULL ? 0 : (unsigned)(node - site.databases) + 1;
}

static const struct node *node_of_flag(long long flag)
{
    return flag % 4 == 0 ? NULL : &site.databases[flag % 4 - 1];
}

bool sync_read(const struct node *node, struct buffer *response)
{
    struct database *database = database_of(node);
    const int status = http_call(NULL, "GET", SYNC_KEY, SLICE_EMPTY, REQUEST_TIMEOUT, response);
    json_t *entries = status == 200 ? json_loadb(response->data, response->size, 0, NULL) : NULL;
    const json_t *entry = json_array_get(entries, 0);
    const long long flags = json_integer_value(json_object_get(entry, "Flags"));

    database->key_index = json_integer_value(json_object_get(entry, "ModifyIndex"));
    database->key_leader = node_of_flag(flags);
    database->key_standby = node_of_flag(flags / 4);
    json_decref(entries);
    return status == 200 || status == 404;
}

static bool is_accepted(int status, const struct buffer *response)
{
    return status == 200 && slice_starts_with(buffer_slice(response), SLICE_LITERAL("true"));
}

/* Writes the sync key with a check-and-set. */
static bool sync_write(const struct node *node, const struct node *standby, struct buffer *response)
{
    static unsigned count;
    char target[TEXT_BYTES], value[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), SYNC_KEY "?cas=%lld&flags=%u",
                   database_of(node)->key_index,
                   16 * ++count + 4 * flag_of(standby) + flag_of(node));
    (void)snprintf(value, sizeof(value), "{\"leader\":\"%s\",\"sync_standby\":\"%s\"}",
                   node->host->name, standby == NULL ? "" : standby->host->name);
    if (delayed.state != DELAY_WANTED) {
        return is_accepted(
            http_call(NULL, "PUT", target, slice_from_text(value), REQUEST_TIMEOUT, response),
            response);
    }
    memcpy(delayed.target, target, sizeof(target));
    memcpy(delayed.value, value, sizeof(value));
    for (delayed.state = DELAY_IN_TRANSIT; delayed.state != DELAY_DELIVERED;) {
        thread_sleep(TICK);
    }
    return delayed.accepted;
}

bool sync_may_lead(const struct node *node, struct buffer *response)
{
    struct database *database = database_of(node);

    database->upstream = NULL;
    if (!sync_read(node, response) ||
        (database->key_leader != NULL && database->key_leader != node &&
         database->key_standby != node)) {
        return false;
    }
    const struct node *former = database->key_leader;

    if (former == NULL || former == node) {
        return true;
    }
    if (serves(former, node->host)) {
        return !is_primary(former);
    }
    delayed.overtaken = delayed.state == DELAY_IN_TRANSIT;
    thread_sleep(REST_TIMEOUT);
    return true;
}

bool sync_promote(const struct node *node, struct buffer *response)
{
    /* Like Patroni, the holder of the lock does not test again whether the key names it. */
    if (!sync_read(node, response) || !sync_write(node, NULL, response)) {
        return false;
    }
    database_of(node)->required = database_of(node)->upstream = NULL;
    promoted = node;
    return true;
}

void sync_lead(const struct node *node, struct buffer *response)
{
    struct database *database = database_of(node);

    /* A standby leaves the key before it leaves the primary's settings, and enters it afterwards.
     */
    if (database->required != NULL &&
        (!streams(database->required, node) || delayed.state == DELAY_WANTED)) {
        if (sync_write(node, NULL, response)) {
            database->required = NULL;
        }
        return;
    }
    for (const struct node *other = site.databases; other < site.applications; other++) {
        if (database->required == NULL && streams(other, node)) {
            database->required = other;
            database_of(other)->commits = database->commits;
        }
    }
    if (database->required != database->key_standby) {
        (void)sync_write(node, database->required, response);
    }
}

void sync_follow(const struct node *node, const struct node *holder)
{
    database_of(node)->upstream = holder;
}

/* --- the fault --- */

/* Checks each early end when the first server applies it. */
WRAP(struct uuid, early_end_apply,
     (const struct primary_write *write, uint64_t term, const struct early_end *end))
{
    static uint64_t checked_index;
    const struct uuid session = REAL(early_end_apply)(write, term, end);

    if (!store_ok(write->txn) || uuid_is_zero(&session) || write->index <= checked_index) {
        return session;
    }
    const struct database *database = database_of(promoted);

    checked_index = write->index;
    site.sessions_safe_since = NEVER;
    trace("the session of %s ends early", promoted->host->name);
    if (promoted->patroni->session_at > database->fence_shown_at + FENCE_AGE_MAX &&
        check_exceeds(CHECK_DURABLE, 1)) {
        fail("durable: the session of %s has ended early, although it was renewed long after its "
             "fence was observed",
             promoted->host->name);
    }
    if (servers_restarted && (is_primary(promoted) || (node_runs(promoted) && !site.partitioned)) &&
        check_exceeds(CHECK_NEEDLESS, 1)) {
        fail("needless: the session of %s has ended early after a restart, although it is %s",
             promoted->host->name, is_primary(promoted) ? "still a primary" : "in contact");
    }
    for (const struct node *node = site.nodes; node < site.applications; node++) {
        if ((node->server || node == database->required) && node != promoted && node_runs(node) &&
            now - database->absent_at[node->host->index] > REPORT_AGE_MAX &&
            check_exceeds(CHECK_NEEDLESS, 1)) {
            fail("needless: the session of %s has ended early, although %s could reach it",
                 promoted->host->name, node->host->name);
        }
    }
    return session;
}

/* Returns the reason of early_status in the leader's store. */
static enum early_reason leader_reason(void)
{
    const struct node *leader = check_leader();
    struct early_status status = {.reason = EARLY_PENDING};
    struct store_txn txn;

    if (leader != NULL && check_read_begin(leader, &txn)) {
        status = early_status(&txn, SLICE_LITERAL(LEADER_KEY));
        check_read_end(leader, &txn);
    }
    return status.reason;
}

static void await_reason(enum early_reason reason, uint64_t limit, const char *what)
{
    for (const uint64_t end = now + limit; leader_reason() != reason; thread_sleep(TICK)) {
        if (now > end) {
            if (check_exceeds(CHECK_EARLY, 1)) {
                fail("early: %s within %" PRIu64 " s", what, limit / SECOND);
            }
            return;
        }
    }
}

static void await_end(uint64_t slack)
{
    if (site.combined) {
        slack = 6 * SECOND; /* The primary's host may have been the Raft leader. */
    }
    await_reason(EARLY_NO_PRIMARY, DELAY + slack, "the lock of a dead primary has not ended");
}

/* Cuts `node` off from the nodes in the bit mask `others`, and reconnects it to the rest. */
static void cut(const struct node *node, unsigned others)
{
    const unsigned own = node->host->index;

    for (unsigned i = 0; i < site.node_count; i++) {
        hosts[own].blocked[i] = hosts[i].blocked[own] =
            i != own && (others >> i & 1) != 0 ? TRAFFIC_ALL : 0;
    }
    site.partitioned = others != 0;
}

/* The primary drops its standby. It is cut off while its write to the sync key is in transit, and
 * that write arrives after the standby has decided to take the lock. */
static void delay_write(const struct node *primary)
{
    struct buffer response = {0};

    delayed.state = DELAY_WANTED;
    while (delayed.state != DELAY_IN_TRANSIT) {
        thread_sleep(TICK);
    }
    cut(primary, ~0U);
    await_end(3 * SECOND);
    for (const uint64_t end = now + DELAY; !delayed.overtaken && now < end;) {
        thread_sleep(TICK);
    }
    delayed.accepted =
        is_accepted(http_call(site.applications->host, "PUT", delayed.target,
                              slice_from_text(delayed.value), REQUEST_TIMEOUT, &response),
                    &response);
    delayed.state = DELAY_DELIVERED;
    buffer_deinit(&response);
}

/* Turns early failover on, and waits until it is armed. `more` has further settings. */
static void arm(const char *more)
{
    char config[TEXT_BYTES];

    (void)snprintf(config, sizeof(config),
                   "{\"synchronous_mode\":true,\"proconsul\":{\"early_failover\":5}%s}", more);
    (void)http_call(site.applications->host, "PUT", "/v1/kv/service/" SCOPE "/config",
                    slice_from_text(config), site.patroni.retry_timeout, NULL);
    await_reason(EARLY_READY, 50 * SECOND, "the rule has not been armed");
    thread_sleep(random_from(&site.random, 0, site.patroni.loop_wait));
}

void fault_fence(void)
{
    static unsigned episode;
    const unsigned servers = (1U << site.server_count) - 1;

    arm("");
    struct node *primary = &site.nodes[promoted->host->index], *leader = check_leader();

    /* Three consecutive seeds cover all cases. */
    switch ((2 * (site.seed - 1) + episode++) % 6) {
    case 0:
        delay_write(primary);
        break;
    case 1:
        cut(primary, servers);
        break;
    case 2:
        cut(primary, ~0U);
        thread_sleep(random_from(&site.random, DELAY - 2 * SECOND, DELAY - 500 * MS));
        cut(primary, 0);
        break;
    case 3:
        node_kill(primary, true);
        await_end(3 * SECOND);
        break;
    case 4:
        node_kill(primary, true);
        if (!site.combined) { /* Otherwise the standby or the majority could be lost. */
            node_kill(leader, true);
        }
        await_end(6 * SECOND); /* The next leader starts to count after its election. */
        break;
    default:
        cut(primary, (unsigned)random_from(&site.random, 1, (1U << site.node_count) - 1));
    }
    thread_sleep(random_from(&site.random, DELAY + 3 * SECOND, 3 * DELAY));
    cut(primary, 0);
    node_start(primary);
    node_start(leader);
}

static void hang_disks(bool hang)
{
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].disk_hangs = hang;
    }
}

/* Cuts the leader off until it has stepped down. No server can store a vote meanwhile. */
static void interrupt_term(const struct node *leader)
{
    struct consensus_stats before;

    consensus_stats(leader->consensus, &before);
    hang_disks(true);
    cut(leader, ~0U);
    while (consensus_is_leader(leader->consensus)) {
        thread_sleep(TICK);
    }
    thread_sleep(random_from(&site.random, 0, SECOND));
    cut(leader, 0);
    thread_sleep(3 * SECOND);
    check_leader_kept(leader, before.term);
    hang_disks(false);
}

/* Lets the primary renew its session until the observation of its fence is too old. */
static void outlive_observation(const struct node *primary)
{
    trace("the ports of %s close", primary->host->name);
    primary->host->database_closed = true;
    thread_sleep(TICK); /* A check that has already connected still gets its response. */
    primary->patroni->reported = HEALTH_UNKNOWN;
    thread_sleep(FENCE_AGE_MAX + site.patroni.loop_wait + random_from(&site.random, SECOND, DELAY));
    await_reason(EARLY_UNFENCED, DELAY, "the observation of the fence has not become too old");
}

void fault_resume(void)
{
    arm("");
    struct node *primary = &site.nodes[promoted->host->index];

    outlive_observation(primary);
    node_kill(primary, true);
    /* Otherwise the leader or its majority could be lost with the primary. */
    if (!site.combined) {
        interrupt_term(check_leader());
    }
    thread_sleep(2 * DELAY);
    primary->host->database_closed = false;
    node_start(primary);
}

/* Restarts the servers or, with `power`, all hosts. The primary's host is left as it is. */
static void restart_others(const struct node *primary, bool power)
{
    struct node *end = site.nodes + (power ? site.node_count : site.server_count);

    for (struct node *node = site.nodes; node < end; node++) {
        if (node != primary) {
            node_kill(node, power);
        }
    }
    servers_restarted = true;
    thread_sleep(power ? random_from(&site.random, DELAY, 2 * DELAY) : TICK);
    for (struct node *node = site.nodes; node < end; node++) {
        if (node != primary) {
            node_start(node);
            thread_sleep(random_from(&site.random, 0, power ? 500 * MS : TICK));
        }
    }
}

/* Restarts the standby's agent, but not its Patroni. The agent forgets when it last reached the
 * primary, so that only the record is left. */
static void restart_standby_agent(const struct node *primary)
{
    struct node *standby = &site.nodes[database_of(primary)->required->host->index];

    node_kill(standby, false);
    node_start(standby);
}

/* The session would expire 20 s after the election. */
static void await_end_after_restart(uint64_t limit)
{
    await_reason(EARLY_NO_PRIMARY, limit, "the lock of an absent primary has not ended");
}

void fault_absence(void)
{
    static unsigned episode;
    const unsigned kind = (unsigned)((2 * (site.seed - 1) + episode++) % 6);

    /* With the long retry_timeout, only the rule for a power cut can act before the TTL. */
    arm(kind == 0 ? ",\"loop_wait\":2,\"retry_timeout\":60"
                  : ",\"loop_wait\":2,\"retry_timeout\":8");
    thread_sleep(site.patroni.ttl); /* The end of a former session would void the record. */
    await_reason(EARLY_READY, DELAY, "the rule has not been armed again");
    struct node *primary = &site.nodes[promoted->host->index];

    switch (kind) {
    case 0: /* The site loses power, and the primary stays off. */
        node_kill(primary, true);
        restart_others(primary, true);
        await_end_after_restart(14 * SECOND);
        break;
    case 1: /* The primary's host dies, and the servers restart during the delay. */
        node_kill(primary, true);
        thread_sleep(random_from(&site.random, 0, 2 * SECOND));
        restart_others(primary, false);
        await_end_after_restart(17 * SECOND);
        break;
    case 2: /* It is only cut off, and demotes itself almost as late as its settings allow. */
        site.failsafe = true;
        cut(primary, ~0U);
        if (site.seed % 2 == 0) {
            restart_standby_agent(primary);
        }
        restart_others(primary, false);
        thread_sleep(9 * SECOND);
        site.failsafe = false;
        primary->patroni->role = ROLE_REPLICA;
        break;
    case 3: /* After a power cut, its agent is back long before its Patroni. */
        node_kill(primary, true);
        restart_others(primary, true);
        node_start_agent(primary);
        break;
    case 4: /* The rule was no longer armed when the power failed. */
        outlive_observation(primary);
        node_kill(primary, true);
        restart_others(primary, true);
        break;
    default: /* Only the primary's database survives a power cut, and stays within reach. */
        site.failsafe = true;
        node_kill(primary, false);
        restart_others(primary, true);
    }
    thread_sleep(2 * DELAY);
    servers_restarted = site.failsafe = primary->host->database_closed = false;
    cut(primary, 0);
    node_start(primary);
}

void sync_start(void)
{
    kernel_at(now + TICK, sync_tick, NULL);
}
