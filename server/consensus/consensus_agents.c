/* Remembers the last heartbeat of each agent. Every server passes those that it receives to all the
 * others, so that a new leader knows at once which agents are live. Each server also saves which
 * agents send heartbeats, because after a restart of all servers a silent agent would otherwise
 * look like one of Consul's, which sends none. */

#include "server/consensus/consensus_agents.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/net/address.h"

enum {
    AGENTS_MAX = 65536,               /* The heartbeats of further agents are ignored. */
    AGENTS_FORGET_MS = 5 * 60 * 1000, /* longer than the lock of a silent agent's Patroni lasts */
    AGENTS_STEADY_MS = 3000,          /* more than the interval between two heartbeats */
    AGENTS_REPORT_MS = 1000,          /* the interval of MESSAGE_SILENT_AGENTS */
    AGENTS_SAVE_MS = 1000,            /* the shortest time between two writes of AGENTS_FILE */
    AGENTS_RELAY_MS = 400, /* A punctual heartbeat may wait this long for a packet to share. */
};

static_assert(AGENTS_STEADY_MS + AGENTS_RELAY_MS + CONSENSUS_SWEEP_MS +
                      CONSENSUS_IDLE_HEARTBEAT_MS <
                  CONSENSUS_AGENT_LIVE_MS,
              "the other servers get a punctual heartbeat before the previous one expires");

/* The file in data_dir. It has the format of MESSAGE_SILENT_AGENTS. */
#define AGENTS_FILE "heartbeats"

struct consensus_agent {
    struct hash_link link;
    TAILQ_ENTRY(consensus_agent) entry;
    struct message_heartbeat last;
    uint64_t heard_ms;
    uint64_t since_ms; /* since when equal heartbeats have arrived without a gap */
    bool silent;
};

static void agent_set_silent(struct consensus_agents *agents, struct consensus_agent *agent,
                             bool silent)
{
    if (agent->silent != silent) {
        agent->silent = silent;
        buffer_append(&agents->changed, &agent->last.node, sizeof(agent->last.node));
    }
}

static struct consensus_agent *agents_find(const struct consensus_agents *agents, uint64_t node)
{
    struct hash_link *link = hash_table_find(&agents->by_name, (uint32_t)node);

    for (; link != NULL; link = hash_table_find_next(link)) {
        struct consensus_agent *agent = CONTAINER_OF(link, struct consensus_agent, link);

        if (agent->last.node == node) {
            return agent;
        }
    }
    return NULL;
}

/* Returns the updated agent, or NULL if there is no space for it. */
static struct consensus_agent *agents_record(struct consensus *consensus,
                                             const struct message_heartbeat *heartbeat)
{
    struct consensus_agents *agents = &consensus->agents;
    struct consensus_agent *agent = agents_find(agents, heartbeat->node);
    const uint64_t now_ms = uv_now(consensus->options.loop);

    if (agent != NULL) {
        TAILQ_REMOVE(&agents->by_age, agent, entry);
    } else if (agents->by_name.count < AGENTS_MAX && hash_table_reserve(&agents->by_name) &&
               (agent = calloc(1, sizeof(*agent))) != NULL) {
        hash_table_insert(&agents->by_name, &agent->link, (uint32_t)heartbeat->node);
        agents->unsaved = true;
    } else {
        return NULL;
    }
    TAILQ_INSERT_TAIL(&agents->by_age, agent, entry);
    if (agent->last.state != heartbeat->state ||
        duration_since_ms(agent->heard_ms, now_ms) >= CONSENSUS_AGENT_LIVE_MS) {
        agent->since_ms = now_ms;
    }
    agent->last = *heartbeat;
    agent->heard_ms = now_ms;
    agent_set_silent(agents, agent, false);
    return agent;
}

/* Returns true if the heartbeat merely repeats a recent one. */
static bool agents_is_punctual(const struct consensus *consensus,
                               const struct message_heartbeat *heartbeat)
{
    const struct consensus_agent *agent = agents_find(&consensus->agents, heartbeat->node);

    return agent != NULL && agent->last.state == heartbeat->state &&
           uuid_equal(&agent->last.id, &heartbeat->id) &&
           duration_since_ms(agent->heard_ms, uv_now(consensus->options.loop)) < AGENTS_STEADY_MS;
}

void consensus_hear_agent(struct consensus *consensus, struct slice node, const struct uuid *id,
                          enum consensus_agent_state state)
{
    const struct message_heartbeat heartbeat = {
        .node = hash_slice(HASH_INITIAL, node), .id = *id, .state = (uint8_t)state};
    struct buffer payload = {0};
    uint64_t due_ns = uv_hrtime();

    if (agents_is_punctual(consensus, &heartbeat)) {
        due_ns += (uint64_t)AGENTS_RELAY_MS * NS_PER_MS;
    }
    agents_record(consensus, &heartbeat);
    message_put_heartbeat(&payload, &heartbeat);
    if (!payload.failed) {
        peers_send_all_lazily(consensus->peers, MESSAGE_AGENT_HEARTBEATS, buffer_slice(&payload),
                              due_ns);
    }
    buffer_deinit(&payload);
}

