/* Tests the conditions for early failover in the keys of a Patroni cluster. Each test lists the
 * values that are known to be safe, so that an unknown value means waiting for the TTL. */

#include "server/state/early/early.h"

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

#define SETTING "early_failover"

enum { POSTGRESQL_PORT = 5432, HTTP_PORT = 80, HTTPS_PORT = 443 };
enum { RETAKE_MS = 1000 }; /* the time for one write of a member that holds the lock */

/* The keys of one cluster. A missing key has an empty value. */
struct keys {
    struct store_txn *txn;
    struct slice leader_key, prefix;
    struct kv_entry config, sync, failover, leader;
    struct session session; /* the lock's session, once inspect_primary has found it */
};

static struct kv_entry keys_get(const struct keys *keys, struct slice suffix)
{
    struct kv_entry entry;

    if (!patroni_find(keys->txn, keys->prefix, suffix, SLICE_EMPTY, &entry)) {
        return (struct kv_entry){.value = SLICE_EMPTY};
    }
    return entry;
}

/* Reads the cluster's configuration. Returns false if it does not mention the setting. */
static bool keys_begin(struct keys *keys, struct store_txn *txn, struct slice leader_key)
{
    *keys = (struct keys){.txn = txn, .leader_key = leader_key};
    if (patroni_leader_key(leader_key, &keys->prefix)) {
        keys->config = keys_get(keys, PATRONI_CONFIG);
    }
    const struct slice text = keys->config.value;

    return text.size > 0 && memmem(text.data, text.size, SETTING, strlen(SETTING)) != NULL;
}

static void keys_read_rest(struct keys *keys)
{
    keys->sync = keys_get(keys, PATRONI_SYNC);
    keys->failover = keys_get(keys, PATRONI_FAILOVER);
    keys->leader = keys_get(keys, PATRONI_LEADER);
}

static bool is_unset_or(struct slice value, const char *words)
{
    return value.size == 0 || patroni_json_is(value, words);
}

/* `json` is the value of a "config" key or of a member key. */
static bool may_be_paused(struct slice json)
{
    return !is_unset_or(patroni_json_get(json, "pause"), PATRONI_JSON_NO);
}

/* Returns a JSON number times 1000. Returns 0 unless it has only digits and an optional fraction,
 * and is below a million. */
static uint32_t thousandths(struct slice number)
{
    uint32_t whole = 0, fraction = 0, unit = 0;
    bool after_point = false;

    for (size_t i = 0; i < number.size; i++) {
        const uint32_t digit = (uint32_t)(number.data[i] - '0');

        if (number.data[i] == '.') {
            after_point = true;
            unit = 100;
        } else if (digit > 9 || (!after_point && whole >= 100000)) {
            return 0;
        } else if (after_point) {
            fraction += digit * unit;
            unit /= 10;
        } else {
            whole = 10 * whole + digit;
        }
    }
    return 1000 * whole + fraction;
}

static enum early_reason inspect_delay(struct slice config, uint32_t *delay_ms)
{
    if (!patroni_json_is_object(config)) {
        return EARLY_BAD_CONFIG;
    }
    const struct slice value = patroni_json_get(patroni_json_get(config, "proconsul"), SETTING);
    const uint32_t ms = thousandths(value);

    if (is_unset_or(value, PATRONI_JSON_NO)) {
        return EARLY_OFF;
    }
    if (ms < EARLY_DELAY_MS_MIN || ms > EARLY_DELAY_MS_MAX) {
        return EARLY_BAD_DELAY;
    }
    *delay_ms = ms;
    return EARLY_READY;
}

/* Returns true unless the configuration lets commits succeed without a standby. Patroni writes each
 * of these sections to postgresql.conf. Those of a replica are still in effect just after its
 * promotion. */
