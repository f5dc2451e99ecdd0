/* Evaluates one Patroni cluster from the keys that Patroni writes (patroni/dcs/__init__.py,
 * versions 3 and 4). The metrics need only a few fields, so values are fully parsed only for the
 * JSON report. */

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/patroni/keys/patroni_json.h"
#include "server/patroni/rules/claim.h"
#include "server/patroni/status/patroni_internal.h"
#include "session/session.h"

enum {
    VALUE_BYTES_MAX = 16384, /* A larger value is not parsed. */
    /* Parsing takes most of the time, so a value counts as one record for this many bytes. */
    PARSED_BYTES_PER_RECORD = 128,
    SEARCHED_BYTES_PER_RECORD = 1024,
};

/* What the keys "config", "sync" and "status" say about replication. */
struct replication {
    json_t *standbys;  /* The string "sync_standby" if synchronous_mode is on, or NULL. */
    uint64_t position; /* The leader's position in the WAL, or 0 if it is unknown. */
};

/* Returns the member `name` of the JSON object `value`, and counts the work. */
static struct slice cluster_parse(struct patroni_cluster *cluster, struct slice value,
                                  const char *name)
{
    if (value.size > VALUE_BYTES_MAX) {
        return SLICE_EMPTY;
    }
    cluster->health->records += value.size / PARSED_BYTES_PER_RECORD;
    return patroni_json_get(value, name);
}

/* Gets the value of one of the cluster's keys. It is empty if the caller may not see the key. */
static int cluster_get(const struct patroni_cluster *cluster, struct slice suffix,
                       struct slice *value)
{
    struct patroni_key bytes;
    struct kv_entry entry;
    const struct slice key = patroni_key(&bytes, cluster->prefix, suffix, SLICE_EMPTY);
    const int rc = patroni_sees(cluster, key) ? kv_get(cluster->txn, key, &entry) : STORE_ENOTFOUND;

    *value = rc == STORE_OK ? entry.value : SLICE_EMPTY;
    return store_ignore_missing(rc);
}

static void cluster_put_node(const struct patroni_cluster *cluster, const char *name,
                             struct slice node)
{
    if (patroni_may(cluster->view, RESOURCE_SESSION, node)) {
        json_member_string(cluster->out, name, node);
    }
}

/* --- the lock --- */

static int cluster_read_holder(struct patroni_cluster *cluster)
{
    const char *slash = memrchr(cluster->prefix.data, '/', cluster->prefix.size);
    struct kv_entry entry;
    struct session session;
    struct slice scope;
    int rc = kv_get(cluster->txn, cluster->leader_key, &entry);

    cluster->scope = cluster->prefix;
    if (slash != NULL) {
        cluster->scope.data = slash + 1;
        cluster->scope.size -= (size_t)(cluster->scope.data - cluster->prefix.data);
    }
    if (rc != STORE_OK || uuid_is_zero(&entry.session) ||
        (rc = session_get(cluster->txn, &entry.session, &session)) != STORE_OK) {
        return store_ignore_missing(rc);
    }
    cluster->held = true;
    cluster->holder = entry.value;
    if (cluster->holder.size > PRIMARY_ID_BYTES_MAX) {
        cluster->holder.size = PRIMARY_ID_BYTES_MAX;
    }
    cluster->holder_node = session.node;
    /* Only the session's name tells a Citus group from a scope. */
    if (patroni_session_matches(session.name, cluster->prefix, cluster->holder, &scope)) {
        cluster->scope = scope;
    }
    return STORE_OK;
}

/* --- former primaries --- */

