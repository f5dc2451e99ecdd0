/* Creates the file of a listening Unix socket. */

#include "server/net/unix_socket.h"

#include <errno.h>
#include <grp.h>
#include <pwd.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

/* Looks up a user or a group. An unset name yields -1, which chown() ignores. */
static bool find_id(const char *name, bool is_group, id_t *out)
{
    *out = (id_t)-1;
    if (name == NULL || name[0] == '\0') {
        return true;
    }
    if (name[strspn(name, "0123456789")] == '\0') {
        const unsigned long long number = strtoull(name, NULL, 10);

        *out = (id_t)number;
        return number < UINT32_MAX;
    }
    const struct group *group = is_group ? getgrnam(name) : NULL;
    const struct passwd *user = is_group ? NULL : getpwnam(name);

    *out = group != NULL ? group->gr_gid : user != NULL ? user->pw_uid : *out;
    return group != NULL || user != NULL;
}

/* Removes the socket file of a process that has ended. */
static void remove_abandoned(const struct sockaddr_un *address)
{
    const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    struct stat status;

    if (fd < 0) {
        return;
    }
    if (lstat(address->sun_path, &status) == 0 && S_ISSOCK(status.st_mode) &&
        connect(fd, (const struct sockaddr *)address, sizeof(*address)) != 0 &&
        /* The permissions of a socket may exclude the agent that created it. */
        (errno == ECONNREFUSED || errno == EACCES)) {
        (void)unlink(address->sun_path); /* If this fails, so does bind(). */
    }
    (void)close(fd);
}

/* Checks the length of `path`, and looks up the owner. */
static int check_settings(const char *path, const struct unix_socket_access *access, id_t *user,
                          id_t *group, struct errmsg *err)
{
    if (strlen(path) >= sizeof((struct sockaddr_un){0}.sun_path)) {
        return errmsg_set(err, -1, "the path of the Unix socket %.200s is too long", path);
    }
    if (!find_id(access->user, false, user)) {
        return errmsg_set(err, -1, "unix_sockets.user: unknown user \"%.100s\"", access->user);
    }
    if (!find_id(access->group, true, group)) {
        return errmsg_set(err, -1, "unix_sockets.group: unknown group \"%.100s\"", access->group);
    }
    return 0;
}

int unix_socket_check(const char *path, const struct unix_socket_access *access, struct errmsg *err)
{
    id_t user, group;

    return check_settings(path, access, &user, &group, err);
}

int unix_socket_bind(const char *path, const struct unix_socket_access *access, struct errmsg *err)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    id_t user = (id_t)-1, group = (id_t)-1;

    if (check_settings(path, access, &user, &group, err) != 0) {
        return -1;
    }
    memcpy(address.sun_path, path, strlen(path));
    remove_abandoned(&address);
    const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

    if (fd < 0 || bind(fd, (const struct sockaddr *)&address, sizeof(address)) != 0) {
        (void)errmsg_set_errno(err, -1, "cannot listen on the Unix socket %s", path);
    } else if ((access->mode >= 0 && chmod(path, (mode_t)access->mode) != 0) ||
               ((user != (id_t)-1 || group != (id_t)-1) && lchown(path, user, group) != 0)) {
        (void)errmsg_set_errno(err, -1, "cannot apply unix_sockets to %s", path);
        (void)unlink(path);
    } else {
        return fd;
    }
    if (fd >= 0) {
        (void)close(fd);
    }
    return -1;
}
