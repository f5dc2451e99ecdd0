/* Parses the command line, prints help, and dispatches to the selected command. */

#include "server/cli/core/cli_call.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/spelling.h"
#include "server/base/wall.h"
#include "server/cli/core/cli_client.h"

enum {
    CLI_HELP_COLUMN = 28,   /* column at which an option's description starts */
    CLI_TYPO_EDITS_MAX = 2, /* largest edit distance at which a command is suggested */
};

/* The name by which the program was called, without its directory. */
static const char *cli_name = "proconsul";
/* Consul lacks the running command, so the layout of its errors is free. */
static bool cli_is_native;

const char *cli_program(void)
{
    return cli_name;
}

int cli_fail(const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    if (cli_is_native) {
        cli_print_wrapped(stderr, format, arguments);
    } else {
        cli_vfprintf(stderr, format, arguments);
    }
    va_end(arguments);
    (void)fputc('\n', stderr);
    return 1;
}

int cli_fail_lines(const char *text)
{
    while (*text != '\0') {
        const size_t size = strcspn(text, "\n");

        (void)cli_fail("%.*s", (int)size, text);
        text += size + (text[size] == '\n');
    }
    return 1;
}

void cli_progress(uint64_t count, const char *what)
{
    static uint64_t shown_ms; /* time of the last update; 0 if no progress line is shown */

    if (what == NULL && shown_ms != 0) {
        shown_ms = 0;
        (void)fputs("\r\033[K", stderr);
    } else if (what != NULL && wall_now_ms() - shown_ms >= 100 && isatty(STDERR_FILENO)) {
        shown_ms = wall_now_ms();
        (void)fprintf(stderr, "\033[K%" PRIu64 " %s\r", count, what);
    }
}

/* --- options --- */

const char *cli_placeholder(const struct cli_option *option)
{
    static const char *const of_kind[] = {
        [CLI_SWITCH] = "",        [CLI_OPTIONAL] = "string",
        [CLI_TEXT] = "string",    [CLI_UINT] = "uint",
        [CLI_INT] = "int",        [CLI_DURATION] = "duration",
        [CLI_PAIR] = "key=value", [CLI_OUTPUT] = "pretty|json",
    };

    return option->value != NULL ? option->value : of_kind[option->kind];
}

/* Looks up an option by name. Searches the command's own options, and also cli_client_options if
 * the command contacts an agent. Returns NULL if there is no such option. */
static const struct cli_option *option_find(const struct cli_command *command, const char *name,
                                            size_t size)
{
    const struct cli_option *const lists[] = {command->options,
                                              command->local ? NULL : cli_client_options};

    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (const struct cli_option *option = lists[i]; option != NULL && option->name != NULL;
             option++) {
            if (strlen(option->name) == size && strncmp(option->name, name, size) == 0) {
                return option;
            }
        }
    }
    return NULL;
}

/* Parses an integer like Go's flag package, including forms such as 0x10. If `negative` is true, a
 * minus sign is accepted, and `*out` receives the absolute value. */
static bool number_parse(const char *text, bool negative, uint64_t *out)
{
    const char *digits = text + (negative && text[0] == '-' ? 1 : 0);
    char *end = NULL;

    errno = 0;
    *out = strtoull(digits, &end, 0);
    return digits[0] >= '0' && digits[0] <= '9' && *end == 0 && errno == 0;
}

bool cli_reject_value(const char *name, enum cli_kind kind, const char *value, struct errmsg *err)
{
    const bool lacks_unit = kind == CLI_DURATION && duration_lacks_unit(slice_from_text(value));

    return errmsg_fail(err, "invalid value \"%.100s\" for flag -%s: %s", value, name,
                       lacks_unit ? DURATION_LACKS_UNIT : "parse error");
}

static bool option_check(const struct cli_option *option, const char *value, struct errmsg *err)
{
    uint64_t number;
    int64_t ns;
    bool good = true;

    switch (option->kind) {
    case CLI_SWITCH:
        if (!slice_parse_bool(slice_from_text(value), &(bool){0})) {
            return errmsg_fail(err, "invalid boolean value \"%.100s\" for -%s: parse error", value,
                               option->name);
        }
        break;
    case CLI_OPTIONAL:
    case CLI_TEXT:
        break;
    case CLI_UINT:
    case CLI_INT:
        good = number_parse(value, option->kind == CLI_INT, &number);
        break;
    case CLI_DURATION:
        good = duration_parse(slice_from_text(value), &ns, NULL);
        break;
    case CLI_OUTPUT:
        good = strcmp(value, "pretty") == 0 || strcmp(value, "json") == 0;
        break;
    case CLI_PAIR:
        if (strchr(value, '=') == NULL) {
            return errmsg_fail(err,
                               "invalid value \"%.100s\" for flag -%s: Missing \"=\" value in "
                               "argument: %.100s",
                               value, option->name, value);
        }
        break;
    }
    return good || cli_reject_value(option->name, option->kind, value, err);
}

