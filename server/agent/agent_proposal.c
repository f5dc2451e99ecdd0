/* Sends the changed records of this node to the catalog, with a few writes in flight, and records
 * the result of each write. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/agent/agent_internal.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/state/commands/validate.h"
#include "server/state/json/catalog_json.h"

enum agent_proposal_kind { AGENT_PROPOSAL_NODE, AGENT_PROPOSAL_SERVICE, AGENT_PROPOSAL_CHECK };

/* Identifies the service or check in a catalog write, and which version of it was sent. */
struct agent_proposal_object {
    char *id;
    uint64_t generation;
};

struct agent_proposal {
    struct agent *agent; /* NULL once the agent has been freed */
    LIST_ENTRY(agent_proposal) link;
    enum agent_proposal_kind kind;
    uint64_t sent_ms;
    uint64_t backoff_ms; /* the agent's at that time */
    struct slice token;  /* ACL token for the write; borrowed until the write has been sent */
    /* the service or check being written; object.id is NULL if the node record is written */
    struct agent_proposal_object object;
    /* checks sent together with a service */
    struct agent_proposal_object checks[AGENT_PROPOSAL_OBJECTS_MAX];
    size_t check_count;
};

/* The outcome of a write to the catalog. */
enum agent_outcome {
    AGENT_OUTCOME_DONE,
    /* ACLs denied the write. The agent treats the record as synced, so it does not try again before
     * the next comparison with the catalog. agent_proposal_complete_node makes an exception. */
    AGENT_OUTCOME_DENIED,
    AGENT_OUTCOME_REFUSED, /* The catalog rejected the record. */
    AGENT_OUTCOME_FAILED,  /* There is no leader, or it is unknown whether the write was applied. */
};

/* --- records --- */

static struct slice agent_node_name(const struct agent *agent)
{
    return slice_from_text(agent->config->node_name);
}

/* Appends the tagged address `name`, unless `address` is NULL. Returns how many strings it has
 * appended. */
static uint32_t agent_tag_address(struct buffer *tagged, const char *name, const char *address)
{
    if (address == NULL) {
        return 0;
    }
    strings_pack_add(tagged, slice_from_text(name));
    strings_pack_add(tagged, slice_from_text(address));
    return 2;
}

/* Returns `families`, with `address` in place of a missing address of its IP version. */
static struct config_families agent_families(struct config_families families, char *address)
{
    const bool is_ipv6 = strchr(address, ':') != NULL;

    if (is_ipv6 && families.ipv6 == NULL) {
        families.ipv6 = address;
    }
    if (!is_ipv6 && families.ipv4 == NULL) {
        families.ipv4 = address;
    }
    return families;
}

/* Returns the node's tagged addresses, which borrow from `tagged`. The rules are Consul's. */
static struct strings agent_tagged_addresses(const struct config *config, struct buffer *tagged)
{
    char *lan = config->advertise_addr;
    char *wan = config->wan.advertise_addr != NULL ? config->wan.advertise_addr : lan;
    const struct config_families lans = agent_families(config->advertise, lan);
    const struct config_families wans = agent_families(config->wan.advertise, wan);
    uint32_t count = 0;

    buffer_clear(tagged);
    count += agent_tag_address(tagged, "lan", lan);
    count += agent_tag_address(tagged, "lan_ipv4", lans.ipv4);
    count += agent_tag_address(tagged, "lan_ipv6", lans.ipv6);
    count += agent_tag_address(tagged, "wan", wan);
    count += agent_tag_address(tagged, "wan_ipv4", wans.ipv4);
    count += agent_tag_address(tagged, "wan_ipv6", wans.ipv6);
    return strings_from_packed(buffer_slice(tagged), count);
}

void agent_sync_node(const struct agent *agent, struct catalog_node *node, struct buffer *tagged,
                     struct buffer *meta)
{
    const struct config *config = agent->config;
    /* Add consul-network-segment and consul-version to the configured node_meta. The keys end up
     * sorted, as in Consul's output. */
    json_t *pairs = config->node_meta == NULL ? json_object() : json_deep_copy(config->node_meta);
    const bool whole =
        json_object_set_new(pairs, "consul-network-segment", json_string("")) == 0 &&
        json_object_set_new(pairs, "consul-version", json_string(PROCONSUL_CONSUL_VERSION)) == 0;

