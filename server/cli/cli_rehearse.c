/* Runs a restore on a copy of the site, and compares the states before and after it. */

#include "server/cli/cli_rehearse.h"

#include "kv/kv.h"
#include "server/base/wall.h"
#include "server/cli/core/cli_client.h"

enum {
    NAMED_MAX = 5, /* Further records are only counted. */
    LABEL_COLUMNS = 16,
    CHUNK_BYTES = 256 * 1024,
    /* The store holds the old, the staged and the new records, in pages that are partly empty. */
    STORE_BYTES_FACTOR = 16,
    STORE_BYTES_MIN = 1024 * 1024 * 1024,
};

/* --- the restore --- */

static bool rehearse_commit(struct store_txn *txn, struct errmsg *err)
{
    const int rc = store_write_commit(txn);

    store_changes_free(txn);
    return rc == STORE_OK || errmsg_fail(err, "%s", store_strerror(rc));
}

static bool rehearse_load(struct store *store, struct archive *site, struct errmsg *err)
{
    struct store_txn txn;
    enum store_table table;
    struct slice key, value;
    int rc;

    store_write_begin(store, &txn);
    while ((rc = archive_record(site, &table, &key, &value, err)) == SNAPSHOT_OK) {
        store_put(&txn, table, key, value);
    }
    if (rc != SNAPSHOT_ENOTFOUND) {
        store_write_abort(&txn);
        return false;
    }
    return rehearse_commit(&txn, err);
}

/* `index` is the Raft index of the copy. */
static bool rehearse_restore(struct store *store, uint64_t index, struct archive *backup,
                             const struct restore_origin *origin, struct restore_options options,
                             struct errmsg *err)
{
    const struct session_stamp stamp = {0};
    const struct uuid id = {{1}};
    struct buffer chunk = {0};
    struct store_txn txn;
    bool kept_acls;
    int rc;

    store_write_begin(store, &txn);
    restore_begin(&txn, stamp, &id);
    while ((rc = archive_next(backup, &chunk, CHUNK_BYTES, err)) == SNAPSHOT_OK &&
           restore_add(&txn, stamp, &id, store_bytes(&txn, &chunk), err) == 0) {
        buffer_clear(&chunk);
    }
    buffer_deinit(&chunk);
    if (rc != SNAPSHOT_ENOTFOUND ||
        restore_finish(&txn, index + restore_index_offset(&txn) + 1, stamp, &id,
                       archive_record_count(backup), origin, options, &kept_acls, err) != 0) {
        store_write_abort(&txn);
        return false;
    }
    return rehearse_commit(&txn, err);
}

/* --- the comparison --- */

/* What is compared of a record. */
struct item {
    struct buffer name;    /* as it is printed */
    struct buffer content; /* without the indexes, which every restore changes */
};

/* A kind of record. `read` fills the empty `*out`, or returns false if the record has no effect. */
struct kind {
    const char *title;
    enum store_table table;
    char prefix[2];
    bool (*read)(struct slice key, struct slice value, struct item *out);
};

/* The holder of a lock is no part of the content, because the dry run lists the locks separately.
 */
static bool read_key(struct slice key, struct slice value, struct item *out)
{
    struct kv_entry entry;

    if (!kv_entry_decode(key, value, &entry)) {
        return false;
    }
    buffer_append_quoted(&out->name, key);
    buffer_put_u64(&out->content, entry.flags);
    buffer_append_slice(&out->content, entry.value);
    return true;
}

/* Moves the IDs of the links to `out`. Their names depend on the snapshot's format. */
static void take_links(struct buffer *out, struct strings *links)
{
    struct slice id, name;

    for (struct reader it = strings_begin(*links);
         strings_next(&it, &id) && strings_next(&it, &name);) {
        buffer_put_string(out, id);
    }
    *links = (struct strings){0};
}

/* A revoked token is stored as an expired one. The `name` of a token is its secret. */
static bool read_acl(struct slice key, struct slice value, struct item *out)
{
    struct acl_record record;

    (void)key;
    if (!acl_decode(value, &record) || acl_is_expired(record.expires_ms, wall_now_ms())) {
        return false;
    }
    if (record.kind == ACL_TOKEN) {
        buffer_append_quoted(&out->name, record.description);
        buffer_printf(&out->name, " (%.*s)", (int)record.id.size, record.id.data);
    } else {
        buffer_append_quoted(&out->name, record.name);
    }
    take_links(&out->content, &record.policies);
    take_links(&out->content, &record.roles);
    record.create_index = record.modify_index = 0;
    acl_encode(&out->content, &record);
    return true;
}

static bool item_read(struct store_txn *txn, const struct kind *kind, struct slice key,
                      struct item *out)
{
    struct slice value;

