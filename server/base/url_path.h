#ifndef SERVER_BASE_URL_PATH_H
#define SERVER_BASE_URL_PATH_H

/* Normalizes paths whose segments are separated by slashes, such as URLs and keys. */

#include "kv/util/buffer.h"

/* Appends `path` to `out`, cleaned as by Go's path.Clean. The result always begins with a slash,
 * and keeps a trailing one. Sets `out->failed` if out of memory. */
void url_path_clean(struct buffer *out, struct slice path);

#endif
