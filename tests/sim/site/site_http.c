/* A blocking HTTP client and server for the models of the site simulator. Each connection carries
 * one request. */

#include <errno.h>
#include <llhttp.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "tests/sim/site/site.h"

enum { CHUNK_BYTES = 4096 };

struct reply {
    struct buffer *body;
    bool complete;
};

static bool await_input(int fd, uint64_t deadline)
{
    while (!net_readable(fd, &deadline)) {
        if (now >= deadline) {
            return false;
        }
        thread_wait(deadline);
    }
    return true;
}

static int reply_on_body(llhttp_t *parser, const char *data, size_t size)
{
    const struct reply *reply = parser->data;

    if (reply->body != NULL) {
        buffer_append(reply->body, data, size);
    }
    return 0;
}

static int reply_on_complete(llhttp_t *parser)
{
    ((struct reply *)parser->data)->complete = true;
    return 0;
}

static int reply_read(int fd, uint64_t deadline, struct buffer *body)
{
    static const llhttp_settings_t settings = {.on_body = reply_on_body,
                                               .on_message_complete = reply_on_complete};
    struct reply reply = {.body = body};
    char chunk[CHUNK_BYTES];
    llhttp_t parser;

    llhttp_init(&parser, HTTP_RESPONSE, &settings);
    parser.data = &reply;
    while (!reply.complete && await_input(fd, deadline)) {
        const ssize_t size = net_read(fd, chunk, sizeof(chunk));

        if (size <= 0 || llhttp_execute(&parser, chunk, (size_t)size) != HPE_OK) {
            break;
        }
    }
    return reply.complete ? parser.status_code : 0;
}

static const char *caller_token(void)
{
    const struct patroni *patroni = site.nodes[process_current()->host->index].patroni;

    return patroni != NULL && patroni->process == process_current() ? TOKEN_PATRONI
                                                                    : TOKEN_MANAGEMENT;
}

int http_call(const struct host *host, const char *method, const char *target, struct slice body,
              uint64_t timeout, struct buffer *response)
{
    const struct sockaddr_in address = net_address(host, PORT_HTTP);
    const uint64_t deadline = now + timeout;
    const int fd = net_open(process_current(), SOCK_STREAM);
    struct buffer request = {0};
    int status = 0;

    if (response != NULL) {
        buffer_clear(response);
    }
    buffer_printf(&request, "%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %zu\r\n", method,
                  target, body.size);
    if (site.acl) {
        buffer_printf(&request, "X-Consul-Token: %s\r\n", caller_token());
    }
    buffer_append_text(&request, "\r\n");
    buffer_append_slice(&request, body);
    net_connect(fd, &address);
    while (net_connected(fd) == -EAGAIN && now < deadline) {
        thread_wait(deadline);
    }
    if (net_write(fd, buffer_slice(&request)) > 0) {
        status = reply_read(fd, deadline, response);
    }
    net_close(fd);
    buffer_deinit(&request);
    return status;
}

void http_serve(uint16_t port,
                int (*status_for)(void *context, struct slice request, struct buffer *body),
                void *context)
{
    const struct sockaddr_in address = net_address(process_current()->host, port);
    const int listener = net_open(process_current(), SOCK_STREAM);
    char text[CHUNK_BYTES];

    (void)net_bind(listener, &address);
    net_listen(listener);
    while (await_input(listener, NEVER)) {
        const int fd = net_accept(listener);
        const ssize_t size = await_input(fd, now + SECOND) ? net_read(fd, text, sizeof(text)) : 0;

        /* The request arrives in a single read. If the socket is readable again, the client has
         * given up and closed the connection, so do not respond. */
        if (size > 0 && !await_input(fd, now)) {
            struct buffer body = {0};
            const int status = status_for(context, slice_from(text, (size_t)size), &body);
            const time_t seconds = time(NULL);
            char date[64];
            struct tm parts;

            (void)strftime(date, sizeof(date), "%a, %d %b %Y %T GMT", gmtime_r(&seconds, &parts));
            (void)snprintf(
                text, sizeof(text),
                "HTTP/1.1 %d -\r\nDate: %s\r\nConnection: close\r\nContent-Length: %zu\r\n\r\n%.*s",
                status, date, body.size, (int)body.size, body.size > 0 ? body.data : "");
            buffer_deinit(&body);
            (void)net_write(fd, slice_from_text(text));
        }
        net_close(fd);
    }
}
