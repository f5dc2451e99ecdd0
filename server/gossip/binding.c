/* Implements the rules that bind a client agent to one cluster.
 *
 * Two sites may share a network, a datacenter name and a gossip key. Consul would merge their
 * pools. A member therefore labels its messages with the servers' cluster ID, and drops those
 * with another label. The server port checks the ID too. An agent with an ID sends no request to
 * a server without one, because that server could found a site and then respond.
 *
 * An agent that has lost its servers scans its join addresses and known servers every few
 * seconds. A reused address must not draw it away, so it moves only if all of these hold:
 * 1. No server of its own site has responded.
 * 2. In two scans in a row, join addresses have led to the same other site, and to no third one.
 * 3. At least half of the join addresses lead there. Fewer are enough after 30 s, unless the
 *    agent met that site while its own servers were working.
 * 4. A server of that site has taken over the agent's Patroni clusters (scopes.c).
 *
 * After a change of retry_join, the agent scans even while it has servers. Conditions 1 and 4 do
 * not apply then, and a move also clears the DNS mirror. After its start, the agent gives the
 * new addresses half a second before it uses its saved servers, so that no write that is meant
 * for the new site reaches the old one.
 *
 * An agent that has refused an automatic join scans once it is connected to a server. If one
 * address leads to its own site, and another to a second site with a live server, it reports
 * second-cluster, and scans every 10 s while that lasts. Only the responses to its own requests
 * count, so a message from another site cannot cause the finding. */

#include "server/gossip/binding.h"

#include <inttypes.h>
#include <stdio.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/gossip/discovery.h"

#define LOG_MODULE "agent.gossip"

void binding_init(struct binding *binding, const char *const *join, size_t join_count)
{
    *binding = (struct binding){.join_hash = 0};
    for (size_t i = 0; i < join_count; i++) {
        /* A plain sum of FNV hashes would be the same for many lists of similar addresses. */
        const uint64_t hash = discovery_hash(join[i]);

        binding->join_hash += hash * (hash >> 32 | 1);
    }
}

void binding_load(struct binding *binding, const struct serf_record *record)
{
    if (record->kind == SERF_RECORD_CLUSTER) {
        binding->id = record->id;
        /* An agent whose join addresses were removed has not been sent anywhere else. */
        binding->proven_hash = binding->join_hash == 0 ? 0 : record->hash;
        binding->members_unknown = true; /* A later line may say otherwise. */
    } else if (record->kind == SERF_RECORD_NEIGHBOR) {
        binding->neighbor = record->id;
    } else if (record->kind == SERF_RECORD_SCOPE) {
        (void)scopes_add(&binding->members, record->name);
    } else if (record->kind == SERF_RECORD_SCOPES_KNOWN) {
        binding->members_unknown = false;
    }
}

void binding_save(const struct binding *binding, struct buffer *out)
{
    struct slice scope;

    if (uuid_is_zero(&binding->id)) {
        return;
    }
    buffer_printf(out, SERF_CLUSTER_PREFIX "%s %" PRIu64 "\n", uuid_text(&binding->id).text,
                  binding->proven_hash);
    if (!uuid_is_zero(&binding->neighbor)) {
        buffer_printf(out, SERF_NEIGHBOR_PREFIX "%s\n", uuid_text(&binding->neighbor).text);
    }
    for (struct slice rest = scopes_text(&binding->members); scopes_next(&rest, &scope);) {
        buffer_printf(out, SERF_SCOPE_PREFIX "%.*s\n", (int)scope.size, scope.data);
    }
    if (!binding->members_unknown) {
        buffer_append_text(out, SERF_SCOPES_KNOWN "\n");
    }
}

void binding_set(struct binding *binding, const struct uuid *id, const char *reason)
{
    if (uuid_is_zero(&binding->id)) {
        log_write(LOG_INFO, LOG_MODULE, "this agent belongs to cluster %s", uuid_text(id).text);
    } else {
        log_write(LOG_WARN, LOG_MODULE,
                  "this agent has moved to another cluster, and has forgotten all former members: "
                  "cluster=%s former=%s reason=\"%s\"",
                  uuid_text(id).text, uuid_text(&binding->id).text, reason);
        binding->neighbor = (struct uuid){{0}};
    }
    binding->id = *id;
    binding->proven_hash = binding->join_hash;
    binding_reset(binding);
}

bool binding_is_reconfigured(const struct binding *binding)
{
    return !uuid_is_zero(&binding->id) && binding->proven_hash != binding->join_hash;
}

/* --- Patroni clusters --- */

bool binding_forget_absent(struct binding *binding, struct slice report)
{
    const struct scopes before = binding->members;
    struct slice scope;

    binding->members.count = binding->members.size = 0;
    for (struct slice rest = scopes_text(&before); scopes_next(&rest, &scope);) {
        if (scopes_find(report, scope) != SCOPE_ABSENT) {
            (void)scopes_add(&binding->members, scope);
        }
    }
    return binding->members.count < before.count;
}

/* Returns true if `report` gives each scope of `scopes` one of the two states. */
static bool reports_all(struct slice report, const struct scopes *scopes, enum scope_state one,
                        enum scope_state other)
{
    struct slice scope;

    for (struct slice rest = scopes_text(scopes); scopes_next(&rest, &scope);) {
        const enum scope_state state = scopes_find(report, scope);

        if (state != one && state != other) {
            return false;
        }
    }
    return true;
}

