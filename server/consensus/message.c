/* Encodes and decodes the messages that servers exchange. */

#include "server/consensus/message.h"

#include <string.h>

/* Flags of a Raft message. */
enum { MESSAGE_GRANTED = 1, MESSAGE_TRANSFER = 2 };

void message_put_raft(struct buffer *out, const struct raft_message *message)
{
    buffer_put_u8(out, (uint8_t)message->type);
    buffer_put_u64(out, message->from);
    buffer_put_u64(out, message->to);
    buffer_put_u64(out, message->term);
    buffer_put_u64(out, message->last_index);
    buffer_put_u64(out, message->last_term);
    buffer_put_u64(out, message->prev_index);
    buffer_put_u64(out, message->prev_term);
    buffer_put_u64(out, message->commit_index);
    buffer_put_u64(out, message->round);
    buffer_put_u8(out, (uint8_t)((message->granted ? MESSAGE_GRANTED : 0) |
                                 (message->transfer ? MESSAGE_TRANSFER : 0)));
    buffer_put_u64(out, message->match_index);
    buffer_put_u64(out, message->hint_index);
    /* A pre-vote has no hint, so it uses that field. */
    if (message->type == RAFT_PRE_VOTE_RESPONSE) {
        buffer_put_u64(out, message->term_skip);
    } else {
        buffer_put_u64(out, message->hint_term);
    }
    buffer_put_u32(out, (uint32_t)message->entry_count);
}

void message_put_entry(struct buffer *out, const struct raft_entry *entry)
{
    buffer_put_u64(out, entry->term);
    buffer_put_u8(out, (uint8_t)entry->type);
    buffer_put_string(out, slice_from(entry->data, entry->size));
}

bool message_get_raft(struct slice payload, struct raft_message *message,
                      struct raft_entry *entries)
{
    struct reader reader = reader_from(payload);

    memset(message, 0, sizeof(*message));
    const uint8_t type = reader_u8(&reader);
    message->from = reader_u64(&reader);
    message->to = reader_u64(&reader);
    message->term = reader_u64(&reader);
    message->last_index = reader_u64(&reader);
    message->last_term = reader_u64(&reader);
    message->prev_index = reader_u64(&reader);
    message->prev_term = reader_u64(&reader);
    message->commit_index = reader_u64(&reader);
    message->round = reader_u64(&reader);
    const uint8_t flags = reader_u8(&reader);
    message->granted = (flags & MESSAGE_GRANTED) != 0;
    message->transfer = (flags & MESSAGE_TRANSFER) != 0;
    message->match_index = reader_u64(&reader);
    message->hint_index = reader_u64(&reader);
    if (type == RAFT_PRE_VOTE_RESPONSE) {
        message->term_skip = reader_u64(&reader);
    } else {
        message->hint_term = reader_u64(&reader);
    }
    message->entry_count = reader_u32(&reader);
    if (reader.failed || type < RAFT_PRE_VOTE_REQUEST || type > RAFT_MESSAGE_TYPE_LAST ||
        (flags & ~(MESSAGE_GRANTED | MESSAGE_TRANSFER)) != 0 ||
        message->entry_count > MESSAGE_ENTRIES_MAX ||
        (message->entry_count > 0 && type != RAFT_APPEND_REQUEST) ||
        message->prev_index > UINT64_MAX - MESSAGE_ENTRIES_MAX - 1) {
        return false;
    }
    message->type = (enum raft_message_type)type;
    for (size_t i = 0; i < message->entry_count; i++) {
        struct raft_entry *entry = &entries[i];

        entry->index = message->prev_index + 1 + i;
        entry->term = reader_u64(&reader);
        const uint8_t entry_type = reader_u8(&reader);
        const struct slice data = reader_string(&reader);
        if (reader.failed || entry_type < RAFT_ENTRY_NOOP ||
            entry_type > RAFT_ENTRY_CONFIGURATION) {
            return false;
        }
        entry->type = (enum raft_entry_type)entry_type;
        entry->data = data.data;
        entry->size = data.size;
    }
    return reader_done(&reader);
}

void message_put_propose(struct buffer *out, uint64_t request, uint32_t count)
{
    buffer_put_u64(out, request);
    buffer_put_u32(out, count);
}

bool message_get_propose(struct slice payload, uint64_t *request, uint32_t *count,
                         struct reader *reader)
{
    *reader = reader_from(payload);
    *request = reader_u64(reader);
    *count = reader_u32(reader);
    if (reader->failed || *count == 0 || *count > MESSAGE_COMMANDS_MAX) {
        return false;
    }
    struct reader check = *reader;
    for (uint32_t i = 0; i < *count; i++) {
        (void)reader_string(&check);
    }
    return reader_done(&check);
}

