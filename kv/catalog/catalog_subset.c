/* The derived keys below a node. Each consists of a letter, a NUL and the node's name. A tally has
 * nothing more, so the store counts its records. A member of a subset goes on with a NUL, the
 * service's ID if there is one, another NUL, and the check's ID. The names are not hashed, because
 * a client could choose thousands that collide. The tally of a session's locks is a letter and the
 * session's ID. */

#include "kv/catalog/catalog_subset.h"

/* Scanning fewer checks than this is faster than looking up those of a subset. */
enum { SUBSET_SCAN_MAX = 4 };

enum { SUBSET_SERVICE = 'c', SUBSET_SESSIONS = 'e', TALLY_LOCKS = 'L' };

bool catalog_check_follows_session(const struct catalog_check *check)
{
    static const struct slice member = SLICE_LITERAL("\"SessionName\":");

    return slice_equal(check->type, SLICE_LITERAL("session")) && check->definition.size > 0 &&
           memmem(check->definition.data, check->definition.size, member.data, member.size) != NULL;
}

static bool check_counts(const struct catalog_check *check, enum catalog_tally tally)
{
    if (check->service_id.size > 0 ||
        slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        return false;
    }
    return tally == CATALOG_TALLY_CRITICAL ? catalog_check_is_critical(check)
                                           : !catalog_check_is_passing(check);
}

/* --- keys --- */

/* The functions that build a key return false if a name is invalid. */
static bool tally_key(struct catalog_key *key, char letter, struct slice node)
{
    key->data[0] = letter;
    key->size = 1;
    return catalog_key_add(key, node);
}

static bool subset_prefix(struct catalog_key *key, char letter, struct slice node,
                          struct slice service_id)
{
    if (!tally_key(key, letter, node) ||
        (service_id.size > 0 && !catalog_key_add(key, service_id))) {
        return false;
    }
    if (service_id.size == 0) {
        key->data[key->size++] = '\0';
    }
    key->data[key->size++] = '\0';
    return true;
}

static void derive_tally(struct buffer *keys, enum catalog_tally tally, struct slice node)
{
    struct catalog_key key;

    if (tally_key(&key, (char)tally, node)) {
        buffer_put_string(keys, catalog_key_slice(&key));
    }
}

static void derive_member(struct buffer *keys, char letter, struct slice node,
                          struct slice service_id, struct slice check_id)
{
    struct catalog_key prefix;

    if (subset_prefix(&prefix, letter, node, service_id)) {
        const size_t start = buffer_string_begin(keys);

        buffer_append_slice(keys, catalog_key_slice(&prefix));
        buffer_append_slice(keys, check_id);
        buffer_string_end(keys, start);
    }
}

void catalog_subset_derive(struct buffer *keys, struct slice key, const struct catalog_check *check)
{
    const struct slice node = slice_from(key.data, strnlen(key.data, key.size));

    if (node.size == key.size) {
        return; /* Only a damaged snapshot has such a key. */
    }
    if (check == NULL) {
        derive_tally(keys, CATALOG_TALLY_SERVICES, node);
        return;
    }
    const struct slice id = slice_from(key.data + node.size + 1, key.size - node.size - 1);

    derive_tally(keys, CATALOG_TALLY_CHECKS, node);
    derive_member(keys, SUBSET_SERVICE, node, check->service_id, id);
    if (catalog_check_follows_session(check)) {
        derive_member(keys, SUBSET_SESSIONS, node, SLICE_EMPTY, id);
    }
    if (check_counts(check, CATALOG_TALLY_FAILING)) {
        derive_tally(keys, CATALOG_TALLY_FAILING, node);
    }
    if (check_counts(check, CATALOG_TALLY_CRITICAL)) {
        derive_tally(keys, CATALOG_TALLY_CRITICAL, node);
    }
}

static struct slice locks_key(char key[1 + UUID_BYTES], const void *session)
{
    key[0] = TALLY_LOCKS;
    memcpy(key + 1, session, UUID_BYTES);
    return slice_from(key, 1 + UUID_BYTES);
}

