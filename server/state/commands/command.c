/* Applies commands to the store. */

#include "server/state/commands/command_internal.h"

#include <assert.h>

#include "server/state/commands/catalog_register.h"
#include "server/state/commands/session_check.h"
#include "server/state/commands/state_limit.h"
#include "server/state/tables/cluster_id.h"
#include "server/state/tables/coordinate.h"
#include "server/state/tables/facts.h"
#include "server/state/tables/feature_level.h"

/* --- applying --- */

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

/* Marks the command as rejected. The code that rejected it has put a message in result->error,
 * which is sent to the client. Returns 0, because a rejection is not a store error. */
static int apply_refused(struct apply *apply)
{
    apply->result->status = COMMAND_REFUSED;
    apply->result->ok = false;
    return 0;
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

static int apply_lock(struct apply *apply, const struct command *command)
{
    bool granted = false;
    bool delayed = false;
    const int rc = session_lock(apply->txn, apply->index, apply->stamp, command->kv.key,
                                command->kv.value, command->kv.flags, &command->kv.session,
                                &granted, &delayed, &apply->result->error);

    if (rc == SESSION_EUNKNOWN) {
        return apply_refused(apply);
    }
    assert(rc != 0 || !granted || !delayed);
    apply->result->ok = granted;
    return rc == 0 && granted ? primary_lock_granted(apply->txn, command->kv.key, command->kv.trust)
                              : rc;
}

/* Deletes a tree or reaps tombstones. One entry does only one step of that work, because reads and
 * session renewals wait for the entry. */
static int apply_step(struct apply *apply, const struct command *command)
{
    struct kv_step step = {0};
    int rc = 0;

    if (command->type == COMMAND_KV) {
        rc = kv_delete_prefix_step(apply->txn, apply->index, command->kv.key, &step);
    } else if (command->tombstone_index > 0) {
        rc = kv_tombstones_reap_step(apply->txn, command->tombstone_index + apply->offset, &step);
    }
    apply->result->unfinished = step.unfinished;
    return rc;
}

static int apply_kv(struct apply *apply, const struct command *command)
{
    struct store_txn *txn = apply->txn;
    const uint64_t index = apply->index;
    const struct slice key = command->kv.key;
    const struct slice value = command->kv.value;
    const uint64_t flags = command->kv.flags;
    bool *ok = &apply->result->ok;

    switch (command->kv.verb) {
    case COMMAND_KV_SET:
        *ok = true;
        return kv_set(txn, index, key, value, flags);
    case COMMAND_KV_CAS:
        return kv_cas(txn, index, key, value, flags, command->kv.cas, ok);
    case COMMAND_KV_LOCK:
        return apply_lock(apply, command);
    case COMMAND_KV_UNLOCK:
        return kv_unlock(txn, index, key, value, flags, &command->kv.session, ok);
    case COMMAND_KV_DELETE:
        *ok = true;
        return kv_delete(txn, index, key);
    case COMMAND_KV_DELETE_CAS:
        return kv_delete_cas(txn, index, key, command->kv.cas, ok);
    case COMMAND_KV_DELETE_PREFIX:
        *ok = true;
        return apply_step(apply, command);
    }
    assert(false); /* Decoding rejects any other verb. */
    return STORE_ECORRUPT;
}

/* Reports the sessions that the command has created or ended. It runs last, because the command can
 * be rolled back until then. */
static int observe_sessions(struct apply *apply, const struct command *command)
{
    const struct command_observer *observer = apply->observer;
    struct reader it = reader_from(buffer_slice(&apply->ended));
    struct uuid id;
    struct slice cause;

    if (apply->ended.failed) {
        return STORE_ENOMEM;
    }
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
    return 0;
}

static int apply_session_create(struct apply *apply, const struct command *command)
{
    const int rc =
        session_create(apply->txn, apply->index, &command->create, &apply->result->error);

    if (rc == SESSION_EEXIST) {
        (void)errmsg_set(&apply->result->error, rc, "session id already exists");
        return apply_refused(apply);
    }
    if (rc == SESSION_ENODE || rc == SESSION_ECHECK) {
        return apply_refused(apply);
    }
    apply->result->ok = true;
    if (rc != 0) {
        return rc;
    }
    return session_checks_created(apply->txn, apply->index, apply->stamp, &command->create,
                                  &apply->ended);
}

static int apply_session_destroy(struct apply *apply, const struct uuid *id, struct slice cause)
{
    struct session found;
    int rc = session_get(apply->txn, id, &found);

    if (rc == 0) {
        rc = session_invalidate(apply->txn, apply->index, apply->stamp, id);
        buffer_append(&apply->ended, id->bytes, UUID_BYTES);
        buffer_put_string(&apply->ended, cause);
    }
    apply->result->ok = true;
    return store_ignore_missing(rc); /* Destroying a missing session succeeds. */
}

static int apply_early_end(struct apply *apply, const struct command *command,
                           const struct primary_write *primary)
{
    struct uuid session;
    const int rc = early_end_apply(primary, apply->stamp.term, &command->early_end, &session);

    return rc != 0 || uuid_is_zero(&session)
               ? rc
               : apply_session_destroy(apply, &session, SLICE_LITERAL("early failover"));
}

static int apply_catalog(struct apply *apply, const struct command *command)
{
    struct buffer *ended = &apply->ended;
    int rc;

    if (command->type == COMMAND_MEMBER) {
        rc = catalog_member_set(apply->txn, apply->index, apply->stamp, command->member_status,
                                &command->registration, ended, &apply->result->error);
    } else if (command->type == COMMAND_REGISTER) {
        rc = catalog_register(apply->txn, apply->index, apply->stamp, &command->registration, ended,
                              &apply->result->error);
    } else {
        rc =
            catalog_deregister(apply->txn, apply->index, apply->stamp, command->deregister.node,
                               command->deregister.service_id, command->deregister.check_id, ended);
    }
    if (rc == CATALOG_EINVAL) {
        assert(ended->size == 0);
        return apply_refused(apply);
    }
    apply->result->ok = true;
    return rc;
}

static int apply_reap(struct apply *apply, const struct command *command)
{
    int rc = apply_step(apply, command);

    apply->result->ok = true;
    if (rc == 0) {
        rc = restore_reap(apply->txn, apply->stamp);
    }
    if (rc != 0) {
        return rc;
    }
    return session_lock_delay_reap(apply->txn, apply->stamp);
}

static int apply_restore(struct apply *apply, const struct command *command)
{
    struct store_txn *txn = apply->txn;
    const struct uuid *id = &command->restore.id;
    struct errmsg *err = &apply->result->error;
    int rc = 0;

    apply->result->ok = true;
    switch (command->restore.step) {
    case COMMAND_RESTORE_BEGIN:
        return restore_begin(txn, apply->stamp, id);
    case COMMAND_RESTORE_ADD:
        rc = restore_add(txn, apply->stamp, id, command->restore.records, err);
        break;
    case COMMAND_RESTORE_FINISH:
        rc = restore_finish(txn, apply->index, apply->stamp, id, command->restore.record_count,
                            &command->restore.origin, err);
        break;
    case COMMAND_RESTORE_ABORT:
        return restore_abort(txn, id);
    }
    return rc == RESTORE_EINVAL ? apply_refused(apply) : rc;
}

static void txn_record_response(struct apply *apply, const struct buffer *response)
{
    struct buffer *responses = apply->observer == NULL ? NULL : apply->observer->responses;

    if (responses != NULL) {
        apply->result->responses = responses;
        apply->result->response_offset = responses->size;
        apply->result->response_bytes = response->size;
        buffer_append_slice(responses, buffer_slice(response));
    }
}

/* Applies a transaction. A failed operation does not make the command count as rejected. Instead,
 * result->ok is false and the response lists the errors. apply_atomically then rolls it back. */
static int apply_txn(struct apply *apply, const struct command *command)
{
    struct buffer response = {0};
    int rc = txn_run(apply->txn, apply->index, apply->stamp, command->txn_ops, &apply->ended,
                     &response, &apply->result->ok);

    if (rc == 0 && response.failed) {
        rc = STORE_ENOMEM;
    }
    if (rc == 0) {
        txn_record_response(apply, &response);
    }
    buffer_deinit(&response);
    return rc;
}

static int apply_acl(struct apply *apply, const struct command *command)
{
    const int rc = acl_apply(apply->txn, apply->index, command->acl.verb, &command->acl.record,
                             &apply->result->error);

    apply->result->ok = rc == 0;
    if (rc == ACL_EBOOTSTRAPPED) {
        apply->result->status = COMMAND_DENIED;
        return 0;
    }
    return rc == ACL_EINVAL ? apply_refused(apply) : rc;
}

static int apply_query(struct apply *apply, const struct command *command)
{
    const int rc = query_apply(apply->txn, apply->index, command->query.verb,
                               &command->query.record, &apply->result->error);

    apply->result->ok = rc == 0;
    return rc == QUERY_EINVAL ? apply_refused(apply) : rc;
}

static int apply_acl_copy(struct apply *apply, const struct command *command)
{
    const int rc = acl_copy_apply(apply->txn, apply->index, &command->acl_copy, &apply->result->ok,
                                  &apply->result->error);

    return rc == ACL_EINVAL ? apply_refused(apply) : rc;
}

static int apply_feature_level(struct apply *apply, const struct command *command,
                               const struct primary_write *primary)
{
    enum feature_level before;
    int rc = feature_level_get(apply->txn, &before);

    if (rc == 0) {
        rc = feature_level_raise(apply->txn, command->feature_level);
    }
    /* The first level of a log is no rise, because only the founding commands precede it. */
    if (rc == 0 && before > FEATURE_LEVEL_0_4 && command->feature_level > before &&
        command->feature_level >= FEATURE_LEVEL_1_0) {
        rc = feature_level_rise_set(apply->txn, apply->index - apply->offset);
    }
    /* This level has new records for services and clusters that may exist already. */
    if (rc == 0 && before < FEATURE_LEVEL_0_9 && command->feature_level >= FEATURE_LEVEL_0_9) {
        rc = readers_rebuild(primary);
        if (rc == 0) {
            rc = claim_rebuild(primary);
        }
    }
    if (rc != 0 || command->state_limit_bytes == 0) {
        return rc;
    }
    return state_limit_set(apply->txn, command->state_limit_bytes);
}

static int apply_type(struct apply *apply, const struct command *command,
                      const struct primary_write *primary)
{
    switch (command->type) {
    case COMMAND_LEADER_START:
        apply->result->ok = true;
        return session_lock_delay_restart(apply->txn, apply->stamp);
    case COMMAND_KV:
        return apply_kv(apply, command);
    case COMMAND_SESSION_CREATE:
        return apply_session_create(apply, command);
    case COMMAND_SESSION_DESTROY:
        return apply_session_destroy(apply, &command->destroy.id, command->destroy.cause);
    case COMMAND_SESSION_TOKEN:
        apply->result->ok = true;
        return session_set_accessor(apply->txn, &command->session_token.id,
                                    command->session_token.accessor);
    case COMMAND_REGISTER:
    case COMMAND_DEREGISTER:
    case COMMAND_MEMBER:
        return apply_catalog(apply, command);
    case COMMAND_REAP:
        return apply_reap(apply, command);
    case COMMAND_TXN:
        return apply_txn(apply, command);
    case COMMAND_RESTORE:
        return apply_restore(apply, command);
    case COMMAND_COORDINATES:
        apply->result->ok = true;
        return coordinates_apply(apply->txn, apply->index, command->coordinates);
    case COMMAND_AUTOPILOT:
        return autopilot_set(apply->txn, apply->index, command->autopilot.mode,
                             command->autopilot.cas, &command->autopilot.config,
                             &apply->result->ok);
    case COMMAND_ACL:
        return apply_acl(apply, command);
    case COMMAND_QUERY:
        return apply_query(apply, command);
    case COMMAND_MIGRATION:
        return migration_set(apply->txn, &command->migration, &apply->result->ok);
    case COMMAND_ACL_COPY:
        return apply_acl_copy(apply, command);
    case COMMAND_ACL_STATUS:
        apply->result->ok = true;
        return acl_replication_status_set(apply->txn, command->acl_status);
    case COMMAND_CLUSTER_ID:
        return cluster_id_set(apply->txn, &command->cluster_id, &apply->result->ok);
    case COMMAND_FEATURE_LEVEL:
        apply->result->ok = true;
        return apply_feature_level(apply, command, primary);
    case COMMAND_AGENT_CAS:
        apply->result->ok = true;
        return agent_cas_add(apply->txn, apply->index, &command->agent_cas);
    case COMMAND_PRIMARY_SWITCH:
        apply->result->ok = true;
        return primary_switch(primary, command->primary_on);
    case COMMAND_PRIMARY_KEEP:
        apply->result->ok = true;
        return primary_keep_apply(primary, &command->keep);
    case COMMAND_READERS:
        apply->result->ok = true;
        return readers_finding_apply(primary, &command->readers);
    case COMMAND_DISMISS:
        return claim_dismiss(primary, &command->dismissal, &apply->result->ok);
    case COMMAND_PRIMARY_EXPIRE:
        apply->result->ok = true;
        return primary_expire(apply->txn, command->wall_ms);
    case COMMAND_EARLY_RECORD:
        apply->result->ok = true;
        return early_record_apply(primary, &command->early_record);
    case COMMAND_EARLY_END:
        return apply_early_end(apply, command, primary);
    case COMMAND_JOURNALED:
    case COMMAND_GUARDED:
        apply->result->ok = true;
        return 0;
    }
    assert(false); /* Decoding rejects any other type. */
    return STORE_ECORRUPT;
}

/* Applies a command in a savepoint if it may have to be undone. That is the case for most
 * transactions, and for a command that might exceed the size limit of the state. */
static int apply_atomically(struct apply *apply, const struct command *command,
                            const struct primary_write *primary)
{
    struct store_savepoint savepoint;
    struct state_growth growth;
    bool fits = true;
    int rc = state_growth_begin(&growth, apply->txn, apply->bytes);

    if (rc != 0) {
        return rc;
    }
    if (!growth.near_limit &&
        (command->type != COMMAND_TXN || !txn_may_need_undo(command->txn_ops))) {
        return apply_type(apply, command, primary);
    }
    rc = store_savepoint_begin(apply->txn, &savepoint);
    if (rc != 0) {
        return rc;
    }
    rc = apply_type(apply, command, primary);
    const bool failed = command->type == COMMAND_TXN && !apply->result->ok;

    if (rc == 0 && !failed && growth.near_limit) {
        rc = state_growth_fits(&growth, apply->txn, command, &fits);
    }
    if (rc == 0 && !failed && fits) {
        return store_savepoint_commit(apply->txn, &savepoint);
    }
    store_savepoint_rollback(apply->txn, &savepoint);
    buffer_clear(apply->stamp.end_records); /* Those sessions have not ended after all. */
    buffer_clear(&apply->ended);
    if (!fits) {
        (void)errmsg_set(&apply->result->error, 0, STATE_LIMIT_MESSAGE);
        apply->result->responses = NULL;
        return apply_refused(apply);
    }
    return rc;
}

/* Applies the command unless a fact on which its authorization relied no longer holds. */
static int apply_guarded(struct apply *apply, const struct command *command,
                         const struct primary_write *primary)
{
    bool hold = true;
    const int rc = command->facts.size == 0 ? 0 : facts_verify(apply->txn, command->facts, &hold);

    if (rc != 0) {
        return rc;
    }
    if (hold) {
        return apply_atomically(apply, command, primary);
    }
    apply->result->status = COMMAND_OUTDATED;
    return errmsg_set(&apply->result->error, 0,
                      "the records changed while the write was being authorized, try again");
}

static int apply_command(struct apply *apply, const struct command *command)
{
    const struct primary_write primary = {
        .txn = apply->txn,
        .index = apply->index,
        .report = apply->observer == NULL ? NULL : apply->observer->primary_changed};
    const size_t mark = store_changes_mark(apply->txn);
    int rc = apply_guarded(apply, command, &primary);

    if (rc != 0 || command->type == COMMAND_RESTORE) {
        return rc;
    }
    rc = session_checks_ended(apply->txn, apply->index, apply->stamp, &apply->ended);
    if (rc != 0) {
        return rc;
    }
    rc = claim_follow(&primary, mark);
    if (rc != 0) {
        return rc;
    }
    /* Update the links between service instances and Patroni leader keys ("ties") to match the
     * command's changes. A restore rebuilds them itself, because it may write at a higher index
     * than apply->index. */
    return primary_follow(&primary, mark);
}

static int apply_journaled(struct apply *apply, const struct command *command)
{
    struct journal_recorder recorder = {.origin = command->origin,
                                        .compared = command->type == COMMAND_KV &&
                                                    command->kv.verb == COMMAND_KV_DELETE_CAS};

    if (command->type == COMMAND_SESSION_DESTROY && recorder.origin.cause == JOURNAL_NO_CAUSE) {
        recorder.origin.cause = JOURNAL_DESTROYED;
    }
    recorder.origin.index = apply->index;
    journal_recorder_begin(&recorder, apply->txn);
    const int rc = apply_command(apply, command);
    const int written = journal_recorder_end(&recorder, apply->txn, rc == 0 && apply->result->ok);

    if (rc != 0) {
        return rc;
    }
    return written;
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
    struct buffer end_records = {0};
    apply.stamp =
        (struct session_stamp){.term = term, .now_ms = command.now_ms, .end_records = &end_records};

    int rc = restore_index_offset(txn, &apply.offset);

    apply.index += apply.offset;
    if (rc == 0) {
        rc =
            command.journaled ? apply_journaled(&apply, &command) : apply_command(&apply, &command);
    }
    if (rc == 0) {
        /* Some lookups treat an error like a missing record, so ask the transaction as well. */
        rc = txn->failure != 0 ? txn->failure : observe_sessions(&apply, &command);
    }
    buffer_deinit(&apply.ended);
    buffer_deinit(&end_records);
    /* The assertion allows only success or a store error. Every other error has been turned into a
     * rejection in `result`. */
    assert(rc == 0 || (rc < 0 && rc > -100));
    return rc;
}

bool command_ends_locks(struct store_txn *txn, struct slice bytes)
{
    struct command command;
    struct store_scan scan;
    struct slice key, value;

    if (!command_decode(bytes, &command) || command.type != COMMAND_SESSION_DESTROY ||
        store_scan_begin(&scan, txn, STORE_SESSION_KEY,
                         slice_from((const char *)command.destroy.id.bytes, UUID_BYTES)) != 0) {
        return false;
    }
    const bool holds = store_scan_next(&scan, &key, &value) == STORE_OK;

    store_scan_end(&scan);
    return holds;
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

int command_needs_old_rules(struct store_txn *txn, struct slice bytes, bool *needs)
{
    const enum command_type type = command_type_of(command_unwrap(bytes));
    enum feature_level level;
    struct state_size size;
    uint64_t sessions, services;
    int rc = feature_level_get(txn, &level);

    *needs = false;
    if (rc != STORE_OK || level >= FEATURE_LEVEL_REPLAY_MIN) {
        return rc;
    }
    if ((rc = store_table_count(txn, STORE_SESSION, &sessions)) != STORE_OK ||
        (rc = store_table_count(txn, STORE_SERVICE, &services)) != STORE_OK ||
        (rc = state_size_get(txn, &size)) != STORE_OK) {
        return rc;
    }
    if (level < FEATURE_LEVEL_0_5) {
        *needs = !type_founds_cluster(type) || sessions > 0 || services > 0;
        return STORE_OK;
    }
    /* Level 5 had other rules for Patroni's locks, and for restores. */
    *needs = type == COMMAND_SESSION_CREATE || sessions > 0 || type == COMMAND_RESTORE;
    /* It did not limit the ties of one node. A transaction can add many at once. */
    *needs |= services >= PRIMARY_SERVICE_TIES_MAX || type == COMMAND_TXN;
    /* It divided the reserve of a nearly full state differently. */
    *needs |= size.bytes > size.limit_bytes / 2;
    return STORE_OK;
}