static bool commits_wait(const struct keys *keys)
{
    static const char *const sections[] = {"parameters", "parameters_primary", "parameters_replica",
                                           "parameters_standby_leader", "recovery_conf"};
    const struct slice postgresql = patroni_json_get(keys->config.value, "postgresql");

    for (size_t i = 0; i < ARRAY_COUNT(sections); i++) {
        const struct slice section = patroni_json_get(postgresql, sections[i]);

        if (!is_unset_or(patroni_json_get_nocase(section, "synchronous_commit"),
                         PATRONI_JSON_YES " remote_write remote_apply")) {
            return false;
        }
    }
    return true;
}

static bool is_standby_cluster(const struct keys *keys)
{
    if (feature_level_get(keys->txn) < FEATURE_LEVEL_1_3) {
        return !is_unset_or(patroni_json_get(keys->config.value, "standby_cluster"), "{}");
    }
    return patroni_is_standby_cluster(keys->config.value);
}

static enum early_reason inspect_settings(const struct keys *keys)
{
    const struct slice config = keys->config.value;
    const enum patroni_sync_mode mode = patroni_sync_mode(config);

    if (mode == PATRONI_SYNC_QUORUM) {
        return EARLY_QUORUM;
    }
    if (mode != PATRONI_SYNC_ON) {
        return EARLY_ASYNCHRONOUS;
    }
    if (!commits_wait(keys)) {
        return EARLY_LOCAL_COMMIT;
    }
    if (may_be_paused(config)) {
        return EARLY_PAUSED;
    }
    if (is_standby_cluster(keys)) {
        return EARLY_STANDBY_CLUSTER;
    }
    if (!is_unset_or(patroni_json_get(config, "primary_race_backoff"), "0")) {
        return EARLY_RACE_BACKOFF;
    }
    /* After an edit that Patroni has rejected, an earlier synchronous_commit may be in effect. */
    if (feature_level_get(keys->txn) >= FEATURE_LEVEL_1_4 &&
        patroni_config_parse(config).rejected != NULL) {
        return EARLY_BAD_CONFIG;
    }
    /* Patroni resets the key to "{}" once a request is complete. */
    if (!is_unset_or(keys->failover.value, "{}")) {
        return EARLY_FAILOVER_KEY;
    }
    return EARLY_READY;
}

/* --- any member --- */

/* Returns true if the agent of the tie's node runs on the member's host. A server need not, because
 * Patroni may reach it through a load balancer. It counts only if the instance has its address or
 * its name. */
static bool agent_is_beside(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_node node;

    if (!primary_node_is_server(txn, tie->node)) {
        return true;
    }
    const char *dot = memchr(tie->address.data, '.', tie->address.size);
    struct slice label = tie->address;

    if (dot != NULL) {
        label.size = (size_t)(dot - label.data);
    }
    return slice_equal_nocase(tie->node, tie->address) || slice_equal_nocase(tie->node, label) ||
           (catalog_node_find(txn, tie->node, &node) &&
            slice_equal_nocase(node.address, tie->address));
}

/* Returns the highest CreateIndex of the other sessions that have the name of `session`,
 * or 0. Patroni creates one when it restarts. A session on another node may belong to anyone, and
 * does not count. */
static uint64_t namesake_index(struct store_txn *txn, const struct session *session)
{
    struct session_scan scan;
    struct session other;
    uint64_t index = 0;

    session_scan_begin_node(&scan, txn, session->node);
    while (session_scan_next(&scan, &other)) {
        if (slice_equal(other.name, session->name) && !uuid_equal(&other.id, &session->id)) {
            index = max_u64(index, other.create_index);
        }
    }
    session_scan_end(&scan);
    return index;
}

/* The CreateIndex of a member's sessions, or 0. A Patroni that has just restarted has two. */
struct member_sessions {
    uint64_t holding; /* the one that holds its member key */
    uint64_t other;
};

static struct member_sessions member_sessions(const struct keys *keys, struct slice member)
{
    struct patroni_key key;
    struct session session;
    struct slice value;

