/* Tests that the catalog follows the membership. Machines die or leave, and return unchanged,
 * reinstalled under the same name, renamed, or with each other's names. Meanwhile the leader
 * changes, and old backups are restored. A machine is a server or an application host. It registers
 * a service and creates two sessions through its own agent. The checks require that:
 *
 * - a live machine is in the catalog under its id and passing, even if one server cannot reach it;
 * - no passing node has a service whose check is not being run;
 * - a critical node that returns stays critical until its agent has synced its services;
 * - a session ends only when something that it depends on fails. */

#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "kv/catalog/catalog.h"
#include "server/base/json.h"
#include "server/cluster/reconcile/reconcile_rules.h"
#include "server/consensus/consensus_internal.h"
#include "session/session.h"
#include "tests/sim/site/site_fault.h"

#define SERVICE "machine"

#define SETTLE_TIME (2 * SECOND)     /* until the leader's store shows a change */
#define DETECTION_TIME (12 * SECOND) /* until a majority has reported a dead member */
/* Until a returning machine has its node. Gossip reserves a dead member's name for 30 s. */
#define RETURN_TIME_MAX (15 * SECOND)
#define NAME_TIME_MAX (60 * SECOND)

enum change { CHANGE_NOTHING, CHANGE_INSTALLATION, CHANGE_NAME, CHANGE_SWAP, CHANGES };

static struct machine {
    /* The node id of its agent, which is also the id of its service. Empty while it is unknown. */
    char id[UUID_TEXT_BYTES + 1];
    bool listed;            /* The catalog has its node under that id, with serfHealth. */
    uint64_t passing_since; /* 0 unless that node is passing too */
    bool live;              /* It must stay listed and passing. */
    bool held_back; /* Its node was critical at its start, and its agent cannot have synced. */
    /* A session is all zeros if there is none that must exist. */
    struct uuid ttl_session, serf_session;
    uint64_t session_at; /* when the last one was created */
    uint64_t stopped_at; /* 0 while it is live */
} machines[HOSTS_MAX];

static struct machine *machine_of(const struct node *node)
{
    return &machines[node->host->index];
}

/* --- the checks --- */

static bool is_passing(struct store_txn *txn, struct slice name)
{
    struct catalog_check check;

    return !catalog_check_find(txn, name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) ||
           !catalog_check_is_critical(&check);
}

static bool has_ended(struct store_txn *txn, const struct uuid *id)
{
    struct session session;

    return !uuid_is_zero(id) && !session_find(txn, id, &session);
}

static void check_machine(struct store_txn *txn, const struct node *node)
{
    struct machine *machine = machine_of(node);
    const struct slice name = slice_from_text(node->host->name);
    struct catalog_node record;
    struct catalog_check check;

    /* An agent can register under a new name long before gossip lets it have that name. */
    machine->listed = catalog_node_find(txn, name, &record) &&
                      slice_equal(record.id, slice_from_text(machine->id)) &&
                      catalog_check_find(txn, name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);
    const bool passing = machine->listed && is_passing(txn, name);

    (void)check_lasting(passing, &machine->passing_since);
    if (machine->live && !passing && !check_restoring() && check_exceeds(CHECK_CATALOG, NEVER)) {
        fail("catalog: %s lives, but has no passing node with its id", node->host->name);
    }
    if (machine->held_back && passing && check_exceeds(CHECK_RETURN, 1)) {
        fail("return: %s is passing again before its agent has synced", node->host->name);
    }
    if (machine->stopped_at != 0 && now - machine->stopped_at >= site.session_check_grace) {
        machine->serf_session = (struct uuid){{0}};
    }
    if (now - machine->session_at < SECOND) {
        return; /* The store's transaction may still be open. */
    }
    if (has_ended(txn, &machine->serf_session) && check_exceeds(CHECK_SESSION, 1)) {
        fail("session: a session of %s has ended, although the node has not been away for "
             "session_check_grace",
             node->host->name);
    }
    if (has_ended(txn, &machine->ttl_session) && check_exceeds(CHECK_SESSION, 1)) {
        fail("session: a session of %s has ended, although it depends only on its TTL",
             node->host->name);
    }
}

