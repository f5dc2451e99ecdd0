/* Decides which journal entries concern Patroni clusters. The result is part of the replicated
 * state, so a change of these rules needs a feature level. */

#include "kv/catalog/primary.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/journal.h"

int journal_find_cluster(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key bytes;
    struct kv_entry entry;
    struct kv_scan scan;
    const struct slice members = patroni_key(&bytes, prefix, PATRONI_MEMBERS, SLICE_EMPTY);
    int rc = patroni_get(txn, prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);

    if (rc != STORE_ENOTFOUND || members.size == 0) {
        return rc;
    }
    rc = kv_scan_begin(&scan, txn, members);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = kv_scan_next(&scan, &entry);
    kv_scan_end(&scan);
    return rc;
}

/* Returns 0 if the entry's node has a tied instance of the entry's service, and otherwise
 * STORE_ENOTFOUND or an error. */
static int find_tie(struct store_txn *txn, const struct journal_entry *entry)
{
    enum { TIES_MAX = 64 }; /* It bounds the work for a node that has very many. */
    const struct slice service = entry->text[JOURNAL_SERVICE];
    struct primary_scan scan;
    struct primary_tie tie;

    if (service.size == 0) {
        return STORE_ENOTFOUND;
    }
    int rc = primary_scan_node(&scan, txn, entry->text[JOURNAL_NODE]);

    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; i < TIES_MAX && (rc = primary_scan_next(&scan, &tie)) == STORE_OK; i++) {
        if (slice_equal_nocase(tie.service, service)) {
            break;
        }
    }
    primary_scan_end(&scan);
    return rc;
}

int journal_rank_of(struct store_txn *txn, const struct journal_entry *entry,
                    enum journal_rank *out)
{
    enum journal_rank rank = JOURNAL_RANK_ROUTINE;
    struct slice prefix;
    int rc = STORE_OK;

    switch (entry->kind) {
    case JOURNAL_LOCK_ACQUIRED:
    case JOURNAL_LOCK_RELEASED:
    case JOURNAL_LOCK_LOST:
        if (patroni_leader_key(entry->text[JOURNAL_KEY], &prefix)) {
            rank = JOURNAL_RANK_INCIDENT;
            rc = journal_find_cluster(txn, prefix);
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
        rank = JOURNAL_RANK_INCIDENT;
        break;
    case JOURNAL_CHECK_CHANGED:
    case JOURNAL_SERVICE_REGISTERED:
    case JOURNAL_SERVICE_REMOVED:
        rank = JOURNAL_RANK_CLUE;
        rc = find_tie(txn, entry);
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
        rank = JOURNAL_RANK_CLUE;
        break;
    case JOURNAL_ORIGIN:
    case JOURNAL_SESSION_CREATED:
    case JOURNAL_SESSION_ENDED:
    case JOURNAL_LOCK_REFUSED:
    case JOURNAL_SENDER_MUTED:
    case JOURNAL_HOLDER_DEMOTED:
    case JOURNAL_CONFIG_CHANGED:
    case JOURNAL_CONFIG_DELETED:
    case JOURNAL_KINDS: /* The kinds of later releases have this rank too. */
        break;
    }
    *out = rc == STORE_OK ? rank : JOURNAL_RANK_ROUTINE;
    return store_ignore_missing(rc);
}
