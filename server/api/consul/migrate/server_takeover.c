/* Keeps a server from serving a second copy of the site's data during a migration from Consul. With
 * two stores, each lock could have two holders. */

#include "server/api/consul/migrate/server_takeover.h"

#include <stddef.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/consul/migrate/final_copy.h"
#include "server/api/consul/migrate/takeover_settings.h"
#include "server/base/duration.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/config/config.h"
#include "server/gossip/pool.h"
#include "server/gossip/wan.h"
#include "server/replica/replica.h"
#include "server/state/commands/restore.h"
#include "session/session.h"

/* The value of MEMBER_TAG_TAKEOVER for server_takeover.in_use. */
static const char takeover_tag_in_use[] = "in-use";

/* What the operator must do if server_takeover.stranded is set. */
static const char takeover_remedy[] =
    "the last Consul server has left, but the switch is not complete. Start that server again with "
    "its data directory and with -retry-join set to a Proconsul server, then run `proconsul "
    "migrate "
    "-switch` again";

enum {
    /* A switch counts as failed this long after the last Consul server has left. */
    TAKEOVER_STRANDED_MS = 10 * 1000,
    /* If the switch is not complete this long after the last Consul server has left, it has failed.
     * Requests then no longer wait for it, and stale reads are refused. */
    TAKEOVER_HANDOVER_MS = 30 * 1000,
    /* The copy is too old for a handover once the switch began this long ago. */
    TAKEOVER_SWITCH_MS = 60 * 1000,
    /* A cluster is established once it has had client agents for this long without a Consul server.
     * If the agents were Consul's, their servers would have been seen by then. */
    TAKEOVER_AGENTS_MS = 3 * 1000,
    /* The same for a cluster that has only keys, which may be an operator's first test. */
    TAKEOVER_KEYS_MS = 10 * 60 * 1000,
    /* An established cluster records that fact after this time, so that it outlasts a restart. */
    TAKEOVER_RECORD_MS = 60 * 1000,
};

struct takeover_waiter {
    LIST_ENTRY(takeover_waiter) entry;
    struct http_request *request;
    uint64_t since_ms;
};

/* --- requests --- */

/* Returns whether a request may read or write data that Consul owns. The exceptions are needed to
 * set up the servers and to migrate. */
static bool takeover_is_data(const struct http_request *request)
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

static void takeover_refuse(const struct server_takeover *takeover, struct http_request *request)
{
    /* Consul's agents and clients look for the first words, and then try again. */
    http_reply_error(request, 500,
                     "%s: this server is in standby%s%s, see docs/how-to/migration.md",
                     replica_strerror(REPLICA_ENOLEADER),
                     takeover->stranded ? ": " : " until the migration from Consul is complete",
                     takeover->stranded ? takeover_remedy : "");
}

/* Returns whether the request would use a copied token to read the copy or to manage the cluster.
 * Consul may have revoked that token since. The migration itself needs only the management token
 * of the configuration. */
static bool takeover_distrusts(const struct server_takeover *takeover,
                               const struct http_request *request)
{
    static const char *const prefixes[] = {"/v1/snapshot", "/v1/operator/", "/v1/acl/",
                                           "/v1/internal/acl/"};
    const struct acl_settings *acl = &takeover->options.config->acl;
    const struct slice management = slice_from_text(acl->tokens[ACL_USE_MANAGEMENT]);
    const struct slice sent = http_token_sent(request);
    bool guarded = http_has_param(request, "takeover");

    for (size_t i = 0; i < ARRAY_COUNT(prefixes); i++) {
        guarded = guarded || slice_starts_with(request->path, slice_from_text(prefixes[i]));
    }
    return guarded && takeover->record.phase == TAKEOVER_STANDBY && acl->enabled &&
           management.size > 0 && sent.size > 0 && !acl_secret_equal(sent, management);
}

/* During the handover, a request waits instead of being refused. Consul 1.15 and later double the
 * pause after each refusal, and would come back seconds after the switch. */
