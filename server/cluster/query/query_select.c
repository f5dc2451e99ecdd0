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

/* Sets run->query to the query in run->filled. Returns 0, or QUERY_EFAILED with `too_large`. */
static int run_decode_filled(struct query_run *run, const char *too_large)
{
    if (!query_decode(store_bytes(run->txn, &run->filled), &run->query)) {
        return errmsg_set(&run->err, QUERY_EFAILED, "%s", too_large);
    }
    return 0;
}

int query_run_resolve(struct query_run *run, struct slice name)
{
    bool by_id;

    if (!query_resolve(run->txn, name, &run->query, &by_id)) {
        return QUERY_EUNKNOWN;
    }
    if (!query_is_template(&run->query)) {
        return 0;
    }
    if (by_id) {
        return errmsg_set(&run->err, QUERY_EFAILED,
                          "prepared query templates can only be resolved up by name, not by ID");
    }
    if (!query_template_fill(&run->filled, &run->query, name, &run->err)) {
        store_require_memory(run->txn, !run->filled.failed);
        return QUERY_EFAILED;
    }
    return run_decode_filled(run, "the filled-in template is too large");
}

int query_run_copy(struct query_run *run, const struct query *query)
{
    query_encode(&run->filled, query);
    return run_decode_filled(run, "the query is too large");
}

void query_run_deinit(struct query_run *run)
{
    buffer_deinit(&run->filled);
    buffer_deinit(&run->found);
    catalog_health_deinit(&run->checks);
    free(run->permissions);
}

/* --- instances --- */

bool query_run_find_permissions(struct query_run *run, const struct caller *caller)
{
    run->caller = *caller;
    run->caller.denial = NULL; /* It would keep a pointer to this copy. */
    if (caller->unrestricted) {
        return true;
    }
    if (run->query.token.size > 0) {
        run->permissions = acl_resolve(run->txn, run->query.token, run->site->datacenter,
                                       run->site->allow, wall_now_ms());
        run->caller = (struct caller){.permissions = run->permissions};
    }
    return run->caller.permissions != NULL;
}

/* Returns true if the query selects the instance, and then also sets the instance's weight. */
static bool run_selects(struct query_run *run, struct query_instance *instance)
{
    const struct instance_view view = instance_view_get(run->txn, &instance->service);
    struct query_health health = {0};
    const struct catalog_check *check;

    if (!query_matches(&run->query, &instance->node, &instance->service, &view)) {
        return false;
    }
    catalog_health_begin(&run->checks, run->txn, instance->node.name, instance->service.id);
    while ((check = catalog_health_next(&run->checks)) != NULL) {
        query_health_add(&health, &run->query, &view, check);
    }
    instance->weight = query_health_weight(&health, &instance->service);
    return !health.excluded;
}

bool query_run_next(struct query_run *run, struct catalog_scan *scan, bool locate,
                    struct query_instance *instance, bool *selected)
{
    *selected = false;
    if (!catalog_instances_next(scan, &instance->service, &instance->node)) {
        return false;
    }
    if (!caller_sees(&run->caller, instance->node.name, instance->service.name)) {
        run->hidden = true;
    } else if (run_selects(run, instance)) {
        *selected = true;
        instance->located =
            locate && coordinate_find(run->txn, instance->node.name, &instance->coordinate);
        run->count++;
    }
    return true;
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
    const struct slice chosen = run->query.token.size > 0 ? run->query.token : secret;

    return acl_secret_valid(chosen) && acl_may_travel(run->txn, chosen) ? chosen : SLICE_EMPTY;
}

/* --- results for DNS --- */

static void origins_add(struct strings *origins, struct buffer *packed, struct store_txn *txn,
                        const struct catalog_node *node)
{
    struct coordinate coordinate;
    struct buffer encoded = {0};

    if (coordinate_find(txn, node->name, &coordinate)) {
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
static void run_origins(const struct query_run *run, const struct caller *caller,
                        struct slice address, struct query_result *result, struct buffer *packed)
{
    struct catalog_node node = {.name = result->near, .address = SLICE_EMPTY};
    struct catalog_scan scan;

    if (!slice_equal(result->near, QUERY_NEAR_IP)) {
        origins_add(&result->origins, packed, run->txn, &node);
        return;
    }
    catalog_nodes_begin(&scan, run->txn);
    while (catalog_nodes_next(&scan, &node)) {
        if ((address.size == 0 || slice_equal(address, node.address)) &&
            caller_sees(caller, node.name, SLICE_EMPTY)) {
            origins_add(&result->origins, packed, run->txn, &node);
        }
    }
    catalog_scan_end(&scan);
}

static struct slice run_near(const struct query_run *run, struct slice agent)
{
    return slice_equal(run->query.near, SLICE_LITERAL("_agent")) ? agent : run->query.near;
}

static bool run_asks_for_primary(const struct query_run *run)
{
    struct reader it = strings_begin(run->query.tags);
    struct slice tag;

    while (strings_next(&it, &tag)) {
        if (instance_is_leader_tag(tag)) {
            return true;
        }
    }
    return run->declared;
}

static struct query_result run_head(const struct query_run *run, struct slice agent)
{
    const struct query *query = &run->query;
    int64_t ns = 0;
    const bool has_ttl = query->ttl.size > 0 && duration_parse(query->ttl, &ns, NULL) && ns >= 0;
    const int64_t ttl_s = ns / NS_PER_S;

    return (struct query_result){.templated = query_is_template(query),
                                 .primary = run_asks_for_primary(run),
                                 .has_ttl = has_ttl,
                                 .ttl_s = ttl_s < INT32_MAX ? (uint32_t)ttl_s : INT32_MAX,
                                 .version = query->modify_index,
                                 .service = query->service,
                                 .datacenter = slice_from_text(run->site->datacenter),
                                 .near = run_near(run, agent)};
}

bool query_run_collect_next(struct query_run *run, const struct query_client *client,
                            struct catalog_scan *scan)
{
    struct query_instance instance;
    bool selected;

    if (!query_run_next(run, scan, run_near(run, client->agent).size > 0, &instance, &selected)) {
        return false;
    }
    run->declared |= instance_is_declared(&instance.service);
    if (selected) {
        query_result_put_instance(&run->found, &instance);
    }
    return true;
}

void query_run_put_result(struct query_run *run, const struct query_client *client, bool authorized,
                          struct buffer *out)
{
    struct query_result result = run_head(run, client->agent);
    struct buffer failover = {0}, origins = {0};

    if (result.near.size > 0 && run->count > 1) {
        run_origins(run, &run->caller, client->address, &result, &origins);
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
}

/* Executes run->query in one step, and appends its query_result. */
static void run_whole(struct query_run *run, const struct query_client *client, struct buffer *out)
{
    const bool authorized = query_run_find_permissions(run, client->caller);
    struct catalog_scan scan;

    if (authorized) {
        catalog_instances_begin(&scan, run->txn, run->query.service);
        while (query_run_collect_next(run, client, &scan)) {
        }
        catalog_scan_end(&scan);
    }
    query_run_put_result(run, client, authorized, out);
}

void query_select(struct store_txn *txn, const struct query_site *site,
                  const struct query_client *client, struct slice name, struct buffer *out)
{
    struct query_run run = {.txn = txn, .site = site};
    const int refusal = query_run_resolve(&run, name);

    if (refusal == 0) {
        run_whole(&run, client, out);
    } else if (refusal == QUERY_EFAILED) {
        query_result_put_head(out, &(struct query_result){.failed = true, .templated = true});
    }
    query_run_deinit(&run);
    store_require_memory(txn, !out->failed);
}
