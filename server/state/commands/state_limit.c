/* Stores the size limit of the state, and decides which commands may use the reserve below it.
 *
 * Patroni may use the reserve for writes of at most 64 KiB. Each cluster has an allowance of a
 * quarter of the reserve, but at most 1 MiB. A cluster whose keys exceed it may use the reserve
 * only for writes of up to 2 KiB, and not at all if its member keys alone exceed it. On each
 * node, its sessions may take a quarter of the allowance, and so may its instances. A session
 * may use the reserve for two locks. With site tokens, everything below a scope shares one
 * allowance. The transactions of a cluster's fences count as Patroni's writes.
 *
 * If the state is already too large for a new limit, the reserve begins at its current size. */

#include "server/state/commands/state_limit.h"

#include <assert.h>
#include <endian.h>

#include "kv/catalog/catalog_key.h"
#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/state/commands/command_internal.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/key_history.h"

#define STATE_LIMIT_KEY SLICE_LITERAL("state-limit")

/* The search for the session of a Patroni member ends after this many sessions of its node. */
enum { PATRONI_SESSIONS_SEARCHED = 1024 };

/* --- the limit --- */

struct state_size state_size_get(struct store_txn *txn)
{
    struct state_size size = {0};
    struct slice value;

    if (store_find_small(txn, STORE_SETTING, STATE_LIMIT_KEY, &value)) {
        struct reader it = reader_from(value);

        size.limit_bytes = reader_u64(&it);
        size.reserve_from_bytes = reader_u64(&it);
        store_require(txn, reader_done(&it));
        size.bytes = store_size_get(txn);
    }
    return size;
}

uint64_t state_reserve_start(uint64_t limit_bytes)
{
    const uint64_t share = limit_bytes / STATE_RESERVE_DIVISOR;

    return limit_bytes - (share < STATE_RESERVE_BYTES_MAX ? share : STATE_RESERVE_BYTES_MAX);
}

void state_limit_set(struct store_txn *txn, uint64_t limit_bytes)
{
    const uint64_t start = state_reserve_start(limit_bytes);
    const uint64_t bytes = state_size_get(txn).bytes;
    /* A leader with too small a setting must not leave Patroni without a reserve. */
    const uint64_t value[] = {htole64(limit_bytes), htole64(bytes > start ? bytes : start)};

    assert(limit_bytes > 0);
    store_put(txn, STORE_SETTING, STATE_LIMIT_KEY, slice_from((const char *)value, sizeof(value)));
}

void state_reserve_renew(struct store_txn *txn)
{
    const uint64_t limit_bytes = state_size_get(txn).limit_bytes;

    if (limit_bytes > 0) {
        state_limit_set(txn, limit_bytes);
    }
}

/* --- Patroni's writes (patroni/dcs/consul.py) --- */

/* Returns the holder of the first member key of the cluster with this prefix, or zero. */
static struct uuid patroni_first_session(struct store_txn *txn, struct slice prefix)
{
    struct buffer members = {0};
    struct uuid session = {0};
    struct kv_scan scan;
    struct kv_entry entry;

    buffer_append_slice(&members, prefix);
    buffer_append_slice(&members, PATRONI_MEMBERS);
    kv_scan_begin(&scan, txn, store_bytes(txn, &members));
    if (kv_scan_next(&scan, &entry)) {
        session = entry.session;
    }
    kv_scan_end(&scan);
    buffer_deinit(&members);
    return session;
}

/* Returns true if the command writes a key of a running cluster. It then sets `*prefix` to the
 * cluster's prefix, and `*session` to the session of one of its members. A client that can only
 * write keys cannot imitate that. */
static bool patroni_writes_key(struct store_txn *txn, const struct command *command,
                               struct slice *prefix, struct uuid *session)
{
    const bool single = command->type == COMMAND_KV;
    struct slice member;