void catalog_locks_derive(struct buffer *keys, struct slice key, struct slice value)
{
    char tally[1 + UUID_BYTES];

    (void)value;
    if (key.size >= UUID_BYTES) {
        buffer_put_string(keys, locks_key(tally, key.data));
    }
}

/* --- reading --- */

static uint64_t count_read(struct store_txn *txn, struct slice key)
{
    struct slice value;

    if (!store_find(txn, STORE_DERIVED, key, &value)) {
        return 0;
    }
    struct reader count = reader_from(value);

    return reader_u64(&count);
}

uint64_t catalog_tally_locks(struct store_txn *txn, const struct uuid *session)
{
    char key[1 + UUID_BYTES];

    return count_read(txn, locks_key(key, session->bytes));
}

static uint64_t tally_read(struct store_txn *txn, struct slice node, enum catalog_tally tally)
{
    struct catalog_key key;

    return tally_key(&key, (char)tally, node) ? count_read(txn, catalog_key_slice(&key)) : 0;
}

/* Returns false if the node has few checks, or if the store derives no keys. */
static bool node_uses_keys(struct store_txn *txn, struct slice node)
{
    return tally_read(txn, node, CATALOG_TALLY_CHECKS) >= SUBSET_SCAN_MAX;
}

uint64_t catalog_tally(struct store_txn *txn, struct slice node, enum catalog_tally tally)
{
    struct catalog_scan scan;
    struct catalog_check check;
    uint64_t count = 0;

    if (tally == CATALOG_TALLY_SERVICES || tally == CATALOG_TALLY_CHECKS || node.size == 0 ||
        node_uses_keys(txn, node)) {
        return tally_read(txn, node, tally);
    }
    catalog_checks_begin(&scan, txn, node);
    while (catalog_checks_next(&scan, &check)) {
        count += check_counts(&check, tally);
    }
    catalog_scan_end(&scan);
    return count;
}

static void subset_begin(struct catalog_subset *subset, struct store_txn *txn, char letter,
                         struct slice node, struct slice service_id)
{
    const bool valid = subset_prefix(&subset->prefix, letter, node, service_id);

    subset->node = node;
    subset->uses_keys = valid && node_uses_keys(txn, node);
    if (subset->uses_keys) {
        store_scan_begin(&subset->derived, txn, STORE_DERIVED, catalog_key_slice(&subset->prefix));
        return;
    }
    catalog_checks_begin(&subset->all, txn, node);
    if (!valid) {
        catalog_scan_end(&subset->all);
    }
}

void catalog_subset_of_service(struct catalog_subset *subset, struct store_txn *txn,
                               struct slice node, struct slice service_id)
{
    subset_begin(subset, txn, SUBSET_SERVICE, node, service_id);
}

void catalog_subset_of_sessions(struct catalog_subset *subset, struct store_txn *txn,
                                struct slice node)
{
    subset_begin(subset, txn, SUBSET_SESSIONS, node, SLICE_EMPTY);
}

static bool subset_contains(const struct catalog_subset *subset, const struct catalog_check *check)
{
    struct catalog_key prefix;

    if (subset->prefix.data[0] == SUBSET_SESSIONS) {
        return catalog_check_follows_session(check);
    }
    return subset_prefix(&prefix, SUBSET_SERVICE, subset->node, check->service_id) &&
           slice_equal(catalog_key_slice(&prefix), catalog_key_slice(&subset->prefix));
}

bool catalog_subset_next(struct catalog_subset *subset, struct catalog_check *out)
{
    struct slice id, count;

    if (subset->uses_keys) {
        struct store_txn *txn = subset->derived.txn;

        return store_scan_next(&subset->derived, &id, &count) &&
               slice_take_prefix(&id, catalog_key_slice(&subset->prefix)) &&
               store_require(txn, catalog_check_find(txn, subset->node, id, out));
    }
    while (catalog_checks_next(&subset->all, out)) {
        if (subset_contains(subset, out)) {
            return true;
        }
    }
    return false;
}

void catalog_subset_end(struct catalog_subset *subset)
{
    if (subset->uses_keys) {
        store_scan_end(&subset->derived);
    } else {
        catalog_scan_end(&subset->all);
    }
}
