/* Implements the linearizability search described in sim_linear.h. It is a depth-first search over
 * pairs of (set of ordered operations, state of the key), and visits each pair once. Four
 * optimizations keep it small:
 *
 * - An operation that changes nothing (a read or a failed condition) is ordered as soon as it fits.
 *   Moving it earlier never invalidates an order.
 * - Among open operations with the same effect, only the earliest is tried.
 * - An open operation must be followed by an operation that depends on it. Otherwise it could be
 *   moved later, or omitted if an unconditional write or delete follows.
 * - Writes learn their index from reads, which fixes most of their order. */

#include "tests/sim/sim_linear.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

enum {
    HISTORY_INITIAL = 64,
    SEARCH_NODES_INITIAL = 256,
    BITS_PER_WORD = 64,
};

static const uint64_t LINEAR_OPEN = UINT64_MAX;

/* Groups of open operations, that is, of operations without a response. All open deletes form one
 * group, and all open writes that no client observed form another. Members of a group are
 * interchangeable except for their start time, so the search tries only the earliest. */
enum linear_group { LINEAR_ALONE = 0, LINEAR_OPEN_DELETE, LINEAR_OPEN_UNSEEN, LINEAR_GROUPS };

struct linear_operation {
    struct sim_linear_call call;
    struct sim_linear_response response;
    uint64_t start;
    uint64_t end; /* LINEAR_OPEN if there is no response */
    bool dropped;
    enum linear_group group; /* set while the operation's key is being checked */
};

struct sim_linear {
    struct linear_operation *operations; /* in call order */
    size_t count;
    size_t capacity;
    uint64_t moment;
};

/* --- the history --- */

struct sim_linear *sim_linear_new(void)
{
    return calloc(1, sizeof(struct sim_linear));
}

void sim_linear_free(struct sim_linear *history)
{
    if (history != NULL) {
        free(history->operations);
        free(history);
    }
}

size_t sim_linear_call(struct sim_linear *history, const struct sim_linear_call *call)
{
    if (history->count == history->capacity) {
        const size_t capacity = history->capacity == 0 ? HISTORY_INITIAL : history->capacity * 2;
        struct linear_operation *grown =
            realloc(history->operations, capacity * sizeof(*history->operations));
        if (grown == NULL) {
            return SIZE_MAX;
        }
        history->operations = grown;
        history->capacity = capacity;
    }
    history->operations[history->count] =
        (struct linear_operation){.call = *call, .start = ++history->moment, .end = LINEAR_OPEN};
    return history->count++;
}

void sim_linear_return(struct sim_linear *history, size_t operation,
                       const struct sim_linear_response *response)
{
    assert(operation < history->count);
    assert(history->operations[operation].end == LINEAR_OPEN);
    assert(!history->operations[operation].dropped);

    history->operations[operation].response = *response;
    history->operations[operation].end = ++history->moment;
}

void sim_linear_drop(struct sim_linear *history, size_t operation)
{
    assert(operation < history->count);
    assert(history->operations[operation].end == LINEAR_OPEN);

    history->operations[operation].dropped = true;
}

size_t sim_linear_count(const struct sim_linear *history)
{
    return history->count;
}

static bool linear_is_open(const struct linear_operation *operation)
{
    return operation->end == LINEAR_OPEN;
}

/* Returns true if the response says that the operation's condition failed. */
static bool linear_is_refused(const struct linear_operation *operation)
{
    switch (operation->call.kind) {
    case SIM_LINEAR_CAS_INDEX:
    case SIM_LINEAR_CAS_VALUE:
    case SIM_LINEAR_DELETE_CAS:
        return !linear_is_open(operation) && !operation->response.done;
    case SIM_LINEAR_READ:
    case SIM_LINEAR_WRITE:
    case SIM_LINEAR_DELETE:
        break;
    }
    return false;
}

