/* Implements the libuv functions that an agent calls, on the simulated operating system. These
 * definitions take precedence over the library's, which still supplies helpers without state, such
 * as uv_strerror. An iteration has libuv's phases: timers, deferred callbacks, idle, prepare, poll,
 * check and close. Each process has one loop. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#include "tests/sim/site/site_os.h"

enum { WATCHERS_MAX = 2048, READ_BYTES = 64 * 1024, HANDLE_CLOSING = 1 };

/* The state of one handle. Callbacks are kept in the handle's own fields. */
struct watcher {
    uv_handle_t *handle;
    uv_handle_type type;
    struct loop *loop;
    bool active, unreferenced, closing;
    /* For an async or signal handle: an event is pending. For a listener: its callback was notified
     * of a connection that has not been accepted yet. */
    bool raised;
    bool listens;
    int fd; /* -1 if there is none */
    uv_connect_t *connect;
    uint64_t due_ms, repeat_ms, order;
};

/* A request whose callback is due. */
struct completion {
    struct completion *next;
    uv_req_t *request;
    int status;
};

struct loop {
    uv_loop_t *uv;
    struct thread *thread;
    struct watcher *watchers[WATCHERS_MAX];
    size_t count;
    struct completion *completions, **last_completion;
    unsigned requests; /* requests whose callback has not run yet */
    uint64_t last_order;
    bool stopping;
};

static struct loop *loop_current(void)
{
    return process_current()->loop;
}

/* --- handles --- */

static struct watcher *watcher_of(const void *handle)
{
    return ((const uv_handle_t *)handle)->u.reserved[0];
}

static int watcher_new(uv_loop_t *uv, void *any, uv_handle_type type)
{
    struct watcher *watcher = allocate(sizeof(*watcher));
    struct loop *loop = loop_current();
    uv_handle_t *handle = any;

    assert(uv == loop->uv && loop->count < WATCHERS_MAX);
    *watcher = (struct watcher){.handle = handle, .type = type, .loop = loop, .fd = -1};
    loop->watchers[loop->count++] = watcher;
    handle->loop = uv;
    handle->type = type;
    handle->flags = 0;
    handle->u.reserved[0] = watcher;
    return 0;
}

int uv_is_closing(const uv_handle_t *handle)
{
    return (handle->flags & HANDLE_CLOSING) != 0;
}

int uv_is_active(const uv_handle_t *handle)
{
    return watcher_of(handle) != NULL && watcher_of(handle)->active;
}

static int watcher_set(void *handle, bool active)
{
    if (uv_is_closing(handle) || watcher_of(handle) == NULL) {
        return active ? UV_EINVAL : 0;
    }
    watcher_of(handle)->active = active;
    return 0;
}

void uv_unref(uv_handle_t *handle)
{
    watcher_of(handle)->unreferenced = true;
}

static void request_begin(void *request, uv_req_type type)
{
    ((uv_req_t *)request)->type = type;
    loop_current()->requests++;
}

static void request_complete(void *request, int status)
{
    struct completion *completion = allocate(sizeof(*completion));
    struct loop *loop = loop_current();

    *completion = (struct completion){.request = request, .status = status};
    *loop->last_completion = completion;
    loop->last_completion = &completion->next;
    thread_wake(loop->thread);
}

void uv_close(uv_handle_t *handle, uv_close_cb callback)
{
    struct watcher *watcher = watcher_of(handle);

    assert(!uv_is_closing(handle));
    handle->flags |= HANDLE_CLOSING;
    handle->close_cb = callback;
    watcher->closing = true;
    watcher->active = false;
    if (watcher->connect != NULL) {
        request_complete(watcher->connect, UV_ECANCELED);
        watcher->connect = NULL;
    }
    if (watcher->fd >= 0 && watcher->type != UV_POLL) {
        net_close(watcher->fd);
    }
    watcher->fd = -1;
}

/* --- time --- */

