/* Applies commands to the store. */

#include "server/state/commands/command_internal.h"

#include <assert.h>

#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command_cost.h"
#include "server/state/commands/session_check.h"
#include "server/state/commands/state_limit.h"
#include "server/state/tables/cluster_id.h"
#include "server/state/tables/coordinate.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/guard.h"
#include "server/state/tables/key_history.h"

/* --- applying --- */

/* The apply_* functions that return a bool return the command's outcome, which becomes
 * command_result.ok. */

/* The context in which a command is applied. */
struct apply {
    struct store_txn *txn;
    struct slice bytes; /* The encoded command. */
    uint64_t index;     /* The index stored in records: the log index plus `offset`. */
    uint64_t offset;    /* Added to log indexes; 0 unless the state was imported from Consul. */
    /* How many bytes of stamp.end_records, which describes each session that has ended, have been
     * reported to the observer. */
    size_t recorded;
    struct session_stamp stamp;
    struct buffer ended; /* The sessions that have ended, in the format of catalog_ended_next. */
    const struct command_observer *observer; /* May be NULL. */
    struct command_result *result;
};

/* Marks the command as rejected, and returns false. The code that rejected it has put a message in
 * result->error, which is sent to the client. */
static bool apply_refused(struct apply *apply)
{
    apply->result->status = COMMAND_REFUSED;
    return false;
}

static void observe_ended(struct apply *apply, const struct uuid *id, struct slice cause)
{
    if (apply->observer != NULL && apply->observer->session_ended != NULL) {
        apply->observer->session_ended(apply->observer->context, id, cause);
    }
    if (apply->observer != NULL && apply->observer->session_end_recorded != NULL) {
        const struct slice all = buffer_slice(apply->stamp.end_records);
        struct reader it =
            reader_from(slice_from(all.data + apply->recorded, all.size - apply->recorded));
        struct command_session_end end_record = {.cause = cause};
        struct slice whose;

        /* Find the record that holds this session's name, node and locked keys. The records are in
         * the order in which the sessions ended, so the search can start after the record that was
         * reported last. */
        do {
            whose = reader_bytes(&it, UUID_BYTES);
            end_record.name = reader_string(&it);
            end_record.node = reader_string(&it);
            end_record.keys = reader_string(&it);
        } while (!it.failed && memcmp(whose.data, id->bytes, UUID_BYTES) != 0);
        apply->recorded = it.failed ? apply->recorded : (size_t)(it.at - all.data);
        apply->observer->session_end_recorded(id, &end_record);
    }
}

static bool apply_lock(struct apply *apply, const struct command *command)
{
    const enum session_lock_result lock =
        session_lock(apply->txn, apply->index, apply->stamp, command->kv.key, command->kv.value,
                     command->kv.flags, &command->kv.session, &apply->result->error);

    if (lock == SESSION_LOCK_INVALID) {
        return apply_refused(apply);
    }
    if (lock != SESSION_LOCK_GRANTED) {
        return false;
    }
    primary_lock_granted(apply->txn, command->kv.key, command->kv.trust);
    return true;
}

/* Deletes a tree or reaps tombstones. One entry does only one step of that work, because reads and
 * session renewals wait for the entry. */
static void apply_step(struct apply *apply, const struct command *command)
{
    struct kv_step step = {0};

    if (command->type == COMMAND_KV) {
        kv_delete_prefix_step(apply->txn, apply->index, command->kv.key, &step);
    } else if (command->tombstone_index > 0) {
        kv_tombstones_reap_step(apply->txn, command->tombstone_index + apply->offset, &step);
    }
    apply->result->unfinished = step.unfinished;
}

static bool apply_kv(struct apply *apply, const struct command *command)
{
    struct store_txn *txn = apply->txn;
    const uint64_t index = apply->index;
    const struct slice key = command->kv.key;
    const struct slice value = command->kv.value;
    const uint64_t flags = command->kv.flags;

    switch (command->kv.verb) {
    case COMMAND_KV_SET:
        kv_set(txn, index, key, value, flags);
        break;
    case COMMAND_KV_CAS:
        return kv_cas(txn, index, key, value, flags, command->kv.cas);
    case COMMAND_KV_LOCK:
        return apply_lock(apply, command);
    case COMMAND_KV_UNLOCK:
        return kv_unlock(txn, index, key, value, flags, &command->kv.session);
    case COMMAND_KV_DELETE:
        kv_delete(txn, index, key);
        break;
    case COMMAND_KV_DELETE_CAS:
        return kv_delete_cas(txn, index, key, command->kv.cas);
    case COMMAND_KV_DELETE_PREFIX:
        apply_step(apply, command);
        break;
    }
    return true;
}

