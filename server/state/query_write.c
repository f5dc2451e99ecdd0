/* Applies the writes of prepared queries. */

#include "server/state/query_write.h"

#include "session/session.h"

static bool may_write(const struct caller *caller, const struct query *query)
{
    return !query_is_named(query) || caller_may(caller, RESOURCE_QUERY, query->name, ACCESS_WRITE);
}

bool query_authorize(struct store_txn *txn, const struct caller *caller, const struct query *query)
{
    struct query stored;
    const int rc = query_get(txn, &query->id, &stored);

    return may_write(caller, query) &&
           (rc == STORE_ENOTFOUND || (rc == STORE_OK && may_write(caller, &stored)));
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
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static int check_session(struct store_txn *txn, const struct query *query, struct errmsg *err)
{
    char text[UUID_TEXT_BYTES + 1];
    struct session session;
    const int rc =
        uuid_is_zero(&query->session) ? STORE_OK : session_get(txn, &query->session, &session);

    uuid_format(&query->session, text);
    return rc == STORE_ENOTFOUND ? errmsg_set(err, QUERY_EINVAL, "invalid session \"%s\"", text)
                                 : rc;
}

static int query_put(struct store_txn *txn, const struct query *query)
{
    struct buffer record = {0};

    query_encode(&record, query);
    int rc = record.failed ? STORE_ENOMEM
                           : store_put(txn, STORE_QUERY,
                                       slice_from((const char *)query->id.bytes, UUID_BYTES),
                                       buffer_slice(&record));

    buffer_deinit(&record);
    rc = rc != STORE_OK ? rc : query_link(txn, query);
    return rc != STORE_OK ? rc : query_changed(txn, query->modify_index);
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
                      : errmsg_set(err, QUERY_EINVAL,
                                   "Cannot modify non-existent prepared query: '%s'", id);
    }
    if (verb == QUERY_DELETE) {
        return query_remove(txn, index, &query->id);
    }
    next.create_index = exists ? stored.create_index : index;
    next.modify_index = index;
    rc = check_name(txn, query, err);
    rc = rc != STORE_OK ? rc : check_session(txn, query, err);
    if (rc == STORE_OK && exists) {
        rc = query_remove(txn, index, &query->id);
    }
    return rc != STORE_OK ? rc : query_put(txn, &next);
}
