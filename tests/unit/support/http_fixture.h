#ifndef TESTS_UNIT_SUPPORT_HTTP_FIXTURE_H
#define TESTS_UNIT_SUPPORT_HTTP_FIXTURE_H

/* Fixture that runs the real HTTP server on top of a fake consensus module, which has a store but
 * no Raft. By default, the fake applies a command one event loop iteration after it was proposed,
 * and completes reads immediately. This file defines the consensus_* functions, so include it in
 * only one source file per test program. */

#include <arpa/inet.h>
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#include <uv.h>

#include "kv/catalog/catalog.h"
#include "kv/watch.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/api/v1/v1.h"
#include "server/base/random.h"
#include "server/cluster/reconcile/coordinate_batch.h"
#include "server/config/config_builder.h"
#include "server/gossip/events.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/tables/derived.h"
#include "session/timers.h"
#include "tests/unit/support/founding.h"

struct fake_proposal {
    struct fake_proposal *next;
    struct buffer command;
    consensus_propose_done done;
    consensus_renew_done renew_done;
    consensus_operate_done operate_done;
    struct uuid renew;
    void *context;
};

struct fake_server {
    uv_loop_t *loop;
    struct config *config;
    struct store *store;
    struct watch_table *watches;
    struct consensus *consensus;
    struct http_server *http;
    struct v1 v1;
};

struct consensus {
    enum feature_level level; /* A test lowers it to get the refusals of an upgrade. */
    struct fake_server *server;
    uint64_t index;
    uint64_t resumptions; /* how often the leader has resumed its term */
    struct fake_proposal *first, **last;
    uv_timer_t step_timer;
    uv_timer_t expiry;
    struct session_timers *timers;
    enum consensus_error failure; /* if not CONSENSUS_OK, requests fail with this error */
    enum consensus_fitness fitness;
    /* The error text with which consensus_operate fails, or NULL for success. That function ignores
     * `failure`. */
    const char *operate_failure;
    struct uuid leader_id; /* if set, consensus_peers reports a leader with this node ID */
    struct consensus_health health;
    bool health_is_garbled;
    /* If set, proposals stay pending until the test calls fake_step, and reads are queued in
     * `reads`. */
    bool hold;
    TAILQ_HEAD(, consensus_read) reads;
    unsigned withdrawn;
    const uint64_t *read_hold_ms; /* if set, reads under service/ are delayed for this long */
    struct store_txn txn;
    bool open; /* true between fake_begin and fake_commit */
};

struct http_fixture {
    uv_loop_t loop;
    struct config config;
    struct fake_server server;
    struct consensus consensus;
    char dir[64];
    uint16_t port;
};

static void fake_snapshot(struct http_request *request)
{
    http_reply_empty(request, 404);
}

static const struct http_route fake_routes_snapshot[] = {
    {"/v1/snapshot", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT", RESOURCE_ACL,
     .handler = fake_snapshot, .spooled = true},
    {.path = NULL},
};

/* The agent endpoints are omitted because they need an agent, and the endpoint that fires an event
 * is omitted because it needs gossip. A test program can supply its own routes by defining
 * HTTP_FIXTURE_AGENT. */
#ifdef HTTP_FIXTURE_AGENT
extern const struct http_route fake_routes_agent[];
#else
static const struct http_route fake_routes_agent[] = {{.path = NULL}};
#endif

static const struct http_route *const fake_routes[] = {
    v1_routes_kv,         v1_routes_session,  v1_routes_status,          v1_routes_catalog,
    v1_routes_health,     v1_routes_misc,     v1_routes_query,           v1_routes_txn,
    v1_routes_event_list, v1_routes_operator, fake_routes_agent,         fake_routes_snapshot,
    v1_routes_coordinate, v1_routes_acl,      v1_routes_acl_unsupported, NULL,
};

static void fake_arm_expiry(struct consensus *consensus);

static void fake_session_created(void *context, const struct session *session)
{
    struct consensus *consensus = context;

    (void)session_timers_reset(consensus->timers, &session->id, session->ttl_ms,
                               uv_now(consensus->server->loop));
    fake_arm_expiry(consensus);
}

static void fake_session_ended(void *context, const struct uuid *id, struct slice cause)
{
    struct consensus *consensus = context;

    (void)cause;
    session_timers_remove(consensus->timers, id);
}

/* Begins a batch. All commands until fake_commit are applied in one transaction, as in the real
 * consensus module. Without batching, commits would dominate the run time of tests that apply many
 * commands. */
