/* No entry contains a key's value, because Patroni's configuration can hold passwords. */

#include "server/state/commands/command_events.h"

#include "server/state/commands/command_internal.h"
#include "server/state/patroni/patroni_diff.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_keys.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"

/* The settings of a command's configurations are compared up to this total size. */
enum { COMPARED_BYTES_MAX = 256 * 1024 };

struct search {
    struct store_txn *txn;
    const struct journal_entry *origin;
    struct buffer *out;
    size_t keys; /* the keys of deleted trees that have been examined */
    size_t compared_bytes;
};

static void search_add(struct search *search, const struct journal_entry *entry)
{
    struct buffer record = {0};

    if (feature_level_get(search->txn) < FEATURE_LEVEL_1_0) {
        return;
    }
    journal_encode(&record, entry);
    buffer_put_string(search->out, buffer_slice(&record));
    search->out->failed |= record.failed;
    buffer_deinit(&record);
}

static struct slice pause_change(struct slice before, struct slice after)
{
    if (patroni_is_paused(before) && patroni_is_paused(after)) {
        return SLICE_LITERAL("still paused");
    }
    if (patroni_is_paused(before)) {
        return SLICE_LITERAL("resumed");
    }
    if (patroni_is_paused(after)) {
        return JOURNAL_PAUSED;
    }
    return SLICE_EMPTY;
}

/* Appends the names of the settings that differ, as far as they fit into a text of the journal. */
static void put_changed_names(struct search *search, struct buffer *out, struct slice before,
                              struct slice after)
{
    const size_t room = JOURNAL_TEXT_BYTES_MAX - strlen(", and 1000000 more");
    const char *name;
    json_t *change;
    size_t named = 0;

    search->compared_bytes += before.size + after.size;
    if (search->compared_bytes > COMPARED_BYTES_MAX) {
        return;
    }
    json_t *changes = patroni_diff(before, after);

    json_object_foreach(changes, name, change)
    {
        if (out->size + strlen(", ") + strlen(name) <= room) {
            buffer_printf(out, "%s%s", named++ > 0 ? ", " : "", name);
        }
    }
    if (named > 0 && named < json_object_size(changes)) {
        buffer_printf(out, ", and %zu more", json_object_size(changes) - named);
    }
    json_decref(changes);
}

/* `value` is NULL for a deletion. */
static void search_config(struct search *search, struct slice key, const struct slice *value)
{
    struct kv_entry old = {.value = SLICE_EMPTY};
    struct slice prefix = key;

    if (!slice_take_suffix(&prefix, PATRONI_CONFIG) ||
        !journal_cluster_exists(search->txn, prefix)) {
        return;
    }
    const bool exists = kv_find(search->txn, key, &old);
    struct journal_entry entry = *search->origin;

    entry.text[JOURNAL_KEY] = key;
    if (value == NULL && exists) {
        entry.kind = JOURNAL_CONFIG_DELETED;
        search_add(search, &entry);
    } else if (value != NULL && !slice_equal(old.value, *value)) {
        struct buffer names = {0};

        put_changed_names(search, &names, old.value, *value);
        entry.kind = JOURNAL_CONFIG_CHANGED;
        entry.text[JOURNAL_STATUS] = pause_change(old.value, *value);
        entry.text[JOURNAL_DETAIL] = buffer_slice(&names);
        search_add(search, &entry);
        buffer_deinit(&names);
    }
}

static void search_tree(struct search *search, struct slice prefix)
{
    struct kv_scan scan;
    struct kv_entry entry;

    kv_scan_begin(&scan, search->txn, prefix);
    while (search->keys++ < COMMAND_EVENTS_KEYS_MAX && kv_scan_next(&scan, &entry)) {
        search_config(search, entry.key, NULL);
    }
    kv_scan_end(&scan);
}

/* Compares two values of a member key. A member that was cut off may report only when it has been
 * promoted again. `patronictl restart` changes neither the role nor the timeline. */
