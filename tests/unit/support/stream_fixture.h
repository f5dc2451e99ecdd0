#ifndef TESTS_UNIT_SUPPORT_STREAM_FIXTURE_H
#define TESTS_UNIT_SUPPORT_STREAM_FIXTURE_H

/* Fixture with two streams on one event loop that are connected over loopback, with or without TLS.
 * Include this file after <cmocka.h>. */

#include <openssl/pem.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/net/stream.h"
#include "server/net/tls.h"
#include "tests/unit/support/tls_fixture.h"

/* Marks a helper function that some test programs do not use. */
#define HELPER __attribute__((unused)) static

enum { READ_BUFFER_BYTES = 64 * 1024 };

/* One end of the connection, and the events that it has seen. */
struct end {
    struct stream stream;
    struct buffer in;
    size_t read_buffer_bytes; /* buffer size offered for each read */
    bool stops;               /* if set, reading stops after each read until the test restarts it */
    bool up;                  /* connected, and the TLS handshake (if any) is complete */
    unsigned closed;          /* number of on_close calls */
    int status;               /* the last error, or UV_EOF */
    struct tls *tls;          /* TLS session to start once connected */
};

struct pair {
    uv_loop_t loop;
    struct stream_listener listener;
    bool listener_closed;
    struct end client, server;
    struct tls_context *context; /* NULL for a connection without TLS */
    char directory[32];
};

static struct end *end_of(struct stream *stream)
{
    return stream->context;
}

static void end_on_connect(struct stream *stream, int status)
{
    struct end *end = end_of(stream);

    end->status = status;
    if (status == 0 && end->tls != NULL) {
        assert_int_equal(stream_secure(stream, end->tls), 0);
        end->tls = NULL;
    } else {
        end->up = status == 0;
    }
}

static void end_on_secure(struct stream *stream, int status)
{
    end_of(stream)->status = status;
    end_of(stream)->up = status == 0;
}

static uv_buf_t end_on_alloc(struct stream *stream)
{
    struct end *end = end_of(stream);

    return uv_buf_init(buffer_reserve(&end->in, end->read_buffer_bytes),
                       (unsigned)end->read_buffer_bytes);
}

static void end_on_read(struct stream *stream, ssize_t count)
{
    struct end *end = end_of(stream);

    if (count < 0) {
        end->status = (int)count;
        return;
    }
    end->in.size += (size_t)count;
    if (end->stops) {
        stream_read_stop(stream);
    }
}

static void end_on_close(struct stream *stream)
{
    end_of(stream)->closed++;
}

static const struct stream_handlers end_handlers = {
    .on_connect = end_on_connect,
    .on_secure = end_on_secure,
    .on_alloc = end_on_alloc,
    .on_read = end_on_read,
    .on_close = end_on_close,
};

/* Runs the event loop until the condition holds. */
#define loop_until(loop, condition)                                                                \
    do {                                                                                           \
        while (!(condition)) {                                                                     \
            (void)uv_run(loop, UV_RUN_ONCE);                                                       \
        }                                                                                          \
    } while (0)

static void pair_on_connection(struct stream_listener *listener, int status)
{
    struct pair *pair = listener->context;
    struct end *server = &pair->server;

    assert_int_equal(status, 0);
    assert_int_equal(stream_accept(listener, &server->stream, &end_handlers, server), 0);
    end_on_connect(&server->stream, 0);
}

static void pair_on_listener_closed(struct stream_listener *listener)
{
    ((struct pair *)listener->context)->listener_closed = true;
}

/* Creates a TLS context with a self-signed certificate for `name`. That certificate is also the
 * only CA that the context trusts. Free the result with tls_context_free. */
HELPER struct tls_context *pair_context(struct pair *pair, const char *name)
{
    char certificate[64], key[64];
    struct tls_context *context = NULL;
    struct tls_peer peer;
    struct errmsg err = {""};

    (void)snprintf(certificate, sizeof(certificate), "%s/certificate", pair->directory);
    (void)snprintf(key, sizeof(key), "%s/key", pair->directory);
    tls_peer_open(&peer, name);
    FILE *file = fopen(certificate, "we");
    assert_int_equal(PEM_write_X509(file, peer.certificate), 1);
    assert_int_equal(fclose(file), 0);
    file = fopen(key, "we");
    assert_int_equal(PEM_write_PrivateKey(file, peer.key, NULL, NULL, 0, NULL, NULL), 1);
    assert_int_equal(fclose(file), 0);
    tls_peer_shut(&peer);
    const struct tls_options options = {
        .ca_file = certificate, .certificate_file = certificate, .key_file = key};
    if (tls_context_new(&options, &context, &err) != 0) {
        fail_msg("%s", err.text);
    }
    assert_int_equal(unlink(certificate), 0);
    assert_int_equal(unlink(key), 0);
    return context;
}

/* Sets up the event loop and the listener, but does not connect. */
HELPER void pair_init(struct pair *pair)
{
    struct sockaddr_storage address;

    memset(pair, 0, sizeof(*pair));
    (void)strcpy(pair->directory, "/tmp/stream-XXXXXX");
    assert_non_null(mkdtemp(pair->directory));
    assert_int_equal(uv_loop_init(&pair->loop), 0);
    assert_int_equal(stream_address("127.0.0.1", 0, &address), 0);
    pair->listener.context = pair;
    pair->listener.on_connection = pair_on_connection;
    pair->listener.on_close = pair_on_listener_closed;
    assert_int_equal(
        stream_listen(&pair->listener, &pair->loop, (const struct sockaddr *)&address, 8), 0);
    pair->client.read_buffer_bytes = pair->server.read_buffer_bytes = READ_BUFFER_BYTES;
}

HELPER void pair_connect(struct pair *pair)
{
    struct sockaddr_storage address;

    assert_int_equal(stream_address("127.0.0.1", stream_listener_port(&pair->listener), &address),
                     0);
    assert_int_equal(stream_connect(&pair->client.stream, &pair->loop,
                                    (const struct sockaddr *)&address, &end_handlers,
                                    &pair->client),
                     0);
}

HELPER void pair_open(struct pair *pair, bool secure)
{
    pair_init(pair);
    if (secure) {
        pair->context = pair_context(pair, "localhost");
        pair->client.tls = tls_client_new(pair->context, "localhost", false);
        pair->server.tls = tls_server_new(pair->context, TLS_CALLERS_ANY);
    }
    pair_connect(pair);
    loop_until(&pair->loop, pair->client.up && pair->server.up);
}

/* Closes both streams and the listener, and checks that no handle is left open. */
HELPER void pair_shut(struct pair *pair)
{
    stream_close(&pair->client.stream);
    stream_close(&pair->server.stream);
    stream_listener_close(&pair->listener);
    (void)uv_run(&pair->loop, UV_RUN_DEFAULT);
    assert_true(pair->listener_closed);
    assert_int_equal(pair->client.closed, 1);
    assert_in_range(pair->server.closed, 0, 1);
    assert_int_equal(uv_loop_close(&pair->loop), 0);
    tls_context_free(pair->context);
    tls_session_free(pair->client.tls);
    tls_session_free(pair->server.tls);
    buffer_deinit(&pair->client.in);
    buffer_deinit(&pair->server.in);
    assert_int_equal(rmdir(pair->directory), 0);
}

#endif