uint64_t uv_hrtime(void)
{
    return now;
}

uint64_t uv_now(const uv_loop_t *loop)
{
    return loop->time;
}

void uv_update_time(uv_loop_t *loop)
{
    loop->time = now / MS;
}

int uv_timer_init(uv_loop_t *loop, uv_timer_t *timer)
{
    return watcher_new(loop, timer, UV_TIMER);
}

int uv_timer_start(uv_timer_t *timer, uv_timer_cb callback, uint64_t timeout, uint64_t repeat)
{
    if (watcher_set(timer, true) != 0) {
        return UV_EINVAL;
    }
    struct watcher *watcher = watcher_of(timer);
    const uint64_t longest = NEVER / MS / 2;

    timer->timer_cb = callback;
    watcher->due_ms = timer->loop->time + (timeout < longest ? timeout : longest);
    watcher->repeat_ms = repeat;
    watcher->order = ++watcher->loop->last_order;
    return 0;
}

int uv_timer_stop(uv_timer_t *timer)
{
    return watcher_set(timer, false);
}

uint64_t uv_timer_get_due_in(const uv_timer_t *timer)
{
    const uint64_t due_ms = watcher_of(timer)->due_ms;

    return due_ms > timer->loop->time ? due_ms - timer->loop->time : 0;
}

/* --- idle, prepare, check, async, signal and poll handles --- */

#define PHASE_HANDLE(name, type)                                                                   \
    int uv_##name##_init(uv_loop_t *loop, uv_##name##_t *handle)                                   \
    {                                                                                              \
        return watcher_new(loop, handle, type);                                                    \
    }                                                                                              \
    int uv_##name##_start(uv_##name##_t *handle, uv_##name##_cb callback)                          \
    {                                                                                              \
        handle->name##_cb = callback;                                                              \
        return watcher_set(handle, true);                                                          \
    }                                                                                              \
    int uv_##name##_stop(uv_##name##_t *handle)                                                    \
    {                                                                                              \
        return watcher_set(handle, false);                                                         \
    }
PHASE_HANDLE(idle, UV_IDLE)
PHASE_HANDLE(prepare, UV_PREPARE)
PHASE_HANDLE(check, UV_CHECK)

int uv_async_init(uv_loop_t *loop, uv_async_t *async, uv_async_cb callback)
{
    async->async_cb = callback;
    (void)watcher_new(loop, async, UV_ASYNC);
    return watcher_set(async, true);
}

int uv_async_send(uv_async_t *async)
{
    watcher_of(async)->raised = true;
    thread_wake(watcher_of(async)->loop->thread);
    return 0;
}

int uv_signal_init(uv_loop_t *loop, uv_signal_t *handle)
{
    return watcher_new(loop, handle, UV_SIGNAL);
}

int uv_signal_start(uv_signal_t *handle, uv_signal_cb callback, int signum)
{
    handle->signal_cb = callback;
    handle->signum = signum;
    return watcher_set(handle, true);
}

void loop_signal(struct process *process, int number)
{
    const struct loop *loop = process->loop;

    for (size_t i = 0; loop != NULL && i < loop->count; i++) {
        struct watcher *watcher = loop->watchers[i];

        if (watcher->type == UV_SIGNAL && ((uv_signal_t *)watcher->handle)->signum == number) {
            watcher->raised = true;
            thread_wake(loop->thread);
        }
    }
}

int uv_poll_init(uv_loop_t *loop, uv_poll_t *handle, int fd)
{
    (void)watcher_new(loop, handle, UV_POLL);
    watcher_of(handle)->fd = fd;
    return 0;
}

int uv_poll_start(uv_poll_t *handle, int events, uv_poll_cb callback)
{
    assert(events == UV_READABLE);
    handle->poll_cb = callback;
    return watcher_set(handle, true);
}

/* --- TCP --- */

