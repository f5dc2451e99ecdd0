/* Interrupts each command of the releases' logs at each of its store operations and allocations.
 * After an error, the state machine runs on with lookups that find nothing. That must neither reach
 * the state nor be reported to the observer, and it must not crash or hang. */

#include <glob.h>
#include <inttypes.h>
#include <limits.h>

#include "kv/util/hash.h"
#include "tests/stability/fixtures/replay.h"
#include "tests/unit/support/unit.h"

/* --- failing allocations --- */

static struct {
    size_t count;
    size_t failing; /* Counts from 1, and is 0 for none. */
} allocations;

void *__real_malloc(size_t size);
void *__real_calloc(size_t count, size_t size);
void *__real_realloc(void *block, size_t size);
void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t count, size_t size);
void *__wrap_realloc(void *block, size_t size);

static bool allocation_fails(void)
{
    return ++allocations.count == allocations.failing;
}

void *__wrap_malloc(size_t size)
{
    return allocation_fails() ? NULL : __real_malloc(size);
}

void *__wrap_calloc(size_t count, size_t size)
{
    return allocation_fails() ? NULL : __real_calloc(count, size);
}

void *__wrap_realloc(void *block, size_t size)
{
    return allocation_fails() ? NULL : __real_realloc(block, size);
}

/* --- one attempt --- */

/* Hashes of what the observer was told, in order. */
struct effects {
    uint64_t hashes[1024];
    size_t count;
};

struct attempt {
    int rc;
    struct command_result result;
    uint32_t state_crc; /* Only if `rc` is 0, as is the next member. */
    uint64_t changes_hash;
    struct effects log, timers;
    size_t operations, allocations;
};

static struct attempt *current;

static void effects_add(struct effects *effects, uint64_t kind, struct slice subject)
{
    assert_true(effects->count < ARRAY_COUNT(effects->hashes));
    effects->hashes[effects->count++] = hash_slice(kind, subject);
}

static void on_primary_changed(enum journal_kind kind, const struct primary_tie *tie)
{
    effects_add(&current->log, kind, tie->service_id);
}

static void on_session_created(void *context, const struct session *session)
{
    (void)context;
    effects_add(&current->timers, 1, slice_from((const char *)session->id.bytes, UUID_BYTES));
}

static void on_session_ended(void *context, const struct uuid *id, struct slice cause)
{
    (void)context;
    (void)cause;
    effects_add(&current->timers, 2, slice_from((const char *)id->bytes, UUID_BYTES));
}

/* Returns true if `part` is the beginning of `whole`. */
static bool effects_begin(const struct effects *whole, const struct effects *part)
{
    return part->count <= whole->count &&
           memcmp(part->hashes, whole->hashes, part->count * sizeof(part->hashes[0])) == 0;
}

/* Applies the replay's last command in `txn`. The store operation or the allocation with the given
 * number fails. The numbers count from 1, and are 0 for none. */
static void attempt(struct store_txn *txn, const struct replay *replay, size_t operation,
                    size_t allocation, struct attempt *out)
{
    const struct command_observer observer = {.session_created = on_session_created,
                                              .session_ended = on_session_ended,
                                              .primary_changed = on_primary_changed};

    current = out;
    out->log.count = out->timers.count = 0;
    txn->work = (struct store_work){.operations = 1}; /* A limit of 0 would mean none. */
    txn->work_max = (struct store_work){.operations = operation, .bytes = UINT64_MAX};
    allocations.count = 0;
    allocations.failing = allocation;
    out->rc =
        command_apply(txn, replay->term, replay->index, replay->bytes, &observer, &out->result);
    allocations.failing = 0;
    out->allocations = allocations.count;
    out->operations = txn->work.operations - 1;
    txn->work_max = (struct store_work){0};
    if (out->rc == 0) {
        out->state_crc = replay_state_crc(txn);
        out->changes_hash = hash_slice(HASH_INITIAL, buffer_slice(&txn->changes));
    }
}

/* --- one command --- */

static size_t interruptions;

