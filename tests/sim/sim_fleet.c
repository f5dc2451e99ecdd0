/* Fleet mode tests that the catalog follows the cluster's membership. Machines die, leave, are
 * reinstalled under the same name, are renamed or swap names, and old backups are restored. The
 * state machine, the store and the leader's rules (reconcile_rules.h) are real. Raft is assumed to
 * work, and gossip and the agents are modelled. Each machine runs a server and a database, which
 * registers its service and creates sessions through that server.
 *
 * After every step, the simulation checks that:
 *
 * - a live member is in the catalog under its id and passing, even if one server cannot reach it;
 * - DNS returns no service whose check is not being run;
 * - a critical node that returns stays critical until its agent has synced its services;
 * - a session ends only when something that it depends on fails. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "server/cluster/reconcile/reconcile_rules.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command.h"
#include "tests/sim/sim_full.h"

enum {
    FLEET_MACHINES = 5,
    FLEET_STEP_MS = 100,
    FLEET_STEPS = 1000,        /* steps in one run */
    FLEET_FAILED_MS = 5000,    /* gossip marks a member failed after this much silence */
    FLEET_GIVEN_UP_MS = 15000, /* A failed member counts as having left after this much silence. */
    FLEET_HEARD_MS = RECONCILE_UNSEEN_MS, /* time for a new leader to hear from all members */
    FLEET_GRACE_MS = 2000, /* The checks allow the catalog this much time to reflect a change. */
    FLEET_NAME_BYTES = 16,
};

/* The leader's view of a machine's current or former server. */
struct fleet_member {
    unsigned id;
    char name[FLEET_NAME_BYTES];
    size_t machine; /* the machine's number, which stands in for its address */
    enum reconcile_gossip_status gossip_status;
    uint64_t heard_ms;
    uint64_t changed_ms;
};

struct fleet_machine {
    char name[FLEET_NAME_BYTES]; /* the configured node_name */
    unsigned id;                 /* the node id in its data_dir */
    bool up;
    uint64_t up_ms;     /* when the machine last went up or down */
    uint64_t start_ms;  /* when the machine restarts */
    bool gone;          /* the machine left gracefully or will return under another name */
    bool unsynced;      /* the agent has not synced its services to the catalog yet */
    uint64_t synced_ms; /* when the first sync after the last start completed */
    /* The machine's node was critical in the catalog when the machine restarted, so the node must
     * stay critical until the agent has synced. */
    bool held_back;
    /* The number of one machine that cannot reach this one and therefore reports it as unreachable.
     * If there is none, this machine's own number. */
    size_t mute_to;
    bool registered;       /* the database's service is registered with the agent */
    unsigned ttl_session;  /* the database's TTL-only session, or 0 */
    unsigned serf_session; /* a session that depends on serfHealth, or 0 */
};

struct fleet {
    struct sim sim; /* provides the time, random numbers and failure reports */
    struct store *store;
    uint64_t index;
    uint64_t leader_since_ms;
    uint64_t restored_ms; /* when a backup was last restored */
    size_t leader;
    unsigned last_id;
    struct fleet_machine machines[FLEET_MACHINES];
    struct fleet_member members[4 * FLEET_MACHINES]; /* the members as the leader sees them */
    size_t member_count;
    struct reconcile_orphans orphans;
    uint64_t session_check_grace_ms;
    struct buffer backup; /* records of the last backup */
    uint64_t backup_record_count;
    /* Checks of the catalog are suspended until this time, because it may legitimately be out of
     * date. */
    uint64_t excused_ms;
};

static struct store *fleet_store; /* shared by all runs and emptied before each */

static void fleet_excuse(struct fleet *fleet, uint64_t time_ms)
{
    if (fleet->excused_ms < fleet->sim.now_ms + time_ms) {
        fleet->excused_ms = fleet->sim.now_ms + time_ms;
    }
}

static struct slice fleet_id(unsigned id, char text[UUID_TEXT_BYTES + 1])
{
    struct uuid uuid = {{0}};

    memcpy(uuid.bytes, &id, sizeof(id));
    uuid_format(&uuid, text);
    return slice_from_text(text);
}

/* --- the replicated state --- */

static struct command_result fleet_apply(struct fleet *fleet, struct buffer *command)
{
    struct command_result result;
    struct store_txn txn;

