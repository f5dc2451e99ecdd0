/* Autopilot tracks the health of the servers on the leader. It decides which non-voter has been
 * healthy for long enough to be promoted, and which dead server can be removed.
 *
 * The rules for health are those of Consul 1.8. A server is removed as dead only after both gossip
 * and Raft have had no contact with it for server_stabilization_time. consensus_size.c says how
 * many voters must remain.
 *
 * Consul never demotes a server for its files. Such a server has been a stable voter before, and
 * the cluster tolerates one failure less without it, so it is promoted sooner than a new one. */

#include "server/consensus/membership/consensus_autopilot.h"
#include "server/base/duration.h"

#include <assert.h>
#include <string.h>
#include <time.h>

#include "kv/util/units.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_servers.h"
#include "server/consensus/membership/consensus_size.h"

/* --- settings --- */

enum autopilot_source {
    AUTOPILOT_STORED,
    AUTOPILOT_OWN,     /* The cluster has no settings yet, so this server's own apply. */
    AUTOPILOT_UNKNOWN, /* The store cannot be read, so the settings loaded before stay. */
};

/* Loads the cluster's autopilot settings, and returns where they come from. */
static enum autopilot_source autopilot_load(struct consensus *consensus)
{
    struct autopilot_config config = consensus->options.autopilot;
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const bool stored = autopilot_config_find(&txn, &config);

    if (store_read_end(&txn) != STORE_OK) {
        return AUTOPILOT_UNKNOWN;
    }
    consensus->autopilot.config = config;
    return stored ? AUTOPILOT_STORED : AUTOPILOT_OWN;
}

void consensus_autopilot_start(struct consensus *consensus, struct buffer *out)
{
    if (autopilot_load(consensus) == AUTOPILOT_OWN) {
        command_encode_autopilot(out, AUTOPILOT_SET_INITIAL, 0, &consensus->autopilot.config);
    }
}

uint64_t consensus_autopilot_min_quorum(struct consensus *consensus)
{
    if (autopilot_load(consensus) == AUTOPILOT_UNKNOWN) {
        return UINT64_MAX;
    }
    return consensus->autopilot.config.min_quorum;
}

/* --- tracking votes --- */

/* Returns the position of server `id` in autopilot.voting, or RAFT_SERVERS_MAX. */
static size_t autopilot_find_voting(const struct consensus *consensus, raft_id id)
{
    size_t position = 0;

    while (position < RAFT_SERVERS_MAX && consensus->autopilot.voting[position].id != id) {
        position++;
    }
    return position;
}

/* Records which servers have lost their votes, and forgets the servers that were removed. */
static void autopilot_watch_votes(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct consensus_voting list[RAFT_SERVERS_MAX] = {0};

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const size_t position = autopilot_find_voting(consensus, server->id);
        struct consensus_voting *voting = &list[i];

        if (position < RAFT_SERVERS_MAX) {
            *voting = consensus->autopilot.voting[position];
        }
        if (voting->voter && !server->voter) {
            voting->returning =
                voting->demoted_ms == 0 ||
                duration_since_ms(voting->demoted_ms, now_ms) >= CONSENSUS_FLAPPING_MS;
            voting->demoted_ms = now_ms;
        }
        voting->id = server->id;
        voting->voter = server->voter;
    }
    memcpy(consensus->autopilot.voting, list, sizeof(list));
}

/* --- tracking health --- */

static struct consensus_watched *autopilot_find(struct consensus *consensus, raft_id id)
{
    for (size_t i = 0; i < consensus->autopilot.count; i++) {
        if (consensus->autopilot.servers[i].id == id) {
            return &consensus->autopilot.servers[i];
        }
    }
    return NULL;
}

static void autopilot_progress(const struct consensus *consensus, raft_id id, uint64_t now_ms,
                               struct raft_progress *out)
{
    const bool known = raft_progress(consensus->raft, id, now_ms, out);

    assert(known); /* Callers pass only servers that are in the configuration. */
}

