/* The addresses of the members. They are saved, and a name keeps its last addresses if a lookup
 * fails, because the members must reach each other while the servers and DNS are down. */

#include <stdio.h>

#include "server/base/json.h"
#include "server/fence/fence_internal.h"

enum { RESOLVE_AGAIN_MS = 30 * 1000, RESOLVE_RETRY_MS = 2000 };

struct fence_host *fence_host_find(struct fence_process *process, fence_member member)
{
    for (uint32_t i = 0; i < process->saved.host_count; i++) {
        if (process->saved.hosts[i].member == member) {
            return &process->saved.hosts[i];
        }
    }
    return NULL;
}

const char *fence_host_name(struct fence_process *process, fence_member member)
{
    const struct fence_host *host = fence_host_find(process, member);
    const char *name = host != NULL ? host->name : fence_keys_name(&process->store.keys, member);

    return name != NULL ? name : "unknown";
}

static bool parse_url(struct slice url, struct fence_endpoint *out)
{
    struct slice host;
    uint32_t port;

    out->tls = slice_starts_with(url, SLICE_LITERAL("https:"));
    if (!patroni_url_endpoint(url, &host, &port) || host.size == 0) {
        return false;
    }
    port = port != PATRONI_NO_PORT ? port : out->tls ? 443 : 80;
    out->port = (uint16_t)port;
    return port > 0 && port <= UINT16_MAX && slice_copy_text(host, out->host, sizeof(out->host));
}

static void learn(struct fence_process *process, const char *name, struct slice url)
{
    struct fence_host learned = {.member = fence_member_of(slice_from_text(name))};
    struct fence_host *host = fence_host_find(process, learned.member);
    struct sockaddr_storage address;

    if (!parse_url(url, &learned.api) ||
        (host != NULL && fence_endpoint_equal(&host->api, &learned.api)) ||
        (host == NULL && process->saved.host_count == FENCE_HOSTS_MAX)) {
        return;
    }
    (void)snprintf(learned.name, sizeof(learned.name), "%s", name);
    if (stream_address(learned.api.host, learned.api.port, &address) == 0) {
        memcpy(&learned.addresses[0], &address, sizeof(learned.addresses[0]));
        learned.address_count = 1;
        learned.resolve_ms = UINT64_MAX;
    }
    if (process->network.resolving == learned.member) {
        resolve_cancel(process->network.host_lookup);
        process->network.host_lookup = NULL;
    }
    *(host != NULL ? host : &process->saved.hosts[process->saved.host_count++]) = learned;
}

void fence_hosts_update(struct fence_process *process)
{
    struct fence_saved *saved = &process->saved;
    const char *name;
    json_t *url;

    for (uint32_t i = saved->host_count; i-- > 0;) {
        if (json_object_get(process->store.keys.members, saved->hosts[i].name) == NULL &&
            !fence_set_has(&saved->rules.needed, saved->hosts[i].member)) {
            saved->hosts[i] = saved->hosts[--saved->host_count];
        }
    }
    json_object_foreach(process->store.keys.members, name, url)
    {
        learn(process, name, json_slice(url));
    }
}

/* One family's addresses are enough to begin with, if there are none yet. */
static void on_progress(void *context, int status, const struct resolve_result *result)
{
    struct fence_process *process = context;
    struct fence_host *host = fence_host_find(process, process->network.resolving);

    if (host != NULL && status == 0 &&
        (host->address_count == 0 || process->network.host_lookup == NULL)) {
        host->address_count = (uint32_t)min_u64(result->count, FENCE_ADDRESSES_MAX);
        memcpy(host->addresses, result->addresses,
               host->address_count * sizeof(host->addresses[0]));
    }
}

static void on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct fence_process *process = context;
    struct fence_host *host = fence_host_find(process, process->network.resolving);
    const uint64_t now_ms = fence_now_ms();

    process->network.host_lookup = NULL;
    on_progress(context, status, result);
    if (host != NULL) {
        host->resolve_ms = now_ms + (status == 0 ? RESOLVE_AGAIN_MS : RESOLVE_RETRY_MS);
    }
    if (host != NULL && host->address_count == 0) {
        fence_log_change(&process->said.host, LOG_WARN, "cannot resolve %s: %s: member=%s",
                         host->api.host, resolve_strerror(status), host->name);
    }
    fence_hosts_tick(process, now_ms);
}

void fence_hosts_tick(struct fence_process *process, uint64_t now_ms)
{
    struct fence_host *next = NULL;

    for (uint32_t i = 0; i < process->saved.host_count; i++) {
        struct fence_host *host = &process->saved.hosts[i];

        if (host->member != process->saved.rules.self && host->resolve_ms <= now_ms &&
            (next == NULL || host->resolve_ms < next->resolve_ms)) {
            next = host;
        }
    }
    if (next == NULL || process->network.host_lookup != NULL) {
        return;
    }
    process->network.resolving = next->member;
    process->network.host_lookup =
        resolve_start(process->loop, next->api.host, next->api.port, on_resolved, process);
    if (process->network.host_lookup != NULL) {
        resolve_observe(process->network.host_lookup, on_progress);
    }
}
