/* `site apply` generates the files, and runs the Ansible role with them. The role makes every
 * decision about the hosts, prints the progress, and checks the result. */

#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/base/version.h"
#include "server/cli/core/cli_child.h"
#include "server/cli/site/site_internal.h"

#define PLAYBOOK_PROGRAM "ansible-playbook"
#define PACKAGED_ANSIBLE_DIR "/usr/share/proconsul/ansible"

enum { STATUS_NOT_FOUND = 127 }; /* the exit status for a program that cannot be executed */

/* Runs its arguments with an up-to-date copy of the site directory $0. Ansible reads the inventory
 * before the role could generate it. */
static const char dry_run_script[] =
    "umask 077; copy=$(mktemp -d); trap 'rm -rf \"$copy\"' EXIT; trap 'exit 1' HUP INT TERM\n"
    "cp -RL -- \"$0/.\" \"$copy\"\n"
    "proconsul site generate -overwrite -dir \"$copy\" >/dev/null 2>&1 ||\n"
    "    { echo 'Cannot run `proconsul site generate` from PATH' >&2; exit 1; }\n"
    "\"$@\" -i \"$copy/inventory.ini\"";

/* Sets the role's variable for the package. One that is only found yields to the inventory's. */
static bool package_choose(struct site *site, json_t *variables)
{
    const char *given = cli_option(site->call, "package");
    glob_t found = {0};

    if (given != NULL) {
        site_set(variables, "proconsul_package", given);
        return given[0] == '\0' || access(given, R_OK) == 0 ||
               site_error(site, "Cannot read the package %s: %s", given, strerror(errno));
    }
    (void)glob("proconsul{_" PROCONSUL_VERSION "[_-]*.deb,-" PROCONSUL_VERSION "-*.rpm}",
               GLOB_BRACE, NULL, &found);
    const bool good =
        found.gl_pathc <= 1 ||
        site_error(site, "This directory has both %s and %s. Choose one with -package",
                   found.gl_pathv[0], found.gl_pathv[1]);

    if (found.gl_pathc == 1) {
        site_set(variables, "proconsul_found_package", found.gl_pathv[0]);
    }
    globfree(&found);
    return good;
}

/* Returns the value of Ansible's option -e, or NULL on failure. It has no secret. */
static const char *role_variables(struct site *site)
{
    json_t *variables = site_keep(site, json_pack("{sb}", "proconsul_apply", true)), *cluster;
    struct buffer text = {0};
    const char *scope;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_needs_instance(cluster)) {
            site_list_add(variables, "proconsul_patroni_instances", scope);
        }
    }
    if (!package_choose(site, variables)) {
        return NULL;
    }
    site_put_json(&text, variables);
    return json_string_value(site_keep_buffer(site, &text));
}

static void add_word(json_t *words, const char *word)
{
    (void)json_array_append_new(words, json_string_nocheck(word));
}

/* Returns the command's words, or NULL on failure. `directory` has the playbook. */
static json_t *playbook_command(struct site *site, const char *directory)
{
    const bool dry_run = cli_option_on(site->call, "dry-run");
    const char *playbook = site_format(site, "%s/deploy.yml", directory);
    const char *variables = role_variables(site);
    json_t *words = site_keep(site, json_array());

    if (variables == NULL) {
        return NULL;
    }
    if (access(playbook, R_OK) != 0) {
        (void)site_error(site,
                         "Cannot read %s: %s. Install Proconsul's package, or set -ansible-dir to "
                         "server/package/ansible of the sources",
                         playbook, strerror(errno));
        return NULL;
    }
    if (dry_run) {
        add_word(words, "sh");
        add_word(words, "-ec");
        add_word(words, dry_run_script);
        add_word(words, site->dir);
    }
    add_word(words, PLAYBOOK_PROGRAM);
    add_word(words, playbook);
    add_word(words, "--diff");
    add_word(words, site_format(site, "--extra-vars=%s", variables));
    add_word(words, dry_run
                        ? "--check"
                        : site_format(site, "--inventory=%s", site_path(site, "inventory.ini")));
    for (int i = 0; i < site->call->argc; i++) {
        add_word(words, site->call->argv[i]);
    }
    return words;
}

/* Waits for the command, and sets `*status` as waitpid() does. */
static bool command_run(struct site *site, const json_t *words, int *status)
{
    const size_t count = json_array_size(words);
    char **argv = calloc(count + 1, sizeof(*argv));
    bool good = argv != NULL;

    for (size_t i = 0; good && i < count; i++) {
        argv[i] = strdup(json_string_value(json_array_get(words, i)));
        good = argv[i] != NULL;
    }
    (void)fflush(stdout);
    const struct cli_child child = {.argc = (int)count, .argv = argv, .input = STDIN_FILENO};
    const pid_t pid = good ? cli_child_start(&child) : -1;

    good = (pid > 0 && waitpid(pid, status, 0) == pid) ||
           site_error(site, "Cannot run " PLAYBOOK_PROGRAM ": %s", strerror(errno));
    for (size_t i = 0; argv != NULL && i < count; i++) {
        free(argv[i]);
    }
    free((void *)argv);
    return good;
}

static bool playbook_run(struct site *site, const json_t *words, const char *directory)
{
    char outcome[64];
    int status = 0;

    /* An operator who has chosen another format of the output keeps it. */
    if (getenv("ANSIBLE_STDOUT_CALLBACK") == NULL) {
        (void)setenv("ANSIBLE_STDOUT_CALLBACK", "proconsul_steps", true);
        (void)setenv("ANSIBLE_CALLBACK_PLUGINS",
                     site_format(site, "%s/callback_plugins", directory), true);
    }
    if (!command_run(site, words, &status)) {
        return false;
    }
    if (WIFEXITED(status) && WEXITSTATUS(status) == STATUS_NOT_FOUND) {
        return site_error(site, "The command needs Ansible on this machine. Run `apt-get install "
                                "ansible-core`, or follow docs/how-to/deploy.md");
    }
    cli_child_describe(status, outcome, sizeof(outcome));
    return status == 0 ||
           site_error(site,
                      "The run has stopped (" PLAYBOOK_PROGRAM ": %s). Correct the cause, and "
                      "repeat the command",
                      outcome);
}

/* Two runs would restart two servers at once. The role's own `site generate` needs the lock of the
 * site directory, so a run holds that of a subdirectory in its place. */
static bool lock_exchange(struct site *site)
{
    const int fd = open(site_path(site, "hosts"), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    const bool locked = fd >= 0 && flock(fd, LOCK_EX | LOCK_NB) == 0;
    const int error = errno;

    (void)close(site->lock_fd);
    site->lock_fd = fd;
    if (locked || cli_option_on(site->call, "dry-run")) {
        return true;
    }
    if (error == EWOULDBLOCK) {
        return site_error(site, "Another `site apply` is running for %s. Wait until it has ended",
                          site->dir);
    }
    return site_error(site, "Cannot lock %s: %s", site_path(site, "hosts"), strerror(error));
}

bool site_apply(struct site *site)
{
    const char *given = cli_option_text(site->call, "ansible-dir");
    const char *directory = given != NULL ? given : PACKAGED_ANSIBLE_DIR;
    const json_t *words = playbook_command(site, directory);

    if (words == NULL || !site_plan(site)) {
        return false;
    }
    if (json_object_size(site->changes) > 0) {
        if (!site_commit(site)) {
            return false;
        }
    } else if (cli_option_on(site->call, "dry-run")) {
        cli_say(SITE_DRY_RUN);
    }
    return lock_exchange(site) && playbook_run(site, words, directory);
}
