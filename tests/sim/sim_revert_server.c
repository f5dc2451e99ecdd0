/* Models one server for the mode with reverted disks. */

#include <inttypes.h>
#include <string.h>

#include "tests/sim/sim_revert.h"

enum { REVERT_LATENCY_MS = 4, REVERT_SYNC_MS = 4 };

/* --- entries and configurations --- */

static void revert_append(struct revert *revert, struct revert_disk *disk,
                          struct revert_entry entry)
{
    sim_require(revert->sim, disk->last_index + 1 < REVERT_LOG_MAX, "the log is too long");
    entry.hash = (disk->log[disk->last_index].hash ^ entry.value) * 0x9E3779B97F4A7C15U;
    entry.hash = (entry.hash ^ entry.hash >> 29) + entry.term;
    disk->log[++disk->last_index] = entry;
}

static struct raft_configuration revert_configuration(const struct revert *revert, uint64_t voters)
{
    struct raft_configuration configuration = {.count = revert->count};

    for (size_t i = 0; i < revert->count; i++) {
        configuration.servers[i].id = i + 1;
        configuration.servers[i].voter = (voters >> i & 1) != 0;
    }
    return configuration;
}

static uint64_t revert_voters_of(const struct raft_configuration *configuration)
{
    uint64_t voters = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        voters |= (uint64_t)configuration->servers[i].voter << i;
    }
    return voters;
}

uint64_t revert_voters(const struct revert_server *server)
{
    return revert_voters_of(raft_configuration(server->raft));
}

/* Sets `*out` to the last configuration at or before `index`, and returns it or NULL. */
static const struct raft_configuration *revert_configuration_at(const struct revert *revert,
                                                                const struct revert_disk *disk,
                                                                raft_index index,
                                                                struct raft_configuration *out)
{
    while (index > 0 && disk->log[index].type != RAFT_ENTRY_CONFIGURATION) {
        index--;
    }
    if (index == 0) {
        return NULL;
    }
    *out = revert_configuration(revert, disk->log[index].value);
    out->index = index;
    return out;
}

/* Converts an entry for the Raft core. The result points into `entry` or `bytes`. */
static struct raft_entry revert_encode(const struct revert *revert,
                                       const struct revert_entry *entry,
                                       uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX])
{
    struct raft_entry out = {.term = entry->term,
                             .type = entry->type,
                             .data = &entry->value,
                             .size = sizeof(entry->value)};

    if (entry->type == RAFT_ENTRY_CONFIGURATION) {
        const struct raft_configuration configuration = revert_configuration(revert, entry->value);

        out.data = bytes;
        out.size = raft_configuration_encode(&configuration, bytes);
    }
    return out;
}

static struct revert_entry revert_decode(const struct revert *revert,
                                         const struct raft_entry *entry)
{
    struct revert_entry out = {.term = entry->term, .type = entry->type};
    struct raft_configuration configuration;

    if (entry->type == RAFT_ENTRY_COMMAND) {
        memcpy(&out.value, entry->data, sizeof(out.value));
    } else if (entry->type == RAFT_ENTRY_CONFIGURATION) {
        const int rc = raft_configuration_decode(entry->data, entry->size, &configuration);

        sim_require(revert->sim, rc == RAFT_OK, "a malformed configuration");
        out.value = revert_voters_of(&configuration);
    }
    return out;
}

/* --- steps --- */

/* Returns a new packet at the end of the link's queue, or NULL if the link drops it. */
static struct revert_packet *revert_send(struct revert *revert, size_t from, size_t to)
{
    struct revert_link *link = &revert->links[from][to];

    if (revert->sim->now_ms < link->up_ms || link->count == REVERT_QUEUE_MAX) {
        return NULL;
    }
    struct revert_packet *packet = &link->queue[(link->first + link->count++) % REVERT_QUEUE_MAX];

    *packet = (struct revert_packet){.due_ms = revert->sim->now_ms +
                                               sim_between(revert->sim, 1, REVERT_LATENCY_MS)};
    return packet;
}

static void revert_write(struct revert *revert, size_t node, const struct raft_update *update)
{
    struct revert_server *server = &revert->servers[node];
    struct revert_disk *disk = &server->disk;

    /* A server that grants its vote waits a whole election timeout for that candidate, which may
     * fail meanwhile. */
    if ((update->term != disk->term || update->vote != disk->vote) && update->vote != 0 &&
        update->vote != node + 1 && server->campaigns_from_ms != UINT64_MAX) {
        server->campaigns_from_ms = revert->sim->now_ms;
    }
    disk->term = update->term;
    disk->vote = update->vote;
    if (update->reset_index != 0) {
        disk->last_index = update->reset_index;
    }
    if (update->truncate_from != 0) {
        disk->last_index = update->truncate_from - 1;
    }
    for (size_t i = 0; i < update->entry_count; i++) {
        revert_append(revert, disk, revert_decode(revert, &update->entries[i]));
    }
    if (server->sequence == 0) {
        server->durable_ms = revert->sim->now_ms + sim_between(revert->sim, 1, REVERT_SYNC_MS);
    }
    server->sequence = update->sequence;
}