static int socket_of(const void *handle)
{
    struct watcher *watcher = watcher_of(handle);

    if (watcher->fd < 0) {
        watcher->fd =
            net_open(process_current(), watcher->type == UV_UDP ? SOCK_DGRAM : SOCK_STREAM);
    }
    return watcher->fd;
}

static const struct sockaddr_in *ipv4(const struct sockaddr *address)
{
    assert(address->sa_family == AF_INET);
    return (const void *)address;
}

int uv_tcp_init(uv_loop_t *loop, uv_tcp_t *handle)
{
    return watcher_new(loop, handle, UV_TCP);
}

int uv_tcp_open(uv_tcp_t *handle, uv_os_sock_t sock)
{
    watcher_of(handle)->fd = sock;
    return 0;
}

int uv_fileno(const uv_handle_t *handle, uv_os_fd_t *fd)
{
    *fd = watcher_of(handle)->fd;
    return *fd < 0 ? UV_EBADF : 0;
}

int uv_tcp_nodelay(uv_tcp_t *handle, int enable)
{
    (void)handle;
    (void)enable;
    return 0;
}

int uv_tcp_keepalive(uv_tcp_t *handle, int enable, unsigned delay)
{
    if (enable && watcher_of(handle)->fd >= 0) {
        net_keep_alive(socket_of(handle), delay * SECOND);
    }
    return 0;
}

int uv_tcp_bind(uv_tcp_t *handle, const struct sockaddr *addr, unsigned flags)
{
    (void)flags;
    return net_bind(socket_of(handle), ipv4(addr));
}

static int socket_name(const uv_tcp_t *handle, bool peer, struct sockaddr *out, int *size)
{
    if (watcher_of(handle)->fd < 0) {
        return UV_EBADF;
    }
    const struct sockaddr_in address = net_name(socket_of(handle), peer);

    memcpy(out, &address, sizeof(address));
    *size = sizeof(address);
    return 0;
}

int uv_tcp_getsockname(const uv_tcp_t *handle, struct sockaddr *name, int *namelen)
{
    return socket_name(handle, false, name, namelen);
}

int uv_tcp_getpeername(const uv_tcp_t *handle, struct sockaddr *name, int *namelen)
{
    return socket_name(handle, true, name, namelen);
}

int uv_listen(uv_stream_t *stream, int backlog, uv_connection_cb cb)
{
    (void)backlog;
    net_listen(socket_of(stream));
    stream->connection_cb = cb;
    watcher_of(stream)->listens = true;
    return watcher_set(stream, true);
}

int uv_accept(uv_stream_t *server, uv_stream_t *client)
{
    const int fd = net_accept(socket_of(server));

    watcher_of(server)->raised = false;
    return fd < 0 ? fd : uv_tcp_open((uv_tcp_t *)client, fd);
}

int uv_tcp_connect(uv_connect_t *req, uv_tcp_t *handle, const struct sockaddr *addr,
                   uv_connect_cb cb)
{
    request_begin(req, UV_CONNECT);
    req->handle = (uv_stream_t *)handle;
    req->cb = cb;
    watcher_of(handle)->connect = req;
    net_connect(socket_of(handle), ipv4(addr));
    return 0;
}

int uv_read_start(uv_stream_t *stream, uv_alloc_cb alloc_cb, uv_read_cb read_cb)
{
    if (uv_is_active((uv_handle_t *)stream)) {
        return UV_EALREADY;
    }
    stream->alloc_cb = alloc_cb;
    stream->read_cb = read_cb;
    return watcher_set(stream, true);
}

int uv_read_stop(uv_stream_t *stream)
{
    return watcher_set(stream, false);
}

int uv_try_write(uv_stream_t *handle, const uv_buf_t bufs[], unsigned nbufs)
{
    ssize_t total = 0;

    if (watcher_of(handle)->fd < 0) {
        return UV_EBADF;
    }
    for (unsigned i = 0; i < nbufs; i++) {
        const ssize_t size = net_write(socket_of(handle), slice_from(bufs[i].base, bufs[i].len));

        if (size < 0) {
            return (int)size;
        }
        total += size;
    }
    return (int)total;
}

