#ifndef SERVER_CLUSTER_QUERY_QUERY_H
#define SERVER_CLUSTER_QUERY_QUERY_H

/* Validates prepared queries, and executes them on the local catalog. Any thread may call these
 * functions, except query_site_get. docs/reference/prepared-queries.md describes the rules. */

#include "kv/acl/caller.h"
#include "kv/catalog/catalog_health.h"
#include "kv/catalog/query.h"
#include "kv/catalog/query_result.h"
#include "server/state/json/query_json.h"

struct config;
struct router;

/* --- Validation --- */

/* Checks that the definition can be stored and executed, and sets its session. Returns false with
 * Consul's message otherwise. */
bool query_form_check(struct query_form *form, struct errmsg *err);
/* Checks only the limits and the features. This is sufficient for a query that is not stored. */
bool query_form_fits(const struct query_form *form, struct errmsg *err);

/* --- Templates --- */

/* Appends to `out` the encoding of the template `query`, filled in for `name`. Returns false with
 * Consul's message if the template is invalid, the result is too large or memory runs out. */
bool query_template_fill(struct buffer *out, const struct query *query, struct slice name,
                         struct errmsg *err);

/* --- Execution --- */

/* What the execution of a prepared query depends on, besides the store. */
struct query_site {
    const char *datacenter;
    bool allow;            /* The default ACL policy is "allow". */
    struct strings others; /* The other known datacenters, nearest first. */
};
/* Returns this server's site, which borrows from `names` and from `config`. If `router` is NULL,
 * there are no other datacenters. */
struct query_site query_site_get(const struct config *config, const struct router *router,
                                 struct buffer *names);

struct query_client {
    const struct caller *caller;
    struct slice agent;   /* The node that "_agent" stands for. */
    struct slice address; /* The client's address for "_ip". If empty, the result suits any. */
    /* If set, receives the query's token if the store lacks it (acl_lookups_add). */
    struct buffer *unknown_token;
};
/* Appends the result of the prepared query `name` (kv/catalog/query_result.h), or nothing if there
 * is no such query. Any thread may call this function. */
void query_select(struct store_txn *txn, const struct query_site *site,
                  const struct query_client *client, struct slice name, struct buffer *out);

/* --- The steps of an execution --- */

/* The reasons for which an execution is refused. */
enum {
    QUERY_EFAILED = -851,  /* The query cannot be executed; query_run.err has the reason. */
    QUERY_ETOKEN = -852,   /* The token that applies does not exist. */
    QUERY_EUNKNOWN = -853, /* No query has that ID or name. */
};

/* One execution of a query. Set the first two members and zero the rest. Free it with
 * query_run_deinit. Its results borrow from the transaction. */
struct query_run {
    struct store_txn *txn;
    const struct query_site *site;
    struct query query; /* With its template filled in. */
    size_t count;       /* The number of instances that have been selected. */
    bool hidden;        /* ACLs removed an instance. */
    struct errmsg err;
    /* The remaining members are private. */
    struct caller caller;
    struct permissions *permissions;
    struct catalog_health checks;
    struct buffer filled, found;
    bool declared; /* The service has an instance that names a leader key. */
};
/* Sets run->query to the query for an ID or name. Returns 0, QUERY_EUNKNOWN or QUERY_EFAILED. */
int query_run_resolve(struct query_run *run, struct slice name);
/* Sets run->query to a copy of `query`. Returns 0, or QUERY_EFAILED if it is too large. */
int query_run_copy(struct query_run *run, const struct query *query);
/* Chooses the permissions that apply, which are those of the query's token or else of `caller`. The
 * caller's permissions are borrowed until query_run_deinit. Returns false if the token that applies
 * does not exist. */
bool query_run_find_permissions(struct query_run *run, const struct caller *caller);
/* Reads the next instance from a scan of run->query.service (catalog_instances_begin). Sets
 * `*selected` if the query selects it and the permissions show it. Its coordinate is then set if
 * `locate` is true. Returns false at the end. */
bool query_run_next(struct query_run *run, struct catalog_scan *scan, bool locate,
                    struct query_instance *instance, bool *selected);
/* Like query_run_next, but keeps a selected instance for query_run_put_result. */
bool query_run_collect_next(struct query_run *run, const struct query_client *client,
                            struct catalog_scan *scan);
/* Packs the datacenters to which run->query fails over into `list`, and returns them. */
struct strings query_run_failover(const struct query_run *run, struct buffer *list);
/* Appends the query_result with the instances that query_run_collect_next has kept. `authorized` is
 * the result of query_run_find_permissions. */
void query_run_put_result(struct query_run *run, const struct query_client *client, bool authorized,
                          struct buffer *out);
/* Returns the secret to send to other datacenters. That is the query's token, or `secret` if the
 * query has none. Returns an empty slice if the chosen token is local. Ask the transaction before
 * sending the request. */
struct slice query_run_token(const struct query_run *run, struct slice secret);
void query_run_deinit(struct query_run *run);

#endif
