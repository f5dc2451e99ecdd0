/* Fuzzes the ACL policy compiler and the decoder for compiled permissions. Accepted permissions
 * must be consistent; for example, write access implies read access. */

#include <assert.h>
#include <stdlib.h>

#include "kv/acl/caller.h"
#include "server/state/json/policy.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Decodes `bytes` as compiled ACL permissions, and checks that they are consistent for the resource
 * name `name`. Returns false if `bytes` do not decode. */
static bool fuzz_authorize(struct slice bytes, struct slice name)
{
    struct permissions *permissions = permissions_new(bytes);
    const struct caller caller = {.permissions = permissions};
    const bool taken = permissions != NULL;

    for (enum caller_resource resource = 0; resource < RESOURCE_PUBLIC; resource++) {
        const bool writes = caller_may(&caller, resource, name, ACCESS_WRITE);

        assert(writes || !caller_may(&caller, resource, name, ACCESS_WRITE_TREE));
        assert(!writes || caller_may(&caller, resource, name, ACCESS_READ));
    }
    free(permissions);
    return taken;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice text = slice_from((const char *)data, size);
    struct buffer bytes = {0};
    struct errmsg err = {""};

    permissions_put_head(&bytes, SLICE_EMPTY, 0, size % 2);
    json_t *warnings = json_array();
    const int rc =
        policy_compile(text, size % 3 == 0 ? POLICY_IMPORTED : POLICY_NEW, &bytes, warnings, &err);

    assert(json_array_size(warnings) <= POLICY_WARNINGS_MAX);
    json_decref(warnings);
    assert((rc == 0) == (err.text[0] == '\0'));
    assert(fuzz_authorize(buffer_slice(&bytes), SLICE_LITERAL("a/b")));
    (void)fuzz_authorize(text, SLICE_LITERAL("a/b"));
    buffer_deinit(&bytes);
    return 0;
}
