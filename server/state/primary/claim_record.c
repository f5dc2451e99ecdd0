/* Stores the claims of Patroni members. A record's key is the state, the size and text of the
 * cluster's prefix, and the member's name. Its value is the time, the node, the address, and the
 * tenure unless that is 0. In a cluster's own record, the flag `single` takes the place of the
 * time. */

#include "server/state/primary/claim_record.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"

enum {
    CLAIM_KEY_HEAD_BYTES = 3,
    DIRECTORY_DEPTH_MAX = 8, /* Deeper directories of keys are not told apart. */
};

struct slice claim_key(struct primary_key *key, enum claim_state state, struct slice prefix,
                       struct slice member)
{
    key->data[0] = CLAIM_NONE;
    key->size = 1;
    if (prefix.size + member.size <= PRIMARY_KEY_BYTES_MAX) {
        key->data[0] = (char)state;
        key->data[1] = (char)prefix.size;
        key->data[2] = (char)(prefix.size >> 8);
        memcpy(key->data + CLAIM_KEY_HEAD_BYTES, prefix.data, prefix.size);
        memcpy(key->data + CLAIM_KEY_HEAD_BYTES + prefix.size, member.data, member.size);
        /* Without a prefix, the key is the start of all records in this state. */
        if (prefix.size > 0) {
            key->size = CLAIM_KEY_HEAD_BYTES + prefix.size + member.size;
        }
    }
    return slice_from(key->data, key->size);
}

static void claim_encode(struct buffer *out, const struct claim *claim)
{
    if (claim->state == CLAIM_CLUSTER) {
        buffer_put_u64(out, claim->single);
    } else {
        buffer_put_u64(out, claim->since_ms);
    }
    buffer_put_string(out, journal_cut(claim->node));
    buffer_put_string(out, journal_cut(claim->address));
    if (claim->tenure != 0) {
        buffer_put_u64(out, claim->tenure);
    }
}

bool claim_decode(struct slice key, struct slice value, struct claim *out)
{
    struct reader name = reader_from(key), it = reader_from(value);

    out->state = (enum claim_state)reader_u8(&name);
    const size_t low = reader_u8(&name);

    out->prefix = reader_bytes(&name, low | (size_t)reader_u8(&name) << 8);
    out->member = reader_bytes(&name, (size_t)(name.end - name.at));
    out->since_ms = reader_u64(&it);
    out->single = out->state == CLAIM_CLUSTER && out->since_ms != 0;
    out->node = reader_string(&it);
    out->address = reader_string(&it);
    out->tenure = reader_done(&it) ? 0 : reader_u64(&it);
    return reader_done(&name) && reader_done(&it) && out->prefix.size > 0 &&
           out->prefix.size + PATRONI_MEMBERS.size + out->member.size <= PRIMARY_KEY_BYTES_MAX &&
           out->state >= CLAIM_SILENT && out->state <= CLAIM_FORMER &&
           (out->member.size == 0) == (out->state == CLAIM_CLUSTER) &&
           out->node.size <= JOURNAL_TEXT_BYTES_MAX && out->address.size <= JOURNAL_TEXT_BYTES_MAX;
}

bool claim_record_valid(struct slice key, struct slice value)
{
    return claim_decode(key, value, &(struct claim){0});
}

enum feature_level claim_record_level(struct slice value)
{
    struct reader it = reader_from(value);

    (void)reader_u64(&it);
    (void)reader_string(&it);
    (void)reader_string(&it);
    return !it.failed && it.at < it.end ? FEATURE_LEVEL_1_4 : FEATURE_LEVEL_0_9;
}

void claim_scan_begin(struct primary_scan *scan, struct store_txn *txn, enum claim_state state,
                      struct slice prefix)
{
    store_scan_begin(&scan->scan, txn, STORE_CLAIM,
                     claim_key(&scan->prefix, state, prefix, SLICE_EMPTY));
}

