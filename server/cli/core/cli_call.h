#ifndef SERVER_CLI_CORE_CLI_CALL_H
#define SERVER_CLI_CORE_CLI_CALL_H

/* What all commands share: their descriptions, option parsing, help texts and error messages. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "kv/util/errmsg.h"

enum {
    CLI_GIVEN_MAX = 128,    /* maximum number of options in one invocation of a command */
    CLI_STATUS_UNKNOWN = 3, /* exit status of a monitor that has checked nothing, as in Nagios */
    CLI_STATUS_HELP = 127,  /* exit status for a missing or unknown command, as in Consul */
    CLI_ARGUMENTS_ANY = -1, /* value of `arguments_max` that accepts any number of arguments */
};

/* The type of an option's value. Values are parsed as by Go's flag package. */
enum cli_kind {
    CLI_SWITCH = 0, /* boolean; -name alone means -name=true */
    CLI_OPTIONAL,   /* text that can follow only after "="; -name alone means -name=true */
    CLI_TEXT,
    CLI_UINT,
    CLI_INT,
    CLI_DURATION, /* for example, "10s" */
    CLI_PAIR,     /* "key=value" */
    CLI_OUTPUT,   /* "pretty" or "json" */
};

/* Describes one option. An array of options ends with a zeroed element. */
struct cli_option {
    const char *name;
    enum cli_kind kind;
    /* placeholder that the help shows for the option's value, such as "regexp"; NULL to derive it
     * from `kind` */
    const char *value;
    const char *about;
};

/* The option table entry for -format=pretty|json, shared by commands that print a table or a
 * record. Commands read it with cli_wants_json(). */
#define CLI_FORMAT {"format", CLI_OUTPUT, NULL, "Output format. Default: pretty."}

/* Returns the placeholder that the help shows for the option's value, as a static string. The
 * string is empty for CLI_SWITCH. */
const char *cli_placeholder(const struct cli_option *option);

struct cli_call;

/* Describes one command. An array of commands ends with a zeroed element. */
struct cli_command {
    const char *name;
    const char *synopsis;  /* one-line summary for the list of commands */
    const char *arguments; /* usage, such as "[options] KEY"; see cli_arguments() for NULL */
    const char *about;     /* longer description, or NULL */
    const char *examples;  /* example command lines without the program name, or NULL */
    const struct cli_option *options; /* the command's own options, or NULL */
    /* The command runs without contacting an agent, so it does not accept connection options such
     * as -http-addr (cli_client_options). */
    bool local;
    int arguments_max; /* maximum number of positional arguments, or CLI_ARGUMENTS_ANY */
    /* Runs the command and returns the exit status. NULL for a group, whose subcommands are in
     * `commands`. */
    int (*run)(const struct cli_call *call);
    const struct cli_command *commands;
    /* Consul lacks this command or group, so its options may also follow its arguments. */
    bool native;
    /* The usage lists the command first. Without another token, it uses that of the host. */
    bool everyday;
    bool report;   /* The command's table has no control characters even in a pipe. */
    bool monitors; /* Its exit statuses 1 and 2 are findings, so any failure gives
                      CLI_STATUS_UNKNOWN. */
    bool raw; /* The command parses its own options and receives all arguments in call->argv. */
};

/* Returns `arguments`, which defaults to "<subcommand>" for a group and otherwise "[options]". */
const char *cli_arguments(const struct cli_command *command);

struct cli_given {
    const struct cli_option *option;
    const char *value;
};

/* One invocation of a command. The strings are borrowed from the process's arguments. */
struct cli_call {
    const struct cli_command *command;
    char name[64]; /* full command name, such as "kv get" */
    int argc;      /* number of positional arguments after the options */
    char **argv;
    /* Set if an agent started this process to run one of its configured watches, so that the
     * command talks to that same agent. The agent's certificate is then not verified, and
     * CONSUL_HTTP_SSL is ignored. */
    bool own_agent;
    bool native; /* The command or one of its groups is marked `native`. */
    size_t given_count;
    struct cli_given given[CLI_GIVEN_MAX];
};

/* Runs the one of the top-level `commands` that `argv` specifies and returns the exit status.
 * `argv[0]` is the program name. Errors are printed to stderr. The status is not 0 if the output
 * could not be written. */
int cli_run(const struct cli_command *commands, int argc, char **argv);
/* Returns the name by which the program was called, such as "proconsul" or "consul". The string is
 * valid until the process exits. */
const char *cli_program(void);

/* Returns the last value given for the option, or NULL if it was not given. The value is borrowed
 * from the arguments. */
const char *cli_option(const struct cli_call *call, const char *name);
/* Like cli_option(), but also returns NULL if the value is empty. */
const char *cli_option_text(const struct cli_call *call, const char *name);
/* Returns true if the boolean option was given with a true value. */
bool cli_option_on(const struct cli_call *call, const char *name);
/* Returns true if -format=json was given. */
bool cli_wants_json(const struct cli_call *call);
/* Returns the value of a CLI_UINT option, or `otherwise` if it was not given. Cannot fail, because
 * cli_parse() has validated the value. */
uint64_t cli_option_uint(const struct cli_call *call, const char *name, uint64_t otherwise);
/* Returns the value of a CLI_DURATION option in nanoseconds, or `otherwise` if it was not given.
 * Cannot fail, because cli_parse() has validated the value. */
int64_t cli_option_duration(const struct cli_call *call, const char *name, int64_t otherwise);
/* Iterates over the values of a repeatable option. Set `*position` to 0 before the first call.
 * Returns the next value, borrowed from the arguments, or NULL after the last one. */
const char *cli_option_next(const struct cli_call *call, const char *name, size_t *position);
/* Returns true if `value` is among the values of a repeatable option. */
bool cli_option_has(const struct cli_call *call, const char *name, const char *value);

/* Returns a copy of `call` in which the option was not given. It borrows the same strings. */
struct cli_call cli_call_without(const struct cli_call *call, const char *name);

/* Parses and validates the options at the start of `argv`, following Go's flag package. Stores the
 * options and the remaining arguments in `call`, which borrows from `argv`. On invalid input,
 * returns false with Go's error message in `err`. */
bool cli_parse(struct cli_call *call, const struct cli_command *command, int argc, char **argv,
               struct errmsg *err);

/* Puts the error for an invalid `value` of the option `name` into `err`. Returns false. */
bool cli_reject_value(const char *name, enum cli_kind kind, const char *value, struct errmsg *err);

/* Prints the command's help text to `out`. */
void cli_help(const struct cli_call *call, FILE *out);
/* Prints an error message and a newline to stderr, as cli_vfprintf() does. Returns 1, for use as
 * the exit status. */
int cli_fail(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Calls cli_fail() for each line of a message that has no untrusted part. Returns 1. */
int cli_fail_lines(const char *text);
/* Prints an error message and the command's help text to stderr. Returns 1, for use as the exit
 * status. */
int cli_misuse(const struct cli_call *call, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Shows "COUNT WHAT" as a progress line on stderr, at most ten times per second. Does nothing
 * unless stderr is a terminal. Pass NULL for `what` to erase the line. */
void cli_progress(uint64_t count, const char *what);

#endif
