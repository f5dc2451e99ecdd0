#ifndef SERVER_DIAGNOSTICS_AUDIT_AUDIT_FINDINGS_H
#define SERVER_DIAGNOSTICS_AUDIT_AUDIT_FINDINGS_H

/* The problems that an audit of the site can find, and sets of such findings.
 * docs/reference/doctor.md lists them for operators. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/util/buffer.h"
#include "kv/util/uuid.h"

enum {
    AUDIT_FINDINGS_MAX = 8192,    /* A set ignores further findings, and records that it did. */
    AUDIT_DETAIL_BYTES_MAX = 600, /* A longer detail is truncated. */
    AUDIT_BRIEF_MS = 3000,        /* An election or a reconnection is over after this time. */
    /* During a switchover, the problems that it causes are reported only if they last this long.
     * The alerts for Patroni clusters wait for the same time. */
    AUDIT_SETTLE_MS = 30 * 1000,
};

/* Findings of equal severity are listed in this order. */
enum audit_kind {
    AUDIT_SECOND_CLUSTER,
    AUDIT_NO_CLUSTER,
    AUDIT_NO_LEADER,
    AUDIT_PATRONI_STATUS, /* one of the problems that patroni_evaluate reports */
    AUDIT_ADDRESS_CHANGED,
    AUDIT_SERVER_DOWN,
    AUDIT_SERVER_LINK,
    AUDIT_FILES_UNUSABLE,
    AUDIT_NO_TOLERANCE,
    AUDIT_SERVERS_MISSING,
    AUDIT_BOOTSTRAP_SET,
    AUDIT_AUTOPILOT_STRICT,
    AUDIT_DISK_STALLED,
    AUDIT_DISK_SPACE,
    AUDIT_DISK_DAMAGE,
    AUDIT_STATE_MISMATCH,
    AUDIT_DISK_SLOW,
    AUDIT_SERVER_BEHIND,
    AUDIT_SERVER_UNFIT,
    AUDIT_SERVER_VERSIONS,
    AUDIT_AGENT_VERSIONS,
    AUDIT_SETTING_DIFFERS,
    AUDIT_DATACENTER_UNREACHABLE,
    AUDIT_MEMBER_FAILED,
    AUDIT_HOST_REMOVED,
    AUDIT_HOST_SILENT,
    AUDIT_HOST_CANNOT_CONNECT,
    AUDIT_NO_SERVER,
    AUDIT_PACKET_LOSS,
    AUDIT_HOST_STARVED,
    AUDIT_HOST_FILE,
    AUDIT_LIMIT_NEAR,
    AUDIT_CLOCK_DIFFERS,
    AUDIT_RELOAD_FAILED,
    AUDIT_RESTART_PENDING,
    AUDIT_CERTIFICATE_INVALID,
    AUDIT_CERTIFICATE_EXPIRING,
    AUDIT_KEYRING_DIFFERS,
    AUDIT_KEYRING_ROTATION,
    AUDIT_GOSSIP_UNVERIFIED,
    AUDIT_BACKUP_OVERDUE,
    AUDIT_BACKUP_FAILED,
    AUDIT_TOKEN_UNKNOWN,
    AUDIT_TOKEN_DENIED,
    AUDIT_TOKEN_EXPIRING,
    AUDIT_REGISTRATION_REJECTED,
    AUDIT_REGISTRATION_LOST,
    AUDIT_DNS_DENIED,
    AUDIT_DNS_WRONG,
    AUDIT_DNS_STALE,
    AUDIT_DNS_DROPPED,
    AUDIT_DNS_TTL,
    AUDIT_DNS_CANNOT_ASK,
    AUDIT_PATRONI_SERF_HEALTH,
    AUDIT_PATRONI_TIMING,
    AUDIT_PATRONI_DENIED,
    AUDIT_PATRONI_PAUSED,
    AUDIT_PATRONI_SLOW_DETECTION,
    AUDIT_EARLY_NOT_ARMED,
    AUDIT_EARLY_ARMED,
    AUDIT_CHECK_CRITICAL,
    AUDIT_INCOMPLETE,
    AUDIT_NOT_AUDITED,
    AUDIT_HIDDEN,
    AUDIT_KINDS
};

/* What a finding is about. All members are optional, and are borrowed for the call. */
struct audit_subject {
    const char *node;
    const char *leader_key; /* of a Patroni cluster */
    /* What a caller must be allowed to read to see the finding, apart from `node`. The finding
     * keeps a reference to this array, which audit_need fills. */
    json_t *needs;
    json_t *problem; /* for AUDIT_PATRONI_STATUS, an element of the cluster's Problems */
};

/* A set of findings. A zeroed struct is empty. */
struct audit_findings {
    /* Maps the identity of each finding to an object that describes it. A problem has the same
     * identity in each round of an audit. */
    json_t *map;
    bool overflowed; /* Findings were dropped, because the set was full or memory ran out. */
};

/* Adds a finding, unless the set already has it. The formatted text is its detail, which replaces
 * %s in the summary and the advice. */
void audit_add(struct audit_findings *findings, enum audit_kind kind, struct audit_subject subject,
               const char *format, ...) __attribute__((format(printf, 4, 5)));
/* Stores a reference to a finding of another set under the identity `id`. */
void audit_keep(struct audit_findings *findings, const char *id, json_t *finding);
/* Appends the permission to read `name` to the array `needs`. */
void audit_need(json_t *needs, enum caller_resource resource, struct slice name);
/* Frees the findings and leaves the set empty. */
void audit_findings_deinit(struct audit_findings *findings);

/* Returns for how many milliseconds the finding must last before it is reported. The object
 * `switching`, which may be NULL, has the leader keys and nodes that are in a switchover. */
uint64_t audit_settle_ms(const json_t *finding, const json_t *switching);
/* Returns the node whose report is needed to see the finding again, or NULL. The string is borrowed
 * from the finding. */
const char *audit_reporter(const json_t *finding);

/* Appends the findings of a host to the open JSON array of its report. They are omitted from the
 * first one on that would make `out` larger than `bytes_max`. */
void audit_put_reported(const struct audit_findings *findings, struct buffer *out,
                        size_t bytes_max);
/* Adds a finding from the untrusted report of `node`, which audit_put_reported has written. Ignores
 * codes that this version does not know, or that a host has no reason to report. Unless this server
 * is `current`, also ignores the mere consequences of a missing leader. */
void audit_add_reported(struct audit_findings *findings, const char *node, const json_t *reported,
                        bool current);

/* Appends the members Status and Findings to an open JSON object. Findings that differ only in
 * their node are merged. Those that `caller` may not see are replaced by one that counts them. */
void audit_put_findings(const struct audit_findings *findings, const struct caller *caller,
                        struct buffer *out);

#endif
