/* Evaluates one Patroni cluster from the keys that Patroni writes (patroni/dcs/__init__.py,
 * versions 3 to 5).
 *
 * These conditions complete docs/reference/patroni-status.md:
 * - A free lock suppresses the prediction's warnings, because a cluster without a primary needs
 *   none about its next failover.
 * - duplicate-member needs two returns of an address to the member key within a minute, so that
 *   a move does not count.
 * - A standby counts as stalled only if its position was reported after the primary's later one
 *   appeared: in its slot in the key "status", or by a member that has renewed its session
 *   since. After an election, a replica's key counts against it only once it has renewed its
 *   session, or if the primary's check agrees.
 * - api-silent counts a refused connection once the member has renewed its session or written
 *   its key since.
 * - standby-cluster does not apply to a paused cluster whose primary still runs, because the
 *   pause postpones its demotion.
 * - not-replicating replaces replica-late. In a cascade, it names the upstream member at fault.
 * - replay-blocked does not apply with recovery_min_apply_delay, which a promotion ends.
 * - candidate-gone is a warning, because a primary whose PostgreSQL does not start keeps the
 *   lock while the switchover is scheduled.
 *
 * These states show late or never:
 * - A replica's silent link shows 15 s later on a server that has just started. With over 127
 *   sessions, a follower needs ttl, because it learns only the next 127 deadlines.
 * - Before Patroni 4.1, blocked replay shows only through a check on a Proconsul agent. If that
 *   check is critical, it can take two check_update_intervals: after the server has started or
 *   become the leader, or for a replica with nofailover that is no synchronous standby.
 * - A member's new token shows up to a minute after the cluster's next change.
 * - A replica's REST API that refuses connections shows up to 8 s after the replica has started
 *   or changed its state, and never if it refused them before the member's session began.
 * - If a member has no check, or its output is discarded or cut off, a failed watchdog never
 *   shows, and a standby that is not a member counts as absent.
 * - Before Patroni 3.0.4, a standby leader's lost source never shows. */

#include <arpa/inet.h>
#include <inttypes.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/acl.h"
#include "session/session.h"

/* Neither the wall clock nor a session's change of token notifies the index. A cluster with a token
 * that expires is therefore evaluated this often. */
enum { TOKEN_CHECK_MS = 60000 };
/* A new Raft leader restarts the timers within this time, which looks like a renewal. */
enum { TIMERS_RESTART_MS = 2000 };

/* Returns the value of a key, and counts the work of parsing it. The value is empty if the caller
 * may not see the key, or if it is too large. */
static struct slice cluster_admit(struct patroni_cluster *cluster, struct slice key,
                                  struct slice value)
{
    if (!patroni_sees(cluster, key)) {
        cluster->facts.hidden = true;
        return SLICE_EMPTY;
    }
    return patroni_facts_admit(&cluster->facts, value, &cluster->health->records);
}

/* Returns the value of one of the cluster's keys, which is empty if the key is missing. */
static struct slice cluster_get(struct patroni_cluster *cluster, struct slice suffix)
{
    struct patroni_key bytes;
    struct kv_entry entry;
    const struct slice key = patroni_key(&bytes, cluster->prefix, suffix, SLICE_EMPTY);

    return cluster_admit(cluster, key,
                         kv_find(cluster->txn, key, &entry) ? entry.value : SLICE_EMPTY);
}

static void cluster_put_node(const struct patroni_cluster *cluster, const char *name,
                             struct slice node)
{
    if (patroni_may(cluster->view, RESOURCE_SESSION, node)) {
        json_member_string(cluster->out, name, node);
    }
}

/* --- the lock --- */