static void fake_begin(struct consensus *consensus)
{
    store_write_begin(consensus->server->store, &consensus->txn);
    consensus->open = true;
}

static void fake_commit(struct consensus *consensus)
{
    store_applied_set(&consensus->txn, 1, consensus->index);
    const int rc = store_write_commit(&consensus->txn);

    assert(rc == 0);
    (void)rc;
    consensus->open = false;
    watch_table_wake(consensus->server->watches, &consensus->txn);
    store_changes_free(&consensus->txn);
}

static void fake_read_end(struct store_txn *txn)
{
    const int rc = store_read_end(txn);

    assert(rc == 0);
}

/* Applies one command, as the real consensus module does once the command is committed. */
static void fake_apply(struct consensus *consensus, struct buffer *command,
                       struct command_result *result)
{
    const struct command_observer observer = {
        .context = consensus,
        .session_created = fake_session_created,
        .session_ended = fake_session_ended,
    };
    const bool batch = consensus->open;

    if (!batch) {
        fake_begin(consensus);
    }
    const bool stamped =
        command_stamp(command->data, command->size, uv_now(consensus->server->loop));

    assert(stamped);
    (void)stamped;
    memset(result, 0, sizeof(*result));
    consensus->index++;
    const int rc = command_apply(&consensus->txn, 1, consensus->index, buffer_slice(command),
                                 &observer, result);

    assert(rc == 0);
    (void)rc;
    if (!batch) {
        fake_commit(consensus);
    }
}

static void fake_step(uv_timer_t *timer)
{
    struct consensus *consensus = timer->data;
    struct fake_proposal *proposal = consensus->first;

    consensus->first = NULL;
    consensus->last = &consensus->first;
    while (proposal != NULL) {
        struct fake_proposal *next = proposal->next;
        struct command_result result;

        if (proposal->renew_done != NULL) {
            struct store_txn txn;
            struct session session;

            store_read_begin(consensus->server->store, &txn);
            const bool found = session_find(&txn, &proposal->renew, &session);

            if (found) {
                (void)session_timers_reset(consensus->timers, &proposal->renew, session.ttl_ms,
                                           uv_now(consensus->server->loop));
            }
            fake_read_end(&txn);
            proposal->renew_done(proposal->context, consensus->failure, found);
        } else if (proposal->operate_done != NULL) {
            proposal->operate_done(proposal->context, consensus->operate_failure, SLICE_EMPTY);
        } else if (consensus->failure != CONSENSUS_OK) {
            proposal->done(proposal->context, consensus->failure, NULL);
        } else {
            fake_apply(consensus, &proposal->command, &result);
            proposal->done(proposal->context, CONSENSUS_OK, &result);
        }
        buffer_deinit(&proposal->command);
        free(proposal);
        proposal = next;
    }
}

static void fake_queue(struct consensus *consensus, struct fake_proposal *proposal)
{
    *consensus->last = proposal;
    consensus->last = &proposal->next;
    if (!consensus->hold) {
        (void)uv_timer_start(&consensus->step_timer, fake_step, 0, 0);
    }
}

static void fake_expire(uv_timer_t *timer)
{
    struct consensus *consensus = timer->data;
    struct uuid id;

    while (session_timers_expire(consensus->timers, uv_now(timer->loop), &id)) {
        struct buffer command = {0};
        struct command_result result;

        command_encode_session_destroy(&command, &id, SLICE_LITERAL("ttl expired"));
        fake_apply(consensus, &command, &result);
        buffer_deinit(&command);
    }
    fake_arm_expiry(consensus);
}

static void fake_arm_expiry(struct consensus *consensus)
{
    const uint64_t due = session_timers_next_ms(consensus->timers);
    const uint64_t now = uv_now(consensus->server->loop);

    if (due != UINT64_MAX) {
        (void)uv_timer_start(&consensus->expiry, fake_expire, due > now ? due - now : 0, 0);
    }
}

void consensus_propose(struct consensus *consensus, struct slice command,
                       consensus_propose_done done, void *context)
{
    struct fake_proposal *proposal = calloc(1, sizeof(*proposal));

    assert(proposal != NULL);
    assert(command_valid(command));
    buffer_append_slice(&proposal->command, command);
    proposal->done = done;
    proposal->context = context;
    fake_queue(consensus, proposal);
}

