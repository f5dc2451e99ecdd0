/* Resolves host names with c-ares, which builds, sends, repeats and parses the DNS queries.
 *
 * Each lookup has a c-ares channel of its own. A channel reads /etc/resolv.conf only when it is
 * created, caches responses in newer versions, and cannot cancel a single query. A new channel also
 * has a new source port (RFC 5452).
 *
 * The defaults of c-ares 1.18 and 1.34 differ, so this file sets the options explicitly. It also
 * decides by itself which names are numeric, local or invalid. In particular, c-ares does not read
 * /etc/hosts here: version 1.34 merges lines that share an alias, and so gives one host the address
 * of another.
 *
 * This file also applies the search list, because c-ares abandons it after SERVFAIL. It requests
 * the two families separately, because c-ares reports a combined request only when both have ended.
 */

#include "server/net/resolve.h"

/* c-ares 1.18 lacks the replacements of the functions that later versions deprecate. */
#define CARES_NO_DEPRECATED
#include <ares.h>
#include <assert.h>
#include <net/if.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "kv/util/macros.h"
#include "server/base/handle.h"
#include "server/net/hosts_file.h"
#include "server/net/search_list.h"

enum {
    RESOLVE_MAGIC = 0x52534c56,
    /* c-ares waits this long for each name server, and doubles the time with each round. Version
     * 1.34 starts lower after fast responses, and ignores a response that arrives after it has
     * repeated the query. Only the later rounds therefore give a slow server enough time. */
    QUERY_TIMEOUT_MS = 1000,
    QUERY_ROUNDS = 5,
    /* Some firewalls and name servers ignore AAAA queries (RFC 4074, section 4.1). Once the IPv4
     * addresses are known, the lookup therefore waits only long enough to repeat that query once.
     */
    AAAA_WAIT_MS = QUERY_TIMEOUT_MS * 3 / 2,
};

/* A socket that c-ares owns and the event loop polls. */
struct watcher {
    LIST_ENTRY(watcher) entry;
    struct resolve *lookup;
    uv_poll_t poll;
    ares_socket_t fd;
    int events;
};

struct resolve {
    uint32_t magic;
    uv_timer_t timer;           /* Starts the lookup, and then serves the timeouts. */
    resolve_callback *done;     /* NULL once the lookup has ended. */
    resolve_callback *progress; /* NULL if it is not wanted, or has been called. */
    void *context;
    ares_channel channel; /* NULL unless DNS is being used. */
    LIST_HEAD(, watcher) watchers;
    uint64_t deadline_ms;
    unsigned query_count; /* The queries for which c-ares has not called resolve_on_addresses. */
    bool stopped;         /* A query has failed in a way that ends the search. */
    int query_status;     /* The c-ares status of the query that has ended last. */
    bool failed;          /* The name servers have failed for one of the names. */
    struct buffer names;  /* The result of search_list_expand. */
    size_t next_name;     /* The offset in `names` of the first name that has not been queried. */
    uint16_t port;
    struct resolve_result result;
    char host[];
};

static void resolve_advance(struct resolve *lookup);

static struct resolve *resolve_of(void *data)
{
    struct resolve *lookup = data;

    assert(lookup->magic == RESOLVE_MAGIC);
    return lookup;
}

/* --- addresses --- */

/* Adds an address to the result, unless it is a duplicate or the result is full. */
static void resolve_add(struct resolve *lookup, const struct sockaddr *address)
{
    struct resolve_result *result = &lookup->result;
    union resolve_address added = {.any.sa_family = address->sa_family};
    const size_t size = resolve_address_size(&added);
    size_t position = 0;

    memcpy(&added, address, size);
    added.v4.sin_port = htons(lookup->port); /* The port has the same offset in both families. */
    for (size_t i = 0; i < result->count; i++) {
        if (memcmp(&result->addresses[i], &added, size) == 0) {
            return;
        }
        position += result->addresses[i].any.sa_family == AF_INET || address->sa_family == AF_INET6;
    }
    if (position == RESOLVE_ADDRESSES_MAX) {
        return;
    }
    if (result->count < RESOLVE_ADDRESSES_MAX) {
        result->count++;
    }
    memmove(&result->addresses[position + 1], &result->addresses[position],
            (result->count - 1 - position) * sizeof(added));
    result->addresses[position] = added;
}

/* Adds `text` to the result if it is a numeric address. With AI_NUMERICHOST, getaddrinfo() only
 * parses. Unlike c-ares and libuv, it understands zones by name and by number. */
static void resolve_add_numeric(struct resolve *lookup, const char *text)
{
    const struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    struct addrinfo *parsed;

    if (getaddrinfo(text, NULL, &hints, &parsed) == 0) {
        resolve_add(lookup, parsed->ai_addr);
        freeaddrinfo(parsed);
    }
}

