/* Usage: explain_replay LEADER-KEY < JOURNAL
 *
 * Prints the history of a cluster as `proconsul explain -format=json` would an hour after the last
 * entry. JOURNAL is a response of /v1/operator/journal. The catalog is empty. */

#include <stdio.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain.h"

/* Returns the position of the member `name` among `names`, or 0. */
static int number_of(const json_t *object, const char *name, const char *const *names, int count)
{
    for (int i = 0; i < count; i++) {
        if (slice_equal(json_get_slice(object, name), slice_from_text(names[i]))) {
            return i;
        }
    }
    return 0;
}

static uint64_t time_of(const json_t *object, const char *name)
{
    uint64_t ms;

    return wall_parse(json_get_slice(object, name), &ms) ? ms : 0;
}

static struct journal_entry entry_of(const json_t *object)
{
    struct journal_entry entry = {
        .kind = (enum journal_kind)number_of(object, "Kind", journal_kind_names, JOURNAL_KINDS),
        .cause =
            (enum journal_cause)number_of(object, "Cause", journal_cause_names, JOURNAL_CAUSES),
        .index = json_get_u64(object, "Index"),
        .time_ms = time_of(object, "Time"),
        .since_ms = time_of(object, "Since")};

    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        entry.text[field] = json_get_slice(object, journal_field_names[field]);
    }
    return entry;
}

int main(int argc, char **argv)
{
    json_t *journal = json_loadf(stdin, 0, NULL);
    const struct caller anyone = {.unrestricted = true};
    struct buffer out = {0};
    struct store *store;
    struct store_txn txn;
    struct errmsg err;
    uint64_t last_ms = 0;

    if (argc != 2 || !json_is_array(journal) ||
        store_open(&(struct store_options){0}, &store, &err) != STORE_OK) {
        (void)fputs("usage: explain_replay LEADER-KEY < JOURNAL\n", stderr);
        return 2;
    }
    store_write_begin(store, &txn);
    for (size_t i = 0; i < json_array_size(journal); i++) {
        const struct journal_entry entry = entry_of(json_array_get(journal, i));

        journal_append(&txn, &entry);
        last_ms = entry.time_ms;
    }
    struct explain *explain =
        explain_begin(&(struct explain_question){.target = JOURNAL_KEY,
                                                 .name = slice_from_text(argv[1]),
                                                 .caller = &anyone,
                                                 .now_ms = last_ms + UINT64_C(3600) * 1000,
                                                 .of_cluster = true});

    while (!explain_step(explain, &txn, &out, &(uint64_t){0})) {
    }
    const bool failed =
        store_write_commit(&txn) != STORE_OK || fwrite(out.data, 1, out.size, stdout) < out.size;

    store_changes_free(&txn);
    explain_free(explain);
    buffer_deinit(&out);
    json_decref(journal);
    store_close(store);
    return failed;
}