bool server_takeover_gate(void *context, struct http_request *request)
{
    struct server_takeover *takeover = context;

    if (!server_takeover_standby(takeover)) {
        return true;
    }
    if (!takeover_is_data(request)) {
        const bool distrusted = takeover_distrusts(takeover, request);

        if (distrusted) {
            http_reply_error(request, 403,
                             "Permission denied: this server is in standby, and accepts only "
                             "acl.tokens.initial_management for this request");
        }
        return !distrusted;
    }
    struct takeover_waiter *waiter = takeover->handover ? malloc(sizeof(*waiter)) : NULL;

    if (waiter == NULL) {
        takeover_refuse(takeover, request);
        return false;
    }
    *waiter =
        (struct takeover_waiter){.request = request, .since_ms = uv_now(takeover->options.loop)};
    LIST_INSERT_HEAD(&takeover->waiters, waiter, entry);
    http_request_hold(request);
    return false;
}

/* Serves or refuses the waiting requests, except those that may wait longer. */
static void takeover_release(struct server_takeover *takeover)
{
    const uint64_t now_ms = uv_now(takeover->options.loop);

    for (struct takeover_waiter *waiter = LIST_FIRST(&takeover->waiters), *next; waiter != NULL;
         waiter = next) {
        struct http_request *request = waiter->request;
        struct http_conn *conn = request->conn;

        next = LIST_NEXT(waiter, entry);
        if (takeover->handover && duration_since_ms(waiter->since_ms, now_ms) <
                                      takeover->options.config->rpc_hold_timeout_ms) {
            continue;
        }
        LIST_REMOVE(waiter, entry);
        free(waiter);
        http_conn_enter(conn);
        if (http_request_release(request)) {
            if (takeover->standby) {
                takeover_refuse(takeover, request);
            } else {
                http_route_dispatch(request);
            }
        }
        http_conn_leave(conn);
    }
}

/* --- the phase --- */

static void takeover_on_proposed(void *context, enum replica_error error,
                                 const struct command_result *result)
{
    struct server_takeover *takeover = context;

    (void)result;
    takeover->propose_ms =
        uv_now(takeover->options.loop) + (error == REPLICA_OK ? 0 : TAKEOVER_AGENTS_MS);
}

/* Records the phase, unless another server has changed the record meanwhile. */
static void takeover_record(struct server_takeover *takeover, enum takeover_phase phase,
                            bool hidden)
{
    struct buffer command = {0};

    if (uv_now(takeover->options.loop) < takeover->propose_ms || *takeover->options.stopping ||
        !replica_has_state(takeover->options.replica)) {
        return;
    }
    command_encode_takeover(
        &command,
        &(struct takeover){.phase = phase, .hidden = hidden, .serial = takeover->record.serial});
    if (!command.failed) {
        takeover->propose_ms = UINT64_MAX;
        replica_propose(takeover->options.replica, buffer_slice(&command), takeover_on_proposed,
                        takeover);
    }
    buffer_deinit(&command);
}

/* Returns whether gossip shows this server the tags of the leader and of all connected servers. */
static bool takeover_is_informed(const struct server_takeover *takeover)
{
    const struct membership *membership = takeover->options.membership;
    struct replica_peer peers[REPLICA_HEALTH_MAX];
    const size_t count = replica_peers(takeover->options.replica, peers, REPLICA_HEALTH_MAX);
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

static bool takeover_owns_data(const struct server_takeover *takeover)
{
    return admission_refuses_consul(takeover->options.admission, takeover->options.membership);
}

/* Puts the whole cluster in standby, unless a server says that the cluster is in use. */
static void takeover_give_way(struct server_takeover *takeover, bool hidden)
{
    const struct membership *membership = takeover->options.membership;
    bool used = takeover->in_use || takeover_owns_data(takeover);

    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        used = used || (member->status == MEMBER_ALIVE &&
                        slice_equal(member_tag(member, MEMBER_TAG_TAKEOVER),
                                    slice_from_text(takeover_tag_in_use)));
    }
    /* A store that is still being rebuilt from the log may lack the sessions that show the use. */
    if (!used && takeover_is_informed(takeover) &&
        replica_is_caught_up(takeover->options.replica)) {
        takeover_record(takeover, TAKEOVER_STANDBY, hidden);
    }
}

