/* Turns gossip events into the list of members, and publishes this agent's tags. */

#include "server/gossip/membership.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/gossip/membership_internal.h"
#include "server/gossip/serf_dir.h"
#include "server/net/hello.h"

enum {
    /* Maximum number of gossip tags that this agent publishes. */
    TAGS_MAX = 24,
    /* As in Serf, a failed member that returns within this time counts as flapping. */
    FLAP_MS = 60 * 1000,
    /* If more client agents appear at once, as when this node joins, the rest are only counted. */
    JOINS_LOGGED_MAX = 64,
    REMEMBER_MS = 10 * 1000,     /* minimum interval between two writes of serf/local.snapshot */
    CLONE_MARGIN_MS = 10 * 1000, /* A clone's ping may be this late before it counts as gone. */
};

/* --- tags --- */

struct slice member_tag(const struct member *member, const char *key)
{
    return gossip_tag(&(struct gossip_member){.meta = member->tags}, key);
}

bool member_tag_next(const struct member *member, size_t *position, struct gossip_tag *out)
{
    return gossip_tag_next(&(struct gossip_member){.meta = member->tags}, position, out);
}

bool member_is_consul_server(const struct member *member)
{
    return slice_equal(member_tag(member, "role"), SLICE_LITERAL("consul")) &&
           member_tag(member, MEMBER_TAG_CLUSTER).size == 0;
}

uint32_t member_tag_number(const struct member *member, const char *key, uint32_t most)
{
    uint64_t number;

    return decimal_parse(member_tag(member, key), most, &number) ? (uint32_t)number : 0;
}

/* This member's tags, in the form that Consul agents use. */
struct own_tags {
    struct gossip_tag list[TAGS_MAX];
    size_t count;
    char id[UUID_TEXT_BYTES + 1];
    char cluster[UUID_TEXT_BYTES + 1];
    char port[8];
    char wan_port[8];
    char expect[12];
    char settings[17];
};

static void tag_add(struct own_tags *tags, const char *key, const char *value)
{
    assert(tags->count < TAGS_MAX);
    tags->list[tags->count++] = (struct gossip_tag){slice_from_text(key), slice_from_text(value)};
}

static void own_tags(const struct membership *membership, const struct member *self,
                     struct own_tags *out)
{
    const struct link_identity *identity = &membership->identity;
    const bool server = identity->server_port != 0;

    *out = (struct own_tags){.count = 0};
    uuid_format(&identity->id, out->id);
    tag_add(out, "role", server && !membership->migration.hidden ? "consul" : "node");
    tag_add(out, "dc", identity->datacenter);
    tag_add(out, "segment", "");
    tag_add(out, "id", out->id);
    tag_add(out, "vsn", "2");
    tag_add(out, "vsn_min", "2");
    tag_add(out, "vsn_max", "3");
    tag_add(out, "build", PROCONSUL_CONSUL_VERSION ":");
    tag_add(out, "acls", membership->acls ? "1" : "0");
    if (!membership->synced) {
        tag_add(out, MEMBER_TAG_UNSYNCED, "1");
    }
    if (membership->token_id[0] != '\0') {
        tag_add(out, MEMBER_TAG_TOKEN, membership->token_id);
    }
    if (membership->reconnect[0] != '\0') {
        tag_add(out, GOSSIP_TAG_RECONNECT, membership->reconnect);
    }
    (void)snprintf(out->cluster, sizeof(out->cluster), CLUSTER_NONE);
    if (!uuid_is_zero(&identity->cluster_id)) {
        uuid_format(&identity->cluster_id, out->cluster);
    } else if (membership->bootstrapped) {
        (void)snprintf(out->cluster, sizeof(out->cluster), CLUSTER_UNKNOWN);
    }
    if (!server) {
        if (!uuid_is_zero(&identity->cluster_id)) {
            tag_add(out, GOSSIP_TAG_MEMBER_OF, out->cluster);
        }
        if (!membership->uses_agent_ca) {
            tag_add(out, MEMBER_TAG_AGENT_CA, "unused");
        }
        return;
    }
    (void)snprintf(out->port, sizeof(out->port), "%u", identity->server_port);
    (void)snprintf(out->expect, sizeof(out->expect), "%u", self->bootstrap_expect);
    tag_add(out, "port", out->port);
    tag_add(out, "raft_vsn", "3");
    tag_add(out, MEMBER_TAG_CLUSTER, out->cluster);
    if (membership->tls) {
        tag_add(out, "use_tls", "1");
    }
    if (membership->wan_port != 0) {
        (void)snprintf(out->wan_port, sizeof(out->wan_port), "%u", membership->wan_port);
        tag_add(out, MEMBER_TAG_WAN_PORT, out->wan_port);
    }
    if (membership->migration.phase != NULL) {
        tag_add(out, MEMBER_TAG_MIGRATION, membership->migration.phase);
    }
    if (membership->migration.settings != 0) {
        (void)snprintf(out->settings, sizeof(out->settings), "%016llx",
                       (unsigned long long)membership->migration.settings);
        tag_add(out, "settings", out->settings);
    }
    if (self->bootstrap) {
        tag_add(out, "bootstrap", "1");
    }
    if (self->bootstrap_expect > 0) {
        tag_add(out, "expect", out->expect);
    }
}

