/* Decides which service instances of a Patroni cluster may be listed as the primary. To do so, it
 * stores a "tie" for each instance: a record that links the instance to its cluster's leader key.
 *
 * An update has two steps. The first creates or removes the tie of each instance that a command
 * affected, and collects the leader keys involved. The second recomputes the flags of all ties to
 * each of those keys. Both steps run after the command, so that they never see half of its
 * effect. */

#include "server/state/primary_write.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/kv.h"
#include "server/state/catalog_internal.h"
#include "server/state/patroni.h"

/* The flags of a tie that change how its instance appears in catalog and DNS responses. */
enum { VISIBLE_FLAGS = PRIMARY_OMITTED | PRIMARY_KEPT };

struct update {
    const struct primary_write *write;
    struct store_txn *txn;
    /* The Patroni leader keys whose ties must be evaluated again, as packed strings. There may be
     * duplicates. */
    struct buffer clusters;
    size_t cluster_count;
};

static int unless_missing(int rc)
{
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static void update_cluster_later(struct update *update, struct slice prefix, struct slice rest)
{
    buffer_put_u32(&update->clusters, (uint32_t)(prefix.size + rest.size));
    buffer_append_slice(&update->clusters, prefix);
    buffer_append_slice(&update->clusters, rest);
    update->cluster_count++;
}

/* Encodes `*tie` into `bytes` and makes its slices point there. They then stay valid across writes,
 * which invalidate slices that point into the store. */
static int tie_detach(struct primary_tie *tie, struct buffer *bytes)
{
    primary_tie_encode(bytes, tie);
    if (bytes->failed) {
        return STORE_ENOMEM;
    }
    return primary_tie_decode(buffer_slice(bytes), tie) ? STORE_OK : STORE_ECORRUPT;
}

/* --- storing a tie --- */

static void tie_report(const struct update *update, enum journal_kind kind,
                       const struct primary_tie *tie)
{
    struct journal_entry entry = {.kind = kind,
                                  .text = {[JOURNAL_KEY] = tie->leader_key,
                                           [JOURNAL_NODE] = tie->node,
                                           [JOURNAL_SERVICE] = tie->service,
                                           [JOURNAL_CHECK] = tie->service_id,
                                           [JOURNAL_STATUS] = tie->member,
                                           [JOURNAL_DETAIL] = tie->holder}};

    journal_see(update->txn, &entry);
    if (update->write->report != NULL) {
        update->write->report(kind, tie);
    }
}

/* Advances the catalog's indexes as if the tie's service instance had been written. This wakes
 * blocking queries, updates the client agents' copies of the catalog, and makes the DNS threads
 * reread the instance. */
static int tie_touch_service(const struct update *update, const struct primary_tie *tie)
{
    struct catalog_change change;
    struct buffer ended = {0};

    catalog_change_init(&change, update->txn, update->write->index, (struct session_stamp){0},
                        &ended);
    change.services = true;
    int rc = catalog_change_touch_service(&change, tie->service);

    rc = rc != STORE_OK ? rc : catalog_change_finish(&change, tie->node);
    catalog_change_deinit(&change);
    assert(ended.size == 0); /* No session can have ended, because no check has changed. */
    return rc;
}

/* Publishes a change to a tie: records important changes of its flags in the journal and the log,
 * and advances the indexes that wake blocking queries. `before` holds the tie's previous flags. */
static int tie_announce(const struct update *update, const struct primary_tie *tie, unsigned before)
{
    const unsigned changed = tie->flags ^ before;
    struct catalog_key node;
    const bool valid = catalog_key_begin(&node, tie->node);

    assert(valid); /* Validated by primary_tie_decode. */
    if ((changed & PRIMARY_OMITTED) != 0) {
        tie_report(update,
                   (before & PRIMARY_OMITTED) == 0 ? JOURNAL_PRIMARY_OMITTED
                                                   : JOURNAL_PRIMARY_ADMITTED,
                   tie);
    }
    if ((changed & tie->flags & PRIMARY_KEPT) != 0) {
        tie_report(update, JOURNAL_PRIMARY_KEPT, tie);
    }
    store_note(update->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
    const int rc = store_index_set(update->txn, PRIMARY_INDEX, update->write->index);

    return rc != STORE_OK || (changed & VISIBLE_FLAGS) == 0 ? rc : tie_touch_service(update, tie);
}

static int tie_list(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key, value;

    return store_put(txn, STORE_PRIMARY, primary_key_in_cluster(&key, tie),
                     primary_key_of_tie(&value, tie->node, tie->service_id));
}

/* Stores a tie, unless the same tie is already stored. `tie` may borrow from the store. If the
 * instance already has a stored tie, that must have the same leader key. */
static int tie_put(const struct update *update, struct primary_tie tie)
{
    struct primary_tie before = {.flags = 0};
    struct primary_key key;
    struct buffer bytes = {0};
    struct slice stored = SLICE_EMPTY;
    const struct slice at = primary_key_of_tie(&key, tie.node, tie.service_id);
    int rc = tie_detach(&tie, &bytes);

    rc = rc != STORE_OK ? rc : store_get(update->txn, STORE_PRIMARY, at, &stored);
    const bool same = rc == STORE_OK && slice_equal(stored, buffer_slice(&bytes));

    if (rc == STORE_ENOTFOUND) {
        rc = tie_list(update->txn, &tie);
    } else if (rc == STORE_OK && !primary_tie_decode(stored, &before)) {
        rc = STORE_ECORRUPT;
    }
    if (rc == STORE_OK && !same) {
        rc = store_put(update->txn, STORE_PRIMARY, at, buffer_slice(&bytes));
        rc = rc != STORE_OK ? rc : tie_announce(update, &tie, before.flags);
    }
    buffer_deinit(&bytes);
    return rc;
}

/* Removes a stored tie, which must not borrow from the store. */
static int tie_remove(struct update *update, struct primary_tie tie)
{
    const unsigned before = tie.flags;
    struct primary_key key;
    int rc = store_delete(update->txn, STORE_PRIMARY, primary_key_in_cluster(&key, &tie));

    if (rc == STORE_OK) {
        rc = store_delete(update->txn, STORE_PRIMARY,
                          primary_key_of_tie(&key, tie.node, tie.service_id));
    }
    if (rc != STORE_OK) {
        return rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
    }
    update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    tie.flags = 0;
    return tie_announce(update, &tie, before);
}

/* --- member keys --- */

/* A Patroni member, as described by its member key and the session that holds that key. The slices
 * borrow from the key and from the store. */
struct member {
    struct slice prefix;
    struct slice name;
    struct slice scope;
    struct slice node;
    struct slice value;
};

bool primary_is_member_key(struct slice key)
{
    struct slice prefix = SLICE_EMPTY, name;

    return key.size <= PRIMARY_KEY_BYTES_MAX && patroni_member_key_next(key, &prefix, &name);
}

/* Returns true if `key` is a Patroni member key and the name of `session` shows that the same
 * member created the session. It then fills in `*out`, except for the value. */
static bool member_of_session(struct slice key, const struct session *session, struct member *out)
{
    *out = (struct member){.prefix = SLICE_EMPTY, .node = session->node};
    while (key.size <= PRIMARY_KEY_BYTES_MAX &&
           patroni_member_key_next(key, &out->prefix, &out->name)) {
        if (patroni_session_matches(session->name, out->prefix, out->name, &out->scope)) {
            return out->scope.size + 1 + out->name.size <= PRIMARY_ID_BYTES_MAX;
        }
    }
    return false;
}

/* Builds the service ID that Patroni registers for the member, SCOPE/NAME, in `out` and returns
 * it. */
static struct slice member_service_id(const struct member *member, char out[PRIMARY_ID_BYTES_MAX])
{
    memcpy(out, member->scope.data, member->scope.size);
    out[member->scope.size] = '/';
    memcpy(out + member->scope.size + 1, member->name.data, member->name.size);
    return slice_from(out, member->scope.size + 1 + member->name.size);
}

/* Reads a key and the session that holds it. Returns STORE_ENOTFOUND if the key is not locked. */
static int lock_get(struct store_txn *txn, struct slice key, struct slice *value,
                    struct session *session)
{
    struct kv_entry entry;
    const int rc = kv_get(txn, key, &entry);

    if (rc != STORE_OK) {
        return rc;
    }
    *value = entry.value;
    return uuid_is_zero(&entry.session) ? STORE_ENOTFOUND
                                        : session_get(txn, &entry.session, session);
}

/* Reads the Patroni member key `key` into `*out`. Returns STORE_ENOTFOUND unless the key is locked
 * by that member's own session. */
static int member_get(struct store_txn *txn, struct slice key, struct member *out)
{
    struct session session;
    struct slice value;
    const int rc = lock_get(txn, key, &value, &session);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!member_of_session(key, &session, out)) {
        return STORE_ENOTFOUND;
    }
    out->value = value;
    return STORE_OK;
}

/* Reads the Patroni member key `key` into `*out`, if the key describes the service instance in
 * `tie`. Only the tie's node, service ID, address and port are used. Returns STORE_ENOTFOUND if the
 * key does not match, or if it is untrusted because the client that locked it lacked write access
 * to the service. */
static int member_match(struct store_txn *txn, struct slice key, const struct primary_tie *tie,
                        struct member *out)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct primary_key mark;
    struct slice value;
    int rc = member_get(txn, key, out);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!slice_equal_nocase(out->node, tie->node) ||
        !slice_equal(member_service_id(out, id), tie->service_id) ||
        !patroni_member_is_at(out->value, tie->address, tie->port)) {
        return STORE_ENOTFOUND;
    }
    rc = store_get(txn, STORE_PRIMARY, primary_key_untrusted(&mark, key), &value);
    return rc == STORE_OK ? STORE_ENOTFOUND : unless_missing(rc);
}