    sim_require(&fleet->sim, !command->failed && command_valid(buffer_slice(command)),
                "no command");
    sim_require(&fleet->sim, command_stamp(command->data, command->size, fleet->sim.now_ms),
                "no stamp");
    sim_require(&fleet->sim, store_write_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    const int rc = command_apply(&txn, 1, ++fleet->index, buffer_slice(command), NULL, &result);
    sim_require(&fleet->sim, rc == STORE_OK, "a command failed: %d", rc);
    sim_require(&fleet->sim, store_write_commit(&txn) == STORE_OK, "no commit");
    store_changes_free(&txn);
    buffer_deinit(command);
    return result;
}

/* Takes a backup: copies the store records that a snapshot archive would contain into
 * fleet->backup. */
static void fleet_save(struct fleet *fleet)
{
    struct store_txn txn;

    buffer_clear(&fleet->backup);
    fleet->backup_record_count = 0;
    sim_require(&fleet->sim, store_read_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        if (!restore_takes((enum store_table)table) ||
            store_scan_begin(&scan, &txn, (enum store_table)table, SLICE_EMPTY) != STORE_OK) {
            continue;
        }
        while (store_scan_next(&scan, &key, &value) == STORE_OK) {
            restore_record_put(&fleet->backup, (enum store_table)table, key, value);
            fleet->backup_record_count++;
        }
        store_scan_end(&scan);
    }
    store_read_end(&txn);
}

static void fleet_restore(struct fleet *fleet)
{
    const struct uuid id = {{(uint8_t)(1 + fleet->index % 255)}};
    struct buffer begin = {0}, add = {0}, finish = {0};

    command_encode_restore(&begin, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    command_encode_restore(&add, COMMAND_RESTORE_ADD, &id, buffer_slice(&fleet->backup), 0);
    command_encode_restore(&finish, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY,
                           fleet->backup_record_count);
    (void)fleet_apply(fleet, &begin);
    (void)fleet_apply(fleet, &add);
    const struct command_result result = fleet_apply(fleet, &finish);

    sim_require(&fleet->sim, result.status == COMMAND_DONE, "restore: %s", result.error.text);
    fleet_excuse(fleet, FLEET_GRACE_MS);
    fleet->restored_ms = fleet->sim.now_ms;
    /* The restore has replaced all sessions with those in the backup, so the machines forget
     * theirs. */
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        fleet->machines[i].ttl_session = 0;
        fleet->machines[i].serf_session = 0;
    }
}

/* --- agents and databases --- */

static void fleet_put_check(struct buffer *checks, const char *id, const char *service,
                            const char *status)
{
    const struct catalog_check check = {.id = slice_from_text(id),
                                        .name = slice_from_text(id),
                                        .service_id = slice_from_text(service),
                                        .status = slice_from_text(status)};
    struct buffer bytes = {0};

    catalog_check_encode(&bytes, &check);
    buffer_put_string(checks, buffer_slice(&bytes));
    buffer_deinit(&bytes);
}

/* Models an agent's sync, which registers its node and the database's service and check. */
static void fleet_sync(struct fleet *fleet, struct fleet_machine *machine)
{
    char id[UUID_TEXT_BYTES + 1];
    struct buffer checks = {0}, command = {0};
    struct catalog_registration registration = {
        .node = {.id = fleet_id(machine->id, id),
                 .name = slice_from_text(machine->name),
                 .address = SLICE_LITERAL("10.0.0.1")},
        .has_service = machine->registered,
        .service = {.id = SLICE_LITERAL("db"), .name = SLICE_LITERAL("db")},
    };

    if (machine->registered) {
        fleet_put_check(&checks, "db-alive", "db", "passing");
        registration.check_count = 1;
        registration.checks = buffer_slice(&checks);
    }
    command_encode_register(&command, &registration);
    const struct command_result result = fleet_apply(fleet, &command);

    if (result.status == COMMAND_REFUSED) {
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s is refused: %s", machine->name,
                  result.error.text);
    } else if (!machine->registered) { /* An agent deregisters services that it does not run. */
        command_encode_deregister(&command, slice_from_text(machine->name), SLICE_LITERAL("db"),
                                  SLICE_EMPTY);
        (void)fleet_apply(fleet, &command);
    }
    if (machine->unsynced && result.status == COMMAND_DONE) {
        machine->unsynced = false;
        machine->synced_ms = fleet->sim.now_ms;
    }
    buffer_deinit(&checks);
}