    *prefix = SLICE_EMPTY;
    if (single && command->kv.verb == COMMAND_KV_LOCK &&
        (patroni_member_key_next(command->kv.key, prefix, &member) ||
         patroni_leader_key(command->kv.key, prefix))) {
        *session = command->kv.session;
        return true;
    }
    if (single ? !patroni_plain_key(command->kv.key, prefix)
               : !txn_is_of_fence(txn, command->txn_ops, prefix)) {
        return false;
    }
    *session = patroni_first_session(txn, *prefix);
    return !uuid_is_zero(session);
}

/* Returns the ID of the registration's service, or else of the service of its first check. */
static struct slice registration_service_id(const struct catalog_registration *registration)
{
    struct reader checks = reader_from(registration->checks);
    struct catalog_check check;

    if (registration->has_service && registration->service.id.size > 0) {
        return registration->service.id;
    }
    return catalog_check_decode(reader_string(&checks), &check) ? check.service_id : SLICE_EMPTY;
}

/* Returns true if the registration is for the service SCOPE/NAME or for its check, and the node has
 * the session SCOPE-NAME. Behind a load balancer, that session is on another node, so a locked
 * member key is enough. */
static bool patroni_registers(struct store_txn *txn,
                              const struct catalog_registration *registration)
{
    const struct slice id = registration_service_id(registration);
    const char *slash = id.size == 0 ? NULL : memrchr(id.data, '/', id.size);

    if (slash == NULL) {
        return false;
    }
    if (primary_member_exists(txn, id)) {
        return true;
    }
    const struct slice scope = slice_from(id.data, (size_t)(slash - id.data));
    const struct slice member = slice_from(slash + 1, id.size - scope.size - 1);
    struct session_scan scan;
    struct session session;
    struct slice matched;
    bool found = false;

    session_scan_begin_node(&scan, txn, registration->node.name);
    for (int i = 0; !found && i < PATRONI_SESSIONS_SEARCHED && session_scan_next(&scan, &session);
         i++) {
        found = patroni_session_matches(session.name, scope, member, &matched);
    }
    session_scan_end(&scan);
    return found;
}

static bool serves_patroni(struct store_txn *txn, struct slice bytes, const struct command *command)
{
    if (command_unwrap(bytes).size > STATE_PATRONI_COMMAND_BYTES_MAX) {
        return false;
    }
    if (command->type == COMMAND_KV || command->type == COMMAND_TXN) {
        return patroni_writes_key(txn, command, &(struct slice){0}, &(struct uuid){0});
    }
    if (command->type == COMMAND_REGISTER) {
        return patroni_registers(txn, &command->registration);
    }
    return command->type == COMMAND_SESSION_CREATE && command->create.ttl_ms > 0 &&
           command->create.behavior == SESSION_DELETE && command->create.name.size > 0 &&
           memchr(command->create.name.data, '-', command->create.name.size) != NULL;
}

bool command_serves_patroni(struct store_txn *txn, struct slice bytes)
{
    struct command command;

    return command_decode(bytes, &command) && serves_patroni(txn, bytes, &command);
}

/* --- the allowance of a Patroni cluster --- */

/* The functions below subtract the size of a cluster's records from `*left`, its allowance in
 * bytes. They stop as soon as that is negative. */

/* Charges the records whose keys start with `prefix`. */
static void charge_records(struct store_txn *txn, enum store_table table, struct slice prefix,
                           int64_t *left)
{
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, table, prefix);
    while (*left >= 0 && store_scan_next(&scan, &key, &value)) {
        *left -= (int64_t)(key.size + value.size + STORE_RECORD_OVERHEAD_BYTES);
    }
    store_scan_end(&scan);
}

/* Uses up the allowance if the session has too many locks. */
static void charge_locks(struct store_txn *txn, const struct uuid *id, int64_t *left)
{
    struct store_scan scan;
    struct slice key, value;
    int locks = 0;

    store_scan_begin(&scan, txn, STORE_SESSION_KEY,
                     slice_from((const char *)id->bytes, UUID_BYTES));
    while (locks <= STATE_SESSION_LOCKS_MAX && store_scan_next(&scan, &key, &value)) {
        locks++;
    }
    store_scan_end(&scan);
    if (locks > STATE_SESSION_LOCKS_MAX) {
        *left = -1;
    }
}

