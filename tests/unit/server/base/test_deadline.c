/* Tests the rule for a timer that fires late. The event loop never runs, so its time stays put. */

#include "server/base/deadline.h"
#include "tests/unit/support/unit.h"

static void on_timer(uv_timer_t *timer)
{
    (void)timer;
    fail();
}

static void only_a_late_timer_gets_a_grace_period_and_only_one(void **state)
{
    struct deadline deadline;
    uv_timer_t timer;
    uv_loop_t loop;

    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_int_equal(uv_timer_init(&loop, &timer), 0);
    for (uint64_t late_ms = 0; late_ms < 2 * DEADLINE_GRACE_MS; late_ms++) {
        const bool late = late_ms > DEADLINE_LATE_MS;

        deadline_start(&deadline, &timer, on_timer, 0);
        deadline.due_ms -= late_ms;
        assert_int_equal(deadline_extend(&deadline, &timer, on_timer), late);
        if (late) {
            assert_int_equal(uv_timer_get_due_in(&timer), DEADLINE_GRACE_MS);
            deadline.due_ms -= DEADLINE_GRACE_MS + late_ms;
            assert_false(deadline_extend(&deadline, &timer, on_timer));
        }
    }
    uv_close((uv_handle_t *)&timer, NULL);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_a_late_timer_gets_a_grace_period_and_only_one),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