int uv_write(uv_write_t *req, uv_stream_t *handle, const uv_buf_t bufs[], unsigned nbufs,
             uv_write_cb cb)
{
    const int rc = uv_try_write(handle, bufs, nbufs);

    request_begin(req, UV_WRITE);
    req->handle = handle;
    req->cb = cb;
    request_complete(req, rc < 0 ? rc : 0);
    return 0;
}

size_t uv_stream_get_write_queue_size(const uv_stream_t *stream)
{
    (void)stream;
    return 0;
}

static void stream_serve(struct watcher *watcher)
{
    uv_stream_t *stream = (uv_stream_t *)watcher->handle;
    uv_buf_t space = {0};

    if (watcher->listens) {
        watcher->raised = true;
        stream->connection_cb(stream, 0);
        return;
    }
    stream->alloc_cb(watcher->handle, READ_BYTES, &space);
    const ssize_t size = space.len == 0 ? UV_ENOBUFS : net_read(watcher->fd, space.base, space.len);

    watcher->active = size > 0 || size == UV_ENOBUFS;
    thread_keep(space.base, size > 0 ? (size_t)size : 0);
    stream->read_cb(stream, size == 0 ? UV_EOF : size, &space);
    thread_keep(NULL, 0);
}

/* --- UDP --- */

int uv_udp_init(uv_loop_t *loop, uv_udp_t *handle)
{
    return watcher_new(loop, handle, UV_UDP);
}

int uv_udp_bind(uv_udp_t *handle, const struct sockaddr *addr, unsigned flags)
{
    (void)flags;
    return net_bind(socket_of(handle), ipv4(addr));
}

/* Only UDP checks connect a socket, and no simulated agent has one. */
int uv_udp_connect(uv_udp_t *handle, const struct sockaddr *addr)
{
    (void)handle;
    (void)addr;
    return UV_ENOSYS;
}

int uv_udp_recv_start(uv_udp_t *handle, uv_alloc_cb alloc_cb, uv_udp_recv_cb recv_cb)
{
    handle->alloc_cb = alloc_cb;
    handle->recv_cb = recv_cb;
    return watcher_set(handle, true);
}

int uv_udp_try_send(uv_udp_t *handle, const uv_buf_t bufs[], unsigned nbufs,
                    const struct sockaddr *addr)
{
    assert(nbufs == 1);
    net_send_to(socket_of(handle), ipv4(addr), slice_from(bufs->base, bufs->len));
    return (int)bufs->len;
}

static void udp_serve(const struct watcher *watcher)
{
    uv_udp_t *udp = (uv_udp_t *)watcher->handle;
    struct sockaddr_in from;
    uv_buf_t space = {0};

    udp->alloc_cb(watcher->handle, READ_BYTES, &space);
    const ssize_t size = net_receive_from(watcher->fd, space.base, space.len, &from);

    udp->recv_cb(udp, size, &space, (struct sockaddr *)&from, 0);
}

/* --- the thread pool --- */

static void work_main(void *context)
{
    uv_work_t *work = context;

    work->work_cb(work);
    request_complete(work, 0);
}

int uv_queue_work(uv_loop_t *loop, uv_work_t *req, uv_work_cb work_cb,
                  uv_after_work_cb after_work_cb)
{
    request_begin(req, UV_WORK);
    req->loop = loop;
    req->work_cb = work_cb;
    req->after_work_cb = after_work_cb;
    (void)thread_start(work_main, req);
    return 0;
}

static int fs_complete(uv_loop_t *loop, uv_fs_t *request, ssize_t result, uv_fs_cb callback)
{
    request_begin(request, UV_FS);
    request->loop = loop;
    request->result = result < 0 ? -errno : result;
    request->cb = callback;
    request_complete(request, 0);
    return 0;
}