void message_put_response(struct buffer *out, const struct message_response *response)
{
    buffer_put_u64(out, response->request);
    buffer_put_u8(out, (uint8_t)response->status);
    buffer_put_string(out, response->error);
    buffer_put_u64(out, response->term);
    buffer_put_u64(out, response->index);
    buffer_put_u8(out, response->found ? 1 : 0);
}

bool message_get_response(struct slice payload, struct message_response *response)
{
    struct reader reader = reader_from(payload);

    memset(response, 0, sizeof(*response));
    response->request = reader_u64(&reader);
    const uint8_t status = reader_u8(&reader);
    response->error = reader_string(&reader);
    response->term = reader_u64(&reader);
    response->index = reader_u64(&reader);
    response->found = reader_u8(&reader) != 0;
    if (status > MESSAGE_FAILED) {
        return false;
    }
    response->status = (enum message_status)status;
    return reader_done(&reader);
}

void message_put_snapshot(struct buffer *out, const struct message_snapshot *snapshot)
{
    buffer_put_u64(out, snapshot->index);
    buffer_put_u64(out, snapshot->term);
    buffer_put_u64(out, snapshot->bytes);
    buffer_put_u32(out, snapshot->checksum);
    buffer_put_u64(out, snapshot->offset);
    buffer_put_string(out, snapshot->data);
}

bool message_get_snapshot(struct slice payload, struct message_snapshot *snapshot)
{
    struct reader reader = reader_from(payload);

    snapshot->index = reader_u64(&reader);
    snapshot->term = reader_u64(&reader);
    snapshot->bytes = reader_u64(&reader);
    snapshot->checksum = reader_u32(&reader);
    snapshot->offset = reader_u64(&reader);
    snapshot->data = reader_string(&reader);
    return reader_done(&reader);
}

void message_put_operate(struct buffer *out, uint64_t request, uint8_t operation,
                         struct slice argument)
{
    buffer_put_u64(out, request);
    buffer_put_u8(out, operation);
    buffer_put_string(out, argument);
}

bool message_get_operate(struct slice payload, uint64_t *request, uint8_t *operation,
                         struct slice *argument)
{
    struct reader reader = reader_from(payload);

    *request = reader_u64(&reader);
    *operation = reader_u8(&reader);
    *argument = reader_string(&reader);
    return reader_done(&reader);
}

void message_put_operated(struct buffer *out, uint64_t request, enum message_status status,
                          struct slice text)
{
    message_put_operate(out, request, (uint8_t)status, text);
}

bool message_get_operated(struct slice payload, uint64_t *request, enum message_status *status,
                          struct slice *text)
{
    uint8_t byte;

    if (!message_get_operate(payload, request, &byte, text) || byte > MESSAGE_FAILED) {
        return false;
    }
    *status = (enum message_status)byte;
    return true;
}

enum { PEER_STATUS_CATCHING_UP = 1, PEER_STATUS_LED = 2 };

void message_put_peer_status(struct buffer *out, const struct message_peer_status *peer_status)
{
    buffer_put_u8(out, (uint8_t)((peer_status->catching_up ? PEER_STATUS_CATCHING_UP : 0) |
                                 (peer_status->led ? PEER_STATUS_LED : 0)));
    buffer_put_u64(out, peer_status->choice);
    buffer_put_u8(out, peer_status->intended_voters);
    buffer_put_u8(out, peer_status->terminating);
    buffer_put_u16(out, peer_status->paused_ms);
    buffer_put_u8(out, peer_status->relieves);
}

bool message_get_peer_status(struct slice payload, struct message_peer_status *peer_status)
{
    struct reader reader = reader_from(payload);
    const uint8_t flags = reader_u8(&reader);

    peer_status->catching_up = (flags & PEER_STATUS_CATCHING_UP) != 0;
    peer_status->led = (flags & PEER_STATUS_LED) != 0;
    peer_status->choice = reader_u64(&reader);
    peer_status->intended_voters = reader_u8(&reader);
    peer_status->terminating = reader_u8(&reader) != 0;
    peer_status->paused_ms = reader_u16(&reader);
    peer_status->relieves = reader_u8(&reader) != 0;
    return !reader.failed && (flags & ~(PEER_STATUS_CATCHING_UP | PEER_STATUS_LED)) == 0;
}

