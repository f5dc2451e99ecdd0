/* Kills a process at random times while it appends to a write-ahead log. Every write that the
 * process reported as durable must survive. */

#include <signal.h>
#include <sys/wait.h>
#include <time.h>

#include "tests/unit/support/unit.h"
#include "tests/unit/support/wal_fixture.h"

enum { ROUNDS = 50 };

static int report_fd;

/* Reports a durable write to the parent. Runs in the child's writer thread. The report is eight
 * binary bytes rather than a line of text, because the parent might receive only part of a line. */
static void report_durable(void *context, uint64_t sequence)
{
    test_on_durable(context, sequence);
    if (write(report_fd, &sequence, sizeof(sequence)) != (ssize_t)sizeof(sequence)) {
        _exit(3);
    }
}

/* Appends one entry per write, in bursts, until the process is killed. Every fifth write also
 * truncates and rewrites the previous entry, so that some kills interrupt a truncation. */
static void child_run(int fd)
{
    struct test_log log;
    test_log_init(&log);
    log.options.idle_ms = WAL_IDLE_MS;
    log.options.on_durable = report_durable;
    log.options.segment_bytes = WAL_SEGMENT_BYTES_MIN;
    report_fd = fd;
    if (test_log_open(&log) != WAL_OK) {
        _exit(2);
    }
    raft_index base = log.state.last_index;
    /* Tell the parent the index at which this round starts. */
    if (write(fd, &base, sizeof(base)) != (ssize_t)sizeof(base)) {
        _exit(3);
    }
    for (uint64_t i = 1;; i++) {
        raft_index index = base + i;
        bool rewrite = i % 5 == 0;
        if (test_log_write(&log, rewrite ? index - 1 : 0, rewrite ? index - 1 : index,
                           rewrite ? 2 : 1, 1) != WAL_OK) {
            _exit(4);
        }
        if (i % 64 == 0) {
            test_log_wait(&log);
        }
    }
}

static void test_everything_reported_durable_survives_a_kill(void **state)
{
    (void)state;
    unsigned seed = (unsigned)time(NULL);
    uint64_t total = 0;
    for (int round = 0; round < ROUNDS; round++) {
        int pipes[2];
        assert_int_equal(pipe(pipes), 0);
        pid_t child = fork();
        assert_true(child >= 0);
        if (child == 0) {
            (void)close(pipes[0]);
            child_run(pipes[1]);
        }
        (void)close(pipes[1]);
        uint64_t base = 0;
        uint64_t durable = 0;
        uint64_t value;
        assert_int_equal(read(pipes[0], &base, sizeof(base)), (ssize_t)sizeof(base));
        /* In every second round, wait for the first durable write before killing the child, so that
         * there is data to check even on a slow disk. */
        if (round % 2 == 0) {
            assert_int_equal(read(pipes[0], &durable, sizeof(durable)), (ssize_t)sizeof(durable));
        }
        (void)usleep((useconds_t)(rand_r(&seed) % 8000));
        assert_int_equal(kill(child, SIGKILL), 0);
        while (read(pipes[0], &value, sizeof(value)) == (ssize_t)sizeof(value)) {
            durable = value;
        }
        int status;
        assert_int_equal(waitpid(child, &status, 0), child);
        assert_true(WIFSIGNALED(status));
        (void)close(pipes[0]);

        struct test_log log;
        test_log_init(&log);
        log.options.segment_bytes = WAL_SEGMENT_BYTES_MIN;
        test_log_open_ok(&log);
        if (log.state.last_index < base + durable) {
            fail_msg("round %d: %" PRIu64 " entries, %" PRIu64 " acknowledged", round,
                     log.state.last_index, base + durable);
        }
        test_log_check_range(&log, log.state.first_index, log.state.last_index, 1);
        if (round % 4 == 3) { /* Trim the log to keep the test fast. */
            assert_int_equal(test_log_trim(&log, log.state.last_index), WAL_OK);
        }
        test_log_close(&log);
        total += durable;
    }
    assert_true(total > 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        wal_unit_test(test_everything_reported_durable_survives_a_kill, test_setup),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
