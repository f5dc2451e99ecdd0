#ifndef SERVER_CLI_CLI_H
#define SERVER_CLI_CLI_H

/* The command line: Consul's commands as a tree of tables. From a command's line follow how its
 * options are read, what -h prints, the manual page and the completion of shells. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "kv/util/errmsg.h"

enum {
    CLI_GIVEN_MAX = 128,    /* options given in one call */
    CLI_STATUS_HELP = 127,  /* Consul's, when no command was named */
    CLI_ARGUMENTS_ANY = -1, /* further ones are ignored, as Consul does in some commands */
};

/* What an option's value must look like; all is read as Go's flags read it. */
enum cli_kind {
    CLI_SWITCH = 0, /* -name alone is -name=true */
    CLI_TEXT,
    CLI_UINT,
    CLI_INT,
    CLI_DURATION, /* "10s" */
    CLI_PAIR,     /* "key=value" */
    CLI_OUTPUT,   /* "pretty" or "json" */
};

/* A list of options ends with a line of zeros. */
struct cli_option {
    const char *name;
    enum cli_kind kind;
    const char *value; /* what help calls the value, "regexp"; NULL: by its kind */
    const char *about;
};

/* The option of commands that print a table or a record: see cli_wants_json. */
#define CLI_FORMAT                                                                                 \
    {                                                                                              \
        "format", CLI_OUTPUT, NULL, "Output format. Default: pretty."                              \
    }

/* What help calls a value of this kind; empty for a switch. */
const char *cli_kind_value(enum cli_kind kind);

struct cli_call;

/* A list of commands ends with a line of zeros. */
struct cli_command {
    const char *name;
    const char *synopsis;             /* a line for the list of commands */
    const char *arguments;            /* "[options] KEY": behind the name */
    const char *about;                /* more than the synopsis; NULL: nothing */
    const char *examples;             /* whole lines without "consul"; NULL: none */
    const struct cli_option *options; /* NULL: none of its own */
    bool local;                       /* asks no server: takes no options that name one */
    int arguments_max;                /* more are refused, or CLI_ARGUMENTS_ANY */
    /* Returns the exit status. NULL: one of `commands` is to follow. */
    int (*run)(const struct cli_call *call);
    const struct cli_command *commands;
    bool raw; /* reads its options itself: call->argv has all arguments */
};

struct cli_given {
    const struct cli_option *option;
    const char *value;
};

/* A command as it was called. Texts are those of the process's arguments. */
struct cli_call {
    const struct cli_command *command;
    char name[64]; /* "kv get" */
    int argc;      /* arguments behind the options */
    char **argv;
    bool own_agent; /* asks its parent on this host: whatever name its certificate has */
    size_t given_count;
    struct cli_given given[CLI_GIVEN_MAX];
};

/* Runs what `argv` (with the program's name) asks for; returns the exit status. */
int cli_run(int argc, char **argv);

/* The value of an option as given last; NULL: it was not given. */
const char *cli_option(const struct cli_call *call, const char *name);
/* The same, but NULL also when it is empty. */
const char *cli_option_text(const struct cli_call *call, const char *name);
bool cli_option_on(const struct cli_call *call, const char *name); /* of a CLI_SWITCH */
bool cli_wants_json(const struct cli_call *call);
/* Of a CLI_UINT, or a CLI_DURATION in nanoseconds; `otherwise`: it was not given. */
uint64_t cli_option_uint(const struct cli_call *call, const char *name, uint64_t otherwise);
int64_t cli_option_duration(const struct cli_call *call, const char *name, int64_t otherwise);
/* For an option that may be given several times: the next value, NULL at the end. `*position`
 * starts at 0. */
const char *cli_option_next(const struct cli_call *call, const char *name, size_t *position);

/* Reads the options at the start of the arguments. False, with Go's text in `err`. */
bool cli_parse(struct cli_call *call, const struct cli_command *command, int argc, char **argv,
               struct errmsg *err);

/* Prints how the command is to be called. */
void cli_help(const struct cli_call *call, FILE *out);
/* Say on stderr what went wrong; both return 1, the exit status. cli_misuse adds how the command is
 * to be called. */
int cli_fail(const char *format, ...) __attribute__((format(printf, 1, 2)));
int cli_misuse(const struct cli_call *call, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Shows "COUNT WHAT" in one line of stderr, ten times a second, if that is a terminal. `what` NULL
 * wipes it. */
void cli_progress(uint64_t count, const char *what);
/* Reads the configuration as config_examine does, and checks its services and checks. Returns
 * owned; NULL: each problem was printed behind `prefix`, and logged if `opens_log`. */
struct config *cli_load_config(int argc, char **argv, bool opens_log, const char *prefix);

/* All commands: cli_commands.c. */
extern const struct cli_command cli_commands[];

/* Those that stand with their code. */
extern const struct cli_command cli_acl_commands[];
extern const struct cli_command cli_tls_commands[];

/* What they run; each returns the exit status. */
int cli_agent(const struct cli_call *call);
int cli_autopilot_get(const struct cli_call *call);
int cli_autopilot_set(const struct cli_call *call);
int cli_catalog_datacenters(const struct cli_call *call);
int cli_catalog_nodes(const struct cli_call *call);
int cli_catalog_services(const struct cli_call *call);
int cli_completion(const struct cli_call *call);
int cli_debug(const struct cli_call *call);
int cli_event(const struct cli_call *call);
int cli_exec(const struct cli_call *call);
int cli_explain(const struct cli_call *call);
int cli_force_leave(const struct cli_call *call);
int cli_info(const struct cli_call *call);
int cli_join(const struct cli_call *call);
int cli_keygen(const struct cli_call *call);
int cli_keyring(const struct cli_call *call);
int cli_kv_delete(const struct cli_call *call);
int cli_kv_export(const struct cli_call *call);
int cli_kv_get(const struct cli_call *call);
int cli_kv_import(const struct cli_call *call);
int cli_kv_put(const struct cli_call *call);
int cli_leave(const struct cli_call *call);
int cli_lock(const struct cli_call *call);
int cli_log_dump(const struct cli_call *call);
int cli_log_verify(const struct cli_call *call);
int cli_login(const struct cli_call *call);
int cli_maint(const struct cli_call *call);
int cli_manual(const struct cli_call *call);
int cli_migrate(const struct cli_call *call);
int cli_members(const struct cli_call *call);
int cli_monitor(const struct cli_call *call);
int cli_raft_list_peers(const struct cli_call *call);
int cli_raft_remove_peer(const struct cli_call *call);
int cli_raft_transfer_leader(const struct cli_call *call);
int cli_reload(const struct cli_call *call);
int cli_rtt(const struct cli_call *call);
int cli_services_deregister(const struct cli_call *call);
int cli_services_register(const struct cli_call *call);
int cli_session_destroy(const struct cli_call *call);
int cli_session_list(const struct cli_call *call);
int cli_snapshot_inspect(const struct cli_call *call);
int cli_snapshot_restore(const struct cli_call *call);
int cli_snapshot_save(const struct cli_call *call);
int cli_state_dump(const struct cli_call *call);
int cli_state_verify(const struct cli_call *call);
int cli_validate(const struct cli_call *call);
int cli_version(const struct cli_call *call);
int cli_watch(const struct cli_call *call);

#endif