static bool autopilot_is_healthy(const struct consensus *consensus, const struct member *member,
                                 const struct raft_progress *progress)
{
    const struct autopilot_config *config = &consensus->autopilot.config;
    const raft_index last = raft_last_index(consensus->raft);
    const int64_t contact_ms_max =
        config->last_contact_threshold_ns / NS_PER_MS * consensus->options.raft_multiplier;

    return member != NULL && member->status == MEMBER_ALIVE &&
           progress->last_contact_ms != UINT64_MAX &&
           (int64_t)progress->last_contact_ms <= contact_ms_max &&
           raft_term_at(consensus->raft, progress->match_index) ==
               raft_last_term(consensus->raft) &&
           (last <= config->max_trailing_logs ||
            progress->match_index >= last - config->max_trailing_logs);
}

static void autopilot_watch(struct consensus *consensus, struct consensus_watched *watched,
                            bool first, uint64_t now_ms)
{
    const struct member *member = consensus_member(consensus, watched->id);
    const struct consensus_peer_status *peer_status =
        consensus_peer_status_of(consensus, watched->id);
    struct raft_progress progress;

    autopilot_progress(consensus, watched->id, now_ms, &progress);
    const bool healthy = autopilot_is_healthy(consensus, member, &progress) &&
                         (peer_status == NULL || !peer_status->status.catching_up);
    struct consensus_voting *voting =
        &consensus->autopilot.voting[autopilot_find_voting(consensus, watched->id)];

    /* A server that fails again after it has recovered from its demotion is flapping. */
    if (watched->healthy && !healthy && watched->stable_ms > voting->demoted_ms) {
        voting->returning = false;
    }
    if (first || healthy != watched->healthy) {
        watched->healthy = healthy;
        watched->stable_ms = now_ms;
        watched->stable_s = (int64_t)time(NULL);
    }
    const bool alive =
        watched->id == consensus->id || (member != NULL && member->status == MEMBER_ALIVE) ||
        progress.last_contact_ms <= consensus_extended_ms(consensus, CONSENSUS_DEAD_MS);
    if (alive) {
        watched->dead_ms = 0;
    } else if (watched->dead_ms == 0) {
        watched->dead_ms = now_ms;
    }
}

static void autopilot_watch_all(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct consensus_watched servers[RAFT_SERVERS_MAX];

    assert(consensus->role == RAFT_LEADER);
    assert(consensus->autopilot.leadership == consensus->leadership);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct consensus_watched *known = autopilot_find(consensus, server->id);

        servers[i] = known != NULL ? *known : (struct consensus_watched){.id = server->id};
        autopilot_watch(consensus, &servers[i], known == NULL, now_ms);
    }
    consensus->autopilot.count = configuration->count;
    memcpy(consensus->autopilot.servers, servers, configuration->count * sizeof(servers[0]));
}

void consensus_autopilot_sweep(struct consensus *consensus, uint64_t now_ms)
{
    autopilot_watch_votes(consensus, now_ms);
    if (!consensus_leader_is_ready(consensus)) {
        return;
    }
    if (consensus->autopilot.leadership != consensus->leadership) {
        /* The health data of an earlier leadership has a gap. */
        consensus->autopilot.count = 0;
        consensus->autopilot.next_ms = 0;
        consensus->autopilot.leadership = consensus->leadership;
        consensus->autopilot.since_ms = now_ms;
    }
    if (now_ms < consensus->autopilot.next_ms) {
        return;
    }
    consensus->autopilot.next_ms = now_ms + CONSENSUS_AUTOPILOT_MS;
    /* A new leader may never have loaded the settings, and needs them to evaluate servers. */
    if (autopilot_load(consensus) == AUTOPILOT_UNKNOWN && consensus->autopilot.count == 0) {
        return;
    }
    autopilot_watch_all(consensus, now_ms);
}

/* --- promotion and removal --- */

static bool autopilot_stable(const struct consensus *consensus, uint64_t since_ms, uint64_t now_ms)
{
    return (int64_t)(now_ms - since_ms) >=
           consensus->autopilot.config.server_stabilization_time_ns / NS_PER_MS;
}

bool consensus_autopilot_is_dead(struct consensus *consensus, raft_id id)
{
    const struct consensus_watched *watched = autopilot_find(consensus, id);

    return consensus->autopilot.leadership == consensus->leadership && watched != NULL &&
           watched->dead_ms != 0 &&
           autopilot_stable(consensus, watched->dead_ms, consensus_now_ms(consensus));
}

