/* Connects a client agent's DNS responder to the mirror, which is the agent's local copy of the
 * catalog entries that DNS clients have looked up. This file fetches those entries from the servers
 * and saves the mirror to disk. */

#include "server/role/client_dns.h"

#include <assert.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "server/base/log.h"
#include "server/mirror/mirror.h"
#include "server/snapshot/snapshot.h"

enum {
    TICK_MS = 1000, /* how often the DNS responder is told the age of the mirrored catalog data */
    /* The ?wait= time of the blocking queries that keep the cached DNS data up to date. If the
     * queried server loses its leader, the agent finds out only when this wait ends. */
    WAIT_S = 60,
    /* timeout of such a query; the server adds up to 1/16 of jitter to the wait */
    ANSWER_MS = WAIT_S * 1000 * 17 / 16 + 5000,
    /* delay before changed DNS data is saved to disk, so that changes are saved together */
    SAVE_MS = 2000,
    /* Maximum total size of the queued names that DNS threads have asked to be fetched from the
     * servers. */
    WANTS_BYTES_MAX = 64 * 1024,
};

#define STORE_BYTES ((size_t)64 << 20)

/* A request that fetches one catalog entry for DNS from the servers. */
struct client_dns_fetch {
    struct client_dns *dns;
    struct upstream_call *call; /* NULL if no request is in progress */
    enum dns_mirror_kind kind;
};

struct client_dns {
    struct daemon_dns *dns;
    struct upstream *upstream;
    const struct acl_settings *acl;
    const char *node_name;
    struct store *store;
    struct mirror *mirror;
    struct dns_mirror source;
    uv_timer_t timer; /* fires when the mirror (the local copy of the catalog) has work to do */
    uv_timer_t save_timer;
    uv_async_t async; /* a DNS thread signals this handle after it has added a name to `wants` */
    unsigned handles; /* number of open libuv handles */
    pthread_mutex_t lock;
    /* The names that DNS threads want fetched from the servers. Each is encoded as a u8 (enum
     * dns_mirror_kind) and a string. Protected by `lock`. */
    struct buffer wants;
    /* directory in which the cached DNS data is saved; NULL if it is not saved */
    struct snapshot_dir *snapshots;
    struct snapshot_writer *writer; /* the save that a worker thread is running, or NULL */
    uv_work_t save;
    int save_rc;
    struct errmsg save_err;
    uint64_t saved; /* the version of the mirrored data that is on disk or is being saved */
    bool stopped;
    struct client_dns_fetch fetches[MIRROR_ENTRIES_MAX];
};

static uint64_t dns_now_ms(void)
{
    return uv_hrtime() / 1000000; /* the same monotonic clock that the responder uses */
}

static void dns_turn(struct client_dns *dns);

static void dns_on_timer(uv_timer_t *timer)
{
    dns_turn(timer->data);
}

static void dns_on_save_timer(uv_timer_t *timer);

/* Lets the mirror (the local copy of the catalog) send the requests that are due. If the mirror has
 * changed, schedules saving it to disk. */
static void dns_turn(struct client_dns *dns)
{
    const uint64_t now_ms = dns_now_ms();
    const uint64_t next_ms = mirror_turn(dns->mirror, now_ms);

    (void)uv_timer_start(&dns->timer, dns_on_timer, next_ms > now_ms ? next_ms - now_ms : 0, 0);
    if (dns->snapshots != NULL && dns->writer == NULL &&
        dns->saved != mirror_version(dns->mirror) &&
        !uv_is_active((uv_handle_t *)&dns->save_timer)) {
        (void)uv_timer_start(&dns->save_timer, dns_on_save_timer, SAVE_MS, 0);
    }
}

/* --- callbacks for the mirror --- */

static void fetch_on_answer(void *context, const struct upstream_answer *answer)
{
    struct client_dns_fetch *fetch = context;
    struct client_dns *dns = fetch->dns;
    const bool good = answer->status == 200;

    fetch->call = NULL;
    /* A node's entry also lists its services, which a lookup of the node does not need. */
    if (dns->dns != NULL &&
        (answer->status == 403 ||
         (answer->hidden && (fetch->kind == DNS_MIRROR_SERVICE || answer->body.size == 0)))) {
        daemon_dns_denied(dns->dns);
    }
    mirror_answered(dns->mirror, dns_now_ms(), (unsigned)(fetch - dns->fetches),
                    good ? answer->index : 0, good ? answer->body : SLICE_EMPTY);
    dns_turn(dns);
}

