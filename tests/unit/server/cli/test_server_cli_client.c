/* Tests how CLI commands connect to the agent, and the errors that they print when they cannot. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <arpa/inet.h>
#include <fcntl.h>
#include <openssl/pem.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/slice.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "tests/unit/support/tls_fixture.h"
#include "tests/unit/support/unit.h"

/* Fills `call` with the connection options in `pairs` (name, value). A pair whose value is NULL is
 * skipped. */
static void name_server(struct cli_call *call, const char *const pairs[][2], size_t count)
{
    static const struct cli_command command = {.name = "test"};

    *call = (struct cli_call){.command = &command};
    for (size_t i = 0; i < count; i++) {
        const struct cli_option *option = cli_client_options;

        while (strcmp(option->name, pairs[i][0]) != 0) {
            option++;
        }
        if (pairs[i][1] != NULL) {
            call->given[call->given_count++] = (struct cli_given){option, pairs[i][1]};
        }
    }
}

static void send_request(const char *address, struct errmsg *err)
{
    const char *const pairs[][2] = {{"http-addr", address}};
    struct cli_response response = {0};
    struct cli_call call;

    name_server(&call, pairs, 1);
    assert_int_equal(cli_send_buffered(&call, "GET", "/v1/kv/a", SLICE_EMPTY, &response, err), -1);
    buffer_deinit(&response.body);
}

static void a_socket_that_cannot_be_reached_is_named_with_the_reason(void **state)
{
    static const struct {
        const char *path;
        size_t more; /* number of letters appended to `path` */
        const char *reason;
    } cases[] = {
        {"/nowhere/", 10, "connect: no such file or directory"},
        /* the longest path that fits in a sockaddr_un */
        {"/nowhere/", 98, "connect: no such file or directory"},
        {"/nowhere/", 99, "connect: name too long"},
        {"/nowhere/", 180, "connect: name too long"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char address[256];
        struct errmsg err = {""};
        int size = snprintf(address, sizeof(address), "unix://%s", cases[i].path);

        memset(address + size, 'a', cases[i].more);
        address[(size_t)size + cases[i].more] = 0;
        send_request(address, &err);
        if (strstr(err.text, cases[i].reason) == NULL ||
            strstr(err.text, "dial unix /nowhere/aaa") == NULL) {
            fail_msg("%zu: %s", i, err.text);
        }
    }
}

/* When socket() fails because no file descriptor is free, the error must name that cause.
 * Regression test: the error used to be "connect: Success". */
static void a_socket_that_cannot_be_created_is_reported_with_the_reason(void **state)
{
    struct rlimit limit;
    struct errmsg err = {""};

    (void)state;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &limit), 0);
    const struct rlimit none = {.rlim_cur = 0, .rlim_max = limit.rlim_max};

    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    send_request("127.0.0.1:1", &err);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    assert_non_null(strstr(err.text, "too many open files"));
}

/* The -http-addr option accepts the same forms of address as Consul's Go client. No server is
 * listening, so each case checks the resulting error. */
static void an_address_is_parsed_as_in_go(void **state)
{
    static const struct {
        const char *address, *expected;
    } cases[] = {
        /* An address without a port is accepted (the port defaults to 80), so only the lookup
         * fails. */
        {"[::1%nowhere0]", "lookup ::1%nowhere0: "},
        {":1", "dial tcp :1: connect: connection refused"},
        {"http://127.0.0.1:1", "dial tcp 127.0.0.1:1: connect: connection refused"},
        {"tcp://127.0.0.1:1", "Unknown protocol scheme: tcp"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};

        send_request(cases[i].address, &err);
        if (strstr(err.text, cases[i].expected) == NULL) {
            fail_msg("%s: %s", cases[i].address, err.text);
        }
    }
}

/* The flags of `operator autopilot set-config` must accept the same values as in Go. There is no
 * server, so every command fails, and a connection error ("dial unix") shows that the value was
 * accepted. Regression test: -cleanup-dead-servers=1 was rejected, and a number that overflows 64
 * bits was read as the maximum value. */