/* A member may follow only a restore, which pauses its cluster. A leader proves nothing to it,
 * because any replica can take the lock on an empty site. DNS needs no more than a primary. */
static bool report_succeeds(const struct binding *binding, struct slice report)
{
    if (binding->members_unknown) {
        return binding->needed.count > 0 &&
               reports_all(report, &binding->needed, SCOPE_RESTORED, SCOPE_RESTORED);
    }
    return reports_all(report, &binding->members, SCOPE_RESTORED, SCOPE_RESTORED) &&
           reports_all(report, &binding->needed, SCOPE_RESTORED, SCOPE_LED);
}

/* --- responses --- */

void binding_observe(const struct binding *binding, struct binding_view *view,
                     const struct gossip_event *event)
{
    const bool server = gossip_tag(event->member, GOSSIP_TAG_CLUSTER).size > 0;
    struct uuid id;

    if (!gossip_member_cluster(event->member, &id)) {
        return;
    }
    if (gossip_address_equal(&event->member->address, &event->address)) {
        view->responder = id;
        view->from_server = server;
        view->succeeds = server && report_succeeds(binding, event->payload);
    }
    if (server) {
        const bool first = uuid_is_zero(&view->servers);

        view->mixed |= !first && !uuid_equal(&view->servers, &id);
        if (first || uuid_equal(&binding->id, &id)) {
            view->servers = id;
        }
    }
}

/* Returns the cluster of the pool in binding.view, or zero if it has none or that is unclear. */
static struct uuid view_cluster(const struct binding *binding)
{
    const struct binding_view *view = &binding->view;

    if (!uuid_is_zero(&view->responder)) {
        return view->responder;
    }
    return view->mixed && !uuid_equal(&view->servers, &binding->id) ? (struct uuid){{0}}
                                                                    : view->servers;
}

struct uuid binding_live_cluster(const struct binding *binding)
{
    if (uuid_is_zero(&binding->view.servers)) {
        return (struct uuid){{0}};
    }
    return view_cluster(binding);
}

const char *binding_check_join(struct binding *binding, bool requested,
                               enum binding_contact contact, struct uuid *id)
{
    const bool reconfigured = binding_is_reconfigured(binding);

    *id = view_cluster(binding);
    if (uuid_is_zero(id) && binding->view.mixed) {
        return "that member knows servers of several clusters; join a server instead";
    }
    if (uuid_is_zero(id)) {
        /* The agent would make the new servers members of the cluster that it is about to leave. */
        *id = binding->id;
        return reconfigured && !requested
                   ? "retry_join has changed, and the servers there have not formed a cluster yet"
                   : NULL;
    }
    if (uuid_is_zero(&binding->id) || uuid_equal(&binding->id, id) ||
        (requested && (contact == BINDING_LOST || reconfigured))) {
        return NULL;
    }
    if (reconfigured) {
        return "that member belongs to another cluster; this agent will move there unless another "
               "address in retry_join leads to its present cluster";
    }
    if (contact == BINDING_CONNECTED) {
        binding->neighbor = *id;
    }
    return "that member belongs to another cluster; to move this agent there, follow "
           "docs/how-to/deploy.md#move-a-host-to-another-cluster";
}

/* --- scans --- */

void binding_count(struct binding *binding, const char *address, bool is_join_address)
{
    struct binding_tally *tally = &binding->tally;
    const struct uuid id = view_cluster(binding);

    tally->addresses += is_join_address;
    if (address == NULL || uuid_is_zero(&id)) {
        return;
    }
    if (uuid_equal(&id, &binding->id)) {
        /* Only a server's own response counts. Other agents may still list the servers that a
         * rebuild has replaced. */
        tally->refuted |= binding->view.from_server;
        if (is_join_address && !uuid_is_zero(&binding->view.servers)) {
            binding->proven_hash = binding->join_hash;
        }
    } else if (is_join_address && !uuid_is_zero(&binding->view.servers)) {
        tally->refuted |= tally->leads > 0 && !uuid_equal(&tally->cluster, &id);
        tally->succeeds |= binding->view.succeeds;
        tally->leads++;
        tally->cluster = id;
        (void)snprintf(tally->address, sizeof(tally->address), "%s", address);
    }
}

enum binding_verdict binding_conclude(struct binding *binding, uint64_t now_ms,
                                      struct binding_tally *out)
{
    *out = binding->tally;
    binding->tally = (struct binding_tally){.addresses = 0};
    if (out->refuted || out->leads == 0) {
        binding_reset(binding);
        return BINDING_STAY;
    }
    /* One scan is not enough, because a network outage may have ended in the middle of it. */
    if (!uuid_equal(&binding->candidate, &out->cluster)) {
        binding->candidate = out->cluster;
        binding->candidate_ms = now_ms;
        return BINDING_STAY;
    }
    /* A single reused address must not take the agents away during an outage of their servers. */
    if (2 * out->leads < out->addresses &&
        (uuid_equal(&binding->neighbor, &out->cluster) ||
         duration_since_ms(binding->candidate_ms, now_ms) < BINDING_PATIENCE_MS)) {
        return BINDING_STAY;
    }
    const bool depends = binding->needed.count > 0 || binding->members_unknown;

    return !depends || out->succeeds || binding_is_reconfigured(binding) ? BINDING_MOVE
                                                                         : BINDING_WAIT;
}

void binding_reset(struct binding *binding)
{
    binding->candidate = (struct uuid){{0}};
}
