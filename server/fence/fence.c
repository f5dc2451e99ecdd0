/* The fence's process: its start, its signals, and the step that joins the rules to the world. */

#include "server/fence/fence.h"

#include <errno.h>
#include <malloc.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/base/notify.h"
#include "server/fence/fence_internal.h"
#include "server/net/tls.h"

static void on_timer(uv_timer_t *timer)
{
    struct fence_process *process = timer->data;
    const uint64_t now_ms = fence_now_ms();

    if (!process->hook.awaits_call) {
        (void)fence_verdict_look(process); /* The next tick tries again. */
    }
    fence_probe_collect(process, now_ms);
    fence_stop_collect(process, now_ms);
    fence_advance(process);
}

/* If the process dies before it has saved any other step, the event has merely been lost. */
static bool has_effect(const struct fence_actions *actions)
{
    return actions->message.kind != FENCE_NOTHING || actions->request != FENCE_IDLE ||
           actions->stop != PATRONI_FENCE_END_UNKNOWN || actions->verdict != FENCE_WAIT ||
           actions->exit;
}

void fence_advance(struct fence_process *process)
{
    const uint64_t now_ms = fence_now_ms();
    struct fence_actions actions;

    fence_step(&process->saved.rules, now_ms, &actions);
    if (has_effect(&actions)) {
        fence_state_save(process);
    }
    uv_update_time(process->loop);
    if (actions.stop != PATRONI_FENCE_END_UNKNOWN) {
        fence_stop_begin(process, actions.stop, now_ms);
    }
    fence_network_send(process, &actions);
    fence_verdict_tell(process, actions.verdict, now_ms);
    fence_store_start(process, &actions, now_ms);
    if (actions.inspect) {
        fence_stop_inspect(process);
    }
    if (actions.knock != 0) {
        fence_probe_knock(process, actions.knock, now_ms);
    }
    if (actions.probe) {
        fence_probe_liveness(process);
    }
    fence_log_step(process, now_ms);
    if (actions.exit) {
        uv_stop(process->loop);
    }
    fence_network_tick(process, now_ms);
    fence_hosts_tick(process, now_ms);
    fence_store_tick(process, now_ms);
    if (now_ms >= process->pulse_ms) {
        process->pulse_ms = now_ms + notify_pulse();
    }
    const bool busy =
        process->hook.fd >= 0 || process->probe.running || process->postgres.stop_ms != 0;
    /* The loop's clock is rounded differently. A busy fence must not put its timer off for ever. */
    const uint64_t wait_ms = 1 + duration_until_ms(actions.wake_ms, now_ms);

    (void)uv_timer_start(&process->timer, on_timer,
                         busy ? min_u64(wait_ms, FENCE_BUSY_MS - now_ms % FENCE_BUSY_MS) : wait_ms,
                         0);
}

bool fence_socket_open(struct fence_process *process, struct fence_socket *socket, int fd,
                       uv_poll_cb on_readable)
{
    if (fd < 0) {
        return false;
    }
    if (uv_poll_init(process->loop, &socket->poll, fd) != 0) {
        (void)close(fd);
        return false;
    }
    socket->fd = fd;
    socket->poll.data = process;
    (void)uv_poll_start(&socket->poll, UV_READABLE, on_readable); /* The descriptor is new. */
    return true;
}

/* --- signals --- */

static bool needs_restart(const struct fence_file *a, const struct fence_file *b)
{
    return strcmp(a->prefix, b->prefix) != 0 || strcmp(a->member, b->member) != 0 ||
           strcmp(a->data_dir, b->data_dir) != 0 || strcmp(a->run_dir, b->run_dir) != 0 ||
           !fence_endpoint_equal(&a->listen, &b->listen) ||
           !fence_endpoint_equal(&a->agent, &b->agent);
}

void fence_reload(struct fence_process *process, bool requested)
{
    struct fence_file *old = &process->file, file;
    struct errmsg err;

    if (!fence_file_read(process->path, &file, &err) ||
        (!fence_http_load_tls(&file, &process->store.http, &err) && requested)) {
        fence_log(requested ? LOG_ERROR : LOG_DEBUG, "keeping the old settings: %s", err.text);
        return;
    }
    if (requested || strcmp(old->token, file.token) != 0) {
        fence_log(LOG_INFO, "has read the token and the key again");
    }
    if (requested && needs_restart(old, &file)) {
        fence_log(LOG_WARN, "the other changes in %s need a restart of the fence", process->path);
    }
    memcpy(old->token, file.token, sizeof(old->token));
    memcpy(old->key, file.key, sizeof(old->key));
    process->store.status_http.skip_verify = process->store.http.skip_verify;
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct fence_process *process = handle->data;

    if (number == SIGHUP) {
        fence_reload(process, true);
        return;
    }
    if (process->saved.rules.exit_ms == 0) {
        fence_log(LOG_INFO, "withdrawing this member. PostgreSQL keeps running");
        notify_send("STOPPING=1");
    }
    fence_withdraw(&process->saved.rules, fence_now_ms());
    fence_advance(process);
}

