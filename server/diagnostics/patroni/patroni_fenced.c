/* Reports whether a Patroni cluster is fenced, from the keys that its fences write
 * (docs/reference/patroni-status.md#the-fence).
 *
 * A record shows that its owner's fence ran when it was written, and an owner repeats it every
 * PATRONI_FENCE_REFRESH_MS. A server that has just started counts from its first look at the
 * record. No key shows whether a member's Patroni has the hook. */

#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_internal.h"

enum {
    STALE_MS = PATRONI_FENCE_REFRESH_MS * 3 / 2,
    LASTING_MS = 30000, /* The restart of a fence ends sooner. */
    PARSED_BYTES_PER_RECORD = 1024,
};

/* When a state is a warning, once it has lasted. */
enum alarm {
    ALARM_NEVER,
    ALARM_IF_SET, /* The cluster may have no fence on purpose, unless it asks for early failover. */
    ALARM_ALWAYS,
};

#define CHECK_FENCE "Check the unit proconsul-fence@SCOPE and its log on "
#define INSTALL "run `proconsul fence install PATRONI_FILE`"

/* {Subject} stands for the members concerned. */
static const struct {
    const char *name;
    enum alarm alarm;
    const char *description, *advice;
} states[PATRONI_FENCINGS] = {
    [FENCING_UNKNOWN] = {"unknown", ALARM_NEVER,
                         "The cluster's keys are missing, hidden, outdated or unclear.", ""},
    [FENCING_STANDBY_CLUSTER] = {"standby-cluster", ALARM_NEVER,
                                 "A standby cluster has no primary to stop.", ""},
    [FENCING_PAUSED] = {"paused", ALARM_NEVER, "The fence is off while the cluster is paused.", ""},
    [FENCING_NO_FAILSAFE] =
        {"no-failsafe", ALARM_IF_SET, "The fence needs failsafe_mode.",
         "Run `patronictl edit-config -s failsafe_mode=true`. On a member without a fence, " INSTALL
         "."},
    [FENCING_NO_PRIMARY] = {"no-primary", ALARM_NEVER, "No running primary holds the lock.", ""},
    [FENCING_MALFORMED] = {"malformed", ALARM_IF_SET, "The fence's record is malformed.",
                           CHECK_FENCE "{Holder}."},
    [FENCING_OTHER_OWNER] = {"other-owner", ALARM_IF_SET,
                             "The fence's record belongs to {Subject}, and not to {Holder}.",
                             CHECK_FENCE "{Holder}. If it has no fence, " INSTALL " there."},
    [FENCING_WITHDRAWN] = {"withdrawn", ALARM_IF_SET, "The fence of {Holder} has been stopped.",
                           "Start the unit proconsul-fence@SCOPE there."},
    [FENCING_NO_RECORD] = {"no-record", ALARM_IF_SET, "No fence on {Holder} has written a record.",
                           CHECK_FENCE "{Holder}. On a member without a fence, " INSTALL "."},
    [FENCING_STALE] = {"stale", ALARM_ALWAYS,
                       "The fence of {Holder} has stopped writing its record, and may not run.",
                       CHECK_FENCE "that member."},
    [FENCING_SILENT] = {"silent", ALARM_ALWAYS,
                        "The fence of {Holder} gets no promises from {Subject}, so it would stop "
                        "the primary in an outage of the servers. The delay is {Delay}.",
                        CHECK_FENCE "{Subject}, and that UDP reaches the REST API's port."},
    [FENCING_PARTIAL] = {"partial", ALARM_ALWAYS,
                         "The fence of {Holder} knows of no fence on {Subject}, whose promotion "
                         "may not wait for it. The delay is {Delay}.",
                         "If there is none, " INSTALL " on {Subject}. Otherwise, check its log and "
                         "its key, and that UDP reaches the REST API's port."},
    [FENCING_FENCED] = {"fenced", ALARM_NEVER,
                        "The fence of {Holder} has a current record. The delay is {Delay}.", ""},
};

const char *patroni_fencing_name(enum patroni_fencing state)
{
    return states[state].name;
}

/* --- reports --- */

/* Reads a member's last report, and the Raft index at which it was written. Both are zero if there
 * is none. */
static struct patroni_fence_report report_find(const struct patroni_cluster *cluster,
                                               struct slice member, uint64_t *index)
{
    struct kv_entry entry;

    *index = 0;
    if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_FENCED, member, &entry) ||
        entry.value.size > PARSED_BYTES_PER_RECORD) {
        return (struct patroni_fence_report){0};
    }
    *index = entry.modify_index;
    return patroni_fence_report_parse(entry.value);
}

bool patroni_stop_is_confirmed(const struct patroni_cluster *cluster, struct slice member)
{
    uint64_t index;
    const struct patroni_fence_report report = report_find(cluster, member, &index);

    /* A report outlasts its tenure and can be written late, and the member may have been promoted
     * since, without a fence. Both the stop and its report must therefore follow Patroni's end. */
    return patroni_fence_end_is_confirmed(report.reason) &&
           patroni_was_lost_before(cluster, member, index, report.time_ms);
}

/* --- the record --- */