/* Reports the sessions that the command has created or ended. It runs last, because the command can
 * be rolled back until then. */
static void observe_sessions(struct apply *apply, const struct command *command)
{
    const struct command_observer *observer = apply->observer;
    struct reader it = reader_from(buffer_slice(&apply->ended));
    struct uuid id;
    struct slice cause;

    while (catalog_ended_next(&it, &id, &cause)) {
        observe_ended(apply, &id, cause);
    }
    if (command->type == COMMAND_SESSION_CREATE && apply->result->ok && observer != NULL &&
        observer->session_created != NULL) {
        struct session created = command->create;

        created.create_index = apply->index;
        created.modify_index = apply->index;
        observer->session_created(observer->context, &created);
    }
}

static bool apply_session_create(struct apply *apply, const struct command *command)
{
    const int rc =
        session_create(apply->txn, apply->index, &command->create, &apply->result->error);

    if (rc == SESSION_EEXIST) {
        (void)errmsg_set(&apply->result->error, rc, "session id already exists");
    }
    if (rc != 0) {
        return apply_refused(apply);
    }
    session_checks_created(apply->txn, apply->index, apply->stamp, &command->create, &apply->ended);
    return true;
}

/* Destroying a missing session succeeds. */
static void apply_session_destroy(struct apply *apply, const struct uuid *id, struct slice cause)
{
    struct session found;

    if (session_find(apply->txn, id, &found)) {
        session_invalidate(apply->txn, apply->index, apply->stamp, id);
        buffer_append(&apply->ended, id->bytes, UUID_BYTES);
        buffer_put_string(&apply->ended, cause);
    }
}

static bool apply_early_end(struct apply *apply, const struct command *command,
                            const struct primary_write *primary)
{
    const struct uuid session = early_end_apply(primary, apply->stamp.term, &command->early_end);

    if (uuid_is_zero(&session)) {
        return false;
    }
    apply_session_destroy(apply, &session, SLICE_LITERAL("early failover"));
    return true;
}

static bool apply_catalog(struct apply *apply, const struct command *command)
{
    struct buffer *ended = &apply->ended;
    int rc = 0;

    if (command->type == COMMAND_MEMBER) {
        rc = catalog_member_set(apply->txn, apply->index, apply->stamp, command->member_status,
                                &command->registration, ended, &apply->result->error);
    } else if (command->type == COMMAND_REGISTER) {
        rc = catalog_register(apply->txn, apply->index, apply->stamp, &command->registration, ended,
                              &apply->result->error);
    } else {
        catalog_deregister(apply->txn, apply->index, apply->stamp, command->deregister.node,
                           command->deregister.service_id, command->deregister.check_id, ended);
    }
    if (rc != 0) {
        assert(ended->size == 0 || !store_ok(apply->txn));
        return apply_refused(apply);
    }
    return true;
}

static bool apply_restore(struct apply *apply, const struct command *command)
{
    struct store_txn *txn = apply->txn;
    const struct uuid *id = &command->restore.id;
    struct errmsg *err = &apply->result->error;
    int rc = 0;

    switch (command->restore.step) {
    case COMMAND_RESTORE_BEGIN:
        restore_begin(txn, apply->stamp, id);
        break;
    case COMMAND_RESTORE_ADD:
        rc = restore_add(txn, apply->stamp, id, command->restore.records, err);
        break;
    case COMMAND_RESTORE_FINISH:
        rc = restore_finish(txn, apply->index, apply->stamp, id, command->restore.record_count,
                            &command->restore.origin, command->restore.options,
                            &apply->result->kept_acls, err);
        break;
    case COMMAND_RESTORE_ABORT:
        restore_abort(txn, id);
        break;
    }
    if (rc != 0) {
        return apply_refused(apply);
    }
    return true;
}

/* Applies a transaction. A failed operation does not make the command count as rejected. Instead,
 * the outcome is false and the response lists the errors. apply_atomically then rolls it back. */
static bool apply_txn(struct apply *apply, const struct command *command)
{
    struct buffer *responses = apply->observer == NULL ? NULL : apply->observer->responses;
    struct buffer response = {0};
    const bool ok =
        txn_run(apply->txn, apply->index, apply->stamp, command->txn_ops, &apply->ended, &response);

    if (responses != NULL && store_ok(apply->txn)) {
        apply->result->responses = responses;
        apply->result->response_offset = responses->size;
        apply->result->response_bytes = response.size;
        buffer_append_slice(responses, buffer_slice(&response));
    }
    buffer_deinit(&response);
    return ok;
}

