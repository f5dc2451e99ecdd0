/* Replication for the model of Patroni, and the fault that tests the names for readers with it. The
 * WAL grows with time unless the primary is idle, and a replica has all of it unless it is stalled.
 */

#include <inttypes.h>
#include <stdio.h>

#include "server/consensus/consensus.h"
#include "server/state/readers/readers.h"
#include "tests/sim/site/site_fault.h"

#define LIMIT (10 * SECOND)
/* The primary and the replica each need a cycle to report, and a level falls after a further 10 s.
 */
#define REACTION_TIME_MAX (30 * SECOND)

enum disturbance { IDLE, SWITCHOVER, TRANSFER, LEADER_CRASH, BLACKOUT, DISTURBANCES };

static struct {
    uint64_t idle_since, idle_total;
    uint64_t stalled_at[HOSTS_MAX]; /* the position of each stalled replica, or 0 */
    bool disconnected;              /* A stalled replica reports that it does not stream. */
    const struct node *liar;        /* It reports a position far ahead of the primary's. */
} wal;

/* --- the model --- */

static uint64_t wal_position(void)
{
    if (wal.idle_since != 0) {
        return 1 + wal.idle_since - wal.idle_total;
    }
    return 1 + now - wal.idle_total;
}

void readers_describe(const struct node *node, char *out, size_t out_bytes)
{
    uint64_t position = wal.stalled_at[node->host->index];
    const char *state = "streaming";

    if (position == 0) {
        position = wal_position();
    } else if (wal.disconnected) {
        state = "";
    }
    if (node == wal.liar) {
        position += UINT64_C(1) << 60;
    }
    (void)snprintf(out, out_bytes, ",\"replication_state\":\"%s\",\"xlog_location\":%" PRIu64,
                   state, position);
}

void readers_status(char *out, size_t out_bytes)
{
    (void)snprintf(out, out_bytes, "{\"optime\":%" PRIu64 "}", wal_position());
}

static void stall(const struct node *node)
{
    trace("the replication of %s stalls", node->host->name);
    wal.stalled_at[node->host->index] = wal_position();
    node->patroni->yields_until = NEVER; /* Patroni would not promote it. */
}

/* --- the checks --- */

/* Returns the set of the replicas that are not current in the leader's store. */
static unsigned lagging_replicas(const struct node *leader)
{
    struct store_txn txn;
    unsigned lagging = 0;

    store_read_begin(consensus_store(leader->consensus), &txn);
    const struct slice list = readers_list_get(&txn, SLICE_LITERAL(LEADER_KEY));

    for (const struct node *node = site.databases; node < site.databases + DATABASES; node++) {
        if (readers_lag_find(list, slice_from_text(node->host->name)).reason !=
            READERS_REASON_NONE) {
            lagging |= node_bit(node);
        }
    }
    check_read_end(leader, &txn);
    return lagging;
}

static void require(bool condition, const char *problem)
{
    if (!condition && check_exceeds(CHECK_READERS, 1)) {
        fail("readers: %s", problem);
    }
}

/* Waits until exactly the replicas in `lagging` are not current, and the name leads to `named`.
 * Meanwhile, the name must not be empty, and the primary must keep its role and its name. */
static void await(const struct node *primary, unsigned lagging, unsigned named)
{
    for (const uint64_t end = now + LIMIT + REACTION_TIME_MAX; now < end; thread_sleep(50 * MS)) {
        const struct node *leader = check_leader();

        if (leader == NULL) {
            continue;
        }
        require(check_replicas_named(leader) != 0, "the replicas' name is empty");
        require(primary->patroni->role == ROLE_PRIMARY &&
                    check_primaries_named(leader) == node_bit(primary),
                "the primary or its name has changed");
        if (lagging_replicas(leader) == lagging && check_replicas_named(leader) == named) {
            return;
        }
    }
    require(false, "the name has not followed replication in time");
}

/* Checks for `duration` that exactly the replicas in `lagging` are not current. */
static void watch(unsigned lagging, uint64_t duration)
{
    for (const uint64_t end = now + duration; now < end; thread_sleep(50 * MS)) {
        const struct node *leader = check_leader();

        if (leader != NULL && consensus_leads_with_state(leader->consensus)) {
            require(lagging_replicas(leader) == lagging, "a level has changed without a reason");
        }
    }
}

/* --- the fault --- */

static void restart_servers(size_t first, size_t count)
{
    for (size_t i = first; i < first + count; i++) {
        node_kill(&site.nodes[i], false);
    }
    thread_sleep(pick(0, 3 * SECOND));
    for (size_t i = first; i < first + count; i++) {
        node_start(&site.nodes[i]);
    }
}

static void disturb(enum disturbance disturbance)
{
    const struct node *leader = check_leader();

    trace("disturbance %d of the readers", (int)disturbance);
    if (disturbance == IDLE) {
        wal.idle_since = now;
    } else if (disturbance == SWITCHOVER) {
        primary_or_first()->patroni->switchover_requested = true;
    } else if (disturbance == TRANSFER && leader != NULL) {
        transfer_to(&site.nodes[(leader->host->index + 1) % site.server_count]);
    } else if (disturbance == LEADER_CRASH && leader != NULL) {
        restart_servers(leader->host->index, 1);
    } else {
        restart_servers(0, site.server_count);
    }
}

/* Returns a replica other than `other`, which may be NULL. */
static const struct node *pick_standby(const struct node *other)
{
    const struct node *node = site.databases;

    while (node == other || node == primary_or_first()) {
        node++;
    }
    return node;
}

void fault_readers(void)
{
    char config[TEXT_BYTES];
    const struct node *victim = pick_standby(NULL);

    (void)snprintf(config, sizeof(config),
                   "{\"loop_wait\":%d,\"proconsul\":{\"max_replica_lag\":%d}}",
                   (int)(site.patroni.loop_wait / SECOND), (int)(LIMIT / SECOND));
    operate("PUT", "/v1/kv/service/" SCOPE "/config", slice_from_text(config), NULL);
    wal.liar = victim;
    watch(0, 2 * LIMIT);
    wal.liar = NULL;

    wal.disconnected = one_in(2);
    stall(victim);
    await(primary_or_first(), node_bit(victim), node_bit(pick_standby(victim)));
    disturb((enum disturbance)pick(0, DISTURBANCES - 1));
    watch(node_bit(victim), LIMIT + REACTION_TIME_MAX);
    if (wal.idle_since != 0) {
        wal.idle_total += now - wal.idle_since;
        wal.idle_since = 0;
    }
    const struct node *other = pick_standby(victim);
    const unsigned both = node_bit(victim) | node_bit(other);

    stall(other);
    await(primary_or_first(), both, both);
    for (const struct node *node = site.databases; node < site.databases + DATABASES; node++) {
        wal.stalled_at[node->host->index] = node->patroni->yields_until = 0;
    }
    await(primary_or_first(), 0, both);
}
