/* The consensus module's life cycle: it opens, starts, stops and frees all parts. */

#include <assert.h>
#include <stdlib.h>

#include "server/base/file_queue.h"
#include "server/base/random.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_deadlines.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_receive.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_dial.h"
#include "server/consensus/membership/consensus_failure_report.h"
#include "server/consensus/membership/consensus_operator.h"
#include "server/consensus/primary/consensus_hold.h"
#include "server/consensus/primary/consensus_primary.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_open.h"
#include "server/consensus/storage/consensus_snapshot.h"

/* --- opening --- */

static int consensus_open_peers(struct consensus *consensus, struct errmsg *err)
{
    struct link_identity self = consensus->options.self;
    const struct peers_handlers handlers = consensus_receive_handlers(consensus);

    assert(consensus->peers == NULL);
    self.cluster_id = consensus->cluster.id;
    self.required_level = (uint8_t)consensus->feature_level.cluster;
    const int rc = peers_new(consensus->options.loop, consensus->options.bind_addr,
                             self.server_port, &self, &handlers, &consensus->peers, err);

    if (rc == 0) {
        peers_guard(consensus->peers, consensus->options.trust);
    }
    return rc;
}

static int consensus_on_store_read(void *context)
{
    return consensus_apply_flush(context);
}

int consensus_open(const struct consensus_options *options, struct consensus **out,
                   struct errmsg *err)
{
    struct consensus *consensus = calloc(1, sizeof(*consensus));
    int rc = 0;

    if (consensus == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    consensus->options = *options;
    TAILQ_INIT(&consensus->agents.by_age);
    TAILQ_INIT(&consensus->reads.waiting);
    TAILQ_INIT(&consensus->operators.requests);
    consensus->id = peers_id(&options->self.id);
    consensus_clock_init(consensus);
    /* Start request numbers at a random value, so that a late response to a previous run of this
     * server cannot match a new request. */
    random_bytes(&consensus->last_request, sizeof(consensus->last_request));
    consensus->entries = calloc(MESSAGE_ENTRIES_MAX, sizeof(*consensus->entries));
    consensus->files = file_queue_new(options->loop, LOG_WARN, CONSENSUS_LOG);
    const bool writes_ready = consensus_write_init(consensus);
    const bool sessions_ready =
        consensus_session_init(consensus) && consensus_succession_init(consensus);

    if (!writes_ready || !sessions_ready || consensus->entries == NULL ||
        consensus->files == NULL) {
        rc = errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    if (rc == 0) {
        rc = consensus_loop_open(consensus, err);
    }
    if (rc == 0) {
        rc = consensus_open_parts(consensus, err);
    }
    if (rc != 0) {
        consensus_free(consensus);
        return rc;
    }
    consensus_session_replaced(consensus);
    consensus_agents_load(consensus);
    store_before_read(consensus->store, consensus_on_store_read, consensus);
    *out = consensus;
    return 0;
}

int consensus_start(struct consensus *consensus, struct membership *membership, struct errmsg *err)
{
    if (consensus->rejoin.active && consensus->options.bootstrap_expect == 1 &&
        membership_is_only_server(membership)) {
        return errmsg_set(
            err, STORE_ECORRUPT,
            "%s. No other server has the data: repair the disk, restore the files, or "
            "see docs/how-to/recovery.md#rebuild-the-cluster-from-a-backup",
            consensus->rejoin.cause.text);
    }
    const int rc = consensus_open_peers(consensus, err);

    if (rc != 0) {
        return rc;
    }
    consensus->membership = membership;
    consensus_primary_start(consensus);
    consensus_hold_start(consensus);
    consensus_loop_start(consensus);
    consensus_dial(consensus);
    consensus_bootstrap_consider(consensus);
    consensus_wake(consensus);
    return 0;
}

void consensus_set_limits(struct consensus *consensus, const struct consensus_limits *limits)
{
    consensus->options.limits = *limits;
}

/* --- closing --- */

static void consensus_fail_requests(struct consensus *consensus)
{
    /* Failing a request runs its callback, which may submit a new request. Repeat until none is
     * left. */
    do {
        consensus_write_stop(consensus);
        consensus_read_stop(consensus);
        consensus_session_stop(consensus);
        consensus_hold_stop(consensus);
        consensus_primary_stop(consensus);
        consensus_operator_stop(consensus);
    } while (consensus_write_pending(consensus) || consensus_read_pending(consensus) ||
             consensus_session_pending(consensus) || !TAILQ_EMPTY(&consensus->operators.requests));
}

void consensus_stop(struct consensus *consensus)
{
    if (consensus->stopping) {
        return;
    }
    consensus->stopping = true;
    consensus_fail_requests(consensus);
    /* Commit the store's open transaction. If that fails, the next start applies its entries again
     * from the Raft log. */
    (void)consensus_apply_flush(consensus);
    consensus_snapshot_stop(consensus);
    while (consensus->files != NULL && file_queue_busy(consensus->files)) {
        (void)uv_run(consensus->options.loop, UV_RUN_ONCE);
    }
    /* These waits have run the event loop, in which any other module may have made a request. */
    consensus_fail_requests(consensus);
    consensus_conflict_stop(consensus);
    assert(!consensus->apply.batch.open);
    peers_free(consensus->peers);
    consensus->peers = NULL;
    wal_close(consensus->wal); /* The log writer thread uses durable_async until this returns. */
    consensus->wal = NULL;
    consensus_loop_close(consensus);
}

void consensus_free(struct consensus *consensus)
{
    if (consensus == NULL) {
        return;
    }
    consensus_stop(consensus);
    /* No worker thread may outlive the store. */
    assert(consensus->worker_job == NULL);
    assert(consensus->snapshots.work == NULL);
    file_queue_free(consensus->files);
    raft_free(consensus->raft);
    consensus_snapshot_deinit(consensus);
    store_close(consensus->store);
    consensus_session_deinit(consensus);
    consensus_succession_deinit(consensus);
    consensus_failure_report_deinit(consensus);
    consensus_agents_deinit(consensus);
    consensus_journal_deinit(consensus);
    consensus_deadlines_deinit(consensus);
    consensus_write_deinit(consensus);
    buffer_deinit(&consensus->scratch);
    buffer_deinit(&consensus->command);
    free(consensus->entries);
    free(consensus);
}
