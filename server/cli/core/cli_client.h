#ifndef SERVER_CLI_CORE_CLI_CLIENT_H
#define SERVER_CLI_CORE_CLI_CLIENT_H

/* Helpers for commands that contact an agent: connection options, HTTP requests and table output.
 * All requests block until they complete. */

#include <jansson.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/cli/core/cli_call.h"

enum {
    /* maximum size of a response that a command reads into memory */
    CLI_RESPONSE_BYTES_MAX = 256 * 1024 * 1024,
    /* maximum size of a command's ACL token, including the terminating NUL */
    CLI_TOKEN_BYTES_MAX = 4096,
    /* default time without any data transfer after which a command's HTTP request fails */
    CLI_TIMEOUT_S = 120,
    CLI_SCREEN_COLUMNS = 100, /* width of paragraphs, unless the terminal is narrower */
    CLI_COLUMNS_MAX = 8,      /* maximum number of columns in a table that a command prints */
};

/* The connection options, which every command that contacts an agent accepts. */
extern const struct cli_option cli_client_options[];

/* A server that must prove its identity over HTTPS before it receives `token`. No option and no
 * environment variable weakens that check. All members are borrowed. */
struct cli_server {
    const char *address; /* "host:port" */
    const char *ca_file; /* the only CAs that are trusted */
    const char *name;    /* the name that the certificate must have */
    const char *token;
};

struct cli_request {
    const char *method;
    /* The request path. It starts with a slash and may include a query. ?dc and ?stale are added
     * according to the command's options. */
    const char *path;
    struct slice body; /* may be empty */
    int body_fd;       /* file to send as the body instead of `body`, or -1 */
    int response_fd; /* file that receives the body of a 200 response, or -1 to keep it in memory */
    uint64_t file_bytes_max; /* limit for the body in `response_fd`, or 0 */
    /* label for cli_progress() while a file is transferred, or NULL to show no progress */
    const char *progress;
    unsigned silence_s;    /* inactivity timeout in seconds; 0 means CLI_TIMEOUT_S */
    bool tokenless;        /* Send no ACL token, even if the command has one. */
    bool needs_management; /* If the request is denied, suggest the site's management token. */
    /* If it is not NULL, it replaces the command's address, CAs and token. */
    const struct cli_server *server;
};

struct cli_response {
    int status;
    uint64_t index; /* value of X-Consul-Index, or 0 if absent */
    struct buffer body;
    bool unreachable;      /* No connection could be made, so nothing was sent. */
    bool timed_out;        /* The peer was silent for the request's `silence_s`. */
    bool handshake_failed; /* The port accepted the connection, but the TLS handshake failed. */
    bool filtered;         /* The response says that ACLs have hidden a part of it. */
    bool denies;           /* The response says that ACLs deny by default. */
};

/* Ends the error for a status 404 that a path in the agent's address may have caused. */
#define CLI_WRONG_PATH "The agent's address may be wrong. It must not include /v1"

/* Returns true if the response says that the requested records do not exist. An unknown path gives
 * the same status 404, but no index. */
bool cli_found_nothing(const struct cli_response *response);

/* Sends a GET request, which may be a blocking query, and parses the JSON response. `silence_s` is
 * the inactivity timeout in seconds (0 means CLI_TIMEOUT_S). Stores the status and index in
 * `response`, but leaves response->body empty. Returns a value to release with json_decref(), or
 * NULL with a message in `err`. If cli_found_nothing, the value is an empty array. The "Flags" of
 * KV entries are converted to strings, because they can exceed jansson's integer range. A NUL in
 * the name of a member becomes U+FFFD. */
json_t *cli_fetch_next(const struct cli_call *call, const char *path, unsigned silence_s,
                       struct cli_response *response, struct errmsg *err);

/* Validates the agent address and TLS settings from the options and the environment, without
 * connecting. Returns false with a message in `err` if they are invalid. */
bool cli_client_check(const struct cli_call *call, struct errmsg *err);
/* Closes the connection that is kept for the next request, if there is one. Call it during a long
 * pause, because the agent limits the connections of each host. */
