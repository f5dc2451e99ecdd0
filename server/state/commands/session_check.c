/* Checks of type "session" (Consul 1.21), whose status follows the session that their definition
 * names. */

#include "server/state/commands/session_check.h"

#include <assert.h>
#include <stdio.h>

#include "server/state/commands/catalog_internal.h"
#include "server/state/patroni/patroni_json.h"

/* The checks of one node that follow a session. A command may end many sessions of a node, and
 * scanning all checks for each of them would take quadratic time. */
struct followers {
    struct store_txn *txn;
    uint64_t index;
    struct session_stamp stamp;
    struct buffer *ended;
    struct buffer node;
    /* For each check: a u8 that is 1 once it has been updated, its ID, and the session's name as a
     * JSON value. */
    struct buffer list;
};

/* Appends the check to `list` if it names a session. Returns 0 or STORE_ENOMEM.
 *
 * jansson must not read the definition. It reports a lack of memory as a syntax error, so one
 * server would ignore a check that the others update. */
static int followers_add(struct buffer *list, const struct catalog_check *check)
{
    if (!session_check_is(check)) {
        return 0;
    }
    const struct slice named = patroni_json_get_last(check->definition, "SessionName");

    if (named.size > 0) {
        buffer_put_u8(list, 0);
        buffer_put_string(list, check->id);
        buffer_put_string(list, named);
    }
    return list->failed ? STORE_ENOMEM : 0;
}

/* Lists the checks of `node`, unless they are listed already. */
static int followers_load(struct followers *followers, struct slice node)
{
    struct catalog_scan scan;
    struct catalog_check check;

    if (slice_equal_nocase(buffer_slice(&followers->node), node)) {
        return 0;
    }
    buffer_clear(&followers->list);
    buffer_clear(&followers->node);
    buffer_append_slice(&followers->node, node);
    int rc =
        followers->node.failed ? STORE_ENOMEM : catalog_checks_begin(&scan, followers->txn, node);

    if (rc != 0) {
        return rc;
    }
    while (rc == 0 && (rc = catalog_checks_next(&scan, &check)) == 0) {
        rc = followers_add(&followers->list, &check);
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Formats the output of the checks that follow a session. Consul includes the session's ID. With
 * ACLs it is left out, because many clients that may read a check may not read the session. */
static int format_output(struct store_txn *txn, const struct session *session, bool valid,
                         char *output, size_t size)
{
    const char *state = valid ? "in force" : "is invalid";
    char id[UUID_TEXT_BYTES + 1];
    uint64_t acl_records = 0;
    const int rc = store_table_count(txn, STORE_ACL, &acl_records);

    uuid_format(&session->id, id);
    (void)snprintf(output, size, "Session '%s' %s", acl_records > 0 ? "<hidden>" : id, state);
    return rc;
}

/* Sets the status and output of the stored check `id`. `*check` then borrows from `copy`. */
static int follower_write(struct catalog_change *change, struct slice node, struct slice id,
                          bool valid, const char *output, struct buffer *copy,
                          struct catalog_check *check)
{
    const int rc = catalog_check_get(change->txn, node, id, check);

    if (rc != 0) {
        if (rc == STORE_ENOTFOUND) {
            return STORE_ECORRUPT;
        }
        return rc;
    }
    /* Copy the check, because the first write invalidates slices read from the store. */
    buffer_clear(copy);
    catalog_check_encode(copy, check);
    if (copy->failed || !catalog_check_decode(buffer_slice(copy), check)) {
        return STORE_ENOMEM;
    }
    check->status = slice_from_text(valid ? "passing" : "critical");
    check->output = slice_from_text(output);
    return catalog_write_check(change, check);
}

/* Updates the checks that follow `session`, which has been created (`valid`) or has ended. Only the
 * session's ID, name and node are read, and all before another session ends. */
static int followers_update(struct followers *followers, const struct session *session, bool valid)
{
    char output[UUID_TEXT_BYTES + sizeof("Session '' is invalid")];
    struct catalog_change change;
    struct catalog_check check = {0};
    struct buffer copy = {0};

    if (session->name.size == 0 || session->node.size == 0) {
        return 0;
    }
    int rc = followers_load(followers, session->node);

    if (rc != 0 || followers->list.size == 0) {
        return rc;
    }
    rc = format_output(followers->txn, session, valid, output, sizeof(output));
    catalog_change_init(&change, followers->txn, followers->index, followers->stamp,
                        followers->ended);
    /* The service's tags may have grown since the check was registered, so do not copy them. */
    change.keep_tags = true;
    for (struct reader it = reader_from(buffer_slice(&followers->list));
         rc == 0 && !reader_done(&it);) {
        const size_t at = (size_t)(it.at - followers->list.data);
        const bool updated = reader_u8(&it) != 0;
        const struct slice check_id = reader_string(&it);

        if (patroni_json_equals(reader_string(&it), session->name) && !updated) {
            followers->list.data[at] = 1;
            rc = follower_write(&change, session->node, check_id, valid, output, &copy, &check);
        }
    }
    if (rc == 0 && check.node.size > 0) {
        rc = catalog_change_finish(&change, check.node);
    }
    catalog_change_deinit(&change);
    buffer_deinit(&copy);
    return rc;
}

static void followers_deinit(struct followers *followers)
{
    buffer_deinit(&followers->node);
    buffer_deinit(&followers->list);
}

int session_checks_created(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                           const struct session *session, struct buffer *ended)
{
    struct followers followers = {.txn = txn, .index = index, .stamp = stamp, .ended = ended};
    const int rc = followers_update(&followers, session, true);

    followers_deinit(&followers);
    return rc;
}

int session_checks_ended(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                         struct buffer *ended)
{
    struct followers followers = {.txn = txn, .index = index, .stamp = stamp, .ended = ended};
    const struct buffer *records = stamp.end_records;
    int rc = 0;

    /* The buffer may grow and move during the loop, so the position is kept as an offset. */
    for (size_t at = 0; rc == 0 && !records->failed && at < records->size;) {
        struct reader it = reader_from(slice_from(records->data + at, records->size - at));
        struct session session = {.id = reader_uuid(&it)};

        session.name = reader_string(&it);
        session.node = reader_string(&it);
        (void)reader_string(&it);
        assert(!it.failed); /* The session module has just written the record. */
        at = (size_t)(it.at - records->data);
        rc = followers_update(&followers, &session, false);
    }
    followers_deinit(&followers);
    return rc == 0 && records->failed ? STORE_ENOMEM : rc;
}