static void cluster_read_holder(struct patroni_cluster *cluster)
{
    const char *slash = memrchr(cluster->prefix.data, '/', cluster->prefix.size);
    struct patroni_lock lock;

    cluster->scope = cluster->prefix;
    if (slash != NULL) {
        cluster->scope.data = slash + 1;
        cluster->scope.size -= (size_t)(cluster->scope.data - cluster->prefix.data);
    }
    if (!patroni_lock_find(cluster->txn, cluster->leader_key, &lock)) {
        patroni_flag(cluster, PATRONI_NO_PRIMARY, SLICE_EMPTY);
        return;
    }
    cluster->held = true;
    cluster->holder = lock.holder;
    if (cluster->holder.size > PRIMARY_ID_BYTES_MAX) {
        cluster->holder.size = PRIMARY_ID_BYTES_MAX;
    }
    cluster->holder_node = lock.session.node;
    /* Only the session's name tells a Citus group from a scope. */
    if (lock.own_session) {
        cluster->scope = lock.scope;
    }
}

/* --- former primaries --- */

static void cluster_put_former(const struct patroni_cluster *cluster, const struct claim *claim)
{
    struct buffer *out = cluster->out;
    struct patroni_key key;
    char since[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_string(out, "Name", claim->member);
    json_member_bool(out, "Reporting", claim->state == CLAIM_ACTIVE);
    if (claim->since_ms != 0) {
        json_member_text(out, "Since", wall_format(claim->since_ms, since));
    }
    if (patroni_sees(cluster, patroni_key(&key, claim->prefix, PATRONI_MEMBERS, claim->member))) {
        json_member_string(out, "Address", claim->address);
        cluster_put_node(cluster, "Node", claim->node);
    }
    buffer_append_char(out, '}');
}

static void cluster_report_former(void *context, const struct claim *claim)
{
    struct patroni_cluster *cluster = context;

    cluster->health->records++;
    if (patroni_stop_is_confirmed(cluster, claim->member)) {
        return;
    }
    if (!cluster->health->has[PATRONI_FORMER_PRIMARY]) {
        patroni_flag(cluster, PATRONI_FORMER_PRIMARY,
                     patroni_key(&cluster->former, claim->member, SLICE_EMPTY, SLICE_EMPTY));
    }
    if (cluster->out != NULL) {
        cluster_put_former(cluster, claim);
    }
}

/* --- members --- */

/* Reads the keys that describe the whole cluster. */
static void cluster_read_config(struct patroni_cluster *cluster)
{
    struct patroni_facts *facts = &cluster->facts;
    struct claim record;

    facts->replicated =
        claim_find(cluster->txn, CLAIM_CLUSTER, cluster->prefix, SLICE_EMPTY, &record) &&
        !record.single;
    facts->config = patroni_config_parse(cluster_get(cluster, PATRONI_CONFIG));
    facts->sync = patroni_sync_parse(cluster_get(cluster, PATRONI_SYNC));
    facts->status = patroni_status_parse(cluster_get(cluster, PATRONI_STATUS));
    facts->failover = patroni_failover_parse(cluster_get(cluster, PATRONI_FAILOVER));
    cluster->health->paused = facts->config.paused == TRISTATE_YES;
    cluster->health->failsafe = facts->config.failsafe == TRISTATE_YES;
    if (cluster->out == NULL || facts->config.text.size == 0) {
        return;
    }
    json_member_bool(cluster->out, "Paused", cluster->health->paused);
    json_member_bool(cluster->out, "SynchronousMode",
                     patroni_config_is_synchronous(&facts->config));
    patroni_put_early(cluster);
}

/* Appends the member's tags. Each value is given as JSON text, because Patroni treats the string
 * "false" differently from false. */
static void put_tags(struct buffer *out, struct slice text)
{
    json_t *tags = json_loadb(text.data, text.size, 0, NULL);
    const char *name;
    json_t *tag;

    if (json_object_size(tags) > 0) {
        json_member_open(out, "Tags", '{');
        json_object_foreach(tags, name, tag)
        {
            char *json = json_dumps(tag, JSON_COMPACT | JSON_ENCODE_ANY);

            json_member_named(out, slice_from_text(name));
            json_put_string(out, slice_from_text(json != NULL ? json : "?"));
            free(json);
        }
        buffer_append_char(out, '}');
    }
    json_decref(tags);
}

/* Appends the sum of two sizes as a number, and as the text that `status` and the web UI show. A
 * key can have any position, but jansson rejects a document with an integer above INT64_MAX. */
static void put_lag(struct buffer *out, const char *number_name, const char *text_name,
                    uint64_t first, uint64_t second)
{
    static const char *const units[] = {"B", "kB", "MB", "GB", "TB", "PB", "EB"};
    uint64_t bytes = min_u64(min_u64(first, INT64_MAX) + min_u64(second, INT64_MAX), INT64_MAX);
    size_t unit = 0;

    json_member_u64(out, number_name, bytes);
    for (; bytes >= 1024; bytes /= 1024) {
        unit++;
    }
    json_member_format(out, text_name, "%" PRIu64 " %s", bytes, units[unit]);
}

/* Appends the optional fields of a member key that `patronictl list` shows. */
static void put_member_details(struct buffer *out, const struct patroni_report *key)
{
    if (key->replication_name.size > 0) {
        json_member_string(out, "ReplicationState", key->replication_name);
    }
    if (key->timeline > 0 && key->timeline <= UINT32_MAX) {
        json_member_u64(out, "Timeline", key->timeline);
    }
    if (key->pending_restart) {
        json_member_bool(out, "PendingRestart", true);
    }
    put_tags(out, key->tags_json);
}

/* Returns true if the session's token expires soon. A token that is not found may be one of a site,
 * which never expires, or belong to another datacenter. */
static bool cluster_token_expires(const struct patroni_cluster *cluster,
                                  const struct session *session)
{
    struct acl_record token;

    if (session->accessor.size == 0 ||
        !acl_find_by_id(cluster->txn, ACL_TOKEN, session->accessor, &token) ||
        token.expires_ms == 0) {
        return false;
    }
    const uint64_t now_ms = cluster->view->now_ms;
    const uint64_t left_ms = duration_until_ms(acl_warning_ms(&token), wall_now_ms());

    patroni_expire_at(now_ms + TOKEN_CHECK_MS, &cluster->health->expires_ms);
    return patroni_is_over(now_ms + left_ms, now_ms, &cluster->health->expires_ms);
}

/* Even without its timer, a session that exists has been renewed within its lifetime, which is
 * twice its TTL. */
uint64_t patroni_renewed_ms(const struct patroni_view *view, const struct session *session,
                            uint64_t *silent_ms)
{
    uint64_t age_ms = 2 * session->ttl_ms, remaining_ms;

    if (session->ttl_ms == 0 || view->server.remaining == NULL) {
        return 0;
    }
    if (view->server.remaining(view->server.context, &session->id, &remaining_ms)) {
        age_ms = duration_since_ms(remaining_ms, age_ms);
        *silent_ms = age_ms;
    }
    return view->now_ms > view->disturbed_ms + TIMERS_RESTART_MS + age_ms ? view->now_ms - age_ms
                                                                          : 0;
}

static bool host_is_loopback(struct slice host)
{
    char text[INET6_ADDRSTRLEN];
    struct in_addr ipv4;
    struct in6_addr ipv6;

    if (!slice_copy_text(host, text, sizeof(text))) {
        return false;
    }
    if (inet_pton(AF_INET, text, &ipv4) == 1) {
        return ntohl(ipv4.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
    }
    if (inet_pton(AF_INET6, text, &ipv6) == 1) {
        return IN6_IS_ADDR_LOOPBACK(&ipv6);
    }
    return slice_equal_nocase(host, SLICE_LITERAL("localhost"));
}

/* A site that runs on one machine has loopback addresses throughout, and they work. */
static bool cluster_api_is_on_loopback(const struct patroni_cluster *cluster,
                                       const struct patroni_member_facts *report)
{
    struct catalog_node node;
    struct slice host;
    uint32_t port;

    return patroni_url_endpoint(report->key.api_url, &host, &port) && host_is_loopback(host) &&
           catalog_node_find(cluster->txn, report->node, &node) && !host_is_loopback(node.address);
}

static void cluster_read_member(void *context, const struct patroni_member_key *key)
{
    struct patroni_cluster *cluster = context;
    const struct patroni_report value =
        patroni_report_parse(cluster_admit(cluster, key->entry.key, key->entry.value));
    struct patroni_member_facts *report = patroni_facts_member(&cluster->facts, key->name);

    cluster->members++;
    cluster->empty_members += value.role == PATRONI_ROLE_UNINITIALIZED;
    if (slice_equal(key->name, cluster->holder)) {
        cluster->holder_value = key->entry.value;
        /* A key that is hidden or too large has not been parsed. */
        cluster->timeline = value.text.size > 0
                                ? value.timeline
                                : patroni_report_parse(patroni_head(key->entry.value)).timeline;
        if (value.role == PATRONI_ROLE_PRIMARY && value.state == PATRONI_PG_RUNNING) {
            cluster->health->primary_index = key->entry.modify_index;
            cluster->health->primary_ms =
                patroni_history_of(cluster->facts.history, key->name).changed_ms;
        }
    }
    if (report != NULL) {
        report->node = key->session.node;
        report->key = value;
        report->value_index = key->entry.modify_index;
        report->session_index = key->session.create_index;
        report->token_expires = cluster_token_expires(cluster, &key->session);
        report->api_on_loopback = cluster_api_is_on_loopback(cluster, report);
        report->renewed_ms = patroni_renewed_ms(cluster->view, &key->session, &report->silent_ms);
        report->unconfirmed = report->renewed_ms == 0 && key->session.ttl_ms > 0 &&
                              cluster->view->server.remaining != NULL;
    }
}

/* Gets the size of the WAL that a replica has not received. Returns false if that is unknown. */
static bool member_lag(const struct patroni_cluster *cluster,
                       const struct patroni_member_facts *member, uint64_t *bytes)
{
    const uint64_t own = member->key.position, leader = cluster->facts.status.position;

    /* Positions on different timelines cannot be compared. */
    if (member->key.timeline != 0 && member->key.timeline != cluster->timeline) {
        return false;
    }
    /* The two positions are written at different times, so a replica can appear to be ahead. */
    *bytes = own < leader ? leader - own : 0;
    return own > 0 && leader > 0;
}

/* Copies the holder and the largest lag to the cluster's health, from which the metrics come. */
static void cluster_note_primary(const struct patroni_cluster *cluster)
{
    const struct patroni_facts *facts = &cluster->facts;
    struct patroni_health *health = cluster->health;
    uint64_t lag;

    if (!cluster->held) {
        return;
    }
    (void)snprintf(health->holder, sizeof(health->holder), "%.*s", (int)cluster->holder.size,
                   cluster->holder.data);
    for (size_t i = 0; i < facts->count && facts->count < PATRONI_MEMBERS_MAX; i++) {
        const struct patroni_member_facts *member = &facts->reports[i];

        if (slice_equal(member->name, cluster->holder)) {
            health->holder_down =
                member->contact != PATRONI_RESPONDS ||
                (member->key.text.size > 0 && !patroni_report_leads(&member->key));
        } else if (member_lag(cluster, member, &lag) && lag >= health->lag_bytes) {
            health->lag_known = true;
            health->lag_bytes = lag;
        }
    }
}

/* Call it after the prediction, which says who streams. */
static void cluster_put_member(void *context, const struct patroni_member_key *key)
{
    struct patroni_cluster *cluster = context;
    const struct patroni_facts *facts = &cluster->facts;
    const struct patroni_member_facts *member = patroni_facts_member(&cluster->facts, key->name);
    struct patroni_member_facts unexamined = {.name = key->name, .node = key->session.node};
    enum patroni_outcome streams = PATRONI_UNKNOWN;
    struct buffer *out = cluster->out;

    if (member != NULL) {
        streams = cluster->prediction.streams[member - facts->reports];
    } else {
        unexamined.key =
            patroni_report_parse(cluster_admit(cluster, key->entry.key, key->entry.value));
        member = &unexamined;
    }
    if (member->key.text.size == 0 && !patroni_sees(cluster, key->entry.key)) {
        return;
    }
    json_open(out, '{');
    json_member_string(out, "Name", member->name);
    json_member_string(out, "Role", member->key.role_name);
    json_member_string(out, "State", member->key.state_name);
    cluster_put_node(cluster, "Node", member->node);
    put_member_details(out, &member->key);
    if (member != &unexamined && cluster->registrations[member - facts->reports].lost) {
        json_member_format(out, "LostInstance", "%.*s/%.*s", (int)cluster->scope.size,
                           cluster->scope.data, (int)member->name.size, member->name.data);
    }
    if (!slice_equal(member->name, cluster->holder) && facts->count < PATRONI_MEMBERS_MAX) {
        uint64_t lag;
        struct buffer standbys = {0};

        if (patroni_standbys_match(patroni_unescape(facts->sync.standbys_escaped, &standbys),
                                   member->name) &&
            patroni_config_is_synchronous(&facts->config)) {
            json_member_bool(out, "Synchronous", true);
        }
        buffer_deinit(&standbys);
        if (patroni_is_down(member)) {
            json_member_bool(out, "Down", true);
        }
        if (streams != PATRONI_UNKNOWN) {
            json_member_bool(out, "Streaming", streams == PATRONI_YES);
        }
        if (member_lag(cluster, member, &lag)) {
            const struct patroni_replay replay = patroni_replay_of(member).replay;

            put_lag(out, "LagBytes", "Lag", lag, 0);
            if (replay.replayed > 0) {
                put_lag(out, "ReplayLagBytes", "ReplayLag", lag, patroni_replay_backlog(replay));
            }
        }
    }
    buffer_append_char(out, '}');
}

static void cluster_visit_members(struct patroni_cluster *cluster,
                                  void (*visit)(void *, const struct patroni_member_key *))
{
    patroni_members_visit(cluster->txn, cluster->prefix, visit, cluster, &cluster->health->records);
}

/* --- the whole cluster --- */

/* The key is empty while a member bootstraps the cluster. It matters only if no member has data. */
static void cluster_read_initialize(struct patroni_cluster *cluster)
{
    if (!cluster->held && cluster->empty_members > 0) {
        cluster->initialized = cluster_get(cluster, PATRONI_INITIALIZE).size > 0;
    }
}

/* A holder that is down reports no timeline. Its last one then applies. */
static void cluster_find_timeline(struct patroni_cluster *cluster)
{
    const struct patroni_facts *facts = &cluster->facts;

    if (facts->history != NULL && cluster->timeline != 0) {
        facts->history->timeline = cluster->timeline;
    } else if (facts->history != NULL) {
        cluster->timeline = facts->history->timeline;
    }
}

/* Looks for a member of which there are only records from before a restart of all servers. Its host
 * may have lost power with them, and its checks would still pass. */
static void cluster_find_unconfirmed(struct patroni_cluster *cluster)
{
    struct patroni_facts *facts = &cluster->facts;
    const uint64_t restart_index = cluster->view->restart_index;
    bool renewed = facts->count > 0;

    if (facts->history == NULL || facts->history->confirmed) {
        return;
    }
    for (size_t i = 0; i < facts->count; i++) {
        const struct patroni_member_facts *member = &facts->reports[i];

        renewed &= !member->unconfirmed;
        if (member->unconfirmed && member->value_index <= restart_index &&
            (facts->unconfirmed.size == 0 || slice_equal(member->name, cluster->holder))) {
            facts->unconfirmed = member->name;
        }
    }
    /* Each election hides the earlier renewals, but must not bring the doubt back. */
    facts->history->confirmed =
        renewed || (facts->count > 0 && restart_index != 0 && facts->unconfirmed.size == 0);
}

/* Closes the open JSON array, and opens the array `name`. */
static void cluster_next_array(const struct patroni_cluster *cluster, const char *name)
{
    if (cluster->out != NULL) {
        buffer_append_char(cluster->out, ']');
        json_member_open(cluster->out, name, '[');
    }
}

/* Reads the cluster's records, and appends the JSON members that list them. */
static void cluster_read(struct patroni_cluster *cluster)
{
    const bool has_keys = cluster->prefix.size > 0;
    struct buffer *out = cluster->out;

    cluster_read_holder(cluster);
    if (out != NULL && cluster->held) {
        json_member_string(out, "Holder", cluster->holder);
        cluster_put_node(cluster, "HolderNode", cluster->holder_node);
    }
    if (has_keys) {
        cluster_read_config(cluster);
    }
    if (out != NULL) {
        json_member_open(out, "FormerPrimaries", '[');
    }
    if (has_keys) {
        patroni_search_formers(cluster->txn, cluster->leader_key, cluster_report_former, cluster);
        cluster_visit_members(cluster, cluster_read_member);
    }
    cluster_find_timeline(cluster);
    cluster_find_unconfirmed(cluster);
    cluster_read_initialize(cluster);
    cluster_next_array(cluster, "Instances");
    patroni_check_name(cluster);
    cluster_next_array(cluster, "LostMembers");
    if (has_keys) {
        patroni_readers_read(cluster);
        patroni_find_lost_members(cluster);
    }
    if (out != NULL) {
        buffer_append_char(out, ']');
    }
}

/* Makes the prediction, and rates the cluster's problems. */
static void cluster_conclude(struct patroni_cluster *cluster)
{
    struct patroni_health *health = cluster->health;

    cluster_note_primary(cluster);
    cluster->facts.holder = cluster->holder;
    cluster->facts.hidden |= health->has[PATRONI_HIDDEN];
    cluster->facts.outdated = cluster->view->outdated;
    if (cluster->view->outdated) {
        memset(health->has, 0, sizeof(health->has));
    }
    patroni_predict(&cluster->facts, &cluster->prediction);
    health->holder_down |= cluster->prediction.applies[PREDICT_PRIMARY_DOWN];
    patroni_find_twin(cluster);
    patroni_readers_evaluate(cluster);
    patroni_lookups_evaluate(cluster);
    patroni_flag_prediction(cluster);
    patroni_fence_evaluate(cluster);
    patroni_rate(cluster);
    patroni_report_down(cluster);
}

/* Returns true if the holder is known to run as the leader, and DNS does not disagree. */
static bool cluster_has_primary(const struct patroni_cluster *cluster)
{
    const struct patroni_health *health = cluster->health;
    const bool *applies = cluster->prediction.applies;
    const struct patroni_report holder = patroni_report_parse(patroni_head(cluster->holder_value));

    return cluster->held && patroni_report_leads(&holder) && !health->holder_down &&
           !health->has[PATRONI_NOT_IN_DNS] && !health->has[PATRONI_WRONG_NAME] &&
           !applies[PREDICT_OUTDATED] && !applies[PREDICT_HIDDEN] &&
           !applies[PREDICT_CONTRADICTED] && !applies[PREDICT_UNCONFIRMED];
}

void patroni_evaluate(const struct patroni_view *view, struct store_txn *txn,
                      struct slice leader_key, struct buffer *out, struct patroni_health *health)
{
    struct patroni_cluster cluster = {.view = view,
                                      .txn = txn,
                                      .out = out,
                                      .health = health,
                                      .leader_key = leader_key,
                                      .holder = SLICE_EMPTY,
                                      .holder_node = SLICE_EMPTY,
                                      .holder_value = SLICE_EMPTY,
                                      .facts = {.config = patroni_config_parse(SLICE_EMPTY),
                                                .history = view->history,
                                                .now_ms = view->now_ms,
                                                .wall_ms = wall_now_ms()}};
    struct patroni_history before = {0};

    if (view->history != NULL) {
        before = *view->history;
    }
    *health = (struct patroni_health){.records = 6};
    /* Service metadata can name any key as the leader key. */
    if (!patroni_leader_key(leader_key, &cluster.prefix)) {
        cluster.prefix = SLICE_EMPTY;
    }
    if (out != NULL) {
        json_open(out, '{');
        json_member_string(out, "LeaderKey", leader_key);
    }
    cluster_read(&cluster);
    cluster_conclude(&cluster);
    if (out != NULL) {
        json_member_bool(out, "HasPrimary", cluster_has_primary(&cluster));
        json_member_open(out, "Members", '[');
        if (cluster.prefix.size > 0) {
            cluster_visit_members(&cluster, cluster_put_member);
        }
        buffer_append_char(out, ']');
        patroni_fence_put(&cluster);
        patroni_put_problems(&cluster);
        buffer_append_char(out, '}');
    }
    /* An error looks like a free lock, and must neither begin nor end a state. */
    if (view->history != NULL && !store_ok(txn)) {
        *view->history = before;
    }
}