    *node = (struct catalog_node){
        .id = slice_from_text(agent->node_id),
        .name = agent_node_name(agent),
        .address = slice_from_text(config->advertise_addr),
        .datacenter = slice_from_text(config->datacenter),
        .tagged_addresses = agent_tagged_addresses(config, tagged),
        .meta = catalog_json_pack_map(meta, pairs),
    };
    meta->failed = meta->failed || !whole;
    json_decref(pairs);
}

/* --- results --- */

static void agent_proposal_free(struct agent_proposal *proposal)
{
    free(proposal->object.id);
    for (size_t i = 0; i < proposal->check_count; i++) {
        free(proposal->checks[i].id);
    }
    free(proposal);
}

/* Records the outcome of a catalog write. `generation` is the number of the local change that was
 * sent. Returns true if the record now counts as synced. */
static bool agent_sync_complete(struct agent_sync *sync, uint64_t generation,
                                enum agent_outcome outcome)
{
    sync->in_flight = false;
    sync->written = true;
    if (outcome == AGENT_OUTCOME_FAILED) {
        if (sync->failed == 0) {
            sync->failed = generation;
        }
        return false;
    }
    sync->failed = 0;
    sync->token_source = AGENT_TOKEN_OWN;
    sync->rejected = outcome != AGENT_OUTCOME_DONE;
    sync->listed = sync->listed || !sync->rejected;
    /* The record changed again during the write, so the catalog still lacks the changes after the
     * one that was sent. */
    if (sync->generation != generation) {
        sync->oldest = generation + 1;
        return false;
    }
    /* Do not resend a rejected record immediately, because that would delay the other records. The
     * record is sent again after the next comparison with the catalog. */
    sync->state = outcome == AGENT_OUTCOME_REFUSED ? AGENT_SYNC_UNKNOWN : AGENT_SYNC_DONE;
    return sync->state == AGENT_SYNC_DONE;
}

static bool agent_check_has_failed(const struct agent_check *check)
{
    return !check->deleted && !check->awaits_result && check->status == PROBE_CRITICAL;
}

size_t agent_unreported_checks(const struct agent *agent)
{
    size_t count = 0;

    for (size_t i = 0; i < agent->check_count; i++) {
        const struct agent_check *check = agent->checks[i];

        count +=
            agent_check_has_failed(check) &&
            (check->sync.rejected || (agent->resyncing && check->sync.state != AGENT_SYNC_DONE));
    }
    return count;
}

/* Records the outcome of a check's write. `alone` is false if it was sent with its service. */
static void agent_proposal_complete_check(struct agent *agent,
                                          const struct agent_proposal_object *object,
                                          enum agent_outcome outcome, bool alone)
{
    struct agent_check *check = agent_check_find_any(agent, slice_from_text(object->id));

    if (check == NULL) {
        return;
    }
    /* Send the check again on its own if the fault may lie with its service or its token. */
    if ((!alone && outcome != AGENT_OUTCOME_DONE) ||
        (outcome == AGENT_OUTCOME_DENIED && agent_token_advance(agent, NULL, check))) {
        outcome = AGENT_OUTCOME_FAILED;
    }
    const bool synced = agent_sync_complete(&check->sync, object->generation, outcome);

    if (outcome != AGENT_OUTCOME_FAILED && check->sync.rejected && agent_check_has_failed(check)) {
        log_write(LOG_WARN, "agent",
                  "failed to report a critical check to the catalog, so lookups may still return "
                  "its service; register the check again with a valid token: check=%s",
                  check->id);
    }
    if (!synced) {
        return;
    }
    if (check->deleted) {
        agent_check_drop(agent, check);
    } else if (outcome == AGENT_OUTCOME_DONE) {
        log_write(LOG_DEBUG, "agent", "Synced check: check=%s", check->id);
    }
}

static void agent_proposal_complete_service(struct agent *agent,
                                            const struct agent_proposal *proposal,
                                            enum agent_outcome outcome)
{
    const struct agent_proposal_object *object = &proposal->object;
    struct agent_service *service = agent_service_find_any(agent, slice_from_text(object->id));
    const uint64_t now_ms = uv_now(agent->loop);

