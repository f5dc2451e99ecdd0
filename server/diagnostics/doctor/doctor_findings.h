#ifndef SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_FINDINGS_H
#define SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_FINDINGS_H

/* The problems that doctor can find, and sets of such findings.
 * docs/reference/doctor.md lists them for operators. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/util/buffer.h"
#include "kv/util/uuid.h"

enum {
    DOCTOR_FINDINGS_MAX = 8192,    /* A set ignores further findings, and records that it did. */
    DOCTOR_DETAIL_BYTES_MAX = 600, /* A longer detail is truncated. */
    DOCTOR_BRIEF_MS = 3000,        /* An election or a reconnection is over after this time. */
    /* During a switchover, the problems that it causes are reported only if they last this long.
     * The alerts for Patroni clusters wait for the same time. */
    DOCTOR_SETTLE_MS = 30 * 1000,
};

/* Findings of equal severity are listed in this order. */
enum doctor_kind {
    DOCTOR_SECOND_CLUSTER,
    DOCTOR_NO_CLUSTER,
    DOCTOR_NO_LEADER,
    DOCTOR_PATRONI_STATUS, /* one of the problems that patroni_evaluate reports */
    DOCTOR_PORT_SHARED,
    DOCTOR_ADDRESS_CHANGED,
    DOCTOR_SERVER_DOWN,
    DOCTOR_SERVER_LINK,
    DOCTOR_FILES_UNUSABLE,
    DOCTOR_LOG_CONFLICT,
    DOCTOR_WRITES_LOST,
    DOCTOR_NO_TOLERANCE,
    DOCTOR_SERVERS_MISSING,
    DOCTOR_SIZE_UNKNOWN,
    DOCTOR_SIZE_OUTDATED,
    DOCTOR_SIZE_EXCEEDED,
    DOCTOR_BOOTSTRAP_SET,
    DOCTOR_AUTOPILOT_STRICT,
    DOCTOR_DISK_STALLED,
    DOCTOR_DISK_SPACE,
    DOCTOR_DISK_DAMAGE,
    DOCTOR_STATE_MISMATCH,
    DOCTOR_DISK_SLOW,
    DOCTOR_SERVER_BEHIND,
    DOCTOR_SERVER_UNFIT,
    DOCTOR_SERVER_VERSIONS,
    DOCTOR_AGENT_VERSIONS,
    DOCTOR_SETTING_DIFFERS,
    DOCTOR_FILES_DIFFER,
    DOCTOR_DATACENTER_UNREACHABLE,
    DOCTOR_ACL_REPLICATION_STOPPED,
    DOCTOR_ACL_REPLICATION_FAILING,
    DOCTOR_HOST_CLONED,
    DOCTOR_MEMBER_FAILED,
    DOCTOR_HOST_REMOVED,
    DOCTOR_HOST_SILENT,
    DOCTOR_HOST_CANNOT_CONNECT,
    DOCTOR_NO_SERVER,
    DOCTOR_PACKET_LOSS,
    DOCTOR_HOST_STARVED,
    DOCTOR_HOST_FILE,
    DOCTOR_LIMIT_NEAR,
    DOCTOR_CLOCK_DIFFERS,
    DOCTOR_RELOAD_FAILED,
    DOCTOR_RESTART_PENDING,
    DOCTOR_WATCH_FAILED,
    DOCTOR_CERTIFICATE_INVALID,
    DOCTOR_CERTIFICATE_EXPIRING,
    DOCTOR_KEYRING_DIFFERS,
    DOCTOR_KEYRING_ROTATION,
    DOCTOR_ENCRYPT_OUTDATED,
    DOCTOR_GOSSIP_UNVERIFIED,
    DOCTOR_BACKUP_OVERDUE,
    DOCTOR_BACKUP_FAILED,
    DOCTOR_TOKEN_UNKNOWN,
    DOCTOR_TOKEN_DENIED,
    DOCTOR_TOKEN_EXPIRING,
    DOCTOR_REGISTRATION_REJECTED,
    DOCTOR_REGISTRATION_LOST,
    DOCTOR_DNS_DENIED,
    DOCTOR_DNS_WRONG,
    DOCTOR_DNS_STALE,
    DOCTOR_DNS_DROPPED,
    DOCTOR_DNS_TTL,
    DOCTOR_DNS_CANNOT_ASK,
    DOCTOR_ALIAS_UNRESOLVED,
    DOCTOR_PATRONI_REJECTED,
    DOCTOR_PATRONI_FSYNC_OFF,
    DOCTOR_PATRONI_SERF_HEALTH,
    DOCTOR_PATRONI_TIMING,
    DOCTOR_PATRONI_DENIED,
    DOCTOR_PATRONI_OPEN_API,
    DOCTOR_PATRONI_HBA_LOCKOUT,
    DOCTOR_PATRONI_HBA_IGNORED,
    DOCTOR_PATRONI_PAUSED,
    DOCTOR_PATRONI_ASYNCHRONOUS,
    DOCTOR_PATRONI_NO_FAILSAFE,
    DOCTOR_PATRONI_SLOW_DETECTION,
    DOCTOR_CITUS_UNNAMED,
    DOCTOR_READERS_UNFILTERED,
    DOCTOR_PATRONI_UNFENCED,
    DOCTOR_EARLY_NOT_ARMED,
    DOCTOR_EARLY_ARMED,
    DOCTOR_CHECK_CRITICAL,
    DOCTOR_CHECK_WAITING,
    DOCTOR_INCOMPLETE,
    DOCTOR_NOT_CHECKED,
    DOCTOR_HIDDEN,
    DOCTOR_KINDS
};

