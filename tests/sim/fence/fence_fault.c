/* Injects random faults. A round uses only a few kinds, so that rare combinations of them occur. */

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

static const char *const trouble_names[TROUBLE_COUNT] = {
    [HOST_DOWN] = "the host is down",
    [HOST_PAUSED] = "the machine is paused",
    [DISK_STALLED] = "the disk stalls",
    [PATRONI_KILLED] = "Patroni is killed",
    [PATRONI_FROZEN] = "Patroni is frozen",
    [RETIRED] = "Patroni is stopped",
    [HOOK_GONE] = "the hook is not set",
    [FENCE_KILLED] = "the fence is killed",
    [FENCE_FROZEN] = "the fence is frozen",
    [FENCE_RETIRED] = "the fence is stopped",
    [WRONG_NAME] = "the fence has the wrong name",
    [WRONG_DIRECTORY] = "the fence has the wrong data directory",
    [WRONG_KEY] = "the fence has the wrong key",
    [WRONG_ADDRESS] = "the fence has the wrong address of its agent",
    [TOKEN_DENIED] = "the fence's token is denied",
    [WRITES_FAIL] = "the fence's writes fail",
};

static const char *const weather_names[WEATHER_COUNT] = {
    [SERVERS_DOWN] = "the servers are down",
    [PACKETS_LOST] = "datagrams are lost",
    [PACKETS_LATE] = "datagrams are late and repeated",
    [REQUESTS_LATE] = "requests and results are late or lost",
    [SERVERS_SLOW] = "the servers are slow",
    [PAUSED] = "the cluster is paused",
    [NO_FAILSAFE] = "failsafe_mode is off",
};

static double seconds(uint64_t duration_ms)
{
    return (double)duration_ms / SECOND;
}

void afflict(int member, enum trouble trouble, uint64_t duration_ms)
{
    struct member *host = &world.members[member];

    if (trouble == WRONG_NAME && !suffers(member, WRONG_NAME)) {
        /* A copied file has the name of another member. */
        host->wrong_name = chance(50) ? name_of((member + 1) % world.count) : name_of(member + 10);
    }
    trace(1, member, "-- %s for %.1f s", trouble_names[trouble], seconds(duration_ms));
    host->until_ms[trouble] = world.now_ms + 6 * STEP_MS + duration_ms;
}

void weather_begin(enum weather weather, uint64_t duration_ms)
{
    trace(1, NOBODY, "-- %s for %.1f s", weather_names[weather], seconds(duration_ms));
    world.weather_ms[weather] = world.now_ms + duration_ms;
}

static void cut_direction(int from, int to, uint64_t duration_ms)
{
    world.cut_ms[from][to] = max_u64(world.cut_ms[from][to], world.now_ms + duration_ms);
}

void cut_link(int member, int other, uint64_t duration_ms)
{
    if (member == other) {
        return;
    }
    if (other == SERVERS) {
        trace(1, member, "-- is cut off from the servers for %.1f s", seconds(duration_ms));
    } else {
        trace(1, member, "-- is cut off from db%d for %.1f s", other + 1, seconds(duration_ms));
    }
    cut_direction(member, other, duration_ms);
    cut_direction(other, member, duration_ms);
}

void cut_host(int member, uint64_t duration_ms)
{
    trace(1, member, "-- is cut off for %.1f s", seconds(duration_ms));
    for (int i = 0; i <= SERVERS; i++) {
        cut_direction(member, i, duration_ms);
        cut_direction(i, member, duration_ms);
    }
}

void settings_draw(void)
{
    static const uint32_t settings_s[] = {0, 3, 6, 6, 9, 18};
    struct store *store = &world.store;

    store->setting_ms = settings_s[between(0, ARRAY_COUNT(settings_s) - 1)] * SECOND;
    store->synchronous = chance(80);
    store->forbidden = chance(5);
    store_touch_config();
    world.shortest_ms = min_u64(world.shortest_ms, store_delay_ms(true));
    trace(1, NOBODY, "config: early_failover %u, synchronous %d, forbidden %d",
          store->setting_ms / SECOND, store->synchronous, store->forbidden);
}

/* --- random faults --- */

/* The holder of the lock is the victim of half of the faults. */
static int victim(void)
{
    if (world.tempted != NOBODY) {
        return world.tempted;
    }
    return world.store.holder != NOBODY && chance(50) ? world.store.holder : any_member();
}

static uint64_t duration(void)
{
    return chance(40) ? between(0, 500u << between(0, 4)) : between(0, 3 * world.ttl_ms);
}

static void cut_a_host(void)
{
    cut_host(victim(), duration());
}

static void cut_from_servers(void)
{
    cut_link(victim(), SERVERS, duration());
}

static void cut_two_members(void)
{
    const int member = victim();
    const int other = any_member();

    cut_link(member, other, duration());
}

static void cut_one_way(void)
{
    const int ends[] = {victim(), chance(70) ? any_member() : SERVERS};
    const int from = chance(50);
    const uint64_t duration_ms = duration();

    if (ends[0] != ends[1]) {
        trace(1, NOBODY, "-- packets from host %d to host %d are lost for %.1f s", ends[from] + 1,
              ends[!from] + 1, seconds(duration_ms));
        cut_direction(ends[from], ends[!from], duration_ms);
    }
}