static bool catch_signals(struct fence_process *process)
{
    static const int numbers[] = {SIGTERM, SIGINT, SIGHUP};
    sigset_t all;

    (void)sigfillset(&all); /* These calls cannot fail with these arguments. */
    (void)pthread_sigmask(SIG_UNBLOCK, &all, NULL);
    (void)signal(SIGPIPE, SIG_IGN);
    (void)signal(SIGXFSZ, SIG_IGN);
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        process->signals[i].data = process;
        if (uv_signal_init(process->loop, &process->signals[i]) != 0 ||
            uv_signal_start(&process->signals[i], on_signal, numbers[i]) != 0) {
            return false;
        }
    }
    return true;
}

/* --- the start --- */

/* A page that has been used stays in memory, so that a host that is swapping still stops in time.
 * Under a limit, locking future pages would make allocations fail. */
static void lock_memory(void)
{
    struct rlimit limit;
    const bool unlimited =
        getrlimit(RLIMIT_MEMLOCK, &limit) == 0 && limit.rlim_cur == RLIM_INFINITY;

    if (mlockall(MCL_CURRENT | MCL_ONFAULT | (unlimited ? MCL_FUTURE : 0)) != 0) {
        fence_log(LOG_INFO, "memory is not locked, so swapping can delay a stop. Raise the limit "
                            "(LimitMEMLOCK=infinity, ulimit -l)");
    }
}

bool fence_check(const char *path, struct errmsg *err)
{
    struct fence_file file;
    struct fence_http http = {0};
    const bool valid = fence_file_read(path, &file, err) && fence_http_load_tls(&file, &http, err);

    tls_context_free(http.tls);
    return valid;
}

static bool start(struct fence_process *process, struct errmsg *err)
{
    if (!fence_file_read(process->path, &process->file, err)) {
        return false;
    }
    if (geteuid() == 0) {
        return errmsg_fail(err, "the fence must run as PostgreSQL's user, and not as root");
    }
    if ((process->loop = uv_default_loop()) == NULL || !catch_signals(process)) {
        return errmsg_fail(err, "cannot create the event loop");
    }
    (void)uv_timer_init(process->loop, &process->timer); /* It cannot fail. */
    process->timer.data = process;
    process->network.bound.fd = process->network.spare.fd = -1;
    /* This brings the code of a stop into memory, and must not use up the grace period. */
    (void)fence_postgres_signal(process->file.data_dir, 0);
    /* A fence that has a lease to guard must not wait for the disk. */
    return fence_store_open(process, err) && fence_verdict_open(process, err) &&
           ((fence_state_open(process, fence_now_ms()) && process->saved.rules.tenure != 0) ||
            fence_stop_prepare(process, err));
}

bool fence_run(const char *path, struct errmsg *err)
{
    static struct fence_process process;

    process.path = path;
    /* One worker inspects, and one creates standby.signal. */
    (void)setenv("UV_THREADPOOL_SIZE", "2", 1);
    (void)mallopt(M_ARENA_MAX, 1);
    /* Without a file, this cannot fail. It keeps a blocked stderr from holding up the fence. */
    (void)log_open(&(struct log_options){.file = "", .syslog_facility = -1}, NULL);
    if (!start(&process, err)) {
        log_flush();
        return false;
    }
    fence_log(LOG_INFO, "started: prefix=%s member=%s data_dir=%s", process.file.prefix,
              process.file.member, process.file.data_dir);
    lock_memory();
    on_timer(&process.timer);
    notify_send("READY=1");
    (void)uv_run(process.loop, UV_RUN_DEFAULT);
    if (process.saved.rules.tenure != 0) {
        fence_log(LOG_WARN, "could not give up the record. Until this fence runs again, a failover "
                            "waits for the delay, but nothing stops this primary");
    }
    fence_log(LOG_INFO, "exiting");
    log_flush();
    if (process.postgres.inspect.running || process.postgres.mark.running) {
        _exit(0); /* libuv would wait for its workers, and so for the disk. */
    }
    return true;
}
