/* Encoding, timestamping and decoding of commands. */

#include <endian.h>

#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command_internal.h"
#include "server/state/commands/lock_record.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/coordinate.h"
#include "server/state/tables/guard.h"
#include "server/state/tables/key_history.h"

enum {
    COMMAND_STAMP_OFFSET = 2, /* The timestamp follows the version and type bytes. */
    COMMAND_HEADER_BYTES = COMMAND_STAMP_OFFSET + sizeof(uint64_t),
};

/* --- encoding --- */

/* Begins a command whose contents need feature level `level`. */
static void encode_header_at(struct buffer *out, enum command_type type, enum feature_level level)
{
    buffer_put_u8(out, level == FEATURE_LEVEL_0_4 ? COMMAND_VERSION : (uint8_t)level);
    buffer_put_u8(out, (uint8_t)type);
    buffer_put_u64(out, 0); /* Placeholder for the timestamp, which command_stamp fills in. */
}

static void encode_header(struct buffer *out, enum command_type type)
{
    encode_header_at(out, type, FEATURE_LEVEL_0_4);
}

static void put_uuid(struct buffer *out, const struct uuid *uuid)
{
    buffer_append(out, uuid->bytes, UUID_BYTES);
}

void command_encode_leader_start(struct buffer *out)
{
    encode_header(out, COMMAND_LEADER_START);
}

void command_encode_feature_level(struct buffer *out, enum feature_level level)
{
    encode_header_at(out, COMMAND_FEATURE_LEVEL, level);
}

void command_encode_state_limit(struct buffer *out, enum feature_level level, uint64_t limit_bytes)
{
    command_encode_feature_level(out, level);
    buffer_put_u64(out, limit_bytes);
}

void command_encode_kv(struct buffer *out, enum command_kv_verb verb, struct slice key,
                       struct slice value, uint64_t flags, uint64_t cas, const struct uuid *session)
{
    static const struct uuid none = {{0}};

    encode_header(out, COMMAND_KV);
    buffer_put_u8(out, (uint8_t)verb);
    buffer_put_u64(out, flags);
    buffer_put_u64(out, cas);
    put_uuid(out, session != NULL ? session : &none);
    buffer_put_string(out, key);
    buffer_put_string(out, value);
}

void command_encode_lock(struct buffer *out, struct slice key, struct slice value, uint64_t flags,
                         const struct uuid *session, enum lock_trust trust)
{
    command_encode_kv(out, COMMAND_KV_LOCK, key, value, flags, lock_trust_encode(trust), session);
}

void command_encode_acl(struct buffer *out, enum acl_verb verb, const struct acl_record *record)
{
    encode_header(out, COMMAND_ACL);
    buffer_put_u8(out, (uint8_t)verb);
    acl_encode(out, record);
}

void command_encode_acl_copy(struct buffer *out, const struct acl_copy *copy)
{
    encode_header(out, COMMAND_ACL_COPY);
    acl_copy_encode(out, copy);
}

void command_encode_acl_status(struct buffer *out, const struct acl_replication_status *status)
{
    encode_header(out, COMMAND_ACL_STATUS);
    acl_replication_status_encode(out, status);
}

void command_encode_session_create(struct buffer *out, const struct session *session)
{
    encode_header(out, COMMAND_SESSION_CREATE);
    session_encode(out, session);
}

void command_encode_session_token(struct buffer *out, const struct uuid *id, struct slice accessor)
{
    encode_header_at(out, COMMAND_SESSION_TOKEN, FEATURE_LEVEL_0_9);
    put_uuid(out, id);
    buffer_append_slice(out, accessor);
}

void command_encode_session_destroy(struct buffer *out, const struct uuid *id, struct slice cause)
{
    if (cause.size > COMMAND_CAUSE_BYTES_MAX) {
        cause.size = COMMAND_CAUSE_BYTES_MAX;
    }
    encode_header(out, COMMAND_SESSION_DESTROY);
    put_uuid(out, id);
    buffer_put_string(out, cause);
}

void command_encode_register(struct buffer *out, const struct catalog_registration *registration)
{
    encode_header(out, COMMAND_REGISTER);
    catalog_registration_encode(out, registration);
}

