/* Computes and prints the record statistics of `snapshot inspect`, and lists a snapshot's locks. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/rune.h"
#include "server/cli/cli_inspect.h"
#include "server/cli/core/cli_client.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/snapshot/archive.h"
#include "session/session.h"

enum {
    /* bytes that a snapshot file uses to store the lengths of each record's key and value */
    INSPECT_RECORD_BYTES = 8,
    INSPECT_COLUMNS = 3,
    INSPECT_GAP_BYTES = 6, /* spaces between columns */
};

/* The record type that `snapshot inspect` reports for each store table, using Consul's name where
 * one exists. A `derived` table is a secondary index. Its records add to the type's size but not to
 * its count. */
static const struct {
    const char *name;
    bool derived;
} inspect_types[STORE_TABLE_COUNT] = {
    [STORE_INDEX] = {"Index", false},
    [STORE_KV] = {"KVS", false},
    [STORE_TOMBSTONE] = {"Tombstone", false},
    [STORE_LOCK_DELAY] = {"LockDelay", false},
    [STORE_SESSION] = {"Session", false},
    [STORE_SESSION_NODE] = {"Session", true},
    [STORE_SESSION_KEY] = {"Session", true},
    [STORE_NODE] = {"Register", false},
    [STORE_NODE_ID] = {"Register", true},
    [STORE_SERVICE] = {"Register", false},
    [STORE_SERVICE_NAME] = {"Register", true},
    [STORE_CHECK] = {"Register", false},
    [STORE_COORDINATE] = {"CoordinateBatchUpdate", false},
    [STORE_STAGED] = {"Staged", false},
    [STORE_SETTING] = {"Autopilot", false},
    [STORE_ACL] = {"ACL", false},
    [STORE_JOURNAL] = {"Journal", false},
    [STORE_PRIMARY] = {"Register", true},
    [STORE_QUERY] = {"PreparedQuery", false},
    [STORE_QUERY_NAME] = {"PreparedQuery", true},
    [STORE_CLAIM] = {"KVS", true},
    [STORE_SEQUENCE] = {"Index", true},
    [STORE_KEY_HISTORY] = {"KeyHistory", false},
    [STORE_KEY_HISTORY_SIZE] = {"KeyHistory", true},
};

/* --- totals by name --- */

struct inspect_sum {
    struct slice name; /* arbitrary bytes, set by sums_finish() */
    uint64_t bytes;
    uint64_t count;
};

struct inspect_sums {
    struct buffer list; /* array of struct inspect_sum */
    json_t *positions;  /* maps each name to its position in `list` */
    uint64_t bytes;     /* total over the whole list */
};

static size_t sums_count(const struct inspect_sums *sums)
{
    return sums->list.size / sizeof(struct inspect_sum);
}

static struct inspect_sum *sums_at(const struct inspect_sums *sums, size_t i)
{
    return (struct inspect_sum *)(void *)sums->list.data + i;
}

static void sums_deinit(struct inspect_sums *sums)
{
    json_decref(sums->positions);
    buffer_deinit(&sums->list);
}

/* Adds `bytes` and `count` to the total for `name`. Returns false if out of memory. */
static bool sums_add(struct inspect_sums *sums, struct slice name, uint64_t bytes, uint64_t count)
{
    json_t *position = json_object_getn(sums->positions, name.data, name.size);

    if (position == NULL) {
        position = json_integer((json_int_t)sums_count(sums));
        buffer_append(&sums->list, &(struct inspect_sum){0}, sizeof(struct inspect_sum));
        if (json_object_setn_new_nocheck(sums->positions, name.data, name.size, position) != 0 ||
            sums->list.failed) {
            return false;
        }
    }
    struct inspect_sum *sum = sums_at(sums, (size_t)json_integer_value(position));

    sum->bytes += bytes;
    sum->count += count;
    sums->bytes += bytes;
    return true;
}

/* Orders totals by descending size, then by name. */
static int sum_compare(const void *a, const void *b)
{
    const struct inspect_sum *left = a, *right = b;

    if (left->bytes != right->bytes) {
        return left->bytes > right->bytes ? -1 : 1;
    }
    return slice_compare(left->name, right->name);
}

