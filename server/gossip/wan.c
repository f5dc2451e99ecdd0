/* Runs the WAN pool: publishes this server's tags there, brings in the other local servers
 * ("flooding" in Consul), and remembers the servers of other datacenters across a restart.
 *
 * A failure of the WAN must not affect the local datacenter, so no error here stops the server.
 * If the port is taken, it runs without the pool. One join federates all local servers. Failed
 * remote servers are saved too, so that after a restart their datacenter is unreachable rather
 * than unknown, and DNS does not answer NXDOMAIN. force-leave removes a saved entry only on the
 * server that receives the request.
 *
 * Unlike Consul, a server that exhausts retry_max_wan keeps trying, and start_join_wan is
 * treated like retry_join_wan. The push/pull interval and the TCP timeout are those of the LAN
 * pool. Datacenters are sorted by measured round-trip time. force-leave accepts NODE.DATACENTER,
 * with or without -wan. A keyring operation runs in the WAN pool and in every LAN pool. It fails
 * if any part fails, and can be repeated. */

#include "server/gossip/wan.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/log.h"
#include "server/gossip/pool.h"
#include "server/gossip/serf_dir.h"

#define LOG_MODULE "agent.serf.wan"

enum {
    /* Maximum number of tags that a server publishes in the WAN pool. */
    WAN_TAGS_MAX = 32,
    /* Minimum time between two rounds of joins, however often the members change. */
    WAN_REJOIN_MS_MIN = 500,
};

struct wan {
    struct wan_options options;
    char datacenter[GOSSIP_NAME_BYTES_MAX + 1];
    struct pool *pool;
    struct errmsg failure; /* why `pool` is NULL */
    struct serf_dir *dir;  /* NULL if nothing is saved */
    /* Runs the work that follows from an event, because the callbacks of the gossip core must not
     * call the core. It also repeats the joins. */
    uv_timer_t timer;
    bool changed; /* on_change is due */
    bool federated;
    uint64_t rejoin_ms; /* earliest time of the next round of joins */
    /* The servers from before the restart whose datacenters gossip has not confirmed yet. */
    struct wan_remembered *remembered;
    size_t remembered_count;
    size_t remembered_next; /* the next one to join */
    uint64_t forget_ms;     /* when they are given up */
    struct buffer saved;    /* the last content that was written to serf/remote.snapshot */
    bool leaving, left;
    void (*left_done)(void *context);
    void *left_context;
};

static void wan_on_timer(uv_timer_t *timer);

static void wan_wake(struct wan *wan)
{
    (void)uv_timer_start(&wan->timer, wan_on_timer, 0, 0);
}

static bool wan_is_remote(const struct wan *wan, struct slice name)
{
    return !slice_equal(wan_datacenter(name), slice_from_text(wan->datacenter));
}

static size_t wan_member_count(const struct wan *wan)
{
    return wan->pool == NULL ? 0 : gossip_count(pool_gossip(wan->pool));
}

/* --- the local servers --- */

/* Stores the WAN name of a LAN member in `out`. Returns false if the name is too long. */
static bool wan_name(const struct wan *wan, const struct member *member,
                     char out[GOSSIP_NAME_BYTES_MAX + 1])
{
    return snprintf(out, GOSSIP_NAME_BYTES_MAX + 1, "%s.%s", member->name, wan->datacenter) <=
           GOSSIP_NAME_BYTES_MAX;
}

static const struct gossip_member *wan_find(const struct wan *wan, const char *name)
{
    return wan->pool == NULL ? NULL : gossip_find(pool_gossip(wan->pool), slice_from_text(name));
}

/* Stores this server's LAN tags in `out`, without those that concern only the LAN, and returns
 * their number. */
static size_t wan_own_tags(const struct wan *wan, struct gossip_tag out[WAN_TAGS_MAX])
{
    const struct member *self = membership_at(wan->options.lan, 0);
    size_t count = 0;

    for (size_t position = 0;
         count < WAN_TAGS_MAX && member_tag_next(self, &position, &out[count]);) {
        count += !slice_equal(out[count].key, SLICE_LITERAL(MEMBER_TAG_UNSYNCED)) &&
                 !slice_equal(out[count].key, SLICE_LITERAL(MEMBER_TAG_WAN_PORT));
    }
    return count;
}

