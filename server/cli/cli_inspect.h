#ifndef SERVER_CLI_CLI_INSPECT_H
#define SERVER_CLI_CLI_INSPECT_H

/* Record statistics for the `snapshot inspect` command. */

#include <stdbool.h>
#include <stddef.h>

struct archive;

struct cli_inspect_options {
    bool details;           /* -kvdetails */
    bool json;              /* -format=json */
    size_t depth;           /* -kvdepth */
    const char *key_prefix; /* -kvfilter */
};

/* Reads the remaining records of the archive and prints their statistics to stdout in the format of
 * Consul 1.10 and later. The caller keeps ownership of the archive. Prints an error to stderr and
 * returns false if the archive cannot be read or memory runs out. */
bool cli_inspect(struct archive *archive, const struct cli_inspect_options *options);

#endif
