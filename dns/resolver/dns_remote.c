/* Lets the resolver answer from the mirrors of other datacenters (struct dns_remotes in dns.h).
 *
 * A "site" is one thread's view of such a mirror. While the resolver is in a site, its transaction,
 * cache and mirror are the site's, so the lookups need not know which datacenter they read. */

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

enum {
    /* For this long after an agent has listed the datacenters, DNS takes other names for unknown
     * without asking again. */
    DNS_LISTED_MS = 1000,
    /* For this long after a datacenter was found unreachable, names that DNS has not mirrored get
     * SERVFAIL without waiting. */
    DNS_UNREACHABLE_MS = 2000,
};

struct dns_site {
    struct dns_remote *remote;
    struct store_txn txn; /* Zeroed until its first use. */
    bool txn_live;
    /* Copied from `remote` before the transaction began, so that they hold for its data. */
    int64_t fresh_ms;
    uint64_t confirmed_ms;
    struct dns_cache *cache;
    uint8_t label[DNS_LABEL_BYTES_MAX + 1];
    struct dns_name datacenter_name, node_name, addr_name;
};

bool dns_datacenter_valid(struct slice name)
{
    for (size_t i = 0; i < name.size; i++) {
        const char c = name.data[i];

        if (!((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '_')) {
            return false;
        }
    }
    return name.size > 0 && name.size <= DNS_LABEL_BYTES_MAX;
}

size_t dns_remotes_find(const struct dns_remotes *remotes, struct slice datacenter)
{
    const size_t count = atomic_load(&remotes->count);

    for (size_t i = 0; i < count; i++) {
        if (slice_equal(datacenter, slice_from_text(remotes->list[i]->datacenter))) {
            return i;
        }
    }
    return DNS_REMOTES_MAX;
}

uint32_t dns_remote_queried_s(const struct dns_remote *remote, enum dns_mirror_kind kind,
                              struct slice name)
{
    return atomic_load_explicit(&remote->queried[dns_mirror_slot(kind, name)],
                                memory_order_relaxed);
}

/* --- sites --- */

static struct dns_site *site_new(struct dns_remote *remote)
{
    struct dns_site *site = calloc(1, sizeof(*site));
    const size_t size = strlen(remote->datacenter);

    if (site == NULL || (site->cache = dns_cache_new()) == NULL) {
        free(site);
        return NULL;
    }
    site->remote = remote;
    site->label[0] = (uint8_t)size;
    memcpy(site->label + 1, remote->datacenter, size);
    site->datacenter_name = (struct dns_name){.labels = site->label, .size = (uint16_t)(size + 1)};
    site->node_name = dns_zone_name("\4node", &site->datacenter_name);
    site->addr_name = dns_zone_name("\4addr", &site->datacenter_name);
    return site;
}

/* Returns the site with a live transaction, which may have failed, or NULL if memory runs out. */
static struct dns_site *site_open(struct dns_resolver *r, size_t index, struct store *store)
{
    struct dns_sites *sites = &r->sites;

    if (sites->list[index] == NULL) {
        sites->list[index] = site_new(sites->remotes->list[index]);
        sites->count = index < sites->count ? sites->count : index + 1;
    }
    struct dns_site *site = sites->list[index];

    if (site == NULL || site->txn_live) {
        return site;
    }
    site->fresh_ms = atomic_load(&site->remote->fresh_ms);
    site->confirmed_ms = atomic_load(&site->remote->confirmed_ms);
    if (site->txn.store == NULL) {
        store_read_begin(store, &site->txn);
    } else {
        store_read_renew(&site->txn);
    }
    site->txn_live = true;
    dns_cache_renew(site->cache, &site->txn);
    return site;
}

bool dns_sites_ok(const struct dns_sites *sites)
{
    for (size_t i = 0; i < sites->count; i++) {
        const struct dns_site *site = sites->list[i];

        if (site != NULL && site->txn_live && !store_ok(&site->txn)) {
            return false;
        }
    }
    return true;
}

void dns_sites_reset(struct dns_sites *sites)
{
    for (size_t i = 0; i < sites->count; i++) {
        struct dns_site *site = sites->list[i];

        if (site != NULL && site->txn_live) {
            dns_cache_reset_txn(site->cache, &site->txn);
            site->txn_live = false;
        }
    }
}

void dns_sites_close(struct dns_sites *sites)
{
    for (size_t i = 0; i < sites->count; i++) {
        struct dns_site *site = sites->list[i];

        if (site == NULL) {
            continue;
        }
        store_read_abort(&site->txn); /* Each query has asked dns_sites_ok. */
        dns_cache_free(site->cache);
        free(site);
        sites->list[i] = NULL;
    }
    sites->count = 0;
}

void dns_site_use(struct dns_resolver *r, struct dns_site *site)
{
    struct dns_sites *sites = &r->sites;

    if (sites->current == NULL) {
        sites->home = (struct dns_source_state){r->txn, r->cache, r->view.mirror, r->view.queried};
    }
    struct dns_source_state state = sites->home;

    if (site != NULL) {
        sites->mirror.find = sites->remotes->find;
        site->datacenter_name.parent = &r->zone->apex.name;
        state = (struct dns_source_state){&site->txn, site->cache, &sites->mirror,
                                          site->remote->queried};
    }
    sites->current = site;
    r->txn = state.txn;
    r->cache = state.cache;
    r->view.mirror = state.mirror;
    r->view.queried = state.queried;
}

bool dns_site_is_abroad(const struct dns_resolver *r)
{
    return r->sites.current != NULL && r->sites.current->remote != r->sites.remotes->own;
}

bool dns_own_is_mirrored(const struct dns_resolver *r)
{
    const struct dns_remotes *remotes = r->sites.remotes;

    return remotes != NULL && remotes->own != NULL && atomic_load(&remotes->own->known);
}

struct dns_name *dns_node_suffix(const struct dns_resolver *r)
{
    return dns_site_is_abroad(r) ? &r->sites.current->node_name : &r->zone->node_name;
}

struct dns_name *dns_addr_suffix(const struct dns_resolver *r)
{
    return dns_site_is_abroad(r) ? &r->sites.current->addr_name : &r->zone->addr_name;
}

bool dns_site_translates(const struct dns_resolver *r)
{
    return dns_site_is_abroad(r) && r->sites.remotes->translates;
}

/* --- lookups --- */

static bool is_recent(uint64_t at_ms, uint64_t now_ms, uint64_t limit_ms)
{
    return at_ms != 0 && at_ms + limit_ms >= now_ms;
}

/* Returns true if the site's data is recent enough for allow_stale and max_stale. */
static bool site_is_usable(const struct dns_resolver *r, const struct dns_site *site)
{
    const struct dns_config *config = &r->zone->config;

    if (config->confirm_always) {
        return site->confirmed_ms >= r->sites.since_ms;
    }
    return !config->stale_bounded ||
           site->fresh_ms >= (int64_t)r->sites.now_ms - (int64_t)config->max_stale_ms;
}

/* Implements dns_remote_find. Also stores the site in `*found` if it has a usable entry. */
static enum dns_remote_state remote_look(struct dns_resolver *r, struct slice datacenter,
                                         enum dns_mirror_kind kind, struct slice name,
                                         struct dns_mirrored *out, struct dns_site **found)
{
    const struct dns_remotes *remotes = r->sites.remotes;

    if (slice_equal(datacenter, DNS_OWN_DATACENTER)
            ? !dns_own_is_mirrored(r)
            : remotes == NULL || !dns_datacenter_valid(datacenter)) {
        return DNS_REMOTE_UNKNOWN;
    }
    /* Read the time of the list first. The agent stores it after the list itself. */
    const uint64_t listed_ms = atomic_load(&remotes->listed_ms);
    const size_t index = dns_remotes_find(remotes, datacenter);
    struct dns_remote *remote = index < DNS_REMOTES_MAX ? remotes->list[index] : NULL;

    if (remote == NULL || !atomic_load(&remote->known)) {
        if (is_recent(atomic_load(&remotes->unlisted_ms), r->sites.since_ms, 0)) {
            return DNS_REMOTE_UNREACHABLE;
        }
        return is_recent(listed_ms, r->sites.since_ms, DNS_LISTED_MS) ? DNS_REMOTE_UNKNOWN
                                                                      : DNS_REMOTE_WAITING;
    }
    struct store *store = atomic_load(&remote->store);
    struct dns_site *site = store == NULL ? NULL : site_open(r, index, store);

    if (site != NULL) {
        dns_queried_record(remote->queried, r->view.now_s, kind, name);
        if (remotes->find(&site->txn, kind, name, out) && site_is_usable(r, site)) {
            *found = site;
            return site->fresh_ms == DNS_FRESH_NOW ? DNS_REMOTE_CURRENT : DNS_REMOTE_REMEMBERED;
        }
        if (!store_ok(&site->txn)) {
            return DNS_REMOTE_UNREACHABLE;
        }
    }
    return is_recent(atomic_load(&remote->unreachable_ms), r->sites.now_ms, DNS_UNREACHABLE_MS)
               ? DNS_REMOTE_UNREACHABLE
               : DNS_REMOTE_WAITING;
}

enum dns_remote_state dns_remote_find(struct dns_resolver *r, struct slice datacenter,
                                      enum dns_mirror_kind kind, struct slice name,
                                      struct dns_mirrored *out)
{
    struct dns_site *site;

    return remote_look(r, datacenter, kind, name, out, &site);
}

/* Implements dns_site_enter for the agent's own datacenter. */
static bool site_enter_own(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name)
{
    struct dns_site *site = NULL;
    struct dns_mirrored ignored;
    const enum dns_remote_state state =
        dns_own_is_mirrored(r) ? remote_look(r, DNS_OWN_DATACENTER, kind, name, &ignored, &site)
                               : DNS_REMOTE_UNKNOWN;

    if (state == DNS_REMOTE_WAITING) {
        dns_mirror_miss(r, DNS_OWN_DATACENTER, kind, name);
    }
    /* The store is no substitute for the mirror, because it may name a former primary. */
    if (state == DNS_REMOTE_WAITING || state == DNS_REMOTE_UNREACHABLE) {
        r->failed = true;
        return false;
    }
    dns_site_use(r, site);
    /* The age of the store does not matter for a response from the mirror. */
    r->from_remote |= site != NULL;
    r->sites.remembered |= state == DNS_REMOTE_REMEMBERED;
    r->failed |= r->txn == NULL;
    return r->txn != NULL;
}

bool dns_site_enter(struct dns_resolver *r, struct slice datacenter, enum dns_mirror_kind kind,
                    struct slice name)
{
    struct dns_site *site = NULL;
    struct dns_mirrored ignored;

    if (datacenter.size == 0) {
        return site_enter_own(r, kind, name);
    }
    if (!dns_datacenter_valid(datacenter)) {
        return false;
    }
    switch (remote_look(r, datacenter, kind, name, &ignored, &site)) {
    case DNS_REMOTE_UNKNOWN:
        return false;
    case DNS_REMOTE_WAITING:
        dns_mirror_miss(r, datacenter, kind, name);
        r->failed = true;
        return false;
    case DNS_REMOTE_UNREACHABLE:
        r->failed = true;
        return false;
    case DNS_REMOTE_REMEMBERED:
        r->sites.remembered = true;
        break;
    case DNS_REMOTE_CURRENT:
        break;
    }
    dns_site_use(r, site);
    return true;
}