/* --- gossip events --- */

static void on_timer(uv_timer_t *timer);

static void wake(struct membership *membership)
{
    (void)uv_timer_start(&membership->timer, on_timer, 0, 0);
}

void membership_save_now(struct membership *membership)
{
    /* The times lie in the past. If there is nothing to save yet, the next change is saved at once.
     */
    membership->remember_ms = 1;
    membership->remembered_ms = 0;
    wake(membership);
}

static void entry_set_status(struct membership *membership, struct entry *entry,
                             enum member_status status)
{
    static const struct {
        const char *text;
        int metric;
    } changes[] = {[MEMBER_ALIVE] = {"Join", METRIC_SERF_MEMBER_JOIN},
                   [MEMBER_LEAVING] = {"Leaving", -1},
                   [MEMBER_LEFT] = {"Leave", METRIC_SERF_MEMBER_LEFT},
                   [MEMBER_FAILED] = {"Failed", METRIC_SERF_MEMBER_FAILED}};
    struct member *member = &entry->member;
    const uint64_t now_ms = uv_now(membership->loop);

    if (member->status == status) {
        return;
    }
    const bool counted = status == MEMBER_ALIVE && !entry->was_alive && member->server_port == 0 &&
                         ++membership->joins > JOINS_LOGGED_MAX;

    if (status == MEMBER_ALIVE && member->status != MEMBER_LEAVING) {
        if (entry->was_alive && duration_since_ms(member->changed_ms, now_ms) < FLAP_MS) {
            metrics_count(membership->metrics, METRIC_SERF_MEMBER_FLAP, 1);
        }
        entry->was_alive = true;
    }
    member->status = status;
    member->changed_ms = now_ms;
    metrics_count(membership->metrics, changes[status].metric, 1);
    log_write(counted ? LOG_DEBUG : LOG_INFO, "agent.serf.lan", "serf: EventMember%s: %s %s",
              changes[status].text, member->name, member->address);
}

void member_describe(struct member *member, const struct gossip_member *source)
{
    pool_format_ip(&source->address, member->address);
    member->serf_port = source->address.port;
    member->silent = source->silent;
    memcpy(member->versions, source->versions, sizeof(member->versions));
    if (!uuid_parse(member_tag(member, "id"), &member->id)) {
        member->id = (struct uuid){{0}};
    }
    const bool server = member_tag(member, MEMBER_TAG_CLUSTER).size > 0;
    member->server_port = server ? (uint16_t)member_tag_number(member, "port", UINT16_MAX) : 0;
    member->bootstrap = server && member_tag(member, "bootstrap").size > 0;
    member->bootstrap_expect = server ? member_tag_number(member, "expect", UINT32_MAX) : 0;
}

