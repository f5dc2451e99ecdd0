/* Fuzzes the record of a host's installed files. Its paths must be safe for stat and in a report.
 */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/json.h"
#include "server/daemon/daemon_installed.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    json_t *files = json_array();

    daemon_installed_parse(slice_from((const char *)data, size), files);
    for (size_t i = 0; i < json_array_size(files); i++) {
        const struct slice path = json_slice(json_array_get(json_array_get(files, i), 1));

        assert(path.size > 0 && strlen(path.data) == path.size);
    }
    char *text = json_dumps(files, 0);

    assert(text != NULL);
    free(text);
    json_decref(files);
    return 0;
}