bool primary_trusts(struct store_txn *txn, const struct caller *caller, struct slice key,
                    const struct uuid *session)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct catalog_service service;
    struct session found;
    struct member member;
    struct buffer name = {0};

    if (caller->unrestricted || !primary_is_member_key(key)) {
        return true;
    }
    if (session_get(txn, session, &found) != STORE_OK) {
        return false;
    }
    if (!member_of_session(key, &found, &member)) {
        return true;
    }
    const int rc = catalog_service_get(txn, member.node, member_service_id(&member, id), &service);

    if (rc != STORE_ENOTFOUND) {
        return rc == STORE_OK && caller_may(caller, RESOURCE_SERVICE, service.name, ACCESS_WRITE);
    }
    /* The service is not in the catalog, but the agent may be about to send Patroni's registration.
     * Check the permission for the service name that Patroni would use. */
    patroni_service_name(&name, member.scope);
    const bool may =
        !name.failed && caller_may(caller, RESOURCE_SERVICE, buffer_slice(&name), ACCESS_WRITE);

    buffer_deinit(&name);
    return may;
}

int primary_lock_granted(struct store_txn *txn, struct slice key, uint64_t cas)
{
    struct primary_key bytes;
    struct slice value;
    bool on = false;
    int rc = primary_is_member_key(key) ? primary_is_on(txn, &on) : STORE_OK;

    if (rc != STORE_OK || !on) {
        return rc;
    }
    const struct slice mark = primary_key_untrusted(&bytes, key);

    rc = store_get(txn, STORE_PRIMARY, mark, &value);
    if (rc != (cas == PRIMARY_LOCK_UNTRUSTED ? STORE_ENOTFOUND : STORE_OK)) {
        return unless_missing(rc);
    }
    /* Report the key as changed, so that primary_follow sees the change of trust even if the KV
     * entry itself is unchanged. */
    store_note(txn, STORE_TOPIC_KV, key);
    return rc == STORE_OK ? store_delete(txn, STORE_PRIMARY, mark)
                          : store_put(txn, STORE_PRIMARY, mark, SLICE_EMPTY);
}

