/* Parses what touch_member in Patroni's ha.py and get_postgresql_status in its api.py write. */

#include "server/state/patroni/patroni_report.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_json.h"

struct word {
    const char *text;
    int meaning;
};

static const struct word roles[] = {
    {"replica", PATRONI_ROLE_REPLICA},
    {"primary", PATRONI_ROLE_PRIMARY},
    {"master", PATRONI_ROLE_PRIMARY},
    {"standby_leader", PATRONI_ROLE_STANDBY_LEADER},
    {"promoted", PATRONI_ROLE_PROMOTED},
    {"demoted", PATRONI_ROLE_DEMOTED},
    {"uninitialized", PATRONI_ROLE_UNINITIALIZED},
    {NULL, PATRONI_ROLE_UNKNOWN},
};

static const struct word states[] = {
    {"running", PATRONI_PG_RUNNING},
    {"streaming", PATRONI_PG_RUNNING},
    {"starting", PATRONI_PG_STARTING},
    {"restarting", PATRONI_PG_RESTARTING},
    {"stopping", PATRONI_PG_STOPPING},
    {"stopped", PATRONI_PG_STOPPED},
    {"crashed", PATRONI_PG_CRASHED},
    {"start failed", PATRONI_PG_FAILED},
    {"restart failed", PATRONI_PG_FAILED},
    {"stop failed", PATRONI_PG_FAILED},
    {"initdb failed", PATRONI_PG_FAILED},
    {"custom bootstrap failed", PATRONI_PG_FAILED},
    {"initializing new cluster", PATRONI_PG_BOOTSTRAPPING},
    {"running custom bootstrap script", PATRONI_PG_BOOTSTRAPPING},
    {"starting after custom bootstrap", PATRONI_PG_BOOTSTRAPPING},
    {"creating replica", PATRONI_PG_CLONING},
    {"unknown", PATRONI_PG_UNRESPONSIVE},
    {NULL, PATRONI_PG_UNKNOWN},
};

static int meaning_of(const struct word *word, struct slice text)
{
    /* Before 4.1, Patroni appends the state that followed, as in "restart failed (stopped)". */
    if (slice_starts_with(text, SLICE_LITERAL("restart failed ("))) {
        text = SLICE_LITERAL("restart failed");
    }
    while (word->text != NULL && !slice_equal(text, slice_from_text(word->text))) {
        word++;
    }
    return word->meaning;
}

/* A tag such as nofailover takes precedence over its priority (_bool_tag in tags.py). */
static enum tristate tag_excludes(struct slice tag, struct slice priority)
{
    int64_t number = 1;

    if (patroni_json_is_set(tag)) {
        return patroni_json_is_true(tag) ? TRISTATE_YES : TRISTATE_NO;
    }
    if (patroni_json_is_set(priority) && !patroni_json_whole(priority, &number)) {
        return TRISTATE_UNCLEAR;
    }
    return number <= 0 ? TRISTATE_YES : TRISTATE_NO;
}

static void read_tags(struct patroni_report *report)
{
    enum {
        NOFAILOVER,
        PRIORITY,
        NOSYNC,
        SYNC_PRIORITY,
        NOLOADBALANCE,
        NOSTREAM,
        UPSTREAM,
        HBA,
        TAGS
    };
    static const char *const names[TAGS] = {
        "nofailover",    "failover_priority", "nosync",        "sync_priority",
        "noloadbalance", "nostream",          "replicatefrom", "pg_hba"};
    struct slice tags[TAGS];

    if (!patroni_json_read(report->tags_json, names, tags, TAGS) &&
        patroni_json_is_true(report->tags_json)) {
        report->nofailover = report->nosync = TRISTATE_UNCLEAR;
        return;
    }
    if (patroni_predates(report->version, PATRONI_VERSION(3, 2, 0))) {
        tags[PRIORITY] = SLICE_EMPTY;
    }
    if (patroni_predates(report->version, PATRONI_VERSION(4, 1, 0))) {
        tags[SYNC_PRIORITY] = SLICE_EMPTY;
    }
    (void)patroni_json_whole(tags[PRIORITY], &report->priority); /* Patroni ignores a bad one. */
    report->nofailover = tag_excludes(tags[NOFAILOVER], tags[PRIORITY]);
    report->nosync = tag_excludes(tags[NOSYNC], tags[SYNC_PRIORITY]);
    report->noloadbalance = patroni_json_is_true(tags[NOLOADBALANCE]);
    report->nostream = patroni_json_is(tags[NOSTREAM], PATRONI_JSON_YES);
    report->rules_in_file = patroni_json_is(tags[HBA], "files");
    report->cascading = patroni_json_is_set(tags[UPSTREAM]);
    report->upstream = patroni_json_text(tags[UPSTREAM]);
}

