#ifndef SERVER_FENCE_FENCE_RULE_H
#define SERVER_FENCE_FENCE_RULE_H

/* The rules of the fence, which docs/internals/fence.md numbers and justifies. They use no clock,
 * socket or file, so tests/sim/fence runs them as the process does.
 *
 * The caller reports each event with a fence_on_* function, and then calls fence_step. It saves
 * `struct fence` across restarts of the process, but not of the host, before it sends or does
 * anything that these functions return. All times are in milliseconds of one clock that includes
 * suspensions, and are not 0. */

#include <stdbool.h>
#include <stdint.h>

#include "server/state/patroni/patroni_fence.h"

enum {
    FENCE_MEMBERS_MAX = 64, /* The fence of a larger cluster is off. */
    FENCE_TICK_MS = 500,    /* between two requests for promises */
    FENCE_MARGIN_MS = 1000, /* between the end of a lease and the earliest promotion */
    FENCE_PROBE_MS = 1000,  /* the timeout of both probes */
    FENCE_WATCH_MS = 4000,  /* The servers respond to a watch within this time and a sixteenth. */
    FENCE_STORE_MS = 3000,  /* the timeout of a request to the servers, on top of that */
};

/* A hash of a member's name. It is never 0, which stands for no member. */
typedef uint64_t fence_member;

struct fence_set {
    uint32_t count;
    fence_member items[FENCE_MEMBERS_MAX];
};
bool fence_set_has(const struct fence_set *set, fence_member member);
/* Returns false if `member` is missing and the set is full. */
bool fence_set_add(struct fence_set *set, fence_member member);

/* The fields are those of struct patroni_fence_record. */
struct fence_record {
    fence_member owner; /* A malformed record has an owner that is no member, and the long delay. */
    uint64_t tenure, stamp_ms;
    uint32_t delay_ms;
    bool early;
    struct fence_set listed, silent;
};

/* One read of the cluster's keys. */
struct fence_view {
    uint64_t index;        /* of the listing; not 0 */
    uint64_t record_index; /* the record's ModifyIndex, or 0 if it is missing and `record` zero */
    struct fence_record record;
    fence_member holder; /* the value of the leader key, or 0 */
    bool holder_leads;   /* It runs as a primary of the database in our data directory. */
    bool off;            /* as in struct patroni_fence_settings, or there are too many members */
    uint32_t delay_ms;   /* the delay that the settings and the servers call for */
    bool early;          /* It is the short one. */
    struct fence_set members; /* the other members in Patroni's key "failsafe" */
    /* The tenure in each one's last report, or 0, in the order of `members`. */
    uint64_t ended[FENCE_MEMBERS_MAX];
    /* This member's key is gone, the key "sync" names no leader, and another member runs without
     * the tag nofailover. */
    bool replaceable;
};

enum fence_postgres {
    FENCE_POSTGRES_UNKNOWN, /* The data directory is unreadable, empty or another cluster's. */
    FENCE_POSTGRES_DOWN,    /* It has shut down cleanly as a primary. */
    FENCE_POSTGRES_STANDBY, /* It is in archive recovery, or has shut down in it. */
    FENCE_POSTGRES_PRIMARY, /* It runs in production, without standby.signal. */
    FENCE_POSTGRES_BETWEEN, /* anything else: it has crashed, recovers, or is shutting down */
};

enum fence_kind {
    FENCE_NOTHING,
    FENCE_ASK,     /* the owner's request */
    FENCE_PROMISE, /* This and the next two repeat the numbers of a request. */
    FENCE_LEAVE,   /* The sender's fence is about to exit. */
    FENCE_TAKE,    /* The sender holds the lock, and is in the hook. */
    FENCE_STOPPED, /* The sender's PostgreSQL has accepted no writes since the end of `tenure`. */
};

/* The contents of a datagram, all of which are authenticated together with the cluster's prefix. */
struct fence_message {
    enum fence_kind kind;
    fence_member from, to;
    uint64_t tenure, stamp_ms;
    uint32_t delay_ms;
};

/* The caller runs one request to the servers at a time. A new one replaces a running watch, whose
 * result must not be reported. Every other request ends with one call of fence_on_view or
 * fence_on_store. Each write is one transaction, whose conditions refer to the last view. */
enum fence_request {
    FENCE_IDLE,
    FENCE_READ,
    FENCE_WATCH, /* a blocking query with the last view's index */
    /* If the record and the leader key are unchanged, write `record`. */
    FENCE_CLAIM,
    /* Write this member's report. With `deletes`, also delete the record, if that is unchanged. */
    FENCE_REPORT,
    /* If the record, the leader key and "config" are unchanged, delete the leader key. If "sync"
     * exists, it must be unchanged too, and gets a new index. */
    FENCE_END_LOCK,
};

enum fence_result { FENCE_DONE, FENCE_FAILED, FENCE_DENIED };

enum fence_verdict { FENCE_WAIT, FENCE_PROMOTE, FENCE_REFUSE };

/* A tenure that has ended. */
struct fence_end {
    uint64_t tenure, at_ms;
    enum patroni_fence_end reason;
};

/* What the caller must start after fence_step. */
struct fence_actions {
    uint64_t wake_ms; /* Call fence_step again at this time at the latest. */

    /* Unless its kind is FENCE_NOTHING, send it to each member in `receivers`, as `to`. */
    struct fence_message message;
    struct fence_set receivers;

    enum fence_request request;
    struct fence_record record; /* for FENCE_CLAIM */
    struct fence_end report;    /* for FENCE_REPORT */
    bool deletes;

