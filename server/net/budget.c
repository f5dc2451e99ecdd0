/* Keeps the account of the memory for clients, and decides which charges fit. */

#include "server/net/budget.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "server/base/log.h"
#include "server/base/rate.h"

struct budget {
    enum budget_kind kind;
    size_t used[2]; /* By budget_charge.anonymous, as are the totals. */
    size_t *total;
    size_t references;
    unsigned char address[16];
    max_align_t queues[]; /* See budget_queues. */
};

/* The totals are global because the memory belongs to the process, whichever port uses it. */
static size_t requests_total[2], links_total[2];
static size_t pools[BUDGET_POOLS];

struct budget *budget_new(enum budget_kind kind, const unsigned char *address)
{
    struct budget *budget =
        calloc(1, sizeof(*budget) + (kind == BUDGET_LINK ? 0 : BUDGET_QUEUES_BYTES));

    if (budget != NULL) {
        *budget = (struct budget){.kind = kind, .references = 1};
        budget->total = kind == BUDGET_LINK ? links_total : requests_total;
        memcpy(budget->address, address, sizeof(budget->address));
    }
    return budget;
}

void budget_unref(struct budget *budget)
{
    if (budget != NULL && --budget->references == 0) {
        assert(budget->used[false] == 0);
        assert(budget->used[true] == 0);
        free(budget);
    }
}

void *budget_queues(struct budget *budget)
{
    return budget->queues;
}

void budget_attach(struct budget_charge *charge, struct budget *budget)
{
    assert(charge->budget == NULL);
    *charge = (struct budget_charge){.budget = budget};
    if (budget != NULL) {
        charge->anonymous = budget->kind == BUDGET_HTTP;
        budget->references++;
    }
}

/* Returns the bytes that count against the total. Anonymous clients can exceed their part with
 * small and forced charges, and that must take nothing from the other clients. */
static size_t usage_sum(const size_t *total)
{
    return total[false] + (size_t)min_u64(total[true], BUDGET_ANONYMOUS_BYTES_MAX);
}

void budget_force(struct budget_charge *charge, size_t bytes)
{
    if (bytes > UINT32_MAX) {
        bytes = UINT32_MAX; /* This still exceeds every limit. */
    }
    if (charge->budget != NULL && bytes != charge->bytes) {
        assert(charge->budget->used[charge->anonymous] >= charge->bytes);
        charge->budget->used[charge->anonymous] += bytes - charge->bytes;
        charge->budget->total[charge->anonymous] += bytes - charge->bytes;
    }
    charge->bytes = (uint32_t)bytes;
}

void budget_set_anonymous(struct budget_charge *charge, bool anonymous)
{
    const size_t bytes = charge->bytes;

    if (charge->anonymous != anonymous) {
        budget_force(charge, 0);
        charge->anonymous = anonymous;
        budget_force(charge, bytes);
    }
}

bool budget_is_scarce(bool anonymous)
{
    return (anonymous && requests_total[true] > BUDGET_ANONYMOUS_BYTES_MAX / 2) ||
           usage_sum(requests_total) > BUDGET_TOTAL_BYTES_MAX - BUDGET_ANONYMOUS_BYTES_MAX / 2;
}

void budget_warn(const struct budget_charge *charge, enum budget_action action)
{
    static const char *const actions[] = {"refusing requests", "delaying responses",
                                          "closing connections that do not read",
                                          "closing the oldest connections without a token"};
    static const struct rate lines = {.limited = true, .per_second = 0.1, .burst = 1};
    static const unsigned char zeros[12];
    static struct rate_bucket warnings[BUDGET_LINK + 1][BUDGET_ACTIONS];
    const struct budget *peer = charge->budget;
    char ip[INET6_ADDRSTRLEN] = "";

    if (peer != NULL && rate_take(&warnings[peer->kind][action], &lines, uv_hrtime())) {
        (void)uv_inet_ntop(memcmp(peer->address + 4, zeros, sizeof(zeros)) == 0 ? AF_INET
                                                                                : AF_INET6,
                           peer->address, ip, sizeof(ip));
        log_write(LOG_WARN, "agent.server",
                  "%s on the %s port because they hold too much memory; check "
                  "the clients on that host: from=%s bytes=%zu total_bytes=%zu",
                  actions[action], peer->kind == BUDGET_HTTP ? "HTTP" : "server", ip,
                  peer->used[false] + peer->used[true], peer->total[false] + peer->total[true]);
    }
}