static struct patroni_fence_record record_find(const struct patroni_cluster *cluster,
                                               uint64_t *index)
{
    struct kv_entry entry;

    *index = 0;
    if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_FENCE, SLICE_EMPTY, &entry)) {
        return (struct patroni_fence_record){0};
    }
    *index = entry.modify_index;
    if (entry.value.size == 0 || entry.value.size > PATRONI_VALUE_BYTES_MAX) {
        return (struct patroni_fence_record){.exists = true, .malformed = true};
    }
    cluster->health->records += 1 + entry.value.size / PARSED_BYTES_PER_RECORD;
    return patroni_fence_record_parse(entry.value);
}

static bool record_is_stale(const struct patroni_cluster *cluster, uint64_t index)
{
    struct patroni_history *history = cluster->view->history;
    const uint64_t now_ms = cluster->view->now_ms;

    if (history == NULL) {
        return false;
    }
    if (history->fence_index != index) {
        history->fence_index = index;
        history->fence_ms = now_ms;
    }
    return patroni_is_over(history->fence_ms + STALE_MS, now_ms, &cluster->health->expires_ms);
}

/* Sets the flag of each of the facts' reports whose member is in `list`. */
static void members_mark(const struct patroni_cluster *cluster, struct slice list, bool *flags)
{
    struct buffer text = {0};
    struct slice escaped;

    for (int n = 0; n < PATRONI_MEMBERS_MAX && patroni_fence_next_name(&list, &escaped); n++) {
        buffer_clear(&text);
        const struct slice name = patroni_unescape(escaped, &text);

        for (size_t i = 0; i < cluster->facts.count; i++) {
            flags[i] |= slice_equal(cluster->facts.reports[i].name, name);
        }
    }
    store_require_memory(cluster->txn, !text.failed);
    buffer_deinit(&text);
}

/* Compares the holder's record with the other members that have a key. */
static void members_compare(struct patroni_cluster *cluster,
                            const struct patroni_fence_record *record)
{
    struct patroni_fence_status *fence = &cluster->fence;
    bool listed[PATRONI_MEMBERS_MAX] = {0}, silent[PATRONI_MEMBERS_MAX] = {0};

    members_mark(cluster, record->listed, listed);
    members_mark(cluster, record->silent, silent);
    for (size_t i = 0; i < cluster->facts.count; i++) {
        const struct patroni_member_facts *member = &cluster->facts.reports[i];

        if (member->key.text.size > 0 && !slice_equal(member->name, cluster->holder)) {
            fence->unlisted[i] = !listed[i];
            fence->silent[i] = listed[i] && silent[i];
            fence->early |= record->early && listed[i] && !silent[i];
        }
    }
}

/* Returns true if a member with this flag exists. With `running`, it must also run. */
static bool members_include(const struct patroni_cluster *cluster, const bool *flags, bool running)
{
    for (size_t i = 0; i < cluster->facts.count; i++) {
        if (flags[i] && !(running && patroni_is_down(&cluster->facts.reports[i]))) {
            return true;
        }
    }
    return false;
}

static void subject_set(struct patroni_cluster *cluster, const bool *flags)
{
    char *names = cluster->fence.subject;
    size_t size = 0;

    for (size_t i = 0; i < cluster->facts.count && size < sizeof(cluster->fence.subject); i++) {
        const struct slice name = cluster->facts.reports[i].name;

        if (flags[i]) {
            size += (size_t)snprintf(names + size, sizeof(cluster->fence.subject) - size, "%s%.*s",
                                     size > 0 ? ", " : "", (int)name.size, name.data);
        }
    }
}

/* Returns the state of a cluster whose holder owns the record. */
static enum patroni_fencing owner_evaluate(struct patroni_cluster *cluster,
                                           const struct patroni_fence_record *record,
                                           uint64_t index)
{
    struct patroni_fence_status *fence = &cluster->fence;

    if (record_is_stale(cluster, index)) {
        return FENCING_STALE;
    }
    fence->delay_ms = record->delay_ms;
    members_compare(cluster, record);
    /* A member that is down has warnings of its own, so it must not hide the fault of another. */
    const bool silent =
        members_include(cluster, fence->silent, members_include(cluster, fence->unlisted, true));
    const bool *flags = silent ? fence->silent : fence->unlisted;

    if (!members_include(cluster, flags, false)) {
        return FENCING_FENCED;
    }
    subject_set(cluster, flags);
    fence->excused = !members_include(cluster, flags, true);
    return silent ? FENCING_SILENT : FENCING_PARTIAL;
}

/* Returns the state of a cluster whose settings permit a fence. */
static enum patroni_fencing record_evaluate(struct patroni_cluster *cluster)
{
    struct patroni_fence_status *fence = &cluster->fence;
    struct buffer text = {0};
    uint64_t index;
    const struct patroni_fence_record record = record_find(cluster, &index);
    const struct slice owner = patroni_unescape(record.member_escaped, &text);
    const bool own = cluster->held && owner.size > 0 && slice_equal(owner, cluster->holder);

