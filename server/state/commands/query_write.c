/* Applies the writes of prepared queries. */

#include "server/state/commands/query_write.h"

#include "server/state/tables/acl.h"
#include "session/session.h"

static int refuse_session(const struct query *query, int code, struct errmsg *err)
{
    char text[UUID_TEXT_BYTES + 1];

    uuid_format(&query->session, text);
    return errmsg_set(err, code, "invalid session \"%s\"", text);
}

static int refuse_missing(const struct query *query, int code, struct errmsg *err)
{
    char text[UUID_TEXT_BYTES + 1];

    uuid_format(&query->id, text);
    return errmsg_set(err, code, "Cannot modify non-existent prepared query: '%s'", text);
}

/* Consul lets any client write a query without a name (tests/conformance, query-acl-nameless). That
 * is kept only for a token that was given access to all queries. The anonymous token is excluded,
 * because it often has that access for DNS. */
static bool may_use_any_session(const struct caller *caller)
{
    const struct slice accessor = caller->permissions->accessor;

    return accessor.size > 0 && !slice_equal(accessor, SLICE_LITERAL(ACL_ANONYMOUS_ID)) &&
           caller_may(caller, RESOURCE_QUERY, SLICE_EMPTY, ACCESS_READ);
}

/* A query without a name belongs to its session. The session needs no fact: its node never changes,
 * and its queries end with it. */
static int authorize_definition(const struct caller *caller, struct store_txn *txn,
                                const struct query *query, struct errmsg *err)
{
    struct session session;

    if (query_is_named(query)) {
        return caller_may(caller, RESOURCE_QUERY, query->name, ACCESS_WRITE) ? 0 : CALLER_EDENIED;
    }
    const int rc = session_get(txn, &query->session, &session);

    if (rc != STORE_OK) {
        if (rc == STORE_ENOTFOUND) {
            return refuse_session(query, CALLER_EMISSING, err);
        }
        return rc;
    }
    return may_use_any_session(caller) || caller_may_write_session(caller, txn, &session)
               ? 0
               : CALLER_EDENIED;
}

int query_authorize(const struct caller *caller, struct facts *facts, enum query_verb verb,
                    const struct query *query, struct errmsg *err)
{
    struct query stored;
    int rc = 0;

    if (verb != QUERY_CREATE) {
        rc = facts_query(facts, &query->id, &stored)
                 ? authorize_definition(caller, facts->txn, &stored, err)
                 : refuse_missing(query, CALLER_EMISSING, err);
    }
    return rc != 0 || verb == QUERY_DELETE ? rc
                                           : authorize_definition(caller, facts->txn, query, err);
}

/* Rejects a name that would find another query. */
static int check_name(struct store_txn *txn, const struct query *query, struct errmsg *err)
{
    const int size = (int)query->name.size;
    struct query other;
    struct uuid id;
    int rc = query_is_named(query) ? query_get_named(txn, query->name, &other) : STORE_ENOTFOUND;

    if (rc == STORE_OK && !uuid_equal(&other.id, &query->id)) {
        return size == 0
                   ? errmsg_set(err, QUERY_EINVAL,
                                "a query template with an empty name already exists")
                   : errmsg_set(err, QUERY_EINVAL, "name '%.*s' aliases an existing query name",
                                size, query->name.data);
    }
    if ((rc == STORE_OK || rc == STORE_ENOTFOUND) && uuid_parse(query->name, &id) &&
        (rc = query_get(txn, &id, &other)) == STORE_OK) {
        return errmsg_set(err, QUERY_EINVAL, "name '%.*s' aliases an existing query ID", size,
                          query->name.data);
    }
    return store_ignore_missing(rc);
}

static int check_session(struct store_txn *txn, const struct query *query, struct errmsg *err)
{
    struct session session;
    const int rc =
        uuid_is_zero(&query->session) ? STORE_OK : session_get(txn, &query->session, &session);

    if (rc == STORE_ENOTFOUND) {
        return refuse_session(query, QUERY_EINVAL, err);
    }
    return rc;
}

/* Rejects another query for a session that has the maximum number of them. */
static int check_session_count(struct store_txn *txn, const struct query *query, struct errmsg *err)
{
    bool full = false;
    int rc = query_session_is_full(txn, &query->session, &full);

    if (rc != STORE_OK || !full) {
        return rc;
    }
    return errmsg_set(err, QUERY_EINVAL, "too many prepared queries for one session (limit: %d)",
                      QUERY_PER_SESSION_MAX);
}

static int query_put(struct store_txn *txn, const struct query *query)
{
    struct buffer record = {0};

    query_encode(&record, query);
    int rc = store_put_buffer(txn, STORE_QUERY,
                              slice_from((const char *)query->id.bytes, UUID_BYTES), &record);
    if (rc == STORE_OK) {
        rc = query_link(txn, query);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return query_changed(txn, query->modify_index);
}

int query_apply(struct store_txn *txn, uint64_t index, enum query_verb verb,
                const struct query *query, struct errmsg *err)
{
    char id[UUID_TEXT_BYTES + 1];
    struct query stored, next = *query;
    int rc = query_get(txn, &query->id, &stored);
    const bool exists = rc == STORE_OK;

    if (!exists && rc != STORE_ENOTFOUND) {
        return rc;
    }
    uuid_format(&query->id, id);
    if (exists == (verb == QUERY_CREATE)) {
        return exists ? errmsg_set(err, QUERY_EINVAL, "prepared query '%s' already exists", id)
                      : refuse_missing(query, QUERY_EINVAL, err);
    }
    if (verb == QUERY_DELETE) {
        return query_remove(txn, index, &query->id);
    }
    next.create_index = exists ? stored.create_index : index;
    next.modify_index = index;
    rc = check_name(txn, query, err);
    if (rc == STORE_OK) {
        rc = check_session(txn, query, err);
    }
    if (rc == STORE_OK && !(exists && uuid_equal(&stored.session, &query->session))) {
        rc = check_session_count(txn, query, err);
    }
    if (rc == STORE_OK && exists) {
        rc = query_remove(txn, index, &query->id);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return query_put(txn, &next);
}
