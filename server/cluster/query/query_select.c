/* Executes a prepared query on the local catalog. HTTP requests, the DNS threads of a server and
 * the mirrors of client agents all get their instances from here. */

#include <stdlib.h>

#include "kv/catalog/catalog_health.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/wall.h"
#include "server/cluster/forward/router.h"
#include "server/cluster/query/query.h"
#include "server/config/config.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/coordinate.h"

struct query_site query_site_get(const struct config *config, const struct router *router,
                                 struct buffer *names)
{
    const char *all[ROUTER_DATACENTERS_MAX + 1];
    const size_t count = router == NULL ? 1 : router_datacenters(router, all);

    buffer_clear(names);
    for (size_t i = 1; i < count; i++) {
        strings_pack_add(names, slice_from_text(all[i]));
    }
    return (struct query_site){
        .datacenter = config->datacenter,
        .allow = config->acl.allow,
        .others = names->failed ? STRINGS_NULL
                                : strings_from_packed(buffer_slice(names), (uint32_t)count - 1)};
}

int query_run_find(struct query_run *run, struct slice name)
{
    bool by_id;
    const int rc = query_find(run->txn, name, &run->query, &by_id);

    if (rc != STORE_OK || !query_is_template(&run->query)) {
        return rc;
    }
    if (by_id) {
        return errmsg_set(&run->err, QUERY_EFAILED,
                          "prepared query templates can only be resolved up by name, not by ID");
    }
    if (!query_template_fill(&run->filled, &run->query, name, &run->err)) {
        return QUERY_EFAILED;
    }
    return query_decode(buffer_slice(&run->filled), &run->query)
               ? STORE_OK
               : errmsg_set(&run->err, QUERY_EFAILED, "the filled-in template is too large");
}

int query_run_copy(struct query_run *run, const struct query *query)
{
    query_encode(&run->filled, query);
    if (run->filled.failed) {
        return STORE_ENOMEM;
    }
    return query_decode(buffer_slice(&run->filled), &run->query)
               ? STORE_OK
               : errmsg_set(&run->err, QUERY_EFAILED, "the query is too large");
}

void query_run_deinit(struct query_run *run)
{
    buffer_deinit(&run->filled);
    buffer_deinit(&run->found);
    catalog_health_deinit(&run->checks);
    free(run->permissions);
}

/* --- instances --- */

int query_run_authorize(struct query_run *run, const struct caller *caller)
{
    run->caller = *caller;
    run->caller.denial = NULL; /* It would keep a pointer to this copy. */
    if (caller->unrestricted) {
        return STORE_OK;
    }
    if (run->query.token.size > 0) {
        const int rc = acl_resolve(run->txn, run->query.token, run->site->datacenter,
                                   run->site->allow, wall_now_ms(), &run->permissions);

        if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
            return rc;
        }
        run->caller = (struct caller){.permissions = run->permissions};
    }
    return run->caller.permissions == NULL ? QUERY_ETOKEN : STORE_OK;
}

/* Sets `*selected` if the query selects the instance, and then also the instance's weight. */
static int run_consider(const struct query_run *run, struct catalog_health *checks,
                        struct query_instance *instance, bool *selected)
{
    struct query_health health = {0};
    const struct catalog_check *check;
    struct instance_view view;
    int rc = instance_view_get(run->txn, &instance->service, &view);

    *selected = false;
    if (rc != STORE_OK || !query_matches(&run->query, &instance->node, &instance->service, &view) ||
        (rc = catalog_health_begin(checks, run->txn, instance->node.name, instance->service.id)) !=
            STORE_OK) {
        return rc;
    }
    while ((check = catalog_health_next(checks)) != NULL) {
        query_health_add(&health, &run->query, &view, check);
    }
    instance->weight = query_health_weight(&health, &instance->service);
    *selected = !health.excluded;
    return STORE_OK;
}

int query_run_next(struct query_run *run, struct catalog_scan *scan, bool locate,
                   struct query_instance *instance, bool *selected)
{
    const int rc = catalog_instances_next(scan, &instance->service, &instance->node);

    *selected = false;
    if (rc != STORE_OK) {
        return rc;
    }
    if (!caller_sees(&run->caller, instance->node.name, instance->service.name)) {
        run->hidden = true;
        return STORE_OK;
    }
    const int considered = run_consider(run, &run->checks, instance, selected);

    instance->located =
        *selected && locate &&
        coordinate_get(run->txn, instance->node.name, &instance->coordinate) == STORE_OK;
    run->count += *selected;
    return considered;
}

/* --- other datacenters --- */

static void list_add(struct strings *list, struct buffer *packed, struct slice item)
{
    strings_pack_add(packed, item);
    *list =
        packed->failed ? STRINGS_NULL : strings_from_packed(buffer_slice(packed), list->count + 1);
}

struct strings query_run_failover(const struct query_run *run, struct buffer *list)
{
    struct reader it = strings_begin(run->site->others);
    struct strings chosen = STRINGS_NULL;
    struct slice name;

    if (run->query.service.size == 0) {
        return chosen; /* A template can give an empty name, which no datacenter has. */
    }
    while (chosen.count < run->query.nearest_count && strings_next(&it, &name)) {
        list_add(&chosen, list, name);
    }
    for (it = strings_begin(run->query.datacenters); strings_next(&it, &name);) {
        if (strings_contain(run->site->others, name) && !strings_contain(chosen, name)) {
            list_add(&chosen, list, name);
        }
    }
    return chosen;
}

