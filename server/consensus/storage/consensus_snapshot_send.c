/* Sends snapshots to the servers that request them, one chunk at a time.
 *
 * A slow transfer can outlast several snapshots. It therefore keeps its file open, and keeps the
 * log after that snapshot from being trimmed until the peer has caught up. */

#include "server/consensus/storage/consensus_snapshot_send.h"

#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"

/* Heartbeats wait behind a chunk, and a peer that misses them abandons its fetch. Chunks therefore
 * start small, and grow only while each takes less than SEND_CHUNK_MS. */
enum { SEND_CHUNK_BYTES_MIN = 32 * 1024, SEND_CHUNK_MS = 350 };

/* A transfer to the server `to`, and the job that reads its chunk at `offset`. */
struct snapshot_send {
    struct file_job job;
    struct consensus *consensus;
    raft_id to;
    struct snapshot_meta meta;
    raft_index floor;     /* The peer needs the entries after this index. */
    uint64_t progress_ms; /* when `offset` or `floor` last advanced */
    uint64_t offset;
    size_t chunk_bytes;
    bool accepted; /* The peer has stored a chunk. */
    bool reading;  /* The job is running, and owns the remaining fields. */
    struct snapshot_file file;
    int rc;
    struct errmsg err;
    size_t size;
    char data[CONSENSUS_SNAPSHOT_CHUNK_BYTES];
};

bool consensus_snapshot_is_named(const struct snapshot_meta *meta,
                                 const struct message_snapshot *message)
{
    return message->index == meta->index && message->term == meta->term &&
           message->bytes == meta->bytes && message->checksum == meta->checksum;
}

static bool send_is_complete(const struct snapshot_send *send)
{
    return send->offset + send->size >= send->meta.bytes;
}

static void send_run(struct file_job *job)
{
    struct snapshot_send *send = (struct snapshot_send *)job;

    if (send->file.fd < 0) {
        send->rc = snapshot_file_open(send->file.dir, &send->meta, &send->file, &send->err);
    }
    if (send->rc == SNAPSHOT_OK) {
        send->rc = snapshot_file_read(&send->file, send->offset, send->data, send->chunk_bytes,
                                      &send->size, &send->err);
    }
}

static void send_done(struct file_job *job)
{
    struct snapshot_send *send = (struct snapshot_send *)job;
    struct consensus *consensus = send->consensus;
    const struct message_snapshot message = {.index = send->meta.index,
                                             .term = send->meta.term,
                                             .bytes = send->meta.bytes,
                                             .checksum = send->meta.checksum,
                                             .offset = send->offset,
                                             .data = slice_from(send->data, send->size)};

    send->reading = false;
    if (send->rc != SNAPSHOT_OK) {
        log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot send the snapshot: %s", send->err.text);
    } else if (!consensus->stopping) {
        buffer_clear(&consensus->scratch);
        message_put_snapshot(&consensus->scratch, &message);
        /* If the chunk is lost, the peer requests it again. */
        (void)peers_send(consensus->peers, send->to, MESSAGE_SNAPSHOT_CHUNK,
                         buffer_slice(&consensus->scratch));
        consensus_wake(consensus);
    }
}

static void send_end(struct snapshot_send **slot)
{
    file_close_later((*slot)->consensus->options.loop, (*slot)->file.fd);
    free(*slot);
    *slot = NULL;
}

/* Returns the slot of the transfer to server `to`, or else a free one, or else NULL. */
static struct snapshot_send **send_slot(struct consensus *consensus, raft_id to)
{
    struct snapshot_send **sends = consensus->sends.slots, **unused = NULL;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (sends[i] == NULL) {
            unused = &sends[i];
        } else if (sends[i]->to == to) {
            return &sends[i];
        }
    }
    return unused;
}

/* Returns an owned transfer of the newest snapshot, or NULL if memory runs out. */
static struct snapshot_send *send_new(struct consensus *consensus, raft_id to)
{
    struct snapshot_send *send = calloc(1, sizeof(*send));

    if (send != NULL) {
        send->job = (struct file_job){.run = send_run, .done = send_done};
        send->consensus = consensus;
        send->to = to;
        send->chunk_bytes = SEND_CHUNK_BYTES_MIN;
        send->meta = consensus->snapshots.newest;
        send->floor = send->meta.index;
        send->progress_ms = consensus_now_ms(consensus);
        send->file = (struct snapshot_file){.dir = consensus->snapshots.dir, .fd = -1};
    }
    return send;
}

