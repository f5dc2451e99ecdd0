/* The record that says whether early failover is armed for a cluster, and the encodings that the
 * probers exchange. */

#include "server/state/early/early.h"

#include "kv/util/hash.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"

void early_record_encode(struct buffer *out, const struct early_record *record)
{
    buffer_put_string(out, record->leader_key);
    buffer_put_u8(out, (uint8_t)record->phase);
    buffer_put_u64(out, record->target_id);
    buffer_put_string(out, record->detail);
}

bool early_record_decode(struct slice bytes, struct early_record *out)
{
    struct reader it = reader_from(bytes);

    out->leader_key = reader_string(&it);
    const uint8_t phase = reader_u8(&it);

    if (phase >= EARLY_PHASES) {
        return false;
    }
    out->phase = (enum early_phase)phase;
    out->target_id = reader_u64(&it);
    out->detail = reader_string(&it);
    return reader_done(&it) && out->leader_key.size > 0 &&
           out->leader_key.size <= PRIMARY_KEY_BYTES_MAX &&
           out->detail.size <= EARLY_NAME_BYTES_MAX;
}

struct early_record early_record_get(struct store_txn *txn, struct slice leader_key)
{
    struct early_record record;
    struct primary_key key;
    struct slice value;
    const struct slice at = primary_key_of_member(&key, PRIMARY_RECORD_EARLY, leader_key);

    if (store_find(txn, STORE_PRIMARY, at, &value) &&
        store_require(txn, early_record_decode(value, &record))) {
        return record;
    }
    return (struct early_record){.leader_key = leader_key, .detail = SLICE_EMPTY};
}

/* Wakes the blocking queries with which the cluster's agents follow their ties. */
static void wake_agents(const struct primary_write *write, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct catalog_key node;

    primary_scan_cluster(&scan, write->txn, leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (catalog_key_begin(&node, tie.node)) {
            store_note(write->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
        }
    }
    primary_scan_end(&scan);
    store_index_set(write->txn, PRIMARY_INDEX, write->index);
}

void early_record_apply(const struct primary_write *write, const struct early_record *record)
{
    struct primary_key key;
    struct buffer value = {0};
    const struct slice at = primary_key_of_member(&key, PRIMARY_RECORD_EARLY, record->leader_key);

    if (!primary_is_on(write->txn)) {
        return;
    }
    if (record->phase == EARLY_PHASE_NONE) {
        store_delete(write->txn, STORE_PRIMARY, at);
    } else {
        early_record_encode(&value, record);
        store_put_buffer(write->txn, STORE_PRIMARY, at, &value);
    }
    store_note(write->txn, STORE_TOPIC_PATRONI, record->leader_key);
    wake_agents(write, record->leader_key);
}

static bool tie_is_contradicted(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_member member;
    struct slice prefix;

    if (!patroni_leader_key(tie->leader_key, &prefix) ||
        !patroni_member_find(txn, prefix, tie->member, &member)) {
        return false;
    }
    if (tie_is(tie, PRIMARY_REPLICA)) {
        return !patroni_member_replicates(member.value);
    }
    return !patroni_member_leads(member.value);
}

unsigned early_agent_flags(struct store_txn *txn, const struct primary_tie *tie)
{
    unsigned flags = tie->flags;

    if (early_record_get(txn, tie->leader_key).phase > EARLY_PHASE_IDLE) {
        flags |= PRIMARY_PROBES;
    }
    if (tie_is_contradicted(txn, tie)) {
        flags |= PRIMARY_CONTRADICTED;
    }
    return flags;
}

static enum early_reason record_reason(const struct early_record *record,
                                       const struct early_plan *plan)
{
    enum early_reason reason = EARLY_PENDING;

    switch (record->phase) {
    case EARLY_PHASE_FORBIDDEN:
        return EARLY_FORBIDDEN;
    case EARLY_PHASE_ASKING:
        return EARLY_NO_RESPONSE;
    case EARLY_PHASE_SILENT:
        reason = EARLY_NO_RESPONSE;
        break;
    case EARLY_PHASE_UNREACHED:
        reason = EARLY_UNREACHED;
        break;
    case EARLY_PHASE_UNFENCED:
        reason = EARLY_UNFENCED;
        break;
    case EARLY_PHASE_RETAKEN:
        return EARLY_RETAKEN;
    case EARLY_PHASE_ARMED:
        reason = EARLY_READY;
        break;
    case EARLY_PHASE_NONE:
    case EARLY_PHASE_IDLE:
    case EARLY_PHASES:
        break;
    }
    /* These phases are findings about one primary, and say nothing about its successor. */
    if (record->target_id != plan->target.id) {
        return EARLY_PENDING;
    }
    return reason;
}

struct early_status early_status(struct store_txn *txn, struct slice leader_key)
{
    struct early_plan plan;

    early_inspect(txn, leader_key, &plan);
    struct early_status status = {
        .reason = plan.reason, .delay_ms = plan.delay_ms, .detail = SLICE_EMPTY};

    if (plan.reason != EARLY_READY) {
        return status;
    }
    const struct early_record record = early_record_get(txn, leader_key);

    status.reason = record_reason(&record, &plan);
    if (status.reason != EARLY_PENDING) {
        status.detail = record.detail;
    }
    return status;
}

/* --- what the probers exchange --- */

uint64_t early_prober_of(struct slice node)
{
    return hash_slice_nocase(HASH_INITIAL, node);
}

void early_report_put(struct buffer *out, const struct early_report *report)
{
    buffer_put_u64(out, report->target_id);
    buffer_put_u64(out, report->prober);
    buffer_put_u8(out, report->reached);
    buffer_put_u32(out, report->silent_ms);
    buffer_put_u32(out, report->alive_ago_ms);
    buffer_put_u32(out, report->fenced_ago_ms);
    buffer_put_u32(out, report->age_ms);
}

bool early_report_next(struct reader *reader, struct early_report *out)
{
    if (reader_done(reader)) {
        return false;
    }
    out->target_id = reader_u64(reader);
    out->prober = reader_u64(reader);
    out->reached = reader_u8(reader) == 1;
    out->silent_ms = reader_u32(reader);
    out->alive_ago_ms = reader_u32(reader);
    out->fenced_ago_ms = reader_u32(reader);
    out->age_ms = reader_u32(reader);
    return !reader->failed;
}

void early_target_put(struct buffer *out, const struct early_target *target)
{
    buffer_put_u64(out, target->id);
    buffer_put_string(out, slice_from_text(target->host));
    for (size_t i = 0; i < EARLY_PORTS; i++) {
        buffer_put_u32(out, target->ports[i]);
    }
    buffer_put_u8(out, target->https);
    buffer_put_string(out, slice_from_text(target->standbys));
}

bool early_target_next(struct reader *reader, struct early_target *out)
{
    if (reader_done(reader)) {
        return false;
    }
    out->id = reader_u64(reader);
    reader->failed |= !slice_copy_text(reader_string(reader), out->host, sizeof(out->host));
    for (size_t i = 0; i < EARLY_PORTS; i++) {
        const uint32_t port = reader_u32(reader);

        reader->failed |= port == 0 || port > UINT16_MAX;
        out->ports[i] = (uint16_t)port;
    }
    out->https = reader_u8(reader) == 1;
    reader->failed |= !slice_copy_text(reader_string(reader), out->standbys, sizeof(out->standbys));
    return !reader->failed;
}