static bool apply_acl(struct apply *apply, const struct command *command)
{
    const int rc = acl_apply(apply->txn, apply->index, command->acl.verb, &command->acl.record,
                             &apply->result->error);

    if (rc != 0) {
        apply->result->status = rc == ACL_EBOOTSTRAPPED ? COMMAND_DENIED : COMMAND_REFUSED;
    }
    return rc == 0;
}

static bool apply_query(struct apply *apply, const struct command *command)
{
    if (!query_write(apply->txn, apply->index, command->query.verb, &command->query.record,
                     &apply->result->error)) {
        return apply_refused(apply);
    }
    return true;
}

static bool apply_acl_copy(struct apply *apply, const struct command *command)
{
    const enum acl_copy_result copy =
        acl_copy_apply(apply->txn, apply->index, &command->acl_copy, &apply->result->error);

    if (copy == ACL_COPY_REFUSED) {
        return apply_refused(apply);
    }
    return copy == ACL_COPY_ALONE;
}

static void apply_feature_level(struct apply *apply, const struct command *command,
                                const struct primary_write *primary)
{
    const enum feature_level before = feature_level_get(apply->txn);

    feature_level_raise(apply->txn, command->feature_level);
    /* The first level of a log is no rise, because only the founding commands precede it. */
    if (before > FEATURE_LEVEL_0_4 && command->feature_level > before &&
        command->feature_level >= FEATURE_LEVEL_1_0) {
        feature_level_rise_set(apply->txn, apply->index - apply->offset);
    }
    /* This level has new records for services and clusters that may exist already. */
    if (before < FEATURE_LEVEL_0_9 && command->feature_level >= FEATURE_LEVEL_0_9) {
        readers_rebuild(primary);
        claim_rebuild(primary);
    }
    if (command->state_limit_bytes > 0) {
        state_limit_set(apply->txn, command->state_limit_bytes);
    }
}

static bool apply_type(struct apply *apply, const struct command *command,
                       const struct primary_write *primary)
{
    struct store_txn *txn = apply->txn;

    switch (command->type) {
    /* These commands have a condition, or can be rejected. */
    case COMMAND_KV:
        return apply_kv(apply, command);
    case COMMAND_SESSION_CREATE:
        return apply_session_create(apply, command);
    case COMMAND_REGISTER:
    case COMMAND_DEREGISTER:
    case COMMAND_MEMBER:
        return apply_catalog(apply, command);
    case COMMAND_TXN:
        return apply_txn(apply, command);
    case COMMAND_RESTORE:
        return apply_restore(apply, command);
    case COMMAND_AUTOPILOT:
        return autopilot_set(txn, apply->index, command->autopilot.mode, command->autopilot.cas,
                             &command->autopilot.config);
    case COMMAND_ACL:
        return apply_acl(apply, command);
    case COMMAND_ACL_COPY:
        return apply_acl_copy(apply, command);
    case COMMAND_QUERY:
        return apply_query(apply, command);
    case COMMAND_MIGRATION:
        return migration_set(txn, &command->migration);
    case COMMAND_CLUSTER_ID:
        return cluster_id_set(txn, &command->cluster_id);
    case COMMAND_DISMISS:
        return claim_dismiss(primary, &command->dismissal);
    case COMMAND_EARLY_END:
        return apply_early_end(apply, command, primary);
    /* The others always succeed. */
    case COMMAND_LEADER_START:
        session_lock_delay_restart(txn, apply->stamp);
        break;
    case COMMAND_SESSION_DESTROY:
        apply_session_destroy(apply, &command->destroy.id, command->destroy.cause);
        break;
    case COMMAND_SESSION_TOKEN:
        session_set_accessor(txn, &command->session_token.id, command->session_token.accessor);
        break;
    case COMMAND_REAP:
        apply_step(apply, command);
        restore_reap(txn, apply->stamp);
        session_lock_delay_reap(txn, apply->stamp);
        break;
    case COMMAND_COORDINATES:
        coordinates_apply(txn, apply->index, command->coordinates);
        break;
    case COMMAND_ACL_STATUS:
        acl_replication_status_set(txn, command->acl_status);
        break;
    case COMMAND_FEATURE_LEVEL:
        apply_feature_level(apply, command, primary);
        break;
    case COMMAND_AGENT_CAS:
        agent_cas_add(txn, apply->index, &command->agent_cas);
        break;
    case COMMAND_PRIMARY_SWITCH:
        primary_switch(primary, command->primary_on);
        break;
    case COMMAND_PRIMARY_KEEP:
        primary_keep_apply(primary, &command->keep);
        break;
    case COMMAND_READERS:
        readers_finding_apply(primary, &command->readers);
        break;
    case COMMAND_HISTORY_ERASE:
        key_history_erase(txn, command->history_key);
        break;
    case COMMAND_PRIMARY_EXPIRE:
        primary_expire(txn, command->wall_ms);
        break;
    case COMMAND_EARLY_RECORD:
        early_record_apply(primary, &command->early_record);
        break;
    case COMMAND_JOURNALED:
    case COMMAND_GUARDED:
    case COMMAND_SEQUENCED:
        break;
    }
    return true;
}

