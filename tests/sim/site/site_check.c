/* The checks of the site simulator. They read the leader's store directly, and query the DNS port
 * of every server and agent. DNS responses depend only on a store and on time, so a node is queried
 * after every step that commits to its store, and periodically in between.
 *
 * These are the main checks, with the --fault that some of their rules need:
 * - guarantee: From 1 s after a member takes the leader lock, no node that has been in contact
 *   for 2 s names another primary. Restores and rebuilds in progress are exempt.
 * - ties: Each tie agrees with the lock. A holder is never omitted, and only a failed node's
 *   instance with a live session is kept. With "names", the listings of an imitated cluster
 *   agree with a model, and a service that checks /replica gets the default for readers.
 * - dns: A node in contact gives the leader's answers within 2 s, unless one of them corrects
 *   the primary's name.
 * - corrected: A correction agrees with a role that the member has had within 5 s. Out of
 *   contact, a silent member keeps its role.
 * - asked: With "doubt", only agents in doubt ask Patroni, and names follow within 4 s. A holder
 *   is not named while it is a standby, and a primary does not lose its name early. With
 *   "crowd", 100 further agents ask no replica in a failover or an outage of the servers.
 * - needless: With "overdue", a healthy primary keeps its name although the servers' disks are
 *   slow, its cycles are late, Patroni rejects its settings, or cannot query PostgreSQL.
 * - readers: With "readers", the replicas' name follows replication and is never empty. An idle
 *   primary, a switchover, an election, a restart of the servers and a false position change no
 *   level.
 * - identity: With "change", no name leads to another database, with the exceptions of the chaos
 *   test.
 * - catalog, dead, return: See site_fleet.c.
 * - voter: With "size", a site keeps the voters that it needs. Three or five servers crash, lose
 *   power, get SIGTERM and are replaced, while snapshots are restored and syncs take up to 2 s.
 *   Only a minority is ever down, and the others must commit a write within 120 s.
 * - backup: With "backup", a restore changes no session, lock, semaphore or ACL, brings back the
 *   other keys, and sets MinQuorum only if there is none. An agent repairs its tags within 2 s.
 * - stale, passing: With "entries", no read or renewal misses an acknowledged change of its
 *   keys, session or token. Patroni's requests take less than a second beside repeated deletes.
 *   Only its writes wait for a long restore, and they succeed.
 * - leader: With "stutter", a leader that is paused again and again hands over once, and an
 *   abandoned lock ends at most 25 s late. It stays if most servers are paused alike. If the
 *   pauses follow the leadership, no server gets a second turn.
 * - cluster: Two sites on one network stay apart. With "empty", no agent that depends on Patroni
 *   follows empty servers. With "move", a changed retry_join moves an agent only once it leads
 *   to another site.
 * - session: Patroni's session does not end within its TTL of a renewal, except after a restore,
 *   a rebuild or SIGTERM.
 *
 * These need --probes:
 * - available: While the leader reaches a majority, reads and renewals succeed within 2 s,
 *   however slowly the disks write. A new leader is exempt until its first commit.
 * - timely: While writes commit, an abandoned session ends at most 5 s and one commit late. Each
 *   unplanned loss of the leader may restart its time.
 * - demotion: Patroni demotes only if the faults gave its requests a reason to fail. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site_check.h"

static struct {
    const char *name;
    uint64_t allowed; /* how long a violation may last */
    uint64_t longest;
    bool reported;
} checks[CHECKS] = {
    [CHECK_GUARANTEE] = {.name = "guarantee", .allowed = SECOND},
    [CHECK_HOLDER] = {.name = "holder"},
    [CHECK_TIES] = {.name = "ties"},
    [CHECK_DNS] = {.name = "dns", .allowed = CONVERGENCE},
    [CHECK_START] = {.name = "start"},
    [CHECK_CATALOG] = {.name = "catalog", .allowed = CONVERGENCE},
    [CHECK_RETURN] = {.name = "return"},
    [CHECK_DEAD] = {.name = "dead", .allowed = 45 * SECOND},
    [CHECK_WRITES] = {.name = "writes", .allowed = 5 * SECOND},
    [CHECK_MOVE] = {.name = "move", .allowed = 2 * SECOND},
    [CHECK_BURST] = {.name = "burst"},
    [CHECK_EXIT] = {.name = "exit"},
    [CHECK_SESSION] = {.name = "session"},
    [CHECK_LEADER] = {.name = "leader"},
    [CHECK_READ] = {.name = "read"},
    [CHECK_STATE] = {.name = "state"},
    [CHECK_AVAILABLE] = {.name = "available"},
    [CHECK_TIMELY] = {.name = "timely"},
    [CHECK_RENEWAL] = {.name = "renewal"},
    [CHECK_DEMOTION] = {.name = "demotion"},
    [CHECK_ELECTION] = {.name = "election", .allowed = 60 * SECOND},
    [CHECK_CLUSTER] = {.name = "cluster"},
    [CHECK_READERS] = {.name = "readers"},
    [CHECK_ISOLATION] = {.name = "isolation"},
    [CHECK_CORRECTED] = {.name = "corrected", .allowed = SECOND},
    [CHECK_ASKED] = {.name = "asked"},
    [CHECK_IDENTITY] = {.name = "identity"},
    [CHECK_NEEDLESS] = {.name = "needless"},
    [CHECK_VOTER] = {.name = "voter"},
    [CHECK_SPACE] = {.name = "space", .allowed = 5 * SECOND},
};

