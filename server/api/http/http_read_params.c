/* Parses and checks the parameters that all reads share: the consistency mode, the index and wait
 * time of a blocking query, and the datacenter. */

#include "kv/util/units.h"
#include "server/api/http/http_internal.h"
#include "server/base/duration.h"

enum {
    WAIT_DEFAULT_MS = 5 * 60 * 1000,
    /* Maximum wait time of a blocking query. A longer ?wait is reduced to this. */
    WAIT_MS_MAX = 10 * 60 * 1000,
};

static bool parse_consistency(struct http_request *request)
{
    struct http_request_private *private = request->private;
    const struct slice max_stale = http_param_value(request, "max_stale");
    const bool consistent = http_has_param(request, "consistent");
    bool stale = http_has_param(request, "stale");

    if (max_stale.size > 0) {
        struct errmsg err;
        int64_t ns = 0;

        if (!duration_parse(max_stale, &ns, &err)) {
            struct buffer text = {0};

            buffer_append_text(&text, "Invalid max_stale value ");
            buffer_append_quoted(&text, max_stale);
            http_reply_text(request, 400, buffer_slice(&text));
            buffer_deinit(&text);
            return false;
        }
        stale = stale || ns > 0;
    }
    if (stale && consistent) {
        http_reply_error(request, 400,
                         "Cannot specify ?stale with ?consistent, conflicting semantics.");
        return false;
    }
    if (consistent && http_has_param(request, "cached")) {
        http_reply_error(request, 400,
                         "Cannot specify ?cached with ?consistent, conflicting semantics.");
        return false;
    }
    private->consistency = stale        ? CONSENSUS_STALE
                           : consistent ? CONSENSUS_CONSISTENT
                                        : CONSENSUS_DEFAULT;
    return true;
}

/* Returns true if Go's strconv.Atoi accepts the text. */
static bool is_go_int(struct slice text)
{
    const bool negative = text.size > 0 && text.data[0] == '-';
    uint64_t number = 0;
    struct errmsg err;

    if (negative || (text.size > 0 && text.data[0] == '+')) {
        text.data++;
        text.size--;
    }
    return http_parse_u64(text, &number, &err) && number <= (uint64_t)INT64_MAX + negative;
}

/* Returns true if Consul accepts this Cache-Control directive. Directives are only validated,
 * because Proconsul does not cache responses. */
static bool cache_directive_valid(struct slice directive)
{
    static const char *const numeric[] = {"max-age", "stale-if-error", NULL};
    struct slice value = http_trim(directive);
    const size_t size = value.size;
    const struct slice name = slice_take_field(&value, '=');

    return name.size == size || !slice_is_one_of_nocase(name, numeric) || is_go_int(value);
}

static bool parse_cache_control(struct http_request *request)
{
    struct slice rest = http_header(request, "Cache-Control");

    while (rest.size > 0) {
        if (!cache_directive_valid(slice_take_field(&rest, ','))) {
            http_reply_error(request, 400, "Invalid Cache-Control header.");
            return false;
        }
    }
    return true;
}

bool http_parse_wait(struct http_request *request)
{
    struct http_request_private *private = request->private;
    const struct slice wait = http_param_value(request, "wait");
    const struct slice index = http_param_value(request, "index");
    struct errmsg err;
    int64_t ns = 0;

    if (wait.size > 0 && !duration_parse(wait, &ns, &err)) {
        http_reply_error(request, 400, "Invalid wait time");
        return false;
    }
    if (index.size > 0 && !http_parse_u64(index, &private->min_index, &err)) {
        http_reply_error(request, 400, "Invalid index");
        return false;
    }
    private->wait_ms = WAIT_DEFAULT_MS;
    if (ns > 0) {
        const int64_t ms = ns / NS_PER_MS + (ns % NS_PER_MS != 0);

        private->wait_ms = ms < WAIT_MS_MAX ? (uint32_t)ms : WAIT_MS_MAX;
    }
    return true;
}

uint64_t http_wait_index(const struct http_request *request)
{
    return request->private->min_index;
}

uint64_t http_wait_ms(struct http_request *request)
{
    const uint64_t wait_ms = request->private->wait_ms;
    /* A blocking query from a Consul agent's RPC call gets only half of the usual jitter. Consul
     * agents from 1.14 on time out as soon as the wait time plus the full jitter has passed, so the
     * response must come earlier. */
    const uint64_t most_ms = duration_wait_jitter_ms(wait_ms) / (http_is_call(request) ? 2 : 1);

    return wait_ms + http_request_random(request) % (most_ms + 1);
}

bool http_parse_common(struct http_request *request)
{
    if (request->private->parsed) {
        return true;
    }
    if (!parse_consistency(request) || !parse_cache_control(request) || !http_parse_wait(request)) {
        return false;
    }
    request->private->parsed = true;
    return true;
}

bool http_check_datacenter(struct http_request *request, unsigned flags)
{
    if (http_other_datacenter(request).size == 0) {
        return true;
    }
    http_reply_failure(request, flags, "No path to datacenter");
    return false;
}

bool http_check_named(struct http_request *request, unsigned flags, const char *missing)
{
    if (!http_parse_common(request)) {
        return false;
    }
    if (request->rest.size == 0) {
        http_reply_error(request, 400, "%s", missing);
        return false;
    }
    return http_check_datacenter(request, flags);
}

bool http_parse_freshness(struct http_request *request)
{
    return parse_consistency(request) && parse_cache_control(request);
}

bool http_check_common(struct http_request *request, unsigned flags)
{
    return http_parse_common(request) && http_check_datacenter(request, flags);
}
