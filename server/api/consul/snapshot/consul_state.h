#ifndef SERVER_API_CONSUL_SNAPSHOT_CONSUL_STATE_H
#define SERVER_API_CONSUL_SNAPSHOT_CONSUL_STATE_H

/* Reads and writes state.bin, the file in a Consul snapshot archive that holds the state. The
 * formats of Consul 1.8 to 1.22 can be read, and that of Consul 1.8.7 is written.
 *
 * The file is a MessagePack map followed by records. Each record is a type byte and one value.
 * Catalog and ACL records are converted through JSON, so that the parsers and encoders of the HTTP
 * endpoints can be reused. Any thread may call these functions. Source: tests/conformance/wire. */

#include "server/state/snapshot/archive.h"

enum consul_type {
    CONSUL_REGISTER = 0,
    CONSUL_KEY = 2,
    CONSUL_SESSION = 3,
    CONSUL_OLD_TOKEN = 4,
    CONSUL_COORDINATES = 6,
    CONSUL_QUERY = 7,
    CONSUL_AUTOPILOT = 9,
    CONSUL_CA_ROOT = 13,
    CONSUL_CA_KEY = 14,
    CONSUL_CA_CONFIG = 15,
    CONSUL_INDEX = 16,
    CONSUL_TOKEN = 17,
    CONSUL_POLICY = 19,
    CONSUL_ROLE = 23,
};
#define CONSUL_BOOTSTRAP_INDEX "acl-token-bootstrap"

enum { CONSUL_RECORD_BYTES_MAX = 4 * 1024 * 1024 }; /* maximum size of one imported record */

/* Maximum number of keys, nodes, services and checks that an import leaves out because it cannot
 * store them. The import fails if there are more. */
enum { CONSUL_SKIPPED_MAX = 1024 };

/* A record that an import has left out. The slices point into state.bin. */
struct consul_skipped {
    const char *kind; /* "key", "node", "service" or "check" */
    struct slice name;
    struct slice packed;
};

/* The state of an import of a Consul snapshot. It owns no memory and needs no cleanup. */
struct consul_import {
    /* Pass this to archive_open, which then translates Consul's records through it. */
    struct archive_import archive;
    bool had_acls;
    /* The remaining fields are private. */
    const char *datacenter;
    /* the node name in the previous registration record, to avoid storing a node twice */
    struct slice node;
    bool node_skipped; /* That node has been left out. */
    /* LastIndex from the header of state.bin; the default for records without an index */
    uint64_t last_index;
    struct agent_cas agent_cas; /* the CAs so far, borrowed from the archive */
    uint64_t taken[STORE_TABLE_COUNT];
    uint64_t dropped[UINT8_MAX + 1]; /* number of skipped records of each type */
    struct consul_skipped skipped[CONSUL_SKIPPED_MAX];
    size_t skipped_count;
};

/* Returns the initial state of an import. All imported nodes are placed in `datacenter`, which is
 * borrowed for the duration of the import. */
struct consul_import consul_import_begin(const char *datacenter);
/* Appends a summary once the archive has been read: one line for the imported records, and a "Left
 * out:" line for each kind of skipped record. Appends nothing for a Proconsul archive. The
 * archive must still be open. */
void consul_import_report(const struct consul_import *import, struct buffer *out);
/* Appends the summary's line for an invalid record, without the newline. `kind` is "key", "node",
 * "service" or "check". `node` is used only for the last two. */
void consul_import_describe(struct buffer *out, const char *kind, struct slice name,
                            struct slice node);

/* Writes the store as a Consul state.bin. See the archive_export type for the parameters and
 * errors. Nodes are written without their ID and serfHealth check. This makes Consul keep the
 * restored nodes and their sessions while it waits for the nodes' agents to join. */
int consul_export(struct store *store, const char *directory, int fd, struct snapshot_meta *meta,
                  struct errmsg *err);

#endif
