/* The output of `snapshot decode`: one line of JSON for each record of a snapshot archive. */

#include "kv/kv.h"
#include "server/base/json.h"
#include "server/cli/cli_inspect.h"
#include "server/cli/core/cli_client.h"
#include "server/state/json/acl_json.h"
#include "server/state/json/catalog_json.h"
#include "server/state/json/record_json.h"
#include "server/state/json/session_json.h"
#include "server/state/snapshot/archive.h"

static void decode_begin(struct buffer *out, const char *type)
{
    buffer_append_char(out, '{');
    json_member_text(out, "Type", type);
    json_member(out, "Data");
}

/* Starts a record that registers one service or check, which is named by `member`. */
static void decode_begin_on(struct buffer *out, struct slice node, const char *member)
{
    decode_begin(out, "Register");
    buffer_append_char(out, '{');
    json_member_string(out, "Node", node);
    json_member(out, member);
}

/* Appends a record without its closing brace. Appends nothing for an entry that only Proconsul's
 * own bookkeeping needs, such as an index. */
static void decode_record(struct buffer *out, enum store_table table, struct slice key,
                          struct slice value)
{
    struct catalog_service service;
    struct catalog_check check;
    struct catalog_node node;
    struct acl_record acl;
    struct session session;
    struct kv_entry entry;

    if (table == STORE_KV && kv_entry_decode(key, value, &entry)) {
        decode_begin(out, "KVS");
        record_json_kv_entry(out, &entry);
    } else if (table == STORE_SESSION && session_decode(value, &session)) {
        decode_begin(out, "Session");
        session_json_put(out, &session);
    } else if (table == STORE_NODE && catalog_node_decode(value, &node)) {
        decode_begin(out, "Register");
        catalog_json_node(out, &node, "");
    } else if (table == STORE_SERVICE && catalog_service_decode(value, &service)) {
        decode_begin_on(out, service.node, "Service");
        catalog_json_service(out, &service);
        buffer_append_char(out, '}');
    } else if (table == STORE_CHECK && catalog_check_decode(value, &check)) {
        decode_begin_on(out, check.node, "Check");
        catalog_json_check(out, &check);
        buffer_append_char(out, '}');
    } else if (table == STORE_ACL && acl_decode(value, &acl)) {
        decode_begin(out, acl.kind == ACL_TOKEN  ? "ACLToken"
                          : acl.kind == ACL_ROLE ? "ACLRole"
                                                 : "ACLPolicy");
        acl_put_record(out, NULL, &acl, ACL_VIEW_WHOLE);
    }
}

bool cli_decode(struct archive *archive)
{
    struct errmsg err = {"out of memory, or the output cannot be written"};
    struct buffer line = {0};
    enum store_table table;
    struct slice key, value;
    int rc = SNAPSHOT_OK;

    decode_begin(&line, "SnapshotHeader");
    buffer_append_char(&line, '{');
    json_member_u64(&line, "LastIndex", archive_meta(archive)->index);
    buffer_append_char(&line, '}');
    while (rc == SNAPSHOT_OK) {
        buffer_append_text(&line, line.size > 0 ? "}\n" : "");
        if (line.failed || !cli_print_lines(buffer_slice(&line))) {
            break;
        }
        buffer_clear(&line);
        rc = archive_record(archive, &table, &key, &value, &err);
        if (rc == SNAPSHOT_OK) {
            decode_record(&line, table, key, value);
        }
    }
    buffer_deinit(&line);
    if (rc != SNAPSHOT_ENOTFOUND || fflush(stdout) != 0) {
        cli_fprintf(stderr, "Error extracting snapshot data: %s\n", err.text);
        return false;
    }
    return true;
}
