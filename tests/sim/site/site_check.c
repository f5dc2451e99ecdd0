/* The checks of the site simulator. They read the leader's store directly, and query the DNS port
 * of every server and agent. DNS responses depend only on a store and on time, so a node is queried
 * after every step that commits to its store, and periodically in between. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "dns/dns_wire.h"
#include "kv/catalog/primary.h"
#include "kv/kv.h"
#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site.h"

#define TICK (50 * MS)
#define QUERY_INTERVAL (250 * MS)
#define CONVERGENCE (2 * SECOND)

enum {
    /* A healthy follower has heard from the leader within this time, multiplied by the leader's
       raft_multiplier. */
    FOLLOWER_CONTACT_MS = 300,
    /* A newly started agent gets this many rounds of DNS queries, one every millisecond. */
    START_QUERIES = 20,
    /* A DNS answer is represented as a bit mask of the hosts whose addresses it contains. Two extra
     * bits stand for an address outside the simulated hosts and for a failed query. */
    RESPONSE_ELSEWHERE = 1 << HOSTS_MAX,
    RESPONSE_FAILURE = 2 << HOSTS_MAX,
    RESPONSE_TEXT_BYTES = 64,
};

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
    [CHECK_DURABLE] = {.name = "durable"},
    [CHECK_NEEDLESS] = {.name = "needless"},
    [CHECK_EARLY] = {.name = "early"},
    [CHECK_VOTER] = {.name = "voter"},
    [CHECK_SPACE] = {.name = "space", .allowed = 5 * SECOND},
};

static const char *const names[NAMES] = {"master." SCOPE, "replica." SCOPE};

/* What the checks know about one node. Each `*_since` field holds the time at which a condition
 * became true, or 0 while the condition is false. */
struct view {
    int socket;

    unsigned start_queries;
    /* All servers have been healthy and reachable ever since the node's agent started. */
    bool started_in_reach;
    unsigned reachable; /* bit mask of the healthy servers that the node can reach */
    unsigned repaired;  /* the last result of net_repaired_servers_of */
    uint64_t reachable_since, contact_since;
    /* Since when the node's agent has been running without being able to reach the server port of
     * any server. */
    uint64_t cut_off_since;
    /* Since when each server has been running within reach of the node's host. */
    uint64_t server_since[HOSTS_MAX];
    /* Since when the node has known a healthy server. It then has no reason to depend on a server
     * that cannot serve, or on its own store. */
    uint64_t free_since;
    uint64_t stuck_since[NAMES];
    unsigned responses[NAMES];
    uint64_t wrong_since[NAMES];
    uint64_t
        outdated_at[NAMES]; /* when it gave an answer that seemed to be from before its start */
    /* The node's health and role according to the leader's catalog. */
    enum health serf, health;
    enum role role;
    uint64_t role_wrong_since, health_wrong_since, dead_since;
    /* When the member first wrote its member key after the servers had lost all data. It is NEVER
     * until then, and 0 if they have lost none. */
    uint64_t member_key_at;
};

static struct view views[HOSTS_MAX];
static struct node *leader;
/* Bit mask of `leader` and its healthy followers, or 0 if they do not form a majority. */
static unsigned healthy;
static unsigned catalog_responses[NAMES];
static uint64_t catalog_changed_at[NAMES]; /* when the leader's DNS answer last changed */
static const struct node *holder;
static uint64_t holder_since, writes_failing_since;

static struct view *view_of(const struct node *node)
{
    return &views[node->host->index];
}

uint64_t check_lasting(bool condition, uint64_t *since)
{
    *since = !condition ? 0 : *since != 0 ? *since : now;
    return condition ? now - *since + 1 : 0;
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

/* --- who is in contact with a healthy majority --- */

static bool server_works(const struct node *node)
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

static void find_leader(void)
{
    const struct node *before = leader;

    leader = NULL;
    healthy = 0;
    for (struct node *node = site.nodes; node < site.clients; node++) {
        const unsigned set =
            server_works(node) && consensus_is_leader(node->consensus) ? followers_of(node) : 0;

        if ((size_t)__builtin_popcount(set) > site.server_count / 2 && is_quorum(node, set)) {
            leader = node;
            healthy = set;
        }
    }
    if (leader != before) {
        trace("the leader of a healthy majority is %s",
              leader == NULL ? "missing" : leader->host->name);
    }
}

struct node *check_leader(void)
{
    return leader;
}

static unsigned servers_in_reach(const struct node *node, enum traffic traffic)
{
    unsigned set = 0;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        set |= net_passes(node->host, server->host, traffic) ? node_bit(server) : 0;
    }
    return set & healthy;
}

