/* Reads the ties between service instances and Patroni's leader keys. */

#include "kv/catalog/primary.h"

#include <assert.h>

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/readers.h"

/* The marker by which a server tells a client agent's DNS mirror that an instance has PRIMARY_KEPT,
 * so that its serfHealth check is ignored. It is sent in catalog_service.extra. Forging the marker
 * gains nothing: a client that can store it on a server can also write the node's serfHealth
 * check. */
#define MIRROR_KEPT SLICE_LITERAL("{\"HoldsLeaderLock\":true}")
#define CHECK_ID_PREFIX "_patroni_leader_lock:"
/* This output does not name the member that holds the lock. That name is the leader key's value,
 * which the client may not be allowed to read. */
#define OMITTED_OUTPUT SLICE_LITERAL("Another member holds the Patroni leader lock")
#define READERS_CHECK_ID_PREFIX "_patroni_readers:"
#define NO_READERS_OUTPUT SLICE_LITERAL("This member is not a current replica")
/* The marker of an instance that has lost its tag "replica". A prepared query for "!replica" in
 * another datacenter would otherwise take it for the primary. */
#define MIRROR_LAGGING SLICE_LITERAL("{\"LaggingReplica\":true}")
#define MIRROR_KEPT_LAGGING SLICE_LITERAL("{\"HoldsLeaderLock\":true,\"LaggingReplica\":true}")

/* --- keys and records --- */

static void key_begin(struct primary_key *key, enum primary_record record)
{
    key->data[0] = (char)record;
    key->size = 1;
}

/* Appends `text` to the key. If it does not fit, the key's first byte is set to zero, so that the
 * key matches no record. */
static void key_add(struct primary_key *key, struct slice text, bool lower)
{
    if (text.size > sizeof(key->data) - key->size) {
        key->data[0] = '\0';
        return;
    }
    for (size_t i = 0; i < text.size; i++) {
        key->data[key->size] = text.data[i];
        if (lower) {
            key->data[key->size] = slice_lower(text.data[i]);
        }
        key->size++;
    }
}

static void key_add_instance(struct primary_key *key, struct slice node, struct slice service_id)
{
    key_add(key, node, true);
    key_add(key, slice_from("", 1), false);
    key_add(key, service_id, true);
}

/* Appends a Patroni leader key, preceded by its size. A separator would not work, because a KV key
 * may contain any byte. */
static void key_add_cluster(struct primary_key *key, struct slice leader_key)
{
    const char size[2] = {(char)(leader_key.size >> 8), (char)leader_key.size};

    key_add(key, slice_from(size, sizeof(size)), false);
    key_add(key, leader_key, false);
}

static struct slice key_slice(const struct primary_key *key)
{
    return slice_from(key->data, key->size);
}

struct slice primary_key_of_instance(struct primary_key *key, enum primary_record record,
                                     struct slice node, struct slice service_id)
{
    key_begin(key, record);
    key_add_instance(key, node, service_id);
    return key_slice(key);
}

struct slice primary_key_of_tie(struct primary_key *key, struct slice node, struct slice service_id)
{
    return primary_key_of_instance(key, PRIMARY_RECORD_TIE, node, service_id);
}

struct slice primary_key_of_cluster(struct primary_key *key, enum primary_record record,
                                    struct slice leader_key)
{
    key_begin(key, record);
    key_add_cluster(key, leader_key);
    return key_slice(key);
}

struct slice primary_key_listed(struct primary_key *key, enum primary_record record,
                                const struct primary_tie *tie)
{
    (void)primary_key_of_cluster(key, record, tie->leader_key);
    key_add_instance(key, tie->node, tie->service_id);
    return key_slice(key);
}

struct slice primary_key_in_cluster(struct primary_key *key, const struct primary_tie *tie)
{
    return primary_key_listed(key, PRIMARY_RECORD_CLUSTER, tie);
}

struct slice primary_key_remembered(struct primary_key *key, struct slice node,
                                    struct slice service_id)
{
    return primary_key_of_instance(key, PRIMARY_RECORD_REMEMBERED, node, service_id);
}

struct slice primary_key_of_member(struct primary_key *key, enum primary_record record,
                                   struct slice member_key)
{
    key_begin(key, record);
    key_add(key, member_key, false);
    return key_slice(key);
}

struct slice primary_key_untrusted(struct primary_key *key, struct slice member_key)
{
    return primary_key_of_member(key, PRIMARY_RECORD_UNTRUSTED, member_key);
}

