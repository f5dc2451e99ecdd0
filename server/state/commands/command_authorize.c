/* Authorizes commands, and attaches the facts on which a decision relied. */

#include "server/state/commands/authorize.h"
#include "server/state/commands/command_internal.h"

static bool may_destroy_session(struct store_txn *txn, const struct caller *caller,
                                const struct uuid *id)
{
    struct session session;

    return !session_find(txn, id, &session) || authorize_session_write(caller, txn, &session);
}

static int authorize_command(const struct caller *caller, struct guard *guard,
                             struct command *command, struct errmsg *err)
{
    struct buffer refusals = {0};
    bool may = false;

    switch (command->type) {
    case COMMAND_REGISTER:
        return authorize_register(caller, guard, &command->registration, err);
    case COMMAND_DEREGISTER:
        return authorize_deregister(caller, guard, command->deregister.node,
                                    command->deregister.service_id, command->deregister.check_id,
                                    err);
    case COMMAND_KV:
        may = caller_may(caller, RESOURCE_KEY, command->kv.key,
                         command->kv.verb == COMMAND_KV_DELETE_PREFIX ? ACCESS_WRITE_TREE
                                                                      : ACCESS_WRITE);
        if (may && command->kv.verb == COMMAND_KV_LOCK) {
            may = authorize_lock_with(caller, guard->txn, &command->kv.session);
        }
        break;
    case COMMAND_SESSION_CREATE:
        may = caller_may(caller, RESOURCE_SESSION, command->create.node, ACCESS_WRITE);
        break;
    case COMMAND_SESSION_DESTROY:
        may = may_destroy_session(guard->txn, caller, &command->destroy.id);
        break;
    case COMMAND_TXN:
        may = authorize_txn(caller, guard, command->txn_ops, &refusals);
        buffer_deinit(&refusals);
        break;
    case COMMAND_QUERY:
        return query_authorize(caller, guard, command->query.verb, &command->query.record, err);
    case COMMAND_DISMISS:
        may = caller_may(caller, RESOURCE_KEY, command->dismissal.leader_key, ACCESS_WRITE);
        break;
    case COMMAND_HISTORY_ERASE:
        may = caller_may(caller, RESOURCE_KEY, command->history_key, ACCESS_WRITE);
        break;
    case COMMAND_AUTOPILOT:
        may = caller_may(caller, RESOURCE_OPERATOR, SLICE_EMPTY, ACCESS_WRITE);
        break;
    case COMMAND_ACL:
    case COMMAND_MIGRATION:
    case COMMAND_RESTORE:
        may = caller_may(caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_WRITE);
        break;
    /* Only servers propose these commands, so no ACL permission allows a client to send them. */
    case COMMAND_LEADER_START:
    case COMMAND_ACL_COPY:
    case COMMAND_ACL_STATUS:
    case COMMAND_REAP:
    case COMMAND_COORDINATES:
    case COMMAND_FEATURE_LEVEL:
    case COMMAND_CLUSTER_ID:
    case COMMAND_AGENT_CAS:
    case COMMAND_PRIMARY_SWITCH:
    case COMMAND_PRIMARY_KEEP:
    case COMMAND_READERS:
    case COMMAND_PRIMARY_EXPIRE:
    case COMMAND_EARLY_RECORD:
    case COMMAND_EARLY_END:
    case COMMAND_SESSION_TOKEN:
    case COMMAND_MEMBER:
    case COMMAND_JOURNALED:
    case COMMAND_GUARDED:
    case COMMAND_SEQUENCED:
        break;
    }
    return may ? 0 : AUTHORIZE_EDENIED;
}

/* Appends the form in which an authorized command must be proposed, if that differs from `bytes`.
 * `changed` is the registration if the authorization has changed it, and otherwise NULL. */
static void put_guarded(struct buffer *out, struct guard *guard, struct slice bytes,
                        const struct catalog_registration *changed)
{
    struct buffer encoded = {0};
    struct buffer registration = {0};

    guard_encode(guard, &encoded);
    if (changed != NULL) {
        command_encode_register(&registration, changed);
        bytes = store_bytes(guard->txn, &registration);
    }
    if (encoded.size > 0) {
        command_encode_guarded(out, bytes, buffer_slice(&encoded));
    } else if (changed != NULL) {
        buffer_append_slice(out, bytes);
    }
    store_require_memory(guard->txn, !out->failed);
    buffer_deinit(&registration);
    buffer_deinit(&encoded);
}

int command_authorize(struct store_txn *txn, const struct caller *caller, struct slice bytes,
                      struct buffer *guarded, struct errmsg *err)
{
    struct command command;

    /* Let a malformed command pass, because the leader rejects it later. Also let an ACL bootstrap
     * pass: it needs no token, because it creates the first one. */
    if (caller->unrestricted || !command_decode(bytes, &command) ||
        (command.type == COMMAND_ACL && command.acl.verb == ACL_BOOTSTRAP)) {
        return 0;
    }
    /* The write of a key has no facts. */
    struct guard guard = {.txn = txn, .recording = command.type != COMMAND_KV};
    const bool sets_node =
        command.type == COMMAND_REGISTER && !command.registration.skip_node_update;
    int rc = AUTHORIZE_EDENIED;

    if (caller->permissions != NULL) {
        rc = authorize_command(caller, &guard, &command, err);
    }
    if (rc == 0) {
        const bool changed = sets_node && command.registration.skip_node_update;

        put_guarded(guarded, &guard, bytes, changed ? &command.registration : NULL);
    }
    guard_deinit(&guard);
    return rc == AUTHORIZE_EDENIED ? errmsg_set(err, rc, "%s", caller_refusal(caller)) : rc;
}
