/* Reads a listing of the cluster's keys. It is cut apart instead of being parsed as a whole,
 * because it can contain a long history, and flags that exceed jansson's integers. */

#include "server/fence/fence_keys.h"

#include "kv/util/decimal.h"
#include "kv/util/hash.h"
#include "server/base/json.h"
#include "server/base/text.h"
#include "server/state/patroni/patroni_keys.h"

enum { CONFIG, FAILSAFE, RECORD, INITIALIZE, LEADER, SYNC, KEYS };

struct entry {
    struct buffer value;
    uint64_t index, flags;
};

struct listing {
    const struct fence_file *file;
    struct fence_keys *keys;
    struct entry entries[KEYS];
    struct buffer name, value; /* scratch space */
    uint64_t holder_version;
    bool has_self, has_successor, crowded, failed;
};

fence_member fence_member_of(struct slice name)
{
    return max_u64(hash_slice(HASH_INITIAL, name), 1);
}

#define FIELD(object, name) text_trim(json_cut_member(object, SLICE_LITERAL("\"" name "\":")))

static struct slice unquoted(struct slice value)
{
    return slice_take_prefix(&value, SLICE_LITERAL("\"")) &&
                   slice_take_suffix(&value, SLICE_LITERAL("\""))
               ? value
               : SLICE_EMPTY;
}

/* Takes the next entry of `*list`. `*suffix` is the part of its key after the prefix. */
static bool next_entry(struct listing *listing, struct slice *list, struct slice *object,
                       struct slice *suffix)
{
    *object = json_take_object(list);
    buffer_clear(&listing->name);
    *suffix = patroni_unescape(unquoted(FIELD(*object, "Key")), &listing->name);
    if (object->size > 0 && !slice_take_prefix(suffix, slice_from_text(listing->file->prefix))) {
        listing->failed = true;
    }
    return object->size > 0 && !listing->failed;
}

static struct slice read_value(struct listing *listing, struct slice object, struct buffer *out)
{
    buffer_clear(out);
    listing->failed |=
        !json_base64_decode(out, unquoted(FIELD(object, "Value")), &(struct errmsg){""}) ||
        out->failed;
    return buffer_slice(out);
}

static void read_entries(struct listing *listing, struct slice list)
{
    static const char *const suffixes[KEYS] = {"/config",     "/failsafe", "/fence",
                                               "/initialize", "/leader",   "/sync"};
    struct slice object, suffix;

    while (next_entry(listing, &list, &object, &suffix)) {
        for (size_t i = 0; i < KEYS; i++) {
            struct entry *entry = &listing->entries[i];

            if (slice_equal(suffix, slice_from_text(suffixes[i]))) {
                (void)read_value(listing, object, &entry->value);
                listing->failed |=
                    !decimal_parse(FIELD(object, "ModifyIndex"), UINT64_MAX, &entry->index) ||
                    !decimal_parse(FIELD(object, "Flags"), UINT64_MAX, &entry->flags) ||
                    entry->index == 0;
            }
        }
    }
}

/* Notes a member's name. Its first URL counts. */
static fence_member mention(struct listing *listing, struct slice name, struct slice url)
{
    json_t *members = listing->keys->members;

    if (name.size > 0 && json_slice(json_object_getn(members, name.data, name.size)).size == 0) {
        listing->failed |= json_object_setn_new_nocheck(
                               members, name.data, name.size,
                               json_stringn_nocheck(url.size ? url.data : "", url.size)) != 0;
    }
    return fence_member_of(name);
}

static fence_member mention_escaped(struct listing *listing, struct slice escaped)
{
    buffer_clear(&listing->name);
    const struct slice name = patroni_unescape(escaped, &listing->name);

    listing->failed |= listing->name.failed;
    return mention(listing, name, SLICE_EMPTY);
}