/* What a finding is about. All members are optional, and are borrowed for the call. */
struct doctor_subject {
    const char *node;
    bool is_server;         /* `node` is a server, so operator:read is enough to see the finding. */
    bool critical;          /* The finding is critical, although its kind is a warning. */
    bool confirmed;         /* It is reported at once, because later rounds would miss it. */
    const char *leader_key; /* of a Patroni cluster */
    /* What a caller must be allowed to read to see the finding, apart from `node`. The finding
     * keeps a reference to this array, which doctor_need fills. */
    json_t *needs;
    /* In place of `needs`: a node and a service that the detail reveals. A NULL node and an empty
     * service mean none. */
    struct slice about_node, about_service;
    json_t *problem; /* for DOCTOR_PATRONI_STATUS, an element of the cluster's Problems */
};

/* A set of findings. A zeroed struct is empty. */
struct doctor_findings {
    /* Maps the identity of each finding to an object that describes it. A problem has the same
     * identity in each round of a run. */
    json_t *map;
    bool overflowed; /* Findings were dropped, because the set was full or memory ran out. */
    bool no_quorum;  /* doctor_has_quorum was false, so no advice may need a quorum. */
};

/* Adds a finding, unless the set already has it. The formatted text is its detail, which replaces
 * {Detail} in the summary and the advice. */
void doctor_add(struct doctor_findings *findings, enum doctor_kind kind,
                struct doctor_subject subject, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Stores a reference to a finding of another set under the identity `id`. */
void doctor_keep(struct doctor_findings *findings, const char *id, json_t *finding);
/* Appends the permission to read `name` to the array `needs`. */
void doctor_need(json_t *needs, enum caller_resource resource, struct slice name);
/* Frees the findings and leaves the set empty. */
void doctor_findings_deinit(struct doctor_findings *findings);

/* Returns for how many milliseconds the finding must last before it is reported. The object
 * `switching`, which may be NULL, has the leader keys and nodes that are in a switchover. */
uint64_t doctor_settle_ms(const json_t *finding, const json_t *switching);
/* Returns the node whose report is needed to see the finding again, or NULL. The string is borrowed
 * from the finding. */
const char *doctor_reporter(const json_t *finding);

/* Appends the findings of a host to the open JSON array of its report. They are omitted from the
 * first one on that would make `out` larger than `bytes_max`. */
void doctor_put_reported(const struct doctor_findings *findings, struct buffer *out,
                         size_t bytes_max);
/* Adds a finding from the untrusted report of `node`, which doctor_put_reported has written.
 * Ignores codes that this version does not know, or that a host has no reason to report. Unless
 * this server is `current`, also ignores the mere consequences of a missing leader. */
void doctor_add_reported(struct doctor_findings *findings, const char *node, const json_t *reported,
                         bool current);

/* Appends the members Status and Findings to an open JSON object. Findings that differ only in
 * their node are merged. Those that `caller` may not see are replaced by one that counts them. */
void doctor_put_findings(const struct doctor_findings *findings, const struct caller *caller,
                         struct buffer *out);

#endif
