/* The two probes: a connection to the owner's REST port, and a request to this member's Patroni. */

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <unistd.h>

#include "server/fence/fence_internal.h"
#include "server/net/tls.h"

void fence_probe_knock(struct fence_process *process, fence_member member, uint64_t now_ms)
{
    const struct fence_host *host = fence_host_find(process, member);

    process->probe.running = true;
    process->probe.reached = false;
    process->probe.deadline_ms = now_ms + FENCE_PROBE_MS;
    for (uint32_t i = 0; host != NULL && i < host->address_count; i++) {
        const union resolve_address *address = &host->addresses[i];
        const int fd =
            socket(address->any.sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

        if (fd >= 0 && (connect(fd, &address->any, resolve_address_size(address)) == 0 ||
                        errno == EINPROGRESS)) {
            process->probe.fds[process->probe.count++] = fd;
        } else if (fd >= 0) {
            process->probe.reached |= errno == ECONNREFUSED;
            (void)close(fd);
        }
    }
    /* A host that could not try has no evidence. */
    process->probe.reached |= process->probe.count == 0;
}

void fence_probe_collect(struct fence_process *process, uint64_t now_ms)
{
    int *fds = process->probe.fds;

    for (uint32_t i = process->probe.count; i-- > 0;) {
        int error = 0;

        if (poll(&(struct pollfd){.fd = fds[i], .events = POLLOUT}, 1, 0) == 1) {
            (void)getsockopt(fds[i], SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof(error)});
            process->probe.reached |= error == 0 || error == ECONNREFUSED || error == ECONNRESET;
            (void)close(fds[i]);
            fds[i] = fds[--process->probe.count];
        }
    }
    if (!process->probe.running || (!process->probe.reached && process->probe.count > 0 &&
                                    now_ms < process->probe.deadline_ms)) {
        return;
    }
    while (process->probe.count > 0) {
        (void)close(fds[--process->probe.count]);
    }
    process->probe.running = false;
    fence_on_knock(&process->saved.rules, process->probe.reached);
    if (process->probe.reached) {
        fence_log(LOG_WARN,
                  "the owner's fence is silent, but its host is not known to be down, so its lock "
                  "lasts for the TTL: member=%s",
                  fence_host_name(process, process->saved.rules.view.record.owner));
    }
}

static void on_liveness(struct fence_http *http, int status)
{
    struct fence_process *process = CONTAINER_OF(http, struct fence_process, probe.liveness);

    if ((status == UV_EADDRNOTAVAIL || status == UV_EAFNOSUPPORT || status == UV_ENETUNREACH) &&
        strcmp(process->file.listen.host, "::") == 0) {
        (void)snprintf(process->probe.patroni.host, FENCE_NAME_BYTES, "127.0.0.1"); /* no IPv6 */
    }
    /* A Patroni that demands a client's certificate fails the handshake, but is alive. */
    fence_on_liveness(&process->saved.rules,
                      status != UV_ECONNREFUSED && status != UV_ETIMEDOUT && status != 503);
    fence_advance(process);
}

void fence_probe_liveness(struct fence_process *process)
{
    const struct fence_host *self = fence_host_find(process, process->saved.rules.self);
    struct fence_endpoint *patroni = &process->probe.patroni;
    struct fence_http *http = &process->probe.liveness;
    struct buffer path = {0};

    if (http->done == NULL) {
        const bool any_ipv4 = strcmp(process->file.listen.host, "0.0.0.0") == 0;

        *patroni = process->file.listen;
        if (any_ipv4 || strcmp(patroni->host, "::") == 0) {
            (void)snprintf(patroni->host, sizeof(patroni->host), any_ipv4 ? "127.0.0.1" : "::1");
        }
        *http = (struct fence_http){.endpoint = patroni, .skip_verify = true, .done = on_liveness};
        fence_http_init(http, process->loop);
    }
    patroni->tls = self != NULL && self->api.tls;
    if (patroni->tls && http->tls == NULL) {
        /* Without a context, only the connection is tested. */
        (void)tls_context_new(&(struct tls_options){.own_authorities = true}, &http->tls, NULL);
    }
    buffer_append_text(&path, "/liveness");
    fence_http_start(http, &path, NULL, FENCE_PROBE_MS);
    buffer_deinit(&path);
}