/* Charges the cluster's keys, including deleted ones. A `small` write pays only for the kind of key
 * of which it can create any number: member keys, or the fences' reports. */
static void charge_keys(struct store_txn *txn, const struct command *command, bool small,
                        int64_t *left)
{
    static const enum store_table tables[] = {STORE_KV, STORE_TOMBSTONE, STORE_LOCK_DELAY};
    struct buffer start = {0};
    struct session session;
    struct slice prefix;
    struct uuid id;

    if (!patroni_writes_key(txn, command, &prefix, &id) || !session_find(txn, &id, &session)) {
        return;
    }
    /* A site token can invent any number of clusters below its scope, so they pay together. */
    if (session.scope.size > 0 && slice_starts_with(prefix, session.scope)) {
        buffer_append_slice(&start, session.scope);
    } else {
        const struct slice kind = command->type == COMMAND_TXN ? PATRONI_FENCED : PATRONI_MEMBERS;

        buffer_append_slice(&start, prefix);
        buffer_append_slice(&start, small ? kind : SLICE_LITERAL("/"));
    }
    for (size_t i = 0; i < ARRAY_COUNT(tables); i++) {
        charge_records(txn, tables[i], store_bytes(txn, &start), left);
    }
    buffer_deinit(&start);
    if (command->type == COMMAND_KV && command->kv.verb == COMMAND_KV_LOCK) {
        charge_locks(txn, &id, left);
    }
}

/* Charges the node's sessions that have the scope of `created`, or its name if it has no scope. */
static void charge_sessions(struct store_txn *txn, const struct session *created, int64_t *left)
{
    struct session_scan scan;
    struct session other;

    session_scan_begin_node(&scan, txn, created->node);
    while (*left >= 0 && session_scan_next(&scan, &other)) {
        if (slice_equal(other.scope, created->scope) &&
            (other.scope.size > 0 || slice_equal(other.name, created->name))) {
            charge_records(txn, STORE_SESSION, slice_from((const char *)other.id.bytes, UUID_BYTES),
                           left);
        }
    }
    session_scan_end(&scan);
}

/* Returns the service's name in a record of STORE_SERVICE or STORE_CHECK. */
static struct slice record_service_name(enum store_table table, struct slice value)
{
    struct catalog_service service;
    struct catalog_check check;

    if (table == STORE_SERVICE) {
        return catalog_service_decode(value, &service) ? service.name : SLICE_EMPTY;
    }
    return catalog_check_decode(value, &check) ? check.service_name : SLICE_EMPTY;
}

/* Charges the instances or checks that have the node and the name of `service`. The name decides,
 * because a token limits it, whereas anybody can choose an ID. */
static void charge_service(struct store_txn *txn, enum store_table table,
                           const struct catalog_service *service, int64_t *left)
{
    struct catalog_scan scan;
    struct slice key, value;

    catalog_scan_begin(&scan, txn, table, service->node);
    while (*left >= 0 && catalog_scan_next(&scan, &key, &value)) {
        if (slice_equal_nocase(record_service_name(table, value), service->name)) {
            *left -= (int64_t)(key.size + value.size + STORE_RECORD_OVERHEAD_BYTES);
        }
    }
    catalog_scan_end(&scan);
}

static void charge_registration(struct store_txn *txn,
                                const struct catalog_registration *registration, int64_t *left)
{
    const struct slice id = registration_service_id(registration);
    struct reader checks = reader_from(registration->checks);
    struct catalog_service service;
    struct catalog_check check;

    /* A check of the node or of another service would not be charged. */
    while (catalog_check_decode(reader_string(&checks), &check)) {
        if (!slice_equal_nocase(check.service_id, id)) {
            *left = -1;
        }
    }
    if (catalog_service_find(txn, registration->node.name, id, &service)) {
        charge_service(txn, STORE_SERVICE, &service, left);
        charge_service(txn, STORE_CHECK, &service, left);
    }
}

