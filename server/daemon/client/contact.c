/* Lists the servers that an agent may use. */

#include "server/daemon/client/contact.h"

#include "kv/util/hash.h"
#include "server/net/address.h"
#include "server/state/commands/migration.h"

struct contact_list {
    struct uuid self;
    struct upstream_server servers[UPSTREAM_SERVERS_MAX];
    size_t count;
};

static void contact_add(struct contact_list *list, const struct member *member)
{
    struct upstream_server server = {.id = member->id,
                                     .name = member->name,
                                     .address = member->address,
                                     .port = member->server_port,
                                     .doubtful = member->status == MEMBER_FAILED};
    const uint64_t hash = hash_slice(HASH_INITIAL + server.port, slice_from_text(server.address));

    /* The sources may disagree about a server's address. The upstream then tries both, as if they
     * were two servers. */
    for (size_t i = 0; i < sizeof(hash); i++) {
        server.id.bytes[i] ^= (uint8_t)(hash >> 8 * i);
    }
    for (size_t i = 0; i < list->count; i++) {
        if (uuid_equal(&list->servers[i].id, &server.id)) {
            return;
        }
    }
    if (list->count < UPSTREAM_SERVERS_MAX && !uuid_equal(&member->id, &list->self)) {
        list->servers[list->count++] = server;
    }
}

void contact_set_servers(struct upstream *upstream, const struct membership *membership,
                         enum contact_sources sources)
{
    struct contact_list list = {.self = membership_at(membership, 0)->id};
    const struct member *members;

    for (size_t i = 0; i < membership_peers(membership, &members); i++) {
        contact_add(&list, &members[i]);
    }
    /* The failed servers come last, so that they cannot displace a live one. */
    for (int failed = 0; failed <= 1 && sources >= CONTACT_GOSSIP; failed++) {
        for (size_t i = 1; i < membership_server_count(membership); i++) {
            const struct member *member = membership_at(membership, i);

            if (member->status != MEMBER_LEFT && (member->status == MEMBER_FAILED) == failed) {
                contact_add(&list, member);
            }
        }
    }
    for (size_t i = 0;
         sources == CONTACT_SAVED && i < membership_saved_servers(membership, &members); i++) {
        contact_add(&list, &members[i]);
    }
    upstream_set_servers(upstream, list.servers, list.count);
}

bool contact_finds_only_consul(const struct membership *membership)
{
    bool returned = false, found = false;

    /* A Proconsul server counts even if it has failed, or is in standby during a migration. */
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *server = membership_at(membership, i);

        if (server->status != MEMBER_LEFT) {
            return false;
        }
        returned |=
            migration_phase_parse(member_tag(server, MEMBER_TAG_MIGRATION)) == MIGRATION_RETURNED;
    }
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        /* An agent that starts while the servers are down does not hear of them, and a former
         * Consul server may be running again. The agents' tags still name the Proconsul cluster,
         * which is the site unless it has given its data back to Consul. */
        if (!returned && member_tag(member, GOSSIP_TAG_MEMBER_OF).size > 0) {
            return false;
        }
        found |= member->status == MEMBER_ALIVE && member_is_consul_server(member);
    }
    return found;
}

bool contact_sends_heartbeats(const struct daemon *daemon)
{
    return daemon->config->acl.enabled || agent_has_ties(daemon->agent);
}

enum consensus_agent_state contact_state(const struct daemon *daemon)
{
    /* A host that has lost its address must not keep that address in DNS. */
    if (daemon->leaving ||
        (!daemon->behind_nat && address_is_foreign(daemon->config->advertise_addr))) {
        return CONSENSUS_AGENT_LEAVING;
    }
    if (member_tag(membership_at(daemon->membership, 0), MEMBER_TAG_UNSYNCED).size > 0) {
        return CONSENSUS_AGENT_UNSYNCED;
    }
    return CONSENSUS_AGENT_SYNCED;
}
