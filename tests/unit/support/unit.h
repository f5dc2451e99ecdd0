#ifndef TESTS_UNIT_SUPPORT_UNIT_H
#define TESTS_UNIT_SUPPORT_UNIT_H

/* Selects and runs the cases of a unit test program. Every program uses RUN_TESTS in main(), and
 * tests/lint/check_includes.py enforces that. */

#include <fnmatch.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

/* Runs the cases of the array `tests` whose names match the program's argument, which may contain
 * shell wildcards. Without an argument, runs all cases. `setup` and `teardown` run once around
 * them, and may be NULL. Returns the exit status, which is not 0 if no case matches. */
#define RUN_TESTS(argc, argv, tests, setup, teardown)                                              \
    unit_run(argc, argv, tests, sizeof(tests) / sizeof((tests)[0]), setup, teardown)

/* Ends a case that cannot run here. tests/run.sh repeats the message in its summary. */
#define SKIP_BECAUSE(reason)                                                                       \
    do {                                                                                           \
        print_message("NOT TESTED: %s, because %s\n", __func__, reason);                           \
        skip();                                                                                    \
    } while (0)

/* Returns how many of its `count` seeds or rounds a costly loop should run. The default tests set
 * FEW_ROUNDS, and run an eighth of them. The system tests repeat each program that calls this
 * function, and run them all. */
static inline unsigned unit_rounds(unsigned count)
{
    if (getenv("FEW_ROUNDS") != NULL) {
        return (count + 7) / 8;
    }
    return count;
}

/* cmocka_set_test_filter is not used, because cmocka reports success if nothing matches. */
static inline int unit_run(int argc, char **argv, const struct CMUnitTest *tests, size_t count,
                           CMFixtureFunction group_setup, CMFixtureFunction group_teardown)
{
    const char *pattern = argc > 1 ? argv[1] : "*";
    struct CMUnitTest *selected = calloc(count, sizeof(*selected));
    size_t selected_count = 0;
    int status = EXIT_FAILURE;

    if (selected == NULL) {
        abort();
    }
    for (size_t i = 0; i < count; i++) {
        if (fnmatch(pattern, tests[i].name, 0) == 0) {
            selected[selected_count++] = tests[i];
        }
    }
    if (argc > 2 || selected_count == 0) {
        (void)fprintf(stderr, "usage: %s [NAME]\nNAME must match one of these cases:\n", argv[0]);
        for (size_t i = 0; i < count; i++) {
            (void)fprintf(stderr, "    %s\n", tests[i].name);
        }
    } else if (_cmocka_run_group_tests("tests", selected, selected_count, group_setup,
                                       group_teardown) == 0) {
        status = EXIT_SUCCESS;
    }
    free(selected);
    return status;
}

#endif
