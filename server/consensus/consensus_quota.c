/* Holds the writes of clients until their sender's quota and the leader's backlog admit them. */

#include "server/consensus/consensus_quota.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_write.h"
#include "server/state/commands/command_cost.h"

enum {
    QUOTA_WRITE_US = 25, /* what every write costs; a quota has room for a thousand */
    /* Bytes delay later writes on their way to the disks. A quota has room for about 3 MiB. */
    QUOTA_BYTES_PER_US = 128,
    QUOTA_TIMEOUTS_MAX = 8, /* A write is held for at most this many times rpc_hold_timeout. */
};

struct consensus_quota {
    struct hash_link link;
    uint64_t sender;
    size_t writes;      /* the sender's proposals on this server, including those that are held */
    uint64_t cost_us;   /* the work of those that were admitted */
    uint64_t floor_us;  /* the lowest estimate, after a write has cost far more than expected */
    uint64_t held_pass; /* the last pass that has left one of them held */
};

uint64_t consensus_sender(const struct caller *caller, bool claims_patroni)
{
    const uint64_t hash = hash_step(HASH_INITIAL, claims_patroni);

    /* The highest bit keeps the result from being 0. */
    return UINT64_C(1) << 63 | (caller->permissions != NULL && !caller->unrestricted
                                    ? hash_slice(hash, caller->permissions->accessor)
                                    : hash_bytes(hash, caller->address, sizeof(caller->address)));
}

static uint64_t quota_us_from_cost(uint64_t cost)
{
    return cost * (US_PER_S / MS_PER_S) / COMMAND_COST_PER_MS;
}

static uint64_t quota_cost_us(struct consensus *consensus, struct slice command)
{
    const struct slice inner = command_unwrap(command);
    const uint64_t transfer_us = QUOTA_WRITE_US + command.size / QUOTA_BYTES_PER_US;
    struct store_txn txn;

    /* A read commits the store's open transaction, which costs as much as twenty such writes. */
    if (inner.size == 0 || (command_type_of(inner) == COMMAND_KV &&
                            command_kv_verb_of(inner) != COMMAND_KV_DELETE_PREFIX)) {
        return transfer_us;
    }
    store_read_begin(consensus->store, &txn);
    const uint64_t cost = command_cost(&txn, command);

    return transfer_us + (store_read_end(&txn) == STORE_OK ? quota_us_from_cost(cost) : 0);
}

/* --- the leader's backlog --- */

/* Forgets the work that has been applied. */
static void backlog_update(struct consensus *consensus)
{
    struct consensus_quotas *quotas = &consensus->quotas;
    /* An admitted write may have failed, and the log then ends before the expected index. */
    const bool idle = consensus->apply.index == raft_last_index(consensus->raft) &&
                      consensus_write_unproposed(consensus) == 0;

    if (idle || consensus->role != RAFT_LEADER ||
        consensus->apply.index >= max_u64(quotas->older.index, quotas->newer.index)) {
        quotas->older = quotas->newer = (struct consensus_backlog){0};
    } else if (consensus->apply.index >= quotas->older.index) {
        quotas->older = quotas->newer;
        quotas->newer = (struct consensus_backlog){0};
    }
}

/* Returns how much more costly work fits into the backlog. */
static uint64_t backlog_room_us(const struct consensus *consensus)
{
    const uint64_t used_us = consensus->quotas.older.cost_us + consensus->quotas.newer.cost_us;

    if (consensus->appends.delayed || used_us >= CONSENSUS_BACKLOG_US) {
        return 0;
    }
    return CONSENSUS_BACKLOG_US - used_us;
}

/* Counts costly work that will be proposed within the next `count` commands after those that are
 * queued. */
static void backlog_add(struct consensus *consensus, uint64_t cost_us, size_t count)
{
    consensus->quotas.newer.cost_us += cost_us;
    consensus->quotas.newer.index =
        raft_last_index(consensus->raft) + consensus_write_unproposed(consensus) + count;
}

static bool backlog_holds(const struct consensus *consensus, uint64_t cost_us)
{
    return cost_us >= CONSENSUS_COSTLY_US && backlog_room_us(consensus) == 0;
}

bool consensus_quota_admit_batch(struct consensus *consensus, struct reader commands,
                                 uint32_t count)
{
    backlog_update(consensus);
    const uint64_t room_us = backlog_room_us(consensus);
    uint64_t sum_us = 0;

    for (uint32_t i = 0; i < count && sum_us <= room_us; i++) {
        const uint64_t cost_us = quota_cost_us(consensus, reader_string(&commands));

        sum_us += cost_us >= CONSENSUS_COSTLY_US ? cost_us : 0;
    }
    if (sum_us > 0 && sum_us <= room_us) {
        backlog_add(consensus, sum_us, count);
    }
    return sum_us <= room_us;
}

/* --- the senders' quotas --- */

static struct consensus_quota *quota_obtain(struct hash_table *senders, uint64_t sender)
{
    for (struct hash_link *link = hash_table_find(senders, (uint32_t)sender); link != NULL;
         link = hash_table_find_next(link)) {
        struct consensus_quota *quota = CONTAINER_OF(link, struct consensus_quota, link);

        if (quota->sender == sender) {
            return quota;
        }
    }
    struct consensus_quota *quota = calloc(1, sizeof(*quota));

    if (quota == NULL || !hash_table_reserve(senders)) {
        consensus_fatal("out of memory");
    }
    quota->sender = sender;
    hash_table_insert(senders, &quota->link, (uint32_t)sender);
    return quota;
}

