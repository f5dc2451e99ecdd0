/* Finds this node's previous address in data_dir/serf, or in a server's list of members. */

#include "server/gossip/previous_address.h"

#include <poll.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/gossip/pool.h"
#include "server/gossip/serf_dir.h"
#include "server/gossip/serf_snapshot.h"

enum { READ_BYTES = 64 * 1024 };

static enum previous_address read_saved(const struct serf_dir *dir, char out[INET6_ADDRSTRLEN])
{
    enum previous_address result = PREVIOUS_ADDRESS_NONE;
    struct buffer text = {0};
    struct serf_record record;

    serf_dir_read_snapshot(dir, &text);
    for (struct slice rest = buffer_slice(&text); serf_snapshot_next(&rest, &record);) {
        if (record.kind == SERF_RECORD_SELF &&
            slice_copy_text(record.address, out, INET6_ADDRSTRLEN)) {
            result = PREVIOUS_ADDRESS_FOUND;
            break;
        }
        if (record.kind == SERF_RECORD_ALIVE) {
            result = PREVIOUS_ADDRESS_UNKNOWN;
        }
    }
    buffer_deinit(&text);
    return result;
}

/* Returns false if the socket has none of the `events` before the monotonic time `end_ms`. */
static bool socket_wait(int fd, short events, uint64_t end_ms)
{
    const uint64_t left_ms = duration_until_ms(end_ms, uv_hrtime() / NS_PER_MS);

    return left_ms > 0 && poll(&(struct pollfd){.fd = fd, .events = events}, 1, (int)left_ms) == 1;
}

/* Sends a gossip request over a connecting socket. Returns true once `response` is complete. */
static bool socket_exchange(int fd, struct slice request, struct buffer *response)
{
    const uint64_t end_ms = uv_hrtime() / NS_PER_MS + PREVIOUS_ADDRESS_SERVER_MS;
    struct gossip_scan scan = {0};

    /* The request has less than 100 bytes, so it fits the buffer of a new socket. */
    if (!socket_wait(fd, POLLOUT, end_ms) ||
        send(fd, request.data, request.size, MSG_NOSIGNAL) != (ssize_t)request.size) {
        return false;
    }
    while (!gossip_scan_stream(&scan, buffer_slice(response))) {
        char *space = buffer_reserve(response, READ_BYTES);

        if (space == NULL || response->size > GOSSIP_STREAM_BYTES_MAX ||
            !socket_wait(fd, POLLIN, end_ms)) {
            return false;
        }
        const ssize_t count = recv(fd, space, READ_BYTES, 0);

        if (count <= 0) {
            return false;
        }
        response->size += (size_t)count;
    }
    return true;
}

/* Returns true if the server has sent its list of members. Sets `out` as gossip_peeked_self does.
 */
static bool ask_server(struct gossip *gossip, const struct sockaddr_storage *server,
                       struct gossip_address *out)
{
    const int fd = socket(server->ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    struct buffer request = {0}, response = {0};

    if (fd < 0) {
        return false;
    }
    gossip_peek(gossip, false, SLICE_EMPTY, &request);
    /* If the connection fails, so does the exchange. */
    (void)connect(fd, (const struct sockaddr *)server, sizeof(*server));
    const bool listed = !request.failed && socket_exchange(fd, buffer_slice(&request), &response) &&
                        gossip_peeked_self(gossip, buffer_slice(&response), out);

    (void)close(fd); /* Nothing is left to send. */
    buffer_deinit(&request);
    buffer_deinit(&response);
    return listed;
}

/* Returns a gossip core that can only encrypt and decrypt, or NULL if memory runs out. */
static struct gossip *core_new(const struct previous_address_options *options,
                               const struct serf_dir *dir)
{
    struct gossip_options core = {.name = slice_from_text(options->node_name),
                                  .timing = GOSSIP_TIMING_LAN,
                                  .accept_plain = options->send_plain,
                                  .send_plain = options->send_plain};
    struct errmsg ignored;

    /* The saved keys take precedence. If they are damaged, the start of gossip reports that. */
    if (serf_dir_read_keys(dir, SERF_FILE_KEYS, &core.keyring, &ignored) != 0) {
        core.keyring.count = 0;
    }
    if (core.keyring.count == 0 && options->key.size > 0) {
        core.keyring = (struct gossip_keyring){1, {options->key}};
    }
    random_bytes(core.nonce, sizeof(core.nonce));
    return gossip_new(&core, 0);
}

static enum previous_address ask_servers(const struct previous_address_options *options,
                                         const struct serf_dir *dir, char out[INET6_ADDRSTRLEN])
{
    struct gossip *gossip = core_new(options, dir);
    enum previous_address result = PREVIOUS_ADDRESS_UNKNOWN;

    if (gossip == NULL) {
        return result;
    }
    for (size_t i = 0; i < options->server_count && i < PREVIOUS_ADDRESS_SERVERS_MAX; i++) {
        struct gossip_address address;

        if (!ask_server(gossip, &options->servers[i], &address)) {
            continue;
        }
        if (address.ip_size > 0) {
            /* The call cannot fail, because `out` has room for any address. */
            pool_format_ip(&address, out);
            result = PREVIOUS_ADDRESS_FOUND;
            break;
        }
        /* This server may have just started, so the next one is asked too. */
        result = PREVIOUS_ADDRESS_NONE;
    }
    gossip_free(gossip);
    return result;
}

enum previous_address previous_address_find(const struct previous_address_options *options,
                                            char out[INET6_ADDRSTRLEN])
{
    struct serf_dir *dir;
    struct errmsg ignored; /* The start of gossip reports the same error. */

    if (options->data_dir == NULL ||
        serf_dir_new(options->loop, options->data_dir, false, &dir, &ignored) != 0) {
        return PREVIOUS_ADDRESS_NONE;
    }
    enum previous_address result = read_saved(dir, out);

    if (result == PREVIOUS_ADDRESS_UNKNOWN) {
        result = ask_servers(options, dir, out);
    }
    serf_dir_free(dir);
    return result;
}
