/* Indexes the members of an RPC call. */

#include <inttypes.h>
#include <string.h>

#include "server/api/consul/rpc/rpc_internal.h"
#include "server/base/pack.h"

bool rpc_body_index(struct rpc_body *body, struct slice bytes, uint64_t bytes_max,
                    struct buffer *error)
{
    struct reader it = reader_from(bytes);
    const uint64_t count = pack_read_head(&it, PACK_MAP);

    if (bytes.size > bytes_max) {
        buffer_printf(error, "Request body(%zu bytes) too large, max size: %" PRIu64 " bytes.",
                      bytes.size, bytes_max);
        return false;
    }
    if (count > RPC_MEMBERS_MAX) {
        buffer_printf(error, "codec.decoder: the call has more than %d members", RPC_MEMBERS_MAX);
        return false;
    }
    body->all = bytes;
    for (body->count = 0; body->count < count; body->count++) {
        body->members[body->count].name = pack_read_raw(&it);
        body->members[body->count].value = pack_read_encoded(&it);
        if (it.failed) {
            break;
        }
    }
    return true;
}

struct slice rpc_find(const struct rpc_body *body, const char *path)
{
    const struct slice name = slice_from(path, strcspn(path, "."));

    if (name.size == 0) {
        return body->all;
    }
    for (size_t i = 0; i < body->count; i++) {
        if (slice_equal(body->members[i].name, name)) {
            return path[name.size] == '.' ? pack_find(body->members[i].value, path + name.size + 1)
                                          : body->members[i].value;
        }
    }
    return SLICE_LITERAL("\xc0");
}

struct slice rpc_text(const struct rpc_body *body, const char *path)
{
    return pack_text(rpc_find(body, path), "");
}

uint64_t rpc_number(const struct rpc_body *body, const char *path)
{
    return pack_number(rpc_find(body, path), "");
}
