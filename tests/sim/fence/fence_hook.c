/* Stands for `proconsul fence hook`, which has its own deadline and reads the keys itself, in case
 * its fence gives no verdict. */

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

enum { READ_MS = 250, PATIENCE_MS = FENCE_TICK_MS + 200 };

void hook_start(int member)
{
    struct member *host = &world.members[member];

    trace(1, member, "hook starts");
    tempt(member);
    host->history.hook_began_ms = world.now_ms;
    host->history.promoted_ms = 0;
    host->hook = (struct hook){
        .id = ++world.ids,
        .began_ms = clock_of(member),
        .found_ms = world.now_ms + between(0, 100),
        .read_ms = world.now_ms + STEP_MS,
        .patience_ms = host->process.running ? world.now_ms + PATIENCE_MS : 0,
        .self = configured_name(member),
        .wrong_address = suffers(member, WRONG_ADDRESS),
    };
}

void hook_end(int member, enum fence_verdict verdict)
{
    struct member *host = &world.members[member];

    if (verdict == FENCE_REFUSE && world.store.holder == member &&
        host->history.rival_ms < host->history.hook_began_ms) {
        fail("db%d's hook fails, although no other member has held the lock", member + 1);
    }
    tempt(member);
    host->hook.id = 0;
    if (host->history.sees_off || world.store.paused || world.store.no_failsafe) {
        bypass(member, LIMIT_OFF);
    }
    host->history.hook_ended_ms = world.now_ms;
    host->patroni.verdict = verdict;
}

static void succeed_alone(int member, const char *why)
{
    trace(1, member, "hook succeeds, because %s", why);
    disown(member);
    world.members[member].history.promoted_ms = world.now_ms;
    hook_end(member, FENCE_PROMOTE);
}

static void read_keys(int member)
{
    struct hook *hook = &world.members[member].hook;
    const fence_member self = hook->self;
    struct fence_view view;

    store_view(member, self, &view);
    hook->delay_ms = max_u64(hook->delay_ms,
                             view.record_index != 0 ? fence_view_delay_ms(&view) : view.delay_ms);
    if (fence_view_refuses(&view, self, &hook->held)) {
        trace(1, member, "hook fails");
        hook_end(member, FENCE_REFUSE);
        return;
    }
    hook->safe_ms = view.holder == self ? world.now_ms + FENCE_STORE_MS : 0;
    if (world.now_ms < hook->patience_ms) {
        return;
    }
    if (view.holder == self && view.off) {
        succeed_alone(member, "the fence is off");
    } else if (view.holder == self && view.record_index == 0 && !hook->told) {
        succeed_alone(member, "there is no record");
    }
}

void hook_step(int member)
{
    struct member *host = &world.members[member];
    struct hook *hook = &host->hook;

    if (hook->id == 0 || !host_runs(member)) {
        return;
    }
    if (process_runs(member) && host->process.hook_id == hook->id) {
        const uint32_t delay_ms = fence_known_delay_ms(&host->process.fence);

        hook->told |= delay_ms != 0;
        hook->delay_ms = max_u64(hook->delay_ms, delay_ms);
    }
    if (world.now_ms >= hook->read_ms && !hook->wrong_address) {
        hook->read_ms = world.now_ms + READ_MS;
        if (connected(member, SERVERS) && suffers(member, TOKEN_DENIED)) {
            hook->safe_ms = world.now_ms + FENCE_STORE_MS;
        } else if (connected(member, SERVERS)) {
            read_keys(member);
        }
    }
    const uint64_t delay_ms = hook->delay_ms != 0 ? hook->delay_ms : long_delay_ms();
    if (hook->id != 0 && (!hook->held || world.now_ms < hook->safe_ms) &&
        clock_of(member) >= hook->began_ms + delay_ms + FENCE_MARGIN_MS) {
        succeed_alone(member, "its deadline has passed");
    }
}
