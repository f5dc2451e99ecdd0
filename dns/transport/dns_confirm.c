/* Holds back ("parks") queries until the store has been brought up to date with the cluster. Such
 * an update is called a confirmation. It is needed if allow_stale is false or the store is older
 * than max_stale. One confirmation serves all parked queries, which are then resolved again.
 *
 * Queries also wait after a pause of the process, but only briefly, and never fail for that. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "dns/transport/dns_server_internal.h"

struct parked {
    /* Sequence number of the store update that the query waits for; 0 if the slot is free. */
    uint64_t ticket;
    uint64_t release_ms; /* when the query is answered without that update, or 0 for never */
    struct dns_client client;
    size_t size;
    uint8_t query[DNS_UDP_QUERY_BYTES_MAX];
};

/* A ring buffer of queries that wait for an update of the store. Their ticket numbers only
 * increase, so the queries that can be answered are always at the front. */
struct dns_confirmer {
    size_t first, count;
    /* A hash of each waiting query's client address, for the per-client limit. The hashes are
     * stored apart from the large `parked` entries, so that scanning them is fast. */
    uint32_t client_hashes[DNS_PARKED_MAX];
    struct parked parked[DNS_PARKED_MAX];
};

struct dns_confirmer *dns_confirmer_new(void)
{
    /* The struct is large, but pages that are never touched use no memory. */
    return calloc(1, sizeof(struct dns_confirmer));
}

bool dns_confirm_is_needed(const struct dns_worker *worker)
{
    const struct dns_config *config = &worker->zone->config;

    /* This query has already waited for the store to catch up, so it must not wait again. */
    if (worker->confirming) {
        return false;
    }
    return config->confirm_always ||
           (config->stale_bounded && (!worker->age_known || worker->age_ms > config->max_stale_ms));
}

/* Any thread may be the first to run after a pause. An event loop that stays blocked causes only
 * one wait. */
static void server_notice_pause(struct dns_server *server, uint64_t now_ms)
{
    uint64_t running_ms = atomic_load(&server->running_ms);

    if (running_ms != 0 && now_ms > running_ms + DNS_PAUSE_MS) {
        atomic_store(&server->resume_ticket, atomic_load(&server->confirm_wanted));
        atomic_store(&server->resume_until_ms, now_ms + atomic_load(&server->resume_wait_ms));
        /* This fails if another thread has noticed the pause too. */
        (void)atomic_compare_exchange_strong(&server->running_ms, &running_ms, 0);
    }
}

bool dns_confirm_is_resuming(struct dns_worker *worker)
{
    struct dns_server *server = worker->server;

    server_notice_pause(server, worker->now_ms);
    return !worker->confirming && worker->now_ms < atomic_load(&server->resume_until_ms) &&
           atomic_load(&server->confirm_good) <= atomic_load(&server->resume_ticket);
}

bool dns_worker_in_outage(const struct dns_worker *worker)
{
    const uint64_t since_ms = atomic_load(&worker->server->leaderless_ms);

    return since_ms != 0 && worker->now_ms >= since_ms + DNS_OUTAGE_MS;
}

static bool client_is_welcome(const struct dns_confirmer *confirmer, uint32_t hash)
{
    size_t of_client = 0;

    for (size_t i = 0; i < confirmer->count; i++) {
        const size_t index = (confirmer->first + i) % DNS_PARKED_MAX;

        of_client +=
            confirmer->client_hashes[index] == hash && confirmer->parked[index].ticket != 0;
    }
    return of_client < DNS_PARKED_PER_CLIENT_MAX;
}

bool dns_confirm_begin(struct dns_worker *worker, const struct dns_sender *sender,
                       const void *query, size_t size)
{
    struct dns_server *server = worker->server;
    struct dns_confirmer *confirmer = worker->confirmer;

    const uint32_t client_hash = dns_client_hash(sender);

    if (server->confirm == NULL || dns_worker_in_outage(worker) ||
        confirmer->count == DNS_PARKED_MAX || size > DNS_UDP_QUERY_BYTES_MAX ||
        !client_is_welcome(confirmer, client_hash)) {
        return false;
    }
    const size_t index = (confirmer->first + confirmer->count) % DNS_PARKED_MAX;
    struct parked *parked = &confirmer->parked[index];

    confirmer->count++;
    confirmer->client_hashes[index] = client_hash;
    dns_client_keep(&parked->client, sender);
    parked->release_ms = 0;
    if (!dns_confirm_is_needed(worker)) {
        parked->release_ms = atomic_load(&server->resume_until_ms);
    }
    parked->size = size;
    memcpy(parked->query, query, size);
    /* Assign the query's sequence number before requesting the store update. The agent reads the
     * latest number before it starts an update, so any update that covers this number starts after
     * the query arrived. */
    parked->ticket = atomic_fetch_add(&server->confirm_wanted, 1) + 1;
    server->confirm(server->context);
    return true;
}

