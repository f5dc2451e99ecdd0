#ifndef SERVER_FENCE_FENCE_INTERNAL_H
#define SERVER_FENCE_FENCE_INTERNAL_H

/* The fence's process. Start reading at fence_advance in fence.c. The event loop owns everything
 * here, apart from a job while a worker runs it. The process lives until it exits, and frees
 * nothing. */

#include "server/base/log.h"
#include "server/fence/fence_http.h"
#include "server/fence/fence_link.h"
#include "server/fence/fence_postgres.h"

#define fence_log(level, ...) log_write(level, "fence", __VA_ARGS__)

enum {
    FENCE_ADDRESSES_MAX = 4, /* of one host name */
    FENCE_HOSTS_MAX = 2 * FENCE_MEMBERS_MAX + 2,
    FENCE_BUSY_MS = 20, /* between two looks at a hook, a stop or a connection */
};

/* A member's REST API. */
struct fence_host {
    fence_member member;
    char name[FENCE_NAME_BYTES];
    struct fence_endpoint api;
    uint64_t resolve_ms; /* the time for the next lookup, or UINT64_MAX for a numeric address */
    uint32_t address_count;
    union resolve_address addresses[FENCE_ADDRESSES_MAX];
};

/* What outlasts the process. It contains no pointer, and the unused hosts are not written. */
struct fence_saved {
    uint32_t checksum, size;
    uint64_t identity, sequence;
    struct fence rules;
    uint64_t system_id;       /* of the data directory at the last inspection, or 0 */
    char real_path[PATH_MAX]; /* of the data directory */
    uint32_t host_count;
    struct fence_host hosts[FENCE_HOSTS_MAX];
};

struct fence_socket {
    int fd; /* or -1 */
    uv_poll_t poll;
};

struct fence_job {
    uv_work_t work;
    bool running;
};

struct fence_process {
    uv_loop_t *loop;
    const char *path;
    struct fence_file file;
    struct fence_saved saved;
    uv_timer_t timer;
    uv_signal_t signals[3];
    uint64_t pulse_ms, reload_ms;

    struct {
        int fd;
        char path[PATH_MAX + NAME_MAX];
        bool failed;
    } state;

    struct {
        struct fence_http http, status_http;
        enum fence_request request;
        struct fence_keys keys; /* those of the last view */
        bool allowed;           /* The servers allow the short delay. */
        bool confirmed;         /* They have said so since this member has held the lock. */
        uint64_t status_ms;
        unsigned status_count;
    } store;

    struct {
        struct fence_socket bound; /* on the REST port */
        struct fence_socket spare; /* for what that one cannot send */
        struct resolve *bind_lookup, *host_lookup;
        fence_member resolving;
        uint64_t bind_ms, complaint_ms;
        bool bind_failed;
        struct buffer datagram;
    } network;

    struct {
        int fds[FENCE_ADDRESSES_MAX];
        uint32_t count;
        bool running, reached;
        uint64_t deadline_ms;
        struct fence_http liveness;
        struct fence_endpoint patroni;
    } probe;

    struct {
        struct fence_job inspect, mark;
        uint64_t system_id; /* the cluster's, for the inspection */
        struct fence_inspection inspection;
        int mark_error;
        uint64_t stop_ms; /* when the running stop began, or 0 */
        uint64_t mark_ms; /* the earliest time for the next attempt to create standby.signal */
        bool marked;      /* No process has run since the last creation of standby.signal began. */
    } postgres;

    struct {
        struct fence_links links;
        struct fence_socket own;
        int fd;       /* the connection to the hook, or -1 */
        bool decided; /* That hook has its verdict. */
        uint32_t told_ms;
        uint64_t found_ms;
        bool awaits_call; /* No hook is running, and the next one can call this fence. */
    } hook;

    /* What the log has last said about each subject. */
    struct {
        uint64_t read, write, mode, record, promises, directory, mark, host, tenure;
    } said;
};

/* --- fence.c --- */

/* Runs the rules, and does what they ask for. Call it after each event. */
void fence_advance(struct fence_process *process);
/* Reads the token, the key and the certificates again. */
void fence_reload(struct fence_process *process, bool requested);
/* Takes `fd`, and calls `on_readable` with the process in poll->data. */
bool fence_socket_open(struct fence_process *process, struct fence_socket *socket, int fd,
                       uv_poll_cb on_readable);

/* --- fence_state.c --- */

/* Returns true if it has loaded the state of an earlier process. */
bool fence_state_open(struct fence_process *process, uint64_t now_ms);
void fence_state_save(struct fence_process *process);

/* --- fence_store.c --- */

bool fence_store_open(struct fence_process *process, struct errmsg *err);
void fence_store_start(struct fence_process *process, const struct fence_actions *actions,
                       uint64_t now_ms);
void fence_store_tick(struct fence_process *process, uint64_t now_ms);

/* --- fence_hosts.c --- */

/* Returns NULL if the member's address is unknown. */
struct fence_host *fence_host_find(struct fence_process *process, fence_member member);
/* Returns a name for the log, which is valid until the next view. */
const char *fence_host_name(struct fence_process *process, fence_member member);
/* Takes the addresses from the last view. */
void fence_hosts_update(struct fence_process *process);
void fence_hosts_tick(struct fence_process *process, uint64_t now_ms);

/* --- fence_network.c --- */

void fence_network_tick(struct fence_process *process, uint64_t now_ms);
void fence_network_send(struct fence_process *process, const struct fence_actions *actions);

/* --- fence_probe.c --- */

void fence_probe_knock(struct fence_process *process, fence_member member, uint64_t now_ms);
/* Reports a connection that has ended. The caller then runs the rules. */
void fence_probe_collect(struct fence_process *process, uint64_t now_ms);
void fence_probe_liveness(struct fence_process *process);

/* --- fence_stop.c --- */

/* Inspects the data directory on this thread. Returns false if it belongs to another user. */
bool fence_stop_prepare(struct fence_process *process, struct errmsg *err);
void fence_stop_inspect(struct fence_process *process);
void fence_stop_begin(struct fence_process *process, enum patroni_fence_end reason,
                      uint64_t now_ms);
/* Continues a stop, and reports its end. The caller then runs the rules. */
void fence_stop_collect(struct fence_process *process, uint64_t now_ms);

/* --- fence_verdict.c --- */

/* Returns false if another fence is running for the same file. */
bool fence_verdict_open(struct fence_process *process, struct errmsg *err);
/* Reports a hook that has begun or ended. Returns false if that cannot be found out. */
bool fence_verdict_look(struct fence_process *process);
void fence_verdict_tell(struct fence_process *process, enum fence_verdict verdict, uint64_t now_ms);

/* --- fence_log.c --- */

/* Logs the line, unless it is the one that `*said` stands for. */
void fence_log_change(uint64_t *said, enum log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* These log what has changed with the last view, and with the last step. */
void fence_log_view(struct fence_process *process);
void fence_log_step(struct fence_process *process, uint64_t now_ms);

#endif
