/* Tests the log while stderr is a pipe that nobody reads. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>
#include <unistd.h>

#include "server/base/log.h"
#include "tests/unit/support/unit.h"

enum { LINES = 3000, LINE_BYTES = 1000 };

static void every_line_is_written_in_order_or_counted(void **state)
{
    const struct log_options options = {.file = "", .syslog_facility = -1};
    const int saved = dup(STDERR_FILENO);
    char line[LOG_LINE_BYTES_MAX];
    long written = 0, dropped = 0, last = -1;
    bool ordered = true;
    int ends[2];

    (void)state;
    assert_int_equal(pipe(ends), 0);
    assert_int_equal(log_open(&options, NULL), 0);
    FILE *output = fdopen(ends[0], "r");

    assert_non_null(output);
    assert_int_equal(dup2(ends[1], STDERR_FILENO), STDERR_FILENO);
    for (int i = 0; i < LINES; i++) {
        log_write(LOG_INFO, "test", "line %0*d", LINE_BYTES, i);
    }
    while (written + dropped < LINES && fgets(line, sizeof(line), output) != NULL) {
        const char *report = strstr(line, "dropped ");

        if (report != NULL) {
            dropped += strtol(report + strlen("dropped "), NULL, 10);
        } else {
            const long number = strtol(strrchr(line, ' '), NULL, 10);

            ordered = ordered && number > last;
            last = number;
            written++;
        }
    }
    log_flush();
    assert_int_equal(dup2(saved, STDERR_FILENO), STDERR_FILENO);
    assert_true(ordered);
    assert_true(written > 0 && dropped > 0);
    assert_int_equal(written + dropped, LINES);
    assert_int_equal(fclose(output), 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_line_is_written_in_order_or_counted),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
