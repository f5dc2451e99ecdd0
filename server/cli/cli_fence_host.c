/* Finds a member's Patroni, runs cli_fence_patroni.py in its place, and reloads it. */

#include "server/cli/cli_fence_host.h"

#include <dirent.h>
#include <errno.h>
#include <grp.h>
#include <poll.h>
#include <pwd.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/base/file.h"

enum {
    HOST_TEXT_BYTES_MAX = 16 * 1024 * 1024,
    HOST_RELOAD_S = 120, /* Patroni reads its file between two cycles, which an outage lengthens. */
};
#define HOST_USER "postgres"

/* CMakeLists.txt defines the path. */
extern char fence_patroni_py[] __attribute__((visibility("hidden")));
__asm__(".pushsection .rodata\n.globl fence_patroni_py\nfence_patroni_py:\n"
        ".incbin \"" FENCE_PATRONI_PY "\"\n.byte 0\n.popsection");

/* Returns the words of /proc/PID/NAME, which borrow from `text` and end with NULL. The caller frees
 * the array. Returns NULL if the file is unreadable. */
static char **process_words(pid_t pid, const char *name, struct buffer *text)
{
    char path[64];
    size_t count = 0;

    (void)snprintf(path, sizeof(path), "/proc/%d/%s", (int)pid, name);
    if (file_read(path, HOST_TEXT_BYTES_MAX, text) != 0) {
        return NULL;
    }
    buffer_append_char(text, '\0');
    char **words = text->failed ? NULL : calloc(text->size + 1, sizeof(*words));

    for (size_t at = 0; words != NULL && at + 1 < text->size; at += strlen(text->data + at) + 1) {
        words[count++] = text->data + at;
    }
    return words;
}

static bool is_python(const char *program)
{
    return strstr(basename(program), "python") != NULL;
}

static bool is_patroni(char **words, size_t last)
{
    const char *name = basename(words[last]);

    /* A wrapper such as `timeout patroni FILE` has the same words, but SIGHUP would end it. */
    return (strcmp(name, "patroni") == 0 || strcmp(name, "patroni.py") == 0) &&
           (last == 0 || is_python(words[0]));
}

static bool is_fence(char **words, size_t last)
{
    return last == 1 && strcmp(words[last], "fence") == 0;
}

/* Returns true if the process's last argument is `file`, and the words up to `last`, which is the
 * one before it, satisfy `matches`. */
static bool process_uses(pid_t pid, bool (*matches)(char **words, size_t last),
                         const struct stat *file)
{
    struct buffer text = {0};
    char **words = process_words(pid, "cmdline", &text);
    size_t count = 0;
    bool uses = false;

    while (words != NULL && words[count] != NULL) {
        count++;
    }
    if (count >= 2 && matches(words, count - 2)) {
        const char *argument = words[count - 1];
        char directory[64] = "";
        char path[PATH_MAX];
        struct stat found;

        if (argument[0] != '/') {
            (void)snprintf(directory, sizeof(directory), "/proc/%d/cwd/", (int)pid);
        }
        uses = snprintf(path, sizeof(path), "%s%s", directory, argument) < (int)sizeof(path) &&
               stat(path, &found) == 0 && found.st_dev == file->st_dev &&
               found.st_ino == file->st_ino;
    }
    free(words);
    buffer_deinit(&text);
    return uses;
}

/* Returns such a process of the user, or 0. Any other user could imitate its arguments. */
static pid_t process_find(uid_t uid, bool (*matches)(char **words, size_t last), const char *path)
{
    struct stat file, owner;
    DIR *all = stat(path, &file) == 0 ? opendir("/proc") : NULL;
    pid_t found = 0;

    if (all == NULL) {
        return 0;
    }
    for (const struct dirent *entry; found == 0 && (entry = readdir(all)) != NULL;) {
        const pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);

        if (pid > 0 && fstatat(dirfd(all), entry->d_name, &owner, 0) == 0 && owner.st_uid == uid &&
            process_uses(pid, matches, &file)) {
            found = pid;
        }
    }
    (void)closedir(all);
    return found;
}

bool cli_patroni_find(struct cli_patroni *out, const char *path, struct errmsg *err)
{
    char directory[PATH_MAX] = "";

    *out = (struct cli_patroni){.uid = geteuid(), .gid = getegid()};
    if (access(path, R_OK) != 0 || (path[0] != '/' && !getcwd(directory, sizeof(directory)))) {
        return errmsg_fail(err, "failed to read %s: %s", path, strerror(errno));
    }
    if (snprintf(out->path, sizeof(out->path), "%s%s%s", directory, path[0] == '/' ? "" : "/",
                 path) >= (int)sizeof(out->path)) {
        return errmsg_fail(err, "the path of Patroni's file is too long");
    }
    if (out->uid == 0) {
        const struct passwd *user = getpwnam(HOST_USER);

        if (user == NULL) {
            return errmsg_fail(err, "there is no user " HOST_USER
                                    ". Run this command as Patroni's user, with -file");
        }
        out->uid = user->pw_uid;
        out->gid = user->pw_gid;
    }
    out->pid = process_find(out->uid, is_patroni, out->path);
    return true;
}

bool cli_patroni_has_fence(const struct cli_patroni *patroni, const char *fence_file)
{
    return process_find(patroni->uid, is_fence, fence_file) != 0;
}

