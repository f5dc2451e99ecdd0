/* Fuzzes the snapshot file reader. A snapshot must either load successfully or be rejected with an
 * error message. A loaded state must survive being written and loaded again. If the first byte is
 * even, the checksums are repaired first, so that the input gets past the checksum comparison. */

#include <assert.h>
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/catalog/catalog.h"
#include "server/base/log.h"
#include "server/state/snapshot/snapshot_internal.h"
#include "server/state/tables/derived.h"
#include "server/state/tables/feature_level.h"
#include "tests/fuzz/snapshot_repair.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_BYTES_MAX = 64 * 1024, FUZZ_STORE_BYTES = 64 << 20 };

static const struct snapshot_meta fuzz_name = {.term = 1, .index = 1};

static struct {
    char path[64];
    struct snapshot_dir *dir;
    struct store *store;
} fuzz;

static void fuzz_remove(void)
{
    char path[512];
    DIR *dir = opendir(fuzz.path);

    for (struct dirent *entry; dir != NULL && (entry = readdir(dir)) != NULL;) {
        (void)snprintf(path, sizeof(path), "%s/%s", fuzz.path, entry->d_name);
        (void)unlink(path); /* This fails harmlessly for "." and "..". */
    }
    if (dir != NULL) {
        (void)closedir(dir);
    }
    (void)rmdir(fuzz.path);
}

static int fuzz_sync(void *context, int fd)
{
    (void)context;
    (void)fd;
    return 0; /* Skip the sync for speed. */
}

static void fuzz_open(void)
{
    static struct wal_files ops;
    const struct store_options options = {.bytes_max = FUZZ_STORE_BYTES, .derive = derived_tables};
    struct errmsg err = {""};

    (void)snprintf(fuzz.path, sizeof(fuzz.path), "/dev/shm/fuzz_snapshot.%d", (int)getpid());
    ops = wal_files_default;
    ops.fsync = fuzz_sync;
    ops.dir_sync = fuzz_sync;
    log_level_set(LOG_ERROR);
    int rc = snapshot_dir_open_with(fuzz.path, &ops, &fuzz.dir, &err);
    assert(rc == SNAPSHOT_OK);
    rc = store_open(&options, &fuzz.store, &err);
    assert(rc == STORE_OK);
    (void)atexit(fuzz_remove);
}

static void fuzz_file(const uint8_t *bytes, size_t size)
{
    char name[SNAPSHOT_NAME_BYTES_MAX];

    snapshot_name(&fuzz_name, SNAPSHOT_NAME_WHOLE, name);
    const int fd = openat(fuzz.dir->fd, name, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    assert(fd >= 0);
    const ssize_t written = write(fd, bytes, size);
    assert(written == (ssize_t)size);
    (void)close(fd);
}

static uint64_t fuzz_checksum(void)
{
    struct store_txn txn;

    store_read_begin(fuzz.store, &txn);
    const uint64_t checksum = store_checksum(&txn);
    const int rc = store_read_end(&txn);

    assert(rc == STORE_OK);
    return checksum;
}

/* A snapshot takes its level from the state, in which the fuzzer may have put any record. */
static bool fuzz_level_is_supported(void)
{
    struct store_txn txn;

    store_read_begin(fuzz.store, &txn);
    assert(store_ok(&txn));
    const enum feature_level level = feature_level_get(&txn);

    return store_read_end(&txn) == STORE_OK && level <= FEATURE_LEVEL_MAX;
}

/* Gives the fuzzed snapshot file the name that matches its metadata, and tries to load it. If that
 * succeeds, writes the state as a new snapshot and checks that loading it gives the same state. */
static void fuzz_use(const struct snapshot_meta *meta)
{
    char from[SNAPSHOT_NAME_BYTES_MAX];
    char to[SNAPSHOT_NAME_BYTES_MAX];
    struct snapshot_meta again;
    struct errmsg err = {""};

    snapshot_name(&fuzz_name, SNAPSHOT_NAME_WHOLE, from);
    snapshot_name(meta, SNAPSHOT_NAME_WHOLE, to);
    int rc = snapshot_dir_publish(fuzz.dir, from, to, &err);
    assert(rc == SNAPSHOT_OK);
    const uint64_t before = fuzz_checksum();
    rc = snapshot_load(fuzz.dir, meta, fuzz.store, NULL, &err);
    const uint64_t loaded = fuzz_checksum();
    if (rc != SNAPSHOT_OK) {
        assert(err.text[0] != '\0');
        assert(loaded == before);
    } else if (fuzz_level_is_supported()) {
        assert(meta->written_by.level <= FEATURE_LEVEL_MAX);
        rc = snapshot_write(fuzz.dir, fuzz.store, &meta->configuration, NULL, &again, &err);
        assert(rc == SNAPSHOT_OK);
        assert(again.index == meta->index);
        rc = snapshot_load(fuzz.dir, &again, fuzz.store, NULL, &err);
        assert(rc == SNAPSHOT_OK);
        assert(fuzz_checksum() == loaded);
    }
    (void)snapshot_dir_remove(fuzz.dir, to, &err);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char name[SNAPSHOT_NAME_BYTES_MAX];
    struct snapshot_reader reader;
    struct errmsg err = {""};

    if (size < 1 || size > FUZZ_BYTES_MAX) {
        return 0;
    }
    if (fuzz.dir == NULL) {
        fuzz_open();
    }
    uint8_t *bytes = malloc(size);
    assert(bytes != NULL);
    memcpy(bytes, data + 1, size - 1);
    if ((data[0] & 1) == 0) {
        fuzz_repair(&fuzz.dir->crc32c, bytes, size - 1);
    }
    fuzz_file(bytes, size - 1);
    free(bytes);
    snapshot_name(&fuzz_name, SNAPSHOT_NAME_WHOLE, name);
    const int rc = snapshot_reader_open(&reader, fuzz.dir, name, NULL, &err);
    if (rc != SNAPSHOT_OK) {
        assert(err.text[0] != '\0');
        return 0;
    }
    const struct snapshot_meta meta = reader.meta;
    snapshot_reader_close(&reader);
    fuzz_use(&meta);
    return 0;
}
