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
