/* Downloads a response into a temporary file, and reads a list from such a file. */

#include "server/cli/core/cli_download.h"

#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "kv/util/volume.h"
#include "server/base/json.h"
#include "server/state/snapshot/archive.h"

/* A temporary file leaves this fraction of the free space, because a server may share the disk. */
enum { DOWNLOAD_SPARE_DIVISOR = 4 };

const char *cli_temporary_directory(void)
{
    const char *directory = getenv("TMPDIR");

    return directory == NULL || directory[0] == '\0' ? "/tmp" : directory;
}

uint64_t cli_temporary_bytes_max(void)
{
    const uint64_t free_bytes = volume_measure(cli_temporary_directory()).free_bytes;

    return free_bytes - free_bytes / DOWNLOAD_SPARE_DIVISOR;
}

int cli_download(const struct cli_call *call, struct cli_request request, struct cli_response *out,
                 struct errmsg *err)
{
    if (archive_file_open(cli_temporary_directory(), &request.response_fd, err) != SNAPSHOT_OK) {
        return -1;
    }
    request.file_bytes_max = cli_temporary_bytes_max();
    if (cli_send(call, &request, out, err) != 0) {
        (void)close(request.response_fd); /* The file is temporary, so an error loses nothing. */
        return -1;
    }
    (void)lseek(request.response_fd, 0, SEEK_SET); /* This cannot fail for a regular file. */
    return request.response_fd;
}

static bool list_visit(const char *path, struct slice list,
                       void (*visit)(void *context, json_t *object), void *context,
                       struct errmsg *err)
{
    /* Consul sends some empty lists as null. */
    if (list.data[0] != '[' && !slice_starts_with(list, SLICE_LITERAL("null"))) {
        return errmsg_fail(err, "the response is not a JSON list");
    }
    for (struct slice text; (text = json_take_object(&list)).size > 0;) {
        json_t *object = cli_parse_response(path, text, err);

        if (object == NULL) {
            return false;
        }
        visit(context, object);
        json_decref(object);
    }
    return true;
}

bool cli_fetch_each(const struct cli_call *call, const char *path,
                    void (*visit)(void *context, json_t *object), void *context, struct errmsg *err)
{
    const struct cli_request request = {.method = "GET", .path = path, .body_fd = -1};
    struct cli_response response = {0};
    const int fd = cli_download(call, request, &response, err);

    buffer_deinit(&response.body);
    if (fd < 0 && cli_found_nothing(&response)) {
        err->text[0] = '\0'; /* The list is empty. */
        return true;
    }
    if (fd < 0) {
        return false;
    }
    const size_t size = (size_t)lseek(fd, 0, SEEK_END);
    void *list = mmap(NULL, size, PROT_READ, MAP_PRIVATE, fd, 0);
    bool ok = list != MAP_FAILED;

    if (ok) {
        ok = list_visit(path, slice_from(list, size), visit, context, err);
        (void)munmap(list, size); /* This cannot fail. */
    } else {
        (void)errmsg_set_errno(err, -1, "cannot read the response from a temporary file");
    }
    (void)close(fd); /* The file is temporary, so an error loses nothing. */
    return ok;
}
