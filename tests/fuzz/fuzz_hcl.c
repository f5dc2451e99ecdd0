/* Fuzzes the parser of HCL and JSON, which must return either a value or an error without crashing
 * or leaking. */

#include <stdint.h>
#include <stdlib.h>

#include "server/base/hcl.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    for (enum hcl_syntax syntax = HCL_SYNTAX_HCL; syntax <= HCL_SYNTAX_JSON; syntax++) {
        const struct hcl_options options = {.syntax = syntax,
                                            .repeats = size % 2 == 0 ? HCL_REPEATS_REPLACE
                                                                     : HCL_REPEATS_MERGE,
                                            .positions = json_object(),
                                            .replaced = json_array()};
        struct errmsg err = {""};
        json_t *root = hcl_parse_with(slice_from((const char *)data, size), options, &err);

        if ((root == NULL) != (err.text[0] != 0)) {
            abort();
        }
        json_decref(root);
        json_decref(options.positions);
        json_decref(options.replaced);
    }
    return 0;
}