static void fetch_put_name(struct buffer *out, struct slice name)
{
    for (size_t i = 0; i < name.size; i++) {
        const char c = slice_lower(name.data[i]);

        if ((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.') {
            buffer_append_char(out, name.data[i]);
        } else {
            buffer_printf(out, "%%%02X", (unsigned)(unsigned char)name.data[i]);
        }
    }
}

static bool dns_fetch(void *context, unsigned place, const struct mirror_fetch *what)
{
    static const char *const paths[DNS_MIRROR_KINDS] = {"service/", "node/", "addresses",
                                                        "query/name/", "query/failover/"};
    struct client_dns *dns = context;
    struct client_dns_fetch *fetch = &dns->fetches[place];
    struct buffer target = {0};
    struct upstream_request request = {.method = "GET",
                                       .token = acl_secret_for(dns->acl, ACL_USE_DNS),
                                       .answer_ms = what->answer_ms,
                                       .answer_bytes_max = STORE_BYTES,
                                       .repeatable = true};

    assert(fetch->call == NULL);
    buffer_printf(&target, "/v1/internal/%s", paths[what->kind]);
    if (what->kind != DNS_MIRROR_ADDRESS) {
        fetch_put_name(&target, what->name);
    }
    if (what->index != 0) {
        buffer_printf(&target, "?index=%llu&wait=%ds", (unsigned long long)what->index, WAIT_S);
        request.answer_ms = ANSWER_MS;
    } else if (what->stale) {
        buffer_append_text(&target, "?stale");
    }
    if (what->kind == DNS_MIRROR_QUERY) {
        buffer_append_text(&target, what->index != 0 || what->stale ? "&agent=" : "?agent=");
        fetch_put_name(&target, slice_from_text(dns->node_name));
    }
    request.target = buffer_slice(&target);
    fetch->dns = dns;
    fetch->kind = what->kind;
    fetch->call =
        target.failed ? NULL : upstream_call(dns->upstream, &request, fetch_on_answer, fetch);
    buffer_deinit(&target);
    return fetch->call != NULL;
}

static void dns_cancel(void *context, unsigned place)
{
    struct client_dns *dns = context;

    upstream_cancel(dns->fetches[place].call);
    dns->fetches[place].call = NULL;
}

static uint32_t dns_asked_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    const struct client_dns *dns = context;
    const struct dns_server *responder = daemon_dns_server(dns->dns);

    return responder == NULL ? 0 : dns_server_asked_s(responder, kind, name);
}

static void dns_on_news(void *context)
{
    const struct client_dns *dns = context;

    dns_server_mirrored(daemon_dns_server(dns->dns));
}

static void dns_on_confirmed(void *context, bool good)
{
    const struct client_dns *dns = context;

    daemon_dns_confirmed(dns->dns, good);
}

/* --- callbacks for the DNS responder --- */

/* Queues a name whose catalog entry must be fetched from the servers. Runs on a DNS thread. */
static void dns_want(void *context, enum dns_mirror_kind kind, struct slice name)
{
    struct client_dns *dns = context;

    (void)pthread_mutex_lock(&dns->lock);
    /* If the queue is full, drop the name. The DNS thread asks for it again later. */
    if (dns->wants.size < WANTS_BYTES_MAX) {
        buffer_put_u8(&dns->wants, (uint8_t)kind);
        buffer_put_string(&dns->wants, name);
    }
    (void)pthread_mutex_unlock(&dns->lock);
    (void)uv_async_send(&dns->async); /* fails only on a closed handle */
}

static void dns_on_wants(uv_async_t *async)
{
    struct client_dns *dns = async->data;

    (void)pthread_mutex_lock(&dns->lock);
    struct buffer wants = dns->wants;

    dns->wants = (struct buffer){0};
    (void)pthread_mutex_unlock(&dns->lock);

    struct reader it = reader_from(buffer_slice(&wants));

    while (it.at < it.end) {
        const enum dns_mirror_kind kind = (enum dns_mirror_kind)reader_u8(&it);
        const struct slice name = reader_string(&it);

        /* The rest of the queue is incomplete, because memory ran out while dns_want appended to
         * it. */
        if (it.failed) {
            break;
        }
        mirror_want(dns->mirror, dns_now_ms(), kind, name);
    }
    buffer_deinit(&wants);
    dns_turn(dns);
}

