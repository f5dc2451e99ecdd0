#ifndef TESTS_UNIT_SUPPORT_LIMIT_FIXTURE_H
#define TESTS_UNIT_SUPPORT_LIMIT_FIXTURE_H

/* A state machine that measures each command: how much it enlarges the state, and how many store
 * operations and bytes it needs. All commands share one transaction. */

#include "server/state/commands/command.h"
#include "server/state/commands/state_limit.h"
#include "tests/unit/support/state_fixture.h"

struct machine {
    struct store *store;
    struct store_txn txn;
    uint64_t index;
    struct buffer command; /* The next command. machine_apply empties it. */
    /* The outcome of the last command. */
    struct command_result result;
    struct store_work work;
    int64_t growth_bytes;
    size_t sessions_created, sessions_ended; /* Calls of the observer. */
};

static inline void machine_on_created(void *context, const struct session *session)
{
    (void)session;
    ((struct machine *)context)->sessions_created++;
}

static inline void machine_on_ended(void *context, const struct uuid *id, struct slice cause)
{
    (void)id;
    (void)cause;
    ((struct machine *)context)->sessions_ended++;
}

/* Applies `command` as the next entry. Returns the result of command_apply. */
static inline int machine_try(struct machine *machine, struct slice command)
{
    const struct command_observer observer = {.context = machine,
                                              .session_created = machine_on_created,
                                              .session_ended = machine_on_ended};
    const struct store_txn before = machine->txn;

    machine->sessions_created = machine->sessions_ended = 0;
    const int rc =
        command_apply(&machine->txn, 1, machine->index + 1, command, &observer, &machine->result);

    machine->index += rc == 0;
    machine->work.operations = machine->txn.work.operations - before.work.operations;
    machine->work.bytes = machine->txn.work.bytes - before.work.bytes;
    machine->growth_bytes = machine->txn.growth_bytes - before.growth_bytes;
    return rc;
}

/* Applies machine->command, and returns whether it took effect. */
static inline bool machine_apply(struct machine *machine)
{
    assert_false(machine->command.failed);
    assert_int_equal(machine_try(machine, buffer_slice(&machine->command)), 0);
    buffer_clear(&machine->command);
    return machine->result.status == COMMAND_DONE && machine->result.ok;
}

static inline void machine_commit(struct machine *machine)
{
    assert_int_equal(store_write_commit(&machine->txn), 0);
    store_changes_free(&machine->txn);
    store_write_begin(machine->store, &machine->txn);
}

/* Opens a machine with ties enabled. A `limit_bytes` of 0 sets no limit. */
static inline void machine_open_at(struct machine *machine, enum feature_level level,
                                   uint64_t limit_bytes, struct store_options options)
{
    *machine = (struct machine){0};
    assert_int_equal(store_open(&options, &machine->store, NULL), 0);
    found_store_at(machine->store, level);
    store_write_begin(machine->store, &machine->txn);
    if (limit_bytes > 0) {
        command_encode_state_limit(&machine->command, level, limit_bytes);
        assert_true(machine_apply(machine));
    }
    command_encode_primary_switch(&machine->command, true);
    assert_true(machine_apply(machine));
}

static inline void machine_open_with(struct machine *machine, uint64_t limit_bytes,
                                     struct store_options options)
{
    machine_open_at(machine, FEATURE_LEVEL_MAX, limit_bytes, options);
}

/* Like machine_open_with, with the store of a server. */
static inline void machine_open(struct machine *machine, uint64_t limit_bytes)
{
    machine_open_with(machine, limit_bytes,
                      (struct store_options){.unlimited = true, .derive = derived_tables});
}

static inline void machine_close(struct machine *machine)
{
    assert_true(store_ok(&machine->txn));
    store_write_abort(&machine->txn);
    store_close(machine->store);
    buffer_deinit(&machine->command);
}

static inline uint64_t machine_size(struct machine *machine)
{
    return store_size_get(&machine->txn);
}

static inline uint64_t machine_count(struct machine *machine, enum store_table table)
{
    return store_table_count(&machine->txn, table);
}

/* --- parts of commands --- */

enum { FILLER_BYTES_MAX = 512 * 1024 };

/* Returns a static text of `size` letters. */
static inline struct slice filler(size_t size)
{
    static char bytes[FILLER_BYTES_MAX];

    assert_true(size <= sizeof(bytes));
    if (bytes[0] == '\0') {
        memset(bytes, 'x', sizeof(bytes));
    }
    return slice_from(bytes, size);
}

/* Returns `prefix` followed by `number`. The result is valid for the next 15 calls. */
static inline struct slice numbered(const char *prefix, size_t number)
{
    static char texts[16][64];
    static size_t next;
    char *out = texts[next++ % 16];

    (void)snprintf(out, sizeof(texts[0]), "%s%zu", prefix, number);
    return text(out);
}

static inline struct uuid id_of(size_t number)
{
    return (struct uuid){{1, (uint8_t)number, (uint8_t)(number >> 8)}};
}

/* Returns a list of one string, which is stored in `packed`. */
static inline struct strings list_of(struct buffer *packed, struct slice item)
{
    buffer_clear(packed);
    strings_pack_add(packed, item);
    return strings_from_packed(buffer_slice(packed), 1);
}

/* Encodes a registration of `count` copies of `check`. Their IDs are `check`'s ID, which must be
 * NUL-terminated, followed by the numbers from `first`. `service` may be NULL. */
static inline void encode_checks(struct buffer *out, struct slice node,
                                 const struct catalog_service *service, struct catalog_check check,
                                 size_t first, size_t count)
{
    struct buffer one = {0}, all = {0};
    const char *prefix = check.id.data;
    char id[64];

    for (size_t i = first; i < first + count; i++) {
        (void)snprintf(id, sizeof(id), "%s%zu", prefix, i);
        check.id = text(id);
        buffer_clear(&one);
        catalog_check_encode(&one, &check);
        buffer_put_string(&all, buffer_slice(&one));
    }
    struct catalog_registration registration = {.node = {.name = node, .address = text("10.0.0.1")},
                                                .has_service = service != NULL,
                                                .check_count = (uint32_t)count,
                                                .checks = buffer_slice(&all)};

    if (service != NULL) {
        registration.service = *service;
    }
    command_encode_register(out, &registration);
    buffer_deinit(&one);
    buffer_deinit(&all);
}

/* Encodes a session like Patroni's. It depends on `check` unless that is empty. */
static inline void encode_session(struct buffer *out, size_t number, struct slice node,
                                  struct slice name, struct slice check)
{
    struct buffer packed = {0};
    struct session session = {.id = id_of(number),
                              .name = name,
                              .node = node,
                              .behavior = SESSION_DELETE,
                              .ttl = text("15s"),
                              .ttl_ms = 15000};

    if (check.size > 0) {
        session.node_checks = list_of(&packed, check);
    }
    command_encode_session_create(out, &session);
    buffer_deinit(&packed);
}

#endif
