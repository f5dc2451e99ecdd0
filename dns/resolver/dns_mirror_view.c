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

    return (hash + (size_t)kind) & (DNS_ASKED_SLOTS - 1);
}

void dns_mirror_note(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name)
{
    if (r->view.mirror == NULL) {
        return;
    }
    _Atomic uint32_t *asked = &r->view.asked[dns_mirror_slot(kind, name)];

    /* Store the time only if it has changed, which is once per second. The slot is shared by all
     * DNS threads, and a write for every query would make them contend for its CPU cache line. */
    if (atomic_load_explicit(asked, memory_order_relaxed) != r->view.now_s) {
        atomic_store_explicit(asked, r->view.now_s, memory_order_relaxed);
    }
}

bool dns_mirror_has(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name,
                    struct dns_mirrored *out)
{
    struct dns_mirror_view *view = &r->view;
    struct dns_mirrored ignored;

    if (view->mirror == NULL ||
        view->mirror->find(r->txn, kind, name, out != NULL ? out : &ignored)) {
        return true;
    }
    if (!view->missing) {
        assert(name.size < sizeof(view->name)); /* The name is part of a DNS name, so it fits. */
        view->missing = true;
        view->kind = kind;
        view->name_size = name.size;
        memcpy(view->name, name.data, name.size);
    }
    r->failed = r->failed || kind != DNS_MIRROR_ADDRESS;
    return false;
}