void command_encode_deregister(struct buffer *out, struct slice node, struct slice service_id,
                               struct slice check_id)
{
    encode_header(out, COMMAND_DEREGISTER);
    buffer_put_string(out, node);
    buffer_put_string(out, service_id);
    buffer_put_string(out, check_id);
}

void command_encode_member(struct buffer *out, enum catalog_member_status status,
                           const struct catalog_registration *registration)
{
    encode_header(out, COMMAND_MEMBER);
    buffer_put_u8(out, (uint8_t)status);
    catalog_registration_encode(out, registration);
}

void command_encode_reap(struct buffer *out, uint64_t tombstone_index)
{
    encode_header(out, COMMAND_REAP);
    buffer_put_u64(out, tombstone_index);
}

void command_encode_txn(struct buffer *out, struct slice ops)
{
    encode_header(out, COMMAND_TXN);
    buffer_append_slice(out, ops);
}

void command_encode_autopilot(struct buffer *out, enum autopilot_set_mode mode, uint64_t cas,
                              const struct autopilot_config *config)
{
    encode_header(out, COMMAND_AUTOPILOT);
    buffer_put_u8(out, (uint8_t)mode);
    buffer_put_u64(out, cas);
    autopilot_config_encode(out, config);
}

void command_encode_cluster_id(struct buffer *out, const struct uuid *id)
{
    encode_header(out, COMMAND_CLUSTER_ID);
    put_uuid(out, id);
}

void command_encode_agent_cas(struct buffer *out, const struct agent_cas *cas)
{
    encode_header(out, COMMAND_AGENT_CAS);
    agent_cas_encode(out, cas);
}

void command_encode_query(struct buffer *out, enum query_verb verb, const struct query *query)
{
    encode_header(out, COMMAND_QUERY);
    buffer_put_u8(out, (uint8_t)verb);
    query_encode(out, query);
}

void command_encode_migration(struct buffer *out, const struct migration_record *change)
{
    encode_header(out, COMMAND_MIGRATION);
    buffer_put_u8(out, (uint8_t)change->phase);
    buffer_put_u8(out, change->hidden);
    buffer_put_u64(out, change->serial);
}

void command_encode_primary_switch(struct buffer *out, bool on)
{
    encode_header(out, COMMAND_PRIMARY_SWITCH);
    buffer_put_u8(out, on);
}

void command_encode_primary_keep(struct buffer *out, const struct primary_keep *keep)
{
    if (keep->of_renewals) {
        encode_header_at(out, COMMAND_PRIMARY_KEEP, FEATURE_LEVEL_1_3);
    } else if (keep->of_checks) {
        encode_header_at(out, COMMAND_PRIMARY_KEEP, FEATURE_LEVEL_0_9);
    } else {
        encode_header(out, COMMAND_PRIMARY_KEEP);
    }
    buffer_put_string(out, keep->node);
    buffer_put_string(out, keep->service_id);
    put_uuid(out, &keep->session);
    buffer_put_u64(out, keep->check_index);
    buffer_put_u8(out, keep->kept);
}

void command_encode_readers(struct buffer *out, const struct readers_finding *finding)
{
    encode_header_at(out, COMMAND_READERS, readers_list_level(finding->list));
    buffer_put_string(out, finding->leader_key);
    buffer_put_string(out, finding->holder);
    buffer_put_string(out, finding->list);
}

void command_encode_dismiss(struct buffer *out, const struct claim_dismissal *dismissal)
{
    encode_header_at(out, COMMAND_DISMISS, FEATURE_LEVEL_0_9);
    buffer_put_string(out, dismissal->leader_key);
    buffer_put_string(out, dismissal->member);
}

void command_encode_history_erase(struct buffer *out, struct slice key)
{
    encode_header_at(out, COMMAND_HISTORY_ERASE, FEATURE_LEVEL_1_4);
    buffer_append_slice(out, key);
}

void command_encode_primary_expire(struct buffer *out, uint64_t wall_ms)
{
    encode_header_at(out, COMMAND_PRIMARY_EXPIRE, FEATURE_LEVEL_0_9);
    buffer_put_u64(out, wall_ms);
}

void command_encode_early_record(struct buffer *out, const struct early_record *record)
{
    encode_header_at(out, COMMAND_EARLY_RECORD, FEATURE_LEVEL_0_9);
    early_record_encode(out, record);
}

/* The options need no higher version, because they fill bytes that every server skips below
 * FEATURE_LEVEL_1_3. They therefore also hold if the level rises while the command is under way. */