static bool linear_writes(const struct linear_operation *operation)
{
    switch (operation->call.kind) {
    case SIM_LINEAR_WRITE:
        return true;
    case SIM_LINEAR_CAS_INDEX:
    case SIM_LINEAR_CAS_VALUE:
        return !linear_is_refused(operation);
    case SIM_LINEAR_READ:
    case SIM_LINEAR_DELETE:
    case SIM_LINEAR_DELETE_CAS:
        break;
    }
    return false;
}

/* --- preprocessing a key's operations --- */

/* The relevant operations on one key, in call order. */
struct linear_key {
    struct linear_operation *operations; /* copies of the history's operations */
    size_t count;
};

static size_t linear_writers_of(const struct linear_key *key, uint64_t value, size_t *last)
{
    size_t writers = 0;

    for (size_t i = 0; i < key->count; i++) {
        if (linear_writes(&key->operations[i]) && key->operations[i].call.value == value) {
            writers++;
            *last = i;
        }
    }
    return writers;
}

/* Infers a write's unknown index from a read of its value, if no other write has that value. */
static void linear_learn_indexes(struct linear_key *key)
{
    for (size_t i = 0; i < key->count; i++) {
        const struct linear_operation *read = &key->operations[i];
        size_t writer = 0;
        if (read->call.kind != SIM_LINEAR_READ || linear_is_open(read) || !read->response.found ||
            read->response.index == 0 ||
            linear_writers_of(key, read->response.value, &writer) != 1) {
            continue;
        }
        if (key->operations[writer].response.index == 0) {
            key->operations[writer].response.index = read->response.index;
        }
    }
}

static bool linear_index_known(const struct linear_key *key, uint64_t index)
{
    for (size_t i = 0; i < key->count; i++) {
        if (linear_writes(&key->operations[i]) && key->operations[i].response.index == index) {
            return true;
        }
    }
    return false;
}

/* Returns true if some client has observed the write: its ModifyIndex is known, or another
 * operation read or expected its value. */
static bool linear_is_seen(const struct linear_key *key, const struct linear_operation *write)
{
    if (write->response.index != 0) {
        return true;
    }
    for (size_t i = 0; i < key->count; i++) {
        const struct linear_operation *other = &key->operations[i];
        if (other->call.kind == SIM_LINEAR_READ && other->response.found &&
            other->response.value == write->call.value) {
            return true;
        }
        if (other->call.kind == SIM_LINEAR_CAS_VALUE && other->call.expected == write->call.value) {
            return true;
        }
    }
    return false;
}

/* Returns true if a write that no client observed might be needed to explain a response. Such a
 * write could have made a condition fail. It could also have produced an index that a CAS expects
 * and that no other write produced. */
static bool linear_unseen_matters(const struct linear_key *key)
{
    for (size_t i = 0; i < key->count; i++) {
        const struct linear_operation *operation = &key->operations[i];
        const bool by_index = operation->call.kind == SIM_LINEAR_CAS_INDEX ||
                              operation->call.kind == SIM_LINEAR_DELETE_CAS;
        if (linear_is_refused(operation) || (by_index && operation->call.expected != 0 &&
                                             !linear_index_known(key, operation->call.expected))) {
            return true;
        }
    }
    return false;
}

/* Prepares a key's operations for the search. Among the open operations (those without a response),
 * drops those that cannot explain any other operation's response, and groups the interchangeable
 * ones. */
static void linear_prepare(struct linear_key *key)
{
    linear_learn_indexes(key);
    const bool unseen_matters = linear_unseen_matters(key);
    for (size_t i = 0; i < key->count; i++) {
        struct linear_operation *operation = &key->operations[i];
        operation->dropped = false;
        if (!linear_is_open(operation)) {
            continue;
        }
        switch (operation->call.kind) {
        case SIM_LINEAR_READ:
            operation->dropped = true;
            break;
        case SIM_LINEAR_WRITE:
        case SIM_LINEAR_CAS_INDEX:
        case SIM_LINEAR_CAS_VALUE:
            if (!linear_is_seen(key, operation)) {
                operation->dropped = !unseen_matters;
                operation->group =
                    operation->call.kind == SIM_LINEAR_WRITE ? LINEAR_OPEN_UNSEEN : LINEAR_ALONE;
            }
            break;
        case SIM_LINEAR_DELETE:
            operation->group = LINEAR_OPEN_DELETE;
            break;
        case SIM_LINEAR_DELETE_CAS:
            break;
        }
    }
    size_t kept = 0;
    for (size_t i = 0; i < key->count; i++) {
        if (!key->operations[i].dropped) {
            key->operations[kept++] = key->operations[i];
        }
    }
    key->count = kept;
}