static void resolve_on_hosts_entry(void *context, struct slice address, struct slice name)
{
    struct resolve *lookup = resolve_of(context);
    char text[INET6_ADDRSTRLEN + IF_NAMESIZE];

    if (slice_equal_nocase(name, slice_from_text(lookup->host)) &&
        slice_copy_text(address, text, sizeof(text))) {
        resolve_add_numeric(lookup, text);
    }
}

/* --- names --- */

static bool name_is_absolute(const char *name)
{
    return name[0] != '\0' && name[strlen(name) - 1] == '.';
}

/* Returns the last label of a name, with or without a trailing dot. */
static struct slice name_last_label(const char *name)
{
    const size_t size = strlen(name) - name_is_absolute(name);
    const char *dot = memrchr(name, '.', size);
    const char *label = dot == NULL ? name : dot + 1;

    return slice_from(label, size - (size_t)(label - name));
}

/* Returns whether a name may be sent to a name server. Underscores are common in host names,
 * although RFC 1123 does not allow them. Digits and dots alone are a malformed IPv4 address. */
static bool name_is_valid(const char *name)
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.";

    return name[strspn(name, allowed)] == '\0' && name[strspn(name, "0123456789.")] != '\0' &&
           name[0] != '.' && strstr(name, "..") == NULL;
}

/* --- ending --- */

static void resolve_on_closed(uv_handle_t *handle)
{
    struct resolve *lookup = resolve_of(handle->data);

    lookup->magic = 0;
    buffer_deinit(&lookup->names);
    free(lookup);
}

void resolve_cancel(struct resolve *lookup)
{
    if (lookup == NULL) {
        return;
    }
    assert(resolve_of(lookup)->done != NULL);
    lookup->done = NULL;
    if (lookup->channel != NULL) {
        /* Every supported version of c-ares ends the remaining queries in the same way here. */
        ares_cancel(lookup->channel);
        ares_destroy(lookup->channel);
    }
    assert(LIST_EMPTY(&lookup->watchers));
    uv_close((uv_handle_t *)&lookup->timer, resolve_on_closed);
}

/* Ends the lookup and calls its callback. `failure` is the status if no address was found. */
static void resolve_finish(struct resolve *lookup, int failure)
{
    resolve_callback *const done = lookup->done;

    resolve_cancel(lookup);
    done(lookup->context, lookup->result.count > 0 ? 0 : failure, &lookup->result);
}

static int status_from_ares(int status)
{
    switch (status) {
    case ARES_SUCCESS:
    case ARES_ENOTFOUND:
    case ARES_ENODATA:
    case ARES_EBADNAME:
        return UV_EAI_NONAME;
    case ARES_ENOMEM:
        return UV_ENOMEM;
    default:
        return UV_EAI_AGAIN;
    }
}

/* --- sockets --- */

static void watcher_on_ready(uv_poll_t *poll, int status, int events)
{
    const struct watcher *watcher = poll->data;
    struct resolve *lookup = resolve_of(watcher->lookup);

    if (status < 0) {
        /* libuv has stopped polling because of a socket error. c-ares finds that error when it uses
         * the socket, and decides whether to close it. */
        events = watcher->events;
        (void)uv_poll_start(poll, events, watcher_on_ready);
    }
    ares_process_fd(lookup->channel, (events & UV_READABLE) != 0 ? watcher->fd : ARES_SOCKET_BAD,
                    (events & UV_WRITABLE) != 0 ? watcher->fd : ARES_SOCKET_BAD);
    resolve_advance(lookup);
}

/* Returns NULL if the socket cannot be polled. Its queries then time out. */
static struct watcher *watcher_new(struct resolve *lookup, ares_socket_t fd)
{
    struct watcher *watcher = calloc(1, sizeof(*watcher));

    if (watcher == NULL || uv_poll_init_socket(lookup->timer.loop, &watcher->poll, fd) != 0) {
        free(watcher);
        return NULL;
    }
    watcher->lookup = lookup;
    watcher->poll.data = watcher;
    watcher->fd = fd;
    LIST_INSERT_HEAD(&lookup->watchers, watcher, entry);
    return watcher;
}

