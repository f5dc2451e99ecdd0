/* Fetches the entries of one mirror from the servers, and saves the mirror to disk. */

#include "server/agent/mirror/dns_feed.h"

#include <assert.h>
#include <dirent.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/catalog/query_result.h"
#include "kv/util/feature_level.h"
#include "kv/util/percent.h"
#include "server/agent/mirror/mirror.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/cluster/query/query_fetch.h"
#include "server/state/snapshot/snapshot.h"
#include "server/state/tables/acl.h"

enum {
    /* The ?wait= time of the blocking queries that keep the cached DNS data up to date. If the
     * queried server loses its leader, the agent finds out only when this wait ends. */
    WAIT_MS = 60 * 1000,
    /* delay before changed DNS data is saved to disk, so that changes are saved together */
    SAVE_MS = 2000,
    /* A save writes the whole mirror, so the delay grows by 1 ms for this many bytes of the last
     * one, up to SAVE_MS_MAX. */
    SAVE_BYTES_PER_MS = 64,
    SAVE_MS_MAX = 30 * 1000,
    /* A saved DNS mirror is not loaded if its last contact with the servers is longer ago. */
    SAVED_DAYS_MAX = 30,
    /* A mirror that does not change is saved this often, to record that it is still in contact. */
    STAMP_MS = 3600 * 1000,
    /* A blocking query to another datacenter fails at most this long after the link has failed. */
    REMOTE_SILENCE_MS = 10 * 1000,
};

/* A request of the mirror to the servers. */
struct feed_fetch {
    struct dns_feed *feed;
    struct upstream_call *call; /* NULL if no request is in progress */
    struct query_fetch *query;  /* replaces `call` for the failover of a server's own query */
    enum dns_mirror_kind kind;
};

struct dns_feed {
    struct dns_feed_options options;
    struct store *store;
    struct mirror *mirror; /* NULL while the feed is paused */
    uint64_t version;      /* the mirror's version at the last dns_feed_tick */
    bool current;          /* The mirror was up to date at the last dns_feed_tick. */
    /* When the entries that this mirror has not fetched itself were last known to be up to date. */
    int64_t loaded_fresh_ms;
    uint64_t stamp_ms; /* the Unix time of the last contact that the store records, or 0 */
    uv_timer_t timer;  /* fires when the mirror has work to do */
    uv_timer_t save_timer;
    unsigned handles; /* number of open libuv handles */
    /* directory in which the cached DNS data is saved; NULL if it is not saved */
    struct snapshot_dir *snapshots;
    struct snapshot_writer *writer; /* the save that a worker thread is running, or NULL */
    uv_work_t save;
    uint64_t save_delay_ms;
    struct snapshot_meta save_meta;
    int save_rc;
    struct errmsg save_err;
    bool unsaved; /* The data has changed since the last save began. */
    bool stopped;
    struct feed_fetch fetches[MIRROR_SLOTS];
};

static void feed_on_timer(uv_timer_t *timer)
{
    dns_feed_tick(timer->data);
}

static void feed_on_save_timer(uv_timer_t *timer);

/* Returns true if the mirror is current, and its saved time of contact is outdated. */
static bool feed_stamp_is_due(const struct dns_feed *feed)
{
    const uint64_t wall_ms = wall_now_ms();

    return feed->stamp_ms != 0 &&
           (wall_ms < feed->stamp_ms || wall_ms - feed->stamp_ms >= STAMP_MS) &&
           dns_feed_fresh_ms(feed) == DNS_FRESH_NOW;
}

