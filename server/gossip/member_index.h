#ifndef SERVER_GOSSIP_MEMBER_INDEX_H
#define SERVER_GOSSIP_MEMBER_INDEX_H

/* The members as gossip tells of them, by name. Here they are found by id and by place, too, and
 * those that stand for a node which has another name or place by now are hidden. For membership.c
 * alone. */

#include <sys/queue.h>

#include "server/gossip/membership.h"

enum member_index_key {
    MEMBER_INDEX_NAME,
    MEMBER_INDEX_ID,
    MEMBER_INDEX_ADDRESS,
    MEMBER_INDEX_KEYS
};

struct entry {
    struct member member;                  /* owns its tags */
    struct entry *next[MEMBER_INDEX_KEYS]; /* in its buckets */
    TAILQ_ENTRY(entry) change;             /* in roster->changes, if `changed` */
    bool changed;
    bool gone;    /* gossip has forgotten it; to be freed by whoever takes it out of the changes */
    bool foreign; /* a server of another cluster, from before both knew of theirs */
    bool was_alive;  /* once */
    uint64_t since;  /* roster->turns when it last came alive, or took its id or place */
    size_t position; /* in roster->shown; SIZE_MAX: hidden */
};
TAILQ_HEAD(entries, entry);

struct member_index {
    struct entry *(*buckets)[MEMBER_INDEX_KEYS]; /* a power of two */
    size_t bucket_count;
    size_t entry_count;
    struct entry **shown; /* this member, other servers, clients */
    size_t shown_count;
    size_t shown_capacity;
    size_t server_count;
    uint64_t turns;
    struct entries changes;
};

void member_index_init(struct member_index *member_index);
void member_index_deinit(struct member_index *member_index);
void member_index_free(struct entry *entry);

struct entry *member_index_find(const struct member_index *member_index,
                                struct slice name); /* hidden ones, too */
const struct member *member_index_find_id(const struct member_index *member_index,
                                          const struct uuid *id);
/* Adds one that is hidden. NULL: no memory; then it is known when it next tells of itself. */
struct entry *member_index_add(struct member_index *member_index, struct slice name);
void member_index_remove(struct member_index *member_index, struct entry *entry);

/* Around each change of a member's id, address or status. */
struct member member_index_edit(struct member_index *member_index, struct entry *entry);
void member_index_edited(struct member_index *member_index, struct entry *entry,
                         const struct member *before);
/* Marks a server of another cluster, which is hidden until it tells of itself anew. */
void member_index_reject(struct member_index *member_index, struct entry *entry);

#endif
