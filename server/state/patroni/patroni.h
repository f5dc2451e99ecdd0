#ifndef SERVER_STATE_PATRONI_PATRONI_H
#define SERVER_STATE_PATRONI_PATRONI_H

/* Recognizes the keys, sessions and values that Patroni writes. The functions accept any bytes, and
 * their results borrow from their arguments. They allocate nothing, because a failed allocation
 * must not make one server read a value differently from the others. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/feature_level.h"
#include "kv/util/slice.h"

/* A Patroni cluster's KV keys share a prefix. The leader key is that prefix followed by
 * PATRONI_LEADER. A member key is the prefix, PATRONI_MEMBERS and the member's name. */
#define PATRONI_LEADER SLICE_LITERAL("/leader")
#define PATRONI_MEMBERS SLICE_LITERAL("/members/")
#define PATRONI_DEFAULT_NAMESPACE SLICE_LITERAL("service/")
#define PATRONI_NO_PORT UINT32_MAX

/* The settings that docs/how-to/patroni-settings.md recommends. */
enum { PATRONI_RECOMMENDED_LOOP_WAIT_S = 3, PATRONI_RECOMMENDED_WAL_SENDER_TIMEOUT_S = 5 };

enum tristate { TRISTATE_NO, TRISTATE_YES, TRISTATE_UNCLEAR };

/* Decodes the contents of a JSON string, such as a field whose name ends with "escaped". Patroni
 * escapes quotes, and all characters that are not ASCII. Only then does the result borrow from
 * `storage`. It is empty if a sequence is invalid, or if memory runs out. */
struct slice patroni_unescape(struct slice escaped, struct buffer *storage);

/* Returns true if `key` ends with "/leader", like a Patroni leader key. It then sets `*prefix` to
 * the part before that. */
bool patroni_leader_key(struct slice key, struct slice *prefix);
/* Splits `key` like a Patroni member key, into `*prefix`, "/members/" and `*member`. A key can have
 * several such splits, because names may contain slashes, and each call finds the next one. Start
 * with an empty `*prefix`. Returns false if there is none left. */
bool patroni_member_key_next(struct slice key, struct slice *prefix, struct slice *member);
/* Returns true if `prefix` ends with the path segments `scope` or, as with Citus, with those and a
 * group's number. */
bool patroni_prefix_has_scope(struct slice prefix, struct slice scope);
/* Returns true if `prefix` is directly below Patroni's default namespace, "service/". */
bool patroni_in_default_namespace(struct slice prefix);
/* Returns true if `session_name` is the name that Patroni gives to the session of `member` in the
 * cluster whose keys start with `prefix`. That name is SCOPE-MEMBER, where SCOPE is the cluster's
 * name. patroni_prefix_has_scope must accept it. On a match, sets `*scope`. */
bool patroni_session_matches(struct slice session_name, struct slice prefix, struct slice member,
                             struct slice *scope);
/* Reads the host and port of the conn_url in `value`, the JSON in a Patroni member key. If the URL
 * has no port, `*port` is PATRONI_NO_PORT. Returns false if there is no such URL. */
bool patroni_member_endpoint(struct slice value, struct slice *host, uint32_t *port);
/* Like patroni_member_endpoint, for the text of any URL. */
bool patroni_url_endpoint(struct slice url, struct slice *host, uint32_t *port);
/* Returns true if Patroni registers the member whose key has this `value` with this host and port.
 * If the conn_url has no port, it registers port 0. */
bool patroni_member_is_at(struct slice value, struct slice host, uint32_t port);
/* Returns true if `value`, the JSON in a Patroni member key, has the state "running" and the role
 * "primary", "master" or "standby_leader". */
bool patroni_member_leads(struct slice value);
/* Appends the service name that Patroni derives from `scope`, the name of its cluster. `scope` is
 * expected to be ASCII. Sets out->failed if memory runs out. */
void patroni_service_name(struct buffer *out, struct slice scope);

/* Returns true if the member whose key has the JSON `value` may be accepting writes. A member that
 * holds the lock may, even if it still reports the role "replica". */
bool patroni_member_writes(struct slice value, bool holds_lock);
/* Returns true if `value`, the JSON in a member key, says that the member's PostgreSQL is up. */
bool patroni_member_runs(struct slice value);
/* Returns true if `value`, the JSON in a member key, describes a running replica. */
bool patroni_member_replicates(struct slice value);
/* Returns true if `value`, the JSON in a member key, has the role "standby_leader". */
bool patroni_member_is_standby_leader(struct slice value);
#define PATRONI_VERSION(major, minor, patch) (((major) * 1000U + (minor)) * 1000U + (patch))
/* Returns the PATRONI_VERSION in the JSON string `version`. A missing or invalid part and all after
 * it count as 0, and no part counts as more than 999. The state machine uses the result. */
uint64_t patroni_version_parse(struct slice version);
/* Returns true if `version` is known, and is before `release`. */
bool patroni_predates(uint64_t version, uint64_t release);
/* Returns the HOST or HOST:PORT of the conn_url in `value`, or an empty slice. */
struct slice patroni_member_address(struct slice value);
/* Returns true if `value`, the JSON in a member key or in the "config" key, turns on "pause". */
bool patroni_is_paused(struct slice value);
/* Returns true if `config`, the JSON in a "config" key, makes the cluster a standby cluster. The
 * rule is is_standby_cluster in Patroni's global_config.py: the section standby_cluster has a host,
 * a port or a restore_command that is true in Python. */
bool patroni_is_standby_cluster(struct slice config);
/* The same for the state machine. Below FEATURE_LEVEL_1_3, null counts as a value. */
bool patroni_is_standby_cluster_at(struct slice config, enum feature_level level);
/* The same for the JSON of the section standby_cluster. */
bool patroni_standby_has_source(struct slice section, enum feature_level level);
/* Appends `config`, the JSON in a "config" key, with "pause" turned on. Sets out->failed if memory
 * runs out. */
void patroni_config_pause(struct buffer *out, struct slice config);

enum patroni_sync_mode {
    PATRONI_SYNC_OFF,
    PATRONI_SYNC_ON,
    PATRONI_SYNC_QUORUM,
    PATRONI_SYNC_UNCLEAR
};
/* Returns the synchronous_mode in `config`, the JSON in a cluster's "config" key. It takes an
 * unclear value for off. */
enum patroni_sync_mode patroni_sync_mode(struct slice config);

#endif