void dns_feed_tick(struct dns_feed *feed)
{
    const uint64_t now_ms = dns_feed_now_ms();

    if (feed->mirror != NULL) {
        const uint64_t next_ms = mirror_tick(feed->mirror, now_ms);
        const bool current =
            feed->options.datacenter != NULL && dns_feed_fresh_ms(feed) == DNS_FRESH_NOW;

        (void)uv_timer_start(&feed->timer, feed_on_timer, duration_until_ms(next_ms, now_ms), 0);
        /* The start of an outage is saved too, because the age of the data counts from there. */
        feed->unsaved = feed->unsaved || feed->version != mirror_version(feed->mirror) ||
                        (feed->current && !current) || feed_stamp_is_due(feed);
        feed->version = mirror_version(feed->mirror);
        feed->current = current;
    }
    if (feed->snapshots != NULL && feed->writer == NULL && feed->unsaved &&
        !uv_is_active((uv_handle_t *)&feed->save_timer)) {
        (void)uv_timer_start(&feed->save_timer, feed_on_save_timer, feed->save_delay_ms, 0);
    }
}

struct store *dns_feed_store(const struct dns_feed *feed)
{
    return feed->store;
}

int64_t dns_feed_fresh_ms(const struct dns_feed *feed)
{
    const uint64_t fresh_ms = feed->mirror == NULL ? 0 : mirror_fresh_ms(feed->mirror, UINT64_MAX);

    return fresh_ms == UINT64_MAX ? DNS_FRESH_NOW
           : fresh_ms == 0        ? feed->loaded_fresh_ms
                                  : (int64_t)fresh_ms;
}

bool dns_feed_is_in_contact(const struct dns_feed *feed)
{
    return feed->mirror != NULL && mirror_is_subscribed(feed->mirror) &&
           upstream_has_fit_server(feed->options.agent.upstream);
}

bool dns_feed_withholds(const struct dns_feed *feed)
{
    return feed->mirror != NULL && mirror_withholds(feed->mirror);
}

void dns_feed_want(struct dns_feed *feed, enum dns_mirror_kind kind, struct slice name)
{
    if (feed->mirror != NULL) {
        mirror_want(feed->mirror, dns_feed_now_ms(), kind, name);
    }
}

void dns_feed_set_leaderless(struct dns_feed *feed, bool leaderless)
{
    if (feed->mirror != NULL) {
        mirror_set_leaderless(feed->mirror, leaderless);
    }
}

void dns_feed_clear(struct dns_feed *feed)
{
    if (feed->mirror != NULL) {
        mirror_clear(feed->mirror);
        dns_feed_tick(feed);
    }
}

void dns_feed_confirm(struct dns_feed *feed)
{
    if (feed->mirror != NULL) {
        mirror_confirm(feed->mirror, dns_feed_now_ms());
        dns_feed_tick(feed);
    }
}

void dns_feed_refresh(struct dns_feed *feed)
{
    if (feed->mirror != NULL) {
        mirror_refresh(feed->mirror, dns_feed_now_ms());
        dns_feed_tick(feed);
    }
}

/* --- callbacks for the mirror --- */

static enum mirror_outcome outcome_of(unsigned status)
{
    switch (status) {
    case 200:
        return MIRROR_RESPONDED;
    case FEED_STATUS_GONE:
        return MIRROR_GONE;
    case 501: /* Consul, through the bridge */
        return MIRROR_UNSUPPORTED;
    default:
        return MIRROR_FAILED;
    }
}

static void fetch_on_response(void *context, const struct upstream_response *response)
{
    struct feed_fetch *fetch = context;
    struct dns_feed *feed = fetch->feed;
    const bool good = response->status == 200;
    const unsigned slot = (unsigned)(fetch - feed->fetches);

    fetch->call = NULL;
    fetch->query = NULL;
    /* The query for a node also lists its services, which a lookup of the node does not need. */
    if (response->status == 403 ||
        (response->hidden && (slot >= MIRROR_SLOT_POLL || fetch->kind == DNS_MIRROR_SERVICE ||
                              response->body.size == 0))) {
        feed->options.agent.on_denied(feed->options.agent.context);
    }
    if (slot >= MIRROR_SLOT_POLL) {
        mirror_on_feed(feed->mirror, dns_feed_now_ms(), slot, outcome_of(response->status),
                       response->body);
    } else if (response->status == QUERY_FETCH_GONE) {
        mirror_gone(feed->mirror, dns_feed_now_ms(), slot);
    } else {
        mirror_on_response(feed->mirror, dns_feed_now_ms(), slot, good ? response->index : 0,
                           good ? response->body : SLICE_EMPTY);
    }
    if (feed->options.on_response != NULL) {
        feed->options.on_response(feed->options.context, response);
    }
    dns_feed_tick(feed);
}