bool cli_parse(struct cli_call *call, const struct cli_command *command, int argc, char **argv,
               struct errmsg *err)
{
    int i = 0, kept = 0;

    call->command = command;
    call->given_count = 0;
    while (i < argc) {
        if (argv[i][0] != '-' || argv[i][1] == 0) {
            if (!call->native) {
                break;
            }
            argv[kept++] = argv[i++];
            continue;
        }
        const char *name = argv[i] + (argv[i][1] == '-' ? 2 : 1);
        const size_t size = strcspn(name, "=");
        const struct cli_option *option = option_find(command, name, size);
        const char *value = "true";

        if (strcmp(argv[i++], "--") == 0) {
            break;
        }
        if (option == NULL) {
            return errmsg_fail(err, "flag provided but not defined: -%.*s", (int)size, name);
        }
        if (name[size] == '=') {
            value = name + size + 1;
        } else if (option->kind != CLI_SWITCH && option->kind != CLI_OPTIONAL) {
            if (i == argc) {
                return errmsg_fail(err, "flag needs an argument: -%s", option->name);
            }
            value = argv[i++];
        }
        if (call->given_count == CLI_GIVEN_MAX) {
            return errmsg_fail(err, "too many options: the limit is %d", CLI_GIVEN_MAX);
        }
        if (!option_check(option, value, err)) {
            return false;
        }
        call->given[call->given_count++] = (struct cli_given){option, value};
    }
    call->argc = kept + argc - i;
    call->argv = argv + i - kept;
    memmove((void *)call->argv, (void *)argv, (size_t)kept * sizeof(*argv));
    return true;
}

const char *cli_option(const struct cli_call *call, const char *name)
{
    for (size_t i = call->given_count; i-- > 0;) {
        if (strcmp(call->given[i].option->name, name) == 0) {
            return call->given[i].value;
        }
    }
    return NULL;
}

const char *cli_option_text(const struct cli_call *call, const char *name)
{
    const char *value = cli_option(call, name);

    return value == NULL || value[0] == 0 ? NULL : value;
}

bool cli_option_on(const struct cli_call *call, const char *name)
{
    const char *value = cli_option_text(call, name);

    return value != NULL && strchr("1tT", value[0]) != NULL;
}

bool cli_option_has(const struct cli_call *call, const char *name, const char *value)
{
    size_t position = 0;
    const char *given;

    do {
        given = cli_option_next(call, name, &position);
    } while (given != NULL && strcmp(given, value) != 0);
    return given != NULL;
}

bool cli_wants_json(const struct cli_call *call)
{
    return cli_option(call, "format") != NULL && strcmp(cli_option(call, "format"), "json") == 0;
}

uint64_t cli_option_uint(const struct cli_call *call, const char *name, uint64_t otherwise)
{
    const char *value = cli_option(call, name);
    uint64_t number = otherwise;

    if (value != NULL) {
        (void)number_parse(value, false, &number); /* cli_parse() has validated the value. */
    }
    return number;
}

int64_t cli_option_duration(const struct cli_call *call, const char *name, int64_t otherwise)
{
    const char *value = cli_option(call, name);
    int64_t ns = otherwise;

    if (value != NULL) {
        /* cli_parse() has validated the value. */
        (void)duration_parse(slice_from_text(value), &ns, NULL);
    }
    return ns;
}

struct cli_call cli_call_without(const struct cli_call *call, const char *name)
{
    struct cli_call copy = *call;

    copy.given_count = 0;
    for (size_t i = 0; i < call->given_count; i++) {
        if (strcmp(call->given[i].option->name, name) != 0) {
            copy.given[copy.given_count++] = call->given[i];
        }
    }
    return copy;
}

const char *cli_option_next(const struct cli_call *call, const char *name, size_t *position)
{
    while (*position < call->given_count) {
        const struct cli_given *given = &call->given[(*position)++];

        if (strcmp(given->option->name, name) == 0) {
            return given->value;
        }
    }
    return NULL;
}

/* --- help --- */

const char *cli_arguments(const struct cli_command *command)
{
    if (command->arguments != NULL) {
        return command->arguments;
    }
    return command->run != NULL ? "[options]" : "<subcommand>";
}

/* Prints word-wrapped text. The cursor must be at `column`, and continuation lines are indented to
 * it. */
static void help_wrap(FILE *out, const char *text, int column)
{
    struct buffer lines = {0};

    if (cli_put_paragraph(&lines, "", column, slice_from_text(text)) > 0 && !lines.failed) {
        (void)fprintf(out, "%.*s", (int)lines.size - column, lines.data + column);
    }
    buffer_deinit(&lines);
}

