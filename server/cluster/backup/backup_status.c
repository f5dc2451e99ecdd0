/* Converts the state of the scheduled backups to JSON. */

#include "server/cluster/backup/backup_status.h"

#include "server/base/json.h"
#include "server/base/wall.h"

void backup_status_put_json(struct buffer *out, const struct backup_status *status)
{
    char time[WALL_TEXT_BYTES];

    buffer_append_char(out, '{');
    json_member_bool(out, "Enabled", status->enabled);
    json_member_u64(out, "IntervalSeconds", status->interval_ms / 1000);
    json_member_text(out, "Last", status->last_ms == 0 ? "" : wall_format(status->last_ms, time));
    json_member_u64(out, "AgeSeconds", status->age_ms / 1000);
    json_member_bool(out, "Overdue", status->overdue);
    json_member_text(out, "Error", status->error);
    buffer_append_char(out, '}');
}
