/* Tests when the probers' reports arm early failover, and when they end a session. */

#include "server/consensus/early/early_decision.h"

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

enum { DEMOTION_MS = 13 * 1000, SHORT_MS = EARLY_DELAY_MS_MIN };

/* All servers have restarted while the rule was armed. The voters and the standby have never
 * reached the primary, and have tried for `silent_ms`. */
static const struct {
    const char *name;
    bool awaited, absent, standbys_restarted;
    uint32_t silent_ms, alive_ago_ms;
    enum early_phase phase;
    bool ends;
} restarts[] = {
    {"a power cut", true, true, true, SHORT_MS, EARLY_NEVER, EARLY_PHASE_ARMED, true},
    {"the probes have just begun", true, true, true, 1000, EARLY_NEVER, EARLY_PHASE_ARMED, false},
    {"the agent may yet report", true, false, true, LONG_MS, EARLY_NEVER, EARLY_PHASE_ARMED, false},
    {"the agent was heard", false, true, true, LONG_MS, EARLY_NEVER, EARLY_PHASE_UNREACHED, false},
    {"a sign of life", true, true, true, LONG_MS, LONG_MS, EARLY_PHASE_UNFENCED, false},
    {"only the servers", true, true, false, DEMOTION_MS, EARLY_NEVER, EARLY_PHASE_ARMED, true},
    {"it may not have demoted itself", true, true, false, DEMOTION_MS - 1, EARLY_NEVER,
     EARLY_PHASE_ARMED, false},
};

static void the_record_stands_for_what_a_restart_has_erased(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(restarts); i++) {
        struct early_evidence evidence = {.count = 4,
                                          .armed = true,
                                          .delay_ms = DELAY_MS,
                                          .leading_ms = LONG_MS,
                                          .alive_ago_ms = restarts[i].alive_ago_ms,
                                          .awaited = restarts[i].awaited,
                                          .absent = restarts[i].absent,
                                          .standbys_restarted = restarts[i].standbys_restarted,
                                          .demotion_ms = DEMOTION_MS};

        for (size_t at = 0; at < evidence.count; at++) {
            evidence.probers[at] =
                (struct early_prober){.role = at == 0 ? EARLY_ROLE_STANDBY : EARLY_ROLE_VOTER,
                                      .report = {.silent_ms = restarts[i].silent_ms,
                                                 .alive_ago_ms = EARLY_NEVER,
                                                 .fenced_ago_ms = EARLY_NEVER}};
        }
        const struct early_decision decision = early_decide(&evidence);

        if (decision.phase != restarts[i].phase || decision.ends != restarts[i].ends) {
            fail_msg("%s: phase %d, ends %d", restarts[i].name, decision.phase, decision.ends);
        }
        /* Neither a standby that has yet to boot nor one that reaches the primary confirms. */
        evidence.probers[0].report.alive_ago_ms = 0;
        assert_false(early_decide(&evidence).ends);
        evidence.probers[0].report.age_ms = EARLY_NEVER;
        assert_false(early_decide(&evidence).ends);
        assert_true(!decision.ends || early_decide(&evidence).phase == EARLY_PHASE_ARMED);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(any_doubt_means_waiting),
        cmocka_unit_test(the_record_stands_for_what_a_restart_has_erased),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
