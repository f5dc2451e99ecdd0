/* Applies commands to the store, and estimates how long applying them takes. */

#include "server/state/command_internal.h"

#include <assert.h>

#include "server/state/catalog_write.h"
#include "server/state/cluster_id.h"
#include "server/state/coordinate.h"
#include "server/state/facts.h"
#include "server/state/feature_level.h"
#include "server/state/session_check.h"

/* --- applying --- */

/* The context in which a command is applied. */
struct apply {
    struct store_txn *txn;
    uint64_t index;  /* The index stored in records: the log index plus `offset`. */
    uint64_t offset; /* Added to log indexes; 0 unless the state was imported from Consul. */
    /* How many bytes of stamp.end_records, which describes each session that has ended, have been
     * reported to the observer. */
    size_t recorded;
    struct session_stamp stamp;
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
    return rc == 0 && granted ? primary_lock_granted(apply->txn, command->kv.key, command->kv.cas)
                              : rc;
}

/* Treats deleting a missing key as success. */
static int apply_delete_result(int rc)
{
    return rc == STORE_ENOTFOUND ? 0 : rc;
}

static int apply_kv(struct apply *apply, const struct command *command)
{
    struct store_txn *txn = apply->txn;
    const uint64_t index = apply->index;
    const struct slice key = command->kv.key;
    const struct slice value = command->kv.value;
    const uint64_t flags = command->kv.flags;
    bool *ok = &apply->result->ok;
    bool changed;

    switch (command->kv.verb) {
    case COMMAND_KV_SET:
        *ok = true;
        return kv_set(txn, index, key, value, flags, &changed);
    case COMMAND_KV_CAS:
        return kv_cas(txn, index, key, value, flags, command->kv.cas, ok);
    case COMMAND_KV_LOCK:
        return apply_lock(apply, command);
    case COMMAND_KV_UNLOCK:
        return kv_unlock(txn, index, key, value, flags, &command->kv.session, ok);
    case COMMAND_KV_DELETE:
        *ok = true;
        return apply_delete_result(kv_delete(txn, index, key));
    case COMMAND_KV_DELETE_CAS:
        return kv_delete_cas(txn, index, key, command->kv.cas, ok);
    case COMMAND_KV_DELETE_PREFIX:
        *ok = true;
        return apply_delete_result(kv_delete_prefix(txn, index, key));
    }
    assert(false); /* Decoding rejects any other verb. */
    return STORE_ECORRUPT;
}

static void observe_ended_all(struct apply *apply, const struct buffer *ended)
{
    struct reader it = reader_from(buffer_slice(ended));
    struct uuid id;
    struct slice cause;

    while (catalog_ended_next(&it, &id, &cause)) {
        observe_ended(apply, &id, cause);
    }
}

/* Updates the checks that follow `session`, which has been created (`valid`) or has ended. */
static int apply_session_checks(struct apply *apply, const struct session *session, bool valid)
{
    struct buffer ended = {0};
    const int rc =
        session_check_update(apply->txn, apply->index, apply->stamp, session, valid, &ended);

    if (rc == 0) {
        observe_ended_all(apply, &ended);
    }
    buffer_deinit(&ended);
    return rc;
}

/* Makes the checks critical that follow the sessions which the command has ended. That can end more
 * sessions, whose records are appended while this function reads the earlier ones. */
static int apply_sessions_ended(struct apply *apply)
{
    const struct buffer *records = apply->stamp.end_records;
    int rc = 0;

    for (size_t at = 0; rc == 0 && !records->failed && at < records->size;) {
        struct reader it = reader_from(slice_from(records->data + at, records->size - at));
        struct session session = {0};

        memcpy(session.id.bytes, reader_bytes(&it, UUID_BYTES).data, UUID_BYTES);
        session.name = reader_string(&it);
        session.node = reader_string(&it);
        (void)reader_string(&it);
        assert(!it.failed); /* The session module has just written the record. */
        at = (size_t)(it.at - records->data);
        rc = apply_session_checks(apply, &session, false);
    }
    return rc == 0 && records->failed ? STORE_ENOMEM : rc;
}

static int apply_session_create(struct apply *apply, const struct command *command)
{
    struct session created;
    int rc = session_create(apply->txn, &catalog_for_sessions, apply->index, &command->create,
                            &apply->result->error);

    if (rc == SESSION_EEXIST) {
        (void)errmsg_set(&apply->result->error, rc, "session id already exists");
        return apply_refused(apply);
    }
    if (rc == SESSION_ENODE || rc == SESSION_ECHECK) {
        return apply_refused(apply);
    }
    if (rc != 0 || (rc = apply_session_checks(apply, &command->create, true)) != 0) {
        return rc;
    }
    apply->result->ok = true;
    if (apply->observer == NULL || apply->observer->session_created == NULL) {
        return 0;
    }
    /* Read the session back for the observer, because the stored copy has its indexes filled in. */
    rc = session_get(apply->txn, &command->create.id, &created);
    if (rc != 0) {
        return rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
    }
    apply->observer->session_created(apply->observer->context, &created);
    return 0;
}

