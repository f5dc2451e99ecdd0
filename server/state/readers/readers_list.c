/* Encodes and stores each cluster's list of lagging replicas. */

#include "server/state/patroni/patroni_read.h"
#include "server/state/readers/readers.h"

const char *const readers_reason_names[READERS_REASONS] = {
    "", "behind", "replay-late", "disconnected", "old-timeline", "abandoned-timeline"};

enum readers_level readers_level_of(enum readers_reason reason)
{
    if (reason == READERS_REASON_NONE) {
        return READERS_CURRENT;
    }
    if (reason == READERS_REASON_BEHIND || reason == READERS_REASON_REPLAY) {
        return READERS_BEHIND;
    }
    return READERS_BROKEN;
}

void readers_lag_put(struct buffer *list, const struct readers_lag *lag)
{
    buffer_put_string(list, lag->member);
    buffer_put_u8(list, (uint8_t)lag->reason);
    buffer_put_u64(list, lag->since_ms);
}

bool readers_lag_next(struct reader *list, struct readers_lag *out)
{
    if (list->failed || reader_done(list)) {
        return false;
    }
    const struct slice member = reader_string(list);
    const uint8_t reason = reader_u8(list);
    const uint64_t since_ms = reader_u64(list);

    if (list->failed || member.size == 0 || member.size > PRIMARY_KEY_BYTES_MAX ||
        reason == READERS_REASON_NONE || reason >= READERS_REASONS) {
        list->failed = true;
        return false;
    }
    *out = (struct readers_lag){member, (enum readers_reason)reason, since_ms};
    return true;
}

struct readers_lag readers_lag_find(struct slice list, struct slice member)
{
    struct readers_lag lag;

    for (struct reader it = reader_from(list); readers_lag_next(&it, &lag);) {
        if (slice_equal(lag.member, member)) {
            return lag;
        }
    }
    return (struct readers_lag){.member = member, .reason = READERS_REASON_NONE};
}

bool readers_list_valid(struct slice list)
{
    struct reader it = reader_from(list);
    struct readers_lag lag;
    size_t count = 0;

    while (readers_lag_next(&it, &lag)) {
        count++;
    }
    return !it.failed && count <= READERS_MEMBERS_MAX;
}

enum feature_level readers_list_level(struct slice list)
{
    struct readers_lag lag;

    for (struct reader it = reader_from(list); readers_lag_next(&it, &lag);) {
        if (lag.reason == READERS_REASON_ABANDONED) {
            return FEATURE_LEVEL_1_4;
        }
    }
    return FEATURE_LEVEL_0_9;
}

struct slice readers_list_get(struct store_txn *txn, struct slice leader_key)
{
    struct primary_key key;
    struct slice list = SLICE_EMPTY;

    store_find(txn, STORE_PRIMARY, primary_key_of_cluster(&key, PRIMARY_RECORD_LAGGING, leader_key),
               &list);
    return list;
}

struct slice readers_holder_get(struct store_txn *txn, struct slice leader_key)
{
    struct patroni_lock lock;

    if (patroni_lock_find(txn, leader_key, &lock) && lock.own_session) {
        return lock.holder;
    }
    return SLICE_EMPTY;
}

void readers_finding_apply(const struct primary_write *write, const struct readers_finding *finding)
{
    struct store_txn *txn = write->txn;
    struct primary_key key;
    const struct slice at =
        primary_key_of_cluster(&key, PRIMARY_RECORD_LAGGING, finding->leader_key);

    if (!primary_is_on(txn) ||
        !slice_equal(readers_holder_get(txn, finding->leader_key), finding->holder)) {
        return;
    }
    store_note(txn, STORE_TOPIC_PATRONI, finding->leader_key);
    if (finding->list.size == 0) {
        store_delete(txn, STORE_PRIMARY, at);
    } else {
        store_put(txn, STORE_PRIMARY, at, finding->list);
    }
}
