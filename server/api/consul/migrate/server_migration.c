/* Keeps a server from serving a second copy of the site's data during a migration from Consul. With
 * two stores, each lock could have two holders.
 *
 * A replicated phase (state/commands/migration.h) says who owns the data. Each run of `migrate`
 * changes it with a check-and-set before it copies anything. That aborts the restore of any
 * concurrent run, so an old copy cannot replace the state after the switch. From feature level 9
 * on, the first entry into the standby aborts nothing, because a server makes that change by
 * itself, for example when a restored catalog has led it to a Consul server.
 *
 * In standby, a server rejects requests with "No cluster leader", the only error after which a
 * Consul agent repeats a write on another server. Until the switch begins, it also advertises
 * itself as a client agent, so that Consul's agents do not call it. Requests wait for the switch
 * for at most 30 s after Consul has left. The final copy may repeat its download, so `migrate`
 * begins a switch only if twice the time of its trial copy fits into that period.
 *
 * New servers enter the standby when they meet a Consul server, but established ones must not.
 * Servers are established once they have had a session, client agents for three seconds, or keys
 * for ten minutes, while no Consul server is a member. */

#include "server/api/consul/migrate/server_migration.h"

#include <stddef.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/consul/migrate/final_copy.h"
#include "server/api/consul/migrate/migration_settings.h"
#include "server/base/duration.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/gossip/pool.h"
#include "server/gossip/wan.h"
#include "server/state/commands/restore.h"
#include "session/session.h"

/* The value of MEMBER_TAG_MIGRATION for server_migration.in_use. */
static const char migration_tag_in_use[] = "in-use";

/* What the operator must do if server_migration.stranded is set. */
static const char migration_remedy[] =
    "the last Consul server has left, but the switch is not complete. Start that server again with "
    "its data directory and with -retry-join set to a Proconsul server, then run "
    "`proconsul migrate -switch` again";

enum {
    /* A switch counts as failed this long after the last Consul server has left. */
    MIGRATION_STRANDED_MS = 10 * 1000,
    /* The copy is too old for a handover once the switch began this long ago. */
    MIGRATION_SWITCH_MS = 60 * 1000,
    /* A cluster is established once it has had client agents for this long without a Consul server.
     * If the agents were Consul's, their servers would have been seen by then. */
    MIGRATION_AGENTS_MS = 3 * 1000,
    /* The same for a cluster that has only keys, which may be an operator's first test. */
    MIGRATION_KEYS_MS = 10 * 60 * 1000,
    /* An established cluster records that fact after this time, so that it outlasts a restart. */
    MIGRATION_RECORD_MS = 60 * 1000,
};

struct migration_waiter {
    LIST_ENTRY(migration_waiter) entry;
    struct http_request *request;
    uint64_t since_ms;
};

/* --- requests --- */

/* Returns whether a request may read or write data that Consul owns. The exceptions are needed to
 * set up the servers and to migrate. */
static bool migration_is_data(const struct http_request *request)
{
    static const struct {
        const char *prefix;
        bool writes;
    } exceptions[] = {{"/v1/agent/", true},
                      {"/v1/operator/", true},
                      {"/v1/snapshot", true},
                      {"/v1/coordinate/", true},
                      {"/v1/event/", true},
                      {"/v1/acl/bootstrap", true},
                      {"/v1/internal/acl/", true},
                      {"/v1/internal/rights", true},
                      {"/v1/acl/", false},
                      {"/v1/status/", false},
                      {"/v1/catalog/datacenters", false},
                      {"/v1/catalog/nodes", false},
                      {"/v1/health/node/", false}};
    const bool reads = request->method == HTTP_METHOD_GET;

    if (http_is_call(request)) {
        /* rpc_port.c admits calls in standby only during the handover. */
        return !(reads && http_has_param(request, "stale"));
    }
    if (reads && http_has_param(request, "takeover")) {
        return false; /* `proconsul migrate` compares the copy with the original. */
    }
    for (size_t i = 0; i < ARRAY_COUNT(exceptions); i++) {
        if (slice_starts_with(request->path, slice_from_text(exceptions[i].prefix))) {
            return !reads && !exceptions[i].writes;
        }
    }
    return slice_starts_with(request->path, SLICE_LITERAL("/v1/"));
}

