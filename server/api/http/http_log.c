/* Logs each request at the level debug, without its secrets. */

#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"
#include "server/base/redact.h"

/* Returns the size of the part of `path` that ends with the segment after `group`, such as
 * "/v1/acl/info/". Returns the whole size if there is no such part. */
static size_t verb_end(struct slice path, const char *group)
{
    const char *at = memmem(path.data, path.size, group, strlen(group));

    if (at == NULL) {
        return path.size;
    }
    at += strlen(group);
    at = memchr(at, '/', (size_t)(path.data + path.size - at));
    if (at == NULL) {
        return path.size;
    }
    return (size_t)(at - path.data) + 1;
}

void http_log_put_path(struct buffer *out, struct slice path)
{
    struct slice shown = path;

    /* A token need not be a UUID, and the prefix of a session's ID is none. The search is not
     * anchored, because a client may have sent a path such as //v1/acl/info/SECRET. */
    if (path.size > 0 && !slice_starts_with(path, SLICE_LITERAL("/v1/kv/"))) {
        shown.size = verb_end(shown, "/acl/");
        shown.size = verb_end(shown, "/session/");
    }
    redact_append(out, shown);
    if (shown.size < path.size) {
        buffer_append_text(out, REDACTED);
    }
}

/* Any parameter that is not listed here may hold a secret, as a filter or a check's note can. So
 * may a value that the server has not `accepted`. */
static void put_param(struct buffer *out, const struct http_param *param, bool accepted)
{
    static const char *const harmless[] = {"cas",   "consistent", "dc",      "flags",
                                           "index", "passing",    "recurse", "separator",
                                           "stale", "tag",        "wait"};

    /* The client has escaped a whole parameter, so that the value is part of the name. */
    if (memchr(param->name.data, '=', param->name.size) != NULL) {
        buffer_append_text(out, REDACTED);
        return;
    }
    redact_append(out, param->name);
    if (param->value.size == 0) {
        return;
    }
    buffer_append_char(out, '=');
    for (size_t i = 0; i < ARRAY_COUNT(harmless); i++) {
        if (accepted && slice_equal(param->name, slice_from_text(harmless[i]))) {
            redact_append(out, param->value);
            return;
        }
    }
    buffer_append_text(out, REDACTED);
}

void http_log_request(const struct http_request *request)
{
    if (!log_enabled(LOG_DEBUG) || request->path.size == 0) {
        return;
    }
    const struct journal_entry origin = http_journal_origin(request);
    struct buffer url = {0};
    uint64_t latency_ns = 0;

    if (request->private->start_ns != 0) {
        latency_ns = uv_hrtime() - request->private->start_ns;
    }
    http_log_put_path(&url, request->path);
    for (size_t i = 0; i < request->param_count && url.size < REDACT_BYTES_MAX; i++) {
        buffer_append_char(&url, i == 0 ? '?' : '&');
        put_param(&url, &request->params[i], request->private->status == 200);
    }
    log_write(LOG_DEBUG, "agent.http",
              "Request finished: method=%s url=%.*s from=%s latency=%.3fms status=%d agent=%s",
              request->conn->method, (int)url.size, buffer_slice(&url).data,
              origin.text[JOURNAL_ADDRESS].data, (double)latency_ns / NS_PER_MS,
              request->private->status, origin.text[JOURNAL_AGENT].data);
    buffer_deinit(&url);
}
