#ifndef TESTS_UNIT_SUPPORT_NAME_SERVER_H
#define TESTS_UNIT_SUPPORT_NAME_SERVER_H

/* A scripted name server on port 53, over UDP and TCP. It runs on the test's event loop. */

#include <arpa/inet.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "tests/unit/support/unit.h"

enum {
    NAME_SERVER_HEADER_BYTES = 12,
    NAME_SERVER_UDP_BYTES = 512,
    NAME_SERVER_A = 1,
    NAME_SERVER_AAAA = 28,
    NAME_SERVER_SERVFAIL = 2,
    NAME_SERVER_NXDOMAIN = 3,
};

struct name_server {
    /* Lines of the form "name address". A name whose address is "-" exists without records, and one
     * whose address is "!" gives SERVFAIL. */
    const char *zone;
    uint8_t rcode;     /* If not 0, the rcode of every response. */
    unsigned drops;    /* The number of queries that are still to be ignored. */
    bool drops_aaaa;   /* AAAA queries are ignored. */
    uint64_t delay_ms; /* The delay of a response over UDP, unless the name does not exist. */

    struct buffer names; /* The name of each A query over UDP, followed by a space. */
    unsigned query_count;
    bool saw_edns;

    unsigned pending; /* The number of delayed responses that have not been sent yet. */
    uv_poll_t udp, listener, connection;
    int udp_fd, listener_fd, connection_fd;
};

struct name_server_reply {
    uv_timer_t timer;
    struct name_server *server;
    struct sockaddr_in client;
    struct buffer message;
};

/* Decodes the question of `query`, and returns the offset of its end. */
static size_t name_server_question(const uint8_t *query, char name[256], unsigned *type)
{
    size_t at = NAME_SERVER_HEADER_BYTES;
    size_t size = 0;

    for (; query[at] != 0; at += 1u + query[at]) {
        size += (size_t)snprintf(name + size, 256 - size, "%s%.*s", size > 0 ? "." : "", query[at],
                                 (const char *)query + at + 1);
    }
    name[size] = '\0';
    *type = query[at + 2];
    return at + 5;
}

/* Builds the response to `query`. The records have a TTL of 18 hours, which invites caching. */
static void name_server_respond(const struct name_server *server, const uint8_t *query,
                                size_t size_max, struct buffer *out)
{
    char name[256], owner[256], text[64];
    unsigned type;
    const size_t question_end = name_server_question(query, name, &type);
    const uint8_t size = type == NAME_SERVER_A ? 4 : 16;
    const uint8_t record[] = {0xc0, 12, 0, (uint8_t)type, 0, 1, 0, 1, 0, 0, 0, size};
    uint8_t header[NAME_SERVER_HEADER_BYTES] = {query[0], query[1], 0x81, 0x80, 0, 1};
    uint8_t address[16];
    bool exists = false;
    int length;

    buffer_append(out, query, question_end);
    for (const char *at = server->zone; sscanf(at, "%255s %63s%n", owner, text, &length) == 2;
         at += length) {
        if (strcasecmp(owner, name) != 0 || server->rcode != 0) {
            continue;
        }
        exists = true;
        if (strcmp(text, "!") == 0) {
            header[3] |= NAME_SERVER_SERVFAIL;
        }
        if (inet_pton(type == NAME_SERVER_A ? AF_INET : AF_INET6, text, address) == 1) {
            buffer_append(out, record, sizeof(record));
            buffer_append(out, address, size);
            header[7]++;
        }
    }
    if (!exists) {
        header[3] |= server->rcode != 0 ? server->rcode : NAME_SERVER_NXDOMAIN;
    }
    if (out->size > size_max) {
        header[2] |= 0x02; /* TC */
        header[7] = 0;
        out->size = question_end;
    }
    memcpy(out->data, header, sizeof(header));
}

static void name_server_on_reply_closed(uv_handle_t *handle)
{
    struct name_server_reply *reply = handle->data;

    reply->server->pending--;
    buffer_deinit(&reply->message);
    free(reply);
}

static void name_server_on_reply_due(uv_timer_t *timer)
{
    const struct name_server_reply *reply = timer->data;

    assert_int_equal(sendto(reply->server->udp_fd, reply->message.data, reply->message.size, 0,
                            (const struct sockaddr *)&reply->client, sizeof(reply->client)),
                     reply->message.size);
    uv_close((uv_handle_t *)timer, name_server_on_reply_closed);
}

