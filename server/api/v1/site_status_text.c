/* Turns the fields of the status into the texts that people read. */

#include "server/api/v1/site_status_text.h"

#include <inttypes.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"

enum { RELATED_MAX = 3 }; /* A problem quotes this many related ones, and counts the rest. */

static bool has_text(const json_t *object, const char *name, const char *text)
{
    return strcmp(json_get_text(object, name), text) == 0;
}

/* Returns the text as an owned JSON string, and frees the buffer. */
static json_t *take_text(struct buffer *text)
{
    const struct slice bytes = buffer_slice(text);
    json_t *string = json_stringn(bytes.data, bytes.size);

    buffer_deinit(text);
    return string;
}

/* Returns how long ago the time in the member `name` was, or "-" if there is none. */
static struct duration_text age_of(const json_t *object, const char *name, uint64_t now_ms)
{
    uint64_t ms;

    if (!wall_parse(json_get_slice(object, name), &ms)) {
        return (struct duration_text){"-"};
    }
    return duration_round(duration_since_ms(ms, now_ms));
}

static struct duration_text round_seconds(const json_t *seconds)
{
    return duration_round((uint64_t)(1000 * json_number_value(seconds)));
}

static bool is_holder(const json_t *cluster, const json_t *member)
{
    return slice_equal(json_get_slice(member, "Name"), json_get_slice(cluster, "Holder"));
}

static bool is_standby_cluster(const json_t *cluster)
{
    const json_t *commits = json_object_get(json_object_get(cluster, "Prediction"), "Commits");

    return has_text(commits, "Reason", "standby-cluster");
}

/* --- the last change --- */

/* Appends the kind and the length of an incident. It is null if there has been none, and NULL if
 * that is not known. */
static void put_incident(struct buffer *out, const json_t *incident, uint64_t now_ms)
{
    const json_t *seconds = json_object_get(incident, "OutageSeconds");
    const json_t *min = json_object_get(incident, "MinSeconds");
    const bool has_min = json_number_value(min) >= 1;
    const char *sign = "~";

    if (json_is_true(json_object_get(incident, "AtLeast"))) {
        sign = ">";
    } else if (json_is_true(json_object_get(incident, "AtMost"))) {
        sign = "<";
    }
    if (incident == NULL) {
        buffer_append_text(out, "-");
    } else if (json_is_null(incident)) {
        buffer_append_text(out, "none");
    } else if (has_text(incident, "Kind", "servers")) {
        buffer_printf(out, "no quorum, <%s", round_seconds(seconds).text);
    } else if (has_text(incident, "Kind", "no-commits") && seconds == NULL) {
        buffer_printf(out, "no commits for %s", age_of(incident, "Time", now_ms).text);
    } else if (has_text(incident, "Kind", "no-commits")) {
        buffer_printf(out, "no commits, ~%s", round_seconds(seconds).text);
    } else if (has_text(incident, "Kind", "demotion")) {
        buffer_append_text(out, "demoted to standby");
    } else if (has_text(incident, "Kind", "lock-regained")) {
        buffer_append_text(out, "lock regained");
    } else if (seconds == NULL) {
        buffer_printf(out, "no primary for %s%s", sign, age_of(incident, "Time", now_ms).text);
    } else if (*sign == '>' && !has_min) {
        buffer_printf(out, "%s, length unknown", json_get_text(incident, "Kind"));
    } else if (*sign == '<' && has_min) {
        buffer_printf(out, "%s, %s to %s down", json_get_text(incident, "Kind"),
                      round_seconds(min).text, round_seconds(seconds).text);
    } else {
        buffer_printf(out, "%s, %s%s down", json_get_text(incident, "Kind"), sign,
                      round_seconds(seconds).text);
    }
}

/* A cluster has a LastOutage only if that is later than its LastChange. */
static const json_t *last_incident(const json_t *cluster)
{
    const json_t *outage = json_object_get(cluster, "LastOutage");

    return outage != NULL ? outage : json_object_get(cluster, "LastChange");
}

/* --- the row --- */

static bool is_late(const json_t *cluster, const json_t *member)
{
    const json_t *late = json_object_get(cluster, "LaggingReplicas");

    for (size_t i = 0; i < json_array_size(late); i++) {
        if (has_text(json_array_get(late, i), "Name", json_get_text(member, "Name"))) {
            return true;
        }
    }
    return false;
}

/* Returns the state of a member that does not run or respond, or else NULL. Its key then has old
 * figures, which are not shown. */
