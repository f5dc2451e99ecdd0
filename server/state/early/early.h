#ifndef SERVER_STATE_EARLY_EARLY_H
#define SERVER_STATE_EARLY_EARLY_H

/* The part of early failover that depends only on the replicated state: the conditions in a Patroni
 * cluster's keys, the record that says whether the rule is armed, and the command that ends the
 * primary's session (docs/reference/early-failover.md).
 *
 * All functions are deterministic. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/primary.h"
#include "server/state/primary/primary_write.h"

enum {
    /* The range of the delay that a cluster may configure. */
    EARLY_DELAY_MS_MIN = 3 * 1000,
    EARLY_DELAY_MS_MAX = 600 * 1000,
    EARLY_CLUSTERS_MAX = 128,    /* Further clusters wait for the TTL. This bounds the probes. */
    EARLY_STANDBYS_MAX = 8,      /* A cluster with more synchronous standbys waits for the TTL. */
    EARLY_LIST_BYTES_MAX = 1023, /* So does one whose "sync" key has a longer list of them. */
    EARLY_NAME_BYTES_MAX = 255,  /* A standby on a node with a longer name is no successor. */
    EARLY_PORTS = 2,             /* PostgreSQL and Patroni's REST API, in that order. */
    EARLY_WAIT_MS_MAX = 3000,    /* the longest result of early_node_wait_ms */
};

/* Why a cluster's lock cannot end early. If several reasons apply, the first one is reported. */
enum early_reason {
    EARLY_READY, /* No condition is missing. */
    EARLY_OFF,
    EARLY_BAD_CONFIG,
    EARLY_BAD_DELAY,
    EARLY_ASYNCHRONOUS,
    EARLY_QUORUM,
    EARLY_LOCAL_COMMIT,
    EARLY_PAUSED,
    EARLY_STANDBY_CLUSTER,
    EARLY_RACE_BACKOFF,
    EARLY_FAILOVER_KEY,
    EARLY_NO_PRIMARY,
    EARLY_CITUS,
    EARLY_UNTIED,
    EARLY_ADDRESS,
    EARLY_NO_SYNC,
    EARLY_NO_SUCCESSOR,
    EARLY_NO_AGENT,
    EARLY_OLD_PATRONI,
    /* Only early_status reports the remaining reasons. */
    EARLY_FORBIDDEN,
    EARLY_PENDING,
    EARLY_NO_RESPONSE,
    EARLY_UNREACHED,
    EARLY_UNFENCED,
    EARLY_RETAKEN,
    EARLY_REASONS
};

/* What a prober needs to know about a primary. */
struct early_target {
    /* Identifies the session, the host and the ports, the member's newest session, the versions
     * of the keys "sync" and "config", and from FEATURE_LEVEL_1_3 on the lock. All evidence refers
     * to this number, so a change of any of these voids it. It is never 0. */
    uint64_t id;
    char host[PRIMARY_ADDRESS_BYTES_MAX + 1];
    uint16_t ports[EARLY_PORTS];
    bool https;                              /* The REST API uses TLS. */
    char standbys[EARLY_LIST_BYTES_MAX + 1]; /* the list in the "sync" key */
};

/* What a cluster's keys say about early failover. The fields after `delay_ms` are valid only with
 * EARLY_READY, and with EARLY_NO_SUCCESSOR if the cluster's record has the target's ID. */
struct early_plan {
    enum early_reason reason;
    uint32_t delay_ms; /* 0 unless the configuration has a valid delay */
    struct early_target target;
    struct uuid session;
    uint64_t session_ttl_ms;
    uint64_t lock_index;    /* the CreateIndex of the leader key */
    uint64_t written_index; /* the highest ModifyIndex of the keys that the primary writes */
    uint64_t holder;        /* early_prober_of the node of the primary's instance */
    /* That node's name, or empty unless its agent runs on the primary's host. */
    char holder_node[EARLY_NAME_BYTES_MAX + 1];
    /* The Patroni of each standby below has restarted at this index or later. 0 if one has not. */
    uint64_t restart_index;
    /* The nodes of the synchronous standbys that may be promoted. EARLY_READY needs one. */
    size_t standby_count;
    char standbys[EARLY_STANDBYS_MAX][EARLY_NAME_BYTES_MAX + 1];
};

/* Returns true if the cluster's configuration mentions early failover. This is much cheaper than
 * early_inspect, which reports EARLY_OFF for every other cluster. */
bool early_is_wanted(struct store_txn *txn, struct slice leader_key);
/* Tests the conditions in the keys of the cluster with this leader key, and fills `*out`. A store
 * error can hide an obstacle, so even EARLY_READY counts only with store_ok. */
void early_inspect(struct store_txn *txn, struct slice leader_key, struct early_plan *out);
/* Returns for how long after the loss of the cluster's leader key the members on `node` can only
 * wait for its next holder, in milliseconds. Returns 0 if the key exists, or if they need to see
 * that it is missing. This does not depend on the setting for early failover. */
uint32_t early_node_wait_ms(struct store_txn *txn, struct slice leader_key, struct slice node);

/* --- the record of a cluster --- */

