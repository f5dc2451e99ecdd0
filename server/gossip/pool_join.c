/* Joins other members: on request, and by retrying the configured and the saved addresses. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/log.h"
#include "server/gossip/pool_internal.h"
#include "server/net/address.h"
#include "server/net/resolve.h"

bool pool_addresses_copy(struct addresses *out, const char *const *texts, size_t count)
{
    out->texts = calloc(count + 1, sizeof(char *));
    while (out->texts != NULL && out->count < count &&
           (out->texts[out->count] = strdup(texts[out->count])) != NULL) {
        out->count++;
    }
    return out->texts != NULL && out->count == count;
}

void pool_addresses_free(struct addresses *addresses)
{
    for (size_t i = 0; i < addresses->count; i++) {
        free(addresses->texts[i]);
    }
    free(addresses->texts);
}

/* Rate-limits a log message. `*last_us` is the time when the message was last logged, or 0 for
 * never. If the message may be logged again, updates `*last_us` and returns true. */
static bool is_time_again(uint64_t *last_us)
{
    const uint64_t now_us = pool_now_us();
    const bool due = *last_us == 0 || now_us - *last_us > (uint64_t)POOL_REPEAT_MS * MS_US;

    *last_us = due ? now_us : *last_us;
    return due;
}

/* Sends `to` a request to join, or to see its members first. */
static void join_send(struct join *join, const struct gossip_address *to, bool peeks)
{
    struct buffer request = {0};

    if (peeks) {
        /* A client agent looks only at the servers. Recognizing the pool of an outcast takes all
         * members. */
        gossip_peek(join->pool->gossip,
                    join->pool->handlers.check_join != NULL && !join->pool->peeks,
                    join->scan != NULL ? join->scan->question : SLICE_EMPTY, &request);
    } else {
        gossip_join(join->pool->gossip, &request);
    }
    if (!pool_request(join->pool, to, buffer_slice(&request), join, peeks) && join->scan != NULL) {
        join->scan->on_result(join->scan, NULL);
    }
    buffer_deinit(&request);
}

/* Returns whether a live member has this address, in which case there is no need to join through
 * it. Members count only after a join has succeeded. Before that, we may know a member from an
 * incoming message without having received its full state. */
static bool pool_has_address(const struct pool *pool, const struct gossip_address *address)
{
    for (size_t i = 0; pool->joined && i < gossip_count(pool->gossip); i++) {
        const struct gossip_member *member = gossip_at(pool->gossip, i);

        if (member != NULL && member->status == GOSSIP_ALIVE &&
            gossip_address_equal(&member->address, address)) {
            return true;
        }
    }
    return false;
}

/* Returns whether a join has recently requested another member's list, and still waits for it. */
static bool pool_is_joining(const struct pool *pool)
{
    const uint64_t now_us = pool_now_us();

    for (const struct exchange *exchange = LIST_FIRST(&pool->exchanges); exchange != NULL;
         exchange = LIST_NEXT(exchange, entry)) {
        if (exchange->join != NULL && !exchange->peeks &&
            exchange->deadline_us >
                now_us + (uint64_t)(GOSSIP_STREAM_MS - POOL_JOIN_PATIENCE_MS) * MS_US) {
            return true;
        }
    }
    return false;
}

bool pool_join_on_peeked(struct exchange *exchange, struct errmsg *err)
{
    struct pool *pool = exchange->pool;
    struct join *join = exchange->join;
    bool large = false;

    pool->peeked = exchange->peer;
    const bool fits =
        gossip_peeked(pool->gossip, pool_now_us(), buffer_slice(&exchange->received), &large, err);
    const bool doubtful =
        pool->handlers.on_peeked != NULL &&
        pool->handlers.on_peeked(pool->handlers.context, join->only_peeks && join->scan == NULL);

    if (!fits || join->only_peeks) {
        return fits;
    }
    if (doubtful && pool->screens && join->done == NULL) {
        pool->postponed = true;
        return errmsg_fail(err,
                           "that pool belongs to Consul, and this server must hear from its own "
                           "cluster first");
    }
    const char *refusal =
        pool->handlers.check_join == NULL
            ? NULL
            : pool->handlers.check_join(pool->handlers.context, join->done != NULL);

    if (refusal != NULL) {
        return errmsg_fail(err, "%s", refusal);
    }
    gossip_set_closed(pool->gossip, false);
    /* One member list is enough. If that join fails, the next attempt tries all addresses again. */
    if (large && join->done == NULL &&
        (pool_is_joining(pool) || pool_has_address(pool, &exchange->peer))) {
        log_write(LOG_DEBUG, LOG_MODULE, "not joining through %s, because another address is used",
                  join->address);
        join->joined = true;
    } else {
        join_send(join, &exchange->peer, false);
    }
    return true;
}

