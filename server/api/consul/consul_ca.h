#ifndef SERVER_API_CONSUL_CONSUL_CA_H
#define SERVER_API_CONSUL_CONSUL_CA_H

/* Presents the stored CAs of auto_encrypt as Consul does: as roots, of which one is active. The
 * active root signs the agents' certificates itself, or through an intermediate CA. Consul uses an
 * intermediate CA in a secondary datacenter. Any thread may call these functions. */

#include "server/net/pki/pki.h"
#include "server/state/tables/agent_ca.h"

/* The pointers borrow from the list of CAs, and are valid until the next consul_ca_read. The arrays
 * have the order of that list. */
struct consul_ca {
    const struct agent_cas *cas;
    const struct agent_ca *signer; /* signs the agents' certificates */
    const struct agent_ca *active; /* the root that has issued `signer`, or else `signer` itself */
    const struct pki_ca *parsed_signer, *parsed_active; /* point into `parsed` */
    struct pki_ca parsed[AGENT_CAS_MAX];
    bool is_root[AGENT_CAS_MAX]; /* false for an intermediate CA and for a damaged certificate */
};

/* Chooses the first CA that has its key and stays valid for `lifetime_s` seconds as the signer.
 * Returns false if there is none, and only `parsed` is then valid. `*ca` must be zeroed or come
 * from an earlier call, whose unchanged CAs are not parsed again. */
bool consul_ca_read(const struct agent_cas *cas, uint64_t lifetime_s, struct consul_ca *ca);
/* Frees the parsed CAs. */
void consul_ca_deinit(struct consul_ca *ca);
/* Appends the root at position `at` as the JSON of Consul's CARoot, without the closing brace. Sets
 * out->failed if memory runs out. Source: tests/conformance/wire/snapshot-vectors/mesh.json. */
void consul_ca_put_root(struct buffer *out, const struct consul_ca *ca, size_t at);

#endif
