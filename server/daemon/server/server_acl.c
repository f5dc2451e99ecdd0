/* Initializes ACLs, removes expired tokens and maintains the DNS permissions on a server. */

#include "server/daemon/server/server_acl.h"

#include <stdlib.h>

#include "server/base/log.h"
#include "server/base/random.h"
#include "server/base/wall.h"
#include "server/consensus/consensus.h"
#include "server/state/tables/site_token.h"

enum {
    /* how often a secondary datacenter looks for the DNS token while that is unknown */
    ACL_LOOKUP_RETRY_MS = 5000,
    ACL_REAP_MS = 60 * 1000, /* how often the leader begins a search for expired tokens */
    /* A step of that search ends when it has found this many expired tokens, or has examined
     * ACL_REAP_GROUPS groups of this size. */
    ACL_REAP_COUNT = 256,
    ACL_REAP_GROUPS = 32,
};

static bool acl_has_policy(struct store_txn *txn, struct slice id)
{
    return acl_find_by_id(txn, ACL_POLICY, id, &(struct acl_record){0});
}

/* Returns true if the leader must create the built-in ACL records again. A built-in policy is
 * missing after restoring a snapshot from a cluster without ACLs, or from an older one. A restore
 * does not bring back a revoked management token, so a site needs its current one. */
static bool acl_lacks_builtins(struct store_txn *txn, const struct acl_settings *settings)
{
    const struct slice management = slice_from_text(settings->tokens[ACL_USE_MANAGEMENT]);

    return !acl_has_policy(txn, SLICE_LITERAL(ACL_MANAGEMENT_ID)) ||
           !acl_has_policy(txn, SLICE_LITERAL(ACL_READ_ONLY_ID)) ||
           (settings->tokens[ACL_USE_SITE_KEY][0] != '\0' && management.size > 0 &&
            !acl_token_id_is_taken(txn, management));
}

void server_acl_refresh(struct server_acl *acl)
{
    const struct config *config = acl->options.config;
    struct store_txn txn;
    struct caller caller;

    /* Schedule an immediate retry by server_acl_tick (1 is a time in the past). If the refresh
     * succeeds, the code below replaces this value. */
    acl->dns_due_ms = 1;
    if (!acl->running) {
        return;
    }
    store_read_begin(consensus_store(acl->options.consensus), &txn);
    if (acl->initialized && acl_lacks_builtins(&txn, &config->acl) && store_ok(&txn)) {
        acl->initialized = false;
    }
    /* After an error there are no permissions, so DNS responds with SERVFAIL until the retry. The
     * earlier ones may have been revoked, and the error may be permanent. */
    struct permissions *permissions = acl_lookups_resolve(
        acl->options.lookups, &txn, acl_secret_for(&config->acl, ACL_USE_DNS), &caller);
    const bool resolved = store_read_end(&txn) == STORE_OK;

    /* A server that was configured without ACLs has no token for DNS. Treat the token as unknown:
     * SERVFAIL makes resolvers try another server, whereas they would trust NXDOMAIN. */
    if (acl->adopts && !config->acl.allow &&
        !caller_may(&caller, RESOURCE_SERVICE, SLICE_EMPTY, ACCESS_READ) &&
        slice_equal(acl_secret_for(&config->acl, ACL_USE_DNS),
                    SLICE_LITERAL(ACL_ANONYMOUS_SECRET))) {
        free(permissions);
        permissions = NULL;
    }
    acl->site_unchecked = true;
    acl->watched = acl->watched || watch_add_prefix(acl->options.watches, &acl->watch,
                                                    STORE_TOPIC_ACL, SLICE_EMPTY) == 0;
    if ((acl->options.dns == NULL ||
         dns_server_set_permissions(acl->options.dns, config->acl.enabled,
                                    permissions == NULL ? SLICE_EMPTY : permissions->bytes) == 0) &&
        acl->watched && resolved) {
        acl->dns_due_ms = permissions != NULL        ? permissions->expires_ms
                          : acl_is_secondary(config) ? wall_now_ms() + ACL_LOOKUP_RETRY_MS
                                                     : 0;
    }
    free(permissions);
}

static void acl_on_change(struct watch *watch)
{
    struct server_acl *acl = CONTAINER_OF(watch, struct server_acl, watch);

    acl->watched = false;
    server_acl_refresh(acl);
    acl->options.on_change(acl->options.context);
}

/* --- the leader --- */

/* Proposes an ACL command to Raft. If memory runs out, the encoded command is truncated, and the
 * consensus module rejects it. */