static void apply_undo(struct apply *apply, struct store_savepoint *savepoint)
{
    store_savepoint_rollback(apply->txn, savepoint);
    buffer_clear(apply->stamp.end_records); /* Those sessions have not ended after all. */
    buffer_clear(&apply->ended);
}

/* Applies a command in a savepoint if it may have to be undone. That is the case for most
 * transactions, and for a command that might exceed the size limit of the state. */
static bool apply_atomically(struct apply *apply, const struct command *command,
                             const struct primary_write *primary)
{
    const struct state_growth growth = state_growth_begin(apply->txn, apply->bytes);
    struct store_savepoint savepoint;

    if (!growth.near_limit &&
        (command->type != COMMAND_TXN || !txn_may_need_undo(command->txn_ops))) {
        return apply_type(apply, command, primary);
    }
    store_savepoint_begin(apply->txn, &savepoint);
    const bool ok = apply_type(apply, command, primary);

    if (command->type == COMMAND_TXN && !ok) {
        apply_undo(apply, &savepoint);
        return false;
    }
    if (growth.near_limit && !state_growth_fits(&growth, apply->txn, command)) {
        apply_undo(apply, &savepoint);
        (void)errmsg_set(&apply->result->error, 0, STATE_LIMIT_MESSAGE);
        apply->result->responses = NULL;
        return apply_refused(apply);
    }
    store_savepoint_commit(apply->txn, &savepoint);
    return ok;
}

/* Applies the command unless a fact on which its authorization relied no longer holds. */
static bool apply_guarded(struct apply *apply, const struct command *command,
                          const struct primary_write *primary)
{
    if (command->guard.size > 0 && !guard_holds(apply->txn, command->guard)) {
        apply->result->status = COMMAND_OUTDATED;
        return errmsg_fail(&apply->result->error,
                           "the records changed while the write was being authorized, try again");
    }
    return apply_atomically(apply, command, primary);
}

static void apply_command(struct apply *apply, const struct command *command)
{
    const struct primary_write primary = {
        .txn = apply->txn,
        .index = apply->index,
        .report = apply->observer == NULL ? NULL : apply->observer->primary_changed};
    const size_t mark = store_changes_mark(apply->txn);

    apply->result->ok = apply_guarded(apply, command, &primary);
    if (command->type == COMMAND_RESTORE) {
        return;
    }
    session_checks_ended(apply->txn, apply->index, apply->stamp, &apply->ended);
    claim_follow(&primary, mark);
    /* Update the links between service instances and Patroni leader keys ("ties") to match the
     * command's changes. A restore rebuilds them itself, because it may write at a higher index
     * than apply->index. */
    primary_follow(&primary, mark);
}

static void apply_journaled(struct apply *apply, const struct command *command)
{
    struct journal_recorder recorder = {.origin = command->origin,
                                        .compared = command->type == COMMAND_KV &&
                                                    command->kv.verb == COMMAND_KV_DELETE_CAS};

    if (command->type == COMMAND_SESSION_DESTROY && recorder.origin.cause == JOURNAL_NO_CAUSE) {
        recorder.origin.cause = JOURNAL_DESTROYED;
    }
    recorder.by_fence = command->type == COMMAND_TXN &&
                        txn_is_of_fence(apply->txn, command->txn_ops, &(struct slice){0});
    recorder.origin.index = apply->index;
    journal_recorder_begin(&recorder, apply->txn);
    apply_command(apply, command);
    journal_recorder_end(&recorder, apply->txn, apply->result->ok);
}

struct slice command_response(const struct command_result *result)
{
    if (result->responses == NULL || result->responses->failed) {
        return SLICE_EMPTY;
    }
    const struct slice all = buffer_slice(result->responses);