static void migration_refuse(const struct server_migration *migration, struct http_request *request)
{
    /* Consul's agents and clients look for the first words, and then try again. */
    http_reply_error(request, 500,
                     "%s: this server is in standby%s%s, see docs/how-to/migration.md",
                     consensus_strerror(CONSENSUS_ENOLEADER),
                     migration->stranded ? ": " : " until the migration from Consul is complete",
                     migration->stranded ? migration_remedy : "");
}

/* Returns whether the request would use a copied token to read the copy or to manage the cluster.
 * Consul may have revoked that token since. The migration itself needs only the management token
 * of the configuration. */
static bool migration_distrusts(const struct server_migration *migration,
                                const struct http_request *request)
{
    static const char *const prefixes[] = {"/v1/snapshot", "/v1/operator/", "/v1/acl/",
                                           "/v1/internal/acl/"};
    const struct acl_settings *acl = &migration->options.config->acl;
    const struct slice management = slice_from_text(acl->tokens[ACL_USE_MANAGEMENT]);
    const struct slice sent = http_token_sent(request);
    bool guarded = http_has_param(request, "takeover");

    for (size_t i = 0; i < ARRAY_COUNT(prefixes); i++) {
        guarded = guarded || slice_starts_with(request->path, slice_from_text(prefixes[i]));
    }
    return guarded && migration->record.phase == MIGRATION_STANDBY && acl->enabled &&
           management.size > 0 && sent.size > 0 && !acl_secret_equal(sent, management);
}

/* During the handover, a request waits instead of being refused. Consul 1.15 and later double the
 * pause after each refusal, and would come back seconds after the switch. */
bool server_migration_gate(void *context, struct http_request *request)
{
    struct server_migration *migration = context;

    if (!server_migration_standby(migration)) {
        return true;
    }
    if (!migration_is_data(request)) {
        const bool distrusted = migration_distrusts(migration, request);

        if (distrusted) {
            http_reply_error(request, 403,
                             "Permission denied: this server is in standby, and accepts only "
                             "acl.tokens.initial_management for this request");
        }
        return !distrusted;
    }
    struct migration_waiter *waiter = migration->handover ? malloc(sizeof(*waiter)) : NULL;

    if (waiter == NULL) {
        migration_refuse(migration, request);
        return false;
    }
    *waiter =
        (struct migration_waiter){.request = request, .since_ms = uv_now(migration->options.loop)};
    LIST_INSERT_HEAD(&migration->waiters, waiter, entry);
    http_request_pin(request);
    return false;
}

/* Serves or refuses the waiting requests, except those that may wait longer. */
static void migration_release(struct server_migration *migration)
{
    const uint64_t now_ms = uv_now(migration->options.loop);

    for (struct migration_waiter *waiter = LIST_FIRST(&migration->waiters), *next; waiter != NULL;
         waiter = next) {
        struct http_request *request = waiter->request;
        struct http_conn *conn = request->conn;

        next = LIST_NEXT(waiter, entry);
        if (migration->handover && duration_since_ms(waiter->since_ms, now_ms) <
                                       migration->options.config->rpc_hold_timeout_ms) {
            continue;
        }
        LIST_REMOVE(waiter, entry);
        free(waiter);
        http_conn_enter(conn);
        if (http_request_unpin(request)) {
            if (migration->standby) {
                migration_refuse(migration, request);
            } else {
                http_route_dispatch(request);
            }
        }
        http_conn_leave(conn);
    }
}

/* --- the phase --- */

static void migration_on_proposed(void *context, enum consensus_error error,
                                  const struct command_result *result)
{
    struct server_migration *migration = context;

    (void)result;
    migration->propose_ms =
        uv_now(migration->options.loop) + (error == CONSENSUS_OK ? 0 : MIGRATION_AGENTS_MS);
}

/* Records the phase, unless another server has changed the record meanwhile. */
static void migration_record(struct server_migration *migration, enum migration_phase phase,
                             bool hidden)
{
    struct buffer command = {0};

    if (uv_now(migration->options.loop) < migration->propose_ms || *migration->options.stopping ||
        !consensus_has_state(migration->options.consensus)) {
        return;
    }
    command_encode_migration(
        &command, &(struct migration_record){
                      .phase = phase, .hidden = hidden, .serial = migration->record.serial});
    if (!command.failed) {
        migration->propose_ms = UINT64_MAX;
        consensus_propose(migration->options.consensus, buffer_slice(&command),
                          migration_on_proposed, migration);
    }
    buffer_deinit(&command);
}

