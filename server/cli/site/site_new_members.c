/* Gives a cluster's new hosts the services of its earlier ones. A host that lacks the service of
 * the primary's name works as a replica, and leaves the name empty when it is promoted.
 *
 * The description does not say which of a host's clusters a service belongs to. An earlier host is
 * therefore a model only if the new one belongs to all of its clusters. */

#include "server/cli/site/site_internal.h"

/* Returns true if the host belonged to the cluster when the files were last generated. */
static bool was_member(struct site *site, const char *name, const char *scope)
{
    return json_object_get(site->checksums,
                           site_format(site, "hosts/%s/patroni-%s.yml", name, scope)) != NULL;
}

static bool have_same_citus_role(const struct site *site, const char *first, const char *second)
{
    return json_is_true(json_object_get(json_object_get(site->hosts, first), "coordinator")) ==
           json_is_true(json_object_get(json_object_get(site->hosts, second), "coordinator"));
}

static bool is_model_for(const struct site *site, const char *model, const char *name)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_list_has(cluster, "hosts", model) && !site_list_has(cluster, "hosts", name)) {
            return false;
        }
    }
    return have_same_citus_role(site, model, name);
}

/* Returns true if there are models among the `earlier` hosts, and all of them have the service. */
static bool models_share(const struct site *site, const json_t *earlier, const char *name,
                         const char *service)
{
    const char *peer;
    bool any = false;

    for (size_t i = 0; (peer = site_item(earlier, "hosts", i)) != NULL; i++) {
        if (is_model_for(site, peer, name)) {
            if (!site_list_has(json_object_get(site->hosts, peer), "services", service)) {
                return false;
            }
            any = true;
        }
    }
    return any;
}

/* The service for readers has ports and a check, which fit only a host with the very same clusters.
 * One such host suffices. A host that sets replica_ports, even to [], is left as it is. */
static void inherit_readers(struct site *site, const char *name, const char *peer)
{
    const json_t *model = json_object_get(site->hosts, peer);
    json_t *host = json_object_get(site->hosts, name);
    const char *port;

    if (json_object_get(host, "replica_ports") == NULL &&
        site_list_has(model, "services", SITE_REPLICA_SERVICE) && is_model_for(site, peer, name) &&
        is_model_for(site, name, peer)) {
        site_list_add(host, "services", SITE_REPLICA_SERVICE);
        for (size_t i = 0; (port = site_item(model, "replica_ports", i)) != NULL; i++) {
            site_list_add(host, "replica_ports", port);
        }
    }
}

static void note_outcome(struct site *site, const char *name, const char *scope,
                         const json_t *outcome)
{
    if (site_item(outcome, "given", 0) != NULL) {
        site_note(site, site_format(site,
                                    "%s may define these services, like the other hosts of %s: %s. "
                                    "Give it the files that define them.",
                                    name, scope, site_list_join(site, outcome, "given", ", ")));
    }
    if (site_item(outcome, "left out", 0) != NULL) {
        site_note(site, site_format(site,
                                    "%s may not define these services of other hosts of %s: %s. If "
                                    "it needs one, add that to its services in %s.",
                                    name, scope, site_list_join(site, outcome, "left out", ", "),
                                    site_path(site, SITE_DESCRIPTION)));
    }
}

static void inherit_services(struct site *site, const json_t *earlier, const char *name,
                             const char *scope)
{
    json_t *host = json_object_get(site->hosts, name), *outcome = site_keep(site, json_object());
    const char *peer, *service;

    for (size_t i = 0; (peer = site_item(earlier, "hosts", i)) != NULL; i++) {
        inherit_readers(site, name, peer);
    }
    for (size_t i = 0; (peer = site_item(earlier, "hosts", i)) != NULL; i++) {
        const json_t *other = json_object_get(site->hosts, peer);

        for (size_t k = 0; (service = site_item(other, "services", k)) != NULL; k++) {
            if (site_list_has(host, "services", service) ||
                strcmp(service, site_coordinator_service(site, scope)) == 0) {
                continue;
            }
            if (strcmp(service, SITE_REPLICA_SERVICE) != 0 &&
                models_share(site, earlier, name, service)) {
                site_list_add(host, "services", service);
                site_list_add(outcome, "given", service);
            } else {
                site_list_add(outcome, "left out", service);
            }
        }
    }
    note_outcome(site, name, scope, outcome);
}

void site_complete_new_members(struct site *site)
{
    const char *scope, *name;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        json_t *earlier = site_keep(site, json_object());

        for (size_t i = 0; (name = site_item(cluster, "hosts", i)) != NULL; i++) {
            if (was_member(site, name, scope)) {
                site_list_add(earlier, "hosts", name);
            }
        }
        for (size_t i = 0; (name = site_item(cluster, "hosts", i)) != NULL; i++) {
            if (json_object_get(site->hosts, name) != NULL && !was_member(site, name, scope)) {
                inherit_services(site, earlier, name, scope);
            }
        }
    }
}