/* --- the sequential model of a key --- */

struct linear_state {
    uint64_t present;
    uint64_t value;
    uint64_t index; /* the key's ModifyIndex; 0 if unknown */
    uint64_t floor; /* highest index known so far; later changes must exceed it */
    /* 1 if the operation that the search placed last has no response, and no later operation
     * depends on its effect yet. */
    uint64_t open;
};

/* Returns true if the key could have `index`. An unknown index can be any value above `floor`. */
static bool linear_may_have_index(const struct linear_state *state, uint64_t index)
{
    if (state->present == 0) {
        return index == 0;
    }
    if (index == 0) {
        return false;
    }
    return state->index == 0 ? index > state->floor : state->index == index;
}

static bool linear_must_have_index(const struct linear_state *state, uint64_t index)
{
    return state->present == 0 ? index == 0 : state->index != 0 && state->index == index;
}

static bool linear_write(const struct linear_operation *operation, const struct linear_state *state,
                         struct linear_state *after)
{
    const uint64_t index = operation->response.index;

    if (index != 0 && index <= state->floor) {
        return false;
    }
    *after = (struct linear_state){
        .present = 1,
        .value = operation->call.value,
        .index = index,
        .floor = index != 0 ? index : state->floor,
    };
    return true;
}

static void linear_remove(const struct linear_state *state, struct linear_state *after)
{
    *after = (struct linear_state){.floor = state->floor};
}

static bool linear_read(const struct linear_operation *operation, const struct linear_state *state,
                        struct linear_state *after)
{
    const struct sim_linear_response *response = &operation->response;

    *after = *state;
    if (!response->found) {
        return state->present == 0;
    }
    if (state->present == 0 || state->value != response->value) {
        return false;
    }
    if (response->index == 0) {
        return true;
    }
    if (!linear_may_have_index(state, response->index)) {
        return false;
    }
    after->index = response->index;
    after->floor = response->index;
    return true;
}

static bool linear_cas(const struct linear_operation *operation, const struct linear_state *state,
                       struct linear_state *after)
{
    const uint64_t expected = operation->call.expected;
    const bool by_index = operation->call.kind != SIM_LINEAR_CAS_VALUE;
    const bool same_value = state->present != 0 && state->value == expected;

    if (linear_is_refused(operation)) {
        *after = *state;
        return by_index ? !linear_must_have_index(state, expected) : !same_value;
    }
    if (by_index ? !linear_may_have_index(state, expected) : !same_value) {
        return false;
    }
    return linear_write(operation, state, after);
}

static bool linear_delete_cas(const struct linear_operation *operation,
                              const struct linear_state *state, struct linear_state *after)
{
    if (linear_is_refused(operation)) {
        *after = *state;
        return state->present != 0 && !linear_must_have_index(state, operation->call.expected);
    }
    linear_remove(state, after);
    return state->present == 0 || linear_may_have_index(state, operation->call.expected);
}

/* Returns true if the operation could have happened in `state`, and stores the resulting state in
 * `*after`. An open operation (one without a response) qualifies only if it has an effect. */