static void wan_update_tags(struct wan *wan)
{
    struct gossip *gossip = pool_gossip(wan->pool);
    struct gossip_tag tags[WAN_TAGS_MAX], tag;
    const size_t count = wan_own_tags(wan, tags);
    size_t position = 0, same = 0;

    while (same < count && gossip_tag_next(gossip_self(gossip), &position, &tag) &&
           slice_equal(tag.key, tags[same].key) && slice_equal(tag.value, tags[same].value)) {
        same++;
    }
    if (same < count || gossip_tag_next(gossip_self(gossip), &position, &tag)) {
        /* The tags fit, because they are a subset of the LAN tags. */
        (void)gossip_set_tags(gossip, pool_now_us(), tags, count);
        pool_wake(wan->pool);
    }
}

/* Returns whether this server joins the WAN ports of the other local servers. It starts before it
 * is federated, because a server that hides from Consul's agents during a migration is not admitted
 * to the pool. Only a Consul server still tells it the members, and there is one on the LAN. */
static bool wan_floods(const struct wan *wan)
{
    return wan->federated || wan->options.join_count > 0;
}

void wan_lan_changed(struct wan *wan)
{
    if (wan->pool == NULL) {
        return;
    }
    wan_update_tags(wan);
    if (wan_floods(wan)) {
        wan_wake(wan);
    }
}

/* --- keys --- */

/* Returns whether the WAN pool has its own keys in serf/remote.keyring. */
static bool wan_keeps_keys(const struct wan *wan)
{
    return wan->dir != NULL && !wan->options.forget_keys && wan_floods(wan);
}

static const struct gossip_keyring *wan_lan_keys(const struct wan *wan)
{
    return gossip_keyring(pool_gossip(membership_pool(wan->options.lan)));
}

static void wan_save_keys(struct wan *wan)
{
    if (wan->pool != NULL && wan_keeps_keys(wan) &&
        gossip_keyring(pool_gossip(wan->pool))->count > 0) {
        serf_dir_write_keys(wan->dir, SERF_FILE_KEYS, gossip_keyring(pool_gossip(wan->pool)));
    }
}

void wan_lan_keys_changed(struct wan *wan)
{
    if (wan->pool != NULL && !wan->federated) {
        gossip_set_keyring(pool_gossip(wan->pool), wan_lan_keys(wan));
        wan_save_keys(wan);
    }
    if (wan->pool != NULL) {
        gossip_rotate(pool_gossip(wan->pool), membership_key_setting(wan->options.lan));
    }
}

/* --- remembered servers --- */

static void wan_load(struct wan *wan)
{
    struct buffer text = {0};

    serf_dir_read_snapshot(wan->dir, &text);
    if (text.size > 0) {
        wan->remembered = malloc(WAN_REMEMBERED_MAX * sizeof(*wan->remembered));
    }
    if (wan->remembered != NULL) {
        /* A server with addresses to join returns after a leave in any case. */
        const bool returns = wan->options.rejoin_after_leave || wan->options.join_count > 0;

        wan->remembered_count = wan_parse_snapshot(
            buffer_slice(&text), slice_from_text(wan->datacenter), returns, wan->remembered);
    }
    buffer_deinit(&text);
    wan->forget_ms = uv_now(wan->options.loop) + wan->options.forget_failed_s * UINT64_C(1000);
    wan->federated = wan->changed = wan->remembered_count > 0;
}

/* Returns whether gossip has newer information than this remembered server: it knows the server,
 * or a live server of the same datacenter. */
static bool wan_is_superseded(const struct wan *wan, const struct wan_remembered *server)
{
    const struct slice datacenter = wan_datacenter(slice_from_text(server->name));

    for (size_t i = 0; i < wan_member_count(wan); i++) {
        const struct gossip_member *member = gossip_at(pool_gossip(wan->pool), i);

        if (member != NULL && member->status == GOSSIP_ALIVE &&
            slice_equal(wan_datacenter(member->name), datacenter)) {
            return true;
        }
    }
    return wan_find(wan, server->name) != NULL;
}

static void wan_forget_at(struct wan *wan, size_t position)
{
    wan->remembered[position] = wan->remembered[--wan->remembered_count];
    wan->changed = true;
}

/* Saves the servers of other datacenters that have not left, and updates `federated`. Failed
 * servers are included, so that their datacenter is still known after a restart. */
