/* Converts sessions to and from JSON. */

#include "server/json/session_json.h"

#include "server/base/json.h"

/* --- JSON output --- */

static void session_put_service_checks(struct buffer *out, struct strings pairs)
{
    struct reader it = strings_begin(pairs);
    struct slice id;
    struct slice name_space;

    if (pairs.null) {
        buffer_append_text(out, "null");
        return;
    }
    buffer_append_char(out, '[');
    while (strings_next(&it, &id) && strings_next(&it, &name_space)) {
        json_open(out, '{');
        json_member_string(out, "ID", id);
        json_member_string(out, "Namespace", name_space);
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
}

void session_json_put(struct buffer *out, const struct session *session)
{
    char id[UUID_TEXT_BYTES + 1];

    uuid_format(&session->id, id);
    json_open(out, '{');
    json_member_text(out, "ID", id);
    json_member_string(out, "Name", session->name);
    json_member_string(out, "Node", session->node);
    /* Like Consul, preserve a negative lock delay. */
    json_member_i64(out, "LockDelay", (int64_t)session->lock_delay_ns);
    json_member_text(out, "Behavior", session->behavior == SESSION_DELETE ? "delete" : "release");
    json_member_string(out, "TTL", session->ttl);
    json_member_strings(out, "NodeChecks", session->node_checks);
    json_member(out, "ServiceChecks");
    session_put_service_checks(out, session->service_checks);
    if (!session->checks.null && session->checks.count > 0) {
        json_member_strings(out, "Checks", session->checks);
    }
    json_member_u64(out, "CreateIndex", session->create_index);
    json_member_u64(out, "ModifyIndex", session->modify_index);
    buffer_append_char(out, '}');
}
