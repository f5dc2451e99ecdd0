/* Patroni's hook pre_promote. It waits for the verdict of this member's fence. A broken fence must
 * not block a promotion, so the hook also reads the keys itself, and has its own deadline. */

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/fence/fence.h"
#include "server/fence/fence_http.h"
#include "server/fence/fence_link.h"
#include "server/fence/fence_postgres.h"

#define hook_log(level, ...) log_write(level, "fence.hook", __VA_ARGS__)

enum {
    POLL_MS = 5,
    READ_MS = 250,
    /* A fence that runs has spoken after this time, even if it has missed the hook's call. */
    PATIENCE_MS = FENCE_TICK_MS + 200,
};

struct hook {
    struct fence_links links;
    int listener, connection; /* or -1 */
    uint64_t began_ms, read_ms;
    uint64_t patience_ms;  /* Until then, only the fence may allow the promotion. */
    uint64_t confirmed_ms; /* the end of the last read that showed this member's lock or a denial */
    uint32_t fallback_ms, learned_ms;
    bool told; /* A fence has named a delay. */
    enum fence_verdict verdict;
    const char *reason; /* for the verdict */

    struct fence_file file;
    struct fence_inspection database;
    bool can_read, held, explained, complained;
    struct fence_http http;
    struct fence_keys keys;
};

static void decide(struct hook *hook, enum fence_verdict verdict, const char *reason)
{
    if (hook->verdict == FENCE_WAIT) {
        hook->verdict = verdict;
        hook->reason = reason;
    }
}

/* Another hook can still have the name, if a Patroni that was killed has left it behind. */
static void listen_and_call(struct hook *hook)
{
    if ((hook->listener = fence_link_listen(&hook->links.hook)) < 0) {
        return;
    }
    /* The fence may have given promises until now. */
    hook->began_ms = fence_now_ms();
    const int fd = fence_link_connect(&hook->links.fence);

    if (fd >= 0) {
        hook->patience_ms = hook->began_ms + PATIENCE_MS;
        (void)close(fd);
    } else {
        hook_log(LOG_WARN, "no fence is running for this file and user");
    }
}

static void hear_fence(struct hook *hook)
{
    struct fence_note note;
    int rc = 0;

    if (hook->listener < 0) {
        listen_and_call(hook);
    } else if (hook->connection < 0) {
        hook->connection = fence_link_accept(hook->listener);
    }
    while (hook->connection >= 0 && (rc = fence_link_receive(hook->connection, &note)) > 0) {
        hook->learned_ms = (uint32_t)max_u64(hook->learned_ms, note.delay_ms);
        hook->told |= note.delay_ms != 0;
        decide(hook, note.verdict,
               note.verdict == FENCE_REFUSE ? "this member has lost the lock"
                                            : "the fence has released it");
    }
    if (rc < 0) {
        (void)close(hook->connection);
        hook->connection = -1;
    }
}

static void consider_view(struct hook *hook, uint64_t now_ms)
{
    const struct fence_view *view = &hook->keys.view;
    const fence_member self = fence_member_of(slice_from_text(hook->file.member));
    const char *owner = fence_keys_name(&hook->keys, view->record.owner);

    hook->confirmed_ms = view->holder == self ? now_ms : 0;
    hook->learned_ms = (uint32_t)max_u64(
        hook->learned_ms, view->record_index != 0 ? fence_view_delay_ms(view) : view->delay_ms);
    if (fence_view_refuses(view, self, &hook->held)) {
        decide(hook, FENCE_REFUSE, "this member has lost the lock");
    } else if (now_ms < hook->patience_ms) {
        return;
    } else if (view->holder == self && view->off) {
        decide(hook, FENCE_PROMOTE, hook->keys.off_reason);
    } else if (view->holder == self && view->record_index == 0 && !hook->told) {
        decide(hook, FENCE_PROMOTE, "no member owns the record");
    } else if (!hook->explained) {
        hook->explained = true;
        hook_log(LOG_INFO, "waiting until the former primary has stopped: member=%s delay=%gs",
                 owner != NULL ? owner : "unknown", hook->learned_ms / 1e3);
    }
}

