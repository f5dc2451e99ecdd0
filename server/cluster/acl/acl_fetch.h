#ifndef SERVER_CLUSTER_ACL_ACL_FETCH_H
#define SERVER_CLUSTER_ACL_ACL_FETCH_H

/* Fetches ACL records from the primary datacenter and writes the differences to the Raft log of a
 * secondary datacenter. Any server may do so.
 *
 * A fetch uses only requests that Consul's servers can also answer. Its last request identifies the
 * primary datacenter's cluster, and nothing is stored if that has changed (acl_source_check), or if
 * it has gone back to an earlier state.
 *
 * Fetches may overlap, so one of them can store a record that the primary datacenter has just
 * changed. The leader therefore starts a full fetch after every change that it did not make. */

#include <string.h>

#include "server/config/config.h"
#include "server/state/tables/acl_replication.h"

/* The query parameter by which a secondary datacenter states that it expects the receiver to be the
 * primary datacenter. */
#define ACL_PRIMARY_PARAM "primary"
/* Identifies the primary datacenter when it is requested with the anonymous token. */
#define ACL_SOURCE_TARGET "/v1/acl/token/self?" ACL_PRIMARY_PARAM

/* The request target that lists the global records of each table. */
extern const char *const acl_list_targets[ACL_TABLES];

struct acl_fetch;

/* The parts of a server that a fetch uses. They must outlive the fetch. */
struct acl_fetch_options {
    const struct config *config;
    struct store *store;
    struct consensus *consensus;
    struct router *router;
};

/* The outcome of a fetch. */
struct acl_fetch_result {
    /* HEALTHY if everything was fetched and stored. Otherwise `error` says what failed. */
    enum acl_replication_state state;
    struct errmsg error;
    /* The fetch ran to its end. If its state is still FAILING, it has skipped some records, and
     * repeating it is useless until the primary datacenter changes. */
    bool complete;
    bool outdated; /* Another fetch is needed at once. */
    bool consul;   /* The primary datacenter runs Consul. */
    bool listed;   /* The records were listed with the replication token. */
    /* The first index that each table has reported, or 0 if it was not listed. That of the tokens
     * is always known, from ACL_SOURCE_TARGET. */
    uint64_t indexes[ACL_TABLES];
    /* As long as this is the local acl_index, nothing else has changed the local records. */
    uint64_t local_index;
    size_t written, removed; /* Numbers of records. */
};

/* How a full fetch treats a primary datacenter whose identity has changed, or which has gone back
 * to an earlier state. */
enum acl_fetch_mode {
    ACL_FETCH_FOLLOW,  /* The result is STOPPED. */
    ACL_FETCH_ADOPT,   /* It becomes the new source, unless a record has to be skipped. */
    ACL_FETCH_PREVIEW, /* Like ACL_FETCH_ADOPT, but only counts the changes. */
};

/* Called once, in a later event loop iteration. The fetch is freed afterwards. */
typedef void (*acl_fetch_done)(void *context, const struct acl_fetch_result *result);

/* Each of the following three functions starts a fetch. They copy `options`. They return NULL
 * without calling `done` if memory runs out or the store cannot be read.
 *
 * acl_fetch_all brings all copies up to date. With a replication token, it copies all policies and
 * roles, and all global tokens if token replication is enabled. Otherwise it refreshes the tokens
 * that are already stored, together with their policies and roles. */
struct acl_fetch *acl_fetch_all(const struct acl_fetch_options *options, enum acl_fetch_mode mode,
                                acl_fetch_done done, void *context);
/* Copies the global token with this secret, if there is one, and its policies and roles. */
struct acl_fetch *acl_fetch_token(const struct acl_fetch_options *options, struct slice secret,
                                  acl_fetch_done done, void *context);
/* Copies the effect of a write that the primary datacenter has confirmed. `json` is the written
 * record. If it is empty, the record `id` was deleted. */
struct acl_fetch *acl_fetch_written(const struct acl_fetch_options *options, enum acl_table table,
                                    struct slice id, struct slice json, acl_fetch_done done,
                                    void *context);
/* Ends a fetch without calling its callback. Accepts NULL. */
void acl_fetch_cancel(struct acl_fetch *fetch);

/* Returns true if ACLs are enabled and belong to another datacenter. */
static inline bool acl_is_secondary(const struct config *config)
{
    return config->acl.enabled && strcmp(config->primary_datacenter, config->datacenter) != 0;
}

/* Returns true if this server, in a secondary datacenter, copies every global record of `table`. */
static inline bool acl_replicates(const struct config *config, enum acl_table table)
{
    return config->acl.tokens[ACL_USE_REPLICATION][0] != '\0' &&
           (table != ACL_TOKENS || config->acl.token_replication);
}

#endif
