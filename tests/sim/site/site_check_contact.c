/* Finds the leader, and the nodes that are in contact with a healthy majority. */

#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site_check.h"

bool server_works(const struct node *node)
{
    return node_responds(node) && node->wanted && node->consensus != NULL &&
           !node->host->disk_full && disk_delay(node->host) == 0 && !node->host->commits_fail;
}

static uint64_t term_of(const struct node *node)
{
    struct consensus_stats stats;

    consensus_stats(node->consensus, &stats);
    return stats.term;
}

static unsigned followers_of(const struct node *candidate)
{
    unsigned set = 0;

    for (const struct node *node = site.nodes; node < site.clients; node++) {
        struct consensus_freshness freshness = {0};

        if (server_works(node) && net_passes(node->host, candidate->host, TRAFFIC_SERVER)) {
            consensus_freshness(node->consensus, &freshness);
        }
        /* Each direction has its own link. A follower that cannot respond receives no entries. */
        if (freshness.known_leader &&
            (node == candidate ||
             peers_reaches(node->consensus->peers, candidate->consensus->id)) &&
            freshness.last_contact_ms <= FOLLOWER_CONTACT_MS * candidate->multiplier &&
            term_of(node) == term_of(candidate)) {
            set |= node_bit(node);
        }
    }
    return set;
}

/* Returns true if `set` contains a majority of the voters in the configuration of `candidate`. */
static bool is_quorum(const struct node *candidate, unsigned set)
{
    const unsigned voters = node_voters(candidate);

    return 2 * __builtin_popcount(set & voters) > __builtin_popcount(voters);
}

void find_leader(void)
{
    const struct node *before = observed.leader;

    observed.leader = NULL;
    observed.healthy = 0;
    for (struct node *node = site.nodes; node < site.clients; node++) {
        const unsigned set =
            server_works(node) && consensus_is_leader(node->consensus) ? followers_of(node) : 0;

        if ((size_t)__builtin_popcount(set) > site.server_count / 2 && is_quorum(node, set)) {
            observed.leader = node;
            observed.healthy = set;
        }
    }
    if (observed.leader != before) {
        trace("the leader of a healthy majority is %s",
              observed.leader == NULL ? "missing" : observed.leader->host->name);
    }
}

struct node *check_leader(void)
{
    return observed.leader;
}

static unsigned servers_in_reach(const struct node *node, enum traffic traffic)
{
    unsigned set = 0;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        set |= net_passes(node->host, server->host, traffic) ? node_bit(server) : 0;
    }
    return set & observed.healthy;
}

bool is_cut_off(const struct node *node)
{
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        if (net_passes(node->host, server->host, TRAFFIC_SERVER)) {
            return false;
        }
    }
    return true;
}

/* Updates whether the node is in contact with a healthy majority of the servers. A client agent is
 * in contact as soon as all its server connections work and lead to healthy servers. A server needs
 * only to know a healthy server, however far it is behind. */
static void find_contact(const struct node *node)
{
    struct view *view = view_of(node);
    const bool runs = node_runs(node) && node->wanted;
    const unsigned reachable = runs ? servers_in_reach(node, TRAFFIC_ALL) : 0;
    const unsigned repaired = runs && !node->server ? net_repaired_servers_of(node->agent) : 0;
    const bool was = view->contact_since != 0;
    bool contact =
        (observed.healthy & node_bit(node)) != 0 || (node->server && view->free_since != 0);
    bool stalled = false;

    if (!node->server && runs) {
        const unsigned used = net_servers_of(node->agent, &stalled);

        contact = used != 0 && !stalled && (used & ~servers_in_reach(node, TRAFFIC_SERVER)) == 0;
    }
    /* Restart the CONTACT_TIME_MAX period whenever the set of reachable servers changes, because
     * the agent may have lost the server that it was using. Stream repair postpones that loss if
     * only the server port is blocked, so the period also restarts when such a connection ends. */
    if (reachable != view->reachable || (view->repaired & ~repaired) != 0) {
        view->reachable_since = 0;
    }
    view->repaired = repaired;
    view->reachable = reachable;
    contact |=
        check_lasting(reachable != 0 && !node->server, &view->reachable_since) > CONTACT_TIME_MAX;
    if (contact != was) {
        trace("%s is %s contact", node->host->name, contact ? "in" : "out of");
    }
    (void)check_lasting(contact, &view->contact_since);
    (void)check_lasting(runs && is_cut_off(node), &view->cut_off_since);
    const unsigned self = node->server ? node_bit(node) : 0;

    view->started_in_reach &= (reachable | self) == (1U << site.server_count) - 1;
}

static void find_freedom(const struct node *node)
{
    struct view *view = view_of(node);
    unsigned known = view->started_in_reach ? observed.healthy : 0;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        /* Agents begin to move to a rebuilt cluster only when it has an ID. */
        const bool has_cluster = node_responds(server) && server->consensus != NULL &&
                                 !uuid_is_zero(consensus_cluster_id(server->consensus));
        const bool in_reach = has_cluster && net_passes(node->host, server->host, TRAFFIC_ALL);

        if (check_lasting(in_reach, &view->server_since[server->host->index]) > CONTACT_TIME_MAX) {
            known |= node_bit(server);
        }
    }
    /* A server whose disk hangs cannot finish its start, and answers no queries. */
    const bool serves =
        node_responds(node) && node->wanted && (!node->server || node->consensus != NULL);

    (void)check_lasting(serves && (known & observed.healthy) != 0, &view->free_since);
}

bool check_in_contact(const struct node *node)
{
    return view_of(node)->contact_since != 0;
}

void find_contacts(void)
{
    find_leader();
    read_catalog();
    for (size_t i = 0; i < site.node_count; i++) {
        find_freedom(&site.nodes[i]);
        find_contact(&site.nodes[i]);
    }
}