static int apply_session_destroy(struct apply *apply, const struct command *command)
{
    struct session found;
    int rc = session_get(apply->txn, &command->destroy.id, &found);

    if (rc == 0) {
        rc = session_invalidate(apply->txn, apply->index, apply->stamp, &command->destroy.id);
        if (rc == 0) {
            observe_ended(apply, &command->destroy.id, command->destroy.cause);
        }
    }
    apply->result->ok = true;
    return rc == STORE_ENOTFOUND ? 0 : rc; /* Destroying a missing session succeeds. */
}

static int apply_catalog(struct apply *apply, const struct command *command)
{
    struct buffer ended = {0};
    int rc;

    if (command->type == COMMAND_MEMBER) {
        rc = catalog_member_set(apply->txn, apply->index, apply->stamp, command->member_status,
                                &command->registration, &ended, &apply->result->error);
    } else if (command->type == COMMAND_REGISTER) {
        rc = catalog_register(apply->txn, apply->index, apply->stamp, &command->registration,
                              &ended, &apply->result->error);
    } else {
        rc = catalog_deregister(apply->txn, apply->index, apply->stamp, command->deregister.node,
                                command->deregister.service_id, command->deregister.check_id,
                                &ended);
    }
    if (rc == CATALOG_EINVAL) {
        assert(ended.size == 0);
        rc = apply_refused(apply);
    } else if (rc == 0) {
        observe_ended_all(apply, &ended);
        apply->result->ok = true;
    }
    buffer_deinit(&ended);
    return rc;
}

static int apply_reap(struct apply *apply, const struct command *command)
{
    int rc = kv_tombstones_reap(
        apply->txn, command->tombstone_index == 0 ? 0 : command->tombstone_index + apply->offset);

    apply->result->ok = true;
    if (rc == 0) {
        rc = restore_reap(apply->txn, apply->stamp);
    }
    return rc != 0 ? rc : session_lock_delay_reap(apply->txn, apply->stamp);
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
        rc = restore_finish(txn, apply->index, apply->stamp, id, &command->restore.sum,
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
 * result->ok is false and the response lists the errors. */
static int apply_txn(struct apply *apply, const struct command *command)
{
    struct store_savepoint savepoint;
    struct buffer ended = {0};
    struct buffer response = {0};
    bool ok = false;
    int rc = store_savepoint_begin(apply->txn, &savepoint);

    if (rc != 0) {
        return rc;
    }
    rc = txn_run(apply->txn, apply->index, apply->stamp, command->txn_ops, &ended, &response, &ok);
    if (rc == 0 && response.failed) {
        rc = STORE_ENOMEM;
    }
    if (rc == 0 && ok) {
        rc = store_savepoint_commit(apply->txn, &savepoint);
    } else {
        store_savepoint_rollback(apply->txn, &savepoint);
        buffer_clear(apply->stamp.end_records); /* Those sessions have not ended after all. */
    }
    if (rc == 0) {
        apply->result->ok = ok;
        txn_record_response(apply, &response);
        if (ok) {
            observe_ended_all(apply, &ended);
        }
    }
    buffer_deinit(&ended);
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
    const int rc = feature_level_raise(apply->txn, command->feature_level);

    return rc != 0 ? rc : claim_rebuild(primary);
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
        return apply_session_destroy(apply, command);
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
    case COMMAND_TAKEOVER:
        return takeover_set(apply->txn, &command->takeover, &apply->result->ok);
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
    case COMMAND_DISMISS:
        return claim_dismiss(primary, &command->dismissal, &apply->result->ok);
    case COMMAND_ATTESTED:
    case COMMAND_GUARDED:
        apply->result->ok = true;
        return 0;
    }
    assert(false); /* Decoding rejects any other type. */
    return STORE_ECORRUPT;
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
        return apply_type(apply, command, primary);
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
    rc = apply_sessions_ended(apply);
    rc = rc != 0 ? rc : claim_follow(&primary, mark);
    /* Update the links between service instances and Patroni leader keys ("ties") to match the
     * command's changes. A restore rebuilds them itself, because it may write at a higher index
     * than apply->index. */
    return rc != 0 ? rc : primary_follow(&primary, mark);
}

static int apply_attested(struct apply *apply, const struct command *command)
{
    struct journal_recorder recorder = {.evidence = command->evidence,
                                        .compared = command->type == COMMAND_KV &&
                                                    command->kv.verb == COMMAND_KV_DELETE_CAS};

    if (command->type == COMMAND_SESSION_DESTROY && recorder.evidence.cause == JOURNAL_NO_CAUSE) {
        recorder.evidence.cause = JOURNAL_DESTROYED;
    }
    recorder.evidence.index = apply->index;
    journal_recorder_begin(&recorder, apply->txn);
    const int rc = apply_command(apply, command);
    const int written = journal_recorder_end(&recorder, apply->txn, rc == 0 && apply->result->ok);

    return rc != 0 ? rc : written;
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
    struct apply apply = {.txn = txn, .index = index, .observer = observer, .result = result};
    if (!command_decode(bytes, &command)) {
        return apply_unknown(bytes, &result->error);
    }
    struct buffer end_records = {0};
    apply.stamp =
        (struct session_stamp){.term = term, .now_ms = command.now_ms, .end_records = &end_records};

    int rc = restore_index_offset(txn, &apply.offset);

    apply.index += apply.offset;
    if (rc == 0) {
        rc = command.attested ? apply_attested(&apply, &command) : apply_command(&apply, &command);
    }
    buffer_deinit(&end_records);
    /* The assertion allows only success or a store error. Every other error has been turned into a
     * rejection in `result`. */
    assert(rc == 0 || (rc < 0 && rc > -100));
    return rc;
}

/* --- estimating the work --- */

struct count {
    struct store_txn *txn;
    size_t records;
    size_t max;
};

static void count_below(struct count *count, enum store_table table, struct slice prefix)
{
    struct store_scan scan;
    struct slice key;
    struct slice value;

    if (count->records == count->max ||
        store_scan_begin(&scan, count->txn, table, prefix) != STORE_OK) {
        return;
    }
    while (count->records < count->max && store_scan_next(&scan, &key, &value) == STORE_OK) {
        count->records++;
    }
    store_scan_end(&scan);
}

static void count_table(struct count *count, enum store_table table)
{
    const size_t left = count->max - count->records;
    uint64_t records;

    if (store_table_count(count->txn, table, &records) == STORE_OK) {
        count->records += records < left ? (size_t)records : left;
    }
}

static void count_locks(struct count *count, const struct uuid *session)
{
    count_below(count, STORE_SESSION_KEY, slice_from((const char *)session->bytes, UUID_BYTES));
}

/* Counts a node's sessions and their locks, because the command might invalidate all of them. */
static void count_node(struct count *count, struct slice node)
{
    struct session_scan scan;
    struct session session;

    if (session_scan_begin_node(&scan, count->txn, node) != STORE_OK) {
        return;
    }
    while (count->records < count->max && session_scan_next(&scan, &session) == STORE_OK) {
        count->records++;
        count_locks(count, &session.id);
    }
    session_scan_end(&scan);
}

static void count_registration(struct count *count, const struct catalog_registration *registration)
{
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < registration->check_count; i++) {
        if (catalog_check_decode(reader_string(&it), &check) &&
            (check.status.size == 0 || catalog_check_is_critical(&check))) {
            count_node(count, registration->node.name);
            return;
        }
    }
}

