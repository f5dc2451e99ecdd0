/* The fence's side of the hook: it finds a running hook, and tells it the delay and the verdict. */

#include <errno.h>
#include <inttypes.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/fence/fence_internal.h"

bool fence_verdict_look(struct fence_process *process)
{
    struct fence *rules = &process->saved.rules;
    const uint64_t now_ms = fence_now_ms();
    struct fence_note ignored;

    process->hook.awaits_call = false;
    if (process->hook.fd >= 0) {
        if (fence_link_receive(process->hook.fd, &ignored) >= 0) {
            return true;
        }
        (void)close(process->hook.fd);
        if (!process->hook.decided) {
            fence_on_hook(rules, false, now_ms);
            fence_log(LOG_WARN, "the hook has ended without a verdict after %.2f s",
                      (double)duration_since_ms(process->hook.found_ms, now_ms) / 1e3);
        }
    }
    if ((process->hook.fd = fence_link_connect(&process->hook.links.hook)) < 0) {
        process->hook.awaits_call = errno == ECONNREFUSED && process->hook.own.fd >= 0;
        return errno == ECONNREFUSED;
    }
    process->hook.decided = false;
    process->hook.told_ms = 0;
    process->hook.found_ms = fence_now_ms();
    fence_on_hook(rules, true, process->hook.found_ms);
    return true;
}

/* The connection stays open after the verdict, so that the same hook is not found again. */
void fence_verdict_tell(struct fence_process *process, enum fence_verdict verdict, uint64_t now_ms)
{
    const struct fence_note note = {verdict, fence_known_delay_ms(&process->saved.rules)};

    if (process->hook.fd < 0 || process->hook.decided ||
        (verdict == FENCE_WAIT && note.delay_ms <= process->hook.told_ms)) {
        return;
    }
    fence_link_send(process->hook.fd, note);
    process->hook.told_ms = note.delay_ms;
    process->hook.decided = verdict != FENCE_WAIT;
    if (verdict == FENCE_PROMOTE) {
        fence_log(LOG_INFO, "held the promotion: ms=%" PRIu64,
                  duration_since_ms(process->hook.found_ms, now_ms));
    } else if (verdict == FENCE_REFUSE) {
        fence_log(LOG_WARN,
                  "refused the promotion, because another member holds the lock: member=%s",
                  fence_host_name(process, process->saved.rules.view.holder));
    }
}

static void on_call(uv_poll_t *poll, int status, int events)
{
    struct fence_process *process = poll->data;
    const int fd = fence_link_accept(process->hook.own.fd);

    (void)status;
    (void)events;
    if (fd >= 0) {
        (void)close(fd);
    }
    (void)fence_verdict_look(process); /* The next tick tries again. */
    fence_advance(process);
}

bool fence_verdict_open(struct fence_process *process, struct errmsg *err)
{
    process->hook.fd = process->hook.own.fd = -1;
    process->hook.links = fence_links_of(process->path);
    if (fence_socket_open(process, &process->hook.own,
                          fence_link_listen(&process->hook.links.fence), on_call)) {
        return true;
    }
    if (errno != EADDRINUSE) {
        return errmsg_fail(err, "cannot create a Unix socket: %s", strerror(errno));
    }
    const int fd = fence_link_connect(&process->hook.links.fence);

    if (fd >= 0) {
        (void)close(fd);
        return errmsg_fail(err, "another fence is running for %s", process->path);
    }
    /* Another user must not be able to keep the fence from starting. */
    fence_log(LOG_WARN, "a process of another user has the socket @%s",
              process->hook.links.fence.address.sun_path + 1);
    return true;
}