/* Creates a session on the machine's node. Returns its number, or 0 if it was refused. */
static unsigned fleet_create_session(struct fleet *fleet, const struct fleet_machine *machine,
                                     bool by_ttl)
{
    struct buffer checks = {0}, command = {0};
    const unsigned number = ++fleet->last_id;
    struct session session = {.node = slice_from_text(machine->name)};

    memcpy(session.id.bytes, &number, sizeof(number));
    if (by_ttl) {
        session.ttl = SLICE_LITERAL("30s");
        session.ttl_ms = 30000;
    } else {
        strings_pack_add(&checks, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
        session.node_checks = strings_from_packed(buffer_slice(&checks), 1);
    }
    command_encode_session_create(&command, &session);
    const struct command_result result = fleet_apply(fleet, &command);

    buffer_deinit(&checks);
    return result.status == COMMAND_DONE ? number : 0;
}

/* Returns true if the machine has been up for long enough that the catalog must show it. */
static bool fleet_is_settled(const struct fleet *fleet, const struct fleet_machine *machine)
{
    return machine->up && !machine->unsynced &&
           fleet->sim.now_ms - machine->up_ms > FLEET_GRACE_MS &&
           fleet->sim.now_ms - machine->synced_ms > FLEET_GRACE_MS &&
           fleet->sim.now_ms > fleet->excused_ms;
}

static void fleet_agents(struct fleet *fleet)
{
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        struct fleet_machine *machine = &fleet->machines[i];

        if (!machine->up || !sim_chance(&fleet->sim, 2000)) {
            continue;
        }
        fleet_sync(fleet, machine);
        if (machine->ttl_session == 0) {
            machine->ttl_session = fleet_create_session(fleet, machine, true);
        }
        if (machine->serf_session == 0 || !fleet_is_settled(fleet, machine)) {
            machine->serf_session = fleet_create_session(fleet, machine, false);
            sim_require(&fleet->sim,
                        machine->serf_session != 0 || !fleet_is_settled(fleet, machine),
                        "%s lives, and no session can be made through it", machine->name);
        }
    }
}

/* --- membership and the leader --- */

static struct fleet_member *fleet_find_member(struct fleet *fleet, unsigned id)
{
    for (size_t i = 0; i < fleet->member_count; i++) {
        if (fleet->members[i].id == id) {
            return &fleet->members[i];
        }
    }
    return NULL;
}

static void fleet_forget_member(struct fleet *fleet, size_t position)
{
    fleet->member_count--;
    memmove(&fleet->members[position], &fleet->members[position + 1],
            (fleet->member_count - position) * sizeof(fleet->members[0]));
}

/* Records that gossip has heard from machine `number`, which marks its member as alive. As in
 * server/gossip/membership.c, that member replaces any earlier member at the same address. */
static void fleet_hear(struct fleet *fleet, size_t number)
{
    const struct fleet_machine *machine = &fleet->machines[number];
    struct fleet_member *member;

    for (size_t i = fleet->member_count; i > 0; i--) {
        if (fleet->members[i - 1].id != machine->id && fleet->members[i - 1].machine == number) {
            fleet_forget_member(fleet, i - 1);
        }
    }
    member = fleet_find_member(fleet, machine->id);
    if (member == NULL) {
        sim_require(&fleet->sim, fleet->member_count < 4 * FLEET_MACHINES, "too many members");
        member = &fleet->members[fleet->member_count++];
        *member = (struct fleet_member){0};
    }
    const uint64_t changed_ms =
        member->gossip_status == RECONCILE_ALIVE ? member->changed_ms : fleet->sim.now_ms;

    *member = (struct fleet_member){.id = machine->id,
                                    .machine = number,
                                    .gossip_status = RECONCILE_ALIVE,
                                    .heard_ms = fleet->sim.now_ms,
                                    .changed_ms = changed_ms};
    memcpy(member->name, machine->name, sizeof(member->name));
}

static void fleet_evaluate_members(struct fleet *fleet)
{
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        if (fleet->machines[i].up) {
            fleet_hear(fleet, i);
        }
    }
    for (size_t i = 0; i < fleet->member_count; i++) {
        struct fleet_member *member = &fleet->members[i];
        const uint64_t silent_ms = fleet->sim.now_ms - member->heard_ms;

        if (member->gossip_status == RECONCILE_ALIVE && silent_ms > FLEET_FAILED_MS) {
            member->gossip_status = RECONCILE_FAILED;
            member->changed_ms = fleet->sim.now_ms;
        } else if (member->gossip_status == RECONCILE_FAILED && silent_ms > FLEET_GIVEN_UP_MS) {
            member->gossip_status = RECONCILE_LEFT;
        }
    }
}

