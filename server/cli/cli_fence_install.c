/* `fence install` and `fence remove`, for a Patroni whose configuration is not generated.
 *
 * Patroni has the hook only while the fence is in place: the installation adds it last, and the
 * removal takes it out first. Either can be interrupted at any point, and repeated. */

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/random.h"
#include "server/base/shell.h"
#include "server/base/text.h"
#include "server/cli/cli.h"
#include "server/cli/cli_edit.h"
#include "server/cli/cli_fence_host.h"
#include "server/cli/core/cli_child.h"

#define INSTALL_DIRECTORY "/etc/patroni"
#define INSTALL_PREFIX INSTALL_DIRECTORY "/fence-"
#define INSTALL_SUFFIX ".conf"
#define INSTALL_NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-"
enum { INSTALL_KEY_BYTES = 32, INSTALL_NAME_BYTES_MAX = 200 };

struct install {
    struct cli_patroni patroni;
    char file[PATH_MAX];
    char unit[INSTALL_NAME_BYTES_MAX + 32]; /* empty if systemd does not run this fence */
    struct errmsg err;
};

static const char *text_of(const json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));

    return text != NULL ? text : "";
}

static bool is_instance_name(struct slice name)
{
    return name.size > 0 && name.size <= INSTALL_NAME_BYTES_MAX &&
           strspn(name.data, INSTALL_NAME_CHARACTERS) >= name.size;
}

/* Returns the settings in the text of a fence's file, or NULL with a message in `err`. */
static json_t *parse_settings(struct slice text, const char *name, struct errmsg *err)
{
    struct errmsg reason = {"it is not an object"};
    json_t *settings = text_read(&text, &reason) == TEXT_OK
                           ? hcl_parse_either(text, HCL_REPEATS_AGREE, &reason)
                           : NULL;

    if (json_is_object(settings)) {
        return settings;
    }
    json_decref(settings);
    (void)errmsg_fail(err, "failed to parse %s: %s", name, reason.text);
    return NULL;
}

/* Two clusters on one host can have the same scope, and thus the same default file. A member keeps
 * either its name or its data directory when it changes. */
static bool check_owner(struct install *install, const json_t *member)
{
    struct errmsg ignored;
    struct cli_edit edit;
    json_t *settings = cli_edit_open(&edit, install->file, &ignored) && edit.content.size > 0
                           ? parse_settings(buffer_slice(&edit.content), install->file, &ignored)
                           : NULL;
    const char *data_dir = text_of(settings, "data_dir");
    const bool own =
        data_dir[0] == '\0' || strcmp(data_dir, text_of(member, "data_dir")) == 0 ||
        (strcmp(text_of(settings, "member"), text_of(member, "member")) == 0 &&
         strcmp(text_of(settings, "prefix"), text_of(member, "prefix")) == 0) ||
        errmsg_fail(&install->err,
                    "%s belongs to the member %s of %s. Add -file=" INSTALL_PREFIX
                    "NAME" INSTALL_SUFFIX " with another name",
                    install->file, text_of(settings, "member"), text_of(settings, "prefix"));

    json_decref(settings);
    cli_edit_close(&edit);
    return own;
}

/* Finds Patroni, and chooses the fence's file and unit. */
static bool install_begin(struct install *install, const struct cli_call *call)
{
    const char *file = cli_option_text(call, "file");

    /* The path becomes a word of the hook, which a shell may run. */
    if (file != NULL &&
        (file[0] != '/' || file[strspn(file, INSTALL_NAME_CHARACTERS "/")] != '\0' ||
         !slice_copy_text(slice_from_text(file), install->file, sizeof(install->file)))) {
        return errmsg_fail(
            &install->err,
            "-file needs an absolute path of letters, digits, dots, hyphens and underscores");
    }
    json_t *member = cli_patroni_find(&install->patroni, call->argv[0], &install->err)
                         ? cli_patroni_ask(&install->patroni, "identify", "", &install->err)
                         : NULL;
    const char *scope = text_of(member, "scope");
    const bool named =
        member != NULL && (file != NULL || is_instance_name(slice_from_text(scope)) ||
                           errmsg_fail(&install->err,
                                       "the scope \"%s\" cannot name a unit. Add "
                                       "-file=" INSTALL_PREFIX "NAME" INSTALL_SUFFIX,
                                       scope));

    if (named && file == NULL) {
        (void)snprintf(install->file, sizeof(install->file), INSTALL_PREFIX "%s" INSTALL_SUFFIX,
                       scope);
    }
    const bool own = named && check_owner(install, member);

    json_decref(member);
    struct slice name = slice_from_text(install->file);

    if (slice_take_prefix(&name, SLICE_LITERAL(INSTALL_PREFIX)) &&
        slice_take_suffix(&name, SLICE_LITERAL(INSTALL_SUFFIX)) && is_instance_name(name) &&
        geteuid() == 0 && access("/run/systemd/system", F_OK) == 0) {
        (void)snprintf(install->unit, sizeof(install->unit), "proconsul-fence@%.*s.service",
                       (int)name.size, name.data);
    }
    return own;
}

