/* Remembers the last heartbeat of each agent. Every server passes those that it receives to all the
 * others, so that a new leader knows at once which agents are live. */

#include "server/replica/replica_agents.h"

#include <stdlib.h>

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/net/address.h"
#include "server/replica/replica_internal.h"

enum {
    AGENTS_MAX = 65536,               /* The heartbeats of further agents are ignored. */
    AGENTS_FORGET_MS = 5 * 60 * 1000, /* longer than the lock of a silent agent's Patroni lasts */
    AGENTS_STEADY_MS = 3000,          /* more than the interval between two heartbeats */
};

struct replica_agent {
    struct hash_link link;
    TAILQ_ENTRY(replica_agent) entry;
    struct message_heartbeat last;
    uint64_t heard_ms;
    uint64_t since_ms; /* since when equal heartbeats have arrived without a gap */
    bool silent;
};

static void agent_set_silent(struct replica_agents *agents, struct replica_agent *agent,
                             bool silent)
{
    if (agent->silent != silent) {
        agent->silent = silent;
        buffer_put_u64(&agents->changed, agent->last.node);
    }
}

static struct replica_agent *agents_find(const struct replica_agents *agents, uint64_t node)
{
    struct hash_link *link = hash_table_find(&agents->by_name, (uint32_t)node);

    for (; link != NULL; link = hash_table_find_next(link)) {
        struct replica_agent *agent = CONTAINER_OF(link, struct replica_agent, link);

        if (agent->last.node == node) {
            return agent;
        }
    }
    return NULL;
}

static void agents_record(struct replica *replica, const struct message_heartbeat *heartbeat)
{
    struct replica_agents *agents = &replica->agents;
    struct replica_agent *agent = agents_find(agents, heartbeat->node);
    const uint64_t now_ms = uv_now(replica->options.loop);

    if (agent != NULL) {
        TAILQ_REMOVE(&agents->by_age, agent, entry);
    } else if (agents->by_name.count < AGENTS_MAX && hash_table_reserve(&agents->by_name) &&
               (agent = calloc(1, sizeof(*agent))) != NULL) {
        hash_table_insert(&agents->by_name, &agent->link, (uint32_t)heartbeat->node);
    } else {
        return;
    }
    TAILQ_INSERT_TAIL(&agents->by_age, agent, entry);
    if (agent->last.state != heartbeat->state ||
        duration_since_ms(agent->heard_ms, now_ms) >= REPLICA_AGENT_LIVE_MS) {
        agent->since_ms = now_ms;
    }
    agent->last = *heartbeat;
    agent->heard_ms = now_ms;
    agent_set_silent(agents, agent, false);
}

void replica_hear_agent(struct replica *replica, struct slice node, const struct uuid *id,
                        enum replica_agent_state state)
{
    const struct message_heartbeat heartbeat = {
        .node = hash_slice(HASH_INITIAL, node), .id = *id, .state = (uint8_t)state};

    agents_record(replica, &heartbeat);
    if (replica->agents.unsent.size < LINK_FRAME_BYTES_MAX / 2) {
        message_put_heartbeat(&replica->agents.unsent, &heartbeat);
    }
}

void replica_on_agent_heartbeats(struct replica *replica, struct slice payload)
{
    struct message_heartbeat heartbeat;

    for (struct reader it = reader_from(payload); message_next_heartbeat(&it, &heartbeat);) {
        agents_record(replica, &heartbeat);
    }
}

struct replica_contact replica_agent_contact(const struct replica *replica, struct slice node,
                                             const struct uuid *id)
{
    const struct replica_agent *agent =
        agents_find(&replica->agents, hash_slice(HASH_INITIAL, node));

    if (agent == NULL || !uuid_equal(&agent->last.id, id) ||
        agent->last.state == REPLICA_AGENT_LEAVING) {
        return (struct replica_contact){0};
    }
    return (struct replica_contact){.heard_ms = agent->heard_ms,
                                    .steady =
                                        agent->last.state == REPLICA_AGENT_SYNCED &&
                                        agent->heard_ms - agent->since_ms >= AGENTS_STEADY_MS};
}