/* Returns whether gossip shows this server the tags of the leader and of all connected servers. */
static bool migration_is_informed(const struct server_migration *migration)
{
    const struct membership *membership = migration->options.membership;
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(migration->options.consensus, peers, CONSENSUS_HEALTH_MAX);
    bool led = false;

    for (size_t i = 0; i < count; i++) {
        const struct member *member =
            membership_find_name(membership, slice_from_text(peers[i].name));

        if ((peers[i].connected || peers[i].leader) &&
            (member == NULL || member->status != MEMBER_ALIVE)) {
            return false;
        }
        led = led || peers[i].leader;
    }
    return led;
}

static bool migration_owns_data(const struct server_migration *migration)
{
    return admission_refuses_consul(migration->options.admission, migration->options.membership);
}

/* Puts the whole cluster in standby, unless a server says that the cluster is in use. */
static void migration_give_way(struct server_migration *migration, bool hidden)
{
    const struct membership *membership = migration->options.membership;
    bool used = migration->in_use || migration_owns_data(migration);

    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        used = used || (member->status == MEMBER_ALIVE &&
                        slice_equal(member_tag(member, MEMBER_TAG_MIGRATION),
                                    slice_from_text(migration_tag_in_use)));
    }
    /* A store that is still being rebuilt from the log may lack the sessions that show the use. */
    if (!used && migration_is_informed(migration) &&
        consensus_is_caught_up(migration->options.consensus)) {
        migration_record(migration, MIGRATION_STANDBY, hidden);
    }
}

/* Returns whether the automatic joins must keep out of a Consul site. The other servers would expel
 * that site's servers if the cluster is in use, which this server may not know yet. */
static bool migration_screens(const struct server_migration *migration)
{
    struct consensus_peer peer;

    /* New servers may depend on Consul's pool to find each other. */
    if (consensus_peers(migration->options.consensus, &peer, 1) == 0) {
        return duration_since_ms(migration->started_ms, uv_now(migration->options.loop)) <
               MIGRATION_AGENTS_MS;
    }
    return consensus_is_rebuilding(migration->options.consensus) ||
           !migration_is_informed(migration);
}

/* Keeps the earlier answer if the store cannot be read. */
static bool migration_has_ttl_session(const struct server_migration *migration)
{
    struct session_scan scan;
    struct session session;
    struct store_txn txn;
    bool found = false;

    store_read_begin(migration->options.store, &txn);
    session_scan_begin(&scan, &txn);
    while (!found && session_scan_next(&scan, &session)) {
        found = session.ttl_ms > 0;
    }
    session_scan_end(&scan);
    return store_read_end(&txn) == STORE_OK ? found : migration->in_use;
}

bool server_migration_contested(const struct server_migration *migration)
{
    return migration->in_use && migration->consul.left_ms == UINT64_MAX &&
           !migration_owns_data(migration);
}

/* Returns how long the cluster must stay as it is now to count as established, or UINT64_MAX if it
 * is unused. */
static uint64_t migration_probation_ms(const struct server_migration *migration,
                                       struct store_txn *txn)
{
    const struct membership *membership = migration->options.membership;
    const uint64_t sessions = store_table_count(txn, STORE_SESSION);

    /* Sessions that were imported from Consul may stem from a rehearsal that recorded no phase. */
    if (sessions > 0 && restore_index_offset(txn) == 0) {
        return 0;
    }
    if (sessions > 0 || membership_count(membership) > membership_server_count(membership)) {
        return MIGRATION_AGENTS_MS;
    }
    return store_table_count(txn, STORE_KV) > 0 ? MIGRATION_KEYS_MS : UINT64_MAX;
}

/* Finds the first phase of a cluster that has recorded none. A cluster that is in use when it first
 * meets a Consul server keeps serving. Any other cluster gives way to Consul. */