/* --- step one: tying an instance --- */

/* The result of searching for the Patroni member keys that describe one service instance. */
struct matches {
    size_t count;
    struct buffer leader_key; /* The leader key of the cluster of the last match. */
    size_t member_bytes; /* Length of the member's name, which forms the end of the service ID. */
};

static int matches_of_session(struct store_txn *txn, const struct uuid *session,
                              const struct primary_tie *tie, struct matches *matches)
{
    struct store_scan scan;
    struct slice key, value;
    struct member member;
    int rc = store_scan_begin(&scan, txn, STORE_SESSION_KEY,
                              slice_from((const char *)session->bytes, UUID_BYTES));

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        rc = key.size < UUID_BYTES
                 ? STORE_ECORRUPT
                 : member_match(txn, slice_from(key.data + UUID_BYTES, key.size - UUID_BYTES), tie,
                                &member);
        if (rc == STORE_OK) {
            matches->count++;
            matches->member_bytes = member.name.size;
            buffer_clear(&matches->leader_key);
            buffer_append_slice(&matches->leader_key, member.prefix);
            buffer_append_slice(&matches->leader_key, PATRONI_LEADER);
        }
        rc = unless_missing(rc);
    }
    store_scan_end(&scan);
    return matches->leader_key.failed ? STORE_ENOMEM : unless_missing(rc);
}

static int matches_find(struct store_txn *txn, const struct primary_tie *tie,
                        struct matches *matches)
{
    struct session_scan scan;
    struct session session;
    int rc = session_scan_begin_node(&scan, txn, tie->node);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = session_scan_next(&scan, &session)) == STORE_OK) {
        /* Patroni's session name SCOPE-NAME is as long as its service ID SCOPE/NAME, so skip other
         * sessions. */
        if (session.name.size == tie->service_id.size) {
            rc = matches_of_session(txn, &session.id, tie, matches);
        }
    }
    session_scan_end(&scan);
    return unless_missing(rc);
}

/* Determines which Patroni leader key a service instance should be tied to, from the instance's
 * metadata or else from a matching member key. `old` is the instance's stored tie, or NULL. `out`
 * borrows from the store, `old` and `matches`. Returns STORE_ENOTFOUND if the instance should have
 * no tie. */