int uv_fs_read(uv_loop_t *loop, uv_fs_t *req, uv_file file, const uv_buf_t bufs[], unsigned nbufs,
               int64_t offset, uv_fs_cb cb)
{
    assert(nbufs == 1 && offset >= 0);
    return fs_complete(loop, req, pread(file, bufs->base, bufs->len, offset), cb);
}

int uv_fs_close(uv_loop_t *loop, uv_fs_t *req, uv_file file, uv_fs_cb cb)
{
    return fs_complete(loop, req, close(file), cb);
}

void uv_fs_req_cleanup(uv_fs_t *req)
{
    (void)req;
}

/* --- the loop --- */

int uv_loop_init(uv_loop_t *uv)
{
    struct loop *loop = allocate(sizeof(*loop));

    loop->uv = uv;
    loop->thread = thread_current();
    loop->last_completion = &loop->completions;
    process_current()->loop = loop;
    uv_update_time(uv);
    return 0;
}

int uv_loop_close(uv_loop_t *uv)
{
    (void)uv;
    return loop_current()->count > 0 || loop_current()->requests > 0 ? UV_EBUSY : 0;
}

void uv_stop(uv_loop_t *uv)
{
    (void)uv;
    loop_current()->stopping = true;
}

/* Runs the timers that are due, in libuv's order. A timer that one of the callbacks starts waits
 * for the next loop iteration. */
static void loop_run_timers(struct loop *loop)
{
    for (const uint64_t last_order = loop->last_order;;) {
        struct watcher *first = NULL;

        for (size_t i = 0; i < loop->count; i++) {
            struct watcher *it = loop->watchers[i];

            if (it->type == UV_TIMER && it->active && it->due_ms <= loop->uv->time &&
                it->order <= last_order &&
                (first == NULL || it->due_ms < first->due_ms ||
                 (it->due_ms == first->due_ms && it->order < first->order))) {
                first = it;
            }
        }
        if (first == NULL) {
            return;
        }
        uv_timer_t *timer = (uv_timer_t *)first->handle;

        first->active = false;
        if (first->repeat_ms != 0) {
            (void)uv_timer_start(timer, timer->timer_cb, first->repeat_ms, first->repeat_ms);
        }
        timer->timer_cb(timer);
    }
}

static void request_call(void *request, int status)
{
    uv_connect_t *connect = request;
    uv_write_t *write = request;
    uv_work_t *work = request;
    uv_fs_t *fs = request;

    switch (((uv_req_t *)request)->type) {
    case UV_CONNECT:
        connect->cb(connect, status);
        break;
    case UV_WRITE:
        write->cb(write, status);
        break;
    case UV_WORK:
        work->after_work_cb(work, status);
        break;
    default:
        fs->cb(fs);
    }
}

static void loop_run_completions(struct loop *loop)
{
    while (loop->completions != NULL) {
        const struct completion completion = *loop->completions;

        free(loop->completions);
        loop->completions = completion.next;
        if (completion.next == NULL) {
            loop->last_completion = &loop->completions;
        }
        loop->requests--;
        request_call(completion.request, completion.status);
    }
}

static void loop_run_phase(const struct loop *loop, uv_handle_type type)
{
    for (size_t i = 0; i < loop->count; i++) {
        if (loop->watchers[i]->type != type || !loop->watchers[i]->active) {
            continue;
        }
        void *handle = loop->watchers[i]->handle;

        if (type == UV_IDLE) {
            ((uv_idle_t *)handle)->idle_cb(handle);
        } else if (type == UV_PREPARE) {
            ((uv_prepare_t *)handle)->prepare_cb(handle);
        } else {
            ((uv_check_t *)handle)->check_cb(handle);
        }
    }
}

/* Returns true if the poll phase has an event for the handle. If the handle polls a timerfd that
 * expires before `*deadline`, lowers `*deadline` to that time. */