static void wan_remember(struct wan *wan)
{
    const bool was_federated = wan->federated;
    struct buffer text = {0};
    struct wan_server server;
    char endpoint[96];

    for (size_t position = 0; wan_next(wan, &position, &server);) {
        const struct member *member = &server.member;

        if (member->status != MEMBER_LEFT && wan_is_remote(wan, slice_from_text(member->name))) {
            link_endpoint(endpoint, sizeof(endpoint), member->address, member->serf_port);
            buffer_printf(&text, "alive: %s %s\n", member->name, endpoint);
        }
    }
    wan->federated = text.size > 0;
    if (wan->dir != NULL && (wan->federated || was_federated)) {
        buffer_append_text(&text, wan->left ? "leave\n" : "\n");
        if (!slice_equal(buffer_slice(&text), buffer_slice(&wan->saved))) {
            buffer_clear(&wan->saved);
            buffer_append_slice(&wan->saved, buffer_slice(&text));
            serf_dir_write(wan->dir, SERF_FILE_MEMBERS, &text);
        }
    }
    buffer_deinit(&text);
    if (wan->federated && !was_federated) {
        wan_save_keys(wan);
    }
}

/* --- joining --- */

/* The result of an automatic join does not matter, because the next round repeats it. */
static void wan_on_joined(void *context, const char *failure)
{
    (void)context;
    if (failure != NULL) {
        log_write(LOG_DEBUG, LOG_MODULE, "cannot join a server, will retry: error=\"%s\"", failure);
    }
}

static void wan_join(struct wan *wan, const char *address, uint16_t port)
{
    char endpoint[96];

    link_endpoint(endpoint, sizeof(endpoint), address, port);
    pool_join(wan->pool, endpoint, wan_on_joined, NULL);
}

/* Looks for servers that should be in the pool and are not: live servers of the LAN pool, and
 * remembered ones. Joins them if `due` is set. Returns whether there are any. */
static bool wan_join_missing(struct wan *wan, bool due)
{
    const struct membership *lan = wan->options.lan;
    bool missing = wan->remembered_count > 0;
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    for (size_t i = 1; i < membership_count(lan); i++) {
        const struct member *member = membership_at(lan, i);
        const uint32_t port = member_tag_number(member, MEMBER_TAG_WAN_PORT, UINT16_MAX);

        if (port == 0 || member->status != MEMBER_ALIVE ||
            !slice_equal(member_tag(member, "role"), SLICE_LITERAL("consul")) ||
            !wan_name(wan, member, name)) {
            continue;
        }
        const struct gossip_member *known = wan_find(wan, name);

        if (known == NULL || known->status != GOSSIP_ALIVE) {
            missing = true;
            if (due) {
                wan_join(wan, member->address, (uint16_t)port);
            }
        }
    }
    for (size_t i = 0; due && i < POOL_KNOWN_TRIED && i < wan->remembered_count; i++) {
        const struct wan_remembered *server =
            &wan->remembered[wan->remembered_next++ % wan->remembered_count];

        wan_join(wan, server->address, server->port);
    }
    return missing;
}

static void wan_on_timer(uv_timer_t *timer)
{
    struct wan *wan = timer->data;
    const uint64_t now_ms = uv_now(timer->loop);
    const bool due = now_ms >= wan->rejoin_ms;

    for (size_t i = wan->remembered_count; i > 0; i--) {
        if (now_ms >= wan->forget_ms || wan_is_superseded(wan, &wan->remembered[i - 1])) {
            wan_forget_at(wan, i - 1);
        }
    }
    if (wan->changed) {
        wan->changed = false;
        wan_remember(wan);
        wan->options.on_change(wan->options.context);
    }
    if (wan_floods(wan) && wan->pool != NULL && !wan->leaving && wan_join_missing(wan, due)) {
        wan->rejoin_ms = due ? now_ms + WAN_REJOIN_MS_MIN : wan->rejoin_ms;
        (void)uv_timer_start(timer, wan_on_timer, due ? WAN_REJOIN_MS : WAN_REJOIN_MS_MIN, 0);
    }
    if (wan->left && wan->left_done != NULL) {
        void (*done)(void *context) = wan->left_done;

        wan->left_done = NULL;
        done(wan->left_context);
    }
}

/* --- callbacks of the pool --- */

static void wan_on_event(void *context, const struct gossip_event *event)
{
    struct wan *wan = context;
    const char *change = event->type == GOSSIP_EVENT_JOINED   ? "Join"
                         : event->type == GOSSIP_EVENT_FAILED ? "Failed"
                         : event->type == GOSSIP_EVENT_LEFT   ? "Leave"
                                                              : NULL;
    char ip[INET6_ADDRSTRLEN];

    if (event->type == GOSSIP_EVENT_RESPONSE) {
        wan->options.on_response(wan->options.context, event);
    } else if (event->type == GOSSIP_EVENT_KEYRING) {
        wan_save_keys(wan);
        serf_dir_await_keys(wan->dir, pool_gossip(wan->pool));
    } else if (event->member != NULL) {
        if (change != NULL) {
            pool_format_ip(&event->member->address, ip);
            log_write(LOG_INFO, LOG_MODULE, "serf: EventMember%s: %.*s %s", change,
                      (int)event->member->name.size, event->member->name.data, ip);
        }
        wan->left |= event->type == GOSSIP_EVENT_GONE;
        wan->changed = true;
        wan_wake(wan);
    }
}