    /* A write that failed or was slow may have been sent to several servers, and a delayed copy
     * could still reach the catalog. Note how long to distrust old tags that such a copy could
     * bring back. */
    if (service != NULL && (outcome == AGENT_OUTCOME_FAILED ||
                            duration_since_ms(proposal->sent_ms, now_ms) >= AGENT_OVERDUE_MS)) {
        service->stray_until_ms = now_ms + AGENT_STRAY_WRITE_MS;
    }
    if (service != NULL && outcome == AGENT_OUTCOME_DENIED &&
        agent_token_advance(agent, service, NULL)) {
        outcome = AGENT_OUTCOME_FAILED; /* The service stays dirty. */
    }
    if (service == NULL || !agent_sync_complete(&service->sync, object->generation, outcome)) {
        return;
    }
    if (service->deleted) {
        agent_service_drop(agent, service);
    } else if (outcome == AGENT_OUTCOME_DONE) {
        log_write(LOG_INFO, "agent", "Synced service: service=%s", service->id);
        agent_tags_confirmed(agent, service);
    }
}

/* A renamed host is denied until the leader has taken the node ID from its former name, and Patroni
 * gets no session meanwhile. A denied node is therefore sent again. The delay grows slowly, so that
 * little of Patroni's retry_timeout is lost. It is separate from the backoff of other writes,
 * because a service's own token may work although the agent's never will. */
static void agent_proposal_complete_node(struct agent *agent, const struct agent_proposal *proposal,
                                         enum agent_outcome outcome)
{
    const bool synced = agent_sync_complete(&agent->node, proposal->object.generation, outcome);

    if (outcome == AGENT_OUTCOME_DENIED && agent->node_backoff_ms < AGENT_RETRY_MS_MAX) {
        agent->node_backoff_ms += agent->node_backoff_ms / 4;
        if (agent->node_backoff_ms == 0) {
            agent->node_backoff_ms = AGENT_RETRY_MS_MIN;
        }
        agent->node_retry_at_ms = uv_now(agent->loop) + agent->node_backoff_ms;
    }
    if (outcome != AGENT_OUTCOME_DONE) {
        return;
    }
    if (synced) {
        log_write(LOG_INFO, "agent", "Synced node info");
    }
    if (agent->node_backoff_ms != 0) {
        agent->node_backoff_ms = 0;
        agent->node_retry_at_ms = 0;
        agent_catalog_changed(agent); /* The services were denied for the same reason. */
    }
}

static void agent_proposal_complete(struct agent *agent, const struct agent_proposal *proposal,
                                    enum agent_outcome outcome)
{
    switch (proposal->kind) {
    case AGENT_PROPOSAL_NODE:
        agent_proposal_complete_node(agent, proposal, outcome);
        break;
    case AGENT_PROPOSAL_SERVICE:
        agent_proposal_complete_service(agent, proposal, outcome);
        break;
    case AGENT_PROPOSAL_CHECK:
        agent_proposal_complete_check(agent, &proposal->object, outcome, true);
        break;
    }
    for (size_t i = 0; i < proposal->check_count; i++) {
        agent_proposal_complete_check(agent, &proposal->checks[i], outcome, false);
    }
}

