/* Finds the Patroni clusters in the store and reports on each of them. */

#include "server/explain/patroni_scan.h"

#include "kv/catalog/primary.h"
#include "kv/kv.h"
#include "server/base/json.h"
#include "server/state/patroni.h"
#include "session/session.h"

#define DEFAULT_NAMESPACE "service/"

enum {
    /* Limits the work of one patroni_scan_step() call. Once it has read this many records, it
     * finishes the current cluster and returns. */
    STEP_RECORDS = 2048,
    /* maximum number of cluster names examined under Patroni's default key prefix, "service/" */
    SCOPES_REACH = 1024,
    /* The JSON value of a Patroni member key is parsed only up to this size. */
    MEMBER_BYTES = 16384,
};

static const char *const status_names[PATRONI_STATUSES] = {
    [PATRONI_OK] = "ok",
    [PATRONI_NO_PRIMARY] = "no-primary",
    [PATRONI_WRONG_NAME] = "wrong-name",
    [PATRONI_NOT_IN_DNS] = "not-in-dns",
    [PATRONI_STALE_CLAIM] = "stale-claim",
    [PATRONI_HIDDEN] = "unknown",
};

static int unless_missing(int rc)
{
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

struct key {
    char text[PRIMARY_KEY_BYTES_MAX + 32];
};

/* Builds a NUL-terminated key from a prefix and a short suffix. Returns an empty slice if the
 * prefix is too long. */
static struct slice key_of(struct key *key, struct slice prefix, const char *suffix)
{
    if (prefix.size > PRIMARY_KEY_BYTES_MAX) {
        key->text[0] = '\0';
        return SLICE_EMPTY;
    }
    memcpy(key->text, prefix.data, prefix.size);
    memcpy(key->text + prefix.size, suffix, strlen(suffix) + 1);
    return slice_from(key->text, prefix.size + strlen(suffix));
}

/* --- finding the clusters --- */

/* Adds a Patroni cluster to the scan. Its leader key is `prefix` followed by `suffix`. Skips the
 * cluster if the scan is full or the caller may not see that key. */
static int scan_add(struct patroni_scan *scan, struct slice prefix, const char *suffix)
{
    struct key key;
    const struct slice leader = key_of(&key, prefix, suffix);

    if (leader.size == 0 || strlen(key.text) != leader.size ||
        json_object_size(scan->keys) >= PATRONI_CLUSTERS_MAX ||
        !caller_may(scan->caller, RESOURCE_KEY, leader, scan->key_access)) {
        return STORE_OK;
    }
    return json_object_set_new_nocheck(scan->keys, key.text, json_null()) == 0 ? STORE_OK
                                                                               : STORE_ENOMEM;
}

/* Examines one locked key. `record` is its STORE_SESSION_KEY key: a session ID followed by the KV
 * key. If it is a Patroni member key that is locked by the member's own session, adds the member's
 * cluster to the scan. */
static int scan_add_member(struct patroni_scan *scan, struct store_txn *txn, struct slice record)
{
    const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);
    struct slice prefix = SLICE_EMPTY, member, scope;
    struct session session;
    struct uuid id;

    if (record.size <= UUID_BYTES || key.size > PRIMARY_KEY_BYTES_MAX ||
        !patroni_member_key_next(key, &prefix, &member)) {
        return STORE_OK;
    }
    memcpy(&id, record.data, UUID_BYTES);
    const int rc = session_get(txn, &id, &session);

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    do {
        if (patroni_session_matches(session.name, prefix, member, &scope)) {
            return scan_add(scan, prefix, PATRONI_LEADER.data);
        }
    } while (patroni_member_key_next(key, &prefix, &member));
    return STORE_OK;
}

/* Examines the next batch of locked keys, and adds the clusters of the running Patroni members that
 * hold them. Returns STORE_ENOTFOUND once all locked keys have been examined. */
