/* Tests how the agent persists its registrations when the disk hangs. To simulate the hang, the
 * first file to be written is a FIFO that has no reader. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/agent/agent_store.h"
#include "tests/unit/support/unit.h"

enum { MIB = 1024 * 1024 };

struct fixture {
    uv_loop_t loop;
    struct agent_store *store;
    char dir[64];
    char pipe[512]; /* path of the FIFO that blocks the write */
    size_t count;   /* number of saved services that the last load() found */
    char text[64];  /* "Text" field of the last service that load() found */
};

static int setup(void **state)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));

    assert_non_null(fixture);
    strcpy(fixture->dir, "/tmp/proconsul-store-XXXXXX");
    assert_non_null(mkdtemp(fixture->dir));
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    fixture->store = agent_store_new(&fixture->loop, fixture->dir);
    assert_non_null(fixture->store);
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;
    char command[128];

    agent_store_free(fixture->store);
    assert_int_equal(uv_run(&fixture->loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    (void)snprintf(command, sizeof(command), "rm -rf %s", fixture->dir);
    assert_int_equal(system(command), 0);
    free(fixture);
    return 0;
}

static void put(struct fixture *fixture, const char *id, const char *text, size_t filler_bytes)
{
    char *filler = malloc(filler_bytes + 1);

    assert_non_null(filler);
    memset(filler, 'x', filler_bytes);
    filler[filler_bytes] = '\0';
    json_t *document = json_pack("{s:s, s:s}", "Text", text, "Filler", filler);

    assert_non_null(document);
    agent_store_put(fixture->store, AGENT_STORE_SERVICES, slice_from_text(id), document);
    json_decref(document);
    free(filler);
}

static void written(struct fixture *fixture)
{
    (void)uv_run(&fixture->loop, UV_RUN_DEFAULT);
}

static void visit(void *context, const json_t *document)
{
    struct fixture *fixture = context;

    fixture->count++;
    (void)snprintf(fixture->text, sizeof(fixture->text), "%s",
                   json_string_value(json_object_get(document, "Text")));
}

static void load(struct fixture *fixture)
{
    fixture->count = 0;
    fixture->text[0] = '\0';
    agent_store_load(fixture->store, AGENT_STORE_SERVICES, visit, fixture);
}

/* Simulates a hung disk: starts to save the service "first" into a FIFO, which blocks until go_on()
 * opens the FIFO for reading. */
static void hang(struct fixture *fixture)
{
    char directory[128];
    struct dirent *entry;

    put(fixture, "first", "", 0);
    written(fixture);
    (void)snprintf(directory, sizeof(directory), "%s/services", fixture->dir);
    DIR *dir = opendir(directory);

    assert_non_null(dir);
    do {
        entry = readdir(dir);
        assert_non_null(entry);
    } while (entry->d_name[0] == '.');
    (void)snprintf(fixture->pipe, sizeof(fixture->pipe), "%s/%s.tmp", directory, entry->d_name);
    (void)closedir(dir);
    assert_int_equal(mkfifo(fixture->pipe, 0600), 0);
    put(fixture, "first", "", 0);
}

static void go_on(struct fixture *fixture)
{
    const int fd = open(fixture->pipe, O_RDONLY | O_NONBLOCK | O_CLOEXEC);

    assert_true(fd >= 0);
    written(fixture);
    (void)close(fd);
}

/* While the disk hangs, a newer write of a service must replace the queued older one. Regression
 * test: a service that registered again every few seconds filled the memory with queued writes. */
static void a_newer_write_replaces_a_queued_one(void **state)
{
    struct fixture *fixture = *state;

    hang(fixture);
    for (int i = 0; i < 100; i++) {
        put(fixture, "a", i < 99 ? "old" : "new", MIB);
    }
    put(fixture, "b", "removed", MIB);
    agent_store_remove(fixture->store, AGENT_STORE_SERVICES, SLICE_LITERAL("b"));
    agent_store_remove(fixture->store, AGENT_STORE_SERVICES, SLICE_LITERAL("first"));
    go_on(fixture);
    load(fixture);
    assert_int_equal(fixture->count, 1);
    assert_string_equal(fixture->text, "new");
}

static void queued_writes_are_bounded(void **state)
{
    struct fixture *fixture = *state;

    hang(fixture);
    for (int i = 0; i < 64; i++) {
        char id[16];

        (void)snprintf(id, sizeof(id), "%d", i);
        put(fixture, id, "", MIB);
    }
    go_on(fixture);
    load(fixture);
    assert_in_range(fixture->count, 1, 32);
    /* The write queue has drained, so this write must not be dropped. */
    put(fixture, "later", "", MIB);
    const size_t before = fixture->count;

    written(fixture);
    load(fixture);
    assert_int_equal(fixture->count, before + 1);
}

/* The agent must be able to load the largest registration that a request can contain. Regression
 * test: a registration of nearly 1 MiB was lost at the next start. */
static void the_largest_registration_can_be_loaded(void **state)
{
    struct fixture *fixture = *state;

    put(fixture, "a", "large", MIB);
    written(fixture);
    load(fixture);
    assert_string_equal(fixture->text, "large");
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_newer_write_replaces_a_queued_one),
        TEST(queued_writes_are_bounded),
        TEST(the_largest_registration_can_be_loaded),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
