#ifndef SERVER_CLUSTER_FEED_TIE_FACTS_H
#define SERVER_CLUSTER_FEED_TIE_FACTS_H

/* What an agent must know about a tied instance to ask its Patroni
 * (docs/internals/primary-name.md#e-an-agent-in-doubt-asks-patroni). A server derives these facts
 * from its store. The change feed sends them to the DNS mirrors in the instance's record
 * (feed_record.h), so they always agree with the rest of the mirror. */

#include "kv/catalog/catalog_health.h"
#include "kv/catalog/primary.h"
#include "server/state/patroni/patroni_timing.h"

/* The values are part of the change feed, so they must not change. */
enum tie_fact {
    TIE_DECLARED = 1, /* The service's metadata names the leader key. */
    TIE_LIVE = 2,     /* A session holds the member key. */
    TIE_LOCKED = 4,   /* The leader lock has a holder. */
    TIE_HOLDER = 8,   /* The instance belongs to that holder. */
    /* The instance belongs to the holder, and the servers would not learn of its demotion. They do
     * not hear from its agent, or cannot store changes. */
    TIE_UNHEARD = 16,
    TIE_REPLICA = 32, /* Patroni has registered the instance as a replica. */
    /* Lookups of the primary leave the instance out, whatever its tags are. */
    TIE_HIDDEN = 64,
    TIE_API_FAILING = 128, /* A check of Patroni's REST API does not pass. */
    /* The instance is outdated, or has a critical check that Patroni's response cannot replace.
     * Maintenance mode is such a check. */
    TIE_BLOCKED = 256,
    TIE_WARNING = 512, /* Such a check has a warning. */
    TIE_API_TLS = 1024,
    TIE_API_ON_NODE = 2048,   /* The REST API has the node's address instead of the instance's. */
    TIE_API_ELSEWHERE = 4096, /* It has neither, so it must not be asked. */
    /* Another member holds the lock, although TIE_LOCKED is absent. That happens to a declared
     * instance while the holder has none, for example because its agent has left. */
    TIE_OTHER_HOLDER = 8192,
    TIE_OVERDUE = 16384, /* See PRIMARY_OVERDUE. */
    /* TIE_UNHEARD applies because the holder's agent has failed or stopped its heartbeats. */
    TIE_SILENT = 32768,
};

struct tie_facts {
    unsigned flags;
    /* The port of the member key's api_url. It is 0 if there is none, and with TIE_API_ELSEWHERE.
     */
    uint16_t api_port;
    struct slice leader_key, member;
    /* The timeline in the holder's member key. It is 0 for any other member, and if the key has
     * none. The feed sends it with the next change of the tie or the service, which Patroni causes
     * whenever it promotes or restarts PostgreSQL. */
    uint64_t timeline;
    /* The name that a check of the REST API expects in its certificate. If it is empty, that is the
     * API's host. */
    struct slice tls_server_name;
    struct patroni_timing timing; /* Only the holder has it, and only if `demotes` is set. */
};

/* Tells which of TIE_UNHEARD and TIE_SILENT apply to a holder on `node`, apart from its checks. If
 * the callback is NULL, neither does. */
struct tie_silence {
    unsigned (*facts_of)(void *context, struct slice node);
    void *context;
};

/* Derives the facts from a server's store. `health` is scratch space for this transaction. `out`
 * borrows from `txn`. Returns false if the instance is not tied. */
bool tie_facts_find(struct store_txn *txn, struct catalog_health *health,
                    const struct tie_silence *silence, const struct catalog_node *node,
                    const struct catalog_service *service, struct tie_facts *out);
/* Appends the encoded facts, and sets out->failed if memory runs out. */
void tie_facts_encode(struct buffer *out, const struct tie_facts *facts);
/* Decodes untrusted facts, which borrow from `bytes`. Returns false if they are malformed. */
bool tie_facts_decode(struct slice bytes, struct tie_facts *out);
/* Reads the facts from a DNS mirror. `out` borrows from `txn`. Returns false if the instance has
 * none, or if they are malformed. */
bool tie_facts_find_mirrored(struct store_txn *txn, const struct catalog_service *service,
                             struct tie_facts *out);

#endif