    if (!patroni_locked_find(keys->txn, patroni_key(&key, keys->prefix, PATRONI_MEMBERS, member),
                             &value, &session)) {
        return (struct member_sessions){0};
    }
    return (struct member_sessions){.holding = session.create_index,
                                    .other = namesake_index(keys->txn, &session)};
}

/* --- the primary --- */

static uint32_t url_default_port(struct slice url)
{
    if (slice_starts_with(url, SLICE_LITERAL("https"))) {
        return HTTPS_PORT;
    }
    if (slice_starts_with(url, SLICE_LITERAL("http"))) {
        return HTTP_PORT;
    }
    return POSTGRESQL_PORT;
}

/* Reads the port of the URL `name` in a member key. Returns false unless the URL has this host. */
static bool url_port(struct slice member, const char *name, struct slice host, uint16_t *out)
{
    const struct slice url = patroni_json_text(patroni_json_get(member, name));
    struct slice own_host;
    uint32_t port;

    if (!patroni_url_endpoint(url, &own_host, &port) || !slice_equal_nocase(own_host, host)) {
        return false;
    }
    if (port == PATRONI_NO_PORT) {
        port = url_default_port(url);
    }
    *out = (uint16_t)port;
    return port > 0 && port <= UINT16_MAX;
}

static uint64_t target_id(const struct early_target *target, const struct uuid *session)
{
    uint64_t hash = hash_bytes(HASH_INITIAL, session->bytes, UUID_BYTES);

    for (size_t i = 0; i < EARLY_PORTS; i++) {
        hash = hash_step(hash, target->ports[i]);
    }
    return hash_slice_nocase(hash, slice_from_text(target->host)) | 1;
}

/* Fills in the host and the ports. Returns false unless both URLs of the member have `address`. */
static bool target_read(struct early_target *target, struct slice member, struct slice address)
{
    return address.size > 0 && url_port(member, "conn_url", address, &target->ports[0]) &&
           url_port(member, "api_url", address, &target->ports[1]) &&
           slice_copy_text(address, target->host, sizeof(target->host));
}

/* Finds the address of the holder's instance. Only that address may be probed, because the right
 * to write a member key alone must not make the servers connect to arbitrary hosts. */
static enum early_reason inspect_target(const struct keys *keys, struct slice member,
                                        struct early_plan *plan)
{
    enum early_reason reason = EARLY_UNTIED;
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, keys->txn, keys->leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (!tie_is(&tie, PRIMARY_HOLDER) || !tie_is(&tie, PRIMARY_LIVE)) {
            continue;
        }
        plan->holder = early_prober_of(tie.node);
        if (target_read(&plan->target, member, tie.address)) {
            if (agent_is_beside(keys->txn, &tie)) {
                (void)slice_copy_text(tie.node, plan->holder_node, sizeof(plan->holder_node));
            }
            reason = EARLY_READY;
            break;
        }
        reason = EARLY_ADDRESS;
    }
    primary_scan_end(&scan);
    return reason;
}

/* Reads the lock and its holder's member key. Returns false unless a running primary holds the lock
 * with its own session, and that session has a TTL. */
static bool keys_find_primary(const struct keys *keys, struct patroni_lock *lock,
                              struct patroni_member *member)
{
    return patroni_lock_find(keys->txn, keys->leader_key, lock) && lock->own_session &&
           lock->session.ttl_ms > 0 &&
           patroni_member_find(keys->txn, keys->prefix, lock->holder, member) &&
           patroni_json_is_object(member->value) && patroni_member_leads(member->value);
}

/* The prefix of a Citus group ends with the group's number instead of the scope. */
static bool is_citus_group(struct slice prefix, struct slice scope)
{
    if (!slice_take_suffix(&prefix, scope)) {
        return true;
    }
    return prefix.size > 0 && !slice_take_suffix(&prefix, SLICE_LITERAL("/"));
}

