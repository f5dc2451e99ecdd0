/* Builds the transactions with which a fence changes the cluster's keys. */

#include "server/base/json.h"
#include "server/fence/fence_keys.h"

struct transaction {
    struct buffer *out;
    const struct fence_file *file;
    const struct fence_keys *keys;
    struct buffer value;
};

static void begin_operation(struct transaction *txn, const char *verb, const char *suffix,
                            const char *name)
{
    json_open(txn->out, '{');
    json_member_open(txn->out, "KV", '{');
    json_member_text(txn->out, "Verb", verb);
    json_member_format(txn->out, "Key", "%s%s%s", txn->file->prefix, suffix, name);
}

static void put_unchanged(struct transaction *txn, const char *suffix, uint64_t index)
{
    begin_operation(txn, index != 0 ? "check-index" : "check-not-exists", suffix, "");
    json_member_u64(txn->out, "Index", index);
    buffer_append_text(txn->out, "}}");
}

static void put_delete(struct transaction *txn, const char *suffix)
{
    begin_operation(txn, "delete", suffix, "");
    buffer_append_text(txn->out, "}}");
}

static void put_set(struct transaction *txn, const char *suffix, const char *name,
                    const struct buffer *value, uint64_t flags)
{
    begin_operation(txn, "set", suffix, name);
    json_member_u64(txn->out, "Flags", flags);
    json_member(txn->out, "Value");
    json_put_base64(txn->out, buffer_slice(value));
    buffer_append_text(txn->out, "}}");
    txn->out->failed |= value->failed;
}

static void put_names(struct transaction *txn, const char *field, const struct fence_set *set)
{
    json_member_open(&txn->value, field, '[');
    for (uint32_t i = 0; i < set->count; i++) {
        const char *name = fence_keys_name(txn->keys, set->items[i]);

        json_next(&txn->value);
        json_put_string(&txn->value, slice_from_text(name != NULL ? name : ""));
        txn->value.failed |= name == NULL;
    }
    buffer_append_char(&txn->value, ']');
}

static void put_claim(struct transaction *txn, const struct fence_record *record)
{
    json_open(&txn->value, '{');
    json_member_text(&txn->value, "member", txn->file->member);
    json_member_u64(&txn->value, "tenure", record->tenure);
    json_member_u64(&txn->value, "stamp", record->stamp_ms);
    json_member_u64(&txn->value, "delay_ms", record->delay_ms);
    json_member_bool(&txn->value, "early", record->early);
    put_names(txn, "listed", &record->listed);
    put_names(txn, "silent", &record->silent);
    buffer_append_char(&txn->value, '}');
    put_unchanged(txn, "/fence", txn->keys->view.record_index);
    put_unchanged(txn, "/leader", txn->keys->leader_index);
    put_set(txn, "/fence", "", &txn->value, 0);
}

static void put_report(struct transaction *txn, const struct fence_actions *actions,
                       uint64_t ended_wall_ms)
{
    json_open(&txn->value, '{');
    json_member_u64(&txn->value, "tenure", actions->report.tenure);
    json_member_text(&txn->value, "reason", patroni_fence_end_name(actions->report.reason));
    json_member_u64(&txn->value, "time_ms", ended_wall_ms);
    buffer_append_char(&txn->value, '}');
    put_set(txn, "/fenced/", txn->file->member, &txn->value, 0);
    if (actions->deletes) {
        put_unchanged(txn, "/fence", txn->keys->view.record_index);
        put_delete(txn, "/fence");
    }
}

static void put_end_of_lock(struct transaction *txn)
{
    const struct fence_keys *keys = txn->keys;

    put_unchanged(txn, "/fence", keys->view.record_index);
    put_unchanged(txn, "/leader", keys->leader_index);
    put_unchanged(txn, "/config", keys->config_index);
    put_unchanged(txn, "/sync", keys->sync_index);
    put_delete(txn, "/leader");
    if (keys->sync_index != 0) {
        /* A write that changes nothing keeps the index. Patroni ignores the flags. */
        put_set(txn, "/sync", "", &keys->sync, keys->sync_flags ^ 1);
    }
}

void fence_keys_put_write(struct buffer *out, const struct fence_file *file,
                          const struct fence_keys *keys, const struct fence_actions *actions,
                          uint64_t ended_wall_ms)
{
    struct transaction txn = {.out = out, .file = file, .keys = keys};

    json_open(out, '[');
    if (actions->request == FENCE_CLAIM) {
        put_claim(&txn, &actions->record);
    } else if (actions->request == FENCE_REPORT) {
        put_report(&txn, actions, ended_wall_ms);
    } else {
        put_end_of_lock(&txn);
    }
    buffer_append_char(out, ']');
    buffer_deinit(&txn.value);
}