/* Gives the totals their names, and sorts them for display. Nothing may be added afterwards. */
static void sums_finish(struct inspect_sums *sums)
{
    const char *name;
    size_t size;
    json_t *position;

    json_object_keylen_foreach(sums->positions, name, size, position)
    {
        sums_at(sums, (size_t)json_integer_value(position))->name = slice_from(name, size);
    }
    if (sums_count(sums) > 0) {
        qsort(sums->list.data, sums_count(sums), sizeof(struct inspect_sum), sum_compare);
    }
}

/* --- table output --- */

/* Appends a size in Consul's format, such as "0", "166B", "12.3KB" or "2KB". */
static void put_size(struct buffer *out, uint64_t bytes)
{
    static const char *const units[] = {"B", "KB", "MB", "GB", "TB"};
    double value = (double)bytes;
    size_t unit = 0;
    char text[32];

    while (value >= 1024 && unit + 1 < ARRAY_COUNT(units)) {
        value /= 1024;
        unit++;
    }
    (void)snprintf(text, sizeof(text), "%.1f", value);
    char *end = text + strlen(text) - 2;
    if (strcmp(end, ".0") == 0) {
        *end = '\0';
    }
    buffer_printf(out, "%s%s", text, bytes == 0 ? "" : units[unit]);
}

/* Appends a name with control characters escaped, because a key may contain any byte. */
static void put_name(struct buffer *out, struct slice name)
{
    for (size_t i = 0; i < name.size; i++) {
        const unsigned char c = (unsigned char)name.data[i];

        if (c < 0x20 || c == 0x7f) {
            buffer_printf(out, "\\x%02x", c);
        } else {
            buffer_append_char(out, (char)c);
        }
    }
}

/* Prints NUL-terminated cells as rows of INSPECT_COLUMNS aligned columns. The first pass measures
 * the columns, and the second prints them. */
static void print_table(struct slice cells)
{
    size_t widths[INSPECT_COLUMNS] = {0};

    for (int print = 0; print <= 1; print++) {
        const char *at = cells.data;

        for (size_t column = 0; at < cells.data + cells.size; column = (column + 1) % 3) {
            const struct slice cell = slice_from_text(at);
            const size_t width = rune_count(cell) + INSPECT_GAP_BYTES;

            if (print == 1) {
                cli_printf("%s%.*s%*s", column == 0 ? " " : "", (int)cell.size, cell.data,
                           (int)(widths[column] - rune_count(cell)), "");
                (void)fputs(column == INSPECT_COLUMNS - 1 ? "\n" : "", stdout);
            } else if (width > widths[column]) {
                widths[column] = width;
            }
            at += cell.size + 1;
        }
    }
}

static void put_cells(struct buffer *out, const char *a, const char *b, const char *c)
{
    cli_put_cell(out, a);
    cli_put_cell(out, b);
    cli_put_cell(out, c);
}

static bool print_sums(const char *title, const struct inspect_sums *sums)
{
    struct buffer cells = {0};

    put_cells(&cells, title, "Count", "Size");
    put_cells(&cells, "----", "----", "----");
    for (size_t i = 0; i < sums_count(sums); i++) {
        const struct inspect_sum *sum = sums_at(sums, i);

        put_name(&cells, sum->name);
        buffer_append_char(&cells, '\0');
        buffer_printf(&cells, "%" PRIu64, sum->count);
        buffer_append_char(&cells, '\0');
        put_size(&cells, sum->bytes);
        buffer_append_char(&cells, '\0');
    }
    put_cells(&cells, "----", "----", "----");
    cli_put_cell(&cells, "Total");
    cli_put_cell(&cells, "");
    put_size(&cells, sums->bytes);
    buffer_append_char(&cells, '\0');
    const bool whole = !cells.failed;

    if (whole) {
        print_table(buffer_slice(&cells));
    }
    buffer_deinit(&cells);
    return whole;
}

/* --- the report, as text or JSON --- */

struct inspect {
    const char *id;  /* the snapshot's ID, from meta.json in the archive */
    int64_t version; /* the snapshot's format version, from meta.json in the archive */
    struct inspect_sums types, keys;
};

static bool print_pretty(const struct archive *archive, const struct inspect *inspect, bool details)
{
    const struct snapshot_meta *meta = archive_meta(archive);

    cli_printf(" ID           %s\n Size         %" PRIu64 "\n Index        %" PRIu64
               "\n Term         %" PRIu64 "\n Version      %" PRId64 "\n",
               inspect->id, meta->bytes, meta->index, meta->term, inspect->version);
    if (meta->written_by.level != 0) {
        cli_printf(" Written by   Proconsul %s at feature level %d\n", meta->written_by.version,
                   meta->written_by.level);
    }
    cli_printf("\n");
    if (!print_sums("Type", &inspect->types)) {
        return false;
    }
    if (details) {
        cli_printf("\n");
        return print_sums("Key Name", &inspect->keys);
    }
    return true;
}