void message_put_vitals(struct buffer *out, const struct consensus_condition *condition)
{
    buffer_put_string(out, slice_from_text(condition->version));
    buffer_put_u64(out, condition->applied_index);
    buffer_put_u64(out, condition->sync_us);
    buffer_put_u64(out, condition->state_bytes);
    buffer_put_u64(out, condition->disk_free_bytes);
    buffer_put_u8(out, condition->short_of_space);
    buffer_put_u8(out, condition->disk_stalled);
}

bool message_get_vitals(struct slice payload, struct consensus_condition *out)
{
    struct reader reader = reader_from(payload);
    const struct slice version = reader_string(&reader);

    out->applied_index = reader_u64(&reader);
    out->sync_us = reader_u64(&reader);
    out->state_bytes = reader_u64(&reader);
    out->disk_free_bytes = reader_u64(&reader);
    out->short_of_space = reader_u8(&reader) != 0;
    out->disk_stalled = reader_u8(&reader) != 0;
    return !reader.failed && slice_copy_text(version, out->version, sizeof(out->version));
}

void message_put_rejoin(struct buffer *out, uint64_t request, raft_term term)
{
    buffer_put_u64(out, request);
    buffer_put_u64(out, term);
}

bool message_get_rejoin(struct slice payload, uint64_t *request, raft_term *term)
{
    struct reader reader = reader_from(payload);

    *request = reader_u64(&reader);
    *term = reader_u64(&reader);
    return reader_done(&reader);
}

void message_put_state_report(struct buffer *out, const struct message_state_report *report)
{
    buffer_put_u64(out, report->index);
    buffer_put_u64(out, report->term);
    buffer_put_u64(out, report->hash);
    buffer_put_u64(out, report->wanted_index);
    buffer_put_u64(out, report->limit_bytes);
    buffer_put_u8(out, report->mismatch);
    buffer_put_u8(out, report->damage);
    buffer_put_u8(out, report->unusable);
    buffer_put_u8(out, report->conflict);
    buffer_put_u8(out, report->lost_writes);
    buffer_append(out, report->cluster_id.bytes, UUID_BYTES);
    buffer_put_u64(out, report->position.last_index);
    buffer_put_u64(out, report->position.last_term);
    buffer_put_u8(out, report->position.may_campaign);
    buffer_put_u8(out, report->position.listening);
    buffer_put_u64(out, report->position.leader);
    buffer_put_u64(out, report->position.leader_term);
    buffer_put_u64(out, report->position.configuration_index);
    /* The first byte counts if the reader does not know the value of the second. */
    buffer_put_u8(out, report->certificate_alarm == CERTIFICATE_ALARM_INVALID);
    buffer_put_u8(out, (uint8_t)report->certificate_alarm);
}

bool message_get_state_report(struct slice payload, struct message_state_report *out)
{
    struct reader reader = reader_from(payload);
    struct message_state_report report = {0};

    report.index = reader_u64(&reader);
    report.term = reader_u64(&reader);
    report.hash = reader_u64(&reader);
    report.wanted_index = reader_u64(&reader);
    report.limit_bytes = reader_u64(&reader);
    report.mismatch = reader_u8(&reader) != 0;
    report.damage = reader_u8(&reader) != 0;
    report.unusable = reader_u8(&reader) != 0;
    report.conflict = reader_u8(&reader) != 0;
    report.lost_writes = reader_u8(&reader) != 0;
    report.cluster_id = reader_uuid(&reader);
    report.position.last_index = reader_u64(&reader);
    report.position.last_term = reader_u64(&reader);
    report.position.may_campaign = reader_u8(&reader) != 0;
    report.position.listening = reader_u8(&reader) != 0;
    report.position.leader = reader_u64(&reader);
    report.position.leader_term = reader_u64(&reader);
    report.position.configuration_index = reader_u64(&reader);
    if (reader_u8(&reader) != 0) {
        report.certificate_alarm = CERTIFICATE_ALARM_INVALID;
    }
    const uint8_t alarm = reader_u8(&reader);

    if (alarm <= CERTIFICATE_ALARM_INVALID) {
        report.certificate_alarm = (enum certificate_alarm)alarm;
    }
    if (!reader.failed) {
        *out = report;
    }
    return !reader.failed;
}

void message_put_unreached(struct buffer *out, const struct message_unreached *unreached)
{
    for (size_t i = 0; i < unreached->count; i++) {
        buffer_put_u64(out, unreached->ids[i]);
    }
}