void command_encode_restore_with(struct buffer *out, enum command_restore_step step,
                                 const struct uuid *id, struct slice records, uint64_t record_count,
                                 struct restore_options options)
{
    encode_header_at(out, COMMAND_RESTORE,
                     step == COMMAND_RESTORE_ADD ? restore_records_level(records)
                                                 : FEATURE_LEVEL_0_4);
    buffer_put_u8(out, (uint8_t)step);
    put_uuid(out, id);
    buffer_put_u64(out, record_count);
    buffer_put_u8(out, options.replaces_acls);
    buffer_put_u8(out, options.own_backup);
    buffer_put_u16(out, options.min_quorum);
    buffer_put_u32(out, 0); /* Reserved. */
    buffer_append_slice(out, records);
}

void command_encode_restore(struct buffer *out, enum command_restore_step step,
                            const struct uuid *id, struct slice records, uint64_t record_count)
{
    command_encode_restore_with(out, step, id, records, record_count, (struct restore_options){0});
}

void command_encode_coordinates(struct buffer *out, struct slice batch)
{
    encode_header(out, COMMAND_COORDINATES);
    buffer_append_slice(out, batch);
}

void command_encode_journaled(struct buffer *out, const struct journal_entry *origin,
                              struct slice command)
{
    encode_header(out, COMMAND_JOURNALED);
    /* Placeholder for the wall-clock time, which command_stamp_wall fills in. */
    buffer_put_u64(out, 0);
    buffer_put_string(out, command);
    journal_encode(out, origin);
}

void command_encode_guarded(struct buffer *out, struct slice command, struct slice guard)
{
    encode_header_at(out, COMMAND_GUARDED,
                     feature_level_higher(FEATURE_LEVEL_0_9, command_feature_level(command)));
    buffer_put_string(out, command);
    buffer_append_slice(out, guard);
}

void command_encode_sequenced(struct buffer *out, struct slice command, struct slice sequence)
{
    encode_header_at(out, COMMAND_SEQUENCED,
                     feature_level_higher(FEATURE_LEVEL_1_4, command_feature_level(command)));
    buffer_put_string(out, command);
    buffer_append_slice(out, sequence);
}

/* If `command` has the type `wrapper`, returns the command that is stored `offset` bytes after its
 * header. Otherwise returns `command`. */
static struct slice unwrap(struct slice command, enum command_type wrapper, size_t offset)
{
    struct reader reader = reader_from(command);

    if (command_type_of(command) != wrapper) {
        return command;
    }
    (void)reader_bytes(&reader, COMMAND_HEADER_BYTES + offset);
    return reader_string(&reader);
}

struct slice command_without_sequence(struct slice command)
{
    return unwrap(command, COMMAND_SEQUENCED, 0);
}

struct slice command_unwrap(struct slice command)
{
    command = unwrap(command, COMMAND_JOURNALED, sizeof(uint64_t));
    return unwrap(command_without_sequence(command), COMMAND_GUARDED, 0);
}

enum feature_level command_feature_level(struct slice command)
{
    struct reader reader = reader_from(unwrap(command, COMMAND_JOURNALED, sizeof(uint64_t)));
    const uint8_t version = reader_u8(&reader);

    return version > FEATURE_LEVEL_0_4 ? (enum feature_level)version : FEATURE_LEVEL_0_4;
}

enum command_importance command_importance(struct slice command)
{
    const enum command_type type = command_type_of(command);

    if (type == COMMAND_KV) {
        const enum command_kv_verb verb = command_kv_verb_of(command);
        struct command write;

        if (verb > COMMAND_KV_UNLOCK || (command_decode(command, &write) &&
                                         (key_history_concerns(write.kv.key, &(struct slice){0}) ||
                                          slice_take_suffix(&write.kv.key, PATRONI_FAILOVER)))) {
            return COMMAND_NOTABLE;
        }
        return verb <= COMMAND_KV_CAS ? COMMAND_IGNORED : COMMAND_ROUTINE;
    }
    return type == COMMAND_SESSION_CREATE || type == COMMAND_SESSION_DESTROY ? COMMAND_ROUTINE
                                                                             : COMMAND_NOTABLE;
}