/* Returns whether the automatic joins must keep out of a Consul site. The other servers would expel
 * that site's servers if the cluster is in use, which this server may not know yet. */
static bool takeover_screens(const struct server_takeover *takeover)
{
    struct replica_peer peer;

    /* New servers may depend on Consul's pool to find each other. */
    if (replica_peers(takeover->options.replica, &peer, 1) == 0) {
        return duration_since_ms(takeover->started_ms, uv_now(takeover->options.loop)) <
               TAKEOVER_AGENTS_MS;
    }
    return replica_is_rebuilding(takeover->options.replica) || !takeover_is_informed(takeover);
}

static bool takeover_has_ttl_session(const struct server_takeover *takeover)
{
    struct session_scan scan;
    struct session session;
    struct store_txn txn;
    bool found = false;

    if (store_read_begin(takeover->options.store, &txn) != STORE_OK) {
        return takeover->in_use;
    }
    if (session_scan_begin(&scan, &txn) == STORE_OK) {
        while (!found && session_scan_next(&scan, &session) == STORE_OK) {
            found = session.ttl_ms > 0;
        }
        session_scan_end(&scan);
    }
    store_read_end(&txn);
    return found;
}

bool server_takeover_contested(const struct server_takeover *takeover)
{
    return takeover->in_use && takeover->consul.left_ms == UINT64_MAX &&
           !takeover_owns_data(takeover);
}

/* Returns how long the cluster must stay as it is now to count as established, or UINT64_MAX if it
 * is unused. */
static uint64_t takeover_probation_ms(const struct server_takeover *takeover)
{
    const struct membership *membership = takeover->options.membership;
    uint64_t sessions = 0, keys = 0, offset = 0;
    struct store_txn txn;

    if (store_read_begin(takeover->options.store, &txn) == STORE_OK) {
        /* An error leaves the number at 0. */
        (void)store_table_count(&txn, STORE_SESSION, &sessions);
        (void)store_table_count(&txn, STORE_KV, &keys);
        (void)restore_index_offset(&txn, &offset);
        store_read_end(&txn);
    }
    /* Sessions that were imported from Consul may stem from a rehearsal that recorded no phase. */
    if (sessions > 0 && offset == 0) {
        return 0;
    }
    if (sessions > 0 || membership_count(membership) > membership_server_count(membership)) {
        return TAKEOVER_AGENTS_MS;
    }
    return keys > 0 ? TAKEOVER_KEYS_MS : UINT64_MAX;
}

/* Finds the first phase of a cluster that has recorded none. A cluster that is in use when it first
 * meets a Consul server keeps serving. Any other cluster gives way to Consul. */
static void takeover_begin(struct server_takeover *takeover)
{
    const uint64_t now_ms = uv_now(takeover->options.loop);

    if (takeover->established) {
        if (duration_since_ms(takeover->used_ms, now_ms) >= TAKEOVER_RECORD_MS &&
            replica_is_leader(takeover->options.replica)) {
            takeover_record(takeover, TAKEOVER_ESTABLISHED, false);
        }
        return;
    }
    const bool sees_consul =
        server_takeover_contested(takeover) || now_ms < takeover->postponed_end_ms;
    const uint64_t probation_ms =
        takeover->standby || sees_consul ? UINT64_MAX : takeover_probation_ms(takeover);

    if (probation_ms != takeover->probation_ms) {
        takeover->probation_ms = probation_ms;
        takeover->used_ms = now_ms;
    }
    takeover->established = duration_since_ms(takeover->used_ms, now_ms) >= probation_ms;
    /* A follower proposes too, because the leader may hear of Consul's agents long before it hears
     * of their servers. */
    if (takeover->standby && takeover->consul.any) {
        takeover_give_way(takeover, false);
    } else if (!LIST_EMPTY(&takeover->options.admission->joins.waiting)) {
        takeover_give_way(takeover, true);
    }
}