static void put_json_sums(struct buffer *out, const struct inspect_sums *sums)
{
    buffer_append_char(out, '[');
    for (size_t i = 0; i < sums_count(sums); i++) {
        const struct inspect_sum *sum = sums_at(sums, i);

        json_open(out, '{');
        json_member_string(out, "Name", sum->name);
        json_member_u64(out, "Sum", sum->bytes);
        json_member_u64(out, "Count", sum->count);
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
}

static bool print_json(const struct archive *archive, const struct inspect *inspect)
{
    const struct snapshot_meta *meta = archive_meta(archive);
    struct buffer json = {0}, out = {0};

    buffer_append_char(&json, '{');
    json_member_open(&json, "Meta", '{');
    json_member_text(&json, "ID", inspect->id);
    json_member_u64(&json, "Size", meta->bytes);
    json_member_u64(&json, "Index", meta->index);
    json_member_u64(&json, "Term", meta->term);
    json_member_i64(&json, "Version", inspect->version);
    if (meta->written_by.level != 0) {
        json_member_text(&json, "ProconsulVersion", meta->written_by.version);
        json_member_u64(&json, "FeatureLevel", meta->written_by.level);
    }
    buffer_append_char(&json, '}');
    json_member(&json, "Stats");
    put_json_sums(&json, &inspect->types);
    json_member(&json, "StatsKV");
    if (sums_count(&inspect->keys) > 0) {
        put_json_sums(&json, &inspect->keys);
    } else {
        buffer_append_text(&json, "null");
    }
    json_member_u64(&json, "TotalSize", inspect->types.bytes);
    json_member_u64(&json, "TotalSizeKV", inspect->keys.bytes);
    buffer_append_char(&json, '}');
    json_indent_by(&out, buffer_slice(&json), 3);
    const bool whole = !json.failed && !out.failed;

    if (whole) {
        (void)cli_print_lines(buffer_slice(&out));
    }
    buffer_deinit(&json);
    buffer_deinit(&out);
    return whole;
}

/* --- reading the archive --- */

/* Returns the first `depth` slash-separated segments of the key. */
static struct slice key_group(struct slice key, size_t depth)
{
    size_t slashes = 0;

    for (size_t i = 0; i < key.size && depth > 0; i++) {
        slashes += key.data[i] == '/' ? 1 : 0;
        if (slashes == depth) {
            return slice_from(key.data, i);
        }
    }
    return depth > 0 ? key : SLICE_EMPTY;
}

static int inspect_read(struct archive *archive, const struct cli_inspect_options *options,
                        struct inspect *inspect, struct errmsg *err)
{
    const struct slice wanted = slice_from_text(options->key_prefix);
    enum store_table table;
    struct slice key, value;
    int rc;

    while ((rc = archive_record(archive, &table, &key, &value, err)) == SNAPSHOT_OK) {
        const uint64_t bytes = key.size + value.size + INSPECT_RECORD_BYTES;
        bool added = sums_add(&inspect->types, slice_from_text(inspect_types[table].name), bytes,
                              inspect_types[table].derived ? 0 : 1);

        if (options->details && table == STORE_KV && slice_starts_with(key, wanted)) {
            added = added && sums_add(&inspect->keys, key_group(key, options->depth), bytes, 1);
        }
        if (!added) {
            return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
        }
    }
    sums_finish(&inspect->types);
    sums_finish(&inspect->keys);
    return rc == SNAPSHOT_ENOTFOUND ? SNAPSHOT_OK : rc;
}

bool cli_inspect(struct archive *archive, const struct cli_inspect_options *options)
{
    const struct slice text = archive_description(archive);
    json_t *root = json_loadb(text.data, text.size, 0, NULL);
    struct inspect inspect = {
        .id = json_get_text(root, "ID"),
        .version = json_integer_value(json_object_get(root, "Version")),
        .types.positions = json_object(),
        .keys.positions = json_object(),
    };
    struct errmsg err = {"out of memory"};
    bool done = inspect_read(archive, options, &inspect, &err) == SNAPSHOT_OK;

    if (done) {
        done = options->json ? print_json(archive, &inspect)
                             : print_pretty(archive, &inspect, options->details);
    }
    if (!done) {
        cli_fprintf(stderr, "Error extracting snapshot data: %s\n", err.text);
    }
    sums_deinit(&inspect.types);
    sums_deinit(&inspect.keys);
    json_decref(root);
    return done;
}

/* --- locks --- */

/* Examines one snapshot record. For a locked key, adds an entry to `locks` that maps the key to its
 * session ID. For a session, adds an entry to `sessions` that maps its ID to a description. Ignores
 * other records. Returns false if memory runs out. */
static bool locks_add(json_t *locks, json_t *sessions, enum store_table table, struct slice key,
                      struct slice value)
{
    char id[UUID_TEXT_BYTES + 1];
    struct kv_entry entry;
    struct session session;
    struct buffer text = {0};
    bool added = true;

    if (table == STORE_KV && kv_entry_decode(key, value, &entry) && !uuid_is_zero(&entry.session)) {
        uuid_format(&entry.session, id);
        put_name(&text, key);
        buffer_append_char(&text, '\0');
        added = !text.failed && json_object_set_new_nocheck(locks, text.data, json_string(id)) == 0;
    } else if (table == STORE_SESSION && session_decode(value, &session)) {
        uuid_format(&session.id, id);
        put_name(&text, session.name.size > 0 ? session.name : SLICE_LITERAL("session"));
        buffer_append_text(&text, " on ");
        put_name(&text, session.node);
        buffer_printf(&text, " (%.8s)", id);
        added = !text.failed &&
                json_object_set_new(sessions, id, json_stringn_nocheck(text.data, text.size)) == 0;
    }
    buffer_deinit(&text);
    return added;
}

/* Adds a KV record to the contents if it may be Patroni's. Returns false if memory runs out. */
static bool contents_add_key(struct cli_contents *contents, struct slice key, struct slice value)
{
    struct kv_entry entry;
    struct slice prefix, suffix;
    struct buffer text = {0};

    if (!patroni_key_split(key, &prefix, &suffix) || !kv_entry_decode(key, value, &entry)) {
        return true;
    }
    put_name(&text, prefix);
    buffer_append_char(&text, '\0');
    const size_t name_at = text.size + strlen("/");

    put_name(&text, suffix);
    buffer_append_char(&text, '\0');
    bool added = !text.failed;

    if (added && json_object_get(contents->keys, text.data) == NULL) {
        added = json_object_set_new_nocheck(contents->keys, text.data, json_object()) == 0;
    }
    if (added && patroni_initializes(&entry, &prefix)) {
        added = json_object_set_nocheck(contents->clusters, text.data, json_null()) == 0;
    }
    added = added && json_object_set_new_nocheck(
                         json_object_get(contents->keys, text.data), text.data + name_at,
                         json_stringn_nocheck(entry.value.data, entry.value.size)) == 0;
    buffer_deinit(&text);
    return added;
}

bool cli_contents_read(struct archive *archive, struct cli_contents *out, struct errmsg *err)
{
    json_t *locks = json_object(), *sessions = json_object();
    enum store_table table;
    struct slice key, value;
    int rc;

    *out = (struct cli_contents){.locks = locks,
                                 .keys = json_object(),
                                 .clusters = json_object(),
                                 .site = *archive_site(archive),
                                 .has_tokens = archive_acls(archive)->records.has_tokens};
    while ((rc = archive_record(archive, &table, &key, &value, err)) == SNAPSHOT_OK) {
        if (!locks_add(locks, sessions, table, key, value) ||
            (table == STORE_KV && !contents_add_key(out, key, value))) {
            rc = errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
            break;
        }
    }
    for (void *at = json_object_iter(locks); at != NULL; at = json_object_iter_next(locks, at)) {
        json_t *holder = json_object_get(sessions, json_string_value(json_object_iter_value(at)));

        if (holder != NULL) {
            (void)json_object_iter_set(locks, at, holder); /* It fails only for NULL arguments. */
        }
    }
    json_decref(sessions);
    return rc == SNAPSHOT_ENOTFOUND;
}

void cli_contents_deinit(struct cli_contents *contents)
{
    json_decref(contents->locks);
    json_decref(contents->keys);
    json_decref(contents->clusters);
}
