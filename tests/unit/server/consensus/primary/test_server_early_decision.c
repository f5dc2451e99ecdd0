/* Tests when the probers' reports arm early failover, and when they end a session. */

#include "server/consensus/primary/early_decision.h"

#include "kv/util/macros.h"
#include "tests/unit/support/unit.h"

enum { DELAY_MS = 5000, LONG_MS = 60 * 1000 };

/* A prober is one letter:
 * r  has reached the primary      s  has been unable to for the delay
 * b  has been unable to briefly   o  like s, but the report is no longer current
 * n  has never reached it         -  is absent
 * w  like s, but was woken later   l  has been unable to for a long time
 * u  like s, but has not observed the fence
 * f  like s, but observed it too long before the silence
 * The voters come first, then a space, and then the standbys. */
static const struct {
    const char *name, *probers;
    bool armed;
    uint32_t leading_ms, alive_ago_ms;
    enum early_phase phase;
    bool ends;
} cases[] = {
    {"all have reached it", "rrr r", false, LONG_MS, 0, EARLY_PHASE_ARMED, false},
    {"a firewall before a server", "rnr r", false, LONG_MS, 0, EARLY_PHASE_ARMED, false},
    {"a firewall before a majority", "rnn r", false, LONG_MS, 0, EARLY_PHASE_UNREACHED, false},
    {"a firewall before the standby", "rrr n", false, LONG_MS, 0, EARLY_PHASE_UNREACHED, false},
    {"a server has not reported", "r-r r", false, LONG_MS, 0, EARLY_PHASE_ARMED, false},
    {"a standby has not reported", "rrr r-", false, LONG_MS, 0, EARLY_PHASE_ARMED, false},
    {"the record comes first", "s-s s", false, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"dead", "sss s", true, DELAY_MS, DELAY_MS, EARLY_PHASE_ARMED, true},
    {"dead with a server", "s-s s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"dead with a standby", "sss -s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"no majority", "ss-- s", true, LONG_MS, LONG_MS, EARLY_PHASE_SILENT, false},
    {"a paused server abstains", "ssb s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"a busy server abstains", "sos s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"a restarted server abstains", "ssn s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"two servers abstain", "sbo s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"the standby began late", "sss b", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"the leader woke the others", "sww w", true, LONG_MS, DELAY_MS, EARLY_PHASE_ARMED, true},
    {"the delay has not passed", "www w", true, LONG_MS, DELAY_MS, EARLY_PHASE_ARMED, false},
    {"the leader has a bad path", "lww w", true, LONG_MS, DELAY_MS, EARLY_PHASE_ARMED, false},
    {"renewed during the silence", "lll l", true, LONG_MS, DELAY_MS, EARLY_PHASE_ARMED, true},
    {"an old report", "sss o", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"no standby reports", "sss -", true, LONG_MS, LONG_MS, EARLY_PHASE_SILENT, false},
    {"no fence", "sss u", true, LONG_MS, EARLY_NEVER, EARLY_PHASE_UNFENCED, false},
    {"an old observation", "sss f", true, LONG_MS, LONG_MS, EARLY_PHASE_UNFENCED, false},
    {"a sign of life", "sss s", true, LONG_MS, DELAY_MS - 1, EARLY_PHASE_ARMED, false},
    {"a new leader counts again", "sss s", true, DELAY_MS - 1, LONG_MS, EARLY_PHASE_ARMED, false},
    {"a new leader waits for reports", "s-- -", true, 100, LONG_MS, EARLY_PHASE_ARMED, false},
};

static struct early_prober prober_of(char letter, enum early_role role, uint32_t alive_ago_ms)
{
    struct early_report report = {.reached = letter != 'n', .fenced_ago_ms = alive_ago_ms};

    if (letter != 'r') {
        report.silent_ms = letter == 'b' ? DELAY_MS - EARLY_WAKE_MS - 1 : DELAY_MS;
    }
    if (letter == 'w' || letter == 'l') {
        report.silent_ms = letter == 'w' ? DELAY_MS - EARLY_WAKE_MS : LONG_MS;
    }
    if (letter == 'o' || letter == '-') {
        report.age_ms = (letter == 'o' ? EARLY_CURRENT_MS : EARLY_ABSENT_MS) + 1;
    }
    if (letter == 'f') {
        report.fenced_ago_ms += EARLY_FENCE_AGE_MS + 1;
    }
    if (letter == 'u' || role != EARLY_ROLE_STANDBY) {
        report.fenced_ago_ms = EARLY_NEVER;
    }
    return (struct early_prober){.role = role, .report = report};
}

static void any_doubt_means_waiting(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct early_evidence evidence = {.armed = cases[i].armed,
                                          .delay_ms = DELAY_MS,
                                          .leading_ms = cases[i].leading_ms,
                                          .alive_ago_ms = cases[i].alive_ago_ms};
        enum early_role role = EARLY_ROLE_VOTER;

        for (const char *at = cases[i].probers; *at != '\0'; at++) {
            if (*at == ' ') {
                role = EARLY_ROLE_STANDBY;
            } else {
                evidence.probers[evidence.count++] = prober_of(*at, role, cases[i].alive_ago_ms);
            }
        }
        const struct early_decision decision = early_decide(&evidence);
        const struct early_prober *named = &evidence.probers[decision.prober];

        if (decision.phase != cases[i].phase || decision.ends != cases[i].ends) {
            fail_msg("%s: phase %d, ends %d", cases[i].name, decision.phase, decision.ends);
        }
        assert_true(!decision.ends ||
                    (named->role == EARLY_ROLE_STANDBY && early_prober_confirms(&evidence, named)));
        assert_true(decision.phase != EARLY_PHASE_UNREACHED || !named->report.reached);
        assert_true(decision.phase != EARLY_PHASE_SILENT || named->report.age_ms > EARLY_ABSENT_MS);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(any_doubt_means_waiting)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
