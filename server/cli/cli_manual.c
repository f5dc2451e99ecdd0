/* Generates the manual page and the shell completion from the command tables. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/version.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum { MANUAL_DEPTH_MAX = 4 }; /* maximum nesting depth of subcommands */

/* An iterator that visits every command, each parent before its subcommands. */
struct manual_walk {
    /* next command to visit at each level of the command tree */
    const struct cli_command *at[MANUAL_DEPTH_MAX];
    const struct cli_command *path[MANUAL_DEPTH_MAX];
    size_t depth;  /* depth of the command returned last; 1 for a top-level command */
    char name[64]; /* full name of the command returned last, such as "kv get" */
};

/* Returns the next command, or NULL after the last one. */
static const struct cli_command *manual_next(struct manual_walk *walk)
{
    const struct cli_command *last = walk->depth == 0 ? NULL : walk->path[walk->depth - 1];

    if (last == NULL) {
        walk->at[0] = cli_commands;
        walk->depth = 1;
    } else if (last->commands != NULL && walk->depth < MANUAL_DEPTH_MAX) {
        walk->at[walk->depth++] = last->commands;
    }
    while (walk->at[walk->depth - 1]->name == NULL) {
        if (walk->depth == 1) {
            return NULL;
        }
        walk->depth--;
    }
    walk->path[walk->depth - 1] = walk->at[walk->depth - 1]++;
    size_t size = 0;
    for (size_t i = 0; i < walk->depth; i++) {
        size += (size_t)snprintf(walk->name + size, sizeof(walk->name) - size, "%s%s",
                                 i > 0 ? " " : "", walk->path[i]->name);
    }
    return walk->path[walk->depth - 1];
}

/* --- manual page --- */

/* Prints a line of text escaped for troff. Without escaping, troff would treat a leading dot or
 * apostrophe as a command, and would typeset a dash as a hyphen. */
static void manual_text(const char *text)
{
    (void)printf(text[0] == '.' || text[0] == '\'' ? "\\&" : "");
    for (; *text != 0; text++) {
        if (*text == '-' || *text == '\\') {
            (void)printf("\\%c", *text == '-' ? '-' : 'e');
        } else {
            (void)putchar(*text);
        }
    }
    (void)putchar('\n');
}

static void manual_options(const struct cli_option *options)
{
    for (; options != NULL && options->name != NULL; options++) {
        const char *value = cli_placeholder(options);

        (void)printf(".TP\n.B \\-%s%s%s%s\n", options->name, value[0] != 0 ? "=\\fI" : "", value,
                     value[0] != 0 ? "\\fR" : "");
        manual_text(options->about);
    }
}

int cli_manual(const struct cli_call *call)
{
    struct manual_walk walk = {0};
    const struct cli_command *command;

    (void)call;
    (void)printf(
        ".TH PROCONSUL 1 \"\" \"Proconsul %s\" \"User Commands\"\n"
        ".SH NAME\nproconsul, consul \\- lock manager and service registry for PostgreSQL\n"
        ".SH SYNOPSIS\n.B proconsul\n.I command\n[options] [arguments]\n"
        ".SH DESCRIPTION\n"
        "Proconsul is a replacement for Consul in Patroni and PostgreSQL clusters.\n"
        "The same program runs as a server, a client agent and a command-line client.\n"
        ".SH COMMANDS\n",
        PROCONSUL_VERSION);
    while ((command = manual_next(&walk)) != NULL) {
        (void)printf(".SS \"%s %s\"\n", walk.name, cli_arguments(command));
        manual_text(command->synopsis);
        if (command->about != NULL) {
            (void)printf(".PP\n");
            manual_text(command->about);
        }
        manual_options(command->options);
        if (command->examples != NULL) {
            (void)printf(".PP\n.nf\n");
            for (const char *line = command->examples; *line != 0;) {
                const size_t size = strcspn(line, "\n");

                (void)printf("    proconsul %.*s\n", (int)size, line);
                line += size + (line[size] == '\n' ? 1 : 0);
            }
            (void)printf(".fi\n");
        }
    }
    (void)printf(".SH \"HTTP API OPTIONS\"\n"
                 "All commands that contact an agent also accept these options.\n");
    manual_options(cli_client_options);
    (void)printf(".SH \"EXIT STATUS\"\nThe exit status is 0 on success, 1 on failure and 127 for "
                 "an unknown command, unless the command's description says otherwise.\n");
    return 0;
}

/* --- completion --- */

static const struct cli_command completion_root = {.commands = cli_commands, .local = true};

static void completion_word(const char *dash, const char *name, struct slice prefix, char end)
{
    char word[64];

    (void)snprintf(word, sizeof(word), "%s%s", dash, name);
    if (strncmp(word, prefix.data, prefix.size) == 0) {
        (void)printf("%s%c", word, end);
    }
}

/* Prints the subcommands and options that can follow `command` and start with `prefix`. Each is
 * followed by `end`. */
