/* Implements the session timers as a binary heap ordered by expiry time. A hash table finds the
 * timer of a session id. */

#include "session/timers.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/store.h"
#include "kv/util/hash.h"

enum { TIMERS_CAPACITY_MIN = 64 };

struct session_timers {
    struct session_timer **heap;
    size_t count;
    size_t capacity;
    struct hash_table by_id;
};

int session_timers_new(struct session_timers **out)
{
    struct session_timers *timers = calloc(1, sizeof(*timers));

    if (timers == NULL) {
        return STORE_ENOMEM;
    }
    *out = timers;
    return STORE_OK;
}

void session_timers_free(struct session_timers *timers)
{
    if (timers != NULL) {
        session_timers_clear(timers);
        free(timers->heap);
        free(timers);
    }
}

void session_timers_clear(struct session_timers *timers)
{
    while (timers->count > 0) {
        struct session_timer *timer = timers->heap[--timers->count];

        free(timer->renewal);
        free(timer);
    }
    hash_table_deinit(&timers->by_id);
}

void session_timers_swap(struct session_timers *a, struct session_timers *b)
{
    const struct session_timers former_a = *a;

    *a = *b;
    *b = former_a;
}

static uint32_t timers_hash(const struct uuid *id)
{
    return (uint32_t)hash_bytes(HASH_INITIAL, id->bytes, UUID_BYTES);
}

/* Adds a timer, which the caller must sift into the heap. Returns NULL if memory runs out. */
static struct session_timer *timers_add(struct session_timers *timers, const struct uuid *id)
{
    if (timers->count == timers->capacity) {
        const size_t capacity = timers->capacity == 0 ? TIMERS_CAPACITY_MIN : timers->capacity * 2;
        void *heap = reallocarray(timers->heap, capacity, sizeof(struct session_timer *));

        if (heap == NULL) {
            return NULL;
        }
        timers->heap = heap;
        timers->capacity = capacity;
    }
    struct session_timer *timer =
        hash_table_reserve(&timers->by_id) ? malloc(sizeof(*timer)) : NULL;

    if (timer != NULL) {
        *timer = (struct session_timer){.id = *id, .position = timers->count++};
        hash_table_insert(&timers->by_id, &timer->link, timers_hash(id));
    }
    return timer;
}

/* --- the heap --- */

static void timers_set_at(struct session_timers *timers, size_t position,
                          struct session_timer *timer)
{
    assert(position < timers->count);
    timers->heap[position] = timer;
    timer->position = position;
}

/* Inserts `timer` at the vacant heap `position`, sifting it up or down as needed. */
static void timers_sift(struct session_timers *timers, size_t position, struct session_timer *timer)
{
    while (position > 0 && timer->due_ms < timers->heap[(position - 1) / 2]->due_ms) {
        timers_set_at(timers, position, timers->heap[(position - 1) / 2]);
        position = (position - 1) / 2;
    }
    for (;;) {
        size_t child = 2 * position + 1;
        if (child >= timers->count) {
            break;
        }
        if (child + 1 < timers->count &&
            timers->heap[child + 1]->due_ms < timers->heap[child]->due_ms) {
            child++;
        }
        if (timer->due_ms <= timers->heap[child]->due_ms) {
            break;
        }
        timers_set_at(timers, position, timers->heap[child]);
        position = child;
    }
    timers_set_at(timers, position, timer);
}

static void timers_remove_at(struct session_timers *timers, size_t position)
{
    assert(position < timers->count);
    free(timers->heap[position]->renewal);
    hash_table_remove(&timers->by_id, &timers->heap[position]->link);
    free(timers->heap[position]);
    timers->count--;
    if (position < timers->count) {
        timers_sift(timers, position, timers->heap[timers->count]);
    }
}

/* --- public functions --- */

int session_timers_retry(struct session_timers *timers, const struct uuid *id, uint64_t due_ms)
{
    struct session_timer *timer = session_timers_find(timers, id);

    if (timer == NULL && (timer = timers_add(timers, id)) == NULL) {
        return STORE_ENOMEM;
    }
    timer->due_ms = due_ms;
    timer->ending_index = 0;
    timer->provisional = false;
    timers_sift(timers, timer->position, timer);
    return STORE_OK;
}

int session_timers_reset(struct session_timers *timers, const struct uuid *id, uint64_t ttl_ms,
                         uint64_t now_ms)
{
    if (ttl_ms == 0) {
        session_timers_remove(timers, id);
        return STORE_OK;
    }
    /* Saturate on overflow, so that a huge TTL never expires. */
    const uint64_t wait_ms = ttl_ms > UINT64_MAX / 2 ? UINT64_MAX : 2 * ttl_ms;
    const uint64_t due_ms = wait_ms > UINT64_MAX - now_ms ? UINT64_MAX : now_ms + wait_ms;

    return session_timers_retry(timers, id, due_ms);
}

void session_timers_remove(struct session_timers *timers, const struct uuid *id)
{
    const struct session_timer *timer = session_timers_find(timers, id);

    if (timer != NULL) {
        timers_remove_at(timers, timer->position);
    }
}

struct session_timer *session_timers_find(struct session_timers *timers, const struct uuid *id)
{
    for (struct hash_link *link = hash_table_find(&timers->by_id, timers_hash(id)); link != NULL;
         link = hash_table_find_next(link)) {
        struct session_timer *timer = CONTAINER_OF(link, struct session_timer, link);

        if (uuid_equal(&timer->id, id)) {
            return timer;
        }
    }
    return NULL;
}

void session_timers_renewed(struct session_timers *timers, const struct uuid *id, uint64_t now_ms,
                            uint64_t index, struct slice sender)
{
    struct session_timer *timer = session_timers_find(timers, id);

    assert(timer != NULL);
    const uint64_t previous_ms = timer->renewal == NULL ? 0 : timer->renewal->at_ms;

    free(timer->renewal);
    timer->renewal = malloc(sizeof(*timer->renewal) + sender.size);
    if (timer->renewal != NULL) {
        *timer->renewal = (struct session_renewal){
            .at_ms = now_ms, .previous_ms = previous_ms, .index = index, .size = sender.size};
        memcpy(timer->renewal->sender, sender.data, sender.size);
    }
}

const struct session_timer *session_timers_at(const struct session_timers *timers, size_t position)
{
    assert(position < timers->count);
    return timers->heap[position];
}

struct session_timer *session_timers_first(struct session_timers *timers)
{
    return timers->count == 0 ? NULL : timers->heap[0];
}

uint64_t session_timers_next_ms(const struct session_timers *timers)
{
    return timers->count == 0 ? UINT64_MAX : timers->heap[0]->due_ms;
}

bool session_timers_expire(struct session_timers *timers, uint64_t now_ms, struct uuid *id)
{
    if (timers->count == 0 || timers->heap[0]->due_ms > now_ms) {
        return false;
    }
    *id = timers->heap[0]->id;
    timers_remove_at(timers, 0);
    return true;
}

void session_timers_extend(struct session_timers *timers, uint64_t gap_ms)
{
    /* The heap order is preserved, because all timers move equally or saturate at UINT64_MAX. */
    for (size_t i = 0; i < timers->count; i++) {
        uint64_t *due_ms = &timers->heap[i]->due_ms;
        *due_ms = *due_ms > UINT64_MAX - gap_ms ? UINT64_MAX : *due_ms + gap_ms;
    }
}

size_t session_timers_count(const struct session_timers *timers)
{
    return timers->count;
}