static int instance_wants(struct store_txn *txn, struct slice node, struct slice service_id,
                          const struct primary_tie *old, struct matches *matches,
                          struct primary_tie *out)
{
    struct catalog_service service;
    struct catalog_node host;
    int rc = catalog_service_get(txn, node, service_id, &service);

    rc = rc != STORE_OK ? rc : catalog_node_get(txn, node, &host);
    if (rc != STORE_OK || !primary_concerns(&service)) {
        return rc != STORE_OK ? rc : STORE_ENOTFOUND;
    }
    *out =
        (struct primary_tie){.node = host.name,
                             .service_id = service.id,
                             .service = service.name,
                             .address = service.address.size > 0 ? service.address : host.address,
                             .port = service.port};
    if (primary_declared(&service, &out->leader_key, &out->member)) {
        out->flags = PRIMARY_DECLARED;
        return STORE_OK;
    }
    rc = matches_find(txn, out, matches);
    if (rc != STORE_OK) {
        return rc;
    }
    if (matches->count == 1) {
        out->leader_key = buffer_slice(&matches->leader_key);
        out->member = slice_from(service.id.data + service.id.size - matches->member_bytes,
                                 matches->member_bytes);
        return STORE_OK;
    }
    /* If no member key matches any more, keep the old tie as long as the instance's address and
     * port are the same. A former primary's member key expires together with its leader lock, and
     * the tie is needed to stop listing that instance as the primary. */
    if (matches->count == 0 && old != NULL && (old->flags & PRIMARY_DECLARED) == 0 &&
        slice_equal_nocase(old->address, out->address) && old->port == out->port) {
        out->leader_key = old->leader_key;
        out->member = old->member;
        return STORE_OK;
    }
    return STORE_ENOTFOUND;
}

/* Replaces the tie `old` with `wanted`. Either may be NULL, and neither borrows from the store. */
static int instance_retie(struct update *update, const struct primary_tie *old,
                          struct primary_tie *wanted)
{
    const bool continues = old != NULL && wanted != NULL &&
                           (old->flags & PRIMARY_DECLARED) == wanted->flags &&
                           slice_equal(old->leader_key, wanted->leader_key) &&
                           slice_equal(old->member, wanted->member);
    const int rc = old != NULL && !continues ? tie_remove(update, *old) : STORE_OK;

    if (rc != STORE_OK || wanted == NULL) {
        return rc;
    }
    if (continues) {
        wanted->flags = old->flags;
        wanted->holder = old->holder;
        wanted->session = old->session;
    }
    update_cluster_later(update, wanted->leader_key, SLICE_EMPTY);
    return tie_put(update, *wanted);
}

/* Creates, updates or removes the tie between a service instance and a Patroni leader key. `node`
 * and `service_id` are not used after the first write, so they may borrow from the store. */
static int instance_update(struct update *update, struct slice node, struct slice service_id)
{
    struct buffer old_bytes = {0}, wanted_bytes = {0};
    struct matches matches = {0};
    struct primary_tie old, wanted;
    int rc = primary_tie_get(update->txn, node, service_id, &old);
    const struct primary_tie *stored = rc == STORE_OK ? &old : NULL;

    rc = rc == STORE_OK ? tie_detach(&old, &old_bytes) : unless_missing(rc);
    if (rc == STORE_OK) {
        rc = instance_wants(update->txn, node, service_id, stored, &matches, &wanted);
    }
    if (rc == STORE_OK) {
        rc = tie_detach(&wanted, &wanted_bytes);
        rc = rc != STORE_OK ? rc : instance_retie(update, stored, &wanted);
    } else if (rc == STORE_ENOTFOUND) {
        rc = instance_retie(update, stored, NULL);
    }
    buffer_deinit(&matches.leader_key);
    buffer_deinit(&wanted_bytes);
    buffer_deinit(&old_bytes);
    return rc;
}

/* Like instance_update, for a node name and a service ID that are separated by a NUL. */
static int instance_update_key(struct update *update, struct slice key)
{
    const char *nul = key.size == 0 ? NULL : memchr(key.data, '\0', key.size);

    if (nul == NULL) {
        return STORE_ECORRUPT;
    }
    const size_t size = (size_t)(nul - key.data);

    return instance_update(update, slice_from(key.data, size),
                           slice_from(nul + 1, key.size - size - 1));
}

/* --- step two: evaluating a cluster --- */

struct cluster {
    struct store_txn *txn;
    struct slice prefix;
    struct buffer records; /* Encoded copies of the stored ties, into which `ties` points. */
    struct primary_tie *ties;
    size_t count;
    /* The Patroni member that holds the leader key, or empty if none does. */
    struct catalog_name holder;
    struct uuid session;
    /* The node of the session that holds the leader key; borrows from the store. */
    struct slice node;
    /* The positions in `ties` of the instances that certainly belong to the member that holds the
     * leader key (cluster_proves). There is rarely more than one. */
    size_t *proven;
    size_t proven_count;
};

