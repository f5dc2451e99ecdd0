/* Finds the services of Patroni's clusters in a mirror's store. The mirror keeps those entries even
 * if nobody queries them, so that an application can find its primary during an outage. */

#include "kv/catalog/instance_view.h"
#include "kv/catalog/readers.h"
#include "server/agent/mirror/mirror_internal.h"
#include "server/agent/mirror/mirror_store.h"

/* Only this many instances of a service are examined, because that happens at each of its changes.
 */
enum { PATRONI_INSTANCES_TRIED = 64 };

static bool instance_is_of_patroni(struct store_txn *txn, const struct catalog_service *service)
{
    struct reader tags = strings_begin(service->tags);
    struct slice tag, view;

    if (instance_is_declared(service) || readers_mode_of(service) != READERS_MODE_UNSET) {
        return true;
    }
    if (!primary_concerns(service)) {
        return false;
    }
    /* Consul's servers tie no instance, so the tag must do. */
    while (strings_next(&tags, &tag)) {
        if (instance_is_leader_tag(tag)) {
            return true;
        }
    }
    return instance_view_find_stored(txn, service->node, service->id, &view);
}

static bool service_has_patroni(struct store_txn *txn, struct slice name)
{
    struct catalog_scan scan;
    struct catalog_service service;
    bool found = false;

    catalog_instances_begin(&scan, txn, name);
    for (size_t i = 0;
         !found && i < PATRONI_INSTANCES_TRIED && catalog_instances_next(&scan, &service, NULL);
         i++) {
        found = instance_is_of_patroni(txn, &service);
    }
    catalog_scan_end(&scan);
    return found;
}

bool mirror_service_is_of_patroni(struct store *store, struct slice service)
{
    struct store_txn txn;

    store_read_begin(store, &txn);
    const bool found = service_has_patroni(&txn, service);

    return store_read_end(&txn) == STORE_OK && found;
}

static void add_service(void *context, enum dns_mirror_kind kind, struct slice name, uint64_t index,
                        bool exists)
{
    (void)index;
    (void)exists;
    if (kind == DNS_MIRROR_SERVICE) {
        buffer_put_string(context, name);
    }
}

int mirror_list_patroni(struct store *store, struct buffer *names)
{
    struct buffer services = {0};
    struct store_txn txn;
    struct slice name;
    const int rc = mirror_store_each(store, add_service, &services);
    struct reader each = reader_from(buffer_slice(&services));

    store_read_begin(store, &txn);
    while (strings_next(&each, &name)) {
        if (service_has_patroni(&txn, name)) {
            buffer_put_string(names, name);
        }
    }
    store_require_memory(&txn, !services.failed && !names->failed);
    buffer_deinit(&services);
    const int read_rc = store_read_end(&txn);

    return rc != 0 ? rc : read_rc;
}
