/* Tests which cause `explain` gives for an expired session, for many orders of events. */

#include "tests/unit/support/state_fixture.h"

#include "server/base/json.h"
#include "server/diagnostics/explain/explain.h"
#include "tests/unit/support/unit.h"

#define START_MS UINT64_C(1800000000000)

enum { STEPS_MAX = 6, PAUSE_S = 19 };

enum step_kind {
    NONE,
    EXPIRED,
    EXPIRED_PAUSED,
    CRITICAL,
    PASSING,
    STOPPED,
    RESTARTED,
    FAILED,
    ALIVE,
    RESUMED,
    LOSS
};

/* One event in a test scenario. It becomes a journal entry about the session's node, dated `at_s`
 * seconds after the session's last renewal. */
struct step {
    enum step_kind kind;
    int at_s;
};

/* Scenarios in which a session expires, each with the cause that `explain` must report. Times are
 * in seconds since the session's last renewal. The TTL is 10 s, so the next renewal is due at 10 s,
 * and the session expires at 20 s (twice the TTL). */
static const struct scene {
    const char *name, *cause;
    /* the events in the order in which they are appended to the journal, which may differ from
     * their order in time */
    struct step steps[STEPS_MAX];
} scenes[] = {
    {"no evidence", "unknown", {{EXPIRED, 20}}},
    {"the client dies", "holder-stopped", {{CRITICAL, 1}, {EXPIRED, 20}}},
    {"a check was critical before the last renewal", "unknown", {{CRITICAL, -5}, {EXPIRED, 20}}},
    {"a check recovers", "unknown", {{CRITICAL, 1}, {PASSING, 5}, {EXPIRED, 20}}},
    {"a wrong clock dated a check that has recovered",
     "unknown",
     {{CRITICAL, 9999}, {PASSING, 5}, {EXPIRED, 20}}},
    {"the agent stops", "agent-stopped", {{STOPPED, 3}, {FAILED, 9}, {EXPIRED, 20}}},
    {"the stop is written late", "agent-stopped", {{FAILED, 9}, {STOPPED, 3}, {EXPIRED, 20}}},
    {"the agent restarts", "unknown", {{STOPPED, 3}, {RESTARTED, 4}, {EXPIRED, 20}}},
    {"an old agent restarts silently", "unknown", {{STOPPED, 3}, {EXPIRED, 20}}},
    {"the client dies, and the agent restarts",
     "holder-stopped",
     {{CRITICAL, 1}, {STOPPED, 3}, {RESTARTED, 4}, {EXPIRED, 20}}},
    {"the client dies, and the agent stops after the renewal was due",
     "holder-stopped",
     {{CRITICAL, 1}, {STOPPED, 12}, {FAILED, 18}, {EXPIRED, 20}}},
    {"a check fails, and the agent stops before the renewal was due",
     "unknown",
     {{CRITICAL, 1}, {STOPPED, 3}, {FAILED, 9}, {EXPIRED, 20}}},
    {"the agent restarts, and the host dies",
     "host-unreachable",
     {{STOPPED, 3}, {RESTARTED, 4}, {FAILED, 12}, {EXPIRED, 20}}},
    {"the host dies", "host-unreachable", {{FAILED, 14}, {EXPIRED, 20}, {ALIVE, 100}}},
    {"the failure is noticed late", "host-unreachable", {{EXPIRED, 20}, {FAILED, 21}}},
    {"the host dies after the expiry", "unknown", {{EXPIRED, 20}, {FAILED, 28}}},
    {"the host dies after the renewal was due",
     "unknown",
     {{PASSING, 13}, {FAILED, 19}, {EXPIRED, 20}}},
    {"an outage before the last renewal", "unknown", {{FAILED, -20}, {ALIVE, -5}, {EXPIRED, 20}}},
    {"a renewal refutes a failure", "unknown", {{FAILED, -20}, {EXPIRED, 20}}},
    {"a renewal refutes a failure, and the client dies",
     "holder-stopped",
     {{FAILED, -20}, {CRITICAL, 1}, {EXPIRED, 20}}},
    {"an outage that is over in time", "unknown", {{FAILED, 2}, {ALIVE, 5}, {EXPIRED, 20}}},
    {"an outage that is over in time, and the client dies",
     "holder-stopped",
     {{FAILED, 2}, {ALIVE, 5}, {CRITICAL, 6}, {EXPIRED, 20}}},
    {"an outage that leaves little time",
     "unknown",
     {{FAILED, 6}, {ALIVE, 13}, {CRITICAL, 14}, {EXPIRED, 20}}},
    {"packet loss", "packet-loss", {{LOSS, -15}, {EXPIRED, 20}}},
    {"packet loss that ended long ago", "unknown", {{LOSS, -55}, {EXPIRED, 20}}},
    {"packet loss after the expiry", "unknown", {{EXPIRED, 20}, {LOSS, 35}}},
    {"packet loss, and the client dies",
     "holder-stopped",
     {{CRITICAL, 1}, {LOSS, 5}, {EXPIRED, 20}}},
    {"Patroni is stopped during a pause", "patroni-paused", {{CRITICAL, 1}, {EXPIRED_PAUSED, 20}}},
    {"the host of a paused cluster dies", "host-unreachable", {{FAILED, 6}, {EXPIRED_PAUSED, 20}}},
    {"a pause", "machine-paused", {{FAILED, 9}, {EXPIRED, 20}, {ALIVE, 23}, {RESUMED, 22}}},
    {"a pause that begins after the renewal was due", "unknown", {{EXPIRED, 20}, {RESUMED, 35}}},
};

