/* Implements /v1/operator/keyring, which lists and changes the gossip keys of all members through a
 * gossip query. Proconsul has only a LAN pool, so responses have no entry for Consul's WAN pool. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/json_decode.h"
#include "server/config/config.h"
#include "server/gossip/core/gossip_message.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"
#include "server/v1/v1.h"

enum {
    /* The largest allowed ?relay-factor. */
    KEYRING_FACTOR_MAX = 5,
    /* maximum number of distinct gossip keys that /v1/operator/keyring lists */
    KEYRING_SHOWN_MAX = 64,
    /* maximum total size of the members' error messages in one keyring response */
    KEYRING_ERRORS_BYTES_MAX = 65536,
    /* Sets how long a keyring query waits for the members' responses. As in Serf, the timeout is
     * this many gossip intervals for each decimal digit of the member count. */
    KEYRING_GOSSIP_INTERVALS = 16,
    KEYRING_TEXT_BYTES = 48, /* buffer size for a base64 key and its NUL */
};

struct keyring_shown {
    char text[KEYRING_TEXT_BYTES];
    uint32_t members; /* number of members that have the key */
    uint32_t primary; /* number of members that use it as their primary key */
};

/* A /v1/operator/keyring request whose gossip query has been sent. It waits until all members have
 * responded or the query times out. */
struct keyring_request {
    LIST_ENTRY(keyring_request) entry; /* link in v1->keyring_requests */
    struct http_request *request;
    uv_timer_t timer;
    uint64_t ltime; /* the query's Lamport time, which identifies its responses */
    size_t members; /* number of members alive when the query was sent */
    size_t responses;
    size_t failures;
    struct buffer errors; /* the members' errors, formatted as in Consul's response */
    size_t error_count;
    size_t shown_count;
    /* the gossip keys that members reported, sorted by their text */
    struct keyring_shown shown[KEYRING_SHOWN_MAX];
};

/* --- The HTTP response --- */

static void keyring_put_keys(struct buffer *out, const struct keyring_request *asked,
                             const char *name, bool primary)
{
    json_member_open(out, name, '{');
    for (size_t i = 0; i < asked->shown_count; i++) {
        const struct keyring_shown *shown = &asked->shown[i];

        if (!primary || shown->primary > 0) {
            json_member_named(out, slice_from_text(shown->text));
            json_put_u64(out, primary ? shown->primary : shown->members);
        }
    }
    buffer_append_char(out, '}');
}

static void keyring_reply_list(struct keyring_request *asked, const char *datacenter)
{
    struct buffer json = {0};

    buffer_append_text(&json, "[{");
    json_member_bool(&json, "WAN", false);
    json_member_text(&json, "Datacenter", datacenter);
    json_member_text(&json, "Segment", "");
    keyring_put_keys(&json, asked, "Keys", false);
    keyring_put_keys(&json, asked, "PrimaryKeys", true);
    json_member_u64(&json, "NumNodes", asked->members);
    buffer_append_text(&json, "}]");
    http_reply_json(asked->request, buffer_slice(&json));
    buffer_deinit(&json);
}

static void keyring_reply(struct keyring_request *asked)
{
    struct http_request *request = asked->request;
    const char *datacenter = v1_of(request)->config->datacenter;
    const bool failed = asked->failures > 0;

    if (failed || asked->responses < asked->members) {
        http_reply_error(request, 500,
                         "%zu error%s occurred:\n\t* %s (LAN) error: %zu/%zu nodes reported %s%.*s"
                         "\n\n",
                         asked->error_count + 1, asked->error_count > 0 ? "s" : "", datacenter,
                         failed ? asked->failures : asked->responses, asked->members,
                         failed ? "failure" : "success", (int)asked->errors.size,
                         asked->errors.data == NULL ? "" : asked->errors.data);
    } else if (request->method == HTTP_METHOD_GET) {
        keyring_reply_list(asked, datacenter);
    } else {
        http_reply_empty(request, 200);
    }
}

static void keyring_on_timer(uv_timer_t *timer)
{
    struct keyring_request *asked = timer->data;
    struct http_conn *conn = asked->request->conn;

    asked->ltime = 0; /* Ignore member responses that arrive from now on. */
    http_conn_enter(conn);
    keyring_reply(asked);
    http_conn_leave(conn);
}

/* --- Responses from members --- */

static void keyring_note_error(struct keyring_request *asked, struct slice name, struct slice text)
{
    if (asked->errors.size + name.size + text.size < KEYRING_ERRORS_BYTES_MAX) {
        buffer_printf(&asked->errors, "\n\t* %.*s: %.*s", (int)name.size, name.data, (int)text.size,
                      text.data == NULL ? "" : text.data);
        asked->error_count++;
    }
}

/* Finds or adds the entry of asked->shown that counts the members with this gossip key. Returns
 * NULL if the key is too long or the array is full. */
static struct keyring_shown *keyring_find(struct keyring_request *asked, struct slice key)
{
    char text[KEYRING_TEXT_BYTES];
    size_t at = 0;