static bool shows_demotion(struct slice before, struct slice after)
{
    if (!patroni_json_is(patroni_json_find(before, "role"), "primary master")) {
        return false;
    }
    if (patroni_json_is(patroni_json_find(after, "role"), "replica demoted promoted")) {
        return true;
    }
    /* Right after a promotion, Patroni can report the new role with the old timeline. */
    if (patroni_json_is(patroni_json_find(before, "checkpoint_after_promote"), "false")) {
        return false;
    }
    const uint64_t timeline = patroni_json_number(patroni_json_find(before, "timeline"));

    return timeline > 0 && patroni_json_number(patroni_json_find(after, "timeline")) > timeline;
}

/* Compares two values of a member key. A member that had failed before is not shutting down. */
static bool shows_shutdown(struct slice before, struct slice after)
{
    return patroni_json_is(patroni_json_find(after, "state"), "stopped") &&
           patroni_json_is(patroni_json_find(before, "state"), "running stopping");
}

static struct slice member_field(struct slice value, const char *name)
{
    return patroni_json_text(patroni_json_find(value, name));
}

/* Adds `entry` as one about the cluster's lock, if Patroni holds that. */
static void search_add_for_lock(struct search *search, struct slice prefix,
                                struct journal_entry *entry)
{
    struct patroni_lock lock;
    struct patroni_key bytes;
    const struct slice leader_key = patroni_key(&bytes, prefix, PATRONI_LEADER, SLICE_EMPTY);

    if (leader_key.size > 0 && patroni_lock_find(search->txn, leader_key, &lock) &&
        lock.own_session) {
        entry->text[JOURNAL_KEY] = leader_key;
        entry->text[JOURNAL_NODE] = lock.session.node;
        entry->text[JOURNAL_SESSION_NAME] = lock.session.name;
        search_add(search, entry);
    }
}

static bool is_standby_cluster(struct store_txn *txn, struct slice prefix)
{
    struct kv_entry config;

    return patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
           patroni_is_standby_cluster_at(config.value, feature_level_get(txn));
}

static void search_member(struct search *search, struct slice key, struct slice value)
{
    struct slice prefix = SLICE_EMPTY, name;
    struct patroni_member old = {.value = SLICE_EMPTY};
    struct journal_entry entry = *search->origin;
    struct kv_entry leader;

    if (!patroni_member_key_next(key, &prefix, &name)) {
        return;
    }
    (void)patroni_member_find(search->txn, prefix, name, &old); /* A new key is a change too. */
    const bool holds = patroni_find(search->txn, prefix, PATRONI_LEADER, SLICE_EMPTY, &leader) &&
                       slice_equal(leader.value, name);
    const struct slice state = member_field(value, "state"), role = member_field(value, "role");
    const struct slice old_state = member_field(old.value, "state");
    const struct slice old_role = member_field(old.value, "role");
    /* A standby leader passes through this role while PostgreSQL keeps running. */
    const bool promoting = patroni_json_is(state, "running") && patroni_json_is(role, "promoted");

    /* The state machine records the demotion of a whole cluster. */
    if (holds && shows_demotion(old.value, value) && !is_standby_cluster(search->txn, prefix)) {
        entry.kind = JOURNAL_HOLDER_DEMOTED;
    } else if (shows_shutdown(old.value, value)) {
        entry.kind = JOURNAL_POSTGRES_STOPPED;
        entry.text[JOURNAL_KEY] = key;
        entry.text[JOURNAL_NODE] = old.node;
        search_add(search, &entry);
        return;
    } else if (!holds || (slice_equal(state, old_state) && slice_equal(role, old_role))) {
        return;
    } else if (command_events_leads(old_state, old_role) && !command_events_leads(state, role) &&
               !promoting) {
        entry.kind = JOURNAL_HOLDER_STOPPED;
    } else {
        entry.kind = JOURNAL_HOLDER_REPORTED;
    }
    entry.text[JOURNAL_STATUS] = state;
    entry.text[JOURNAL_DETAIL] = role;
    search_add_for_lock(search, prefix, &entry);
}

