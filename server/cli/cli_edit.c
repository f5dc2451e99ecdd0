/* Replaces another user's file. Every step uses descriptors, because that user may rename things
 * meanwhile. */

#include "server/cli/cli_edit.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#include "server/base/file.h"

enum { EDIT_LINKS_MAX = 8, EDIT_BYTES_MAX = 4 * 1024 * 1024 };

/* Moves `edit` to `path`, which is relative to its directory. Returns 0 or an errno value. */
static int edit_enter(struct cli_edit *edit, char *path)
{
    const char *name = basename(path);

    if (!slice_copy_text(slice_from_text(name), edit->name, sizeof(edit->name))) {
        return ENAMETOOLONG;
    }
    path[name - path] = '\0';
    const int directory =
        openat(edit->directory, path[0] != '\0' ? path : ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);

    if (directory < 0) {
        return errno;
    }
    (void)close(edit->directory);
    edit->directory = directory;
    return 0;
}

/* Follows the trusted links in the last component. Returns 0, an errno value, or ELOOP for any
 * other link. */
static int edit_resolve(struct cli_edit *edit)
{
    char path[PATH_MAX];

    if (!slice_copy_text(slice_from_text(edit->path), path, sizeof(path))) {
        return ENAMETOOLONG;
    }
    for (int links = 0; links < EDIT_LINKS_MAX; links++) {
        const int error = edit_enter(edit, path);
        struct stat status;

        if (error != 0) {
            return error;
        }
        const int link = openat(edit->directory, edit->name, O_PATH | O_NOFOLLOW | O_CLOEXEC);
        const bool trusted = link >= 0 && fstat(link, &status) == 0 && S_ISLNK(status.st_mode) &&
                             (status.st_uid == 0 || status.st_uid == geteuid());
        const ssize_t size = trusted ? readlinkat(link, "", path, sizeof(path) - 1) : -1;

        (void)close(link);
        if (size < 0) {
            break;
        }
        path[size] = '\0';
    }
    edit->fd = openat(edit->directory, edit->name, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    return edit->fd >= 0 || errno == ENOENT ? 0 : errno;
}

bool cli_edit_open(struct cli_edit *edit, const char *path, struct errmsg *err)
{
    struct stat status;

    *edit = (struct cli_edit){.path = path, .directory = AT_FDCWD, .fd = -1};
    int error = edit_resolve(edit);

    if (error == ELOOP) {
        return errmsg_fail(err, "%s is a symbolic link of another user. Give the file's real path",
                           path);
    }
    if (error == 0 && edit->fd >= 0) {
        if (fstat(edit->fd, &status) != 0 || !S_ISREG(status.st_mode)) {
            return errmsg_fail(err, "%s is not a regular file", path);
        }
        error = file_read_fd(edit->fd, EDIT_BYTES_MAX, &edit->content);
    }
    return error == 0 || errmsg_fail(err, "failed to read %s: %s", path, strerror(error));
}

/* An access control list or a label of SELinux may be what lets Patroni read its file. */
static bool copy_attributes(int from, int to)
{
    static char names[XATTR_LIST_MAX], value[XATTR_SIZE_MAX];
    const ssize_t total = flistxattr(from, names, sizeof(names));

    for (const char *name = names; name - names < total; name += strlen(name) + 1) {
        const ssize_t size = fgetxattr(from, name, value, sizeof(value));

        if (size < 0 || fsetxattr(to, name, value, (size_t)size, 0) != 0) {
            return false;
        }
    }
    return total >= 0 || errno == ENOTSUP;
}

static bool edit_fill(const struct cli_edit *edit, FILE *out, struct slice content, uid_t uid,
                      gid_t gid)
{
    struct stat old = {.st_uid = uid, .st_gid = gid, .st_mode = 0600};
    const int fd = fileno(out);

    return (edit->fd < 0 || fstat(edit->fd, &old) == 0) &&
           fwrite(content.data, 1, content.size, out) == content.size && fflush(out) == 0 &&
           fchown(fd, old.st_uid, old.st_gid) == 0 && fchmod(fd, old.st_mode & ACCESSPERMS) == 0 &&
           (edit->fd < 0 || copy_attributes(edit->fd, fd)) && fsync(fd) == 0;
}

bool cli_edit_save(const struct cli_edit *edit, struct slice content, uid_t uid, gid_t gid,
                   struct errmsg *err)
{
    char temporary[64];

    /* Patroni ignores this name in a directory of configuration files. */
    (void)snprintf(temporary, sizeof(temporary), ".proconsul-%d.tmp", (int)getpid());
    const int fd =
        openat(edit->directory, temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    FILE *out = fd >= 0 ? fdopen(fd, "w") : NULL;
    const bool saved = out != NULL && edit_fill(edit, out, content, uid, gid) &&
                       renameat(edit->directory, temporary, edit->directory, edit->name) == 0 &&
                       fsync(edit->directory) == 0;

    if (!saved) {
        (void)errmsg_fail(err, "failed to write %s: %s", edit->path, strerror(errno));
        (void)unlinkat(edit->directory, temporary, 0);
    }
    (void)(out != NULL ? fclose(out) : close(fd));
    return saved;
}

void cli_edit_close(struct cli_edit *edit)
{
    (void)close(edit->fd);
    (void)close(edit->directory);
    buffer_deinit(&edit->content);
}
