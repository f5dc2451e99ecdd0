/* The `operator log` and `operator snapshot` commands. They verify and dump the files in a data
 * directory without contacting a server. */

#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "raft/wal_inspect.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/state/snapshot/inspect.h"

enum {
    /* maximum length of a path that `operator log` and `operator snapshot` read */
    OPERATOR_PATH_BYTES_MAX = 4096,
    /* exit status for a usage error, because status 1 is used for corrupt data */
    OPERATOR_STATUS_MISUSE = 2,
};

static void operator_on_progress(uint64_t records)
{
    if (records % 1024 == 1) {
        cli_progress(records, "records read");
    }
}

static int operator_log(const char *data_dir, bool dump)
{
    char path[OPERATOR_PATH_BYTES_MAX];
    char message[WAL_ERROR_BYTES_MAX];
    const struct wal_inspect_options options = {
        .dir = path, .records = dump, .on_progress = dump ? NULL : operator_on_progress};

    (void)snprintf(path, sizeof(path), "%s/raft", data_dir);
    const int rc = wal_inspect(&options, stdout, message);

    cli_progress(0, NULL);
    if (rc != WAL_OK) {
        (void)fflush(stdout);
        cli_fprintf(stderr, "%s: %s\n", wal_strerror(rc), message);
    }
    return rc == WAL_OK ? 0 : 1;
}

static int operator_snapshot(const char *data_dir, bool dump, const char *name)
{
    char path[OPERATOR_PATH_BYTES_MAX];
    struct errmsg err = {""};
    const struct snapshot_inspect_options options = {.dir = path, .name = name, .records = dump};

    (void)snprintf(path, sizeof(path), "%s/snapshots", data_dir);
    const int rc = snapshot_inspect(&options, stdout, &err);
    if (rc != 0) {
        (void)fflush(stdout);
        cli_fprintf(stderr, "%s\n", err.text);
    }
    return rc == 0 ? 0 : 1;
}

static int operator_look(const struct cli_call *call, bool log)
{
    const bool dump = strcmp(call->command->name, "dump") == 0;
    const char *directory = cli_option_text(call, "data-dir");

    if (directory == NULL) {
        (void)cli_misuse(call, "-data-dir is missing: specify the server's data directory");
        return OPERATOR_STATUS_MISUSE;
    }
    if (strlen(directory) > OPERATOR_PATH_BYTES_MAX - sizeof("/snapshots")) {
        (void)cli_fail("the -data-dir path is too long");
        return OPERATOR_STATUS_MISUSE;
    }
    return log ? operator_log(directory, dump)
               : operator_snapshot(directory, dump, call->argc > 0 ? call->argv[0] : NULL);
}

int cli_log_inspect(const struct cli_call *call)
{
    return operator_look(call, true);
}

int cli_state_inspect(const struct cli_call *call)
{
    return operator_look(call, false);
}