static int scan_search_locks(struct patroni_scan *scan, struct store_txn *txn)
{
    struct store_scan cursor;
    struct slice key, value;
    int rc =
        store_scan_from(&cursor, txn, STORE_SESSION_KEY, SLICE_EMPTY, buffer_slice(&scan->from));

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; rc == STORE_OK && (rc = store_scan_next(&cursor, &key, &value)) == STORE_OK;
         i++) {
        if (i == STEP_RECORDS) {
            buffer_clear(&scan->from);
            buffer_append_slice(&scan->from, key);
            break;
        }
        rc = scan_add_member(scan, txn, key);
    }
    store_scan_end(&cursor);
    return scan->from.failed ? STORE_ENOMEM : rc;
}

static int scan_search_ties(struct patroni_scan *scan, struct store_txn *txn)
{
    struct primary_scan cursor;
    struct primary_tie tie;
    int rc = primary_scan_cluster(&cursor, txn, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; i < 4 * PATRONI_CLUSTERS_MAX && rc == STORE_OK &&
                    (rc = primary_scan_next(&cursor, &tie)) == STORE_OK;
         i++) {
        rc = scan_add(scan, tie.leader_key, "");
    }
    primary_scan_end(&cursor);
    return unless_missing(rc);
}

/* Adds the Patroni cluster with this key prefix if its "initialize" and "config" keys exist. Those
 * two keys remain even when no member is running. */
static int scan_add_initialized(struct patroni_scan *scan, struct store_txn *txn,
                                struct slice prefix)
{
    struct kv_entry entry;
    struct key key;
    int rc = kv_get(txn, key_of(&key, prefix, "/initialize"), &entry);

    rc = rc != STORE_OK ? rc : kv_get(txn, key_of(&key, prefix, "/config"), &entry);
    return rc != STORE_OK ? unless_missing(rc) : scan_add(scan, prefix, PATRONI_LEADER.data);
}

/* Searches for clusters under Patroni's default key prefix, "service/". This finds clusters whose
 * members are all down. Their member keys have expired and their services are deregistered, so the
 * searches through locks and services miss them. */
static int scan_search_namespace(struct patroni_scan *scan, struct store_txn *txn)
{
    const struct slice root = SLICE_LITERAL(DEFAULT_NAMESPACE);
    struct buffer from = {0};
    int rc = STORE_OK;

    buffer_append_slice(&from, root);
    for (int i = 0; i < SCOPES_REACH && rc == STORE_OK; i++) {
        struct kv_scan cursor;
        struct kv_entry entry;

        rc = from.failed ? STORE_ENOMEM : kv_scan_from(&cursor, txn, root, buffer_slice(&from));
        if (rc != STORE_OK) {
            break;
        }
        if ((rc = kv_scan_next(&cursor, &entry)) == STORE_OK) {
            const char *slash = memchr(entry.key.data + root.size, '/', entry.key.size - root.size);
            const struct slice prefix = slice_from(
                entry.key.data, slash != NULL ? (size_t)(slash - entry.key.data) : entry.key.size);

            if (slash != NULL && prefix.size <= PRIMARY_KEY_BYTES_MAX) {
                rc = scan_add_initialized(scan, txn, prefix);
            }
            /* Continue after all keys below this prefix. */
            buffer_clear(&from);
            buffer_append_slice(&from, prefix);
            buffer_append_char(&from, slash != NULL ? '/' + 1 : '\0');
        }
        kv_scan_end(&cursor);
    }
    buffer_deinit(&from);
    return unless_missing(rc);
}

/* --- reporting on one cluster --- */

struct cluster {
    const struct patroni_scan *scan;
    struct store_txn *txn;
    struct buffer *out;
    bool detailed;  /* True if the caller wants the JSON report, not only the cluster's status. */
    size_t records; /* the number of records read, as a measure of the work done */
    /* the member that holds the leader lock, as named by the leader key's value */
    struct slice holder;
    /* name of a service whose instances are linked to the leader key, or empty */
    struct slice service;
    bool held, holder_tied, holder_named, other_named, stale_claim, hidden;
};

