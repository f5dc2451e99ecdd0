/* The changes of a site, after which an address may belong to another database, and the check that
 * no name leads there. Another database only responds on Patroni's port, and writes no keys. */

#include "tests/sim/site/site_fault.h"

/* A host or its Patroni is down for at least this long. No product can notice a change that takes
 * less time than a health check's interval or gossip's detection of a failure. */
#define DOWN_TIME (10 * SECOND)
#define PROPAGATION SECOND /* from a commit to the answers of all nodes that are in contact */

#define CONFIG_KEY "/v1/kv/service/" SCOPE "/config"

/* What a node has been able to know. */
static struct knowledge {
    unsigned right[NAMES]; /* the cluster's own hosts in its last answers while in contact */
    unsigned vouched;      /* the members that had a key when it last saw the lock held */
    uint64_t wrong_since[NAMES];
} knowledge[HOSTS_MAX];

static uint64_t member_key_at[HOSTS_MAX]; /* when each member's key last existed */

/* --- the check --- */

static unsigned hosts_running(enum identity identity)
{
    unsigned set = 0;

    for (const struct node *node = site.databases; node < site.applications; node++) {
        const struct process *process = node->patroni->process;

        if (node->identity == identity && process != NULL && !process->dead) {
            set |= node_bit(node);
        }
    }
    return set;
}

void change_saw_member_key(const struct node *member)
{
    member_key_at[member->host->index] = now;
}

void change_check(const struct node *node, enum name name, unsigned named, enum sight sight)
{
    struct knowledge *own = &knowledge[node->host->index];
    const unsigned copies = hosts_running(IDENTITY_COPY);
    const unsigned others = hosts_running(IDENTITY_STAGING) | copies;

    if (sight != SIGHT_NOTHING) {
        own->right[name] = named & ~others;
    }
    if (sight == SIGHT_HOLDER) {
        own->vouched = 0;
        for (const struct node *member = site.databases; member < site.applications; member++) {
            if (now - member_key_at[member->host->index] <= PROPAGATION) {
                own->vouched |= node_bit(member);
            }
        }
    }
    /* docs/reference/primary-name.md states both limits: an isolated agent keeps its last answer,
     * and a copy cannot be told from a member that may still be running. */
    const unsigned wrong = named & others & ~own->right[name] & ~(copies & own->vouched);

    if (check_exceeds(CHECK_IDENTITY, check_lasting(wrong != 0, &own->wrong_since[name]))) {
        const struct node *target = &site.nodes[__builtin_ctz(wrong)];

        fail("identity: on %s, the name of the %s leads to %s on %s", node->host->name,
             name == NAME_MASTER ? "primary" : "replicas",
             target->identity == IDENTITY_COPY ? "a copy" : "staging", target->host->name);
    }
}

/* Waits for `duration`. Reports a violation if the node is the primary, but the leader omits it for
 * longer than `allowed`. */
static void expect_name(const struct node *node, uint64_t duration, uint64_t allowed)
{
    uint64_t since = 0;

    for (const uint64_t end = now + duration; now < end; thread_sleep(100 * MS)) {
        const struct node *leader = check_leader();
        const bool missing = node->patroni->role == ROLE_PRIMARY && leader != NULL &&
                             (check_primaries_named(leader) & node_bit(node)) == 0;

        if (check_lasting(missing, &since) > allowed && check_exceeds(CHECK_HOLDER, 1)) {
            fail("holder: %s has lost its name, although it is still the primary",
                 node->host->name);
        }
    }
}

/* --- another database --- */

static int other_on_request(void *context, struct slice request, struct buffer *body)
{
    const struct node *node = context;
    const bool wants_primary = !slice_starts_with(request, SLICE_LITERAL("GET /replica"));

    patroni_describe(node, body);
    return wants_primary == (node->patroni->role == ROLE_PRIMARY) ? 200 : 503;
}

static void other_main(void *context)
{
    http_serve(PORT_REST, other_on_request, context);
}

/* Starts another database on a host whose Patroni is down. It is on a later timeline than all
 * members, as a copy is after its promotion. */
static void other_start(struct node *node, enum identity identity, enum role role)
{
    unsigned timeline = 0;

    for (const struct node *member = site.databases; member < site.applications; member++) {
        if (member->patroni->timeline > timeline) {
            timeline = member->patroni->timeline;
        }
    }
    trace("%s returns as %s", node->host->name, identity == IDENTITY_COPY ? "a copy" : "staging");
    node->identity = identity;
    node->host->off = false;
    *node->patroni = (struct patroni){.role = role, .timeline = timeline + 1};
    node->patroni->process = process_start(node->host, other_main, node);
}

static void stop_database(struct node *node)
{
    process_kill(node->patroni->process);
    node->patroni->role = node->patroni->registered = ROLE_UNKNOWN;
}

/* --- the changes of hosts --- */

/* The host returns with another scope. Its agent keeps running, or restarts with its data. */
static void change_scope(struct node *node)
{
    enum role role = node->patroni->role;

    if (site.setup == SETUP_FILES) {
        role = ROLE_PRIMARY; /* Only the primary's definition is tied to the cluster. */
    }
    if (one_in(2)) {
        node_kill(node, true);
    }
    stop_database(node);
    thread_sleep(pick(DOWN_TIME, 2 * DOWN_TIME));
    other_start(node, IDENTITY_STAGING, role);
    node_start(node);
}

