#ifndef SERVER_GOSSIP_MEMBER_INDEX_H
#define SERVER_GOSSIP_MEMBER_INDEX_H

/* An index of the gossip members by name, node id and address. Gossip identifies members only by
 * name, so a node that was renamed or replaced can appear twice. The index hides the outdated
 * entry. Only the membership uses this module. */

#include <sys/queue.h>

#include "kv/util/hash_table.h"
#include "server/gossip/membership.h"

enum member_index_key {
    MEMBER_INDEX_NAME,
    MEMBER_INDEX_ID,
    MEMBER_INDEX_ADDRESS,
    MEMBER_INDEX_KEYS
};

struct entry {
    struct member member;                      /* The entry owns member.tags. */
    struct hash_link links[MEMBER_INDEX_KEYS]; /* links in member_index.tables */
    TAILQ_ENTRY(entry) change; /* link in member_index.changes, used while `changed` is set */
    bool changed;
    /* Gossip has forgotten the member, and the entry has been removed from the index. It remains
     * only on the list of changes, and the code that takes it off that list must free it. */
    bool gone;
    /* The member is a server of another cluster, so the entry is hidden. The server was able to
     * join this gossip pool because one of the two clusters had no cluster id yet. */
    bool foreign;
    bool was_alive; /* The member has been alive at some time. */
    /* A sequence number, taken from the counter member_index.sequence when the member last became
     * alive or changed its id or address. If two entries have the same id or address, it tells
     * which one appeared later. */
    uint64_t since;
    size_t position; /* index in member_index.shown, or SIZE_MAX if the entry is hidden */
};
TAILQ_HEAD(entries, entry);

struct member_index {
    struct hash_table tables[MEMBER_INDEX_KEYS]; /* Each table holds all entries, by its key. */
    struct entry **shown; /* visible entries: this member, then other servers, then clients */
    size_t shown_count;
    size_t shown_capacity;
    size_t server_count;
    uint64_t sequence;
    struct entries changes;
};

/* Initializes an empty index. Cannot fail. */
void member_index_init(struct member_index *member_index);
/* Frees all entries, including removed ones that are still in the list of changes. */
void member_index_deinit(struct member_index *member_index);
/* Frees an entry and its tags. Call it for a `gone` entry after taking the entry off the list of
 * changes. */
void member_index_free(struct entry *entry);

/* Returns the entry with this name, even if it is hidden, or NULL. The index owns the result. */
struct entry *member_index_find(const struct member_index *member_index, struct slice name);
/* Returns the visible member with this node id, or NULL. A zero id never matches. The index owns
 * the result. */
const struct member *member_index_find_id(const struct member_index *member_index,
                                          const struct uuid *id);
/* Adds a hidden entry with this name and returns it. The index owns the entry. Returns NULL if the
 * name is too long or memory runs out. The caller can then try again when the member next announces
 * itself. */
struct entry *member_index_add(struct member_index *member_index, struct slice name);
/* Removes an entry, marks it as `gone` and puts it on the list of changes. Entries that it was
 * hiding become visible. The entry is not freed. */
void member_index_remove(struct member_index *member_index, struct entry *entry);

/* Begins a change to a member's id, address or status. Returns a copy of the member, which the
 * caller must pass to member_index_edited() after making the change. */
struct member member_index_edit(struct member_index *member_index, struct entry *entry);
/* Completes a change begun with member_index_edit(). Reindexes the entry, recomputes which entries
 * are visible, and puts the affected ones on the list of changes. Cannot fail. */
void member_index_edited(struct member_index *member_index, struct entry *entry,
                         const struct member *before);
/* Marks an entry as a server of another cluster. The entry stays hidden until its next update. */
void member_index_reject(struct member_index *member_index, struct entry *entry);

#endif