static struct journal_entry entry_of(struct step step)
{
    static const enum journal_kind kinds[] = {
        [EXPIRED] = JOURNAL_LOCK_LOST,       [CRITICAL] = JOURNAL_CHECK_CHANGED,
        [PASSING] = JOURNAL_CHECK_CHANGED,   [STOPPED] = JOURNAL_AGENT_STOPPED,
        [RESTARTED] = JOURNAL_MEMBER_ALIVE,  [FAILED] = JOURNAL_MEMBER_FAILED,
        [ALIVE] = JOURNAL_MEMBER_ALIVE,      [RESUMED] = JOURNAL_NODE_PAUSED,
        [LOSS] = JOURNAL_SERVER_UNREACHABLE, [EXPIRED_PAUSED] = JOURNAL_LOCK_LOST};
    struct journal_entry entry = {.kind = kinds[step.kind],
                                  .time_ms = START_MS + (uint64_t)((int64_t)step.at_s * 1000),
                                  .text[JOURNAL_NODE] = SLICE_LITERAL("db")};

    if (entry.kind == JOURNAL_LOCK_LOST) {
        entry.text[JOURNAL_STATUS] = step.kind == EXPIRED_PAUSED ? JOURNAL_PAUSED : SLICE_EMPTY;
        entry.cause = JOURNAL_TTL_EXPIRED;
        entry.since_ms = START_MS;
        entry.text[JOURNAL_KEY] = SLICE_LITERAL("leader");
        entry.text[JOURNAL_SESSION] = SLICE_LITERAL("session");
        entry.text[JOURNAL_TTL] = SLICE_LITERAL("10.0s");
    } else if (entry.kind == JOURNAL_CHECK_CHANGED) {
        entry.text[JOURNAL_CHECK] = SLICE_LITERAL("patroni");
        entry.text[JOURNAL_AGENT] = SLICE_LITERAL("db");
        entry.text[JOURNAL_STATUS] = slice_from_text(step.kind == PASSING ? "passing" : "critical");
    } else if (step.kind == RESTARTED) {
        entry.text[JOURNAL_DETAIL] = SLICE_LITERAL("restarted");
    } else if (step.kind == LOSS) {
        entry.since_ms = entry.time_ms - 10000;
        entry.text[JOURNAL_STATUS] = SLICE_LITERAL("80%");
    } else if (step.kind == RESUMED) {
        entry.since_ms = entry.time_ms - (uint64_t)PAUSE_S * 1000;
    }
    return entry;
}

/* Appends `steps` to the journal, runs `explain` for the key "leader", and returns the JSON event
 * that explains the session's expiry. The caller releases it with json_decref(). */
static json_t *explain(struct fixture *fixture, const struct step *steps)
{
    const struct explain_question question = {.target = JOURNAL_KEY,
                                              .name = SLICE_LITERAL("leader"),
                                              .key_access = ACCESS_READ,
                                              .now_ms = START_MS,
                                              .caller = &(struct caller){.unrestricted = true}};
    struct explain *explain = explain_begin(&question);
    struct buffer out = {0};

    fixture_begin(fixture);
    for (size_t i = 0; i < STEPS_MAX && steps[i].kind != NONE; i++) {
        const struct journal_entry entry = entry_of(steps[i]);

        journal_append(&fixture->txn, &entry);
    }
    for (bool done = false; !done;) {
        done = explain_step(explain, &fixture->txn, &out, &(uint64_t){0});
    }
    explain_free(explain);
    fixture_abort(fixture);
    json_t *response = json_loadb(out.data, out.size, 0, NULL);
    json_t *event = json_incref(json_array_get(json_object_get(response, "Events"), 0));

    assert_non_null(event);
    json_decref(response);
    buffer_deinit(&out);
    return event;
}

static void only_an_outage_that_prevented_the_renewal_is_blamed(void **state)
{
    struct fixture fixture;
    unsigned wrong = 0;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(scenes) / sizeof(scenes[0]); i++) {
        json_t *event = explain(&fixture, scenes[i].steps);
        const char *cause = json_string_value(json_object_get(event, "Cause"));

        if (strcmp(cause, scenes[i].cause) != 0) {
            print_error("%s: expected %s, got %s\n", scenes[i].name, scenes[i].cause, cause);
            wrong++;
        }
        json_decref(event);
    }
    fixture_close(&fixture);
    assert_int_equal(wrong, 0);
}

static void the_evidence_is_listed_in_the_order_of_time(void **state)
{
    static const struct step steps[STEPS_MAX] = {{RESTARTED, 4}, {STOPPED, 3},  {CRITICAL, 7},
                                                 {LOSS, 9},      {EXPIRED, 20}, {FAILED, 28}};
    static const char *const lines[] = {"TTL was 10.0s",
                                        "last renewed 20.0 s earlier",
                                        "shutdown request 17.0 s earlier",
                                        "running again 16.0 s earlier",
                                        "became critical 13.0 s earlier",
                                        "11.0 s earlier that 80% of the packets from db were lost",
                                        "as failed 8.0 s later"};
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    json_t *event = explain(&fixture, steps);
    const json_t *evidence = json_object_get(event, "Evidence");

    assert_int_equal(json_array_size(evidence), sizeof(lines) / sizeof(lines[0]));
    for (size_t i = 0; i < json_array_size(evidence); i++) {
        assert_non_null(strstr(json_string_value(json_array_get(evidence, i)), lines[i]));
    }
    json_decref(event);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_an_outage_that_prevented_the_renewal_is_blamed),
        cmocka_unit_test(the_evidence_is_listed_in_the_order_of_time),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
