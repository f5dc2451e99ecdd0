/* Finds a node's Patroni members through the keys that its sessions have locked. */

#include "server/state/primary/node_members.h"

#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"

/* A larger "config" key is not parsed, so its cluster could be a standby cluster. */
enum { CONFIG_BYTES_MAX = 64 * 1024 };

struct search {
    struct store_txn *txn;
    struct buffer *out;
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
static int cluster_may_be_standby(struct store_txn *txn, struct slice prefix, bool *standby)
{
    struct kv_entry config;
    const int rc = patroni_get(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config);

    *standby = false;
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    if (config.value.size > CONFIG_BYTES_MAX) {
        *standby = true;
        return STORE_OK;
    }
    *standby = patroni_json_truthy(patroni_json_get(config.value, "standby_cluster"));
    return STORE_OK;
}

static bool search_exceeds_limits(const struct search *search)
{
    return search->records > NODE_MEMBERS_RECORDS_MAX || search->members > NODE_MEMBERS_MAX;
}

/* Appends the member of the locked key `key`, if that is a member key. */
static int search_key(struct search *search, struct slice key)
{
    struct primary_member found;
    struct patroni_key leader_key;
    bool trusted, standby;
    int rc = primary_member_get(&(struct primary_update){.txn = search->txn}, key, &found);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    rc = primary_member_is_trusted(search->txn, key, &trusted);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = cluster_may_be_standby(search->txn, found.prefix, &standby);
    if (rc != STORE_OK) {
        return rc;
    }
    const struct node_member member = {
        .leader_key = patroni_key(&leader_key, found.prefix, PATRONI_LEADER, SLICE_EMPTY),
        .scope = found.scope,
        .name = found.name,
        .api_url = patroni_json_text(patroni_json_get_first(found.value, "api_url")),
        .eligible = trusted && !standby};

    node_members_put(search->out, &member);
    search->members++;
    return STORE_OK;
}

static int search_session(struct search *search, const struct session *session)
{
    const struct slice id = slice_from((const char *)session->id.bytes, UUID_BYTES);
    struct store_scan scan;
    struct slice key, value;
    int rc = store_scan_begin(&scan, search->txn, STORE_SESSION_KEY, id);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && !search_exceeds_limits(search)) {
        rc = store_scan_next(&scan, &key, &value);
        if (rc == STORE_OK) {
            search->records++;
            rc = search_key(search, slice_from(key.data + id.size, key.size - id.size));
        }
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int search_node(struct search *search, struct slice node)
{
    struct session_scan scan;
    struct session session;
    int rc = session_scan_begin_node(&scan, search->txn, node);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && !search_exceeds_limits(search)) {
        rc = session_scan_next(&scan, &session);
        if (rc == STORE_OK) {
            search->records++;
            rc = search_session(search, &session);
        }
    }
    session_scan_end(&scan);
    return store_ignore_missing(rc);
}

int node_members_list(struct store_txn *txn, struct slice node, struct buffer *out)
{
    struct search search = {.txn = txn, .out = out};
    const size_t start = out->size;
    bool on;
    int rc = primary_is_on(txn, &on);

    if (rc != STORE_OK || !on) {
        return rc;
    }
    rc = search_node(&search, node);
    if (out->failed) {
        return STORE_ENOMEM;
    }
    if (search_exceeds_limits(&search)) {
        out->size = start;
    }
    return rc;
}