static void help_options(FILE *out, const char *title, const struct cli_option *options)
{
    if (options == NULL) {
        return;
    }
    (void)fprintf(out, "\n%s\n\n", title);
    for (; options->name != NULL; options++) {
        const char *value = cli_placeholder(options);
        const int width = fprintf(out, "  -%s%s%s%s", options->name, value[0] != 0 ? "=<" : "",
                                  value, value[0] != 0 ? ">" : "");

        if (width + 2 > CLI_HELP_COLUMN) {
            (void)fprintf(out, "\n%*s", CLI_HELP_COLUMN, "");
        } else {
            (void)fprintf(out, "%*s", CLI_HELP_COLUMN - width, "");
        }
        help_wrap(out, options->about, CLI_HELP_COLUMN);
    }
}

static void help_commands(FILE *out, const struct cli_command *commands, bool everyday)
{
    for (; commands->name != NULL; commands++) {
        if (commands->everyday == everyday) {
            (void)fprintf(out, "    %-16s", commands->name);
            help_wrap(out, commands->synopsis, 20);
        }
    }
}

static void help_examples(FILE *out, const char *examples)
{
    (void)fprintf(out, "\nExamples\n\n");
    while (*examples != 0) {
        const int line = (int)strcspn(examples, "\n");

        (void)fprintf(out, "  $ %s %.*s\n", cli_name, line, examples);
        examples += line + (examples[line] == '\n' ? 1 : 0);
    }
}

/* Prints the -h output for a command. The first line matches Consul's. */
void cli_help(const struct cli_call *call, FILE *out)
{
    const struct cli_command *command = call->command;
    const char *arguments = cli_arguments(command);

    (void)fprintf(out, "Usage: %s %s%s%s\n\n  ", cli_name, call->name, arguments[0] == 0 ? "" : " ",
                  arguments);
    help_wrap(out, command->synopsis, 2);
    if (command->about != NULL) {
        (void)fprintf(out, "\n  ");
        help_wrap(out, command->about, 2);
    }
    if (command->commands != NULL) {
        (void)fprintf(out, "\nSubcommands\n\n");
        help_commands(out, command->commands, true);
        help_commands(out, command->commands, false);
    }
    help_options(out, "Options", command->options);
    if (command->examples != NULL) {
        help_examples(out, command->examples);
    }
    if (!command->local && command->run != NULL) {
        help_options(out, "HTTP API options", cli_client_options);
    }
}

static void help_print_all(FILE *out, const struct cli_command *commands)
{
    (void)fprintf(out,
                  "Usage: %s [--version] [--help] <command> [<args>]\n\n"
                  "Everyday commands:\n",
                  cli_name);
    help_commands(out, commands, true);
    (void)fprintf(out, "\nOther commands:\n");
    help_commands(out, commands, false);
}

int cli_misuse(const struct cli_call *call, const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    cli_vfprintf(stderr, format, arguments);
    va_end(arguments);
    (void)fputs("\n\n", stderr);
    cli_help(call, stderr);
    return 1;
}

/* --- dispatch --- */

static bool wants_help(const struct cli_command *command, int argc, char **argv)
{
    static const char *const help[] = {"-h", "-help", "--help", "--h", NULL};

    /* A command such as `lock` or `watch` accepts any number of arguments, which may form a child
     * command line. For such commands, stop looking for -h at the first positional argument,
     * because a later -h may be meant for the child. */
    for (int i = 0; i < argc && strcmp(argv[i], "--") != 0; i++) {
        if (slice_is_one_of(slice_from_text(argv[i]), help)) {
            return true;
        }
        if (argv[i][0] != '-' && command->arguments_max == CLI_ARGUMENTS_ANY) {
            return false;
        }
    }
    return false;
}

static const struct cli_command *command_find(const struct cli_command *commands, const char *name)
{
    for (; commands->name != NULL; commands++) {
        if (strcmp(commands->name, name) == 0) {
            return commands;
        }
    }
    return NULL;
}

/* Reports that `typed` is not one of `commands`, and suggests a command that is spelled similarly
 * or begins with it. Call it after the help, whose first line scripts expect first. */
static void command_suggest(const struct cli_command *commands, const char *typed)
{
    const size_t size = strlen(typed);
    const char *nearest = NULL;
    /* A suggestion must keep at least one of the typed letters. */
    size_t limit = size <= CLI_TYPO_EDITS_MAX ? size : CLI_TYPO_EDITS_MAX + 1;

    for (; commands->name != NULL; commands++) {
        const size_t distance = strncmp(commands->name, typed, size) == 0
                                    ? 1
                                    : spelling_distance(typed, commands->name);

        if (distance < limit) {
            limit = distance;
            nearest = commands->name;
        }
    }
    (void)fprintf(stderr, "\nUnknown command \"%s\".", typed);
    if (nearest != NULL) {
        (void)fprintf(stderr, " Did you mean \"%s\"?", nearest);
    }
    (void)fputc('\n', stderr);
}