static void fetch_put_name(struct buffer *out, struct slice name)
{
    percent_encode(out, name, PERCENT_ALPHANUMERIC "-.");
}

/* Sends the request whose target is in `target`. If `at_home` is set, a client agent's own
 * servers handle it. Returns NULL if memory runs out or the store cannot be read. */
static struct upstream_call *fetch_send(struct feed_fetch *fetch, struct upstream_request *request,
                                        struct buffer *target, bool at_home)
{
    const struct dns_feed_options *options = &fetch->feed->options;

    if (!at_home && options->agent.upstream != NULL && !target->failed) {
        buffer_printf(target, "%cdc=%s", memchr(target->data, '?', target->size) ? '&' : '?',
                      options->datacenter);
    }
    if (target->failed) {
        return NULL;
    }
    request->target = buffer_slice(target);
    request->token = acl_secret_for(&options->agent.config->acl, ACL_USE_DNS);
    if (options->agent.upstream != NULL) {
        return upstream_call(options->agent.upstream, request, fetch_on_response, fetch);
    }
    struct store_txn txn;

    store_read_begin(options->agent.store, &txn);
    if (!acl_may_travel(&txn, request->token)) {
        request->token = SLICE_EMPTY;
    }
    if (store_read_end(&txn) != STORE_OK) {
        return NULL; /* Without its token, the request could get an empty list. */
    }
    return router_call(options->agent.router, slice_from_text(options->datacenter), request,
                       fetch_on_response, fetch);
}

/* Returns true if the entry is computed in this agent's own datacenter. That includes the instances
 * that a query of this datacenter finds in the mirrored one. */
static bool feed_fetches_locally(const struct dns_feed *feed, const struct mirror_fetch *what)
{
    struct query_failover_key key;

    return feed->options.datacenter == NULL ||
           (what->kind == DNS_MIRROR_FAILOVER && query_failover_key_parse(what->name, &key) &&
            slice_equal(key.datacenter, slice_from_text(feed->options.datacenter)));
}

/* On a server, fetches what one of its own queries finds in the mirrored datacenter. */
static bool fetch_failover(struct feed_fetch *fetch, const struct mirror_fetch *what)
{
    const struct dns_feed_agent *agent = &fetch->feed->options.agent;
    const struct query_fetch_options options = {.config = agent->config,
                                                .store = agent->store,
                                                .consensus = agent->consensus,
                                                .router = agent->router};
    const struct query_fetch_request want = {.key = what->name,
                                             .token =
                                                 acl_secret_for(&agent->config->acl, ACL_USE_DNS),
                                             .index = what->index,
                                             .wait_ms = WAIT_MS,
                                             .timeout_ms = what->timeout_ms,
                                             .stale = what->stale};

    fetch->query = query_fetch_start(&options, &want, fetch_on_response, fetch);
    return fetch->query != NULL;
}

static bool fetch_changes(struct feed_fetch *fetch, const struct mirror_fetch *what)
{
    const struct dns_feed_options *options = &fetch->feed->options;
    const struct feed_request *poll = what->feed;
    struct buffer target = {0};
    struct upstream_request request = {.method = "GET",
                                       .index = poll->waits,
                                       .stale = what->stale,
                                       .wait_ms = WAIT_MS,
                                       .response_bytes_max = MIRROR_STORE_BYTES_MAX};

    if (what->stale && options->temporary) {
        return false;
    }
    buffer_printf(&target,
                  "/v1/internal/feed?level=%d&subscription=%" PRIu64 "&position=%" PRIu64 "%s%s",
                  FEATURE_LEVEL_MAX, poll->subscription, poll->position, poll->once ? "&once" : "",
                  what->stale ? "&stale" : "");
    if (poll->edits.size > 0) {
        buffer_append_text(&target, "&edits=");
        fetch_put_name(&target, poll->edits);
    }
    fetch->call = fetch_send(fetch, &request, &target, options->datacenter == NULL);
    buffer_deinit(&target);
    return fetch->call != NULL;
}