/* Returns whether the WAN pool has a live Consul server of this datacenter. The Consul servers of
 * other datacenters would then send requests to both stores. */
static bool takeover_has_wan_rival(const struct server_takeover *takeover)
{
    const struct slice datacenter = slice_from_text(takeover->options.config->datacenter);
    struct wan_server other;

    for (size_t at = 0; wan_next(takeover->options.wan, &at, &other);) {
        if (other.member.status == MEMBER_ALIVE && member_is_consul_server(&other.member) &&
            slice_equal(member_tag(&other.member, "dc"), datacenter)) {
            return true;
        }
    }
    return false;
}

static void takeover_count_consul_servers(struct server_takeover *takeover)
{
    const struct membership *membership = takeover->options.membership;

    takeover->consul.counted = true;
    takeover->consul.alive = false;
    takeover->consul.any =
        takeover->record.phase == TAKEOVER_NONE && takeover_has_wan_rival(takeover);
    takeover->consul.left_ms = takeover->consul.any ? UINT64_MAX : 0;
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const uint64_t left_ms = member->status == MEMBER_LEFT || member->status == MEMBER_LEAVING
                                     ? member->changed_ms
                                     : UINT64_MAX;

        if (member->status == MEMBER_ALIVE && member_is_consul_server(member)) {
            takeover->consul.alive = true;
            memcpy(takeover->consul.last, member->name, sizeof(takeover->consul.last));
        }
        if (member_is_consul_server(member) && left_ms >= takeover->consul.left_ms) {
            takeover->consul.any = true;
            takeover->consul.left_ms = left_ms;
        }
    }
}

static bool takeover_is_standby(const struct server_takeover *takeover)
{
    switch (takeover->record.phase) {
    case TAKEOVER_NONE:
        return takeover->options.config->takeover ||
               ((takeover->consul.any ||
                 uv_now(takeover->options.loop) < takeover->postponed_end_ms) &&
                !takeover->established && !takeover->in_use && !takeover_owns_data(takeover));
    case TAKEOVER_ESTABLISHED:
        return takeover->options.config->takeover;
    case TAKEOVER_SWITCHED:
        return false;
    case TAKEOVER_STANDBY:
    case TAKEOVER_SWITCHING:
    case TAKEOVER_RETURNING:
    case TAKEOVER_RETURNED:
    case TAKEOVER_PHASES:
        break;
    }
    return true;
}

static void takeover_decide(struct server_takeover *takeover)
{
    const uint64_t now_ms = uv_now(takeover->options.loop);

    if (!takeover->consul.counted) {
        takeover_count_consul_servers(takeover);
    }
    if (pool_has_postponed_join(membership_pool(takeover->options.membership))) {
        takeover->postponed_end_ms = now_ms + TAKEOVER_AGENTS_MS; /* The join takes a moment. */
    }
    takeover->in_use = takeover->record.phase == TAKEOVER_NONE && !takeover->established &&
                       !takeover->options.config->takeover && takeover_has_ttl_session(takeover);
    const bool contested = server_takeover_contested(takeover);

    if (contested && !takeover->warned) {
        log_write(
            LOG_WARN, "agent.server",
            "not serving Consul's agents because a Consul server is a member, but this cluster has "
            "sessions of its own; stop that server and force-leave it: see=docs/how-to/upgrade.md");
    }
    takeover->warned = contested;
    const bool standby = takeover_is_standby(takeover);
    const bool served = !takeover->standby || takeover->handover;

    if (standby && !takeover->standby) {
        log_write(LOG_WARN, "agent.server",
                  "in standby, not serving keys, sessions or services because %s: "
                  "see=docs/how-to/migration.md",
                  takeover->consul.any ? "a Consul server is a member"
                  : takeover->options.config->takeover
                      ? "takeover is set and `proconsul migrate` has not switched"
                      : "the migration from Consul is not complete");
    } else if (!standby && takeover->standby) {
        log_write(LOG_INFO, "agent.server",
                  "no longer in standby, now serving keys, sessions and services");
    }
    takeover->standby = standby;
    takeover->options.set_standby(takeover->options.context, standby);
    takeover->handover = now_ms < takeover->switch_end_ms && !*takeover->options.stopping &&
                         takeover->consul.any && takeover->consul.left_ms != UINT64_MAX &&
                         duration_since_ms(takeover->consul.left_ms, now_ms) < TAKEOVER_HANDOVER_MS;
    /* A blocking query would wait on this store for minutes, and miss the changes in Consul. */
    if (served && standby && !takeover->handover) {
        http_server_end_waits(takeover->options.http);
    }
}

