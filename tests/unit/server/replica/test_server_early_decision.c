/* Tests when the probers' reports arm early failover, and when they end a session. */

#include "server/replica/early_decision.h"

#include "kv/util/macros.h"
#include "tests/unit/support/unit.h"

enum { DELAY_MS = 5000, LONG_MS = 60 * 1000 };

/* A prober is one letter:
 * r  reaches the primary          s  has been unable to for the delay
 * b  has been unable to briefly   o  like s, but the report is no longer current
 * n  has never reached it         -  is absent
 * The voters come first, then a space, and then the standbys. */
static const struct {
    const char *name, *probers;
    bool armed;
    uint64_t leading_ms, unrenewed_ms;
    enum early_phase phase;
    bool ends;
} cases[] = {
    {"all have reached it", "rrr r", false, LONG_MS, 0, EARLY_PHASE_ARMED, false},
    {"a firewall before a server", "rnr r", false, LONG_MS, 0, EARLY_PHASE_UNREACHED, false},
    {"a firewall before everyone", "nnn n", false, LONG_MS, LONG_MS, EARLY_PHASE_UNREACHED, false},
    {"a server has not reported", "r-r r", false, LONG_MS, 0, EARLY_PHASE_SILENT, false},
    {"a standby has not reported", "rrr r-", false, LONG_MS, 0, EARLY_PHASE_SILENT, false},
    {"the record comes first", "sss s", false, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"dead", "sss s", true, DELAY_MS, DELAY_MS, EARLY_PHASE_ARMED, true},
    {"dead with a server", "s-s s", true, LONG_MS, UINT64_MAX, EARLY_PHASE_ARMED, true},
    {"dead with a standby", "sss -s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, true},
    {"no majority", "ss-- s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"a server reaches it", "ssr s", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"a standby reaches it", "sss sr", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"a standby reached it recently", "sss b", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"an old report", "sss o", true, LONG_MS, LONG_MS, EARLY_PHASE_ARMED, false},
    {"no standby reports", "sss -", true, LONG_MS, LONG_MS, EARLY_PHASE_SILENT, false},
    {"a server has restarted", "ssn s", true, LONG_MS, LONG_MS, EARLY_PHASE_UNREACHED, false},
    {"renewed", "sss s", true, LONG_MS, DELAY_MS - 1, EARLY_PHASE_ARMED, false},
    {"a new leader counts again", "sss s", true, DELAY_MS - 1, LONG_MS, EARLY_PHASE_ARMED, false},
    {"a new leader waits for reports", "s-- -", true, 100, LONG_MS, EARLY_PHASE_ARMED, false},
};

static struct early_prober prober_of(char letter, enum early_role role)
{
    struct early_prober prober = {.role = role, .reached = letter != 'n'};

    if (letter != 'r') {
        prober.silent_ms = letter == 'b' ? DELAY_MS - 1 : DELAY_MS;
    }
    if (letter == 'o' || letter == '-') {
        prober.age_ms = (letter == 'o' ? EARLY_CURRENT_MS : EARLY_ABSENT_MS) + 1;
    }
    return prober;
}

static void any_doubt_means_waiting(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct early_evidence evidence = {.armed = cases[i].armed,
                                          .delay_ms = DELAY_MS,
                                          .leading_ms = cases[i].leading_ms,
                                          .unrenewed_ms = cases[i].unrenewed_ms};
        enum early_role role = EARLY_ROLE_VOTER;

        for (const char *at = cases[i].probers; *at != '\0'; at++) {
            if (*at == ' ') {
                role = EARLY_ROLE_STANDBY;
            } else {
                evidence.probers[evidence.count++] = prober_of(*at, role);
            }
        }
        const struct early_decision decision = early_decide(&evidence);
        const struct early_prober *named = &evidence.probers[decision.prober];

        if (decision.phase != cases[i].phase || decision.ends != cases[i].ends) {
            fail_msg("%s: phase %d, ends %d", cases[i].name, decision.phase, decision.ends);
        }
        assert_true(!decision.ends ||
                    (named->role == EARLY_ROLE_STANDBY && early_prober_is_present(named)));
        assert_true(decision.phase != EARLY_PHASE_UNREACHED || !named->reached);
        assert_true(decision.phase != EARLY_PHASE_SILENT || !early_prober_is_present(named));
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(any_doubt_means_waiting)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
