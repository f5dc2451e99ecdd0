/* Tests which certificates a TLS stream trusts, and how it handles invalid data. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "tests/unit/support/stream_fixture.h"
#include "tests/unit/support/unit.h"

static void a_certificate_is_trusted_if_ca_and_name_match_or_verification_is_off(void **state)
{
    static const struct {
        const char *name, *server_name;
        bool known, skip_verify;
        const char *problem; /* start of the expected error, or NULL for success */
    } cases[] = {
        {"all fits", "localhost", true, false, NULL},
        {"nobody asks", "localhost", false, true, NULL},
        {"nobody asks for the name either", "elsewhere", true, true, NULL},
        {"an address", "127.0.0.1", false, true, NULL},
        {"unknown authority", "localhost", false, false, "x509: "},
        {"unknown authority of an address", "::1", false, false, "x509: "},
        {"another name", "elsewhere", true, false, "x509: hostname mismatch"},
        {"an address that it has not", "127.0.0.1", true, false, "x509: IP address mismatch"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const struct tls_options none = {0};
        struct tls_context *system = NULL;
        struct errmsg err = {""};
        struct pair pair;

        print_message("  %s\n", cases[i].name);
        pair_init(&pair);
        pair.context = pair_context(&pair, "localhost");
        assert_int_equal(tls_context_new(&none, &system, &err), 0);
        pair.client.tls = tls_client_new(cases[i].known ? pair.context : system,
                                         cases[i].server_name, cases[i].skip_verify);
        pair.server.tls = tls_server_new(pair.context, TLS_CALLERS_ANY);
        /* A TLS context may be freed while a TLS session that was created from it is still in
         * use. */
        tls_context_free(system);
        pair_connect(&pair);
        loop_until(&pair.loop, pair.client.status != 0 || pair.client.up);
        if (cases[i].problem == NULL) {
            assert_int_equal(pair.client.status, 0);
        } else {
            assert_int_equal(pair.client.status, UV_EPROTO);
            const char *problem = stream_strerror(&pair.client.stream, UV_EPROTO);
            if (strncasecmp(problem, cases[i].problem, strlen(cases[i].problem)) != 0) {
                fail_msg("%s", problem);
            }
            /* The server sees the failure too. */
            loop_until(&pair.loop, pair.server.status != 0);
            assert_int_equal(pair.server.status, UV_EPROTO);
        }
        pair_shut(&pair);
    }
}

static void non_tls_bytes_close_the_stream_with_an_error(void **state)
{
    static const struct {
        const char *bytes;
        size_t size;
        const char *problem;
    } cases[] = {
        {"HTTP/1.1 400 Bad Request\r\n\r\n", 28, "http: server gave HTTP response to HTTPS client"},
        {"\x15\x03\x03\x00\x02\x02\x28", 7, "tls: "}, /* a TLS alert */
        {"SSH-2.0-OpenSSH_9.2\r\n", 21, "tls: "},
        {"\x16\x03\x03\xff\xff garbage", 13, "tls: "},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        /* Send the bytes one at a time in the first round, and all at once in the second. */
        for (size_t step = 1; step < 64; step += 62) {
            struct pair pair;

            pair_init(&pair);
            pair.context = pair_context(&pair, "localhost");
            pair.client.tls = tls_client_new(pair.context, "localhost", true);
            pair_connect(&pair);
            loop_until(&pair.loop, pair.server.up);
            for (size_t at = 0; at < cases[i].size && pair.client.status == 0; at += step) {
                const size_t left = cases[i].size - at;
                struct buffer bytes = {0};

                buffer_append(&bytes, cases[i].bytes + at, left < step ? left : step);
                assert_int_equal(stream_send(&pair.server.stream, &bytes), 0);
                (void)uv_run(&pair.loop, UV_RUN_NOWAIT);
            }
            loop_until(&pair.loop, pair.client.status != 0);
            assert_int_equal(pair.client.status, UV_EPROTO);
            const char *problem = stream_strerror(&pair.client.stream, UV_EPROTO);
            const size_t size = step == 1 ? strlen("tls: ") : strlen(cases[i].problem);
            if (strncmp(problem, step == 1 ? "tls: " : cases[i].problem, size) != 0) {
                fail_msg("%zu, %zu at a time: %s", i, step, problem);
            }
            pair_shut(&pair);
        }
    }
}

/* A record that cannot be decrypted ends the connection. The valid data before it is still
 * delivered. */
static void a_connection_that_is_tampered_with_ends(void **state)
{
    static const char record[5 + 32] = "\x17\x03\x03\x00\x20";
    struct buffer bytes = {0};
    struct pair pair;

    (void)state;
    pair_open(&pair, true);
    assert_int_equal(stream_read_start(&pair.client.stream), 0);
    buffer_append_text(&bytes, "sound");
    assert_int_equal(stream_send(&pair.server.stream, &bytes), 0);
    assert_int_equal(
        send(stream_descriptor(&pair.server.stream), record, sizeof(record), MSG_NOSIGNAL),
        sizeof(record));
    loop_until(&pair.loop, pair.client.status != 0);
    assert_int_equal(pair.client.status, UV_EPROTO);
    assert_int_equal(pair.client.in.size, 5);
    pair_shut(&pair);
}

static void invalid_certificate_files_are_reported(void **state)
{
    const struct tls_options cases[] = {
        {.ca_file = "/nowhere/a"},
        {.ca_directory = "/nowhere/a"},
        {.certificate_file = "/nowhere/a"},
        {.key_file = "/nowhere/a"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct tls_context *context = NULL;
        struct errmsg err = {""};

        assert_int_equal(tls_context_new(&cases[i], &context, &err), -1);
        if (strstr(err.text, "/nowhere/a: No such file") == NULL) {
            fail_msg("%zu: %s", i, err.text);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_certificate_is_trusted_if_ca_and_name_match_or_verification_is_off),
        cmocka_unit_test(non_tls_bytes_close_the_stream_with_an_error),
        cmocka_unit_test(a_connection_that_is_tampered_with_ends),
        cmocka_unit_test(invalid_certificate_files_are_reported),
    };

    (void)signal(SIGPIPE, SIG_IGN); /* Ignore SIGPIPE, as the Proconsul daemon does. */
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
