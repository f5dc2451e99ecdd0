/* Fuzzes what a fence reads from the servers. The input is tried as a response, and as lines of
 * KEY=VALUE, which reach the parsers of the record and the reports without base64. */

#include <assert.h>

#include "server/base/json.h"
#include "server/fence/fence_keys.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const struct fence_file file = {.prefix = "p", .member = "a"};

static void check_writes(const struct fence_keys *keys)
{
    for (enum fence_request request = FENCE_CLAIM; request <= FENCE_END_LOCK; request++) {
        const struct fence_actions actions = {
            .request = request, .record = keys->view.record, .deletes = true};
        struct buffer body = {0};

        fence_keys_put_write(&body, &file, keys, &actions, 1);
        json_t *json = json_loadb(body.data, body.size, JSON_DECODE_INT_AS_REAL, NULL);

        assert(body.failed || json_is_array(json));
        json_decref(json);
        buffer_deinit(&body);
    }
}

static void check(struct slice listing)
{
    struct fence_keys keys;
    const struct fence_view *view = &keys.view;

    if (fence_keys_parse(&file, listing, 1, &keys, NULL)) {
        fence_keys_allow_early(&keys);
        assert(view->delay_ms >= PATRONI_FENCE_DELAY_MS_MIN);
        assert((view->record_index == 0) == (view->record.owner == 0));
        assert(view->record_index == 0 || view->record.delay_ms >= PATRONI_FENCE_DELAY_MS_MIN);
        assert(max_u64(view->record.tenure, view->record.stamp_ms) <= INT64_MAX / 4);
        assert(!fence_set_has(&view->members, fence_member_of(SLICE_LITERAL("a"))));
        check_writes(&keys);
    }
    fence_keys_deinit(&keys);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct slice rest = slice_from((const char *)data, size);
    struct buffer listing = {0};

    (void)fence_keys_permission(rest);
    check(rest);
    json_open(&listing, '[');
    while (rest.size > 0) {
        struct slice value = slice_take_field(&rest, '\n');
        const struct slice key = slice_take_field(&value, '=');

        json_open(&listing, '{');
        json_member_format(&listing, "Key", "p/%.*s", (int)key.size, key.data);
        json_member(&listing, "Value");
        json_put_base64(&listing, value);
        buffer_append_text(&listing, ",\"Flags\":0,\"ModifyIndex\":1}");
    }
    buffer_append_char(&listing, ']');
    check(buffer_slice(&listing));
    buffer_deinit(&listing);
    return 0;
}
