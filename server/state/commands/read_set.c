/* Decides whether commands can change the keys or the session that a read depends on.
 *
 * A key changes if a command writes it, or ends the session that holds it. A session ends only
 * through a command about its own node: about the node itself, its checks or its sessions. Each
 * accepted command leaves the read set's keys, sessions and nodes alone, so the state before the
 * first one serves for all. */

#include "server/state/commands/read_set.h"

#include "kv/kv.h"
#include "server/state/commands/command_internal.h"
#include "server/state/commands/restore_internal.h"

enum {
    /* A proof runs on the event loop. It fails once it has examined this much, where each record
     * and each command counts PROOF_ITEM_BYTES more than its size. */
    PROOF_WORK_BYTES_MAX = 4 * 1024 * 1024,
    PROOF_ITEM_BYTES = 1024,
};

/* Accounts for one examined item. Returns false once the proof has become too expensive. */
static bool proof_affords(struct read_proof *proof, size_t bytes)
{
    proof->work_bytes += PROOF_ITEM_BYTES + bytes;
    return proof->work_bytes <= PROOF_WORK_BYTES_MAX;
}

/* --- the read set's nodes --- */

static bool proof_add_session(struct read_proof *proof, const struct uuid *id)
{
    struct session session;
    struct catalog_node node;

    if (!session_find(proof->txn, id, &session) ||
        !catalog_node_find(proof->txn, session.node, &node)) {
        return false;
    }
    buffer_put_string(&proof->nodes, node.name);
    buffer_put_string(&proof->nodes, node.id);
    return !proof->nodes.failed && proof_affords(proof, node.name.size);
}

/* Returns false if the read finds no key. The response then has the index of the whole table. */
static bool proof_add_holders(struct read_proof *proof)
{
    struct kv_scan scan;
    struct kv_entry entry;
    bool any = false, added = true;

    kv_scan_begin(&scan, proof->txn, proof->set.prefix);
    while (added && kv_scan_next(&scan, &entry)) {
        any = any || !proof->set.single || slice_equal(entry.key, proof->set.prefix);
        added = proof_affords(proof, entry.key.size) &&
                (uuid_is_zero(&entry.session) || proof_add_session(proof, &entry.session));
    }
    kv_scan_end(&scan);
    return any && added;
}

bool read_proof_begin(struct read_proof *proof, struct store_txn *txn, struct read_set set)
{
    *proof = (struct read_proof){.txn = txn, .set = set, .first = true};
    if (set.session != NULL) {
        return proof_add_session(proof, set.session);
    }
    return set.prefix.size > 0 && proof_add_holders(proof);
}

void read_proof_end(struct read_proof *proof)
{
    buffer_deinit(&proof->nodes);
}

/* --- ordinary commands --- */

/* `id` may be empty. A registration with the ID of another node retires that node. */
static bool spares_node(struct read_proof *proof, struct slice name, struct slice id)
{
    struct reader nodes = reader_from(buffer_slice(&proof->nodes));
    struct slice own_name, own_id;

    while (strings_next(&nodes, &own_name) && strings_next(&nodes, &own_id)) {
        if (slice_equal_nocase(name, own_name) || (id.size > 0 && slice_equal_nocase(id, own_id))) {
            return false;
        }
    }
    return proof_affords(proof, proof->nodes.size);
}

/* With `tree`, the command writes all keys that start with `key`. */
static bool spares_key(const struct read_proof *proof, struct slice key, bool tree)
{
    const struct slice prefix = proof->set.prefix;

    if (proof->set.session != NULL) {
        return true;
    }
    return !slice_starts_with(key, prefix) && !(tree && slice_starts_with(prefix, key));
}

static bool spares_op(struct read_proof *proof, const struct txn_op *op)
{
    switch (op->kind) {
    case TXN_KV:
        return !txn_verb_writes(op->kind, op->verb) ||
               spares_key(proof, op->key, op->verb == TXN_DELETE_TREE);
    case TXN_NODE:
        return spares_node(proof, op->node.name, op->node.id);
    case TXN_SERVICE:
        return spares_node(proof, op->service.node, SLICE_EMPTY);
    case TXN_CHECK:
        return spares_node(proof, op->check.node, SLICE_EMPTY);
    }
    return false;
}

static bool spares_ops(struct read_proof *proof, struct slice ops)
{
    struct reader it = reader_from(ops);
    struct txn_op op;

    while (txn_op_next(&it, &op)) {
        if (!spares_op(proof, &op)) {
            return false;
        }
    }
    return true;
}