static bool is_cut_off(const struct node *node)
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
    bool contact = (healthy & node_bit(node)) != 0 || (node->server && view->free_since != 0);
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
    unsigned known = view->started_in_reach ? healthy : 0;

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

    (void)check_lasting(serves && (known & healthy) != 0, &view->free_since);
}

/* --- the catalog --- */

bool check_restoring(void)
{
    return site.restored_at > now - CONVERGENCE;
}

bool check_read_begin(const struct node *server, struct store_txn *txn)
{
    store_read_begin(consensus_store(server->consensus), txn);
    if (!store_ok(txn)) {
        store_read_abort(txn);
        return false;
    }
    return true;
}

void check_read_end(const struct node *server, struct store_txn *txn)
{
    if (store_read_end(txn) != STORE_OK) {
        fail("state: the store of %s cannot be read", server->host->name);
    }
}

static enum health read_health(struct store_txn *txn, const struct node *node, const char *id)
{
    struct catalog_check check;

    if (!catalog_check_find(txn, slice_from_text(node->host->name), slice_from_text(id), &check)) {
        return HEALTH_UNKNOWN;
    }
    return catalog_check_is_critical(&check) ? HEALTH_CRITICAL : HEALTH_PASSING;
}

static bool has_member_key(struct store_txn *txn, const struct node *node)
{
    struct kv_entry entry;
    char key[64];

    (void)snprintf(key, sizeof(key), "service/" SCOPE "/members/%s", node->host->name);
    return kv_find(txn, slice_from_text(key), &entry);
}

void check_data_lost(void)
{
    /* A service that is defined in a file declares its tie, and needs no member key. */
    for (const struct node *node = site.databases;
         site.setup != SETUP_FILES && node < site.applications; node++) {
        view_of(node)->member_key_at = NEVER;
    }
}

/* Returns a bit mask of the members that the rule cannot omit yet, because a tie needs a member
 * key. A new tie has as much time to reach all nodes as a new lock has. */
static unsigned untied_members(void)
{
    unsigned set = 0;

    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (view_of(node)->member_key_at > now - checks[CHECK_GUARANTEE].allowed) {
            set |= node_bit(node);
        }
    }
    return set;
}

static void read_node(struct store_txn *txn, const struct node *node)
{
    struct view *view = view_of(node);
    const enum health serf_before = view->serf;
    struct catalog_service service;
    char id[32];

    if (view->member_key_at == NEVER && has_member_key(txn, node)) {
        view->member_key_at = now;
    }
    if (site.changes && has_member_key(txn, node)) {
        change_saw_member_key(node);
    }
    view->serf = read_health(txn, node, CATALOG_SERF_CHECK_ID);
    const bool returns =
        serf_before == HEALTH_CRITICAL && view->serf == HEALTH_PASSING && !check_restoring();

    if (returns && is_cut_off(node) && view->cut_off_since != 0 &&
        now - view->cut_off_since > CONTACT_TIME_MAX && check_exceeds(CHECK_RETURN, 1)) {
        fail("return: %s is passing again, although its agent cannot have synced",
             node->host->name);
    }
    if (node->patroni == NULL || site.setup != SETUP_AGENTS) {
        return;
    }
    (void)snprintf(id, sizeof(id), "service:" SCOPE "/%s", node->host->name);
    view->health = read_health(txn, node, id);
    view->role = !catalog_service_find(txn, slice_from_text(node->host->name),
                                       slice_from_text(strchr(id, ':') + 1), &service)
                     ? ROLE_UNKNOWN
                 : strings_contain(service.tags, SLICE_LITERAL("master")) ? ROLE_PRIMARY
                                                                          : ROLE_REPLICA;
    const struct patroni *patroni = node->patroni;

    if (returns && view->role != ROLE_UNKNOWN && patroni->registered != ROLE_UNKNOWN &&
        view->role != patroni->registered && now - patroni->registered_at > CONVERGENCE &&
        check_exceeds(CHECK_RETURN, 1)) {
        fail("return: %s is passing again, but the catalog still has its former role",
             node->host->name);
    }
}