static void autopilot_flags_accept_the_same_values_as_go(void **state)
{
    static char address[] = "-http-addr=unix:///nowhere";
    static char program[] = "consul", group[] = "operator", kind[] = "autopilot";
    static char set[] = "set-config";
    static const struct {
        const char *flag;
        bool taken;
    } cases[] = {
        {"-cleanup-dead-servers=1", true},    {"-cleanup-dead-servers=F", true},
        {"-cleanup-dead-servers=yes", false}, {"-max-trailing-logs=0x10", true},
        {"-max-trailing-logs=250", true},     {"-max-trailing-logs=-1", false},
        {"-max-trailing-logs=0x", false},     {"-max-trailing-logs=99999999999999999999", false},
        {"-last-contact-threshold=5", false}, {"-last-contact-threshold=5s", true},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char flag[64];
        char *argv[] = {program, group, kind, set, flag, address};
        char *text = NULL;
        size_t size;
        FILE *errors = stderr;

        (void)snprintf(flag, sizeof(flag), "%s", cases[i].flag);
        stderr = open_memstream(&text, &size);
        const int status = cli_run(cli_commands, 6, argv);
        (void)fclose(stderr);
        stderr = errors;
        assert_int_equal(status, 1);
        if ((strstr(text, "dial unix") != NULL) != cases[i].taken) {
            fail_msg("%s: %s", flag, text);
        }
        free(text);
    }
}

/* --- HTTPS --- */

enum { LONG_BYTES = 3 * 1000 * 1000 };

/* A child process that serves HTTPS and requires a client certificate. It responds to GET with
 * LONG_BYTES copies of 'g', and to PUT with the size of the request body. */
struct https {
    pid_t pid;
    char address[64];
    char directory[32], certificate[64], key[64];
};

static void https_response(SSL *ssl)
{
    static char bytes[LONG_BYTES + 100000];
    size_t size = 0, count;
    int head;

    while (SSL_read_ex(ssl, bytes + size, sizeof(bytes) - 1 - size, &count) == 1) {
        size += count;
        bytes[size] = 0;
        if (bytes[0] == 'G' || strcmp(bytes + size - 5, "0\r\n\r\n") == 0) {
            break;
        }
    }
    if (bytes[0] != 'G') {
        count = 0;
        for (size_t i = 0; i < size; i++) {
            count += bytes[i] == 'p' ? 1 : 0;
        }
        head = snprintf(bytes, sizeof(bytes), "HTTP/1.1 200 OK\r\n\r\n%zu", count);
        (void)SSL_write(ssl, bytes, head);
    } else {
        head = snprintf(bytes, sizeof(bytes), "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n",
                        LONG_BYTES);
        memset(bytes + head, 'g', LONG_BYTES);
        (void)SSL_write(ssl, bytes, head + LONG_BYTES);
    }
    (void)SSL_shutdown(ssl);
}

static void https_serve(int listener, SSL_CTX *context)
{
    for (;;) {
        const int fd = accept(listener, NULL, NULL);
        SSL *ssl = SSL_new(context);

        (void)SSL_set_fd(ssl, fd);
        if (SSL_accept(ssl) == 1) {
            https_response(ssl);
        }
        SSL_free(ssl);
        (void)close(fd);
    }
}

static void https_open(struct https *https)
{
    struct sockaddr_in name = {.sin_family = AF_INET};
    socklen_t size = sizeof(name);
    struct tls_peer peer;
    const int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    (void)strcpy(https->directory, "/tmp/https-XXXXXX");
    assert_non_null(mkdtemp(https->directory));
    (void)snprintf(https->certificate, sizeof(https->certificate), "%s/cert", https->directory);
    (void)snprintf(https->key, sizeof(https->key), "%s.key", https->directory);
    tls_peer_open(&peer, "localhost");
    FILE *file = fopen(https->certificate, "we");
    assert_int_equal(PEM_write_X509(file, peer.certificate), 1);
    assert_int_equal(fclose(file), 0);
    file = fopen(https->key, "we");
    assert_int_equal(PEM_write_PrivateKey(file, peer.key, NULL, NULL, 0, NULL, NULL), 1);
    assert_int_equal(fclose(file), 0);
    assert_int_equal(SSL_CTX_load_verify_file(peer.context, https->certificate), 1);
    SSL_CTX_set_verify(peer.context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(bind(listener, (struct sockaddr *)&name, size), 0);
    assert_int_equal(listen(listener, 8), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&name, &size), 0);
    (void)snprintf(https->address, sizeof(https->address), "https://localhost:%u",
                   (unsigned)ntohs(name.sin_port));
    https->pid = fork();
    assert_true(https->pid >= 0);
    if (https->pid == 0) {
        (void)signal(SIGPIPE, SIG_IGN);
        https_serve(listener, peer.context);
    }
    (void)close(listener);
    tls_peer_shut(&peer);
}

static void https_shut(struct https *https)
{
    assert_int_equal(kill(https->pid, SIGKILL), 0);
    assert_int_equal(waitpid(https->pid, NULL, 0), https->pid);
    assert_int_equal(unlink(https->certificate), 0);
    assert_int_equal(unlink(https->key), 0);
    assert_int_equal(rmdir(https->directory), 0);
}

