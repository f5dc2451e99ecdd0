#ifndef TESTS_COMPATIBILITY_REPLAY_H
#define TESTS_COMPATIBILITY_REPLAY_H

/* Applies recorded logs to empty stores, and computes the outcome of each command. outcomes.c does
 * that with the code of a release, and test_state_releases.c with the current code.
 *
 * A file of logs is a sequence of entries: a u64 term, a u64 index and a string with the command.
 * An entry with the index 0 begins a log, and its string says where the log was recorded.
 *
 * A change to this file must not change any outcome, because the recorded ones are permanent. */

#include <assert.h>
#include <zlib.h>

#include "server/state/commands/command_internal.h"
#include "server/state/tables/feature_level.h"

struct replay {
    struct reader entries;
    enum feature_level level;      /* Each log runs at this level, */
    enum feature_level last_level; /* and rises to this one after its last entry. */
    struct store *store;
    struct store_txn txn;
    bool in_log;
    struct buffer rewritten;

    /* These members describe the last command. */
    struct slice source;
    uint64_t term, index;
    struct command command;
    uint32_t state_crc;
    bool changed_state;
    /* A checksum of the result and the state. It can be short, because a difference in the state
     * also shows in the following commands. */
    uint16_t outcome;
};

/* Appends the content of a gzip file to `out`. Returns false if the file cannot be read. */
static inline bool replay_read_file(const char *path, struct buffer *out)
{
    gzFile file = gzopen(path, "rb");
    char chunk[4096];
    int size;

    if (file == NULL) {
        return false;
    }
    while ((size = gzread(file, chunk, sizeof(chunk))) > 0) {
        buffer_append(out, chunk, (size_t)size);
    }
    return gzclose(file) == Z_OK && size == 0 && !out->failed;
}

/* Unlike store_checksum, this does not change when a later release adds an empty table. */
static inline uint32_t replay_state_crc(struct store_txn *txn)
{
    struct buffer records = {0};

    for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;
        int rc = store_scan_begin(&scan, txn, (enum store_table)table, SLICE_EMPTY);

        while (rc == 0 && (rc = store_scan_next(&scan, &key, &value)) == 0) {
            buffer_put_u8(&records, (uint8_t)table);
            buffer_put_string(&records, key);
            buffer_put_string(&records, value);
        }
        store_scan_end(&scan);
        assert(rc == STORE_ENOTFOUND);
    }
    assert(!records.failed);
    const uint32_t crc = (uint32_t)crc32_z(0, (const Bytef *)records.data, records.size);

    buffer_deinit(&records);
    return crc;
}

/* The outcome omits the text of an error, because a release may reword it. */
static inline void replay_apply(struct replay *replay, struct slice bytes, enum feature_level level)
{
    struct command_result result = {0};
    const uint32_t crc_before = replay->state_crc;
    /* A leader refuses a command that needs a higher level than the site has. */
    bool applied = command_decode(bytes, &replay->command) && command_feature_level(bytes) <= level;

    if (applied) {
        applied =
            command_apply(&replay->txn, replay->term, replay->index, bytes, NULL, &result) == 0;
    }
    const Bytef facts[] = {applied, (Bytef)result.status, result.ok, result.unfinished};

    replay->state_crc = replay_state_crc(&replay->txn);
    replay->changed_state = replay->state_crc != crc_before;
    replay->outcome = (uint16_t)crc32_z(replay->state_crc, facts, sizeof(facts));
}

static inline void replay_set_level(struct replay *replay, enum feature_level level,
                                    uint64_t limit_bytes)
{
    buffer_clear(&replay->rewritten);
    if (limit_bytes == 0) {
        command_encode_feature_level(&replay->rewritten, level);
    } else {
        command_encode_state_limit(&replay->rewritten, level, limit_bytes);
    }
    replay_apply(replay, buffer_slice(&replay->rewritten), level);
}

static inline void replay_begin_log(struct replay *replay, struct slice source)
{
    int rc = store_write_begin(replay->store, &replay->txn);

    assert(rc == 0);
    rc = feature_level_raise(&replay->txn, replay->level);
    assert(rc == 0);
    replay->state_crc = replay_state_crc(&replay->txn);
    replay->source = source;
    replay->in_log = true;
}

static inline void replay_end_log(struct replay *replay)
{
    replay->index++;
    replay_set_level(replay, replay->last_level, 0);
    store_write_abort(&replay->txn);
    replay->in_log = false;
}

/* Borrows `logs` until replay_close. */
static inline void replay_open(struct replay *replay, struct slice logs, enum feature_level level,
                               enum feature_level last_level)
{
    const struct store_options options = {.bytes_max = 256 << 20, .unlimited = true};

    *replay =
        (struct replay){.entries = reader_from(logs), .level = level, .last_level = last_level};
    const int rc = store_open(&options, &replay->store, NULL);

    assert(rc == 0);
}

/* Applies the next command. Returns false if none is left. */
static inline bool replay_next(struct replay *replay)
{
    if (!replay->in_log) {
        if (reader_done(&replay->entries)) {
            return false;
        }
        (void)reader_bytes(&replay->entries, 2 * sizeof(uint64_t));
        replay_begin_log(replay, reader_string(&replay->entries));
        assert(!replay->entries.failed);
    }
    struct reader rest = replay->entries;
    const uint64_t term = reader_u64(&rest);
    const uint64_t index = reader_u64(&rest);
    const struct slice bytes = reader_string(&rest);
    struct command command;

    if (rest.failed || index == 0) {
        replay_end_log(replay);
        return true;
    }
    replay->entries = rest;
    replay->term = term;
    replay->index = index;
    if (command_decode(bytes, &command) && command.type == COMMAND_FEATURE_LEVEL &&
        command.feature_level > replay->level) {
        /* A leader with feature_level_max would have written this command instead. */
        replay_set_level(replay, replay->level, command.state_limit_bytes);
    } else {
        replay_apply(replay, bytes, replay->level);
    }
    return true;
}

/* Call this after replay_next has returned false. */
static inline void replay_close(struct replay *replay)
{
    store_close(replay->store);
    buffer_deinit(&replay->rewritten);
}

#endif