/* c-ares reports the events that it needs for a socket. It reports none before it closes one. */
static void resolve_on_socket(void *context, ares_socket_t fd, int readable, int writable)
{
    struct resolve *lookup = resolve_of(context);
    const int events = (readable ? UV_READABLE : 0) | (writable ? UV_WRITABLE : 0);
    struct watcher *watcher = LIST_FIRST(&lookup->watchers);

    while (watcher != NULL && watcher->fd != fd) {
        watcher = LIST_NEXT(watcher, entry);
    }
    if (watcher == NULL && events != 0) {
        watcher = watcher_new(lookup, fd);
    }
    if (watcher == NULL) {
        return;
    }
    if (events == 0) {
        LIST_REMOVE(watcher, entry);
        uv_close((uv_handle_t *)&watcher->poll, handle_free_data);
    } else {
        watcher->events = events;
        /* This fails only if another handle polls the same socket. */
        (void)uv_poll_start(&watcher->poll, events, watcher_on_ready);
    }
}

/* --- DNS --- */

/* Returns true if the search may continue with the next name. As in glibc, it does after SERVFAIL,
 * but not after a timeout. c-ares 1.18 reports SERVFAIL, REFUSED and a closed port alike. */
static bool status_continues(int status)
{
    return status_from_ares(status) == UV_EAI_NONAME || status == ARES_ESERVFAIL ||
           status == ARES_EREFUSED || status == ARES_ECONNREFUSED;
}

/* Only records the result, because a callback of c-ares must not destroy the channel. */
static void resolve_on_addresses(void *context, int status, int timeouts,
                                 struct ares_addrinfo *found)
{
    struct resolve *lookup = resolve_of(context);

    (void)timeouts;
    lookup->query_count--;
    lookup->stopped |= !status_continues(status);
    lookup->query_status = status;
    lookup->failed |= status_from_ares(status) == UV_EAI_AGAIN;
    if (found != NULL) {
        for (const struct ares_addrinfo_node *it = found->nodes; it != NULL; it = it->ai_next) {
            resolve_add(lookup, it->ai_addr);
        }
        ares_freeaddrinfo(found);
    }
}

/* Returns true if the next name is due. Both families of a result thus belong to the same name. */
static bool resolve_continues(const struct resolve *lookup)
{
    return lookup->query_count == 0 && !lookup->stopped && lookup->result.count == 0 &&
           lookup->next_name < lookup->names.size;
}

static void resolve_query(struct resolve *lookup)
{
    const struct ares_addrinfo_hints v4 = {.ai_family = AF_INET, .ai_flags = ARES_AI_NOSORT};
    const struct ares_addrinfo_hints v6 = {.ai_family = AF_INET6, .ai_flags = ARES_AI_NOSORT};
    const char *name = lookup->names.data + lookup->next_name;

    lookup->next_name += strlen(name) + 1;
    lookup->query_count = 2;
    ares_getaddrinfo(lookup->channel, name, NULL, &v4, resolve_on_addresses, lookup);
    ares_getaddrinfo(lookup->channel, name, NULL, &v6, resolve_on_addresses, lookup);
}

/* Acts on the addresses of one family, while the other is outstanding. */
static void resolve_use_first_family(struct resolve *lookup, uint64_t now_ms)
{
    resolve_callback *const progress = lookup->progress;

    if (lookup->result.addresses[0].any.sa_family == AF_INET) {
        lookup->deadline_ms = min_u64(lookup->deadline_ms, now_ms + AAAA_WAIT_MS);
    }
    if (progress != NULL) {
        lookup->progress = NULL;
        progress(lookup->context, 0, &lookup->result);
    }
}

static void resolve_on_timeout(uv_timer_t *timer)
{
    struct resolve *lookup = resolve_of(timer->data);

    if (uv_now(timer->loop) >= lookup->deadline_ms) {
        resolve_finish(lookup, UV_EAI_AGAIN);
        return;
    }
    ares_process_fd(lookup->channel, ARES_SOCKET_BAD, ARES_SOCKET_BAD);
    resolve_advance(lookup);
}

/* Finishes the lookup or sets the timer. Call it after each call of c-ares. */
static void resolve_advance(struct resolve *lookup)
{
    while (resolve_continues(lookup)) {
        resolve_query(lookup);
    }
    if (lookup->query_count == 0) {
        resolve_finish(lookup,
                       lookup->failed ? UV_EAI_AGAIN : status_from_ares(lookup->query_status));
        return;
    }
    const uint64_t now_ms = uv_now(lookup->timer.loop);

    if (lookup->result.count > 0) {
        resolve_use_first_family(lookup, now_ms);
    }
    uint64_t wait_ms = lookup->deadline_ms > now_ms ? lookup->deadline_ms - now_ms : 0;
    struct timeval next;

    if (ares_timeout(lookup->channel, NULL, &next) != NULL) {
        /* Round up, so that the timer does not fire before c-ares has anything to do. */
        const uint64_t next_ms = (uint64_t)next.tv_sec * 1000 + (uint64_t)next.tv_usec / 1000 + 1;

        wait_ms = next_ms < wait_ms ? next_ms : wait_ms;
    }
    (void)uv_timer_start(&lookup->timer, resolve_on_timeout, wait_ms, 0);
}

