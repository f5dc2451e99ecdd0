/* Connects the resolver to a client agent's mirror, which is a store that holds only the queried
 * parts of the catalog. This file records which mirror entries are in use, and which entry the
 * current query lacks. */

#include <assert.h>
#include <stdatomic.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

/* The mirror fetches all addresses for reverse lookups as a single entry, so the name is ignored
 * for that kind. */
size_t dns_mirror_slot(enum dns_mirror_kind kind, struct slice name)
{
    const uint32_t hash = kind == DNS_MIRROR_ADDRESS ? 0 : dns_hash(name.data, name.size);

    return (hash + (size_t)kind) & (DNS_QUERIED_SLOTS - 1);
}

void dns_queried_record(_Atomic uint32_t *queried, uint32_t now_s, enum dns_mirror_kind kind,
                        struct slice name)
{
    _Atomic uint32_t *slot = &queried[dns_mirror_slot(kind, name)];

    /* Store the time only if it has changed, which is once per second. The slot is shared by all
     * DNS threads, and a write for every query would make them contend for its CPU cache line. */
    if (atomic_load_explicit(slot, memory_order_relaxed) != now_s) {
        atomic_store_explicit(slot, now_s, memory_order_relaxed);
    }
}

void dns_mirror_note(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name)
{
    if (r->view.mirror != NULL) {
        dns_queried_record(r->view.queried, r->view.now_s, kind, name);
    }
}

void dns_mirror_miss(struct dns_resolver *r, struct slice datacenter, enum dns_mirror_kind kind,
                     struct slice name)
{
    struct dns_mirror_view *view = &r->view;

    if (view->missing) {
        return;
    }
    /* Both names are parts of a DNS name, so they fit. */
    assert(name.size < sizeof(view->name));
    (void)slice_copy_text(datacenter, view->datacenter, sizeof(view->datacenter));
    view->missing = true;
    view->kind = kind;
    view->name_size = name.size;
    memcpy(view->name, name.data, name.size);
}

bool dns_mirror_has(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name,
                    struct dns_mirrored *out)
{
    const struct dns_mirror *mirror = r->view.mirror;
    struct dns_mirrored ignored;

    if (mirror == NULL || mirror->find(r->txn, kind, name, out != NULL ? out : &ignored)) {
        return true;
    }
    /* In another datacenter, dns_site_enter has already found the entry. */
    dns_mirror_miss(r, SLICE_EMPTY, kind, name);
    r->failed = r->failed || kind != DNS_MIRROR_ADDRESS;
    return false;
}