const char *const dns_names[NAMES] = {"master." SCOPE, "replica." SCOPE};

struct observed observed;
static uint64_t writes_failing_since;

struct view *view_of(const struct node *node)
{
    return &observed.views[node->host->index];
}

uint64_t check_lasting(bool condition, uint64_t *since)
{
    *since = !condition ? 0 : *since != 0 ? *since : now;
    return condition ? now - *since + 1 : 0;
}

uint64_t check_allowed(enum check check)
{
    return checks[check].allowed;
}

bool check_exceeds(enum check check, uint64_t duration)
{
    if (duration > checks[check].longest) {
        checks[check].longest = duration;
    }
    if (duration <= checks[check].allowed || checks[check].reported ||
        (site.skipped_checks >> check & 1) != 0) {
        return false;
    }
    checks[check].reported = true;
    return true;
}

bool check_parse(const char *list, unsigned *set)
{
    for (size_t size; *list != '\0'; list += size + (list[size] == ',')) {
        size_t i = 0;

        size = strcspn(list, ",");
        while (i < CHECKS &&
               !slice_equal(slice_from(list, size), slice_from_text(checks[i].name))) {
            i++;
        }
        if (i == CHECKS) {
            return false;
        }
        *set |= 1U << i;
    }
    return true;
}

void check_print_summary(void)
{
    (void)fprintf(stderr, "longest violations in ms:");
    for (size_t i = 0; i < CHECKS; i++) {
        if (checks[i].allowed > 0) {
            (void)fprintf(stderr, " %s=%" PRIu64, checks[i].name, checks[i].longest / MS);
        }
    }
    (void)fprintf(stderr, "\n");
}

/* --- scheduling --- */

static void check_tick(void *context)
{
    const bool queries = now % QUERY_INTERVAL == 0;

    if (site.probes) {
        promise_update();
        sessions_update();
    }

    find_contacts();
    doubt_check();
    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        check_catalog(node);
        check_progress(node);
        check_response(node, NAME_MASTER);
        check_response(node, NAME_REPLICA);
        if (queries) {
            query_node(node);
        }
    }
    if (check_exceeds(
            CHECK_WRITES,
            check_lasting(site.write_failed && view_of(site.applications)->contact_since != 0,
                          &writes_failing_since))) {
        fail("writes: every write through %s fails", site.applications->host->name);
    }
    kernel_at(now + TICK, check_tick, context);
}

static void check_starting(void *context)
{
    const struct node *node = context;

    query_node(node);
    if (++view_of(node)->start_queries < START_QUERIES) {
        kernel_at(now + MS, check_starting, context);
    }
}

void check_started(const struct node *node)
{
    struct view *view = view_of(node);

    view->responses[NAME_MASTER] = view->responses[NAME_REPLICA] = RESPONSE_FAILURE;
    view->contact_since = view->reachable_since = view->free_since = 0;
    view->started_in_reach = true;
    view->start_queries = 0;
    find_contacts();
    kernel_at(now, check_starting, &site.nodes[node->host->index]);
}

void check_start(void)
{
    static struct process clients[HOSTS_MAX];

    for (size_t i = 0; i < site.node_count; i++) {
        clients[i].host = &hosts[i];
        observed.views[i].socket = net_open(&clients[i], SOCK_DGRAM);
    }
    kernel_at(now, check_tick, NULL);
}

void check_step(const struct process *process)
{
    if (process == NULL || process != site.nodes[process->host->index].agent) {
        return;
    }
    const struct node *node = &site.nodes[process->host->index];
    struct view *view = view_of(node);
    char text[RESPONSE_TEXT_BYTES];
    unsigned response;
    uint16_t name;

    if (process->dead && node->wanted && !node->host->disk_full && !node->host->disk_fails &&
        disk_delay(node->host) != NEVER && !node->terminated && check_exceeds(CHECK_EXIT, 1)) {
        fail("exit: %s has exited without a reason", node->host->name);
        site.finished = true; /* With --summary, the agent might exit again and again. */
    }
    if (node->host->committed) {
        node->host->committed = false;
        if (node->server && site.probes) {
            sessions_read(node);
        }
        if (node->server) {
            find_leader();
            read_catalog();
        }
        query_node(node);
    }
    while (receive_response(view->socket, &name, &response)) {
        if (view->responses[name] != response) {
            trace("%s answers %s with %s", node->host->name, dns_names[name],
                  response_text(response, text));
            view->responses[name] = response;
            find_contacts();
            check_response(node, name);
        }
    }
}