static bool has_leader_tag(struct strings tags)
{
    struct reader it = strings_begin(tags);
    struct slice tag;

    while (strings_next(&it, &tag)) {
        if (primary_is_leader_tag(tag)) {
            return true;
        }
    }
    return false;
}

/* Appends the node of the entry's session, if the caller may see that session. */
static int cluster_put_node(const struct cluster *cluster, const char *name,
                            const struct kv_entry *entry)
{
    struct session session;
    const int rc = session_get(cluster->txn, &entry->session, &session);

    if (rc == STORE_OK &&
        caller_may(cluster->scan->caller, RESOURCE_SESSION, session.node, ACCESS_READ)) {
        json_member_string(cluster->out, name, session.node);
    }
    return unless_missing(rc);
}

static int cluster_put_member(const struct cluster *cluster, const struct kv_entry *entry,
                              size_t prefix_size)
{
    struct buffer *out = cluster->out;
    json_t *data = entry->value.size <= MEMBER_BYTES
                       ? json_loadb(entry->value.data, entry->value.size, 0, NULL)
                       : NULL;

    json_open(out, '{');
    json_member_string(out, "Name",
                       slice_from(entry->key.data + prefix_size, entry->key.size - prefix_size));
    json_member_string(out, "Role", json_slice(json_object_get(data, "role")));
    json_member_string(out, "State", json_slice(json_object_get(data, "state")));
    json_decref(data);
    const int rc = cluster_put_node(cluster, "Node", entry);

    buffer_append_char(out, '}');
    return rc;
}

static int cluster_put_members(struct cluster *cluster, struct slice leader_key)
{
    const struct patroni_scan *scan = cluster->scan;
    struct slice base;
    struct kv_scan cursor;
    struct kv_entry entry;
    struct key key;

    if (!cluster->detailed || !patroni_leader_key(leader_key, &base)) {
        return STORE_OK;
    }
    const struct slice prefix = key_of(&key, base, PATRONI_MEMBERS.data);
    int rc = prefix.size > 0 ? kv_scan_begin(&cursor, cluster->txn, prefix) : STORE_ENOTFOUND;

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    for (int i = 0;
         i < STEP_RECORDS && rc == STORE_OK && (rc = kv_scan_next(&cursor, &entry)) == STORE_OK;
         i++) {
        /* Count a large value as several records, because parsing its JSON takes most of the
         * time. */
        cluster->records += 1 + entry.value.size / 64;
        if (!uuid_is_zero(&entry.session) &&
            caller_may(scan->caller, RESOURCE_KEY, entry.key, scan->key_access)) {
            rc = cluster_put_member(cluster, &entry, prefix.size);
        }
    }
    kv_scan_end(&cursor);
    return unless_missing(rc);
}

/* Appends the checks that keep the instance out of DNS. Sets `*healthy` if there are none. */
static int cluster_put_checks(struct cluster *cluster, const struct catalog_service *service,
                              unsigned flags, bool *healthy)
{
    struct buffer *out = cluster->out;
    struct catalog_scan cursor;
    struct catalog_check check;
    int rc = catalog_checks_begin(&cursor, cluster->txn, service->node);

    if (rc != STORE_OK) {
        return rc;
    }
    *healthy = true;
    json_member_open(out, "Checks", '[');
    while ((rc = catalog_checks_next(&cursor, &check)) == STORE_OK) {
        cluster->records++;
        if (catalog_check_concerns(&check, service) && !primary_ignores_check(flags, &check) &&
            (cluster->scan->only_passing ? !catalog_check_is_passing(&check)
                                         : catalog_check_is_critical(&check))) {
            *healthy = false;
            json_open(out, '{');
            json_member_string(out, "CheckID", check.id);
            json_member_string(out, "Status", check.status);
            json_member_string(out, "Notes", check.notes);
            json_member_string(out, "Output", check.output);
            buffer_append_char(out, '}');
        }
    }
    buffer_append_char(out, ']');
    catalog_scan_end(&cursor);
    return unless_missing(rc);
}