    if (!own) {
        (void)snprintf(fence->subject, sizeof(fence->subject), "%.*s", (int)owner.size, owner.data);
    }
    store_require_memory(cluster->txn, !text.failed);
    buffer_deinit(&text);
    if (own) {
        return owner_evaluate(cluster, &record, index);
    }
    if (cluster->health->primary_index == 0) {
        fence->wait_ms = record.delay_ms;
        return FENCING_NO_PRIMARY;
    }
    if (record.exists) {
        return record.malformed ? FENCING_MALFORMED : FENCING_OTHER_OWNER;
    }
    return report_find(cluster, cluster->holder, &index).reason == PATRONI_FENCE_END_WITHDRAWN
               ? FENCING_WITHDRAWN
               : FENCING_NO_RECORD;
}

/* --- the cluster --- */

static bool keys_are_known(const struct patroni_cluster *cluster)
{
    const struct patroni_facts *facts = &cluster->facts;
    struct patroni_key key;

    return !facts->outdated && !facts->hidden && !facts->too_large && facts->config.text.size > 0 &&
           patroni_sees(cluster, patroni_key(&key, cluster->prefix, PATRONI_FENCE, SLICE_EMPTY)) &&
           patroni_sees(cluster,
                        patroni_key(&key, cluster->prefix, PATRONI_FENCED, cluster->holder));
}

static enum patroni_fencing state_of(struct patroni_cluster *cluster,
                                     const struct patroni_fence_settings *settings)
{
    const struct patroni_config *config = &cluster->facts.config;

    if (config->paused == TRISTATE_YES) {
        return FENCING_PAUSED;
    }
    if (config->standby == TRISTATE_YES) {
        return FENCING_STANDBY_CLUSTER;
    }
    if (settings->off) {
        return config->failsafe == TRISTATE_NO && !config->malformed ? FENCING_NO_FAILSAFE
                                                                     : FENCING_UNKNOWN;
    }
    return record_evaluate(cluster);
}

void patroni_fence_evaluate(struct patroni_cluster *cluster)
{
    const struct patroni_facts *facts = &cluster->facts;
    struct patroni_fence_status *fence = &cluster->fence;
    struct patroni_health *health = cluster->health;

    if (!keys_are_known(cluster)) {
        return;
    }
    const struct patroni_fence_settings settings =
        patroni_fence_settings(&facts->config, patroni_facts_version(facts));

    health->fencing = state_of(cluster, &settings);
    const enum alarm alarm = states[health->fencing].alarm;

    /* A single member has no successor, and so cannot become a second primary. */
    fence->needed = alarm != ALARM_NEVER && !fence->excused && facts->replicated && cluster->held;
    fence->lasting =
        patroni_state_lasts(cluster, PATRONI_STATE_UNFENCED, fence->needed, LASTING_MS);
    fence->misses_early = alarm == ALARM_IF_SET && settings.setting_ms != 0;
    if (fence->lasting && (alarm == ALARM_ALWAYS || fence->misses_early)) {
        patroni_flag(cluster, PATRONI_UNFENCED, slice_from_text(fence->subject));
    }
}

/* --- output --- */

void patroni_fence_put_problem(const struct patroni_cluster *cluster)
{
    const enum patroni_fencing state = cluster->health->fencing;
    const struct slice subject = slice_from_text(cluster->fence.subject);
    char advice[1024];

    (void)snprintf(advice, sizeof(advice), "%s %s%s", states[state].description,
                   cluster->fence.misses_early
                       ? "A failover therefore waits for ttl, despite proconsul.early_failover. "
                       : "",
                   states[state].advice);
    patroni_put_text(cluster, "Detail", states[state].description, subject);
    patroni_put_text(cluster, "Advice", advice, subject);
}

static void put_members(const struct patroni_cluster *cluster, const char *name, const bool *flags)
{
    if (!members_include(cluster, flags, false)) {
        return;
    }
    json_member_open(cluster->out, name, '[');
    for (size_t i = 0; i < cluster->facts.count; i++) {
        if (flags[i]) {
            json_next(cluster->out);
            json_put_string(cluster->out, cluster->facts.reports[i].name);
        }
    }
    buffer_append_char(cluster->out, ']');
}

void patroni_fence_put(const struct patroni_cluster *cluster)
{
    const struct patroni_fence_status *fence = &cluster->fence;
    const enum patroni_fencing state = cluster->health->fencing;
    struct buffer *out = cluster->out;

    json_member_open(out, "Fence", '{');
    json_member_text(out, "State", states[state].name);
    patroni_put_text(cluster, "Description", states[state].description,
                     slice_from_text(fence->subject));
    if (fence->delay_ms > 0) {
        json_member_u64(out, "DelayMillis", fence->delay_ms);
        json_member_bool(out, "Early", fence->early);
    }
    put_members(cluster, "Unlisted", fence->unlisted);
    put_members(cluster, "Silent", fence->silent);
    /* A restart of a fence passes through neither of these two states. */
    if (fence->lasting ||
        (fence->needed && (state == FENCING_NO_RECORD || state == FENCING_NO_FAILSAFE))) {
        json_member_bool(out, "Needed", true);
    }
    buffer_append_char(out, '}');
}