void primary_tie_encode(struct buffer *out, const struct primary_tie *tie)
{
    buffer_put_u32(out, tie->flags);
    buffer_put_u32(out, tie->port);
    buffer_put_string(out, tie->node);
    buffer_put_string(out, tie->service_id);
    buffer_put_string(out, tie->service);
    buffer_put_string(out, tie->leader_key);
    buffer_put_string(out, tie->member);
    buffer_put_string(out, tie->holder);
    buffer_put_string(out, tie->address);
    buffer_append(out, tie->session.bytes, UUID_BYTES);
}

bool primary_tie_decode(struct slice bytes, struct primary_tie *out)
{
    struct reader it = reader_from(bytes);

    out->flags = reader_u32(&it);
    out->port = reader_u32(&it);
    out->node = reader_string(&it);
    out->service_id = reader_string(&it);
    out->service = reader_string(&it);
    out->leader_key = reader_string(&it);
    out->member = reader_string(&it);
    out->holder = reader_string(&it);
    out->address = reader_string(&it);
    out->session = reader_uuid(&it);
    return reader_done(&it) && catalog_name_valid(out->node) && catalog_name_valid(out->service) &&
           catalog_name_valid(out->service_id) && out->service_id.size <= PRIMARY_ID_BYTES_MAX &&
           out->leader_key.size > 0 && out->leader_key.size <= PRIMARY_KEY_BYTES_MAX;
}

/* --- ties --- */

int primary_is_on(struct store_txn *txn, bool *on)
{
    struct slice value;
    const int rc = store_get(txn, STORE_SETTING, PRIMARY_SETTING, &value);

    *on = rc == STORE_OK;
    return store_ignore_missing(rc);
}

int primary_index(struct store_txn *txn, uint64_t *index)
{
    return store_index_get(txn, PRIMARY_INDEX, index);
}

int primary_tie_get(struct store_txn *txn, struct slice node, struct slice service_id,
                    struct primary_tie *out)
{
    struct primary_key key;
    struct slice value;
    const int rc =
        store_get(txn, STORE_PRIMARY, primary_key_of_tie(&key, node, service_id), &value);

    return rc == STORE_OK && !primary_tie_decode(value, out) ? STORE_ECORRUPT : rc;
}

int primary_scan_node(struct primary_scan *scan, struct store_txn *txn, struct slice node)
{
    return store_scan_begin(&scan->scan, txn, STORE_PRIMARY,
                            primary_key_of_tie(&scan->prefix, node, SLICE_EMPTY));
}

int primary_scan_cluster(struct primary_scan *scan, struct store_txn *txn, struct slice leader_key)
{
    key_begin(&scan->prefix, PRIMARY_RECORD_CLUSTER);
    if (leader_key.size > 0) {
        key_add_cluster(&scan->prefix, leader_key);
    }
    return store_scan_begin(&scan->scan, txn, STORE_PRIMARY, key_slice(&scan->prefix));
}

int primary_scan_next(struct primary_scan *scan, struct primary_tie *out)
{
    struct slice key, value;
    int rc = store_scan_next(&scan->scan, &key, &value);

    if (rc == STORE_OK && scan->prefix.data[0] == PRIMARY_RECORD_CLUSTER) {
        rc = store_get(scan->scan.txn, STORE_PRIMARY, value, &value);
        rc = rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
    }
    return rc == STORE_OK && !primary_tie_decode(value, out) ? STORE_ECORRUPT : rc;
}

void primary_scan_end(struct primary_scan *scan)
{
    store_scan_end(&scan->scan);
}

/* --- lookups --- */

bool primary_declared(const struct catalog_service *service, struct slice *leader_key,
                      struct slice *member)
{
    if (service->meta.count < 4) { /* The two metadata entries take four strings. */
        return false;
    }
    struct reader it = strings_begin(service->meta);
    struct slice name, value;

    *leader_key = *member = SLICE_EMPTY;
    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (slice_equal(name, SLICE_LITERAL(PRIMARY_META_KEY))) {
            const size_t slash = value.size > 0 && value.data[0] == '/';

            *leader_key = slice_from(value.data + slash, value.size - slash);
        } else if (slice_equal(name, SLICE_LITERAL(PRIMARY_META_MEMBER))) {
            *member = value;
        }
    }
    return leader_key->size > 0 && leader_key->size <= PRIMARY_KEY_BYTES_MAX && member->size > 0;
}

