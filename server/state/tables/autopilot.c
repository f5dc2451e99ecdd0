/* Encoding and storage of the autopilot configuration. */

#include "server/state/tables/autopilot.h"

#include <assert.h>
#include <string.h>

void autopilot_config_encode(struct buffer *out, const struct autopilot_config *config)
{
    buffer_put_u8(out, config->cleanup_dead_servers ? 1 : 0);
    buffer_put_u64(out, (uint64_t)config->last_contact_threshold_ns);
    buffer_put_u64(out, config->max_trailing_logs);
    buffer_put_u64(out, config->min_quorum);
    buffer_put_u64(out, (uint64_t)config->server_stabilization_time_ns);
    buffer_put_string(out, slice_from_text(config->redundancy_zone_tag));
    buffer_put_u8(out, config->disable_upgrade_migration ? 1 : 0);
    buffer_put_string(out, slice_from_text(config->upgrade_version_tag));
}

bool autopilot_config_read(struct reader *reader, struct autopilot_config *out)
{
    memset(out, 0, sizeof(*out));
    out->cleanup_dead_servers = reader_u8(reader) != 0;
    out->last_contact_threshold_ns = (int64_t)reader_u64(reader);
    out->max_trailing_logs = reader_u64(reader);
    out->min_quorum = reader_u64(reader);
    out->server_stabilization_time_ns = (int64_t)reader_u64(reader);
    const struct slice zone_tag = reader_string(reader);
    out->disable_upgrade_migration = reader_u8(reader) != 0;
    const struct slice version_tag = reader_string(reader);
    return !reader->failed &&
           slice_copy_text(zone_tag, out->redundancy_zone_tag, sizeof(out->redundancy_zone_tag)) &&
           slice_copy_text(version_tag, out->upgrade_version_tag, sizeof(out->upgrade_version_tag));
}

/* The stored record consists of the create index, the modify index and the configuration. */
bool autopilot_record_decode(struct slice value, struct autopilot_config *out)
{
    struct autopilot_config config;
    struct reader reader = reader_from(value);
    const uint64_t create_index = reader_u64(&reader);
    const uint64_t modify_index = reader_u64(&reader);

    if (!autopilot_config_read(&reader, &config) || !reader_done(&reader)) {
        return false;
    }
    *out = config;
    out->create_index = create_index;
    out->modify_index = modify_index;
    return true;
}

bool autopilot_config_find(struct store_txn *txn, struct autopilot_config *out)
{
    struct slice value;

    return store_find(txn, STORE_SETTING, AUTOPILOT_KEY, &value) &&
           store_require(txn, autopilot_record_decode(value, out));
}

bool autopilot_set(struct store_txn *txn, uint64_t index, enum autopilot_set_mode mode,
                   uint64_t cas, const struct autopilot_config *config)
{
    struct autopilot_config before;
    struct buffer record = {0};
    const bool found = autopilot_config_find(txn, &before);
    const bool holds = mode == AUTOPILOT_SET || (mode == AUTOPILOT_SET_INITIAL && !found) ||
                       (mode == AUTOPILOT_SET_CAS && found && before.modify_index == cas);

    assert(index > 0);
    if (!holds) {
        return false;
    }
    buffer_put_u64(&record, found ? before.create_index : index);
    buffer_put_u64(&record, index);
    autopilot_config_encode(&record, config);
    store_put_buffer(txn, STORE_SETTING, AUTOPILOT_KEY, &record);
    return true;
}
