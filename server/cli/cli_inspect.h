#ifndef SERVER_CLI_CLI_INSPECT_H
#define SERVER_CLI_CLI_INSPECT_H

/* Summarizes the records of a snapshot file for `snapshot inspect` and `snapshot restore -dry-run`.
 */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

#include "kv/util/errmsg.h"
#include "server/state/commands/restore_site.h"

struct archive;

struct cli_inspect_options {
    bool details; /* -kvdetails: also print totals for each key prefix */
    bool json;    /* -format=json */
    size_t depth; /* -kvdepth: number of path segments by which keys are grouped */
    /* -kvfilter: only keys with this prefix are included in the totals for key prefixes */
    const char *key_prefix;
};

/* Reads the remaining records of the archive and prints their statistics to stdout in the format of
 * Consul 1.10 and later. The caller keeps ownership of the archive. Prints an error to stderr and
 * returns false if the archive cannot be read or memory runs out. */
bool cli_inspect(struct archive *archive, const struct cli_inspect_options *options);

/* Reads the remaining records of the archive and prints each key, session, catalog record and ACL
 * record to stdout as one line of JSON. Ownership and errors are as for cli_inspect. */
bool cli_decode(struct archive *archive);

/* What `snapshot restore` compares. Control characters are escaped in all names. */
struct cli_contents {
    json_t *locks;    /* maps each locked key to a description of the session that holds it */
    json_t *keys;     /* maps a prefix to the names and values of the keys that may be Patroni's */
    json_t *clusters; /* has a member for the prefix of each Patroni cluster */
    struct restore_site site;
    bool has_tokens;
};

/* Reads the remaining records of the archive into `out`, which the caller frees with
 * cli_contents_deinit in any case. Returns false with a message in `err` if the archive cannot be
 * read or memory runs out. */
bool cli_contents_read(struct archive *archive, struct cli_contents *out, struct errmsg *err);
/* Frees the contents, which may also be zeroed. */
void cli_contents_deinit(struct cli_contents *contents);

#endif