/* Returns true if a command that serves Patroni has kept its cluster's allowance. */
static bool allowance_fits(struct store_txn *txn, struct slice bytes, const struct command *command,
                           uint64_t reserve_bytes)
{
    const bool small = command_unwrap(bytes).size <= STATE_CLUSTER_COMMAND_BYTES_MAX;
    int64_t left = (int64_t)(reserve_bytes / STATE_CLUSTER_DIVISOR);

    if (left > STATE_CLUSTER_BYTES_MAX) {
        left = STATE_CLUSTER_BYTES_MAX;
    }
    if (command->type == COMMAND_KV || command->type == COMMAND_TXN) {
        charge_keys(txn, command, small, &left);
    } else if (command->type == COMMAND_REGISTER) {
        left /= STATE_NODE_DIVISOR;
        charge_registration(txn, &command->registration, &left);
    } else {
        left /= STATE_NODE_DIVISOR;
        charge_sessions(txn, &command->create, &left);
    }
    return left >= 0;
}

/* --- deciding whether a command fits --- */

static uint64_t count_records(struct store_txn *txn)
{
    return store_table_count(txn, STORE_NODE) + store_table_count(txn, STORE_SERVICE) +
           store_table_count(txn, STORE_CHECK) + store_table_count(txn, STORE_ACL);
}

/* Returns the size of the staged histories of keys, as far as their own limit covers it. */
static uint64_t staged_history_bytes(struct store_txn *txn)
{
    const char table = STORE_KEY_HISTORY;
    int64_t left = KEY_HISTORY_BYTES_MAX;

    charge_records(txn, STORE_STAGED, slice_from(&table, 1), &left);
    return (uint64_t)(KEY_HISTORY_BYTES_MAX - (left > 0 ? left : 0));
}

struct state_growth state_growth_begin(struct store_txn *txn, struct slice command)
{
    const uint64_t most_bytes = (uint64_t)STATE_GROWTH_FACTOR * command.size +
                                (uint64_t)TXN_OPS_MAX * STATE_GROWTH_EXTRA_BYTES;
    const struct state_size before = state_size_get(txn);
    struct state_growth growth = {.command = command, .before = before};

    /* The last step of a restore only moves records that were counted when they were staged. */
    if (before.limit_bytes > 0 &&
        before.bytes + most_bytes > state_reserve_start(before.limit_bytes) &&
        command_grows(command) && !command_replaces_state(command)) {
        growth.near_limit = true;
        growth.records = count_records(txn);
    }
    return growth;
}

bool state_growth_fits(const struct state_growth *growth, struct store_txn *txn,
                       const struct command *command)
{
    const uint64_t limit = growth->before.limit_bytes;
    const uint64_t start = state_reserve_start(limit);
    const uint64_t reserve_from = growth->before.reserve_from_bytes;
    const uint64_t reserve = limit - start;
    const uint64_t total = store_size_get(txn);
    const uint64_t staged = store_staged_size_get(txn);
    const uint64_t bytes = total - staged;

    assert(growth->near_limit);
    if (command->type == COMMAND_RESTORE) {
        /* A staged record has one more byte, and a backup of a full state must fit. */
        return staged - staged / STORE_RECORD_OVERHEAD_BYTES <=
               reserve_from + reserve + staged_history_bytes(txn);
    }
    if (total <= growth->before.bytes || bytes <= start) {
        return true;
    }
    if (bytes > reserve_from + reserve) {
        return false;
    }
    /* It must be possible to tighten a policy in a full store. */
    if (command->type == COMMAND_ACL) {
        return bytes <= reserve_from + reserve / 4 * 3;
    }
    /* A check must be able to fail in a full store. */
    if ((command->type == COMMAND_REGISTER || command->type == COMMAND_COORDINATES) &&
        bytes <= reserve_from + reserve / 2 && count_records(txn) <= growth->records) {
        return true;
    }
    return serves_patroni(txn, growth->command, command) &&
           allowance_fits(txn, growth->command, command, reserve);
}