/* Updates an entry from the gossip core's view of the member. */
static void entry_update(struct membership *membership, struct entry *entry,
                         const struct gossip_member *source)
{
    const char *old_tags = entry->member.tags.data;
    struct member *member = &entry->member;

    if (!slice_equal(member->tags, source->meta)) {
        char *tags = malloc(source->meta.size);

        if (tags == NULL) {
            /* Out of memory. The entry stays as it is until the next gossip event about this
             * member. */
            return;
        }
        memcpy(tags, source->meta.data, source->meta.size);
        member->tags = slice_from(tags, source->meta.size);
    }
    const struct member before = member_index_edit(&membership->member_index, entry);
    member_describe(member, source);
    if (before.serf_port != 0 &&
        (before.serf_port != member->serf_port || strcmp(before.address, member->address) != 0)) {
        log_write(LOG_INFO, MEMBERSHIP_LOG,
                  "member changed its address: name=%s address=%s:%u was=%s:%u", member->name,
                  member->address, member->serf_port, before.address, before.serf_port);
        member->clone = (struct member_clone){0};
    }
    entry_set_status(membership, entry, (enum member_status)source->status);
    member_index_edited(&membership->member_index, entry, &before);
    if (old_tags != member->tags.data) {
        free((char *)(uintptr_t)old_tags);
    }
    wake(membership);
}

/* A refusal does not prove a clone, because a host that has moved or was reinstalled can be refused
 * too. Two hosts run only if their pings alternate. */
static void note_ping(struct membership *membership, const struct gossip_event *ping)
{
    struct entry *entry = member_index_find(&membership->member_index, ping->name);
    const uint64_t now_ms = uv_now(membership->loop);
    char address[INET6_ADDRSTRLEN];

    if (entry == NULL) {
        return;
    }
    /* A clone with a name of its own has a hidden entry. Its ID leads to the original. */
    const struct member *shown = membership_find(membership, &entry->member.id);

    if (shown != NULL) {
        entry = member_index_find(&membership->member_index, slice_from_text(shown->name));
    }
    struct member_clone *clone = &entry->member.clone;

    pool_format_ip(&ping->address, address);
    if (strcmp(address, entry->member.address) == 0) {
        clone->member_heard = true;
        return;
    }
    if (now_ms >= clone->until_ms) {
        clone->member_heard = false;
        memcpy(clone->address, address, sizeof(address));
    }
    if (strcmp(address, clone->address) == 0) {
        /* A host pings each member once per round, in random order. */
        const uint64_t round_ms = membership_count(membership) * membership->probe_interval_ms;

        clone->confirmed = clone->member_heard;
        clone->until_ms = now_ms + 2 * round_ms + CLONE_MARGIN_MS;
    }
}

static void on_gossip(void *context, const struct gossip_event *event)
{
    struct membership *membership = context;

    if (event->type == GOSSIP_EVENT_PEEKED) {
        membership->peeked.consul |=
            member_is_consul_server(&(struct member){.tags = event->member->meta});
        membership->peeked.proconsul |= gossip_tag(event->member, MEMBER_TAG_CLUSTER).size > 0;
        membership_client_observe(membership, event);
        membership_server_observe(membership, event);
        return;
    }
    if (event->type == GOSSIP_EVENT_PINGED) {
        note_ping(membership, event);
    } else if (event->type == GOSSIP_EVENT_GONE) {
        membership->left = true;
        membership_save_now(membership);
    } else if (event->type == GOSSIP_EVENT_KEYRING) {
        membership_save_keys(membership, gossip_keyring(pool_gossip(membership->pool)));
        membership_confirm_keys(membership);
        serf_dir_await_keys(membership->dir, pool_gossip(membership->pool));
    } else if (event->member != NULL) {
        struct entry *entry = member_index_find(&membership->member_index, event->member->name);

        /* GOSSIP_EVENT_GONE, handled above, is the only event about the local node. */
        assert(entry != membership->self);
        if (entry != NULL && event->type == GOSSIP_EVENT_REAPED) {
            member_index_remove(&membership->member_index, entry);
            wake(membership);
        } else if (entry != NULL || (event->type != GOSSIP_EVENT_REAPED &&
                                     (entry = member_index_add(&membership->member_index,
                                                               event->member->name)) != NULL)) {
            entry_update(membership, entry, event->member);
        }
    }
    if (event->type == GOSSIP_EVENT_USER && membership->remember_ms == 0) {
        membership->remember_ms = membership->remembered_ms + REMEMBER_MS;
        wake(membership);
    }
    if (membership->handlers.on_event != NULL) {
        membership->handlers.on_event(membership->handlers.context, event);
    }
}

/* --- admission of members --- */

static struct membership_admission admission(const struct membership *membership)
{
    const struct membership_policy *policy = &membership->policy;

    return policy->admission == NULL ? (struct membership_admission){0}
                                     : policy->admission(policy->context, membership);
}

