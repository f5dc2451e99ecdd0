#ifndef SERVER_V1_QUERY_H
#define SERVER_V1_QUERY_H

/* Declarations shared by the files that implement prepared queries. Functions that do not take a
 * request may be called from any thread. docs/reference/prepared-queries.md describes the rules. */

#include "kv/catalog/query.h"
#include "kv/catalog/query_result.h"
#include "server/v1/v1.h"

enum { QUERY_READ_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS };

/* --- query_json.c --- */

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
/* Checks that the definition can be stored and executed, and sets its session. Returns false with
 * Consul's message otherwise. */
bool query_form_check(struct query_form *form, struct errmsg *err);
/* Checks only the limits and the features. This is sufficient for a query that is not stored. */
bool query_form_fits(const struct query_form *form, struct errmsg *err);
void query_form_deinit(struct query_form *form);
/* Appends the query as a JSON object. */
void query_put_json(struct buffer *out, const struct query *query);

/* --- query_template.c --- */

/* Appends to `out` the encoding of the template `query`, filled in for `name`. Returns false with
 * Consul's message if the template is invalid, the result is too large or memory runs out. */
bool query_template_fill(struct buffer *out, const struct query *query, struct slice name,
                         struct errmsg *err);

/* --- query_select.c --- */

enum {
    QUERY_EFAILED = -851, /* The query cannot be executed; query_run.err has the reason. */
    QUERY_ETOKEN = -852,  /* The token that applies does not exist. */
};

/* One execution of a query. Set the first two members and zero the rest. Free it with
 * query_run_deinit. Its results borrow from the transaction. */
struct query_run {
    struct store_txn *txn;
    const struct v1_query_site *site;
    struct query query; /* With its template filled in. */
    struct query_instance *instances;
    size_t count;
    bool hidden; /* ACLs removed an instance. */
    struct errmsg err;
    struct buffer filled, found;
};
/* Sets run->query to the query for an ID or name. Returns 0, QUERY_EFAILED or a store error, which
 * is STORE_ENOTFOUND if there is no such query. */
int query_run_find(struct query_run *run, struct slice name);
/* Collects the local instances that run->query selects and that its token, or else the caller, may
 * see. Sets their coordinates if `locate` is true. Returns 0, QUERY_ETOKEN or a store error. */
int query_run_select(struct query_run *run, const struct caller *caller, bool locate);
/* Packs the datacenters to which run->query fails over into `list`, and returns them. */
struct strings query_run_failover(const struct query_run *run, struct buffer *list);
/* Appends the query_result for run->query. See v1_query_result for the arguments. */
int query_run_put_result(struct query_run *run, const struct v1_query_client *client,
                         struct buffer *out);
/* Returns the secret to send to other datacenters. That is the query's token, or `secret` if the
 * query has none. Returns an empty slice if the chosen token is local. */
struct slice query_run_token(const struct query_run *run, struct slice secret);
void query_run_deinit(struct query_run *run);
/* Finds the first node that has this address. Returns STORE_ENOTFOUND if there is none. */
int query_node_at(struct store_txn *txn, struct slice address, struct catalog_node *out);

/* --- query.c --- */

/* Turns the failure of a query_run function into the response of a read, and returns the result
 * for http_read_spec.run. Returns 0 unchanged. */
int query_read_failed(const struct http_request *request, const struct query_run *run, int rc,
                      struct http_read_result *result);
/* Appends the members that describe the read, which Consul includes in the body. */
void query_put_meta(struct buffer *out, const struct http_request *request);

/* --- query_execute.c and query_mirror.c: the handlers --- */

/* Handles /v1/query/NAME/execute. request->rest is the name. */
void query_execute(struct http_request *request);
/* Handles /v1/internal/query/remote, by which another datacenter fails over to this one. */
void query_execute_remote(struct http_request *request);
/* Handles /v1/internal/query/name/NAME, which sends a query_result to a DNS mirror. */
void query_mirror_name(struct http_request *request);
/* Handles /v1/internal/query/failover/KEY, which does the same for v1_query_fetch. */
void query_mirror_failover(struct http_request *request);

#endif