static int cluster_read_ties(struct cluster *cluster, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct buffer record = {0};
    int rc = primary_scan_cluster(&scan, cluster->txn, leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        buffer_clear(&record);
        primary_tie_encode(&record, &tie);
        buffer_put_string(&cluster->records, buffer_slice(&record));
        cluster->records.failed |= record.failed;
        cluster->count++;
    }
    primary_scan_end(&scan);
    buffer_deinit(&record);
    if (rc != STORE_ENOTFOUND || cluster->count == 0) {
        return unless_missing(rc);
    }
    cluster->ties = calloc(cluster->count, sizeof(*cluster->ties));
    cluster->proven = calloc(cluster->count, sizeof(*cluster->proven));
    if (cluster->ties == NULL || cluster->proven == NULL || cluster->records.failed) {
        return STORE_ENOMEM;
    }
    struct reader it = reader_from(buffer_slice(&cluster->records));

    for (size_t i = 0; i < cluster->count; i++) {
        const bool decoded = primary_tie_decode(reader_string(&it), &cluster->ties[i]);

        assert(decoded); /* The same ties were decoded above. */
    }
    return STORE_OK;
}

static int cluster_read_holder(struct cluster *cluster, struct slice leader_key)
{
    struct session session;
    struct slice value, scope;
    const int rc = lock_get(cluster->txn, leader_key, &value, &session);

    if (rc == STORE_OK && value.size <= CATALOG_NAME_BYTES_MAX &&
        patroni_session_matches(session.name, cluster->prefix, value, &scope)) {
        catalog_name_copy(&cluster->holder, value);
        cluster->session = session.id;
        cluster->node = session.node;
    }
    return unless_missing(rc);
}

/* Recomputes the tie's flags that depend on its Patroni member key: PRIMARY_LIVE and
 * PRIMARY_LEADING. cluster_evaluate later clears PRIMARY_LEADING unless the member holds the leader
 * key. */
static int cluster_read_member(const struct cluster *cluster, struct primary_tie *tie)
{
    struct buffer key = {0};
    struct member member;
    int rc = STORE_ENOMEM;

    buffer_append_slice(&key, cluster->prefix);
    buffer_append_slice(&key, PATRONI_MEMBERS);
    buffer_append_slice(&key, tie->member);
    if (!key.failed) {
        rc = (tie->flags & PRIMARY_DECLARED) != 0
                 ? member_get(cluster->txn, buffer_slice(&key), &member)
                 : member_match(cluster->txn, buffer_slice(&key), tie, &member);
    }
    tie->flags &= PRIMARY_DECLARED | PRIMARY_KEPT;
    if (rc == STORE_OK && slice_equal_nocase(member.node, tie->node)) {
        tie->flags |= PRIMARY_LIVE | (patroni_member_leads(member.value) ? PRIMARY_LEADING : 0);
    }
    buffer_deinit(&key);
    return unless_missing(rc);
}

/* Returns true if the tie's instance certainly belongs to the member that holds the leader key. The
 * member names must be equal, but that is not enough. A tie that is declared in the service's
 * metadata must also be on the node of the lock's session. Any other tie must have a matching
 * member key that is currently locked. */
static bool cluster_proves(const struct cluster *cluster, const struct primary_tie *tie)
{
    return slice_equal(tie->member, catalog_name_slice(&cluster->holder)) &&
           ((tie->flags & PRIMARY_DECLARED) != 0 ? slice_equal_nocase(tie->node, cluster->node)
                                                 : (tie->flags & PRIMARY_LIVE) != 0);
}

/* Returns true if some instance of the same service as `tie` certainly belongs to the member that
 * holds the leader key. Only ties that arose in the same way as `tie` count: both declared in
 * service metadata, or both found through a member key. */
static bool cluster_has_proven(const struct cluster *cluster, const struct primary_tie *tie)
{
    for (size_t i = 0; i < cluster->proven_count; i++) {
        const struct primary_tie *other = &cluster->ties[cluster->proven[i]];

        if (((other->flags ^ tie->flags) & PRIMARY_DECLARED) == 0 &&
            slice_equal_nocase(other->service, tie->service)) {
            return true;
        }
    }
    return false;
}

/* Returns true if a service's tags say that it is a Patroni leader. The operator's own tags may
 * include "primary" on every member. Patroni appends the actual role after those, so a last tag of
 * "replica" overrides them. */