void pool_join_finish(struct join *join)
{
    struct pool *pool = join->pool;

    if (join->waiting > 0) {
        return;
    }
    /* Log a new kind of failure immediately, and a repeated one at most once per POOL_REPEAT_MS. */
    if (!join->joined && join->done == NULL && !join->quiet &&
        (strcmp(pool->failure.text, join->failure.text) != 0 || is_time_again(&pool->failed_us))) {
        pool->failure = join->failure;
        log_write(LOG_WARN, LOG_MODULE, "cannot join, will retry: address=%s error=\"%s\"",
                  join->address, join->failure.text);
    }
    if (join->done != NULL) {
        join->done(join->context, join->joined ? NULL : join->failure.text);
    }
    free(join);
}

/* Ends an attempt that has not contacted any address. */
static void join_abandon(struct join *join, const char *failure)
{
    if (join->scan != NULL) {
        join->scan->on_result(join->scan, NULL);
    }
    join->quiet = true;
    (void)errmsg_set(&join->failure, 0, "%s", failure);
    pool_join_finish(join);
}

/* Returns true if the attempt need not contact the address of a live member. An operator may send a
 * client agent to the server that has replaced such a member a moment ago. */
static bool join_skips_members(const struct join *join)
{
    if (join->scan != NULL) {
        return join->scan->skips_members;
    }
    return join->done == NULL || join->pool->handlers.check_join == NULL;
}

/* Contacts each address of the host. `failure` says why there is none. */
static void join_contact(struct join *join, const struct resolve_result *result,
                         const char *failure)
{
    const struct pool *pool = join->pool;

    LIST_REMOVE(join, entry);
    /* Count this function as a pending exchange, so that an exchange that fails at once cannot free
     * the join during the loop below. */
    join->waiting = 1;
    if (result->count > 0) {
        failure = "too many connections";
    }
    (void)errmsg_set(&join->failure, 0, "%s", failure);
    if (result->count == 0 && join->scan != NULL) {
        join->scan->on_result(join->scan, NULL);
    }
    for (size_t i = 0; i < result->count && !pool->closing; i++) {
        const struct gossip_address address = pool_address_from(&result->addresses[i].any);
        const bool own = gossip_address_equal(&gossip_self(pool->gossip)->address, &address);

        if (join->scan != NULL && join->scan->on_address != NULL) {
            join->scan->on_address(join->scan, &address, own);
        }
        if (own) {
            gossip_set_closed(pool->gossip, false);
        }
        if (own || (join_skips_members(join) && pool_has_address(pool, &address))) {
            join->joined = true;
            continue;
        }
        join_send(join, &address,
                  pool->peeks || pool->handlers.check_join != NULL || join->only_peeks ||
                      (pool->screens && join->done == NULL));
    }
    join->waiting--;
    pool_join_finish(join);
}

static void join_on_resolved(void *context, int status, const struct resolve_result *result)
{
    join_contact(context, result, status < 0 ? resolve_strerror(status) : "");
}

/* Continues the attempts that need not wait for a program any longer. */
static void join_continue_discovered(struct pool *pool)
{
    for (struct join *join = LIST_FIRST(&pool->resolving), *next; join != NULL; join = next) {
        next = LIST_NEXT(join, entry);
        if (join->discovery == NULL) {
            continue;
        }
        const struct discovery_result *result = discovery_result(join->discovery);

        if (result != NULL) {
            join_contact(join, &result->found, result->failure.text);
        }
    }
}

/* Returns the discovery of a configured entry, or NULL. It compares pointers, so that an address
 * from the HTTP API or from a saved file never runs a program. */
static struct discovery *pool_find_discovery(const struct pool *pool, const char *address)
{
    for (size_t i = 0; pool->discoveries != NULL && i < pool->join.count; i++) {
        if (pool->join.texts[i] == address) {
            return pool->discoveries[i];
        }
    }
    return NULL;
}