static bool feed_send(void *context, unsigned slot, const struct mirror_fetch *what)
{
    static const char *const paths[DNS_MIRROR_KINDS] = {"service/", "node/", NULL, "query/name/",
                                                        "query/failover/"};
    struct dns_feed *feed = context;
    struct feed_fetch *fetch = &feed->fetches[slot];
    struct buffer target = {0};
    struct upstream_request request = {.method = "GET",
                                       .index = what->index,
                                       .wait_ms = WAIT_MS,
                                       .timeout_ms = what->timeout_ms,
                                       .response_bytes_max = MIRROR_STORE_BYTES_MAX,
                                       .stale = what->stale,
                                       .repeatable = true};
    const bool at_home = feed_fetches_locally(feed, what);

    assert(fetch->call == NULL && fetch->query == NULL);
    fetch->feed = feed;
    fetch->kind = what->kind;
    if (what->feed != NULL) {
        return fetch_changes(fetch, what);
    }
    if (at_home && feed->options.agent.router != NULL) {
        return fetch_failover(fetch, what);
    }
    if (what->kind == DNS_MIRROR_ADDRESS) {
        return false; /* Only the change feed has the table of all addresses. */
    }
    buffer_printf(&target, "/v1/internal/%s", paths[what->kind]);
    fetch_put_name(&target, what->name);
    buffer_printf(&target, "?level=%d", FEATURE_LEVEL_MAX);
    if (what->stale && !feed->options.temporary) {
        buffer_append_text(&target, "&stale");
    }
    if (what->kind == DNS_MIRROR_QUERY && at_home) {
        buffer_append_text(&target, "&agent=");
        fetch_put_name(&target, slice_from_text(feed->options.agent.config->node_name));
    }
    fetch->call = fetch_send(fetch, &request, &target, at_home);
    buffer_deinit(&target);
    return fetch->call != NULL;
}

static void feed_cancel(void *context, unsigned slot)
{
    struct dns_feed *feed = context;
    struct feed_fetch *fetch = &feed->fetches[slot];

    upstream_cancel(fetch->call);
    query_fetch_cancel(fetch->query);
    fetch->call = NULL;
    fetch->query = NULL;
}

static uint32_t feed_queried_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    const struct dns_feed *feed = context;

    return feed->options.queried_s(feed->options.context, kind, name);
}

static void feed_on_update(void *context)
{
    const struct dns_feed *feed = context;

    dns_server_wake(feed->options.agent.responder(feed->options.agent.context));
}

static void feed_on_confirmed(void *context, bool good)
{
    const struct dns_feed *feed = context;

    feed->options.on_confirmed(feed->options.context, good);
}

/* --- saving and loading the mirror --- */

/* The DNS data is saved in the snapshot format, which requires a Raft configuration. This
 * placeholder is used for it. */
static const struct raft_configuration no_servers = {.count = 1,
                                                     .servers = {{.id = 1, .voter = true}}};

static void feed_release(struct dns_feed *feed);

static bool feed_path(const struct config *config, const char *datacenter, char path[PATH_MAX])
{
    return config->data_dir != NULL &&
           (size_t)snprintf(path, PATH_MAX, "%s/dns%s%s", config->data_dir,
                            datacenter == NULL ? "" : ".",
                            datacenter == NULL ? "" : datacenter) < PATH_MAX;
}

bool dns_feed_is_saved(const struct config *config, const char *datacenter)
{
    char path[PATH_MAX];

    return feed_path(config, datacenter, path) && access(path, F_OK) == 0;
}