static void agent_proposal_on_done(void *context, int error, const struct command_result *result)
{
    struct agent_proposal *proposal = context;
    struct agent *agent = proposal->agent;
    enum agent_outcome outcome = error == 0 ? AGENT_OUTCOME_DONE : AGENT_OUTCOME_FAILED;
    const bool outdated = error == 0 && result->status == COMMAND_OUTDATED;
    const char *failure;

    if (agent == NULL) {
        agent_proposal_free(proposal);
        return;
    }
    failure =
        error == 0 ? result->error.text : agent->catalog.strerror(agent->catalog.context, error);
    if (error == 0 && result->status == COMMAND_REFUSED) {
        /* If the catalog rejected the node's record, it would also reject all of the node's
         * services and checks. In that case, suspend all writes until the retry. */
        outcome =
            proposal->kind == AGENT_PROPOSAL_NODE ? AGENT_OUTCOME_FAILED : AGENT_OUTCOME_REFUSED;
    }
    if (error == 0 && result->status == COMMAND_DENIED) {
        static const char *const what[] = {"Node info update", "Service registration",
                                           "Check registration"};
        enum log_level level = LOG_WARN;

        if (proposal->kind == AGENT_PROPOSAL_NODE && agent->node_backoff_ms != 0 &&
            agent->node_backoff_ms < AGENT_RETRY_MS_MAX) {
            level = LOG_DEBUG; /* The first denial has been logged. */
        }
        outcome = AGENT_OUTCOME_DENIED;
        log_write(level, "agent", "%s blocked by ACLs: id=%s error=\"%s\"", what[proposal->kind],
                  proposal->kind == AGENT_PROPOSAL_NODE ? agent->node_id : proposal->object.id,
                  failure);
    }
    LIST_REMOVE(proposal, link);
    assert(agent->proposals_in_flight > 0);
    agent->proposals_in_flight--;
    /* The records of an outdated write stay dirty. They are sent again at once, because the catalog
     * is working. */
    agent_proposal_complete(agent, proposal, outdated ? AGENT_OUTCOME_FAILED : outcome);
    /* The loss of a leader fails all open writes. They count as one failure, or the backoff would
     * delay a new primary's registration although the next leader works. */
    if (outcome == AGENT_OUTCOME_FAILED && error != 0) {
        agent->backoff_ms = proposal->backoff_ms;
    }
    agent_proposal_free(proposal);
    switch (outcome) {
    case AGENT_OUTCOME_DONE:
    case AGENT_OUTCOME_DENIED:
        agent->backoff_ms = 0;
        agent->overdue_ms = 0;
        agent->sync_is_late = false;
        break;
    case AGENT_OUTCOME_REFUSED:
        /* The catalog may have rejected the record because someone else changed this node's
         * records, so schedule an early comparison. Meanwhile, continue to send the other
         * records. */
        agent->full_due_ms = agent_sync_back_off(agent, failure, AGENT_RETRY_MS_MAX);
        break;
    case AGENT_OUTCOME_FAILED:
        agent->retry_at_ms = agent_sync_back_off(
            agent, failure, error == 0 ? AGENT_RETRY_MS_MAX : AGENT_OUTAGE_RETRY_MS_MAX);
        agent->full_due_ms = agent->retry_at_ms;
        agent->compare_wanted = true;
        break;
    }
    agent_wake_synced(agent);
    agent_sync_kick(agent);
}

/* --- sending --- */

/* Sends the proposal's write, and frees `command`. */
static void agent_propose(struct agent *agent, struct agent_proposal *proposal,
                          struct buffer *command)
{
    proposal->agent = agent;
    proposal->sent_ms = uv_now(agent->loop);
    proposal->backoff_ms = agent->backoff_ms;
    LIST_INSERT_HEAD(&agent->proposals, proposal, link);
    agent->proposals_in_flight++;
    agent->catalog.send(agent->catalog.context, proposal->token, command, agent_proposal_on_done,
                        proposal);
    buffer_deinit(command);
}

static void agent_encode_checks(struct buffer *out, struct catalog_check *check)
{
    struct buffer encoded = {0};

    check->service_tags = STRINGS_NULL; /* The catalog copies them from the service. */
    catalog_check_encode(&encoded, check);
    buffer_put_string(out, buffer_slice(&encoded));
    out->failed = out->failed || encoded.failed;
    buffer_deinit(&encoded);
}

/* Sends a registration and takes ownership of `proposal`. A registration that contains a service or
 * checks does not change the node's record in the catalog. If memory runs out, nothing is sent and
 * the records stay dirty. */