    bool inspect; /* Read the data directory, and call fence_on_postgres however long it takes. */
    /* End all processes of the data directory, and create standby.signal. Call fence_on_stopped
     * when both are done, and end every new process until then. */
    enum patroni_fence_end stop;
    fence_member knock; /* Connect to this member's REST port, and call fence_on_knock. */
    bool probe;         /* Ask this member's Patroni for /liveness, and call fence_on_liveness. */

    enum fence_verdict verdict; /* Unless it is FENCE_WAIT, tell the hook, which has then ended. */
    bool exit;                  /* The withdrawal is complete. */
};

struct fence_peer {
    fence_member member;
    uint64_t stamp_ms; /* of the latest request to which it has responded */
    uint64_t lease_ms; /* the end of the lease that its promises permit */
    bool willing;      /* That response was a promise. */
};

/* Only fence_rule.c changes the fields. They contain no pointer. */
struct fence {
    fence_member self;
    uint64_t stepped_ms, tick_ms;
    uint64_t exit_ms; /* the deadline of a planned stop, or 0 */

    struct fence_view view; /* Its index is 0 before the first read. */
    uint64_t view_ms;       /* when that read was sent */
    uint64_t current_ms;    /* The view counts as current until this time. */
    enum fence_request request;
    uint64_t request_ms;
    uint64_t retry_ms, write_ms; /* the earliest times for the next request and the next write */
    bool outdated;               /* A write may have changed the keys since the view. */
    bool denied;                 /* No write has succeeded since the last denial. */

    enum fence_postgres postgres;
    uint64_t postgres_ms, inspect_ms; /* the starts of the last inspection and of the running one */

    /* As the owner. */
    uint64_t tenure; /* 0 for any other member */
    uint64_t lease_ms, grace_ms;
    uint32_t graces;
    bool promoting; /* from the hook until PostgreSQL is a primary */
    /* The union and the minimum over every version of the record that is or may become current. */
    struct fence_set needed;
    uint32_t delay_ms;
    uint32_t peer_count;
    struct fence_peer peers[FENCE_MEMBERS_MAX];
    uint64_t alive_ms, dead_ms, probe_ms; /* starts of the probes of Patroni */
    uint64_t suspected_ms;                /* since when it has not held the lock, or 0 */
    enum patroni_fence_end ending;        /* The tenure must end for this reason. */
    uint64_t ending_ms;
    bool stopping, stopped;
    struct fence_end last;
    bool unreported;
    fence_member waiting; /* a member that waits for FENCE_STOPPED */

    /* As any other member. */
    struct fence_message asked; /* the latest request */
    struct fence_message promised, confirmed;
    uint64_t promised_ms, changed_ms;
    uint64_t reached_ms, failed_ms, knock_ms; /* starts of the connections to the owner's host */
    uint64_t hook_ms;                         /* when the running hook was found, or 0 */
    uint64_t told_ms;
    bool hook_held; /* This member has held the lock during the hook. */
};

/* Prepares a fence that has no saved state. */
void fence_init(struct fence *fence, fence_member self, uint64_t now_ms);
/* Prepares saved state for a new process, in which no request, probe or hook is known to run. */
void fence_resume(struct fence *fence, uint64_t now_ms);
/* Decides what to do next. */
void fence_step(struct fence *fence, uint64_t now_ms, struct fence_actions *out);

/* A read or a watch has succeeded. */
void fence_on_view(struct fence *fence, const struct fence_view *view, uint64_t now_ms);
/* A write has ended, or a read has failed. FENCE_FAILED includes a conflict and a timeout. */
void fence_on_store(struct fence *fence, enum fence_result result, uint64_t now_ms);
/* Returns the response to an authentic datagram, which goes to its source address, or one of the
 * kind FENCE_NOTHING. After receiving a FENCE_ASK, and before this call, the caller must look for a
 * running hook and report it. A hook that starts later then outwaits the promise. */
struct fence_message fence_on_message(struct fence *fence, const struct fence_message *message,
                                      uint64_t now_ms);
void fence_on_postgres(struct fence *fence, enum fence_postgres state);
void fence_on_stopped(struct fence *fence);
/* `reached` means that the host has accepted or refused the connection. Report the same if this
 * host could not try, as for lack of an address or of descriptors. */
void fence_on_knock(struct fence *fence, bool reached);
/* Patroni is `alive` unless it refused the connection, was silent or responded with status 503. */
void fence_on_liveness(struct fence *fence, bool alive);
/* A hook has been found, or has ended without a verdict. */
void fence_on_hook(struct fence *fence, bool running, uint64_t now_ms);
/* Begins a planned stop, which ends with `exit` within a few seconds. */
void fence_withdraw(struct fence *fence, uint64_t now_ms);

/* The hook gives up on its fence, and succeeds, FENCE_MARGIN_MS after the longest delay that it has
 * learned, counted from its own start. Once it has read that this member holds the lock, it also
 * needs a read in the last FENCE_STORE_MS that still shows this, or that was denied.
 * This returns what the fence knows of the delay, or 0. */
uint32_t fence_known_delay_ms(const struct fence *fence);
/* The same for a view that the hook has read itself. */
uint32_t fence_view_delay_ms(const struct fence_view *view);
/* Returns true if such a view shows that the hook must fail. `*held` starts as false, and belongs
 * to this function during one hook. */
bool fence_view_refuses(const struct fence_view *view, fence_member self, bool *held);

#endif
