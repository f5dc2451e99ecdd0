#ifndef SERVER_STATE_PATRONI_PATRONI_FENCE_H
#define SERVER_STATE_PATRONI_PATRONI_FENCE_H

/* Parses the keys that the fences keep among Patroni's, and derives a cluster's delay
 * (docs/reference/fence.md). The functions accept any bytes and allocate nothing, and their results
 * borrow from the text. */

#include "server/state/patroni/patroni_config.h"

/* The record is the cluster's prefix followed by PATRONI_FENCE. A member's last report is the
 * prefix, PATRONI_FENCED and the member's name. */
#define PATRONI_FENCE SLICE_LITERAL("/fence")
#define PATRONI_FENCED SLICE_LITERAL("/fenced/")

/* The range of the setting proconsul.early_failover. */
enum { PATRONI_FENCE_DELAY_MS_MIN = 3 * 1000, PATRONI_FENCE_DELAY_MS_MAX = 600 * 1000 };

/* An owner writes its record at least this often, which shows the servers that its fence runs. */
enum { PATRONI_FENCE_REFRESH_MS = 60 * 1000 };

/* Why a cluster has the long delay, ttl minus loop_wait. The first reason that applies counts. */
enum patroni_fence_choice {
    PATRONI_FENCE_SHORT, /* It has not: the setting applies, if the servers allow that. */
    PATRONI_FENCE_UNSET,
    PATRONI_FENCE_BAD_CONFIG, /* Patroni may run with other timeouts or modes. */
    PATRONI_FENCE_BAD_DELAY,
    PATRONI_FENCE_NOT_SHORTER,
    PATRONI_FENCE_ASYNCHRONOUS,
};

/* Reads only the setting from `config`, the JSON in a "config" key. Sets `*delay_ms` if the result
 * is PATRONI_FENCE_SHORT. The state machine uses it, so a change needs a new feature level. */
enum patroni_fence_choice patroni_fence_setting(struct slice config, uint32_t *delay_ms);

struct patroni_fence_settings {
    bool off; /* The cluster is paused or lacks failsafe_mode, or one of these is unclear. */
    enum patroni_fence_choice choice;
    uint32_t setting_ms; /* 0 unless the setting is valid and on */
    uint32_t long_ms;    /* at least PATRONI_FENCE_DELAY_MS_MIN */
};
/* `version` is as for patroni_config_timeouts. */
struct patroni_fence_settings patroni_fence_settings(const struct patroni_config *config,
                                                     uint64_t version);

/* {"member":"db1","tenure":812,"stamp":90411,"delay_ms":18000,"early":true,
 *  "listed":["db2","db3"],"silent":["db3"]} */
struct patroni_fence_record {
    bool exists;
    bool malformed; /* All later fields are zero. */
    struct slice member_escaped;
    uint64_t tenure;   /* It identifies one period in which that member owns the record. */
    uint64_t stamp_ms; /* when the owner sent the write, on its own clock */
    uint32_t delay_ms;
    bool early;          /* A listed member may end the lock after the delay. */
    struct slice listed; /* for patroni_fence_next_name: the members whose promises count */
    struct slice silent; /* those of them whose promises are missing */
};
struct patroni_fence_record patroni_fence_record_parse(struct slice text);
/* Takes the next name from `*list`, with its escape sequences. Returns false if there is none. */
bool patroni_fence_next_name(struct slice *list, struct slice *escaped);

/* Why a tenure has ended. */
enum patroni_fence_end {
    PATRONI_FENCE_END_UNKNOWN,
    /* The fence has stopped PostgreSQL. */
    PATRONI_FENCE_END_LEASE,     /* It reached neither the servers nor all members. */
    PATRONI_FENCE_END_SUCCEEDED, /* Another member had taken the lock. */
    PATRONI_FENCE_END_ABANDONED, /* The session had ended, and Patroni did not respond. */
    /* PostgreSQL had shut down, or was a standby. */
    PATRONI_FENCE_END_DEMOTED,
    /* PostgreSQL may still accept writes. */
    PATRONI_FENCE_END_OFF,       /* a pause, or no failsafe_mode */
    PATRONI_FENCE_END_WITHDRAWN, /* a planned stop of the fence */
};
/* Returns the static word for `reason` in a report. */
const char *patroni_fence_end_name(enum patroni_fence_end reason);
/* Returns true if the fence has stopped PostgreSQL. */
bool patroni_fence_end_is_stop(enum patroni_fence_end reason);
/* Returns true if PostgreSQL accepted no more writes, whoever has stopped it. */
bool patroni_fence_end_is_confirmed(enum patroni_fence_end reason);

/* {"tenure":812,"reason":"lease","time_ms":1799506921000} */
struct patroni_fence_report {
    uint64_t tenure; /* 0 if the text is empty or malformed */
    enum patroni_fence_end reason;
    /* When the tenure ended, as a Unix time of the member's clock. A member that is cut off writes
     * its report much later. */
    uint64_t time_ms;
};
struct patroni_fence_report patroni_fence_report_parse(struct slice text);

#endif