static const char *wan_on_newcomer(void *context, const struct gossip_member *newcomer)
{
    const struct cidr_list *networks = ((const struct wan *)context)->options.allowed;
    const struct slice datacenter = wan_datacenter(newcomer->name);

    if (!cidr_list_has(networks, newcomer->address.ip, newcomer->address.ip_size)) {
        return "its address is not allowed by serf_wan_allowed_cidrs";
    }
    if (datacenter.size == 0 || !slice_equal(datacenter, gossip_tag(newcomer, "dc"))) {
        return "its name is not NODE.DATACENTER; use the WAN port on both sides of a WAN join";
    }
    return wan_name_is_valid(newcomer->name) ? NULL : "its name contains an invalid character";
}

/* Consul exits here. That would turn an outage of another datacenter into one of this one. */
static void wan_on_alone(void *context)
{
    (void)context;
    log_write(LOG_ERROR, LOG_MODULE,
              "max join retry exhausted, but this server keeps running and retrying: check "
              "retry_join_wan and the firewall");
}

/* --- creation and destruction --- */

static int wan_start_pool(struct wan *wan, struct errmsg *err)
{
    const struct wan_options *options = &wan->options;
    const bool v4 = strchr(options->advertise_addr, ':') == NULL;
    char name[GOSSIP_NAME_BYTES_MAX + 1];
    struct gossip_tag tags[WAN_TAGS_MAX];

    if (!wan_name(wan, membership_at(options->lan, 0), name)) {
        return errmsg_set(err, -1, "NODE.DATACENTER is longer than %d bytes",
                          GOSSIP_NAME_BYTES_MAX);
    }
    struct pool_options pool = {
        .loop = options->loop,
        .gossip = {.name = slice_from_text(name),
                   .address = {.ip_size = v4 ? 4 : 16, .port = options->port},
                   .tags = tags,
                   .tag_count = wan_own_tags(wan, tags),
                   .timing = options->timing,
                   .wan = true,
                   .forget_failed_s = options->forget_failed_s,
                   .accept_plain = options->accept_plain,
                   .send_plain = options->send_plain},
        .bind_addr = options->bind_addr,
        .join = options->join,
        .join_count = options->join_count,
        .join_interval_ms = options->join_interval_ms,
        .join_attempts_max = options->join_count > 0 ? options->join_attempts_max : 0,
        .sleeps_alone = true,
        .handlers = {.on_alone = wan_on_alone,
                     .on_event = wan_on_event,
                     .refuse = wan_on_newcomer,
                     .context = wan},
    };

    if (uv_inet_pton(v4 ? AF_INET : AF_INET6, options->advertise_addr, pool.gossip.address.ip) !=
        0) {
        return errmsg_set(err, -1, "invalid advertise_addr_wan: %s", options->advertise_addr);
    }
    if (wan_keeps_keys(wan) &&
        serf_dir_read_keys(wan->dir, SERF_FILE_KEYS, &pool.gossip.keyring, err) != 0) {
        return -1;
    }
    if (pool.gossip.keyring.count == 0) {
        pool.gossip.keyring = *wan_lan_keys(wan);
    }
    const int rc = pool_new(&pool, &wan->pool, err);

    if (rc == 0) {
        gossip_rotate(pool_gossip(wan->pool), membership_key_setting(wan->options.lan));
    }
    return rc;
}

struct wan *wan_new(const struct wan_options *options)
{
    struct wan *wan = calloc(1, sizeof(*wan));
    struct errmsg reason;

    if (wan == NULL) {
        return NULL;
    }
    wan->options = *options;
    /* The configuration limits the length of the name. */
    (void)slice_copy_text(member_tag(membership_at(options->lan, 0), "dc"), wan->datacenter,
                          sizeof(wan->datacenter));
    (void)uv_timer_init(options->loop, &wan->timer);
    wan->timer.data = wan;
    if (options->port == 0) {
        (void)errmsg_set(&wan->failure, 0, "WAN Federation is disabled");
        return wan;
    }
    int rc = options->data_dir == NULL
                 ? 0
                 : serf_dir_new(options->loop, options->data_dir, true, &wan->dir, &reason);