bool primary_concerns(const struct catalog_service *service)
{
    struct slice leader_key, member;

    return service->id.size > 0 && service->id.size <= PRIMARY_ID_BYTES_MAX &&
           (memchr(service->id.data, '/', service->id.size) != NULL ||
            primary_declared(service, &leader_key, &member));
}

unsigned primary_mirror_flags(const struct catalog_service *service)
{
    if (slice_equal(service->extra, MIRROR_KEPT_LAGGING)) {
        return PRIMARY_KEPT | PRIMARY_LAGGING;
    }
    if (slice_equal(service->extra, MIRROR_LAGGING)) {
        return PRIMARY_LAGGING;
    }
    if (slice_equal(service->extra, MIRROR_KEPT)) {
        return PRIMARY_KEPT;
    }
    return 0;
}

static int reader_flags(struct store_txn *txn, const struct catalog_service *service,
                        unsigned *flags)
{
    struct primary_tie tie;

    if (readers_mode_of(service) == READERS_MODE_UNSET) {
        return STORE_OK;
    }
    const int rc = readers_tie_get(txn, service->node, service->id, &tie);

    if (rc == STORE_OK) {
        *flags = tie.flags;
    }
    return store_ignore_missing(rc);
}

int primary_flags(struct store_txn *txn, const struct catalog_service *service, unsigned *flags)
{
    struct primary_tie tie;

    *flags = 0;
    if (!primary_concerns(service)) {
        return reader_flags(txn, service, flags);
    }
    const int rc = primary_tie_get(txn, service->node, service->id, &tie);

    *flags = rc == STORE_OK ? tie.flags : primary_mirror_flags(service);
    return store_ignore_missing(rc);
}

bool primary_is_leader_tag(struct slice tag)
{
    return slice_equal_nocase(tag, SLICE_LITERAL("primary")) ||
           slice_equal_nocase(tag, SLICE_LITERAL("master")) ||
           slice_equal_nocase(tag, SLICE_LITERAL("standby-leader"));
}

bool primary_hides_tag(unsigned flags, struct slice tag)
{
    if ((flags & PRIMARY_OMITTED) != 0 && primary_is_leader_tag(tag)) {
        return true;
    }
    return (flags & PRIMARY_LAGGING) != 0 && slice_equal_nocase(tag, SLICE_LITERAL("replica"));
}

void primary_check_make(struct primary_check *out, const struct catalog_service *service)
{
    struct slice prefix = SLICE_LITERAL(CHECK_ID_PREFIX);
    struct slice name = SLICE_LITERAL("Patroni Leader Lock");
    struct slice output = OMITTED_OUTPUT;

    if (readers_mode_of(service) != READERS_MODE_UNSET) {
        prefix = SLICE_LITERAL(READERS_CHECK_ID_PREFIX);
        name = SLICE_LITERAL("Patroni Readers");
        output = NO_READERS_OUTPUT;
    }
    const size_t head = prefix.size;

    /* Only an instance with a short ID has flags. */
    assert(head + service->id.size <= sizeof(out->id));
    memcpy(out->id, prefix.data, head);
    memcpy(out->id + head, service->id.data, service->id.size);
    out->check = (struct catalog_check){
        .node = service->node,
        .id = slice_from(out->id, head + service->id.size),
        .name = name,
        .status = SLICE_LITERAL("critical"),
        .output = output,
        .service_id = service->id,
        .service_name = service->name,
        .service_tags = service->tags,
        .create_index = service->create_index,
        .modify_index = service->modify_index,
    };
}

bool primary_ignores_check(unsigned flags, const struct catalog_check *check)
{
    if (check->service_id.size > 0) {
        return (flags & PRIMARY_EXCUSED) != 0 && catalog_check_is_critical(check);
    }
    return (flags & PRIMARY_KEPT) != 0 &&
           slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
}

struct catalog_check primary_check_shown(unsigned flags, const struct catalog_check *check)
{
    struct catalog_check shown = *check;

    if (primary_ignores_check(flags, check) && check->service_id.size > 0) {
        shown.status = SLICE_LITERAL("passing");
        shown.output = SLICE_LITERAL("No response from Patroni, but this instance still holds the "
                                     "Patroni leader lock");
    } else if (primary_ignores_check(flags, check)) {
        shown.status = SLICE_LITERAL("passing");
        shown.output = SLICE_LITERAL("Agent not reachable, but this instance still renews the "
                                     "session of its Patroni member");
    } else if (primary_adds_check(flags) && check->service_id.size > 0 &&
               !catalog_check_is_critical(check)) {
        shown.status = SLICE_LITERAL("critical");
        shown.output = OMITTED_OUTPUT;
        if ((flags & PRIMARY_NO_READERS) != 0) {
            shown.output = NO_READERS_OUTPUT;
        }
    }
    return shown;
}