int64_t membership_expelled_age_s(const struct membership *membership)
{
    const uint64_t at_us = gossip_expelled_us(pool_gossip(membership->pool));

    return at_us == 0 ? -1 : (int64_t)((pool_now_us() - at_us) / US_PER_S);
}

static bool is_outcast(void *context, const struct gossip_member *node, bool joining)
{
    return member_is_consul_server(&(struct member){.tags = node->meta}) &&
           (admission(context).refuses_consul || (joining && admission(context).undecided));
}

static bool on_peeked(void *context, bool requested)
{
    struct membership *membership = context;
    const struct membership_policy *policy = &membership->policy;
    const bool avoided = policy->on_peeked != NULL &&
                         policy->on_peeked(policy->context, requested, membership->peeked.consul,
                                           membership->peeked.proconsul);

    membership->peeked.consul = membership->peeked.proconsul = false;
    membership->client.binding.view = membership->client.peeked;
    membership->client.peeked = (struct binding_view){.mixed = false};
    membership->server.response = membership->server.peeked;
    membership->server.peeked = (struct scan_response){0};
    return avoided;
}

static void reply_to_peek(void *context, struct slice question, struct buffer *out)
{
    const struct membership *membership = context;

    scopes_report(question, membership->handlers.scope_state, membership->handlers.context, out);
}

static void apply_admission(struct membership *membership)
{
    const struct membership_admission settings = admission(membership);

    /* Gossip may learn from a member's tag that Consul's servers are outcasts. It must not expel
     * them before the policy agrees. */
    gossip_spare_outcasts(pool_gossip(membership->pool), !settings.expels_consul);
    pool_peek_before_join(membership->pool, settings.refuses_consul);
    gossip_admit_strays(pool_gossip(membership->pool), settings.admits_strays);
    if (settings.expels_consul != membership->expels) {
        membership->expels = settings.expels_consul;
        gossip_expel_outcasts(pool_gossip(membership->pool), pool_now_us());
        pool_wake(membership->pool);
    }
}

static const char *on_newcomer(void *context, const struct gossip_member *newcomer)
{
    struct membership *membership = context;
    struct link_identity peer = {0};

    if (!cidr_list_has(&membership->allowed, newcomer->address.ip, newcomer->address.ip_size)) {
        return "its address is not allowed by serf_lan_allowed_cidrs";
    }
    /* A failure to copy the name is harmless, because hello_fits() uses the name only in the text
     * that explains a refusal. */
    (void)slice_copy_text(newcomer->name, peer.name, sizeof(peer.name));
    (void)snprintf(peer.datacenter, sizeof(peer.datacenter), "%s", membership->identity.datacenter);
    if (!uuid_parse(gossip_tag(newcomer, MEMBER_TAG_CLUSTER), &peer.cluster_id) ||
        hello_fits(&membership->identity, &peer, membership->reason, sizeof(membership->reason))) {
        return NULL;
    }
    struct member foreign = {.tags = newcomer->meta};
    char endpoint[96];

    member_describe(&foreign, newcomer);
    link_endpoint(endpoint, sizeof(endpoint), foreign.address, foreign.serf_port);
    membership_server_contact(membership, endpoint);
    /* The newcomer is a server of another cluster. It may have been admitted earlier, before both
     * sides knew their cluster ids, so hide its entry if it has one. Do that only if the node id
     * matches as well as the name. After a cluster is rebuilt, agents still spread messages about
     * the former servers, and those must not hide new servers of the same name. */
    struct entry *entry = member_index_find(&membership->member_index, newcomer->name);
    if (entry != NULL && !entry->foreign && uuid_equal(&foreign.id, &entry->member.id)) {
        member_index_reject(&membership->member_index, entry);
        wake(membership);
    }
    return membership->identity.server_port != 0 ? membership->reason
                                                 : "it is a server of another cluster";
}

/* --- deferred work --- */

