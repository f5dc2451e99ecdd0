/* Checks sessions, leadership and the servers' states. */

#include <inttypes.h>
#include <stdio.h>

#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site_check.h"

void check_session_ended(const struct node *node, uint64_t ttl)
{
    const uint64_t renewed_at = node->patroni->session_at;

    if (renewed_at >= site.sessions_safe_since && now - renewed_at < ttl &&
        check_exceeds(CHECK_SESSION, 1)) {
        fail("session: the session of %s has ended, although it was renewed %" PRIu64 " ms ago",
             node->host->name, (now - renewed_at) / MS);
    }
}

void check_leader_kept(const struct node *server, uint64_t term)
{
    struct consensus_stats stats;

    consensus_stats(server->consensus, &stats);
    if ((!consensus_is_leader(server->consensus) || stats.term != term) &&
        check_exceeds(CHECK_LEADER, 1)) {
        fail("leader: %s has lost its leadership in an outage that needs no election",
             server->host->name);
    }
}

void check_read(const struct node *node, const char *key)
{
    char target[128];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s", key);
    if (http_call(node->host, "GET", target, SLICE_EMPTY, SECOND, NULL) == 404 &&
        check_exceeds(CHECK_READ, 1)) {
        fail("read: %s does not have the acknowledged key %s", node->host->name, key);
    }
}

/* Reads what a server has committed to its store. Returns false if the server is not running. */
static bool read_state(const struct node *server, uint64_t *index, uint64_t *checksum)
{
    struct store_txn txn;
    uint64_t term;

    if (!node_runs(server) || server->consensus == NULL || !check_read_begin(server, &txn)) {
        return false;
    }
    store_applied_get(&txn, &term, index);
    *checksum = store_checksum(&txn);
    check_read_end(server, &txn);
    return true;
}

/* Checks that a server never offers a state that is older than one that it has offered before. */
void check_progress(const struct node *server)
{
    static struct {
        unsigned generation;
        uint64_t index;
    } offered[HOSTS_MAX];
    const unsigned which = server->host->index;
    struct store_txn txn;
    uint64_t term, index;

    if (!node_runs(server) || server->consensus == NULL ||
        !consensus_has_state(server->consensus) || !check_read_begin(server, &txn)) {
        return;
    }
    store_applied_get(&txn, &term, &index);
    check_read_end(server, &txn);
    if (offered[which].generation == server->generation && index < offered[which].index &&
        check_exceeds(CHECK_STATE, 1)) {
        fail("state: %s has gone back from index %" PRIu64 " to %" PRIu64, server->host->name,
             offered[which].index, index);
    }
    offered[which].generation = server->generation;
    offered[which].index = index;
}

void check_states(void)
{
    uint64_t indexes[HOSTS_MAX] = {0}, checksums[HOSTS_MAX] = {0};

    for (size_t i = 0; i < site.server_count; i++) {
        if (!read_state(&site.nodes[i], &indexes[i], &checksums[i]) || indexes[i] == 0) {
            continue;
        }
        for (size_t k = 0; k < i; k++) {
            if (indexes[k] == indexes[i] && checksums[k] != checksums[i] &&
                check_exceeds(CHECK_STATE, 1)) {
                fail("state: %s and %s differ at index %" PRIu64, hosts[k].name, hosts[i].name,
                     indexes[i]);
            }
        }
    }
}