void consensus_quota_hold(struct consensus *consensus, struct consensus_proposal *proposal)
{
    const uint64_t timeout_ms = consensus->options.rpc_hold_timeout_ms;
    uint64_t extra_ms = (QUOTA_TIMEOUTS_MAX - 1) * timeout_ms;

    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(proposal->quota == NULL);
    if (proposal->from != 0) {
        /* The follower gives up after CONSENSUS_COMMIT_MS, and then does not know the outcome. A
         * refusal, or the commit, must come one timeout before that. */
        extra_ms =
            min_u64(extra_ms, CONSENSUS_COMMIT_MS - min_u64(2 * timeout_ms, CONSENSUS_COMMIT_MS));
    }
    if (proposal->sender != 0) {
        proposal->quota = quota_obtain(&consensus->quotas.senders, proposal->sender);
        proposal->quota->writes++;
    }
    proposal->state = PROPOSAL_HELD;
    proposal->restart_ms_max = proposal->start_ms + extra_ms;
    TAILQ_INSERT_TAIL(&consensus->quotas.held, proposal, entry);
}

void consensus_quota_take(struct consensus *consensus, struct consensus_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_HELD);
    assert(CONSENSUS_IS_LISTED(proposal));
    TAILQ_REMOVE(&consensus->quotas.held, proposal, entry);
    proposal->state = PROPOSAL_UNLISTED;
    proposal->cost_us = 0;
}

void consensus_quota_end(struct consensus *consensus, struct consensus_proposal *proposal)
{
    struct consensus_quota *quota = proposal->quota;

    assert(proposal->state == PROPOSAL_UNLISTED);
    if (quota == NULL) {
        return;
    }
    assert(quota->cost_us >= proposal->cost_us);
    quota->cost_us -= proposal->cost_us;
    quota->floor_us -= (quota->floor_us + 15) / 16;
    if (quota_us_from_cost(proposal->result.cost) > 2 * proposal->cost_us) {
        quota->floor_us = max_u64(quota->floor_us, quota_us_from_cost(proposal->result.cost));
    }
    proposal->quota = NULL;
    proposal->cost_us = 0;
    if (--quota->writes == 0) {
        hash_table_remove(&consensus->quotas.senders, &quota->link);
        free(quota);
    } else if (!TAILQ_EMPTY(&consensus->quotas.held)) {
        consensus_wake(consensus);
    }
}

void consensus_quota_applied(struct consensus *consensus)
{
    if (!TAILQ_EMPTY(&consensus->quotas.held)) {
        consensus->quotas.applied_ms = consensus_now_ms(consensus);
        consensus_wake(consensus); /* The leader's backlog has become smaller. */
    }
}

/* Returns true if a held proposal may proceed, and updates its estimate. The estimate is made this
 * late because the sender's earlier writes can raise it. */
static bool quota_admits(struct consensus *consensus, struct consensus_proposal *proposal)
{
    const struct consensus_quota *quota = proposal->quota;

    if (quota != NULL &&
        (quota->cost_us >= CONSENSUS_QUOTA_US || quota->held_pass == consensus->quotas.passes)) {
        return false;
    }
    if (!backlog_holds(consensus, proposal->cost_us)) {
        proposal->cost_us =
            quota_cost_us(consensus, slice_from(proposal->command, proposal->command_size));
    }
    if (quota != NULL) {
        proposal->cost_us = max_u64(proposal->cost_us, quota->floor_us);
    }
    return !backlog_holds(consensus, proposal->cost_us);
}

void consensus_quota_admit(struct consensus *consensus, struct consensus_proposals *admitted,
                           struct consensus_proposals *refused)
{
    size_t bytes = consensus->writes.queued_bytes, count = 0;
    struct consensus_proposal *next;

    backlog_update(consensus);
    consensus->quotas.passes++;
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->quotas.held);
         proposal != NULL; proposal = next) {
        struct consensus_quota *quota = proposal->quota;

        next = TAILQ_NEXT(proposal, entry);
        bytes += consensus_write_bytes(proposal);
        if (consensus->quotas.applied_ms > proposal->start_ms) {
            proposal->start_ms = min_u64(consensus->quotas.applied_ms, proposal->restart_ms_max);
        }
        if (quota_admits(consensus, proposal)) {
            const uint64_t cost_us = proposal->cost_us;

            consensus_quota_take(consensus, proposal);
            TAILQ_INSERT_TAIL(admitted, proposal, entry);
            count++;
            if (quota != NULL) {
                proposal->cost_us = cost_us;
                quota->cost_us += cost_us;
            }
            if (cost_us >= CONSENSUS_COSTLY_US && consensus->role == RAFT_LEADER) {
                backlog_add(consensus, cost_us, count);
            }
        } else if (bytes > CONSENSUS_QUEUE_BYTES_MAX && (quota == NULL || quota->writes > 1)) {
            consensus_quota_take(consensus, proposal);
            proposal->refusal = CONSENSUS_EBUSY;
            TAILQ_INSERT_TAIL(refused, proposal, entry);
        } else if (quota != NULL) {
            quota->held_pass = consensus->quotas.passes; /* A sender's writes keep their order. */
        }
    }
}

void consensus_quota_init(struct consensus *consensus)
{
    TAILQ_INIT(&consensus->quotas.held);
}

void consensus_quota_deinit(struct consensus *consensus)
{
    assert(consensus->quotas.senders.count == 0);
    hash_table_deinit(&consensus->quotas.senders);
}
