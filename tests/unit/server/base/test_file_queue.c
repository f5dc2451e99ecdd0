/* Tests the order of the file queue's changes, and its reports of failures. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <limits.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "tests/unit/support/unit.h"

static void the_last_change_of_each_file_wins(void **state)
{
    char directory[] = "/tmp/proconsul-test-XXXXXX";
    char path[PATH_MAX];
    struct buffer content = {0};
    bool kept_failed = true, nowhere_failed = false;
    uv_loop_t loop;

    (void)state;
    assert_non_null(mkdtemp(directory));
    assert_int_equal(uv_loop_init(&loop), 0);
    struct file_queue *queue = file_queue_new(&loop, LOG_DEBUG, "test");

    file_queue_replace(queue, directory, "removed", SLICE_LITERAL("running"), NULL);
    file_queue_remove(queue, directory, "kept");
    file_queue_replace(queue, directory, "removed", SLICE_LITERAL("waiting"), NULL);
    file_queue_replace(queue, directory, "kept", SLICE_LITERAL("new"), &kept_failed);
    file_queue_remove(queue, directory, "removed");
    file_queue_replace(queue, directory, "no/where", SLICE_LITERAL("lost"), &nowhere_failed);
    assert_true(file_queue_busy(queue));
    file_queue_free(queue);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&loop), 0);

    assert_false(kept_failed);
    assert_true(nowhere_failed);
    (void)snprintf(path, sizeof(path), "%s/kept", directory);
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