static bool watcher_is_ready(const struct watcher *watcher, uint64_t *deadline)
{
    if (watcher->connect != NULL) {
        return net_connected(watcher->fd) != -EAGAIN;
    }
    if (!watcher->active) {
        return false;
    }
    if (watcher->fd < 0) {
        return watcher->raised;
    }
    return !watcher->raised && net_readable(watcher->fd, deadline);
}

static void watcher_serve(struct watcher *watcher)
{
    void *handle = watcher->handle;

    if (watcher->connect != NULL) {
        request_complete(watcher->connect, net_connected(watcher->fd));
        watcher->connect = NULL;
    } else if (watcher->type == UV_TCP) {
        stream_serve(watcher);
    } else if (watcher->type == UV_UDP) {
        udp_serve(watcher);
    } else if (watcher->type == UV_POLL) {
        ((uv_poll_t *)handle)->poll_cb(handle, 0, UV_READABLE);
    } else if (watcher->type == UV_ASYNC) {
        watcher->raised = false;
        ((uv_async_t *)handle)->async_cb(handle);
    } else {
        watcher->raised = false;
        ((uv_signal_t *)handle)->signal_cb(handle, ((uv_signal_t *)handle)->signum);
    }
}

static bool loop_is_alive(const struct loop *loop)
{
    for (size_t i = 0; i < loop->count; i++) {
        const struct watcher *it = loop->watchers[i];

        if (it->closing || (it->active && !it->unreferenced)) {
            return true;
        }
    }
    return loop->requests > 0;
}

/* Runs the poll phase: waits for the next event or timer, then calls the handles that are ready.
 * Yields to the scheduler even if there is no need to wait, so that a busy loop cannot stop the
 * simulated clock. */
static void loop_poll(struct loop *loop, bool may_block)
{
    uint64_t deadline = may_block && loop->completions == NULL && loop_is_alive(loop) ? NEVER : now;

    for (size_t i = 0; i < loop->count && deadline > now; i++) {
        const struct watcher *it = loop->watchers[i];

        if (it->type == UV_TIMER && it->active) {
            deadline = it->due_ms * MS < deadline ? it->due_ms * MS : deadline;
        } else if (it->closing || (it->type == UV_IDLE && it->active) ||
                   watcher_is_ready(it, &deadline)) {
            deadline = now;
        }
    }
    thread_wait(deadline);
    uv_update_time(loop->uv);
    for (size_t i = 0, count = loop->count; i < count; i++) {
        if (watcher_is_ready(loop->watchers[i], &deadline)) {
            watcher_serve(loop->watchers[i]);
        }
    }
    loop_run_completions(loop);
}

static void loop_run_closes(struct loop *loop)
{
    for (size_t i = 0; i < loop->count;) {
        struct watcher *watcher = loop->watchers[i];
        uv_handle_t *handle = watcher->handle;

        if (!watcher->closing) {
            i++;
            continue;
        }
        loop_run_completions(loop); /* A handle's requests complete before it is closed. */
        loop->count--;
        memmove(&loop->watchers[i], &loop->watchers[i + 1],
                (loop->count - i) * sizeof(struct watcher *));
        free(watcher);
        handle->u.reserved[0] = NULL;
        if (handle->close_cb != NULL) {
            handle->close_cb(handle);
        }
    }
}

int uv_run(uv_loop_t *uv, uv_run_mode mode)
{
    struct loop *loop = loop_current();

    while (loop_is_alive(loop) && !loop->stopping) {
        uv_update_time(uv);
        loop_run_timers(loop);
        loop_run_completions(loop);
        loop_run_phase(loop, UV_IDLE);
        loop_run_phase(loop, UV_PREPARE);
        loop_poll(loop, mode != UV_RUN_NOWAIT && !loop->stopping);
        loop_run_phase(loop, UV_CHECK);
        loop_run_closes(loop);
        if (mode != UV_RUN_DEFAULT) {
            break;
        }
    }
    loop->stopping = false;
    return loop_is_alive(loop);
}