void consensus_propose_journaled(struct consensus *consensus, struct slice command,
                                 const struct journal_entry *origin, consensus_propose_done done,
                                 void *context)
{
    (void)origin;
    consensus_propose(consensus, command, done, context);
}

uint64_t consensus_sender(const struct caller *caller, bool claims_patroni)
{
    (void)caller;
    return 1 + (uint64_t)claims_patroni;
}

void consensus_propose_for(struct consensus *consensus, uint64_t sender, struct slice command,
                           const struct journal_entry *origin, consensus_propose_done done,
                           void *context)
{
    (void)sender;
    consensus_propose_journaled(consensus, command, origin, done, context);
}

void consensus_note(struct consensus *consensus, const struct journal_entry *note)
{
    (void)consensus;
    (void)note;
}

void consensus_hear_agent(struct consensus *consensus, struct slice node, const struct uuid *id,
                          enum consensus_agent_state state)
{
    (void)consensus;
    (void)node;
    (void)id;
    (void)state;
}

void consensus_put_servers(struct consensus *consensus, struct buffer *out)
{
    (void)consensus;
    (void)out;
}

bool consensus_read_is_of_cluster(const struct consensus *consensus, struct slice key, bool listing)
{
    (void)listing;
    return consensus->read_hold_ms != NULL && slice_starts_with(key, SLICE_LITERAL("service/"));
}

uint64_t consensus_read_hold_ms(struct consensus *consensus, struct slice node, struct slice key,
                                bool listing)
{
    (void)node;
    (void)key;
    (void)listing;
    return *consensus->read_hold_ms;
}

size_t consensus_vitals(const struct consensus *consensus, struct consensus_vitals *out,
                        size_t out_max)
{
    *out = (struct consensus_vitals){0};
    return consensus_peers(consensus, &out->peer, out_max > 0);
}

void consensus_session_renew(struct consensus *consensus, const struct uuid *id,
                             const struct journal_entry *sender, consensus_renew_done done,
                             void *context)
{
    struct fake_proposal *proposal = calloc(1, sizeof(*proposal));

    assert(proposal != NULL);
    (void)sender;
    proposal->renew = *id;
    proposal->renew_done = done;
    proposal->context = context;
    fake_queue(consensus, proposal);
}

void consensus_write_withdraw(struct consensus *consensus, consensus_propose_done done)
{
    (void)consensus;
    (void)done;
}

bool consensus_session_cancel(struct consensus *consensus, const void *context)
{
    (void)consensus;
    (void)context;
    return false;
}

void consensus_freshness(const struct consensus *consensus, struct consensus_freshness *out)
{
    *out = (struct consensus_freshness){.known_leader = consensus->failure == CONSENSUS_OK};
}

bool consensus_leads_with_state(const struct consensus *consensus)
{
    return consensus_is_leader(consensus);
}

bool consensus_has_state(const struct consensus *consensus)
{
    (void)consensus;
    return true;
}

uint64_t consensus_state_limit(const struct consensus *consensus)
{
    (void)consensus;
    return UINT32_MAX;
}

uint64_t consensus_lag_ms(const struct consensus *consensus)
{
    return consensus->failure == CONSENSUS_OK ? 0 : UINT64_MAX;
}

void consensus_read(struct consensus *consensus, struct consensus_read *read,
                    enum consensus_consistency consistency, consensus_read_done done, void *context)
{
    struct consensus_freshness freshness;

    read->done = done;
    read->context = context;
    read->consistency = consistency;
    consensus_freshness(consensus, &freshness);
    if (consensus->hold) {
        TAILQ_INSERT_TAIL(&consensus->reads, read, entry);
        return;
    }
    done(context, consistency == CONSENSUS_STALE ? CONSENSUS_OK : consensus->failure, &freshness);
}

void consensus_read_within(struct consensus *consensus, struct consensus_read *read,
                           enum consensus_consistency consistency, struct read_set set,
                           consensus_read_done done, void *context)
{
    (void)set;
    consensus_read(consensus, read, consistency, done, context);
}

void consensus_note_watched(struct consensus *consensus)
{
    (void)consensus;
}

void consensus_read_cancel(struct consensus *consensus, struct consensus_read *read)
{
    struct consensus_read *at;

    TAILQ_FOREACH(at, &consensus->reads, entry)
    {
        if (at == read) {
            TAILQ_REMOVE(&consensus->reads, read, entry);
            consensus->withdrawn++;
            return;
        }
    }
}