static void cluster_put_former(const struct patroni_cluster *cluster, const struct claim *claim)
{
    struct buffer *out = cluster->out;
    struct patroni_key key;
    char since[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_string(out, "Name", claim->member);
    json_member_bool(out, "Reporting", claim->state == CLAIM_ACTIVE);
    if (claim->since_ms != 0) {
        json_member_text(out, "Since", wall_format(claim->since_ms, since));
    }
    if (patroni_sees(cluster, patroni_key(&key, claim->prefix, PATRONI_MEMBERS, claim->member))) {
        json_member_string(out, "Address", claim->address);
        cluster_put_node(cluster, "Node", claim->node);
    }
    buffer_append_char(out, '}');
}

/* Reports the members other than the holder that have a claim in this state. */
static int cluster_check_claims(struct patroni_cluster *cluster, enum claim_state state)
{
    struct primary_scan scan;
    struct claim claim;
    int rc = claim_scan_begin(&scan, cluster->txn, state, cluster->prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = claim_scan_next(&scan, &claim)) == STORE_OK) {
        cluster->health->records++;
        if (slice_equal(claim.member, cluster->holder)) {
            continue;
        }
        if (!cluster->health->has[PATRONI_FORMER_PRIMARY]) {
            patroni_flag(cluster, PATRONI_FORMER_PRIMARY,
                         patroni_key(&cluster->former, claim.member, SLICE_EMPTY, SLICE_EMPTY));
        }
        if (cluster->out != NULL) {
            cluster_put_former(cluster, &claim);
        }
    }
    primary_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int cluster_check_formers(struct patroni_cluster *cluster)
{
    const int rc = cluster_check_claims(cluster, CLAIM_FORMER);

    /* While the lock is free, a member that says that it is the primary is the only one. */
    return rc != STORE_OK || !cluster->held ? rc : cluster_check_claims(cluster, CLAIM_ACTIVE);
}

/* --- members --- */

/* Reads the pause mode, and for the JSON report also the state of replication. */
static int cluster_read_config(struct patroni_cluster *cluster, struct replication *replication)
{
    struct slice config, sync = SLICE_EMPTY, status = SLICE_EMPTY;
    int rc = cluster_get(cluster, PATRONI_CONFIG, &config);

    cluster->health->records += config.size / SEARCHED_BYTES_PER_RECORD;
    cluster->health->paused = patroni_is_paused(FEATURE_LEVEL_MAX, config);
    if (cluster->out == NULL || rc != STORE_OK) {
        return rc;
    }
    const bool synchronous = patroni_sync_mode(config) != PATRONI_SYNC_OFF;

    if (config.size > 0) {
        json_member_bool(cluster->out, "Paused", cluster->health->paused);
        json_member_bool(cluster->out, "SynchronousMode", synchronous);
        rc = patroni_put_early(cluster);
    }
    if (rc == STORE_OK && synchronous &&
        (rc = cluster_get(cluster, PATRONI_SYNC, &sync)) == STORE_OK) {
        const struct slice names = cluster_parse(cluster, sync, "sync_standby");

        /* Patroni escapes names that are not ASCII, so the string must be decoded. */
        replication->standbys = json_loadb(names.data, names.size, JSON_DECODE_ANY, NULL);
    }
    rc = rc != STORE_OK ? rc : cluster_get(cluster, PATRONI_STATUS, &status);
    replication->position = patroni_json_number(cluster_parse(cluster, status, "optime"));
    return rc;
}

/* Returns true if `name` is in the comma-separated list of synchronous standbys. Like PostgreSQL,
 * Patroni ignores the case of these names. */
static bool replication_waits_for(const struct replication *replication, struct slice name)
{
    struct slice rest = {.data = json_string_value(replication->standbys),
                         .size = json_string_length(replication->standbys)};

    while (rest.size > 0) {
        const char *comma = memchr(rest.data, ',', rest.size);
        const struct slice first =
            slice_from(rest.data, comma != NULL ? (size_t)(comma - rest.data) : rest.size);

        if (slice_equal_nocase(first, name)) {
            return true;
        }
        (void)slice_take_prefix(&rest, first);
        (void)slice_take_prefix(&rest, SLICE_LITERAL(","));
    }
    return false;
}

static int cluster_put_member(struct patroni_cluster *cluster,
                              const struct replication *replication, struct slice name,
                              const struct kv_entry *entry)
{
    struct buffer *out = cluster->out;
    struct session session;
    const uint64_t position =
        patroni_json_number(cluster_parse(cluster, entry->value, "xlog_location"));
    const int rc = session_get(cluster->txn, &entry->session, &session);

    json_open(out, '{');
    json_member_string(out, "Name", name);
    json_member_string(out, "Role",
                       patroni_json_text(cluster_parse(cluster, entry->value, "role")));
    json_member_string(out, "State",
                       patroni_json_text(cluster_parse(cluster, entry->value, "state")));
    if (rc == STORE_OK) {
        cluster_put_node(cluster, "Node", session.node);
    }
    if (!slice_equal(name, cluster->holder)) {
        if (replication_waits_for(replication, name)) {
            json_member_bool(out, "Synchronous", true);
        }
        /* The two positions are written at different times, so a replica can appear to be ahead. */
        if (position > 0 && replication->position > 0) {
            json_member_u64(out, "LagBytes",
                            position < replication->position ? replication->position - position
                                                             : 0);
        }
    }
    buffer_append_char(out, '}');
    return store_ignore_missing(rc);
}

static int cluster_check_members(struct patroni_cluster *cluster,
                                 const struct replication *replication)
{
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry entry;
    bool replicated = false;
    const struct slice prefix = patroni_key(&key, cluster->prefix, PATRONI_MEMBERS, SLICE_EMPTY);
    int rc = prefix.size > 0 ? kv_scan_begin(&scan, cluster->txn, prefix) : STORE_ENOTFOUND;

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    for (int i = 0; i < PATRONI_RECORDS_MAX && rc == STORE_OK &&
                    (rc = kv_scan_next(&scan, &entry)) == STORE_OK;
         i++) {
        struct slice name = entry.key;

        cluster->health->records += 1 + entry.value.size / SEARCHED_BYTES_PER_RECORD;
        if (uuid_is_zero(&entry.session) || !slice_take_prefix(&name, prefix)) {
            continue;
        }
        cluster->members++;
        if (slice_equal(name, cluster->holder)) {
            cluster->holder_value = entry.value;
        } else {
            replicated = replicated || patroni_member_replicates(FEATURE_LEVEL_MAX, entry.value);
        }
        if (cluster->out != NULL && patroni_sees(cluster, entry.key)) {
            rc = cluster_put_member(cluster, replication, name, &entry);
        }
    }
    kv_scan_end(&scan);
    rc = store_ignore_missing(rc);
    /* A cluster that has always had one member is not missing anything. */
    if (rc == STORE_OK && cluster->held && !replicated &&
        (rc = claim_find(cluster->txn, CLAIM_REPLICATED, cluster->prefix, SLICE_EMPTY)) ==
            STORE_OK) {
        patroni_flag(cluster, PATRONI_NO_REPLICA, SLICE_EMPTY);
    }
    return store_ignore_missing(rc);
}

/* --- the whole cluster --- */

/* Closes the open JSON array, and opens the array `name`. */
static void cluster_next_array(const struct patroni_cluster *cluster, const char *name)
{
    if (cluster->out != NULL) {
        buffer_append_char(cluster->out, ']');
        json_member_open(cluster->out, name, '[');
    }
}

int patroni_evaluate(const struct patroni_view *view, struct store_txn *txn,
                     struct slice leader_key, struct buffer *out, struct patroni_health *health)
{
    struct patroni_cluster cluster = {.view = view,
                                      .txn = txn,
                                      .out = out,
                                      .health = health,
                                      .leader_key = leader_key,
                                      .holder = SLICE_EMPTY,
                                      .holder_node = SLICE_EMPTY,
                                      .holder_value = SLICE_EMPTY};
    struct replication replication = {0};

    *health = (struct patroni_health){.records = 6};
    /* Service metadata can name any key as the leader key. */
    if (!patroni_leader_key(leader_key, &cluster.prefix)) {
        cluster.prefix = SLICE_EMPTY;
    }
    const bool has_keys = cluster.prefix.size > 0;
    int rc = cluster_read_holder(&cluster);

    if (!cluster.held) {
        patroni_flag(&cluster, PATRONI_NO_PRIMARY, SLICE_EMPTY);
    }
    if (out != NULL) {
        json_open(out, '{');
        json_member_string(out, "LeaderKey", leader_key);
    }
    if (out != NULL && cluster.held) {
        json_member_string(out, "Holder", cluster.holder);
        cluster_put_node(&cluster, "HolderNode", cluster.holder_node);
    }
    rc = rc != STORE_OK || !has_keys ? rc : cluster_read_config(&cluster, &replication);
    if (out != NULL) {
        json_member_open(out, "FormerPrimaries", '[');
    }
    rc = rc != STORE_OK || !has_keys ? rc : cluster_check_formers(&cluster);
    cluster_next_array(&cluster, "Members");
    rc = rc != STORE_OK || !has_keys ? rc : cluster_check_members(&cluster, &replication);
    json_decref(replication.standbys);
    cluster_next_array(&cluster, "Instances");
    rc = rc != STORE_OK ? rc : patroni_check_name(&cluster);
    if (out != NULL) {
        buffer_append_char(out, ']');
        patroni_put_problems(&cluster);
        buffer_append_char(out, '}');
    }
    return rc;
}