static void acl_propose(struct server_acl *acl, enum acl_verb verb, const struct acl_record *record,
                        consensus_propose_done done)
{
    struct buffer command = {0};

    command_encode_acl(&command, verb, record);
    consensus_propose(acl->options.consensus, buffer_slice(&command), done, acl);
    buffer_deinit(&command);
}

static void acl_on_initialized(void *context, enum consensus_error error,
                               const struct command_result *result)
{
    struct server_acl *acl = context;

    (void)result;
    acl->initializing = false;
    acl->initialized = error == CONSENSUS_OK;
    /* Log only on success, because a failed attempt is retried repeatedly. */
    if (acl->initialized) {
        log_write(LOG_INFO, "agent.server", "initializing acls");
    }
    if (acl->initialized && acl->running &&
        acl->options.config->acl.tokens[ACL_USE_MANAGEMENT][0] != '\0') {
        log_write(LOG_INFO, "agent.server", "Bootstrapped ACL master token from configuration");
    }
}

/* Called when a write that needs no response has completed. Errors are ignored, because
 * server_acl_refresh finds a missing policy. */
static void acl_on_written(void *context, enum consensus_error error,
                           const struct command_result *result)
{
    (void)context;
    (void)error;
    (void)result;
}

/* Creates the built-in read-only policy, which ACL_INITIALIZE does not create. */
static void acl_add_read_only(struct server_acl *acl)
{
    struct buffer rules = {0}, compiled = {0};
    const struct acl_record policy = acl_builtin_policy(ACCESS_READ, &rules, &compiled);

    if (!rules.failed && !compiled.failed) {
        acl_propose(acl, ACL_CREATE, &policy, acl_on_written);
    }
    buffer_deinit(&rules);
    buffer_deinit(&compiled);
}

static void acl_initialize(struct server_acl *acl)
{
    const struct uuid accessor = random_uuid();
    char id[UUID_TEXT_BYTES + 1];
    struct store_txn txn;

    store_read_begin(consensus_store(acl->options.consensus), &txn);
    const bool has_read_only = acl_has_policy(&txn, SLICE_LITERAL(ACL_READ_ONLY_ID));

    if (store_read_end(&txn) != STORE_OK) {
        return; /* The next tick tries again. */
    }
    uuid_format(&accessor, id);
    const struct acl_record token = {
        .kind = ACL_TOKEN,
        .id = slice_from_text(id),
        .name = slice_from_text(acl->options.config->acl.tokens[ACL_USE_MANAGEMENT]),
        .description = SLICE_LITERAL(ACL_INITIAL_DESCRIPTION),
        .created_ms = wall_now_ms()};

    acl->initializing = true;
    if (!has_read_only) {
        acl_add_read_only(acl);
    }
    acl_propose(acl, ACL_INITIALIZE, &token, acl_on_initialized);
}

static void site_on_written(void *context, enum consensus_error error,
                            const struct command_result *result)
{
    struct server_acl *acl = context;

    /* A rejection is final until the ACLs change, and server_acl_refresh notices that. */
    (void)result;
    acl->site_writes--;
    acl->site_unchecked |= error != CONSENSUS_OK;
}

/* Stores the configured site key, unless it is stored or revoked. */
static void site_key_store(struct server_acl *acl, struct store_txn *txn)
{
    const struct slice key = slice_from_text(acl->options.config->acl.tokens[ACL_USE_SITE_KEY]);
    char id[UUID_TEXT_BYTES + 1];

    if (key.size == 0 || acl_token_id_is_taken(txn, key) || !site_token_key_id(key, id) ||
        acl_token_id_is_taken(txn, slice_from_text(id)) || !store_ok(txn)) {
        return;
    }
    const struct acl_record token = {
        .kind = ACL_TOKEN,
        .id = slice_from_text(id),
        .name = key,
        .description = SLICE_LITERAL("Site key: signs the tokens of `proconsul site`"),
        .local = true,
        .created_ms = wall_now_ms()};

    acl->site_writes++;
    acl_propose(acl, ACL_CREATE, &token, site_on_written);
}

static void site_revoke(struct server_acl *acl, struct slice id)
{
    struct acl_record revocation = site_token_revocation(id, wall_now_ms());
    const struct uuid drawn = random_uuid();
    char secret[UUID_TEXT_BYTES + 1];

    uuid_format(&drawn, secret);
    revocation.name = slice_from_text(secret);
    acl->site_writes++;
    acl_propose(acl, ACL_REVOKE, &revocation, site_on_written);
}

/* Stores what a new cluster lacks. The revocations precede the key in the log, so that no revoked
 * token works in between. */