bool message_get_unreached(struct slice payload, struct message_unreached *out)
{
    struct reader reader = reader_from(payload);

    if (payload.size % sizeof(raft_id) != 0 || payload.size > sizeof(out->ids)) {
        return false;
    }
    out->count = payload.size / sizeof(raft_id);
    for (size_t i = 0; i < out->count; i++) {
        out->ids[i] = reader_u64(&reader);
    }
    return true;
}

void message_put_heartbeat(struct buffer *out, const struct message_heartbeat *heartbeat)
{
    buffer_append(out, heartbeat->id.bytes, UUID_BYTES);
    buffer_put_u64(out, heartbeat->node);
    buffer_put_u8(out, heartbeat->state);
}

bool message_next_heartbeat(struct reader *it, struct message_heartbeat *out)
{
    out->id = reader_uuid(it);
    out->node = reader_u64(it);
    out->state = reader_u8(it);
    return !it->failed;
}

bool message_next_silent_agent(struct reader *it, uint64_t *node)
{
    *node = reader_u64(it);
    return !it->failed;
}

bool message_failure_report_valid(struct slice payload)
{
    if (payload.size % UUID_BYTES != 0) {
        return false;
    }
    for (size_t at = UUID_BYTES; at < payload.size; at += UUID_BYTES) {
        if (memcmp(payload.data + at - UUID_BYTES, payload.data + at, UUID_BYTES) >= 0) {
            return false;
        }
    }
    return true;
}

void message_put_read(struct buffer *out, uint64_t request, bool quorum)
{
    buffer_put_u64(out, request);
    buffer_put_u8(out, quorum ? 1 : 0);
}

bool message_get_read(struct slice payload, uint64_t *request, bool *quorum)
{
    struct reader reader = reader_from(payload);

    *request = reader_u64(&reader);
    *quorum = reader_u8(&reader) != 0;
    return reader_done(&reader);
}

void message_put_renew(struct buffer *out, uint64_t request, const struct uuid *session,
                       struct slice sender)
{
    buffer_put_u64(out, request);
    buffer_append(out, session->bytes, UUID_BYTES);
    buffer_append_slice(out, sender);
}

bool message_get_renew(struct slice payload, uint64_t *request, struct uuid *session,
                       struct slice *sender)
{
    struct reader reader = reader_from(payload);
    struct journal_entry origin;

    *request = reader_u64(&reader);
    *session = reader_uuid(&reader);
    *sender = slice_from(reader.at, (size_t)(reader.end - reader.at));
    return !reader.failed && (sender->size == 0 || journal_decode(*sender, &origin));
}

void message_put_timers(struct buffer *out, uint64_t term, uint64_t index)
{
    buffer_put_u64(out, term);
    buffer_put_u64(out, index);
}

bool message_put_timer(struct buffer *out, const struct message_timer *timer)
{
    const size_t size_before = out->size;

    buffer_append(out, timer->session.bytes, UUID_BYTES);
    buffer_put_u64(out, timer->remaining_ms);
    buffer_put_u64(out, timer->renewal_index);
    if (timer->renewal_index != 0) {
        buffer_put_u64(out, timer->renewal_age_ms);
        buffer_put_string(out, timer->sender.size <= MESSAGE_TIMER_SENDER_BYTES_MAX ? timer->sender
                                                                                    : SLICE_EMPTY);
    }
    if (out->size > MESSAGE_TIMERS_BYTES_MAX) {
        out->size = size_before;
        return false;
    }
    return true;
}

bool message_next_timer(struct reader *reader, struct message_timer *timer)
{
    if (reader_done(reader)) {
        return false;
    }
    *timer = (struct message_timer){.session = reader_uuid(reader), .sender = SLICE_EMPTY};
    timer->remaining_ms = reader_u64(reader);
    timer->renewal_index = reader_u64(reader);
    if (timer->renewal_index != 0) {
        timer->renewal_age_ms = reader_u64(reader);
        timer->sender = reader_string(reader);
    }
    return !reader->failed;
}

bool message_get_timers(struct slice payload, uint64_t *term, uint64_t *index,
                        struct reader *reader)
{
    struct reader rest = reader_from(payload);
    struct message_timer timer;
    struct journal_entry origin;

    if (payload.size > MESSAGE_TIMERS_BYTES_MAX) {
        return false;
    }
    *term = reader_u64(&rest);
    *index = reader_u64(&rest);
    *reader = rest;
    while (message_next_timer(&rest, &timer)) {
        if (timer.sender.size > MESSAGE_TIMER_SENDER_BYTES_MAX ||
            (timer.sender.size > 0 && !journal_decode(timer.sender, &origin))) {
            return false;
        }
    }
    return reader_done(&rest);
}