/* Returns whether a healthy non-voter has been healthy for long enough. */
static bool autopilot_has_waited(const struct consensus *consensus,
                                 const struct consensus_watched *watched, uint64_t now_ms)
{
    const size_t position = autopilot_find_voting(consensus, watched->id);
    int64_t wait_ms = consensus->autopilot.config.server_stabilization_time_ns / NS_PER_MS;

    if (position < RAFT_SERVERS_MAX && consensus->autopilot.voting[position].returning) {
        wait_ms /= CONSENSUS_RETURN_FRACTION;
    }
    return (int64_t)duration_since_ms(watched->stable_ms, now_ms) >= wait_ms;
}

raft_id consensus_autopilot_promotion(const struct consensus *consensus, uint64_t now_ms)
{
    assert(consensus->role == RAFT_LEADER);
    if (consensus->autopilot.leadership != consensus->leadership) {
        return 0;
    }
    for (size_t i = 0; i < consensus->autopilot.count; i++) {
        const struct consensus_watched *watched = &consensus->autopilot.servers[i];
        const struct raft_server *server = consensus_server(consensus, watched->id);

        if (server != NULL && !server->voter && watched->healthy &&
            autopilot_has_waited(consensus, watched, now_ms)) {
            return watched->id;
        }
    }
    return 0;
}

/* Returns since when a dead server has been missing, or 0 if another has taken its name. */
static uint64_t autopilot_missing_since_ms(const struct consensus *consensus,
                                           const struct consensus_watched *watched)
{
    struct consensus_server_info info;

    (void)consensus_server_info(consensus_server(consensus, watched->id), &info);
    const struct member *namesake =
        membership_find_name(consensus->membership, slice_from_text(info.name));

    return namesake != NULL && peers_id(&namesake->id) != watched->id ? 0 : watched->dead_ms;
}

/* Returns the dead voter that is least likely to return, or 0 if none may be removed. */
static raft_id autopilot_dead_voter(const struct consensus *consensus, uint64_t now_ms)
{
    uint64_t earliest_ms = UINT64_MAX;
    size_t voters = 0, living = 0;
    raft_id chosen = 0;

    for (size_t i = 0; i < consensus->autopilot.count; i++) {
        const struct consensus_watched *watched = &consensus->autopilot.servers[i];
        const struct raft_server *server = consensus_server(consensus, watched->id);

        if (server == NULL || !server->voter) {
            continue;
        }
        voters++;
        if (watched->dead_ms == 0) {
            living++;
            continue;
        }
        /* The short absence of one voter must not cost another one its vote. */
        if (!autopilot_stable(consensus, watched->dead_ms, now_ms)) {
            return 0;
        }
        const uint64_t since_ms = autopilot_missing_since_ms(consensus, watched);

        if (since_ms < earliest_ms) {
            earliest_ms = since_ms;
            chosen = watched->id;
        }
    }
    if (!consensus_size_may_shrink(voters, living, consensus->autopilot.config.min_quorum)) {
        return 0;
    }
    return chosen;
}

raft_id consensus_autopilot_removal(const struct consensus *consensus, uint64_t now_ms)
{
    assert(consensus->role == RAFT_LEADER);
    if (consensus->autopilot.leadership != consensus->leadership ||
        !consensus->autopilot.config.cleanup_dead_servers) {
        return 0;
    }
    for (size_t i = 0; i < consensus->autopilot.count; i++) {
        const struct consensus_watched *watched = &consensus->autopilot.servers[i];
        /* This is NULL if the server was removed since the last health check. */
        const struct raft_server *server = consensus_server(consensus, watched->id);

        assert(watched->id != consensus->id || watched->dead_ms == 0);
        if (server != NULL && !server->voter && watched->dead_ms != 0 &&
            autopilot_stable(consensus, watched->dead_ms, now_ms)) {
            return watched->id;
        }
    }
    return autopilot_dead_voter(consensus, now_ms);
}

const struct member *consensus_autopilot_terminated(const struct consensus *consensus)
{
    if (!consensus->autopilot.config.cleanup_dead_servers) {
        return NULL;
    }
    for (size_t i = 0; i < membership_server_count(consensus->membership); i++) {
        const struct member *member = membership_at(consensus->membership, i);
        const raft_id id = peers_id(&member->id);

        if (member->status == MEMBER_FAILED && consensus_server(consensus, id) == NULL &&
            consensus_last_status(consensus, id).terminating &&
            autopilot_stable(consensus, member->changed_ms, uv_now(consensus->options.loop))) {
            return member;
        }
    }
    return NULL;
}