static void site_store(struct server_acl *acl)
{
    const struct config *config = acl->options.config;
    struct store_txn txn;

    store_read_begin(consensus_store(acl->options.consensus), &txn);
    acl->site_unchecked = false;
    for (size_t i = 0; i < config->revoked_token_count; i++) {
        const struct slice id = slice_from_text(config->revoked_tokens[i]);

        if (!acl_is_revoked(&txn, id) && store_ok(&txn)) {
            site_revoke(acl, id);
        }
    }
    site_key_store(acl, &txn);
    acl->site_unchecked |= store_read_end(&txn) != STORE_OK;
}

/* --- expired tokens --- */

static void reap_step(struct server_acl *acl);

/* The next step follows as soon as the previous one has been applied, so tokens are removed as fast
 * as they can be created. A failure ends the search, and the next one finds the token again. */
static void reap_on_deleted(void *context, enum consensus_error error,
                            const struct command_result *result)
{
    struct server_acl *acl = context;

    (void)result;
    if (error != CONSENSUS_OK) {
        buffer_deinit(&acl->reap_position);
    }
    if (--acl->reaping == 0 && acl->reap_position.size > 0 &&
        consensus_is_leader(acl->options.consensus)) {
        reap_step(acl);
    }
}

/* Proposes to delete the expired tokens among the next ACL_REAP_COUNT. */
static void reap_group(struct server_acl *acl, struct store_txn *txn)
{
    struct acl_record token;
    struct acl_scan scan;

    acl_scan_from(&scan, txn, ACL_TOKEN, SLICE_EMPTY, buffer_slice(&acl->reap_position));
    for (unsigned i = 0; i < ACL_REAP_COUNT && acl_scan_next(&scan, &token); i++) {
        if (token.expires_ms != ACL_REVOKED_MS && acl_is_expired(token.expires_ms, wall_now_ms())) {
            acl->reaping++;
            acl_propose(acl, ACL_DELETE, &(struct acl_record){.kind = ACL_TOKEN, .id = token.id},
                        reap_on_deleted);
        }
    }
    acl_scan_pause(&scan, &acl->reap_position);
}

static void reap_step(struct server_acl *acl)
{
    struct store_txn txn;
    unsigned groups = 0;

    store_read_begin(consensus_store(acl->options.consensus), &txn);
    do {
        reap_group(acl, &txn);
    } while (acl->reap_position.size > 0 && acl->reaping < ACL_REAP_COUNT &&
             ++groups < ACL_REAP_GROUPS);
    if (store_read_end(&txn) != STORE_OK) {
        buffer_deinit(&acl->reap_position); /* The next search starts over. */
    }
}

static void reap_tick(struct server_acl *acl)
{
    const uint64_t now_ms = uv_now(acl->options.loop);

    if (acl->reaping > 0) {
        return;
    }
    if (acl->reap_position.size > 0) {
        reap_step(acl);
    } else if (now_ms >= acl->reap_due_ms) {
        acl->reap_due_ms = now_ms + ACL_REAP_MS;
        reap_step(acl);
    }
}

/* --- lifecycle --- */

void server_acl_tick(struct server_acl *acl)
{
    if (!acl->running) {
        return;
    }
    if (acl_is_expired(acl->dns_due_ms, wall_now_ms())) {
        server_acl_refresh(acl);
    }
    acl_replicator_tick(&acl->replication);
    if (!consensus_is_leader(acl->options.consensus) || !acl->options.config->acl.enabled) {
        acl->initialized = false;
        return;
    }
    if (acl->site_unchecked && acl->site_writes == 0) {
        site_store(acl);
    }
    if (!acl->initialized && !acl->initializing && !acl_is_secondary(acl->options.config)) {
        acl_initialize(acl);
    } else if (consensus_leads_with_state(acl->options.consensus)) {
        reap_tick(acl);
    }
}

void server_acl_start(struct server_acl *acl, const struct server_acl_options *options)
{
    *acl = (struct server_acl){.watch.on_wake = acl_on_change,
                               .options = *options,
                               .running = true,
                               .replication.options = {.fetch = options->lookups->options,
                                                       .loop = options->loop,
                                                       .metrics = options->metrics,
                                                       .lookups = options->lookups},
                               .adopts = acl->adopts};
    server_acl_refresh(acl);
    server_acl_tick(acl);
}

void server_acl_stop(struct server_acl *acl)
{
    if (acl->watched) {
        watch_remove(acl->options.watches, &acl->watch);
    }
    acl_replicator_stop(&acl->replication);
    buffer_deinit(&acl->reap_position);
    acl->running = false;
}