/* Reports a violation if the rule omits any instance of `member`, which holds the lock. */
static void read_holder(struct store_txn *txn, const struct node *member)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, txn, SLICE_LITERAL(LEADER_KEY));
    while (primary_scan_next(&scan, &tie)) {
        if (slice_equal(tie.member, slice_from_text(member->host->name)) &&
            (tie.flags & PRIMARY_OMITTED) != 0 && check_exceeds(CHECK_HOLDER, 1)) {
            fail("holder: the instance of %s on %.*s is omitted, although it holds the lock",
                 member->host->name, (int)tie.node.size, tie.node.data);
        }
    }
    primary_scan_end(&scan);
}

/* Returns the invariant that the tie breaks, or NULL. `member` holds the lock, or is NULL. */
static const char *tie_violation(struct store_txn *txn, const struct primary_tie *tie,
                                 const struct node *member)
{
    const bool holds = (tie->flags & PRIMARY_HOLDER) != 0;
    const bool omitted = (tie->flags & PRIMARY_OMITTED) != 0;
    const bool named =
        member != NULL && slice_equal(tie->member, slice_from_text(member->host->name));
    struct catalog_check serf;
    struct session session;

    if (holds && (omitted || !named)) {
        return "is marked as the holder, but is omitted or does not hold the lock";
    }
    if (omitted && member == NULL) {
        return "is omitted, although the lock is free";
    }
    if (member != NULL && !named && (tie->flags & PRIMARY_TAGGED) != 0 && !omitted) {
        return "keeps its leader tag, although another member holds the lock";
    }
    if ((tie->flags & PRIMARY_LEADING) != 0 && !holds) {
        return "is leading without the lock";
    }
    if ((tie->flags & PRIMARY_KEPT) == 0) {
        return NULL;
    }
    if ((tie->flags & PRIMARY_OUTDATED) != 0 || !session_find(txn, &tie->session, &session)) {
        return "is kept, although it is outdated or its session has ended";
    }
    if (!catalog_check_find(txn, tie->node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &serf) ||
        !catalog_check_is_critical(&serf)) {
        return "is kept, although its node has not failed";
    }
    return NULL;
}

/* Checks that the stored ties agree with the lock, the sessions and the catalog. */
static void read_ties(struct store_txn *txn, const struct node *member)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, txn, SLICE_LITERAL(LEADER_KEY));
    while (primary_scan_next(&scan, &tie)) {
        const char *violation = tie_violation(txn, &tie, member);

        if (violation != NULL && check_exceeds(CHECK_TIES, 1)) {
            fail("ties: the instance %.*s on %.*s %s", (int)tie.service_id.size,
                 tie.service_id.data, (int)tie.node.size, tie.node.data, violation);
        }
    }
    primary_scan_end(&scan);
}

static void read_catalog(void)
{
    const struct node *found = NULL;
    struct store_txn txn;
    struct kv_entry key;

    /* A leader that is still replaying its log passes through old states, which nobody can read. */
    if (leader == NULL || !consensus_has_state(leader->consensus) ||
        !check_read_begin(leader, &txn)) {
        return;
    }
    const bool held = kv_find(&txn, SLICE_LITERAL(LEADER_KEY), &key) && !uuid_is_zero(&key.session);

    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        read_node(&txn, node);
        if (held && slice_equal(key.value, slice_from_text(node->host->name))) {
            found = node;
            read_holder(&txn, node);
        }
    }
    read_ties(&txn, found);
    if (site.fleet) {
        fleet_check(&txn, leader);
    }
    check_read_end(leader, &txn);
    if (found != holder) {
        trace("the lock belongs to %s", found == NULL ? "nobody" : found->host->name);
        holder = found;
        holder_since = now;
    }
}