static void migration_begin(struct server_migration *migration)
{
    const uint64_t now_ms = uv_now(migration->options.loop);

    if (migration->established) {
        if (duration_since_ms(migration->used_ms, now_ms) >= MIGRATION_RECORD_MS &&
            consensus_is_leader(migration->options.consensus)) {
            migration_record(migration, MIGRATION_ESTABLISHED, false);
        }
        return;
    }
    const bool sees_consul =
        server_migration_contested(migration) || now_ms < migration->postponed_end_ms;
    uint64_t probation_ms = UINT64_MAX;

    if (!migration->standby && !sees_consul) {
        struct store_txn txn;

        store_read_begin(migration->options.store, &txn);
        probation_ms = migration_probation_ms(migration, &txn);
        if (store_read_end(&txn) != STORE_OK) {
            return; /* The next tick tries again. */
        }
    }
    if (probation_ms != migration->probation_ms) {
        migration->probation_ms = probation_ms;
        migration->used_ms = now_ms;
    }
    migration->established = duration_since_ms(migration->used_ms, now_ms) >= probation_ms;
    /* A follower proposes too, because the leader may hear of Consul's agents long before it hears
     * of their servers. */
    if (migration->standby && migration->consul.any) {
        migration_give_way(migration, false);
    } else if (!LIST_EMPTY(&migration->options.admission->joins.waiting)) {
        migration_give_way(migration, true);
    }
}

/* Returns whether the WAN pool has a live Consul server of this datacenter. The Consul servers of
 * other datacenters would then send requests to both stores. */
static bool migration_has_wan_rival(const struct server_migration *migration)
{
    const struct slice datacenter = slice_from_text(migration->options.config->datacenter);
    struct wan_server other;

    for (size_t at = 0; wan_next(migration->options.wan, &at, &other);) {
        if (other.member.status == MEMBER_ALIVE && member_is_consul_server(&other.member) &&
            slice_equal(member_tag(&other.member, "dc"), datacenter)) {
            return true;
        }
    }
    return false;
}

static void migration_count_consul_servers(struct server_migration *migration)
{
    const struct membership *membership = migration->options.membership;

    migration->consul.counted = true;
    migration->consul.alive = false;
    migration->consul.any =
        migration->record.phase == MIGRATION_NONE && migration_has_wan_rival(migration);
    migration->consul.left_ms = migration->consul.any ? UINT64_MAX : 0;
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const uint64_t left_ms = member->status == MEMBER_LEFT || member->status == MEMBER_LEAVING
                                     ? member->changed_ms
                                     : UINT64_MAX;

        if (member->status == MEMBER_ALIVE && member_is_consul_server(member)) {
            migration->consul.alive = true;
            memcpy(migration->consul.last, member->name, sizeof(migration->consul.last));
        }
        if (member_is_consul_server(member) && left_ms >= migration->consul.left_ms) {
            migration->consul.any = true;
            migration->consul.left_ms = left_ms;
        }
    }
}

static bool migration_is_standby(const struct server_migration *migration)
{
    switch (migration->record.phase) {
    case MIGRATION_NONE:
        return migration->options.config->takeover ||
               ((migration->consul.any ||
                 uv_now(migration->options.loop) < migration->postponed_end_ms) &&
                !migration->established && !migration->in_use && !migration_owns_data(migration));
    case MIGRATION_ESTABLISHED:
        return migration->options.config->takeover;
    case MIGRATION_SWITCHED:
        return false;
    case MIGRATION_STANDBY:
    case MIGRATION_SWITCHING:
    case MIGRATION_RETURNING:
    case MIGRATION_RETURNED:
    case MIGRATION_PHASES:
        break;
    }
    return true;
}

