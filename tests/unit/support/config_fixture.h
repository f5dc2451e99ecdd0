#ifndef TESTS_UNIT_SUPPORT_CONFIG_FIXTURE_H
#define TESTS_UNIT_SUPPORT_CONFIG_FIXTURE_H

/* Loads configurations from files in a temporary directory. Include it after cmocka.h. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/config/config_internal.h"

/* Maximum number of command-line arguments in a test case. */
enum { ARGUMENTS_MAX = 32 };

static char directory[64];

static inline int make_directory(void **state)
{
    (void)state;
    (void)snprintf(directory, sizeof(directory), "/tmp/test_server_config.XXXXXX");
    log_level_set(LOG_ERROR); /* Hide the many warnings that these tests provoke. */
    return mkdtemp(directory) == NULL ? -1 : 0;
}

static inline int remove_directory(void **state)
{
    char command[128];

    (void)state;
    (void)snprintf(command, sizeof(command), "rm -rf %s", directory);
    return system(command);
}

static inline const char *file_path(const char *name)
{
    static char path[256];

    (void)snprintf(path, sizeof(path), "%s/%s", directory, name);
    return path;
}

static inline const char *write_file(const char *name, const char *text)
{
    const char *path = file_path(name);
    FILE *file = fopen(path, "w");

    assert_non_null(file);
    assert_true(fputs(text, file) >= 0);
    assert_int_equal(fclose(file), 0);
    return path;
}

/* A configuration borrows its arguments for a reload. */
struct arguments {
    char words[1024];
    char *argv[ARGUMENTS_MAX];
};

/* Loads the configuration from the space-separated `flags`, in which "@" stands for the test
 * directory. */
static inline int load_into(struct arguments *kept, const char *flags, struct config **config,
                            struct errmsg *err)
{
    char *words = kept->words;
    char **argv = kept->argv;
    char *rest = NULL;
    int argc = 0;
    size_t at = 0;

    for (const char *c = flags; *c != '\0'; c++) {
        if (*c == '@') {
            at += (size_t)snprintf(words + at, sizeof(kept->words) - at, "%s", directory);
        } else {
            words[at++] = *c;
        }
    }
    words[at] = '\0';
    for (char *word = strtok_r(words, " ", &rest); word != NULL;
         word = strtok_r(NULL, " ", &rest)) {
        argv[argc++] = word;
    }
    err->text[0] = '\0';
    return config_load(argc, argv, config, err);
}

static inline int load(const char *flags, struct config **config, struct errmsg *err)
{
    struct arguments arguments = {0};

    return load_into(&arguments, flags, config, err);
}

#define BASE "\"data_dir\": \"/nowhere\", \"server\": true, \"bind_addr\": \"127.0.0.1\""

#endif