static int revert_step(struct revert *revert, size_t node, struct raft_event *event)
{
    struct revert_server *server = &revert->servers[node];
    struct raft_update update;

    event->now_ms = revert->sim->now_ms;
    event->catching_up = server->disk.catching_up;
    const int rc = raft_step(server->raft, event, &update);

    revert->sim->stats.steps++;
    if (rc != RAFT_OK) {
        return rc;
    }
    if (update.sequence != 0) {
        revert_write(revert, node, &update);
    }
    for (size_t i = 0; i < update.message_count; i++) {
        const struct raft_message *message = &update.messages[i];
        struct revert_packet *packet = revert_send(revert, node, message->to - 1);

        if (packet != NULL) {
            packet->message = *message;
            memcpy(packet->entries, &server->disk.log[message->prev_index + 1],
                   message->entry_count * sizeof(*packet->entries));
        }
    }
    if (update.leadership_changed) {
        sim_trace(revert->sim, node, "role",
                  "%d term %" PRIu64 " leader %" PRIu64 " last %" PRIu64 "/%" PRIu64
                  " commit %" PRIu64 " voters %" PRIx64,
                  (int)update.role, update.term, update.leader, server->disk.last_index,
                  raft_last_term(server->raft), update.commit_index, revert_voters(server));
    }
    if (update.snapshot_from != 0) {
        server->fetch_from = update.snapshot_from;
    }
    server->deadline_ms = update.deadline_ms;
    if (update.role == RAFT_LEADER) {
        revert_check_leader(revert, node, update.leadership_changed);
    }
    return RAFT_OK;
}

void revert_propose(struct revert *revert, size_t node, enum raft_entry_type type, uint64_t value)
{
    const struct revert_entry proposed = {.type = type, .value = value};
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    const struct raft_entry entry = revert_encode(revert, &proposed, bytes);

    (void)revert_step(
        revert, node,
        &(struct raft_event){.type = RAFT_EVENT_PROPOSE, .entries = &entry, .entry_count = 1});
}

/* --- starting and stopping --- */

static raft_index revert_batch_end(void *context, raft_index first, raft_index last,
                                   size_t bytes_max)
{
    (void)context;
    (void)bytes_max;
    if (last - first >= REVERT_BATCH_MAX) {
        return first + REVERT_BATCH_MAX - 1;
    }
    return last;
}

void revert_bootstrap(struct revert *revert, size_t node, uint64_t voters)
{
    struct revert_disk *disk = &revert->servers[node].disk;

    disk->term = 1;
    revert_append(
        revert, disk,
        (struct revert_entry){.term = 1, .type = RAFT_ENTRY_CONFIGURATION, .value = voters});
}

static void revert_new_core(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];
    const struct revert_disk *disk = &server->disk;
    const struct raft_options options = {.id = node + 1,
                                         .seed = sim_random(revert->sim),
                                         .election_ms = REVERT_ELECTION_MS,
                                         .heartbeat_ms = REVERT_ELECTION_MS / 10,
                                         .quorum_ms = 3 * REVERT_ELECTION_MS,
                                         .disk_test_ms = REVERT_ELECTION_MS / 2,
                                         .lease_ms = REVERT_ELECTION_MS / 5,
                                         .listens = true,
                                         /* A term then repeats by chance in too few runs to see. */
                                         .term_skip_max = RAFT_RECOVERY_TERMS / 64,
                                         .append_bytes_max = REVERT_BATCH_MAX * sizeof(uint64_t),
                                         .inflight_max = 8,
                                         .uncommitted_max = 32,
                                         .batch_end = revert_batch_end};
    static struct raft_term_run runs[REVERT_LOG_MAX];
    struct raft_configuration latest;
    struct raft_configuration before;
    struct raft_state state = {
        .term = disk->term,
        .vote = disk->vote,
        .first_index = disk->snapshot_index + 1,
        .last_index = disk->last_index,
        .runs = runs,
        .prev_term = disk->log[disk->snapshot_index].term,
        .configuration = revert_configuration_at(revert, disk, disk->last_index, &latest)};

    if (state.configuration != NULL && latest.index > disk->snapshot_index) {
        state.configuration_before =
            revert_configuration_at(revert, disk, latest.index - 1, &before);
    }
    for (raft_index index = state.first_index; index <= state.last_index; index++) {
        if (index == state.first_index || disk->log[index].term != disk->log[index - 1].term) {
            runs[state.run_count++] = (struct raft_term_run){index, disk->log[index].term};
        }
    }
    const int rc = raft_new(&options, &state, revert->sim->now_ms, &server->raft);

    sim_require(revert->sim, rc == RAFT_OK, "start: %s", raft_strerror(rc));
}

