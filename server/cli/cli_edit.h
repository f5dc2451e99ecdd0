#ifndef SERVER_CLI_CLI_EDIT_H
#define SERVER_CLI_CLI_EDIT_H

/* Replaces a file that belongs to the operator or to another user, in a directory that this user
 * may be able to write. */

#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

struct cli_edit {
    const char *path; /* borrowed */
    int directory;
    char name[NAME_MAX + 1];
    int fd; /* -1 if the file does not exist */
    struct buffer content;
};

/* Reads the file, which may be missing. If `path` is a symbolic link, it must belong to root or
 * the caller. Returns false with a message in `err`. Call cli_edit_close in either case. */
bool cli_edit_open(struct cli_edit *edit, const char *path, struct errmsg *err);
/* Replaces the file atomically and durably, and keeps its owner, mode and extended attributes. A
 * new file gets the mode 0600 and this owner. Returns false with a message in `err`. */
bool cli_edit_save(const struct cli_edit *edit, struct slice content, uid_t uid, gid_t gid,
                   struct errmsg *err);
void cli_edit_close(struct cli_edit *edit);

#endif