static bool tags_claim_leader(struct strings tags)
{
    struct reader it = strings_begin(tags);
    struct slice tag;
    bool leader = false, replica = false;

    while (strings_next(&it, &tag)) {
        leader = leader || primary_is_leader_tag(tag);
        replica = slice_equal_nocase(tag, SLICE_LITERAL("replica"));
    }
    return leader && !replica;
}

/* Gets the ModifyIndex of the node's serfHealth check if that is critical, and otherwise 0. */
static int node_failed_index(struct store_txn *txn, struct slice node, uint64_t *index)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);

    *index = rc == STORE_OK && catalog_check_is_critical(&check) ? check.modify_index : 0;
    return unless_missing(rc);
}

static int cluster_evaluate(const struct cluster *cluster, struct primary_tie *tie)
{
    const bool declared = (tie->flags & PRIMARY_DECLARED) != 0;
    const bool proven = cluster_has_proven(cluster, tie);
    const struct uuid session_before = tie->session;
    struct catalog_service service;
    uint64_t failed_index = 0;
    int rc = STORE_OK;

    /* For a tie that is declared in service metadata, ignore the leader key's holder unless some
     * instance certainly belongs to that holder. Otherwise a typing error in the metadata could
     * hide every instance, including the real primary. */
    tie->holder = declared && !proven ? SLICE_EMPTY : catalog_name_slice(&cluster->holder);
    tie->session = (struct uuid){{0}};
    /* Decide whether this is the instance of the leader key's holder. A member that has moved to
     * another node can leave an old instance with the same member name behind. The name alone
     * therefore counts only if no instance is proven to be the holder's. */
    if (tie->holder.size > 0 && slice_equal(tie->member, tie->holder) &&
        (!proven || cluster_proves(cluster, tie))) {
        tie->flags |= PRIMARY_HOLDER;
        if (slice_equal_nocase(tie->node, cluster->node)) {
            tie->session = cluster->session;
        }
        if ((tie->flags & PRIMARY_KEPT) != 0 && uuid_equal(&tie->session, &session_before)) {
            rc = node_failed_index(cluster->txn, tie->node, &failed_index);
        }
        tie->flags &= failed_index == 0 ? ~(unsigned)PRIMARY_KEPT : ~0U;
        return rc;
    }
    tie->flags &= PRIMARY_DECLARED | PRIMARY_LIVE;
    if (tie->holder.size > 0) {
        rc = catalog_service_get(cluster->txn, tie->node, tie->service_id, &service);
        if (rc == STORE_OK && (declared || tags_claim_leader(service.tags))) {
            tie->flags |= PRIMARY_OMITTED;
        }
    }
    return unless_missing(rc);
}

static int cluster_update(const struct update *update, struct slice leader_key)
{
    struct cluster cluster = {.txn = update->txn};
    int rc = cluster_read_ties(&cluster, leader_key);

    /* Service metadata can name any key as the leader key. A key that does not end with "/leader"
     * is treated as having no holder. */
    if (rc == STORE_OK && cluster.count > 0 && patroni_leader_key(leader_key, &cluster.prefix)) {
        rc = cluster_read_holder(&cluster, leader_key);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_read_member(&cluster, &cluster.ties[i]);
        if (cluster_proves(&cluster, &cluster.ties[i])) {
            cluster.proven[cluster.proven_count++] = i;
        }
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = cluster_evaluate(&cluster, &cluster.ties[i]);
    }
    for (size_t i = 0; rc == STORE_OK && i < cluster.count; i++) {
        rc = tie_put(update, cluster.ties[i]);
    }
    free(cluster.proven);
    free(cluster.ties);
    buffer_deinit(&cluster.records);
    return rc;
}

