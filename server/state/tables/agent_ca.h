#ifndef SERVER_STATE_TABLES_AGENT_CA_H
#define SERVER_STATE_TABLES_AGENT_CA_H

/* The CAs with which servers sign the certificates of client agents (auto_encrypt), as one record
 * of the replicated state. This module treats certificates and keys as opaque text, so that
 * applying a command never depends on the version of OpenSSL.
 *
 * A CA is only ever added, even by a restore. Running agents hold certificates from the CAs that
 * the cluster already has, and removing one would cut them off. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/buffer.h"

#define AGENT_CA_KEY SLICE_LITERAL("agent-ca") /* the record's key in STORE_SETTING */

enum {
    /* Maximum number of CAs for agents' certificates. Adding one more drops the last. */
    AGENT_CAS_MAX = 8,
    AGENT_CA_PEM_BYTES_MAX = 16 * 1024, /* Maximum size of such a CA's certificate or key. */
    AGENT_CA_DOMAIN_BYTES_MAX = 64,     /* Maximum length of the cluster's SPIFFE trust domain. */
};

struct agent_ca {
    struct slice certificate; /* PEM */
    struct slice key;         /* PEM; empty if this CA is trusted but cannot sign */
};

/* A list of CAs. The first that can sign does so. All slices are borrowed. */
struct agent_cas {
    uint64_t index;      /* the Raft index of the last change */
    struct slice domain; /* the SPIFFE trust domain without ".consul"; may be empty */
    size_t count;
    struct agent_ca items[AGENT_CAS_MAX];
};

/* Appends the encoded list to `out`. Sets out->failed if memory runs out. */
void agent_cas_encode(struct buffer *out, const struct agent_cas *cas);
/* Decodes untrusted bytes. `*out` borrows from them. Returns false if they are malformed or exceed
 * a limit. */
bool agent_cas_decode(struct slice bytes, struct agent_cas *out);
/* Appends the CAs of `older` that `cas` lacks, as far as they fit. A key or domain that `cas` lacks
 * is also taken from `older`. `cas` then borrows from `older`'s memory as well. */
void agent_cas_merge(struct agent_cas *cas, const struct agent_cas *older);

/* Returns the stored list, which is empty if there is none. Its slices are valid until the
 * transaction writes or ends. */
struct agent_cas agent_cas_get(struct store_txn *txn);
/* Puts `added` in front of the stored list at Raft index `index`, and wakes the watchers of
 * STORE_TOPIC_AGENT_CA. */
void agent_cas_add(struct store_txn *txn, uint64_t index, const struct agent_cas *added);

#endif