    if (!slice_copy_text(key, text, sizeof(text))) {
        return NULL;
    }
    while (at < asked->shown_count && strcmp(asked->shown[at].text, text) < 0) {
        at++;
    }
    struct keyring_shown *shown = &asked->shown[at];
    if (at < asked->shown_count && strcmp(shown->text, text) == 0) {
        return shown;
    }
    if (asked->shown_count == KEYRING_SHOWN_MAX) {
        return NULL;
    }
    memmove(shown + 1, shown, (asked->shown_count - at) * sizeof(*shown));
    *shown = (struct keyring_shown){.members = 0};
    memcpy(shown->text, text, sizeof(text));
    asked->shown_count++;
    return shown;
}

static void keyring_note_keys(struct keyring_request *asked, const struct message *response)
{
    struct reader keys = reader_from(response->keys);
    const uint64_t count = response->keys.size > 0 ? pack_read_head(&keys, PACK_LIST) : 0;
    struct keyring_shown *shown;

    for (uint64_t i = 0; i < count && i < KEYRING_SHOWN_MAX && !keys.failed; i++) {
        const struct slice key = pack_read_raw(&keys);

        if (key.size > 0 && (shown = keyring_find(asked, key)) != NULL) {
            shown->members++;
        }
    }
    if (response->primary_key.size > 0 &&
        (shown = keyring_find(asked, response->primary_key)) != NULL) {
        shown->primary++;
    }
}

void v1_keyring_hear(struct v1 *v1, bool wan, const struct gossip_event *event)
{
    struct keyring_request *asked;
    struct reader reader = reader_from(event->payload);
    struct message response;

    LIST_FOREACH(asked, &v1->keyring_requests, entry)
    {
        if (!wan && asked->ltime == event->ltime) {
            break;
        }
    }
    if (asked == NULL) {
        return;
    }
    asked->responses++;
    if (reader_u8(&reader) != MESSAGE_KEY_RESPONSE - MESSAGE_SERF ||
        !message_read(&reader, &response)) {
        asked->failures++;
        keyring_note_error(asked, event->name,
                           SLICE_LITERAL("Failed to decode key query response"));
    } else if (!response.result) {
        asked->failures++;
        keyring_note_error(asked, event->name, response.text);
    } else {
        keyring_note_keys(asked, &response);
    }
    if (asked->responses >= asked->members) {
        /* All members have responded. Send the HTTP response from a timer, because this function
         * runs inside gossip code, and responding here could start the client's next request, which
         * could re-enter that code. */
        (void)uv_timer_start(&asked->timer, keyring_on_timer, 0, 0);
    }
}

/* --- Sending the query --- */

static void keyring_on_closed(uv_handle_t *handle)
{
    struct keyring_request *asked = handle->data;

    buffer_deinit(&asked->errors);
    free(asked);
}

static void keyring_on_free(struct http_request *request)
{
    struct keyring_request *asked = request->state;

    if (asked != NULL) {
        request->state = NULL;
        LIST_REMOVE(asked, entry);
        uv_close((uv_handle_t *)&asked->timer, keyring_on_closed);
    }
}

static uint32_t keyring_timeout_ms(size_t members)
{
    uint32_t digits = 1;

    for (; members >= 10; members /= 10) {
        digits++;
    }
    return GOSSIP_TIMING_LAN.gossip_interval_ms * KEYRING_GOSSIP_INTERVALS * digits;
}

