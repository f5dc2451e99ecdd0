/* Tests the order of the file queue's changes, and its reports of failures. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <limits.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "tests/unit/support/unit.h"

static void the_last_change_of_each_file_wins(void **state)
{
    char directory[] = "/tmp/proconsul-test-XXXXXX";
    char path[PATH_MAX];
    struct buffer content = {0};
    struct errmsg problem;
    uv_loop_t loop;

    (void)state;
    assert_non_null(mkdtemp(directory));
    assert_int_equal(uv_loop_init(&loop), 0);
    struct file_queue *queue = file_queue_new(&loop, LOG_DEBUG, "test");

    /* A directory in the file's place makes its changes fail. */
    (void)snprintf(path, sizeof(path), "%s/kept", directory);
    assert_int_equal(mkdir(path, 0700), 0);
    file_queue_replace(queue, directory, "kept", SLICE_LITERAL("old"));
    file_queue_replace(queue, directory, "removed", SLICE_LITERAL("first"));
    file_queue_remove(queue, directory, "kept");
    file_queue_replace(queue, directory, "removed", SLICE_LITERAL("waiting"));
    file_queue_replace(queue, directory, "kept", SLICE_LITERAL("new"));
    file_queue_remove(queue, directory, "removed");
    assert_true(file_queue_busy(queue));
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(file_queue_finished(queue), file_queue_queued(queue));
    assert_true(file_queue_problem(queue, &problem));
    assert_int_equal(rmdir(path), 0); /* The queue tries once more when it is freed. */
    file_queue_free(queue);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&loop), 0);

    assert_int_equal(file_read(path, PATH_MAX, &content), 0);
    assert_true(slice_equal(buffer_slice(&content), SLICE_LITERAL("new")));
    buffer_deinit(&content);
    assert_int_equal(unlink(path), 0);
    assert_int_equal(rmdir(directory), 0); /* No other file is left. */
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_last_change_of_each_file_wins),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
