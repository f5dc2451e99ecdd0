/* Checks the files and directories that a configuration names, without starting an agent. */

#include "server/daemon/preflight.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/daemon/daemon_internal.h"
#include "server/gossip/discovery.h"
#include "server/net/unix_socket.h"

/* RuntimeDirectory= in the systemd unit. It exists only while the service runs. */
#define PREFLIGHT_RUNTIME_DIRECTORY "/run/proconsul/"

enum { PREFLIGHT_LINKS_MAX = 40 }; /* Linux follows no more symbolic links in one path. */

/* Reports a problem with the setting `key` unless files can be created in `directory`. A missing
 * directory is accepted if it is `created` at startup. */
static void preflight_directory(const char *key, struct slice directory, bool created,
                                struct buffer *problems)
{
    char path[PATH_MAX];
    /* With the final dot, access() fails for anything but a directory. */
    const int size = snprintf(path, sizeof(path), "%.*s/.", (int)directory.size, directory.data);
    int error = ENAMETOOLONG;

    if (size < (int)sizeof(path)) {
        error = access(path, W_OK | X_OK) == 0 ? 0 : errno;
    }
    if (error != 0 && !(error == ENOENT && created)) {
        buffer_printf(problems, "%s: cannot create files in %.*s: %s\n", key, (int)directory.size,
                      directory.data, strerror(error));
    }
}

/* Checks the directory in which the agent would create the file `path`. */
static void preflight_parent(const char *key, const char *path, struct buffer *problems)
{
    const char *slash = strrchr(path, '/');
    const struct slice directory =
        slash == NULL ? SLICE_LITERAL(".") : slice_from(path, (size_t)(slash + 1 - path));

    preflight_directory(key, directory,
                        slice_equal(directory, SLICE_LITERAL(PREFLIGHT_RUNTIME_DIRECTORY)),
                        problems);
}

/* Like preflight_parent, but accepts a file directly in data_dir, which the agent creates first. */
static void preflight_file(const struct config *config, const char *key, const char *path,
                           struct buffer *problems)
{
    const char *slash = strrchr(path, '/');

    if (slash == NULL || config->data_dir == NULL ||
        !slice_equal(slice_from(path, (size_t)(slash - path)), slice_from_text(config->data_dir))) {
        preflight_parent(key, path, problems);
    }
}

/* Checks the Unix sockets in a space-separated list of `addresses`, which may be NULL. */
static void preflight_sockets(const struct config *config, const char *key, const char *addresses,
                              struct buffer *problems)
{
    const struct unix_socket_access owner = {config->unix_socket_user, config->unix_socket_group,
                                             config->unix_socket_mode};
    char path[PATH_MAX];
    struct errmsg err;

    for (const char *at = addresses; at != NULL && (at = strstr(at, "unix://")) != NULL;) {
        at += strlen("unix://");
        (void)snprintf(path, sizeof(path), "%.*s", (int)strcspn(at, " \t"), at);
        if (unix_socket_check(path, &owner, &err) != 0) {
            buffer_printf(problems, "%s\n", err.text);
        }
        preflight_file(config, key, path, problems);
    }
}

/* Follows `path` from the directory in `out`, which is empty for the root. Unlike realpath(), it
 * accepts parts that do not exist yet, also behind a symbolic link. Each link uses up one of
 * `*links`, which bounds the recursion. */
static void preflight_follow(struct slice path, struct buffer *out, int *links)
{
    if (slice_starts_with(path, SLICE_LITERAL("/"))) {
        buffer_clear(out);
    }
    while (path.size > 0 && !out->failed) {
        const struct slice name = slice_take_field(&path, '/');
        const size_t parent_size = out->size;
        char target[PATH_MAX];

        if (slice_equal(name, SLICE_LITERAL(".."))) {
            while (out->size > 0 && out->data[--out->size] != '/') {
            }
        } else if (name.size > 0 && !slice_equal(name, SLICE_LITERAL("."))) {
            buffer_printf(out, "/%.*s%c", (int)name.size, name.data, 0);
            const ssize_t size = out->failed ? -1 : readlink(out->data, target, sizeof(target));

            out->size -= !out->failed;
            if (size > 0 && (*links)-- > 0) {
                out->size = parent_size;
                preflight_follow(slice_from(target, (size_t)size), out, links);
            }
        }
    }
}