void consensus_on_agent_heartbeats(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_heartbeat heartbeat;

    (void)from;
    for (struct reader it = reader_from(payload); message_next_heartbeat(&it, &heartbeat);) {
        agents_record(consensus, &heartbeat);
    }
}

void consensus_on_silent_agents(struct consensus *consensus, raft_id from, struct slice payload)
{
    /* A report is no evidence that an agent is live, so the agent is recorded as leaving. */
    struct message_heartbeat heartbeat = {.state = CONSENSUS_AGENT_LEAVING};
    struct reader it = reader_from(payload);

    (void)from;
    while (message_next_silent_agent(&it, &heartbeat.node)) {
        struct consensus_agent *agent;

        if (agents_find(&consensus->agents, heartbeat.node) == NULL &&
            (agent = agents_record(consensus, &heartbeat)) != NULL) {
            agent_set_silent(&consensus->agents, agent, true);
        }
    }
}

struct consensus_contact consensus_agent_contact(const struct consensus *consensus,
                                                 struct slice node, const struct uuid *id)
{
    const struct consensus_agent *agent =
        agents_find(&consensus->agents, hash_slice(HASH_INITIAL, node));

    if (agent == NULL || !uuid_equal(&agent->last.id, id) ||
        agent->last.state == CONSENSUS_AGENT_LEAVING) {
        return (struct consensus_contact){0};
    }
    return (struct consensus_contact){.heard_ms = agent->heard_ms,
                                      .steady =
                                          agent->last.state == CONSENSUS_AGENT_SYNCED &&
                                          agent->heard_ms - agent->since_ms >= AGENTS_STEADY_MS};
}

bool consensus_agent_is_silent(const struct consensus *consensus, struct slice node)
{
    const struct consensus_agent *agent =
        agents_find(&consensus->agents, hash_slice(HASH_INITIAL, node));

    return agent != NULL && agent->silent;
}

bool consensus_agents_cannot_report(const struct consensus *consensus)
{
    return consensus->agents.state_frozen;
}

static void agents_list_servers(const struct consensus *consensus, struct buffer *out)
{
    const struct link_identity *self = &consensus->options.self;
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    char own_id[UUID_TEXT_BYTES + 1], ip[sizeof(self->address)];
    uint16_t port;
    const size_t count = consensus_peers(consensus, peers, RAFT_SERVERS_MAX);

    uuid_format(&self->id, own_id);
    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].id, own_id) == 0) {
            /* The configuration may not have this server's new address yet. */
            membership_put_peer(out, own_id, self->name, self->address, self->server_port);
        } else if (address_parse(peers[i].address, self->server_port, ip, sizeof(ip), &port)) {
            membership_put_peer(out, peers[i].id, peers[i].name, ip, port);
        }
    }
}

void consensus_agents_forget_servers(struct consensus *consensus)
{
    buffer_clear(&consensus->agents.servers);
}

void consensus_put_servers(struct consensus *consensus, struct buffer *out)
{
    struct buffer *servers = &consensus->agents.servers;

    if (consensus->leader == 0) {
        return;
    }
    if (servers->size == 0 || servers->failed) {
        buffer_deinit(servers);
        agents_list_servers(consensus, servers);
    }
    buffer_append_slice(out, buffer_slice(servers));
    out->failed |= servers->failed;
}

/* Forgets the agents that will have been silent for AGENTS_FORGET_MS at `at_ms`. */
static void agents_forget(struct consensus_agents *agents, uint64_t at_ms)
{
    struct consensus_agent *agent = TAILQ_FIRST(&agents->by_age);

    while (agent != NULL && agent->heard_ms + AGENTS_FORGET_MS <= at_ms) {
        struct consensus_agent *next = TAILQ_NEXT(agent, entry);

        agent_set_silent(agents, agent, false);
        TAILQ_REMOVE(&agents->by_age, agent, entry);
        hash_table_remove(&agents->by_name, &agent->link);
        free(agent);
        agents->unsaved = true;
        agent = next;
    }
}

static int compare_hashes(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(uint64_t));
}

/* Requires agents->changed to be sorted. */
static bool agents_have_changed(const struct consensus_agents *agents, struct slice node)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, node);

    return bsearch(&hash, agents->changed.data, agents->changed.size / sizeof(hash), sizeof(hash),
                   compare_hashes) != NULL;
}

/* Wakes the watchers of the services of the lock holders on the changed nodes, or on `all` nodes.
 * Returns false if the store cannot be read or memory runs out. */