void server_takeover_members_changed(struct server_takeover *takeover)
{
    takeover->consul.counted = false;
}

bool server_takeover_standby(struct server_takeover *takeover)
{
    /* The members are counted on demand, because thousands of them may change at once. */
    if (!takeover->consul.counted && takeover->watch.on_wake != NULL) {
        takeover_decide(takeover);
    }
    return takeover->standby;
}

static void takeover_advertise(struct server_takeover *takeover)
{
    enum takeover_phase phase = takeover->record.phase;

    if (phase == TAKEOVER_NONE && takeover->established) {
        phase = TAKEOVER_ESTABLISHED;
    } else if (phase == TAKEOVER_ESTABLISHED && takeover->standby) {
        phase = TAKEOVER_STANDBY;
    }
    const struct server_takeover_options *options = &takeover->options;
    struct admission *admission = options->admission;
    /* A server is never hidden after it was visible, because Consul's agents would keep it in their
     * lists even after it has failed. */
    struct membership_takeover tags = {
        .hidden =
            (options->config->takeover || takeover->record.hidden) && phase <= TAKEOVER_STANDBY,
        .settings =
            takeover->standby ? takeover_settings_digest(options->config, options->trust) : 0};

    /* After a restart, the store passes through old phases. One of them could expel the Consul
     * servers to which the site has returned since. */
    if (!replica_has_state(options->replica)) {
        phase = TAKEOVER_NONE;
    }
    /* The phase is unknown or only this server's setting, so the other servers' tags decide. */
    const bool defers = phase == TAKEOVER_NONE ||
                        (takeover->record.phase == TAKEOVER_ESTABLISHED && takeover->standby);

    if (phase != TAKEOVER_NONE) {
        tags.phase = takeover_phase_name(phase);
    } else if (takeover->in_use) {
        tags.phase = takeover_tag_in_use;
    }
    admission->delays_joins =
        phase == TAKEOVER_NONE && !takeover->consul.any && !takeover_owns_data(takeover);
    admission->phase = defers ? TAKEOVER_NONE : phase;
    admission->rebuilding = replica_is_rebuilding(options->replica);
    membership_takeover(options->membership, &tags);
    pool_screen_joins(membership_pool(options->membership), defers && takeover_screens(takeover));
    delayed_joins_resume(&admission->joins, NULL);
}

/* Returns the last Consul server if it has just disappeared during a switch, or NULL. It may count
 * as failed, because gossip can lose its announcement that it is leaving. */
static const struct member *takeover_leaving_server(const struct server_takeover *takeover)
{
    const uint64_t now_ms = uv_now(takeover->options.loop);

    if (now_ms >= takeover->switch_end_ms || *takeover->options.stopping ||
        takeover->consul.alive) {
        return NULL;
    }
    const struct member *last =
        membership_find_name(takeover->options.membership, slice_from_text(takeover->consul.last));

    return last != NULL && member_is_consul_server(last) &&
                   duration_since_ms(last->changed_ms, now_ms) < TAKEOVER_HANDOVER_MS
               ? last
               : NULL;
}

/* Makes the leader complete a switch in place of `proconsul migrate`, and reports a switch that
 * nobody has completed. */