void cli_disconnect(void);
/* Leaves the kept connection to the parent. Call it after a fork, in a child that executes no other
 * program. The child keeps the loaded TLS files, and must end with _exit(). */
void cli_leave_connection(void);
/* Returns true if the options, the environment or a grant give the command an ACL token, or name a
 * token file that cannot be read. */
bool cli_has_token(const struct cli_call *call);
/* Returns true if the command has no token, and would send the host's where that one suffices. */
bool cli_uses_host_token(const struct cli_call *call);
/* Prints to stderr what to change if the last listing may have been empty for lack of a token, or
 * if the command has `failed` because of the last request's token or TLS settings. */
void cli_suggest_remedy(bool failed);
enum { CLI_NO_RESPONSE = -1 };
/* Returns the HTTP status of the last request that was sent, or CLI_NO_RESPONSE. Returns 0 if there
 * was none, or if its TLS handshake was rejected. */
int cli_last_status(void);

/* Parses the response for `path`, or one element of such a list, as cli_fetch_next does. Returns a
 * value to release with json_decref(), or NULL with a message in `err`. */
json_t *cli_parse_response(const char *path, struct slice response, struct errmsg *err);

/* Sends one request to the agent and reads the response into `out`. The agent's address comes from
 * the options or the environment. The caller must free `out->body`, even after a failure. `out` may
 * be NULL. Returns 0 if the status is 200. Otherwise returns -1 and fills `err` with the message
 * that Consul's client would give, such as "Unexpected response code: 500 (...)". */
int cli_send(const struct cli_call *call, const struct cli_request *request,
             struct cli_response *out, struct errmsg *err);
/* Like cli_send(), for a request and a response whose bodies are both held in memory. */
int cli_send_buffered(const struct cli_call *call, const char *method, const char *path,
                      struct slice body, struct cli_response *out, struct errmsg *err);
/* Sends a request whose response is empty or a boolean. Takes ownership of `path`, which needs no
 * NUL. Returns 1 if the response is `true`, 0 for any other success, or -1 with a message in `err`.
 */
int cli_write(const struct cli_call *call, const char *method, struct buffer *path,
              struct slice body, struct errmsg *err);

/* Like cli_fetch_next(), but takes ownership of `path`, which needs no NUL. */
json_t *cli_read(const struct cli_call *call, struct buffer *path, unsigned silence_s,
                 struct cli_response *response, struct errmsg *err);
/* Like cli_read() with the default timeout, but prints `what` and the reason if it fails. */
json_t *cli_read_or_fail(const struct cli_call *call, struct buffer *path, const char *what);
/* Like cli_fetch_next() with the default timeout. Returns a value to release with json_decref(), or
 * NULL with a message in `err`. */
json_t *cli_fetch(const struct cli_call *call, const char *path, struct errmsg *err);
/* Returns a string that says why the server has not bootstrapped, to release with json_decref().
 * Returns NULL if the server names no reason or the request fails. Call it after a status of 403,
 * because such a server rejects every token. */
json_t *cli_fetch_bootstrap_obstacle(const struct cli_call *call);

/* Reads the data that a command-line argument refers to, and appends it to `out`. "@FILE" reads a
 * file, and "-" reads standard input. Any other argument is the data itself. Prints an error and
 * returns false if reading fails. */
bool cli_read_data(const char *argument, struct buffer *out);
/* Like cli_read_data(), for text instead of a key's value. Sets `*text` to the result of
 * text_read(), which borrows from `bytes`. */
bool cli_read_text(const char *argument, struct buffer *bytes, struct slice *text);
/* Returns the name of such data for a message. It may borrow from `argument`. */
const char *cli_data_name(const char *argument);
/* Narrows `*text` to the token or address in it, without a byte order mark and the blanks around
 * it. If the rest has a control character, or one that only looks like a blank or a quote, returns
 * false with a message from text_fail(). */
bool cli_take_word(struct slice *text, struct errmsg *err);

/* Appends `text`, percent-encoded for use as a query value or a path segment. Sets `out->failed` if
 * out of memory. */
void cli_put_escaped(struct buffer *out, const char *text);

