/* Holds back queries for which a mirror has no entry yet. Each query is resolved again when its
 * entry arrives. See struct dns_mirror and struct dns_remotes in dns.h. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "dns/transport/dns_server_internal.h"

/* Maximum time that a reverse lookup on a client agent waits for the catalog's addresses to be
 * fetched from a server. The wait is short because most reverse lookups are for addresses that only
 * the recursors know, and those should not stall when no Proconsul server is reachable. */
enum { ADDRESS_WAIT_MS = 1000 };

/* Interval at which waiting queries repeat their requests for mirror entries. Repeating is
 * necessary because the mirror fetches only a limited number of new names at a time. The mirror may
 * also evict an entry before a query has used it. */
enum { WANT_AGAIN_MS = 50 };

enum { USE_REPORT_MS = 100 }; /* Minimum interval between a thread's calls of dns_mirror.on_use. */

/* --- waiting queries --- */

struct waiter {
    enum dns_mirror_kind kind; /* The kind of the missing entry. */
    size_t name_size;
    char name[DNS_NAME_BYTES_MAX + 1];
    char datacenter[DNS_DATACENTER_BYTES_MAX + 1]; /* Empty for the agent's own. */
    /* True if the query has already waited for the store to catch up with the cluster. */
    bool confirmed;
    uint64_t since_ms, deadline_ms;
    uint64_t again_ms; /* When the query is resolved again even if its entry has not arrived. */
    struct dns_client client;
    size_t size;
    uint8_t query[DNS_UDP_QUERY_BYTES_MAX];
};

struct dns_mirror_waiters {
    size_t count;
    /* When dns_mirror_expire next checks deadlines and repeats the requests for entries. */
    uint64_t due_ms;
    uint64_t use_due_ms; /* When dns_mirror.on_use may be called again. */
    /* A hash of each waiting query's client address, for the per-client limit. The hashes are
     * stored apart from the large `list` entries, so that scanning them is fast. */
    uint32_t client_hashes[DNS_WAITERS_MAX];
    struct waiter list[DNS_WAITERS_MAX]; /* The waiting queries, in no particular order. */
};

struct dns_mirror_waiters *dns_mirror_waiters_new(void)
{
    /* The struct is large, but pages that are never touched use no memory. */
    return calloc(1, sizeof(struct dns_mirror_waiters));
}

/* Queries for other datacenters get only half of the slots, so that a failed link leaves room for
 * local names. */
static bool client_is_welcome(const struct dns_mirror_waiters *waiters, uint32_t hash,
                              const char *datacenter)
{
    const size_t divisor = dns_datacenter_valid(slice_from_text(datacenter)) ? 2 : 1;
    size_t of_client = 0;

    for (size_t i = 0; i < waiters->count; i++) {
        of_client += waiters->client_hashes[i] == hash;
    }
    return waiters->count < DNS_WAITERS_MAX / divisor &&
           of_client < DNS_WAITERS_PER_CLIENT_MAX / divisor;
}

static void waiter_want(const struct dns_worker *worker, const struct waiter *waiter)
{
    const struct dns_mirror *mirror = worker->resolver->view.mirror;
    const struct dns_remotes *remotes = worker->resolver->sites.remotes;
    const struct slice name = slice_from(waiter->name, waiter->name_size);

    if (waiter->datacenter[0] == '\0') {
        mirror->want(mirror->context, waiter->kind, name);
    } else {
        remotes->want(remotes->context, slice_from_text(waiter->datacenter), waiter->kind, name,
                      worker->zone->config.confirm_always);
    }
}

/* Returns true if the query need not wait for its entry any longer. After a store error, the
 * query is resolved again in a new transaction, because the entry may have arrived. */
static bool waiter_is_ready(struct dns_worker *worker, const struct waiter *waiter)
{
    struct dns_resolver *resolver = worker->resolver;
    const struct slice name = slice_from(waiter->name, waiter->name_size);
    struct dns_mirrored found;

    if (waiter->datacenter[0] == '\0') {
        return worker->txn_live &&
               (resolver->view.mirror->find(&worker->txn, waiter->kind, name, &found) ||
                !store_ok(&worker->txn));
    }
    resolver->zone = worker->zone;
    resolver->sites.since_ms = waiter->since_ms;
    return dns_remote_find(resolver, slice_from_text(waiter->datacenter), waiter->kind, name,
                           &found) != DNS_REMOTE_WAITING;
}

static uint64_t wait_ms_for(const struct dns_resolver *resolver)
{
    const struct dns_mirror_view *view = &resolver->view;

    if (view->datacenter[0] != '\0') {
        return resolver->sites.remotes->wait_ms;
    }
    return view->kind == DNS_MIRROR_ADDRESS && view->mirror->wait_ms > ADDRESS_WAIT_MS
               ? ADDRESS_WAIT_MS
               : view->mirror->wait_ms;
}

/* Returns true if no server can supply an entry of the own datacenter. Waiting queries would then
 * only fill the forwarder in front of the agent, until it refuses the known names too. */
static bool wait_is_futile(const struct dns_worker *worker, const char *datacenter)
{
    return datacenter[0] == '\0' && dns_worker_in_outage(worker) &&
           !atomic_load(&worker->server->stale_reads);
}