static void crash_fence(void)
{
    const int member = victim();
    const bool loses_state = chance(20);

    trace(1, member, "-- the fence crashes%s", loses_state ? ", and loses its state" : "");
    process_kill(member, loses_state);
}

/* Either the postmaster starts again by itself, or Patroni starts it. */
static void crash_postgres(void)
{
    const int member = victim();

    if (host_runs(member) && world.members[member].postgres != POSTGRES_OFF) {
        trace(1, member, "-- PostgreSQL crashes");
        postgres_kill(member);
        if (chance(50)) {
            postgres_start(member, between(200, 10 * SECOND));
        }
    }
}

static void restart_primary(void)
{
    if (world.store.holder != NOBODY) {
        trace(1, world.store.holder, "-- patronictl restart");
        postgres_restart(world.store.holder);
    }
}

static void switch_over(void)
{
    world.store.candidate = any_member();
    trace(1, world.store.candidate, "-- is the candidate of a switchover");
}

static void end_session(void)
{
    if (host_runs(SERVERS)) {
        trace(1, NOBODY, "-- a session is destroyed");
        store_end_session(victim());
    }
}

static void change_settings(void)
{
    if (host_runs(SERVERS)) {
        settings_draw();
    }
}

static void restore(void)
{
    if (host_runs(SERVERS)) {
        store_restore(chance(50));
    }
}

/* The member has no fence at all, so the owner does not list it. */
static void remove_fence(void)
{
    const int member = any_member();

    afflict(member, FENCE_RETIRED, 4 * world.ttl_ms);
    if (chance(50)) {
        afflict(member, HOOK_GONE, 4 * world.ttl_ms);
    }
}

static void (*const faults[])(void) = {
    cut_a_host,      cut_a_host,      cut_from_servers, cut_from_servers,
    cut_two_members, cut_one_way,     crash_fence,      crash_postgres,
    restart_primary, switch_over,     end_session,      end_session,
    change_settings, change_settings, restore,          remove_fence,
};

static void inject(uint64_t kind)
{
    if (kind < TROUBLE_COUNT) {
        const int member = victim();

        afflict(member, (enum trouble)kind, duration());
    } else if (kind < TROUBLE_COUNT + WEATHER_COUNT) {
        weather_begin((enum weather)(kind - TROUBLE_COUNT), duration());
    } else {
        faults[kind - TROUBLE_COUNT - WEATHER_COUNT]();
    }
}

/* Patroni hides most defects of a fence, because it demotes a primary that is cut off. Many rounds
 * therefore kill it, or cut the primary off, among their other faults. */
static void endanger_primary(void)
{
    const int primary = sole_primary();

    if (primary != NOBODY) {
        if (chance(70)) {
            afflict(primary, chance(70) ? PATRONI_KILLED : PATRONI_FROZEN, 4 * world.ttl_ms);
        }
        if (chance(50)) {
            cut_link(primary, SERVERS, 4 * world.ttl_ms);
        } else {
            cut_host(primary, 4 * world.ttl_ms);
        }
    }
}

void tempt(int member)
{
    if (world.temptations > 0 && chance(30)) {
        world.temptations--;
        world.tempted = member;
    }
}

static void inject_any(void)
{
    inject(world.kinds[between(0, world.kind_count - 1)]);
}

void faults_step(void)
{
    if (world.tempted == NOBODY || chance(50)) {
        return;
    }
    if (chance(20)) {
        endanger_primary();
    } else {
        inject_any();
    }
    world.tempted = NOBODY;
}

void faults_inject(void)
{
    const uint64_t gap_ms = 500u << between(1, 5);
    const uint64_t count = between(1, 16);
    const uint64_t danger = chance(60) ? between(0, count - 1) : count;

    world.kind_count = between(2, ARRAY_COUNT(world.kinds));
    world.temptations = between(0, 8);
    for (size_t i = 0; i < world.kind_count; i++) {
        world.kinds[i] = between(0, TROUBLE_COUNT + WEATHER_COUNT + ARRAY_COUNT(faults) - 1);
    }
    /* This weather lasts for the whole round. */
    for (int weather = PACKETS_LOST; weather <= REQUESTS_LATE; weather++) {
        if (chance(15)) {
            weather_begin((enum weather)weather, 10 * world.ttl_ms);
        }
    }
    for (uint64_t i = 0; i < count && !world.failed; i++) {
        inject_any();
        run_for(between(0, gap_ms));
        if (i == danger) {
            endanger_primary();
            run_for(between(0, gap_ms));
        }
    }
    run_for(between(0, 2 * world.ttl_ms));
    world.temptations = 0;
    world.tempted = NOBODY;
}

void faults_end(void)
{
    trace(1, NOBODY, "-- all faults end");
    for (int i = 0; i <= MEMBERS_MAX; i++) {
        for (int j = 0; j <= MEMBERS_MAX; j++) {
            world.cut_ms[i][j] = 0;
        }
        for (int j = 0; i < world.count && j < TROUBLE_COUNT; j++) {
            world.members[i].until_ms[j] = 0;
        }
    }
    for (int i = 0; i < WEATHER_COUNT; i++) {
        world.weather_ms[i] = 0;
    }
    world.store.candidate = NOBODY;
    network_hurry();
}
