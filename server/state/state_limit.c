/* Stores the size limit of the state, and decides which commands may use the reserve below it. */

#include "server/state/state_limit.h"

#include <assert.h>
#include <endian.h>

#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/patroni/keys/patroni.h"
#include "server/state/command_internal.h"
#include "server/state/feature_level.h"

#define STATE_LIMIT_KEY SLICE_LITERAL("state-limit")

/* The search for the session of a Patroni member ends after this many sessions of its node. */
enum { PATRONI_SESSIONS_SEARCHED = 1024 };

/* --- the limit --- */

int state_size_get(struct store_txn *txn, struct state_size *out)
{
    struct slice value;
    const int rc = store_get_small(txn, STORE_SETTING, STATE_LIMIT_KEY, &value);

    *out = (struct state_size){0};
    if (rc != STORE_OK) {
        return rc == STORE_ENOTFOUND ? STORE_OK : rc;
    }
    struct reader it = reader_from(value);

    out->limit_bytes = reader_u64(&it);
    out->reserve_from_bytes = reader_u64(&it);
    return reader_done(&it) ? store_size_get(txn, &out->bytes) : STORE_ECORRUPT;
}

uint64_t state_reserve_start(uint64_t limit_bytes)
{
    const uint64_t share = limit_bytes / STATE_RESERVE_DIVISOR;

    return limit_bytes - (share < STATE_RESERVE_BYTES_MAX ? share : STATE_RESERVE_BYTES_MAX);
}

int state_limit_set(struct store_txn *txn, uint64_t limit_bytes)
{
    const uint64_t start = state_reserve_start(limit_bytes);
    struct state_size before;
    int rc = state_size_get(txn, &before);

    assert(limit_bytes > 0);
    /* Version 0.4.0 may have written to this store until now, and does not keep the size. */
    if (rc == STORE_OK && before.limit_bytes == 0) {
        rc = store_size_recount(txn);
        rc = rc != STORE_OK ? rc : store_size_get(txn, &before.bytes);
    }
    /* A leader with too small a setting must not leave Patroni without a reserve. */
    const uint64_t value[] = {htole64(limit_bytes),
                              htole64(before.bytes > start ? before.bytes : start)};

    return rc != STORE_OK ? rc
                          : store_put(txn, STORE_SETTING, STATE_LIMIT_KEY,
                                      slice_from((const char *)value, sizeof(value)));
}

int state_reserve_renew(struct store_txn *txn)
{
    struct state_size size;
    const int rc = state_size_get(txn, &size);

    return rc != STORE_OK || size.limit_bytes == 0 ? rc : state_limit_set(txn, size.limit_bytes);
}

/* --- Patroni's writes (patroni/dcs/consul.py) --- */

/* Returns true if `key` is one that Patroni writes without a lock. Sets `*prefix` to the part that
 * all keys of the cluster share. */
static bool patroni_plain_key(struct slice key, struct slice *prefix)
{
    static const char *const names[] = {"/config", "/failover", "/failsafe",      "/history",
                                        "/status", "/sync",     "/optime/leader", "/initialize"};

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        *prefix = key;
        if (slice_take_suffix(prefix, slice_from_text(names[i]))) {
            return true;
        }
    }
    return false;
}

/* Sets `*serves` if the cluster with this prefix runs, which means that its first member key is
 * locked. A client that can only write keys cannot imitate that. */
