/* Reads what Patroni's REST API reports about PostgreSQL. */

#include "server/state/patroni/patroni_api.h"

#include "kv/util/decimal.h"
#include "kv/util/hash.h"
#include "server/base/duration.h"
#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_json.h"

enum { APPLICATION_NAME_BYTES_MAX = 63 }; /* PostgreSQL's limit */
enum {
    WAL_PAGE_BYTES = 8192,
    /* A WAL record changes at most 32 pages. Only rare kinds of record are larger than that. */
    WAL_RECORD_BYTES_MAX = 32 * WAL_PAGE_BYTES,
    BACKLOG_BYTES_MIN =
        16 << 20, /* A smaller backlog of replay comes and goes on a busy replica. */
};

bool patroni_api_is_promoted(struct slice body)
{
    return patroni_report_parse(body).write_position > 0;
}

bool patroni_api_is_replica(struct slice body)
{
    return patroni_json_is(patroni_json_get(body, "role"), "replica");
}

bool patroni_api_url_asks_leader(struct slice url)
{
    url = slice_before(url, '?');
    if (!slice_take_prefix(&url, SLICE_LITERAL("http://")) &&
        !slice_take_prefix(&url, SLICE_LITERAL("https://"))) {
        return false;
    }
    (void)slice_take_prefix(&url, slice_before(url, '/')); /* The path remains. */
    (void)slice_take_prefix(&url, SLICE_LITERAL("/"));
    (void)slice_take_suffix(&url, SLICE_LITERAL("/"));
    return url.size == 0 ||
           patroni_json_is(url, "primary master read-write leader standby-leader standby_leader");
}

enum patroni_readiness patroni_api_readiness(struct slice body, enum patroni_readiness before)
{
    const struct patroni_report report = patroni_report_parse(body);

    if (report.write_position > 0) {
        return PATRONI_READY;
    }
    /* Patroni replaces the role "promoted" once it has seen the end of the recovery. */
    if (report.role == PATRONI_ROLE_REPLICA || report.role == PATRONI_ROLE_DEMOTED ||
        report.role == PATRONI_ROLE_PROMOTED) {
        return PATRONI_UNREADY;
    }
    switch (report.state) {
    case PATRONI_PG_CRASHED:
        return PATRONI_UNREADY;
    case PATRONI_PG_FAILED: /* A standby leader that has failed to stop still answers the query. */
        return report.started_at.size > 0 ? PATRONI_READY : PATRONI_UNREADY;
    case PATRONI_PG_UNRESPONSIVE:
        return before == PATRONI_UNREADY ? PATRONI_UNREADY : PATRONI_UNQUERIED;
    case PATRONI_PG_STARTING:
    case PATRONI_PG_RESTARTING:
    case PATRONI_PG_STOPPING:
    case PATRONI_PG_STOPPED:
        /* The state "crashed" is often too short for a check. A start that follows a failed query
         * shows the crash too. */
        return before == PATRONI_UNREADY || before == PATRONI_UNQUERIED ? PATRONI_UNREADY
                                                                        : PATRONI_STARTING;
    case PATRONI_PG_RUNNING:
    case PATRONI_PG_BOOTSTRAPPING:
    case PATRONI_PG_CLONING:
    case PATRONI_PG_UNKNOWN: /* The body may be cut off, or not be Patroni's, so the status decides.
                              */
        break;
    }
    return PATRONI_READY;
}

struct patroni_identity patroni_api_identity(struct slice text)
{
    const struct slice mark = SLICE_LITERAL("\"patroni\":");
    struct slice object = SLICE_EMPTY;

    /* The last one counts, because Patroni puts the operator's tags before its own object. */
    while (text.size > 0) {
        const char *found = memmem(text.data, text.size, mark.data, mark.size);

        if (found == NULL) {
            break;
        }
        text = slice_from(found + mark.size, text.size - (size_t)(found - text.data) - mark.size);
        object = text;
    }
    const struct slice name = patroni_json_get(object, "name");

    return (struct patroni_identity){.scope = patroni_json_text(patroni_json_get(object, "scope")),
                                     .name = patroni_json_text(name),
                                     .states_name = name.size > 0};
}

enum patroni_match patroni_identity_compare(const struct patroni_identity *sender,
                                            struct slice prefix, struct slice member)
{
    if (sender->scope.size == 0) {
        return PATRONI_MATCH_UNKNOWN;
    }
    if (!patroni_prefix_has_scope(prefix, sender->scope)) {
        return PATRONI_MATCH_DIFFERENT;
    }
    if (member.size == 0 || !sender->states_name || slice_equal(sender->name, member)) {
        return PATRONI_MATCH_SAME;
    }
    if (sender->name.size == 0) {
        return PATRONI_MATCH_UNKNOWN;
    }
    return PATRONI_MATCH_DIFFERENT;
}

