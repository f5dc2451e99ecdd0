/* Tests script checks: how the exit status maps to a check status, how much output is retained, and
 * that no process of a script survives its timeout. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <fcntl.h>
#include <jansson.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/net/check/script.h"
#include "tests/unit/support/unit.h"

struct outcome {
    unsigned reports, ends;
    enum probe_status status;
    char output[SCRIPT_OUTPUT_BYTES_MAX + 256];
    size_t output_bytes;
};

static void on_report(void *context, enum probe_status status, struct slice output)
{
    struct outcome *outcome = context;

    outcome->reports++;
    outcome->status = status;
    outcome->output_bytes = output.size;
    assert_true(output.size < sizeof(outcome->output));
    memcpy(outcome->output, output.data, output.size);
    outcome->output[output.size] = '\0';
}

static void on_ended(void *context)
{
    struct outcome *outcome = context;

    /* on_report() must have been called exactly once before on_ended(). */
    assert_int_equal(outcome->reports, 1);
    outcome->ends++;
}

static struct script *start(uv_loop_t *loop, struct outcome *outcome, json_t *args,
                            uint64_t timeout_ms, uint64_t output_bytes_max)
{
    const struct script_spec spec = {
        .args = args, .timeout_ms = timeout_ms, .output_bytes_max = output_bytes_max};
    const struct script_handlers handlers = {
        .context = outcome, .report = on_report, .ended = on_ended};

    memset(outcome, 0, sizeof(*outcome));
    struct script *script = script_start(loop, &spec, &handlers);
    json_decref(args);
    return script;
}

/* Runs a script to completion. */
static void run(struct outcome *outcome, json_t *args, uint64_t timeout_ms,
                uint64_t output_bytes_max)
{
    uv_loop_t loop;

    assert_int_equal(uv_loop_init(&loop), 0);
    assert_non_null(start(&loop, outcome, args, timeout_ms, output_bytes_max));
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(outcome->reports, 1);
    assert_int_equal(outcome->ends, 1);
    assert_int_equal(uv_loop_close(&loop), 0);
}

static json_t *shell(const char *text)
{
    return json_pack("[s,s,s]", "sh", "-c", text);
}

static void the_exit_status_determines_the_check_status(void **state)
{
    static const struct {
        const char *name, *text;
        enum probe_status status;
        const char *output;
    } cases[] = {
        {"zero", "echo out; echo err >&2", PROBE_PASSING, "out\nerr\n"},
        {"one", "echo hm; exit 1", PROBE_WARNING, "hm\n"},
        {"two", "exit 2", PROBE_CRITICAL, ""},
        {"large", "exit 255", PROBE_CRITICAL, ""},
        {"signal", "kill -9 $$", PROBE_CRITICAL, ""},
        {"no input", "cat; echo end", PROBE_PASSING, "end\n"},
        {"a child that stays does not hold it up", "sleep 60 & echo end", PROBE_PASSING, "end\n"},
        {"bytes", "printf 'a\\000b'", PROBE_PASSING, "a"},
    };
    struct outcome outcome;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        print_message("  %s\n", cases[i].name);
        run(&outcome, shell(cases[i].text), 60000, 4096);
        assert_int_equal(outcome.status, cases[i].status);
        assert_string_equal(outcome.output, cases[i].output);
    }
}

/* The server raises its own limit on open files to the system's maximum. A script must get a
 * separate limit instead of inheriting the server's. */
static void a_script_gets_its_own_limit_on_open_files(void **state)
{
    json_t *args = shell("until [ $(ulimit -n) = 123 ]; do sleep 0.01; done; ulimit -n");
    const struct script_spec spec = {
        .args = args, .timeout_ms = 60000, .output_bytes_max = 4096, .open_files = 123};
    struct outcome outcome = {0};
    const struct script_handlers handlers = {
        .context = &outcome, .report = on_report, .ended = on_ended};
    uv_loop_t loop;

    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_non_null(script_start(&loop, &spec, &handlers));
    json_decref(args);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_string_equal(outcome.output, "123\n");
    assert_int_equal(outcome.status, PROBE_PASSING);
    assert_int_equal(uv_loop_close(&loop), 0);
}

static void a_failed_start_is_critical_with_gos_message(void **state)
{
    static const struct {
        const char *program, *output;
    } cases[] = {
        {"no-such-program-here",
         "exec: \"no-such-program-here\": executable file not found in $PATH"},
        {"/no/such/program", "fork/exec /no/such/program: no such file or directory"},
        {"/etc/passwd", "fork/exec /etc/passwd: permission denied"},
        {"", "fork/exec : no such file or directory"},
    };
    struct outcome outcome;
    char missing[] = "/no/such/program";
    pid_t pid;

    (void)state;
    if (posix_spawn(&pid, missing, NULL, NULL, (char *[]){missing, NULL}, environ) == 0) {
        assert_int_equal(waitpid(pid, NULL, 0), pid);
        SKIP_BECAUSE("posix_spawn does not report a failed start here, as under qemu-user");
    }
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        run(&outcome, json_pack("[s]", cases[i].program), 60000, 4096);
        assert_int_equal(outcome.status, PROBE_CRITICAL);
        assert_string_equal(outcome.output, cases[i].output);
    }
}