    if (wan->dir != NULL) {
        wan_load(wan);
    }
    if (rc == 0) {
        rc = wan_start_pool(wan, &reason);
    }
    if (rc == 0) {
        membership_wan_port(options->lan, options->port);
    } else {
        (void)errmsg_set(&wan->failure, 0, "WAN Federation is disabled: %.400s", reason.text);
        log_write(wan->federated || options->join_count > 0 ? LOG_ERROR : LOG_INFO, LOG_MODULE,
                  "running without the WAN pool, so other datacenters cannot be reached; correct "
                  "the cause and restart, or set ports.serf_wan to -1: error=\"%s\"",
                  reason.text);
    }
    /* A server that is not federated yet must follow a corrected LAN key at its next start, so its
     * keys are not saved here. */
    if (wan->federated) {
        wan_save_keys(wan);
        wan_wake(wan);
    }
    return wan;
}

void wan_leave(struct wan *wan, void (*done)(void *context), void *context)
{
    wan->leaving = true;
    wan->left_done = done;
    wan->left_context = context;
    if (wan->pool != NULL && gossip_alive(pool_gossip(wan->pool)) > 1) {
        gossip_leave(pool_gossip(wan->pool), pool_now_us());
        pool_wake(wan->pool);
    } else {
        wan->left = wan->changed = true;
        wan_wake(wan);
    }
}

static void wan_on_closed(uv_handle_t *handle)
{
    struct wan *wan = handle->data;

    buffer_deinit(&wan->saved);
    free(wan->remembered);
    free(wan);
}

void wan_free(struct wan *wan)
{
    if (wan != NULL) {
        pool_free(wan->pool);
        serf_dir_free(wan->dir);
        uv_close((uv_handle_t *)&wan->timer, wan_on_closed);
    }
}

/* --- operations and accessors --- */

bool wan_is_federated(const struct wan *wan)
{
    return wan->federated;
}

struct pool *wan_pool(const struct wan *wan)
{
    return wan->pool;
}

const char *wan_failure(const struct wan *wan)
{
    return wan->failure.text;
}

bool wan_force_leave(struct wan *wan, struct slice name, bool prune)
{
    for (size_t i = 0; i < wan->remembered_count; i++) {
        if (slice_equal(slice_from_text(wan->remembered[i].name), name)) {
            wan_forget_at(wan, i);
            wan_wake(wan);
            return true;
        }
    }
    if (wan->pool == NULL) {
        return false;
    }
    const bool known = gossip_force_leave(pool_gossip(wan->pool), pool_now_us(), name, prune);

    pool_wake(wan->pool);
    return known;
}

static bool wan_describe_member(const struct wan *wan, size_t position, struct wan_server *out)
{
    const struct gossip *gossip = pool_gossip(wan->pool);
    const struct gossip_member *source = gossip_at(gossip, position);

    if (source == NULL) {
        return false;
    }
    out->member = (struct member){.self = source == gossip_self(gossip),
                                  .status = (enum member_status)source->status,
                                  .tags = source->meta};
    (void)slice_copy_text(source->name, out->member.name, sizeof(out->member.name)); /* It fits. */
    member_describe(&out->member, source);
    out->round_trip_us = source->round_trip_us;
    out->coordinate = out->member.self ? gossip_coordinate(gossip) : source->coordinate;
    return true;
}

static bool wan_describe_remembered(const struct wan_remembered *server, struct member *out)
{
    *out = (struct member){.serf_port = server->port, .status = MEMBER_FAILED};
    memcpy(out->name, server->name, sizeof(out->name));
    memcpy(out->address, server->address, sizeof(out->address));
    return true;
}

static bool wan_describe_local(const struct wan *wan, const struct member *member,
                               struct member *out)
{
    const uint32_t port = member_tag_number(member, MEMBER_TAG_WAN_PORT, UINT16_MAX);

    *out = *member;
    out->serf_port = port != 0 ? (uint16_t)port : member->serf_port;
    return wan_name(wan, member, out->name) && wan_find(wan, out->name) == NULL;
}

bool wan_next(const struct wan *wan, size_t *position, struct wan_server *out)
{
    const size_t members = wan_member_count(wan);
    const size_t known = members + wan->remembered_count;
    const size_t all = known + (wan->federated ? 0 : membership_server_count(wan->options.lan));
    bool found = false;

    *out = (struct wan_server){.coordinate = NULL};
    while (!found && *position < all) {
        const size_t at = (*position)++;

        found = at < members ? wan_describe_member(wan, at, out)
                : at < known ? wan_describe_remembered(&wan->remembered[at - members], &out->member)
                             : wan_describe_local(wan, membership_at(wan->options.lan, at - known),
                                                  &out->member);
    }
    return found;
}
