/* Shares the results of the host's resolver between the event loop and the DNS threads. */

#include "server/daemon/daemon_host_names.h"

#include <arpa/inet.h>
#include <assert.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/net/resolve.h"

enum {
    /* Maximum number of host names that are being looked up, or whose result is still in use. */
    HOST_NAMES_MAX = 1024,
    HOST_LOOKUPS_MAX = 64, /* Each lookup needs a socket, so further queries wait. */
    /* An owner gets another lookup only while more than this many are free for each one it has. */
    HOST_LOOKUPS_SPARE = 4,
    HOST_RESULT_MS = 2000, /* How long the result of a lookup is used. */
    HOST_WARN_MS = 60 * 1000,
    HOST_NAME_BYTES = 256,
};

enum host_state { HOST_WANTED, HOST_RESOLVING, HOST_RESOLVED };

struct host_name {
    struct daemon_host_names *names;
    uint64_t owner; /* The service or node whose query has requested the lookup. */
    enum host_state state;
    struct resolve *lookup; /* Only the event loop uses it. */
    uint64_t expires_ms;    /* It applies to HOST_RESOLVED. */
    struct dns_host_addresses addresses;
    char text[HOST_NAME_BYTES];
};

struct daemon_host_names {
    uv_async_t async; /* A DNS thread signals that it wants a name. */
    struct dns_server *const *server;
    struct dns_ip own;    /* Its size is 0 if the agent's own address is a loopback address. */
    uint64_t warn_ms;     /* the earliest time of the next warning */
    pthread_mutex_t lock; /* It protects the remaining members. */
    size_t count;
    struct host_name list[HOST_NAMES_MAX];
};

/* --- on the DNS threads --- */

/* Returns the element for `text`, which is requested unless it has a recent result or a lookup.
 * Returns NULL if `owner` has used up its share of the table or of the lookups. The shares shrink
 * with what is free, so that slow names leave room for those of other owners. The caller holds the
 * lock. */
static struct host_name *names_request(struct daemon_host_names *names, uint64_t owner,
                                       const char *text)
{
    const uint64_t now_ms = monotonic_now_ms();
    size_t names_free = HOST_NAMES_MAX, names_held = 0;
    size_t lookups_free = HOST_LOOKUPS_MAX, lookups_held = 0;
    struct host_name *unused = NULL;

    for (size_t i = 0; i < names->count; i++) {
        struct host_name *name = &names->list[i];
        const bool pending = name->state != HOST_RESOLVED;

        if (!pending && name->expires_ms <= now_ms) {
            unused = name;
            continue;
        }
        if (strcasecmp(name->text, text) == 0) {
            return name;
        }
        names_free--;
        lookups_free -= pending;
        if (name->owner == owner) {
            names_held++;
            lookups_held += pending;
        }
    }
    if (names_held >= names_free || lookups_held * HOST_LOOKUPS_SPARE >= lookups_free) {
        return NULL;
    }
    if (unused == NULL) {
        assert(names->count < HOST_NAMES_MAX);
        unused = &names->list[names->count++];
    }
    *unused = (struct host_name){.names = names, .owner = owner, .state = HOST_WANTED};
    memcpy(unused->text, text, strlen(text) + 1);
    (void)uv_async_send(&names->async); /* It fails only on a closed handle. */
    return unused;
}

static enum dns_host_state names_find(void *context, uint64_t owner, struct slice host,
                                      struct dns_host_addresses *out)
{
    struct daemon_host_names *names = context;
    char text[HOST_NAME_BYTES];

    out->count = 0;
    if (!slice_copy_text(host, text, sizeof(text))) {
        return DNS_HOST_DONE;
    }
    pthread_mutex_lock(&names->lock);
    const struct host_name *name = names_request(names, owner, text);
    enum dns_host_state state = DNS_HOST_REFUSED;

    if (name != NULL) {
        state = name->state == HOST_RESOLVED ? DNS_HOST_DONE : DNS_HOST_PENDING;
        *out = name->addresses;
    }
    pthread_mutex_unlock(&names->lock);
    return state;
}

/* --- on the event loop --- */

static bool ip_is_loopback(const struct dns_ip *ip)
{
    if (ip->size == 4) {
        return ip->bytes[0] == IN_LOOPBACKNET;
    }
    return memcmp(ip->bytes, &in6addr_loopback, sizeof(in6addr_loopback)) == 0;
}

static struct dns_ip ip_of(const union resolve_address *address)
{
    struct dns_ip ip = {0};