/* Returns how many servers report the member as unreachable. If the member has failed, all live
 * servers do. Otherwise at most one does: the server that the `mute_to` field of the member's
 * machine names. */
static size_t fleet_reporters(const struct fleet *fleet, const struct fleet_member *member)
{
    const struct fleet_machine *machine = &fleet->machines[member->machine];
    size_t count = 0;

    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        count += fleet->machines[i].up && i != member->machine &&
                 (member->gossip_status == RECONCILE_FAILED ||
                  (machine->id == member->id && machine->mute_to == i));
    }
    return count;
}

static struct reconcile_decision fleet_evaluate(const struct fleet *fleet,
                                                const struct fleet_member *member)
{
    const struct fleet_machine *machine = &fleet->machines[member->machine];
    const uint64_t since_ms =
        member->changed_ms > fleet->leader_since_ms ? member->changed_ms : fleet->leader_since_ms;
    const struct reconcile_evidence evidence = {
        .gossip_status = member->gossip_status,
        .since_ms = fleet->sim.now_ms - since_ms,
        .reporters = fleet_reporters(fleet, member),
        .voters = FLEET_MACHINES,
        .unsynced = machine->id == member->id && machine->unsynced,
        .session_check_grace_ms = fleet->session_check_grace_ms,
    };

    return reconcile_evaluate(&evidence);
}

/* Collects the commands that the leader's reconciliation produces. They are applied after the
 * reconciliation has finished reading the store. */
static void fleet_on_difference(void *context, enum catalog_member_status status, struct slice name,
                                const struct buffer *command)
{
    static const char *const texts[] = {"", "alive", "failed", "gone"};
    struct buffer *commands = context;

    (void)texts[status];
    (void)name;
    buffer_put_string(commands, buffer_slice(command));
}

static void fleet_reconcile(struct fleet *fleet)
{
    struct reconcile_member members[4 * FLEET_MACHINES];
    char ids[4 * FLEET_MACHINES][UUID_TEXT_BYTES + 1];
    const struct reconcile_view view = {
        .datacenter = "dc1",
        .now_ms = fleet->sim.now_ms,
        .members = members,
        .member_count = fleet->member_count,
        .orphans = &fleet->orphans,
        .session_check_grace_ms = fleet->session_check_grace_ms,
    };
    struct buffer commands = {0};
    const struct reconcile_findings findings = {.context = &commands, .say = fleet_on_difference};
    struct store_txn txn;

    for (size_t i = 0; i < fleet->member_count; i++) {
        const struct fleet_member *member = &fleet->members[i];
        const struct reconcile_decision decision = fleet_evaluate(fleet, member);

        members[i] = (struct reconcile_member){.id = fleet_id(member->id, ids[i]),
                                               .name = slice_from_text(member->name),
                                               .address = SLICE_LITERAL("10.0.0.1"),
                                               .server_port = 8300,
                                               .status = decision.status,
                                               .unsynced = decision.unsynced};
    }
    sim_require(&fleet->sim, store_read_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    (void)reconcile_compare(&txn, &view, &findings);
    store_read_end(&txn);
    struct reader it = reader_from(buffer_slice(&commands));
    while (!reader_done(&it)) {
        struct buffer command = {0};

        buffer_append_slice(&command, reader_string(&it));
        (void)fleet_apply(fleet, &command);
    }
    buffer_deinit(&commands);
}

/* Makes the next live server the leader. */
static void fleet_elect(struct fleet *fleet)
{
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        const size_t next = (fleet->leader + 1 + i) % FLEET_MACHINES;

        if (fleet->machines[next].up) {
            fleet->leader = next;
            break;
        }
    }
    fleet->leader_since_ms = fleet->sim.now_ms;
    reconcile_orphans_deinit(&fleet->orphans);
    /* Sometimes model a new leader that has only just started, and therefore knows no gossip
     * members yet. */
    if (sim_chance(&fleet->sim, 3000)) {
        fleet->member_count = 0;
        fleet_excuse(fleet, FLEET_HEARD_MS + FLEET_GRACE_MS);
    }
    sim_trace(&fleet->sim, fleet->leader, "fleet", "%s leads", fleet->machines[fleet->leader].name);
}