enum patroni_match patroni_api_report(bool passed, struct slice body, struct slice leader_key,
                                      struct slice member, struct patroni_leadership *out)
{
    const struct patroni_identity sender = patroni_api_identity(body);
    struct slice prefix;

    if (!patroni_leader_key(leader_key, &prefix)) {
        return PATRONI_MATCH_UNKNOWN;
    }
    const enum patroni_match match = patroni_identity_compare(&sender, prefix, member);

    if (match == PATRONI_MATCH_DIFFERENT) {
        *out = (struct patroni_leadership){
            .other_member = true, .other_scope = !patroni_prefix_has_scope(prefix, sender.scope)};
    }
    if (match != PATRONI_MATCH_SAME) {
        return match;
    }
    const struct patroni_report report = patroni_report_parse(body);

    *out = (struct patroni_leadership){
        .role = report.role == PATRONI_ROLE_DEMOTED ? PATRONI_ROLE_REPLICA : report.role,
        .has_lock = passed,
        .running = report.state == PATRONI_PG_RUNNING,
        .paused = report.paused != TRISTATE_NO,
        .timeline = report.timeline};
    return PATRONI_MATCH_SAME;
}

bool patroni_standby_next(struct slice *standbys, struct slice *name)
{
    if (standbys->size == 0) {
        return false;
    }
    const char *comma = memchr(standbys->data, ',', standbys->size);

    *name = *standbys;
    *standbys = SLICE_EMPTY;
    if (comma != NULL) {
        const size_t size = (size_t)(comma - name->data);

        *standbys = slice_from(comma + 1, name->size - size - 1);
        name->size = size;
    }
    return true;
}

bool patroni_standbys_have(struct slice standbys, struct slice member)
{
    struct slice standby;

    while (patroni_standby_next(&standbys, &standby)) {
        if (slice_equal_nocase(standby, member)) {
            return true;
        }
    }
    return false;
}

/* Returns `text` without the characters of `set` at either end. */
static struct slice trim(struct slice text, const char *set)
{
    while (text.size > 0 && strchr(set, text.data[0]) != NULL) {
        text = slice_from(text.data + 1, text.size - 1);
    }
    while (text.size > 0 && strchr(set, text.data[text.size - 1]) != NULL) {
        text.size--;
    }
    return text;
}

static const char *search(struct slice text, const char *part)
{
    return text.size == 0 ? NULL : memmem(text.data, text.size, part, strlen(part));
}

int64_t patroni_standbys_take_count(struct slice *standbys)
{
    struct slice rest = trim(*standbys, " ANYFIRSTanyfirst");
    uint64_t count;

    if (decimal_take(&rest, INT32_MAX, &count) && search(rest, "(") != NULL) {
        *standbys = trim(rest, " ()");
        return (int64_t)count;
    }
    return trim(*standbys, " ").size > 0;
}

bool patroni_standbys_match(struct slice standbys, struct slice name)
{
    for (struct slice one; patroni_standby_next(&standbys, &one);) {
        one = trim(one, " \"");
        if (slice_equal_nocase(one, name) || slice_equal(one, SLICE_LITERAL("*"))) {
            return true;
        }
    }
    return false;
}

uint64_t patroni_senders_position(const struct patroni_report *body)
{
    return body->role == PATRONI_ROLE_STANDBY_LEADER ? body->replay.received : body->write_position;
}

static enum patroni_sync_state sync_state_of(struct slice value)
{
    if (patroni_json_is(value, "sync quorum")) {
        return PATRONI_SENDER_SYNC;
    }
    if (patroni_json_is(value, "potential")) {
        return PATRONI_SENDER_POTENTIAL;
    }
    return patroni_json_is(value, "async") ? PATRONI_SENDER_ASYNC : PATRONI_SENDER_UNKNOWN;
}

bool patroni_api_next_sender(struct slice *rows, struct patroni_sender *sender)
{
    for (struct slice row; patroni_json_next(rows, &row);) {
        if (patroni_json_is(patroni_json_find(row, "state"), "streaming")) {
            sender->name = patroni_json_text(patroni_json_find(row, "application_name"));
            sender->address = patroni_json_text(patroni_json_find(row, "client_addr"));
            sender->garbled = sender->name.size == 0 || search(sender->name, "?") != NULL ||
                              sender->name.size >= APPLICATION_NAME_BYTES_MAX;
            sender->sync_state = sync_state_of(patroni_json_find(row, "sync_state"));
            return true;
        }
    }
    return false;
}

struct slice patroni_check_body(struct slice output)
{
    const char *brace = search(output, "{");

    if (brace == NULL) {
        return SLICE_EMPTY;
    }
    const struct slice body = slice_from(brace, output.size - (size_t)(brace - output.data));
    const bool valid = patroni_json_find(body, "state").size > 0 &&
                       patroni_json_find(body, "role").size > 0 && patroni_json_is_object(body);

    return valid ? body : SLICE_EMPTY;
}