static int key_compare(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

/* Recomputes the ties to each leader key that `update` has collected, once per key, and frees the
 * update. If `rc` is an error, it only frees the update and returns `rc`. */
static int update_finish(struct update *update, int rc)
{
    struct reader it = reader_from(buffer_slice(&update->clusters));
    const size_t count = rc == STORE_OK ? update->cluster_count : 0;
    struct slice *keys = count == 0 ? NULL : calloc(count, sizeof(*keys));

    if (count > 0 && (keys == NULL || update->clusters.failed)) {
        rc = STORE_ENOMEM;
    } else if (count > 0) {
        for (size_t i = 0; i < count; i++) {
            keys[i] = reader_string(&it);
        }
        qsort(keys, count, sizeof(*keys), key_compare);
        for (size_t i = 0; rc == STORE_OK && i < count; i++) {
            if (i == 0 || !slice_equal(keys[i], keys[i - 1])) {
                rc = cluster_update(update, keys[i]);
            }
        }
    }
    free(keys);
    buffer_deinit(&update->clusters);
    return rc;
}

/* --- following a command --- */

void primary_note_instance(struct store_txn *txn, const struct catalog_service *service)
{
    struct catalog_key key;

    if (primary_concerns(service) && catalog_key_begin(&key, service->node) &&
        catalog_key_add(&key, service->id)) {
        store_note(txn, STORE_TOPIC_TIE, catalog_key_slice(&key));
    }
}

/* A Patroni member key is marked as untrusted if the client that locked it lacked write access to
 * the member's service. Removes that mark if the key is no longer locked. */
static int follow_forget_untrusted(struct store_txn *txn, struct slice key)
{
    struct primary_key bytes;
    struct session session;
    struct slice value;
    const struct slice mark = primary_key_untrusted(&bytes, key);
    int rc = store_get(txn, STORE_PRIMARY, mark, &value);

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    rc = lock_get(txn, key, &value, &session);
    return rc == STORE_ENOTFOUND ? store_delete(txn, STORE_PRIMARY, mark) : rc;
}

static int follow_member_key(struct update *update, struct slice key)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct slice prefix = SLICE_EMPTY, name;
    struct primary_tie tie;
    struct member member;
    int rc = follow_forget_untrusted(update->txn, key);

    while (patroni_member_key_next(key, &prefix, &name)) {
        update_cluster_later(update, prefix, PATRONI_LEADER);
    }
    rc = rc != STORE_OK ? rc : member_get(update->txn, key, &member);
    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    const struct slice service_id = member_service_id(&member, id);

    /* Patroni rewrites its member key every few seconds. If the member's service instance is
     * already tied to this cluster through a locked member key, skip instance_update, which would
     * search all sessions of the node again. */
    rc = primary_tie_get(update->txn, member.node, service_id, &tie);
    if (rc == STORE_OK && (tie.flags & PRIMARY_LIVE) != 0 &&
        patroni_leader_key(tie.leader_key, &prefix) && slice_equal(prefix, member.prefix)) {
        return STORE_OK;
    }
    return unless_missing(rc) != STORE_OK ? rc : instance_update(update, member.node, service_id);
}

/* Updates the ties on a node after the node's record or its checks have changed. The record matters
 * because instances may use the node's address. The checks matter because PRIMARY_KEPT lasts only
 * while serfHealth is critical. */
static int follow_node(struct update *update, enum store_topic topic, struct slice node)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct buffer ids = {0};
    int rc = primary_scan_node(&scan, update->txn, node);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        if (topic == STORE_TOPIC_NODE) {
            buffer_put_string(&ids, tie.service_id);
        } else if ((tie.flags & PRIMARY_KEPT) != 0) {
            update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
        }
    }
    primary_scan_end(&scan);
    rc = ids.failed ? STORE_ENOMEM : unless_missing(rc);
    for (struct reader it = reader_from(buffer_slice(&ids)); rc == STORE_OK && !reader_done(&it);) {
        rc = instance_update(update, node, reader_string(&it));
    }
    buffer_deinit(&ids);
    return rc;
}

static int follow_change(struct update *update, enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_TIE) {
        return instance_update_key(update, key);
    }
    if (topic != STORE_TOPIC_KV) {
        return follow_node(update, topic, key);
    }
    if (patroni_leader_key(key, &prefix)) {
        update_cluster_later(update, key, SLICE_EMPTY);
    }
    return primary_is_member_key(key) ? follow_member_key(update, key) : STORE_OK;
}

static bool change_matters(enum store_topic topic, struct slice key)
{
    struct slice prefix;

    if (topic == STORE_TOPIC_KV) {
        return key.size <= PRIMARY_KEY_BYTES_MAX &&
               (patroni_leader_key(key, &prefix) || primary_is_member_key(key));
    }
    return topic == STORE_TOPIC_TIE || topic == STORE_TOPIC_NODE || topic == STORE_TOPIC_CHECK;
}

int primary_follow(const struct primary_write *write, size_t mark)
{
    struct update update = {.write = write, .txn = write->txn};
    /* A copy of the transaction's relevant changes, because updating the ties appends to the
     * original list. */
    struct buffer changes = {0};
    enum store_topic topic;
    struct slice key;
    bool on = false;

    if (write->txn->changes.failed) {
        return STORE_ENOMEM;
    }
    for (struct reader it = store_changes_since(write->txn, mark);
         store_changes_next(&it, &topic, &key);) {
        if (change_matters(topic, key)) {
            buffer_put_u8(&changes, (uint8_t)topic);
            buffer_put_string(&changes, key);
        }
    }
    if (changes.size == 0 && !changes.failed) {
        return STORE_OK;
    }
    int rc = changes.failed ? STORE_ENOMEM : primary_is_on(write->txn, &on);

    for (struct reader it = reader_from(buffer_slice(&changes));
         rc == STORE_OK && on && store_changes_next(&it, &topic, &key);) {
        rc = follow_change(&update, topic, key);
    }
    buffer_deinit(&changes);
    return update_finish(&update, rc);
}

int primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep)
{
    const struct update update = {.write = write, .txn = write->txn};
    struct primary_tie tie;
    uint64_t failed_index = 0;
    int rc = primary_tie_get(write->txn, keep->node, keep->service_id, &tie);

    rc = rc != STORE_OK ? rc : node_failed_index(write->txn, keep->node, &failed_index);
    if (rc != STORE_OK || uuid_is_zero(&tie.session) || !uuid_equal(&tie.session, &keep->session) ||
        (keep->kept && (failed_index == 0 || failed_index != keep->check_index))) {
        return unless_missing(rc);
    }
    tie.flags = keep->kept ? tie.flags | PRIMARY_KEPT : tie.flags & ~(unsigned)PRIMARY_KEPT;
    return tie_put(&update, tie);
}

/* --- all ties at once --- */

static int visit_delete(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    (void)value;
    (void)context;
    return store_delete(txn, STORE_PRIMARY, key);
}

static int visit_untie(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct primary_tie tie;

    (void)txn;
    (void)key;
    return primary_tie_decode(value, &tie) ? tie_remove(context, tie) : STORE_ECORRUPT;
}

/* Handles one tie that was restored from a backup. Adds it to the list of ties of its leader key,
 * and then updates or removes it to match the restored service instance. */
static int visit_restored(struct store_txn *txn, struct slice key, struct slice value,
                          void *context)
{
    struct primary_tie tie;

    (void)key;
    if (!primary_tie_decode(value, &tie)) {
        return STORE_ECORRUPT;
    }
    /* PRIMARY_KEPT means that the session was still being renewed when the backup was taken, which
     * says nothing about the present. */
    tie.flags &= ~(unsigned)PRIMARY_KEPT;
    int rc = tie_list(txn, &tie);

    rc = rc != STORE_OK ? rc : tie_put(context, tie);
    return rc != STORE_OK ? rc : instance_update(context, tie.node, tie.service_id);
}

static int visit_instance(struct store_txn *txn, struct slice key, struct slice value,
                          void *context)
{
    struct catalog_service service;

    (void)txn;
    if (!catalog_service_decode(value, &service)) {
        return STORE_ECORRUPT;
    }
    return primary_concerns(&service) ? instance_update_key(context, key) : STORE_OK;
}

int primary_rebuild(const struct primary_write *write)
{
    static const char clusters = PRIMARY_RECORD_CLUSTER, ties = PRIMARY_RECORD_TIE;
    struct update update = {.write = write, .txn = write->txn};
    struct store_txn *txn = write->txn;
    bool on;
    int rc = primary_is_on(txn, &on);

    if (rc != STORE_OK || !on) {
        return rc != STORE_OK ? rc : store_table_clear(txn, STORE_PRIMARY);
    }
    rc = store_index_set(txn, PRIMARY_INDEX, write->index);
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&clusters, 1), visit_delete, NULL);
    }
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&ties, 1), visit_restored, &update);
    }
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_SERVICE, SLICE_EMPTY, visit_instance, &update);
    }
    return update_finish(&update, rc);
}

int primary_switch(const struct primary_write *write, bool on)
{
    static const char ties = PRIMARY_RECORD_TIE;
    struct update update = {.write = write, .txn = write->txn};
    struct store_txn *txn = write->txn;
    bool was_on;
    int rc = primary_is_on(txn, &was_on);

    if (rc != STORE_OK || on == was_on) {
        return rc;
    }
    if (on) {
        rc = store_put(txn, STORE_SETTING, PRIMARY_SETTING, SLICE_EMPTY);
    } else {
        rc = store_visit(txn, STORE_PRIMARY, slice_from(&ties, 1), visit_untie, &update);
        rc = update_finish(&update, rc);
        rc = rc != STORE_OK ? rc : store_delete(txn, STORE_SETTING, PRIMARY_SETTING);
    }
    return rc != STORE_OK ? rc : primary_rebuild(write);
}

bool primary_record_valid(struct slice key, struct slice value)
{
    struct primary_tie tie;
    struct primary_key own;

    if (key.size == 0 || key.size > sizeof(own.data)) {
        return false;
    }
    if (key.data[0] != PRIMARY_RECORD_TIE) {
        /* The other two kinds of record need no further validation. primary_rebuild replaces the
         * per-cluster lists of ties, and the value of a mark for an untrusted key is never read. */
        return key.data[0] == PRIMARY_RECORD_CLUSTER || key.data[0] == PRIMARY_RECORD_UNTRUSTED;
    }
    return primary_tie_decode(value, &tie) &&
           slice_equal(key, primary_key_of_tie(&own, tie.node, tie.service_id));
}