struct store *consensus_store(const struct consensus *consensus)
{
    return consensus->server->store;
}

bool consensus_acl_is_known(const struct consensus *consensus)
{
    (void)consensus;
    return true;
}

enum feature_level consensus_feature_level(struct consensus *consensus)
{
    return consensus->level;
}

bool consensus_is_leader(const struct consensus *consensus)
{
    return consensus->failure == CONSENSUS_OK;
}

uint64_t consensus_leadership(const struct consensus *consensus)
{
    return 1 + consensus->resumptions;
}

const struct uuid *consensus_cluster_id(const struct consensus *consensus)
{
    static const struct uuid id = {.bytes = {1, 2, 3, 4}};

    (void)consensus;
    return &id;
}

enum consensus_fitness consensus_fitness(const struct consensus *consensus)
{
    return consensus->fitness;
}

bool consensus_expects_removal(const struct consensus *consensus)
{
    (void)consensus;
    return false;
}

void consensus_leader_address(const struct consensus *consensus, char *out, size_t out_bytes)
{
    (void)snprintf(out, out_bytes, "%s",
                   consensus->failure == CONSENSUS_OK ? "127.0.0.1:8300" : "");
}

size_t consensus_peers(const struct consensus *consensus, struct consensus_peer *out,
                       size_t out_max)
{
    if (out_max > 0) {
        memset(out, 0, sizeof(*out));
        strcpy(out->address, "127.0.0.1:8300");
        out->leader = !uuid_is_zero(&consensus->leader_id);
        if (out->leader) {
            uuid_format(&consensus->leader_id, out->id);
        }
    }
    return 1;
}

void consensus_stats(const struct consensus *consensus, struct consensus_stats *out)
{
    *out =
        (struct consensus_stats){.term = 1, .applied_index = consensus->index, .state = "Leader"};
}

/* The consensus module that last received a consensus_operate call. consensus_health_decode returns
 * the health report that the test has stored in this consensus module. */
static struct consensus *fake_consensus;

void consensus_operate(struct consensus *consensus, enum consensus_operation operation,
                       struct slice argument, consensus_operate_done done, void *context)
{
    struct fake_proposal *proposal = calloc(1, sizeof(*proposal));

    assert(proposal != NULL);
    (void)operation;
    (void)argument;
    fake_consensus = consensus;
    proposal->operate_done = done;
    proposal->context = context;
    fake_queue(consensus, proposal);
}

bool consensus_health_decode(struct slice bytes, struct consensus_health *out)
{
    (void)bytes;
    *out = fake_consensus->health;
    return !fake_consensus->health_is_garbled;
}

uint64_t consensus_peers_index(const struct consensus *consensus)
{
    return consensus->index;
}

/* Called when the command with which http_fixture_deny initializes ACLs has been applied. Sets the
 * flag that `context` points to. */
static inline void fake_on_initialized(void *context, enum consensus_error error,
                                       const struct command_result *result)
{
    assert(error == CONSENSUS_OK && result->ok);
    *(bool *)context = true;
}

/* Enables ACLs. The token `secret` gets all permissions, and all other requests are denied. */
static inline void http_fixture_deny(struct http_fixture *fixture, const char *secret)
{
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .id = SLICE_LITERAL("11111111-1111-4111-8111-111111111111"),
                                     .name = slice_from_text(secret)};
    struct buffer command = {0};

    command_encode_acl(&command, ACL_INITIALIZE, &token);
    consensus_propose(&fixture->consensus, buffer_slice(&command), fake_on_initialized,
                      &fixture->config.acl.enabled);
    while (!fixture->config.acl.enabled) {
        (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
    }
    buffer_deinit(&command);
}

static void fake_register_node(struct consensus *consensus)
{
    struct catalog_registration registration = {0};
    struct buffer checks = {0};
    struct buffer record = {0};
    struct buffer command = {0};
    struct command_result result;
    const struct catalog_check check = {
        .node = SLICE_LITERAL("node1"),
        .id = SLICE_LITERAL("serfHealth"),
        .name = SLICE_LITERAL("Serf Health Status"),
        .status = SLICE_LITERAL("passing"),
        .notes = SLICE_EMPTY,
        .output = SLICE_EMPTY,
        .service_id = SLICE_EMPTY,
        .service_name = SLICE_EMPTY,
        .service_tags = STRINGS_NULL,
        .type = SLICE_EMPTY,
        .definition = SLICE_EMPTY,
    };

    registration.node.id = SLICE_EMPTY;
    registration.node.name = SLICE_LITERAL("node1");
    registration.node.address = SLICE_LITERAL("127.0.0.1");
    registration.node.datacenter = SLICE_LITERAL("dc1");
    registration.node.tagged_addresses = STRINGS_NULL;
    registration.node.meta = STRINGS_NULL;
    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    registration.check_count = 1;
    registration.checks = buffer_slice(&checks);
    command_encode_register(&command, &registration);
    fake_apply(consensus, &command, &result);
    assert(result.status == COMMAND_DONE);
    buffer_deinit(&checks);
    buffer_deinit(&record);
    buffer_deinit(&command);
}