static void takeover_watch_switch(struct server_takeover *takeover)
{
    const struct server_takeover_options *options = &takeover->options;
    const struct member *source = takeover_leaving_server(takeover);
    const uint64_t now_ms = uv_now(options->loop);

    if (source == NULL) {
        final_copy_free(takeover->final_copy);
        takeover->final_copy = NULL;
    } else if (takeover->final_copy == NULL && replica_is_leader(options->replica)) {
        /* If memory runs out, the next tick tries again. */
        takeover->final_copy =
            final_copy_new(&(struct final_copy_options){.loop = options->loop,
                                                        .config = options->config,
                                                        .trust = options->trust,
                                                        .record = &takeover->record},
                           source, membership_at(options->membership, 0));
    }
    /* A server that is cut off cannot know whether the others have completed the switch. */
    if (takeover->record.phase != TAKEOVER_SWITCHING || takeover->consul.left_ms == UINT64_MAX ||
        !takeover_is_informed(takeover)) {
        takeover->served_ms = now_ms;
    }
    const bool stranded = duration_since_ms(takeover->served_ms, now_ms) >= TAKEOVER_STRANDED_MS;

    if (stranded && !takeover->stranded) {
        log_write(LOG_ERROR, "agent.server", "the site is down: %s: see=docs/how-to/migration.md",
                  takeover_remedy);
    }
    takeover->stranded = stranded;
}

void server_takeover_tick(struct server_takeover *takeover)
{
    if (takeover->watch.on_wake == NULL) {
        return;
    }
    takeover_decide(takeover);
    if (takeover->record.phase == TAKEOVER_NONE) {
        takeover_begin(takeover);
    } else if (takeover->record.phase == TAKEOVER_ESTABLISHED && takeover->standby &&
               takeover->consul.any) {
        /* Otherwise a server that starts without `takeover` would expel Consul's servers. */
        takeover_give_way(takeover, false);
    } else if (takeover->record.phase == TAKEOVER_RETURNING && takeover->consul.alive) {
        /* A Consul server that joins before the copy is complete must be expelled. The write fails
         * if the copy is complete and this server has only missed that. */
        takeover_record(takeover, TAKEOVER_SWITCHED, false);
    }
    takeover_watch_switch(takeover);
    takeover_advertise(takeover);
    takeover_release(takeover);
}

static void takeover_read(struct server_takeover *takeover)
{
    struct store_txn txn;

    if (store_read_begin(takeover->options.store, &txn) == STORE_OK) {
        (void)takeover_get(&txn, &takeover->record); /* An error keeps the old record. */
        store_read_end(&txn);
    }
    /* Adding the watch fails only if memory is exhausted. */
    (void)watch_add_prefix(takeover->options.watches, &takeover->watch, STORE_TOPIC_TAKEOVER,
                           SLICE_EMPTY);
}

static void takeover_on_wake(struct watch *watch)
{
    struct server_takeover *takeover = CONTAINER_OF(watch, struct server_takeover, watch);
    const uint64_t serial = takeover->record.serial;

    takeover_read(takeover);
    takeover->consul.counted = false; /* Which servers count depends on the phase. */
    if (takeover->record.serial != serial) {
        takeover->switch_end_ms = takeover->record.phase == TAKEOVER_SWITCHING
                                      ? uv_now(takeover->options.loop) + TAKEOVER_SWITCH_MS
                                      : 0;
    }
    server_takeover_tick(takeover);
}

void server_takeover_start(struct server_takeover *takeover,
                           const struct server_takeover_options *options)
{
    takeover->options = *options;
    takeover->watch.on_wake = takeover_on_wake;
    takeover->started_ms = takeover->served_ms = uv_now(takeover->options.loop);
    takeover_read(takeover);
    server_takeover_tick(takeover);
}

void server_takeover_stop(struct server_takeover *takeover)
{
    if (takeover->watch.on_wake != NULL) {
        watch_remove(takeover->options.watches, &takeover->watch);
        takeover->watch.on_wake = NULL;
        takeover->handover = false;
        final_copy_free(takeover->final_copy);
        takeover->final_copy = NULL;
        takeover_release(takeover);
    }
}