/* A scheduled switchover gets no entry, because the time of its request says nothing. */
static void search_switchover(struct search *search, struct slice prefix, struct slice value)
{
    const struct patroni_failover request = patroni_failover_parse(value);
    struct journal_entry entry = *search->origin;

    if ((request.switchover || request.candidate_escaped.size > 0) &&
        request.scheduled_at.size == 0) {
        entry.kind = JOURNAL_SWITCHOVER_REQUESTED;
        search_add_for_lock(search, prefix, &entry);
    }
}

static void search_transaction(struct search *search, struct slice ops)
{
    struct txn_op op;

    for (struct reader it = reader_from(ops); txn_op_next(&it, &op);) {
        if (op.kind != TXN_KV || !txn_verb_writes(op.kind, op.verb)) {
            continue;
        }
        if (op.verb == TXN_DELETE_TREE) {
            search_tree(search, op.key);
        } else if (op.verb == TXN_DELETE || op.verb == TXN_DELETE_CAS) {
            search_config(search, op.key, NULL);
        } else {
            search_config(search, op.key, &op.value);
        }
    }
}

bool command_events_find(struct store_txn *txn, struct slice command,
                         const struct journal_entry *origin, struct buffer *out)
{
    struct search search = {.txn = txn, .origin = origin, .out = out};
    const enum command_type type = command_type_of(command_unwrap(command));
    struct command write;

    if ((type != COMMAND_KV && type != COMMAND_TXN) || !command_decode(command, &write)) {
        return false;
    }
    if (type == COMMAND_TXN) {
        search_transaction(&search, write.txn_ops);
        return false;
    }
    if (write.kv.verb == COMMAND_KV_DELETE_PREFIX) {
        search_tree(&search, write.kv.key);
        return false;
    }
    if (write.kv.verb == COMMAND_KV_DELETE || write.kv.verb == COMMAND_KV_DELETE_CAS) {
        search_config(&search, write.kv.key, NULL);
    } else if (write.kv.verb == COMMAND_KV_LOCK && primary_is_member_key(write.kv.key)) {
        search_member(&search, write.kv.key, write.kv.value);
    } else if (slice_take_suffix(&write.kv.key, PATRONI_FAILOVER)) {
        search_switchover(&search, write.kv.key, write.kv.value);
    } else {
        search_config(&search, write.kv.key, &write.kv.value);
    }
    return true;
}

bool command_events_leads(struct slice state, struct slice role)
{
    return patroni_json_is(state, "running") &&
           patroni_json_is(role, "primary master standby_leader");
}

/* --- last signs of life --- */

uint64_t command_events_time_ms(struct slice command)
{
    struct command write;

    return command_decode(command, &write) && write.journaled ? write.origin.time_ms : 0;
}

bool command_events_concern(struct slice command, struct command_concern *out)
{
    struct command write;
    struct txn_op op;

    if (!command_decode(command, &write) || write.origin.since_ms != 0) {
        return false;
    }
    *out = (struct command_concern){.origin = write.origin};
    if (journal_is_of_holder(write.origin.kind)) {
        out->leader_key = write.origin.text[JOURNAL_KEY];
    } else if (write.type == COMMAND_KV &&
               (write.kv.verb == COMMAND_KV_DELETE || write.kv.verb == COMMAND_KV_DELETE_CAS)) {
        out->leader_key = write.kv.key;
    } else if (write.type == COMMAND_TXN) {
        out->ops = write.txn_ops;
    }
    for (struct reader it = reader_from(out->ops); txn_op_next(&it, &op);) {
        if (op.kind == TXN_KV && (op.verb == TXN_DELETE || op.verb == TXN_DELETE_CAS) &&
            patroni_leader_key(op.key, &out->prefix)) {
            out->leader_key = op.key;
        }
    }
    return patroni_leader_key(out->leader_key, &out->prefix);
}

uint64_t command_events_silence_ms(struct store_txn *txn, const struct command_concern *concern)
{
    struct kv_entry record;

    if (!txn_is_of_fence(txn, concern->ops, &(struct slice){0}) ||
        !patroni_find(txn, concern->prefix, PATRONI_FENCE, SLICE_EMPTY, &record)) {
        return 0;
    }
    return patroni_fence_record_parse(record.value).delay_ms;
}