static void dns_tick(void *context, struct dns_server *responder)
{
    const struct client_dns *dns = context;
    const uint64_t fresh_ms = mirror_fresh_ms(dns->mirror, dns_now_ms());

    if (fresh_ms != 0) {
        dns_server_set_fresh(responder, fresh_ms);
    }
}

static void dns_confirm(void *context)
{
    struct client_dns *dns = context;

    mirror_confirm(dns->mirror, dns_now_ms());
    dns_turn(dns);
}

/* --- saving and loading the mirror --- */

/* The DNS data is saved in the snapshot format, which requires a Raft configuration. This
 * placeholder is used for it. */
static const struct raft_configuration no_servers = {.count = 1,
                                                     .servers = {{.id = 1, .voter = true}}};

static void dns_release(struct client_dns *dns);

static void save_run(uv_work_t *work)
{
    struct client_dns *dns = work->data;
    struct snapshot_meta meta;

    dns->save_rc = snapshot_writer_run(dns->writer, NULL, &meta, &dns->save_err);
}

static void save_on_done(uv_work_t *work, int status)
{
    struct client_dns *dns = work->data;

    snapshot_writer_free(dns->writer);
    dns->writer = NULL;
    if (status == 0 && dns->save_rc != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to save the DNS mirror to disk: %s",
                  dns->save_err.text);
    }
    if (dns->stopped) {
        dns_release(dns);
    } else {
        dns_turn(dns); /* Schedule another save if the DNS data changed during this one. */
    }
}

static void dns_on_save_timer(uv_timer_t *timer)
{
    struct client_dns *dns = timer->data;

    assert(dns->writer == NULL);
    dns->saved = mirror_version(dns->mirror);
    dns->save.data = dns;
    if (snapshot_writer_begin(dns->snapshots, dns->store, &no_servers, &dns->writer, NULL) == 0 &&
        uv_queue_work(timer->loop, &dns->save, save_run, save_on_done) != 0) {
        snapshot_writer_free(dns->writer);
        dns->writer = NULL;
    }
}

/* Loads the DNS data that an earlier run saved, using the newest readable snapshot in data_dir/dns.
 * If there is none, the agent starts without cached DNS data. */
static void dns_load(struct client_dns *dns, const char *data_dir)
{
    struct snapshot_meta metas[SNAPSHOT_KEPT];
    struct errmsg err = {""};
    char path[PATH_MAX];
    size_t count = 0;

    if ((size_t)snprintf(path, sizeof(path), "%s/dns", data_dir) >= sizeof(path) ||
        snapshot_dir_open(path, &dns->snapshots, &err) != 0 ||
        snapshot_list(dns->snapshots, metas, SNAPSHOT_KEPT, &count, &err) != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to load the saved DNS mirror: %s", err.text);
    }
    for (size_t i = 0; i < count; i++) {
        if (snapshot_load(dns->snapshots, &metas[i], dns->store, NULL, &err) == 0) {
            return;
        }
        log_write(LOG_WARN, "agent.dns", "failed to load the saved DNS mirror: %s", err.text);
    }
}

/* Opens the store that holds the mirror, the agent's local copy of catalog entries for DNS, and
 * loads the saved copy into it. The store is kept in memory rather than in an LMDB file, because
 * LMDB does not validate its files and a damaged one could crash the process. */
static int dns_open(struct client_dns *dns, const struct config *config, struct errmsg *err)
{
    const char *data_dir = config->data_dir;
    /* Catalog entries loaded from disk may be out of date. After a start, DNS queries for them wait
     * until a server confirms the entries, but only for a limited time. Keep that time well below
     * rpc_hold_timeout, after which the waiting queries would fail. */
    const uint64_t most_ms = config->rpc_hold_timeout_ms / 2;
    const struct store_options options = {.bytes_max = STORE_BYTES};
    struct mirror_options mirror = {.withhold_ms =
                                        most_ms < MIRROR_WITHHOLD_MS ? most_ms : MIRROR_WITHHOLD_MS,
                                    .context = dns,
                                    .fetch = dns_fetch,
                                    .cancel = dns_cancel,
                                    .asked_s = dns_asked_s,
                                    .on_news = dns_on_news,
                                    .on_confirmed = dns_on_confirmed};
    struct store_load nothing;
    bool wiped;

    if (store_open(&options, &dns->store, &wiped, err) != 0) {
        return -1;
    }
    mirror.store = dns->store;
    if (data_dir != NULL) {
        dns_load(dns, data_dir);
    }
    if (mirror_new(&mirror, dns_now_ms(), &dns->mirror, err) == 0) {
        return 0;
    }
    log_write(LOG_WARN, "agent.dns",
              "discarding the saved DNS mirror, which another version wrote: %s", err->text);
    return store_load_begin(dns->store, &nothing) != 0 || store_load_commit(&nothing, 0, 0) != 0
               ? errmsg_set(err, -1, "cannot clear the DNS mirror")
               : mirror_new(&mirror, dns_now_ms(), &dns->mirror, err);
}

