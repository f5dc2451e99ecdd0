/* Reports the aliases that lead to no address. An alias is a service whose address is another name
 * in the site's DNS domain. */

#include <string.h>

#include "kv/catalog/primary.h"
#include "server/config/config.h"
#include "server/diagnostics/doctor/doctor.h"

enum { STEP_SERVICES = 1024, STEP_ALIASES = 64 };

/* One step of the scan. */
struct step {
    const struct dns_config *config;
    struct store_txn *txn;
    struct doctor_findings *findings;
    struct dns_peek *peek; /* NULL until the step finds an alias */
    int alias_count;
};

/* Returns true if `name` is below `domain`, which may be NULL. Either may end in a dot. */
static bool is_below(struct slice name, const char *domain)
{
    if (domain == NULL) {
        return false;
    }
    struct slice suffix = slice_from_text(domain);

    (void)slice_take_suffix(&name, SLICE_LITERAL("."));
    (void)slice_take_suffix(&suffix, SLICE_LITERAL("."));
    if (name.size <= suffix.size) {
        return false;
    }
    const char *end = name.data + name.size - suffix.size;

    return end[-1] == '.' && slice_equal_nocase(slice_from(end, suffix.size), suffix);
}

/* Returns true if the agent follows `address` itself. It leaves a prepared query to the client. */
static bool is_followed(const struct dns_config *config, struct slice address)
{
    return (is_below(address, config->domain) || is_below(address, config->alt_domain)) &&
           memmem(address.data, address.size, ".query.", strlen(".query.")) == NULL;
}

static void alias_report(struct step *step, const struct catalog_service *service,
                         struct slice target)
{
    char node[DOCTOR_DETAIL_BYTES_MAX];

    /* The aliases of one application must not displace the hosts' findings, which come later. */
    if (json_object_size(step->findings->map) >= DOCTOR_FINDINGS_MAX / 2 ||
        !slice_copy_text(service->node, node, sizeof(node))) {
        step->findings->overflowed = true;
        return;
    }
    json_t *needs = json_array();

    doctor_need(needs, RESOURCE_SERVICE, service->name);
    doctor_add(step->findings, DOCTOR_ALIAS_UNRESOLVED,
               (struct doctor_subject){.node = node, .needs = needs}, "%.*s leads to %.*s",
               (int)service->name.size, service->name.data, (int)target.size, target.data);
    json_decref(needs);
}

static int service_check(struct step *step, const struct catalog_service *service)
{
    struct catalog_node node = {.address = service->address};
    enum dns_offer offer;
    int rc = STORE_OK;

    /* The status of its cluster covers the address of a Patroni member. */
    if (primary_concerns(service)) {
        return STORE_OK;
    }
    if (node.address.size == 0) {
        rc = catalog_node_get(step->txn, service->node, &node);
    }
    if (rc != STORE_OK || !is_followed(step->config, node.address)) {
        return store_ignore_missing(rc);
    }
    if (step->peek == NULL && (step->peek = dns_peek_new(step->config, NULL, NULL)) == NULL) {
        return STORE_ENOMEM;
    }
    step->alias_count++;
    rc = dns_peek_instance(step->peek, step->txn, service, &offer);
    if (rc == STORE_OK && offer == DNS_OFFER_BARE_CNAME) {
        alias_report(step, service, node.address);
    }
    return store_ignore_missing(rc);
}

static int services_scan(struct step *step, struct catalog_scan *scan, struct buffer *next)
{
    struct catalog_service service;
    int rc = STORE_OK;

    if (next->size > 0) {
        rc = catalog_scan_seek(scan, buffer_slice(next));
    }
    for (int i = 0; i < STEP_SERVICES && step->alias_count < STEP_ALIASES && rc == STORE_OK; i++) {
        if ((rc = catalog_services_next(scan, &service)) == STORE_OK) {
            rc = service_check(step, &service);
        }
    }
    if (rc == STORE_OK) {
        buffer_clear(next);
        buffer_append_slice(next, scan->key);
        buffer_append_char(next, '\0');
    }
    return next->failed ? STORE_ENOMEM : rc;
}

int doctor_aliases_step(struct doctor_aliases *aliases, const struct config *config,
                        struct store_txn *txn, struct doctor_findings *findings)
{
    struct dns_config dns = config->dns;
    struct step step = {.config = &dns, .txn = txn, .findings = findings};
    struct catalog_scan scan;
    int rc = catalog_services_begin(&scan, txn, SLICE_EMPTY);

    dns.restricted = false;
    if (rc == STORE_OK) {
        rc = services_scan(&step, &scan, &aliases->next);
        catalog_scan_end(&scan);
    }
    dns_peek_free(step.peek);
    aliases->done = rc != STORE_OK;
    return store_ignore_missing(rc);
}
