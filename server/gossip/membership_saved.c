/* Saves the known members in data_dir/serf, and loads them at the next start. */

#include "server/gossip/membership.h"

#include "kv/util/hash.h"
#include "server/gossip/membership_internal.h"
#include "server/gossip/serf_dir.h"
#include "server/gossip/serf_snapshot.h"
#include "server/net/address.h"

void membership_put_peer(struct buffer *out, const char *id, const char *name, const char *address,
                         uint16_t port)
{
    buffer_printf(out, SERF_PEER_PREFIX "%s %s %s %u\n", id, name, address, port);
}

static void remember_server(struct buffer *text, const char *prefix, const struct member *server)
{
    buffer_printf(text, "%s%s %s %s %u\n", prefix, uuid_text(&server->id).text, server->name,
                  server->address, server->server_port);
}

void membership_save_members(struct membership *membership)
{
    struct buffer text = {0};
    char endpoint[96];

    for (size_t i = 1; i < membership->member_index.shown_count; i++) {
        const struct member *member = &membership->member_index.shown[i]->member;

        if (member->status != MEMBER_LEFT) {
            link_endpoint(endpoint, sizeof(endpoint), member->address, member->serf_port);
            buffer_printf(&text, "alive: %s %s\n", member->name, endpoint);
            if (member->server_port != 0) {
                remember_server(&text, SERF_SERVER_PREFIX, member);
            }
        }
    }
    for (size_t i = 0; i < membership->saved_server_count && text.size > 0; i++) {
        remember_server(&text, SERF_SERVER_PREFIX, &membership->saved_servers[i]);
    }
    const bool has_joined = text.size > 0;

    if (has_joined) {
        membership_confirm_keys(membership);
    }
    if (membership->left) {
        buffer_append_text(&text, "leave\n");
    }
    /* If no other member is known, keep the old file, because its addresses may still help this
     * node to rejoin after a restart. */
    if (text.size > 0) {
        for (size_t i = 0; i < membership->peer_count; i++) {
            remember_server(&text, SERF_PEER_PREFIX, &membership->peers[i]);
        }
        /* An address that has reached no member may be a wrong guess, and must not be kept. */
        if (has_joined) {
            buffer_printf(&text, SERF_SELF_PREFIX "%s\n", membership->identity.address);
        }
        binding_save(&membership->client.binding, &text);
        buffer_printf(&text, "event-clock: %llu\n",
                      (unsigned long long)gossip_event_clock(pool_gossip(membership->pool)) - 1);
        serf_dir_write(membership->dir, SERF_FILE_MEMBERS, &text);
        membership->remembered_ms = uv_now(membership->loop);
    }
    membership->remember_ms = 0;
}

/* Reads the servers on the lines of one kind into `out`, and returns their number. Sets `*left` if
 * this member has left. */
static size_t read_servers(const struct membership *membership, struct slice snapshot,
                           enum serf_record_kind kind, struct member out[SAVED_SERVERS_MAX],
                           bool *left)
{
    struct serf_record record;
    uint16_t serf_port = membership->identity.serf_port;
    char host[sizeof(membership->identity.address)];
    char endpoint[96];
    size_t count = 0;

    while (serf_snapshot_next(&snapshot, &record)) {
        struct member server = {.id = record.id,
                                .serf_port = serf_port,
                                .server_port = record.port,
                                .status = kind == SERF_RECORD_PEER ? MEMBER_ALIVE : MEMBER_FAILED};

        *left |= record.kind == SERF_RECORD_LEAVE;
        /* The line before that of a server has its gossip port. */
        if (record.kind == SERF_RECORD_ALIVE &&
            slice_copy_text(record.address, endpoint, sizeof(endpoint))) {
            (void)address_parse(endpoint, serf_port, host, sizeof(host), &serf_port);
        } else if (record.kind == kind && count < SAVED_SERVERS_MAX &&
                   slice_copy_text(record.name, server.name, sizeof(server.name)) &&
                   slice_copy_text(record.address, server.address, sizeof(server.address))) {
            out[count++] = server;
        }
    }
    return count;
}

static void load_servers(struct membership *membership, struct slice snapshot,
                         const struct membership_options *options)
{
    bool left = false;

    membership->scanned_server_count =
        read_servers(membership, snapshot, SERF_RECORD_SERVER, membership->saved_servers, &left);
    const bool stays_away = left && !options->rejoin_after_leave;

    if (!stays_away) {
        membership->saved_server_count = membership->scanned_server_count;
    }
    if (options->acls && (!stays_away || options->join_count > 0)) {
        membership->peer_count =
            read_servers(membership, snapshot, SERF_RECORD_PEER, membership->peers, &left);
    }
}

void membership_confirm_servers(struct membership *membership, struct slice text)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, text);
    bool left = false;

    membership->peer_count =
        read_servers(membership, text, SERF_RECORD_PEER, membership->peers, &left);
    if (hash != membership->peers_hash) {
        membership->peers_hash = hash;
        membership_save_now(membership);
    }
}

size_t membership_peers(const struct membership *membership, const struct member **out)
{
    *out = membership->peers;
    return membership->peer_count;
}

size_t membership_saved_servers(const struct membership *membership, const struct member **out)
{
    *out = membership->saved_servers;
    return membership->saved_server_count;
}

void membership_load_members(struct membership *membership,
                             const struct membership_options *options, struct buffer *known,
                             size_t *known_count, uint64_t *event_clock)
{
    struct buffer text = {0};

    if (membership->dir != NULL) {
        serf_dir_read_snapshot(membership->dir, &text);
        *known_count =
            serf_dir_read_members(membership->dir, options->rejoin_after_leave, known, event_clock);
    }
    if (membership->identity.server_port == 0) {
        membership_client_init(membership, options, buffer_slice(&text));
    } else {
        membership_server_init(membership, options);
    }
    load_servers(membership, buffer_slice(&text), options);
    buffer_deinit(&text);
}
