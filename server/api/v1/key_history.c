/* Lists and erases the earlier values of a key (docs/reference/diagnostic-api.md#history-of-a-key).
 * A client restores one by writing it to /v1/kv/, after it has asked harm.c or ui_keys.c. */

#include "server/state/tables/key_history.h"
#include "kv/kv.h"
#include "server/api/v1/v1.h"
#include "server/base/wall.h"

/* The sender needs the same permissions as in the journal. */
static void put_sender(struct buffer *out, const struct http_request *request,
                       const struct key_version *version)
{
    static const enum journal_field fields[] = {JOURNAL_AGENT, JOURNAL_ADDRESS, JOURNAL_TOKEN};
    struct journal_entry entry = {.kind = JOURNAL_CONFIG_CHANGED,
                                  .text = {[JOURNAL_AGENT] = version->agent,
                                           [JOURNAL_ADDRESS] = version->address,
                                           [JOURNAL_TOKEN] = version->token}};

    (void)journal_redact(&request->caller, &entry); /* The route has checked the key. */
    for (size_t i = 0; i < ARRAY_COUNT(fields); i++) {
        if (entry.text[fields[i]].size > 0) {
            json_member_string(out, journal_field_names[fields[i]], entry.text[fields[i]]);
        }
    }
}

static void put_version(struct buffer *out, const struct http_request *request,
                        const struct key_version *version)
{
    char time[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_u64(out, "Version", version->number);
    if (version->time_ms != 0) {
        json_member_text(out, "Time", wall_format(version->time_ms, time));
    }
    put_sender(out, request, version);
    if (version->state == KEY_VERSION_VALUE) {
        json_member(out, "Value");
        json_put_base64(out, version->value);
    } else {
        json_member_bool(out, version->state == KEY_VERSION_DELETED ? "Deleted" : "TooLarge", true);
    }
    buffer_append_char(out, '}');
}

static void history_run(struct http_request *request, struct store_txn *txn,
                        struct http_read_result *result)
{
    struct buffer *out = &result->body;
    struct key_history history;
    struct kv_entry entry;

    json_open(out, '{');
    json_member_string(out, "Key", request->rest);
    json_member_bool(out, "Kept", key_history_read(txn, request->rest, &history));
    json_member_u64(out, "ModifyIndex",
                    kv_find(txn, request->rest, &entry) ? entry.modify_index : 0);
    json_member_open(out, "Versions", '[');
    for (size_t i = 0; i < history.count; i++) {
        put_version(out, request, &history.versions[i]);
    }
    buffer_append_text(out, "]}");
}

static void history_handle(struct http_request *request)
{
    if (!http_check_named(request, 0, "Missing key name")) {
        return;
    }
    if (request->method == HTTP_METHOD_GET) {
        http_read_start(request, &(struct http_read_spec){.run = history_run});
    } else if (!key_history_concerns(request->rest, &(struct slice){0})) {
        http_reply_error(request, 400,
                         "Only the keys config and initialize of a Patroni cluster have a history");
    } else {
        struct buffer *command = http_command(request);

        command_encode_history_erase(command, request->rest);
        http_write_start(request, command, NULL);
    }
}

const struct http_route v1_routes_key_history[] = {
    {"/v1/operator/key-history/", HTTP_METHOD_GET | HTTP_METHOD_DELETE, "OPTIONS,GET,DELETE",
     RESOURCE_KEY, .exists = v1_is_stored, .handler = history_handle},
    {.path = NULL},
};