/* Starts the HTTP server on top of the fixture's store and consensus module. */
static void fake_listen(struct http_fixture *fixture, int port)
{
    struct fake_server *server = &fixture->server;
    struct errmsg err = {""};
    const struct http_options options = {
        .loop = &fixture->loop,
        .addresses = "127.0.0.1",
        .port = port,
        .routes = fake_routes,
        .context = &server->v1,
        .datacenter = "dc1",
        .node_name = fixture->config.node_name,
        .acl = &fixture->config.acl,
        .spool_dir = "/tmp",
        .limits = {.client_conns_max = 200},
        .store = server->store,
        .consensus = &fixture->consensus,
        .watches = server->watches,
    };

    server->v1 = (struct v1){
        .loop = &fixture->loop,
        .config = &fixture->config,
        .store = server->store,
        .consensus = &fixture->consensus,
        .coordinates = coordinate_batch_new(&fixture->loop, &fixture->consensus),
    };
    server->v1.events = events_new(&(struct events_handlers){0});
    assert(server->v1.coordinates != NULL);
    assert(server->v1.events != NULL);
    const int rc = http_server_new(&options, &server->http, &err);

    if (rc != 0) {
        (void)fprintf(stderr, "%s\n", err.text);
    }
    assert(rc == 0);
    server->http->checks_states = true;
    fixture->port = stream_listener_port(&server->http->listeners[0]);
}

static void http_fixture_open(struct http_fixture *fixture, int port)
{
    static char datacenter[] = "dc1";
    static char node_name[] = "node1";
    struct errmsg err = {""};

    /* Ignore SIGPIPE, as the server does. libuv may write to a client that has already
     * disconnected. */
    (void)signal(SIGPIPE, SIG_IGN);
    memset(fixture, 0, sizeof(*fixture));
    strcpy(fixture->dir, "/tmp/proconsul-http-XXXXXX");
    const char *made = mkdtemp(fixture->dir);

    assert(made != NULL);
    (void)made;
    const struct store_options options = {.bytes_max = 256U << 20, .derive = derived_tables};
    int rc = uv_loop_init(&fixture->loop);

    assert(rc == 0);
    rc = store_open(&options, &fixture->server.store, &err);
    assert(rc == 0);
    found_store(fixture->server.store);
    rc = watch_table_new(&fixture->server.watches);
    assert(rc == 0);
    config_build_fields(&(struct config_settings){0}, &fixture->config); /* sets the defaults */
    fixture->config.server = true;
    fixture->config.datacenter = datacenter;
    fixture->config.primary_datacenter = datacenter;
    fixture->config.node_name = node_name;
    fixture->config.session_ttl_min_ns = 5000000000ULL;
    fixture->server.loop = &fixture->loop;
    fixture->server.config = &fixture->config;
    fixture->server.consensus = &fixture->consensus;
    fixture->consensus.server = &fixture->server;
    fixture->consensus.level = FEATURE_LEVEL_MAX;
    fixture->consensus.last = &fixture->consensus.first;
    TAILQ_INIT(&fixture->consensus.reads);
    rc = session_timers_new(&fixture->consensus.timers);
    assert(rc == 0);
    (void)uv_timer_init(&fixture->loop, &fixture->consensus.step_timer);
    (void)uv_timer_init(&fixture->loop, &fixture->consensus.expiry);
    fixture->consensus.step_timer.data = &fixture->consensus;
    fixture->consensus.expiry.data = &fixture->consensus;
    /* Registers "node1", the node on which tests create sessions, with a passing serfHealth
     * check. */
    fake_register_node(&fixture->consensus);
    fake_listen(fixture, port);
}

