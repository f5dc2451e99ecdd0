/* The `operator raft` commands, which list and remove Raft peers and transfer leadership. */

#include <jansson.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

/* --- list-peers --- */

static const char *raft_text(const json_t *server, const char *name, const char *otherwise)
{
    const char *text = json_string_value(json_object_get(server, name));

    return text != NULL && text[0] != 0 ? text : otherwise;
}

static void raft_print_servers(const struct cli_call *call, const json_t *servers)
{
    static const char *const heads[] = {"Node", "ID", "Address", "State", "Voter", "RaftProtocol"};
    const size_t columns = ARRAY_COUNT(heads);
    struct buffer table = {0};

    for (size_t i = 0; i < columns; i++) {
        cli_put_cell(&table, heads[i]);
    }
    for (size_t i = 0; i < json_array_size(servers); i++) {
        const json_t *server = json_array_get(servers, i);

        cli_put_cell(&table, raft_text(server, "Node", ""));
        cli_put_cell(&table, raft_text(server, "ID", ""));
        cli_put_cell(&table, raft_text(server, "Address", ""));
        cli_put_cell(&table,
                     json_is_true(json_object_get(server, "Leader")) ? "leader" : "follower");
        cli_put_cell(&table, json_is_true(json_object_get(server, "Voter")) ? "true" : "false");
        cli_put_cell(&table, raft_text(server, "ProtocolVersion", "<=1"));
    }
    cli_print_table(call, &table, columns);
    buffer_deinit(&table);
}

int cli_raft_list_peers(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *root = cli_fetch(call, "/v1/operator/raft/configuration", &err);

    if (root == NULL) {
        (void)fprintf(stderr, "Error getting peers: Failed to retrieve raft configuration: %s\n",
                      err.text);
        return 1;
    }
    raft_print_servers(call, json_object_get(root, "Servers"));
    json_decref(root);
    return 0;
}

/* --- remove-peer, transfer-leader --- */

int cli_raft_remove_peer(const struct cli_call *call)
{
    const char *address = cli_option(call, "address");
    const char *id = cli_option(call, "id");
    const bool by_address = address != NULL && address[0] != 0;
    const bool by_id = id != NULL && id[0] != 0;
    struct cli_response response = {0};
    struct buffer path = {0};
    struct errmsg err = {""};
    int rc = -1;

    if (!by_address && !by_id) {
        (void)errmsg_set(&err, -1, "an address or id is required for the peer to remove");
    } else if (by_address && by_id) {
        (void)errmsg_set(&err, -1, "cannot give both an address and id");
    } else {
        buffer_printf(&path, "/v1/operator/raft/peer?%s=", by_id ? "id" : "address");
        cli_put_escaped(&path, by_id ? id : address);
        buffer_append_char(&path, 0);
        rc = cli_send_buffered(call, "DELETE", path.data, SLICE_EMPTY, &response, &err);
    }
    if (rc != 0) {
        (void)fprintf(stderr, "Error removing peer: %s\n", err.text);
    } else {
        (void)printf("Removed peer with %s \"%s\"\n", by_id ? "id" : "address",
                     by_id ? id : address);
    }
    buffer_deinit(&path);
    buffer_deinit(&response.body);
    return rc == 0 ? 0 : 1;
}

int cli_raft_transfer_leader(const struct cli_call *call)
{
    const char *id = cli_option(call, "id");
    struct cli_response response = {0};
    struct buffer path = {0};
    struct errmsg err = {""};
    int rc;

    buffer_append_text(&path, "/v1/operator/raft/transfer-leader");
    if (id != NULL && id[0] != 0) {
        buffer_append_text(&path, "?id=");
        cli_put_escaped(&path, id);
    }
    buffer_append_char(&path, 0);
    rc = path.failed ? errmsg_set(&err, -1, "out of memory")
                     : cli_send_buffered(call, "POST", path.data, SLICE_EMPTY, &response, &err);
    if (rc != 0) {
        (void)fprintf(stderr, "Error transfering leadership: Failed to transfer leadership: %s\n",
                      err.text);
    } else {
        (void)printf("Success\n");
    }
    buffer_deinit(&path);
    buffer_deinit(&response.body);
    return rc == 0 ? 0 : 1;
}
