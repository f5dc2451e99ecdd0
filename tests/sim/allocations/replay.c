/* Checks that a failed allocation cannot make one server apply a log entry differently.
 *
 * The arguments are files from record.c, whose commands are applied to an empty store. Before each
 * command, a child process applies it with its first allocation failing, the next child with the
 * second, and so on. This includes the allocations of libraries. Each child must return an error,
 * so that a server would apply the entry again or exit, or abort, or reach the result and the state
 * of a child without a failure. The callbacks of a server's observer are not covered.
 *
 * The children do not change the store, because LMDB keeps an open transaction in private memory.
 */

#include <assert.h>
#include <errno.h>
#include <execinfo.h>
#include <openssl/sha.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/state/commands/command.h"
#include "tests/sim/allocations/record.h"

enum { FRAMES_MAX = 32 };

/* What a child reports, in shared memory. */
struct outcome {
    bool ended;         /* command_apply has returned */
    int rc;             /* its result, or the error with which the commit would fail */
    size_t allocations; /* how many the command has requested */
    enum command_status status;
    bool ok;
    uint64_t checksum;
    void *frames[FRAMES_MAX]; /* the stack of the failed allocation */
    int frame_count;
};

struct entry {
    struct store_txn *txn;
    uint64_t term, index;
    struct slice bytes;
};

/* How often each outcome has occurred. */
struct tally {
    size_t commands, errors, aborts, same, faults;
};

void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *block, size_t size);

/* --- the allocator --- */

/* These are set only in a child, while it applies the command. */
static struct outcome *counted;
static size_t failing; /* the number of the allocation that fails, from 1; 0 for none */

static bool allocation_fails(void)
{
    struct outcome *outcome = counted;

    if (outcome == NULL || ++outcome->allocations != failing) {
        return false;
    }
    counted = NULL;
    outcome->frame_count = backtrace(outcome->frames, FRAMES_MAX);
    errno = ENOMEM;
    return true;
}

void *malloc(size_t size)
{
    return allocation_fails() ? NULL : __libc_malloc(size);
}

void *calloc(size_t count, size_t size)
{
    return allocation_fails() ? NULL : __libc_calloc(count, size);
}

void *realloc(void *block, size_t size)
{
    return allocation_fails() ? NULL : __libc_realloc(block, size);
}

/* --- the children --- */

static void ignore_created(void *context, const struct session *session)
{
    (void)context;
    (void)session;
}

static void ignore_ended(void *context, const struct uuid *id, struct slice cause)
{
    (void)context;
    (void)id;
    (void)cause;
}

static void child_apply(const struct entry *entry, struct outcome *outcome)
{
    struct buffer responses = {0};
    const struct command_observer observer = {
        .session_created = ignore_created, .session_ended = ignore_ended, .responses = &responses};
    struct command_result result;

    /* An abort is a correct outcome, so it must leave neither a core file nor a message. */
    (void)prctl(PR_SET_DUMPABLE, 0);
    (void)close(STDERR_FILENO);
    counted = outcome;
    outcome->rc =
        command_apply(entry->txn, entry->term, entry->index, entry->bytes, &observer, &result);
    counted = NULL;
    if (outcome->rc == 0 && entry->txn->changes.failed) {
        outcome->rc = STORE_ENOMEM;
    }
    outcome->status = result.status;
    outcome->ok = result.ok;
    if (outcome->rc == 0) {
        outcome->checksum = store_checksum(entry->txn);
        outcome->rc = entry->txn->failure;
    }
    outcome->ended = true;
}

/* Applies the entry in a child whose allocation `number` fails. Returns the child's wait status. */
static int run_child(const struct entry *entry, size_t number, struct outcome *shared)
{
    int status;

    *shared = (struct outcome){0};
    const pid_t pid = fork();

    assert(pid >= 0);
    if (pid == 0) {
        failing = number;
        child_apply(entry, shared);
        _exit(0);
    }
    while (waitpid(pid, &status, 0) < 0) {
        assert(errno == EINTR);
    }
    return status;
}