static void agent_send_register(struct agent *agent, struct agent_proposal *proposal,
                                const struct catalog_service *service, uint32_t check_count,
                                const struct buffer *checks)
{
    struct buffer tagged = {0};
    struct buffer meta = {0};
    struct catalog_registration registration = {
        .skip_node_update = service != NULL || check_count > 0,
        .has_service = service != NULL,
        .check_count = check_count,
        .checks = buffer_slice(checks),
    };

    agent_sync_node(agent, &registration.node, &tagged, &meta);
    if (service != NULL) {
        registration.service = *service;
        registration.service.node = registration.node.name;
    }
    if (tagged.failed || meta.failed || checks->failed) {
        agent_proposal_complete(agent, proposal, AGENT_OUTCOME_FAILED);
        agent_proposal_free(proposal);
        agent_sync_failed(agent, "out of memory");
    } else {
        struct buffer command = {0};

        command_encode_register(&command, &registration);
        agent_propose(agent, proposal, &command);
    }
    buffer_deinit(&tagged);
    buffer_deinit(&meta);
}

/* Removes a service or a check from the catalog. Takes ownership of `proposal`. */
static void agent_send_deregister(struct agent *agent, struct agent_proposal *proposal,
                                  struct slice service_id, struct slice check_id)
{
    struct buffer command = {0};

    command_encode_deregister(&command, agent_node_name(agent), service_id, check_id);
    agent_propose(agent, proposal, &command);
}

static void agent_send_node(struct agent *agent)
{
    struct agent_proposal *proposal = calloc(1, sizeof(*proposal));
    const struct buffer none = {0};

    if (proposal == NULL) {
        agent_sync_failed(agent, "out of memory");
        return;
    }
    proposal->kind = AGENT_PROPOSAL_NODE;
    proposal->token = agent_token(agent, NULL, false);
    agent->node.in_flight = true;
    agent_send_register(agent, proposal, NULL, 0, &none);
}

static bool agent_proposal_note(struct agent_proposal_object *object, const char *id,
                                uint64_t generation)
{
    object->id = strdup(id);
    object->generation = generation;
    return object->id != NULL;
}

/* Returns whether the check can be sent in the same write as its service, which uses `token`. */
static bool agent_check_may_join(const struct agent_check *check, struct slice token)
{
    struct slice own;

    return !check->deleted && !check->sync.in_flight && check->sync.state != AGENT_SYNC_DONE &&
           agent_check_token(check, AGENT_TOKEN_OWN, &own) && slice_equal(own, token);
}

/* Sends a service together with those of its checks that have changed and have the same token. */
static void agent_send_service(struct agent *agent, struct agent_service *service)
{
    struct agent_proposal *proposal = calloc(1, sizeof(*proposal));
    struct buffer checks = {0};

    if (proposal == NULL ||
        !agent_proposal_note(&proposal->object, service->id, service->sync.generation)) {
        free(proposal);
        agent_sync_failed(agent, "out of memory");
        return;
    }
    proposal->kind = AGENT_PROPOSAL_SERVICE;
    if (!agent_service_token(agent, service, service->sync.token_source, &proposal->token)) {
        proposal->token = agent_token(agent, service->definition, service->from_config);
    }
    service->sync.in_flight = true;
    if (service->deleted) {
        agent_send_deregister(agent, proposal, slice_from_text(service->id), SLICE_EMPTY);
        return;
    }
    const struct agent_checks own = agent_checks_of(agent, slice_from_text(service->id));

    for (size_t i = 0; i < own.count; i++) {
        struct agent_check *check = own.items[i];
        struct catalog_check record;
        if (proposal->check_count == AGENT_PROPOSAL_OBJECTS_MAX ||
            !agent_check_may_join(check, proposal->token)) {
            continue;
        }
        agent_check_record(agent, check, &record);
        if (checks.size + validate_check_bytes(&record) > AGENT_PROPOSAL_CHECKS_BYTES_MAX ||
            !agent_proposal_note(&proposal->checks[proposal->check_count], check->id,
                                 check->sync.generation)) {
            continue;
        }
        proposal->check_count++;
        check->sync.in_flight = true;
        check->output_deferred = false;
        agent_encode_checks(&checks, &record);
    }
    agent_send_register(agent, proposal, &service->record, (uint32_t)proposal->check_count,
                        &checks);
    buffer_deinit(&checks);
}

