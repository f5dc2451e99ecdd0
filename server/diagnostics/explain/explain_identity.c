/* Describes the events after which a cluster is no longer what it was: it has another database, or
 * has ceased to be a standby cluster. They have no duration. */

#include "server/base/json.h"
#include "server/diagnostics/explain/explain_internal.h"

void explain_put_identity(struct buffer *out, const struct explain_case *found)
{
    const bool replaced = found->entry.kind == JOURNAL_DATABASE_REPLACED;

    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", replaced ? "replacement" : "promotion");
    explain_put_time(out, "Time", found->entry.time_ms);
    json_member_text(out, "Summary",
                     replaced ? "The database has been REPLACED"
                              : "The standby cluster was promoted");
    explain_put_reason(out, found);
    buffer_append_char(out, '}');
}
