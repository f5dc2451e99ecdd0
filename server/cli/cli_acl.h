#ifndef SERVER_CLI_CLI_ACL_H
#define SERVER_CLI_CLI_ACL_H

/* Describes the records of the `acl` commands, and prints them. */

#include <jansson.h>
#include <stdbool.h>

#include "server/cli/cli.h"

enum { ACL_NOUNS = 3, ACL_LISTS = 5 };

/* A kind of record. */
struct acl_noun {
    const char *one, *many, *title;
    const char *id; /* name of the JSON member that holds the ID */
};

extern const struct acl_noun acl_nouns[ACL_NOUNS];

#define TOKEN (&acl_nouns[0])
#define POLICY (&acl_nouns[1])
#define ROLE (&acl_nouns[2])

/* A JSON member of tokens and roles that holds a list. It has a heading for the output, the options
 * with which `acl token update` replaces the items, and the option that keeps them. */
struct acl_list {
    const char *member, *title, *options[2], *merge_option;
};

extern const struct acl_list acl_lists[ACL_LISTS];

/* Prints a record to stdout, as part of a list if `listed` is set. May change `record`. */
void cli_acl_print_record(const struct cli_call *call, const struct acl_noun *noun, json_t *record,
                          bool listed);

/* Prints what `acl token read -expanded` adds to a token. */
void cli_acl_print_expansion(const struct cli_call *call, const json_t *token);

#endif