/* Appends a service instance to the report, and records in `cluster` whether DNS returns it as the
 * primary. `tie` is the instance's link to the cluster's leader key, and is zeroed if it has
 * none. */
static int cluster_put_instance(struct cluster *cluster, const struct catalog_service *service,
                                const struct primary_tie *tie)
{
    struct buffer *out = cluster->out;
    /* An instance claims to be the primary if it has a leader tag, or if its metadata names the
     * leader key. Operators put that metadata only on the definition of their primary service,
     * which may have no tag. */
    const bool claims = (tie->flags & PRIMARY_DECLARED) != 0 || has_leader_tag(service->tags);
    const bool omitted = (tie->flags & PRIMARY_OMITTED) != 0;
    struct catalog_node node;
    bool healthy = false;

    if (!caller_sees(cluster->scan->caller, service->node, service->name)) {
        cluster->hidden = true;
        return STORE_OK;
    }
    if (!claims && !cluster->detailed) {
        return STORE_OK;
    }
    int rc = catalog_node_get(cluster->txn, service->node, &node);

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    json_open(out, '{');
    json_member_string(out, "Member", tie->member);
    json_member_string(out, "Node", service->node);
    json_member_string(out, "Service", service->name);
    json_member_string(out, "ID", service->id);
    json_member_string(out, "Address", service->address.size > 0 ? service->address : node.address);
    json_member_u64(out, "Port", service->port);
    json_member_strings(out, "Tags", service->tags);
    json_member_bool(out, "Declared", (tie->flags & PRIMARY_DECLARED) != 0);
    json_member_bool(out, "Omitted", omitted);
    json_member_bool(out, "Kept", (tie->flags & PRIMARY_KEPT) != 0);
    rc = cluster_put_checks(cluster, service, tie->flags, &healthy);
    const bool named = claims && healthy && !omitted;
    /* Decide whether the instance belongs to the member that holds the leader lock. An instance
     * that is not linked to any member is assumed to, unless that member already has a linked
     * instance. */
    const bool of_holder =
        tie->member.size > 0 ? slice_equal(tie->member, cluster->holder) : !cluster->holder_tied;

    json_member_bool(out, "Primary", named);
    buffer_append_char(out, '}');
    cluster->holder_named |= named && of_holder;
    cluster->other_named |= named && !of_holder;
    cluster->stale_claim |= omitted && healthy;
    return rc;
}

static int cluster_put_tied(struct cluster *cluster, struct slice leader_key)
{
    struct primary_scan cursor;
    struct primary_tie tie;
    struct catalog_service service;
    int rc = primary_scan_cluster(&cursor, cluster->txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = primary_scan_next(&cursor, &tie)) == STORE_OK) {
        cluster->records += 4;
        if ((rc = catalog_service_get(cluster->txn, tie.node, tie.service_id, &service)) ==
            STORE_OK) {
            cluster->service = service.name;
            cluster->holder_tied |= slice_equal(tie.member, cluster->holder);
            rc = cluster_put_instance(cluster, &service, &tie);
        }
        rc = unless_missing(rc);
    }
    primary_scan_end(&cursor);
    return unless_missing(rc);
}

/* Appends the instances of the cluster's service that have a leader tag, such as "primary", but are
 * not linked to a Patroni leader key. As in Consul, DNS returns them regardless of who holds the
 * lock. */
static int cluster_put_untied(struct cluster *cluster)
{
    struct catalog_scan cursor;
    struct catalog_service service;
    struct primary_tie tie;
    int rc = catalog_instances_begin(&cursor, cluster->txn, cluster->service);

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; i < STEP_RECORDS && rc == STORE_OK &&
                    (rc = catalog_instances_next(&cursor, &service, NULL)) == STORE_OK;
         i++) {
        cluster->records++;
        if (has_leader_tag(service.tags) &&
            (rc = primary_tie_get(cluster->txn, service.node, service.id, &tie)) ==
                STORE_ENOTFOUND) {
            rc = cluster_put_instance(cluster, &service, &(struct primary_tie){0});
        }
    }
    catalog_scan_end(&cursor);
    return unless_missing(rc);
}