static void saved_discard(const struct config *config, const char *datacenter)
{
    struct snapshot_dir *dir = NULL;
    struct errmsg err;
    char path[PATH_MAX];

    if (!feed_path(config, datacenter, path)) {
        return;
    }
    if (snapshot_dir_open(path, &dir, &err) != 0 || snapshot_remove_all(dir, &err) != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to delete the saved DNS mirror: %s", err.text);
    }
    snapshot_dir_close(dir);
    (void)rmdir(path); /* An empty directory does no harm. */
}

void dns_feed_discard_saved(const struct config *config)
{
    DIR *dir = config->data_dir != NULL ? opendir(config->data_dir) : NULL;

    if (dir == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        struct slice name = slice_from_text(entry->d_name);

        if (slice_equal(name, SLICE_LITERAL("dns"))) {
            saved_discard(config, NULL);
        } else if (slice_take_prefix(&name, SLICE_LITERAL("dns.")) && dns_datacenter_valid(name)) {
            saved_discard(config, name.data);
        }
    }
    (void)closedir(dir);
}

/* Prepares a save. Records the age of the data in the store, so that SAVED_DAYS_MAX and another
 * datacenter's max_stale still apply to it after a restart. */
static void save_prepare(struct dns_feed *feed)
{
    const int64_t fresh_ms = dns_feed_fresh_ms(feed);
    const int64_t age_ms = fresh_ms == DNS_FRESH_NOW || fresh_ms == DNS_FRESH_NEVER
                               ? 0
                               : (int64_t)dns_feed_now_ms() - fresh_ms;

    feed->unsaved = false;
    if (fresh_ms != DNS_FRESH_NEVER) {
        feed->stamp_ms = wall_now_ms() - (uint64_t)age_ms;
        /* After a failure the store keeps an earlier time, which is safe. */
        (void)mirror_stamp_put(feed->store, feed->stamp_ms);
    }
}

/* Sets feed->writer. The records have the level that this program names in its requests. */
static int save_begin(struct dns_feed *feed)
{
    if (feed->mirror != NULL && !mirror_remove_provisional(feed->mirror, dns_feed_now_ms())) {
        return -1;
    }
    save_prepare(feed);
    const int rc =
        snapshot_writer_begin(feed->snapshots, feed->store, &no_servers, &feed->writer, NULL);

    if (rc == 0) {
        snapshot_writer_set_level(feed->writer, FEATURE_LEVEL_MAX);
    }
    return rc;
}

static void save_run(uv_work_t *work)
{
    struct dns_feed *feed = work->data;

    feed->save_rc = snapshot_writer_run(feed->writer, NULL, &feed->save_meta, &feed->save_err);
}

static void save_on_done(uv_work_t *work, int status)
{
    struct dns_feed *feed = work->data;
    const uint64_t delay_ms = SAVE_MS + feed->save_meta.bytes / SAVE_BYTES_PER_MS;

    feed->save_delay_ms = delay_ms < SAVE_MS_MAX ? delay_ms : SAVE_MS_MAX;
    snapshot_writer_free(feed->writer);
    feed->writer = NULL;
    if (status == 0 && feed->save_rc != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to save the DNS mirror to disk: %s",
                  feed->save_err.text);
    }
    if (feed->stopped) {
        feed_release(feed);
    } else {
        dns_feed_tick(feed); /* Schedule another save if the DNS data changed during this one. */
    }
}

static void feed_on_save_timer(uv_timer_t *timer)
{
    struct dns_feed *feed = timer->data;

    assert(feed->writer == NULL);
    feed->save.data = feed;
    if (save_begin(feed) == 0 &&
        uv_queue_work(timer->loop, &feed->save, save_run, save_on_done) != 0) {
        snapshot_writer_free(feed->writer);
        feed->writer = NULL;
    }
}

/* Loads the DNS data that an earlier run saved, using the newest readable snapshot. If there is
 * none, the agent starts without cached DNS data. */