static bool systemctl(struct install *install, char *verb)
{
    char *argv[] = {"systemctl", "--quiet", verb, install->unit, NULL};
    const pid_t pid = cli_child_start(&(struct cli_child){.argc = 4, .argv = argv, .input = -1});
    int status = 0;

    return (pid > 0 && TEMP_FAILURE_RETRY(waitpid(pid, &status, 0)) == pid && status == 0) ||
           errmsg_fail(&install->err,
                       "failed to %s %s. The package provides that unit, and `journalctl -u %s` "
                       "has its log",
                       verb, install->unit, install->unit);
}

/* --- the fence's file --- */

/* Stores a key in `settings`. `text` is that key, or another member's file. */
static bool take_key(json_t *settings, struct slice text, const char *name, struct errmsg *err)
{
    struct buffer bytes = {0};
    struct errmsg ignored;
    json_t *other = NULL;

    if (text.size > 0 && memchr(text.data, '"', text.size) != NULL) {
        other = parse_settings(text, name, err);
        if (other == NULL) {
            return false;
        }
        text = slice_from_text(text_of(other, "key"));
    }
    const bool valid =
        cli_take_word(&text, &ignored) && json_base64_decode(&bytes, text, &ignored) &&
        bytes.size == INSTALL_KEY_BYTES &&
        json_object_set_new(settings, "key", json_stringn(text.data, text.size)) == 0;

    buffer_deinit(&bytes);
    json_decref(other);
    return valid || errmsg_fail(err,
                                "%s has no key. Give the primary's file, or the output of "
                                "`proconsul keygen`",
                                name);
}

/* Only the primary generates a key. Every later member can then check its own against the record.
 */
static bool choose_key(struct install *install, json_t *settings, const char *source, bool primary)
{
    struct buffer bytes = {0};
    struct slice text;
    bool chosen = true;

    if (source != NULL) {
        chosen = cli_read_text(source, &bytes, &text)
                     ? take_key(settings, text, cli_data_name(source), &install->err)
                     : errmsg_fail(&install->err, "failed to read the key");
    } else if (json_object_get(settings, "key") == NULL && primary) {
        char key[INSTALL_KEY_BYTES];

        random_bytes(key, sizeof(key));
        json_put_base64(&bytes, slice_from(key, sizeof(key)));
        chosen = (!bytes.failed &&
                  json_object_set_new(settings, "key",
                                      json_stringn(bytes.data + 1, bytes.size - 2)) == 0) ||
                 errmsg_fail(&install->err, "out of memory");
    } else if (json_object_get(settings, "key") == NULL) {
        chosen = errmsg_fail(&install->err,
                             "this member is not the primary, and needs the primary's key. Run the "
                             "command there first. It prints the one for the other members");
    }
    buffer_deinit(&bytes);
    return chosen;
}

/* Updates `settings` from Patroni's, and keeps the operator's other keys. */
static bool merge_settings(struct install *install, json_t *settings, json_t *derived)
{
    const char *name;
    json_t *value;

    json_object_foreach(derived, name, value)
    {
        if (json_is_null(value)) {
            (void)json_object_del(settings, name);
        } else if (json_object_set(settings, name, value) != 0) {
            return errmsg_fail(&install->err, "out of memory");
        }
    }
    return true;
}

static bool save_settings(struct install *install, const struct cli_edit *edit,
                          const json_t *settings)
{
    char *json = json_dumps(settings, JSON_INDENT(2));
    struct buffer text = {0};

    buffer_printf(&text, "%s\n", json != NULL ? json : "");
    const bool saved = json != NULL && !text.failed
                           ? cli_edit_save(edit, buffer_slice(&text), install->patroni.uid,
                                           install->patroni.gid, &install->err)
                           : errmsg_fail(&install->err, "out of memory");

    free(json);
    buffer_deinit(&text);
    return saved;
}

