/* Tests what a fence makes of a data directory, and which processes it signals. */

#include <fcntl.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/fence/fence_postgres.h"
#include "tests/unit/support/unit.h"

enum { SYSTEM_ID = 77 };

struct control {
    uint64_t system_id;
    uint32_t versions[2], state, padding;
};

static char directory[] = "/tmp/fence-XXXXXX";

static void test_the_state_follows_the_control_file(void **state)
{
    static const struct {
        uint32_t state;
        enum fence_postmaster postmaster;
        bool standby_signal;
        enum fence_postgres expected;
    } rows[] = {
        {0, FENCE_POSTMASTER_RUNS, false, FENCE_POSTGRES_BETWEEN},
        {1, FENCE_POSTMASTER_GONE, true, FENCE_POSTGRES_DOWN},
        {1, FENCE_POSTMASTER_STOPS, false, FENCE_POSTGRES_DOWN},
        {1, FENCE_POSTMASTER_RUNS, false, FENCE_POSTGRES_BETWEEN},
        {2, FENCE_POSTMASTER_GONE, true, FENCE_POSTGRES_STANDBY},
        {3, FENCE_POSTMASTER_STOPS, false, FENCE_POSTGRES_BETWEEN},
        {4, FENCE_POSTMASTER_RUNS, true, FENCE_POSTGRES_BETWEEN},
        {5, FENCE_POSTMASTER_RUNS, false, FENCE_POSTGRES_STANDBY},
        {5, FENCE_POSTMASTER_GONE, true, FENCE_POSTGRES_UNKNOWN},
        {6, FENCE_POSTMASTER_RUNS, false, FENCE_POSTGRES_PRIMARY},
        {6, FENCE_POSTMASTER_STOPS, false, FENCE_POSTGRES_PRIMARY},
        {6, FENCE_POSTMASTER_RUNS, true, FENCE_POSTGRES_BETWEEN},
        {6, FENCE_POSTMASTER_GONE, false, FENCE_POSTGRES_BETWEEN},
        {99, FENCE_POSTMASTER_RUNS, false, FENCE_POSTGRES_BETWEEN},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct control control = {.system_id = SYSTEM_ID, .state = rows[i].state};
        const struct {
            size_t size;
            uint64_t system_id;
            bool known;
        } cases[] = {{24, SYSTEM_ID, true}, {24, 0, true}, {24, 1, false}, {19, 0, false}};

        for (size_t k = 0; k < ARRAY_COUNT(cases); k++) {
            assert_int_equal(
                fence_postgres_classify(slice_from((const char *)&control, cases[k].size),
                                        cases[k].system_id, rows[i].postmaster,
                                        rows[i].standby_signal, NULL),
                cases[k].known ? rows[i].expected : FENCE_POSTGRES_UNKNOWN);
        }
    }
}

/* Starts a frozen process with this name and working directory. */
static pid_t start(const char *name, const char *path)
{
    const pid_t pid = fork();

    assert_true(pid >= 0);
    if (pid == 0) {
        if (prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && prctl(PR_SET_NAME, name) == 0 &&
            chdir(path) == 0 && raise(SIGSTOP) == 0) {
            (void)pause();
        }
        _exit(1);
    }
    assert_int_equal(waitpid(pid, &(int){0}, WUNTRACED), pid);
    return pid;
}

static int signal_that_ended(pid_t pid)
{
    int status;

    assert_int_equal(waitpid(pid, &status, 0), pid);
    return WTERMSIG(status);
}

static void test_only_postgres_in_the_directory_is_signalled(void **state)
{
    struct fence_inspection inspection;
    const pid_t ours[] = {start("postgres", "."), start("postmaster", ".")};
    const pid_t others[] = {start("bash", "."), start("postgres) S", "."), start("postgres", "/")};

    (void)state;
    fence_postgres_inspect(directory, 0, &inspection);
    assert_true(fence_postgres_signal(inspection.real_path, SIGTERM));
    for (size_t i = 0; i < ARRAY_COUNT(ours); i++) {
        assert_int_equal(signal_that_ended(ours[i]), SIGTERM);
    }
    assert_false(fence_postgres_signal(inspection.real_path, SIGTERM));
    for (size_t i = 0; i < ARRAY_COUNT(others); i++) {
        assert_int_equal(waitpid(others[i], NULL, WNOHANG | WCONTINUED), 0);
        assert_int_equal(kill(others[i], SIGKILL), 0);
        assert_int_equal(signal_that_ended(others[i]), SIGKILL);
    }
}

static enum fence_postgres inspect(const char *path)
{
    struct fence_inspection inspection;

    fence_postgres_inspect(path, SYSTEM_ID, &inspection);
    assert_false(inspection.wrong_user);
    assert_int_equal(inspection.problem.text[0] != 0, inspection.state == FENCE_POSTGRES_UNKNOWN);
    return inspection.state;
}

static void test_a_primary_is_found_and_marked_through_a_link(void **state)
{
    const struct control control = {.system_id = SYSTEM_ID, .state = 6};
    const pid_t postmaster = start("postgres", ".");
    char pid[32];

    (void)state;
    assert_int_equal(inspect("link"), FENCE_POSTGRES_UNKNOWN);
    assert_int_equal(fence_postgres_mark("link"), 0);
    assert_int_equal(symlink(".", "link"), 0);
    assert_int_equal(inspect("link"), FENCE_POSTGRES_UNKNOWN);
    assert_int_equal(fence_postgres_mark("link"), 0);
    assert_int_not_equal(access("standby.signal", F_OK), 0);

    assert_int_equal(mkdir("global", 0700), 0);
    assert_int_equal(
        file_write_synced("global/pg_control", slice_from((const char *)&control, sizeof(control))),
        0);
    for (int own = 0; own <= 1; own++) {
        (void)snprintf(pid, sizeof(pid), "%d\n", own ? postmaster : getpid());
        assert_int_equal(file_write_synced("postmaster.pid", slice_from_text(pid)), 0);
        assert_int_equal(inspect("link"), own ? FENCE_POSTGRES_PRIMARY : FENCE_POSTGRES_BETWEEN);
    }
    assert_int_equal(fence_postgres_mark("link"), 0);
    assert_int_equal(inspect("link"), FENCE_POSTGRES_BETWEEN);
    assert_int_equal(kill(postmaster, SIGKILL), 0);
    assert_int_equal(signal_that_ended(postmaster), SIGKILL);
}

static int enter(void **state)
{
    (void)state;
    return mkdtemp(directory) != NULL ? chdir(directory) : -1;
}

static int leave(void **state)
{
    static const char *const names[] = {"link", "standby.signal", "postmaster.pid",
                                        "global/pg_control", "global"};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        (void)remove(names[i]);
    }
    return rmdir(directory);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_state_follows_the_control_file),
        cmocka_unit_test(test_only_postgres_in_the_directory_is_signalled),
        cmocka_unit_test(test_a_primary_is_found_and_marked_through_a_link),
    };

    return RUN_TESTS(argc, argv, tests, enter, leave);
}