bool command_replaces_state(struct slice command)
{
    struct reader reader = reader_from(command_unwrap(command));

    (void)reader_bytes(&reader, COMMAND_HEADER_BYTES);
    return command_type_of(command_unwrap(command)) == COMMAND_RESTORE &&
           reader_u8(&reader) == COMMAND_RESTORE_FINISH;
}

/* Returns true if any operation of a transaction can make the state larger. */
static bool txn_grows(struct slice ops)
{
    struct reader it = reader_from(ops);
    struct txn_op op;

    while (txn_op_next(&it, &op)) {
        if (op.verb == TXN_SET || op.verb == TXN_CAS || op.verb == TXN_LOCK ||
            op.verb == TXN_UNLOCK) {
            return true;
        }
    }
    return false;
}

enum command_type command_type_of(struct slice command)
{
    struct reader reader = reader_from(command);

    (void)reader_u8(&reader);
    return (enum command_type)reader_u8(&reader);
}

enum command_kv_verb command_kv_verb_of(struct slice command)
{
    struct reader reader = reader_from(command);

    (void)reader_bytes(&reader, COMMAND_HEADER_BYTES);
    return (enum command_kv_verb)reader_u8(&reader);
}

bool command_grows(struct slice command)
{
    struct reader reader = reader_from(command_unwrap(command));

    (void)reader_bytes(&reader, COMMAND_HEADER_BYTES);
    switch (command_type_of(command_unwrap(command))) {
    case COMMAND_KV:
        return reader_u8(&reader) <= COMMAND_KV_UNLOCK;
    case COMMAND_SESSION_CREATE:
    case COMMAND_REGISTER:
    case COMMAND_COORDINATES:
        return true;
    case COMMAND_RESTORE:
        return reader_u8(&reader) != COMMAND_RESTORE_ABORT;
    case COMMAND_ACL:
        return reader_u8(&reader) <= ACL_UPDATE;
    case COMMAND_QUERY:
        return reader_u8(&reader) != QUERY_DELETE;
    case COMMAND_TXN:
        return txn_grows(slice_from(reader.at, (size_t)(reader.end - reader.at)));
    case COMMAND_LEADER_START:
    case COMMAND_SESSION_DESTROY:
    case COMMAND_DEREGISTER:
    case COMMAND_REAP:
    case COMMAND_MEMBER:
    case COMMAND_ACL_COPY: /* A full store must not keep a revoked token alive. */
    case COMMAND_ACL_STATUS:
    /* The autopilot configuration is one small record, and an operator may need to change it to
     * repair the cluster. It is therefore accepted even when the store is nearly full. */
    case COMMAND_AUTOPILOT:
    case COMMAND_MIGRATION:
    case COMMAND_PRIMARY_SWITCH:
    case COMMAND_PRIMARY_KEEP:
    case COMMAND_READERS:
    case COMMAND_DISMISS:
    case COMMAND_HISTORY_ERASE:
    case COMMAND_PRIMARY_EXPIRE:
    case COMMAND_EARLY_RECORD:
    case COMMAND_EARLY_END:
    case COMMAND_SESSION_TOKEN:
    case COMMAND_FEATURE_LEVEL:
    case COMMAND_CLUSTER_ID:
    case COMMAND_AGENT_CAS:
    case COMMAND_JOURNALED:
    case COMMAND_GUARDED:
    case COMMAND_SEQUENCED:
        break;
    }
    return false;
}

static void stamp_at(void *command, size_t offset, uint64_t ms)
{
    const uint64_t bytes = htole64(ms);

    memcpy((char *)command + offset, &bytes, sizeof(bytes));
}

void command_stamp_wall(void *command, uint64_t wall_ms)
{
    stamp_at(command, COMMAND_HEADER_BYTES, wall_ms);
}

bool command_stamp(void *command, size_t size, uint64_t now_ms)
{
    if (size < COMMAND_HEADER_BYTES) {
        return false;
    }
    stamp_at(command, COMMAND_STAMP_OFFSET, now_ms);
    return true;
}

/* --- decoding --- */

