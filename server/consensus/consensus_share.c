/* Holds the writes of clients until their sender's share and the leader's backlog admit them. */

#include "server/consensus/consensus_share.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_write.h"
#include "server/state/commands/command_cost.h"

enum {
    SHARE_WRITE_US = 25, /* what every write costs; a share holds a thousand */
    /* Bytes delay later writes on their way to the disks. A share holds about 3 MiB. */
    SHARE_BYTES_PER_US = 128,
};

struct consensus_share {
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

static uint64_t share_us_from_cost(uint64_t cost)
{
    return cost * (US_PER_S / MS_PER_S) / COMMAND_COST_PER_MS;
}

static uint64_t share_cost_us(struct consensus *consensus, struct slice command)
{
    const struct slice inner = command_unwrap(command);
    const uint64_t transfer_us = SHARE_WRITE_US + command.size / SHARE_BYTES_PER_US;
    struct store_txn txn;

    /* A read commits the store's open transaction, which costs as much as twenty such writes. */
    if (inner.size == 0 || (command_type_of(inner) == COMMAND_KV &&
                            command_kv_verb_of(inner) != COMMAND_KV_DELETE_PREFIX)) {
        return transfer_us;
    }
    store_read_begin(consensus->store, &txn);
    const uint64_t cost = command_cost(&txn, command);

    return transfer_us + (store_read_end(&txn) == STORE_OK ? share_us_from_cost(cost) : 0);
}

/* --- the leader's backlog --- */

/* Forgets the work that has been applied. */
static void backlog_update(struct consensus *consensus)
{
    struct consensus_shares *shares = &consensus->shares;
    /* An admitted write may have failed, and the log then ends before the expected index. */
    const bool idle = consensus->apply.index == raft_last_index(consensus->raft) &&
                      consensus_write_unproposed(consensus) == 0;

    if (idle || consensus->role != RAFT_LEADER ||
        consensus->apply.index >= max_u64(shares->older.index, shares->newer.index)) {
        shares->older = shares->newer = (struct consensus_backlog){0};
    } else if (consensus->apply.index >= shares->older.index) {
        shares->older = shares->newer;
        shares->newer = (struct consensus_backlog){0};
    }
}

/* Returns how much more costly work fits into the backlog. */
static uint64_t backlog_room_us(const struct consensus *consensus)
{
    const uint64_t used_us = consensus->shares.older.cost_us + consensus->shares.newer.cost_us;

    if (consensus->appends.delayed || used_us >= CONSENSUS_BACKLOG_US) {
        return 0;
    }
    return CONSENSUS_BACKLOG_US - used_us;
}

/* Counts costly work that will be proposed within the next `count` commands after those that are
 * queued. */
static void backlog_add(struct consensus *consensus, uint64_t cost_us, size_t count)
{
    consensus->shares.newer.cost_us += cost_us;
    consensus->shares.newer.index =
        raft_last_index(consensus->raft) + consensus_write_unproposed(consensus) + count;
}

static bool backlog_holds(const struct consensus *consensus, uint64_t cost_us)
{
    return cost_us >= CONSENSUS_COSTLY_US && backlog_room_us(consensus) == 0;
}

bool consensus_share_admit_batch(struct consensus *consensus, struct reader commands,
                                 uint32_t count)
{
    backlog_update(consensus);
    const uint64_t room_us = backlog_room_us(consensus);
    uint64_t sum_us = 0;

    for (uint32_t i = 0; i < count && sum_us <= room_us; i++) {
        const uint64_t cost_us = share_cost_us(consensus, reader_string(&commands));

        sum_us += cost_us >= CONSENSUS_COSTLY_US ? cost_us : 0;
    }
    if (sum_us > 0 && sum_us <= room_us) {
        backlog_add(consensus, sum_us, count);
    }
    return sum_us <= room_us;
}

/* --- the senders' shares --- */

static struct consensus_share *share_obtain(struct hash_table *senders, uint64_t sender)
{
    for (struct hash_link *link = hash_table_find(senders, (uint32_t)sender); link != NULL;
         link = hash_table_find_next(link)) {
        struct consensus_share *share = CONTAINER_OF(link, struct consensus_share, link);

        if (share->sender == sender) {
            return share;
        }
    }
    struct consensus_share *share = calloc(1, sizeof(*share));

