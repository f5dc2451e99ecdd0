/* The `operator raft` commands, which list and remove Raft peers and transfer leadership. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

/* --- list-peers --- */

/* Appends the cells "Commit Index" and "Trails Leader By". Consul 1.8 reports no index, and there
 * may be no leader. The cells then show "-", because 0 would be good news. */
static void raft_put_progress(struct buffer *table, const json_t *server, const json_t *leader)
{
    const uint64_t index = json_get_u64(server, "LastIndex");
    const uint64_t leader_index = json_get_u64(leader, "LastIndex");
    char index_text[24] = "-", lag_text[32] = "-";

    if (json_object_get(server, "LastIndex") != NULL) {
        (void)snprintf(index_text, sizeof(index_text), "%" PRIu64, index);
    }
    if (server != leader && leader_index > 0 && index <= leader_index) {
        const uint64_t lag = leader_index - index;

        (void)snprintf(lag_text, sizeof(lag_text), "%" PRIu64 " commit%s", lag,
                       lag == 1 ? "" : "s");
    }
    cli_put_cell(table, index_text);
    cli_put_cell(table, lag_text);
}

static void raft_print_servers(const struct cli_call *call, const json_t *servers)
{
    static const char *const heads[] = {
        "Node",  "ID",           "Address",      "State",
        "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"};
    const size_t columns = ARRAY_COUNT(heads);
    const json_t *leader = NULL;
    struct buffer table = {0};

    for (size_t i = 0; i < json_array_size(servers); i++) {
        if (json_is_true(json_object_get(json_array_get(servers, i), "Leader"))) {
            leader = json_array_get(servers, i);
        }
    }
    for (size_t i = 0; i < columns; i++) {
        cli_put_cell(&table, heads[i]);
    }
    for (size_t i = 0; i < json_array_size(servers); i++) {
        const json_t *server = json_array_get(servers, i);
        const char *protocol = json_get_text(server, "ProtocolVersion");

        cli_put_cell(&table, json_get_text(server, "Node"));
        cli_put_cell(&table, json_get_text(server, "ID"));
        cli_put_cell(&table, json_get_text(server, "Address"));
        cli_put_cell(&table,
                     json_is_true(json_object_get(server, "Leader")) ? "leader" : "follower");
        cli_put_cell(&table, json_is_true(json_object_get(server, "Voter")) ? "true" : "false");
        cli_put_cell(&table, protocol[0] != 0 ? protocol : "<=1");
        raft_put_progress(&table, server, leader);
    }
    cli_print_table(call, &table, columns);
    buffer_deinit(&table);
}

int cli_raft_list_peers(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *root = cli_fetch(call, "/v1/operator/raft/configuration", &err);

    if (root == NULL) {
        return cli_fail("Error getting peers: Failed to retrieve raft configuration: %s", err.text);
    }
    raft_print_servers(call, json_object_get(root, "Servers"));
    json_decref(root);
    return 0;
}

/* --- remove-peer, transfer-leader --- */

int cli_raft_remove_peer(const struct cli_call *call)
{
    const char *address = cli_option_text(call, "address");
    const char *id = cli_option_text(call, "id");
    const char *kind = id != NULL ? "id" : "address";
    const char *peer = id != NULL ? id : address;
    struct buffer path = {0};
    struct errmsg err = {""};

    if (peer == NULL) {
        return cli_fail("Error removing peer: an address or id is required for the peer to remove");
    }
    if (address != NULL && id != NULL) {
        return cli_fail("Error removing peer: cannot give both an address and id");
    }
    buffer_printf(&path, "/v1/operator/raft/peer?%s=", kind);
    cli_put_escaped(&path, peer);
    if (cli_write(call, "DELETE", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error removing peer: %s", err.text);
    }
    cli_printf("Removed peer with %s \"%s\"\n", kind, peer);
    return 0;
}

int cli_raft_transfer_leader(const struct cli_call *call)
{
    const char *id = cli_option(call, "id");
    struct buffer path = {0};
    struct errmsg err = {""};

    buffer_append_text(&path, "/v1/operator/raft/transfer-leader");
    if (id != NULL && id[0] != 0) {
        buffer_append_text(&path, "?id=");
        cli_put_escaped(&path, id);
    }
    if (cli_write(call, "POST", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error transfering leadership: Failed to transfer leadership: %s",
                        err.text);
    }
    cli_printf("Success\n");
    return 0;
}
