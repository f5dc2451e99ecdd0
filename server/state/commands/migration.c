/* Storage of the migration record in STORE_SETTING. */

#include "server/state/commands/migration.h"

#include "server/state/commands/restore.h"
#include "server/state/tables/feature_level.h"

const char *migration_phase_name(enum migration_phase phase)
{
    static const char *const names[MIGRATION_PHASES] = {
        "none", "standby", "switching", "switched", "returning", "returned", "established"};

    return names[phase];
}

enum migration_phase migration_phase_parse(struct slice name)
{
    enum migration_phase phase = MIGRATION_NONE;

    while (phase < MIGRATION_PHASES &&
           !slice_equal(name, slice_from_text(migration_phase_name(phase)))) {
        phase++;
    }
    return phase;
}

bool migration_decode(struct slice value, struct migration_record *out)
{
    struct reader reader = reader_from(value);
    const uint8_t phase = reader_u8(&reader);
    const bool hidden = reader_u8(&reader) != 0;
    const uint64_t serial = reader_u64(&reader);

    if (!reader_done(&reader) || phase >= MIGRATION_PHASES) {
        return false;
    }
    *out = (struct migration_record){.phase = phase, .hidden = hidden, .serial = serial};
    return true;
}

struct migration_record migration_get(struct store_txn *txn)
{
    struct migration_record record = {.phase = MIGRATION_NONE};
    struct slice value;

    if (store_find(txn, STORE_SETTING, MIGRATION_KEY, &value)) {
        store_require(txn, migration_decode(value, &record));
    }
    return record;
}

bool migration_set(struct store_txn *txn, const struct migration_record *change)
{
    const struct migration_record before = migration_get(txn);
    const enum feature_level level = feature_level_get(txn);
    struct buffer record = {0};

    if (before.serial != change->serial) {
        return false;
    }
    buffer_put_u8(&record, (uint8_t)change->phase);
    buffer_put_u8(&record, before.serial == 0 ? change->hidden : before.hidden);
    buffer_put_u64(&record, before.serial + 1);
    store_put_buffer(txn, STORE_SETTING, MIGRATION_KEY, &record);
    store_note(txn, STORE_TOPIC_MIGRATION, SLICE_EMPTY);
    /* A server records MIGRATION_ESTABLISHED by itself, which must not disturb an operator. */
    if (change->phase == MIGRATION_ESTABLISHED) {
        return true;
    }
    /* A server also enters the standby by itself, when a restored catalog has led it to a Consul
     * server. No copy of a migration can be in progress before that. */
    if (level >= FEATURE_LEVEL_1_0 && change->phase == MIGRATION_STANDBY &&
        (before.phase == MIGRATION_NONE || before.phase == MIGRATION_ESTABLISHED)) {
        return true;
    }
    restore_abort(txn, NULL);
    return true;
}