static void keyring_ask(struct http_request *request, struct slice key, uint32_t relay_factor)
{
    struct v1 *v1 = v1_of(request);
    struct pool *pool = membership_pool(v1->membership);
    struct keyring_request *asked = calloc(1, sizeof(*asked));
    struct buffer payload = {0};
    const char *name = request->method == HTTP_METHOD_GET    ? "_serf_list-keys"
                       : request->method == HTTP_METHOD_POST ? "_serf_install-key"
                       : request->method == HTTP_METHOD_PUT  ? "_serf_use-key"
                                                             : "_serf_remove-key";

    if (request->method != HTTP_METHOD_GET) {
        message_write(&payload, MESSAGE_KEY_REQUEST, &(struct message){.key = key});
    }
    if (asked == NULL || payload.failed) {
        free(asked);
        buffer_deinit(&payload);
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    asked->request = request;
    (void)uv_timer_init(v1->loop, &asked->timer); /* This cannot fail. */
    asked->timer.data = asked;
    LIST_INSERT_HEAD(&v1->keyring_requests, asked, entry);
    request->state = asked;
    request->on_free = keyring_on_free;
    request->on_cancel = keyring_on_free;
    asked->members = gossip_alive(pool_gossip(pool));
    const uint32_t timeout_ms = keyring_timeout_ms(asked->members);
    asked->ltime = gossip_query(pool_gossip(pool), pool_now_us(), slice_from_text(name),
                                buffer_slice(&payload), timeout_ms, relay_factor);
    pool_wake(pool);
    (void)uv_timer_start(&asked->timer, keyring_on_timer, timeout_ms, 0);
    buffer_deinit(&payload);
}

/* Parses ?relay-factor. On failure, sends an error response and returns false. */
static bool keyring_read_relay(struct http_request *request, uint32_t *out)
{
    const struct slice text = http_param_value(request, "relay-factor");
    struct slice digits = text;
    struct buffer quoted = {0};
    uint64_t number = 0;
    struct errmsg err;

    if (text.size == 0) {
        return true;
    }
    const bool negative = text.data[0] == '-';
    if (negative || text.data[0] == '+') {
        digits = slice_from(text.data + 1, text.size - 1);
    }
    if (http_parse_u64(digits, &number, &err) && number <= INT64_MAX) {
        if (number <= KEYRING_FACTOR_MAX && (!negative || number == 0)) {
            *out = (uint32_t)number;
            return true;
        }
        http_reply_error(
            request, 400,
            "Bad request: Invalid relay-factor: Relay factor must be in range: [0, %d]",
            KEYRING_FACTOR_MAX);
        return false;
    }
    buffer_append_quoted(&quoted, text);
    http_reply_error(
        request, 400, "Bad request: Error parsing relay factor: strconv.Atoi: parsing %.*s: %s",
        (int)quoted.size, quoted.data == NULL ? "" : quoted.data,
        strstr(err.text, "out of range") != NULL || number > INT64_MAX ? "value out of range"
                                                                       : "invalid syntax");
    buffer_deinit(&quoted);
    return false;
}

/* Validates ?local-only. On failure, sends an error response and returns false. */
static bool keyring_check_local(struct http_request *request)
{
    const struct slice text = http_param_value(request, "local-only");
    bool local_only;
    struct buffer quoted = {0};

    if (text.size == 0) {
        return true;
    }
    if (slice_parse_bool(text, &local_only)) {
        if (local_only && request->method != HTTP_METHOD_GET) {
            http_reply_error(request, 400,
                             "Bad request: Invalid use of local-only: local-only can only be set "
                             "for list requests");
            return false;
        }
        return true;
    }
    buffer_append_quoted(&quoted, text);
    http_reply_error(request, 400,
                     "Bad request: Error parsing local-only: strconv.ParseBool: parsing %.*s: "
                     "invalid syntax",
                     (int)quoted.size, quoted.data == NULL ? "" : quoted.data);
    buffer_deinit(&quoted);
    return false;
}

/* Appends the body's "Key" to `out`, still in base64. On failure, sends an error response and
 * returns false. */
static bool keyring_read_body(struct http_request *request, struct buffer *out)
{
    static const struct json_field fields[] = {{"Key", JSON_FIELD_STRING, 0}, JSON_FIELD_OTHERS};
    struct slice key = SLICE_EMPTY;
    struct errmsg err;
    json_t *root = http_body_json(request, "Bad request: Request decode failed");

    if (root == NULL) {
        return false;
    }
    /* An RPC call has further members. */
    const bool read =
        json_decode(root, "agent.keyringArgs", fields, http_is_call(request) ? 2 : 1, &key, &err);

    if (read) {
        buffer_append_slice(out, key);
    } else {
        http_reply_error(request, 400, "Bad request: Request decode failed: %s", err.text);
    }
    json_decref(root);
    return read;
}

/* Checks the caller's keyring permission. If it is missing, sends an error response and returns
 * false. As in Consul, a valid token without the permission gets a 500. */
static bool keyring_check_caller(struct http_request *request)
{
    const bool reads = request->method == HTTP_METHOD_GET;

    if (caller_may(&request->caller, RESOURCE_KEYRING, SLICE_EMPTY,
                   reads ? ACCESS_READ : ACCESS_WRITE)) {
        return true;
    }
    if (request->caller.rights == NULL) {
        http_reply_text(request, 403, slice_from_text(caller_refusal(&request->caller)));
    } else {
        http_reply_failure(request, 0,
                           reads ? "Reading keyring denied by ACLs"
                                 : "Modifying keyring denied due to ACLs");
    }
    return false;
}

void v1_keyring(struct http_request *request)
{
    struct buffer text = {0};
    struct buffer key = {0};
    uint32_t relay_factor = 0;
    struct errmsg err;

    if ((request->method == HTTP_METHOD_GET || keyring_read_body(request, &text)) &&
        keyring_read_relay(request, &relay_factor) && keyring_check_local(request) &&
        keyring_check_caller(request)) {
        if (json_base64_decode(&key, buffer_slice(&text), &err)) {
            keyring_ask(request, buffer_slice(&key), relay_factor);
        } else {
            http_reply_error(request, 500, "1 error occurred:\n\t* %s (LAN) error: %s\n\n",
                             v1_of(request)->config->datacenter, err.text);
        }
    }
    buffer_deinit(&text);
    buffer_deinit(&key);
}
