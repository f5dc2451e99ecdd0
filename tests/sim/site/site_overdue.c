/* The fault "overdue": situations in which a healthy primary looks as if it were about to demote
 * itself, or had crashed. It must keep its name on every node throughout. */

#include <stdio.h>

#include "tests/sim/site/site_fault.h"

#define CONFIG_KEY "/v1/kv/service/" SCOPE "/config"
/* The model's loop_wait while it is late. Its session lasts for 20 s. */
#define LATE_CYCLE_MIN (13 * SECOND)
#define LATE_CYCLE_MAX (17 * SECOND)

/* Stores settings by which a primary without servers would lose its name within 10.5 s. `more` is
 * empty, or has further JSON members, each after a comma. */
static void configure(const char *more)
{
    char config[TEXT_BYTES];

    (void)snprintf(config, sizeof(config), "{\"loop_wait\":%d,\"retry_timeout\":%d%s}",
                   (int)pick(1, 3), (int)pick(4, 10), more);
    trace("the settings are %s", config);
    operate("PUT", CONFIG_KEY, slice_from_text(config), NULL);
    thread_sleep(SECOND); /* The agents learn of them. */
}

/* Requires that every node names the primary during a few late cycles. */
static void expect_name(const struct node *primary, const char *situation)
{
    trace("%s", situation);
    for (const uint64_t end = now + 2 * LATE_CYCLE_MAX; now < end; thread_sleep(100 * MS)) {
        for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
            if (check_primaries_named(node) != node_bit(primary) &&
                check_exceeds(CHECK_NEEDLESS, 1)) {
                fail("needless: %s does not name the primary while %s", node->host->name,
                     situation);
            }
        }
    }
}

static void set_disks(uint64_t sync_time, bool hang)
{
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].sync_time = sync_time;
        hosts[i].disk_hangs = hang;
    }
}

/* The servers cannot store changes, so all agents ask Patroni, whose write delays its cycle. */
static void slow_disks(const struct node *primary)
{
    const bool hang = one_in(2);

    configure("");
    site.patroni.retry_timeout = 10 * SECOND;
    site.retries_write = true;
    set_disks(hang ? 0 : pick(4 * SECOND, SYNC_TIME_MAX), hang);
    expect_name(primary, hang ? "the servers' disks stall" : "the servers' disks are slow");
    set_disks(0, false);
    site.retries_write = false;
}

static void late_cycles(const struct node *primary)
{
    configure("");
    site.patroni.loop_wait = pick(LATE_CYCLE_MIN, LATE_CYCLE_MAX);
    expect_name(primary, "its cycles are late");
}

/* Patroni keeps its former settings. Even an agent without servers must not go by the new ones. */
static void rejected_edit(const struct node *primary)
{
    static const char *const edits[] = {",\"ttl\":\"20s\"", ",\"ttl\":\"\"", ",\"ttl\":[30]"};

    configure(edits[pick(0, sizeof(edits) / sizeof(edits[0]) - 1)]);
    site.patroni.loop_wait = pick(LATE_CYCLE_MIN, LATE_CYCLE_MAX);
    cut_from_servers(site.applications, TRAFFIC_SERVER);
    expect_name(primary, "Patroni rejects its settings");
    block(0, 0);
}

static void busy_database(const struct node *primary)
{
    site.unqueried = true;
    expect_name(primary, "Patroni cannot query PostgreSQL");
    site.unqueried = false;
}

void fault_overdue(void)
{
    static void (*const situations[])(const struct node *primary) = {slow_disks, late_cycles,
                                                                     rejected_edit, busy_database};
    static size_t count;
    const uint64_t loop_wait = site.patroni.loop_wait, retry_timeout = site.patroni.retry_timeout;

    site.timed = true;
    /* The two episodes of a run cover all situations. */
    for (size_t i = 0; i < 2; i++) {
        situations[(site.seed + count++) % 4](primary_or_first());
        site.patroni.loop_wait = loop_wait;
        site.patroni.retry_timeout = retry_timeout;
        thread_sleep(LATE_CYCLE_MAX);
    }
}
