#ifndef TESTS_SIM_FENCE_FENCE_SIM_H
#define TESTS_SIM_FENCE_FENCE_SIM_H

/* Simulates one Patroni cluster with its fences, in virtual time. server/fence/fence_rule.c is the
 * real code, and everything else is a model. docs/internals/fence.md says what the runs show.
 *
 * - fence_main.c has the options, the rounds of a run, and the trace.
 * - fence_network.c delivers events, and fence_store.c stands for the servers.
 * - fence_process.c calls the rules as `proconsul fence` does, and fence_hook.c as its hook does.
 * - fence_patroni.c stands for Patroni and PostgreSQL.
 * - fence_fault.c injects random faults, and fence_story.c single incidents, which it times.
 * - fence_check.c has the properties that always hold, and their exceptions. fence_argument.c has
 *   the steps of their proof.
 *
 * Times are those of `world.now_ms`, unless a comment names a member's clock. */

#include <stddef.h>

#include "server/fence/fence_rule.h"

enum {
    SECOND = 1000,
    STEP_MS = 20,
    MEMBERS_MAX = 5,
    SERVERS = MEMBERS_MAX, /* their end of a link */
    NOBODY = -1,
    EVENTS_MAX = 1024,
};

/* A fault of one member. Each lasts until a time in `struct member`. */
enum trouble {
    HOST_DOWN,
    HOST_PAUSED,
    DISK_STALLED,
    PATRONI_KILLED,
    PATRONI_FROZEN,
    RETIRED,   /* Patroni has stopped PostgreSQL, and has ended its session. */
    HOOK_GONE, /* Patroni's file has no pre_promote. */
    FENCE_KILLED,
    FENCE_FROZEN,
    FENCE_RETIRED, /* a planned stop */
    WRONG_NAME,
    WRONG_DIRECTORY,
    WRONG_KEY,
    WRONG_ADDRESS, /* of the agent */
    TOKEN_DENIED,
    WRITES_FAIL,
    TROUBLE_COUNT,
};

/* A fault of the whole site. */
enum weather {
    SERVERS_DOWN,
    PACKETS_LOST,
    PACKETS_LATE, /* and repeated */
    REQUESTS_LATE,
    SERVERS_SLOW,
    PAUSED,
    NO_FAILSAFE,
    WEATHER_COUNT,
};

/* The stated limits of the fence. */
enum limit {
    LIMIT_NONE,
    LIMIT_FENCE_DOWN,
    LIMIT_PAUSED_MACHINE,
    LIMIT_DENIED,
    LIMIT_NO_RECORD,
    LIMIT_OFF,
    LIMIT_NO_HOOK,
    LIMIT_RESTORE,
    LIMIT_UNLISTED,
    LIMIT_LATE_START,
    LIMIT_STOP_WITHOUT_FENCE,
    LIMIT_STOP_WITHOUT_WRITES,
    LIMIT_COPIED_NAME,
    LIMIT_COUNT,
};

/* The indexes that the conditions of a transaction refer to. That of a missing key is 0. */
struct versions {
    uint64_t record, leader, config, sync;
};

enum event_kind {
    EVENT_DATAGRAM,
    EVENT_REQUEST, /* at the servers */
    EVENT_VIEW,
    EVENT_RESULT,
    EVENT_INSPECTION,
    EVENT_KNOCK,
    EVENT_LIVENESS,
};

struct event {
    uint64_t at_ms;
    enum event_kind kind;
    int member;  /* It receives the event, or has sent the request. */
    uint64_t id; /* of the request, or of the process that has started a probe */
    int source;  /* of a datagram */
    int value;   /* an enum fence_result or fence_postgres, or a probe's success */
    struct fence_message message;
    fence_member sender; /* of a request, as it calls itself */
    uint64_t index;      /* of a watch */
    struct versions versions;
    union {
        struct fence_view view;
        struct fence_actions actions;
    };
};

struct store {
    uint64_t index;
    struct versions versions;
    struct fence_record record;
    uint64_t written_ms;
    struct fence_end last_report;
    int holder;
    unsigned failsafe; /* a bit for each member */
    unsigned timeline;
    uint64_t reports[MEMBERS_MAX];
    uint64_t session_ms[MEMBERS_MAX]; /* its end, or 0. The member's key exists as long. */
    bool leads[MEMBERS_MAX];
    int candidate; /* of a requested switchover */

