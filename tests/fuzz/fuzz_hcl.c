/* Fuzzes the HCL parser, which must return either an object or an error without crashing or
 * leaking. */

#include <stdint.h>
#include <stdlib.h>

#include "server/base/hcl.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct errmsg err = {""};
    json_t *root = hcl_parse(slice_from((const char *)data, size), &err);

    if ((root == NULL) != (err.text[0] != 0)) {
        abort();
    }
    json_decref(root);
    return 0;
}