static int patroni_cluster_runs(struct store_txn *txn, struct slice prefix, bool *serves)
{
    struct buffer members = {0};
    struct kv_scan scan;
    struct kv_entry entry;

    buffer_append_slice(&members, prefix);
    buffer_append_slice(&members, PATRONI_MEMBERS);
    int rc = members.failed ? STORE_ENOMEM : kv_scan_begin(&scan, txn, buffer_slice(&members));

    if (rc == STORE_OK) {
        rc = kv_scan_next(&scan, &entry);
        *serves = rc == STORE_OK && !uuid_is_zero(&entry.session);
        kv_scan_end(&scan);
    }
    buffer_deinit(&members);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static int patroni_writes_key(struct store_txn *txn, const struct command *command, bool *serves)
{
    const struct slice key = command->kv.key;
    struct slice prefix = SLICE_EMPTY, member;

    if (command->kv.verb == COMMAND_KV_LOCK &&
        (patroni_member_key_next(key, &prefix, &member) || patroni_leader_key(key, &prefix))) {
        *serves = true;
        return STORE_OK;
    }
    return patroni_plain_key(key, &prefix) ? patroni_cluster_runs(txn, prefix, serves) : STORE_OK;
}

/* Sets `*serves` if the registration is for the service SCOPE/NAME or for its check, and the node
 * has the session SCOPE-NAME. Behind a load balancer, that session is on another node, so a locked
 * member key is enough. */
static int patroni_registers(struct store_txn *txn, const struct catalog_registration *registration,
                             bool *serves)
{
    struct reader checks = reader_from(registration->checks);
    struct slice id = registration->has_service ? registration->service.id : SLICE_EMPTY;
    struct catalog_check check;
    struct session_scan scan;
    struct session session;

    if (id.size == 0 && catalog_check_decode(reader_string(&checks), &check)) {
        id = check.service_id;
    }
    const char *slash = id.size == 0 ? NULL : memrchr(id.data, '/', id.size);

    if (slash == NULL) {
        return STORE_OK;
    }
    const struct slice scope = slice_from(id.data, (size_t)(slash - id.data));
    const struct slice member = slice_from(slash + 1, id.size - scope.size - 1);
    struct slice matched;
    int rc = primary_member_exists(txn, id, serves);

    if (rc != STORE_OK || *serves ||
        (rc = session_scan_begin_node(&scan, txn, registration->node.name)) != STORE_OK) {
        return rc;
    }
    for (int i = 0; rc == STORE_OK && !*serves && i < PATRONI_SESSIONS_SEARCHED; i++) {
        rc = session_scan_next(&scan, &session);
        *serves = rc == STORE_OK && patroni_session_matches(session.name, scope, member, &matched);
    }
    session_scan_end(&scan);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static int serves_patroni(struct store_txn *txn, struct slice bytes, const struct command *command,
                          bool *serves)
{
    *serves = false;
    if (command_unwrap(bytes).size > STATE_PATRONI_COMMAND_BYTES_MAX) {
        return STORE_OK;
    }
    if (command->type == COMMAND_KV) {
        return patroni_writes_key(txn, command, serves);
    }
    if (command->type == COMMAND_REGISTER) {
        return patroni_registers(txn, &command->registration, serves);
    }
    *serves = command->type == COMMAND_SESSION_CREATE && command->create.ttl_ms > 0 &&
              command->create.behavior == SESSION_DELETE && command->create.name.size > 0 &&
              memchr(command->create.name.data, '-', command->create.name.size) != NULL;
    return STORE_OK;
}

bool command_serves_patroni(struct store_txn *txn, struct slice bytes)
{
    struct command command;
    bool serves = false;

    return command_decode(bytes, &command) &&
           serves_patroni(txn, bytes, &command, &serves) == STORE_OK && serves;
}

/* --- the allowance of a Patroni cluster --- */

/* Sets `*within` to whether the records whose keys start with `prefix` and `suffix` stay within
 * `max`, in which each record counts as one operation. */
static int records_within(struct store_txn *txn, enum store_table table, struct slice prefix,
                          struct slice suffix, struct store_work max, bool *within)
{
    struct buffer start = {0};
    struct store_scan scan = {0};
    struct store_work sum = {0};
    struct slice key, value;

    buffer_append_slice(&start, prefix);
    buffer_append_slice(&start, suffix);
    int rc =
        start.failed ? STORE_ENOMEM : store_scan_begin(&scan, txn, table, buffer_slice(&start));

    *within = true;
    while (rc == STORE_OK && *within && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        sum.operations++;
        sum.bytes += key.size + value.size + STORE_RECORD_OVERHEAD_BYTES;
        *within = sum.operations <= max.operations && sum.bytes <= max.bytes;
    }
    store_scan_end(&scan);
    buffer_deinit(&start);
    return store_ignore_missing(rc);
}

/* Sets `*fits` to whether a command that serves Patroni has kept its cluster's allowance. */
static int allowance_fits(struct store_txn *txn, struct slice bytes, const struct command *command,
                          uint64_t reserve_bytes, bool *fits)
{
    const struct store_work locks = {.operations = STATE_SESSION_LOCKS_MAX, .bytes = UINT64_MAX};
    struct store_work keys = {.operations = UINT64_MAX,
                              .bytes = reserve_bytes / STATE_CLUSTER_DIVISOR};
    const bool small = command_unwrap(bytes).size <= STATE_CLUSTER_COMMAND_BYTES_MAX;
    struct slice prefix = SLICE_EMPTY, member;

    if (command->type != COMMAND_KV) {
        *fits = small || command->type == COMMAND_REGISTER;
        return STORE_OK;
    }
    if (keys.bytes > STATE_CLUSTER_BYTES_MAX) {
        keys.bytes = STATE_CLUSTER_BYTES_MAX;
    }
    if (!patroni_member_key_next(command->kv.key, &prefix, &member) &&
        !patroni_plain_key(command->kv.key, &prefix)) {
        (void)patroni_leader_key(command->kv.key, &prefix); /* No other kind of key is left. */
    }
    const int rc = records_within(txn, STORE_KV, prefix,
                                  small ? PATRONI_MEMBERS : SLICE_LITERAL("/"), keys, fits);

    if (rc != STORE_OK || !*fits || command->kv.verb != COMMAND_KV_LOCK) {
        return rc;
    }
    return records_within(txn, STORE_SESSION_KEY,
                          slice_from((const char *)command->kv.session.bytes, UUID_BYTES),
                          SLICE_EMPTY, locks, fits);
}

/* --- deciding whether a command fits --- */

static int count_records(struct store_txn *txn, uint64_t *total)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SERVICE, STORE_CHECK, STORE_ACL};
    int rc = STORE_OK;

    *total = 0;
    for (size_t i = 0; rc == STORE_OK && i < ARRAY_COUNT(tables); i++) {
        uint64_t count = 0;

        rc = store_table_count(txn, tables[i], &count);
        *total += count;
    }
    return rc;
}