static void feed_load(struct dns_feed *feed, const char *path)
{
    struct snapshot_meta metas[SNAPSHOT_KEPT];
    struct errmsg err = {""};
    size_t count = 0;
    int rc = snapshot_dir_open(path, &feed->snapshots, &err);

    if (rc == 0) {
        rc = snapshot_list(feed->snapshots, metas, SNAPSHOT_KEPT, &count, &err);
    }
    /* After a downgrade, the later version's copy would become outdated, and that version would
     * still prefer it for its higher index. */
    if (rc == SNAPSHOT_ELEVEL) {
        log_write(LOG_WARN, "agent.dns", "discarding the saved DNS mirror: %s", err.text);
        rc = snapshot_remove_all(feed->snapshots, &err);
    }
    if (rc != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to load the saved DNS mirror: %s", err.text);
    }
    for (size_t i = 0; i < count; i++) {
        if (snapshot_load(feed->snapshots, &metas[i], feed->store, NULL, &err) == 0) {
            return;
        }
        log_write(LOG_WARN, "agent.dns", "failed to load the saved DNS mirror: %s", err.text);
    }
}

/* --- life cycle --- */

uint64_t dns_feed_withhold_ms(const struct config *config)
{
    /* Keep the time well below rpc_hold_timeout, after which the waiting queries would fail. */
    return min_u64(config->rpc_hold_timeout_ms / 2, MIRROR_WITHHOLD_MS);
}

static int feed_start_mirror(struct dns_feed *feed, struct errmsg *err)
{
    const struct mirror_options options = {
        .store = feed->store,
        .metrics = feed->options.agent.metrics,
        .withhold_ms = dns_feed_withhold_ms(feed->options.agent.config),
        .silence_ms = feed->options.datacenter != NULL ? REMOTE_SILENCE_MS : 0,
        .context = feed,
        .fetch = feed_send,
        .cancel = feed_cancel,
        .queried_s = feed_queried_s,
        .on_update = feed_on_update,
        .on_confirmed = feed_on_confirmed};

    feed->version = 0;
    return mirror_new(&options, dns_feed_now_ms(), &feed->mirror, err);
}

/* Empties the store and deletes its saved copies. Their indexes are higher than those of the next
 * saves, so a later start would prefer them. Returns 0 or a store error. */
static int feed_clear(struct dns_feed *feed)
{
    struct store_load nothing;
    struct errmsg err;

    if (feed->snapshots != NULL && snapshot_remove_all(feed->snapshots, &err) != 0) {
        log_write(LOG_WARN, "agent.dns", "failed to delete the saved DNS mirror: %s", err.text);
    }
    store_load_begin(feed->store, &nothing);
    return store_load_commit(&nothing, 0, 0);
}

/* Opens the mirror's store and loads the saved copy into it. */
static int feed_open(struct dns_feed *feed, struct errmsg *err)
{
    const struct store_options options = {.bytes_max = MIRROR_STORE_BYTES_MAX};
    char path[PATH_MAX];

    if (store_open(&options, &feed->store, err) != 0) {
        return -1;
    }
    if (!feed->options.temporary &&
        feed_path(feed->options.agent.config, feed->options.datacenter, path)) {
        feed_load(feed, path);
    }
    const int rc = mirror_stamp_get(feed->store, &feed->stamp_ms);
    const uint64_t age_ms = duration_since_ms(feed->stamp_ms, wall_now_ms());
    /* A time in the future means that the clock was set back, so the age is not known. */
    const bool dated = feed->stamp_ms != 0 && feed->stamp_ms <= wall_now_ms();

    /* The own datacenter's time can be STAMP_MS old, which is too coarse for max_stale. */
    feed->loaded_fresh_ms = DNS_FRESH_NEVER;
    if (dated && feed->options.datacenter != NULL) {
        feed->loaded_fresh_ms = (int64_t)dns_feed_now_ms() - (int64_t)age_ms;
    }
    if (rc != STORE_OK) {
        log_write(LOG_WARN, "agent.dns",
                  "discarding the saved DNS mirror, whose age cannot be read: %s",
                  store_strerror(rc));
    } else if (dated && age_ms > SAVED_DAYS_MAX * UINT64_C(24) * 3600 * MS_PER_S) {
        log_write(LOG_WARN, "agent.dns",
                  "discarding the saved DNS mirror, whose last contact with the servers was more "
                  "than %d days ago",
                  SAVED_DAYS_MAX);
    } else if (mirror_store_is_obsolete(feed->store)) {
        log_write(LOG_WARN, "agent.dns", "discarding the saved DNS mirror, which 0.9.0 wrote");
    } else if (feed_start_mirror(feed, err) == 0) {
        return 0;
    } else {
        log_write(LOG_WARN, "agent.dns",
                  "discarding the saved DNS mirror, which another version wrote: %s", err->text);
    }
    if (feed_clear(feed) != 0) {
        return errmsg_set(err, -1, "cannot clear the DNS mirror");
    }
    return feed_start_mirror(feed, err);
}