static void join_start(struct pool *pool, const char *address, const struct join *how)
{
    struct discovery *discovery = pool_find_discovery(pool, address);
    const struct slice label = discovery_label(address);
    struct join *join = calloc(1, sizeof(*join));
    char host[sizeof(join->address)];
    uint16_t port = gossip_self(pool->gossip)->address.port;
    /* A misspelled "provider=" entry may have a secret, which must not reach a name server. */
    const bool is_host =
        strchr(address, '=') == NULL && address_parse(address, port, host, sizeof(host), &port);

    if (join == NULL || (discovery == NULL && !is_host)) {
        free(join);
        if (how->scan != NULL) {
            how->scan->on_result(how->scan, NULL);
        }
        if (how->done != NULL) {
            how->done(how->context, "bad address");
        }
        return;
    }
    *join = *how;
    join->pool = pool;
    (void)snprintf(join->address, sizeof(join->address), "%.*s", (int)label.size, label.data);
    if (pool->closing) {
        join_abandon(join, SHUTTING_DOWN);
        return;
    }
    if (discovery != NULL) {
        join->discovery = discovery;
        LIST_INSERT_HEAD(&pool->resolving, join, entry);
        (void)discovery_refresh(discovery); /* A recent result is used even during a run. */
        join_continue_discovered(pool);
        return;
    }
    join->lookup = resolve_start(pool->loop, host, port, join_on_resolved, join);
    if (join->lookup == NULL) {
        join_abandon(join, uv_strerror(UV_ENOMEM));
        return;
    }
    LIST_INSERT_HEAD(&pool->resolving, join, entry);
}

static void pool_on_discovered(void *context, const char *entry)
{
    join_start(context, entry, &(struct join){.quiet = false});
}

bool pool_discoveries_new(struct pool *pool)
{
    struct discovery_options options = {.loop = pool->loop,
                                        .port = gossip_self(pool->gossip)->address.port,
                                        .interval_ms = pool->join_interval_ms,
                                        .on_result = pool_on_discovered,
                                        .context = pool};

    pool->discoveries = calloc(pool->join.count + 1, sizeof(struct discovery *));
    bool ok = pool->discoveries != NULL;

    for (size_t i = 0; ok && i < pool->join.count; i++) {
        options.entry = pool->join.texts[i];
        if (discovery_has_program(options.entry)) {
            pool->discoveries[i] = discovery_new(&options);
            ok = pool->discoveries[i] != NULL;
        }
    }
    return ok;
}

bool pool_is_discovering(const struct pool *pool)
{
    for (size_t i = 0; pool->discoveries != NULL && i < pool->join.count; i++) {
        if (pool->discoveries[i] != NULL && discovery_is_pending(pool->discoveries[i])) {
            return true;
        }
    }
    return false;
}

void pool_discoveries_free(struct pool *pool)
{
    for (size_t i = 0; pool->discoveries != NULL && i < pool->join.count; i++) {
        discovery_free(pool->discoveries[i]);
    }
    free(pool->discoveries);
    pool->discoveries = NULL;
}

/* A server that is about to take over from Consul hides its role, but has the cluster tag. */
static bool is_server(const struct gossip_member *member)
{
    return slice_equal(gossip_tag(member, "role"), SLICE_LITERAL("consul")) ||
           gossip_tag(member, GOSSIP_TAG_CLUSTER).size > 0;
}

static bool pool_is_client_with_server(const struct pool *pool)
{
    if (!pool->joined || is_server(gossip_self(pool->gossip))) {
        return false;
    }
    for (size_t i = 0; i < gossip_count(pool->gossip); i++) {
        const struct gossip_member *member = gossip_at(pool->gossip, i);

        if (member != NULL && member->status == GOSSIP_ALIVE && is_server(member)) {
            return true;
        }
    }
    return false;
}

/* Starts an automatic attempt, unless an earlier one still waits for the lookup of this address.
 * Attempts would otherwise pile up while a name server does not respond. */
static void join_retry(struct pool *pool, const char *address, bool quiet)
{
    struct discovery *discovery = pool_find_discovery(pool, address);

    /* The client agents of a healthy site send no requests to the cloud. If the program runs,
     * pool_on_discovered() starts the attempt. */
    if (discovery != NULL && (pool_is_client_with_server(pool) || discovery_refresh(discovery))) {
        return;
    }
    for (struct join *join = LIST_FIRST(&pool->resolving); join != NULL;
         join = LIST_NEXT(join, entry)) {
        if (join->done == NULL && strcmp(join->address, address) == 0) {
            return;
        }
    }
    join_start(pool, address, &(struct join){.quiet = quiet});
}