    bool paused, no_failsafe, synchronous, forbidden;
    uint32_t setting_ms;

    struct watch {
        uint64_t id, index, until_ms;
    } watches[MEMBERS_MAX];
    /* What a restore brings back. */
    struct fence_record saved_record;
    uint64_t saved_index;
    unsigned writes; /* by fences */
};

struct process {
    bool running, saved, withdrawing, stopping;
    unsigned stops;
    bool wrong_directory, wrong_key, wrong_address;
    uint64_t id;
    struct fence fence, file; /* the state of the rules, and its saved copy */
    uint64_t wake_ms;         /* on the member's clock */
    uint64_t withdrawn_ms, stopped_ms;

    enum fence_kind sent; /* the last kind of datagram */

    enum fence_request request;
    uint64_t request_id, timeout_ms;
    bool has_view;
    struct versions versions;
    /* Whether the servers allow the short delay, and when it has last learned that. */
    bool allowed;
    uint64_t polled_ms;

    uint64_t hook_id; /* of the hook that it has found, or 0 */
};

struct hook {
    uint64_t id;       /* 0 unless it runs */
    uint64_t began_ms; /* on the member's clock */
    uint64_t found_ms, read_ms, patience_ms;
    uint64_t safe_ms; /* Its last read permits a promotion until then. */
    fence_member self;
    uint64_t delay_ms;
    bool held, told, wrong_address;
};

enum postgres {
    POSTGRES_OFF,
    POSTGRES_STARTING,
    POSTGRES_STANDBY,
    POSTGRES_PROMOTING,
    POSTGRES_PRIMARY,
};

struct patroni {
    bool running;
    bool rejoins; /* It has yet to write its member key. */
    uint64_t cycle_ms, failing_ms, demote_ms;
    uint64_t abstain_ms; /* It stays out of the leader race until then. */
    bool was_primary;
    enum fence_verdict verdict; /* of a hook that has ended */
    /* From its last read. */
    bool paused, no_failsafe;
    unsigned failsafe;
};

/* What the checks know of a member. They never look at the state of the rules. */
struct history {
    bool owns;    /* Its fence has seen its own record, and has had no reason to give it up. */
    bool was_off; /* Its fence has seen a pause, and has written no record since. */
    bool sees_off, sees_record; /* in its fence's last view */
    uint64_t promoted_ms;       /* when its hook succeeded alone, or 0 since the next began */
    uint64_t stalled_ms;
    uint64_t renewal_ms; /* the end of a longer grace period */
    uint64_t promised_ms[MEMBERS_MAX];
    uint64_t claimed_ms;              /* the stamp of its last write in this tenure */
    enum limit bypassed;              /* why a successor need not have waited for its record */
    struct fence_set listed, members; /* in that record, and in "failsafe" */
    uint64_t taken_ms, primary_ms;    /* when it last took the lock, and last became a primary */
    uint64_t hook_began_ms, hook_ended_ms;
    uint64_t broken_ms, paused_ms; /* the last times at which its fence or its host did not run */
    uint64_t rival_ms;             /* the last time at which another member held the lock */
    uint64_t sessionless_ms, silent_ms, alive_ms;
    uint64_t unreachable_ms; /* the last time at which it could not reach the owner's host */
    uint64_t no_servers_ms, no_members_ms; /* the last times at which it could not reach them */
    uint64_t served_ms; /* the last time at which it could have extended its lease */
    uint64_t unfenced_ms, unwritable_ms, denied_ms;
    bool overlaps;
};

struct member {
    uint64_t until_ms[TROUBLE_COUNT];
    fence_member wrong_name;
    bool up;
    uint64_t booted_ms;
    int64_t drift_ppm;

    enum postgres postgres;
    enum fence_postgres control; /* what an inspection finds */
    bool signal;                 /* standby.signal */
    uint64_t ready_ms;           /* the end of a start or a promotion */
    unsigned timeline;

    struct patroni patroni;
    struct process process;
    struct hook hook;
    struct history history;
};

struct world {
    uint64_t now_ms, random, ids;
    int count;
    uint32_t ttl_ms, loop_ms, retry_ms;
    struct member members[MEMBERS_MAX];
    struct store store;
    uint64_t weather_ms[WEATHER_COUNT];
    uint64_t cut_ms[MEMBERS_MAX + 1][MEMBERS_MAX + 1]; /* from, to */
    bool strict;          /* Not even a stated limit excuses two primaries. */
    uint64_t shortest_ms; /* the shortest delay of this round */
    bool failed;
    size_t event_count;