static bool decode_kv(struct reader *reader, struct command *out)
{
    const uint8_t verb = reader_u8(reader);

    out->kv.flags = reader_u64(reader);
    out->kv.cas = reader_u64(reader);
    out->kv.session = reader_uuid(reader);
    out->kv.key = reader_string(reader);
    out->kv.value = reader_string(reader);
    if (!reader_done(reader) || verb < COMMAND_KV_SET || verb > COMMAND_KV_DELETE_PREFIX) {
        return false;
    }
    out->kv.verb = (enum command_kv_verb)verb;
    if (out->kv.verb == COMMAND_KV_LOCK) {
        out->kv.trust = lock_trust_decode(out->kv.cas);
        out->kv.cas = 0;
    }
    return out->kv.key.size <= COMMAND_KEY_BYTES_MAX &&
           (out->kv.key.size > 0 || out->kv.verb == COMMAND_KV_DELETE_PREFIX);
}

static bool decode_destroy(struct reader *reader, struct command *out)
{
    out->destroy.id = reader_uuid(reader);
    out->destroy.cause = reader_string(reader);
    return reader_done(reader) && out->destroy.cause.size <= COMMAND_CAUSE_BYTES_MAX;
}

static bool decode_deregister(struct reader *reader, struct command *out)
{
    out->deregister.node = reader_string(reader);
    out->deregister.service_id = reader_string(reader);
    out->deregister.check_id = reader_string(reader);
    return reader_done(reader);
}

static bool decode_autopilot(struct reader *reader, struct command *out)
{
    const uint8_t mode = reader_u8(reader);

    out->autopilot.cas = reader_u64(reader);
    if (!autopilot_config_read(reader, &out->autopilot.config) || !reader_done(reader) ||
        mode < AUTOPILOT_SET || mode > AUTOPILOT_SET_INITIAL) {
        return false;
    }
    out->autopilot.mode = (enum autopilot_set_mode)mode;
    return true;
}

static bool decode_restore(struct reader *reader, struct command *out)
{
    const uint8_t step = reader_u8(reader);

    out->restore.id = reader_uuid(reader);
    out->restore.record_count = reader_u64(reader);
    out->restore.options.replaces_acls = reader_u8(reader) != 0;
    out->restore.options.own_backup = reader_u8(reader) != 0;
    out->restore.options.min_quorum = reader_u16(reader);
    (void)reader_u32(reader); /* Reserved. */
    if (reader->failed || step < COMMAND_RESTORE_BEGIN || step > COMMAND_RESTORE_ABORT ||
        uuid_is_zero(&out->restore.id)) {
        return false;
    }
    out->restore.step = (enum command_restore_step)step;
    out->restore.records = slice_from(reader->at, (size_t)(reader->end - reader->at));
    if (step == COMMAND_RESTORE_FINISH) {
        return restore_origin_decode(out->restore.records, &out->restore.origin);
    }
    return step == COMMAND_RESTORE_ADD ? restore_records_valid(out->restore.records)
                                       : out->restore.records.size == 0;
}

/* Reads a boolean that must be the last byte of a command. Returns false if the byte is not 0 or 1,
 * or is not the last. */
static bool decode_last_flag(struct reader *reader, bool *flag)
{
    const uint8_t value = reader_u8(reader);

    *flag = value == 1;
    return value <= 1 && reader_done(reader);
}

static bool decode_keep(struct reader *reader, uint8_t version, struct primary_keep *out)
{
    out->of_renewals = version >= FEATURE_LEVEL_1_3;
    out->of_checks = version >= FEATURE_LEVEL_0_9 && !out->of_renewals;
    out->node = reader_string(reader);
    out->service_id = reader_string(reader);
    out->session = reader_uuid(reader);
    out->check_index = reader_u64(reader);
    return decode_last_flag(reader, &out->kept);
}

static bool decode_readers(struct reader *reader, struct readers_finding *out)
{
    out->leader_key = reader_string(reader);
    out->holder = reader_string(reader);
    out->list = reader_string(reader);
    return reader_done(reader) && out->leader_key.size > 0 &&
           out->leader_key.size <= PRIMARY_KEY_BYTES_MAX && readers_list_valid(out->list);
}

static bool decode_early_end(struct reader *reader, struct early_end *out)
{
    out->leader_key = reader_string(reader);
    out->term = reader_u64(reader);
    out->target_id = reader_u64(reader);
    out->written_index = reader_u64(reader);
    out->delay_ms = reader_u32(reader);
    out->standby = reader_string(reader);
    return reader_done(reader) && out->leader_key.size <= PRIMARY_KEY_BYTES_MAX;
}

