/* Tests the fence's file, and the datagrams that its key and prefix authenticate. */

#include <openssl/hmac.h>

#include "server/fence/fence_datagram.h"
#include "tests/unit/support/unit.h"

#define KEY "dGhlIGtleSBvZiBhbGwgbWVtYmVycyBpbiBhIHRlc3Q="
#define NAMES "prefix = \"service/shop\"\nmember = \"db1\"\ndata_dir = \"/data\"\n"
#define UNBOUND NAMES "key = \"" KEY "\"\n"
#define VALID UNBOUND "listen = \"10.0.0.1:8008\"\n"
#define USUAL "service/shop db1 /data 10.0.0.1|8008 "

static struct fence_file file;

/* Returns the settings as one line, or the error. */
static const char *parse(struct slice text)
{
    static struct errmsg result;

    if (fence_file_parse("F", text, &file, &result)) {
        (void)errmsg_set(&result, 0, "%s %s %s %s|%u %s%s|%u %s", file.prefix, file.member,
                         file.data_dir, file.listen.host, file.listen.port,
                         file.agent.tls ? "tls:" : "", file.agent.host, file.agent.port,
                         file.token);
    }
    return result.text;
}

static void test_a_file_gives_its_settings_or_one_error(void **state)
{
    static const struct {
        const char *text, *expected; /* a shell pattern */
    } rows[] = {
        {VALID, USUAL "127.0.0.1|8500 "},
        {"\xef\xbb\xbf# caf\xe9\r\n" VALID "token = \" t \" // note\r\n", USUAL "127.0.0.1|8500 t"},
        {"{\"prefix\": \"/pg/shop/1/\", \"member\": \"d\\u00e9\", \"data_dir\": \"/a b\",\n"
         "\"listen\": \"db1\", \"key\": \"" KEY "\", \"token\": null}",
         "pg/shop/1 d\xc3\xa9 /a b db1|8008 127.0.0.1|8500 "},
        {UNBOUND "listen = \"[::]:8009\"", "* ::|8009 *"},
        {UNBOUND "listen = \"*:8009\"", "* ::|8009 *"},
        {UNBOUND "listen = \":8009\"", "* ::|8009 *"},
        {VALID "http_addr = \"http://localhost/\"", USUAL "localhost|8500 "},
        {VALID "http_addr = \"https://[::1]:8501\"\nca_file = \"/ca\"", USUAL "tls:::1|8501 "},
        {VALID "http_addr = \"unix:///run/agent\"", USUAL "/run/agent|0 "},

        {"", "F: prefix is missing"},
        {UNBOUND, "F: listen is missing"},
        {UNBOUND "listen = 8008", "F: listen must be a string in double quotes"},
        {UNBOUND "listen = \"8008\"", "F: listen must be Patroni's restapi.listen*"},
        {UNBOUND "listen = \"db1:0\"", "F: listen must be Patroni's restapi.listen*"},
        {UNBOUND "listen = \"*db1:1\"", "F: listen must be Patroni's restapi.listen*"},
        {NAMES "listen = \"db1\"\nkey = \"c2hvcnQ=\"", "F: key must be 32 bytes in base64*"},
        {"prefix = \"/\"", "F: prefix must be Patroni's namespace and scope*"},
        {"prefix = \"service//shop\"", "F: prefix must be Patroni's namespace and scope*"},
        {VALID "run_dir = \"run\"", "F: run_dir must be an absolute path"},
        {VALID "token = \"a\\r\\nb\"", "F: token contains a control character"},
        {VALID "token = \"a\xc2\xa0\"", "F: token contains a no-break space*"},
        {VALID "http_addr = \"ftp://agent:21\"", "F: http_addr must be HOST:PORT*"},
        {VALID "http_addr = \"unix://agent\"", "F: http_addr must name a socket*"},
        {VALID "ca_file = \"/ca\"", "F: ca_file and cert_file need an http_addr with https://"},
        {VALID "tls_skip_verify = 1", "F: tls_skip_verify must be true or false"},
        {VALID "tls_skip_verify = \"no\"", "F: tls_skip_verify must be true or false"},
        {VALID "http_addr = \"https://a\"\nca_file = \"/c\"\ntls_skip_verify = true",
         "F: ca_file has no effect with tls_skip_verify. Remove one of them"},
        {VALID "cert_file = \"/c\"", "F: cert_file and key_file must be set together"},
        {VALID "datadir = \"/d\"", "F: unknown setting \"datadir\". Did you mean \"data_dir\"?"},
        {VALID "watchdog { a = 1 }", "F: unknown setting \"watchdog\". See *"},
        {VALID "member = \"db2\"", "F:6:*"},
        {VALID "token = \"secret", "F:6:*"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const char *result = parse(slice_from_text(rows[i].text));

        if (fnmatch(rows[i].expected, result, FNM_NOESCAPE) != 0 || strstr(result, "secret")) {
            fail_msg("row %zu: %s", i, result);
        }
    }
    assert_non_null(strstr(parse(SLICE_LITERAL("\xff\xfep\0r\0")), "UTF-16"));
}

static enum fence_datagram_result decode(const struct buffer *bytes)
{
    return fence_datagram_decode(&file, buffer_slice(bytes), &(struct fence_message){0});
}

/* Members of different versions must understand each other. */
static void test_a_datagram_has_a_fixed_layout(void **state)
{
    static const char content[] = "PCFN\1\2\3\0\0\0\0\0\0\0\4\0\0\0\0\0\0\0\5\0\0\0\0\0\0\0"
                                  "\6\0\0\0\0\0\0\0\xb8\x0b\0\0service/shop";
    const struct fence_message sent = {FENCE_PROMISE, 3, 4, 5, 6, 3000};
    struct fence_message got;
    struct buffer bytes = {0};

    (void)state;
    (void)parse(SLICE_LITERAL(VALID));
    fence_datagram_encode(&file, &sent, &bytes);
    assert_int_equal(bytes.size, FENCE_DATAGRAM_BYTES);
    assert_memory_equal(bytes.data, content, 42);
    assert_memory_equal(bytes.data + 42,
                        HMAC(EVP_sha256(), "the key of all members in a test", 32,
                             (const uint8_t *)content, sizeof(content) - 1, NULL, NULL),
                        32);
    assert_int_equal(fence_datagram_decode(&file, buffer_slice(&bytes), &got), FENCE_DATAGRAM_OK);
    assert_true(got.kind == FENCE_PROMISE && got.from == 3 && got.to == 4 && got.tenure == 5 &&
                got.stamp_ms == 6 && got.delay_ms == 3000);
    buffer_deinit(&bytes);
}

static void test_a_changed_or_foreign_datagram_is_refused(void **state)
{
    struct buffer bytes = {0};

    (void)state;
    (void)parse(SLICE_LITERAL(VALID));
    fence_datagram_encode(&file, &(struct fence_message){FENCE_STOPPED, 1, 2, 3, 0, 0}, &bytes);
    for (size_t bit = 0; bit < 8 * FENCE_DATAGRAM_BYTES; bit++) {
        ((uint8_t *)bytes.data)[bit / 8] ^= (uint8_t)(1 << bit % 8);
        assert_int_not_equal(decode(&bytes), FENCE_DATAGRAM_OK);
        ((uint8_t *)bytes.data)[bit / 8] ^= (uint8_t)(1 << bit % 8);
    }
    buffer_append_char(&bytes, 0);
    for (; bytes.size > 0; bytes.size--) {
        assert_int_equal(decode(&bytes) == FENCE_DATAGRAM_OK, bytes.size == FENCE_DATAGRAM_BYTES);
    }
    bytes.size = FENCE_DATAGRAM_BYTES;
    file.prefix[0] ^= 1;
    assert_int_equal(decode(&bytes), FENCE_DATAGRAM_WRONG_KEY);
    file.prefix[0] ^= 1;
    file.key[31] ^= 1;
    assert_int_equal(decode(&bytes), FENCE_DATAGRAM_WRONG_KEY);
    buffer_deinit(&bytes);
}

static void test_numbers_that_the_rules_cannot_use_are_refused(void **state)
{
    static const struct fence_message rows[] = {
        {FENCE_NOTHING, 1, 2, 3, 4, 3000},      {FENCE_STOPPED + 1, 1, 2, 3, 4, 3000},
        {FENCE_ASK, 0, 2, 3, 4, 3000},          {FENCE_ASK, 1, 0, 3, 4, 3000},
        {FENCE_ASK, 1, 2, UINT64_MAX, 4, 3000}, {FENCE_TAKE, 1, 2, 3, UINT64_MAX, 3000},
        {FENCE_ASK, 1, 2, 3, 4, 2999},          {FENCE_PROMISE, 1, 2, 3, 4, 0},
    };
    struct buffer bytes = {0};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        fence_datagram_encode(&file, &rows[i], &bytes);
        assert_int_equal(decode(&bytes), FENCE_DATAGRAM_FOREIGN);
    }
    buffer_deinit(&bytes);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_file_gives_its_settings_or_one_error),
        cmocka_unit_test(test_a_datagram_has_a_fixed_layout),
        cmocka_unit_test(test_a_changed_or_foreign_datagram_is_refused),
        cmocka_unit_test(test_numbers_that_the_rules_cannot_use_are_refused),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