bool check_in_contact(const struct node *node)
{
    return view_of(node)->contact_since != 0;
}

static void find_contacts(void)
{
    find_leader();
    read_catalog();
    for (size_t i = 0; i < site.node_count; i++) {
        find_freedom(&site.nodes[i]);
        find_contact(&site.nodes[i]);
    }
}

/* Returns true if autopilot has removed the server, and gossip could not yet tell the leader that
 * it is back. Without ACLs, the leader keeps removing the services of such a node, as in Consul. */
static bool counts_as_left(const struct node *node)
{
    if (site.acl || !node->server || leader == NULL || view_of(node)->serf == HEALTH_PASSING) {
        return false;
    }
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(leader->consensus, peers, CONSENSUS_HEALTH_MAX);

    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].name, node->host->name) == 0) {
            return false;
        }
    }
    const uint64_t in_reach_since = view_of(node)->server_since[leader->host->index];

    return in_reach_since == 0 || now - in_reach_since <= CONTACT_TIME_MAX;
}

static void check_catalog(const struct node *node)
{
    struct view *view = view_of(node);
    const struct patroni *patroni = node->patroni;
    const bool dead = !node_runs(node) && view->serf == HEALTH_PASSING;

    if (check_exceeds(CHECK_DEAD, check_lasting(dead && leader != NULL && !site.partitioned &&
                                                    !check_restoring(),
                                                &view->dead_since))) {
        fail("dead: %s is still passing", node->host->name);
    }
    if (patroni == NULL || site.setup != SETUP_AGENTS) {
        return;
    }
    const bool known = view->contact_since != 0 && patroni->registered != ROLE_UNKNOWN &&
                       !patroni->registration_lost && !counts_as_left(node);

    if (check_exceeds(CHECK_CATALOG, check_lasting(known && view->role != patroni->registered,
                                                   &view->role_wrong_since))) {
        fail("catalog: %s has other tags than its agent", node->host->name);
    }
    if (check_exceeds(CHECK_CATALOG, check_lasting(known && patroni->reported != HEALTH_UNKNOWN &&
                                                       view->health != patroni->reported,
                                                   &view->health_wrong_since))) {
        fail("catalog: the check of %s has another status than on its agent", node->host->name);
    }
}

/* --- DNS --- */

static void query(int socket, uint16_t id, const char *name)
{
    const struct sockaddr_in address = net_address(NULL, PORT_DNS);
    uint8_t message[DNS_UDP_BYTES_DEFAULT] = {(uint8_t)(id >> 8), (uint8_t)id, [5] = 1};
    char text[DNS_LABEL_BYTES_MAX];
    size_t size = DNS_HEADER_BYTES;

    (void)snprintf(text, sizeof(text), "%s.service.consul", name);
    size += dns_labels_from_text(slice_from_text(text), message + size, DNS_NAME_BYTES_MAX);
    message[size + 2] = DNS_A;
    message[size + 4] = DNS_CLASS_IN;
    net_send_to(socket, &address, slice_from((const char *)message, size + 5));
}

/* Takes the next response from `socket`. Returns false if there is none. */
static bool receive(int socket, uint16_t *id, unsigned *response)
{
    uint8_t message[DNS_UDP_BYTES_DEFAULT];
    struct sockaddr_in from;
    const ssize_t size = net_receive_from(socket, message, sizeof(message), &from);

    if (size < 0) {
        return false;
    }
    struct dns_reader reader = dns_reader_from(message, (size_t)size);

    *id = dns_reader_u16(&reader);
    const unsigned rcode = dns_reader_u32(&reader) >> 16 & 0xf;
    const unsigned count = dns_reader_u16(&reader);

    (void)dns_reader_u32(&reader); /* skip the authority and additional record counts */
    dns_reader_skip_name(&reader);
    (void)dns_reader_u32(&reader); /* type and class */
    *response = 0;
    for (unsigned i = 0; i < count; i++) {
        dns_reader_skip_name(&reader);
        (void)dns_reader_bytes(&reader, 10); /* type, class, TTL and size */
        const struct host *host = net_host(dns_reader_u32(&reader));

        *response |= host != NULL ? 1U << host->index : RESPONSE_ELSEWHERE;
    }
    if (reader.failed || (rcode != DNS_NOERROR && rcode != DNS_NXDOMAIN)) {
        *response = RESPONSE_FAILURE;
    }
    return true;
}