/* Returns true if an agent with this id runs under the name `name`. */
static bool agent_runs(struct slice id, struct slice name)
{
    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        if (node_runs(node) && slice_equal(id, slice_from_text(machine_of(node)->id)) &&
            slice_equal_nocase(name, slice_from_text(node->host->name))) {
            return true;
        }
    }
    return false;
}

/* Returns how long the leader may need to notice that nobody checks the service. */
static uint64_t time_to_notice(const struct node *leader, const struct catalog_service *service,
                               const struct catalog_node *record)
{
    struct uuid id;

    if (!slice_equal(service->id, record->id) || !uuid_parse(record->id, &id)) {
        return SETTLE_TIME; /* Another agent has the node. */
    }
    if (membership_find(leader->consensus->membership, &id) == NULL) {
        return RECONCILE_UNSEEN_MS * MS + SETTLE_TIME;
    }
    return DETECTION_TIME;
}

static void check_services(struct store_txn *txn, const struct node *leader)
{
    static const struct process *checked_leader;
    static uint64_t unchecked_since;
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node record;
    bool unchecked = false;

    /* A new leader and a restore both restart the time. */
    if (leader->agent != checked_leader || site.restored_at > unchecked_since) {
        checked_leader = leader->agent;
        unchecked_since = 0;
    }
    catalog_instances_begin(&scan, txn, SLICE_LITERAL(SERVICE));
    while (catalog_instances_next(&scan, &service, &record)) {
        if (!is_passing(txn, record.name) || agent_runs(service.id, record.name)) {
            continue;
        }
        unchecked = true;
        if (check_lasting(true, &unchecked_since) > time_to_notice(leader, &service, &record) &&
            check_exceeds(CHECK_DEAD, NEVER)) {
            fail("dead: %.*s is passing, but nobody checks its service", (int)record.name.size,
                 record.name.data);
        }
    }
    catalog_scan_end(&scan);
    (void)check_lasting(unchecked, &unchecked_since);
}

void fleet_check(struct store_txn *txn, const struct node *leader)
{
    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        check_machine(txn, node);
    }
    check_services(txn, leader);
}

/* --- a machine --- */

/* Sends a request to the node's agent until it succeeds. Reports a violation if it keeps failing.
 */
static void call(const struct node *node, const char *method, const char *target, const char *body,
                 struct buffer *response)
{
    const uint64_t end = now + CONTACT_TIME_MAX;

    while (http_call(node->host, method, target, slice_from_text(body), OPERATOR_TIMEOUT,
                     response) != 200) {
        if (now > end) {
            fail("settle: %s %s through %s keeps failing", method, target, node->host->name);
            return;
        }
        thread_sleep(100 * MS);
    }
}

static void read_id(const struct node *node)
{
    struct buffer response = {0};

    call(node, "GET", "/v1/agent/self", "", &response);
    json_t *self = json_loadb(response.data, response.size, 0, NULL);

    (void)snprintf(machine_of(node)->id, sizeof(machines->id), "%s",
                   json_string_value(json_object_get(json_object_get(self, "Config"), "NodeID")));
    json_decref(self);
    buffer_deinit(&response);
}

/* Creates a session unless `*id` is one already. */
static void keep_session(const struct node *node, const char *body, struct uuid *id)
{
    struct buffer response = {0};

    if (!uuid_is_zero(id)) {
        return;
    }
    call(node, "PUT", "/v1/session/create", body, &response);
    json_t *created = json_loadb(response.data, response.size, 0, NULL);
    const char *text = json_string_value(json_object_get(created, "ID"));

    machine_of(node)->session_at = now;
    if (text != NULL) {
        (void)uuid_parse(slice_from_text(text), id);
    }
    json_decref(created);
    buffer_deinit(&response);
}

static bool is_running_machine(const struct node *node)
{
    return node->patroni == NULL && node_runs(node);
}

static bool has_settled(const struct machine *machine)
{
    return machine->passing_since != 0 && now - machine->passing_since >= SETTLE_TIME;
}