void dns_confirm_serve(struct dns_worker *worker)
{
    struct dns_server *server = worker->server;
    struct dns_confirmer *confirmer = worker->confirmer;

    /* A query whose sequence number is above `good` but at most `done` counts as failed. Load
     * `done` first, because dns_server_confirm stores `good` first. In the other order, a
     * successful update could be mistaken for a failed one. */
    const uint64_t done = atomic_load(&server->confirm_done);
    const uint64_t good = atomic_load(&server->confirm_good);

    while (confirmer->count > 0) {
        struct parked *parked = &confirmer->parked[confirmer->first];
        const bool dropped = parked->ticket == 0;
        const bool optional = parked->release_ms != 0;
        const bool is_good =
            parked->ticket <= good || (optional && worker->now_ms >= parked->release_ms);

        /* After a pause, the first attempt may fail on a connection that the server has closed. */
        if (!is_good && (optional || parked->ticket > done)) {
            break;
        }
        parked->ticket = 0;
        confirmer->first = (confirmer->first + 1) % DNS_PARKED_MAX;
        confirmer->count--;
        if (!dropped) {
            dns_client_respond(worker, &parked->client,
                               &(struct dns_sender){.unconfirmed = !is_good}, true, parked->query,
                               parked->size);
        }
    }
}

int dns_confirm_wait_ms(const struct dns_worker *worker)
{
    const struct dns_confirmer *confirmer = worker->confirmer;

    if (confirmer->count == 0 || confirmer->parked[confirmer->first].release_ms == 0) {
        return -1;
    }
    const uint64_t release_ms = confirmer->parked[confirmer->first].release_ms;

    return (int)(MAX(release_ms, worker->now_ms) - worker->now_ms);
}

void dns_confirm_drop(struct dns_worker *worker, const struct dns_conn *conn)
{
    struct dns_confirmer *confirmer = worker->confirmer;

    for (size_t i = 0; i < confirmer->count; i++) {
        struct parked *parked = &confirmer->parked[(confirmer->first + i) % DNS_PARKED_MAX];

        if (parked->ticket != 0 && parked->client.conn == conn) {
            dns_client_drop(&parked->client);
            parked->ticket = 0;
        }
    }
}

/* --- functions for the agent --- */

void dns_server_set_running(struct dns_server *dns, uint64_t wait_ms, uint64_t now_ms)
{
    atomic_store(&dns->resume_wait_ms, wait_ms);
    server_notice_pause(dns, now_ms);
    atomic_store(&dns->running_ms, now_ms);
}

uint64_t dns_server_confirm_wanted(const struct dns_server *dns)
{
    return atomic_load(&dns->confirm_wanted);
}

void dns_server_wake(struct dns_server *dns)
{
    const uint64_t one = 1;

    for (unsigned i = 0; i < dns->worker_count; i++) {
        /* A write to an eventfd fails only if its counter is full, and then a wake-up is already
         * pending. */
        (void)!write(dns->workers[i].notice.fd, &one, sizeof(one));
    }
}

void dns_server_confirm(struct dns_server *dns, uint64_t wanted, bool good)
{
    assert(wanted <= atomic_load(&dns->confirm_wanted));
    if (good) {
        atomic_store(&dns->confirm_good, wanted);
        atomic_store(&dns->leaderless_ms, 0);
    }
    atomic_store(&dns->confirm_done, wanted);
    dns_server_wake(dns);
}

uint64_t dns_server_set_contact(struct dns_server *dns, bool leader, bool stale_reads,
                                uint64_t now_ms)
{
    atomic_store(&dns->stale_reads, stale_reads);
    if (leader) {
        atomic_store(&dns->leaderless_ms, 0);
        return 0;
    }
    if (atomic_load(&dns->leaderless_ms) == 0) {
        atomic_store(&dns->leaderless_ms, now_ms);
    }
    return now_ms - atomic_load(&dns->leaderless_ms);
}

void dns_server_set_fresh(struct dns_server *dns, uint64_t at_ms)
{
    uint64_t before = atomic_load(&dns->fresh_ms);

    while (at_ms > before && !atomic_compare_exchange_weak(&dns->fresh_ms, &before, at_ms)) {
        /* Retry. The failed compare-exchange has loaded the current value into `before`. */
    }
}
