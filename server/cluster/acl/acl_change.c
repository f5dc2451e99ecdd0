/* Matches tokens against the changes of a commit. */

#include "server/cluster/acl/acl_change.h"

#include "kv/util/uuid.h"
#include "server/base/wall.h"
#include "server/state/tables/acl.h"

void acl_change_read(const struct watch_table *watches, struct buffer *change)
{
    enum store_topic topic;
    struct slice accessor;
    struct reader it;
    bool known = watch_table_changes(watches, &it);

    while (known && store_changes_next(&it, &topic, &accessor)) {
        if (topic == STORE_TOPIC_ACL) {
            buffer_append_slice(change, accessor);
            known = accessor.size > 0 && !change->failed;
        }
    }
    if (!known) {
        buffer_deinit(change);
    }
}

bool acl_change_concerns(const struct buffer *change, const struct permissions *permissions)
{
    char lower[UUID_TEXT_BYTES];

    if (change->size == 0 || permissions == NULL || permissions->accessor.size != sizeof(lower) ||
        (permissions->expires_ms != 0 && acl_is_expired(permissions->expires_ms, wall_now_ms()))) {
        return true;
    }
    const struct slice accessor = slice_copy_lower(permissions->accessor, lower);

    return memmem(change->data, change->size, accessor.data, accessor.size) != NULL;
}