static void migration_decide(struct server_migration *migration)
{
    const uint64_t now_ms = uv_now(migration->options.loop);

    if (!migration->consul.counted) {
        migration_count_consul_servers(migration);
    }
    if (pool_has_postponed_join(membership_pool(migration->options.membership))) {
        migration->postponed_end_ms = now_ms + MIGRATION_AGENTS_MS; /* The join takes a moment. */
    }
    migration->in_use = migration->record.phase == MIGRATION_NONE && !migration->established &&
                        !migration->options.config->takeover &&
                        migration_has_ttl_session(migration);
    const bool contested = server_migration_contested(migration);

    if (contested && !migration->warned) {
        log_write(
            LOG_WARN, "agent.server",
            "not serving Consul's agents because a Consul server is a member, but this cluster has "
            "sessions of its own; stop that server, and then force-leave it, which deletes its "
            "services: see=docs/how-to/upgrade.md");
    }
    migration->warned = contested;
    const bool standby = migration_is_standby(migration);
    const bool served = !migration->standby || migration->handover;

    if (standby && !migration->standby) {
        log_write(LOG_WARN, "agent.server",
                  "in standby, not serving keys, sessions or services because %s: "
                  "see=docs/how-to/migration.md",
                  migration->consul.any ? "a Consul server is a member"
                  : migration->options.config->takeover
                      ? "takeover is set and `proconsul migrate` has not switched"
                      : "the migration from Consul is not complete");
    } else if (!standby && migration->standby) {
        log_write(LOG_INFO, "agent.server",
                  "no longer in standby, now serving keys, sessions and services");
    }
    migration->standby = standby;
    migration->options.set_standby(migration->options.context, standby);
    /* `migrate` prunes Consul's servers right after the switch, and gossip can bring that to a
     * follower before Raft brings the switch. The handover therefore outlasts the last member. */
    if (migration->consul.left_ms == UINT64_MAX) {
        migration->handover_end_ms = 0;
    } else if (migration->consul.any) {
        migration->handover_end_ms = migration->consul.left_ms + MIGRATION_HANDOVER_MS;
    }
    migration->handover = now_ms < migration->switch_end_ms &&
                          now_ms < migration->handover_end_ms && !*migration->options.stopping;
    /* A blocking query would wait on this store for minutes, and miss the changes in Consul. */
    if (served && standby && !migration->handover) {
        http_server_end_waits(migration->options.http);
    }
}

void server_migration_members_changed(struct server_migration *migration)
{
    migration->consul.counted = false;
}

bool server_migration_standby(struct server_migration *migration)
{
    /* The members are counted on demand, because thousands of them may change at once. */
    if (!migration->consul.counted && migration->watch.on_wake != NULL) {
        migration_decide(migration);
    }
    return migration->standby;
}

static void migration_advertise(struct server_migration *migration)
{
    enum migration_phase phase = migration->record.phase;

    if (phase == MIGRATION_NONE && migration->established) {
        phase = MIGRATION_ESTABLISHED;
    } else if (phase == MIGRATION_ESTABLISHED && migration->standby) {
        phase = MIGRATION_STANDBY;
    }
    const struct server_migration_options *options = &migration->options;
    struct admission *admission = options->admission;
    /* A server is never hidden after it was visible, because Consul's agents would keep it in their
     * lists even after it has failed. */
    struct membership_migration tags = {
        .hidden =
            (options->config->takeover || migration->record.hidden) && phase <= MIGRATION_STANDBY,
        .settings =
            migration->standby ? migration_settings_digest(options->config, options->trust) : 0};

    /* After a restart, the store passes through old phases. One of them could expel the Consul
     * servers to which the site has returned since. */
    if (!consensus_has_state(options->consensus)) {
        phase = MIGRATION_NONE;
    }
    /* The phase is unknown or only this server's setting, so the other servers' tags decide. */
    const bool defers = phase == MIGRATION_NONE ||
                        (migration->record.phase == MIGRATION_ESTABLISHED && migration->standby);

    if (phase != MIGRATION_NONE) {
        tags.phase = migration_phase_name(phase);
    } else if (migration->in_use) {
        tags.phase = migration_tag_in_use;
    }
    admission->delays_joins =
        phase == MIGRATION_NONE && !migration->consul.any && !migration_owns_data(migration);
    admission->phase = defers ? MIGRATION_NONE : phase;
    admission->rebuilding = consensus_is_rebuilding(options->consensus);
    membership_migration(options->membership, &tags);
    pool_screen_joins(membership_pool(options->membership), defers && migration_screens(migration));
    delayed_joins_resume(&admission->joins, NULL);
}

/* Returns the last Consul server if it has just disappeared during a switch, or NULL. It may count
 * as failed, because gossip can lose its announcement that it is leaving. */
static const struct member *migration_leaving_server(const struct server_migration *migration)
{
    const uint64_t now_ms = uv_now(migration->options.loop);

    if (now_ms >= migration->switch_end_ms || *migration->options.stopping ||
        migration->consul.alive) {
        return NULL;
    }
    const struct member *last = membership_find_name(migration->options.membership,
                                                     slice_from_text(migration->consul.last));

    if (last == NULL || !member_is_consul_server(last)) {
        return NULL;
    }
    const bool recent = duration_since_ms(last->changed_ms, now_ms) < MIGRATION_HANDOVER_MS;

    return recent || final_copy_is_restoring(migration->final_copy) ? last : NULL;
}

/* Makes the leader complete a switch in place of `proconsul migrate`, and reports a switch that
 * nobody has completed. */
