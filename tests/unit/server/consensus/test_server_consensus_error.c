/* Tests the texts of the consensus module's errors. Servers send errors to each other as text, so
 * each text must identify exactly one error. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/consensus/consensus_error.h"
#include "tests/unit/support/unit.h"

static void each_error_is_recognised_by_its_text(void **state)
{
    (void)state;
    for (int error = CONSENSUS_ENOLEADER; error >= CONSENSUS_EREFUSED; error--) {
        const char *text = consensus_strerror((enum consensus_error)error);

        assert_string_not_equal(text, consensus_strerror(CONSENSUS_OK));
        assert_int_equal(consensus_error_from(slice_from_text(text)), error);
    }
}

/* A server of version 1.3.0 would take any other text for a refusal. Never change a row. */
static void each_error_keeps_its_text(void **state)
{
    static const struct {
        enum consensus_error error;
        const char *text;
    } pins[] = {
        {CONSENSUS_ENOLEADER, "No cluster leader"},
        {CONSENSUS_ELOST, "leadership lost while committing log"},
        {CONSENSUS_EBUSY, "too many writes are waiting, try again"},
        {CONSENSUS_EUNANSWERED, "timed out waiting for the leader; the outcome is unknown"},
        {CONSENSUS_EUNCOMMITTED, "timed out waiting for the commit; the outcome is unknown"},
        {CONSENSUS_EMALFORMED, "the write is malformed or exceeds a limit"},
        {CONSENSUS_EUNKNOWN, "the leader does not know this kind of write"},
        {CONSENSUS_EUPGRADING,
         "the write uses a feature that not all servers are known to support: "
         "upgrade and start all servers"},
        {CONSENSUS_ETOOLARGE, "the write is too large"},
        {CONSENSUS_ELOGFULL,
         "no space left on the Raft log's disk, or too many open files: writes are "
         "refused until that is over"},
        {CONSENSUS_EDISK,
         "the disk of the leader's Raft log does not answer and no other server can "
         "take over: check the disk of data_dir"},
        {CONSENSUS_EQUORUMDISK,
         "too few servers can store writes: check the disk of data_dir on each "
         "server"},
        {CONSENSUS_EFULL,
         "no space left for the state: free disk space or raise limits.state_max_size"},
        {CONSENSUS_EFULLHERE, "no space left for the state of this server: give it more memory"},
        {CONSENSUS_ESTOPPED, "the server is shutting down"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(pins); i++) {
        assert_string_equal(consensus_strerror(pins[i].error), pins[i].text);
        assert_int_equal(consensus_error_from(slice_from_text(pins[i].text)), pins[i].error);
    }
}

static void an_unknown_error_text_is_a_refusal(void **state)
{
    (void)state;
    assert_int_equal(consensus_error_from(SLICE_LITERAL("no more writes on Sundays")),
                     CONSENSUS_EREFUSED);
    assert_int_equal(consensus_error_from(SLICE_EMPTY), CONSENSUS_EREFUSED);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_error_is_recognised_by_its_text),
        cmocka_unit_test(each_error_keeps_its_text),
        cmocka_unit_test(an_unknown_error_text_is_a_refusal),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