static void library_init(void)
{
    (void)ares_library_init(ARES_LIB_INIT_ALL); /* It can fail only on Windows. */
}

static void resolve_with_dns(struct resolve *lookup)
{
    static uv_once_t once = UV_ONCE_INIT;
    char dns_only[] = "b";
    struct ares_options options = {
        .flags = ARES_FLAG_NOALIASES, /* Explicit flags also turn off the EDNS of version 1.34. */
        .timeout = QUERY_TIMEOUT_MS,
        .tries = QUERY_ROUNDS,
        .lookups = dns_only,
        .sock_state_cb = resolve_on_socket,
        .sock_state_cb_data = lookup,
    };
    const int mask = ARES_OPT_FLAGS | ARES_OPT_TIMEOUTMS | ARES_OPT_TRIES | ARES_OPT_LOOKUPS |
                     ARES_OPT_SOCK_STATE_CB | ARES_OPT_NOROTATE;
    struct buffer settings = {0};
    ares_channel channel;

    search_list_read(&settings);
    search_list_expand(buffer_slice(&settings), slice_from_text(lookup->host), &lookup->names);
    lookup->names.failed |= settings.failed;
    buffer_deinit(&settings);
    if (lookup->names.failed) {
        resolve_finish(lookup, UV_ENOMEM);
        return;
    }
    uv_once(&once, library_init);
    const int status = ares_init_options(&channel, &options, mask);

    if (status != ARES_SUCCESS) {
        resolve_finish(lookup, status_from_ares(status));
        return;
    }
    lookup->channel = channel;
    lookup->deadline_ms = uv_now(lookup->timer.loop) + RESOLVE_TIMEOUT_MS;
    resolve_query(lookup);
    resolve_advance(lookup);
}

/* --- starting --- */

static void resolve_on_start(uv_timer_t *timer)
{
    struct resolve *lookup = resolve_of(timer->data);

    resolve_add_numeric(lookup, lookup->host);
    if (lookup->result.count == 0) {
        hosts_file_read(resolve_on_hosts_entry, lookup);
    }
    if (lookup->result.count == 0 &&
        slice_equal_nocase(name_last_label(lookup->host), SLICE_LITERAL("localhost"))) {
        resolve_add_numeric(lookup, "127.0.0.1");
        resolve_add_numeric(lookup, "::1");
    }
    if (lookup->result.count == 0 && name_is_valid(lookup->host)) {
        resolve_with_dns(lookup);
    } else {
        resolve_finish(lookup, UV_EAI_NONAME);
    }
}

struct resolve *resolve_start(uv_loop_t *loop, const char *host, uint16_t port,
                              resolve_callback *done, void *context)
{
    const size_t host_size = strlen(host);
    struct resolve *lookup = calloc(1, sizeof(*lookup) + host_size + 1);

    assert(done != NULL);
    if (lookup == NULL) {
        return NULL;
    }
    lookup->magic = RESOLVE_MAGIC;
    lookup->done = done;
    lookup->context = context;
    lookup->port = port;
    memcpy(lookup->host, host, host_size + 1);
    (void)uv_timer_init(loop, &lookup->timer); /* Neither call can fail. */
    (void)uv_timer_start(&lookup->timer, resolve_on_start, 0, 0);
    lookup->timer.data = lookup;
    return lookup;
}

void resolve_observe(struct resolve *lookup, resolve_callback *progress)
{
    resolve_of(lookup)->progress = progress;
}

struct blocking {
    int status;
    struct resolve_result *result;
};

static void blocking_on_done(void *context, int status, const struct resolve_result *result)
{
    struct blocking *blocking = context;

    blocking->status = status;
    *blocking->result = *result;
}

int resolve_blocking(const char *host, uint16_t port, struct resolve_result *result)
{
    struct blocking blocking = {.status = UV_ENOMEM, .result = result};
    uv_loop_t loop;
    const int rc = uv_loop_init(&loop);

    result->count = 0;
    if (rc != 0) {
        return rc;
    }
    if (resolve_start(&loop, host, port, blocking_on_done, &blocking) != NULL) {
        (void)uv_run(&loop, UV_RUN_DEFAULT);
    }
    (void)uv_loop_close(&loop); /* The lookup has closed its handles, so this cannot fail. */
    return blocking.status;
}

const char *resolve_strerror(int status)
{
    switch (status) {
    case UV_EAI_NONAME:
        return "no such host"; /* Go's text, which Consul's messages include. */
    case UV_EAI_AGAIN:
        return "the name servers failed or did not respond";
    default:
        return uv_strerror(status);
    }
}