/* Appends "/v1/kv/KEY", escaping the key as Go escapes a URL path. Sets `out->failed` if out of
 * memory. */
void cli_put_key(struct buffer *out, const char *key);

/* Appends a copy of `text` as the next cell. A table is a buffer of NUL-terminated cells in row
 * order. Sets `table->failed` if out of memory. */
void cli_put_cell(struct buffer *table, const char *text);
/* Prints the table to stdout in aligned columns. The first row holds the headings, and `columns`
 * must not exceed CLI_COLUMNS_MAX. With -format=json, prints an array with one object per data row,
 * keyed by the headings. Cells are printed with cli_print_harmless() on a terminal, and in the
 * report of `status`. The caller keeps ownership of `table`. */
void cli_print_table(const struct cli_call *call, const struct buffer *table, size_t columns);

/* The size of a terminal, in characters. */
struct cli_screen {
    size_t columns, lines;
};

/* Returns the size of the stream's terminal, which counts as at least 40 by 24. Both numbers are
 * SIZE_MAX if the stream is not a terminal. */
struct cli_screen cli_screen_of(FILE *stream);
/* Like vfprintf(), but on a terminal it escapes the control characters of the arguments, including
 * newlines and tabs. Only the format can therefore begin a line. Commands print every string that
 * is not a literal with this function or one of those below, because names and messages come from
 * untrusted clients. Write errors are left for ferror(). */
void cli_vfprintf(FILE *stream, const char *format, va_list arguments)
    __attribute__((format(printf, 2, 0)));
/* Call cli_vfprintf(), for the stream or for stdout. */
void cli_fprintf(FILE *stream, const char *format, ...) __attribute__((format(printf, 2, 3)));
#define cli_printf(...) cli_fprintf(stdout, __VA_ARGS__)
/* Keeps the warnings that an agent would log out of the log. If `shown` is true, they are printed
 * on stderr instead, without the format of a log. */
void cli_show_warnings(bool shown);
/* Prints JSON, or other text that consists of lines, to stdout. On a terminal, it escapes control
 * characters other than newlines and tabs. Returns false if the text could not be written. */
bool cli_print_lines(struct slice text);
/* Like cli_print_lines(), but also escapes newlines and tabs, so the text cannot begin a line. */
bool cli_print_bytes(struct slice text);
/* Like cli_vfprintf(), but breaks long lines between words if the stream is a terminal. The output
 * must begin at the start of a line. Write errors are ignored. */
void cli_print_wrapped(FILE *stream, const char *format, va_list arguments)
    __attribute__((format(printf, 2, 0)));
/* Calls cli_print_wrapped() for stdout. */
void cli_say(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Prints text to stdout with control characters replaced by spaces. Names and check output come
 * from untrusted clients and could contain terminal escape sequences. A status such as "ok" is
 * coloured on a terminal. */
void cli_print_harmless(struct slice text);
/* Prints `label` right-aligned in `indent` columns, followed by the word-wrapped, harmless text. */
void cli_print_paragraph(const char *label, int indent, struct slice text);
/* Like cli_print_paragraph(), but appends to `out`. Returns the number of lines. */
size_t cli_put_paragraph(struct buffer *out, const char *label, int indent, struct slice text);
enum { CLI_FINDING_INDENT = 10 }; /* the columns for the labels of a finding */
/* Returns the highest severity of a finding and its effects. It borrows from `finding`. */
const char *cli_finding_severity(const json_t *finding);
/* Appends a finding's severity, `summary`, and the finding's advice with its lines of
 * configuration. Returns the number of lines. */
size_t cli_put_finding(struct buffer *out, const json_t *finding, struct slice summary);
/* Returns the argument of `runbook` for a finding's Runbook or a link. It borrows from `path`. */
struct slice cli_runbook_name(const char *path);
/* Prints the text to stdout as it is, and frees it. Use it for the result of cli_put_paragraph().
 * Returns false if the buffer ran out of memory or the write failed. */
bool cli_flush(struct buffer *text);
/* Prints indented JSON to stdout. */
void cli_print_json(const json_t *value);

#endif
