/* Checks of type "session" (Consul 1.21), whose status follows the session that their definition
 * names. */

#include "server/state/commands/session_check.h"

#include <assert.h>
#include <stdio.h>

#include "kv/catalog/catalog_subset.h"
#include "server/state/commands/catalog_internal.h"
#include "server/state/patroni/patroni_json.h"

/* The checks of one node that follow a session. A command may end many sessions of a node, and
 * parsing the checks for each of them would take too long. */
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

/* Appends the check to `list` if it names a session.
 *
 * jansson must not read the definition. It reports a lack of memory as a syntax error, so one
 * server would ignore a check that the others update. */
static void followers_add(struct buffer *list, const struct catalog_check *check)
{
    const struct slice named = patroni_json_get_last(check->definition, "SessionName");

    if (named.size > 0) {
        buffer_put_u8(list, 0);
        buffer_put_string(list, check->id);
        buffer_put_string(list, named);
    }
}

/* Lists the checks of `node`, unless they are listed already. */
static void followers_load(struct followers *followers, struct slice node)
{
    struct catalog_subset checks;
    struct catalog_check check;

    if (slice_equal_nocase(buffer_slice(&followers->node), node)) {
        return;
    }
    buffer_clear(&followers->list);
    buffer_clear(&followers->node);
    buffer_append_slice(&followers->node, node);
    catalog_subset_of_sessions(&checks, followers->txn, node);
    while (catalog_subset_next(&checks, &check)) {
        followers_add(&followers->list, &check);
    }
    catalog_subset_end(&checks);
    store_require_memory(followers->txn, !followers->node.failed && !followers->list.failed);
}

/* Formats the output of the checks that follow a session. Consul includes the session's ID. With
 * ACLs it is left out, because many clients that may read a check may not read the session. */
static void format_output(struct store_txn *txn, const struct session *session, bool valid,
                          char *output, size_t size)
{
    const char *state = valid ? "in force" : "is invalid";
    const bool has_acls = store_table_count(txn, STORE_ACL) > 0;
    char id[UUID_TEXT_BYTES + 1];

    uuid_format(&session->id, id);
    (void)snprintf(output, size, "Session '%s' %s", has_acls ? "<hidden>" : id, state);
}

/* Sets the status and output of the stored check `id`. `*check` then borrows from `copy`. */
static void follower_write(struct catalog_change *change, struct slice node, struct slice id,
                           bool valid, const char *output, struct buffer *copy,
                           struct catalog_check *check)
{
    struct store_txn *txn = change->txn;

    if (!store_require(txn, catalog_check_find(txn, node, id, check))) {
        return;
    }
    /* Copy the check, because the first write invalidates slices read from the store. */
    buffer_clear(copy);
    catalog_check_encode(copy, check);
    if (!store_require(txn, catalog_check_decode(store_bytes(txn, copy), check))) {
        return;
    }
    check->status = slice_from_text(valid ? "passing" : "critical");
    check->output = slice_from_text(output);
    catalog_write_check(change, check);
}

/* Updates the checks that follow `session`, which has been created (`valid`) or has ended. Only the
 * session's ID, name and node are read, and all before another session ends. */
static void followers_update(struct followers *followers, const struct session *session, bool valid)
{
    char output[UUID_TEXT_BYTES + sizeof("Session '' is invalid")];
    struct catalog_change change;
    struct catalog_check check = {0};
    struct buffer copy = {0};

    if (session->name.size == 0 || session->node.size == 0) {
        return;
    }
    followers_load(followers, session->node);
    if (followers->list.size == 0) {
        return;
    }
    format_output(followers->txn, session, valid, output, sizeof(output));
    catalog_change_init(&change, followers->txn, followers->index, followers->stamp,
                        followers->ended);
    /* The service's tags may have grown since the check was registered, so do not copy them. */
    change.keep_tags = true;
    for (struct reader it = reader_from(buffer_slice(&followers->list));
         store_ok(followers->txn) && !reader_done(&it);) {
        const size_t at = (size_t)(it.at - followers->list.data);
        const bool updated = reader_u8(&it) != 0;
        const struct slice check_id = reader_string(&it);

        if (patroni_json_equals(reader_string(&it), session->name) && !updated) {
            followers->list.data[at] = 1;
            follower_write(&change, session->node, check_id, valid, output, &copy, &check);
        }
    }
    if (store_ok(followers->txn) && check.node.size > 0) {
        catalog_change_finish(&change, check.node);
    }
    catalog_change_deinit(&change);
    buffer_deinit(&copy);
}

static void followers_deinit(struct followers *followers)
{
    buffer_deinit(&followers->node);
    buffer_deinit(&followers->list);
}

void session_checks_created(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                            const struct session *session, struct buffer *ended)
{
    struct followers followers = {.txn = txn, .index = index, .stamp = stamp, .ended = ended};

    followers_update(&followers, session, true);
    followers_deinit(&followers);
}

void session_checks_ended(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                          struct buffer *ended)
{
    struct followers followers = {.txn = txn, .index = index, .stamp = stamp, .ended = ended};
    const struct buffer *records = stamp.end_records;

    /* The buffer may grow and move during the loop, so the position is kept as an offset. */
    for (size_t at = 0; store_require_memory(txn, !records->failed) && at < records->size;) {
        struct reader it = reader_from(slice_from(records->data + at, records->size - at));
        struct session session = {.id = reader_uuid(&it)};

        session.name = reader_string(&it);
        session.node = reader_string(&it);
        (void)reader_string(&it);
        assert(!it.failed); /* The session module has just written the record. */
        at = (size_t)(it.at - records->data);
        followers_update(&followers, &session, false);
    }
    followers_deinit(&followers);
}
