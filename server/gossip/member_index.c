/* Implements the member index: three hash tables, and the rules for hiding a member that another
 * one has replaced. */

#include "server/gossip/member_index.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"

enum { SHOWN_CAPACITY_MIN = 16 };

/* --- hash tables --- */

static uint32_t key_hash(const struct member *member, enum member_index_key key)
{
    const struct slice bytes[MEMBER_INDEX_KEYS] = {
        [MEMBER_INDEX_NAME] = slice_from_text(member->name),
        [MEMBER_INDEX_ID] = slice_from((const char *)member->id.bytes, UUID_BYTES),
        [MEMBER_INDEX_ADDRESS] = slice_from_text(member->address),
    };
    const uint32_t hash = (uint32_t)hash_slice(HASH_INITIAL, bytes[key]);

    return key == MEMBER_INDEX_ADDRESS ? hash ^ member->serf_port : hash;
}

static bool key_equal(const struct member *a, const struct member *b, enum member_index_key key)
{
    switch (key) {
    case MEMBER_INDEX_NAME:
        return strcmp(a->name, b->name) == 0;
    case MEMBER_INDEX_ID:
        return !uuid_is_zero(&a->id) && uuid_equal(&a->id, &b->id);
    case MEMBER_INDEX_ADDRESS:
        return a->serf_port == b->serf_port && strcmp(a->address, b->address) == 0;
    case MEMBER_INDEX_KEYS:
        break;
    }
    return false;
}

static struct entry *entry_of(struct hash_link *link, enum member_index_key key)
{
    return link == NULL ? NULL : CONTAINER_OF(link - key, struct entry, links);
}

/* Returns the first entry whose key has the same hash as that of `like`, or NULL. */
static struct entry *table_first(const struct member_index *member_index, const struct member *like,
                                 enum member_index_key key)
{
    return entry_of(hash_table_find(&member_index->tables[key], key_hash(like, key)), key);
}

static struct entry *table_next(const struct entry *entry, enum member_index_key key)
{
    return entry_of(hash_table_find_next(&entry->links[key]), key);
}

static void table_link(struct member_index *member_index, struct entry *entry)
{
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        hash_table_insert(&member_index->tables[key], &entry->links[key],
                          key_hash(&entry->member, key));
    }
}

static void table_unlink(struct member_index *member_index, struct entry *entry)
{
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        hash_table_remove(&member_index->tables[key], &entry->links[key]);
    }
}

/* Ensures that there is capacity for one more entry. Returns false if memory runs out. */
static bool table_grow(struct member_index *member_index)
{
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        if (!hash_table_reserve(&member_index->tables[key])) {
            return false;
        }
    }
    if (member_index->tables[MEMBER_INDEX_NAME].count < member_index->shown_capacity) {
        return true;
    }
    const size_t capacity = 2 * member_index->shown_capacity + SHOWN_CAPACITY_MIN;
    struct entry **shown = realloc(member_index->shown, capacity * sizeof(struct entry *));

    if (shown == NULL) {
        return false;
    }
    member_index->shown = shown;
    member_index->shown_capacity = capacity;
    return true;
}

struct entry *member_index_find(const struct member_index *member_index, struct slice name)
{
    struct member wanted = {.name = ""};

    if (!slice_copy_text(name, wanted.name, sizeof(wanted.name))) {
        return NULL;
    }
    struct entry *entry = table_first(member_index, &wanted, MEMBER_INDEX_NAME);
    while (entry != NULL && !key_equal(&entry->member, &wanted, MEMBER_INDEX_NAME)) {
        entry = table_next(entry, MEMBER_INDEX_NAME);
    }
    return entry;
}

/* --- visibility --- */

static void shown_put(struct member_index *member_index, struct entry *entry, size_t position)
{
    member_index->shown[position] = entry;
    entry->position = position;
}

static void shown_add(struct member_index *member_index, struct entry *entry)
{
    size_t position = member_index->shown_count++;

    assert(position < member_index->shown_capacity);
    if (entry->member.server_port != 0 || entry->member.self) {
        const size_t last = position;

        position = member_index->server_count++;
        shown_put(member_index, position < last ? member_index->shown[position] : entry, last);
    }
    shown_put(member_index, entry, position);
}

static void shown_remove(struct member_index *member_index, struct entry *entry)
{
    size_t hole = entry->position;

    if (hole == SIZE_MAX) {
        return;
    }
    if (hole < member_index->server_count) {
        const size_t last = --member_index->server_count;

        shown_put(member_index, member_index->shown[last], hole);
        hole = last;
    }
    if (hole < --member_index->shown_count) {
        shown_put(member_index, member_index->shown[member_index->shown_count], hole);
    }
    entry->position = SIZE_MAX;
}

static bool is_alive(const struct member *member)
{
    return member->status == MEMBER_ALIVE || member->status == MEMBER_LEAVING;
}

/* Returns whether `other`, which has the same id or address as `entry`, has replaced `entry`. */
static bool is_replaced_by(const struct entry *entry, const struct entry *other)
{
    const bool alive = is_alive(&entry->member);

    if (entry->member.self || other->member.self) {
        return other->member.self;
    }
    if (other->foreign) {
        return false;
    }
    if (alive != is_alive(&other->member)) {
        return !alive;
    }
    /* One of two nodes at the same address has a wrong advertise_addr or has been replaced. The
     * probes will show which. */
    if (alive && !key_equal(&entry->member, &other->member, MEMBER_INDEX_ID)) {
        return false;
    }
    /* If two live members at different addresses have the same node id, the one that appeared later
     * is a clone and stays hidden. In all other cases the most recent member replaces the earlier
     * ones. */
    return alive && !key_equal(&entry->member, &other->member, MEMBER_INDEX_ADDRESS)
               ? other->since < entry->since
               : other->since > entry->since;
}

