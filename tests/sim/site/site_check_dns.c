/* Queries the DNS port of every node, and checks the responses. */

#include <inttypes.h>
#include <stdio.h>

#include "dns/dns_wire.h"
#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site_check.h"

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
bool receive_response(int socket, uint16_t *id, unsigned *response)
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

const char *response_text(unsigned response, char out[RESPONSE_TEXT_BYTES])
{
    size_t size = 0;

    for (size_t i = 0; i < site.node_count; i++) {
        if ((response >> i & 1) != 0) {
            size += (size_t)snprintf(out + size, RESPONSE_TEXT_BYTES - size, "+%s", hosts[i].name);
        }
    }
    return response == RESPONSE_FAILURE ? "a failure" : size == 0 ? "nobody" : out + 1;
}

void query_node(const struct node *node)
{
    for (unsigned name = 0; name < NAMES && node_runs(node); name++) {
        query(view_of(node)->socket, (uint16_t)name, dns_names[name]);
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

    if (observed.leader == NULL || !server_works(observed.leader)) {
        return false;
    }
    consensus_stats(observed.leader->consensus, &own);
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
    return observed.holder == NULL ? SIGHT_FREE_LOCK : SIGHT_HOLDER;
}

void check_response(const struct node *node, enum name name)
{
    struct view *view = view_of(node);
    const unsigned response = view->responses[name];
    char text[RESPONSE_TEXT_BYTES], other[RESPONSE_TEXT_BYTES];

    if (node_runs(node)) {
        change_check(node, name, response, sight_of(node));
    }
    if (observed.leader != NULL &&
        view_of(observed.leader)->responses[name] != observed.catalog_responses[name]) {
        observed.catalog_responses[name] = view_of(observed.leader)->responses[name];
        observed.catalog_changed_at[name] = now;
    }
    /* Two nodes that ask Patroni need not reach the same members. site_doubt.c checks them. */
    const bool corrected =
        name == NAME_MASTER &&
        (doubt_corrects(node) || (observed.leader != NULL && doubt_corrects(observed.leader)));
    const bool wrong = response != observed.catalog_responses[name] && !corrected;

    if (view->wrong_since[name] < observed.catalog_changed_at[name]) {
        view->wrong_since[name] = 0;
    }
    if (view->stuck_since[name] < observed.catalog_changed_at[name]) {
        view->stuck_since[name] = 0;
    }
    if (check_exceeds(CHECK_MOVE,
                      response_lasting(wrong && view->free_since != 0, &view->stuck_since[name]))) {
        fail("move: %s answers %s with %s, although it can reach a healthy server",
             node->host->name, dns_names[name], response_text(response, text));
    }
    if (check_exceeds(CHECK_DNS, response_lasting(wrong && view->contact_since != 0,
                                                  &view->wrong_since[name]))) {
        fail("dns: %s answers %s with %s, and the leader with %s", node->host->name,
             dns_names[name], response_text(response, text),
             response_text(observed.catalog_responses[name], other));
    }
    /* The node may also be ahead of the leader's own store, so the leader gets a moment. */
    if (observed.catalog_changed_at[name] + CONVERGENCE >= node->started_at) {
        view->outdated_at[name] = 0;
    } else if (wrong && response != RESPONSE_FAILURE && view->started_in_reach &&
               view->outdated_at[name] == 0) {
        view->outdated_at[name] = now;
        trace("%s seems to answer %s from its saved data", node->host->name, dns_names[name]);
    }
    if (view->outdated_at[name] != 0 && now > view->outdated_at[name] + 50 * MS &&
        check_exceeds(CHECK_START, 1)) {
        fail("start: %s has answered %s from its saved data, although the servers are reachable",
             node->host->name, dns_names[name]);
    }
    /* A node that has only just regained contact is covered by the check above. During a restore,
     * a follower may have the restored lock before the leader does. */
    if (name == NAME_MASTER && site.rule && site.restored_at != NEVER && observed.holder != NULL &&
        response != RESPONSE_FAILURE &&
        (response & ~(node_bit(observed.holder) | untied_members())) != 0 &&
        view->contact_since != 0 && now - view->contact_since > CONVERGENCE &&
        !leader_is_overtaken() && check_exceeds(CHECK_GUARANTEE, now - observed.holder_since)) {
        fail("guarantee: %s names %s as the primary, although %s holds the lock", node->host->name,
             response_text(response, text), observed.holder->host->name);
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

    query(socket, NAME_MASTER, dns_names[NAME_MASTER]);
    thread_sleep(10 * MS);
    (void)receive_response(socket, &id, &response); /* Without a response, the lookup has failed. */
    net_close(socket);
    return response;
}

void check_named(const struct node *node)
{
    const enum name name = node == observed.holder ? NAME_MASTER : NAME_REPLICA;

    if (observed.leader != NULL &&
        (view_of(observed.leader)->responses[name] & node_bit(node)) == 0 &&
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
    while (receive_response(socket, &id, &response)) {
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

    if (observed.healthy != (1U << site.server_count) - 1) {
        return "not all servers are healthy";
    }
    if (observed.holder == NULL || now < site.paused_until ||
        observed.holder->patroni->role != ROLE_PRIMARY ||
        observed.holder->patroni->switchover_requested) {
        return "there is no primary";
    }
    for (const struct view *view = observed.views; view < observed.views + site.node_count;
         view++) {
        if (view->serf != HEALTH_PASSING) {
            return "a node is not passing";
        }
        if (view->responses[NAME_MASTER] != node_bit(observed.holder) ||
            view->responses[NAME_REPLICA] != (databases & ~node_bit(observed.holder))) {
            return "DNS does not name the primary and both replicas";
        }
    }
    return NULL;
}