/* The values appear in commands and records, so they must not change. */
enum early_phase {
    EARLY_PHASE_NONE,      /* The cluster has no record. */
    EARLY_PHASE_FORBIDDEN, /* The server `detail` has allow_early_failover = false. */
    EARLY_PHASE_ASKING,    /* The server `detail` has not reported that setting. */
    EARLY_PHASE_IDLE,      /* All servers allow the rule, but the keys lack a condition. */
    EARLY_PHASE_SILENT,    /* The prober `detail` does not report. */
    EARLY_PHASE_UNREACHED, /* The prober `detail` has not reached the primary. */
    EARLY_PHASE_ARMED,
    EARLY_PHASE_UNFENCED, /* The standby's agent `detail` has not observed the fence. */
    EARLY_PHASE_RETAKEN,  /* The primary has recently lost the lock and taken it again. */
    EARLY_PHASES
};

/* The Raft leader keeps one record for each cluster that has turned the rule on. It is the only
 * way in which the other servers and the agents learn that they are to probe. */
struct early_record {
    struct slice leader_key;
    enum early_phase phase;
    uint64_t target_id; /* the primary to which the phase refers, or 0 */
    struct slice detail;
};

/* Returns true if all servers allow the rule in this phase. Nothing is probed otherwise. */
static inline bool early_is_allowed(enum early_phase phase)
{
    return phase >= EARLY_PHASE_IDLE;
}

/* Appends the encoded record to `out`, and sets out->failed if memory runs out. */
void early_record_encode(struct buffer *out, const struct early_record *record);
/* Decodes a record, which borrows from `bytes`. Returns false if it is malformed. */
bool early_record_decode(struct slice bytes, struct early_record *out);
/* Returns a cluster's record, which borrows from the transaction. A missing record is returned with
 * EARLY_PHASE_NONE. */
struct early_record early_record_get(struct store_txn *txn, struct slice leader_key);
/* Stores a record, or deletes it for EARLY_PHASE_NONE, and wakes the agents of the cluster. The
 * record must not borrow from the store. */
void early_record_apply(const struct primary_write *write, const struct early_record *record);
/* Returns the flags of `tie` that its agent is to receive: tie->flags, and those that are never
 * stored. */
unsigned early_agent_flags(struct store_txn *txn, const struct primary_tie *tie);

struct early_status {
    enum early_reason reason; /* EARLY_READY means that the rule is armed. */
    uint32_t delay_ms;
    struct slice detail; /* the server or node that the reason concerns, or empty */
};
/* Combines early_inspect with the cluster's record. The detail borrows from the transaction. */
struct early_status early_status(struct store_txn *txn, struct slice leader_key);

/* --- ending the session --- */

/* The Raft leader's decision to end a primary's session, and the state on which it was based. */
struct early_end {
    struct slice leader_key;
    uint64_t term; /* Only the leader of this term has seen that the session was not renewed. */
    uint64_t target_id;
    uint64_t written_index;
    uint32_t delay_ms;
    struct slice standby; /* the node of a successor that could not reach the primary */
};
/* Tests all conditions again, for a command that is applied in `term`. If they hold, gives the
 * cluster's "sync" key a new ModifyIndex and returns the session, which the caller must then end in
 * the same transaction. Otherwise changes nothing and returns zero.
 *
 * The new index is what prevents the loss of commits. The old primary stops waiting for a standby
 * only after a check-and-set of that key, and that write needs no lock. */
struct uuid early_end_apply(const struct primary_write *write, uint64_t term,
                            const struct early_end *end);

/* --- what the probers exchange --- */

/* What a prober is asked to do. Without any duty, it only makes sure that it reaches each port. */
enum early_duty {
    EARLY_DUTY_CONNECT = 1, /* Keep connecting to the ports. */
    EARLY_DUTY_OBSERVE = 2, /* Keep asking the REST API whether the primary is fenced. */
};

#define EARLY_NEVER UINT32_MAX /* the age of something that has not happened */

/* Returns the age of an event at `at_ms`, or EARLY_NEVER if that time is 0 or too long ago. */
static inline uint32_t early_ago_ms(uint64_t at_ms, uint64_t now_ms)
{
    if (at_ms == 0 || now_ms - at_ms > EARLY_NEVER) {
        return EARLY_NEVER;
    }
    return (uint32_t)(now_ms - at_ms);
}

/* One prober's view of a primary. */
struct early_report {
    uint64_t target_id;
    uint64_t prober; /* a server's Raft ID, or the result of early_prober_of */
    bool reached;    /* Each port has accepted a connection from this prober at least once. */
    /* For how long no port has accepted a connection, although the prober has kept trying. */
    uint32_t silent_ms;
    uint32_t alive_ago_ms;  /* the age of the last sign of life that the prober knows of */
    uint32_t fenced_ago_ms; /* the age of its observation that the primary is fenced */
    uint32_t age_ms;        /* how long ago the other fields were true */
};

/* Returns the number that identifies the agent of `node` as a prober. */
uint64_t early_prober_of(struct slice node);
/* Each early_*_put function appends to `out`, and sets out->failed if memory runs out. Each
 * early_*_next function reads one item, and returns false at the end or if the input is malformed.
 * reader_done then tells which. */
void early_report_put(struct buffer *out, const struct early_report *report);
bool early_report_next(struct reader *reader, struct early_report *out);
void early_target_put(struct buffer *out, const struct early_target *target);
bool early_target_next(struct reader *reader, struct early_target *out);

#endif
