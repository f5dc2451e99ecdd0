/* Logs the changes of the names of primaries and readers that the state machine reports. */

#include "server/consensus/primary/consensus_primary_log.h"

#include <assert.h>

#include "server/base/log.h"

void consensus_primary_report(enum journal_kind kind, const struct primary_tie *tie)
{
    static const struct {
        enum log_level level;
        const char *what;
    } lines[JOURNAL_KINDS] = {
        [JOURNAL_PRIMARY_OMITTED] = {LOG_WARN, "omitting an instance from the primary's name, "
                                               "because another member holds the lock"},
        [JOURNAL_PRIMARY_ADMITTED] = {LOG_INFO,
                                      "no longer omitting an instance from the primary's name"},
        [JOURNAL_PRIMARY_KEPT] = {LOG_WARN,
                                  "keeping an instance in DNS although its node "
                                  "has failed, because its member still renews its session"},
        [JOURNAL_PRIMARY_EXCUSED] = {LOG_WARN,
                                     "keeping the lock's holder in DNS although its check gets no "
                                     "response; check Patroni's REST API and its certificate"},
        [JOURNAL_PRIMARY_REMOVED] = {LOG_INFO, "an instance that was omitted from the primary's "
                                               "name has been deregistered"},
        [JOURNAL_READER_OMITTED] = {LOG_WARN, "omitting an instance for readers, because it is not "
                                              "a current replica; run proconsul status"},
        [JOURNAL_READER_ADMITTED] = {LOG_INFO, "no longer omitting an instance for readers"},
        [JOURNAL_FORMER_SILENT] = {LOG_WARN, "a former primary has not reported its demotion; "
                                             "check that its PostgreSQL is stopped or read-only"},
        [JOURNAL_FORMER_DEMOTED] = {LOG_INFO, "a former primary has reported its demotion"},
        [JOURNAL_FORMER_RETURNED] = {LOG_INFO, "a former primary is reporting again"},
        [JOURNAL_FORMER_DISMISSED] = {LOG_INFO, "the warning about a former primary was dismissed"},
        [JOURNAL_CLUSTER_DEMOTED] = {LOG_WARN, "a Patroni cluster has become a standby cluster"},
    };
    const bool former = journal_is_of_former(kind);
    const struct slice name = former ? tie->member : tie->service_id;

    assert(lines[kind].what != NULL);
    log_write(lines[kind].level, PRIMARY_LOG,
              "%s: node=%.*s %s=\"%.*s\" key=\"%.*s\" holder=\"%.*s\"", lines[kind].what,
              (int)tie->node.size, tie->node.data, former ? "member" : "service_id", (int)name.size,
              name.data, (int)tie->leader_key.size, tie->leader_key.data, (int)tie->holder.size,
              tie->holder.data);
}