static bool version_is_supported(uint8_t version)
{
    return version == COMMAND_VERSION ||
           (version > FEATURE_LEVEL_0_4 && version <= FEATURE_LEVEL_MAX);
}

static bool decode_plain(struct slice bytes, struct command *out)
{
    struct reader reader = reader_from(bytes);
    const uint8_t version = reader_u8(&reader);
    const uint8_t type = reader_u8(&reader);

    out->now_ms = reader_u64(&reader);
    if (reader.failed || !version_is_supported(version)) {
        return false;
    }
    out->type = (enum command_type)type;
    const struct slice rest = slice_from(reader.at, (size_t)(reader.end - reader.at));
    switch (type) { /* Switch on the raw byte, so that unknown types reach the final return. */
    case COMMAND_LEADER_START:
        return reader_done(&reader);
    case COMMAND_KV:
        return decode_kv(&reader, out);
    case COMMAND_SESSION_CREATE:
        return session_decode(rest, &out->create) && !uuid_is_zero(&out->create.id);
    case COMMAND_SESSION_DESTROY:
        return decode_destroy(&reader, out);
    case COMMAND_SESSION_TOKEN:
        out->session_token.id = reader_uuid(&reader);
        out->session_token.accessor = reader_bytes(&reader, UUID_TEXT_BYTES);
        return reader_done(&reader) && version >= FEATURE_LEVEL_0_6;
    case COMMAND_REGISTER:
        return catalog_registration_decode(rest, &out->registration);
    case COMMAND_MEMBER:
        out->member_status = (enum catalog_member_status)reader_u8(&reader);
        return out->member_status >= CATALOG_MEMBER_ALIVE &&
               out->member_status <= CATALOG_MEMBER_STATUS_LAST &&
               catalog_registration_decode(slice_from(rest.data + 1, rest.size - 1),
                                           &out->registration);
    case COMMAND_DEREGISTER:
        return decode_deregister(&reader, out);
    case COMMAND_REAP:
        out->tombstone_index = reader_u64(&reader);
        return reader_done(&reader);
    case COMMAND_TXN:
        out->txn_ops = rest;
        return txn_decode(rest, &(uint32_t){0});
    case COMMAND_RESTORE:
        return decode_restore(&reader, out);
    case COMMAND_COORDINATES:
        out->coordinates = rest;
        return coordinates_valid(rest);
    case COMMAND_AUTOPILOT:
        return decode_autopilot(&reader, out);
    case COMMAND_ACL:
        out->acl.verb = (enum acl_verb)reader_u8(&reader);
        return out->acl.verb >= ACL_CREATE && out->acl.verb <= ACL_REVOKE &&
               acl_decode(slice_from(rest.data + 1, rest.size - 1), &out->acl.record);
    case COMMAND_QUERY:
        out->query.verb = (enum query_verb)reader_u8(&reader);
        return out->query.verb >= QUERY_CREATE && out->query.verb <= QUERY_DELETE &&
               query_decode(slice_from(rest.data + 1, rest.size - 1), &out->query.record) &&
               !uuid_is_zero(&out->query.record.id);
    case COMMAND_MIGRATION:
        out->migration.phase = reader_u8(&reader);
        out->migration.hidden = reader_u8(&reader) != 0;
        out->migration.serial = reader_u64(&reader);
        return reader_done(&reader) && out->migration.phase != MIGRATION_NONE &&
               out->migration.phase < MIGRATION_PHASES;
    case COMMAND_ACL_COPY:
        return acl_copy_decode(rest, &out->acl_copy);
    case COMMAND_ACL_STATUS:
        out->acl_status = rest;
        return acl_replication_status_decode(rest, &(struct acl_replication_status){0});
    case COMMAND_CLUSTER_ID:
        out->cluster_id = reader_uuid(&reader);
        return reader_done(&reader) && !uuid_is_zero(&out->cluster_id);
    case COMMAND_FEATURE_LEVEL: /* The version is the new level. */
        out->feature_level = (enum feature_level)version;
        out->state_limit_bytes = reader_done(&reader) ? 0 : reader_u64(&reader);
        return reader_done(&reader) && version > FEATURE_LEVEL_0_4;
    case COMMAND_AGENT_CAS:
        return agent_cas_decode(rest, &out->agent_cas);
    case COMMAND_PRIMARY_SWITCH:
        return decode_last_flag(&reader, &out->primary_on);
    case COMMAND_PRIMARY_KEEP:
        return decode_keep(&reader, version, &out->keep);
    case COMMAND_READERS:
        return decode_readers(&reader, &out->readers) &&
               version >= readers_list_level(out->readers.list);
    case COMMAND_DISMISS:
        out->dismissal.leader_key = reader_string(&reader);
        out->dismissal.member = reader_string(&reader);
        return reader_done(&reader) && version >= FEATURE_LEVEL_0_5;
    case COMMAND_HISTORY_ERASE:
        out->history_key = rest;
        return rest.size <= PRIMARY_KEY_BYTES_MAX && version >= FEATURE_LEVEL_1_4;
    case COMMAND_PRIMARY_EXPIRE:
        out->wall_ms = reader_u64(&reader);
        return reader_done(&reader) && version >= FEATURE_LEVEL_0_5 && out->wall_ms > 0;
    case COMMAND_EARLY_RECORD:
        return early_record_decode(rest, &out->early_record) && version >= FEATURE_LEVEL_0_5;
    case COMMAND_EARLY_END:
        return decode_early_end(&reader, &out->early_end) && version >= FEATURE_LEVEL_0_5;
    }
    return false;
}

