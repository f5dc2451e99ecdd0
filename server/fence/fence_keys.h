#ifndef SERVER_FENCE_FENCE_KEYS_H
#define SERVER_FENCE_FENCE_KEYS_H

/* Turns the servers' responses into the terms of the rules. The functions accept any bytes, and use
 * no clock, socket or file. */

#include <jansson.h>

#include "server/fence/fence_file.h"
#include "server/fence/fence_rule.h"

fence_member fence_member_of(struct slice name);

/* One listing of a cluster's keys. A zeroed struct is empty. */
struct fence_keys {
    struct fence_view view;
    struct patroni_fence_settings settings;
    const char *off_reason; /* static, or NULL unless view.off is set */
    /* Has each member that the keys mention, with its api_url or "". */
    json_t *members;
    uint64_t system_id;                              /* in the key "initialize", or 0 */
    uint64_t leader_index, config_index, sync_index; /* 0 for a missing key */
    uint64_t sync_flags;
    struct buffer sync;
};

/* Parses the response to a recursive read, whose index is `index`. The view gets the long delay.
 * Returns false if the listing is malformed, if it lacks "config", or if memory runs out. Either
 * way, the caller releases `out` with fence_keys_deinit. */
bool fence_keys_parse(const struct fence_file *file, struct slice listing, uint64_t index,
                      struct fence_keys *out, struct errmsg *err);
/* Gives the view the short delay if the settings ask for it. */
void fence_keys_allow_early(struct fence_keys *keys);
/* Ignores the holder's role if the keys are those of another database than `system_id`, so that a
 * wrong prefix does not make the hook fail. 0 stands for an unknown database. */
void fence_keys_compare_database(struct fence_keys *keys, uint64_t system_id);
void fence_keys_deinit(struct fence_keys *keys);
/* Returns the name of `member`, which borrows from `keys`, or NULL if they do not mention it. */
const char *fence_keys_name(const struct fence_keys *keys, fence_member member);

/* Appends the body of the transaction for actions->request, which is a write. `ended_wall_ms` is
 * the Unix time of a report. Sets out->failed if memory runs out or a member has no name. */
void fence_keys_put_write(struct buffer *out, const struct fence_file *file,
                          const struct fence_keys *keys, const struct fence_actions *actions,
                          uint64_t ended_wall_ms);

/* Returns whether the servers allow the short delay, given their status of the cluster. */
enum tristate fence_keys_permission(struct slice status);

#endif