static void completion_words(const struct cli_command *command, struct slice prefix, char end)
{
    const struct cli_option *const lists[] = {command->options,
                                              command->local ? NULL : cli_client_options};

    for (const struct cli_command *next = command->commands; next != NULL && next->name != NULL;
         next++) {
        completion_word("", next->name, prefix, end);
    }
    for (size_t i = 0; command->run != NULL && i < ARRAY_COUNT(lists); i++) {
        for (const struct cli_option *option = lists[i]; option != NULL && option->name != NULL;
             option++) {
            completion_word("-", option->name, prefix, end);
        }
    }
}

/* Prints the bash completion script, which zsh also uses through bashcompinit. */
static int completion_bash(void)
{
    struct manual_walk walk = {0};
    const struct cli_command *command;

    (void)printf("_proconsul() {\n"
                 "    local word path= words=\n"
                 "    for word in \"${COMP_WORDS[@]:1:COMP_CWORD-1}\"; do\n"
                 "        case \"$path$word\" in\n            ");
    while ((command = manual_next(&walk)) != NULL) {
        (void)printf("%s\"%s\"", walk.depth == 1 && command == cli_commands ? "" : "|", walk.name);
    }
    (void)printf(") path=\"$path$word \" ;;\n        esac\n    done\n"
                 "    case \"$path\" in\n        \"\") words=\"");
    completion_words(&completion_root, SLICE_LITERAL(""), ' ');
    (void)printf("\" ;;\n");
    walk = (struct manual_walk){0};
    while ((command = manual_next(&walk)) != NULL) {
        (void)printf("        \"%s \") words=\"", walk.name);
        completion_words(command, SLICE_LITERAL(""), ' ');
        (void)printf("\" ;;\n");
    }
    (void)printf("    esac\n"
                 "    COMPREPLY=($(compgen -W \"$words\" -- \"${COMP_WORDS[COMP_CWORD]}\"))\n"
                 "}\ncomplete -o default -F _proconsul proconsul consul\n");
    return 0;
}

static int completion_fish(void)
{
    struct manual_walk walk = {0};
    const struct cli_command *command;

    while ((command = manual_next(&walk)) != NULL) {
        for (int i = 0; i < 2; i++) {
            (void)printf("complete -c %s -n '", i == 0 ? "proconsul" : "consul");
            if (walk.depth == 1) {
                (void)printf("__fish_use_subcommand");
            }
            for (size_t at = 0; at + 1 < walk.depth; at++) {
                (void)printf("%s__fish_seen_subcommand_from %s", at > 0 ? "; and " : "",
                             walk.path[at]->name);
            }
            (void)printf("' -f -a %s -d '", command->name);
            for (const char *c = command->synopsis; *c != 0; c++) {
                (void)printf(*c == '\'' ? "\\'" : "%c", *c);
            }
            (void)printf("'\n");
        }
    }
    return 0;
}

int cli_completion(const struct cli_call *call)
{
    const char *shell = call->argc == 1 ? call->argv[0] : "";

    if (strcmp(shell, "bash") == 0) {
        return completion_bash();
    }
    if (strcmp(shell, "zsh") == 0) {
        (void)printf("#compdef proconsul consul\nautoload -U +X bashcompinit && bashcompinit\n");
        return completion_bash();
    }
    if (strcmp(shell, "fish") == 0) {
        return completion_fish();
    }
    return cli_misuse(call, "A shell must be specified: bash, zsh or fish");
}

/* Returns the subcommand of `command` that is named `word`, or `command` if there is none. */
static const struct cli_command *completion_descend(const struct cli_command *command,
                                                    struct slice word)
{
    for (const struct cli_command *next = command->commands; next != NULL && next->name != NULL;
         next++) {
        if (slice_equal(word, slice_from_text(next->name))) {
            return next;
        }
    }
    return command;
}

/* Prints the words that complete `line` at the cursor, as the script of completion_bash does. */
static void completion_line(const char *line)
{
    const char *point = getenv("COMP_POINT");
    const struct cli_command *command = &completion_root;
    uint64_t cursor;

    if (point == NULL || !decimal_parse(slice_from_text(point), strlen(line), &cursor)) {
        cursor = strlen(line);
    }
    size_t start = 0; /* where the current word starts */

    for (size_t at = 0; at < cursor; at++) {
        if (line[at] == ' ') {
            command = completion_descend(command, slice_from(line + start, at - start));
            start = at + 1;
        }
    }
    completion_words(command, slice_from(line + start, (size_t)cursor - start), '\n');
}

bool cli_autocomplete(int argc, char **argv)
{
    const char *line = getenv("COMP_LINE");

    if (line != NULL && line[0] != 0) {
        completion_line(line);
        return true;
    }
    if (argc != 2 || argv[1][0] != '-') {
        return false;
    }
    const char *option = argv[1] + strspn(argv[1], "-");

    if (strcmp(option, "autocomplete-install") == 0) {
        (void)fprintf(stderr,
                      "Nothing was changed, because Proconsul's packages install the completion.\n"
                      "Without a package, see `%s completion -h`.\n",
                      basename(argv[0]));
        return true;
    }
    if (strcmp(option, "autocomplete-uninstall") == 0) {
        (void)fprintf(stderr, "Nothing was changed. If Consul has added a `complete` line to your "
                              "shell's startup file, you can delete it.\n");
        return true;
    }
    return false;
}