static bool linear_apply(const struct linear_operation *operation, const struct linear_state *state,
                         struct linear_state *after)
{
    switch (operation->call.kind) {
    case SIM_LINEAR_READ:
        return linear_read(operation, state, after);
    case SIM_LINEAR_WRITE:
        return linear_write(operation, state, after);
    case SIM_LINEAR_CAS_INDEX:
    case SIM_LINEAR_CAS_VALUE:
        return linear_cas(operation, state, after);
    case SIM_LINEAR_DELETE:
        linear_remove(state, after);
        return !linear_is_open(operation) || state->present != 0;
    case SIM_LINEAR_DELETE_CAS:
        return linear_delete_cas(operation, state, after) &&
               (!linear_is_open(operation) || state->present != 0);
    }
    return false;
}

/* --- the search --- */

/* A search node consists of a struct linear_state followed by one bit per operation. The bit is set
 * once the search has placed that operation in the order. */
enum { STATE_WORDS = sizeof(struct linear_state) / sizeof(uint64_t) };

struct linear_search {
    const struct linear_key *key;
    size_t closed_count;
    size_t node_words;
    uint64_t *nodes;
    size_t node_count;
    size_t node_capacity;
    size_t nodes_max;
    size_t *stack; /* nodes still to expand; has node_capacity elements */
    size_t stack_count;
    size_t *table; /* open-addressing hash table of node numbers plus one */
    size_t table_capacity;
    uint64_t *scratch; /* space for one node */
    bool exhausted;    /* the search ran out of nodes or memory */
};

static size_t *linear_slot(const struct linear_search *search, const uint64_t *node)
{
    uint64_t hash = 0x9E3779B97F4A7C15U;

    for (size_t i = 0; i < search->node_words; i++) {
        hash = (hash ^ node[i]) * 0xBF58476D1CE4E5B9U;
        hash ^= hash >> 29;
    }
    size_t slot = (size_t)hash & (search->table_capacity - 1);
    while (search->table[slot] != 0 &&
           memcmp(search->nodes + (search->table[slot] - 1) * search->node_words, node,
                  search->node_words * sizeof(*node)) != 0) {
        slot = (slot + 1) & (search->table_capacity - 1);
    }
    return &search->table[slot];
}

/* Makes space for one more node. Returns false if it cannot. */
static bool linear_grow(struct linear_search *search)
{
    if (search->node_count < search->node_capacity) {
        return true;
    }
    size_t capacity = search->node_capacity == 0 ? SEARCH_NODES_INITIAL : search->node_capacity * 2;
    if (search->node_count == search->nodes_max) {
        return false;
    }
    uint64_t *nodes =
        realloc(search->nodes, capacity * search->node_words * sizeof(*search->nodes));
    if (nodes == NULL) {
        return false;
    }
    search->nodes = nodes;
    size_t *stack = realloc(search->stack, capacity * sizeof(*search->stack));
    if (stack == NULL) {
        return false;
    }
    search->stack = stack;
    size_t *table = calloc(capacity * 2, sizeof(*table));
    if (table == NULL) {
        return false;
    }
    free(search->table);
    search->table = table;
    search->table_capacity = capacity * 2;
    search->node_capacity = capacity;
    for (size_t i = 0; i < search->node_count; i++) {
        *linear_slot(search, search->nodes + i * search->node_words) = i + 1;
    }
    return true;
}

/* Pushes the node in search->scratch onto the stack of nodes to expand, unless the search has seen
 * an equal node before. */
static void linear_push(struct linear_search *search)
{
    if (search->node_count == search->nodes_max || !linear_grow(search)) {
        search->exhausted = true;
        return;
    }
    size_t *slot = linear_slot(search, search->scratch);
    if (*slot != 0) {
        return;
    }
    memcpy(search->nodes + search->node_count * search->node_words, search->scratch,
           search->node_words * sizeof(*search->scratch));
    search->stack[search->stack_count++] = search->node_count;
    search->node_count++;
    *slot = search->node_count;
}

static bool linear_taken(const uint64_t *node, size_t operation)
{
    return (node[STATE_WORDS + operation / BITS_PER_WORD] >> (operation % BITS_PER_WORD) & 1) != 0;
}

static void linear_take(uint64_t *node, size_t operation)
{
    node[STATE_WORDS + operation / BITS_PER_WORD] |= (uint64_t)1 << (operation % BITS_PER_WORD);
}