/* --- machine faults --- */

static void fleet_stop(struct fleet *fleet, struct fleet_machine *machine)
{
    machine->up = false;
    machine->gone = false;
    machine->up_ms = fleet->sim.now_ms;
    /* Restart either immediately, before anyone notices, or after up to 40 seconds. */
    machine->start_ms =
        fleet->sim.now_ms + sim_between(&fleet->sim, 0, 1) * sim_between(&fleet->sim, 1, 40000);
}

static void fleet_rebuild(struct fleet *fleet, struct fleet_machine *machine)
{
    /* A reinstalled machine has an empty data_dir, so it gets a new node id. */
    machine->id = ++fleet->last_id;
    machine->registered = false;
}

static void fleet_disturb(struct fleet *fleet)
{
    const size_t number = sim_between(&fleet->sim, 0, FLEET_MACHINES - 1);
    struct fleet_machine *machine = &fleet->machines[number];
    struct fleet_machine *other = &fleet->machines[(number + 1) % FLEET_MACHINES];
    struct fleet_member *member = fleet_find_member(fleet, machine->id);
    char name[FLEET_NAME_BYTES];

    if (!machine->up || !other->up) {
        return;
    }
    switch (sim_between(&fleet->sim, 0, 8)) {
    case 0:
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s dies", machine->name);
        fleet_stop(fleet, machine);
        break;
    case 1:
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s is made anew", machine->name);
        fleet_stop(fleet, machine);
        fleet_rebuild(fleet, machine);
        break;
    case 2:
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s leaves", machine->name);
        fleet_stop(fleet, machine);
        machine->gone = true;
        if (member != NULL) {
            member->gossip_status = RECONCILE_LEFT;
        }
        break;
    case 3:
        fleet_stop(fleet, machine);
        machine->gone = true;
        /* The machine is renamed. Its old name stays in the catalog for a while, so suspend the
         * checks. */
        fleet_excuse(fleet, FLEET_FAILED_MS + FLEET_GRACE_MS);
        (void)snprintf(machine->name, sizeof(machine->name), "n%u", ++fleet->last_id);
        sim_trace(&fleet->sim, fleet->leader, "fleet", "one is called %s from now on",
                  machine->name);
        break;
    case 4:
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s and %s exchange their names",
                  machine->name, other->name);
        fleet_stop(fleet, machine);
        fleet_stop(fleet, other);
        machine->gone = other->gone = true;
        fleet_excuse(fleet, FLEET_FAILED_MS + FLEET_GRACE_MS);
        memcpy(name, machine->name, sizeof(name));
        memcpy(machine->name, other->name, sizeof(name));
        memcpy(other->name, name, sizeof(name));
        break;
    case 5:
        sim_trace(&fleet->sim, fleet->leader, "fleet", "a backup is made");
        fleet_save(fleet);
        break;
    case 6:
        if (fleet->backup.size > 0) {
            sim_trace(&fleet->sim, fleet->leader, "fleet", "the backup is restored");
            fleet_restore(fleet);
        }
        break;
    case 7:
        machine->mute_to = sim_between(&fleet->sim, 0, FLEET_MACHINES - 1);
        sim_trace(&fleet->sim, fleet->leader, "fleet", "%s does not answer %s", machine->name,
                  fleet->machines[machine->mute_to].name);
        break;
    default:
        fleet_elect(fleet);
        break;
    }
}