/* Returns what is wrong with an interrupted attempt, or NULL. */
static const char *fault_of(const struct attempt *got, const struct attempt *normal, int error)
{
    if (!effects_begin(&normal->log, &got->log)) {
        return "has logged a change that does not happen";
    }
    if (got->rc == error) {
        return got->timers.count > 0 ? "has failed, but has changed a session's timer" : NULL;
    }
    /* A command may do without some of its memory, but not without a store operation. */
    if (got->rc != 0 || error != STORE_ENOMEM) {
        return "has not returned its first error";
    }
    if (got->state_crc != normal->state_crc || got->changes_hash != normal->changes_hash) {
        return "has reached another state";
    }
    if (got->result.status != normal->result.status || got->result.ok != normal->result.ok ||
        got->result.unfinished != normal->result.unfinished) {
        return "has given another result";
    }
    if (got->timers.count != normal->timers.count ||
        !effects_begin(&normal->timers, &got->timers)) {
        return "has changed other timers";
    }
    return NULL;
}

static void interrupt(struct store *store, const struct replay *replay,
                      const struct attempt *normal, size_t operation, size_t allocation)
{
    static struct attempt got;
    const int error = operation > 0 ? STORE_EWORK : STORE_ENOMEM;
    struct store_txn txn;

    store_write_begin(store, &txn);
    attempt(&txn, replay, operation, allocation, &got);
    const char *fault = fault_of(&got, normal, error);

    if (fault != NULL) {
        fail_msg("at level %d, entry %" PRIu64 " (command type %d) of a log from %.*s %s (%d), "
                 "with operation %zu or allocation %zu failing",
                 replay->level, replay->index, replay->command.type, (int)replay->source.size,
                 replay->source.data, fault, got.rc, operation, allocation);
    }
    if (got.rc != 0) {
        assert_int_equal(store_write_commit(&txn), error);
    }
    store_write_abort(&txn);
    interruptions++;
}

static void interrupt_everywhere(struct store *store, const struct replay *replay)
{
    static struct attempt normal;
    struct store_txn txn;

    store_write_begin(store, &txn);
    attempt(&txn, replay, 0, 0, &normal);
    store_write_abort(&txn);
    for (size_t i = 1; i <= normal.operations; i++) {
        interrupt(store, replay, &normal, i, 0);
    }
    for (size_t i = 1; i <= normal.allocations; i++) {
        interrupt(store, replay, &normal, 0, i);
    }
}

/* Applies the replay's last command, and compares the state with the replay's own. */
static void follow(struct store *store, const struct replay *replay)
{
    static struct attempt normal;
    struct store_txn txn;

    store_write_begin(store, &txn);
    attempt(&txn, replay, 0, 0, &normal);
    assert_int_equal(store_write_commit(&txn), STORE_OK);
    store_changes_free(&txn);
    assert_int_equal(normal.state_crc, replay->state_crc);
}

/* --- the logs --- */

static struct store *open_at(enum feature_level level)
{
    const struct store_options options = {.bytes_max = 256 << 20, .unlimited = true};
    struct store *store;
    struct store_txn txn;

    assert_int_equal(store_open(&options, &store, NULL), STORE_OK);
    store_write_begin(store, &txn);
    feature_level_raise(&txn, level);
    assert_int_equal(store_write_commit(&txn), STORE_OK);
    store_changes_free(&txn);
    return store;
}

/* A second store follows the replay. Its commands are interrupted before they are applied. */
static void interrupt_logs(struct slice logs, enum feature_level level)
{
    enum { ROUNDS = 8 };
    struct store *store = NULL;
    struct replay replay;

    replay_open(&replay, logs, level, FEATURE_LEVEL_MAX);
    for (unsigned count = 0; replay_next(&replay); count++) {
        if (store == NULL) {
            store = open_at(level);
        }
        if (replay.applied) {
            if (count % ROUNDS < unit_rounds(ROUNDS)) {
                interrupt_everywhere(store, &replay);
            }
            follow(store, &replay);
        }
        if (!replay.in_log) {
            store_close(store);
            store = NULL;
        }
    }
    replay_close(&replay);
}

static void an_interrupted_command_fails_without_any_effect(void **state)
{
    glob_t files;

    (void)state;
    assert_int_equal(glob(RELEASE_FIXTURES "/[0-9]*/logs.gz", 0, NULL, &files), 0);
    for (size_t i = 0; i < files.gl_pathc; i++) {
        struct buffer logs = {0};

        assert_true(replay_read_file(files.gl_pathv[i], &logs));
        /* The oldest release's logs run under the oldest rules, and the others under today's. */
        interrupt_logs(buffer_slice(&logs), i == 0 ? FEATURE_LEVEL_REPLAY_MIN : FEATURE_LEVEL_MAX);
        buffer_deinit(&logs);
    }
    globfree(&files);
    print_message("%zu interruptions\n", interruptions);
    assert_true(interruptions > 10000);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_interrupted_command_fails_without_any_effect),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