bool claim_scan_next(struct primary_scan *scan, struct claim *out)
{
    struct slice key, value;

    return store_scan_next(&scan->scan, &key, &value) &&
           store_require(scan->scan.txn, claim_decode(key, value, out));
}

bool claim_exists(struct store_txn *txn, enum claim_state state, struct slice prefix,
                  struct slice member)
{
    struct primary_key key;

    return store_has(txn, STORE_CLAIM, claim_key(&key, state, prefix, member));
}

bool claim_find(struct store_txn *txn, enum claim_state state, struct slice prefix,
                struct slice member, struct claim *out)
{
    struct primary_key bytes;
    struct slice value;
    const struct slice key = claim_key(&bytes, state, prefix, member);

    if (!store_find(txn, STORE_CLAIM, key, &value) ||
        !store_require(txn, claim_decode(key, value, out))) {
        return false;
    }
    out->prefix = prefix;
    out->member = member;
    return true;
}

/* Reports a change of a cluster's claims, so that its status is evaluated again. */
static void claims_note(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key key;

    store_note(txn, STORE_TOPIC_PATRONI, patroni_key(&key, prefix, PATRONI_LEADER, SLICE_EMPTY));
}

void claim_delete(struct store_txn *txn, const struct claim *claim)
{
    struct primary_key bytes;
    const struct slice key = claim_key(&bytes, claim->state, claim->prefix, claim->member);

    claims_note(txn, claim->prefix);
    store_require(txn, store_delete(txn, STORE_CLAIM, key));
}

/* --- making room --- */

static_assert(CLAIMS_FULL < CLAIMS_MAX - CLAIMS_DROPPED, "a trimmed table must count as full");

bool claim_table_is_full(struct store_txn *txn)
{
    return store_table_count(txn, STORE_CLAIM) >= CLAIMS_FULL;
}

/* Drops the first records, which are the least important ones, until one more fits. */
static void claims_trim(struct store_txn *txn)
{
    for (uint64_t count = store_table_count(txn, STORE_CLAIM); count >= CLAIMS_MAX; count--) {
        struct primary_scan scan;
        struct claim first;

        store_scan_begin(&scan.scan, txn, STORE_CLAIM, SLICE_EMPTY);
        if (store_require(txn, claim_scan_next(&scan, &first))) {
            claim_delete(txn, &first); /* It copies the key, and the scan does not go on. */
        }
        primary_scan_end(&scan);
    }
}

static int prefix_compare(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

/* Returns the subdirectory of `parent` that has the most of the sorted `prefixes`, or `parent` if
 * none has CLAIMS_DROPPED. The result ends with a slash, and borrows from a prefix. */
static struct slice directory_descend(struct slice parent, const struct slice *prefixes,
                                      size_t count)
{
    struct slice fullest = parent, current = SLICE_EMPTY;
    size_t most = CLAIMS_DROPPED - 1, found = 0;

    for (size_t i = 0; i < count; i++) {
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): only an empty list is NULL. */
        struct slice rest = prefixes[i];
        const char *slash =
            slice_take_prefix(&rest, parent) ? memchr(rest.data, '/', rest.size) : NULL;

        if (slash == NULL) {
            continue;
        }
        const struct slice child =
            slice_from(prefixes[i].data, (size_t)(slash + 1 - prefixes[i].data));

        found = slice_equal(child, current) ? found + 1 : 1;
        current = child;
        if (found > most) {
            most = found;
            fullest = child;
        }
    }
    return fullest;
}

/* Returns the directory in which the records crowd, which borrows from `texts`. */
static struct slice claims_find_crowd(struct store_txn *txn, struct buffer *texts)
{
    struct slice directory = SLICE_EMPTY, prefix;
    struct buffer list = {0};
    struct primary_scan scan;
    struct claim claim;