static void the_end_of_a_long_output_is_kept(void **state)
{
    struct outcome outcome;

    (void)state;
    run(&outcome, shell("yes abcdefghi | head -c 1000000; echo END"), 60000, 100);
    assert_int_equal(outcome.status, PROBE_PASSING);
    static const char head[] = "Captured 100 of 1000004 bytes\n...\n";
    assert_memory_equal(outcome.output, head, sizeof(head) - 1);
    assert_int_equal(outcome.output_bytes, sizeof(head) - 1 + 100);
    assert_string_equal(outcome.output + outcome.output_bytes - 4, "END\n");
}

static bool is_alive(long pid)
{
    char path[64], text[256] = "";

    (void)snprintf(path, sizeof(path), "/proc/%ld/stat", pid);
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return false;
    }
    const size_t size = fread(text, 1, sizeof(text) - 1, file);
    text[size] = '\0';
    assert_int_equal(fclose(file), 0);
    const char *name_end = strrchr(text, ')');
    return name_end != NULL && name_end[2] != 'Z';
}

/* Returns the pid that a script wrote to the file, or 0 if it has not written one. */
static long read_pid(const char *path)
{
    long pid = 0;
    FILE *file = fopen(path, "re");

    if (file != NULL) {
        if (fscanf(file, "%ld", &pid) != 1) {
            pid = 0;
        }
        assert_int_equal(fclose(file), 0);
    }
    return pid;
}

static void a_timeout_kills_the_whole_process_group(void **state)
{
    char path[] = "/tmp/test-script-XXXXXX";
    char text[128];
    struct outcome outcome;

    (void)state;
    const int fd = mkstemp(path);
    assert_true(fd >= 0);
    assert_int_equal(close(fd), 0);
    (void)snprintf(text, sizeof(text), "sleep 600 & echo $! > %s; wait", path);
    run(&outcome, shell(text), 300, 4096);
    assert_int_equal(outcome.status, PROBE_CRITICAL);
    assert_string_equal(outcome.output, "Timed out (300ms) running check");
    /* pid of the background sleep, or 0 if the script was killed before it wrote the pid */
    const long child = read_pid(path);
    for (int i = 0; child != 0 && is_alive(child); i++) {
        assert_true(i < 6000); /* The kernel may take a moment to end the process. */
        usleep(10000);
    }
    assert_int_equal(unlink(path), 0);
}

/* The script exits but leaves a background child (`yes`) that keeps writing to the script's output
 * pipe. The check must finish without waiting for that child, which dies once the pipe's read end
 * is closed. */
static void a_background_child_is_not_waited_for(void **state)
{
    struct outcome outcome;
    char path[] = "/tmp/proconsul-script-XXXXXX";
    char command[128], text[32] = "";
    const int fd = mkstemp(path);

    (void)state;
    assert_true(fd >= 0);
    (void)snprintf(command, sizeof(command), "trap '' TERM; yes & echo $! > %s; exit 1", path);
    run(&outcome, shell(command), 60000, 64 * 1024);
    assert_int_equal(outcome.status, PROBE_WARNING);
    assert_in_range(outcome.output_bytes, 0, 64 * 1024 + 128);
    assert_in_range(read(fd, text, sizeof(text) - 1), 2, sizeof(text) - 1);
    assert_int_equal(close(fd), 0);
    assert_int_equal(unlink(path), 0);
    const long pid = strtol(text, NULL, 10);

    assert_true(pid > 0);
    for (int i = 0; is_alive(pid) && i < 60000; i++) {
        (void)usleep(1000);
    }
    assert_false(is_alive(pid));
}

static void a_cancelled_script_reports_nothing(void **state)
{
    (void)state;
    for (int iterations = 0; iterations < 8; iterations++) {
        struct outcome outcome;
        uv_loop_t loop;

        assert_int_equal(uv_loop_init(&loop), 0);
        struct script *script =
            start(&loop, &outcome, json_pack("[s,s]", "sleep", "600"), 60000, 100);
        assert_non_null(script);
        for (int i = 0; i < iterations; i++) {
            (void)uv_run(&loop, UV_RUN_NOWAIT);
        }
        script_cancel(script);
        assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
        assert_int_equal(outcome.reports, 0);
        assert_int_equal(outcome.ends, 0);
        assert_int_equal(uv_loop_close(&loop), 0);
    }
}

/* Blocks until a child has exited, and leaves it to be collected. */
static void wait_until_exited(pid_t pid)
{
    siginfo_t info;

    assert_int_equal(waitid(P_PID, (id_t)pid, &info, WEXITED | WNOWAIT), 0);
}

static void set_signal_blocked(bool blocked)
{
    sigset_t signals;

    assert_int_equal(sigemptyset(&signals), 0);
    assert_int_equal(sigaddset(&signals, SIGCHLD), 0);
    assert_int_equal(pthread_sigmask(blocked ? SIG_BLOCK : SIG_UNBLOCK, &signals, NULL), 0);
}

