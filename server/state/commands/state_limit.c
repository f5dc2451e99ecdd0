/* Stores the size limit of the state, and decides which commands may use the reserve below it. */

#include "server/state/commands/state_limit.h"

#include <assert.h>
#include <endian.h>

#include "kv/catalog/catalog_key.h"
#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/state/commands/command_internal.h"
#include "server/state/patroni/patroni.h"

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
        return store_ignore_missing(rc);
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
    /* A leader with too small a setting must not leave Patroni without a reserve. */
    const uint64_t value[] = {htole64(limit_bytes),
                              htole64(before.bytes > start ? before.bytes : start)};

    if (rc != STORE_OK) {
        return rc;
    }
    return store_put(txn, STORE_SETTING, STATE_LIMIT_KEY,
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

/* Sets `*session` to the holder of the first member key of the cluster with this prefix, if there
 * is such a key. */
static int patroni_first_session(struct store_txn *txn, struct slice prefix, struct uuid *session)
{
    struct buffer members = {0};
    struct kv_scan scan;
    struct kv_entry entry;

    buffer_append_slice(&members, prefix);
    buffer_append_slice(&members, PATRONI_MEMBERS);
    int rc = members.failed ? STORE_ENOMEM : kv_scan_begin(&scan, txn, buffer_slice(&members));

    if (rc == STORE_OK) {
        rc = kv_scan_next(&scan, &entry);
        if (rc == STORE_OK) {
            *session = entry.session;
        }
        kv_scan_end(&scan);
    }
    buffer_deinit(&members);
    return store_ignore_missing(rc);
}

/* Sets `*serves` if the command writes a key of a running cluster. It then sets `*prefix` to the
 * cluster's prefix, and `*session` to the session of one of its members. A client that can only
 * write keys cannot imitate that. */
static int patroni_writes_key(struct store_txn *txn, const struct command *command,
                              struct slice *prefix, struct uuid *session, bool *serves)
{
    const struct slice key = command->kv.key;
    struct slice member;

    *prefix = SLICE_EMPTY;
    if (command->kv.verb == COMMAND_KV_LOCK &&
        (patroni_member_key_next(key, prefix, &member) || patroni_leader_key(key, prefix))) {
        *session = command->kv.session;
        *serves = true;
        return STORE_OK;
    }
    *session = (struct uuid){0};
    const int rc =
        patroni_plain_key(key, prefix) ? patroni_first_session(txn, *prefix, session) : STORE_OK;

    *serves = !uuid_is_zero(session);
    return rc;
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

/* Sets `*serves` if the registration is for the service SCOPE/NAME or for its check, and the node
 * has the session SCOPE-NAME. Behind a load balancer, that session is on another node, so a locked
 * member key is enough. */
static int patroni_registers(struct store_txn *txn, const struct catalog_registration *registration,
                             bool *serves)
{
    const struct slice id = registration_service_id(registration);
    struct session_scan scan;
    struct session session;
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
    return store_ignore_missing(rc);
}

static int serves_patroni(struct store_txn *txn, struct slice bytes, const struct command *command,
                          bool *serves)
{
    *serves = false;
    if (command_unwrap(bytes).size > STATE_PATRONI_COMMAND_BYTES_MAX) {
        return STORE_OK;
    }
    if (command->type == COMMAND_KV) {
        return patroni_writes_key(txn, command, &(struct slice){0}, &(struct uuid){0}, serves);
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

/* The functions below subtract the size of a cluster's records from `*left`, its allowance in
 * bytes. They stop as soon as that is negative. */

/* Charges the records whose keys start with `prefix`. */
static int charge_records(struct store_txn *txn, enum store_table table, struct slice prefix,
                          int64_t *left)
{
    struct store_scan scan = {0};
    struct slice key, value;
    int rc = store_scan_begin(&scan, txn, table, prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    while (*left >= 0 && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        *left -= (int64_t)(key.size + value.size + STORE_RECORD_OVERHEAD_BYTES);
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Uses up the allowance if the session has too many locks. */
static int charge_locks(struct store_txn *txn, const struct uuid *id, int64_t *left)
{
    struct store_scan scan = {0};
    struct slice key, value;
    int rc = store_scan_begin(&scan, txn, STORE_SESSION_KEY,
                              slice_from((const char *)id->bytes, UUID_BYTES));

    for (int i = 0; rc == STORE_OK && i <= STATE_SESSION_LOCKS_MAX; i++) {
        rc = store_scan_next(&scan, &key, &value);
    }
    if (rc == STORE_OK) {
        *left = -1;
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Charges the cluster's keys, including deleted ones. A `small` write pays only for member keys. */
static int charge_keys(struct store_txn *txn, const struct command *command, bool small,
                       int64_t *left)
{
    static const enum store_table tables[] = {STORE_KV, STORE_TOMBSTONE, STORE_LOCK_DELAY};
    struct buffer start = {0};
    struct session session;
    struct slice prefix;
    struct uuid id;
    int rc = patroni_writes_key(txn, command, &prefix, &id, &(bool){false});

    if (rc != STORE_OK || (rc = session_get(txn, &id, &session)) != STORE_OK) {
        return store_ignore_missing(rc);
    }
    /* A site token can invent any number of clusters below its scope, so they pay together. */
    if (session.scope.size > 0 && slice_starts_with(prefix, session.scope)) {
        buffer_append_slice(&start, session.scope);
    } else {
        buffer_append_slice(&start, prefix);
        buffer_append_slice(&start, small ? PATRONI_MEMBERS : SLICE_LITERAL("/"));
    }
    rc = start.failed ? STORE_ENOMEM : STORE_OK;
    for (size_t i = 0; rc == STORE_OK && i < ARRAY_COUNT(tables); i++) {
        rc = charge_records(txn, tables[i], buffer_slice(&start), left);
    }
    buffer_deinit(&start);
    if (rc != STORE_OK || command->kv.verb != COMMAND_KV_LOCK) {
        return rc;
    }
    return charge_locks(txn, &id, left);
}

/* Charges the node's sessions that have the scope of `created`, or its name if it has no scope. */
static int charge_sessions(struct store_txn *txn, const struct session *created, int64_t *left)
{
    struct session_scan scan;
    struct session other;
    int rc = session_scan_begin_node(&scan, txn, created->node);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && *left >= 0 && (rc = session_scan_next(&scan, &other)) == STORE_OK) {
        if (slice_equal(other.scope, created->scope) &&
            (other.scope.size > 0 || slice_equal(other.name, created->name))) {
            rc = charge_records(txn, STORE_SESSION,
                                slice_from((const char *)other.id.bytes, UUID_BYTES), left);
        }
    }
    session_scan_end(&scan);
    return store_ignore_missing(rc);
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
static int charge_service(struct store_txn *txn, enum store_table table,
                          const struct catalog_service *service, int64_t *left)
{
    struct catalog_scan scan;
    struct slice key, value;
    int rc = catalog_scan_begin(&scan, txn, table, service->node);

    if (rc != STORE_OK) {
        return rc;
    }
    while (*left >= 0 && (rc = catalog_scan_next(&scan, &key, &value)) == STORE_OK) {
        if (slice_equal_nocase(record_service_name(table, value), service->name)) {
            *left -= (int64_t)(key.size + value.size + STORE_RECORD_OVERHEAD_BYTES);
        }
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int charge_registration(struct store_txn *txn,
                               const struct catalog_registration *registration, int64_t *left)
{
    const struct slice id = registration_service_id(registration);
    struct reader checks = reader_from(registration->checks);
    struct catalog_service service;
    struct catalog_check check;
    int rc = catalog_service_get(txn, registration->node.name, id, &service);

    /* A check of the node or of another service would not be charged. */
    while (catalog_check_decode(reader_string(&checks), &check)) {
        if (!slice_equal_nocase(check.service_id, id)) {
            *left = -1;
        }
    }
    if (rc == STORE_OK) {
        rc = charge_service(txn, STORE_SERVICE, &service, left);
    }
    if (rc == STORE_OK) {
        rc = charge_service(txn, STORE_CHECK, &service, left);
    }
    return store_ignore_missing(rc);
}

/* Sets `*fits` to whether a command that serves Patroni has kept its cluster's allowance. */
static int allowance_fits(struct store_txn *txn, struct slice bytes, const struct command *command,
                          uint64_t reserve_bytes, bool *fits)
{
    const bool small = command_unwrap(bytes).size <= STATE_CLUSTER_COMMAND_BYTES_MAX;
    int64_t left = (int64_t)(reserve_bytes / STATE_CLUSTER_DIVISOR);
    int rc;

    if (left > STATE_CLUSTER_BYTES_MAX) {
        left = STATE_CLUSTER_BYTES_MAX;
    }
    if (command->type == COMMAND_KV) {
        rc = charge_keys(txn, command, small, &left);
    } else if (command->type == COMMAND_REGISTER) {
        left /= STATE_NODE_DIVISOR;
        rc = charge_registration(txn, &command->registration, &left);
    } else {
        left /= STATE_NODE_DIVISOR;
        rc = charge_sessions(txn, &command->create, &left);
    }
    *fits = left >= 0;
    return rc;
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
    int rc = store_size_get(txn, &bytes);

    assert(growth->near_limit);
    if (rc != STORE_OK || (rc = store_staged_size_get(txn, &staged)) != STORE_OK) {
        return rc;
    }
    if (command->type == COMMAND_RESTORE) {
        /* A staged record has one more byte, and a backup of a full state must fit. */
        *fits = staged - staged / STORE_RECORD_OVERHEAD_BYTES <= reserve_from + reserve;
        return STORE_OK;
    }
    *fits = bytes <= growth->before.bytes || bytes - staged <= start;
    bytes -= staged;
    if (*fits || bytes > reserve_from + reserve) {
        return STORE_OK;
    }
    if (command->type == COMMAND_ACL) {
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
    if (rc != STORE_OK || !*fits) {
        return rc;
    }
    return allowance_fits(txn, growth->command, command, reserve, fits);
}