static void on_timer(uv_timer_t *timer)
{
    struct membership *membership = timer->data;
    const uint64_t now_ms = uv_now(membership->loop);
    struct entry *entry;

    if (membership->joins > JOINS_LOGGED_MAX) {
        log_write(LOG_INFO, "agent.serf.lan", "further members have joined: count=%zu",
                  membership->joins - JOINS_LOGGED_MAX);
    }
    membership->joins = 0;
    membership_client_learn(membership);
    apply_admission(membership);
    while ((entry = TAILQ_FIRST(&membership->member_index.changes)) != NULL) {
        TAILQ_REMOVE(&membership->member_index.changes, entry, change);
        entry->changed = false;
        if (entry->member.server_port != 0 || member_is_consul_server(&entry->member)) {
            membership->saved_server_count = membership->scanned_server_count = 0;
        }
        if (membership->remember_ms == 0) {
            membership->remember_ms = membership->remembered_ms + REMEMBER_MS;
        }
        membership->handlers.on_change(membership->handlers.context, &entry->member);
        if (entry->gone) {
            member_index_free(entry);
        }
    }
    if (membership->dir != NULL && membership->remember_ms != 0) {
        if (now_ms >= membership->remember_ms) {
            membership_save_members(membership);
        } else {
            (void)uv_timer_start(timer, on_timer, membership->remember_ms - now_ms, 0);
        }
    }
    if (membership->left && membership->left_done != NULL) {
        void (*done)(void *context) = membership->left_done;

        membership->left_done = NULL;
        done(membership->left_context);
    }
}

/* --- this member --- */

static void self_announce(struct membership *membership)
{
    struct own_tags tags;

    own_tags(membership, &membership->self->member, &tags);
    const bool fits =
        gossip_set_tags(pool_gossip(membership->pool), pool_now_us(), tags.list, tags.count);
    assert(fits); /* The tags always fit into GOSSIP_META_BYTES_MAX. */
    pool_wake(membership->pool);
    entry_update(membership, membership->self, gossip_self(pool_gossip(membership->pool)));
}

void membership_set_synced(struct membership *membership, bool synced)
{
    if (membership->synced != synced) {
        membership->synced = synced;
        self_announce(membership);
    }
}

void membership_set_token_id(struct membership *membership, struct slice id)
{
    if (!slice_equal(id, slice_from_text(membership->token_id)) &&
        slice_copy_text(id, membership->token_id, sizeof(membership->token_id))) {
        self_announce(membership);
    }
}

void membership_set_tls(struct membership *membership, bool tls)
{
    if (membership->tls != tls) {
        membership->tls = tls;
        self_announce(membership);
    }
}

void membership_set_uses_agent_ca(struct membership *membership, bool uses)
{
    if (membership->uses_agent_ca != uses) {
        membership->uses_agent_ca = uses;
        self_announce(membership);
    }
}

/* Called when gossip messages arrive again after this node was cut off from the network or stalled.
 * Its services and checks in the catalog may now be out of date, so it sets MEMBER_TAG_UNSYNCED on
 * itself. This happens before the node refutes any claim that it has failed, so the `alive` message
 * with the refutation already carries the tag. */
void membership_report_back(struct membership *membership)
{
    membership_set_synced(membership, false);
    if (membership->handlers.on_back != NULL) {
        membership->handlers.on_back(membership->handlers.context);
    }
}

static void on_back(void *context)
{
    membership_report_back(context);
}

static void on_tick(void *context)
{
    struct membership *membership = context;

    membership_follow_key(membership);
    membership_server_tick(membership);
    if (membership->handlers.on_tick != NULL) {
        membership->handlers.on_tick(membership->handlers.context);
    }
}

void membership_cluster_id(struct membership *membership, const struct uuid *id)
{
    if (uuid_equal(&membership->identity.cluster_id, id)) {
        return;
    }
    membership->identity.cluster_id = *id;
    if (gossip_set_cluster(pool_gossip(membership->pool), id)) {
        /* The forgotten members may have stood in the way of those with the same addresses. */
        pool_rejoin(membership->pool, NULL);
    }
    self_announce(membership);
}

void membership_wan_port(struct membership *membership, uint16_t port)
{
    membership->wan_port = port;
    self_announce(membership);
}

void membership_migration(struct membership *membership,
                          const struct membership_migration *migration)
{
    struct membership_migration *own = &membership->migration;

    if (own->phase != migration->phase || own->hidden != migration->hidden ||
        own->settings != migration->settings) {
        *own = *migration;
        self_announce(membership);
    }
    apply_admission(membership);
}