static bool write_file(struct install *install, const json_t *plan, const char *key, bool *changed)
{
    struct cli_edit edit;
    json_t *old = NULL;

    if (slice_starts_with(slice_from_text(install->file), SLICE_LITERAL(INSTALL_PREFIX)) &&
        mkdir(INSTALL_DIRECTORY, 0755) == 0) {
        (void)chmod(INSTALL_DIRECTORY, 0755); /* whatever root's umask is */
    }
    if (cli_edit_open(&edit, install->file, &install->err)) {
        old = parse_settings(edit.fd >= 0 ? buffer_slice(&edit.content) : SLICE_LITERAL("{}"),
                             install->file, &install->err);
    }
    json_t *settings = json_copy(old);
    bool written =
        settings != NULL && merge_settings(install, settings, json_object_get(plan, "settings")) &&
        choose_key(install, settings, key, json_is_true(json_object_get(plan, "primary")));

    *changed = written && !json_equal(old, settings);
    if (*changed && (written = save_settings(install, &edit, settings))) {
        cli_printf("Wrote %s.\n", install->file);
    }
    json_decref(settings);
    json_decref(old);
    cli_edit_close(&edit);
    return written;
}

static bool start_fence(struct install *install, bool changed)
{
    if (install->unit[0] != '\0') {
        const bool started = systemctl(install, "enable") && systemctl(install, "restart");

        if (started) {
            cli_printf("Started %s.\n", install->unit);
        }
        return started;
    }
    const bool runs = cli_patroni_has_fence(&install->patroni, install->file);

    if (runs && !changed) {
        return true;
    }
    cli_printf("Let your supervisor %s this command as Patroni's user, at every boot and whenever "
               "it exits:\n\n    proconsul fence %s\n\n",
               runs ? "restart" : "run", install->file);
    return errmsg_fail(&install->err,
                       "systemd does not run this fence. %s it as shown, and repeat "
                       "this command without -key",
                       runs ? "Restart" : "Start");
}

/* --- Patroni's file --- */

/* Finds the file that an edit names, which must be the operator's or one in that directory. */
static bool locate_edit(struct install *install, const json_t *edit, char path[PATH_MAX])
{
    const char *name = text_of(edit, "name");
    struct slice stem = slice_from_text(name);
    struct stat status;

    if (stat(install->patroni.path, &status) != 0 || !S_ISDIR(status.st_mode)) {
        memcpy(path, install->patroni.path, PATH_MAX);
        return true;
    }
    return (strchr(name, '/') == NULL &&
            (slice_take_suffix(&stem, SLICE_LITERAL(".yml")) ||
             slice_take_suffix(&stem, SLICE_LITERAL(".yaml"))) &&
            snprintf(path, PATH_MAX, "%s/%s", install->patroni.path, name) < PATH_MAX) ||
           errmsg_fail(&install->err, "%s is not one of Patroni's files", name);
}

static bool edit_is_empty(const json_t *edit)
{
    return strcmp(text_of(edit, "old"), text_of(edit, "new")) == 0;
}

static bool apply_edit(struct install *install, const json_t *edit, const char *path)
{
    struct buffer old = {0}, new = {0};
    struct errmsg *err = &install->err;
    struct cli_edit file;
    const bool applied =
        cli_edit_open(&file, path, err) &&
        json_base64_decode(&old, slice_from_text(text_of(edit, "old")), err) &&
        json_base64_decode(&new, slice_from_text(text_of(edit, "new")), err) &&
        ((file.fd >= 0 && new.size > 0 &&
          slice_equal(buffer_slice(&old), buffer_slice(&file.content))) ||
         errmsg_fail(err, "%s has changed meanwhile. Repeat this command", path)) &&
        cli_edit_save(&file, buffer_slice(&new), install->patroni.uid, install->patroni.gid, err);

    cli_edit_close(&file);
    buffer_deinit(&old);
    buffer_deinit(&new);
    return applied;
}

/* Makes the edit that `action` calls for, checks that none is left, and reloads Patroni. It reloads
 * even without an edit, because an earlier run may have been interrupted. */
