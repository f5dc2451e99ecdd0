/* Tests how a server treats a data_dir of another version, or one that Consul has used or might
 * use. */

#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/data_format.h"
#include "server/base/log.h"
#include "tests/unit/support/unit.h"

static bool shell(const char *dir, const char *script)
{
    char command[512];

    (void)snprintf(command, sizeof(command), "cd %s && %s", dir, script);
    return system(command) == 0;
}

/* The file `mdb` must never get into a directory that Consul's server may need again. */
static void consul_is_kept_out_of_the_directories_that_proconsul_accepts(void **state)
{
    static const char own[] = "do not empty the directory", foreign[] = "Keep it";
    static const struct {
        const char *name, *script;
        const char *refusal; /* NULL if the directory is accepted */
        bool guarded;
    } cases[] = {
        {"new", "true", NULL, true},
        {"of 0.9.0", "echo 8 >format; touch raft/1.wal", NULL, true},
        {"below level 8", "echo 7 >format; touch raft/1.wal", "to 0.9.0", false},
        {"below level 8, without a log", "echo 6 >format", NULL, true},
        {"of a later release", "echo 99 1.99.0 more >format; touch raft/1.wal",
         "use Proconsul 1.99.0 or later", false},
        {"of a later release without a version", "echo 264 >format", "a later version", false},
        {"a later version at our level", "echo 9 1.99.0 >format; touch raft/1.wal", NULL, true},
        {"the file cannot be written", "echo 8 >format; touch raft/1.wal; mkdir mdb.tmp", NULL,
         false},
        {"Consul's", "touch raft/raft.db", foreign, false},
        {"Consul's with its WAL", "mkdir raft/wal; touch raft/wal/wal-meta.db raft/wal/1.wal",
         foreign, false},
        {"both logs", "touch raft/1.wal raft/raft.db", own, false},
        {"both WALs", "mkdir raft/wal; touch raft/1.wal raft/wal/wal-meta.db", own, false},
        {"a snapshot beside Consul's log",
         "mkdir snapshots; touch snapshots/1.snapshot raft/raft.db", own, false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        char dir[] = "/tmp/proconsul-test-XXXXXX";
        struct errmsg err = {""};

        assert_non_null(mkdtemp(dir));
        assert_true(shell(dir, "mkdir raft") && shell(dir, cases[i].script));
        const int rc = data_format_check(dir, &err);
        const bool guarded = shell(dir, "test -s mdb");
        bool right = rc == 0;

        assert_true(shell(dir, "rm -r \"$PWD\""));
        if (cases[i].refusal != NULL) {
            right = rc != 0 && strstr(err.text, cases[i].refusal) != NULL;
        }
        if (!right || guarded != cases[i].guarded) {
            fail_msg("%s: rc=%d guarded=%d error=%s", cases[i].name, rc, guarded, err.text);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(consul_is_kept_out_of_the_directories_that_proconsul_accepts),
    };

    log_level_set(LOG_ERROR);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
