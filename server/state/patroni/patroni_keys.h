#ifndef SERVER_STATE_PATRONI_PATRONI_KEYS_H
#define SERVER_STATE_PATRONI_PATRONI_KEYS_H

/* Parses a cluster's keys "sync", "status" and "failover". The parsers accept any bytes and
 * allocate nothing, and their results borrow from the text. An empty text stands for a missing key,
 * and leaves all fields zero. If a key is `malformed`, all of its fields are unclear
 * (patroni_config.h). */

#include "server/state/patroni/patroni.h"

struct patroni_sync {
    bool malformed;
    bool active;                   /* It names a leader, and so restricts the leader race. */
    struct slice standbys_escaped; /* a comma-separated list */
    int64_t quorum;
};
struct patroni_sync patroni_sync_parse(struct slice text);

struct patroni_status {
    bool malformed;
    uint64_t position;  /* The leader's WAL position, or 0. It survives a cut after this field. */
    struct slice slots; /* for patroni_status_slot */
    struct slice site_json; /* the leader's site, as in struct patroni_report */
};
struct patroni_status patroni_status_parse(struct slice text);
/* Returns the position of the replication slot of `member`, whose name is ASCII, or 0. */
uint64_t patroni_status_slot(const struct patroni_status *status, struct slice member);

struct patroni_failover {
    bool malformed;
    bool switchover; /* It names the leader that is to step down. */
    struct slice candidate_escaped;
    struct slice site_json;    /* the site that it asks for, as in struct patroni_report */
    struct slice scheduled_at; /* a time as in RFC 3339, or empty */
};
struct patroni_failover patroni_failover_parse(struct slice text);

#endif