/* Runs in the child. It returns only on failure, with errno set. */
static void become_patroni(const struct cli_patroni *patroni, const char *action,
                           const char *fence_file)
{
    char *argv[] = {"python3",
                    "-c",
                    fence_patroni_py,
                    strdup(action),
                    strdup(patroni->path),
                    patroni->pid != 0 ? "running" : "stopped",
                    strdup(fence_file),
                    NULL};
    char directory[64] = "/";

    /* The new session keeps that user's code away from root's terminal. */
    if (setsid() < 0 ||
        (geteuid() == 0 && (initgroups(HOST_USER, patroni->gid) != 0 || setgid(patroni->gid) != 0 ||
                            setuid(patroni->uid) != 0))) {
        return;
    }
    if (patroni->pid != 0) {
        struct buffer arguments = {0}, variables = {0};
        char **words = process_words(patroni->pid, "cmdline", &arguments);

        environ = process_words(patroni->pid, "environ", &variables);
        if (words == NULL || words[0] == NULL || environ == NULL) {
            return;
        }
        argv[0] = is_python(words[0]) ? words[0] : argv[0];
        (void)snprintf(directory, sizeof(directory), "/proc/%d/cwd", (int)patroni->pid);
    } else {
        (void)unsetenv("CONSUL_HTTP_TOKEN"); /* It is the operator's, and not Patroni's. */
    }
    if (chdir(directory) == 0 || chdir("/") == 0) {
        (void)execvp(argv[0], argv);
    }
}

/* Appends what a child has written to a memory file. */
static void read_output(int fd, struct buffer *out)
{
    if (lseek(fd, 0, SEEK_SET) != 0 || file_read_fd(fd, HOST_TEXT_BYTES_MAX, out) != 0) {
        buffer_clear(out);
    }
}

/* Python ends its report of an exception with the reason. */
static void explain_crash(int errors, struct errmsg *err)
{
    struct buffer text = {0};
    struct slice last = SLICE_LITERAL("no result");

    read_output(errors, &text);
    for (struct slice rest = buffer_slice(&text); rest.size > 0;) {
        const struct slice line = slice_take_field(&rest, '\n');

        last = line.size > 0 ? line : last;
    }
    (void)errmsg_fail(err,
                      "failed to run Patroni's Python: %.*s. If Patroni is stopped, PATH must "
                      "lead to its python3",
                      (int)last.size, last.data);
    buffer_deinit(&text);
}

static json_t *read_result(int output, int errors, struct errmsg *err)
{
    struct buffer text = {0};

    read_output(output, &text);
    json_t *result = text.size > 0 ? json_loadb(text.data, text.size, 0, NULL) : NULL;
    const char *error = json_string_value(json_object_get(result, "error"));

    buffer_deinit(&text);
    if (json_is_object(result) && error == NULL) {
        return result;
    }
    if (error != NULL) {
        (void)errmsg_fail(err, "%s", error);
    } else {
        explain_crash(errors, err);
    }
    json_decref(result);
    return NULL;
}

json_t *cli_patroni_ask(const struct cli_patroni *patroni, const char *action,
                        const char *fence_file, struct errmsg *err)
{
    const int output = memfd_create("output", MFD_CLOEXEC);
    const int errors = memfd_create("errors", MFD_CLOEXEC);
    const pid_t child = output >= 0 && errors >= 0 ? fork() : -1;
    json_t *result = NULL;

    if (child == 0) {
        if (dup2(errors, STDIN_FILENO) >= 0 && dup2(output, STDOUT_FILENO) >= 0 &&
            dup2(errors, STDERR_FILENO) >= 0) {
            closefrom(STDERR_FILENO + 1);
            become_patroni(patroni, action, fence_file);
            (void)dprintf(STDERR_FILENO, "%s\n", strerror(errno));
        }
        _exit(127);
    }
    if (child < 0 || TEMP_FAILURE_RETRY(waitpid(child, NULL, 0)) < 0) {
        (void)errmsg_fail(err, "failed to start a process: %s", strerror(errno));
    } else {
        result = read_result(output, errors, err);
    }
    (void)close(output);
    (void)close(errors);
    return result;
}

bool cli_patroni_reload(const struct cli_patroni *patroni, const char *file, struct errmsg *err)
{
    /* Patroni shows its local settings nowhere, so the read of the file is the only evidence. It is
     * searched again because it may have restarted, and then has the new file already. */
    if (process_find(patroni->uid, is_patroni, patroni->path) != patroni->pid) {
        return errmsg_fail(err, "Patroni has just started or stopped. Repeat this command");
    }
    if (patroni->pid == 0) {
        return true;
    }
    struct pollfd watch = {.fd = inotify_init1(IN_CLOEXEC), .events = POLLIN};
    bool read = false;

    if (watch.fd < 0 || inotify_add_watch(watch.fd, file, IN_CLOSE_NOWRITE) < 0 ||
        kill(patroni->pid, SIGHUP) != 0) {
        (void)errmsg_fail(err, "failed to reload Patroni: %s", strerror(errno));
    } else {
        read = TEMP_FAILURE_RETRY(poll(&watch, 1, HOST_RELOAD_S * 1000)) > 0 ||
               errmsg_fail(err,
                           "Patroni has not read %s within %d s. Read its log, and repeat this "
                           "command",
                           file, HOST_RELOAD_S);
    }
    (void)close(watch.fd);
    return read;
}