    /* The faults of this round. */
    uint64_t kinds[5];
    uint64_t kind_count, temptations;
    int tempted;
};
extern struct world world;

/* The name of a member for the rules. */
static inline fence_member name_of(int member)
{
    return member == NOBODY ? 0 : (fence_member)member + 1;
}

static inline bool suffers(int member, enum trouble trouble)
{
    return world.members[member].until_ms[trouble] > world.now_ms;
}

static inline bool weather_is(enum weather weather)
{
    return world.weather_ms[weather] > world.now_ms;
}

static inline bool within(uint64_t time_ms, uint64_t duration_ms)
{
    return time_ms + duration_ms >= world.now_ms;
}

static inline uint32_t long_delay_ms(void)
{
    return world.ttl_ms - world.loop_ms;
}

/* --- fence_main.c --- */

uint64_t between(uint64_t low, uint64_t high);
bool chance(unsigned percent);
int any_member(void);
uint64_t clock_of(int member);
/* Level 1 is for what changes the course of a run, and 2 for routine. */
__attribute__((format(printf, 3, 4))) void trace(int level, int member, const char *format, ...);
__attribute__((format(printf, 1, 2))) void fail(const char *format, ...);
void count_limit(enum limit limit, int member);
void run_for(uint64_t duration_ms);

/* --- fence_network.c --- */

bool host_runs(int member);
/* Returns true if both ends run, and the link works in both directions. */
bool connected(int from, int to);
/* Returns a new event for the caller to complete. It is valid until the next delivery. */
struct event *event_add(enum event_kind kind, int member, uint64_t id, uint64_t delay_ms);
void network_send(int from, int to, const struct fence_message *message);
/* Makes late events arrive soon, so that they do not disturb the next round. */
void network_hurry(void);
void network_step(void);

/* --- fence_store.c --- */

/* Returns the delay that the settings call for, if the servers allow the short one or not. */
uint32_t store_delay_ms(bool allowed);
void store_view(int member, fence_member self, struct fence_view *view);
void store_set_holder(int member);
void store_end_session(int member);
void store_touch_config(void);
void store_restore(bool older);
void store_on_request(const struct event *event);
void store_step(void);

/* --- fence_process.c and fence_hook.c --- */

/* Returns the member's name in its fence's file. */
fence_member configured_name(int member);
bool process_runs(int member);
void process_kill(int member, bool loses_state);
void process_on_event(const struct event *event);
void process_step(int member);
void hook_start(int member);
/* FENCE_WAIT kills the hook. */
void hook_end(int member, enum fence_verdict verdict);
void hook_step(int member);

/* --- fence_patroni.c --- */

bool patroni_responds(int member);
void postgres_kill(int member);
void postgres_start(int member, uint64_t delay_ms);
/* As `patronictl restart`, which runs no hook. */
void postgres_restart(int member);
void patroni_step(int member);

/* --- fence_fault.c and fence_story.c --- */

void afflict(int member, enum trouble trouble, uint64_t duration_ms);
void weather_begin(enum weather weather, uint64_t duration_ms);
void cut_link(int member, int other, uint64_t duration_ms);
void cut_host(int member, uint64_t duration_ms);
void settings_draw(void);
/* Marks a delicate moment of a member, at which a fault may follow at once. */
void tempt(int member);
void faults_step(void);
void faults_inject(void);
void faults_end(void);
void story_play(void);

/* --- fence_check.c --- */

/* Returns the only member that accepts writes, or NOBODY. */
int sole_primary(void);
/* Notes that a member's fence cannot be expected to stop it, until it writes the record again. */
void disown(int member);
/* Notes that the records of all members but this one may have had no effect. */
void bypass(int member, enum limit limit);
void check_view(int member, const struct fence_view *view);
void check_stop(int member, enum patroni_fence_end reason);
void check_end_of_lock(int member);
/* Returns true if no stated limit keeps this member's fence from stopping it. */
bool must_be_fenced(int member);
void check_step(void);
/* Runs until there is one primary with a complete record, and then checks the idle cluster. */
void check_recovery(void);

/* --- fence_argument.c --- */

void check_lease(void);
void check_claim(int member);
void check_new_tenure(int member);
void check_message(int member, const struct fence_message *message);
void check_confirmation(int member);
void check_permission(int member);

#endif