static enum early_reason inspect_primary(struct keys *keys, struct early_plan *plan)
{
    struct patroni_lock lock;
    struct patroni_member member;

    if (!keys_find_primary(keys, &lock, &member)) {
        return EARLY_NO_PRIMARY;
    }
    if (is_citus_group(keys->prefix, lock.scope)) {
        return EARLY_CITUS;
    }
    /* The member's own view matters if the configuration has just changed. */
    if (patroni_member_is_standby_leader(member.value)) {
        return EARLY_STANDBY_CLUSTER;
    }
    if (may_be_paused(member.value)) {
        return EARLY_PAUSED;
    }
    const enum early_reason reason = inspect_target(keys, member.value, plan);

    keys->session = lock.session;
    plan->session = lock.session.id;
    plan->session_ttl_ms = lock.session.ttl_ms;
    plan->lock_index = keys->leader.create_index;
    plan->target.id = target_id(&plan->target, &lock.session.id);
    return reason;
}

/* --- the standbys --- */

/* Returns true if the "sync" key lists `member` as a standby. Patroni ignores case there. */
static bool sync_lists(struct slice standbys, struct slice member)
{
    struct slice standby;

    while (patroni_standby_next(&standbys, &standby)) {
        if (slice_equal_nocase(standby, member)) {
            return true;
        }
    }
    return false;
}

static struct slice sync_text(const struct keys *keys, const char *name)
{
    return patroni_json_text(patroni_json_get(keys->sync.value, name));
}

/* Returns true if the "sync" key names the holder and at least one standby. */
static bool sync_fences_holder(const struct keys *keys)
{
    /* The key shows a quorum until the primary has noticed that the mode was changed. */
    return patroni_json_is_object(keys->sync.value) && sync_text(keys, "sync_standby").size > 0 &&
           slice_equal(sync_text(keys, "leader"), keys->leader.value) &&
           is_unset_or(patroni_json_get(keys->sync.value, "quorum"), "0");
}

static bool member_may_be_promoted(struct slice member)
{
    const struct slice tags = patroni_json_get(member, "tags");
    const struct slice nofailover = patroni_json_get(tags, "nofailover");
    const struct slice priority = patroni_json_get(tags, "failover_priority");

    /* Patroni converts this tag with Python's bool(), for which the string "false" is true. */
    return patroni_json_is_object(member) && patroni_member_replicates(member) &&
           !may_be_paused(member) &&
           (nofailover.size == 0 || slice_equal(nofailover, SLICE_LITERAL("false"))) &&
           (priority.size == 0 || thousandths(priority) >= 1000);
}

/* Reads the member key of the tie's member. Returns false unless that member is a running
 * synchronous standby whose tags allow a failover. */
static bool keys_find_successor(const struct keys *keys, struct slice standbys,
                                const struct primary_tie *tie, struct patroni_member *member)
{
    return tie_is(tie, PRIMARY_LIVE) && !tie_is(tie, PRIMARY_HOLDER) &&
           sync_lists(standbys, tie->member) &&
           patroni_member_find(keys->txn, keys->prefix, tie->member, member) &&
           member_may_be_promoted(member->value);
}

static bool plan_has_standby(const struct early_plan *plan, struct slice node)
{
    for (size_t i = 0; i < plan->standby_count; i++) {
        if (slice_equal_nocase(slice_from_text(plan->standbys[i]), node)) {
            return true;
        }
    }
    return false;
}

static enum early_reason inspect_standbys(const struct keys *keys, struct early_plan *plan)
{
    const struct slice standbys = sync_text(keys, "sync_standby");
    enum early_reason reason = EARLY_NO_SUCCESSOR;
    struct patroni_member member;
    struct primary_scan scan;
    struct primary_tie tie;

