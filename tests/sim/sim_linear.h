#ifndef TESTS_SIM_SIM_LINEAR_H
#define TESTS_SIM_SIM_LINEAR_H

/* Checks whether a history of key operations is linearizable, that is, whether each operation can
 * be assigned a moment between its call and its return such that all responses are explained. It
 * uses Wing and Gong's search with Lowe's cache of visited states ("Testing for linearizability",
 * 2017), and checks each key separately.
 *
 * To record a history, call sim_linear_call() when a client sends a request. Then call
 * sim_linear_return() with the response, or sim_linear_drop() if the request certainly had no
 * effect. If neither is called, the operation stays open: it may take effect at any later time or
 * never. The order of these calls defines real time. Record each retry as a new operation.
 *
 * A key is either absent or has a value and a ModifyIndex. Every write to a key must use a unique
 * value, because the checker matches reads to writes by value. That is also how it infers an index
 * that the writer did not learn.
 *
 * Record a granted lock acquisition or release as a write, and drop a refused one. Record a
 * session's expiry as an open write or delete, called at the earliest time that it could happen. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

enum sim_linear_kind {
    SIM_LINEAR_READ = 1,
    SIM_LINEAR_WRITE,
    SIM_LINEAR_CAS_INDEX,  /* write if the key has index `expected`; 0 means absent */
    SIM_LINEAR_CAS_VALUE,  /* write if the key has value `expected` */
    SIM_LINEAR_DELETE,     /* also succeeds if the key is absent */
    SIM_LINEAR_DELETE_CAS, /* delete if the key has index `expected` or is absent */
};

/* A request. `value` is the value that a write or CAS stores. */
struct sim_linear_call {
    enum sim_linear_kind kind;
    uint64_t key;
    uint64_t client; /* used only for printing */
    uint64_t value;
    uint64_t expected;
};

/* A response. */
struct sim_linear_response {
    bool found;     /* for a read, whether the key exists */
    uint64_t value; /* for a read, the value that was found */
    /* The key's index as returned by a read or set by a successful write; 0 if not reported. */
    uint64_t index;
    bool done; /* for conditional operations, whether the condition held */
};

enum sim_linear_outcome {
    SIM_LINEAR_YES = 1,
    SIM_LINEAR_NO,
    SIM_LINEAR_UNDECIDED, /* the search ran out of states or memory */
};

struct sim_linear_result {
    enum sim_linear_outcome result;
    uint64_t key;    /* the key that is not linearizable or is undecided */
    uint64_t states; /* total states visited for all keys */
};

struct sim_linear; /* a history of operations */

/* Returns an empty history, or NULL if memory runs out. Free it with sim_linear_free. */
struct sim_linear *sim_linear_new(void);
/* Frees a history. Accepts NULL. */
void sim_linear_free(struct sim_linear *history);

/* Records a request. Returns the operation's number, or SIZE_MAX if memory runs out. */
size_t sim_linear_call(struct sim_linear *history, const struct sim_linear_call *call);
/* Records the response to an open operation. Cannot fail. */
void sim_linear_return(struct sim_linear *history, size_t operation,
                       const struct sim_linear_response *response);
/* Excludes an open operation that is known to have had no effect. Cannot fail. */
void sim_linear_drop(struct sim_linear *history, size_t operation);
/* Returns the number of recorded operations, including dropped ones. */
size_t sim_linear_count(const struct sim_linear *history);

/* Checks all keys. Reports the first key that is not linearizable, or else the first undecided one.
 * A key is undecided if memory runs out or it needs more than `states_max` states. A state takes
 * about 100 bytes, or more for a key with many hundreds of operations. */
struct sim_linear_result sim_linear_check(const struct sim_linear *history, size_t states_max);
/* Prints the operations on `key` in call order, one per line. */
void sim_linear_print(const struct sim_linear *history, uint64_t key, FILE *out);

#endif