void consensus_on_snapshot_get(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct snapshot_send **slot = send_slot(consensus, from);
    struct message_snapshot wanted;

    if (!message_get_snapshot(payload, &wanted)) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "dropped a malformed snapshot request");
        return;
    }
    /* The peer repeats a request that gets no response. */
    if (consensus->snapshots.newest.index == 0 || !consensus_snapshot_is_usable(consensus) ||
        slot == NULL || (*slot != NULL && (*slot)->reading)) {
        return;
    }
    /* A peer that was interrupted names no snapshot, but resumes one that it has in part. */
    if (*slot != NULL && !consensus_snapshot_is_named(&(*slot)->meta, &wanted) &&
        (!(*slot)->accepted || send_is_complete(*slot))) {
        send_end(slot);
    }
    if (*slot == NULL && (*slot = send_new(consensus, from)) == NULL) {
        return;
    }
    struct snapshot_send *send = *slot;

    if (!consensus_snapshot_is_named(&send->meta, &wanted)) {
        wanted.offset = 0;
        send->chunk_bytes = SEND_CHUNK_BYTES_MIN;
    } else if (wanted.offset > send->offset) {
        if (duration_since_ms(send->progress_ms, consensus_now_ms(consensus)) < SEND_CHUNK_MS &&
            2 * send->chunk_bytes <= sizeof(send->data)) {
            send->chunk_bytes *= 2;
        }
        send->accepted = true;
        send->progress_ms = consensus_now_ms(consensus);
    }
    send->offset = wanted.offset;
    send->reading = true;
    consensus->sends.sent_ms = consensus_now_ms(consensus);
    file_queue_submit(consensus->files, &send->job);
}

raft_index consensus_snapshot_send_floor(const struct consensus *consensus)
{
    raft_index floor = consensus->snapshots.newest.index;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        const struct snapshot_send *send = consensus->sends.slots[i];

        if (send != NULL && send->floor < floor) {
            floor = send->floor;
        }
    }
    return floor;
}

/* Follows the peer's progress, and returns false if the transfer must end. */
static bool send_continues(struct consensus *consensus, struct snapshot_send *send)
{
    const raft_index newest = consensus->snapshots.newest.index;
    const uint64_t now_ms = consensus_now_ms(consensus);
    struct raft_progress progress;
    const char *problem = NULL;

    if (send_is_complete(send) && consensus->role == RAFT_LEADER &&
        raft_progress(consensus->raft, send->to, now_ms, &progress) &&
        progress.match_index > send->floor) {
        send->floor = progress.match_index;
        send->progress_ms = now_ms;
    }
    if (duration_since_ms(send->progress_ms, now_ms) >= CONSENSUS_SNAPSHOT_STALL_MS) {
        problem = "the transfer has stalled; check that server and the network";
    } else if (send->floor + 1 < raft_first_index(consensus->raft) ||
               (send->meta.index < newest && atomic_load(&consensus->volume.snapshot_failed))) {
        problem = "the writes since then take too much space; use a faster link or a larger volume";
    }
    if (problem != NULL && !send_is_complete(send)) {
        char name[GOSSIP_NAME_BYTES_MAX + 1];

        log_write(LOG_WARN, SNAPSHOT_LOG, "stopped sending a snapshot, because %s: server=%s",
                  problem, consensus_server_name(consensus, send->to, name, sizeof(name)));
    }
    return problem == NULL && send->floor <= newest && send->rc == SNAPSHOT_OK &&
           consensus_snapshot_is_usable(consensus);
}

void consensus_snapshot_send_tick(struct consensus *consensus)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        struct snapshot_send **slot = &consensus->sends.slots[i];

        if (*slot != NULL && !(*slot)->reading && !send_continues(consensus, *slot)) {
            send_end(slot);
        }
    }
}

void consensus_snapshot_send_deinit(struct consensus *consensus)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->sends.slots[i] != NULL) {
            snapshot_file_close(&consensus->sends.slots[i]->file);
            free(consensus->sends.slots[i]);
            consensus->sends.slots[i] = NULL;
        }
    }
}
