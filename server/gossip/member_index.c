/* Implements the member index: three hash tables, and the rules for hiding a member that another
 * one has replaced. */

#include "server/gossip/member_index.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"

enum { BUCKETS_MIN = 16 };

/* --- hash tables --- */

static uint64_t key_hash(const struct member *member, enum member_index_key key)
{
    const struct slice bytes[MEMBER_INDEX_KEYS] = {
        [MEMBER_INDEX_NAME] = slice_from_text(member->name),
        [MEMBER_INDEX_ID] = slice_from((const char *)member->id.bytes, UUID_BYTES),
        [MEMBER_INDEX_ADDRESS] = slice_from_text(member->address),
    };
    const uint64_t hash = hash_slice(HASH_INITIAL, bytes[key]);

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

static struct entry **bucket_of(const struct member_index *member_index,
                                const struct member *member, enum member_index_key key)
{
    return &member_index->buckets[key_hash(member, key) & (member_index->bucket_count - 1)][key];
}

static void table_link(struct member_index *member_index, struct entry *entry)
{
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        struct entry **bucket = bucket_of(member_index, &entry->member, key);

        entry->next[key] = *bucket;
        *bucket = entry;
    }
}

static void table_unlink(struct member_index *member_index, struct entry *entry)
{
    for (enum member_index_key key = 0; key < MEMBER_INDEX_KEYS; key++) {
        struct entry **at = bucket_of(member_index, &entry->member, key);

        while (*at != entry) {
            at = &(*at)->next[key];
        }
        *at = entry->next[key];
    }
}

/* Ensures that there is capacity for one more entry. Returns false if memory runs out. */
static bool table_grow(struct member_index *member_index)
{
    if (member_index->entry_count < member_index->bucket_count) {
        return true;
    }
    const size_t count =
        member_index->bucket_count == 0 ? BUCKETS_MIN : 2 * member_index->bucket_count;
    struct entry *(*buckets)[MEMBER_INDEX_KEYS] = calloc(count, sizeof(*buckets));
    struct entry *(*old)[MEMBER_INDEX_KEYS] = member_index->buckets;
    const size_t old_count = member_index->bucket_count;

    if (buckets == NULL) {
        return false;
    }
    member_index->buckets = buckets;
    member_index->bucket_count = count;
    for (size_t i = 0; i < old_count; i++) {
        for (struct entry *entry = old[i][MEMBER_INDEX_NAME], *next; entry != NULL; entry = next) {
            next = entry->next[MEMBER_INDEX_NAME];
            table_link(member_index, entry);
        }
    }
    free(old);
    return true;
}

struct entry *member_index_find(const struct member_index *member_index, struct slice name)
{
    struct member wanted = {.name = ""};

    if (!slice_copy_text(name, wanted.name, sizeof(wanted.name))) {
        return NULL;
    }
    struct entry *entry = *bucket_of(member_index, &wanted, MEMBER_INDEX_NAME);
    while (entry != NULL && !key_equal(&entry->member, &wanted, MEMBER_INDEX_NAME)) {
        entry = entry->next[MEMBER_INDEX_NAME];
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
        const struct entry *other = *bucket_of(member_index, &entry->member, key);

        for (; other != NULL; other = other->next[key]) {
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
        struct entry *entry = *bucket_of(member_index, like, key);

        for (; entry != NULL; entry = entry->next[key]) {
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

    if (member_index->entry_count == member_index->shown_capacity) {
        const size_t capacity =
            member_index->shown_capacity + BUCKETS_MIN + member_index->entry_count;
        struct entry **shown = realloc(member_index->shown, capacity * sizeof(struct entry *));

        if (shown != NULL) {
            member_index->shown = shown;
            member_index->shown_capacity = capacity;
        }
    }
    if (entry == NULL || member_index->entry_count == member_index->shown_capacity ||
        !table_grow(member_index) ||
        !slice_copy_text(name, entry->member.name, sizeof(entry->member.name))) {
        free(entry);
        return NULL;
    }
    entry->position = SIZE_MAX;
    member_index->entry_count++;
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
    member_index->entry_count--;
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
        entry->since = ++member_index->turns;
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
    const struct entry *entry = *bucket_of(member_index, &wanted, MEMBER_INDEX_ID);

    while (entry != NULL &&
           (entry->position == SIZE_MAX || !key_equal(&entry->member, &wanted, MEMBER_INDEX_ID))) {
        entry = entry->next[MEMBER_INDEX_ID];
    }
    return entry == NULL ? NULL : &entry->member;
}

/* --- creation and destruction --- */

void member_index_init(struct member_index *member_index)
{
    *member_index = (struct member_index){.bucket_count = 0};
    TAILQ_INIT(&member_index->changes);
}

void member_index_deinit(struct member_index *member_index)
{
    struct entry *entry;

    while ((entry = TAILQ_FIRST(&member_index->changes)) != NULL) {
        TAILQ_REMOVE(&member_index->changes, entry, change);
        if (entry->gone) {
            member_index_free(entry);
        }
    }
    for (size_t i = 0; i < member_index->bucket_count; i++) {
        while ((entry = member_index->buckets[i][MEMBER_INDEX_NAME]) != NULL) {
            member_index->buckets[i][MEMBER_INDEX_NAME] = entry->next[MEMBER_INDEX_NAME];
            member_index_free(entry);
        }
    }
    free(member_index->buckets);
    free(member_index->shown);
}