/* Waits until every running machine has its node, but no longer than `limit`. Then gives each
 * machine its service and its sessions. */
static void await_machines(uint64_t limit)
{
    const struct node *last = site.nodes + site.node_count;
    const uint64_t end = now + limit;
    char body[TEXT_BYTES];

    for (const struct node *node = site.nodes; node < last; node++) {
        if (is_running_machine(node)) {
            read_id(node);
        }
    }
    for (const struct node *node = site.nodes; node < last; node++) {
        struct machine *machine = machine_of(node);

        if (!is_running_machine(node)) {
            continue;
        }
        while (!machine->live && !has_settled(machine) && now < end) {
            thread_sleep(100 * MS);
        }
        machine->live = true;
        machine->stopped_at = 0;
        (void)snprintf(body, sizeof(body),
                       "{\"Name\":\"" SERVICE "\",\"ID\":\"%s\","
                       "\"Check\":{\"TTL\":\"1h\",\"Status\":\"passing\"}}",
                       machine->id);
        call(node, "PUT", "/v1/agent/service/register", body, NULL);
        keep_session(node, "{\"TTL\":\"1h\",\"Checks\":[]}", &machine->ttl_session);
        keep_session(node, "{}", &machine->serf_session);
    }
}

static void stop_machine(struct node *node, bool leaves)
{
    struct machine *machine = machine_of(node);

    machine->live = false;
    machine->stopped_at = now;
    if (leaves) {
        trace("%s leaves", node->host->name);
        machine->serf_session = (struct uuid){{0}};
        node->wanted = false;
        (void)http_call(node->host, "PUT", "/v1/agent/leave", SLICE_EMPTY, OPERATOR_TIMEOUT, NULL);
    }
    node_kill(node, one_in(2));
}

/* Starts a machine, and waits until it is live. Often only gossip reaches it at first, so that the
 * leader sees its member before its agent can correct the catalog. `new_name` is true if the
 * machine has been renamed. */
static void start_machine(struct node *node, bool new_name)
{
    struct machine *machine = machine_of(node);

    machine->held_back = !new_name && machine->listed && machine->passing_since == 0;
    machine->passing_since = 0;
    node_start(node);
    if (!one_in(3)) {
        trace("%s is cut off: server port", node->host->name);
        block(node_bit(node), TRAFFIC_SERVER);
        thread_sleep(pick(2 * SETTLE_TIME, 3 * SETTLE_TIME));
        trace("the partition ends");
        block(0, 0);
    }
    machine->held_back = false;
    if (!new_name) {
        await_machines(RETURN_TIME_MAX);
        return;
    }
    /* The name's former owner competes for the node until its failure has been detected. */
    thread_sleep(DETECTION_TIME);
    await_machines(NAME_TIME_MAX);
}

/* --- the changes --- */

static void rename_machine(struct node *node, const char *name)
{
    trace("%s is renamed to %s", node->host->name, name);
    (void)snprintf(node->host->name, sizeof(node->host->name), "%s", name);
    machine_of(node)->serf_session = (struct uuid){{0}};
}

static void change_machines(enum change change, struct node *one, struct node *other)
{
    static unsigned char renames;
    char name[sizeof(hosts->name)];

    if (change == CHANGE_INSTALLATION) {
        trace("%s is reinstalled", one->host->name);
        one->generation++;
        machine_of(one)->id[0] = '\0';
    } else if (change == CHANGE_NAME) {
        (void)snprintf(name, sizeof(name), "new%u", ++renames);
        rename_machine(one, name);
    } else if (change == CHANGE_SWAP) {
        memcpy(name, one->host->name, sizeof(name));
        /* The catalog ignores the case of a name. Gossip does not, and then has both members. */
        if (!one_in(3)) {
            name[0] ^= 'a' ^ 'A';
        }
        rename_machine(one, other->host->name);
        rename_machine(other, name);
    }
}

/* Transfers the leadership. Sometimes the new leader has just started, and therefore does not know
 * the dead members. No server may be down. */
