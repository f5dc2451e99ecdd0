#ifndef SERVER_CLI_CORE_CLI_DOWNLOAD_H
#define SERVER_CLI_CORE_CLI_DOWNLOAD_H

/* Receives responses that may be too large for memory in temporary files. */

#include "server/cli/core/cli_client.h"

/* Returns the directory for temporary files, which is $TMPDIR or /tmp. */
const char *cli_temporary_directory(void);
/* Returns how large an untrusted file in that directory may become without filling its disk. */
uint64_t cli_temporary_bytes_max(void);
/* Like cli_send, but stores the body of the response in an unlinked temporary file. Returns its
 * owned descriptor at offset 0, or -1. `request.response_fd` is ignored. */
int cli_download(const struct cli_call *call, struct cli_request request, struct cli_response *out,
                 struct errmsg *err);
/* Calls `visit` for each object of the JSON list at `path`, as cli_fetch would return it. The list
 * is kept in a temporary file, so it may be of any size. `visit` borrows the object. Returns false
 * with a message in `err` on failure. */
bool cli_fetch_each(const struct cli_call *call, const char *path,
                    void (*visit)(void *context, json_t *object), void *context,
                    struct errmsg *err);

#endif
