/* A library that store_faults.py preloads into an agent to fail LMDB's operations in read
 * transactions. The test controls it through the file STORE_SHIM_FILE, which both have mapped.
 *
 * Timers read the store too, on the thread that serves requests. Operations are therefore counted
 * for each reader separately. A reader is the call path that began the transaction. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <execinfo.h>
#include <fcntl.h>
#include <lmdb.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

enum {
    READERS_MAX = 64,
    TRANSACTIONS_MAX = 1024,
    STACK_FRAMES = 12,
    /* The frames of this library, and the one that chooses between beginning and renewing. */
    SKIPPED_FRAMES = 3,
    READER_FRAMES = 7,
};

enum mode {
    MODE_OFF,
    MODE_ONE,     /* Counts operations, and fails the one that `reader` and `number` select. */
    MODE_ALL,     /* No transaction can begin. */
    MODE_LOOKUPS, /* Transactions begin, and all their operations fail. */
};

/* store_faults.py has the same layout. */
struct control {
    uint32_t mode;
    uint32_t reader;
    uint32_t number;
    uint32_t failures;
    uint32_t stack[STACK_FRAMES]; /* The offsets of the failed operation's callers. */
    struct {
        uint32_t reader;
        uint32_t operations;
    } counts[READERS_MAX];
};

static volatile struct control *control;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
/* The read transactions that exist. */
static struct {
    MDB_txn *txn;
    uint32_t reader;
} transactions[TRANSACTIONS_MAX];
static size_t transaction_count;

/* Declares `real`, which is LMDB's own function of this name. */
#define REAL(name)                                                                                 \
    static __typeof__(name) *real;                                                                 \
    if (real == NULL) {                                                                            \
        real = (__typeof__(name) *)dlsym(RTLD_NEXT, #name);                                        \
    }

__attribute__((constructor)) static void start(void)
{
    const int file = open(getenv("STORE_SHIM_FILE"), O_RDWR);
    void *frame;

    control = mmap(NULL, sizeof(*control), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) {
        abort();
    }
    close(file);
    backtrace(&frame, 1); /* The first call loads a library. */
}

__attribute__((noinline)) static uint32_t identify_reader(void)
{
    void *frames[SKIPPED_FRAMES + READER_FRAMES];
    const int count = backtrace(frames, SKIPPED_FRAMES + READER_FRAMES);
    uint32_t hash = 0;

    for (int i = SKIPPED_FRAMES; i < count; i++) {
        hash = hash * 1000003 + (uint32_t)(uintptr_t)frames[i];
    }
    return hash << 1 | 1;
}

static void record_stack(void)
{
    void *frames[2 * STACK_FRAMES];
    const int count = backtrace(frames, 2 * STACK_FRAMES);
    Dl_info own, info;
    size_t used = 0;

    dladdr(&lock, &own);
    for (int i = 0; i < count && used < STACK_FRAMES; i++) {
        if (dladdr(frames[i], &info) != 0 && info.dli_fbase != own.dli_fbase) {
            control->stack[used++] = (uint32_t)((char *)frames[i] - (char *)info.dli_fbase) - 1;
        }
    }
}

/* Returns the index of `txn` in `transactions`, or transaction_count. The caller has the lock. */
static size_t find(const MDB_txn *txn)
{
    size_t i = 0;

    while (i < transaction_count && transactions[i].txn != txn) {
        i++;
    }
    return i;
}

/* Sets the reader of a transaction. A reader of 0 removes the transaction. */
static void set_reader(MDB_txn *txn, uint32_t reader)
{
    pthread_mutex_lock(&lock);
    const size_t i = find(txn);

    if (i < transaction_count) {
        transactions[i] = transactions[--transaction_count];
    }
    if (reader != 0 && transaction_count < TRANSACTIONS_MAX) {
        transactions[transaction_count].txn = txn;
        transactions[transaction_count++].reader = reader;
    }
    pthread_mutex_unlock(&lock);
}

/* Counts an operation, and returns its number. The caller has the lock. */
static uint32_t count_operation(uint32_t reader)
{
    for (size_t i = 0; i < READERS_MAX; i++) {
        if (control->counts[i].reader == 0 || control->counts[i].reader == reader) {
            control->counts[i].reader = reader;
            return ++control->counts[i].operations;
        }
    }
    return 0;
}

static bool reader_fails(uint32_t reader, bool begins)
{
    pthread_mutex_lock(&lock);
    const uint32_t mode = control->mode;
    bool fails = mode == MODE_ALL || (mode == MODE_LOOKUPS && !begins);

    if (mode == MODE_ONE && count_operation(reader) == control->number &&
        reader == control->reader) {
        record_stack();
        fails = true;
    }
    if (fails) {
        control->failures++;
    }
    pthread_mutex_unlock(&lock);
    return fails;
}

static bool operation_fails(const MDB_txn *txn)
{
    uint32_t reader = 0;

    pthread_mutex_lock(&lock);
    const size_t i = find(txn);

    if (i < transaction_count) {
        reader = transactions[i].reader;
    }
    pthread_mutex_unlock(&lock);
    return reader != 0 && reader_fails(reader, false);
}

int mdb_txn_begin(MDB_env *env, MDB_txn *parent, unsigned flags, MDB_txn **txn)
{
    REAL(mdb_txn_begin)
    uint32_t reader = 0;

    if ((flags & MDB_RDONLY) != 0) {
        reader = identify_reader();
        if (reader_fails(reader, true)) {
            return EIO;
        }
    }
    const int rc = real(env, parent, flags, txn);

    if (rc == 0) {
        set_reader(*txn, reader);
    }
    return rc;
}

int mdb_txn_renew(MDB_txn *txn)
{
    REAL(mdb_txn_renew)
    const uint32_t reader = identify_reader();

    set_reader(txn, reader);
    return reader_fails(reader, true) ? EIO : real(txn);
}

void mdb_txn_abort(MDB_txn *txn)
{
    REAL(mdb_txn_abort)
    set_reader(txn, 0);
    real(txn);
}

int mdb_get(MDB_txn *txn, MDB_dbi dbi, MDB_val *key, MDB_val *value)
{
    REAL(mdb_get)
    return operation_fails(txn) ? EIO : real(txn, dbi, key, value);
}

int mdb_stat(MDB_txn *txn, MDB_dbi dbi, MDB_stat *stat)
{
    REAL(mdb_stat)
    return operation_fails(txn) ? EIO : real(txn, dbi, stat);
}

int mdb_cursor_open(MDB_txn *txn, MDB_dbi dbi, MDB_cursor **cursor)
{
    REAL(mdb_cursor_open)
    return operation_fails(txn) ? EIO : real(txn, dbi, cursor);
}

int mdb_cursor_renew(MDB_txn *txn, MDB_cursor *cursor)
{
    REAL(mdb_cursor_renew)
    return operation_fails(txn) ? EIO : real(txn, cursor);
}

int mdb_cursor_get(MDB_cursor *cursor, MDB_val *key, MDB_val *value, MDB_cursor_op op)
{
    REAL(mdb_cursor_get)
    return operation_fails(mdb_cursor_txn(cursor)) ? EIO : real(cursor, key, value, op);
}
