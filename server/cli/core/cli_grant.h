#ifndef SERVER_CLI_CORE_CLI_GRANT_H
#define SERVER_CLI_CORE_CLI_GRANT_H

/* Reads the file that `proconsul site grant` writes. docs/reference/grants.md describes it. */

#include <jansson.h>
#include <limits.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

struct cli_grant {
    char path[PATH_MAX + 1];
    json_t *root;            /* owns the members below, none of which is empty */
    const json_t *addresses; /* an array of "host:port" */
    const char *server_name; /* the name that each server's certificate must have */
    const char *ca;          /* PEM text */
    const char *token;
};

/* Parses the untrusted `text` into `grant`, whose path must be set. The caller releases grant->root
 * with json_decref, even after a failure. Returns false with a message that quotes no value. */
bool cli_grant_parse(struct slice text, struct cli_grant *grant, struct errmsg *err);
/* Writes the path of the user's default grant. Returns false if there is no such file. */
bool cli_grant_find(char path[PATH_MAX + 1]);
/* Returns the grant in a file, or NULL with a message in `err`. The file is read once, so it can be
 * a pipe. The result is valid until a call with another path. */
const struct cli_grant *cli_grant_load(const char *path, struct errmsg *err);

#endif