/* Appends the real path of a directory, with a final slash. */
static void preflight_resolve(const char *path, struct buffer *out)
{
    char current[PATH_MAX];
    int links = PREFLIGHT_LINKS_MAX;

    if (getcwd(current, sizeof(current)) != NULL) {
        preflight_follow(slice_from_text(current), out, &links);
    }
    preflight_follow(slice_from_text(path), out, &links);
    buffer_append_char(out, '/');
}

/* An agent starts with such a directory, because its site needs the server more than the backups.
 */
static void preflight_backup(const struct config *config, struct buffer *problems)
{
    const char *directory = config->reloadable.backup.directory;
    struct buffer backups = {0}, data = {0};

    if (config->data_dir == NULL || directory[0] == '\0') {
        return;
    }
    preflight_resolve(directory, &backups);
    preflight_resolve(config->data_dir, &data);
    if (backups.failed || data.failed) {
        problems->failed = true;
    } else if (slice_starts_with(buffer_slice(&backups), buffer_slice(&data))) {
        buffer_printf(problems,
                      "backup.directory: %s is inside data_dir, which several recovery procedures "
                      "empty; move the backups to a directory outside %s\n",
                      directory, config->data_dir);
    }
    buffer_deinit(&backups);
    buffer_deinit(&data);
}

/* Returns whether posix_spawnp() would find DISCOVERY_PROGRAM. */
static bool preflight_finds_discovery_program(void)
{
    const char *at = getenv("PATH");
    char path[PATH_MAX];

    if (at == NULL) {
        at = "/bin:/usr/bin";
    }
    while (*at != '\0') {
        const size_t size = strcspn(at, ":");

        (void)snprintf(path, sizeof(path), "%.*s/" DISCOVERY_PROGRAM, (int)size, at);
        if (access(path, X_OK) == 0) {
            return true;
        }
        at += size + strspn(at + size, ":");
    }
    return false;
}

static void preflight_joins(const char *key, char *const *entries, size_t count,
                            struct buffer *problems)
{
    for (size_t i = 0; i < count; i++) {
        const struct slice label = discovery_label(entries[i]);

        if (discovery_kind_of(entries[i]) == DISCOVERY_PROVIDER &&
            !preflight_finds_discovery_program()) {
            buffer_printf(problems,
                          "%s: %.*s needs a program that is not in $PATH; install the package "
                          "%s, as docs/how-to/cloud.md describes\n",
                          key, (int)label.size, label.data, DISCOVERY_PROGRAM);
        }
    }
}

void preflight_check(const struct config *config, struct buffer *problems)
{
    struct daemon_certificates certificates;
    struct errmsg err;

    if (daemon_certificates_read(config, &certificates, &err) == 0) {
        daemon_certificates_free(&certificates);
    } else {
        buffer_printf(problems, "%s\n", err.text);
    }
    if (config->data_dir != NULL) {
        preflight_directory("data_dir", slice_from_text(config->data_dir), true, problems);
    }
    preflight_backup(config, problems);
    if (config->log_file != NULL) {
        preflight_parent("log_file", config->log_file, problems);
    }
    /* A client agent starts even if it cannot write its pid file. */
    if (config->pid_file != NULL && config->server) {
        preflight_file(config, "pid_file", config->pid_file, problems);
    }
    if (config->http_port >= 0) {
        preflight_sockets(config, "addresses.http", config->http_address, problems);
    }
    if (config->https_port >= 0) {
        preflight_sockets(config, "addresses.https", config->https_address, problems);
    }
    preflight_joins("retry_join", config->retry_join, config->retry_join_count, problems);
    if (config->server) {
        preflight_joins("retry_join_wan", config->wan.join, config->wan.join_count, problems);
    }
}
