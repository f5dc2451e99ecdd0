/* Remembers the recent values of a Patroni cluster's keys. */

#include "server/cluster/readers/patroni_history.h"

#include "kv/util/hash.h"
#include "server/state/patroni/patroni_keys.h"

enum { SPACING_MS = 3000 };
/* A member key and a check can report the same moment, so a confirmation must come this much later.
 */
enum { CONFIRMATION_MS = 2000 };

void patroni_expire_at(uint64_t end_ms, uint64_t *expires_ms)
{
    if (end_ms != 0 && (*expires_ms == 0 || end_ms < *expires_ms)) {
        *expires_ms = end_ms;
    }
}

bool patroni_is_over(uint64_t end_ms, uint64_t now_ms, uint64_t *expires_ms)
{
    if (end_ms <= now_ms) {
        return true;
    }
    patroni_expire_at(end_ms, expires_ms);
    return false;
}

void patroni_history_add_status(struct patroni_history *history, const struct kv_entry *entry,
                                uint64_t now_ms)
{
    struct patroni_position *positions = history->positions;
    const uint64_t bytes = patroni_status_parse(patroni_head(entry->value)).position;

    /* After a failover that has lost WAL, no replica needs to reach the earlier positions. */
    if (bytes < positions[0].bytes) {
        memset(positions, 0, sizeof(history->positions));
    }
    if (bytes == positions[0].bytes) {
        return;
    }
    /* A burst of writes must not displace the old positions, which are the evidence of a stall. */
    if (positions[1].seen_ms == 0 || now_ms - positions[1].seen_ms >= SPACING_MS) {
        memmove(&positions[1], &positions[0], sizeof(history->positions) - sizeof(positions[0]));
    }
    positions[0] = (struct patroni_position){bytes, entry->modify_index, now_ms};
}

static uint32_t hash_of(struct slice text)
{
    return (uint32_t)hash_bytes(HASH_INITIAL, text.data, text.size);
}

/* Returns the position of the member with this hash, or else that of the member to replace. */
static size_t history_find(const struct patroni_history *history, uint32_t name)
{
    size_t oldest = 0;

    for (size_t i = 0; i < PATRONI_HISTORY_MEMBERS; i++) {
        if (history->members[i].name == name) {
            return i;
        }
        if (history->members[i].seen_ms < history->members[oldest].seen_ms) {
            oldest = i;
        }
    }
    return oldest;
}

void patroni_history_add_member(struct patroni_history *history, struct slice name,
                                const struct kv_entry *entry, uint64_t now_ms)
{
    struct patroni_member_history *member = &history->members[history_find(history, hash_of(name))];
    const struct patroni_report key = patroni_report_parse(patroni_head(entry->value));
    const uint32_t address = hash_of(key.conn_url_escaped);
    const uint32_t phase = hash_of(key.role_name) ^ hash_of(key.state_name) ^
                           (uint32_t)hash_bytes(HASH_INITIAL, entry->session.bytes, UUID_BYTES);

    if (member->name != hash_of(name)) {
        *member = (struct patroni_member_history){.name = hash_of(name), .phase = phase};
        if (entry->create_index == entry->modify_index && patroni_report_replicates(&key)) {
            member->changed_ms = now_ms;
        }
    }
    member->seen_ms = now_ms;
    if (entry->create_index == entry->modify_index) {
        member->down_ms = 0; /* Its Patroni has just started. */
    }
    if (entry->create_index == entry->modify_index || key.state != PATRONI_PG_STOPPED) {
        member->stopped_ms = 0;
    } else if (!member->halted) {
        member->stopped_ms = now_ms;
    }
    member->halted = key.state != PATRONI_PG_RUNNING && key.state != PATRONI_PG_STOPPING;
    if (member->phase != phase) {
        member->phase = phase;
        member->changed_ms = now_ms;
    }
    if (address == member->addresses[0]) {
        return;
    }
    if (address == member->addresses[1] || address == member->addresses[2]) {
        member->returned_ms[1] = member->returned_ms[0];
        member->returned_ms[0] = now_ms;
    }
    member->addresses[2] = member->addresses[1];
    member->addresses[1] = member->addresses[0];
    member->addresses[0] = address;
}

void patroni_history_observe(struct patroni_history *history, struct slice name,
                             const struct patroni_observation *seen, uint64_t now_ms)
{
    struct patroni_member_history *member = &history->members[history_find(history, hash_of(name))];
    const bool due = patroni_replay_is_due(seen->replay);

    if (member->name != hash_of(name)) {
        if (!seen->down && !due) {
            return;
        }
        *member = (struct patroni_member_history){.name = hash_of(name), .seen_ms = now_ms};
    }
    member->halted |= seen->halted; /* Its key may be older than this history. */
    if (!seen->down) {
        member->down_ms = 0;
    } else if (member->down_ms == 0) {
        member->down_ms = now_ms;
        member->down_wall_ms = seen->wall_ms;
    }
    struct patroni_position *waiting = &member->waiting;

    if (waiting->bytes == 0 || waiting->bytes != seen->replay.replayed) {
        *waiting =
            (struct patroni_position){due ? seen->replay.replayed : 0, seen->replay_index, now_ms};
        member->blocked = false;
    } else if (seen->replay_index > waiting->index) {
        waiting->index = seen->replay_index;
        member->blocked = now_ms >= waiting->seen_ms + CONFIRMATION_MS;
    }
}

uint64_t patroni_history_unchecked(struct patroni_history *history, struct slice name,
                                   bool unchecked, uint64_t now_ms)
{
    struct patroni_member_history *member = &history->members[history_find(history, hash_of(name))];

    if (member->name != hash_of(name)) {
        if (!unchecked) {
            return 0;
        }
        *member = (struct patroni_member_history){.name = hash_of(name), .seen_ms = now_ms};
    }
    if (!unchecked) {
        member->unchecked_ms = 0;
    } else if (member->unchecked_ms == 0) {
        member->unchecked_ms = now_ms;
    }
    return member->unchecked_ms;
}

struct patroni_member_history patroni_history_of(const struct patroni_history *history,
                                                 struct slice name)
{
    if (history != NULL) {
        const size_t position = history_find(history, hash_of(name));

        if (history->members[position].name == hash_of(name)) {
            return history->members[position];
        }
    }
    return (struct patroni_member_history){0};
}
