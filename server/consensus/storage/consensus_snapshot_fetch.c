/* Fetches a snapshot from another server, one chunk at a time. consensus_snapshot.c installs it. */

#include "server/consensus/storage/consensus_snapshot_fetch.h"

#include <assert.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/storage/consensus_snapshot_send.h"
#include "server/consensus/storage/consensus_snapshot_work.h"

static void snapshot_request(struct consensus *consensus, uint64_t now_ms)
{
    struct message_snapshot question = {.index = consensus->fetches.current.meta.index,
                                        .term = consensus->fetches.current.meta.term,
                                        .bytes = consensus->fetches.current.meta.bytes,
                                        .checksum = consensus->fetches.current.meta.checksum,
                                        .data = SLICE_EMPTY};

    assert(consensus->fetches.current.from != 0);
    if (consensus->fetches.current.receive != NULL) {
        question.offset = snapshot_receive_offset(consensus->fetches.current.receive);
    }
    consensus->fetches.current.requested_ms = now_ms;
    buffer_clear(&consensus->scratch);
    message_put_snapshot(&consensus->scratch, &question);
    (void)peers_send(consensus->peers, consensus->fetches.current.from, MESSAGE_SNAPSHOT_GET,
                     buffer_slice(&consensus->scratch));
}

void consensus_snapshot_fetch_end(struct consensus *consensus)
{
    snapshot_receive_free(consensus->fetches.current.receive);
    memset(&consensus->fetches.current, 0, sizeof(consensus->fetches.current));
}

/* Abandons the current fetch after an error, which is usually a lack of disk space. The Raft core
 * keeps requesting the snapshot, so the log message is rate-limited. */
static void snapshot_fetch_failed(struct consensus *consensus, const struct errmsg *err)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    consensus->fetches.retry_ms = now_ms + CONSENSUS_SNAPSHOT_RETRY_MS;
    if (now_ms >= consensus->fetches.log_ms) {
        consensus->fetches.log_ms = now_ms + CONSENSUS_SNAPSHOT_LOG_MS;
        log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot receive a snapshot, will retry: %s", err->text);
    }
    consensus_snapshot_fetch_end(consensus);
}

void consensus_snapshot_want(struct consensus *consensus, raft_id from, raft_index index)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (consensus->snapshots.dir == NULL || consensus->fetches.current.from != 0 ||
        consensus->snapshots.work != NULL || consensus->snapshots.load_waits.index > 0 ||
        consensus->stopping || now_ms < consensus->fetches.retry_ms) {
        return;
    }
    if (now_ms >= consensus->fetches.log_ms) {
        log_write(LOG_INFO, SNAPSHOT_LOG, "fetching a snapshot from another server: index>=%llu",
                  (unsigned long long)index);
    }
    assert(consensus->fetches.current.receive == NULL);
    consensus->fetches.current.from = from;
    consensus->fetches.current.index = index;
    snapshot_request(consensus, now_ms);
}

void consensus_on_snapshot_chunk(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct snapshot_receive *receive = consensus->fetches.current.receive;
    struct message_snapshot chunk;

    if (!message_get_snapshot(payload, &chunk)) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "dropped a malformed snapshot chunk");
        return;
    }
    /* If another job is running, the fetch's timeout requests the chunk again. */
    if (from != consensus->fetches.current.from || chunk.index < consensus->fetches.current.index ||
        consensus->snapshots.work != NULL) {
        return;
    }
    assert(consensus->snapshots.load_waits.index == 0);
    if (!consensus_snapshot_is_named(&consensus->fetches.current.meta, &chunk)) {
        /* Switch to the snapshot that the sender has now. */
        snapshot_receive_free(receive);
        receive = NULL;
        consensus->fetches.current.meta = (struct snapshot_meta){.index = chunk.index,
                                                                 .term = chunk.term,
                                                                 .bytes = chunk.bytes,
                                                                 .checksum = chunk.checksum};
    }
    consensus->fetches.current.receive = NULL;
    consensus_snapshot_start(consensus, SNAPSHOT_RECEIVE, NULL, receive,
                             &consensus->fetches.current.meta, &chunk);
}

void consensus_snapshot_received(struct consensus *consensus, struct consensus_snapshot_work *work)
{
    struct snapshot_receive *receive = work->receive;

    assert(consensus->fetches.current.from != 0);
    assert(consensus->fetches.current.receive == NULL);
    if (work->rc != SNAPSHOT_OK) {
        snapshot_fetch_failed(consensus, &work->err);
        return;
    }
    work->receive = NULL;
    if (snapshot_receive_complete(receive)) {
        consensus_snapshot_fetch_end(consensus);
        consensus_snapshot_start(consensus, SNAPSHOT_FINISH, NULL, receive, NULL, NULL);
    } else {
        consensus->fetches.current.receive = receive;
        snapshot_request(consensus, consensus_now_ms(consensus));
    }
}

void consensus_snapshot_fetch_tick(struct consensus *consensus, uint64_t now_ms)
{
    if (consensus->fetches.current.from != 0 && consensus->snapshots.work == NULL &&
        duration_since_ms(consensus->fetches.current.requested_ms, now_ms) >=
            consensus_extended_ms(consensus, CONSENSUS_SNAPSHOT_REQUEST_MS)) {
        if (consensus->role == RAFT_LEADER ||
            consensus->fetches.current.from != consensus->leader) {
            /* The server that we were fetching from is no longer the leader. The chunks received so
             * far stay on disk. */
            consensus_snapshot_fetch_end(consensus);
        } else {
            snapshot_request(consensus, now_ms);
        }
    }
}