static struct patroni_report check_report(struct slice output)
{
    return patroni_report_parse(patroni_check_body(output));
}

uint64_t patroni_replay_backlog(struct patroni_replay replay)
{
    if (replay.replayed == 0 || replay.received < replay.replayed) {
        return 0;
    }
    return replay.received - replay.replayed;
}

bool patroni_replay_is_due(struct patroni_replay replay)
{
    const uint64_t backlog = patroni_replay_backlog(replay);

    /* During an open transaction, the primary flushes whole pages, and so only part of a record. */
    if (replay.received % WAL_PAGE_BYTES == 0) {
        return backlog > WAL_RECORD_BYTES_MAX;
    }
    return backlog > 0;
}

bool patroni_check_is_blocked(struct slice earlier, struct slice later, bool was_blocked)
{
    const struct patroni_replay before = check_report(earlier).replay;

    return (was_blocked || patroni_replay_is_due(before)) &&
           check_report(later).replay.replayed == before.replayed;
}

bool patroni_check_is_late(struct slice output, uint64_t now_ms, struct patroni_replay_goal *goal)
{
    /* Patroni's check runs every 5 s, and its next run must count even if it is a little early. */
    enum { LATE_MS = 4500 };
    const struct patroni_replay replay = check_report(output).replay;

    if (patroni_replay_backlog(replay) == 0) {
        *goal = (struct patroni_replay_goal){0};
        return false;
    }
    if (replay.replayed < goal->received) {
        return duration_since_ms(goal->seen_ms, now_ms) >= LATE_MS;
    }
    /* A backlog that has never been empty may be late, even if it now ends at a page boundary. */
    if (goal->received > 0 || patroni_replay_is_due(replay)) {
        *goal = (struct patroni_replay_goal){.received = replay.received, .seen_ms = now_ms};
    }
    return false;
}

bool patroni_check_delays_nobody(struct slice output)
{
    const struct patroni_report body = check_report(output);

    return body.nofailover == TRISTATE_YES && !body.synchronous;
}

enum patroni_contact patroni_body_contact(const struct patroni_report *body)
{
    if (body->text.size == 0 || body->state == PATRONI_PG_RUNNING) {
        return PATRONI_RESPONDS;
    }
    return body->state == PATRONI_PG_UNKNOWN ? PATRONI_SILENT : PATRONI_DOWN;
}

bool patroni_check_hangs(struct slice output)
{
    return search(output, "deadline exceeded") != NULL || search(output, "i/o timeout") != NULL ||
           search(output, "no route to host") != NULL;
}

enum patroni_contact patroni_check_contact(struct slice output)
{
    const struct patroni_report body = check_report(output);

    if (body.text.size > 0) {
        return patroni_body_contact(&body);
    }
    /* A Patroni that dies during a request ends the connection, but so may one that runs. */
    if (patroni_check_hangs(output) || search(output, "connection reset") != NULL ||
        search(output, "broken pipe") != NULL || search(output, "EOF") != NULL) {
        return PATRONI_SILENT;
    }
    return search(output, "connection refused") != NULL ? PATRONI_DOWN : PATRONI_RESPONDS;
}

/* Returns true if the output of a failed check quotes a URL that Patroni registers. */
static bool check_asks_role(struct slice output)
{
    return search(output, "/replica\"") != NULL || search(output, "/primary\"") != NULL ||
           search(output, "/master\"") != NULL || search(output, "/standby-leader\"") != NULL;
}

uint64_t patroni_check_digest(struct slice output, bool with_backlog)
{
    const struct patroni_report body = check_report(output);
    const struct patroni_identity member = patroni_api_identity(output);
    uint64_t digest = hash_slice(hash_slice(HASH_INITIAL, member.scope), member.name);
    struct patroni_sender sender;

    /* The agent has replaced the response of another member with that member's identity. */
    if (body.text.size == 0 && member.scope.size > 0) {
        return digest;
    }
    /* The first failure may be a reset connection or a timeout, and a later one may say more. */
    if (body.text.size == 0) {
        return check_asks_role(output) ? patroni_check_contact(output) : 0;
    }
    const uint64_t position = patroni_senders_position(&body);
    struct slice rows = body.senders;

    digest = hash_slice_nocase(digest, body.state_name);
    digest = hash_slice_nocase(digest, body.role_name);
    digest = hash_step(digest, body.watchdog_failed);
    digest = hash_step(digest, position > 0);
    /* The digest changes whenever the backlog doubles or halves. */
    for (uint64_t backlog = patroni_replay_backlog(body.replay);
         with_backlog && backlog >= BACKLOG_BYTES_MIN; backlog /= 2) {
        digest = hash_step(digest, 1);
    }
    /* A sum does not depend on the order of the rows. */
    while (position > 0 && patroni_api_next_sender(&rows, &sender)) {
        digest += hash_slice_nocase(hash_step(HASH_INITIAL, sender.sync_state), sender.name);
    }
    return digest;
}