static bool linear_is_idle(const struct linear_operation *operation,
                           const struct linear_state *state, const struct linear_state *after)
{
    return (operation->call.kind == SIM_LINEAR_READ || linear_is_refused(operation)) &&
           memcmp(state, after, sizeof(*state)) == 0;
}

static bool linear_is_unconditional(const struct linear_operation *operation)
{
    return operation->call.kind == SIM_LINEAR_WRITE || operation->call.kind == SIM_LINEAR_DELETE;
}

/* Expands a search node, which is a partial order of the operations. Operations that change nothing
 * are appended to the order in `node` itself. Then a new node is pushed for each operation that
 * could come next. Operations without a response are pushed first and thus explored last, because
 * most of them are not needed to explain the history. */
static void linear_expand(struct linear_search *search, uint64_t *node)
{
    const struct linear_key *key = search->key;
    struct linear_state state;
    uint64_t first_end = LINEAR_OPEN;
    struct linear_state after;
    size_t count = 0;
    bool again = true;

    memcpy(&state, node, sizeof(state));
    bool needed = state.open != 0;
    state.open = 0;
    while (again) {
        again = false;
        first_end = LINEAR_OPEN;
        /* Find the operations that could be placed next. An operation cannot be next if another
         * one, which has not been placed yet, ended before it started. */
        for (count = 0; count < key->count && key->operations[count].start < first_end; count++) {
            const struct linear_operation *operation = &key->operations[count];
            if (linear_taken(node, count)) {
                continue;
            }
            if (!linear_is_open(operation) && linear_apply(operation, &state, &after) &&
                linear_is_idle(operation, &state, &after)) {
                linear_take(node, count);
                needed = false;
                again = true;
            } else if (operation->end < first_end) {
                first_end = operation->end;
            }
        }
    }
    for (int closed = 0; closed <= 1; closed++) {
        bool tried[LINEAR_GROUPS] = {false};
        for (size_t i = 0; i < count; i++) {
            const struct linear_operation *operation = &key->operations[i];
            if (linear_taken(node, i) || linear_is_open(operation) == (closed != 0) ||
                tried[operation->group] || (needed && linear_is_unconditional(operation))) {
                continue;
            }
            tried[operation->group] = operation->group != LINEAR_ALONE;
            if (linear_apply(operation, &state, &after)) {
                after.open = linear_is_open(operation) ? 1 : 0;
                memcpy(search->scratch, node, search->node_words * sizeof(*node));
                memcpy(search->scratch, &after, sizeof(after));
                linear_take(search->scratch, i);
                linear_push(search);
            }
        }
    }
}

static bool linear_is_explained(const struct linear_search *search, const uint64_t *node)
{
    for (size_t i = 0; i < search->key->count; i++) {
        if (!linear_is_open(&search->key->operations[i]) && !linear_taken(node, i)) {
            return false;
        }
    }
    return true;
}

static enum sim_linear_outcome linear_search_run(struct linear_search *search)
{
    uint64_t *node = calloc(search->node_words, sizeof(*node));
    enum sim_linear_outcome result = SIM_LINEAR_NO;

    search->scratch = calloc(search->node_words, sizeof(*search->scratch));
    if (node == NULL || search->scratch == NULL) {
        free(node);
        return SIM_LINEAR_UNDECIDED;
    }
    linear_push(search); /* Start with an absent key and no ordered operations. */
    while (search->stack_count > 0 && result == SIM_LINEAR_NO) {
        const size_t number = search->stack[--search->stack_count];
        /* Expand a copy of the node. Expanding modifies the node, whereas the stored one is a hash
         * table key and must not change. The array of nodes may also be reallocated. */
        memcpy(node, search->nodes + number * search->node_words,
               search->node_words * sizeof(*node));
        linear_expand(search, node);
        if (linear_is_explained(search, node)) {
            result = SIM_LINEAR_YES;
        }
    }
    if (result == SIM_LINEAR_NO && search->exhausted) {
        result = SIM_LINEAR_UNDECIDED;
    }
    free(node);
    return result;
}