    assert(result->response_offset <= all.size);
    assert(result->response_bytes <= all.size - result->response_offset);
    return slice_from(all.data + result->response_offset, result->response_bytes);
}

static int apply_unknown(struct slice bytes, struct errmsg *err)
{
    struct reader reader = reader_from(bytes);
    const unsigned version = reader_u8(&reader);
    const unsigned type = reader_u8(&reader);

    return errmsg_set(err, COMMAND_EUNKNOWN, "format=%u type=%u bytes=%zu", version, type,
                      bytes.size);
}

int command_apply(struct store_txn *txn, uint64_t term, uint64_t index, struct slice bytes,
                  const struct command_observer *observer, struct command_result *result)
{
    struct command command;

    assert(txn->write);
    assert(index > 0);
    *result = (struct command_result){.status = COMMAND_DONE, .index = index};
    struct apply apply = {
        .txn = txn, .bytes = bytes, .index = index, .observer = observer, .result = result};
    if (!command_decode(bytes, &command)) {
        return apply_unknown(bytes, &result->error);
    }
    const uint64_t cost_before = command_cost_of_work(txn->work);
    struct buffer end_records = {0};
    struct key_history_recorder history;
    struct memo memo = {0};

    apply.stamp = (struct session_stamp){.term = term,
                                         .now_ms = command.now_ms,
                                         .end_records = &end_records,
                                         .memo = command.type == COMMAND_RESTORE ? NULL : &memo};
    apply.offset = restore_index_offset(txn);
    apply.index += apply.offset;
    key_history_record(&history, txn, command.journaled ? &command.origin : NULL);
    if (command.sequenced && !sequence_admit(txn, index, &command.sequence)) {
        result->status = COMMAND_REFUSED;
        result->superseded = true;
        (void)errmsg_fail(&result->error, "the write was cancelled, because a later one through "
                                          "the same agent has overtaken it, try again");
    } else if (command.journaled && !journal_is_off(&command.origin)) {
        apply_journaled(&apply, &command);
    } else {
        apply_command(&apply, &command);
    }
    txn->kv_hook = NULL;
    result->cost = command_cost_of_work(txn->work) - cost_before;
    store_require_memory(txn, !apply.ended.failed);
    if (store_ok(txn)) {
        observe_sessions(&apply, &command);
    }
    buffer_deinit(&apply.ended);
    buffer_deinit(&end_records);
    memo_clear(&memo);
    return txn->failure;
}

bool command_ends_locks(struct store_txn *txn, struct slice bytes)
{
    struct command command;

    return command_decode(bytes, &command) && command.type == COMMAND_SESSION_DESTROY &&
           store_has_prefix(txn, STORE_SESSION_KEY,
                            slice_from((const char *)command.destroy.id.bytes, UUID_BYTES));
}

struct slice command_deleted_key(struct slice bytes)
{
    struct command command;

    if (command_decode(bytes, &command) && command.type == COMMAND_KV &&
        command.kv.verb == COMMAND_KV_DELETE_CAS) {
        return command.kv.key;
    }
    return SLICE_EMPTY;
}

/* Returns true for the commands with which the first leader starts a log. */
static bool type_founds_cluster(enum command_type type)
{
    return type == COMMAND_LEADER_START || type == COMMAND_AUTOPILOT ||
           type == COMMAND_CLUSTER_ID || type == COMMAND_FEATURE_LEVEL;
}

bool command_needs_old_rules(struct store_txn *txn, struct slice bytes)
{
    const enum command_type type = command_type_of(command_unwrap(bytes));
    const enum feature_level level = feature_level_get(txn);

    if (level >= FEATURE_LEVEL_REPLAY_MIN) {
        return false;
    }
    const uint64_t sessions = store_table_count(txn, STORE_SESSION);
    const uint64_t services = store_table_count(txn, STORE_SERVICE);
    const struct state_size size = state_size_get(txn);

    if (level < FEATURE_LEVEL_0_5) {
        return !type_founds_cluster(type) || sessions > 0 || services > 0;
    }
    /* Level 5 had other rules for Patroni's locks, and for restores. */
    if (type == COMMAND_SESSION_CREATE || sessions > 0 || type == COMMAND_RESTORE) {
        return true;
    }
    /* It did not limit the ties of one node. A transaction can add many at once. */
    if (services >= PRIMARY_SERVICE_TIES_MAX || type == COMMAND_TXN) {
        return true;
    }
    /* It divided the reserve of a nearly full state differently. */
    return size.bytes > size.limit_bytes / 2;
}