static void read_xlog(struct patroni_report *report, struct slice xlog)
{
    static const char *const names[] = {"location", "received_location", "replayed_location"};
    struct slice values[ARRAY_COUNT(names)];

    (void)patroni_json_read(xlog, names, values, ARRAY_COUNT(names)); /* The fields stay 0. */
    report->write_position = patroni_json_number(values[0]);
    report->replay.received = patroni_json_number(values[1]);
    report->replay.replayed = patroni_json_number(values[2]);
}

enum field {
    ROLE,
    STATE,
    REPLICATION_STATE,
    PAUSE,
    PENDING_RESTART,
    TIMELINE,
    TAGS_OBJECT,
    VERSION,
    POSITION,
    RECEIVED,
    REPLAYED,
    API_URL,
    CONN_URL,
    SITE,
    XLOG,
    SENDERS,
    STARTED,
    LAST_SEEN,
    WATCHDOG_FAILED,
    FAILSAFE_ACTIVE,
    SYNC_STANDBY,
    QUORUM_STANDBY,
    FIELDS
};

static const char *const field_names[FIELDS] = {
    [ROLE] = "role",
    [STATE] = "state",
    [REPLICATION_STATE] = "replication_state",
    [PAUSE] = "pause",
    [PENDING_RESTART] = "pending_restart",
    [TIMELINE] = "timeline",
    [TAGS_OBJECT] = "tags",
    [VERSION] = "version",
    [POSITION] = "xlog_location",
    [RECEIVED] = "receive_lsn",
    [REPLAYED] = "replay_lsn",
    [API_URL] = "api_url",
    [CONN_URL] = "conn_url",
    [SITE] = "site",
    [XLOG] = "xlog",
    [SENDERS] = "replication",
    [STARTED] = "postmaster_start_time",
    [LAST_SEEN] = "dcs_last_seen",
    [WATCHDOG_FAILED] = "watchdog_failed",
    [FAILSAFE_ACTIVE] = "failsafe_mode_is_active",
    [SYNC_STANDBY] = "sync_standby",
    [QUORUM_STANDBY] = "quorum_standby",
};

struct patroni_report patroni_report_parse(struct slice text)
{
    struct slice values[FIELDS];

    if (text.size == 0) {
        return (struct patroni_report){.text = text};
    }
    const bool valid = patroni_json_read(text, field_names, values, FIELDS);
    struct patroni_report report = {
        .text = text,
        .malformed = !valid,
        .role_name = patroni_json_text(values[ROLE]),
        .state_name = patroni_json_text(values[STATE]),
        .replication_name = patroni_json_text(values[REPLICATION_STATE]),
        .streaming = patroni_json_is(values[REPLICATION_STATE], "streaming"),
        .paused = valid ? patroni_json_switch(values[PAUSE]) : TRISTATE_UNCLEAR,
        .pending_restart = patroni_json_is_true(values[PENDING_RESTART]),
        .timeline = patroni_json_number(values[TIMELINE]),
        .replay = {patroni_json_number(values[RECEIVED]), patroni_json_number(values[REPLAYED])},
        .tags_json = values[TAGS_OBJECT],
        .priority = 1,
        .version = patroni_version_parse(values[VERSION]),
        .position = patroni_json_number(values[POSITION]),
        .api_url = patroni_json_text(values[API_URL]),
        .conn_url_escaped = patroni_json_escaped(values[CONN_URL]),
        .site_json = patroni_json_or_empty(values[SITE]),
        .senders = values[SENDERS],
        .started_at = patroni_json_text(values[STARTED]),
        .dcs_last_seen_s = patroni_json_number(values[LAST_SEEN]),
        .watchdog_failed = patroni_json_is_true(values[WATCHDOG_FAILED]),
        .failsafe_active = patroni_json_is_true(values[FAILSAFE_ACTIVE]),
        .synchronous = patroni_json_is_true(values[SYNC_STANDBY]) ||
                       patroni_json_is_true(values[QUORUM_STANDBY])};

    report.role = (enum patroni_role)meaning_of(roles, report.role_name);
    report.state = (enum patroni_pg_state)meaning_of(states, report.state_name);
    read_tags(&report);
    if (values[XLOG].size > 0) {
        read_xlog(&report, values[XLOG]);
    }
    return report;
}

struct slice patroni_head(struct slice text)
{
    enum { HEAD_BYTES = 4096 };

    text.size = min_u64(text.size, HEAD_BYTES);
    return text;
}

bool patroni_report_leads(const struct patroni_report *report)
{
    return report->state == PATRONI_PG_RUNNING &&
           (report->role == PATRONI_ROLE_PRIMARY || report->role == PATRONI_ROLE_STANDBY_LEADER);
}

bool patroni_report_replicates(const struct patroni_report *report)
{
    return report->state == PATRONI_PG_RUNNING && report->role == PATRONI_ROLE_REPLICA;
}
