/* Every request to remove a server passes this check: leave, leave_on_terminate, remove-peer and
 * force-leave. A new configuration applies as soon as it is in the log, so the removed server's
 * vote cannot rescue a site whose other voters fail to commit it.
 *
 * The other voters must store a new entry. In an idle site, a server that has just frozen, or whose
 * disk stalls, is alive in gossip and seems up to date. The check never keeps a dead server in a
 * site that commits, because the majority that commits does not include it. */

#include "server/consensus/membership/consensus_majority.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_servers.h"

static bool majority_passes(const struct consensus *consensus, const struct raft_server *server,
                            const struct consensus_majority_probe *probe)
{
    return (server->id == consensus->id || peers_is_up(consensus->peers, server->id)) &&
           consensus_server_can_vote(consensus, server, probe->index, consensus_now_ms(consensus));
}

static bool majority_has_passed(const struct consensus *consensus, raft_id id,
                                const struct consensus_majority_probe *probe)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t others = 0, votes = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *other = &configuration->servers[i];

        if (other->voter && other->id != id) {
            others++;
            votes += majority_passes(consensus, other, probe);
        }
    }
    return votes > others / 2;
}

static void majority_probe_start(struct consensus *consensus,
                                 struct consensus_majority_probe *probe)
{
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .entries = &entry,
                                     .entry_count = 1};

    if (consensus_step(consensus, &event) == RAFT_OK) {
        *probe = (struct consensus_majority_probe){.leadership = consensus->leadership,
                                                   .index = raft_last_index(consensus->raft)};
    }
}

enum consensus_majority consensus_majority_without(struct consensus *consensus, raft_id id,
                                                   struct consensus_majority_probe *probe)
{
    const struct raft_server *server = consensus_server(consensus, id);
    const raft_index commit_index = raft_commit_index(consensus->raft);
    const uint64_t now_ms = consensus_now_ms(consensus);

    assert(consensus->role == RAFT_LEADER);
    if (server == NULL || !server->voter) {
        return MAJORITY_REMAINS;
    }
    if (consensus_configuration_voters(raft_configuration(consensus->raft)) == 1) {
        return MAJORITY_LOST;
    }
    /* The removal must wait for another change, after which the evidence would be old. */
    if (raft_configuration(consensus->raft)->index > commit_index) {
        *probe = (struct consensus_majority_probe){0};
        return MAJORITY_UNKNOWN;
    }
    if (probe->index == 0 || probe->leadership != consensus->leadership) {
        majority_probe_start(consensus, probe);
        return MAJORITY_UNKNOWN;
    }
    if (majority_has_passed(consensus, id, probe)) {
        *probe = (struct consensus_majority_probe){0};
        return MAJORITY_REMAINS;
    }
    /* The time counts from the commit, so that equally slow disks cause no refusal. */
    if (probe->index > commit_index) {
        return MAJORITY_UNKNOWN;
    }
    if (probe->committed_ms == 0) {
        probe->committed_ms = now_ms;
    }
    return duration_since_ms(probe->committed_ms, now_ms) < CONSENSUS_MAJORITY_LAG_MS
               ? MAJORITY_UNKNOWN
               : MAJORITY_LOST;
}

void consensus_majority_explain(const struct consensus *consensus, raft_id id,
                                const struct consensus_majority_probe *probe, struct errmsg *err)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct buffer names = {0};

    if (consensus_configuration_voters(configuration) == 1) {
        (void)errmsg_set(err, -1, "need at least one voter in configuration"); /* from Consul */
        return;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *other = &configuration->servers[i];
        struct consensus_server_info info;

        if (other->voter && other->id != id && !majority_passes(consensus, other, probe) &&
            consensus_server_info(other, &info)) {
            buffer_printf(&names, "%s%s", names.size > 0 ? ", " : "",
                          info.name[0] != 0 ? info.name : info.address);
        }
    }
    (void)errmsg_set(err, -1,
                     "the other voters would have no healthy majority without this server. Add a "
                     "server, or first repair or remove those that have not stored a new write: "
                     "%.*s",
                     (int)names.size, names.size > 0 ? (const char *)names.data : "");
    buffer_deinit(&names);
}