/* Decodes a command that may be wrapped in a COMMAND_GUARDED. */
static bool decode_guarded(struct slice bytes, struct command *out)
{
    struct reader reader = reader_from(bytes);
    const uint8_t version = reader_u8(&reader);

    if (reader_u8(&reader) != COMMAND_GUARDED) {
        return decode_plain(bytes, out);
    }
    const uint64_t now_ms = reader_u64(&reader);
    const struct slice wrapped = reader_string(&reader);

    if (reader.failed || version < FEATURE_LEVEL_0_5 || !version_is_supported(version) ||
        !decode_plain(wrapped, out)) {
        return false;
    }
    out->now_ms = now_ms;
    out->guard = slice_from(reader.at, (size_t)(reader.end - reader.at));
    return guard_valid(out->guard);
}

/* Decodes a command that may be wrapped in a COMMAND_SEQUENCED. */
static bool decode_sequenced(struct slice bytes, struct command *out)
{
    struct reader reader = reader_from(bytes);
    const uint8_t version = reader_u8(&reader);

    out->sequenced = reader_u8(&reader) == COMMAND_SEQUENCED;
    if (!out->sequenced) {
        return decode_guarded(bytes, out);
    }
    const uint64_t now_ms = reader_u64(&reader);
    const struct slice wrapped = reader_string(&reader);

    if (reader.failed || version < FEATURE_LEVEL_1_4 || !version_is_supported(version) ||
        !decode_guarded(wrapped, out)) {
        return false;
    }
    out->now_ms = now_ms;
    return sequence_decode(slice_from(reader.at, (size_t)(reader.end - reader.at)), &out->sequence);
}

bool command_decode(struct slice bytes, struct command *out)
{
    struct reader reader = reader_from(bytes);
    const uint8_t version = reader_u8(&reader);

    out->guard = SLICE_EMPTY;
    out->sequenced = false;
    out->journaled = version == COMMAND_VERSION && reader_u8(&reader) == COMMAND_JOURNALED;
    if (!out->journaled) {
        return decode_sequenced(bytes, out);
    }
    const uint64_t now_ms = reader_u64(&reader);
    const uint64_t wall_ms = reader_u64(&reader);
    const struct slice wrapped = reader_string(&reader);

    out->type = COMMAND_JOURNALED;
    if (reader.failed || (wrapped.size > 0 && !decode_sequenced(wrapped, out)) ||
        !journal_decode(slice_from(reader.at, (size_t)(reader.end - reader.at)), &out->origin)) {
        return false;
    }
    out->now_ms = now_ms;
    out->origin.time_ms = out->origin.time_ms != 0 ? out->origin.time_ms : wall_ms;
    return true;
}

bool command_valid(struct slice command)
{
    struct command decoded;

    return command_decode(command, &decoded);
}

bool command_registration(struct slice command, struct catalog_registration *out)
{
    struct command decoded;

    if (!command_decode(command, &decoded) || decoded.type != COMMAND_REGISTER) {
        return false;
    }
    *out = decoded.registration;
    return true;
}