static void on_keys(struct fence_http *http, int status)
{
    struct hook *hook = CONTAINER_OF(http, struct hook, http);
    const enum fence_result result = fence_http_keys(http, status, &hook->file, &hook->keys);
    const uint64_t now_ms = fence_now_ms();

    hook->read_ms = now_ms + READ_MS;
    if (result == FENCE_DONE) {
        if (hook->keys.view.record.early) {
            fence_keys_allow_early(&hook->keys);
        }
        fence_keys_compare_database(&hook->keys, hook->database.system_id);
        consider_view(hook, now_ms);
        return;
    }
    if (result == FENCE_DENIED) {
        hook->confirmed_ms = now_ms;
    }
    if (!hook->complained) {
        hook->complained = true;
        hook_log(LOG_WARN, "waiting, because the cluster's keys cannot be read: %s",
                 http->problem.text);
    }
}

static void prepare_reads(struct hook *hook, const char *path, uv_loop_t *loop)
{
    struct errmsg err = {"cannot create an event loop"};

    hook->http = (struct fence_http){
        .endpoint = &hook->file.agent, .token = hook->file.token, .done = on_keys};
    hook->can_read = loop != NULL && fence_file_read(path, &hook->file, &err) &&
                     fence_http_load_tls(&hook->file, &hook->http, &err);
    if (hook->can_read) {
        fence_http_init(&hook->http, loop);
        fence_postgres_inspect(hook->file.data_dir, 0, &hook->database);
    } else {
        hook_log(LOG_WARN, "waiting for the fence, or for %g s: %s", hook->fallback_ms / 1e3,
                 err.text);
    }
}

static void advance(struct hook *hook, uv_loop_t *loop)
{
    hear_fence(hook);
    if (hook->can_read && hook->verdict == FENCE_WAIT) {
        uv_update_time(loop);
        if (!hook->http.running && fence_now_ms() >= hook->read_ms) {
            fence_http_list(&hook->http, &hook->file, 0);
        }
        (void)uv_run(loop, UV_RUN_NOWAIT);
    }
    const uint32_t delay_ms = hook->learned_ms != 0 ? hook->learned_ms : hook->fallback_ms;
    const uint64_t now_ms = fence_now_ms();

    /* A member that is cut off in the hook can lose its lock to a third one. */
    if (now_ms >= hook->began_ms + delay_ms + FENCE_MARGIN_MS &&
        (!hook->held || now_ms <= hook->confirmed_ms + FENCE_STORE_MS)) {
        decide(hook, FENCE_PROMOTE, "the delay has passed without a verdict of the fence");
    }
}

bool fence_hook_run(const char *path, uint32_t delay_ms)
{
    static struct hook hook;
    uv_loop_t *loop = uv_default_loop();
    const uint64_t start_ms = fence_now_ms();

    (void)signal(SIGPIPE, SIG_IGN);
    /* Without a file, this cannot fail. It keeps a blocked stderr from holding up the hook. */
    (void)log_open(&(struct log_options){.file = "", .syslog_facility = -1}, NULL);
    hook.links = fence_links_of(path);
    hook.connection = -1;
    hook.began_ms = start_ms;
    hook.fallback_ms = delay_ms;
    listen_and_call(&hook);
    if (hook.listener < 0) {
        hook_log(LOG_WARN, "cannot listen for the fence: %s", strerror(errno));
    }
    prepare_reads(&hook, path, loop);
    for (advance(&hook, loop); hook.verdict == FENCE_WAIT; advance(&hook, loop)) {
        (void)poll(NULL, 0, POLL_MS);
    }
    /* This closes before the connection, so that the fence does not find the same hook again. */
    if (hook.listener >= 0) {
        (void)close(hook.listener);
    }
    hook_log(hook.verdict == FENCE_PROMOTE ? LOG_INFO : LOG_ERROR,
             "%s the promotion after %.2f s: %s",
             hook.verdict == FENCE_PROMOTE ? "allowing" : "refusing",
             (double)(fence_now_ms() - start_ms) / 1e3, hook.reason);
    log_flush();
    return hook.verdict == FENCE_PROMOTE;
}