static enum sim_linear_outcome linear_evaluate(struct linear_key *key, size_t states_max,
                                               uint64_t *states)
{
    linear_prepare(key);
    struct linear_search search = {
        .key = key,
        .nodes_max = states_max,
        .node_words = STATE_WORDS + (key->count + BITS_PER_WORD - 1) / BITS_PER_WORD,
    };
    const enum sim_linear_outcome result = linear_search_run(&search);
    *states += search.node_count;
    free(search.nodes);
    free(search.stack);
    free(search.table);
    free(search.scratch);
    return result;
}

/* --- all keys --- */

static int linear_compare(const void *a, const void *b)
{
    const struct linear_operation *left = a;
    const struct linear_operation *right = b;

    if (left->call.key != right->call.key) {
        return left->call.key < right->call.key ? -1 : 1;
    }
    return left->start < right->start ? -1 : left->start > right->start ? 1 : 0;
}

struct sim_linear_result sim_linear_check(const struct sim_linear *history, size_t states_max)
{
    struct sim_linear_result result = {.result = SIM_LINEAR_YES};
    size_t count = 0;

    struct linear_operation *sorted = calloc(history->count + 1, sizeof(*sorted));
    if (sorted == NULL) {
        return (struct sim_linear_result){.result = SIM_LINEAR_UNDECIDED};
    }
    for (size_t i = 0; i < history->count; i++) {
        if (!history->operations[i].dropped) {
            sorted[count++] = history->operations[i];
        }
    }
    qsort(sorted, count, sizeof(*sorted), linear_compare);
    for (size_t first = 0; first < count && result.result != SIM_LINEAR_NO;) {
        size_t end = first + 1;
        while (end < count && sorted[end].call.key == sorted[first].call.key) {
            end++;
        }
        struct linear_key key = {sorted + first, end - first};
        const uint64_t name = sorted[first].call.key;
        const enum sim_linear_outcome outcome = linear_evaluate(&key, states_max, &result.states);
        if (outcome == SIM_LINEAR_NO ||
            (outcome == SIM_LINEAR_UNDECIDED && result.result == SIM_LINEAR_YES)) {
            result.result = outcome;
            result.key = name;
        }
        first = end;
    }
    free(sorted);
    return result;
}

/* --- printing --- */

static void linear_print_response(const struct linear_operation *operation, FILE *out)
{
    const struct sim_linear_response *response = &operation->response;

    if (linear_is_open(operation)) {
        fputs("unknown", out);
    } else if (operation->call.kind == SIM_LINEAR_READ && !response->found) {
        fputs("absent", out);
    } else if (operation->call.kind == SIM_LINEAR_READ) {
        fprintf(out, "%" PRIu64 " index %" PRIu64, response->value, response->index);
    } else if (linear_is_refused(operation)) {
        fputs("refused", out);
    } else {
        fprintf(out, "done index %" PRIu64, response->index);
    }
}

void sim_linear_print(const struct sim_linear *history, uint64_t key, FILE *out)
{
    static const char *const words[] = {"",          "read",   "write",     "cas-index",
                                        "cas-value", "delete", "delete-cas"};

    for (size_t i = 0; i < history->count; i++) {
        const struct linear_operation *operation = &history->operations[i];
        const struct sim_linear_call *call = &operation->call;
        if (call->key != key || operation->dropped) {
            continue;
        }
        fprintf(out, "%6" PRIu64 "..", operation->start);
        if (linear_is_open(operation)) {
            fputs("      ", out);
        } else {
            fprintf(out, "%-6" PRIu64, operation->end);
        }
        fprintf(out, " client %" PRIu64 " %s value %" PRIu64 " expected %" PRIu64 ": ",
                call->client, words[call->kind], call->value, call->expected);
        linear_print_response(operation, out);
        fputc('\n', out);
    }
}
