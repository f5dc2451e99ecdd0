/* Keeps the members of different clusters apart. Two clusters may share a network, a datacenter
 * name and a gossip key, and a host of one may get an address that the other still contacts.
 *
 * A member that knows its cluster labels its messages with a part of the cluster ID. The label is
 * an additional field, which Consul skips. A message without a label is accepted.
 */

#include "server/gossip/core/gossip_internal.h"

bool gossip_member_cluster(const struct gossip_member *member, struct uuid *out)
{
    return uuid_parse(gossip_tag(member, GOSSIP_TAG_CLUSTER), out) ||
           uuid_parse(gossip_tag(member, GOSSIP_TAG_MEMBER_OF), out);
}

static uint64_t label_of(const struct uuid *id)
{
    struct reader reader = reader_from(slice_from((const char *)id->bytes, UUID_BYTES));

    return reader_u64(&reader);
}

bool gossip_label_is_foreign(const struct gossip *gossip, uint64_t label)
{
    return gossip->label != 0 && label != 0 && label != gossip->label;
}

enum kinship gossip_kinship(const struct gossip *gossip, struct slice meta)
{
    const struct gossip_member member = {.meta = meta};
    struct uuid id;

    if (gossip->label == 0 || !gossip_member_cluster(&member, &id)) {
        return KINSHIP_OTHER;
    }
    const bool server = gossip_tag(&member, GOSSIP_TAG_CLUSTER).size > 0;

    if (gossip_label_is_foreign(gossip, label_of(&id))) {
        return server ? KINSHIP_FOREIGN_SERVER : KINSHIP_FOREIGN_AGENT;
    }
    return server ? KINSHIP_OWN_SERVER : KINSHIP_OTHER;
}

bool gossip_set_cluster(struct gossip *gossip, const struct uuid *id)
{
    const bool moves = gossip_label_is_foreign(gossip, label_of(id));
    const size_t count = gossip->member_count;

    gossip->label = label_of(id);
    for (size_t i = count; i > 0; i--) {
        struct gossip_peer *member = gossip->members[i - 1];

        if (member != gossip->self &&
            (moves || gossip_kinship(gossip, member->shown.meta) >= KINSHIP_FOREIGN_SERVER)) {
            gossip_member_reap(gossip, member);
        }
    }
    if (moves) {
        /* Queued broadcasts and recent events would carry the former cluster's names and data to
         * the new one. */
        gossip_queue_clear(gossip);
        gossip_recent_deinit(&gossip->events);
        gossip_recent_deinit(&gossip->queries);
        gossip->events = gossip->queries = (struct recents){0};
        gossip->knows_events = false;
    }
    return gossip->member_count < count;
}

void gossip_set_closed(struct gossip *gossip, bool closed)
{
    gossip->closed = closed;
}
