/* Fuzzes a grant's file. What it accepts must be safe in the head of a request. */

#include <assert.h>
#include <string.h>

#include "server/base/json.h"
#include "server/cli/core/cli_grant.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct cli_grant grant = {.path = "F"};
    struct errmsg err = {""};

    if (cli_grant_parse(slice_from((const char *)data, size), &grant, &err)) {
        assert(json_array_size(grant.addresses) > 0 && grant.ca[0] != '\0');
        assert(grant.token[0] != '\0' && strpbrk(grant.token, " \r\n") == NULL);
        assert(grant.server_name[0] != '\0');
        for (size_t i = 0; i < json_array_size(grant.addresses); i++) {
            assert(strpbrk(json_string_value(json_array_get(grant.addresses, i)), " \r\n") == NULL);
        }
    } else {
        assert(strncmp(err.text, "F:", 2) == 0);
    }
    json_decref(grant.root);
    return 0;
}
