/* Validates a request to create a session and turns it into a command. */

#include "server/state/commands/session_request.h"

#include <inttypes.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/state/commands/command.h"

/* Maximum session TTL: 24 hours, as in Consul. */
#define SESSION_TTL_NS_MAX (86400 * NS_PER_S)

void session_request_resolve_checks(struct session *session)
{
    if (session->checks.count == 0) {
        session->node_checks = strings_from_packed(SLICE_EMPTY, 0);
    }
    if (session->node_checks.count == 0 ||
        (session->checks.count == 1 &&
         strings_contain(session->checks, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)))) {
        session->checks = STRINGS_NULL;
    }
}

static int session_request_check_ttl(struct session *session, int64_t ttl_ns_min,
                                     struct buffer *fault)
{
    struct errmsg err;
    int64_t ns = 0;
    char low[32];
    char high[32];

    if (session->ttl.size == 0) {
        return 0;
    }
    if (!duration_parse(session->ttl, &ns, &err)) {
        buffer_printf(fault, "Session TTL '%.*s' invalid: %s", (int)session->ttl.size,
                      session->ttl.data, err.text);
        return SESSION_REQUEST_EINVAL;
    }
    if (ns != 0 && (ns < ttl_ns_min || ns > SESSION_TTL_NS_MAX)) {
        duration_format(ttl_ns_min, low, sizeof(low));
        duration_format(SESSION_TTL_NS_MAX, high, sizeof(high));
        buffer_printf(fault, "Invalid Session TTL '%" PRId64 "', must be between [%s=%s]", ns, low,
                      high);
        return SESSION_REQUEST_ETTL;
    }
    /* Round up, so that the session never expires early. */
    session->ttl_ms = (uint64_t)((ns + NS_PER_MS - 1) / NS_PER_MS);
    return 0;
}

int session_request_encode(struct buffer *command, struct session *session, struct slice behavior,
                           int64_t ttl_ns_min, struct buffer *fault)
{
    if (session->node.size == 0) {
        buffer_append_text(fault, "Must provide Node");
        return SESSION_REQUEST_EINVAL;
    }
    if ((size_t)session->node_checks.count + session->checks.count +
            session->service_checks.count / 2 >
        SESSION_REQUEST_CHECKS_MAX) {
        buffer_printf(fault, "too many checks (limit: %d)", SESSION_REQUEST_CHECKS_MAX);
        return SESSION_REQUEST_EINVAL;
    }
    if (behavior.size == 0 || slice_equal(behavior, SLICE_LITERAL("release"))) {
        session->behavior = SESSION_RELEASE;
    } else if (slice_equal(behavior, SLICE_LITERAL("delete"))) {
        session->behavior = SESSION_DELETE;
    } else {
        buffer_printf(fault, "Invalid Behavior setting '%.*s'", (int)behavior.size, behavior.data);
        return SESSION_REQUEST_EINVAL;
    }
    const int rc = session_request_check_ttl(session, ttl_ns_min, fault);

    if (rc == 0) {
        command_encode_session_create(command, session);
    }
    return rc;
}
