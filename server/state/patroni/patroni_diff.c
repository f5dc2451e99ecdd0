/* Finds the settings in which two configurations differ. */

#include "server/state/patroni/patroni_diff.h"

#include "kv/util/buffer.h"

/* A deeper section counts as one setting, which bounds the recursion. The deepest one of Patroni is
 * like postgresql.authentication.replication.password. */
enum { SECTIONS_MAX = 4, PATH_BYTES_MAX = 256 };

static bool is_section(const json_t *value)
{
    return value == NULL || json_is_object(value);
}

/* Adds the differences below `path` to `changes`. A missing value is NULL. */
static void compare(json_t *changes, struct buffer *path, json_t *old, json_t *new, int depth)
{
    const size_t size = path->size;
    const char *name;
    json_t *value;

    if (json_equal(old, new)) {
        return;
    }
    if (depth == SECTIONS_MAX || size > PATH_BYTES_MAX || !is_section(old) || !is_section(new) ||
        json_object_size(old) + json_object_size(new) == 0) {
        (void)json_object_setn_new_nocheck(changes, buffer_slice(path).data, size,
                                           json_pack("{s:O*,s:O*}", "Old", old, "New", new));
        return;
    }
    json_t *both = json_object();

    (void)json_object_update(both, old);
    (void)json_object_update(both, new);
    json_object_foreach(both, name, value)
    {
        buffer_printf(path, "%s%s", depth > 0 ? "." : "", name);
        compare(changes, path, json_object_get(old, name), json_object_get(new, name), depth + 1);
        path->size = size;
    }
    json_decref(both);
}

json_t *patroni_diff(struct slice old, struct slice new)
{
    json_t *before = json_loadb(old.data, old.size, 0, NULL);
    json_t *after = json_loadb(new.data, new.size, 0, NULL);
    json_t *changes = NULL;
    struct buffer path = {0};

    if (json_is_object(before) && json_is_object(after)) {
        changes = json_object();
        compare(changes, &path, before, after, 0);
    }
    buffer_deinit(&path);
    json_decref(before);
    json_decref(after);
    return changes;
}
