#ifndef SERVER_STATE_JSON_QUERY_JSON_H
#define SERVER_STATE_JSON_QUERY_JSON_H

/* Converts the definitions of prepared queries to and from JSON. */

#include <jansson.h>

#include "kv/catalog/query.h"
#include "kv/util/errmsg.h"

/* A query that is read from JSON. Initialize it to zero, and free it with query_form_deinit. */
struct query_form {
    struct query query; /* Borrows from the JSON and from `lists`. Its IDs are not set yet. */
    struct slice id, session;
    int64_t nearest_count;
    const json_t *node_meta;
    const char *unsupported; /* An unsupported member that is set, or NULL. */
    struct buffer lists[5];
};
/* Reads a definition. Returns false with Go's message if a member has the wrong type. */
bool query_form_read(struct query_form *form, const json_t *json, struct errmsg *err);
/* Frees the lists. It is safe to call after a failure. */
void query_form_deinit(struct query_form *form);
/* Appends the query as a JSON object. */
void query_put_json(struct buffer *out, const struct query *query);

#endif