static const char *response_text(unsigned response, char out[RESPONSE_TEXT_BYTES])
{
    size_t size = 0;

    for (size_t i = 0; i < site.node_count; i++) {
        if ((response >> i & 1) != 0) {
            size += (size_t)snprintf(out + size, RESPONSE_TEXT_BYTES - size, "+%s", hosts[i].name);
        }
    }
    return response == RESPONSE_FAILURE ? "a failure" : size == 0 ? "nobody" : out + 1;
}

static void query_node(const struct node *node)
{
    for (unsigned name = 0; name < NAMES && node_runs(node); name++) {
        query(view_of(node)->socket, (uint16_t)name, names[name]);
    }
}

/* Like check_lasting, but counts only up to the latest query. A response says nothing about the
 * time after it. */
static uint64_t response_lasting(bool condition, uint64_t *since)
{
    const uint64_t lasting = check_lasting(condition, since);
    const uint64_t age = (now - 1) % QUERY_INTERVAL;

    return lasting > age ? lasting - age : 0;
}

/* Returns true if a follower has applied an entry before the leader, from whose store `holder`
 * comes. That entry may have released the lock. */
static bool leader_is_overtaken(void)
{
    struct consensus_stats own, other;

    if (leader == NULL || !server_works(leader)) {
        return false;
    }
    consensus_stats(leader->consensus, &own);
    for (const struct node *node = site.nodes; node < site.clients; node++) {
        if (server_works(node)) {
            consensus_stats(node->consensus, &other);
            if (other.applied_index > own.applied_index) {
                return true;
            }
        }
    }
    return false;
}

static enum sight sight_of(const struct node *node)
{
    const uint64_t since = view_of(node)->contact_since;

    if (since == 0 || now - since <= CONVERGENCE) {
        return SIGHT_NOTHING;
    }
    return holder == NULL ? SIGHT_FREE_LOCK : SIGHT_HOLDER;
}

static void check_response(const struct node *node, enum name name)
{
    struct view *view = view_of(node);
    const unsigned response = view->responses[name];
    char text[RESPONSE_TEXT_BYTES], other[RESPONSE_TEXT_BYTES];

    if (node_runs(node)) {
        change_check(node, name, response, sight_of(node));
    }
    if (leader != NULL && view_of(leader)->responses[name] != catalog_responses[name]) {
        catalog_responses[name] = view_of(leader)->responses[name];
        catalog_changed_at[name] = now;
    }
    /* Two nodes that ask Patroni need not reach the same members. site_doubt.c checks them. */
    const bool corrected =
        name == NAME_MASTER && (doubt_corrects(node) || (leader != NULL && doubt_corrects(leader)));
    const bool wrong = response != catalog_responses[name] && !corrected;

    if (view->wrong_since[name] < catalog_changed_at[name]) {
        view->wrong_since[name] = 0;
    }
    if (view->stuck_since[name] < catalog_changed_at[name]) {
        view->stuck_since[name] = 0;
    }
    if (check_exceeds(CHECK_MOVE,
                      response_lasting(wrong && view->free_since != 0, &view->stuck_since[name]))) {
        fail("move: %s answers %s with %s, although it can reach a healthy server",
             node->host->name, names[name], response_text(response, text));
    }
    if (check_exceeds(CHECK_DNS, response_lasting(wrong && view->contact_since != 0,
                                                  &view->wrong_since[name]))) {
        fail("dns: %s answers %s with %s, and the leader with %s", node->host->name, names[name],
             response_text(response, text), response_text(catalog_responses[name], other));
    }
    /* The node may also be ahead of the leader's own store, so the leader gets a moment. */
    if (catalog_changed_at[name] + CONVERGENCE >= node->started_at) {
        view->outdated_at[name] = 0;
    } else if (wrong && response != RESPONSE_FAILURE && view->started_in_reach &&
               view->outdated_at[name] == 0) {
        view->outdated_at[name] = now;
        trace("%s seems to answer %s from its saved data", node->host->name, names[name]);
    }
    if (view->outdated_at[name] != 0 && now > view->outdated_at[name] + 50 * MS &&
        check_exceeds(CHECK_START, 1)) {
        fail("start: %s has answered %s from its saved data, although the servers are reachable",
             node->host->name, names[name]);
    }
    /* A node that has only just regained contact is covered by the check above. During a restore,
     * a follower may have the restored lock before the leader does. */
    if (name == NAME_MASTER && site.rule && site.restored_at != NEVER && holder != NULL &&
        response != RESPONSE_FAILURE && (response & ~(node_bit(holder) | untied_members())) != 0 &&
        view->contact_since != 0 && now - view->contact_since > CONVERGENCE &&
        !leader_is_overtaken() && check_exceeds(CHECK_GUARANTEE, now - holder_since)) {
        fail("guarantee: %s names %s as the primary, although %s holds the lock", node->host->name,
             response_text(response, text), holder->host->name);
    }
}

