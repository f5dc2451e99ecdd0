/* Turns the flags of a tie into what lookups show of its instance.
 *
 * Backups, a migration's comparison, `status`, the web UI and an agent's sync keep the
 * registered tags. Consul's agents sync with the same RPCs as their clients, and are recognized
 * by a MaxStaleDuration of exactly 2 s. */

#include "kv/catalog/instance_view.h"

#include <assert.h>

#include "kv/catalog/readers.h"

/* The bits of an encoded view. They must not change. */
enum {
    HIDES_LEADER_TAGS = 1,
    HIDES_REPLICA_TAG = 2,
    CRITICAL = 4,
    IGNORES_NODE_FAILURE = 8,
    IGNORES_OWN_CHECKS = 16,
    KNOWN_BITS = 31,
};

/* No output names the holder. Its name is the leader key's value, which the client may not be
 * allowed to read. */
static const struct {
    const char *id_prefix, *name, *output;
} texts[VIEW_REASONS] = {
    [VIEW_UNKNOWN] = {"_patroni:", "Patroni", "The servers omit this instance"},
    [VIEW_OTHER_HOLDER] = {"_patroni_leader_lock:", "Patroni Leader Lock",
                           "Another member holds the Patroni leader lock"},
    [VIEW_NOT_CURRENT] = {"_patroni_readers:", "Patroni Readers",
                          "This member is not a current replica"},
    [VIEW_OVERDUE] = {"_patroni_leader_lock:", "Patroni Leader Lock",
                      "This member has stopped renewing the Patroni leader lock"},
};

struct instance_view instance_view_of(unsigned flags)
{
    struct instance_view view = {.hides_leader_tags =
                                     (flags & (PRIMARY_OMITTED | PRIMARY_OVERDUE)) != 0,
                                 .hides_replica_tag = (flags & PRIMARY_LAGGING) != 0,
                                 .ignores_node_failure = (flags & PRIMARY_KEPT) != 0,
                                 .ignores_own_checks = (flags & PRIMARY_EXCUSED) != 0};

    /* These two kinds of service stand for one role, so a lookup needs no tag to ask for it. */
    if ((flags & PRIMARY_NO_READERS) != 0) {
        view.reason = VIEW_NOT_CURRENT;
    } else if (view.hides_leader_tags && (flags & PRIMARY_DECLARED) != 0) {
        view.reason = (flags & PRIMARY_OVERDUE) != 0 ? VIEW_OVERDUE : VIEW_OTHER_HOLDER;
    }
    view.critical = view.reason != VIEW_UNKNOWN;
    return view;
}

struct instance_view instance_view_get(struct store_txn *txn, const struct catalog_service *service)
{
    struct instance_view view = {0};
    struct primary_tie tie;
    struct slice stored;
    bool tied;

    if (primary_concerns(service)) {
        tied = primary_tie_find(txn, service->node, service->id, &tie);
    } else if (readers_mode_of(service) != READERS_MODE_UNSET) {
        tied = readers_tie_find(txn, service->node, service->id, &tie);
    } else {
        return view;
    }
    if (tied) {
        view = instance_view_of(tie.flags);
    } else if (instance_view_find_stored(txn, service->node, service->id, &stored)) {
        struct reader it = reader_from(stored);

        view = instance_view_decode(&it);
        store_require(txn, !it.failed);
    }
    return view;
}

bool instance_is_declared(const struct catalog_service *service)
{
    struct slice leader_key, member;

    return primary_declared(service, &leader_key, &member);
}

bool instance_is_leader_tag(struct slice tag)
{
    return slice_equal_nocase(tag, SLICE_LITERAL("primary")) ||
           slice_equal_nocase(tag, SLICE_LITERAL("master")) ||
           slice_equal_nocase(tag, SLICE_LITERAL("standby-leader"));
}

bool instance_view_ignores_check(const struct instance_view *view,
                                 const struct catalog_check *check)
{
    if (check->service_id.size > 0) {
        return view->ignores_own_checks && catalog_check_is_critical(check);
    }
    return view->ignores_node_failure &&
           slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
}

/* --- for clients --- */

static bool view_hides_any(const struct instance_view *view, struct strings tags)
{
    struct slice tag;

    for (struct reader it = strings_begin(tags); strings_next(&it, &tag);) {
        if (instance_view_hides_tag(view, tag)) {
            return true;
        }
    }
    return false;
}

bool instance_may_hide_tags(struct strings tags)
{
    static const struct instance_view all = {.hides_leader_tags = true, .hides_replica_tag = true};

    return view_hides_any(&all, tags);
}

void instance_view_show_tags(const struct instance_view *view, struct strings *tags,
                             struct buffer *scratch)
{
    struct slice tag;
    uint32_t count = 0;

