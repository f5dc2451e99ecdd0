/* Sends snapshots to the servers that request them, one chunk at a time.
 *
 * A slow transfer can outlast several snapshots. It therefore keeps its file open, and keeps the
 * log after that snapshot from being trimmed until the peer has caught up. */

#include "server/replica/storage/replica_snapshot_send.h"

#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/replica/replica_internal.h"
#include "server/replica/storage/replica_snapshot.h"

/* Heartbeats wait behind a chunk, and a peer that misses them abandons its fetch. Chunks therefore
 * start small, and grow only while each takes less than SEND_CHUNK_MS. */
enum { SEND_CHUNK_BYTES_MIN = 32 * 1024, SEND_CHUNK_MS = 350 };

/* A transfer to the server `to`, and the job that reads its chunk at `offset`. */
struct snapshot_send {
    struct file_job job;
    struct replica *replica;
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
    char data[REPLICA_SNAPSHOT_CHUNK_BYTES];
};

bool replica_snapshot_is_named(const struct snapshot_meta *meta,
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
    struct replica *replica = send->replica;
    const struct message_snapshot message = {.index = send->meta.index,
                                             .term = send->meta.term,
                                             .bytes = send->meta.bytes,
                                             .checksum = send->meta.checksum,
                                             .offset = send->offset,
                                             .data = slice_from(send->data, send->size)};

    send->reading = false;
    if (send->rc != SNAPSHOT_OK) {
        log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot send the snapshot: %s", send->err.text);
    } else if (!replica->stopping) {
        buffer_clear(&replica->scratch);
        message_put_snapshot(&replica->scratch, &message);
        /* If the chunk is lost, the peer requests it again. */
        (void)peers_send(replica->peers, send->to, MESSAGE_SNAPSHOT_CHUNK,
                         buffer_slice(&replica->scratch));
        replica_wake(replica);
    }
}

static void send_end(struct snapshot_send **slot)
{
    file_close_later((*slot)->replica->options.loop, (*slot)->file.fd);
    free(*slot);
    *slot = NULL;
}

/* Returns the slot of the transfer to server `to`, or else a free one, or else NULL. */
static struct snapshot_send **send_slot(struct replica *replica, raft_id to)
{
    struct snapshot_send **sends = replica->sends.slots, **unused = NULL;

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
static struct snapshot_send *send_new(struct replica *replica, raft_id to)
{
    struct snapshot_send *send = calloc(1, sizeof(*send));

    if (send != NULL) {
        send->job = (struct file_job){.run = send_run, .done = send_done};
        send->replica = replica;
        send->to = to;
        send->chunk_bytes = SEND_CHUNK_BYTES_MIN;
        send->meta = replica->snapshots.newest;
        send->floor = send->meta.index;
        send->progress_ms = replica_now_ms(replica);
        send->file = (struct snapshot_file){.dir = replica->snapshots.dir, .fd = -1};
    }
    return send;
}

void replica_on_snapshot_get(struct replica *replica, raft_id from, struct slice payload)
{
    struct snapshot_send **slot = send_slot(replica, from);
    struct message_snapshot wanted;

    if (!message_get_snapshot(payload, &wanted)) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "dropped a malformed snapshot request");
        return;
    }
    /* The peer repeats a request that gets no response. */
    if (replica->snapshots.newest.index == 0 || !replica_snapshot_is_usable(replica) ||
        slot == NULL || (*slot != NULL && (*slot)->reading)) {
        return;
    }
    /* A peer that was interrupted names no snapshot, but resumes one that it has in part. */
    if (*slot != NULL && !replica_snapshot_is_named(&(*slot)->meta, &wanted) &&
        (!(*slot)->accepted || send_is_complete(*slot))) {
        send_end(slot);
    }
    if (*slot == NULL && (*slot = send_new(replica, from)) == NULL) {
        return;
    }
    struct snapshot_send *send = *slot;

    if (!replica_snapshot_is_named(&send->meta, &wanted)) {
        wanted.offset = 0;
        send->chunk_bytes = SEND_CHUNK_BYTES_MIN;
    } else if (wanted.offset > send->offset) {
        if (duration_since_ms(send->progress_ms, replica_now_ms(replica)) < SEND_CHUNK_MS &&
            2 * send->chunk_bytes <= sizeof(send->data)) {
            send->chunk_bytes *= 2;
        }
        send->accepted = true;
        send->progress_ms = replica_now_ms(replica);
    }
    send->offset = wanted.offset;
    send->reading = true;
    replica->sends.sent_ms = replica_now_ms(replica);
    file_queue_submit(replica->files, &send->job);
}

raft_index replica_snapshot_send_floor(const struct replica *replica)
{
    raft_index floor = replica->snapshots.newest.index;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        const struct snapshot_send *send = replica->sends.slots[i];

        if (send != NULL && send->floor < floor) {
            floor = send->floor;
        }
    }
    return floor;
}

/* Follows the peer's progress, and returns false if the transfer must end. */
static bool send_continues(struct replica *replica, struct snapshot_send *send)
{
    const raft_index newest = replica->snapshots.newest.index;
    const uint64_t now_ms = replica_now_ms(replica);
    struct raft_progress progress;
    const char *problem = NULL;

    if (send_is_complete(send) && replica->role == RAFT_LEADER &&
        raft_progress(replica->raft, send->to, now_ms, &progress) &&
        progress.match_index > send->floor) {
        send->floor = progress.match_index;
        send->progress_ms = now_ms;
    }
    if (duration_since_ms(send->progress_ms, now_ms) >= REPLICA_SNAPSHOT_STALL_MS) {
        problem = "the transfer has stalled; check that server and the network";
    } else if (send->floor + 1 < raft_first_index(replica->raft) ||
               (send->meta.index < newest && atomic_load(&replica->volume.snapshot_failed))) {
        problem = "the writes since then take too much space; use a faster link or a larger volume";
    }
    if (problem != NULL && !send_is_complete(send)) {
        char name[GOSSIP_NAME_BYTES_MAX + 1];

        log_write(LOG_WARN, SNAPSHOT_LOG, "stopped sending a snapshot, because %s: server=%s",
                  problem, replica_server_name(replica, send->to, name, sizeof(name)));
    }
    return problem == NULL && send->floor <= newest && send->rc == SNAPSHOT_OK &&
           replica_snapshot_is_usable(replica);
}

void replica_snapshot_send_tick(struct replica *replica)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        struct snapshot_send **slot = &replica->sends.slots[i];

        if (*slot != NULL && !(*slot)->reading && !send_continues(replica, *slot)) {
            send_end(slot);
        }
    }
}

void replica_snapshot_send_deinit(struct replica *replica)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->sends.slots[i] != NULL) {
            snapshot_file_close(&replica->sends.slots[i]->file);
            free(replica->sends.slots[i]);
            replica->sends.slots[i] = NULL;
        }
    }
}
