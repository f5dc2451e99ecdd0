#ifndef SERVER_STATE_COMMANDS_STATE_LIMIT_H
#define SERVER_STATE_COMMANDS_STATE_LIMIT_H

/* The size limit of the replicated state. The leader writes it into the log, and every server
 * compares it with the logical size (store_size_get). All servers therefore refuse the same
 * commands. A restore does not change the limit.
 *
 * A command that does not enlarge the state is never refused. Neither is one for which
 * command_grows is false. The last part of the limit is a reserve. Its first half is open to
 * updates of existing catalog and ACL records, and all of it to Patroni (command_serves_patroni).
 * Three quarters of it are open to all ACL changes, each Patroni cluster has
 * an allowance, and the records of a restore count apart from the state that they will replace.
 *
 * These rules must not change without a new feature level. */

#include "kv/store.h"

enum {
    /* The reserve is this fraction of the limit, */
    STATE_RESERVE_DIVISOR = 8,
    /* but at most this many bytes. */
    STATE_RESERVE_BYTES_MAX = 32 * 1024 * 1024,
    /* Maximum size of a command that may use Patroni's part of the reserve. */
    STATE_PATRONI_COMMAND_BYTES_MAX = 64 * 1024,
    /* A Patroni cluster whose keys take more than this fraction of the reserve, or this size, */
    STATE_CLUSTER_DIVISOR = 4,
    STATE_CLUSTER_BYTES_MAX = 1024 * 1024,
    /* may use the reserve only for commands of this size, which suffice for a failover, */
    STATE_CLUSTER_COMMAND_BYTES_MAX = 2 * 1024,
    /* and only while its member keys alone stay within that allowance. A session may use the
     * reserve for this many locks: a member key and a leader key. */
    STATE_SESSION_LOCKS_MAX = 2,
    /* On each node, a cluster's sessions may take this fraction of its allowance, and so may its
     * instances with their checks. */
    STATE_NODE_DIVISOR = 4,
    /* A client's command enlarges the state by at most this multiple of its size, */
    STATE_GROWTH_FACTOR = 128,
    /* plus this many bytes. Each operation of a transaction counts as a command. */
    STATE_GROWTH_EXTRA_BYTES = 80 * 1024,
};

#define STATE_LIMIT_MESSAGE                                                                        \
    "no space left for the state: delete unused keys or raise limits.state_max_size"

struct state_size {
    uint64_t bytes;       /* The logical size, or 0 if no limit is stored. */
    uint64_t limit_bytes; /* 0 if no limit is stored. */
    /* The size at which the reserve begins. It is above state_reserve_start if the state was
     * already larger than that when the limit was set. */
    uint64_t reserve_from_bytes;
};
/* Returns the size of the state and its limit. */
struct state_size state_size_get(struct store_txn *txn);
/* Returns the size in bytes above which ordinary writes are refused. */
uint64_t state_reserve_start(uint64_t limit_bytes);
/* Stores the limit, which must not be 0. The first call reads the whole state. */
void state_limit_set(struct store_txn *txn, uint64_t limit_bytes);
/* Moves the reserve to the current size, if that is higher. */
void state_reserve_renew(struct store_txn *txn);

/* The state before a command, for deciding whether the command fits. */
struct state_growth {
    bool near_limit; /* The command might not fit. The other fields are valid only then. */
    struct slice command;
    struct state_size before;
    uint64_t records; /* The number of catalog and ACL records. */
};
struct command;
/* Measures the state before the valid `command` is applied. The result borrows `command`. */
struct state_growth state_growth_begin(struct store_txn *txn, struct slice command);
/* Returns true if the command, which has just been applied, may stay. The caller must roll it back
 * otherwise. Call it only if growth->near_limit is set. */
bool state_growth_fits(const struct state_growth *growth, struct store_txn *txn,
                       const struct command *command);

#endif