static void name_server_reply(struct name_server *server, const uint8_t *query,
                              const struct sockaddr_in *client)
{
    struct name_server_reply *reply = calloc(1, sizeof(*reply));

    assert_non_null(reply);
    *reply = (struct name_server_reply){.server = server, .client = *client};
    name_server_respond(server, query, NAME_SERVER_UDP_BYTES, &reply->message);
    const bool exists = (reply->message.data[3] & 0xf) != NAME_SERVER_NXDOMAIN;

    assert_int_equal(uv_timer_init(server->udp.loop, &reply->timer), 0);
    assert_int_equal(
        uv_timer_start(&reply->timer, name_server_on_reply_due, exists ? server->delay_ms : 0, 0),
        0);
    reply->timer.data = reply;
    server->pending++;
}

static void name_server_on_datagram(uv_poll_t *poll, int status, int events)
{
    struct name_server *server = poll->data;
    uint8_t query[NAME_SERVER_UDP_BYTES];
    struct sockaddr_in client = {0};
    socklen_t client_size = sizeof(client);
    char name[256];
    unsigned type;

    (void)events;
    assert_int_equal(status, 0);
    assert_true(recvfrom(server->udp_fd, query, sizeof(query), 0, (struct sockaddr *)&client,
                         &client_size) > NAME_SERVER_HEADER_BYTES);
    (void)name_server_question(query, name, &type);
    server->query_count++;
    server->saw_edns |= query[11] != 0;
    if (type == NAME_SERVER_A) {
        buffer_printf(&server->names, "%s ", name);
    }
    if (server->drops > 0) {
        server->drops--;
    } else if (type == NAME_SERVER_A || !server->drops_aaaa) {
        name_server_reply(server, query, &client);
    }
}

static void name_server_hang_up(struct name_server *server)
{
    if (server->connection_fd >= 0) {
        uv_close((uv_handle_t *)&server->connection, NULL);
        assert_int_equal(close(server->connection_fd), 0);
        server->connection_fd = -1;
    }
}

/* Relies on the client to write each query with one call. */
static void name_server_on_stream(uv_poll_t *poll, int status, int events)
{
    struct name_server *server = poll->data;
    uint8_t query[NAME_SERVER_UDP_BYTES];
    struct buffer response = {0};
    uint16_t length;

    (void)events;
    if (status != 0 || recv(server->connection_fd, &length, 2, 0) != 2) {
        name_server_hang_up(server);
        return;
    }
    assert_int_equal(recv(server->connection_fd, query, ntohs(length), 0), ntohs(length));
    name_server_respond(server, query, UINT16_MAX, &response);
    length = htons((uint16_t)response.size);
    assert_int_equal(send(server->connection_fd, &length, 2, 0), 2);
    assert_int_equal(send(server->connection_fd, response.data, response.size, 0), response.size);
    buffer_deinit(&response);
}

static void name_server_poll(struct name_server *server, uv_loop_t *loop, uv_poll_t *poll, int fd,
                             uv_poll_cb callback)
{
    assert_int_equal(uv_poll_init(loop, poll, fd), 0);
    assert_int_equal(uv_poll_start(poll, UV_READABLE, callback), 0);
    poll->data = server;
}

static void name_server_on_connection(uv_poll_t *poll, int status, int events)
{
    struct name_server *server = poll->data;

    (void)events;
    assert_int_equal(status, 0);
    assert_int_equal(server->connection_fd, -1);
    server->connection_fd = accept(server->listener_fd, NULL, NULL);
    name_server_poll(server, poll->loop, &server->connection, server->connection_fd,
                     name_server_on_stream);
}

static int name_server_bind(const char *ip, int type)
{
    const int fd = socket(AF_INET, type, 0);
    const int on = 1;
    struct sockaddr_in address;

    assert_int_equal(uv_ip4_addr(ip, 53, &address), 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)), 0);
    assert_int_equal(bind(fd, (const struct sockaddr *)&address, sizeof(address)), 0);
    return fd;
}

static void name_server_start(struct name_server *server, uv_loop_t *loop, const char *ip)
{
    *server = (struct name_server){.zone = "",
                                   .udp_fd = name_server_bind(ip, SOCK_DGRAM),
                                   .listener_fd = name_server_bind(ip, SOCK_STREAM),
                                   .connection_fd = -1};
    assert_int_equal(listen(server->listener_fd, 4), 0);
    name_server_poll(server, loop, &server->udp, server->udp_fd, name_server_on_datagram);
    name_server_poll(server, loop, &server->listener, server->listener_fd,
                     name_server_on_connection);
}

/* Waits for the delayed responses. The event loop must run once more afterwards. */
static void name_server_stop(struct name_server *server)
{
    while (server->pending > 0) {
        (void)uv_run(server->udp.loop, UV_RUN_ONCE);
    }
    name_server_hang_up(server);
    uv_close((uv_handle_t *)&server->udp, NULL);
    uv_close((uv_handle_t *)&server->listener, NULL);
    assert_int_equal(close(server->udp_fd), 0);
    assert_int_equal(close(server->listener_fd), 0);
    buffer_deinit(&server->names);
}

#endif
