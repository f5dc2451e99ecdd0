#ifndef SERVER_CONSENSUS_MEMBERSHIP_REMOVED_SERVERS_H
#define SERVER_CONSENSUS_MEMBERSHIP_REMOVED_SERVERS_H

/* The list of servers that were removed from the Raft configuration and may still return. Such a
 * server holds the feature level down, because it may run an older version.
 *
 * The list cannot be in the Raft log, because the previous version could not apply it. Each server
 * therefore keeps its own, and merges those of the others into it. The result of merging does not
 * depend on the order. This module does no I/O, and times are Unix time in milliseconds. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/net/link.h"

enum {
    /* A removed server counts for this long. Serf remembers a member that left equally long. */
    REMOVED_SERVER_COUNTS_MS = 24 * 3600 * 1000,
    /* The most servers in the list. Beyond that, the earliest removal is forgotten. */
    REMOVED_SERVERS_MAX = 64,
    REMOVED_SERVERS_BYTES_MAX = REMOVED_SERVERS_MAX * 512, /* bounds the encoded list */
};

struct removed_server {
    struct uuid node_id;
    char name[LINK_NAME_BYTES_MAX];
    char address[CONSENSUS_ADDRESS_BYTES]; /* "ip:port" */
    /* Orders the records of a server that was removed more than once. It is the index of the last
     * configuration that is known to contain the server. If an operator removed the server, it is
     * the index of the configuration at that time. */
    raft_index index;
    uint64_t until_ms; /* The server counts until then. 0 if an operator removed it. */
};

/* Initialize it to zero. Expired records stay, so that a removal is not counted a second time. */
struct removed_servers {
    struct removed_server servers[REMOVED_SERVERS_MAX];
    size_t count;
};

/* Copies `server` into the list, unless the list has a record of that server with a higher index,
 * or with the same index and an earlier end. Returns true if the list changed. */
bool removed_servers_add(struct removed_servers *list, const struct removed_server *server);
/* Appends the list to `out`. Sets out->failed if memory runs out. */
void removed_servers_encode(struct buffer *out, const struct removed_servers *list);
/* Adds the records of an encoded list, which is not trusted. No record is made to count for longer
 * than REMOVED_SERVER_COUNTS_MS from `now_ms`, whatever its author's clock said. Returns false,
 * and changes nothing, if `bytes` is malformed. Otherwise sets `*changed`. */
bool removed_servers_merge(struct removed_servers *list, struct slice bytes, uint64_t now_ms,
                           bool *changed);

#endif