/* Like Patroni, this takes a malformed key for a missing one. */
static void read_failsafe(struct listing *listing)
{
    const struct slice text = buffer_slice(&listing->entries[FAILSAFE].value);
    json_error_t error = {0};
    json_t *urls = text.size > 0 ? json_loadb(text.data, text.size, 0, &error) : NULL, *url;
    const char *name;

    listing->failed |= urls == NULL && json_error_code(&error) == json_error_out_of_memory;
    json_object_foreach(urls, name, url)
    {
        const fence_member member = mention(listing, slice_from_text(name), json_slice(url));

        if (strcmp(name, listing->file->member) != 0) {
            listing->crowded |= !fence_set_add(&listing->keys->view.members, member);
        }
    }
    json_decref(urls);
}

static void read_member(struct listing *listing, struct slice name, struct slice value)
{
    const struct patroni_report report = patroni_report_parse(value);
    const bool runs = report.state == PATRONI_PG_RUNNING;

    if (mention(listing, name, report.api_url) == listing->keys->view.holder) {
        listing->keys->view.holder_leads = runs && report.role == PATRONI_ROLE_PRIMARY;
        listing->holder_version = report.version;
    }
    if (slice_equal(name, slice_from_text(listing->file->member))) {
        listing->has_self = true;
    } else if (runs && report.nofailover == TRISTATE_NO) {
        listing->has_successor = true;
    }
}

static void read_members(struct listing *listing, struct slice list)
{
    struct fence_view *view = &listing->keys->view;
    struct slice object, name;

    while (next_entry(listing, &list, &object, &name)) {
        if (slice_take_prefix(&name, PATRONI_MEMBERS)) {
            read_member(listing, name, read_value(listing, object, &listing->value));
        } else if (slice_take_prefix(&name, PATRONI_FENCED)) {
            const struct slice report = read_value(listing, object, &listing->value);

            for (uint32_t i = 0; i < view->members.count; i++) {
                if (view->members.items[i] == fence_member_of(name)) {
                    view->ended[i] = patroni_fence_report_parse(report).tenure;
                }
            }
        }
    }
}

/* A name that does not fit counts as unlisted, which makes its member wait longer. */
static void read_names(struct listing *listing, struct slice list, struct fence_set *out)
{
    struct slice escaped;

    while (patroni_fence_next_name(&list, &escaped)) {
        (void)fence_set_add(out, mention_escaped(listing, escaped));
    }
}

static void read_record(struct listing *listing, struct fence_record *out)
{
    const struct patroni_fence_record record =
        patroni_fence_record_parse(buffer_slice(&listing->entries[RECORD].value));

    if (!record.exists || record.malformed) {
        out->owner = fence_member_of(SLICE_EMPTY);
        out->delay_ms = listing->keys->settings.long_ms;
        return;
    }
    *out = (struct fence_record){.owner = mention_escaped(listing, record.member_escaped),
                                 .tenure = record.tenure,
                                 .stamp_ms = record.stamp_ms,
                                 .delay_ms = record.delay_ms,
                                 .early = record.early};
    read_names(listing, record.listed, &out->listed);
    read_names(listing, record.silent, &out->silent);
}

static void read_settings(struct listing *listing)
{
    struct fence_keys *keys = listing->keys;
    const struct patroni_config config =
        patroni_config_parse(buffer_slice(&listing->entries[CONFIG].value));

    keys->settings = patroni_fence_settings(&config, listing->holder_version);
    keys->view.off = keys->settings.off || listing->crowded;
    keys->view.delay_ms = keys->settings.long_ms;
    keys->off_reason = !keys->view.off                  ? NULL
                       : listing->crowded               ? "the cluster has too many members"
                       : config.paused == TRISTATE_YES  ? "the cluster is paused"
                       : config.failsafe == TRISTATE_NO ? "failsafe_mode is not set"
                                                        : "pause or failsafe_mode is invalid";
}