/* --- the health report --- */

/* Returns autopilot's data about a server. Returns NULL unless this server is the leader, because
 * health means keeping up with a leader. */
static const struct consensus_watched *health_find(struct consensus *consensus, raft_id id)
{
    return consensus->role == RAFT_LEADER ? autopilot_find(consensus, id) : NULL;
}

static void health_put_server(struct consensus *consensus, const struct raft_server *server,
                              struct buffer *out, uint64_t now_ms)
{
    const struct member *member = consensus_member(consensus, server->id);
    const struct consensus_watched *watched = health_find(consensus, server->id);
    struct consensus_server_info info;
    struct raft_progress progress;
    const bool leads = server->id == consensus->id && consensus->role == RAFT_LEADER;

    (void)consensus_server_info(server, &info); /* A failure leaves `info` empty. */
    autopilot_progress(consensus, server->id, now_ms, &progress);
    buffer_append(out, info.node_id.bytes, UUID_BYTES);
    buffer_put_string(out, slice_from_text(member != NULL ? member->name : info.name));
    buffer_put_string(out, slice_from_text(info.address));
    buffer_put_u8(out, member == NULL ? 0 : (uint8_t)member->status);
    buffer_put_u8(out, leads);
    buffer_put_u8(out, server->voter);
    buffer_put_u8(out, watched != NULL && watched->healthy);
    buffer_put_u64(out, progress.last_contact_ms);
    buffer_put_u64(out, raft_term_at(consensus->raft, progress.match_index));
    buffer_put_u64(out, progress.match_index);
    buffer_put_u64(out, watched == NULL ? 0 : (uint64_t)watched->stable_s);
}

void consensus_health_encode(struct consensus *consensus, struct buffer *out)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const uint64_t now_ms = consensus_now_ms(consensus);
    size_t voters = 0;
    size_t healthy_voters = 0;
    size_t healthy = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct consensus_watched *watched =
            health_find(consensus, configuration->servers[i].id);
        const bool voter = configuration->servers[i].voter;

        if (watched != NULL && watched->healthy) {
            healthy++;
            healthy_voters += voter ? 1 : 0;
        }
        voters += voter ? 1 : 0;
    }
    const size_t quorum = voters / 2 + 1;

    buffer_put_u8(out, healthy > 0 && healthy == configuration->count);
    buffer_put_u32(out, healthy_voters > quorum ? (uint32_t)(healthy_voters - quorum) : 0);
    buffer_put_u32(out, (uint32_t)configuration->count);
    for (size_t i = 0; i < configuration->count; i++) {
        health_put_server(consensus, &configuration->servers[i], out, now_ms);
    }
}

static void health_read_text(struct reader *reader, char *out, size_t out_bytes)
{
    const struct slice text = reader_string(reader);

    if (text.size >= out_bytes) {
        reader->failed = true;
        return;
    }
    slice_copy(text, out);
    out[text.size] = 0;
}

static_assert((int)CONSENSUS_HEALTH_MAX >= (int)RAFT_SERVERS_MAX, "every server finds room");

bool consensus_health_decode(struct slice bytes, struct consensus_health *out)
{
    struct reader reader = reader_from(bytes);

    memset(out, 0, sizeof(*out));
    out->healthy = reader_u8(&reader) != 0;
    out->failure_tolerance = reader_u32(&reader);
    const uint32_t count = reader_u32(&reader);
    if (count > CONSENSUS_HEALTH_MAX) {
        return false;
    }
    for (uint32_t i = 0; i < count && !reader.failed; i++) {
        struct consensus_server_health *server = &out->servers[i];
        const struct uuid uuid = reader_uuid(&reader);

        uuid_format(&uuid, server->id);
        health_read_text(&reader, server->name, sizeof(server->name));
        health_read_text(&reader, server->address, sizeof(server->address));
        server->status = reader_u8(&reader);
        server->leader = reader_u8(&reader) != 0;
        server->voter = reader_u8(&reader) != 0;
        server->healthy = reader_u8(&reader) != 0;
        server->last_contact_ms = reader_u64(&reader);
        server->last_term = reader_u64(&reader);
        server->last_index = reader_u64(&reader);
        server->stable_s = (int64_t)reader_u64(&reader);
    }
    out->count = count;
    return reader_done(&reader);
}