unsigned check_replicas_named(const struct node *node)
{
    return view_of(node)->responses[NAME_REPLICA];
}

unsigned check_primaries_named(const struct node *node)
{
    return view_of(node)->responses[NAME_MASTER];
}

unsigned check_look_up_primary(const struct process *agent)
{
    struct process client = {.host = agent->host};
    const int socket = net_open(&client, SOCK_DGRAM);
    unsigned response = RESPONSE_FAILURE;
    uint16_t id;

    query(socket, NAME_MASTER, names[NAME_MASTER]);
    thread_sleep(10 * MS);
    (void)receive(socket, &id, &response); /* Without a response, the lookup has failed. */
    net_close(socket);
    return response;
}

void check_named(const struct node *node)
{
    const enum name name = node == holder ? NAME_MASTER : NAME_REPLICA;

    if (leader != NULL && (view_of(leader)->responses[name] & node_bit(node)) == 0 &&
        check_exceeds(CHECK_HOLDER, 1)) {
        fail("holder: %s has lost its name together with its server", node->host->name);
    }
}

void check_burst(const struct node *node, unsigned first)
{
    const int socket = net_open(node->agent, SOCK_DGRAM);
    unsigned response, responded = 0;
    uint16_t id;
    char name[16];

    for (unsigned i = 0; i < BURST_NAMES; i++) {
        (void)snprintf(name, sizeof(name), "web%u", first + i);
        query(socket, (uint16_t)i, name);
    }
    thread_sleep(CONVERGENCE);
    while (receive(socket, &id, &response)) {
        responded += response == RESPONSE_ELSEWHERE;
    }
    net_close(socket);
    if (check_exceeds(CHECK_BURST, BURST_NAMES - responded)) {
        fail("burst: %s has resolved only %u of %d new names", node->host->name, responded,
             BURST_NAMES);
    }
}

void check_write(uint64_t began_at, bool failed)
{
    static uint64_t first_failed_at;

    if (site.unlimited) {
        return; /* The fault fills the state, so ordinary writes are rightly refused. */
    }
    if (failed) {
        find_contacts(); /* The leader may have crashed since the last tick. */
    }
    const uint64_t free_since = view_of(site.applications)->free_since;

    site.write_failed = failed;
    if (!failed || free_since == 0 || free_since > began_at) {
        first_failed_at = 0;
    } else if (first_failed_at == 0 || first_failed_at < free_since) {
        first_failed_at = began_at;
    } else if (check_exceeds(CHECK_MOVE, began_at - first_failed_at)) {
        fail("move: writes through %s fail, although it can reach a healthy server",
             site.applications->host->name);
    }
}