static void revert_report_lost(struct revert *revert, size_t node, size_t peer)
{
    if (revert->servers[node].raft != NULL) {
        (void)revert_step(revert, node,
                          &(struct raft_event){.type = RAFT_EVENT_PEER_LOST, .peer = peer + 1});
    }
}

void revert_start(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];

    sim_trace(revert->sim, node, "start", "term %" PRIu64 " last %" PRIu64, server->disk.term,
              server->disk.last_index);
    for (size_t i = 0; i < revert->count; i++) {
        revert_report_lost(revert, i, node); /* The old connections are reset by now. */
    }
    server->running = true;
    server->started_ms = revert->sim->now_ms;
    if (!server->disk.given_up) {
        revert_new_core(revert, node);
    }
}

static void revert_free_core(struct revert_server *server)
{
    raft_free(server->raft);
    server->raft = NULL;
    server->deadline_ms = 0;
    server->commit_index = 0;
    server->sequence = 0;
    server->rival = 0;
    server->fetch_from = 0;
    server->campaigns_from_ms = UINT64_MAX;
}

void revert_stop(struct revert *revert, size_t node)
{
    revert_free_core(&revert->servers[node]);
    revert->servers[node].running = false;
    for (size_t i = 0; i < revert->count; i++) {
        revert->links[node][i].count = revert->links[i][node].count = 0;
        revert->links[node][i].up_ms = revert->links[i][node].up_ms = UINT64_MAX;
    }
    for (size_t i = 0; i < revert->count; i++) {
        /* A machine that loses its power does not close its connections. */
        if (sim_chance(revert->sim, 5000)) {
            revert_report_lost(revert, i, node);
        }
    }
}

/* --- snapshots --- */

void revert_compact(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];
    const raft_index index = raft_commit_index(server->raft);

    if (raft_compact(server->raft, index) == RAFT_OK) {
        server->disk.snapshot_index = index;
        revert->sim->stats.compactions++;
    }
}

static void revert_fetch(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];
    const struct revert_disk *source = &revert->servers[server->fetch_from - 1].disk;
    const raft_index index = source->snapshot_index;
    struct raft_configuration configuration;
    struct raft_event event = {
        .type = RAFT_EVENT_SNAPSHOT_INSTALLED,
        .snapshot = {index, source->log[index].term,
                     revert_configuration_at(revert, source, index, &configuration)}};

    server->fetch_from = 0;
    if (!raft_snapshot_wanted(server->raft, index, event.snapshot.term)) {
        return;
    }
    memcpy(server->disk.log, source->log, (index + 1) * sizeof(*source->log));
    server->disk.snapshot_index = index;
    sim_require(revert->sim, revert_step(revert, node, &event) == RAFT_OK, "a refused snapshot");
    revert->sim->stats.installed++;
}

/* --- messages --- */

/* Begins or ends catching up after an accepted message, as consensus_catch_up.c does. */
static void revert_catch_up(struct revert_server *server, const struct raft_message *message)
{
    const raft_index commit_index = raft_commit_index(server->raft);

    if (message->type != RAFT_APPEND_REQUEST || message->term != raft_term_now(server->raft)) {
        return;
    }
    if (message->match_index > server->disk.last_index) {
        server->disk.catching_up = true;
    } else if (commit_index >= message->commit_index &&
               raft_term_at(server->raft, commit_index) == message->term) {
        server->disk.catching_up = false;
    }
}

static void revert_receive(struct revert *revert, size_t node, const struct revert_packet *packet)
{
    static uint8_t bytes[REVERT_BATCH_MAX][RAFT_CONFIGURATION_BYTES_MAX];
    struct revert_server *server = &revert->servers[node];
    const struct raft_message *message = &packet->message;
    struct raft_entry entries[REVERT_BATCH_MAX];
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE,
                               .message = message,
                               .entries = entries,
                               .entry_count = message->entry_count};

    if (server->disk.catching_up &&
        (message->type == RAFT_PRE_VOTE_REQUEST || message->type == RAFT_VOTE_REQUEST)) {
        return;
    }
    for (size_t i = 0; i < message->entry_count; i++) {
        entries[i] = revert_encode(revert, &packet->entries[i], bytes[i]);
        entries[i].index = message->prev_index + 1 + i;
    }
    /* As in consensus_conflict_is_known. */
    if ((message->type == RAFT_APPEND_REQUEST || message->type == RAFT_SNAPSHOT_REQUEST) &&
        message->from == server->rival && message->term == server->rival_term &&
        message->term >= raft_term_now(server->raft)) {
        return;
    }
    if (revert_step(revert, node, &event) == RAFT_OK) {
        revert_catch_up(server, message);
        return;
    }
    sim_require(revert->sim, revert->lost, "a message is rejected although no write was lost");
    if (raft_contradicts(server->raft, &event)) {
        server->rival = message->from;
        server->rival_term = message->term;
    }
}