static const char *absence_of(const json_t *member)
{
    if (!has_text(member, "State", "running")) {
        return json_get_text(member, "State");
    }
    return json_is_true(json_object_get(member, "Down")) ? "not responding" : NULL;
}

/* Returns the replica's name with its lag, or with its state if it does not run or stream. A
 * replica that does not replay still receives all WAL, so that lag would contradict its warning. A
 * healthy replica's replay position can be minutes old, so it is shown only beside a problem. */
static json_t *replica_cell(const json_t *cluster, const json_t *member)
{
    const uint64_t lag_bytes = json_get_u64(member, "LagBytes");
    const bool late = is_late(cluster, member);
    struct buffer text = {0};

    buffer_append_slice(&text, json_get_slice(member, "Name"));
    if (absence_of(member) != NULL) {
        buffer_printf(&text, " %s", absence_of(member));
    } else if (json_is_false(json_object_get(member, "Streaming"))) {
        buffer_append_text(&text, " not streaming");
    } else if ((late || !has_text(cluster, "Severity", "ok")) &&
               json_get_u64(member, "ReplayLagBytes") > lag_bytes) {
        buffer_printf(&text, " %s to replay", json_get_text(member, "ReplayLag"));
    } else if (late && lag_bytes == 0) {
        buffer_append_text(&text, " late");
    } else if (json_object_get(member, "Lag") != NULL) {
        buffer_printf(&text, " %s", json_get_text(member, "Lag"));
    }
    return take_text(&text);
}

void site_status_add_row(json_t *cluster, uint64_t now_ms)
{
    const json_t *members = json_object_get(cluster, "Members");
    const json_t *lost = json_object_get(cluster, "LostMembers");
    const char *status = json_get_text(cluster, "Severity");
    const char *primary = "none";
    json_t *replicas = json_array();
    struct buffer change = {0};

    if (has_text(cluster, "Severity", "ok") && json_is_true(json_object_get(cluster, "Paused"))) {
        status = "paused";
    } else if (has_text(cluster, "Severity", "ok") && is_standby_cluster(cluster)) {
        status = "standby";
    }
    if (json_object_get(cluster, "Holder") != NULL) {
        primary = json_get_text(cluster, "Holder");
    }
    for (size_t i = 0; i < json_array_size(members); i++) {
        if (!is_holder(cluster, json_array_get(members, i))) {
            (void)json_array_append_new(replicas,
                                        replica_cell(cluster, json_array_get(members, i)));
        }
    }
    for (size_t i = 0; i < json_array_size(lost); i++) {
        (void)json_array_append_new(
            replicas, json_sprintf("%s missing", json_get_text(json_array_get(lost, i), "Name")));
    }
    if (json_array_size(replicas) == 0) {
        (void)json_array_append_new(replicas, json_string("none"));
    }
    put_incident(&change, last_incident(cluster), now_ms);
    (void)json_object_set_new(cluster, "Row",
                              json_pack("{s:s,s:s,s:s,s:o,s:o}", "Status", status, "Primary",
                                        primary, "Since", age_of(cluster, "Since", now_ms).text,
                                        "Replicas", replicas, "LastChange", take_text(&change)));
}

/* --- the details --- */

/* Adds a line, and frees `text`. */
static void add_line(json_t *lines, const char *label, struct buffer *text)
{
    (void)json_array_append_new(lines,
                                json_pack("{s:s,s:o}", "Label", label, "Text", take_text(text)));
}

static void put_tags(struct buffer *out, const json_t *member)
{
    const char *separator = ", tags ";
    const char *name;
    json_t *value;

    json_object_foreach(json_object_get(member, "Tags"), name, value)
    {
        buffer_printf(out, "%s%s=%s", separator, name, json_slice(value).data);
        separator = " ";
    }
}

/* Appends what `patronictl list` shows about a member. Like that command, it prefers the state of
 * the replication to that of PostgreSQL. */
