/* The member table. A hash table finds members by name, and an array holds them in random order. */

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/gossip/core/gossip_internal.h"

enum { MEMBER_CAPACITY_MIN = 16 };

struct gossip_peer *gossip_member_find(const struct gossip *gossip, struct slice name)
{
    for (struct hash_link *link = hash_table_find(&gossip->by_name, (uint32_t)gossip_hash(name));
         link != NULL; link = hash_table_find_next(link)) {
        struct gossip_peer *member = CONTAINER_OF(link, struct gossip_peer, link);

        if (slice_equal(member->shown.name, name)) {
            return member;
        }
    }
    return NULL;
}

struct gossip_peer *gossip_member_find_hash(const struct gossip *gossip, uint32_t hash)
{
    struct hash_link *link = hash_table_find(&gossip->by_name, hash);

    return link == NULL ? NULL : CONTAINER_OF(link, struct gossip_peer, link);
}

bool gossip_member_is_at(const struct gossip *gossip, struct slice name,
                         const struct gossip_address *address)
{
    const struct gossip_peer *member = gossip_member_find(gossip, name);

    return member != NULL && member->state <= STATE_SUSPECT &&
           gossip_address_equal(&member->shown.address, address);
}

/* Ensures that there is capacity for one more member. Returns false if memory runs out. */
static bool table_grow(struct gossip *gossip)
{
    if (gossip->member_count < gossip->member_capacity) {
        return true;
    }
    const size_t capacity =
        gossip->member_capacity == 0 ? MEMBER_CAPACITY_MIN : 2 * gossip->member_capacity;
    struct gossip_peer **members =
        realloc(gossip->members, capacity * sizeof(struct gossip_peer *));

    if (members == NULL) {
        return false;
    }
    gossip->members = members;
    gossip->member_capacity = capacity;
    return true;
}

static void members_swap(struct gossip *gossip, size_t a, size_t b)
{
    struct gossip_peer *member = gossip->members[a];

    gossip->members[a] = gossip->members[b];
    gossip->members[b] = member;
    gossip->members[a]->position = a;
    member->position = b;
}

struct gossip_peer *gossip_member_add(struct gossip *gossip, struct slice name)
{
    assert(gossip_member_find(gossip, name) == NULL);
    if (name.size == 0 || name.size > GOSSIP_NAME_BYTES_MAX ||
        gossip->member_count >= GOSSIP_MEMBERS_MAX || !table_grow(gossip) ||
        !hash_table_reserve(&gossip->by_name)) {
        return NULL;
    }
    struct gossip_peer *member = calloc(1, sizeof(*member));
    char *own_name = malloc(name.size);
    if (member == NULL || own_name == NULL) {
        free(member);
        free(own_name);
        return NULL;
    }
    memcpy(own_name, name.data, name.size);
    member->shown.name = slice_from(own_name, name.size);
    member->shown.changed_us = gossip->now_us;
    member->state = STATE_UNKNOWN;
    gossip->unknown_count++;

    hash_table_insert(&gossip->by_name, &member->link, (uint32_t)gossip_hash(name));
    member->position = gossip->member_count;
    gossip->members[gossip->member_count++] = member;
    /* Insert the member at a random position in the probe order. Otherwise all members would probe
     * a new member at the same time. */
    members_swap(gossip, member->position, (size_t)gossip_random(gossip, gossip->member_count));
    return member;
}

static void member_free(struct gossip_peer *member)
{
    free((char *)(uintptr_t)member->shown.name.data);
    free((char *)(uintptr_t)member->shown.meta.data);
    free((void *)(uintptr_t)member->shown.coordinate);
    free(member);
}

void gossip_member_remove(struct gossip *gossip, struct gossip_peer *member)
{
    assert(member != gossip->self);
    hash_table_remove(&gossip->by_name, &member->link);
    members_swap(gossip, member->position, gossip->member_count - 1);
    gossip->member_count--;
    gossip->alive_count -= member->state <= STATE_SUSPECT;
    gossip->unknown_count -= member->state == STATE_UNKNOWN;
    gossip->failed_count -= member->shown.status == GOSSIP_FAILED;
    gossip_queue_drop(gossip, member->broadcast);
    if (gossip->probe.target == member) {
        gossip->probe.target = NULL;
    }
    member_free(member);
}

void gossip_member_reap(struct gossip *gossip, struct gossip_peer *member)
{
    if (member->state != STATE_UNKNOWN) {
        gossip_notify(gossip, GOSSIP_EVENT_REAPED, member);
    }
    gossip_member_remove(gossip, member);
}

size_t gossip_member_pick(struct gossip *gossip, size_t wanted, const struct gossip_peer *except,
                          struct gossip_peer **out)
{
    size_t count = 0;

    /* Draw members at random, with at most three draws per member of the pool. That usually finds
     * every suitable member of a small pool. In a large pool, the loop has `wanted` members much
     * sooner. */
    for (size_t i = 0; i < 3 * gossip->member_count && count < wanted; i++) {
        struct gossip_peer *member = gossip->members[gossip_random(gossip, gossip->member_count)];
        bool fits = member != gossip->self && member != except && member->state <= STATE_SUSPECT;

        for (size_t k = 0; k < count; k++) {
            fits = fits && out[k] != member;
        }
        if (fits) {
            out[count++] = member;
        }
    }
    return count;
}

void gossip_member_shuffle(struct gossip *gossip)
{
    for (size_t i = gossip->member_count; i > 1; i--) {
        members_swap(gossip, i - 1, (size_t)gossip_random(gossip, i));
    }
}

void gossip_table_deinit(struct gossip *gossip)
{
    for (size_t i = 0; i < gossip->member_count; i++) {
        member_free(gossip->members[i]);
    }
    free(gossip->members);
    hash_table_deinit(&gossip->by_name);
}