/* Keeps the link from server `from` connected, and delivers its packets. */
static void revert_serve_link(struct revert *revert, size_t from, size_t node)
{
    struct revert_link *link = &revert->links[from][node];
    const struct revert_server *sender = &revert->servers[from];
    const uint64_t now_ms = revert->sim->now_ms;

    if (link->blocked || !sender->running) {
        return;
    }
    if (link->up_ms == UINT64_MAX) {
        /* A server dials again at least once per election timeout. */
        link->up_ms = now_ms + sim_between(revert->sim, 1, REVERT_ELECTION_MS);
        link->report_ms = link->up_ms;
    }
    if (now_ms >= link->report_ms) {
        struct revert_packet *packet = revert_send(revert, from, node);

        link->report_ms = now_ms + REVERT_ELECTION_MS;
        if (packet != NULL && sender->raft != NULL) {
            packet->position = raft_position(sender->raft);
        }
    }
    while (link->count > 0 && link->queue[link->first].due_ms <= now_ms) {
        const struct revert_packet packet = link->queue[link->first];

        link->first = (link->first + 1) % REVERT_QUEUE_MAX;
        link->count--;
        if (revert->servers[node].raft == NULL) {
            continue;
        }
        if (packet.message.type != 0) {
            revert_receive(revert, node, &packet);
            continue;
        }
        (void)revert_step(revert, node,
                          &(struct raft_event){.type = RAFT_EVENT_POSITION,
                                               .peer = from + 1,
                                               .position = &packet.position});
    }
}

/* --- a contradicted log --- */

/* Takes the next step towards new files, as consensus_rejoin.c does. */
static void revert_rejoin(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];
    const uint64_t now_ms = revert->sim->now_ms;

    for (size_t i = 0; i < revert->count && server->disk.given_up; i++) {
        const struct raft *leader = revert->servers[i].raft;

        if (leader == NULL || now_ms < revert->links[node][i].up_ms ||
            now_ms < revert->links[i][node].up_ms || !raft_lease_valid(leader, now_ms) ||
            raft_configuration(leader)->index > raft_commit_index(leader)) {
            continue;
        }
        const uint64_t voters = revert_voters(&revert->servers[i]);

        if ((voters >> node & 1) != 0) {
            revert_propose(revert, i, RAFT_ENTRY_CONFIGURATION, voters ^ (uint64_t)1 << node);
            continue;
        }
        server->disk = (struct revert_disk){.term = raft_term_now(leader), .catching_up = true};
        revert_report_lost(revert, i, node);
        revert_new_core(revert, node);
        revert->sim->stats.replaced++;
    }
}

bool revert_is_fit(const struct revert *revert, size_t node)
{
    const struct raft *raft = revert->servers[node].raft;

    if (raft == NULL || raft_position(raft).leader == 0) {
        return false;
    }
    if (raft_role(raft) == RAFT_LEADER) {
        return raft_lease_valid(raft, revert->sim->now_ms);
    }
    return raft_last_contact_ms(raft, revert->sim->now_ms) < REVERT_ELECTION_MS;
}

void revert_tick(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];
    const uint64_t now_ms = revert->sim->now_ms;

    for (size_t i = 0; i < revert->count; i++) {
        if (i != node) {
            revert_serve_link(revert, i, node);
        }
    }
    if (server->raft == NULL) {
        revert_rejoin(revert, node);
        return;
    }
    if (server->sequence != 0 && now_ms >= server->durable_ms) {
        struct raft_event event = {.type = RAFT_EVENT_PERSISTED, .sequence = server->sequence};

        server->sequence = 0;
        (void)revert_step(revert, node, &event);
    }
    if (now_ms >= server->deadline_ms) {
        (void)revert_step(revert, node, &(struct raft_event){.type = RAFT_EVENT_TICK});
    }
    if (server->fetch_from != 0) {
        revert_fetch(revert, node);
    }
    if (!raft_position(server->raft).may_campaign) {
        server->campaigns_from_ms = UINT64_MAX;
    } else if (server->campaigns_from_ms == UINT64_MAX) {
        server->campaigns_from_ms = now_ms;
    }
    if (server->rival != 0 &&
        raft_majority_follows(server->raft, server->rival, server->rival_term)) {
        sim_trace(revert->sim, node, "gives-up", "its log for leader %" PRIu64, server->rival);
        server->disk.given_up = true;
        revert_free_core(server);
    }
}
