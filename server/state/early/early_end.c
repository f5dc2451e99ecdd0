/* Applies COMMAND_EARLY_END, which only servers up to version 1.3 propose. It is in their logs, so
 * its result must never change.
 *
 * The leader has tested the cluster's configuration, its "sync" key and the primary's member key.
 * The command names their versions, so only the other conditions are tested again here. */

#include "server/state/early/early.h"

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

enum { POSTGRESQL_PORT = 5432, HTTP_PORT = 80, HTTPS_PORT = 443 };
enum { STANDBYS_MAX = 8 }; /* The command fails if more nodes have a successor. */

/* The keys of one cluster. A missing key has an empty value. */
struct keys {
    struct store_txn *txn;
    struct slice leader_key, prefix;
    struct kv_entry config, sync, leader, member;
    struct session session; /* the lock's */
};

static struct kv_entry keys_get(const struct keys *keys, struct slice suffix, struct slice name)
{
    struct kv_entry entry;

    if (!patroni_find(keys->txn, keys->prefix, suffix, name, &entry)) {
        return (struct kv_entry){.value = SLICE_EMPTY};
    }
    return entry;
}

/* Returns false unless a member holds the lock and its member key with its own session. */
static bool keys_read(struct keys *keys)
{
    struct patroni_member member;
    struct patroni_lock lock;

    if (!patroni_leader_key(keys->leader_key, &keys->prefix) ||
        !patroni_lock_find(keys->txn, keys->leader_key, &lock) || !lock.own_session ||
        !patroni_member_find(keys->txn, keys->prefix, lock.holder, &member)) {
        return false;
    }
    keys->session = lock.session;
    keys->config = keys_get(keys, PATRONI_CONFIG, SLICE_EMPTY);
    keys->sync = keys_get(keys, PATRONI_SYNC, SLICE_EMPTY);
    keys->leader = keys_get(keys, PATRONI_LEADER, SLICE_EMPTY);
    keys->member = keys_get(keys, PATRONI_MEMBERS, lock.holder);
    return true;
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

/* Adds the ports and the address of the holder's instance to `*hash`. Returns false unless both
 * URLs of its member key have that address. */
static bool hash_endpoints(const struct keys *keys, uint64_t *hash)
{
    char host[PRIMARY_ADDRESS_BYTES_MAX + 1];
    uint16_t postgresql, api;
    struct primary_scan scan;
    struct primary_tie tie;
    bool found = false;

    primary_scan_cluster(&scan, keys->txn, keys->leader_key);
    while (!found && primary_scan_next(&scan, &tie)) {
        found = tie_is(&tie, PRIMARY_HOLDER) && tie_is(&tie, PRIMARY_LIVE) &&
                tie.address.size > 0 &&
                url_port(keys->member.value, "conn_url", tie.address, &postgresql) &&
                url_port(keys->member.value, "api_url", tie.address, &api) &&
                slice_copy_text(tie.address, host, sizeof(host));
    }
    primary_scan_end(&scan);
    if (found) {
        *hash = hash_step(hash_step(*hash, postgresql), api);
        *hash = hash_slice_nocase(*hash, slice_from_text(host)) | 1;
    }
    return found;
}

static bool target_is(const struct keys *keys, uint64_t target_id)
{
    const struct slice api_url = patroni_json_text(patroni_json_get(keys->member.value, "api_url"));
    uint64_t id = hash_bytes(HASH_INITIAL, keys->session.id.bytes, UUID_BYTES);

    if (!hash_endpoints(keys, &id)) {
        return false;
    }
    id = hash_step(id, slice_starts_with(api_url, SLICE_LITERAL("https:")));
    id = hash_step(id, keys->config.modify_index);
    id = hash_step(id, keys->sync.modify_index);
    id = hash_step(
        id, max_u64(keys->session.create_index, patroni_namesake_index(keys->txn, &keys->session)));
    if (feature_level_get(keys->txn) >= FEATURE_LEVEL_1_3) {
        id = hash_step(id, keys->leader.create_index);
    }
    return (id | UINT64_C(1) << 63) == target_id;
}

static uint64_t written_index(const struct keys *keys)
{
    const uint64_t status_index = keys_get(keys, PATRONI_STATUS, SLICE_EMPTY).modify_index;

    return max_u64(max_u64(keys->sync.modify_index, keys->member.modify_index),
                   max_u64(keys->leader.modify_index, status_index));
}

/* --- the standbys --- */

static bool member_may_be_promoted(struct slice member)
{
    const struct slice pause = patroni_json_get(member, "pause");
    const struct slice tags = patroni_json_get(member, "tags");
    const struct slice nofailover = patroni_json_get(tags, "nofailover");
    const struct slice priority = patroni_json_get(tags, "failover_priority");

    /* Patroni converts this tag with Python's bool(), for which the string "false" is true. */
    return patroni_json_is_object(member) && patroni_member_replicates(member) &&
           (pause.size == 0 || patroni_json_is(pause, PATRONI_JSON_NO)) &&
           (nofailover.size == 0 || slice_equal(nofailover, SLICE_LITERAL("false"))) &&
           (priority.size == 0 || patroni_json_thousandths(priority) >= 1000);
}

/* Returns true for a running synchronous standby that may be promoted, and has its own agent. */
static bool tie_is_successor(const struct keys *keys, const struct primary_tie *tie)
{
    const struct slice standbys =
        patroni_json_text(patroni_json_get(keys->sync.value, "sync_standby"));
    struct patroni_member member;

    return tie_is(tie, PRIMARY_LIVE) && !tie_is(tie, PRIMARY_HOLDER) &&
           patroni_standbys_have(standbys, tie->member) &&
           patroni_member_find(keys->txn, keys->prefix, tie->member, &member) &&
           member_may_be_promoted(member.value) && slice_equal_nocase(member.node, tie->node) &&
           primary_agent_is_beside(keys->txn, tie);
}

static bool nodes_have(char nodes[][EARLY_NAME_BYTES_MAX + 1], size_t count, struct slice node)
{
    for (size_t i = 0; i < count; i++) {
        if (slice_equal_nocase(slice_from_text(nodes[i]), node)) {
            return true;
        }
    }
    return false;
}

static bool successor_runs_on(const struct keys *keys, struct slice node)
{
    char nodes[STANDBYS_MAX][EARLY_NAME_BYTES_MAX + 1];
    struct primary_scan scan;
    struct primary_tie tie;
    size_t count = 0;

    primary_scan_cluster(&scan, keys->txn, keys->leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (nodes_have(nodes, count, tie.node) || !tie_is_successor(keys, &tie)) {
            continue;
        }
        if (count == STANDBYS_MAX) {
            count = 0;
            break;
        }
        count += slice_copy_text(tie.node, nodes[count], sizeof(nodes[0]));
    }
    primary_scan_end(&scan);
    return nodes_have(nodes, count, node);
}

/* --- ending the session --- */

static bool end_is_current(const struct keys *keys, const struct early_end *end)
{
    const struct early_record record = early_record_get(keys->txn, end->leader_key);
    const struct slice failover = keys_get(keys, PATRONI_FAILOVER, SLICE_EMPTY).value;
    const struct slice delay =
        patroni_json_get(patroni_json_get(keys->config.value, "proconsul"), "early_failover");

    return record.phase == EARLY_PHASE_ARMED && record.target_id == end->target_id &&
           target_is(keys, end->target_id) && written_index(keys) == end->written_index &&
           patroni_json_thousandths(delay) == end->delay_ms &&
           (failover.size == 0 || patroni_json_is(failover, "{}")) &&
           successor_runs_on(keys, end->standby);
}

struct uuid early_end_apply(const struct primary_write *write, uint64_t term,
                            const struct early_end *end)
{
    struct keys keys = {.txn = write->txn, .leader_key = end->leader_key};
    struct patroni_key key;

    if (term != end->term || !keys_read(&keys) || !end_is_current(&keys, end)) {
        return (struct uuid){{0}};
    }
    store_require(keys.txn, kv_touch(keys.txn, write->index,
                                     patroni_key(&key, keys.prefix, PATRONI_SYNC, SLICE_EMPTY)));
    return keys.session.id;
}