    if (address->any.sa_family == AF_INET) {
        ip.size = sizeof(address->v4.sin_addr);
        memcpy(ip.bytes, &address->v4.sin_addr, ip.size);
    } else {
        ip.size = sizeof(address->v6.sin6_addr);
        memcpy(ip.bytes, &address->v6.sin6_addr, ip.size);
    }
    return ip;
}

static struct dns_host_addresses host_addresses(const struct host_name *name,
                                                const struct resolve_result *result)
{
    const struct dns_ip *own = &name->names->own;
    struct dns_host_addresses addresses = {0};
    size_t family_counts[2] = {0};

    for (size_t i = 0; i < result->count; i++) {
        const struct dns_ip ip = ip_of(&result->addresses[i]);

        if (family_counts[ip.size == 4]++ >= DNS_HOST_ADDRESSES_MAX) {
            continue;
        }
        /* Debian's /etc/hosts gives the host's own name the address 127.0.1.1. With that address, a
         * client on another host would connect to its own machine. */
        if (ip_is_loopback(&ip) && own->size > 0 && strcasecmp(name->text, "localhost") != 0) {
            return (struct dns_host_addresses){.count = 1, .list = {*own}};
        }
        addresses.list[addresses.count++] = ip;
    }
    return addresses;
}

/* A query for the family that has arrived must not wait for the other. */
static void host_on_progress(void *context, int status, const struct resolve_result *result)
{
    struct host_name *name = context;

    (void)status;
    pthread_mutex_lock(&name->names->lock);
    name->addresses = host_addresses(name, result);
    pthread_mutex_unlock(&name->names->lock);
    dns_server_wake(*name->names->server);
}

static void host_on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct host_name *name = context;
    struct daemon_host_names *names = name->names;
    const uint64_t now_ms = monotonic_now_ms();

    if (status != 0 && now_ms >= names->warn_ms) {
        names->warn_ms = now_ms + HOST_WARN_MS;
        log_write(LOG_WARN, "agent.dns",
                  "failed to resolve a host name from the catalog, so responses lack its address; "
                  "add it to /etc/hosts or to the host's name server: name=%s error=\"%s\"",
                  name->text, resolve_strerror(status));
    }
    pthread_mutex_lock(&names->lock);
    name->lookup = NULL;
    name->addresses = host_addresses(name, result);
    name->expires_ms = now_ms + HOST_RESULT_MS;
    name->state = HOST_RESOLVED;
    pthread_mutex_unlock(&names->lock);
    dns_server_wake(*names->server); /* The waiting queries also repeat their refused requests. */
}

static void names_on_wanted(uv_async_t *async)
{
    struct daemon_host_names *names = async->data;

    pthread_mutex_lock(&names->lock);
    for (size_t i = 0; i < names->count; i++) {
        struct host_name *name = &names->list[i];

        if (name->state != HOST_WANTED) {
            continue;
        }
        name->lookup = resolve_start(async->loop, name->text, 0, host_on_resolved, name);
        if (name->lookup == NULL) {
            name->state = HOST_RESOLVED; /* It has expired, so the next query tries again. */
        } else {
            name->state = HOST_RESOLVING;
            resolve_observe(name->lookup, host_on_progress);
        }
    }
    pthread_mutex_unlock(&names->lock);
}

struct daemon_host_names *daemon_host_names_new(uv_loop_t *loop, const char *own_address,
                                                struct dns_server *const *server)
{
    struct daemon_host_names *names = calloc(1, sizeof(*names));

    if (names == NULL || uv_async_init(loop, &names->async, names_on_wanted) != 0) {
        free(names);
        return NULL;
    }
    names->async.data = names;
    uv_unref((uv_handle_t *)&names->async);
    names->server = server;
    if (!dns_ip_parse(slice_from_text(own_address), &names->own) || ip_is_loopback(&names->own)) {
        names->own.size = 0;
    }
    pthread_mutex_init(&names->lock, NULL);
    return names;
}

struct dns_host_names daemon_host_names_callback(struct daemon_host_names *names)
{
    return (struct dns_host_names){.context = names, .find = names_find};
}

void daemon_host_names_free(struct daemon_host_names *names)
{
    if (names == NULL) {
        return;
    }
    for (size_t i = 0; i < names->count; i++) {
        resolve_cancel(names->list[i].lookup);
    }
    pthread_mutex_destroy(&names->lock);
    uv_close((uv_handle_t *)&names->async, handle_free_data);
}