static bool agents_wake_services(struct consensus *consensus, bool all)
{
    struct buffer services = {0};
    struct catalog_key lower;
    struct primary_scan scan;
    struct primary_tie tie;
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    primary_scan_cluster(&scan, &txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        if ((tie.flags & PRIMARY_HOLDER) != 0 &&
            (all || agents_have_changed(&consensus->agents, tie.node)) &&
            catalog_key_begin(&lower, tie.service)) {
            buffer_put_string(&services, catalog_key_slice(&lower));
        }
    }
    primary_scan_end(&scan);
    struct reader it = reader_from(store_bytes(&txn, &services));
    const bool complete = store_read_end(&txn) == STORE_OK;

    buffer_clear(&consensus->agents.changed);
    while (complete && !reader_done(&it)) {
        watch_table_wake_key(consensus->options.watches, STORE_TOPIC_SERVICE_TIE,
                             reader_string(&it));
    }
    buffer_deinit(&services);
    return complete;
}

/* Tells the other servers which agents are silent. A server that has started since could otherwise
 * not tell them from agents that send no heartbeats. What others have reported is not passed on,
 * because the servers would then never forget an agent. */
static void agents_report_silent(struct consensus *consensus)
{
    struct buffer *out = &consensus->scratch;

    buffer_clear(out);
    for (const struct consensus_agent *agent = TAILQ_FIRST(&consensus->agents.by_age);
         agent != NULL && agent->silent; agent = TAILQ_NEXT(agent, entry)) {
        if (agent->last.state != CONSENSUS_AGENT_LEAVING) {
            buffer_put_u64(out, agent->last.node);
        }
    }
    if (out->size > 0) {
        consensus_send_scratch(consensus, 0, MESSAGE_SILENT_AGENTS);
    }
}

void consensus_agents_load(struct consensus *consensus)
{
    struct buffer *expected = &consensus->agents.expected;
    char path[PATH_MAX];

    if (consensus->options.data_dir == NULL) {
        return;
    }
    (void)snprintf(path, sizeof(path), "%s/" AGENTS_FILE, consensus->options.data_dir);
    const int error = file_read(path, AGENTS_MAX * sizeof(uint64_t), expected);

    if (error != 0) {
        buffer_deinit(expected);
    }
    if (error != 0 && error != ENOENT) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "failed to read which agents send heartbeats; the file will be replaced: "
                  "path=%s error=\"%s\"",
                  path, strerror(error));
    }
}

/* Marks the expected agents that have not been heard as silent. Their time begins only when this
 * server is fit, because they may be unable to use it before. */
static void agents_expect(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_agents *agents = &consensus->agents;

    if (consensus_fitness(consensus) != CONSENSUS_FIT) {
        agents->fit_ms = 0;
    } else if (agents->fit_ms == 0) {
        agents->fit_ms = now_ms;
    } else if (duration_since_ms(agents->fit_ms, now_ms) >= CONSENSUS_AGENT_LIVE_MS) {
        consensus_on_silent_agents(consensus, consensus->id, buffer_slice(&agents->expected));
        buffer_deinit(&agents->expected);
    }
}

static void agents_save(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_agents *agents = &consensus->agents;
    const struct consensus_agent *agent;
    struct buffer nodes = {0};

    if (!agents->unsaved || consensus->options.data_dir == NULL ||
        duration_since_ms(agents->saved_ms, now_ms) < AGENTS_SAVE_MS) {
        return;
    }
    TAILQ_FOREACH(agent, &agents->by_age, entry)
    {
        buffer_put_u64(&nodes, agent->last.node);
    }
    if (!nodes.failed) {
        file_queue_replace(consensus->files, consensus->options.data_dir, AGENTS_FILE,
                           buffer_slice(&nodes));
        agents->unsaved = false;
        agents->saved_ms = now_ms;
    }
    buffer_deinit(&nodes);
}

void consensus_agents_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_agents *agents = &consensus->agents;

    agents_forget(agents, uv_now(consensus->options.loop));
    if (agents->expected.size > 0) {
        agents_expect(consensus, now_ms);
    } else {
        agents_save(consensus, now_ms);
    }
    for (struct consensus_agent *agent = TAILQ_FIRST(&agents->by_age);
         agent != NULL && duration_since_ms(agent->heard_ms, now_ms) >= CONSENSUS_AGENT_LIVE_MS;
         agent = TAILQ_NEXT(agent, entry)) {
        agent_set_silent(agents, agent, true);
    }
    if (duration_since_ms(agents->reported_ms, now_ms) >= AGENTS_REPORT_MS) {
        agents->reported_ms = now_ms;
        agents_report_silent(consensus);
    }
    if (agents->state_frozen != consensus->disk.state_frozen || agents->wake_failed ||
        agents->changed.failed) {
        agents->state_frozen = consensus->disk.state_frozen;
        agents->wake_failed = !agents_wake_services(consensus, true);
    } else if (agents->changed.size > 0) {
        qsort(agents->changed.data, agents->changed.size / sizeof(uint64_t), sizeof(uint64_t),
              compare_hashes);
        agents->wake_failed = !agents_wake_services(consensus, false);
    }
}

void consensus_agents_deinit(struct consensus *consensus)
{
    agents_forget(&consensus->agents, UINT64_MAX);
    hash_table_deinit(&consensus->agents.by_name);
    buffer_deinit(&consensus->agents.changed);
    buffer_deinit(&consensus->agents.expected);
    buffer_deinit(&consensus->agents.servers);
}