/* Returns by how much a charge of this size may exceed the limits. */
static size_t budget_extra(size_t bytes)
{
    if (bytes <= BUDGET_TINY_BYTES) {
        return BUDGET_TINY_EXTRA_BYTES;
    }
    return bytes <= BUDGET_SMALL_BYTES ? BUDGET_SMALL_EXTRA_BYTES : 0;
}

static bool budget_admits(const struct budget_charge *charge)
{
    const size_t *total = charge->budget->total;
    const size_t peer_bytes = charge->budget->used[charge->anonymous];
    size_t extra = budget_extra(charge->bytes);
    const bool small = extra > 0;

    if (small && peer_bytes <= BUDGET_GUARANTEED_BYTES) {
        return true;
    }
    if (peer_bytes > BUDGET_PEER_BYTES_MAX + extra) {
        return false;
    }
    if (small || peer_bytes <= BUDGET_RESERVED_BYTES) {
        extra += BUDGET_RESERVES_BYTES_MAX;
    }
    if (charge->anonymous && total[true] > BUDGET_ANONYMOUS_BYTES_MAX + extra) {
        return false;
    }
    return usage_sum(total) <= BUDGET_TOTAL_BYTES_MAX + extra;
}

bool budget_set(struct budget_charge *charge, size_t bytes)
{
    const bool grows = bytes > charge->bytes;

    budget_force(charge, bytes);
    if (charge->budget == NULL || !grows || budget_admits(charge)) {
        return true;
    }
    budget_warn(charge, BUDGET_REFUSE);
    return false;
}

bool budget_is_crowded(const struct budget_charge *charge)
{
    const size_t peer_bytes = charge->budget == NULL ? 0 : charge->budget->used[charge->anonymous];

    return peer_bytes > BUDGET_PEER_BYTES_MAX / 2 ||
           (peer_bytes > BUDGET_RESERVED_BYTES && budget_is_scarce(charge->anonymous));
}

bool budget_fits(const struct budget_charge *charge, size_t bytes)
{
    struct budget_charge trial = {.budget = charge->budget, .anonymous = charge->anonymous};

    budget_force(&trial, bytes);
    const bool fits = trial.budget == NULL || budget_admits(&trial);

    budget_force(&trial, 0);
    return fits;
}

void budget_release(struct budget_charge *charge)
{
    budget_force(charge, 0);
    budget_unref(charge->budget);
    charge->budget = NULL;
}

void budget_pool_set(enum budget_pool pool, size_t *counted, size_t bytes)
{
    assert(pools[pool] >= *counted);
    pools[pool] = pools[pool] - *counted + bytes;
    *counted = bytes;
}

bool budget_pool_is_full(enum budget_pool pool, size_t bytes)
{
    const size_t bytes_max =
        pool == BUDGET_CONNS ? BUDGET_CONNS_BYTES_MAX : BUDGET_SHARED_BYTES_MAX;

    /* A pool always gets a quarter of its size, or a flood could keep new clients out. */
    return pools[pool] + bytes > bytes_max ||
           (pools[pool] + bytes > bytes_max / 4 &&
            budget_client_bytes() + bytes > BUDGET_ACCOUNT_BYTES_MAX);
}

size_t budget_client_bytes(void)
{
    return requests_total[false] + requests_total[true] + pools[BUDGET_CONNS] +
           pools[BUDGET_SHARED] + pools[BUDGET_RELAYED];
}
