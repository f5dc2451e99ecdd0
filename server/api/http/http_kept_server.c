/* Sends a client agent the part of a shared response that differs from the body that it has. */

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_kept.h"
#include "server/base/random.h"

enum {
    KEPT_BODY_BYTES_MIN = 4096, /* A body up to this size is always sent whole. */
    /* An agent whose body is older than this many versions of a response gets the whole one. */
    KEPT_VERSIONS_MAX = 4,
    /* If more than this fraction of a body has changed, gzip does about as well with all of it. */
    KEPT_CHANGE_DIVISOR = 8,
};

void http_kept_parse(struct http_request *request)
{
    struct http_request_private *private = request->private;

    private->takes_delta =
        (private->min_index > 0 || private->is_cached) && request->conn->agent != NULL &&
        !request->conn->no_body &&
        decimal_parse(http_header(request, HTTP_DELTA_HEADER), UINT64_MAX, &private->base_id);
}

/* Returns the ID under which the response's body is kept, or 0 if there is no space for it. */
static uint64_t kept_version_of(struct http_server *http, const struct http_shared_response *shared)
{
    const struct slice key = buffer_slice(&shared->key);
    const struct slice body = buffer_slice(&shared->body->bytes);
    struct hash_link *link = hash_table_find(&http->sharing.kept.by_hash, shared->link.hash);
    struct buffer copy = {0};
    size_t versions = 0;
    uint64_t id = 0;

    while (link != NULL) {
        struct http_kept *kept = CONTAINER_OF(link, struct http_kept, link);

        link = hash_table_find_next(link);
        if (!slice_equal(buffer_slice(&kept->key), key)) {
            continue;
        }
        /* Each query whose wait expires reads again. That must not push out the others' base. */
        if (slice_equal(buffer_slice(&kept->body->bytes), body)) {
            return kept->id;
        }
        if (++versions >= KEPT_VERSIONS_MAX) {
            http_kept_drop(http, kept);
        }
    }
    while (id == 0) {
        random_bytes(&id, sizeof(id));
    }
    struct http_kept *kept = http_kept_add(http, shared->link.hash, key, id, body.size);

    if (kept == NULL) {
        return 0;
    }
    /* The response's own buffer may be much larger than its contents. */
    buffer_append_slice(&copy, body);
    if (!http_kept_fill(kept, &copy)) {
        http_kept_drop(http, kept);
        return 0;
    }
    return id;
}

/* Returns the delta from the agent's body. It needs no base if the whole body is to be sent. */
static struct http_delta kept_delta_for(const struct http_request *request,
                                        const struct http_shared_response *shared)
{
    const struct slice body = buffer_slice(&shared->body->bytes);
    const struct http_delta whole = {.id = shared->kept_id, .size = body.size};
    struct http_kept *base = http_kept_find(request->conn->http, shared->link.hash,
                                            buffer_slice(&shared->key), request->private->base_id);

    if (base == NULL) {
        return whole;
    }
    if (base->next.id != whole.id) {
        base->next = http_delta_between(buffer_slice(&base->body->bytes), body, whole.id);
    }
    /* The agent collects a payload before it responds, so it must be small. */
    const size_t payload_max = min_u64(body.size / KEPT_CHANGE_DIVISOR, HTTP_COPY_BYTES_MAX);

    return http_delta_payload(&base->next, body).size <= payload_max ? base->next : whole;
}

bool http_kept_reply(struct http_request *request, struct http_shared_response *shared,
                     const struct http_meta *meta)
{
    const struct slice body =
        shared->body == NULL ? SLICE_EMPTY : buffer_slice(&shared->body->bytes);

    if (!request->private->takes_delta || shared->result.status != 200 ||
        body.size <= KEPT_BODY_BYTES_MIN || body.size > HTTP_DELTA_BODY_BYTES_MAX) {
        return false;
    }
    if (shared->kept_id == 0 &&
        (shared->kept_id = kept_version_of(request->conn->http, shared)) == 0) {
        return false;
    }
    const struct http_delta delta = kept_delta_for(request, shared);
    struct buffer payload = {0};

    http_delta_put_header(&request->private->headers, &delta);
    if (!http_delta_needs_base(&delta)) {
        return false;
    }
    /* The agent composes the response, so it adds Vary and decides on gzip. */
    request->private->known = false;
    buffer_append_slice(&payload, http_delta_payload(&delta, body));
    http_reply_buffer(request, 200, shared->result.content_type, meta, &payload);
    buffer_deinit(&payload);
    return true;
}