struct dns_feed *dns_feed_new(const struct dns_feed_options *options, struct errmsg *err)
{
    struct dns_feed *feed = calloc(1, sizeof(*feed));

    if (feed == NULL) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    feed->options = *options;
    feed->save_delay_ms = SAVE_MS;
    (void)uv_timer_init(options->agent.loop, &feed->timer); /* cannot fail */
    (void)uv_timer_init(options->agent.loop, &feed->save_timer);
    feed->timer.data = feed->save_timer.data = feed;
    feed->handles = 2;
    uv_unref((uv_handle_t *)&feed->timer);
    uv_unref((uv_handle_t *)&feed->save_timer);
    if (feed_open(feed, err) != 0) {
        dns_feed_free(feed);
        return NULL;
    }
    return feed;
}

void dns_feed_pause(struct dns_feed *feed)
{
    const int64_t fresh_ms = dns_feed_fresh_ms(feed);

    if (feed->mirror == NULL) {
        return;
    }
    feed->unsaved = feed->unsaved || feed_stamp_is_due(feed);
    feed->loaded_fresh_ms = fresh_ms == DNS_FRESH_NOW ? (int64_t)dns_feed_now_ms() : fresh_ms;
    feed->unsaved = feed->unsaved || feed->current || feed->version != mirror_version(feed->mirror);
    feed->current = false;
    if (!mirror_remove_provisional(feed->mirror, dns_feed_now_ms())) {
        feed->unsaved = false; /* The previous copy is better than one with those entries. */
    }
    mirror_free(feed->mirror);
    feed->mirror = NULL;
    (void)uv_timer_stop(&feed->timer);
}

bool dns_feed_resume(struct dns_feed *feed)
{
    struct errmsg err;

    return feed->mirror != NULL || feed_start_mirror(feed, &err) == 0;
}

/* Frees the feed once all handles are closed and no worker thread is reading the store. */
static void feed_release(struct dns_feed *feed)
{
    if (feed->handles > 0 || feed->writer != NULL) {
        return;
    }
    store_close(feed->store);
    snapshot_dir_close(feed->snapshots);
    free(feed);
}

static void feed_on_closed(uv_handle_t *handle)
{
    struct dns_feed *feed = handle->data;

    assert(feed->handles > 0);
    feed->handles--;
    feed_release(feed);
}

void dns_feed_free(struct dns_feed *feed)
{
    struct snapshot_meta meta;

    if (feed == NULL) {
        return;
    }
    dns_feed_pause(feed);
    if (feed->snapshots != NULL && feed->writer == NULL && feed->unsaved) {
        /* Save the DNS data one last time. If this fails, the next start loads an older
         * snapshot. */
        if (save_begin(feed) == 0) {
            (void)snapshot_writer_run(feed->writer, NULL, &meta, NULL);
            snapshot_writer_free(feed->writer);
            feed->writer = NULL;
        }
    }
    feed->stopped = true;
    uv_close((uv_handle_t *)&feed->timer, feed_on_closed);
    uv_close((uv_handle_t *)&feed->save_timer, feed_on_closed);
}
