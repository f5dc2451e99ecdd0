/* The checks and the fault for the rule that an agent in doubt asks Patroni, and for the rules that
 * keep a read-only holder of the lock out of the primary's name. */

#include <stdio.h>
#include <string.h>

#include "dns/dns.h"
#include "server/consensus/consensus.h"
#include "tests/sim/site/site_fault.h"

/* A response counts for 2.5 s, and may have taken 2 s to arrive. */
#define RESPONSE_TIME (5 * SECOND)
/* An agent notices within this time that it or the holder has lost the servers. */
#define NOTICE_TIME (6 * SECOND)
#define CORRECTION_TIME (4 * SECOND)
/* A primary may lose its name this long before loop_wait and retry_timeout have passed. */
#define WITHDRAWAL_TIME (4100 * MS)
#define CONFIG_KEY "/v1/kv/service/" SCOPE "/config"

/* The members that a node's agent adds to the primary's name and omits from it, as sets. */
static struct corrections {
    const struct process *agent;
    unsigned added, omitted;
    uint64_t unfounded_since;
} corrections[ALL_HOSTS];
/* The members that each host's agent may omit because another has been promoted after them. */
static unsigned superseded[HOSTS_MAX];

/* When each member last had either role, indexed by observer, member and whether it is primary. */
static uint64_t role_at[HOSTS_MAX][HOSTS_MAX][2];
static unsigned request_count;

/* Behind a load balancer, only the instance's ID names the member. */
static unsigned member_of(const struct dns_correction *correction)
{
    struct slice name = correction->id;

    if (!slice_take_prefix(&name, SLICE_LITERAL(SCOPE "/"))) {
        name = correction->node;
    }
    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (slice_equal(name, slice_from_text(node->host->name))) {
            return node_bit(node);
        }
    }
    fail("corrected: %.*s is no member", (int)name.size, name.data);
    return 0;
}

WRAP(int, dns_server_set_corrections, (struct dns_server * dns, struct slice list))
{
    struct host *host = process_current()->host;
    struct corrections *own = &corrections[host->index];
    struct dns_correction correction;

    *own = (struct corrections){.agent = process_current()};
    for (struct reader it = reader_from(list); dns_correction_next(&it, &correction);) {
        if (correction.named) {
            own->added |= member_of(&correction);
        } else {
            own->omitted |= member_of(&correction);
        }
    }
    trace("%s adds the set %#x to the primary's name, and omits %#x", host->name, own->added,
          own->omitted);
    host->committed = true; /* Its answers must be checked at once. */
    return REAL(dns_server_set_corrections)(dns, list);
}

bool doubt_corrects(const struct node *node)
{
    const struct corrections *own = &corrections[node->host->index];

    return node_runs(node) && own->agent == node->agent && (own->added | own->omitted) != 0;
}

int doubt_respond(const struct node *node, struct buffer *body)
{
    request_count++;
    node->patroni->requests++;
    patroni_describe(node, body);
    return node->patroni->role == ROLE_PRIMARY ? 200 : 503;
}

/* Returns the set of the members that are not on the highest timeline. */
static unsigned members_behind(void)
{
    unsigned highest = 0, behind = 0;

    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (node->patroni->timeline > highest) {
            highest = node->patroni->timeline;
        }
    }
    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (node->patroni->timeline < highest) {
            behind |= node_bit(node);
        }
    }
    return behind;
}

/* Returns true if the member has lost the servers for so long that it is about to demote itself. */
static bool may_be_withdrawn(const struct node *member)
{
    return site.timed && !site.failsafe &&
           now + WITHDRAWAL_TIME >=
               member->patroni->cycle_at + site.patroni.loop_wait + site.patroni.retry_timeout;
}

/* Returns the set of the members that have had the role lately, as far as `node` can know. Out of
 * contact, it keeps the role of a member that does not respond. */
static unsigned members_lately(const struct node *node, bool primary)
{
    unsigned members = 0;

    for (const struct node *member = site.databases; member < site.applications; member++) {
        const struct process *process = member->patroni->process;
        uint64_t *at = &role_at[node->host->index][member->host->index][primary];
        const bool runs = process != NULL && !process->dead;
        const bool responds = runs && process->stopped_until <= now &&
                              member->host->blocked[node->host->index] == 0 &&
                              node->host->blocked[member->host->index] == 0;
        const bool kept = !responds && !check_in_contact(node) && now - *at < RESPONSE_TIME;

        if (kept || (runs && (member->patroni->role == ROLE_PRIMARY) == primary) ||
            (runs && !primary && may_be_withdrawn(member))) {
            *at = now;
        }
        if (now - *at < RESPONSE_TIME) {
            members |= node_bit(member);
        }
    }
    return members;
}