static void https_uses_the_certificates_named_in_the_environment(void **state)
{
    static const struct {
        const char *name;
        /* Whether the client is given a CA file (`with_ca`), a CA directory (`directory`) and a
         * client certificate (`own`). */
        bool with_ca, directory, own;
        const char *server_name, *verify, *problem;
    } cases[] = {
        {"all is known", true, false, true, NULL, NULL, NULL},
        {"from a folder", false, true, true, NULL, "1", NULL},
        {"nobody asks", false, false, true, NULL, "false", NULL},
        {"unknown authority", false, false, true, NULL, NULL, "x509: "},
        {"a line end from Windows", false, false, true, NULL, "true\r", "x509: "},
        {"blanks around a name", true, false, true, " localhost\r", NULL, NULL},
        {"another name", true, false, true, "elsewhere", NULL, "x509: "},
        {"nothing to show", true, false, false, NULL, NULL, "tls: "},
    };
    struct https https;

    (void)state;
    https_open(&https);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const char *const pairs[][2] = {
            {"http-addr", https.address},
            {"ca-file", cases[i].with_ca ? https.certificate : NULL},
            {"client-cert", cases[i].own ? https.certificate : NULL},
            {"tls-server-name", cases[i].server_name},
        };
        struct cli_call call;
        struct cli_response response;
        struct errmsg err = {""};

        print_message("  %s\n", cases[i].name);
        name_server(&call, pairs, sizeof(pairs) / sizeof(pairs[0]));
        (void)setenv("CONSUL_CAPATH", cases[i].directory ? https.directory : "", 1);
        (void)setenv("CONSUL_CLIENT_KEY", cases[i].own ? https.key : "", 1);
        (void)setenv("CONSUL_HTTP_SSL_VERIFY", cases[i].verify == NULL ? "" : cases[i].verify, 1);
        const int rc = cli_send_buffered(&call, "GET", "/", SLICE_EMPTY, &response, &err);
        if (cases[i].problem == NULL) {
            assert_string_equal(err.text, "");
            assert_int_equal(response.body.size, LONG_BYTES);
        } else if (rc == 0 || strstr(err.text, cases[i].problem) == NULL ||
                   strncmp(err.text, "Get \"https://localhost:", 23) != 0) {
            fail_msg("%s", err.text);
        }
        buffer_deinit(&response.body);
    }
    (void)unsetenv("CONSUL_CAPATH");
    (void)unsetenv("CONSUL_CLIENT_KEY");
    (void)unsetenv("CONSUL_HTTP_SSL_VERIFY");
    https_shut(&https);
}

static void long_bodies_are_streamed_from_and_to_files(void **state)
{
    struct https https;
    struct cli_response response;
    struct errmsg err = {""};
    char *bytes = malloc(LONG_BYTES);
    FILE *from = tmpfile(), *to = tmpfile();

    (void)state;
    https_open(&https);
    const char *const pairs[][2] = {
        {"http-addr", https.address},
        {"ca-file", https.certificate},
        {"client-cert", https.certificate},
        {"client-key", https.key},
    };
    struct cli_call call;

    name_server(&call, pairs, sizeof(pairs) / sizeof(pairs[0]));
    memset(bytes, 'p', LONG_BYTES);
    assert_int_equal(pwrite(fileno(from), bytes, LONG_BYTES, 0), LONG_BYTES);
    const struct cli_request put = {
        .method = "PUT", .path = "/", .body_fd = fileno(from), .response_fd = -1};
    assert_int_equal(cli_send(&call, &put, &response, &err), 0);
    assert_true(slice_equal(buffer_slice(&response.body), SLICE_LITERAL("3000000")));
    buffer_deinit(&response.body);

    const struct cli_request get = {
        .method = "GET", .path = "/", .body_fd = -1, .response_fd = fileno(to)};
    assert_int_equal(cli_send(&call, &get, &response, &err), 0);
    assert_int_equal(response.body.size, 0);
    buffer_deinit(&response.body);
    assert_int_equal(lseek(fileno(to), 0, SEEK_END), LONG_BYTES);
    assert_int_equal(pread(fileno(to), bytes, LONG_BYTES, 0), LONG_BYTES);
    for (size_t i = 0; i < LONG_BYTES; i++) {
        assert_int_equal(bytes[i], 'g');
    }
    free(bytes);
    (void)fclose(from);
    (void)fclose(to);
    https_shut(&https);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_socket_that_cannot_be_created_is_reported_with_the_reason),
        cmocka_unit_test(a_socket_that_cannot_be_reached_is_named_with_the_reason),
        cmocka_unit_test(an_address_is_parsed_as_in_go),
        cmocka_unit_test(autopilot_flags_accept_the_same_values_as_go),
        cmocka_unit_test(https_uses_the_certificates_named_in_the_environment),
        cmocka_unit_test(long_bodies_are_streamed_from_and_to_files),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
