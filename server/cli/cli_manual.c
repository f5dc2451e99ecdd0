/* Generates the manual page and the shell completion from the command tables. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/version.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum { MANUAL_DEPTH_MAX = 4 }; /* maximum nesting depth of subcommands */
enum { COMPLETION_TIMEOUT_S = 1 };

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
        ".PP\nIn an incident, run \\fBproconsul status\\fR, and follow the runbook that it names "
        "first.\n"
        "On a generated site, root needs no token for the everyday commands.\n"
        ".SH \"EVERYDAY COMMANDS\"\n",
        PROCONSUL_VERSION);
    for (command = cli_commands; command->name != NULL; command++) {
        if (!command->everyday) {
            continue;
        }
        (void)printf(".SS \"%s %s\"\n", command->name, cli_arguments(command));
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
    (void)printf(
        ".SH FILES\n"
        ".TP\n.I /etc/proconsul.d\nThe agent's configuration. A generated site has the host's "
        "token in host.hcl.\n"
        ".TP\n.I /var/lib/proconsul\nThe agent's identity and registrations, and a server's Raft "
        "log and snapshots.\n"
        ".TP\n.I /usr/share/doc/proconsul\nThe manual, with the runbooks in docs/runbooks.\n"
        ".PP\nTo read the agent's log, run \\fBjournalctl \\-u proconsul\\fR.\n"
        ".SH \"ALL COMMANDS\"\n"
        "For the options and an example, run \\fBproconsul\\fR \\fIcommand\\fR "
        "\\fB\\-h\\fR.\n.sp\n.PD 0\n");
    while ((command = manual_next(&walk)) != NULL) {
        if (command->run != NULL) {
            (void)printf(".TP 22\n.B ");
            manual_text(walk.name);
            manual_text(command->synopsis);
        }
    }
    (void)printf(".PD\n.SH \"HTTP API OPTIONS\"\n"
                 "All commands that contact an agent also accept these options.\n");
    manual_options(cli_client_options);
    (void)printf(".SH \"EXIT STATUS\"\nThe exit status is 0 on success, 1 on failure and 127 for "
                 "an unknown command, unless the command's description says otherwise.\n");
    return 0;
}

/* --- completion --- */

static const struct cli_command completion_root = {.commands = cli_commands, .local = true};

static void completion_word(const char *dash, const char *name, struct slice prefix)
{
    char word[256];

    if ((size_t)snprintf(word, sizeof(word), "%s%s", dash, name) < sizeof(word) &&
        strncmp(word, prefix.data, prefix.size) == 0) {
        (void)puts(word);
    }
}

/* Prints the names of clusters that start with `prefix`. Any Patroni can choose such a name, and
 * the shell inserts it without quotes, so a name with a special character is omitted. */
static void completion_clusters(const struct cli_command *command, struct slice prefix)
{
    static const char plain[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_./-";
    const struct cli_call call = {.command = command};
    json_t *site = cli_fetch_next(&call, "/v1/operator/status?stale", COMPLETION_TIMEOUT_S,
                                  &(struct cli_response){0}, &(struct errmsg){""});
    const json_t *clusters = json_object_get(site, "Clusters");

    cli_status_complete(&call, "", site);
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const struct slice name = json_get_slice(json_array_get(clusters, i), "Name");

        if (name.size > 0 && name.data[0] != '-' && strspn(name.data, plain) == name.size) {
            completion_word("", name.data, prefix);
        }
    }
    json_decref(site);
}

/* Prints the subcommands and options that can follow `command` and start with `prefix`. */
static void completion_words(const struct cli_command *command, struct slice prefix)
{
    const struct cli_option *const lists[] = {command->options,
                                              command->local ? NULL : cli_client_options};

    for (const struct cli_command *next = command->commands; next != NULL && next->name != NULL;
         next++) {
        completion_word("", next->name, prefix);
    }
    for (size_t i = 0; command->run != NULL && i < ARRAY_COUNT(lists); i++) {
        for (const struct cli_option *option = lists[i]; option != NULL && option->name != NULL;
             option++) {
            completion_word("-", option->name, prefix);
        }
    }
}

/* Prints the bash completion script, which zsh also uses through bashcompinit. It gets the words
 * from cli_autocomplete. */
static int completion_bash(void)
{
    (void)printf("_proconsul() {\n"
                 "    COMPREPLY=($(COMP_LINE=$COMP_LINE COMP_POINT=$COMP_POINT "
                 "\"${COMP_WORDS[0]}\" 2>/dev/null))\n"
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
    (void)puts(
        "complete -c proconsul -c consul -n '__fish_seen_subcommand_from status explain "
        "dismiss' -a '(env COMP_LINE=(commandline -cp | string collect) proconsul 2>/dev/null)'");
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

/* Prints the words that complete `line` at the cursor. */
static void completion_line(const char *line)
{
    const char *point = getenv("COMP_POINT");
    const struct cli_command *command = &completion_root;
    uint64_t cursor;

    if (point == NULL || !decimal_parse(slice_from_text(point), strlen(line), &cursor)) {
        cursor = strlen(line);
    }
    size_t start = 0; /* where the current word starts */
    bool wants_cluster = false;

    for (size_t at = 0; at < cursor; at++) {
        if (line[at] != ' ') {
            continue;
        }
        const struct cli_command *parent = command;

        command = completion_descend(parent, slice_from(line + start, at - start));
        if (at > start && line[start] != '-') { /* Only the first argument is a cluster. */
            wants_cluster =
                command != parent &&
                (command->run == cli_explain || strstr(cli_arguments(command), "CLUSTER") != NULL);
        }
        start = at + 1;
    }
    const struct slice prefix = slice_from(line + start, (size_t)cursor - start);

    if (wants_cluster && line[start] != '-') {
        completion_clusters(command, prefix);
    } else {
        completion_words(command, prefix);
    }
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
