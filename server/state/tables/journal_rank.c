/* Decides which journal entries concern Patroni clusters. The result is part of the replicated
 * state, so a change of these rules needs a feature level. */

#include "kv/catalog/primary.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/journal.h"

bool journal_cluster_exists(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key bytes;
    struct kv_entry entry;
    const struct slice members = patroni_key(&bytes, prefix, PATRONI_MEMBERS, SLICE_EMPTY);

    return patroni_find(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry) ||
           (members.size > 0 && store_has_prefix(txn, STORE_KV, members));
}

/* Returns true if the entry's node has a tied instance of the entry's service. A node with very
 * many ties is assumed to have one, which bounds the work. */
static bool service_is_tied(struct store_txn *txn, const struct journal_entry *entry)
{
    enum { TIES_MAX = 64 };
    const struct slice service = entry->text[JOURNAL_SERVICE];
    struct primary_scan scan;
    struct primary_tie tie;
    bool tied = false;

    if (service.size == 0) {
        return false;
    }
    primary_scan_node(&scan, txn, entry->text[JOURNAL_NODE]);
    for (int count = 1; !tied && primary_scan_next(&scan, &tie); count++) {
        tied = slice_equal_nocase(tie.service, service) || count == TIES_MAX;
    }
    primary_scan_end(&scan);
    return tied;
}

enum journal_rank journal_rank_of(struct store_txn *txn, const struct journal_entry *entry)
{
    struct slice prefix;

    switch (entry->kind) {
    case JOURNAL_LOCK_ACQUIRED:
    case JOURNAL_LOCK_RELEASED:
    case JOURNAL_LOCK_LOST:
        if (patroni_leader_key(entry->text[JOURNAL_KEY], &prefix) &&
            journal_cluster_exists(txn, prefix)) {
            return JOURNAL_RANK_INCIDENT;
        }
        break;
    case JOURNAL_LEADER_ELECTED:
    case JOURNAL_LEADER_MISSED:
    case JOURNAL_STATE_RESTORED:
    case JOURNAL_FORMER_SILENT:
    case JOURNAL_FORMER_DEMOTED:
    case JOURNAL_FORMER_RETURNED:
    case JOURNAL_FORMER_DISMISSED:
    case JOURNAL_COMMITS_BLOCKED:
    case JOURNAL_COMMITS_UNBLOCKED:
    case JOURNAL_PROBLEM_BEGAN:
    case JOURNAL_PROBLEM_ENDED:
    case JOURNAL_CLUSTER_DEMOTED:
    case JOURNAL_FENCE_STOPPED:
    case JOURNAL_DATABASE_REPLACED:
    case JOURNAL_CLUSTER_PROMOTED:
    case JOURNAL_CLOCK_JUMPED:
        return JOURNAL_RANK_INCIDENT;
    case JOURNAL_CHECK_CHANGED:
    case JOURNAL_SERVICE_REGISTERED:
    case JOURNAL_SERVICE_REMOVED:
        if (service_is_tied(txn, entry)) {
            return JOURNAL_RANK_CLUE;
        }
        break;
    case JOURNAL_MEMBER_ALIVE:
    case JOURNAL_MEMBER_FAILED:
    case JOURNAL_MEMBER_LEFT:
    case JOURNAL_NODE_PAUSED:
    case JOURNAL_AGENT_STOPPED:
    case JOURNAL_SERVER_UNREACHABLE:
    case JOURNAL_SERVERS_CHANGED:
    case JOURNAL_PRIMARY_OMITTED:
    case JOURNAL_PRIMARY_ADMITTED:
    case JOURNAL_PRIMARY_KEPT:
    case JOURNAL_PRIMARY_EXCUSED:
    case JOURNAL_PRIMARY_REMOVED:
    case JOURNAL_READER_OMITTED:
    case JOURNAL_READER_ADMITTED:
        return JOURNAL_RANK_CLUE;
    case JOURNAL_HOLDER_STOPPED:
    case JOURNAL_HOLDER_REPORTED:
    case JOURNAL_SWITCHOVER_REQUESTED:
    case JOURNAL_HOLDER_DEMOTED:
        if (feature_level_get(txn) >= FEATURE_LEVEL_1_4) {
            return JOURNAL_RANK_CLUE;
        }
        break;
    case JOURNAL_ORIGIN:
    case JOURNAL_SESSION_CREATED:
    case JOURNAL_SESSION_ENDED:
    case JOURNAL_LOCK_REFUSED:
    case JOURNAL_SENDER_MUTED:
    case JOURNAL_CONFIG_CHANGED:
    case JOURNAL_CONFIG_DELETED:
    case JOURNAL_POSTGRES_STOPPED:
    case JOURNAL_KINDS: /* The kinds of later releases have this rank too. */
        break;
    }
    return JOURNAL_RANK_ROUTINE;
}
