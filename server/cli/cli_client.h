#ifndef SERVER_CLI_CLI_CLIENT_H
#define SERVER_CLI_CLI_CLIENT_H

/* What commands that ask a server share: where it is, one HTTP request, and tables. Waits: the
 * command line has nothing else to do. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/cli/cli.h"

enum {
    CLI_ANSWER_BYTES_MAX = 256 * 1024 * 1024,
    CLI_TOKEN_BYTES_MAX = 4096,
    CLI_TIMEOUT_S = 120, /* without a byte from the server */
    CLI_COLUMNS_MAX = 8, /* of a table */
};

/* The options that say which server and how: all commands take them that ask one. */
extern const struct cli_option cli_client_options[];

/* Whether the text is one of Go's words for true or false. */
bool cli_is_bool(const char *text);

struct cli_request {
    const char *method;
    const char
        *path; /* begins with a slash and may have a query; ?dc and ?stale come from the flags */
    struct slice body; /* may be empty */
    int body_fd;       /* instead of `body`, what is in the file; -1: none */
    int answer_fd;     /* where the body of an answer with status 200 goes; -1: into the answer */
    const char
        *progress;      /* for cli_progress: what the KiB of either file are; NULL: none is shown */
    unsigned silence_s; /* for how long the server may say nothing; 0: CLI_TIMEOUT_S */
};

struct cli_answer {
    int status;
    uint64_t index; /* X-Consul-Index; 0: none */
    struct buffer body;
};

/* The same for a blocking query, during which the server may be silent for `silence_s` seconds (0:
 * CLI_TIMEOUT_S), and for keys. `answer` has status and index, no body. A 404 is an empty list.
 * Flags of keys may be larger than jansson's numbers: they are texts. */
json_t *cli_fetch_next(const struct cli_call *call, const char *path, unsigned silence_s,
                       struct cli_answer *answer, struct errmsg *err);

/* Whether the options name an agent in a way that can be understood. */
bool cli_client_check(const struct cli_call *call, struct errmsg *err);

/* Sends one request to the server that the flags or the environment name, and reads its answer.
 * Returns 0, or -1 with the text as Consul's client says it ("Get \"http://…\": dial tcp …",
 * "Unexpected response code: 500 (…)") in `err`: then any status but 200. The answer's body is the
 * caller's. */
int cli_send(const struct cli_call *call, const struct cli_request *request, struct cli_answer *out,
             struct errmsg *err);
/* The same, for what fits into memory. */
int cli_ask(const struct cli_call *call, const char *method, const char *path, struct slice body,
            struct cli_answer *out, struct errmsg *err);
/* The same, for a GET whose answer is JSON. Returns owned; NULL: see `err`. */
json_t *cli_fetch(const struct cli_call *call, const char *path, struct errmsg *err);

/* What an argument means: itself, @FILE, or - for standard input. False: the text is on stderr. */
bool cli_read_data(const char *argument, struct buffer *out);

/* Appends a query parameter's value, escaped. */
void cli_put_escaped(struct buffer *out, const char *text);

/* Appends "/v1/kv/KEY", with the key escaped as Go does it in a path: ready for a query. */
void cli_put_key(struct buffer *out, const char *key);

/* A table is a buffer of cells, row after row. */
void cli_put_cell(struct buffer *table, const char *text);
/* Prints it with two spaces between columns, each as wide as its widest cell. With -format=json: a
 * list with an object for each row behind the first, which has the names. */
void cli_print_table(const struct cli_call *call, const struct buffer *table, size_t columns);

#endif
