/* Runs the fence's simulator:
 *
 *     fence_sim [--first SEED] [--seeds COUNT] [-v | -vv]
 *
 * A run has several rounds. Each is a timed incident or a series of random faults, after which the
 * cluster must recover. A failure prints its seed and the trace of its round. -v traces every
 * round, and -vv adds the routine datagrams and requests. */

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/splitmix.h"
#include "tests/sim/fence/fence_sim.h"

enum {
    ROUNDS = 4,
    /* Within the longest delay, two clocks gain at most twice this on each other. The rest of
     * FENCE_MARGIN_MS is for the time that a stop takes. */
    DRIFT_MS_MAX = 250,
};

struct world world;

static uint64_t seed;
static int verbosity;
static int round_now, round_traced;
static uint64_t limits[LIMIT_COUNT];

static const char *const limit_names[LIMIT_COUNT] = {
    [LIMIT_FENCE_DOWN] = "two primaries, the old one's fence was not working",
    [LIMIT_PAUSED_MACHINE] = "two primaries, a paused machine has resumed",
    [LIMIT_DENIED] = "two primaries, the old one's token was denied",
    [LIMIT_NO_RECORD] = "two primaries, the old one's fence had not yet written the record",
    [LIMIT_OFF] = "two primaries, after a pause or without failsafe_mode",
    [LIMIT_NO_HOOK] = "two primaries, the new one has no hook",
    [LIMIT_RESTORE] = "two primaries or a needless stop, a restore has replaced the record",
    [LIMIT_UNLISTED] = "two primaries, the new one was not listed",
    [LIMIT_LATE_START] = "two primaries, the old one was started after it had lost the lock",
    [LIMIT_COPIED_NAME] = "a needless end of the lock, by a fence with another member's name",
    [LIMIT_STOP_WITHOUT_FENCE] = "a needless stop, the servers and a replica's fence were down",
    [LIMIT_STOP_WITHOUT_WRITES] = "a needless stop, writes failed and a promise was missing",
};

uint64_t between(uint64_t low, uint64_t high)
{
    return low + splitmix_next(&world.random) % (high - low + 1);
}

bool chance(unsigned percent)
{
    return between(0, 99) < percent;
}

int any_member(void)
{
    return (int)between(0, (uint64_t)world.count - 1);
}

uint64_t clock_of(int member)
{
    const struct member *host = &world.members[member];
    const int64_t uptime_ms = (int64_t)(world.now_ms - host->booted_ms);

    return (uint64_t)(5 * SECOND + uptime_ms + uptime_ms * host->drift_ppm / 1000000);
}

void trace(int level, int member, const char *format, ...)
{
    va_list arguments;

    if (level > verbosity || round_now < round_traced || world.failed) {
        return;
    }
    printf("%8.2f  ", (double)world.now_ms / SECOND);
    printf(member == NOBODY ? "     " : "db%d  ", member + 1);
    va_start(arguments, format);
    vprintf(format, arguments);
    va_end(arguments);
    putchar('\n');
}

void fail(const char *format, ...)
{
    va_list arguments;

    if (!world.failed && verbosity > 0) {
        fflush(stdout);
        fprintf(stderr, "seed %" PRIu64 " at %" PRIu64 " ms: ", seed, world.now_ms);
        va_start(arguments, format);
        vfprintf(stderr, format, arguments);
        va_end(arguments);
        fputc('\n', stderr);
    }
    world.failed = true;
}

void count_limit(enum limit limit, int member)
{
    trace(1, member, "stated limit: %s", limit_names[limit]);
    limits[limit]++;
}

void run_for(uint64_t duration_ms)
{
    for (const uint64_t end_ms = world.now_ms + duration_ms;
         world.now_ms < end_ms && !world.failed;) {
        /* Longer steps save time. They are also the delay with which a timer fires. */
        world.now_ms += world.event_count == 0 ? 5 * STEP_MS : STEP_MS;
        faults_step();
        store_step();
        network_step();
        for (int i = 0; i < world.count; i++) {
            patroni_step(i);
            hook_step(i);
            process_step(i);
        }
        check_step();
    }
}

static void world_init(void)
{
    /* ttl, loop_wait and retry_timeout */
    static const uint32_t timeouts_s[][3] = {{20, 2, 6}, {30, 10, 10}, {40, 5, 15}, {20, 10, 5}};

    world = (struct world){.now_ms = 1000 * SECOND, .random = seed, .tempted = NOBODY};
    world.count = (int)between(2, MEMBERS_MAX);
    const uint32_t *timeouts = timeouts_s[between(0, ARRAY_COUNT(timeouts_s) - 1)];
    world.ttl_ms = timeouts[0] * SECOND;
    world.loop_ms = timeouts[1] * SECOND;
    world.retry_ms = timeouts[2] * SECOND;
    world.store = (struct store){.index = 1, .holder = NOBODY, .candidate = NOBODY};
    for (int i = 0; i < world.count; i++) {
        world.members[i].control = FENCE_POSTGRES_STANDBY;
        world.members[i].drift_ppm =
            ((int64_t)between(0, 2) - 1) * DRIFT_MS_MAX * 1000000 / long_delay_ms();
    }
}

static bool run(void)
{
    world_init();
    for (round_now = 0; round_now < ROUNDS; round_now++) {
        trace(1, NOBODY, "%d members, ttl %u, loop_wait %u, retry_timeout %u", world.count,
              world.ttl_ms / SECOND, world.loop_ms / SECOND, world.retry_ms / SECOND);
        settings_draw();
        check_recovery();
        trace(1, world.store.holder, "is the primary, and the round begins");
        world.shortest_ms = store_delay_ms(!world.store.forbidden);
        if (chance(40)) {
            story_play();
        } else {
            faults_inject();
        }
        faults_end();
        check_recovery();
        if (world.failed) {
            return false;
        }
    }
    return true;
}

static bool parse_number(const char *text, uint64_t *number)
{
    char *end;

    if (text == NULL) {
        return false;
    }
    *number = strtoull(text, &end, 10);
    return end != text && *end == '\0';
}

int main(int argc, char **argv)
{
    uint64_t first = 1;
    uint64_t count = 1;

    for (int i = 1; i < argc; i++) {
        uint64_t *number = strcmp(argv[i], "--first") == 0   ? &first
                           : strcmp(argv[i], "--seeds") == 0 ? &count
                                                             : NULL;

        if (strcmp(argv[i], "-v") == 0 || strcmp(argv[i], "-vv") == 0) {
            verbosity = (int)strlen(argv[i]) - 1;
        } else if (number == NULL || !parse_number(argv[++i], number)) {
            fputs("usage: fence_sim [--first SEED] [--seeds COUNT] [-v | -vv]\n", stderr);
            return 2;
        }
    }
    for (seed = first; seed - first < count; seed++) {
        if (run()) {
            continue;
        }
        if (verbosity == 0) {
            verbosity = 1;
            round_traced = round_now;
            (void)run();
        }
        return 1;
    }
    for (int i = LIMIT_NONE + 1; i < LIMIT_COUNT; i++) {
        printf("%7" PRIu64 " times %s\n", limits[i], limit_names[i]);
    }
    printf("%" PRIu64 " seeds passed\n", count);
    return 0;
}
