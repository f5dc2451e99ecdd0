/* Accounts for the memory that peers use.
 *
 * Links between servers have a second total of the same size, so that no client can take memory
 * from Raft. At a limit, a large request gets status 500. An HTTP/2 stream, an RPC call, a
 * response that cannot wait or a link may be aborted instead. The response to a read waits
 * (http_room.c). Beyond half of a limit, an address gets one such response at a time, so that
 * the other half remains for Patroni and for writes. Responses of up to 16 KiB, and small ones
 * over HTTP/1, never wait.
 *
 * A request on the HTTP ports is anonymous until its token has been found valid, and always
 * without ACLs. On the server port, it is anonymous if an agent relays it for a client that has
 * no valid token and may write nothing. The limits for one address apply separately to anonymous
 * requests. A client agent does not check the tokens that it relays. When anonymous requests
 * have used half of their part, it therefore streams each body of over 64 KiB that has a token,
 * and the server decides.
 *
 * The total does not include:
 * - A small request or response on an HTTP/1 connection, and up to 80 KiB of pipelined input.
 * - The state and buffers of TLS, and the kernel's socket buffers.
 * - The part of a streamed body that a client agent has not passed on, about 512 KiB at most.
 * - The listings for slow clients and the shared responses, which have their own totals.
 *
 * The first three grow with the number of connections, which http_anonymous.c bounds. */

#include "server/net/budget.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "server/base/log.h"
#include "server/base/rate.h"

struct budget_usage {
    size_t trusted_bytes, anonymous_bytes;
};

struct budget {
    enum budget_kind kind;
    struct budget_usage used;
    struct budget_usage *total;
    size_t references;
    size_t response_count; /* see budget_count_response */
    void *queue;
    unsigned char address[16];
};

/* The totals are global because the memory belongs to the process, whichever port uses it. */
static struct budget_usage requests_total, links_total;

struct budget *budget_new(enum budget_kind kind, const unsigned char *address)
{
    struct budget *budget = malloc(sizeof(*budget));

    if (budget != NULL) {
        *budget = (struct budget){.kind = kind, .total = &requests_total, .references = 1};
        if (kind == BUDGET_LINK) {
            budget->total = &links_total;
        }
        memcpy(budget->address, address, sizeof(budget->address));
    }
    return budget;
}

void budget_unref(struct budget *budget)
{
    if (budget != NULL && --budget->references == 0) {
        assert(budget->used.trusted_bytes == 0);
        assert(budget->used.anonymous_bytes == 0);
        assert(budget->queue == NULL);
        free(budget);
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
        charge->anonymous = budget->kind == BUDGET_HTTP;
        budget->references++;
    }
}

/* Returns the counter in `usage` that includes the charge. */
static size_t *usage_of(struct budget_usage *usage, const struct budget_charge *charge)
{
    return charge->anonymous ? &usage->anonymous_bytes : &usage->trusted_bytes;
}

/* Returns the bytes that count against the total. Anonymous clients can exceed their part with
 * small and forced charges, and that must take nothing from the other clients. */
static size_t usage_sum(const struct budget_usage *total)
{
    return total->trusted_bytes +
           (size_t)min_u64(total->anonymous_bytes, BUDGET_ANONYMOUS_BYTES_MAX);
}

void budget_force(struct budget_charge *charge, size_t bytes)
{
    if (bytes > UINT32_MAX) {
        bytes = UINT32_MAX; /* This still exceeds every limit. */
    }
    if (charge->budget != NULL && bytes != charge->bytes) {
        size_t *peer = usage_of(&charge->budget->used, charge);
        size_t *total = usage_of(charge->budget->total, charge);

        assert(*peer >= charge->bytes);
        *peer = *peer - charge->bytes + bytes;
        *total = *total - charge->bytes + bytes;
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

static bool total_is_scarce(bool anonymous)
{
    return (anonymous && requests_total.anonymous_bytes > BUDGET_ANONYMOUS_BYTES_MAX / 2) ||
           usage_sum(&requests_total) > BUDGET_TOTAL_BYTES_MAX - BUDGET_ANONYMOUS_BYTES_MAX / 2;
}

bool budget_is_scarce(void)
{
    return total_is_scarce(true);
}

static void budget_warn(const struct budget *peer, bool refuses)
{
    static const struct rate lines = {.limited = true, .per_second = 0.1, .burst = 1};
    static const unsigned char zeros[12];
    static struct rate_bucket warnings[BUDGET_LINK + 1][2];
    char ip[INET6_ADDRSTRLEN] = "";

    if (rate_take(&warnings[peer->kind][refuses], &lines, uv_hrtime())) {
        (void)uv_inet_ntop(memcmp(peer->address + 4, zeros, sizeof(zeros)) == 0 ? AF_INET
                                                                                : AF_INET6,
                           peer->address, ip, sizeof(ip));
        log_write(LOG_WARN, "agent.server",
                  "%s on the %s port because they hold too much memory; check "
                  "the clients on that host: from=%s bytes=%zu total_bytes=%zu",
                  refuses ? "refusing requests" : "delaying responses",
                  peer->kind == BUDGET_HTTP ? "HTTP" : "server", ip,
                  peer->used.trusted_bytes + peer->used.anonymous_bytes,
                  peer->total->trusted_bytes + peer->total->anonymous_bytes);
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
    const struct budget_usage *total = charge->budget->total;
    const size_t peer_bytes = *usage_of(&charge->budget->used, charge);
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
    if (charge->anonymous && total->anonymous_bytes > BUDGET_ANONYMOUS_BYTES_MAX + extra) {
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
    budget_warn(charge->budget, true);
    return false;
}

void budget_count_response(const struct budget_charge *charge, bool begins)
{
    if (charge->budget != NULL && begins) {
        charge->budget->response_count++;
    } else if (charge->budget != NULL) {
        charge->budget->response_count--;
    }
}

bool budget_has_response(const struct budget_charge *charge)
{
    return charge->budget != NULL && charge->budget->response_count > 0;
}

bool budget_has_room(const struct budget_charge *charge, size_t bytes)
{
    struct budget_charge trial = {.budget = charge->budget, .anonymous = charge->anonymous};

    if (trial.budget == NULL) {
        return true;
    }
    const size_t peer_bytes = *usage_of(&trial.budget->used, &trial);
    const bool crowded = peer_bytes > BUDGET_PEER_BYTES_MAX / 2 ||
                         (peer_bytes > BUDGET_RESERVED_BYTES && total_is_scarce(trial.anonymous));

    if (crowded && budget_has_response(charge)) {
        return false;
    }
    budget_force(&trial, bytes);
    const bool fits = budget_admits(&trial);

    budget_force(&trial, 0);
    return fits;
}

void budget_note_delay(const struct budget_charge *charge)
{
    if (charge->budget != NULL) {
        budget_warn(charge->budget, false);
    }
}

void budget_release(struct budget_charge *charge)
{
    budget_force(charge, 0);
    budget_unref(charge->budget);
    charge->budget = NULL;
}