    if (share == NULL || !hash_table_reserve(senders)) {
        consensus_fatal("out of memory");
    }
    share->sender = sender;
    hash_table_insert(senders, &share->link, (uint32_t)sender);
    return share;
}

void consensus_share_hold(struct consensus *consensus, struct consensus_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(proposal->share == NULL);
    if (proposal->sender != 0) {
        proposal->share = share_obtain(&consensus->shares.senders, proposal->sender);
        proposal->share->writes++;
    }
    proposal->state = PROPOSAL_HELD;
    TAILQ_INSERT_TAIL(&consensus->shares.held, proposal, entry);
}

void consensus_share_take(struct consensus *consensus, struct consensus_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_HELD);
    assert(CONSENSUS_IS_LISTED(proposal));
    TAILQ_REMOVE(&consensus->shares.held, proposal, entry);
    proposal->state = PROPOSAL_UNLISTED;
    proposal->cost_us = 0;
}

void consensus_share_end(struct consensus *consensus, struct consensus_proposal *proposal)
{
    struct consensus_share *share = proposal->share;

    assert(proposal->state == PROPOSAL_UNLISTED);
    if (share == NULL) {
        return;
    }
    assert(share->cost_us >= proposal->cost_us);
    share->cost_us -= proposal->cost_us;
    share->floor_us -= (share->floor_us + 15) / 16;
    if (share_us_from_cost(proposal->result.cost) > 2 * proposal->cost_us) {
        share->floor_us = max_u64(share->floor_us, share_us_from_cost(proposal->result.cost));
    }
    proposal->share = NULL;
    proposal->cost_us = 0;
    if (--share->writes == 0) {
        hash_table_remove(&consensus->shares.senders, &share->link);
        free(share);
    } else if (!TAILQ_EMPTY(&consensus->shares.held)) {
        consensus_wake(consensus);
    }
}

/* Returns true if a held proposal may proceed, and updates its estimate. The estimate is made this
 * late because the sender's earlier writes can raise it. */
static bool share_admits(struct consensus *consensus, struct consensus_proposal *proposal)
{
    const struct consensus_share *share = proposal->share;

    if (share != NULL &&
        (share->cost_us >= CONSENSUS_SHARE_US || share->held_pass == consensus->shares.passes)) {
        return false;
    }
    if (!backlog_holds(consensus, proposal->cost_us)) {
        proposal->cost_us =
            share_cost_us(consensus, slice_from(proposal->command, proposal->command_size));
    }
    if (share != NULL) {
        proposal->cost_us = max_u64(proposal->cost_us, share->floor_us);
    }
    return !backlog_holds(consensus, proposal->cost_us);
}

void consensus_share_admit(struct consensus *consensus, struct consensus_proposals *admitted,
                           struct consensus_proposals *refused)
{
    size_t bytes = consensus->writes.queued_bytes, count = 0;
    struct consensus_proposal *next;

    backlog_update(consensus);
    consensus->shares.passes++;
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->shares.held);
         proposal != NULL; proposal = next) {
        struct consensus_share *share = proposal->share;

        next = TAILQ_NEXT(proposal, entry);
        bytes += consensus_write_bytes(proposal);
        if (share_admits(consensus, proposal)) {
            const uint64_t cost_us = proposal->cost_us;

            consensus_share_take(consensus, proposal);
            TAILQ_INSERT_TAIL(admitted, proposal, entry);
            count++;
            if (share != NULL) {
                proposal->cost_us = cost_us;
                share->cost_us += cost_us;
            }
            if (cost_us >= CONSENSUS_COSTLY_US && consensus->role == RAFT_LEADER) {
                backlog_add(consensus, cost_us, count);
            }
        } else if (bytes > CONSENSUS_QUEUE_BYTES_MAX && (share == NULL || share->writes > 1)) {
            consensus_share_take(consensus, proposal);
            proposal->refusal = CONSENSUS_EBUSY;
            TAILQ_INSERT_TAIL(refused, proposal, entry);
        } else if (share != NULL) {
            share->held_pass = consensus->shares.passes; /* A sender's writes keep their order. */
        }
    }
}

void consensus_share_init(struct consensus *consensus)
{
    TAILQ_INIT(&consensus->shares.held);
}

void consensus_share_deinit(struct consensus *consensus)
{
    assert(consensus->shares.senders.count == 0);
    hash_table_deinit(&consensus->shares.senders);
}
