#ifndef SERVER_STATE_COMMANDS_COMMAND_COST_H
#define SERVER_STATE_COMMANDS_COMMAND_COST_H

/* Estimates the work of a command before it is proposed. Nothing here affects how a
 * command is applied, so the rules need no feature level. command_cost.c has the worst
 * cost of each command. */

#include <stdint.h>

#include "kv/store.h"

/* The unit of cost is one operation of the store (struct store_work). */
enum {
    COMMAND_COST_BYTES = 512,   /* Reading or writing this many bytes costs one more. */
    COMMAND_COST_PER_MS = 2000, /* Roughly what a server applies in a millisecond. */
    COMMAND_COST_MAX = 500000,  /* The highest estimate. */
};

/* Returns the cost of work that has been done. */
static inline uint64_t command_cost_of_work(struct store_work work)
{
    return work.operations + work.bytes / COMMAND_COST_BYTES;
}

/* Estimates the cost of applying a command, which may be wrapped, to the state in `txn`. It reads
 * about a thousand records at most, and none for an ordinary key. It does not foresee the locks of
 * the sessions that a check ends, or Patroni's ties, so correct it with
 * command_result.cost. A failed transaction gives a low estimate. */
uint64_t command_cost(struct store_txn *txn, struct slice command);

#endif