const char *check_unsettled(void)
{
    const unsigned databases = ((1U << DATABASES) - 1) << site.databases->host->index;

    if (healthy != (1U << site.server_count) - 1) {
        return "not all servers are healthy";
    }
    if (holder == NULL || now < site.paused_until || holder->patroni->role != ROLE_PRIMARY ||
        holder->patroni->switchover_requested) {
        return "there is no primary";
    }
    for (const struct view *view = views; view < views + site.node_count; view++) {
        if (view->serf != HEALTH_PASSING) {
            return "a node is not passing";
        }
        if (view->responses[NAME_MASTER] != node_bit(holder) ||
            view->responses[NAME_REPLICA] != (databases & ~node_bit(holder))) {
            return "DNS does not name the primary and both replicas";
        }
    }
    return NULL;
}

/* --- sessions, leadership and the servers' states --- */

void check_session_ended(const struct node *node, uint64_t ttl)
{
    const uint64_t renewed_at = node->patroni->session_at;

    if (renewed_at >= site.sessions_safe_since && now - renewed_at < ttl &&
        check_exceeds(CHECK_SESSION, 1)) {
        fail("session: the session of %s has ended, although it was renewed %" PRIu64 " ms ago",
             node->host->name, (now - renewed_at) / MS);
    }
}

void check_leader_kept(const struct node *server, uint64_t term)
{
    struct consensus_stats stats;

    consensus_stats(server->consensus, &stats);
    if ((!consensus_is_leader(server->consensus) || stats.term != term) &&
        check_exceeds(CHECK_LEADER, 1)) {
        fail("leader: %s has lost its leadership in an outage that needs no election",
             server->host->name);
    }
}

void check_read(const struct node *node, const char *key)
{
    char target[128];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s", key);
    if (http_call(node->host, "GET", target, SLICE_EMPTY, SECOND, NULL) == 404 &&
        check_exceeds(CHECK_READ, 1)) {
        fail("read: %s does not have the acknowledged key %s", node->host->name, key);
    }
}

/* Reads what a server has committed to its store. Returns false if the server is not running. */
static bool read_state(const struct node *server, uint64_t *index, uint64_t *checksum)
{
    struct store_txn txn;
    uint64_t term;

    if (!node_runs(server) || server->consensus == NULL || !check_read_begin(server, &txn)) {
        return false;
    }
    store_applied_get(&txn, &term, index);
    *checksum = store_checksum(&txn);
    check_read_end(server, &txn);
    return true;
}

/* Checks that a server never offers a state that is older than one that it has offered before. */
static void check_progress(const struct node *server)
{
    static struct {
        unsigned generation;
        uint64_t index;
    } offered[HOSTS_MAX];
    const unsigned which = server->host->index;
    struct store_txn txn;
    uint64_t term, index;

    if (!node_runs(server) || server->consensus == NULL ||
        !consensus_has_state(server->consensus) || !check_read_begin(server, &txn)) {
        return;
    }
    store_applied_get(&txn, &term, &index);
    check_read_end(server, &txn);
    if (offered[which].generation == server->generation && index < offered[which].index &&
        check_exceeds(CHECK_STATE, 1)) {
        fail("state: %s has gone back from index %" PRIu64 " to %" PRIu64, server->host->name,
             offered[which].index, index);
    }
    offered[which].generation = server->generation;
    offered[which].index = index;
}

void check_states(void)
{
    uint64_t indexes[HOSTS_MAX] = {0}, checksums[HOSTS_MAX] = {0};

    for (size_t i = 0; i < site.server_count; i++) {
        if (!read_state(&site.nodes[i], &indexes[i], &checksums[i]) || indexes[i] == 0) {
            continue;
        }
        for (size_t k = 0; k < i; k++) {
            if (indexes[k] == indexes[i] && checksums[k] != checksums[i] &&
                check_exceeds(CHECK_STATE, 1)) {
                fail("state: %s and %s differ at index %" PRIu64, hosts[k].name, hosts[i].name,
                     indexes[i]);
            }
        }
    }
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
        views[i].socket = net_open(&clients[i], SOCK_DGRAM);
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
    while (receive(view->socket, &name, &response)) {
        if (view->responses[name] != response) {
            trace("%s answers %s with %s", node->host->name, names[name],
                  response_text(response, text));
            view->responses[name] = response;
            find_contacts();
            check_response(node, name);
        }
    }
}