static void read_listing(struct listing *listing, struct slice list)
{
    struct fence_keys *keys = listing->keys;
    struct entry *entries = listing->entries;
    const struct patroni_sync sync = patroni_sync_parse(buffer_slice(&entries[SYNC].value));

    (void)mention(listing, slice_from_text(listing->file->member), SLICE_EMPTY);
    if (entries[LEADER].index != 0) {
        keys->view.holder = mention(listing, buffer_slice(&entries[LEADER].value), SLICE_EMPTY);
    }
    read_failsafe(listing);
    read_members(listing, list);
    read_settings(listing);
    if (entries[RECORD].index != 0) {
        read_record(listing, &keys->view.record);
    }
    keys->view.record_index = entries[RECORD].index;
    keys->view.replaceable =
        !listing->has_self && listing->has_successor && !sync.active && !sync.malformed;
    (void)decimal_parse(buffer_slice(&entries[INITIALIZE].value), UINT64_MAX, &keys->system_id);
    keys->leader_index = entries[LEADER].index;
    keys->config_index = entries[CONFIG].index;
    keys->sync_index = entries[SYNC].index;
    keys->sync_flags = entries[SYNC].flags;
    keys->sync = entries[SYNC].value;
    entries[SYNC].value = (struct buffer){0};
}

bool fence_keys_parse(const struct fence_file *file, struct slice text, uint64_t index,
                      struct fence_keys *out, struct errmsg *err)
{
    struct listing listing = {.file = file, .keys = out};
    struct slice list = text_trim(text);

    *out = (struct fence_keys){.view.index = max_u64(index, 1), .members = json_object()};
    listing.failed = !slice_take_prefix(&list, SLICE_LITERAL("[")) ||
                     !slice_take_suffix(&list, SLICE_LITERAL("]"));
    if (!listing.failed) {
        read_entries(&listing, list);
        read_listing(&listing, list);
    }
    for (size_t i = 0; i < KEYS; i++) {
        buffer_deinit(&listing.entries[i].value);
    }
    buffer_deinit(&listing.name);
    buffer_deinit(&listing.value);
    if (listing.failed) {
        return errmsg_fail(err, "the response is not a listing of keys");
    }
    /* Hidden or lost keys must not pass for a cluster that has neither a lock nor a record. */
    return out->config_index != 0 ||
           errmsg_fail(err,
                       "%s/config is missing. Patroni has not created the cluster yet, or prefix "
                       "or token is wrong",
                       file->prefix);
}

void fence_keys_allow_early(struct fence_keys *keys)
{
    if (keys->settings.choice == PATRONI_FENCE_SHORT) {
        keys->view.delay_ms = keys->settings.setting_ms;
        keys->view.early = true;
    }
}

void fence_keys_compare_database(struct fence_keys *keys, uint64_t system_id)
{
    keys->view.holder_leads &=
        system_id == 0 || keys->system_id == 0 || keys->system_id == system_id;
}

void fence_keys_deinit(struct fence_keys *keys)
{
    json_decref(keys->members);
    buffer_deinit(&keys->sync);
    *keys = (struct fence_keys){0};
}

const char *fence_keys_name(const struct fence_keys *keys, fence_member member)
{
    const char *name;
    json_t *url;

    json_object_foreach(keys->members, name, url)
    {
        if (fence_member_of(slice_from_text(name)) == member) {
            return name;
        }
    }
    return NULL;
}

enum tristate fence_keys_permission(struct slice status)
{
    static const char *const allowed[] = {"armed", "not-fenced", NULL};
    const struct slice cluster = status.size > 0 ? json_take_object(&status) : SLICE_EMPTY;
    const struct slice state = unquoted(FIELD(FIELD(cluster, "EarlyFailover"), "State"));

    return slice_is_one_of(state, allowed)                  ? TRISTATE_YES
           : slice_equal(state, SLICE_LITERAL("forbidden")) ? TRISTATE_NO
                                                            : TRISTATE_UNCLEAR;
}