    buffer_clear(&out->name);
    buffer_clear(&out->content);
    return store_find(txn, kind->table, key, &value) && kind->read(key, value, out) &&
           store_require_memory(txn, !out->name.failed && !out->content.failed);
}

/* The records that a restore treats in one way. */
struct tally {
    const char *verb;
    size_t count;
    struct buffer lines;
};

static void tally_add(struct tally *tally, const struct item *item)
{
    if (tally->count++ < NAMED_MAX) {
        (void)cli_put_paragraph(&tally->lines, tally->verb, LABEL_COLUMNS,
                                buffer_slice(&item->name));
    }
}

/* Adds the records of `from` to `missing` if `to` lacks them, and to `changed`, which may be NULL,
 * if they differ there. */
static void tally_differences(const struct kind *kind, struct store_txn *from, struct store_txn *to,
                              struct tally *missing, struct tally *changed)
{
    struct item own = {0}, other = {0};
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, from, kind->table, slice_from_text(kind->prefix));
    while (store_scan_next(&scan, &key, &value)) {
        if (!item_read(from, kind, key, &own)) {
            continue;
        }
        if (!item_read(to, kind, key, &other)) {
            tally_add(missing, &own);
        } else if (changed != NULL &&
                   !slice_equal(buffer_slice(&own.content), buffer_slice(&other.content))) {
            tally_add(changed, &own);
        }
    }
    store_scan_end(&scan);
    buffer_deinit(&own.name);
    buffer_deinit(&own.content);
    buffer_deinit(&other.name);
    buffer_deinit(&other.content);
}

static void put_kind(struct buffer *out, const struct kind *kind, struct store_txn *before,
                     struct store_txn *after)
{
    struct tally deleted = {.verb = "Deleted: "}, changed = {.verb = "Changed: "};
    struct tally revived = {.verb = "Brought back: "};
    struct tally *const tallies[] = {&deleted, &changed, &revived};

    tally_differences(kind, before, after, &deleted, &changed);
    tally_differences(kind, after, before, &revived, NULL);
    buffer_printf(out, "%s: %zu would be deleted, %zu changed and %zu brought back.\n", kind->title,
                  deleted.count, changed.count, revived.count);
    for (size_t i = 0; i < ARRAY_COUNT(tallies); i++) {
        buffer_append_slice(out, store_bytes(before, &tallies[i]->lines));
        if (tallies[i]->count > NAMED_MAX) {
            buffer_printf(out, "%*sand %zu more\n", LABEL_COLUMNS, "",
                          tallies[i]->count - NAMED_MAX);
        }
        buffer_deinit(&tallies[i]->lines);
    }
}

static bool print_changes(struct store *store, struct store_txn *before, bool has_acls,
                          struct errmsg *err)
{
    static const struct kind kinds[] = {{"Keys", STORE_KV, "", read_key},
                                        {"Tokens", STORE_ACL, {ACL_TOKEN}, read_acl},
                                        {"Policies", STORE_ACL, {ACL_POLICY}, read_acl},
                                        {"Roles", STORE_ACL, {ACL_ROLE}, read_acl}};
    struct buffer out = {0};
    struct store_txn after;

    store_read_begin(store, &after);
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        if (has_acls || kinds[i].table != STORE_ACL) {
            put_kind(&out, &kinds[i], before, &after);
        }
    }
    store_require_memory(&after, !out.failed);
    const int rc = store_read_end(&after);
    const bool done = rc == STORE_OK && store_ok(before);

    if (done) {
        (void)cli_print_lines(buffer_slice(&out)); /* cli_run reports a failed output. */
    }
    buffer_deinit(&out);
    return done || errmsg_fail(err, "%s", store_strerror(rc != STORE_OK ? rc : before->failure));
}

bool cli_rehearse(struct archive *site, struct archive *backup, const struct restore_origin *origin,
                  struct restore_options options, struct errmsg *err)
{
    const uint64_t bytes = archive_meta(site)->bytes + archive_meta(backup)->bytes;
    const struct store_options size = {.bytes_max = STORE_BYTES_MIN + STORE_BYTES_FACTOR * bytes,
                                       .unlimited = true};
    const bool has_acls =
        archive_acls(site)->records.has_tokens || archive_acls(backup)->records.has_tokens;
    struct store_txn before = {0};
    struct store *store;

    if (store_open(&size, &store, err) != STORE_OK) {
        return false;
    }
    bool done = rehearse_load(store, site, err);

    store_read_begin(store, &before);
    done = done &&
           rehearse_restore(store, archive_meta(site)->index, backup, origin, options, err) &&
           print_changes(store, &before, has_acls, err);
    store_read_abort(&before); /* print_changes has checked it. */
    store_close(store);
    return done;
}