    store_scan_begin(&scan.scan, txn, STORE_CLAIM, SLICE_EMPTY);
    while (claim_scan_next(&scan, &claim)) {
        buffer_put_string(texts, claim.prefix);
    }
    primary_scan_end(&scan);
    for (struct reader it = reader_from(store_bytes(txn, texts)); strings_next(&it, &prefix);) {
        buffer_append(&list, &prefix, sizeof(prefix));
    }
    struct slice *prefixes = (void *)list.data;
    const size_t count = store_bytes(txn, &list).size / sizeof(*prefixes);

    if (count > 1) {
        /* NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): the buffer is not empty. */
        qsort(prefixes, count, sizeof(*prefixes), prefix_compare);
    }
    for (int depth = 0; depth < DIRECTORY_DEPTH_MAX; depth++) {
        directory = directory_descend(directory, prefixes, count);
    }
    buffer_deinit(&list);
    return directory;
}

/* Drops the least important records of the most crowded directory. A cluster's token can create any
 * number of clusters below its prefix, and these must displace only each other. */
static void claims_trim_crowd(struct store_txn *txn)
{
    struct buffer texts = {0};
    const struct slice directory = claims_find_crowd(txn, &texts);
    struct store_visit visit;
    struct slice key, value;
    struct claim claim;

    store_visit_begin(&visit, txn, STORE_CLAIM, SLICE_EMPTY);
    for (int dropped = 0; dropped < CLAIMS_DROPPED && store_visit_next(&visit, &key, &value) &&
                          store_require(txn, claim_decode(key, value, &claim));) {
        if (slice_starts_with(claim.prefix, directory)) {
            claim_delete(txn, &claim);
            dropped++;
        }
    }
    store_visit_end(&visit);
    buffer_deinit(&texts);
}

/* Drops the least important claim of a cluster that has CLAIMS_CLUSTER_MAX. Otherwise one cluster
 * could fill the table, and the others would lose the records that show that they exist. */
static void claims_trim_cluster(struct store_txn *txn, struct slice prefix)
{
    static const enum claim_state states[] = {CLAIM_SILENT, CLAIM_ACTIVE, CLAIM_FORMER};
    struct primary_key first;
    size_t count = 0;

    for (size_t i = 0; i < ARRAY_COUNT(states); i++) {
        struct primary_scan scan;
        struct claim claim;

        claim_scan_begin(&scan, txn, states[i], prefix);
        while (count < CLAIMS_CLUSTER_MAX && claim_scan_next(&scan, &claim)) {
            if (count++ == 0) {
                (void)claim_key(&first, claim.state, prefix, claim.member);
            }
        }
        primary_scan_end(&scan);
    }
    if (count == CLAIMS_CLUSTER_MAX) {
        store_require(txn, store_delete(txn, STORE_CLAIM, slice_from(first.data, first.size)));
    }
}

static void claims_make_room(struct store_txn *txn, const struct claim *claim)
{
    if (feature_level_get(txn) < FEATURE_LEVEL_1_3) {
        claims_trim(txn);
        return;
    }
    if (claim->state != CLAIM_CLUSTER) {
        claims_trim_cluster(txn, claim->prefix);
    }
    while (store_ok(txn) && store_table_count(txn, STORE_CLAIM) >= CLAIMS_MAX) {
        claims_trim_crowd(txn);
    }
}

void claim_replace(struct store_txn *txn, enum claim_state before, const struct claim *claim)
{
    struct primary_key bytes;
    struct buffer value = {0};

    claim_encode(&value, claim); /* The writes invalidate the claim's node and address. */
    claims_note(txn, claim->prefix);
    if (before == CLAIM_NONE) {
        claims_make_room(txn, claim);
    } else {
        const struct slice key = claim_key(&bytes, before, claim->prefix, claim->member);

        store_require(txn, store_delete(txn, STORE_CLAIM, key));
    }
    if (claim->state != CLAIM_NONE) {
        store_put(txn, STORE_CLAIM, claim_key(&bytes, claim->state, claim->prefix, claim->member),
                  store_bytes(txn, &value));
    }
    buffer_deinit(&value);
}
