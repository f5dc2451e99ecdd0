#ifndef SERVER_AGENT_DOUBT_DOUBT_H
#define SERVER_AGENT_DOUBT_DOUBT_H

/* Follows the primaries' names that DNS clients look up. While the lock cannot tell who the primary
 * is, this module polls the members' REST API and corrects the agent's DNS answers. doubt_rule.h
 * has the decisions. Nothing is written to a store or sent to a server.
 *
 * All functions except doubt_note_lookup run on the event loop thread. */

#include <uv.h>

#include "dns/dns.h"
#include "server/agent/mirror/dns_feed.h"
#include "server/base/metrics.h"
#include "server/cluster/feed/tie_facts.h"

enum {
    /* Maximum number of services whose primary an agent follows in order to ask Patroni. A further
     * one replaces an idle one, or else is not corrected. */
    DOUBT_SERVICES_MAX = 1024,
    /* Maximum number of tied instances in one such service. A larger one is not corrected. */
    DOUBT_INSTANCES_MAX = 256,
    /* Maximum number of requests to Patroni's REST API that an agent in doubt has in progress. */
    DOUBT_REQUESTS_MAX = 512,
    /* The instances of a service beyond this number may use only half of those requests. */
    DOUBT_RESERVED_INSTANCES = 16,
    /* The time in which Patroni's REST API must accept a connection and respond. A later response
     * is ignored. */
    DOUBT_TIMEOUT_MS = 2000,
    /* An accepted request stays open for this long. A busy Patroni still executes one that has been
     * abandoned, so an earlier retry would only lengthen its queue. */
    DOUBT_OPEN_MS = 10 * 1000,
    /* The pause after a request without a response. It doubles with each further one. */
    DOUBT_PAUSE_MS_MIN = 500,
    DOUBT_PAUSE_MS_MAX = 8000,
    /* A watched member's pause ends this long after the start of the last request. The next slot
     * then still notices a demotion within the 4 s of docs/reference/guarantees.md. */
    DOUBT_WATCHED_RETRY_MS = 2500,
};

struct tls_context;

/* The data from which DNS answers at the moment. */
struct doubt_source {
    struct store *store; /* NULL if there is none */
    bool mirrored;       /* The store is a mirror, and not a server's. */
    bool in_contact;
    struct tie_silence silence; /* for a server's store */
};

/* Describes the mirror of the own datacenter, which is borrowed. Accepts NULL. */
struct doubt_source doubt_source_of_mirror(const struct dns_feed *feed);

/* All pointers are borrowed until doubt_free. */
struct doubt_options {
    uv_loop_t *loop;
    struct metrics *metrics;
    const char *node_name; /* this agent's */
    /* The site runs on loopback if this address is a loopback one. */
    const char *advertise_address;
    void *context;
    struct doubt_source (*source)(void *context);
    /* Returns the number of agents in the site, and sets `*rank` to this one's position. */
    size_t (*count_agents)(void *context, size_t *rank);
    /* Returns the TLS context of HTTPS checks, or NULL if it is not ready. */
    struct tls_context *(*tls)(void *context);
    /* Implements dns_server_set_corrections. Returns false on failure. */
    bool (*publish)(void *context, struct slice corrections);
};

struct doubt;

/* Copies `options`. The caller frees the result with doubt_free. Returns NULL if memory or file
 * descriptors run out. */
struct doubt *doubt_new(const struct doubt_options *options);
/* Cancels all requests, and frees the memory in a later loop iteration. The DNS threads must have
 * stopped. Accepts NULL. */
void doubt_free(struct doubt *doubt);

/* Implements dns_options.on_primary_lookup. May be called from any thread. */
void doubt_note_lookup(struct doubt *doubt, struct slice service);
/* Looks for a doubt. Call it at least once a second. Accepts NULL. */
void doubt_tick(struct doubt *doubt);
/* Reports that a lock may have changed hands. The corrections are then revised in the next loop
 * iteration. Accepts NULL. */
void doubt_note_change(struct doubt *doubt);
/* Returns the corrections that DNS uses, for dns_correction_next. They are valid until the next
 * event loop iteration. Accepts NULL. */
struct slice doubt_corrections(const struct doubt *doubt);

/* Sends one request to each member in this agent's next slot, even without a doubt. Accepts NULL.
 */
void doubt_ask_for_doctor(struct doubt *doubt);
/* Returns true while it is worth waiting for those requests, which is for a few seconds at most.
 * Accepts NULL. */
bool doubt_doctor_is_waiting(const struct doubt *doubt);
/* Returns true if the agent cannot ask a running member. It then appends the member and the reason
 * to `detail`, and sets `*node` and `*service`, which are valid until the next event loop
 * iteration. Accepts NULL. */
bool doubt_first_unreachable(const struct doubt *doubt, struct slice *node, struct slice *service,
                             struct buffer *detail);

#endif