void membership_bootstrapped(struct membership *membership)
{
    struct member *self = &membership->self->member;
    const bool changes =
        self->bootstrap_expect != 0 || uuid_is_zero(&membership->identity.cluster_id);

    membership->bootstrap.obstacle[0] = '\0';
    if (!membership->bootstrapped && changes) {
        membership->bootstrapped = true;
        self->bootstrap_expect = 0;
        self_announce(membership);
    }
}

/* --- creation and destruction --- */

static void on_alone(void *context)
{
    const struct membership *membership = context;

    log_write(LOG_ERROR, MEMBERSHIP_LOG, "max join retry exhausted");
    if (membership->handlers.on_alone != NULL) {
        membership->handlers.on_alone(membership->handlers.context);
    }
}

/* Starts the gossip pool. `known` holds the member addresses that an earlier run saved, as
 * `known_count` consecutive NUL-terminated strings. */
static int start_pool(struct membership *membership, const struct membership_options *options,
                      const char *known, size_t known_count, uint64_t event_clock,
                      struct errmsg *err)
{
    const struct link_identity *identity = &membership->identity;
    struct member self = {.bootstrap = options->bootstrap,
                          .bootstrap_expect = options->bootstrap_expect};
    const char **list = calloc(known_count + 1, sizeof(char *));
    struct own_tags tags;
    struct pool_options pool = {
        .loop = options->loop,
        .gossip = {.name = slice_from_text(identity->name),
                   .address.port = identity->serf_port,
                   .timing =
                       options->timing.probe_interval_ms == 0 ? GOSSIP_TIMING_LAN : options->timing,
                   .observe = identity->server_port != 0,
                   .event_clock = event_clock,
                   .forget_failed_s = options->forget_failed_s,
                   .accept_plain = options->accept_plain,
                   .send_plain = options->send_plain},
        .bind_addr = options->bind_addr,
        .join = options->join,
        .join_count = options->join_count,
        .known = list,
        .known_count = known_count,
        .join_interval_ms = options->join_interval_ms,
        .join_attempts_max = options->join_count > 0 ? options->join_attempts_max : 0,
        .handlers = {.on_event = on_gossip,
                     .refuse = on_newcomer,
                     .is_outcast = is_outcast,
                     .reply = options->handlers.scope_state == NULL ? NULL : reply_to_peek,
                     .on_peeked = on_peeked,
                     .on_alone = on_alone,
                     .on_back = on_back,
                     .on_join_failed = membership_note_key,
                     .on_tick = on_tick,
                     .context = membership},
    };

    membership->probe_interval_ms = pool.gossip.timing.probe_interval_ms;
    for (size_t i = 0; i < known_count && list != NULL; i++) {
        list[i] = known;
        known += strlen(known) + 1;
    }
    if (identity->server_port == 0) {
        pool.handlers.check_join = membership_client_check_join;
        pool.closed = uuid_is_zero(&identity->cluster_id);
    }
    own_tags(membership, &self, &tags);
    pool.gossip.tags = tags.list;
    pool.gossip.tag_count = tags.count;
    pool.gossip.address.ip_size = strchr(identity->address, ':') == NULL ? 4 : 16;
    int rc = uv_inet_pton(pool.gossip.address.ip_size == 4 ? AF_INET : AF_INET6, identity->address,
                          pool.gossip.address.ip);
    if (rc != 0 || list == NULL) {
        rc = errmsg_set(err, -1, "failed to start gossip with advertise address %s",
                        identity->address);
    } else {
        rc = membership_load_keys(membership, &pool.gossip.keyring, err);
    }
    if (rc == 0) {
        rc = pool_new(&pool, &membership->pool, err);
    }
    free(list);
    return rc;
}