void doubt_check(void)
{
    const unsigned behind = members_behind();

    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        struct corrections *own = &corrections[node->host->index];
        unsigned *excused = &superseded[node->host->index];
        const unsigned primaries = members_lately(node, true);
        const unsigned replicas = members_lately(node, false);

        /* The agent may be unable to learn that such a member has been promoted again. */
        *excused = (*excused | behind) & own->omitted;
        /* A primary is omitted only in favor of another one. */
        const bool has_rival = (primaries & ~own->omitted) != 0;
        const unsigned unfounded =
            (own->added & ~primaries) | (has_rival ? 0 : own->omitted & ~replicas & ~*excused);
        const bool wrong = doubt_corrects(node) && node_responds(node) && unfounded != 0;

        if (check_exceeds(CHECK_CORRECTED, check_lasting(wrong, &own->unfounded_since))) {
            fail("corrected: %s corrects the set %#x against its roles", node->host->name,
                 unfounded);
        }
    }
}

/* --- the fault --- */

void cut_from_servers(const struct node *node, enum traffic traffic)
{
    trace("%s is cut off from the servers", node->host->name);
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        if (server != node) {
            node->host->blocked[server->host->index] = traffic;
            server->host->blocked[node->host->index] = traffic;
        }
    }
    site.partitioned = true;
}

/* Requires for `duration` that the first application names exactly the members that are primaries,
 * at the latest CORRECTION_TIME after a change. */
static void expect_true_name(uint64_t duration)
{
    uint64_t wrong_since = 0;
    unsigned before = 0;

    for (const uint64_t end = now + duration; now < end; thread_sleep(100 * MS)) {
        unsigned primaries = 0;

        for (const struct node *node = site.databases; node < site.applications; node++) {
            primaries |= node->patroni->role == ROLE_PRIMARY ? node_bit(node) : 0;
        }
        const unsigned named = check_primaries_named(site.applications);
        const uint64_t lasting =
            check_lasting(named != primaries && primaries == before, &wrong_since);

        before = primaries;
        if (lasting > CORRECTION_TIME && check_exceeds(CHECK_ASKED, 1)) {
            fail("asked: %s names the set %#x, although the primaries are %#x",
                 site.applications->host->name, named, primaries);
        }
    }
}

/* Returns true if a DNS query to `node`, or with `by_http` a request, gives `member` as the
 * primary. */
static bool names(const struct node *node, const struct node *member, bool by_http)
{
    struct buffer response = {0};
    char address[sizeof(member->host->address) + 2];

    if (!by_http) {
        return (check_primaries_named(node) & node_bit(member)) != 0;
    }
    (void)snprintf(address, sizeof(address), "\"%s\"", member->host->address);
    const bool named =
        http_call(node->host, "GET", "/v1/health/service/" SCOPE "?passing&tag=master", SLICE_EMPTY,
                  SECOND, &response) == 200 &&
        memmem(response.data, response.size, address, strlen(address)) != NULL;

    buffer_deinit(&response);
    return named;
}

/* Requires that no way to ask gives `member` while it is a standby. HTTP needs the servers. */
static void expect_no_standby(const struct node *member, bool has_servers)
{
    const bool standby = member->patroni->role == ROLE_REPLICA;

    if (standby &&
        (names(site.applications, member, false) || names(site.nodes, member, false) ||
         (has_servers && names(site.applications, member, true))) &&
        member->patroni->role == ROLE_REPLICA && check_exceeds(CHECK_ASKED, 1)) {
        fail("asked: %s is named, although it is read-only", member->host->name);
    }
}

/* Waits until the first application names a primary that reaches the servers, and returns it. */
static struct node *await_primary(void)
{
    for (const uint64_t end = now + 4 * site.patroni.ttl; check_unsettled() != NULL;
         thread_sleep(100 * MS)) {
        if (now > end) {
            fail("settle: %s", check_unsettled());
            break;
        }
    }
    thread_sleep(2 * NOTICE_TIME + pick(0, site.patroni.loop_wait));
    return primary_or_first();
}

/* Returns true if the leader has received a renewal from a cycle that `member` has not completed.
 * The response may have been lost, and the member then gives up a loop_wait earlier. */
static bool renewed_in_vain(const struct node *member)
{
    const struct node *leader = check_leader();
    uint64_t remaining_ms;
    struct uuid session;

    return leader != NULL && uuid_parse(slice_from_text(member->patroni->session), &session) &&
           consensus_session_remaining(leader->consensus, &session, &remaining_ms) &&
           now + remaining_ms * MS >=
               member->patroni->cycle_at + site.patroni.loop_wait + site.patroni.ttl - SECOND / 2;
}

/* Takes the servers from the primary at a random phase of its cycle. It must keep its name until
 * shortly before it demotes itself, and throughout a pause or failsafe_mode, but no longer. */