static void do_nothing(uv_work_t *work)
{
    (void)work;
}

/* Starts libuv's worker threads with SIGCHLD blocked, so that a test can hold that signal back. */
static void start_workers(void)
{
    uv_work_t work;

    set_signal_blocked(true);
    assert_int_equal(uv_queue_work(uv_default_loop(), &work, do_nothing, NULL), 0);
    assert_int_equal(uv_run(uv_default_loop(), UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(uv_default_loop()), 0);
    set_signal_blocked(false);
}

static void on_process_exit(uv_process_t *process, int64_t status, int signal_number)
{
    (void)signal_number;
    *(int64_t *)process->data = status;
    uv_close((uv_handle_t *)process, NULL);
}

/* The processes exit while SIGCHLD is blocked, so the kernel delivers it only once. One of them
 * belongs to libuv, like that of a watch. */
static void one_signal_ends_all_scripts_and_leaves_other_children_alone(void **state)
{
    enum { COUNT = 6 };
    static struct outcome outcomes[COUNT];
    char program[] = "false";
    const uv_process_options_t options = {
        .exit_cb = on_process_exit, .file = program, .args = (char *[]){program, NULL}};
    int64_t process_status = -1;
    uv_process_t process;
    uv_loop_t loop;
    int input[2], pids[2];

    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_int_equal(pipe2(input, O_CLOEXEC), 0);
    assert_int_equal(pipe2(pids, O_CLOEXEC), 0);
    set_signal_blocked(true);
    for (int i = 0; i < COUNT; i++) {
        json_t *args = json_pack(
            "[s,s,o]", "sh", "-c",
            json_sprintf("printf %%9d $$ >/proc/%d/fd/%d; cat; exit %d", getpid(), pids[1], i % 2));
        const struct script_spec spec = {
            .args = args, .input_fd = input[0], .timeout_ms = 60000, .output_bytes_max = 100};
        const struct script_handlers handlers = {&outcomes[i], on_report, on_ended};

        assert_non_null(script_start(&loop, &spec, &handlers));
        json_decref(args);
    }
    while (loop.active_reqs.count > 0) {
        (void)uv_run(&loop, UV_RUN_ONCE);
    }
    assert_int_equal(close(input[1]), 0);
    for (int i = 0; i < COUNT; i++) {
        char text[10] = "";

        assert_int_equal(read(pids[0], text, sizeof(text) - 1), sizeof(text) - 1);
        wait_until_exited((pid_t)strtol(text, NULL, 10));
    }
    assert_int_equal(uv_spawn(&loop, &process, &options), 0);
    process.data = &process_status;
    wait_until_exited(process.pid);
    set_signal_blocked(false);

    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    for (int i = 0; i < COUNT; i++) {
        assert_int_equal(outcomes[i].ends, 1);
        assert_int_equal(outcomes[i].status, i % 2 == 0 ? PROBE_PASSING : PROBE_WARNING);
    }
    assert_int_equal(process_status, 1);
    assert_int_equal(uv_loop_close(&loop), 0);
    assert_int_equal(close(input[0]) | close(pids[0]) | close(pids[1]), 0);
}

/* A process can exit before the event loop knows its pid. Its signal is then of no use. */
static void a_script_that_ends_during_its_start_needs_no_signal(void **state)
{
    struct outcome outcome;
    siginfo_t info;
    uv_loop_t loop;

    (void)state;
    assert_int_equal(uv_loop_init(&loop), 0);
    set_signal_blocked(true);
    assert_non_null(start(&loop, &outcome, shell("echo done"), 60000, 100));
    while (waitid(P_ALL, 0, &info, WEXITED | WNOWAIT) != 0) {
        (void)usleep(1000); /* The worker thread has not created the process yet. */
    }
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    set_signal_blocked(false);
    assert_string_equal(outcome.output, "done\n");
    assert_int_equal(uv_loop_close(&loop), 0);
}

static void an_oversized_command_is_not_started(void **state)
{
    uv_loop_t loop;
    struct outcome outcome;
    json_t *args = json_array();

    (void)state;
    for (int i = 0; i <= SCRIPT_ARGS_MAX; i++) {
        assert_int_equal(json_array_append_new(args, json_string("true")), 0);
    }
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_null(start(&loop, &outcome, args, 1000, 100));
    assert_null(start(&loop, &outcome, json_array(), 1000, 100));
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_exit_status_determines_the_check_status),
        cmocka_unit_test(a_script_gets_its_own_limit_on_open_files),
        cmocka_unit_test(a_failed_start_is_critical_with_gos_message),
        cmocka_unit_test(the_end_of_a_long_output_is_kept),
        cmocka_unit_test(a_timeout_kills_the_whole_process_group),
        cmocka_unit_test(a_background_child_is_not_waited_for),
        cmocka_unit_test(a_cancelled_script_reports_nothing),
        cmocka_unit_test(one_signal_ends_all_scripts_and_leaves_other_children_alone),
        cmocka_unit_test(a_script_that_ends_during_its_start_needs_no_signal),
        cmocka_unit_test(an_oversized_command_is_not_started),
    };

    start_workers();
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