    if (!view_hides_any(view, *tags)) {
        return;
    }
    buffer_clear(scratch);
    for (struct reader it = strings_begin(*tags); strings_next(&it, &tag);) {
        if (!instance_view_hides_tag(view, tag)) {
            strings_pack_add(scratch, tag);
            count++;
        }
    }
    *tags = strings_from_packed(buffer_slice(scratch), scratch->failed ? 0 : count);
}

void instance_show_tags(struct store_txn *txn, struct slice node, struct slice service_id,
                        struct strings *tags, struct buffer *scratch)
{
    const unsigned flags =
        instance_may_hide_tags(*tags) ? primary_tie_flags(txn, node, service_id) : 0;

    if (flags != 0) {
        const struct instance_view view = instance_view_of(flags);

        instance_view_show_tags(&view, tags, scratch);
        store_require_memory(txn, !scratch->failed);
    }
}

struct catalog_check instance_view_show_check(const struct instance_view *view,
                                              const struct catalog_service *service,
                                              const struct catalog_check *check)
{
    const bool ignored = instance_view_ignores_check(view, check);
    const bool own = check->service_id.size > 0;
    struct catalog_check shown = *check;

    if (own && view_hides_any(view, check->service_tags)) {
        shown.service_tags = service->tags;
    }
    if (ignored && own) {
        shown.status = SLICE_LITERAL("passing");
        shown.output = SLICE_LITERAL("No response from Patroni, but this instance still holds the "
                                     "Patroni leader lock");
    } else if (ignored) {
        shown.status = SLICE_LITERAL("passing");
        shown.output = SLICE_LITERAL("Agent not reachable, but this instance still renews the "
                                     "session of its Patroni member");
    } else if (view->critical && own && !catalog_check_is_critical(check)) {
        shown.status = SLICE_LITERAL("critical");
        shown.output = slice_from_text(texts[view->reason].output);
    }
    return shown;
}

const struct catalog_check *instance_view_added_check(const struct instance_view *view,
                                                      const struct catalog_service *service,
                                                      struct view_check *out)
{
    if (!view->critical) {
        return NULL;
    }
    const struct slice prefix = slice_from_text(texts[view->reason].id_prefix);

    /* Only an instance with a short ID has a view. */
    assert(prefix.size + service->id.size <= sizeof(out->id));
    memcpy(out->id, prefix.data, prefix.size);
    memcpy(out->id + prefix.size, service->id.data, service->id.size);
    out->check = (struct catalog_check){
        .node = service->node,
        .id = slice_from(out->id, prefix.size + service->id.size),
        .name = slice_from_text(texts[view->reason].name),
        .status = SLICE_LITERAL("critical"),
        .output = slice_from_text(texts[view->reason].output),
        .service_id = service->id,
        .service_name = service->name,
        .service_tags = service->tags,
        .create_index = service->create_index,
        .modify_index = service->modify_index,
    };
    return &out->check;
}

/* --- the encoded form: the bits (u8) and the reason (u8) --- */

static int view_bits(const struct instance_view *view)
{
    return view->hides_leader_tags * HIDES_LEADER_TAGS |
           view->hides_replica_tag * HIDES_REPLICA_TAG | view->critical * CRITICAL |
           view->ignores_node_failure * IGNORES_NODE_FAILURE |
           view->ignores_own_checks * IGNORES_OWN_CHECKS;
}

bool instance_view_is_plain(const struct instance_view *view)
{
    return view_bits(view) == 0;
}

void instance_view_encode(struct buffer *out, const struct instance_view *view)
{
    buffer_put_u8(out, (uint8_t)view_bits(view));
    buffer_put_u8(out, (uint8_t)view->reason);
}

struct instance_view instance_view_decode(struct reader *it)
{
    const uint8_t bits = reader_u8(it);
    const uint8_t reason = reader_u8(it);

    it->failed |= (bits & ~KNOWN_BITS) != 0;
    return (struct instance_view){.hides_leader_tags = (bits & HIDES_LEADER_TAGS) != 0,
                                  .hides_replica_tag = (bits & HIDES_REPLICA_TAG) != 0,
                                  .critical = (bits & CRITICAL) != 0,
                                  .ignores_node_failure = (bits & IGNORES_NODE_FAILURE) != 0,
                                  .ignores_own_checks = (bits & IGNORES_OWN_CHECKS) != 0,
                                  .reason = reason < VIEW_REASONS ? (enum view_reason)reason
                                                                  : VIEW_UNKNOWN};
}

bool instance_view_find_stored(struct store_txn *txn, struct slice node, struct slice service_id,
                               struct slice *out)
{
    struct primary_key key;

    return store_find(txn, STORE_PRIMARY,
                      primary_key_of_instance(&key, PRIMARY_RECORD_VIEW, node, service_id), out);
}
