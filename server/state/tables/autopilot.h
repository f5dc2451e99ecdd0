#ifndef SERVER_STATE_TABLES_AUTOPILOT_H
#define SERVER_STATE_TABLES_AUTOPILOT_H

/* The autopilot configuration, stored in the replicated state. It controls when a new server
 * becomes a voter and when a dead server is removed. The first leader sets the initial values from
 * its own agent configuration, and operators can change them afterwards. The code that acts on
 * these settings is in server/consensus. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Maximum length of the redundancy zone tag and of the upgrade version tag. */
enum { AUTOPILOT_TAG_BYTES_MAX = 128 };

/* The autopilot settings, with the same fields as in Consul. The two tags and
 * disable_upgrade_migration are stored and shown, but have no effect, because only Consul
 * Enterprise uses them. */
struct autopilot_config {
    bool cleanup_dead_servers;
    int64_t last_contact_threshold_ns;
    uint64_t max_trailing_logs;
    uint64_t min_quorum;
    int64_t server_stabilization_time_ns;
    char redundancy_zone_tag[AUTOPILOT_TAG_BYTES_MAX + 1];
    bool disable_upgrade_migration;
    char upgrade_version_tag[AUTOPILOT_TAG_BYTES_MAX + 1];
    uint64_t create_index; /* Both Raft indexes are stored, but are not part of a command. */
    uint64_t modify_index;
};

/* Consul's defaults for last_contact_threshold, server_stabilization_time and max_trailing_logs. */
#define AUTOPILOT_LAST_CONTACT_NS INT64_C(200000000)
#define AUTOPILOT_STABILIZATION_NS INT64_C(10000000000)
enum { AUTOPILOT_TRAILING_LOGS = 250 };

/* Appends the configuration, without its indexes, to `out`. Sets out->failed if memory runs out. */
void autopilot_config_encode(struct buffer *out, const struct autopilot_config *config);
/* Reads the output of autopilot_config_encode from untrusted input. Returns false if it is
 * malformed. */
bool autopilot_config_read(struct reader *reader, struct autopilot_config *out);

/* The key of the record in STORE_SETTING. */
#define AUTOPILOT_KEY SLICE_LITERAL("autopilot")
/* Decodes that record. Returns false, and leaves `*out` alone, if it is malformed. */
bool autopilot_record_decode(struct slice value, struct autopilot_config *out);
/* Copies the stored configuration to `out`. Returns false, and leaves `*out` alone, if no leader
 * has set one yet. */
bool autopilot_config_find(struct store_txn *txn, struct autopilot_config *out);

enum autopilot_set_mode {
    AUTOPILOT_SET = 1,
    AUTOPILOT_SET_CAS,     /* Store only if the stored configuration's modify index equals `cas`. */
    AUTOPILOT_SET_INITIAL, /* Store only if no configuration exists yet. */
};
/* Stores the configuration at Raft index `index` if the condition of `mode` holds. Returns true if
 * it held. */
bool autopilot_set(struct store_txn *txn, uint64_t index, enum autopilot_set_mode mode,
                   uint64_t cas, const struct autopilot_config *config);

#endif
