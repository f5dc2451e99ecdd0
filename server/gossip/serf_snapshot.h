#ifndef SERVER_GOSSIP_SERF_SNAPSHOT_H
#define SERVER_GOSSIP_SERF_SNAPSHOT_H

/* Parses the format of serf/local.snapshot and serf/remote.snapshot. Each line records one event.
 * Consul appends to the file, so a member can appear several times. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"
#include "kv/util/uuid.h"

/* Only Proconsul writes these lines. Consul takes them for comments. */
#define SERF_SERVER_PREFIX "# server: "
#define SERF_PEER_PREFIX "# peer: "
#define SERF_CLUSTER_PREFIX "# cluster: "
#define SERF_NEIGHBOR_PREFIX "# neighbor: "
#define SERF_SCOPE_PREFIX "# patroni: "
#define SERF_SCOPES_KNOWN "# patroni-known"
#define SERF_SELF_PREFIX "# self: "

enum serf_record_kind {
    SERF_RECORD_OTHER,       /* An unknown or invalid line. */
    SERF_RECORD_ALIVE,       /* "alive: NAME IP:PORT" */
    SERF_RECORD_NOT_ALIVE,   /* "not-alive: NAME" */
    SERF_RECORD_LEAVE,       /* "leave": this node has left the pool. */
    SERF_RECORD_EVENT_CLOCK, /* "event-clock: TIME": the Lamport time of the last user event. */
    SERF_RECORD_SERVER, /* "# server: ID NAME IP PORT": a Proconsul server and its server port. */
    SERF_RECORD_PEER,   /* "# peer: ID NAME IP PORT": the same, from the Raft configuration. */
    /* "# cluster: ID HASH": a client agent's cluster, and a hash of its join addresses. */
    SERF_RECORD_CLUSTER,
    SERF_RECORD_NEIGHBOR, /* "# neighbor: ID": another cluster that a client agent has met. */
    /* "# patroni: NAME": the scope of a Patroni member that a client agent serves. */
    SERF_RECORD_SCOPE,
    SERF_RECORD_SCOPES_KNOWN, /* "# patroni-known": those lines are complete. */
    SERF_RECORD_SELF, /* "# self: IP": the address under which this node has met the others. */
};

/* One line. The slices borrow from the text, and are not validated. */
struct serf_record {
    enum serf_record_kind kind;
    struct slice name; /* It may contain spaces. */
    struct slice address;
    uint64_t time;
    uint64_t hash;
    struct uuid id;
    uint16_t port;
};

/* Removes the first line from `*text` and parses it. Returns false if `*text` is empty. */
bool serf_snapshot_next(struct slice *text, struct serf_record *out);

#endif
