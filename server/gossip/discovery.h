#ifndef SERVER_GOSSIP_DISCOVERY_H
#define SERVER_GOSSIP_DISCOVERY_H

/* Entries of retry_join whose addresses a program lists: Consul's "provider=NAME KEY=VALUE..." and
 * Nomad's "exec=PROGRAM ARGUMENT...". Such an entry may contain secrets. */

#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/net/resolve.h"

/* The program for "provider=" entries, which is also the name of its package. */
#define DISCOVERY_PROGRAM "proconsul-discover"

enum {
    /* A program that lists addresses is killed after this time. */
    DISCOVERY_TIMEOUT_MS = 30 * 1000,
    /* An entry without a recent result counts as silent once its program has run for this long. */
    DISCOVERY_PATIENCE_MS = 5000,
};

enum discovery_kind {
    DISCOVERY_HOST, /* an IP address or a host name, with an optional port */
    DISCOVERY_PROVIDER,
    DISCOVERY_EXEC,
    DISCOVERY_MALFORMED,
};

struct discovery_result {
    struct resolve_result found;
    struct errmsg failure; /* says why `found` is empty, and contains no secret of the entry */
};

/* --- texts --- */

/* Returns the form of an entry. */
enum discovery_kind discovery_kind_of(const char *entry);
/* Returns whether the entry is of the kind DISCOVERY_PROVIDER or DISCOVERY_EXEC. */
bool discovery_has_program(const char *entry);
/* Returns the part of any entry that logs and responses may show. It borrows from `entry`. */
struct slice discovery_label(const char *entry);
/* Returns a hash of any entry, by which a restarted agent notices a change. It omits a provider's
 * credentials, because new ones lead to the same site. The hash is saved, so it must not change. */
uint64_t discovery_hash(const char *entry);
/* Parses the untrusted output of the program for `entry`. The lines that consist of IP addresses
 * are the result, and `port` is their default port. The last other line is the error message. A
 * program that has not `succeeded` yields no address, because a partial list could let empty
 * servers found a second site. */
void discovery_parse(const char *entry, struct slice output, bool succeeded, uint16_t port,
                     struct discovery_result *out);

/* --- runs --- */

struct discovery;

/* All pointers must outlive the discovery. */
struct discovery_options {
    uv_loop_t *loop;
    const char *entry; /* discovery_has_program() must be true for it */
    uint16_t port;
    uint32_t interval_ms; /* the shortest time between the end of a run and the next run */
    /* Called when a run has a result, but never from inside discovery_refresh(). */
    void (*on_result)(void *context, const char *entry);
    void *context;
};

/* Returns an owned discovery that has not run yet, or NULL if memory runs out. */
struct discovery *discovery_new(const struct discovery_options *options);
/* Starts the program if a run is due. Returns whether a call of on_result is outstanding. */
bool discovery_refresh(struct discovery *discovery);
/* Returns the latest result, or NULL if the caller should wait for the current run. Call
 * discovery_refresh() first. The result is valid until the event loop continues. */
const struct discovery_result *discovery_result(const struct discovery *discovery);
/* Returns whether the program is running, and has no recent result. */
bool discovery_is_pending(const struct discovery *discovery);
/* Kills the program, and frees the discovery. Use it only at shutdown. Accepts NULL. */
void discovery_free(struct discovery *discovery);

#endif
