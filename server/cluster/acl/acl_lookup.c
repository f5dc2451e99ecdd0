/* Looks up unknown tokens in the primary datacenter. */

#include "server/cluster/acl/acl_lookup.h"

#include <openssl/crypto.h>
#include <stdlib.h>

#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/cluster/acl/acl_difference.h"

/* The lookup of one secret, which all waiters for that secret share. */
struct acl_lookup {
    LIST_ENTRY(acl_lookup) entry;
    struct acl_fetch *fetch;
    LIST_HEAD(, acl_lookup_waiter) waiters;
    size_t size;
    char secret[];
};

bool acl_secret_equal(struct slice a, struct slice b)
{
    return a.size == b.size && CRYPTO_memcmp(a.data, b.data, a.size) == 0;
}

void acl_lookup_waiter_cancel(struct acl_lookup_waiter *waiter)
{
    if (waiter->waiting) {
        LIST_REMOVE(waiter, entry);
        waiter->waiting = false;
    }
}

static void lookup_end(struct acl_lookup *lookup, bool stopped)
{
    LIST_REMOVE(lookup, entry);
    while (!LIST_EMPTY(&lookup->waiters)) {
        struct acl_lookup_waiter *waiter = LIST_FIRST(&lookup->waiters);

        acl_lookup_waiter_cancel(waiter);
        waiter->done(waiter->context, stopped);
    }
    free(lookup);
}

static void lookup_on_done(void *context, const struct acl_fetch_result *result)
{
    if (result->state != ACL_REPLICATION_HEALTHY) {
        log_write(LOG_DEBUG, "agent.server.acl", "cannot look up an unknown token: %s",
                  result->error.text);
    }
    lookup_end(context, false);
}

static bool token_is_missing(struct store *store, struct slice secret)
{
    struct acl_record token;
    struct store_txn txn;

    store_read_begin(store, &txn);
    const bool found = acl_find_by_secret(&txn, secret, &token);

    return store_read_end(&txn) == STORE_OK && !found;
}

static struct acl_lookup *lookup_start(struct acl_lookups *lookups, struct slice secret)
{
    struct acl_lookup *lookup;
    size_t count = 0;

    if (lookups == NULL || lookups->stopped || !acl_is_secondary(lookups->options.config) ||
        !acl_secret_usable(secret) || !token_is_missing(lookups->options.store, secret)) {
        return NULL;
    }
    LIST_FOREACH(lookup, &lookups->pending, entry)
    {
        if (acl_secret_equal(secret, slice_from(lookup->secret, lookup->size))) {
            return lookup;
        }
        count++;
    }
    if (count == ACL_LOOKUPS_MAX || (lookup = calloc(1, sizeof(*lookup) + secret.size)) == NULL) {
        return NULL;
    }
    lookup->size = secret.size;
    memcpy(lookup->secret, secret.data, secret.size);
    lookup->fetch = acl_fetch_token(&lookups->options, secret, lookup_on_done, lookup);
    if (lookup->fetch == NULL) {
        free(lookup);
        return NULL;
    }
    LIST_INSERT_HEAD(&lookups->pending, lookup, entry);
    return lookup;
}

void acl_lookups_add(struct acl_lookups *lookups, struct slice secret)
{
    (void)lookup_start(lookups, secret); /* The caller tries again while the token is unknown. */
}

bool acl_lookups_wait(struct acl_lookups *lookups, struct slice secret,
                      struct acl_lookup_waiter *waiter, acl_lookup_done done, void *context)
{
    struct acl_lookup *lookup = lookup_start(lookups, secret);

    if (lookup == NULL) {
        return false;
    }
    *waiter = (struct acl_lookup_waiter){.done = done, .context = context, .waiting = true};
    LIST_INSERT_HEAD(&lookup->waiters, waiter, entry);
    return true;
}

void acl_lookups_stop(struct acl_lookups *lookups)
{
    lookups->stopped = true;
    for (struct acl_lookup *lookup = LIST_FIRST(&lookups->pending), *next; lookup != NULL;
         lookup = next) {
        next = LIST_NEXT(lookup, entry);
        acl_fetch_cancel(lookup->fetch);
        lookup_end(lookup, true);
    }
}

struct permissions *acl_lookups_resolve(struct acl_lookups *lookups, struct store_txn *txn,
                                        struct slice secret, struct caller *out)
{
    const struct config *config = lookups->options.config;
    struct permissions *permissions = NULL;

    if (config->acl.enabled) {
        permissions =
            acl_resolve(txn, secret, config->datacenter, config->acl.allow, wall_now_ms());
    }
    if (permissions == NULL && store_ok(txn)) {
        acl_lookups_add(lookups, secret);
    }
    *out = (struct caller){.permissions = permissions, .unrestricted = !config->acl.enabled};
    return permissions;
}
