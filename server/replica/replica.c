/* The replica's life cycle: it opens, starts, stops and frees all parts. */

#include <assert.h>
#include <stdlib.h>

#include "server/base/file_queue.h"
#include "server/base/random.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_failure_report.h"
#include "server/replica/membership/replica_operator.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/primary/replica_probe.h"
#include "server/replica/replica_agents.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_deadlines.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_receive.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_open.h"
#include "server/replica/storage/replica_snapshot.h"

/* --- opening --- */

static int replica_open_peers(struct replica *replica, struct errmsg *err)
{
    struct link_identity self = replica->options.self;
    const struct peers_handlers handlers = replica_receive_handlers(replica);

    assert(replica->peers == NULL);
    self.cluster_id = replica->cluster.id;
    self.required_level = (uint8_t)replica->feature_level.cluster;
    const int rc = peers_new(replica->options.loop, replica->options.bind_addr, self.server_port,
                             &self, &handlers, &replica->peers, err);

    if (rc == 0) {
        peers_guard(replica->peers, replica->options.trust);
    }
    return rc;
}

static int replica_on_store_read(void *context)
{
    return replica_apply_flush(context);
}

int replica_open(const struct replica_options *options, struct replica **out, struct errmsg *err)
{
    struct replica *replica = calloc(1, sizeof(*replica));
    int rc = 0;

    if (replica == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    replica->options = *options;
    TAILQ_INIT(&replica->agents.by_age);
    TAILQ_INIT(&replica->reads.waiting);
    TAILQ_INIT(&replica->operators.requests);
    replica->id = peers_id(&options->self.id);
    replica_clock_init(replica);
    /* Start request numbers at a random value, so that a late response to a previous run of this
     * server cannot match a new request. */
    random_bytes(&replica->last_request, sizeof(replica->last_request));
    replica->entries = calloc(MESSAGE_ENTRIES_MAX, sizeof(*replica->entries));
    replica->files = file_queue_new(options->loop, LOG_WARN, REPLICA_LOG);
    TAILQ_INIT(&replica->probes.clusters);
    const bool writes_ready = replica_write_init(replica);
    const bool sessions_ready = replica_session_init(replica) && replica_succession_init(replica);

    if (!writes_ready || !sessions_ready || replica->entries == NULL || replica->files == NULL) {
        rc = errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    if (rc == 0) {
        rc = replica_loop_open(replica, err);
    }
    if (rc == 0) {
        rc = replica_open_parts(replica, err);
    }
    if (rc != 0) {
        replica_free(replica);
        return rc;
    }
    replica_session_replaced(replica);
    store_before_read(replica->store, replica_on_store_read, replica);
    *out = replica;
    return 0;
}

int replica_start(struct replica *replica, struct membership *membership, struct errmsg *err)
{
    if (replica->rejoin.active && replica->options.bootstrap_expect == 1 &&
        membership_is_only_server(membership)) {
        return errmsg_set(
            err, STORE_ECORRUPT,
            "%s. No other server has the data: repair the disk, restore the files, or "
            "see docs/how-to/recovery.md#rebuild-the-cluster-from-a-backup",
            replica->rejoin.cause.text);
    }
    const int rc = replica_open_peers(replica, err);

    if (rc != 0) {
        return rc;
    }
    replica->membership = membership;
    replica_primary_start(replica);
    replica_loop_start(replica);
    replica_bootstrap_dial(replica);
    replica_bootstrap_consider(replica);
    replica_wake(replica);
    return 0;
}

void replica_set_limits(struct replica *replica, const struct replica_limits *limits)
{
    replica->options.limits = *limits;
}

/* --- closing --- */

void replica_stop(struct replica *replica)
{
    if (replica->stopping) {
        return;
    }
    replica->stopping = true;
    /* Failing a request runs its callback, which may submit a new request. Repeat until none is
     * left. */
    do {
        replica_write_stop(replica);
        replica_read_stop(replica);
        replica_session_stop(replica);
        replica_probe_stop(replica);
        replica_primary_stop(replica);
        replica_operator_stop(replica);
    } while (replica_write_pending(replica) || replica_read_pending(replica) ||
             replica_session_pending(replica) || !TAILQ_EMPTY(&replica->operators.requests));
    /* Commit the store's open transaction. If that fails, the next start applies its entries again
     * from the Raft log. */
    (void)replica_apply_flush(replica);
    replica_snapshot_stop(replica);
    while (replica->files != NULL && file_queue_busy(replica->files)) {
        (void)uv_run(replica->options.loop, UV_RUN_ONCE);
    }
    assert(!replica->apply.batch.open);
    peers_free(replica->peers);
    replica->peers = NULL;
    wal_close(replica->wal); /* The log writer thread uses durable_async until this returns. */
    replica->wal = NULL;
    replica_loop_close(replica);
}

void replica_free(struct replica *replica)
{
    if (replica == NULL) {
        return;
    }
    replica_stop(replica);
    /* No worker thread may outlive the store. */
    assert(replica->worker_job == NULL);
    assert(replica->snapshots.work == NULL);
    file_queue_free(replica->files);
    raft_free(replica->raft);
    replica_snapshot_deinit(replica);
    store_close(replica->store);
    replica_session_deinit(replica);
    replica_succession_deinit(replica);
    replica_failure_report_deinit(replica);
    replica_agents_deinit(replica);
    replica_journal_deinit(replica);
    replica_deadlines_deinit(replica);
    replica_write_deinit(replica);
    buffer_deinit(&replica->scratch);
    buffer_deinit(&replica->command);
    free(replica->entries);
    free(replica);
}