static int start_self(struct membership *membership, struct errmsg *err)
{
    struct entry *self =
        member_index_add(&membership->member_index, slice_from_text(membership->identity.name));

    if (self == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    self->member.self = true;
    self->member.status = MEMBER_ALIVE;
    membership->self = self;
    (void)gossip_set_cluster(pool_gossip(membership->pool), &membership->identity.cluster_id);
    entry_update(membership, self, gossip_self(pool_gossip(membership->pool)));
    return 0;
}

int membership_new(const struct membership_options *options, struct membership **out,
                   struct errmsg *err)
{
    struct membership *membership = calloc(1, sizeof(*membership));
    struct buffer known = {0};
    size_t known_count = 0;
    uint64_t event_clock = 0;

    if (membership == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    membership->loop = options->loop;
    membership->metrics = options->metrics;
    membership->handlers = options->handlers;
    membership->identity = options->self;
    membership->keys.setting = options->encrypt;
    membership->acls = options->acls;
    membership->tls = options->tls;
    membership->uses_agent_ca = options->uses_agent_ca;
    (void)slice_copy_text(options->token_id, membership->token_id, sizeof(membership->token_id));
    membership->migration.hidden = options->hidden;
    membership->policy = options->policy;
    membership->allowed = options->allowed;
    if (options->advertised_reconnect_s > 0) {
        (void)snprintf(membership->reconnect, sizeof(membership->reconnect), "%us",
                       options->advertised_reconnect_s);
    }
    member_index_init(&membership->member_index);
    (void)uv_timer_init(options->loop, &membership->timer);
    membership->timer.data = membership;

    int rc = 0;
    if (options->data_dir != NULL) {
        rc = serf_dir_new(options->loop, options->data_dir, false, &membership->dir, err);
        membership->keys.saved = !options->forget_keys;
    }
    if (rc == 0) {
        membership_load_members(membership, options, &known, &known_count, &event_clock);
        rc = start_pool(membership, options, known.data, known_count, event_clock, err);
    }
    if (rc == 0) {
        rc = start_self(membership, err);
    }
    buffer_deinit(&known);
    if (rc != 0) {
        membership_free(membership);
        return rc;
    }
    membership_set_key(membership, &options->encrypt);
    /* A change that leads to the agent's own cluster must stop counting as soon as possible. */
    if (binding_is_reconfigured(&membership->client.binding)) {
        (void)membership_client_tick(membership, false, false);
    }
    *out = membership;
    return 0;
}

void membership_free(struct membership *membership)
{
    if (membership == NULL) {
        return;
    }
    pool_free(membership->pool);
    serf_dir_free(membership->dir);
    member_index_deinit(&membership->member_index);
    uv_close((uv_handle_t *)&membership->timer, handle_free_data);
}

/* --- operations and accessors --- */

void membership_leave(struct membership *membership, void (*done)(void *context), void *context)
{
    membership->left_done = done;
    membership->left_context = context;
    if (membership->left) {
        wake(membership);
        return;
    }
    gossip_leave(pool_gossip(membership->pool), pool_now_us());
    pool_wake(membership->pool);
}

void membership_join(struct membership *membership, const char *address,
                     void (*done)(void *context, const char *failure), void *context)
{
    membership_server_contact(membership, address);
    if (membership->policy.join != NULL) {
        membership->policy.join(membership->policy.context, membership, address, done, context);
    } else {
        pool_join(membership->pool, address, done, context);
    }
}

void membership_scan_member(struct membership *membership, const struct member *member,
                            struct pool_scan *scan)
{
    char endpoint[96];

    link_endpoint(endpoint, sizeof(endpoint), member->address, member->serf_port);
    pool_scan(membership->pool, endpoint, scan);
}

bool membership_force_leave(struct membership *membership, struct slice name, bool prune)
{
    const bool known =
        gossip_force_leave(pool_gossip(membership->pool), pool_now_us(), name, prune);

    pool_wake(membership->pool);
    return known;
}

struct pool *membership_pool(struct membership *membership)
{
    return membership->pool;
}

size_t membership_count(const struct membership *membership)
{
    return membership->member_index.shown_count;
}

size_t membership_server_count(const struct membership *membership)
{
    return membership->member_index.server_count;
}

const struct member *membership_at(const struct membership *membership, size_t position)
{
    assert(position < membership->member_index.shown_count);
    return &membership->member_index.shown[position]->member;
}

const struct member *membership_find(const struct membership *membership, const struct uuid *id)
{
    return member_index_find_id(&membership->member_index, id);
}

const struct member *membership_find_name(const struct membership *membership, struct slice name)
{
    const struct entry *entry = member_index_find(&membership->member_index, name);

    return entry == NULL || entry->position == SIZE_MAX ? NULL : &entry->member;
}

bool membership_file_problem(const struct membership *membership, struct errmsg *out)
{
    return membership->dir != NULL && serf_dir_problem(membership->dir, out);
}