    if (!sync_fences_holder(keys)) {
        return EARLY_NO_SYNC;
    }
    primary_scan_cluster(&scan, keys->txn, keys->leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (plan_has_standby(plan, tie.node) ||
            !keys_find_successor(keys, standbys, &tie, &member)) {
            continue;
        }
        reason = EARLY_NO_AGENT;
        if (!slice_equal_nocase(member.node, tie.node) || !agent_is_beside(keys->txn, &tie)) {
            continue;
        }
        if (plan->standby_count == EARLY_STANDBYS_MAX) {
            plan->standby_count = 0;
            break;
        }
        if (slice_copy_text(tie.node, plan->standbys[plan->standby_count],
                            sizeof(plan->standbys[0]))) {
            const struct member_sessions sessions = member_sessions(keys, tie.member);
            const uint64_t index = sessions.other != 0 ? sessions.holding : 0;

            if (plan->standby_count++ == 0 || index < plan->restart_index) {
                plan->restart_index = index;
            }
        }
    }
    primary_scan_end(&scan);
    plan->written_index = keys->sync.modify_index;
    if (plan->standby_count == 0) {
        return reason;
    }
    return EARLY_READY;
}

/* --- the evidence --- */

/* Returns true for Patroni 4.0.6 and later. Versions before 3.1.2 drop synchronous_standby_names
 * when Patroni restarts. Versions before 4.0.6 can leave a replica in that setting which is not
 * connected. No observation shows that replica, but it could acknowledge commits later. */
static bool patroni_keeps_fence(struct slice member)
{
    return patroni_version_parse(patroni_json_get(member, "version")) >= PATRONI_VERSION(4, 0, 6);
}

/* Completes the plan with what the observation of the fence and the signs of life depend on. */
static enum early_reason inspect_evidence(const struct keys *keys, struct early_plan *plan)
{
    struct early_target *target = &plan->target;
    struct kv_entry member;

    if (!patroni_find(keys->txn, keys->prefix, PATRONI_MEMBERS, keys->leader.value, &member) ||
        !patroni_keeps_fence(member.value)) {
        return EARLY_OLD_PATRONI;
    }
    if (!slice_copy_text(sync_text(keys, "sync_standby"), target->standbys,
                         sizeof(target->standbys))) {
        return EARLY_NO_SYNC;
    }
    target->https = slice_starts_with(patroni_json_text(patroni_json_get(member.value, "api_url")),
                                      SLICE_LITERAL("https:"));
    target->id = hash_step(target->id, target->https);
    target->id = hash_step(target->id, keys->config.modify_index);
    target->id = hash_step(target->id, keys->sync.modify_index);
    target->id = hash_step(
        target->id, max_u64(keys->session.create_index, namesake_index(keys->txn, &keys->session)));
    /* A restart makes the servers forget that the same session has taken the lock again. */
    if (feature_level_get(keys->txn) >= FEATURE_LEVEL_1_3) {
        target->id = hash_step(target->id, plan->lock_index);
    }
    target->id |= UINT64_C(1) << 63;

    plan->written_index = max_u64(plan->written_index, member.modify_index);
    plan->written_index = max_u64(plan->written_index, keys->leader.modify_index);
    plan->written_index = max_u64(plan->written_index, keys_get(keys, PATRONI_STATUS).modify_index);
    return EARLY_READY;
}

/* --- all conditions --- */

bool early_is_wanted(struct store_txn *txn, struct slice leader_key)
{
    struct keys keys;

    return keys_begin(&keys, txn, leader_key);
}

void early_inspect(struct store_txn *txn, struct slice leader_key, struct early_plan *out)
{
    struct keys keys;

    *out = (struct early_plan){.reason = EARLY_OFF};
    if (keys_begin(&keys, txn, leader_key)) {
        out->reason = inspect_delay(keys.config.value, &out->delay_ms);
    }
    if (out->reason == EARLY_READY) {
        keys_read_rest(&keys);
        out->reason = inspect_settings(&keys);
    }
    if (out->reason == EARLY_READY) {
        out->reason = inspect_primary(&keys, out);
    }
    if (out->reason == EARLY_READY) {
        out->reason = inspect_standbys(&keys, out);
    }
    if (out->reason == EARLY_READY) {
        out->reason = inspect_evidence(&keys, out);
    } else if (out->reason == EARLY_NO_SUCCESSOR) {
        (void)inspect_evidence(&keys, out); /* After a power cut, the standby may be starting. */
    }
}