int state_growth_begin(struct state_growth *out, struct store_txn *txn, struct slice command)
{
    const uint64_t most_bytes = (uint64_t)STATE_GROWTH_FACTOR * command.size +
                                (uint64_t)TXN_OPS_MAX * STATE_GROWTH_EXTRA_BYTES;
    const int rc = state_size_get(txn, &out->before);

    /* The last step of a restore only moves records that were counted when they were staged. */
    out->near_limit =
        rc == STORE_OK && out->before.limit_bytes > 0 &&
        out->before.bytes + most_bytes > state_reserve_start(out->before.limit_bytes) &&
        command_grows(command) && !command_replaces_state(command);
    out->command = command;
    return out->near_limit ? count_records(txn, &out->records) : rc;
}

int state_growth_fits(const struct state_growth *growth, struct store_txn *txn,
                      const struct command *command, bool *fits)
{
    const uint64_t limit = growth->before.limit_bytes;
    const uint64_t start = state_reserve_start(limit);
    const uint64_t reserve_from = growth->before.reserve_from_bytes;
    const uint64_t reserve = limit - start;
    uint64_t bytes = 0, staged = 0, records = 0;
    enum feature_level level;
    int rc = store_size_get(txn, &bytes);

    assert(growth->near_limit);
    if (rc != STORE_OK || (rc = restore_staged_bytes(txn, &staged)) != STORE_OK ||
        (rc = feature_level_get(txn, &level)) != STORE_OK) {
        return rc;
    }
    if (level >= FEATURE_LEVEL_0_6 && command->type == COMMAND_RESTORE) {
        /* A staged record has one more byte, and a backup of a full state must fit. */
        *fits = staged - staged / STORE_RECORD_OVERHEAD_BYTES <= reserve_from + reserve;
        return STORE_OK;
    }
    *fits = bytes <= growth->before.bytes || bytes - staged <= start;
    bytes -= staged;
    if (*fits || bytes > reserve_from + reserve) {
        return STORE_OK;
    }
    if (level >= FEATURE_LEVEL_0_6 && command->type == COMMAND_ACL) {
        *fits = bytes <= reserve_from + reserve / 4 * 3;
        return STORE_OK;
    }
    /* A check must be able to fail, and a policy to be tightened, in a full store. */
    if (bytes <= reserve_from + reserve / 2 &&
        (command->type == COMMAND_REGISTER || command->type == COMMAND_ACL ||
         command->type == COMMAND_COORDINATES)) {
        rc = count_records(txn, &records);
        *fits = records <= growth->records;
    }
    if (rc != STORE_OK || *fits) {
        return rc;
    }
    rc = serves_patroni(txn, growth->command, command, fits);
    if (rc != STORE_OK || !*fits || level < FEATURE_LEVEL_0_6) {
        return rc;
    }
    return allowance_fits(txn, growth->command, command, reserve, fits);
}