/* `command` may be NULL. */
static int failure_status(const struct cli_command *command)
{
    return command != NULL && command->monitors ? CLI_STATUS_UNKNOWN : 1;
}

/* Under Consul's name, Consul's commands keep their exact output. */
static bool adds_advice(const struct cli_call *call)
{
    return call->native || strcmp(cli_name, "consul") != 0;
}

/* Parses and checks the command line. Prints an error and returns false if it is invalid. */
static bool command_prepare(struct cli_call *call, const struct cli_command *command, int argc,
                            char **argv)
{
    struct errmsg err = {""};

    if (!cli_parse(call, command, argc, argv, &err)) {
        (void)cli_misuse(call, "%s", err.text);
    } else if (command->arguments_max != CLI_ARGUMENTS_ANY && call->argc > command->arguments_max) {
        (void)cli_fail("Too many arguments (expected %d, got %d)", command->arguments_max,
                       call->argc);
        if (adds_advice(call)) {
            (void)cli_fail("The word \"%.100s\" is unexpected. Quote a value that has blanks, "
                           "write a switch as -name=false, and put options before arguments.",
                           call->argv[command->arguments_max]);
        }
    } else if (!command->local && !cli_client_check(call, &err)) {
        (void)cli_fail("Error connecting to Consul agent: %s", err.text);
    } else {
        return true;
    }
    return false;
}

static int command_run(struct cli_call *call, const struct cli_command *command, int argc,
                       char **argv)
{
    if (command->raw) {
        call->argc = argc;
        call->argv = argv;
        return command->run(call);
    }
    if (!command_prepare(call, command, argc, argv)) {
        return failure_status(command);
    }
    const int status = command->run(call);

    if (adds_advice(call)) {
        cli_suggest_remedy(status != 0);
    }
    return status;
}

static int command_dispatch(struct cli_call *call, const struct cli_command *commands, int argc,
                            char **argv)
{
    static const char *const version[] = {"-v", "-version", "--version", NULL};
    static const char *const help[] = {"-h", "-help", "--help", NULL};
    int at = 2;

    if (argc >= 1 && *basename(argv[0]) != 0) {
        cli_name = basename(argv[0]);
    }
    const bool help_option = argc >= 2 && slice_is_one_of(slice_from_text(argv[1]), help);

    if (help_option && (argc == 2 || argv[2][0] == '-')) {
        help_print_all(stdout, commands);
        return 0;
    }
    const bool helps = help_option || (argc > 2 && strcmp(argv[1], "help") == 0);

    argc -= helps;
    argv += helps;
    const char *name = argc < 2 ? "" : argv[1];
    const struct cli_command *command =
        command_find(commands, slice_is_one_of(slice_from_text(name), version) ? "version" : name);

    if (command == NULL) {
        /* Like Consul, print the list of commands for "help" and for any unknown command. */
        help_print_all(stderr, commands);
        if (argc >= 2 && strcmp(name, "help") != 0) {
            command_suggest(commands, name);
        }
        return CLI_STATUS_HELP;
    }
    (void)snprintf(call->name, sizeof(call->name), "%s", command->name);
    call->native = command->native;
    while (command->commands != NULL && at < argc) {
        const struct cli_command *next = command_find(command->commands, argv[at]);

        if (next == NULL) {
            break;
        }
        const size_t size = strlen(call->name);

        (void)snprintf(call->name + size, sizeof(call->name) - size, " %s", next->name);
        command = next;
        call->native |= next->native;
        at++;
    }
    call->command = command;
    cli_is_native = call->native;
    if (help_option || (helps && (at == argc || command->run != NULL)) ||
        wants_help(command, argc - at, argv + at)) {
        cli_help(call, stdout);
        return 0;
    }
    if (command->run == NULL) {
        cli_help(call, stderr);
        if (at < argc && command->commands != NULL) {
            command_suggest(command->commands, argv[at]);
        }
        return 1;
    }
    return command_run(call, command, argc - at, argv + at);
}

int cli_run(const struct cli_command *commands, int argc, char **argv)
{
    static struct cli_call call;
    const int status = command_dispatch(&call, commands, argc, argv);

    /* A short output is written only now. The reason of an earlier failure is no longer known. */
    errno = 0;
    if (fflush(stdout) == 0 && !ferror(stdout)) {
        return status;
    }
    (void)cli_fail("Error! cannot write the output%s%s", errno != 0 ? ": " : "",
                   errno != 0 ? strerror(errno) : "");
    return status != 0 ? status : failure_status(call.command);
}
