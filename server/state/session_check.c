/* Checks of type "session" (Consul 1.21), whose status follows the session that their definition
 * names. */

#include "server/state/session_check.h"

#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "server/state/catalog_internal.h"
#include "server/state/feature_level.h"

bool session_check_is(const struct catalog_check *check)
{
    static const struct slice member = SLICE_LITERAL("\"SessionName\":");

    return slice_equal(check->type, SLICE_LITERAL("session")) && check->definition.size > 0 &&
           memmem(check->definition.data, check->definition.size, member.data, member.size) != NULL;
}

/* Sets `*follows` if the check names the session `name`. Returns 0 or STORE_ENOMEM. */
static int check_follows(const struct catalog_check *check, struct slice name, bool *follows)
{
    json_error_t error;

    *follows = false;
    if (!session_check_is(check)) {
        return 0;
    }
    json_t *root =
        json_loadb(check->definition.data, check->definition.size, JSON_ALLOW_NUL, &error);

    /* A lack of memory must not count as a mismatch, because the servers would then diverge. */
    if (root == NULL) {
        return json_error_code(&error) == json_error_out_of_memory ? STORE_ENOMEM : 0;
    }
    const json_t *named = json_object_get(root, "SessionName");

    *follows = json_string_length(named) > 0 &&
               slice_equal(name, slice_from(json_string_value(named), json_string_length(named)));
    json_decref(root);
    return 0;
}

/* Appends the node's checks that follow the session `name` to `out`, each as a string that holds
 * the encoded check. They are copied because the first write invalidates slices read from the
 * store. */
static int collect_checks(struct store_txn *txn, struct slice node, struct slice name,
                          struct buffer *out)
{
    struct catalog_scan scan;
    struct catalog_check check;
    struct buffer record = {0};
    bool follows;
    int rc = catalog_checks_begin(&scan, txn, node);

    if (rc != 0) {
        return rc;
    }
    while (rc == 0 && (rc = catalog_checks_next(&scan, &check)) == 0) {
        rc = check_follows(&check, name, &follows);
        if (follows) {
            buffer_clear(&record);
            catalog_check_encode(&record, &check);
            buffer_put_string(out, buffer_slice(&record));
            out->failed |= record.failed;
        }
    }
    catalog_scan_end(&scan);
    buffer_deinit(&record);
    return rc != STORE_ENOTFOUND ? rc : out->failed ? STORE_ENOMEM : 0;
}

/* Formats the output of the checks that follow a session. Consul includes the session's ID. With
 * ACLs it is left out, because many clients that may read a check may not read the session. */
static int format_output(struct store_txn *txn, const struct session *session, bool valid,
                         char *output, size_t size)
{
    const char *state = valid ? "in force" : "is invalid";
    char id[UUID_TEXT_BYTES + 1];
    enum feature_level level;
    uint64_t acl_records = 0;
    int rc = feature_level_get(txn, &level);

    if (rc == 0 && level >= FEATURE_LEVEL_0_5) {
        rc = store_table_count(txn, STORE_ACL, &acl_records);
    }
    uuid_format(&session->id, id);
    (void)snprintf(output, size, "Session '%s' %s", acl_records > 0 ? "<hidden>" : id, state);
    return rc;
}

int session_check_update(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                         const struct session *session, bool valid, struct buffer *ended)
{
    char output[UUID_TEXT_BYTES + sizeof("Session '' is invalid")];
    struct catalog_change change;
    struct catalog_check check = {0};
    struct buffer checks = {0};
    int rc = session->name.size == 0 || session->node.size == 0
                 ? 0
                 : collect_checks(txn, session->node, session->name, &checks);

    if (rc == 0 && checks.size > 0) {
        struct reader it = reader_from(buffer_slice(&checks));

        rc = format_output(txn, session, valid, output, sizeof(output));
        catalog_change_init(&change, txn, index, stamp, ended);
        while (rc == 0 && !reader_done(&it)) {
            rc = catalog_check_decode(reader_string(&it), &check) ? 0 : STORE_ECORRUPT;
            check.status = slice_from_text(valid ? "passing" : "critical");
            check.output = slice_from_text(output);
            rc = rc != 0 ? rc : catalog_write_check(&change, &check);
        }
        rc = rc != 0 ? rc : catalog_change_finish(&change, check.node);
        catalog_change_deinit(&change);
    }
    buffer_deinit(&checks);
    return rc;
}