static void agent_send_check(struct agent *agent, struct agent_check *check)
{
    struct agent_proposal *proposal = calloc(1, sizeof(*proposal));
    struct buffer checks = {0};
    struct catalog_check record;

    if (proposal == NULL ||
        !agent_proposal_note(&proposal->object, check->id, check->sync.generation)) {
        free(proposal);
        agent_sync_failed(agent, "out of memory");
        return;
    }
    proposal->kind = AGENT_PROPOSAL_CHECK;
    if (!agent_check_token(check, check->sync.token_source, &proposal->token)) {
        proposal->token = agent_token(agent, check->definition, check->from_config);
    }
    check->sync.in_flight = true;
    if (check->deleted) {
        agent_send_deregister(agent, proposal, SLICE_EMPTY, slice_from_text(check->id));
        return;
    }
    check->output_deferred = false;
    agent_check_record(agent, check, &record);
    agent_encode_checks(&checks, &record);
    agent_send_register(agent, proposal, NULL, 1, &checks);
    buffer_deinit(&checks);
}

/* Returns whether the check can be sent now. A check must wait for its service, because the catalog
 * rejects a check of an unknown service. It does not wait for a service that was rejected, because
 * the catalog may still list an older version of that service as healthy. */
static bool agent_check_may_go(const struct agent *agent, const struct agent_check *check)
{
    if (check->sync.in_flight || check->sync.state != AGENT_SYNC_DIRTY) {
        return false;
    }
    if (check->deleted || check->spec.service_id.size == 0) {
        return true;
    }
    const struct agent_service *service = agent_service_find(agent, check->spec.service_id);
    return service != NULL && !service->sync.in_flight &&
           (service->sync.state == AGENT_SYNC_DONE ||
            (service->sync.state == AGENT_SYNC_UNKNOWN && service->sync.rejected));
}

/* The order in which changed records are sent. Other clients can change thousands of records at
 * once, and can add any number to this node in the catalog. Neither may delay a primary's name. */
enum agent_rank {
    AGENT_RANK_ESSENTIAL,
    AGENT_RANK_OTHER,
    AGENT_RANK_FOREIGN, /* The record is not registered with this agent, and is to be removed. */
};

static enum agent_rank agent_rank_of(const json_t *definition, bool essential)
{
    if (definition == NULL) {
        return AGENT_RANK_FOREIGN;
    }
    if (essential) {
        return AGENT_RANK_ESSENTIAL;
    }
    return AGENT_RANK_OTHER;
}

/* Returns whether the catalog can take another write. Every write must pass this test. */
static bool agent_may_propose(const struct agent *agent)
{
    return agent->proposals_in_flight < AGENT_PROPOSALS_MAX;
}

/* Sends the changed records of one rank. */
static void agent_send_records(struct agent *agent, enum agent_rank rank)
{
    for (size_t i = 0; i < agent->service_count && agent_may_propose(agent); i++) {
        struct agent_service *service = agent->services[i];

        if (agent_rank_of(service->definition, service->essential) == rank &&
            !service->sync.in_flight && service->sync.state == AGENT_SYNC_DIRTY) {
            agent_send_service(agent, service);
        }
    }
    for (size_t i = 0; i < agent->check_count && agent_may_propose(agent); i++) {
        struct agent_check *check = agent->checks[i];

        if (agent_rank_of(check->definition, check->essential) == rank &&
            agent_check_may_go(agent, check)) {
            agent_send_check(agent, check);
        }
    }
}

void agent_send_changes(struct agent *agent)
{
    if (agent->node.state != AGENT_SYNC_DONE) {
        if (!agent->node.in_flight && agent_may_propose(agent)) {
            agent_send_node(agent);
        }
        return; /* Send services and checks only after the catalog has the node's record. */
    }
    agent_send_records(agent, AGENT_RANK_ESSENTIAL);
    agent_send_records(agent, AGENT_RANK_OTHER);
    agent_send_records(agent, AGENT_RANK_FOREIGN);
}

void agent_proposals_abandon(struct agent *agent)
{
    struct agent_proposal *it;

    LIST_FOREACH(it, &agent->proposals, link)
    {
        /* The catalog write still completes, and agent_proposal_on_done() then frees its state. */
        it->agent = NULL;
    }
    LIST_INIT(&agent->proposals);
}
