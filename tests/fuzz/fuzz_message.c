/* Fuzzes the decoders for Raft messages and RPCs between servers. A decoded Raft message must
 * encode to the same size again, which shows that no field was lost. */

#include <assert.h>
#include <stdlib.h>

#include "server/consensus/message.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_raft(struct slice payload, struct raft_entry *entries)
{
    struct raft_message message;
    struct buffer out = {0};

    if (!message_get_raft(payload, &message, entries)) {
        return;
    }
    message_put_raft(&out, &message);
    for (size_t i = 0; i < message.entry_count; i++) {
        assert(entries[i].index == message.prev_index + 1 + i);
        message_put_entry(&out, &entries[i]);
    }
    assert(out.size == payload.size);
    buffer_deinit(&out);
}

/* A valid message with timers must encode to the same bytes again. */
static void check_timers(struct slice payload)
{
    struct message_timer timer;
    struct buffer out = {0};
    struct reader reader;
    uint64_t term;
    uint64_t index;

    if (!message_get_timers(payload, &term, &index, &reader)) {
        return;
    }
    message_put_timers(&out, term, index);
    while (message_next_timer(&reader, &timer)) {
        const bool fits = message_put_timer(&out, &timer);

        assert(fits);
    }
    assert(slice_equal(buffer_slice(&out), payload));
    buffer_deinit(&out);
}

static void check_rpc(struct slice payload)
{
    struct message_response response;
    struct reader reader;
    struct message_peer_status peer_status;
    struct uuid session;
    uint64_t request;
    uint32_t count;
    uint8_t operation;
    enum message_status status;
    struct slice text;
    bool quorum;

    if (message_get_propose(payload, &request, &count, &reader)) {
        for (uint32_t i = 0; i < count; i++) {
            (void)reader_string(&reader);
        }
        assert(reader_done(&reader)); /* message_get_propose validated the list. */
    }
    if (message_get_response(payload, &response)) {
        assert(response.error.size <= payload.size);
    }
    if (message_get_operate(payload, &request, &operation, &text)) {
        assert(text.size <= payload.size);
    }
    if (message_get_operated(payload, &request, &status, &text)) {
        assert(status <= MESSAGE_FAILED);
    }
    (void)message_get_read(payload, &request, &quorum);
    (void)message_get_renew(payload, &request, &session, &(struct slice){0});
    (void)message_get_vitals(payload, &(struct consensus_condition){0});
    (void)message_get_peer_status(payload, &peer_status);
    (void)message_get_state_report(payload, &(struct message_state_report){0});
    (void)message_get_rejoin(payload, &request, &(raft_term){0});
    (void)message_get_unreached(payload, &(struct message_unreached){0});
    (void)message_failure_report_valid(payload);
    struct reader it = reader_from(payload);

    while (message_next_heartbeat(&it, &(struct message_heartbeat){0})) {
    }
    it = reader_from(payload);
    while (message_next_silent_agent(&it, &(uint64_t){0})) {
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct raft_entry entries[MESSAGE_ENTRIES_MAX];
    const struct slice payload = slice_from((const char *)data, size);

    check_raft(payload, entries);
    check_rpc(payload);
    check_timers(payload);
    return 0;
}