static void count_txn(struct count *count, struct slice ops)
{
    struct reader it = reader_from(ops);
    struct txn_op op;

    while (txn_op_next(&it, &op)) {
        switch (op.kind) {
        case TXN_KV:
            if (op.verb == TXN_DELETE_TREE || op.verb == TXN_GET_TREE) {
                count_below(count, STORE_KV, op.key);
            }
            break;
        case TXN_NODE:
            count_node(count, op.node.name);
            break;
        case TXN_SERVICE:
            count_node(count, op.service.node);
            break;
        case TXN_CHECK:
            count_node(count, op.check.node);
            break;
        }
    }
}

size_t command_records(struct store_txn *txn, struct slice bytes, size_t max)
{
    struct count count = {.txn = txn, .max = max};
    struct command command;

    if (command_importance(bytes) == COMMAND_IGNORED || !command_decode(bytes, &command)) {
        /* A plain KV write (COMMAND_IGNORED) affects no other records. Return early for it, so that
         * it is not decoded here as well as in command_apply. */
        return 0;
    }
    /* The cast avoids a compiler warning about the command types that have no case below. Those
     * commands change only the records that they name, so there is nothing to count for them. */
    switch ((uint8_t)command.type) {
    case COMMAND_KV:
        if (command.kv.verb == COMMAND_KV_DELETE_PREFIX) {
            count_below(&count, STORE_KV, command.kv.key);
        }
        break;
    case COMMAND_SESSION_DESTROY:
        count_locks(&count, &command.destroy.id);
        break;
    case COMMAND_MEMBER: /* A change of a member's status may end all sessions of its node. */
        count_node(&count, command.registration.node.name);
        break;
    case COMMAND_REGISTER:
        count_registration(&count, &command.registration);
        break;
    case COMMAND_DEREGISTER:
        count_node(&count, command.deregister.node);
        break;
    case COMMAND_REAP:
        if (command.tombstone_index > 0) {
            count_table(&count, STORE_TOMBSTONE);
        }
        count_table(&count, STORE_LOCK_DELAY);
        break;
    case COMMAND_LEADER_START:
        count_table(&count, STORE_LOCK_DELAY);
        break;
    case COMMAND_PRIMARY_SWITCH:
        count_table(&count, STORE_SERVICE);
        break;
    case COMMAND_TXN:
        count_txn(&count, command.txn_ops);
        break;
    case COMMAND_RESTORE:
        count.records = command.restore.step == COMMAND_RESTORE_FINISH ? max : 0;
        break;
    }
    return count.records;
}