static void http_fixture_close(struct http_fixture *fixture)
{
    char path[512];
    struct dirent *entry;

    http_server_free(fixture->server.http);
    coordinate_batch_free(fixture->server.v1.coordinates);
    events_free(fixture->server.v1.events);
    /* Complete the pending proposals, renewals and leader operations. */
    fake_step(&fixture->consensus.step_timer);
    while (!TAILQ_EMPTY(&fixture->consensus.reads)) { /* Fail the reads that are still pending. */
        struct consensus_read *read = TAILQ_FIRST(&fixture->consensus.reads);

        TAILQ_REMOVE(&fixture->consensus.reads, read, entry);
        read->done(read->context, CONSENSUS_ESTOPPED, NULL);
    }
    uv_close((uv_handle_t *)&fixture->consensus.step_timer, NULL);
    uv_close((uv_handle_t *)&fixture->consensus.expiry, NULL);
    (void)uv_run(&fixture->loop, UV_RUN_DEFAULT);
    const int rc = uv_loop_close(&fixture->loop);

    assert(rc == 0); /* No handle may be left open. */
    (void)rc;
    session_timers_free(fixture->consensus.timers);
    assert(watch_table_count(fixture->server.watches) == 0);
    watch_table_free(fixture->server.watches);
    store_close(fixture->server.store);
    DIR *dir = opendir(fixture->dir);

    assert(dir != NULL);
    while ((entry = readdir(dir)) != NULL) {
        (void)snprintf(path, sizeof(path), "%s/%s", fixture->dir, entry->d_name);
        (void)unlink(path);
    }
    (void)closedir(dir);
    (void)rmdir(fixture->dir);
}

/* Returns a service in the catalog as "id name tag,tag port", or "" if it is not registered. The
 * text is valid until the next call. */
static inline const char *fake_service_has(struct consensus *consensus, const char *node,
                                           const char *id)
{
    static char text[512];
    struct buffer out = {0};
    struct store_txn txn;
    struct catalog_service service;
    struct slice tag;
    bool first = true;

    store_read_begin(consensus->server->store, &txn);
    if (catalog_service_find(&txn, slice_from_text(node), slice_from_text(id), &service)) {
        buffer_printf(&out, "%.*s %.*s ", (int)service.id.size, service.id.data,
                      (int)service.name.size, service.name.data);
        struct reader it = strings_begin(service.tags);
        while (strings_next(&it, &tag)) {
            buffer_printf(&out, "%s%.*s", first ? "" : ",", (int)tag.size, tag.data);
            first = false;
        }
        buffer_printf(&out, " %u", (unsigned)service.port);
    }
    fake_read_end(&txn);
    (void)snprintf(text, sizeof(text), "%.*s", (int)out.size, out.size == 0 ? "" : out.data);
    buffer_deinit(&out);
    return text;
}

/* Returns a check in the catalog as "status: output", or "" if it is not registered. The text is
 * valid until the next call. */
static inline const char *fake_check_has(struct consensus *consensus, const char *node,
                                         const char *id)
{
    static char text[512];
    struct store_txn txn;
    struct catalog_check check;

    text[0] = '\0';
    store_read_begin(consensus->server->store, &txn);
    if (catalog_check_find(&txn, slice_from_text(node), slice_from_text(id), &check)) {
        (void)snprintf(text, sizeof(text), "%.*s: %.*s", (int)check.status.size, check.status.data,
                       (int)check.output.size, check.output.size == 0 ? "" : check.output.data);
    }
    fake_read_end(&txn);
    return text;
}

/* Sets a key at the next Raft index, as a client's write would. */
static inline void http_fixture_put(struct http_fixture *fixture, const char *key,
                                    const char *value, size_t size)
{
    struct buffer command = {0};
    struct command_result result;

    command_encode_kv(&command, COMMAND_KV_SET, slice_from_text(key), slice_from(value, size), 0, 0,
                      NULL);
    fake_apply(&fixture->consensus, &command, &result);
    assert(result.ok);
    buffer_deinit(&command);
}

static inline void http_fixture_put_text(struct http_fixture *fixture, const char *key,
                                         const char *value)
{
    http_fixture_put(fixture, key, value, strlen(value));
}

/* Closes and frees a connection that never had a socket. */
static inline void http_conn_discard(struct http_conn *conn)
{
    assert(!conn->stream.open);
    http_conn_close(conn);
    conn->stream_closed = true;
    http_conn_maybe_free(conn);
}

#endif