static void put_member(struct buffer *out, const json_t *member)
{
    const char *state = json_get_text(member, "State");

    if (absence_of(member) != NULL) {
        state = absence_of(member);
    } else if (json_is_false(json_object_get(member, "Streaming")) &&
               !has_text(member, "ReplicationState", "in archive recovery")) {
        state = "not streaming";
    } else if (!has_text(member, "ReplicationState", "")) {
        state = json_get_text(member, "ReplicationState");
    }
    buffer_append_slice(out, json_get_slice(member, "Name"));
    if (json_object_get(member, "Node") != NULL) {
        buffer_printf(out, " on %s", json_get_text(member, "Node"));
    }
    buffer_printf(out, ": %s, %s", json_get_text(member, "Role"), state);
    if (json_object_get(member, "Timeline") != NULL) {
        buffer_printf(out, ", timeline %" PRIu64, json_get_u64(member, "Timeline"));
    }
    if (absence_of(member) == NULL && json_object_get(member, "Lag") != NULL) {
        buffer_printf(out, ", lag %s", json_get_text(member, "Lag"));
        if (json_object_get(member, "ReplayLag") != NULL) {
            buffer_printf(out, ", replay lag %s", json_get_text(member, "ReplayLag"));
        }
    }
    if (json_is_true(json_object_get(member, "Synchronous"))) {
        buffer_append_text(out, ", synchronous");
    }
    if (json_is_true(json_object_get(member, "PendingRestart"))) {
        buffer_append_text(out, ", pending restart");
    }
    put_tags(out, member);
}

static void add_lock_line(json_t *lines, const json_t *cluster)
{
    const json_t *seconds = json_object_get(cluster, "LockExpiresSeconds");
    const json_t *fence = json_object_get(cluster, "Fence");
    struct buffer text = {0};

    if (seconds == NULL) {
        return;
    }
    buffer_printf(&text, "It expires in %s, unless %s renews it.", round_seconds(seconds).text,
                  json_get_text(cluster, "Holder"));
    if (json_is_true(json_object_get(fence, "Early"))) {
        buffer_printf(&text, " Early failover ends it %s after the death of that host.",
                      duration_round(json_get_u64(fence, "DelayMillis")).text);
    }
    add_line(lines, "Lock", &text);
}

static void add_fence_line(json_t *lines, const json_t *cluster)
{
    const json_t *fence = json_object_get(cluster, "Fence");
    struct buffer text = {0};

    buffer_printf(&text, "%s. %s", json_get_text(fence, "State"),
                  json_get_text(fence, "Description"));
    add_line(lines, "Fence", &text);
}

static void add_incident_line(json_t *lines, const char *label, const json_t *incident,
                              uint64_t now_ms)
{
    struct buffer text = {0};

    put_incident(&text, incident, now_ms);
    if (json_is_object(incident)) {
        buffer_printf(&text, ", %s ago", age_of(incident, "Time", now_ms).text);
    }
    if (json_object_get(incident, "Reason") != NULL) {
        buffer_printf(&text, ": %s", json_get_text(incident, "Reason"));
    }
    add_line(lines, label, &text);
}

void site_status_add_details(json_t *cluster, uint64_t now_ms)
{
    const json_t *outage = json_object_get(cluster, "LastOutage");
    const char *leader = is_standby_cluster(cluster) ? "Standby leader" : "Primary";
    json_t *lines = json_array();
    struct buffer text = {0};
    const json_t *item;
    size_t i;

    json_array_foreach(json_object_get(cluster, "Members"), i, item)
    {
        put_member(&text, item);
        add_line(lines, is_holder(cluster, item) ? leader : "Member", &text);
    }
    json_array_foreach(json_object_get(cluster, "LostMembers"), i, item)
    {
        buffer_append_slice(&text, json_get_slice(item, "Name"));
        add_line(lines, "Missing member", &text);
    }
    json_array_foreach(json_object_get(cluster, "FormerPrimaries"), i, item)
    {
        buffer_append_slice(&text, json_get_slice(item, "Name"));
        add_line(lines, "Former primary", &text);
    }
    json_array_foreach(json_object_get(cluster, "LaggingReplicas"), i, item)
    {
        buffer_append_slice(&text, json_get_slice(item, "Summary"));
        add_line(lines, "Readers", &text);
    }
    add_lock_line(lines, cluster);
    add_fence_line(lines, cluster);
    add_incident_line(lines, "Last change", json_object_get(cluster, "LastChange"), now_ms);
    if (outage != NULL) {
        add_incident_line(lines, "Last outage", outage, now_ms);
    }
    (void)json_object_set_new(cluster, "Details", lines);
}

/* --- problems --- */

void site_status_add_problem_text(json_t *problem)
{
    const json_t *related = json_object_get(problem, "Related");
    const size_t count = json_array_size(related);
    struct buffer text = {0};

    buffer_append_slice(&text, json_get_slice(problem, "Summary"));
    for (size_t i = 0; i < count && i < RELATED_MAX; i++) {
        buffer_printf(&text, " %s", json_get_text(json_array_get(related, i), "Summary"));
    }
    if (count > RELATED_MAX) {
        buffer_printf(&text, " (And %zu more.)", count - RELATED_MAX);
    }
    (void)json_object_set_new(problem, "Text", take_text(&text));
}