struct slice query_run_token(const struct query_run *run, struct slice secret)
{
    struct acl_record token;

    secret = run->query.token.size > 0 ? run->query.token : secret;
    return !acl_secret_valid(secret) ||
                   (acl_identify(run->txn, secret, &token) == STORE_OK && token.local)
               ? SLICE_EMPTY
               : secret;
}

/* --- results for DNS --- */

static void origins_add(struct strings *origins, struct buffer *packed, struct store_txn *txn,
                        const struct catalog_node *node)
{
    struct coordinate coordinate;
    struct buffer encoded = {0};

    if (coordinate_get(txn, node->name, &coordinate) == STORE_OK) {
        coordinate_encode(&encoded, &coordinate);
    }
    packed->failed |= encoded.failed;
    list_add(origins, packed, node->name);
    list_add(origins, packed, node->address);
    list_add(origins, packed, buffer_slice(&encoded));
    buffer_deinit(&encoded);
}

/* Sets result->origins, which borrows from `packed`. A client agent gets every node that the token
 * may see, so that it can sort for any client without asking again. */
static int run_origins(const struct query_run *run, const struct caller *caller,
                       struct slice address, struct query_result *result, struct buffer *packed)
{
    struct catalog_node node = {.name = result->near, .address = SLICE_EMPTY};
    struct catalog_scan scan;

    if (!slice_equal(result->near, QUERY_NEAR_IP)) {
        origins_add(&result->origins, packed, run->txn, &node);
        return STORE_OK;
    }
    int rc = catalog_nodes_begin(&scan, run->txn);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = catalog_nodes_next(&scan, &node)) == STORE_OK) {
        if ((address.size == 0 || slice_equal(address, node.address)) &&
            caller_sees(caller, node.name, SLICE_EMPTY)) {
            origins_add(&result->origins, packed, run->txn, &node);
        }
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

static struct slice run_near(const struct query_run *run, struct slice agent)
{
    return slice_equal(run->query.near, SLICE_LITERAL("_agent")) ? agent : run->query.near;
}

static struct query_result run_head(const struct query_run *run, struct slice agent)
{
    const struct query *query = &run->query;
    int64_t ns = 0;
    const bool has_ttl = query->ttl.size > 0 && duration_parse(query->ttl, &ns, NULL) && ns >= 0;
    const int64_t ttl_s = ns / NS_PER_S;

    return (struct query_result){.templated = query_is_template(query),
                                 .has_ttl = has_ttl,
                                 .ttl_s = ttl_s < INT32_MAX ? (uint32_t)ttl_s : INT32_MAX,
                                 .version = query->modify_index,
                                 .service = query->service,
                                 .datacenter = slice_from_text(run->site->datacenter),
                                 .near = run_near(run, agent)};
}

int query_run_collect(struct query_run *run, const struct query_client *client,
                      struct catalog_scan *scan)
{
    struct query_instance instance;
    bool selected;
    const int rc =
        query_run_next(run, scan, run_near(run, client->agent).size > 0, &instance, &selected);

    if (selected) {
        query_result_put_instance(&run->found, &instance);
    }
    return rc;
}

int query_run_put_result(struct query_run *run, const struct query_client *client, bool authorized,
                         struct buffer *out)
{
    struct query_result result = run_head(run, client->agent);
    struct buffer failover = {0}, origins = {0};
    int rc = STORE_OK;

    if (result.near.size > 0 && run->count > 1) {
        rc = run_origins(run, &run->caller, client->address, &result, &origins);
    }
    result.failed = !authorized;
    if (result.failed && client->unknown_token != NULL) {
        buffer_append_slice(client->unknown_token, run->query.token);
    }
    result.failover = query_run_failover(run, &failover);
    query_result_put_head(out, &result);
    buffer_append_slice(out, buffer_slice(&run->found));
    out->failed |= failover.failed || origins.failed || run->found.failed;
    buffer_deinit(&failover);
    buffer_deinit(&origins);
    return rc;
}

/* Executes run->query in one step, and appends its query_result. */
static int run_whole(struct query_run *run, const struct query_client *client, struct buffer *out)
{
    struct catalog_scan scan;
    int rc = query_run_authorize(run, client->caller);

    if (rc == QUERY_ETOKEN) {
        return query_run_put_result(run, client, false, out);
    }
    if (rc != STORE_OK ||
        (rc = catalog_instances_begin(&scan, run->txn, run->query.service)) != STORE_OK) {
        return rc;
    }
    do {
        rc = query_run_collect(run, client, &scan);
    } while (rc == STORE_OK);
    catalog_scan_end(&scan);
    return rc == STORE_ENOTFOUND ? query_run_put_result(run, client, true, out) : rc;
}

int query_select(struct store_txn *txn, const struct query_site *site,
                 const struct query_client *client, struct slice name, struct buffer *out)
{
    struct query_run run = {.txn = txn, .site = site};
    int rc = query_run_find(&run, name);

    if (rc == STORE_OK) {
        rc = run_whole(&run, client, out);
    } else if (rc == QUERY_EFAILED) {
        query_result_put_head(out, &(struct query_result){.failed = true, .templated = true});
    }
    query_run_deinit(&run);
    if (rc == STORE_OK || rc == STORE_ENOTFOUND || rc == QUERY_EFAILED) {
        return out->failed ? STORE_ENOMEM : STORE_OK;
    }
    return rc;
}