static enum patroni_status cluster_status(const struct cluster *cluster)
{
    if (!cluster->held) {
        return PATRONI_NO_PRIMARY;
    }
    if (cluster->hidden) {
        return PATRONI_HIDDEN;
    }
    if (cluster->other_named) {
        return PATRONI_WRONG_NAME;
    }
    if (cluster->service.size > 0 && !cluster->holder_named) {
        return PATRONI_NOT_IN_DNS;
    }
    return cluster->stale_claim ? PATRONI_STALE_CLAIM : PATRONI_OK;
}

static int cluster_put(struct cluster *cluster, struct slice leader_key)
{
    struct buffer *out = cluster->out;
    struct kv_entry leader;
    int rc = kv_get(cluster->txn, leader_key, &leader);

    json_open(out, '{');
    json_member_string(out, "LeaderKey", leader_key);
    cluster->held = rc == STORE_OK && !uuid_is_zero(&leader.session);
    if (cluster->held) {
        cluster->holder = leader.value;
        json_member_string(out, "Holder",
                           slice_from(leader.value.data, leader.value.size < PRIMARY_ID_BYTES_MAX
                                                             ? leader.value.size
                                                             : PRIMARY_ID_BYTES_MAX));
        rc = cluster_put_node(cluster, "HolderNode", &leader);
    }
    rc = unless_missing(rc);
    json_member_open(out, "Members", '[');
    rc = rc != STORE_OK ? rc : cluster_put_members(cluster, leader_key);
    buffer_append_char(out, ']');
    json_member_open(out, "Instances", '[');
    rc = rc != STORE_OK ? rc : cluster_put_tied(cluster, leader_key);
    rc = rc != STORE_OK ? rc : cluster_put_untied(cluster);
    buffer_append_char(out, ']');
    json_member_text(out, "Status", status_names[cluster_status(cluster)]);
    buffer_append_char(out, '}');
    return rc;
}

/* --- the scan --- */

static int scan_search(struct patroni_scan *scan, struct store_txn *txn)
{
    if (scan->keys == NULL && (scan->keys = json_object()) == NULL) {
        return STORE_ENOMEM;
    }
    int rc = scan_search_locks(scan, txn);

    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = scan_search_ties(scan, txn);
    rc = rc != STORE_OK ? rc : scan_search_namespace(scan, txn);
    scan->searched = true;
    scan->next = json_object_iter(scan->keys);
    buffer_append_char(&scan->report, '[');
    return rc;
}

int patroni_scan_step(struct patroni_scan *scan, struct store_txn *txn, struct buffer *out,
                      bool *done)
{
    int rc = scan->searched ? STORE_OK : scan_search(scan, txn);

    for (size_t records = 0; rc == STORE_OK && scan->next != NULL && records < STEP_RECORDS;) {
        struct cluster cluster = {
            .scan = scan, .txn = txn, .out = &scan->report, .detailed = out != NULL, .records = 4};

        rc = cluster_put(&cluster, slice_from_text(json_object_iter_key(scan->next)));
        scan->counts[cluster_status(&cluster)]++;
        scan->next = json_object_iter_next(scan->keys, scan->next);
        records += cluster.records;
        if (out == NULL) {
            buffer_clear(&scan->report);
        }
    }
    *done = rc == STORE_OK && scan->searched && scan->next == NULL;
    if (*done && out != NULL) {
        buffer_append_slice(out, buffer_slice(&scan->report));
        buffer_append_char(out, ']');
    }
    return scan->report.failed ? STORE_ENOMEM : rc;
}

void patroni_scan_deinit(struct patroni_scan *scan)
{
    json_decref(scan->keys);
    buffer_deinit(&scan->from);
    buffer_deinit(&scan->report);
    *scan = (struct patroni_scan){0};
}