static bool set_hook(struct install *install, const char *action, const char *done)
{
    json_t *edit = cli_patroni_ask(&install->patroni, action, install->file, &install->err);
    char path[PATH_MAX];
    bool set = edit != NULL && locate_edit(install, edit, path);

    if (set && !edit_is_empty(edit) && (set = apply_edit(install, edit, path))) {
        cli_printf("%s %s.\n", done, path);
        json_decref(edit);
        edit = cli_patroni_ask(&install->patroni, action, install->file, &install->err);
        set = edit != NULL && (edit_is_empty(edit) ||
                               errmsg_fail(&install->err,
                                           "another file in %s also sets pre_promote. Repeat this "
                                           "command",
                                           install->patroni.path));
    }
    json_decref(edit);
    set = set && cli_patroni_reload(&install->patroni, path, &install->err);
    if (set) {
        cli_printf("%s\n", install->patroni.pid != 0 ? "Patroni has reloaded its configuration."
                                                     : "Patroni is not running.");
    }
    return set;
}

/* --- commands --- */

static void print_outcome(const struct install *install, const struct cli_call *call,
                          const json_t *outcome)
{
    const char *unknown = text_of(outcome, "unknown"), *missing = text_of(outcome, "missing");

    if (unknown[0] != '\0') {
        cli_printf("The fence is installed, but its key could not be checked, because %s. Check "
                   "`proconsul status` later.\n",
                   unknown);
    } else {
        cli_printf("The fence is installed, and works.\n");
    }
    if (missing[0] == '\0' && (unknown[0] == '\0' || cli_option(call, "key") != NULL)) {
        return;
    }
    struct buffer command = {0};
    char host[HOST_NAME_MAX + 1] = "THIS_HOST";

    (void)gethostname(host, sizeof(host) - 1);
    buffer_append_text(&command, "ssh ");
    shell_put_word(&command, slice_from_text(host));
    buffer_printf(&command, " cat %s | proconsul fence install -key=- ", install->file);
    if (cli_option_text(call, "file") != NULL) {
        buffer_printf(&command, "-file=%s ", install->file);
    }
    shell_put_word(&command, slice_from_text(install->patroni.path));
    cli_printf("Run this on %s:\n\n    %.*s\n", missing[0] != '\0' ? missing : "the other members",
               (int)command.size, command.data);
    buffer_deinit(&command);
}

int cli_fence_install(const struct cli_call *call)
{
    const char *key = cli_option(call, "key");
    struct install install = {0};
    json_t *plan = NULL, *outcome = NULL;
    bool changed = false;

    if (call->argc != 1) {
        return cli_misuse(call, "Give the file or directory that Patroni was started with.");
    }
    if (key != NULL && key[0] != '@' && strcmp(key, "-") != 0) {
        return cli_fail("Give -key=@FILE, or -key=- for standard input, because other users can "
                        "see a command's arguments.");
    }
    const bool installed =
        install_begin(&install, call) &&
        (plan = cli_patroni_ask(&install.patroni, "plan", install.file, &install.err)) != NULL &&
        write_file(&install, plan, key, &changed) && start_fence(&install, changed) &&
        (outcome = cli_patroni_ask(&install.patroni, "confirm", install.file, &install.err)) !=
            NULL &&
        set_hook(&install, "plan", "Set pre_promote in");

    if (installed) {
        print_outcome(&install, call, outcome);
    }
    json_decref(plan);
    json_decref(outcome);
    (void)fflush(stdout);
    return installed ? 0 : cli_fail("Error installing the fence: %s", install.err.text);
}

static bool stop_fence(struct install *install)
{
    if (access(install->file, F_OK) != 0 && errno == ENOENT) {
        /* Somebody may have deleted only the file, or the unit may not exist either. */
        (void)(install->unit[0] != '\0' && systemctl(install, "stop") &&
               systemctl(install, "disable"));
        return true;
    }
    if (install->unit[0] != '\0') {
        if (!systemctl(install, "stop") || !systemctl(install, "disable")) {
            return false;
        }
        cli_printf("Stopped %s.\n", install->unit);
    }
    if (cli_patroni_has_fence(&install->patroni, install->file)) {
        return errmsg_fail(&install->err, "the hook is gone, but systemd does not run this fence. "
                                          "Stop it with SIGTERM, and repeat this command");
    }
    return unlink(install->file) == 0 ||
           errmsg_fail(&install->err, "failed to delete %s: %s", install->file, strerror(errno));
}

int cli_fence_remove(const struct cli_call *call)
{
    struct install install = {0};

    if (call->argc != 1) {
        return cli_misuse(call, "Give the file or directory that Patroni was started with.");
    }
    if (!install_begin(&install, call) || !set_hook(&install, "undo", "Took the hook out of") ||
        !stop_fence(&install)) {
        (void)fflush(stdout);
        return cli_fail("Error removing the fence: %s", install.err.text);
    }
    cli_printf("This member has no fence.\n");
    return 0;
}
