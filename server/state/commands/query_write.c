/* Applies the writes of prepared queries. */

#include "server/state/commands/query_write.h"

#include "server/state/tables/acl.h"
#include "session/session.h"

/* Gets the query's session. Returns false with Consul's message in `err` if there is none. */
static bool find_session(struct store_txn *txn, const struct query *query, struct session *out,
                         struct errmsg *err)
{
    char text[UUID_TEXT_BYTES + 1];

    if (session_find(txn, &query->session, out)) {
        return true;
    }
    uuid_format(&query->session, text);
    return errmsg_fail(err, "invalid session \"%s\"", text);
}

static bool refuse_missing(const struct query *query, struct errmsg *err)
{
    char text[UUID_TEXT_BYTES + 1];

    uuid_format(&query->id, text);
    return errmsg_fail(err, "Cannot modify non-existent prepared query: '%s'", text);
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
        return caller_may(caller, RESOURCE_QUERY, query->name, ACCESS_WRITE) ? 0
                                                                             : AUTHORIZE_EDENIED;
    }
    if (!find_session(txn, query, &session, err)) {
        return AUTHORIZE_EMISSING;
    }
    return may_use_any_session(caller) || authorize_session_write(caller, txn, &session)
               ? 0
               : AUTHORIZE_EDENIED;
}

int query_authorize(const struct caller *caller, struct guard *guard, enum query_verb verb,
                    const struct query *query, struct errmsg *err)
{
    struct query stored;

    if (verb != QUERY_CREATE) {
        if (!guard_query(guard, &query->id, &stored)) {
            refuse_missing(query, err);
            return AUTHORIZE_EMISSING;
        }
        const int rc = authorize_definition(caller, guard->txn, &stored, err);

        if (rc != 0 || verb == QUERY_DELETE) {
            return rc;
        }
    }
    return authorize_definition(caller, guard->txn, query, err);
}

/* Returns false with Consul's message in `err` if the name would find another query. */
static bool name_is_free(struct store_txn *txn, const struct query *query, struct errmsg *err)
{
    const int size = (int)query->name.size;
    struct query other;
    struct uuid id;

    if (query_is_named(query) && query_find_named(txn, query->name, &other) &&
        !uuid_equal(&other.id, &query->id)) {
        if (size == 0) {
            return errmsg_fail(err, "a query template with an empty name already exists");
        }
        return errmsg_fail(err, "name '%.*s' aliases an existing query name", size,
                           query->name.data);
    }
    if (uuid_parse(query->name, &id) && query_find(txn, &id, &other)) {
        return errmsg_fail(err, "name '%.*s' aliases an existing query ID", size, query->name.data);
    }
    return true;
}

static void query_put(struct store_txn *txn, const struct query *query)
{
    struct buffer record = {0};

    query_encode(&record, query);
    store_put_buffer(txn, STORE_QUERY, slice_from((const char *)query->id.bytes, UUID_BYTES),
                     &record);
    query_link(txn, query);
    query_changed(txn, query->modify_index);
}

bool query_write(struct store_txn *txn, uint64_t index, enum query_verb verb,
                 const struct query *query, struct errmsg *err)
{
    char id[UUID_TEXT_BYTES + 1];
    struct query stored, next = *query;
    struct session session;
    const bool exists = query_find(txn, &query->id, &stored);

    if (exists && verb == QUERY_CREATE) {
        uuid_format(&query->id, id);
        return errmsg_fail(err, "prepared query '%s' already exists", id);
    }
    if (!exists && verb != QUERY_CREATE) {
        return refuse_missing(query, err);
    }
    if (verb == QUERY_DELETE) {
        query_remove(txn, index, &query->id);
        return true;
    }
    if (!name_is_free(txn, query, err)) {
        return false;
    }
    if (!uuid_is_zero(&query->session) && !find_session(txn, query, &session, err)) {
        return false;
    }
    const bool keeps_session = exists && uuid_equal(&stored.session, &query->session);

    if (!keeps_session && query_session_is_full(txn, &query->session)) {
        return errmsg_fail(err, "too many prepared queries for one session (limit: %d)",
                           QUERY_PER_SESSION_MAX);
    }
    next.create_index = exists ? stored.create_index : index;
    next.modify_index = index;
    if (exists) {
        query_remove(txn, index, &query->id);
    }
    query_put(txn, &next);
    return true;
}
