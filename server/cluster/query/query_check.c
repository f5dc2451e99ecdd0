/* Validates the definitions of prepared queries. */

#include <inttypes.h>

#include "server/base/duration.h"
#include "server/cluster/query/query.h"
#include "server/config/metadata.h"

enum { TEXT_SHOWN_BYTES_MAX = 100 }; /* An error message quotes at most this much of a value. */

static int shown(struct slice text)
{
    return text.size < TEXT_SHOWN_BYTES_MAX ? (int)text.size : TEXT_SHOWN_BYTES_MAX;
}

bool query_form_fits(const struct query_form *form, struct errmsg *err)
{
    struct buffer record = {0};
    struct query decoded;

    if (form->unsupported != NULL) {
        return errmsg_fail(err,
                           "Service.%s is not supported by Proconsul, see "
                           "docs/reference/prepared-queries.md",
                           form->unsupported);
    }
    query_encode(&record, &form->query);
    const bool fits = !record.failed && query_decode(buffer_slice(&record), &decoded);

    buffer_deinit(&record);
    if (!fits) {
        return errmsg_fail(err,
                           "the definition is too large: the limits are %d bytes in all, %d "
                           "bytes for the name, and %d items in a list",
                           QUERY_BYTES_MAX, QUERY_NAME_BYTES_MAX, QUERY_LIST_MAX);
    }
    return true;
}

static bool check_ttl(struct slice ttl, struct errmsg *err)
{
    int64_t ns = 0;

    if (ttl.size > 0 && !duration_parse(ttl, &ns, err)) {
        return errmsg_fail(err, "Bad DNS TTL '%.*s': time: invalid duration \"%.*s\"", shown(ttl),
                           ttl.data, shown(ttl), ttl.data);
    }
    if (ns < 0) {
        return errmsg_fail(err, "DNS TTL '%" PRId64 "', must be >=0", ns);
    }
    return true;
}

/* The checks are in Consul's order. */
static bool check_fields(const struct query_form *form, struct errmsg *err)
{
    const struct query *query = &form->query;

    if (!query_is_named(query) && form->session.size == 0) {
        return errmsg_fail(err, "Must be bound to a session");
    }
    if (slice_equal(query->token, SLICE_LITERAL("<hidden>"))) {
        return errmsg_fail(err,
                           "Bad Token '<hidden>', it looks like a query definition with a redacted "
                           "token was submitted");
    }
    if (query->service.size == 0) {
        return errmsg_fail(err, "Must provide a Service name to query");
    }
    if (form->nearest_count < 0) {
        return errmsg_fail(err, "Bad NearestN '%" PRId64 "', must be >= 0", form->nearest_count);
    }
    return metadata_check_filter(form->node_meta, err) && check_ttl(query->ttl, err) &&
           query_form_fits(form, err);
}

bool query_form_check(struct query_form *form, struct errmsg *err)
{
    struct query *query = &form->query;
    struct buffer filled = {0};
    struct errmsg reason;

    if (!check_fields(form, &reason)) {
        return errmsg_fail(err, "Invalid prepared query: %s", reason.text);
    }
    /* Filling the template in for its own name finds every error but a result that is too large. */
    const bool compiles =
        !query_is_template(query) || query_template_fill(&filled, query, query->name, &reason);

    buffer_deinit(&filled);
    if (!compiles) {
        return errmsg_fail(err, "failed compiling template: %s", reason.text);
    }
    if (form->session.size > 0 &&
        (!uuid_parse(form->session, &query->session) || uuid_is_zero(&query->session))) {
        return errmsg_fail(err, "invalid session \"%.*s\"", shown(form->session),
                           form->session.data);
    }
    return true;
}
