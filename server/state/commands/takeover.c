/* Storage of the migration record in STORE_SETTING. */

#include "server/state/commands/takeover.h"

#include "server/state/commands/restore.h"

#define TAKEOVER_KEY SLICE_LITERAL("takeover")

const char *takeover_phase_name(enum takeover_phase phase)
{
    static const char *const names[TAKEOVER_PHASES] = {
        "none", "standby", "switching", "switched", "returning", "returned", "established"};

    return names[phase];
}

enum takeover_phase takeover_phase_parse(struct slice name)
{
    enum takeover_phase phase = TAKEOVER_NONE;

    while (phase < TAKEOVER_PHASES &&
           !slice_equal(name, slice_from_text(takeover_phase_name(phase)))) {
        phase++;
    }
    return phase;
}

int takeover_get(struct store_txn *txn, struct takeover *out)
{
    struct slice value;
    const int rc = store_get(txn, STORE_SETTING, TAKEOVER_KEY, &value);

    if (rc == STORE_ENOTFOUND) {
        *out = (struct takeover){.phase = TAKEOVER_NONE};
        return STORE_OK;
    }
    if (rc != STORE_OK) {
        return rc;
    }
    struct reader reader = reader_from(value);
    const uint8_t phase = reader_u8(&reader);
    const bool hidden = reader_u8(&reader) != 0;
    const uint64_t serial = reader_u64(&reader);

    if (!reader_done(&reader) || phase >= TAKEOVER_PHASES) {
        return STORE_ECORRUPT;
    }
    *out = (struct takeover){.phase = phase, .hidden = hidden, .serial = serial};
    return STORE_OK;
}

int takeover_set(struct store_txn *txn, const struct takeover *change, bool *done)
{
    struct takeover before = {0};
    struct buffer record = {0};
    int rc = takeover_get(txn, &before);

    *done = rc == STORE_OK && before.serial == change->serial;
    if (!*done) {
        return rc;
    }
    buffer_put_u8(&record, (uint8_t)change->phase);
    buffer_put_u8(&record, before.serial == 0 ? change->hidden : before.hidden);
    buffer_put_u64(&record, before.serial + 1);
    rc = store_put_buffer(txn, STORE_SETTING, TAKEOVER_KEY, &record);
    store_note(txn, STORE_TOPIC_TAKEOVER, SLICE_EMPTY);
    /* A server records TAKEOVER_ESTABLISHED by itself, which must not disturb an operator. */
    return rc != STORE_OK || change->phase == TAKEOVER_ESTABLISHED ? rc : restore_abort(txn, NULL);
}