/* --- life cycle --- */

static int dns_open_handles(struct client_dns *dns, uv_loop_t *loop, struct errmsg *err)
{
    if (uv_async_init(loop, &dns->async, dns_on_wants) != 0) {
        return errmsg_set(err, -1, "cannot start DNS: failed to create an event loop handle");
    }
    (void)uv_timer_init(loop, &dns->timer); /* cannot fail */
    (void)uv_timer_init(loop, &dns->save_timer);
    dns->async.data = dns->timer.data = dns->save_timer.data = dns;
    dns->handles = 3;
    uv_unref((uv_handle_t *)&dns->async);
    uv_unref((uv_handle_t *)&dns->timer);
    uv_unref((uv_handle_t *)&dns->save_timer);
    return 0;
}

int client_dns_start(struct daemon *daemon, struct upstream *upstream, struct client_dns **out,
                     struct errmsg *err)
{
    if (daemon->config->dns_port < 0) {
        return 0;
    }
    struct client_dns *dns = calloc(1, sizeof(*dns));

    if (dns == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    dns->upstream = upstream;
    dns->acl = &daemon->config->acl;
    dns->node_name = daemon->config->node_name;
    if (dns_open_handles(dns, daemon->loop, err) != 0) {
        free(dns);
        return -1;
    }
    (void)pthread_mutex_init(&dns->lock, NULL); /* cannot fail */
    *out = dns;
    if (dns_open(dns, daemon->config, err) != 0) {
        return -1;
    }
    dns->source = (struct dns_mirror){.context = dns,
                                      .find = mirror_find,
                                      .want = dns_want,
                                      .wait_ms = daemon->config->rpc_hold_timeout_ms};
    const struct daemon_dns_source source = {.store = dns->store,
                                             .mirror = &dns->source,
                                             .tick_ms = TICK_MS,
                                             .context = dns,
                                             .tick = dns_tick,
                                             .confirm = dns_confirm};

    if (daemon_dns_start(daemon, &source, &dns->dns, err) != 0) {
        return -1;
    }
    dns_turn(dns);
    return 0;
}

void client_dns_reload(struct client_dns *dns, const struct config *config)
{
    if (dns != NULL) {
        daemon_dns_reload(dns->dns, config);
    }
}

void client_dns_refresh(struct client_dns *dns)
{
    if (dns != NULL) {
        mirror_refresh(dns->mirror, dns_now_ms());
        dns_turn(dns);
    }
}

/* Frees `dns` once all handles are closed and no worker thread is reading the store. */
static void dns_release(struct client_dns *dns)
{
    if (dns->handles > 0 || dns->writer != NULL) {
        return;
    }
    store_close(dns->store);
    snapshot_dir_close(dns->snapshots);
    (void)pthread_mutex_destroy(&dns->lock);
    buffer_deinit(&dns->wants);
    free(dns);
}

static void dns_on_closed(uv_handle_t *handle)
{
    struct client_dns *dns = handle->data;

    assert(dns->handles > 0);
    dns->handles--;
    dns_release(dns);
}

void client_dns_stop(struct client_dns *dns)
{
    struct snapshot_meta meta;

    if (dns == NULL) {
        return;
    }
    daemon_dns_stop(dns->dns); /* Stop the DNS threads first, because they read the store. */
    dns->dns = NULL;
    if (dns->snapshots != NULL && dns->writer == NULL && dns->mirror != NULL &&
        dns->saved != mirror_version(dns->mirror)) {
        /* Save the DNS data one last time. If this fails, the next start loads an older
         * snapshot. */
        (void)snapshot_write(dns->snapshots, dns->store, &no_servers, NULL, &meta, NULL);
    }
    mirror_free(dns->mirror);
    dns->stopped = true;
    uv_close((uv_handle_t *)&dns->timer, dns_on_closed);
    uv_close((uv_handle_t *)&dns->save_timer, dns_on_closed);
    uv_close((uv_handle_t *)&dns->async, dns_on_closed);
}