/* Returns true if the machine's node is in the catalog and its serfHealth is critical. */
static bool fleet_is_critical(const struct fleet *fleet, const struct fleet_machine *machine)
{
    const struct slice name = slice_from_text(machine->name);
    char id[UUID_TEXT_BYTES + 1];
    struct catalog_node node;
    struct catalog_check check;
    struct store_txn txn;

    sim_require(&fleet->sim, store_read_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    const bool critical =
        catalog_node_get(&txn, name, &node) == STORE_OK &&
        slice_equal(node.id, fleet_id(machine->id, id)) &&
        catalog_check_get(&txn, name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) == STORE_OK &&
        catalog_check_is_critical(&check);
    store_read_end(&txn);
    return critical;
}

/* Suspends the invariant checks if `machine` has started under a name that a live member on another
 * machine still has. That previous owner of the name counts as alive until gossip detects its
 * failure. */
static void fleet_excuse_heir(struct fleet *fleet, const struct fleet_machine *machine)
{
    for (size_t i = 0; i < fleet->member_count; i++) {
        const struct fleet_member *member = &fleet->members[i];

        if (member->id != machine->id && member->gossip_status == RECONCILE_ALIVE &&
            strcmp(member->name, machine->name) == 0 &&
            machine != &fleet->machines[member->machine]) {
            fleet_excuse(fleet, FLEET_FAILED_MS + FLEET_GRACE_MS);
        }
    }
}

/* Checks that a machine that returns within session_check_grace keeps its session. */
static void fleet_check_grace(const struct fleet *fleet, const struct fleet_machine *machine)
{
    struct uuid id = {{0}};
    struct session session;
    struct store_txn txn;

    if (machine->serf_session == 0 || machine->gone || fleet->sim.now_ms <= fleet->excused_ms ||
        fleet->session_check_grace_ms == 0 ||
        fleet->sim.now_ms - machine->up_ms >= FLEET_FAILED_MS + fleet->session_check_grace_ms) {
        return;
    }
    memcpy(id.bytes, &machine->serf_session, sizeof(machine->serf_session));
    sim_require(&fleet->sim, store_read_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    sim_require(&fleet->sim, session_get(&txn, &id, &session) == STORE_OK,
                "%s was away for a moment, and has lost its session", machine->name);
    store_read_end(&txn);
}

/* Suspends the invariant checks while a majority of the servers is down, because no member can be
 * declared failed then. */
static void fleet_excuse_minority(struct fleet *fleet)
{
    size_t up = 0;

    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        up += fleet->machines[i].up;
    }
    if (up <= FLEET_MACHINES / 2) {
        fleet_excuse(fleet, FLEET_GRACE_MS);
    }
}

static void fleet_machines(struct fleet *fleet)
{
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        struct fleet_machine *machine = &fleet->machines[i];

        if (!machine->up && fleet->sim.now_ms >= machine->start_ms) {
            fleet_check_grace(fleet, machine);
            machine->up = true;
            machine->up_ms = fleet->sim.now_ms;
            machine->serf_session = 0;
            machine->unsynced = true;
            machine->held_back = fleet_is_critical(fleet, machine);
            fleet_excuse_heir(fleet, machine);
            sim_trace(&fleet->sim, fleet->leader, "fleet", "%s is up", machine->name);
        } else if (machine->up && !machine->registered && sim_chance(&fleet->sim, 100)) {
            machine->registered = true;
        }
    }
    if (!fleet->machines[fleet->leader].up) {
        fleet_elect(fleet);
    }
    fleet_excuse_minority(fleet);
}

/* --- invariants --- */

static void fleet_check_living(const struct fleet *fleet, struct store_txn *txn,
                               const struct fleet_machine *machine)
{
    const struct slice name = slice_from_text(machine->name);
    char id[UUID_TEXT_BYTES + 1];
    struct catalog_node node;
    struct catalog_check check;
    struct session session;
    struct uuid session_id = {{0}};

    sim_require(&fleet->sim,
                catalog_node_get(txn, name, &node) == STORE_OK &&
                    slice_equal(node.id, fleet_id(machine->id, id)),
                "%s lives, and is not in the catalog under its id", machine->name);
    sim_require(&fleet->sim,
                catalog_check_get(txn, name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) ==
                        STORE_OK &&
                    catalog_check_is_passing(&check),
                "%s lives, and does not pass", machine->name);
    memcpy(session_id.bytes, &machine->serf_session, sizeof(machine->serf_session));
    sim_require(&fleet->sim,
                machine->serf_session == 0 || session_get(txn, &session_id, &session) == STORE_OK,
                "%s lives, and a session that depends on it has ended", machine->name);
}

/* Returns true if an agent runs the health checks for the services of the node `name`. Also returns
 * true if that agent died too recently for its death to be detected, or if the invariant checks are
 * suspended. */
static bool fleet_is_checked(const struct fleet *fleet, struct slice name)
{
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        const struct fleet_machine *machine = &fleet->machines[i];
        const uint64_t since_ms = fleet->sim.now_ms - machine->up_ms;

        if (slice_equal(name, slice_from_text(machine->name)) &&
            (machine->up ? machine->registered : since_ms <= FLEET_FAILED_MS + FLEET_GRACE_MS)) {
            return true;
        }
    }
    return fleet->sim.now_ms <= fleet->excused_ms;
}