void primary_hide_tags(unsigned flags, struct catalog_service *service, struct buffer *tags)
{
    struct reader it = strings_begin(service->tags);
    struct slice tag;
    uint32_t count = 0;

    if ((flags & (PRIMARY_OMITTED | PRIMARY_LAGGING)) == 0 || primary_adds_check(flags)) {
        return;
    }
    buffer_clear(tags);
    while (strings_next(&it, &tag)) {
        if (!primary_hides_tag(flags, tag)) {
            strings_pack_add(tags, tag);
            count++;
        }
    }
    service->tags = strings_from_packed(buffer_slice(tags), tags->failed ? 0 : count);
}

/* Replaces the encoded checks of the instance itself with what primary_check_shown makes of them.
 * The node's checks stay, because all instances of a node share them in the mirror. `record` is
 * scratch space. */
static void mirror_show_checks(unsigned flags, struct buffer *checks, struct buffer *record)
{
    struct reader it = reader_from(buffer_slice(checks));
    struct buffer shown = {0};
    struct catalog_check check;

    while (it.at < it.end && catalog_check_decode(reader_string(&it), &check)) {
        if (check.service_id.size > 0) {
            check = primary_check_shown(flags, &check);
        }
        buffer_clear(record);
        catalog_check_encode(record, &check);
        buffer_put_string(&shown, buffer_slice(record));
        shown.failed |= record->failed;
    }
    shown.failed |= checks->failed;
    buffer_deinit(checks);
    *checks = shown;
}

int primary_mirror_adapt(struct store_txn *txn, struct catalog_registration *registration,
                         struct buffer *checks, struct buffer *tags)
{
    struct catalog_service *service = &registration->service;
    unsigned flags;
    const int rc = primary_flags(txn, service, &flags);

    if (primary_adds_check(flags) || (flags & PRIMARY_EXCUSED) != 0) {
        mirror_show_checks(flags, checks, tags);
    }
    buffer_clear(tags);
    if (primary_adds_check(flags)) {
        struct primary_check added;

        primary_check_make(&added, service);
        catalog_check_encode(tags, &added.check);
        buffer_put_string(checks, buffer_slice(tags));
        registration->check_count++;
    }
    primary_hide_tags(flags, service, tags);

    const bool kept = (flags & (PRIMARY_KEPT | PRIMARY_OMITTED)) == PRIMARY_KEPT;
    const bool lagging = (flags & PRIMARY_LAGGING) != 0;

    if (kept && lagging) {
        service->extra = MIRROR_KEPT_LAGGING;
    } else if (kept) {
        service->extra = MIRROR_KEPT;
    } else if (lagging) {
        service->extra = MIRROR_LAGGING;
    }
    return tags->failed || checks->failed ? STORE_ENOMEM : rc;
}

/* --- notes for the state machine --- */

void primary_note_instance(struct store_txn *txn, const struct catalog_service *service)
{
    struct catalog_key key;

    if (!primary_concerns(service) && readers_mode_of(service) == READERS_MODE_UNSET) {
        return;
    }
    if (catalog_key_begin(&key, service->node) && catalog_key_add(&key, service->id)) {
        store_note(txn, STORE_TOPIC_TIE, catalog_key_slice(&key));
    }
}

void primary_note_check(struct store_txn *txn, struct slice node, const struct catalog_check *check)
{
    const struct slice id = check->service_id;
    const bool serf = slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
    const bool tied = !serf && id.size > 0 && memchr(id.data, '/', id.size) != NULL;
    struct catalog_key key;

    if ((serf || tied) && catalog_key_begin(&key, node) && (serf || catalog_key_add(&key, id))) {
        store_note(txn, STORE_TOPIC_TIE_HEALTH, catalog_key_slice(&key));
    }
}

void primary_note_failure(struct store_txn *txn, struct slice node,
                          const struct catalog_check *check)
{
    struct catalog_key key;

    if (catalog_key_begin(&key, node) && catalog_key_add(&key, check->service_id)) {
        store_note(txn, STORE_TOPIC_TIE_HEALTH, catalog_key_slice(&key));
    }
}