bool replica_agent_is_silent(const struct replica *replica, struct slice node)
{
    const struct replica_agent *agent =
        agents_find(&replica->agents, hash_slice(HASH_INITIAL, node));

    return agent != NULL && agent->silent;
}

void replica_put_servers(const struct replica *replica, struct buffer *out)
{
    const struct link_identity *self = &replica->options.self;
    struct replica_peer peers[RAFT_SERVERS_MAX];
    char own_id[UUID_TEXT_BYTES + 1], ip[sizeof(self->address)];
    uint16_t port;

    if (replica->leader == 0) {
        return;
    }
    const size_t count = replica_peers(replica, peers, RAFT_SERVERS_MAX);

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

/* Forgets the agents that will have been silent for AGENTS_FORGET_MS at `at_ms`. */
static void agents_forget(struct replica_agents *agents, uint64_t at_ms)
{
    struct replica_agent *agent = TAILQ_FIRST(&agents->by_age);

    while (agent != NULL && agent->heard_ms + AGENTS_FORGET_MS <= at_ms) {
        struct replica_agent *next = TAILQ_NEXT(agent, entry);

        agent_set_silent(agents, agent, false);
        TAILQ_REMOVE(&agents->by_age, agent, entry);
        hash_table_remove(&agents->by_name, &agent->link);
        free(agent);
        agent = next;
    }
}

void replica_agents_announce(struct replica *replica)
{
    struct buffer *unsent = &replica->agents.unsent;

    if (unsent->size > 0 && !unsent->failed) {
        peers_send_all(replica->peers, MESSAGE_AGENT_HEARTBEATS, buffer_slice(unsent));
    }
    buffer_clear(unsent);
    agents_forget(&replica->agents, uv_now(replica->options.loop));
}

static bool agents_have_changed(const struct replica_agents *agents, struct slice node)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, node);

    for (struct reader it = reader_from(buffer_slice(&agents->changed)); it.at < it.end;) {
        if (reader_u64(&it) == hash) {
            return true;
        }
    }
    return false;
}

/* Appends the lower-case services of the lock holders on the changed nodes, as strings. */
static void agents_list_services(struct replica *replica, struct buffer *services)
{
    struct catalog_key lower;
    struct primary_scan scan;
    struct primary_tie tie;
    struct store_txn txn;

    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return;
    }
    if (primary_scan_cluster(&scan, &txn, SLICE_EMPTY) == STORE_OK) {
        while (primary_scan_next(&scan, &tie) == STORE_OK) {
            if ((tie.flags & PRIMARY_HOLDER) != 0 &&
                agents_have_changed(&replica->agents, tie.node) &&
                catalog_key_begin(&lower, tie.service)) {
                buffer_put_string(services, catalog_key_slice(&lower));
            }
        }
        primary_scan_end(&scan);
    }
    store_read_end(&txn);
}

void replica_agents_sweep(struct replica *replica, uint64_t now_ms)
{
    struct replica_agents *agents = &replica->agents;
    struct buffer services = {0};

    for (struct replica_agent *agent = TAILQ_FIRST(&agents->by_age);
         agent != NULL && duration_since_ms(agent->heard_ms, now_ms) >= REPLICA_AGENT_LIVE_MS;
         agent = TAILQ_NEXT(agent, entry)) {
        agent_set_silent(agents, agent, true);
    }
    if (agents->changed.size > 0) {
        agents_list_services(replica, &services);
    }
    buffer_clear(&agents->changed);
    for (struct reader it = reader_from(buffer_slice(&services));
         !services.failed && !reader_done(&it);) {
        watch_table_wake_key(replica->options.watches, STORE_TOPIC_SERVICE_TIE, reader_string(&it));
    }
    buffer_deinit(&services);
}

void replica_agents_deinit(struct replica *replica)
{
    agents_forget(&replica->agents, UINT64_MAX);
    hash_table_deinit(&replica->agents.by_name);
    buffer_deinit(&replica->agents.unsent);
    buffer_deinit(&replica->agents.changed);
}