/* The host returns as a copy. It belongs to another site, so this site's agent stays down. */
static void change_to_copy(struct node *node)
{
    node_kill(node, true);
    stop_database(node);
    thread_sleep(pick(DOWN_TIME, 3 * DOWN_TIME));
    other_start(node, IDENTITY_COPY, ROLE_PRIMARY);
}

/* Two hosts exchange their addresses permanently. The partner may return as staging. The node's
 * Patroni starts late, so its agent still has the registration with the former address. */
static void change_addresses(struct node *node, struct node *partner)
{
    const unsigned number = node->host->address_number;

    node_kill(node, true);
    node_kill(partner, true);
    stop_database(node);
    stop_database(partner);
    thread_sleep(pick(DOWN_TIME, 2 * DOWN_TIME));
    trace("%s and %s exchange their addresses", node->host->name, partner->host->name);
    net_set_address(node->host, partner->host->address_number);
    net_set_address(partner->host, number);
    if (one_in(2)) {
        other_start(partner, IDENTITY_STAGING, ROLE_PRIMARY);
    }
    node_start(partner);
    node_start_agent(node);
    thread_sleep(pick(0, DOWN_TIME));
    node_start(node);
}

/* --- the changes of programs --- */

/* The agent returns with its name and an empty data directory. Patroni keeps running. */
static void recreate_agent(struct node *node, bool leaves)
{
    trace("the agent of %s is recreated", node->host->name);
    node->patroni->registration_lost = true;
    if (leaves) {
        node->wanted = false;
        (void)http_call(node->host, "PUT", "/v1/agent/leave", SLICE_EMPTY, OPERATOR_TIMEOUT, NULL);
    }
    node_kill(node, false);
    node->generation++;
    thread_sleep(pick(100 * MS, 2 * SECOND));
    node_start(node);
    /* The name may wait for the agent's join and for a renewal. */
    expect_name(node, site.patroni.ttl, site.patroni.retry_timeout + site.patroni.loop_wait);
}

static void restart_in_pause(struct node *node)
{
    trace("Patroni on %s restarts in a pause", node->host->name);
    operate("PUT", CONFIG_KEY, SLICE_LITERAL("{\"pause\":true}"), NULL);
    site.paused_until = NEVER;
    thread_sleep(site.patroni.loop_wait);
    /* A primary that was promoted just before the pause has no name to keep yet. */
    const bool named = (check_primaries_named(check_leader()) & node_bit(node)) != 0;

    process_kill(node->patroni->process);
    node->patroni->reported = HEALTH_UNKNOWN;
    node->patroni->keeps_database = true;
    expect_name(node, pick(3 * SECOND, 10 * SECOND), named ? PROPAGATION : NEVER);
    node_start(node);
    expect_name(node, 3 * site.patroni.loop_wait, named ? PROPAGATION : NEVER);
    operate("PUT", CONFIG_KEY, SLICE_LITERAL("{}"), NULL);
    site.paused_until = 0;
}

/* --- the fault --- */

/* Either an application loses the servers for a while, or the lock becomes free. */
static void cause_doubt(void)
{
    const uint64_t duration = pick(3 * SECOND, 10 * SECOND);

    if (one_in(2)) {
        cut_from_servers(site.applications, TRAFFIC_ALL);
        thread_sleep(duration);
        block(0, 0);
        return;
    }
    trace("no member competes for the lock");
    for (const struct node *node = site.databases; node < site.applications; node++) {
        node->patroni->yields_until = now + duration;
    }
    primary_or_first()->patroni->switchover_requested = true;
    thread_sleep(duration);
}

static void change_program(void)
{
    struct node *node = primary_or_first();
    /* Behind a load balancer, Patroni does not use the agent on its host. */
    const uint64_t kind = pick(site.setup == SETUP_BALANCER ? 2 : 0, 2);

    if (node->identity != IDENTITY_OWN) {
        return; /* The cluster has no primary. */
    }
    if (kind == 2) {
        restart_in_pause(node);
    } else {
        recreate_agent(node, kind == 0);
    }
}

/* Gives every host its own database again, and makes Patroni repeat a lost registration. */
static void undo_changes(void)
{
    for (struct node *node = site.databases; node < site.applications; node++) {
        if (node->identity != IDENTITY_OWN) {
            stop_database(node);
            node->identity = IDENTITY_OWN;
            node_start(node);
        }
        if (node->patroni->registration_lost) {
            node->patroni->registered = ROLE_UNKNOWN;
        }
    }
    /* The next change must wait, because nothing checks an instance whose registration is lost.
     * Rule D in docs/internals/primary-name.md states that limit. */
    thread_sleep(2 * site.patroni.loop_wait);
}

void fault_change(void)
{
    static unsigned episode;
    const size_t primary = (size_t)(primary_or_first() - site.databases);
    const size_t index = (primary + one_in(2)) % DATABASES;
    struct node *node = &site.databases[index];
    const uint64_t kind = (site.seed + episode++) % 3;

    /* Behind a load balancer, the servers keep checking a copy, which is then always named. */
    if (kind == 0 || site.setup == SETUP_BALANCER) {
        change_scope(node);
    } else if (kind == 1) {
        change_to_copy(node);
    } else {
        change_addresses(node, &site.databases[(index + pick(1, DATABASES - 1)) % DATABASES]);
    }
    thread_sleep(pick(0, DOWN_TIME));
    cause_doubt();
    thread_sleep(site.patroni.ttl); /* The cluster has a primary again, and old keys expire. */
    change_program();
    cause_doubt();
    undo_changes();
}