static bool is_hidden(const struct member_index *member_index, const struct entry *entry)
{
    for (enum member_index_key key = MEMBER_INDEX_ID; key < MEMBER_INDEX_KEYS; key++) {
        const struct entry *other = table_first(member_index, &entry->member, key);

        for (; other != NULL; other = table_next(other, key)) {
            if (other != entry && key_equal(&other->member, &entry->member, key) &&
                is_replaced_by(entry, other)) {
                return true;
            }
        }
    }
    return entry->foreign || entry->gone;
}

static void note_change(struct member_index *member_index, struct entry *entry)
{
    if (!entry->changed) {
        entry->changed = true;
        TAILQ_INSERT_TAIL(&member_index->changes, entry, change);
    }
}

/* Recomputes the visibility of all entries that have the same id or address as `like`. */
static void show_again(struct member_index *member_index, const struct member *like)
{
    for (enum member_index_key key = MEMBER_INDEX_ID; key < MEMBER_INDEX_KEYS; key++) {
        struct entry *entry = table_first(member_index, like, key);

        for (; entry != NULL; entry = table_next(entry, key)) {
            const bool hidden = entry->position == SIZE_MAX;

            if (!key_equal(&entry->member, like, key) || hidden == is_hidden(member_index, entry)) {
                continue;
            }
            if (hidden) {
                shown_add(member_index, entry);
            } else {
                shown_remove(member_index, entry);
            }
            note_change(member_index, entry);
        }
    }
}

/* --- changes --- */

struct entry *member_index_add(struct member_index *member_index, struct slice name)
{
    struct entry *entry = calloc(1, sizeof(*entry));

    if (entry == NULL || !table_grow(member_index) ||
        !slice_copy_text(name, entry->member.name, sizeof(entry->member.name))) {
        free(entry);
        return NULL;
    }
    entry->position = SIZE_MAX;
    table_link(member_index, entry);
    return entry;
}

void member_index_free(struct entry *entry)
{
    free((char *)(uintptr_t)entry->member.tags.data);
    free(entry);
}

void member_index_remove(struct member_index *member_index, struct entry *entry)
{
    entry->gone = true;
    shown_remove(member_index, entry);
    table_unlink(member_index, entry);
    show_again(member_index, &entry->member);
    note_change(member_index, entry);
}

struct member member_index_edit(struct member_index *member_index, struct entry *entry)
{
    table_unlink(member_index, entry);
    /* Take the entry out of the array of visible entries until the edit is complete. The local
     * node's entry stays, because it must remain first. */
    if (!entry->member.self) {
        shown_remove(member_index, entry);
    }
    return entry->member;
}

void member_index_edited(struct member_index *member_index, struct entry *entry,
                         const struct member *before)
{
    const struct member *member = &entry->member;

    if (!key_equal(before, member, MEMBER_INDEX_ADDRESS) || !uuid_equal(&before->id, &member->id) ||
        (member->status == MEMBER_ALIVE && before->status != MEMBER_ALIVE &&
         before->status != MEMBER_LEAVING)) {
        entry->since = ++member_index->sequence;
    }
    entry->foreign = false;
    table_link(member_index, entry);
    if (entry->position == SIZE_MAX && !is_hidden(member_index, entry)) {
        shown_add(member_index, entry);
    }
    show_again(member_index, before);
    show_again(member_index, member);
    note_change(member_index, entry);
}

void member_index_reject(struct member_index *member_index, struct entry *entry)
{
    entry->foreign = true;
    show_again(member_index, &entry->member);
}

const struct member *member_index_find_id(const struct member_index *member_index,
                                          const struct uuid *id)
{
    const struct member wanted = {.id = *id};
    const struct entry *entry = table_first(member_index, &wanted, MEMBER_INDEX_ID);

    while (entry != NULL &&
           (entry->position == SIZE_MAX || !key_equal(&entry->member, &wanted, MEMBER_INDEX_ID))) {
        entry = table_next(entry, MEMBER_INDEX_ID);
    }
    return entry == NULL ? NULL : &entry->member;
}

/* --- creation and destruction --- */

void member_index_init(struct member_index *member_index)
{
    *member_index = (struct member_index){.shown_count = 0};
    TAILQ_INIT(&member_index->changes);
}

void member_index_deinit(struct member_index *member_index)
{
    struct hash_table *names = &member_index->tables[MEMBER_INDEX_NAME];
    struct hash_link *link;
    struct entry *entry;
    size_t position = 0;

    while ((entry = TAILQ_FIRST(&member_index->changes)) != NULL) {
        TAILQ_REMOVE(&member_index->changes, entry, change);
        if (entry->gone) {
            member_index_free(entry);
        }
    }
    while ((link = hash_table_first_from(names, &position)) != NULL) {
        hash_table_remove(names, link);
        member_index_free(entry_of(link, MEMBER_INDEX_NAME));
    }
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        hash_table_deinit(&member_index->tables[key]);
    }
    free(member_index->shown);
}
