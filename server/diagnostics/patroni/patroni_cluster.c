/* Evaluates one Patroni cluster from the keys that Patroni writes (patroni/dcs/__init__.py,
 * versions 3 and 4). The metrics need only a few fields, so values are fully parsed only for the
 * JSON report. */

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/primary/claim.h"
#include "session/session.h"

enum {
    VALUE_BYTES_MAX = 16384, /* A larger value is not parsed. */
    /* Parsing takes most of the time, so a value counts as one record for this many bytes. */
    PARSED_BYTES_PER_RECORD = 128,
    SEARCHED_BYTES_PER_RECORD = 1024,
    DEFAULT_LAG_BYTES_MAX = 1024 * 1024, /* Patroni's default for maximum_lag_on_failover */
    /* The WAL that a primary is assumed to write at most between two reports of a replica. */
    UNREPORTED_BYTES = 16 * 1024 * 1024,
};

/* What the keys "config", "sync" and "status" say about replication. */
struct replication {
    json_t *standbys;        /* The string "sync_standby" if synchronous_mode is on, or NULL. */
    uint64_t position;       /* The leader's position in the WAL, or 0 if it is unknown. */
    uint64_t position_index; /* The Raft index at which the leader reported it. */
    uint64_t lag_bytes_max;
    bool standbys_only; /* Patroni promotes only a synchronous standby. */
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

/* Gets one of the cluster's keys. Its value is empty if the caller may not see the key. */
static int cluster_get(const struct patroni_cluster *cluster, struct slice suffix,
                       struct kv_entry *entry)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, cluster->prefix, suffix, SLICE_EMPTY);
    const int rc = patroni_sees(cluster, key) ? kv_get(cluster->txn, key, entry) : STORE_ENOTFOUND;

    if (rc != STORE_OK) {
        *entry = (struct kv_entry){.value = SLICE_EMPTY};
    }
    entry->key = SLICE_EMPTY;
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

/* Reads the pause mode and the state of replication. */
static int cluster_read_config(struct patroni_cluster *cluster, struct replication *replication)
{
    struct kv_entry config, sync, status;
    int rc = cluster_get(cluster, PATRONI_CONFIG, &config);
    const bool synchronous = patroni_sync_mode(config.value) != PATRONI_SYNC_OFF;
    const struct slice lag = patroni_json_get(config.value, "maximum_lag_on_failover");

    cluster->health->records += config.value.size / PARSED_BYTES_PER_RECORD;
    cluster->health->paused = patroni_is_paused(FEATURE_LEVEL_MAX, config.value);
    replication->lag_bytes_max = lag.size > 0 ? patroni_json_number(lag) : DEFAULT_LAG_BYTES_MAX;
    if (config.value.size == 0) {
        replication->lag_bytes_max = UINT64_MAX; /* The limit is unknown. */
    } else if (cluster->out != NULL) {
        json_member_bool(cluster->out, "Paused", cluster->health->paused);
        json_member_bool(cluster->out, "SynchronousMode", synchronous);
        rc = patroni_put_early(cluster);
    }
    if (rc == STORE_OK && synchronous &&
        (rc = cluster_get(cluster, PATRONI_SYNC, &sync)) == STORE_OK) {
        const struct slice names = cluster_parse(cluster, sync.value, "sync_standby");

        /* Patroni escapes names that are not ASCII, so the string must be decoded. */
        replication->standbys = json_loadb(names.data, names.size, JSON_DECODE_ANY, NULL);
        replication->standbys_only = cluster_parse(cluster, sync.value, "leader").size > 0;
    }
    if (rc == STORE_OK && (rc = cluster_get(cluster, PATRONI_STATUS, &status)) == STORE_OK) {
        replication->position = patroni_json_number(cluster_parse(cluster, status.value, "optime"));
        replication->position_index = status.modify_index;
    }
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

/* Returns true if the replica is further behind than maximum_lag_on_failover. */
static bool member_lags(struct patroni_cluster *cluster, const struct replication *replication,
                        const struct kv_entry *entry)
{
    const uint64_t position =
        patroni_json_number(cluster_parse(cluster, entry->value, "xlog_location"));

    if (position == 0 || position >= replication->position ||
        replication->position - position <= replication->lag_bytes_max) {
        return false;
    }
    if (entry->modify_index > replication->position_index) {
        return true;
    }
    /* The replica's report is older than the leader's, so the lag may only be apparent. Patroni
     * says whether the replica is streaming, but not before version 3.0.4. */
    const struct slice state = cluster_parse(cluster, entry->value, "replication_state");
    const struct slice version = patroni_json_text(cluster_parse(cluster, entry->value, "version"));

    if (state.size == 0 && version.size > 0 && slice_compare(version, SLICE_LITERAL("3.0.4")) < 0) {
        return replication->position - position - replication->lag_bytes_max > UNREPORTED_BYTES;
    }
    return !patroni_json_is(state, "streaming");
}

/* Returns why Patroni would not promote this running replica now, or an empty slice if it would
 * (is_healthiest_node in patroni/ha.py). The status, the audit and the alerts share this rule. */
static struct slice member_obstacle(struct patroni_cluster *cluster,
                                    const struct replication *replication, struct slice name,
                                    const struct kv_entry *entry)
{
    const struct slice tags = cluster_parse(cluster, entry->value, "tags");
    const struct slice nofailover = patroni_json_get(tags, "nofailover");
    const struct slice priority = patroni_json_get(tags, "failover_priority");

    if (patroni_json_is(nofailover, PATRONI_JSON_YES) ||
        (nofailover.size == 0 && priority.size > 0 && patroni_json_number(priority) == 0)) {
        return SLICE_LITERAL("has the tag nofailover or a failover_priority of 0");
    }
    if (member_lags(cluster, replication, entry)) {
        return SLICE_LITERAL("is further behind than maximum_lag_on_failover");
    }
    if (replication->standbys_only && !replication_waits_for(replication, name)) {
        return SLICE_LITERAL("is not a synchronous standby");
    }
    return SLICE_EMPTY;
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
    struct slice obstacle = SLICE_EMPTY;
    bool has_candidate = false;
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
        } else if (!has_candidate && patroni_member_replicates(FEATURE_LEVEL_MAX, entry.value)) {
            obstacle = member_obstacle(cluster, replication, name, &entry);
            has_candidate = obstacle.size == 0;
        }
        if (cluster->out != NULL && patroni_sees(cluster, entry.key)) {
            rc = cluster_put_member(cluster, replication, name, &entry);
        }
    }
    kv_scan_end(&scan);
    rc = store_ignore_missing(rc);
    /* A cluster that has always had one member is not missing anything. */
    if (rc == STORE_OK && cluster->held && !has_candidate &&
        (rc = claim_find(cluster->txn, CLAIM_REPLICATED, cluster->prefix, SLICE_EMPTY)) ==
            STORE_OK) {
        patroni_flag(cluster, PATRONI_NO_REPLICA, obstacle);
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