static void waiter_remove(struct dns_mirror_waiters *waiters, size_t index)
{
    waiters->count--;
    if (index < waiters->count) {
        waiters->list[index] = waiters->list[waiters->count];
        waiters->client_hashes[index] = waiters->client_hashes[waiters->count];
    }
}

bool dns_mirror_wait(struct dns_worker *worker, const struct dns_sender *sender, const void *query,
                     size_t size)
{
    const struct dns_mirror_view *view = &worker->resolver->view;
    struct dns_mirror_waiters *waiters = worker->waiters;
    const uint32_t client_hash = dns_client_hash(sender);
    uint64_t deadline_ms = sender->mirror_deadline_ms;

    assert(view->missing);
    if (wait_is_futile(worker, view->datacenter)) {
        /* A server that is merely slow can still supply the entry for the next query. */
        view->mirror->want(view->mirror->context, view->kind,
                           slice_from(view->name, view->name_size));
        return false;
    }
    if (deadline_ms == 0) {
        deadline_ms = worker->now_ms + wait_ms_for(worker->resolver);
    }
    if (deadline_ms <= worker->now_ms || size > DNS_UDP_QUERY_BYTES_MAX ||
        !client_is_welcome(waiters, client_hash, view->datacenter)) {
        return false;
    }
    if (waiters->count == 0) {
        waiters->due_ms = worker->now_ms + WANT_AGAIN_MS;
    }
    waiters->client_hashes[waiters->count] = client_hash;
    struct waiter *waiter = &waiters->list[waiters->count++];

    waiter->kind = view->kind;
    waiter->name_size = view->name_size;
    memcpy(waiter->name, view->name, view->name_size);
    memcpy(waiter->datacenter, view->datacenter, sizeof(waiter->datacenter));
    waiter->since_ms = worker->resolver->sites.since_ms;
    waiter->confirmed = worker->confirming;
    waiter->deadline_ms = deadline_ms;
    /* A failover has other datacenters to turn to if this one stays silent. */
    waiter->again_ms =
        view->kind == DNS_MIRROR_FAILOVER ? worker->now_ms + WANT_AGAIN_MS : deadline_ms;
    dns_client_keep(&waiter->client, sender);
    waiter->size = size;
    memcpy(waiter->query, query, size);
    waiter_want(worker, waiter);
    return true;
}

/* Takes a query off the list of those that wait for a mirror entry, and resolves it again. If it
 * still lacks an entry and its deadline has not passed, it goes back on the list with the same
 * deadline. */
static void waiter_respond(struct dns_worker *worker, size_t index)
{
    struct dns_mirror_waiters *waiters = worker->waiters;
    struct waiter taken = waiters->list[index];

    waiter_remove(waiters, index);
    dns_client_respond(worker, &taken.client,
                       &(struct dns_sender){.again = true,
                                            .mirror_deadline_ms = taken.deadline_ms,
                                            .mirror_since_ms = taken.since_ms},
                       taken.confirmed, taken.query, taken.size);
}

void dns_mirror_serve(struct dns_worker *worker)
{
    struct dns_mirror_waiters *waiters = worker->waiters;
    size_t index = 0;

    if (waiters == NULL || waiters->count == 0) {
        return;
    }
    dns_worker_renew(worker);
    while (index < waiters->count) {
        if (waiter_is_ready(worker, &waiters->list[index])) {
            waiter_respond(worker, index);
        } else {
            index++;
        }
    }
}

int dns_mirror_expire(struct dns_worker *worker)
{
    struct dns_mirror_waiters *waiters = worker->waiters;

    if (waiters == NULL || waiters->count == 0) {
        return -1;
    }
    if (waiters->due_ms <= worker->now_ms) {
        waiters->due_ms = worker->now_ms + WANT_AGAIN_MS;
        for (size_t i = 0; i < waiters->count;) {
            if (waiters->list[i].again_ms <= worker->now_ms ||
                wait_is_futile(worker, waiters->list[i].datacenter)) {
                waiter_respond(worker, i);
            } else {
                waiter_want(worker, &waiters->list[i++]);
            }
        }
    }
    return (int)(waiters->due_ms - worker->now_ms);
}

void dns_mirror_drop(struct dns_worker *worker, const struct dns_conn *conn)
{
    struct dns_mirror_waiters *waiters = worker->waiters;

    for (size_t i = 0; waiters != NULL && i < waiters->count;) {
        if (waiters->list[i].client.conn != conn) {
            i++;
            continue;
        }
        dns_client_drop(&waiters->list[i].client);
        waiter_remove(waiters, i);
    }
}

void dns_mirror_report_use(struct dns_worker *worker)
{
    const struct dns_mirror *mirror = &worker->server->mirror;

    if (mirror->on_use != NULL && worker->now_ms >= worker->waiters->use_due_ms) {
        worker->waiters->use_due_ms = worker->now_ms + USE_REPORT_MS;
        mirror->on_use(mirror->context);
    }
}

/* --- functions for the agent --- */

uint32_t dns_server_queried_s(const struct dns_server *dns, enum dns_mirror_kind kind,
                              struct slice name)
{
    return atomic_load_explicit(&dns->queried[dns_mirror_slot(kind, name)], memory_order_relaxed);
}