void pool_peek(struct pool *pool, const char *address,
               void (*done)(void *context, const char *failure), void *context)
{
    join_start(pool, address, &(struct join){.only_peeks = true, .done = done, .context = context});
}

static void scan_on_done(void *context, const char *failure)
{
    struct pool_scan *scan = context;

    (void)failure;
    scan->pending--;
}

void pool_scan(struct pool *pool, const char *address, struct pool_scan *scan)
{
    scan->pending++;
    join_start(
        pool, address,
        &(struct join){.only_peeks = true, .scan = scan, .done = scan_on_done, .context = scan});
}

void pool_scan_joins(struct pool *pool, struct pool_scan *scan)
{
    for (size_t i = 0; i < pool->join.count; i++) {
        pool_scan(pool, pool->join.texts[i], scan);
    }
}

const char *pool_join_address(const struct pool *pool, size_t index)
{
    if (index >= pool->join.count) {
        return NULL;
    }
    return pool->join.texts[index];
}

void pool_rejoin(struct pool *pool, const char *known)
{
    if (known != NULL) {
        pool_addresses_free(&pool->known);
        pool->known = (struct addresses){0};
        (void)pool_addresses_copy(&pool->known, &known, 1); /* The join addresses remain. */
    }
    pool->joined = false;
    pool->join_alone_ms = POOL_JOIN_ALONE_MS;
    pool->join_us = 0;
    pool_wake_now(pool);
}

void pool_peek_before_join(struct pool *pool, bool on)
{
    pool->peeks = on;
}

void pool_screen_joins(struct pool *pool, bool on)
{
    pool->screens = on;
    if (!on && pool->postponed) {
        pool->postponed = false;
        pool->join_us = 0;
        pool_wake(pool);
    }
}

bool pool_has_postponed_join(const struct pool *pool)
{
    return pool->postponed;
}

void pool_join(struct pool *pool, const char *address,
               void (*done)(void *context, const char *failure), void *context)
{
    join_start(pool, address, &(struct join){.done = done, .context = context});
}

void pool_join_all(struct pool *pool, uint64_t now_us)
{
    const bool alone = gossip_alive(pool->gossip) == 1 || !pool->joined;

    join_continue_discovered(pool);
    if (!alone) {
        pool->join_alone_ms = POOL_JOIN_ALONE_MS;
    }
    if (gossip_alive(pool->gossip) > 1) {
        pool->alone_us = GOSSIP_NEVER;
    } else if (now_us >= pool->alone_us) {
        pool->alone_us = GOSSIP_NEVER;
        pool->handlers.on_alone(pool->handlers.context);
    }
    if (now_us < pool->join_us) {
        return;
    }
    for (size_t i = 0; i < pool->join.count; i++) {
        join_retry(pool, pool->join.texts[i], false);
    }
    for (size_t i = 0;
         alone && !pool->defers_known && i < POOL_KNOWN_TRIED && i < pool->known.count; i++) {
        join_retry(pool, pool->known.texts[pool->known_next++ % pool->known.count], true);
    }
    pool->defers_known = false;
    pool->join_us =
        now_us + (uint64_t)MS_US * (alone ? pool->join_alone_ms : pool->join_interval_ms);
    if (alone) { /* Back off by 50%, but never beyond retry_interval or POOL_JOIN_ALONE_MS_MAX. */
        const uint32_t most_ms = pool->join_interval_ms < POOL_JOIN_ALONE_MS_MAX
                                     ? pool->join_interval_ms
                                     : POOL_JOIN_ALONE_MS_MAX;
        const uint32_t next_ms = pool->join_alone_ms + pool->join_alone_ms / 2;

        pool->join_alone_ms = next_ms < most_ms ? next_ms : most_ms;
    }
}

void pool_join_cancel(struct pool *pool)
{
    while (!LIST_EMPTY(&pool->resolving)) {
        struct join *join = LIST_FIRST(&pool->resolving);

        LIST_REMOVE(join, entry);
        resolve_cancel(join->lookup);
        join_abandon(join, SHUTTING_DOWN);
    }
}