/* Checks that a node that was critical when its machine restarted stays critical until its agent
 * has synced its services. Otherwise the catalog's outdated services would reappear, and DNS could
 * return a former primary together with the new one. */
static void fleet_check_returned(const struct fleet *fleet, const struct fleet_machine *machine)
{
    sim_require(&fleet->sim,
                !machine->up || !machine->unsynced || !machine->held_back ||
                    fleet->sim.now_ms <= fleet->excused_ms || fleet_is_critical(fleet, machine),
                "%s is named before its agent has said what it runs", machine->name);
}

/* Returns true if the leader is still waiting to hear from the node's gossip member. After a
 * restore or an election, the leader waits for members that it does not know yet. */
static bool fleet_is_awaited(const struct fleet *fleet, struct slice node_id)
{
    const uint64_t since_ms =
        fleet->restored_ms > fleet->leader_since_ms ? fleet->restored_ms : fleet->leader_since_ms;
    char id[UUID_TEXT_BYTES + 1];

    for (size_t i = 0; i < fleet->member_count; i++) {
        if (slice_equal(node_id, fleet_id(fleet->members[i].id, id))) {
            return false;
        }
    }
    return fleet->sim.now_ms - since_ms <= FLEET_HEARD_MS + FLEET_GRACE_MS;
}

static void fleet_check(const struct fleet *fleet)
{
    struct store_txn txn;
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node node;
    struct catalog_check check;

    sim_require(&fleet->sim, store_read_begin(fleet->store, &txn) == STORE_OK, "no transaction");
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        const struct fleet_machine *machine = &fleet->machines[i];
        struct uuid id = {{0}};
        struct session session;

        fleet_check_returned(fleet, machine);
        if (fleet_is_settled(fleet, machine)) {
            fleet_check_living(fleet, &txn, machine);
        }
        memcpy(id.bytes, &machine->ttl_session, sizeof(machine->ttl_session));
        sim_require(&fleet->sim,
                    machine->ttl_session == 0 || session_get(&txn, &id, &session) == STORE_OK,
                    "a session that lives by its TTL ended with its server, %s", machine->name);
    }
    sim_require(&fleet->sim, catalog_instances_begin(&scan, &txn, SLICE_LITERAL("db")) == STORE_OK,
                "no scan");
    while (catalog_instances_next(&scan, &service, &node) == STORE_OK) {
        const bool named = catalog_check_get(&txn, node.name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                                             &check) != STORE_OK ||
                           !catalog_check_is_critical(&check);

        sim_require(
            &fleet->sim,
            !named || fleet_is_awaited(fleet, node.id) || fleet_is_checked(fleet, node.name),
            "DNS names %.*s, and nobody checks its service", (int)node.name.size, node.name.data);
    }
    catalog_scan_end(&scan);
    store_read_end(&txn);
}

void sim_fleet(const struct sim_options *options, struct sim_stats *stats)
{
    static struct fleet fleet;
    struct store_load load;

    fleet = (struct fleet){.sim = {.options = *options, .random = options->seed}};
    if (fleet_store == NULL) {
        fleet_store = sim_store_make(&fleet.sim);
    }
    fleet.store = fleet_store;
    sim_require(&fleet.sim,
                store_load_begin(fleet.store, &load) == STORE_OK &&
                    store_load_commit(&load, 0, 0) == STORE_OK,
                "the store cannot be emptied");
    for (size_t i = 0; i < FLEET_MACHINES; i++) {
        fleet.machines[i] = (struct fleet_machine){.id = ++fleet.last_id, .up = true, .mute_to = i};
        (void)snprintf(fleet.machines[i].name, FLEET_NAME_BYTES, "n%zu", i + 1);
    }
    fleet.session_check_grace_ms = 10000 * sim_between(&fleet.sim, 0, 1);
    for (int step = 0; step < FLEET_STEPS; step++) {
        fleet.sim.now_ms += FLEET_STEP_MS;
        if (sim_chance(&fleet.sim, 150)) {
            fleet_disturb(&fleet);
        }
        fleet_machines(&fleet);
        fleet_evaluate_members(&fleet);
        fleet_reconcile(&fleet);
        fleet_agents(&fleet);
        fleet_check(&fleet);
        stats->steps++;
    }
    stats->sim_ms += fleet.sim.now_ms;
    buffer_deinit(&fleet.backup);
    reconcile_orphans_deinit(&fleet.orphans);
}
