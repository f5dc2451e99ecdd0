/* Tests how the phase of a migration determines the treatment of Consul servers. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/api/consul/migrate/admission.h"
#include "tests/unit/support/unit.h"

static void each_phase_has_its_admission_settings(void **state)
{
    static const struct membership_admission expected[MIGRATION_PHASES] = {
        [MIGRATION_SWITCHED] = {.refuses_consul = true,
                                .expels_consul = true,
                                .admits_strays = true},
        [MIGRATION_RETURNING] = {.refuses_consul = true},
        [MIGRATION_ESTABLISHED] = {.refuses_consul = true, .expels_consul = true},
    };
    struct admission admission;
    const struct membership_policy policy = admission_start(&admission, NULL);

    (void)state;
    for (admission.phase = MIGRATION_STANDBY; admission.phase < MIGRATION_PHASES;
         admission.phase++) {
        /* A server that knows the phase does not read the members. */
        const struct membership_admission found = policy.admission(policy.context, NULL);

        if (memcmp(&found, &expected[admission.phase], sizeof(found)) != 0) {
            fail_msg("%s: refuses=%d expels=%d strays=%d", migration_phase_name(admission.phase),
                     found.refuses_consul, found.expels_consul, found.admits_strays);
        }
    }
}

static void only_a_pool_with_consul_servers_alone_is_avoided(void **state)
{
    struct admission admission;
    const struct membership_policy policy = admission_start(&admission, NULL);

    (void)state;
    assert_true(policy.on_peeked(policy.context, false, true, false));
    assert_false(policy.on_peeked(policy.context, false, true, true));
    assert_false(policy.on_peeked(policy.context, true, false, false));
    assert_false(admission.joins.consul_ahead);
    assert_false(policy.on_peeked(policy.context, true, true, true));
    assert_true(admission.joins.consul_ahead);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_phase_has_its_admission_settings),
        cmocka_unit_test(only_a_pool_with_consul_servers_alone_is_avoided),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
