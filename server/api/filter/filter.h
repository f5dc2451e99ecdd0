#ifndef SERVER_API_FILTER_FILTER_H
#define SERVER_API_FILTER_FILTER_H

/* Parses Consul's filter expressions (?filter=) and evaluates them against catalog records. The
 * module does no I/O. An example:
 *
 *   Meta.role == db and not (Port != 5432 or "v1" in Tags) or Checks.Output matches "lag [0-9]+"
 *
 * The operators in order of precedence are not, and, or. Selectors name fields of the response, as
 * listed in Consul's documentation. A selector that passes through a list, such as Checks.Status,
 * matches if any element does.
 *
 * If a map lacks the selected key, == and "in" are false and all other comparisons are true, as
 * observed in Consul 1.8. A field that the response omits counts as empty, 0 or false. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/catalog/catalog.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum {
    FILTER_BYTES_MAX = 16 * 1024, /* Maximum length of a filter expression. */
    FILTER_MATCHES_MAX = 128,     /* Maximum number of comparisons in a filter expression. */
    /* Maximum number of open parentheses and pending operators at any point in a filter
     * expression. */
    FILTER_DEPTH_MAX = 64,
    FILTER_COMPONENTS_MAX = 8, /* Maximum number of components in a filter selector. */
    /* Maximum total number of instructions ("steps" in regex.h) in a filter's compiled regular
     * expressions. */
    FILTER_STEPS_MAX = 1024,
    /* Maximum work of a filter on one record, in the units of regex_matches_within. A record is
     * tested without a break, so this bounds a step of the event loop. */
    FILTER_RECORD_WORK_MAX = 4 * 1024 * 1024,
    /* Maximum work of a filter on one listing, which holds a store snapshot meanwhile. */
    FILTER_LISTING_WORK_MAX = 512 * 1024 * 1024,
};

/* The kind of object that is filtered. It determines the valid selectors. */
enum filter_kind {
    FILTER_NODE,         /* catalog/nodes */
    FILTER_NODE_SERVICE, /* catalog/node, catalog/node-services, agent/services */
    FILTER_INSTANCE,     /* catalog/service */
    FILTER_CHECK,        /* health/node, health/checks, health/state, agent/checks */
    FILTER_HEALTH,       /* health/service */
    FILTER_MEMBER,       /* agent/members */
    FILTER_PATRONI,      /* operator/patroni */
};

/* A Patroni cluster. `json` is parsed only for selectors other than LeaderKey and Status. */
struct filter_patroni {
    struct slice leader_key, status, json;
};

/* The object that a filter tests. Only the parts that belong to the filter's kind must be set, and
 * all of them are borrowed. */
struct filter_record {
    const struct catalog_node *node;       /* FILTER_NODE, FILTER_INSTANCE and FILTER_HEALTH */
    const struct catalog_service *service; /* FILTER_NODE_SERVICE, FILTER_INSTANCE, FILTER_HEALTH */
    const struct catalog_check *checks;    /* one for FILTER_CHECK, a list for FILTER_HEALTH */
    size_t check_count;
    const json_t *member;                 /* FILTER_MEMBER: the object as agent/members shows it */
    const struct filter_patroni *patroni; /* FILTER_PATRONI */
};

struct filter;

/* Parses `expression`, which is borrowed for the call. The caller frees the result with
 * filter_free(). Returns NULL and fills `err` if the expression is invalid or exceeds a limit, or
 * if memory runs out. Syntax errors use Consul's messages, with the position as "line:column
 * (offset)" but without the list of expected tokens. */
struct filter *filter_new(enum filter_kind kind, struct slice expression, struct errmsg *err);
/* Frees a filter and its compiled regular expressions. Accepts NULL. */
void filter_free(struct filter *filter);
/* Returns the approximate memory that the filter holds, in bytes. */
size_t filter_bytes(const struct filter *filter);
/* Returns whether a filter of kind FILTER_HEALTH looks at the checks. If it does not, the caller
 * can test an instance before reading them. */
bool filter_selects_checks(const struct filter *filter);
/* Returns whether `record` satisfies the filter. Once the filter has exceeded its budget, the
 * result is false and must not be used. Matching uses scratch space in the filter, so two threads
 * must not share one. */
bool filter_matches(struct filter *filter, const struct filter_record *record);
/* Returns a static message if the filter has exceeded its budget, and otherwise NULL. Accepts NULL.
 */
const char *filter_failure(const struct filter *filter);
/* Returns the filter's work on the current listing. */
uint64_t filter_work(const struct filter *filter);
/* Gives the filter its whole budget, for another listing. Accepts NULL. */
void filter_restart(struct filter *filter);

#endif