/* Counts the outcome of a failed allocation. Returns what is wrong with it, or NULL. */
static const char *evaluate(const struct outcome *outcome, int status, const struct outcome *normal,
                            struct tally *tally)
{
    if (WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT) {
        tally->aborts++;
        return NULL;
    }
    if (!outcome->ended) {
        return "the process has crashed";
    }
    if (outcome->rc != 0) {
        tally->errors++;
        return NULL;
    }
    if (outcome->checksum != normal->checksum) {
        return "the state differs";
    }
    if (outcome->status != normal->status || outcome->ok != normal->ok) {
        return "the result differs";
    }
    tally->same++;
    return NULL;
}

static void check_entry(const struct entry *entry, struct outcome *shared, struct tally *tally)
{
    (void)run_child(entry, 0, shared);
    const struct outcome normal = *shared;

    assert(normal.ended);
    assert(normal.rc == 0);
    tally->commands++;
    for (size_t number = 1; number <= normal.allocations; number++) {
        const int status = run_child(entry, number, shared);
        const char *fault = evaluate(shared, status, &normal, tally);

        if (fault != NULL) {
            tally->faults++;
            (void)fprintf(stderr, "%s: type=%d allocation=%zu; the stack, for addr2line:\n", fault,
                          (int)command_type_of(command_unwrap(entry->bytes)), number);
            backtrace_symbols_fd(shared->frames, shared->frame_count, STDERR_FILENO);
        }
    }
}

/* --- the files --- */

/* Reads the next command. Returns false at the end, which a killed server may have left torn. */
static bool read_entry(FILE *file, struct buffer *command, struct entry *entry)
{
    struct record_header header;

    if (fread(&header, sizeof(header), 1, file) != 1) {
        return false;
    }
    char *bytes = buffer_reserve(command, header.command_bytes);

    assert(bytes != NULL);
    entry->term = header.term;
    entry->index = header.index;
    entry->bytes = slice_from(bytes, header.command_bytes);
    return fread(bytes, header.command_bytes, 1, file) == 1;
}

static void replay(const char *path, struct outcome *shared, struct tally *tally)
{
    struct buffer command = {0};
    struct store *store;
    struct store_txn txn;
    struct entry entry = {.txn = &txn};
    struct command_result result;
    FILE *file = fopen(path, "re");
    int rc = store_open(&(struct store_options){.unlimited = true}, &store, NULL);

    assert(file != NULL);
    assert(rc == 0);
    while (read_entry(file, &command, &entry)) {
        store_write_begin(store, &txn);
        assert(store_ok(&txn));
        check_entry(&entry, shared, tally);
        rc = command_apply(&txn, entry.term, entry.index, entry.bytes, NULL, &result);
        assert(rc == 0);
        rc = store_write_commit(&txn);
        assert(rc == 0);
        store_changes_free(&txn);
    }
    store_close(store);
    buffer_deinit(&command);
    (void)fclose(file);
}

int main(int argc, char **argv)
{
    struct tally tally = {0};
    unsigned char digest[SHA256_DIGEST_LENGTH] = {0};
    void *frame;
    struct outcome *shared =
        mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

    assert(shared != MAP_FAILED);
    /* These libraries initialize themselves at their first call, which is not part of a command. */
    (void)backtrace(&frame, 1);
    (void)SHA256(digest, 0, digest);
    for (int i = 1; i < argc; i++) {
        replay(argv[i], shared, &tally);
    }
    (void)printf("commands=%zu errors=%zu aborts=%zu same=%zu faults=%zu\n", tally.commands,
                 tally.errors, tally.aborts, tally.same, tally.faults);
    /* Without any error, nothing was recorded, or the allocator has not been replaced. */
    return tally.faults == 0 && tally.errors > 0 ? 0 : 1;
}