static void lose_servers(const char *setting)
{
    char config[128];

    site.patroni.loop_wait = pick(2, 6) * SECOND;
    site.patroni.retry_timeout = pick(9, 12) * SECOND;
    (void)snprintf(config, sizeof(config), "{\"loop_wait\":%d,\"retry_timeout\":%d,\"%s\":true}",
                   (int)(site.patroni.loop_wait / SECOND),
                   (int)(site.patroni.retry_timeout / SECOND), setting != NULL ? setting : "other");
    operate("PUT", CONFIG_KEY, slice_from_text(config), NULL);
    struct node *primary = await_primary();
    const uint64_t began = now, how = setting != NULL ? 0 : pick(0, 2);

    site.timed = true;
    site.failsafe = setting != NULL;
    primary->patroni->requests = 0;
    if (how == 1) {
        node_kill(primary, false);
    }
    for (const struct node *node = site.clients; node < site.nodes + site.node_count; node++) {
        if (how == 2 || (how == 0 && node == primary)) {
            cut_from_servers(node, TRAFFIC_SERVER);
        }
    }
    /* The lock must not expire in a pause or failsafe_mode, because the model would fail over. */
    const uint64_t end = primary->patroni->cycle_at + site.patroni.ttl +
                         (setting != NULL ? 0 : NOTICE_TIME) - SECOND;

    for (uint64_t unnamed_since = 0; now < end; thread_sleep(50 * MS)) {
        const bool needed = primary->patroni->role == ROLE_PRIMARY && !may_be_withdrawn(primary);
        const bool unnamed = needed && !names(site.applications, primary, false);

        /* When the node of a killed agent fails, Patroni's next response restores the name. */
        if (check_lasting(unnamed, &unnamed_since) > (how == 1 ? 2 * SECOND : 0) &&
            check_exceeds(CHECK_ASKED, 1)) {
            fail("asked: %s has lost its name too early", primary->host->name);
        }
        /* Unlike Patroni, the model reads after its renewal, and can give up in the same cycle. */
        if (primary->patroni->session_at <= primary->patroni->cycle_at &&
            !renewed_in_vain(primary)) {
            expect_no_standby(primary, how != 2);
        }
    }
    if (primary->patroni->requests > site.node_count * ((now - began) / SECOND + 1) &&
        check_exceeds(CHECK_ASKED, 1)) {
        fail("asked: %s has got %u requests", primary->host->name, primary->patroni->requests);
    }
    trace("the primary reaches the servers again");
    block(0, 0);
    node_start(primary);
    if (setting != NULL) {
        thread_sleep(NOTICE_TIME);
    }
    site.failsafe = false;
}

/* Restarts the holder of the lock, with or without its host. Once it has lost its name, it must not
 * get that back before its promotion, even if Patroni cannot query it, as in a crash loop. */
static void restart_holder(void)
{
    struct node *primary = await_primary();

    if (one_in(2)) {
        node_kill(primary, true);
    }
    process_kill(primary->patroni->process);
    primary->patroni->reported = HEALTH_UNKNOWN;
    thread_sleep(pick(0, 3 * SECOND));
    site.recovers_until = now + pick(12 * SECOND, 20 * SECOND);
    node_start(primary);
    /* Its check has an interval of 5 s. */
    for (thread_sleep(NOTICE_TIME); now < site.recovers_until; thread_sleep(100 * MS)) {
        site.unqueried ^= one_in(30);
        expect_no_standby(primary, true);
    }
    site.unqueried = false;
    (void)await_primary();
    site.recovers_until = 0;
}

/* Causes the situations in which the holder of the lock is read-only. */
static void read_only_holder(unsigned episode)
{
    const uint64_t loop_wait = site.patroni.loop_wait, retry_timeout = site.patroni.retry_timeout;

    lose_servers(NULL);
    if (episode == 0) {
        lose_servers(one_in(2) ? "pause" : "failsafe_mode");
    } else {
        restart_holder();
    }
    operate("DELETE", CONFIG_KEY, SLICE_EMPTY, NULL);
    (void)await_primary();
    site.timed = false;
    site.patroni.loop_wait = loop_wait;
    site.patroni.retry_timeout = retry_timeout;
}

void fault_doubt(void)
{
    static unsigned episode;

    if (site.setup != SETUP_BALANCER) {
        read_only_holder(episode);
    }
    thread_sleep(NOTICE_TIME);
    request_count = 0;
    thread_sleep(2 * NOTICE_TIME);
    if (check_exceeds(CHECK_ASKED, request_count)) {
        fail("asked: the agents of a healthy site have sent %u requests to Patroni", request_count);
    }
    /* Behind a load balancer, the holder has no agent that the servers could miss. */
    if (episode++ % 2 == 0 || site.setup == SETUP_BALANCER) {
        cut_from_servers(site.applications, TRAFFIC_ALL);
        thread_sleep(NOTICE_TIME);
        primary_or_first()->patroni->switchover_requested = true;
    } else {
        cut_from_servers(primary_or_first(), TRAFFIC_SERVER); /* Its node does not fail. */
    }
    expect_true_name(site.patroni.ttl + 3 * site.patroni.loop_wait);
    trace("the partition ends");
    block(0, 0);
}
