#ifndef SERVER_FENCE_FENCE_FILE_H
#define SERVER_FENCE_FENCE_FILE_H

/* The configuration file of a fence (docs/reference/fence.md), in HCL or JSON. No message quotes a
 * value, because the file contains secrets. */

#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum { FENCE_KEY_BYTES = 32, FENCE_NAME_BYTES = 256 };

struct fence_endpoint {
    char host[FENCE_NAME_BYTES]; /* a name, an address without brackets, or a socket's path */
    uint16_t port;               /* 0 for a Unix socket */
    bool tls;
};
bool fence_endpoint_equal(const struct fence_endpoint *a, const struct fence_endpoint *b);

/* A text that the file omits is "". */
struct fence_file {
    char prefix[FENCE_NAME_BYTES]; /* without a slash at either end */
    char member[FENCE_NAME_BYTES];
    char data_dir[PATH_MAX], run_dir[PATH_MAX];
    struct fence_endpoint listen, agent;
    uint8_t key[FENCE_KEY_BYTES];
    char token[FENCE_NAME_BYTES];
    char ca_file[PATH_MAX], cert_file[PATH_MAX], key_file[PATH_MAX];
    bool tls_skip_verify;
};

/* Parses the bytes of a file, and opens none of the paths in it. Returns false if they are invalid,
 * with a message that begins with `name`. `out` is then undefined. */
bool fence_file_parse(const char *name, struct slice bytes, struct fence_file *out,
                      struct errmsg *err);
/* Reads the file at `path`, and parses it. */
bool fence_file_read(const char *path, struct fence_file *out, struct errmsg *err);

#endif
