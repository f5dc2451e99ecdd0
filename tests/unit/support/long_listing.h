#ifndef TESTS_UNIT_SUPPORT_LONG_LISTING_H
#define TESTS_UNIT_SUPPORT_LONG_LISTING_H

/* Stores the keys of a KV listing that the server sends in chunks, and checks the response. */

#include "tests/unit/support/http_client.h"

enum {
    /* number of keys in a long listing: more than the server reads from the store in one step */
    LONG_COUNT = 3000,
    LONG_VALUE_BYTES = 1024,
};

HELPER void put_many(struct http_fixture *fixture, int count, size_t value_bytes)
{
    char *value = malloc(value_bytes);
    char key[32];

    assert_non_null(value);
    memset(value, 'v', value_bytes);
    fake_begin(&fixture->consensus);
    for (int i = 0; i < count; i++) {
        (void)snprintf(key, sizeof(key), "long/%05d/x", i);
        http_fixture_put(fixture, key, value, value_bytes);
    }
    fake_commit(&fixture->consensus);
    free(value);
}

/* Decodes the chunked body of the one response that `client` has received into `out`. Returns false
 * if the response is incomplete. */
HELPER bool dechunk(struct client *client, struct buffer *out)
{
    const char *at = client->data == NULL ? NULL : strstr(client->data, "\r\n\r\n");

    buffer_clear(out);
    while (at != NULL) {
        char *after;
        at += out->size == 0 ? 4 : 2;
        const size_t size = strtoul(at, &after, 16);
        const size_t left = client->size - (size_t)(after - client->data);

        if (after == at || size + 4 > left) {
            return false;
        }
        if (size == 0) {
            assert_memory_equal(after, "\r\n\r\n", 4);
            assert_int_equal(left, 4); /* No data follows the last chunk. */
            return true;
        }
        buffer_append(out, after + 2, size);
        at = after + 2 + size;
        assert_memory_equal(at, "\r\n", 2);
    }
    return false;
}

/* Returns true if the received data ends with the terminator of a chunked response. */
HELPER bool has_end(const struct client *client)
{
    static const char end[] = "0\r\n\r\n";

    return client->size > sizeof(end) &&
           memcmp(client->data + client->size - (sizeof(end) - 1), end, sizeof(end) - 1) == 0;
}

HELPER void expect_chunks(struct http_fixture *fixture, struct client *client, struct buffer *out)
{
    for (int i = 0; i < CLIENT_WAIT_MS_MAX * 2 && !client->closed; i++) {
        client_read(client);
        if (has_end(client) && dechunk(client, out)) {
            buffer_append_char(out, '\0');
            return;
        }
        loop_step(fixture);
    }
    fail_msg("no whole answer, %zu bytes", client->size);
}

/* Asserts that `text` is a valid JSON listing of exactly the `count` keys that put_many() wrote, in
 * order. */
HELPER void assert_long_listing(const char *text, int count)
{
    json_error_t error;
    json_t *list = json_loads(text, 0, &error);
    char key[32];

    assert_non_null(list);
    assert_int_equal(json_array_size(list), count);
    for (int i = 0; i < count; i++) {
        (void)snprintf(key, sizeof(key), "long/%05d/x", i);
        assert_string_equal(
            json_string_value(json_object_get(json_array_get(list, (size_t)i), "Key")), key);
    }
    json_decref(list);
}

static const char list_request[] = "GET /v1/kv/long/?recurse HTTP/1.1\r\nHost: x\r\n\r\n";

#endif
