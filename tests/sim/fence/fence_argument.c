/* Checks each step of the safety argument in docs/internals/fence.md. A wrong step leads to two
 * primaries only after further faults, so these checks find it in far fewer seeds. */

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

static const struct store *const store = &world.store;

/* Returns when a member's clock has counted `delay_ms` since `since_ms`. */
static uint64_t counted_ms(int member, uint64_t since_ms, uint64_t delay_ms)
{
    return since_ms + delay_ms * 1000000 / (uint64_t)(1000000 + world.members[member].drift_ppm);
}

/* Returns the record's owner if it accepts writes, or else NOBODY. */
static int writing_owner(void)
{
    const fence_member owner = store->record.owner;

    return owner != 0 && owner <= (fence_member)world.count &&
                   world.members[owner - 1].postgres == POSTGRES_PRIMARY
               ? (int)owner - 1
               : NOBODY;
}

/* Returns the end of a listed member's wait, if it sees each change of the record at once. */
static uint64_t silence_end_ms(int member, int owner)
{
    const struct history *history = &world.members[member].history;
    const uint64_t delay_ms = store->record.delay_ms;

    return max_u64(counted_ms(member, store->written_ms, delay_ms),
                   counted_ms(member, history->promised_ms[owner], delay_ms));
}

void check_lease(void)
{
    const int owner = writing_owner();

    if (owner == NOBODY || !must_be_fenced(owner)) {
        return;
    }
    for (int i = 0; i < world.count; i++) {
        if (fence_set_has(&store->record.listed, name_of(i)) &&
            world.now_ms > silence_end_ms(i, owner)) {
            fail("the lease of db%d outlasts the wait of db%d", owner + 1, i + 1);
        }
    }
}

/* A copied file lets a fence write as another member, which no rule can notice. */
static bool has_own_name(int member)
{
    return world.members[member].process.fence.self == name_of(member);
}

static void check_wait(int member, int owner)
{
    const struct history *history = &world.members[member].history;
    const struct history *old = &world.members[owner].history;
    const uint64_t hook_end_ms = counted_ms(member, history->hook_began_ms, store->record.delay_ms);
    const bool listed = fence_set_has(&store->record.listed, name_of(member));

    if (history->primary_ms < history->hook_began_ms && history->promoted_ms == 0 &&
        old->primary_ms < store->written_ms + SECOND && old->bypassed == LIMIT_NONE &&
        world.now_ms + 2 * STEP_MS <
            min_u64(hook_end_ms, listed ? silence_end_ms(member, owner) : UINT64_MAX)) {
        fail("db%d replaces the record of db%d before its wait has ended", member + 1, owner + 1);
    }
}

void check_claim(int member)
{
    const int owner = writing_owner();

    if (!has_own_name(member)) {
        return;
    }
    if (store->holder != member &&
        (store->holder != NOBODY ||
         (store->record.owner != 0 && store->record.owner != name_of(member)))) {
        fail("db%d writes the record of another member without the lock", member + 1);
    } else if (owner != NOBODY && owner != member) {
        check_wait(member, owner);
    }
}

void check_new_tenure(int member)
{
    const struct member *host = &world.members[member];

    if (host->process.wrong_directory) {
        fail("db%d claims a PostgreSQL that it cannot stop", member + 1);
    }
}

void check_message(int member, const struct fence_message *message)
{
    struct member *host = &world.members[member];

    if (message->kind == FENCE_PROMISE && message->to <= MEMBERS_MAX) {
        host->history.promised_ms[message->to - 1] = world.now_ms;
        if (host->hook.id != 0) {
            fail("db%d promises in its hook", member + 1);
        } else if (host->postgres == POSTGRES_PRIMARY && host->history.owns &&
                   host->history.bypassed == LIMIT_NONE) {
            fail("db%d promises as the owner", member + 1);
        }
    } else if (message->kind == FENCE_STOPPED) {
        check_confirmation(member);
    }
}

void check_confirmation(int member)
{
    const struct member *host = &world.members[member];

    if (host->postgres == POSTGRES_PRIMARY && has_own_name(member) &&
        !host->process.wrong_directory && !within(host->history.primary_ms, SECOND) &&
        !within(host->history.stalled_ms, SECOND) && host->history.bypassed != LIMIT_LATE_START &&
        host->history.bypassed != LIMIT_RESTORE) {
        fail("db%d confirms its stop, but is a primary", member + 1);
    }
}

void check_permission(int member)
{
    const struct member *host = &world.members[member];

    if (!host->history.sees_off && !host->history.sees_record) {
        fail("db%d's fence permits a promotion without its record", member + 1);
    }
}
