#ifndef SERVER_STATE_PATRONI_PATRONI_API_H
#define SERVER_STATE_PATRONI_PATRONI_API_H

/* Reads the `body` with which Patroni's REST API responds to GET /patroni, /primary and /replica.
 * The status code of these requests follows the leader lock, whereas the body comes from a query to
 * PostgreSQL. The functions accept any bytes, and borrow their arguments. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"
#include "server/state/patroni/patroni_report.h"

/* Returns true if PostgreSQL has left recovery. Only then does the body have xlog.location. */
bool patroni_api_is_promoted(struct slice body);
/* Returns true if the body reports the role "replica". A standby leader has another role. */
bool patroni_api_is_replica(struct slice body);
/* Returns true if `url` asks for an endpoint whose status follows the leader lock: /, /primary,
 * /master, /read-write, /leader or /standby-leader. */
bool patroni_api_url_asks_leader(struct slice url);

/* How far the holder of the lock is from serving as a primary or a standby leader. */
enum patroni_readiness {
    PATRONI_READY,     /* Nothing shows the contrary. */
    PATRONI_UNQUERIED, /* Patroni cannot query PostgreSQL, which may merely be busy. */
    PATRONI_STARTING,  /* PostgreSQL is not up, and may be restarting in the same role. */
    PATRONI_UNREADY,   /* It has crashed or been a replica, and has not run as the leader since. */
};
/* Returns what the body of the holder's response shows. `before` is the result for its previous
 * response, or PATRONI_READY if there is none. */
enum patroni_readiness patroni_api_readiness(struct slice body, enum patroni_readiness before);

/* Who has sent a response. A text is empty if it is not stated, or has an escape sequence. Patroni
 * states its name only since version 3.2. */
struct patroni_identity {
    struct slice scope;
    struct slice name;
    bool states_name;
};
/* Reads the object "patroni" in `text`, which is a body or the output of a check. The start of the
 * body may be missing, because a check keeps only the end of a long response. */
struct patroni_identity patroni_api_identity(struct slice text);

enum patroni_match {
    PATRONI_MATCH_UNKNOWN,   /* The response is not Patroni's, or its sender cannot be read. */
    PATRONI_MATCH_SAME,      /* The scope agrees, and so does the name if it is stated. */
    PATRONI_MATCH_DIFFERENT, /* The response states another scope or another name. */
};
/* Compares the sender of a response with `member` of the cluster whose keys start with `prefix`.
 * The scope alone is a valid prefix. If `member` is empty, only the scope is compared. */
enum patroni_match patroni_identity_compare(const struct patroni_identity *sender,
                                            struct slice prefix, struct slice member);

/* What a member says about itself in its response to GET /leader. */
struct patroni_leadership {
    enum patroni_role role; /* A demoted member counts as a replica. */
    bool has_lock;          /* The status is 200, so Patroni takes itself for the holder. */
    bool running, paused;
    uint64_t timeline; /* 0 if it is not reported */
    /* Another member has responded instead, and the fields above are zero. */
    bool other_member;
    bool other_scope; /* That member belongs to another cluster. */
};
/* Reads the response from the address of `member` in the cluster of `leader_key`. `passed` says
 * whether its status was a success. Returns how the sender compares with the member. Leaves `out`
 * unchanged if that is PATRONI_MATCH_UNKNOWN. */
enum patroni_match patroni_api_report(bool passed, struct slice body, struct slice leader_key,
                                      struct slice member, struct patroni_leadership *out);

enum patroni_sync_state {
    PATRONI_SENDER_UNKNOWN,
    PATRONI_SENDER_ASYNC,
    PATRONI_SENDER_POTENTIAL,
    PATRONI_SENDER_SYNC, /* "sync" or "quorum" */
};
/* A row of pg_stat_replication for a standby that is streaming. */
struct patroni_sender {
    struct slice name;
    struct slice address; /* client_addr, or empty */
    enum patroni_sync_state sync_state;
    bool garbled; /* PostgreSQL may have cut off the name, or replaced characters in it. */
};
/* Returns the WAL position of a primary or a standby leader at the time of body->senders. For any
 * other member, it returns 0. */
uint64_t patroni_senders_position(const struct patroni_report *body);
/* Takes the next standby that is streaming from `*rows`. Returns false if there is none. */
bool patroni_api_next_sender(struct slice *rows, struct patroni_sender *sender);

/* Returns the bytes that have been received, but not replayed. */
uint64_t patroni_replay_backlog(struct patroni_replay replay);
/* Returns true if a complete WAL record has been received, but not replayed. A small backlog that
 * ends at a page boundary may be a part of one record, and does not count. */
bool patroni_replay_is_due(struct patroni_replay replay);
/* Returns true if a replica's replay has been blocked between two outputs of its check.
 * `was_blocked` is the result for the output before those. */
bool patroni_check_is_blocked(struct slice earlier, struct slice later, bool was_blocked);
/* A position that a replica had received at `seen_ms`. Both are 0 if its replay was idle. */
struct patroni_replay_goal {
    uint64_t received, seen_ms;
};
/* Returns true if the `output` of a replica's check shows that its replay has not reached what it
 * had received about 5 s earlier. Sets a new `*goal` once the last one has been reached. */
bool patroni_check_is_late(struct slice output, uint64_t now_ms, struct patroni_replay_goal *goal);
/* Returns true if the `output` of a replica's check shows that neither a failover nor a commit can
 * wait for its replay: it has the tag nofailover, and is no synchronous standby. */
bool patroni_check_delays_nobody(struct slice output);

enum patroni_contact {
    PATRONI_RESPONDS, /* Nothing shows the contrary. */
    PATRONI_DOWN,     /* Its host responds, but Patroni or PostgreSQL is not running. */
    PATRONI_SILENT,   /* There is no response, or its state is unclear. */
};
/* Returns Patroni's complete response in the `output` of an HTTP check, or an empty slice. */
struct slice patroni_check_body(struct slice output);
/* Returns what a member's response shows about it. */
enum patroni_contact patroni_body_contact(const struct patroni_report *body);
/* Returns true if the `output` of a failed check shows that nothing has come back in time. */
bool patroni_check_hangs(struct slice output);
/* Returns what the `output` of a failed check shows about a member. A check also fails for a
 * healthy member, for example with the tag noloadbalance or an untrusted certificate. */
enum patroni_contact patroni_check_contact(struct slice output);
/* Returns a hash of the fields in `output` whose changes affect the status of a cluster. Returns 0
 * if the check is not about Patroni. With `with_backlog`, the size of the replay's backlog counts.
 */
uint64_t patroni_check_digest(struct slice output, bool with_backlog);

/* Reduces a value of synchronous_standby_names, such as "ANY 2 (a, b)", to its list. Returns the
 * number of standbys that a commit waits for. */
int64_t patroni_standbys_take_count(struct slice *standbys);
/* Returns true if the comma-separated list has `name` or "*". Ignores case, spaces and quotes. */
bool patroni_standbys_match(struct slice standbys, struct slice name);
/* Takes the first name from the comma-separated `*standbys`. Returns false if the list is empty. */
bool patroni_standby_next(struct slice *standbys, struct slice *name);
/* Returns true if that list has `member`. Patroni ignores case there. */
bool patroni_standbys_have(struct slice standbys, struct slice member);

#endif