static void migration_watch_switch(struct server_migration *migration)
{
    const struct server_migration_options *options = &migration->options;
    const struct member *source = migration_leaving_server(migration);
    const uint64_t now_ms = uv_now(options->loop);

    if (source == NULL) {
        final_copy_free(migration->final_copy);
        migration->final_copy = NULL;
    } else if (migration->final_copy == NULL && consensus_is_leader(options->consensus)) {
        /* If memory runs out, the next tick tries again. */
        migration->final_copy =
            final_copy_new(&(struct final_copy_options){.loop = options->loop,
                                                        .config = options->config,
                                                        .trust = options->trust,
                                                        .spool_dir = options->spool_dir,
                                                        .record = &migration->record},
                           source, membership_at(options->membership, 0));
    }
    /* A server that is cut off cannot know whether the others have completed the switch. */
    if (migration->record.phase != MIGRATION_SWITCHING || migration->consul.left_ms == UINT64_MAX ||
        !migration_is_informed(migration)) {
        migration->served_ms = now_ms;
    }
    const bool stranded = duration_since_ms(migration->served_ms, now_ms) >= MIGRATION_STRANDED_MS;

    if (stranded && !migration->stranded) {
        log_write(LOG_ERROR, "agent.server", "the site is down: %s: see=docs/how-to/migration.md",
                  migration_remedy);
    }
    migration->stranded = stranded;
}

/* Copies the replicated record. An error keeps the old copy, and the next tick tries again. */
static void migration_read(struct server_migration *migration)
{
    struct store_txn txn;

    store_read_begin(migration->options.store, &txn);
    const struct migration_record record = migration_get(&txn);

    migration->outdated = store_read_end(&txn) != STORE_OK;
    if (!migration->outdated) {
        migration->record = record;
    }
}

/* Takes over a change of the replicated record. */
static void migration_update(struct server_migration *migration)
{
    const uint64_t serial = migration->record.serial;

    migration_read(migration);
    migration->consul.counted = false; /* Which servers count depends on the phase. */
    if (migration->record.serial != serial) {
        migration->switch_end_ms = migration->record.phase == MIGRATION_SWITCHING
                                       ? uv_now(migration->options.loop) + MIGRATION_SWITCH_MS
                                       : 0;
    }
}

void server_migration_tick(struct server_migration *migration)
{
    if (migration->watch.on_wake == NULL) {
        return;
    }
    if (migration->outdated) {
        migration_update(migration);
    }
    migration_decide(migration);
    if (migration->record.phase == MIGRATION_NONE) {
        migration_begin(migration);
    } else if (migration->record.phase == MIGRATION_ESTABLISHED && migration->standby &&
               migration->consul.any) {
        /* Otherwise a server that starts without `takeover` would expel Consul's servers. */
        migration_give_way(migration, false);
    } else if (migration->record.phase == MIGRATION_RETURNING && migration->consul.alive) {
        /* A Consul server that joins before the copy is complete must be expelled. The write fails
         * if the copy is complete and this server has only missed that. */
        migration_record(migration, MIGRATION_SWITCHED, false);
    }
    migration_watch_switch(migration);
    migration_advertise(migration);
    migration_release(migration);
}

static void migration_watch_record(struct server_migration *migration)
{
    /* Adding the watch fails only if memory is exhausted. */
    (void)watch_add_prefix(migration->options.watches, &migration->watch, STORE_TOPIC_MIGRATION,
                           SLICE_EMPTY);
}

static void migration_on_wake(struct watch *watch)
{
    struct server_migration *migration = CONTAINER_OF(watch, struct server_migration, watch);

    migration_update(migration);
    migration_watch_record(migration);
    server_migration_tick(migration);
}

void server_migration_start(struct server_migration *migration,
                            const struct server_migration_options *options)
{
    migration->options = *options;
    migration->watch.on_wake = migration_on_wake;
    migration->started_ms = migration->served_ms = uv_now(migration->options.loop);
    migration_read(migration);
    migration_watch_record(migration);
    server_migration_tick(migration);
}

void server_migration_stop(struct server_migration *migration)
{
    if (migration->watch.on_wake != NULL) {
        watch_remove(migration->options.watches, &migration->watch);
        migration->watch.on_wake = NULL;
        migration->handover = false;
        final_copy_free(migration->final_copy);
        migration->final_copy = NULL;
        migration_release(migration);
    }
}
