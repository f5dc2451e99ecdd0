/* Accounts for the memory that the peers of a port use. */

#include "server/net/budget.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "server/base/log.h"
#include "server/base/rate.h"

struct budget {
    struct budget *total; /* A reference, or NULL if this budget is a total. */
    size_t references;
    size_t bytes;
    void *queue;
    unsigned char address[16];
    /* The remaining members are used only in a total. */
    const char *port;
    struct rate_bucket warnings;
};

struct budget *budget_new_total(const char *port)
{
    struct budget *total = malloc(sizeof(*total));

    if (total != NULL) {
        *total = (struct budget){.references = 1, .port = port};
    }
    return total;
}

struct budget *budget_new(struct budget *total, const unsigned char *address)
{
    struct budget *budget = malloc(sizeof(*budget));

    if (budget != NULL) {
        *budget = (struct budget){.total = total, .references = 1};
        memcpy(budget->address, address, sizeof(budget->address));
        total->references++;
    }
    return budget;
}

void budget_unref(struct budget *budget)
{
    while (budget != NULL && --budget->references == 0) {
        struct budget *total = budget->total;

        assert(budget->bytes == 0);
        assert(budget->queue == NULL);
        free(budget);
        budget = total;
    }
}

void **budget_queue(struct budget *budget)
{
    return &budget->queue;
}

void budget_attach(struct budget_charge *charge, struct budget *budget)
{
    assert(charge->budget == NULL);
    *charge = (struct budget_charge){.budget = budget};
    if (budget != NULL) {
        assert(budget->total != NULL);
        budget->references++;
    }
}

void budget_force(struct budget_charge *charge, size_t bytes)
{
    for (struct budget *budget = charge->budget; budget != NULL; budget = budget->total) {
        assert(budget->bytes >= charge->bytes);
        budget->bytes = budget->bytes - charge->bytes + bytes;
    }
    charge->bytes = bytes;
}

static void budget_warn(const struct budget *peer)
{
    static const struct rate lines = {.limited = true, .per_second = 0.1, .burst = 1};
    static const unsigned char zeros[12];
    char ip[INET6_ADDRSTRLEN] = "";

    if (rate_take(&peer->total->warnings, &lines, uv_hrtime())) {
        (void)uv_inet_ntop(memcmp(peer->address + 4, zeros, sizeof(zeros)) == 0 ? AF_INET
                                                                                : AF_INET6,
                           peer->address, ip, sizeof(ip));
        log_write(LOG_WARN, "agent.server",
                  "refusing requests on the %s port because they hold too much memory; check "
                  "the clients on that host: from=%s bytes=%zu total_bytes=%zu",
                  peer->total->port, ip, peer->bytes, peer->total->bytes);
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

bool budget_set(struct budget_charge *charge, size_t bytes)
{
    const struct budget *peer = charge->budget;
    const size_t extra = budget_extra(bytes);
    const bool grows = bytes > charge->bytes;

    budget_force(charge, bytes);
    if (peer == NULL || !grows || peer->bytes <= BUDGET_RESERVED_BYTES ||
        (peer->bytes <= BUDGET_PEER_BYTES_MAX + extra &&
         peer->total->bytes <= BUDGET_TOTAL_BYTES_MAX + extra)) {
        return true;
    }
    budget_warn(peer);
    return false;
}

void budget_release(struct budget_charge *charge)
{
    budget_force(charge, 0);
    budget_unref(charge->budget);
    charge->budget = NULL;
}