static void change_leader(void)
{
    struct node *server = &site.nodes[pick(0, site.server_count - 1)];

    if (one_in(2)) {
        stop_machine(server, false);
        start_machine(server, false);
    }
    if (server != check_leader()) {
        transfer_to(server);
    }
}

/* Destroys all sessions but Patroni's, which have names. Some belong to a machine's former node. */
static void destroy_sessions(void)
{
    struct buffer response = {0};
    char target[TEXT_BYTES];
    const json_t *session;
    size_t at;

    for (struct machine *machine = machines; machine < machines + HOSTS_MAX; machine++) {
        machine->ttl_session = machine->serf_session = (struct uuid){{0}};
    }
    operate("GET", "/v1/session/list", SLICE_EMPTY, &response);
    json_t *sessions = json_loadb(response.data, response.size, 0, NULL);

    json_array_foreach(sessions, at, session)
    {
        if (json_get_slice(session, "Name").size == 0) {
            (void)snprintf(target, sizeof(target), "/v1/session/destroy/%s",
                           json_get_text(session, "ID"));
            operate("PUT", target, SLICE_EMPTY, NULL);
        }
    }
    json_decref(sessions);
    buffer_deinit(&response);
}

/* Blocks all gossip of a follower, which then reports every member as failed. Gossip would route
 * around a single broken link. A member that hears nobody is slow to blame the others. */
static void mute_server(void)
{
    struct node *server = &site.nodes[pick(0, site.server_count - 1)];

    if (server == check_leader()) {
        server = &site.nodes[(server->host->index + 1) % site.server_count];
    }
    machine_of(server)->live = false;
    machine_of(server)->serf_session = (struct uuid){{0}};
    partition(node_bit(server), TRAFFIC_GOSSIP, LONG_OUTAGE);
    await_machines(NAME_TIME_MAX);
}

/* Stops a machine, and changes it. A swap also involves the last application host. */
static void replace_machine(enum change change)
{
    struct node *one = &site.applications[0];
    struct node *other = NULL;
    struct buffer backup = {0};

    if (one_in(2)) {
        one = &site.nodes[pick(0, site.server_count - 1)];
    }
    operate("GET", "/v1/snapshot", SLICE_EMPTY, &backup);
    stop_machine(one, one_in(3));
    if (change == CHANGE_SWAP) {
        other = &site.applications[APPLICATIONS - 1];
        stop_machine(other, one_in(3));
    }
    /* The machine returns either before anyone notices, or at about the time of its failure. */
    if (!one_in(3)) {
        thread_sleep(pick(SECOND, DETECTION_TIME));
    }
    if (!one->server && one_in(2)) {
        change_leader();
    }
    change_machines(change, one, other);
    if (other != NULL) {
        start_machine(other, true);
    }
    start_machine(one, change == CHANGE_NAME || change == CHANGE_SWAP);
    /* The backup has the former name or id. The agent of a dead machine cannot correct that. */
    const bool dies = one_in(2);

    if (dies) {
        stop_machine(one, false);
        thread_sleep(DETECTION_TIME);
    }
    /* A restore leaves a node with a session as it is. */
    if (!one_in(3)) {
        destroy_sessions();
    }
    restore(&backup);
    thread_sleep(SETTLE_TIME);
    if (dies) {
        thread_sleep(DETECTION_TIME);
        start_machine(one, false);
    }
    await_machines(RETURN_TIME_MAX);
    /* The site can lose the next server only when this one votes again. */
    if (one->server && !await_voter(one, true, NAME_TIME_MAX) && check_exceeds(CHECK_VOTER, 1)) {
        fail("voter: %s does not vote again after its return", one->host->name);
    }
    buffer_deinit(&backup);
}

void fault_fleet(void)
{
    static unsigned count;

    await_machines(RETURN_TIME_MAX);
    /* The two episodes of a run make each change once. */
    for (unsigned i = 0; i < CHANGES / 2; i++) {
        replace_machine((enum change)((site.seed + count++) % CHANGES));
    }
    if (count == CHANGES) {
        mute_server();
    }
}
