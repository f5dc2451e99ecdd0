/* Finds a node's Patroni members through the keys that its sessions have locked. */

#include "server/state/primary/node_members.h"

#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

/* A larger "config" key is not parsed, so its cluster could be a standby cluster. */
enum { CONFIG_BYTES_MAX = 64 * 1024 };

struct search {
    struct store_txn *txn;
    struct buffer *out;
    bool names_only;
    size_t records;
    size_t members;
};

void node_members_put(struct buffer *out, const struct node_member *member)
{
    buffer_put_string(out, member->leader_key);
    buffer_put_string(out, member->scope);
    buffer_put_string(out, member->name);
    buffer_put_string(out, member->api_url);
    buffer_put_u8(out, member->eligible);
}

bool node_members_next(struct reader *list, struct node_member *out)
{
    if (list->failed || reader_done(list)) {
        return false;
    }
    out->leader_key = reader_string(list);
    out->scope = reader_string(list);
    out->name = reader_string(list);
    out->api_url = reader_string(list);
    out->eligible = reader_u8(list) == 1;
    return !list->failed;
}

/* The leader of a standby cluster fails a check of /primary. A tie would report that as an outage,
 * and an agent in doubt could name the read-only leader. */
static bool cluster_may_be_standby(struct store_txn *txn, struct slice prefix)
{
    struct kv_entry config;

    if (!patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config)) {
        return false;
    }
    if (config.value.size > CONFIG_BYTES_MAX) {
        return true;
    }
    if (feature_level_get(txn) < FEATURE_LEVEL_1_3) {
        return patroni_json_truthy(patroni_json_get(config.value, "standby_cluster"));
    }
    /* Patroni replaces an invalid configuration with its own copy, which is unknown here. */
    return (config.value.size > 0 && !patroni_json_is_object(config.value)) ||
           patroni_is_standby_cluster(config.value);
}

static bool search_exceeds_limits(const struct search *search)
{
    return search->records > NODE_MEMBERS_RECORDS_MAX || search->members > NODE_MEMBERS_MAX;
}

/* Appends the member of the locked key `key`, if that is a member key. */
static void search_key(struct search *search, struct slice key)
{
    struct primary_member found;
    struct patroni_key leader_key;

    if (!primary_member_find(search->txn, key, &found)) {
        return;
    }
    const struct node_member member = {
        .leader_key = patroni_key(&leader_key, found.prefix, PATRONI_LEADER, SLICE_EMPTY),
        .scope = found.scope,
        .name = found.name,
        .api_url = patroni_json_text(patroni_json_get_first(found.value, "api_url")),
        .eligible = !search->names_only && primary_member_is_trusted(search->txn, key) &&
                    !cluster_may_be_standby(search->txn, found.prefix)};

    node_members_put(search->out, &member);
    search->members++;
}

static void search_session(struct search *search, const struct session *session)
{
    const struct slice id = slice_from((const char *)session->id.bytes, UUID_BYTES);
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, search->txn, STORE_SESSION_KEY, id);
    while (!search_exceeds_limits(search) && store_scan_next(&scan, &key, &value)) {
        search->records++;
        search_key(search, slice_from(key.data + id.size, key.size - id.size));
    }
    store_scan_end(&scan);
}

static void search_node(struct search search, struct slice node)
{
    struct store_txn *txn = search.txn;
    struct buffer *out = search.out;
    const size_t start = out->size;
    struct session_scan scan;
    struct session session;

    if (!primary_is_on(txn)) {
        return;
    }
    session_scan_begin_node(&scan, txn, node);
    while (!search_exceeds_limits(&search) && session_scan_next(&scan, &session)) {
        search.records++;
        search_session(&search, &session);
    }
    session_scan_end(&scan);
    store_require_memory(txn, !out->failed);
    if (search_exceeds_limits(&search)) {
        out->size = start;
    }
}

void node_members_list(struct store_txn *txn, struct slice node, struct buffer *out)
{
    search_node((struct search){.txn = txn, .out = out}, node);
}

void node_members_list_names(struct store_txn *txn, struct slice node, struct buffer *out)
{
    search_node((struct search){.txn = txn, .out = out, .names_only = true}, node);
}