/* --- waiting for the next holder --- */

/* Returns for how long `member` can only wait for another member to take the free lock. */
static uint32_t member_wait_ms(const struct keys *keys, struct slice member)
{
    const struct slice strict = patroni_json_get(keys->config.value, "synchronous_mode_strict");
    const struct slice candidate =
        patroni_json_text(patroni_json_get(keys->failover.value, "member"));
    const struct slice former = sync_text(keys, "leader");

    if (slice_equal_nocase(member, former) || slice_equal_nocase(member, candidate)) {
        return 0;
    }
    if (patroni_json_is(strict, PATRONI_JSON_YES) &&
        !sync_lists(sync_text(keys, "sync_standby"), member)) {
        return EARLY_WAIT_MS_MAX;
    }
    /* A restarted holder deletes the leader key and takes it with its new session, before it does
     * the same with its member key. */
    const struct member_sessions sessions = member_sessions(keys, former);

    return sessions.other > sessions.holding ? RETAKE_MS : 0;
}

uint32_t early_node_wait_ms(struct store_txn *txn, struct slice leader_key, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct keys keys;
    uint32_t wait_ms = UINT32_MAX;

    (void)keys_begin(&keys, txn, leader_key); /* A late response needs no consent. */
    keys_read_rest(&keys);
    const enum early_reason reason = inspect_settings(&keys);

    if (keys.leader.modify_index != 0 || sync_text(&keys, "sync_standby").size == 0 ||
        (reason != EARLY_READY && reason != EARLY_FAILOVER_KEY)) {
        return 0;
    }
    /* The node must have a member, and all its members must wait. */
    primary_scan_cluster(&scan, txn, leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (slice_equal_nocase(tie.node, node)) {
            wait_ms = (uint32_t)min_u64(
                wait_ms, agent_is_beside(txn, &tie) ? member_wait_ms(&keys, tie.member) : 0);
        }
    }
    primary_scan_end(&scan);
    return wait_ms == UINT32_MAX ? 0 : wait_ms;
}

/* --- ending the session --- */

/* Returns true if the state on which the Raft leader based `end` is still that of `plan`. */
static bool end_is_current(struct store_txn *txn, uint64_t term, const struct early_end *end,
                           const struct early_plan *plan)
{
    const struct early_record record = early_record_get(txn, end->leader_key);

    /* A later leader has not seen the evidence. */
    if (term != end->term) {
        return false;
    }
    /* The evidence must be about the current primary, for which the rule is armed. */
    if (record.phase != EARLY_PHASE_ARMED || record.target_id != end->target_id ||
        plan->target.id != end->target_id) {
        return false;
    }
    /* A write since the evidence was collected shows that the primary is alive. */
    if (plan->written_index != end->written_index) {
        return false;
    }
    return plan->delay_ms == end->delay_ms && plan_has_standby(plan, end->standby);
}

struct uuid early_end_apply(const struct primary_write *write, uint64_t term,
                            const struct early_end *end)
{
    struct store_txn *txn = write->txn;
    struct early_plan plan;
    struct patroni_key key;
    struct slice prefix;

    early_inspect(txn, end->leader_key, &plan);
    if (plan.reason != EARLY_READY || !end_is_current(txn, term, end, &plan) ||
        !patroni_leader_key(end->leader_key, &prefix)) {
        return (struct uuid){{0}};
    }
    const struct slice sync_key = patroni_key(&key, prefix, PATRONI_SYNC, SLICE_EMPTY);

    store_require(txn, kv_touch(txn, write->index, sync_key));
    return plan.session;
}