/* An unknown session may be one that an earlier command creates. */
static bool spares_destroy(struct read_proof *proof, const struct uuid *id)
{
    struct session session;

    return session_find(proof->txn, id, &session) && spares_node(proof, session.node, SLICE_EMPTY);
}

/* --- restores --- */

/* Returns true if a restore keeps the present state of `key`, which the state or the backup has. */
static bool restore_spares_key(struct read_proof *proof, struct slice key)
{
    struct slice present, staged;

    if (restore_is_patroni_key(proof->txn, key)) {
        return proof_affords(proof, key.size) && restore_keeps_patroni_key(proof->txn, key);
    }
    return store_find(proof->txn, STORE_KV, key, &present) &&
           restore_staged_find(proof->txn, STORE_KV, key, &staged) &&
           proof_affords(proof, key.size + staged.size) && slice_equal(present, staged);
}

/* Tests the keys of `table` that begin with `start`. Their first `skipped` bytes are no part of
 * the KV key. */
static bool restore_spares_scan(struct read_proof *proof, enum store_table table,
                                struct slice start, size_t skipped)
{
    struct store_scan scan;
    struct slice key, value;
    bool spared = true;

    store_scan_begin(&scan, proof->txn, table, start);
    while (spared && store_scan_next(&scan, &key, &value)) {
        spared = restore_spares_key(proof, slice_from(key.data + skipped, key.size - skipped));
    }
    store_scan_end(&scan);
    return spared;
}

/* Tests the whole directory, because a restore adds a key beside those of a lost cluster. */
static bool restore_spares_keys(struct read_proof *proof)
{
    struct slice directory = proof->set.prefix;
    struct buffer staged = {0};

    while (directory.size > 0 && directory.data[directory.size - 1] != '/') {
        directory.size--;
    }
    buffer_put_u8(&staged, STORE_KV);
    buffer_append_slice(&staged, directory);
    const bool spared =
        restore_spares_scan(proof, STORE_KV, directory, 0) &&
        restore_spares_scan(proof, STORE_STAGED, store_bytes(proof->txn, &staged), 1);

    buffer_deinit(&staged);
    return spared;
}

static struct restore_keeps keeps_of(struct store_txn *txn, const struct command *command)
{
    const struct restore_site site = restore_site_read(txn);

    return restore_keeps(&site, command->restore.options);
}

static bool spares_restore(struct read_proof *proof, const struct command *command)
{
    if (command->restore.step != COMMAND_RESTORE_FINISH) {
        return true; /* The other steps change only the staged records. */
    }
    /* An earlier command could change the staged records, or what the site keeps. */
    if (!proof->first) {
        return false;
    }
    const struct restore_keeps keeps = keeps_of(proof->txn, command);

    if (proof->nodes.size > 0 && !keeps.sessions) {
        return false;
    }
    return proof->set.session != NULL || (keeps.patroni && restore_spares_keys(proof));
}

bool command_may_change_acls(struct store_txn *txn, struct slice bytes)
{
    struct command command;

    return command_replaces_state(bytes) && command_decode(bytes, &command) &&
           (!keeps_of(txn, &command).acls || restore_adds_revocations(txn));
}

/* --- all commands --- */

static bool spares(struct read_proof *proof, const struct command *command)
{
    switch (command->type) {
    case COMMAND_KV:
        return spares_key(proof, command->kv.key, command->kv.verb == COMMAND_KV_DELETE_PREFIX);
    case COMMAND_TXN:
        return spares_ops(proof, command->txn_ops);
    case COMMAND_SESSION_CREATE:
        return spares_node(proof, command->create.node, SLICE_EMPTY);
    case COMMAND_SESSION_DESTROY:
        return spares_destroy(proof, &command->destroy.id);
    case COMMAND_REGISTER:
    case COMMAND_MEMBER:
        return spares_node(proof, command->registration.node.name, command->registration.node.id);
    case COMMAND_DEREGISTER:
        return spares_node(proof, command->deregister.node, SLICE_EMPTY);
    case COMMAND_RESTORE:
        return spares_restore(proof, command);
    case COMMAND_LEADER_START:
    case COMMAND_REAP:
    case COMMAND_COORDINATES:
    case COMMAND_JOURNALED:
        return true;
    default:
        return false; /* Also for every type that is added later. */
    }
}

bool read_proof_add(struct read_proof *proof, struct slice bytes)
{
    struct command command;
    const bool spared = proof_affords(proof, bytes.size) && command_decode(bytes, &command) &&
                        spares(proof, &command);

    proof->first = false;
    return spared;
}
