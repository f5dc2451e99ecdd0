/* Polls Patroni while the agent is in doubt, and publishes the corrections of its DNS answers. */

#include "server/agent/doubt/doubt.h"

#include <stdlib.h>
#include <sys/queue.h>

#include "server/agent/doubt/doubt_poll.h"
#include "server/agent/doubt/doubt_rule.h"
#include "server/agent/mirror/mirror.h"
#include "server/agent/mirror/mirror_queue.h"
#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/net/address.h"

enum {
    /* A shorter loss of contact, as in a change of server, causes no doubt. */
    DOUBT_GRACE_MS = 1000,
    /* A doubt outlasts the loss of contact by this long. By then, the holder's agent has reported
     * to the servers, or they count it as silent. */
    DOUBT_RETURN_MS = 6000,
    /* How often the services are read from the store: normally, and while they are in doubt. */
    DOUBT_READ_MS = 900,
    DOUBT_REVISE_MS = 250,
    /* Doctor waits at most this long for its requests. A later run can use their results. */
    DOUBT_DOCTOR_WAIT_MS = 4000,
    DOUBT_FAILURE_MS = 10 * 60 * 1000, /* A failed request is reported for this long. */
};

/* A tied instance. The slices point into `text`. */
struct instance {
    struct doubt_endpoint *endpoint; /* NULL if the REST API is unknown or must not be asked */
    unsigned facts;
    bool primary_tag, standby_tag;
    bool in_doubt;
    enum doubt_asking asking;
    uint64_t waiting_ms;   /* since when it has been asked without a response, or 0 */
    uint64_t changed_ms;   /* A response counts only if it was requested at this time or later. */
    uint64_t key_timeline; /* tie_facts.timeline */
    struct patroni_timing timing;
    struct doubt_memory memory;
    struct slice node, id, address, leader_key, member;
    char text[];
};

/* A service whose primary has been looked up. */
struct service {
    LIST_ENTRY(service) entry;
    uint64_t asked_ms, read_ms;
    uint64_t tied_ms; /* when it last had a tied instance, or 0 */
    bool in_doubt;
    /* The last read has succeeded. Otherwise the instances only keep their memory. */
    bool readable;
    struct instance **instances;
    size_t count;
    struct slice name; /* in lower case; points to `text` */
    char text[];
};

struct doubt {
    struct doubt_options options;
    struct mirror_queue *lookups;
    uv_timer_t timer;
    LIST_HEAD(, service) services;
    size_t service_count;
    struct doubt_poller poller;
    bool follows_saved;          /* The services in the saved mirror have been added. */
    bool on_loopback;            /* The site runs on loopback addresses. */
    uint64_t lost_ms;            /* since when the agent has been out of contact, or 0 */
    bool in_contact;             /* It is in contact, or has only just lost it. */
    uint64_t returning_until_ms; /* DOUBT_RETURN_MS after `in_contact` was last false, or 0 */
    bool in_doubt;
    bool asks_all; /* The next requests go to all members. */
    uint64_t doctor_until_ms;
    uint64_t poll_ms;          /* when the next requests are due, or 0 if none are planned */
    uint64_t interval_ms;      /* the time between two of them */
    struct buffer corrections; /* what DNS uses */
};

/* --- asking Patroni --- */

/* Asks the instance's member if the rule or doctor wants that. `position` is the index of the
 * instance in `service`. */
static void instance_poll(const struct doubt *doubt, const struct service *service, size_t position)
{
    struct instance *instance = service->instances[position];
    const bool asked = instance->asking != DOUBT_LEFT_ALONE;

    /* Silence begins with a request, because the interval of a large site exceeds
     * DOUBT_SILENCE_MS. A member whose REST API is unknown is silent too. */
    if (asked && instance->waiting_ms == 0) {
        instance->waiting_ms = uv_now(doubt->options.loop);
    }
    if (instance->endpoint != NULL && (asked || doubt->asks_all)) {
        doubt_endpoint_poll(instance->endpoint, instance->asking == DOUBT_WATCHED, service,
                            position);
    }
}

/* Looks up the host names of the instances that may have to be asked. With `sends`, it also asks,
 * at the addresses that earlier lookups have found. */
static void service_poll(const struct doubt *doubt, const struct service *service, bool sends)
{
    for (size_t i = 0; service->readable && i < service->count; i++) {
        const struct instance *instance = service->instances[i];

        if (sends) {
            instance_poll(doubt, service, i);
        }
        if (instance->endpoint != NULL && (instance->in_doubt || doubt->asks_all)) {
            doubt_endpoint_resolve(instance->endpoint, i);
        }
    }
}

/* Sends the requests that are due, and plans the next ones. The wall clock selects the slot,
 * because the agents that have lost the servers share no other. */
static void doubt_poll(struct doubt *doubt, uint64_t now_ms)
{
    const bool due = doubt->poll_ms != 0;
    const struct service *service;
    size_t rank;

    if (now_ms < doubt->poll_ms) {
        return;
    }
    LIST_FOREACH(service, &doubt->services, entry)
    {
        service_poll(doubt, service, due);
    }
    if (due) {
        doubt->asks_all = false;
    }
    const size_t agent_count = doubt->options.count_agents(doubt->options.context, &rank);

    doubt->interval_ms = doubt_interval_ms(agent_count);
    /* The timer may have fired just before the slot, which must not be used twice. */
    const uint64_t skip_ms = due ? doubt->interval_ms / 2 : 0;

    doubt->poll_ms =
        now_ms + skip_ms + doubt_slot_wait_ms(rank, agent_count, wall_now_ms() + skip_ms);
}

/* --- reading the catalog --- */

struct doubt_source doubt_source_of_mirror(const struct dns_feed *feed)
{
    if (feed == NULL) {
        return (struct doubt_source){.store = NULL};
    }
    return (struct doubt_source){.store = dns_feed_store(feed),
                                 .mirrored = true,
                                 .in_contact = dns_feed_is_in_contact(feed)};
}

/* Returns a reference to the instance's REST API, or NULL. */
static struct doubt_endpoint *instance_endpoint(struct doubt *doubt,
                                                const struct catalog_node *node,
                                                const struct catalog_service *record,
                                                const struct tie_facts *facts,
                                                const struct instance *before)
{
    const bool own_node = slice_equal_nocase(node->name, slice_from_text(doubt->options.node_name));
    struct doubt_target target = {.host = record->address,
                                  .port = facts->api_port,
                                  .tls = (facts->flags & TIE_API_TLS) != 0,
                                  .tls_server_name = facts->tls_server_name,
                                  .allows_loopback = own_node || doubt->on_loopback,
                                  .leader_key = facts->leader_key,
                                  .member = facts->member};
    struct doubt_endpoint *known = before != NULL ? before->endpoint : NULL;

    if ((facts->flags & TIE_API_ON_NODE) != 0) {
        target.host = node->address;
    }
    /* The member key expires with the lock, which is when its api_url is needed most. */
    if ((facts->flags & TIE_LIVE) == 0 && known != NULL) {
        target = known->target;
    }
    if (target.port == 0 || target.host.size == 0) {
        return NULL;
    }
    return doubt_endpoint_obtain(&doubt->poller, &target, known);
}

/* Returns true if both instances lead to the same member at the same address. */
static bool instance_is_copy(const struct instance *a, const struct instance *b)
{
    return slice_equal(a->member, b->member) && slice_equal(a->address, b->address) &&
           slice_equal(a->leader_key, b->leader_key);
}

/* Returns the earlier version of `instance`, or NULL. Gives the instance its member's memory, which
 * outlasts a move to another node. */
static const struct instance *service_inherit(const struct service *service,
                                              struct instance *instance)
{
    for (size_t i = 0; i < service->count; i++) {
        const struct instance *other = service->instances[i];

        if (!instance_is_copy(other, instance)) {
            continue;
        }
        instance->memory = other->memory;
        if (slice_equal(other->id, instance->id) && slice_equal(other->node, instance->node)) {
            return other;
        }
    }
    return NULL;
}

/* Returns the current version of an instance of `service`, or NULL if memory runs out. */
static struct instance *instance_new(struct doubt *doubt, const struct service *service,
                                     const struct catalog_node *node,
                                     const struct catalog_service *record,
                                     const struct tie_facts *facts)
{
    const struct slice address = record->address.size > 0 ? record->address : node->address;
    struct instance *instance =
        calloc(1, sizeof(*instance) + node->name.size + record->id.size + address.size +
                      facts->leader_key.size + facts->member.size);

    if (instance == NULL) {
        return NULL;
    }
    char *to = instance->text;

    instance->node = doubt_copy_to(&to, node->name);
    instance->id = doubt_copy_to(&to, record->id);
    instance->address = doubt_copy_to(&to, address);
    instance->leader_key = doubt_copy_to(&to, facts->leader_key);
    instance->member = doubt_copy_to(&to, facts->member);
    instance->facts = facts->flags;
    instance->key_timeline = facts->timeline;
    instance->timing = facts->timing;
    instance->primary_tag = strings_contain_nocase(record->tags, SLICE_LITERAL("primary")) ||
                            strings_contain_nocase(record->tags, SLICE_LITERAL("master"));
    instance->standby_tag = strings_contain_nocase(record->tags, SLICE_LITERAL("standby-leader"));
    instance->changed_ms = uv_now(doubt->options.loop);
    const struct instance *before = service_inherit(service, instance);

    instance->endpoint = instance_endpoint(doubt, node, record, facts, before);
    if (before != NULL) {
        instance->in_doubt = before->in_doubt;
        instance->waiting_ms = before->waiting_ms;
        if (!doubt_outdates(before->facts, instance->facts)) {
            instance->changed_ms = before->changed_ms;
        }
    }
    return instance;
}

static void instances_free(struct instance **instances, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        doubt_endpoint_release(instances[i]->endpoint);
        free(instances[i]);
    }
    free(instances);
}

/* Appends the tied instances of `service` to `list`, as pointers. More than DOUBT_INSTANCES_MAX
 * count as a lack of memory. */
static void service_scan(struct doubt *doubt, const struct service *service,
                         const struct doubt_source *source, struct store_txn *txn,
                         struct buffer *list)
{
    struct catalog_health health = {0};
    struct catalog_scan scan;
    struct catalog_service record;
    struct catalog_node node;
    struct tie_facts facts;

    catalog_instances_begin(&scan, txn, service->name);
    while (catalog_instances_next(&scan, &record, &node)) {
        const bool tied = source->mirrored ? tie_facts_find_mirrored(txn, &record, &facts)
                                           : tie_facts_find(txn, &health, &source->silence, &node,
                                                            &record, &facts);

        if (!tied) {
            continue;
        }
        const bool fits = list->size < DOUBT_INSTANCES_MAX * sizeof(struct instance *) &&
                          buffer_reserve(list, sizeof(struct instance *)) != NULL;
        struct instance *instance =
            fits ? instance_new(doubt, service, &node, &record, &facts) : NULL;

        if (instance == NULL) {
            store_fail(txn, STORE_ENOMEM);
            break;
        }
        buffer_append(list, &instance, sizeof(struct instance *));
    }
    catalog_scan_end(&scan);
    catalog_health_deinit(&health);
}

/* Replaces the service's instances with those in the store. After an error the service is not
 * corrected, because a partial list may lack the holder or a rival. */
static void service_read(struct doubt *doubt, struct service *service,
                         const struct doubt_source *source)
{
    struct buffer list = {0};
    struct store_txn txn;
    bool complete = false;

    if (source->store != NULL) {
        store_read_begin(source->store, &txn);
        service_scan(doubt, service, source, &txn, &list);
        complete = store_read_end(&txn) == STORE_OK;
    }
    struct instance **instances = (struct instance **)(void *)list.data;
    const size_t count = list.size / sizeof(struct instance *);

    service->read_ms = uv_now(doubt->options.loop);
    service->readable = complete;
    if (!complete) {
        instances_free(instances, count);
        return;
    }
    instances_free(service->instances, service->count);
    service->instances = instances;
    service->count = count;
    if (count > 0) {
        service->tied_ms = service->read_ms;
    }
}

/* --- correcting the answers --- */

/* Returns true if the last response of the instance's member counts at the moment. */
static bool instance_has_response(const struct doubt *doubt, const struct instance *instance)
{
    const struct doubt_endpoint *endpoint = instance->endpoint;

    if (!instance->in_doubt || endpoint == NULL || endpoint->requested_ms < instance->changed_ms) {
        return false;
    }
    /* Silence does not give the address back to the member. Out of contact, it undoes no response
     * at all, because the catalog is older. */
    return endpoint->report.other_member || !doubt->in_contact ||
           duration_since_ms(endpoint->received_ms, uv_now(doubt->options.loop)) <=
               doubt->interval_ms * 5 / 2;
}

/* Returns true if the instance has been asked since its member's last response. */
static bool instance_is_waiting(const struct instance *instance)
{
    if (instance->waiting_ms == 0) {
        return false;
    }
    return instance->endpoint == NULL || instance->endpoint->received_ms < instance->waiting_ms;
}

/* Returns true if the catalog names the instance in lookups of `role`. */
static bool instance_is_listed(const struct instance *instance, enum patroni_role role)
{
    if ((instance->facts & TIE_HIDDEN) != 0) {
        return false;
    }
    if ((instance->facts & TIE_DECLARED) != 0) {
        return true;
    }
    if (role == PATRONI_ROLE_STANDBY_LEADER) {
        return instance->standby_tag;
    }
    return instance->primary_tag;
}

/* Returns what the rule must know about the instance. */
static struct doubt_instance instance_describe(const struct doubt *doubt,
                                               const struct instance *instance)
{
    const uint64_t waited_ms = duration_since_ms(instance->waiting_ms, uv_now(doubt->options.loop));
    struct doubt_instance input = {
        .facts = instance->facts,
        .member = (size_t)(uintptr_t)instance->endpoint,
        .key_timeline = instance->key_timeline,
        .listed = instance_is_listed(instance, PATRONI_ROLE_PRIMARY) ||
                  instance_is_listed(instance, PATRONI_ROLE_STANDBY_LEADER),
        .responded = instance_has_response(doubt, instance),
        .silent = instance_is_waiting(instance) && waited_ms >= DOUBT_SILENCE_MS,
        .memory = instance->memory};

    if (input.responded) {
        input.report = instance->endpoint->report;
        input.demotion_is_due = patroni_demotion_is_due(
            &instance->timing, instance->endpoint->isolation_ms,
            duration_since_ms(instance->endpoint->received_ms, uv_now(doubt->options.loop)));
    }
    return input;
}

/* Appends a correction if the decision for lookups of `role` differs from the catalog. */
static void instance_correct(const struct service *service, const struct instance *instance,
                             enum patroni_role role, enum doubt_decision decision,
                             struct buffer *corrections)
{
    const bool declared = (instance->facts & TIE_DECLARED) != 0;
    const bool standby = role == PATRONI_ROLE_STANDBY_LEADER;

    /* The tags of a declared instance are fixed, and say which of the roles it represents. */
    if (declared && standby != (instance->standby_tag && !instance->primary_tag)) {
        return;
    }
    struct dns_correction correction = {.service = service->name,
                                        .node = instance->node,
                                        .id = instance->id,
                                        .leader = standby ? DNS_LEADER_STANDBY : DNS_LEADER_PRIMARY,
                                        .named = decision == DOUBT_NAMED,
                                        .warning = (instance->facts & TIE_WARNING) != 0};

    if (declared) {
        correction.leader = DNS_LEADER_DECLARED;
    }
    if (decision != DOUBT_UNCHANGED && correction.named != instance_is_listed(instance, role)) {
        dns_correction_put(corrections, &correction);
    }
}

/* Decides about the `count` instances of a service that are tied to one leader key. */
static void cluster_revise(struct doubt *doubt, struct service *service,
                           struct instance *const *instances, size_t count,
                           struct buffer *corrections)
{
    static const enum patroni_role roles[] = {PATRONI_ROLE_PRIMARY, PATRONI_ROLE_STANDBY_LEADER};
    const uint64_t now_ms = uv_now(doubt->options.loop);
    struct doubt_instance inputs[DOUBT_INSTANCES_MAX];
    enum doubt_decision decisions[DOUBT_INSTANCES_MAX];
    enum doubt_asking askings[DOUBT_INSTANCES_MAX];
    struct doubt_cluster cluster = {
        .in_contact = doubt->in_contact,
        .long_out_of_contact =
            !doubt->in_contact && duration_since_ms(doubt->lost_ms, now_ms) >= DOUBT_SILENCE_MS,
        .returning = now_ms < doubt->returning_until_ms,
        .instances = inputs,
        .count = count};

    for (size_t i = 0; i < count; i++) {
        inputs[i] = instance_describe(doubt, instances[i]);
    }
    doubt_remember(&cluster);
    doubt_choose_asked(&cluster, askings);
    const bool in_doubt = doubt_exists(&cluster);

    service->in_doubt |= in_doubt;
    for (size_t i = 0; i < count; i++) {
        /* No response outlasts a doubt. */
        if (!instances[i]->in_doubt) {
            instances[i]->changed_ms = now_ms;
        }
        /* A response that no longer counts must not return when the contact is lost. */
        if (!inputs[i].responded && instances[i]->endpoint != NULL &&
            instances[i]->changed_ms <= instances[i]->endpoint->requested_ms) {
            instances[i]->changed_ms = instances[i]->endpoint->requested_ms + 1;
        }
        /* The address is then known by the next slot. */
        if (in_doubt && !instances[i]->in_doubt && instances[i]->endpoint != NULL) {
            doubt_endpoint_resolve(instances[i]->endpoint,
                                   (size_t)(instances - service->instances) + i);
        }
        if (askings[i] == DOUBT_LEFT_ALONE || !instance_is_waiting(instances[i])) {
            instances[i]->waiting_ms = 0;
        }
        instances[i]->in_doubt = in_doubt;
        instances[i]->asking = askings[i];
        instances[i]->memory = inputs[i].memory;
    }
    for (size_t role = 0; role < ARRAY_COUNT(roles); role++) {
        doubt_decide(&cluster, roles[role], decisions);
        for (size_t i = 0; i < count; i++) {
            instance_correct(service, instances[i], roles[role], decisions[i], corrections);
        }
    }
}

static int instance_compare(const void *left, const void *right)
{
    const struct instance *a = *(struct instance *const *)left;
    const struct instance *b = *(struct instance *const *)right;

    return slice_compare(a->leader_key, b->leader_key);
}

/* Also puts a cluster's running members first, so that the limits on requests affect them last. */
static int instance_compare_for_polling(const void *left, const void *right)
{
    const struct instance *a = *(struct instance *const *)left;
    const struct instance *b = *(struct instance *const *)right;
    const int order = instance_compare(left, right);

    if (order != 0) {
        return order;
    }
    return (int)(b->facts & TIE_LIVE) - (int)(a->facts & TIE_LIVE);
}

/* Several clusters, such as the groups of Citus, can share a service. */
static void service_revise(struct doubt *doubt, struct service *service, struct buffer *corrections)
{
    struct instance **instances = service->instances;

    service->in_doubt = false;
    if (!service->readable || service->count == 0) {
        return;
    }
    qsort(instances, service->count, sizeof(struct instance *), instance_compare_for_polling);
    for (size_t first = 0, end = 0; first < service->count; first = end) {
        while (end < service->count && instance_compare(&instances[first], &instances[end]) == 0) {
            end++;
        }
        cluster_revise(doubt, service, instances + first, end - first, corrections);
    }
}

/* Logs each correction in `list` that is not in `other`. Returns the number of those. */
static size_t corrections_log(struct slice list, struct slice other, bool begun)
{
    struct dns_correction correction, found;
    size_t count = 0;

    for (struct reader it = reader_from(list); dns_correction_next(&it, &correction);) {
        const char *text = "no longer correcting the primary's name for an instance";

        if (dns_correction_find(other, correction.node, correction.id, correction.leader, &found) &&
            found.named == correction.named) {
            continue;
        }
        if (begun && correction.named) {
            text = "adding an instance to the primary's name, because the lock cannot tell and "
                   "Patroni reports it as the leader; run `proconsul status`";
        } else if (begun) {
            text = "omitting an instance from the primary's name, because the lock cannot tell and "
                   "Patroni reports that it does not lead, or is about to demote itself; run "
                   "`proconsul status`";
        }
        log_write(begun ? LOG_WARN : LOG_INFO, "agent.dns",
                  "%s: service=%.*s node=%.*s service_id=\"%.*s\"", text,
                  (int)correction.service.size, correction.service.data, (int)correction.node.size,
                  correction.node.data, (int)correction.id.size, correction.id.data);
        count++;
    }
    return count;
}

/* Takes `corrections`. After a failure, the next revision tries again. */
static void doubt_publish(struct doubt *doubt, struct buffer corrections)
{
    const struct slice before = buffer_slice(&doubt->corrections);

    if (corrections.failed) {
        buffer_deinit(&corrections);
    }
    const struct slice after = buffer_slice(&corrections);

    if (slice_equal(before, after) || !doubt->options.publish(doubt->options.context, after)) {
        buffer_deinit(&corrections);
        return;
    }
    (void)corrections_log(before, after, false);
    metrics_count(doubt->options.metrics, METRIC_PRIMARY_CORRECTIONS,
                  corrections_log(after, before, true));
    buffer_deinit(&doubt->corrections);
    doubt->corrections = corrections;
}

/* --- the event loop --- */

static void service_free(struct doubt *doubt, struct service *service)
{
    instances_free(service->instances, service->count);
    LIST_REMOVE(service, entry);
    doubt->service_count--;
    free(service);
}

/* Returns true if the mirror, too, would drop the service. */
static bool service_is_obsolete(const struct service *service, uint64_t now_ms)
{
    return duration_since_ms(service->asked_ms, now_ms) > MIRROR_IDLE_MS &&
           (service->tied_ms == 0 ||
            duration_since_ms(service->tied_ms, now_ms) > MIRROR_PATRONI_GONE_MS);
}

/* Reads what may have changed, decides, polls, and sets the timer while that is needed. */
static void doubt_on_timer(uv_timer_t *timer)
{
    struct doubt *doubt = timer->data;
    const struct doubt_source source = doubt->options.source(doubt->options.context);
    const uint64_t now_ms = uv_now(doubt->options.loop);
    struct buffer corrections = {0};

    if (source.in_contact) {
        doubt->lost_ms = 0;
    } else if (doubt->lost_ms == 0) {
        doubt->lost_ms = now_ms;
    }
    doubt->in_contact =
        doubt->lost_ms == 0 || duration_since_ms(doubt->lost_ms, now_ms) < DOUBT_GRACE_MS;
    if (!doubt->in_contact) {
        doubt->returning_until_ms = now_ms + DOUBT_RETURN_MS;
    }
    doubt->in_doubt = false;
    for (struct service *service = LIST_FIRST(&doubt->services), *next; service != NULL;
         service = next) {
        next = LIST_NEXT(service, entry);
        /* Like the mirror, this module forgets no name that it could not learn again. */
        if (source.in_contact && service_is_obsolete(service, now_ms)) {
            service_free(doubt, service);
            continue;
        }
        if (service->in_doubt || !source.in_contact ||
            duration_since_ms(service->read_ms, now_ms) >= DOUBT_READ_MS) {
            service_read(doubt, service, &source);
        }
        service_revise(doubt, service, &corrections);
        doubt->in_doubt |= service->in_doubt;
    }
    doubt_publish(doubt, corrections);
    uint64_t wait_ms = DOUBT_REVISE_MS;
    const bool polls = doubt->in_doubt || doubt->asks_all;

    if (polls) {
        doubt_poll(doubt, now_ms);
        if (doubt->poll_ms < now_ms + wait_ms) {
            wait_ms = doubt->poll_ms - now_ms;
        }
    } else {
        doubt->poll_ms = 0;
    }
    if (polls || doubt->in_contact != source.in_contact) {
        (void)uv_timer_start(&doubt->timer, doubt_on_timer, wait_ms, 0); /* Cannot fail. */
    }
}

void doubt_note_change(struct doubt *doubt)
{
    if (doubt != NULL && doubt->in_doubt) {
        (void)uv_timer_start(&doubt->timer, doubt_on_timer, 0, 0); /* Cannot fail. */
    }
}

struct slice doubt_corrections(const struct doubt *doubt)
{
    return doubt == NULL ? SLICE_EMPTY : buffer_slice(&doubt->corrections);
}

/* --- a run of doctor --- */

void doubt_ask_for_doctor(struct doubt *doubt)
{
    if (doubt != NULL && !LIST_EMPTY(&doubt->poller.endpoints)) {
        doubt->asks_all = true;
        doubt->doctor_until_ms = uv_now(doubt->options.loop) + DOUBT_DOCTOR_WAIT_MS;
        (void)uv_timer_start(&doubt->timer, doubt_on_timer, 0, 0); /* Cannot fail. */
    }
}

bool doubt_doctor_is_waiting(const struct doubt *doubt)
{
    return doubt != NULL && uv_now(doubt->options.loop) < doubt->doctor_until_ms &&
           (doubt->asks_all || doubt->poller.request_count > 0);
}

/* Returns why the agent cannot ask the instance's member, or NULL. */
static const char *instance_failure(const struct instance *instance, uint64_t now_ms)
{
    const struct doubt_endpoint *endpoint = instance->endpoint;

    if ((instance->facts & TIE_API_ELSEWHERE) != 0) {
        return "its api_url has the address of neither the instance nor its node";
    }
    if ((instance->facts & TIE_LIVE) == 0 || endpoint == NULL) {
        return NULL;
    }
    if (doubt_endpoint_is_overdue(endpoint)) {
        return "it has not responded in time";
    }
    if (endpoint->failure.text[0] == '\0') {
        return NULL;
    }
    /* Without an address there is no further request, so the reason stays true. */
    if (endpoint->ip[0] != '\0' &&
        duration_since_ms(endpoint->failed_ms, now_ms) > DOUBT_FAILURE_MS) {
        return NULL;
    }
    return endpoint->failure.text;
}

bool doubt_first_unreachable(const struct doubt *doubt, struct slice *node, struct slice *service,
                             struct buffer *detail)
{
    const struct service *at;

    if (doubt == NULL) {
        return false;
    }
    LIST_FOREACH(at, &doubt->services, entry)
    {
        for (size_t i = 0; at->readable && i < at->count; i++) {
            const struct instance *instance = at->instances[i];
            const char *failure = instance_failure(instance, uv_now(doubt->options.loop));

            if (failure != NULL) {
                *node = instance->node;
                *service = at->name;
                buffer_append_slice(detail, instance->id);
                buffer_printf(detail, ": %s", failure);
                return true;
            }
        }
    }
    return false;
}

/* --- lookups and life cycle --- */

/* Returns the service, which is added if necessary, or NULL if that is not possible. At the limit,
 * it replaces the one that has been idle longest. */
static struct service *service_obtain(struct doubt *doubt, struct slice name)
{
    struct service *service, *oldest = NULL;

    LIST_FOREACH(service, &doubt->services, entry)
    {
        /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): service_free unlinks before it frees. */
        if (slice_equal(service->name, name)) {
            return service;
        }
        if (oldest == NULL || service->asked_ms < oldest->asked_ms) {
            oldest = service;
        }
    }
    if (oldest != NULL && doubt->service_count == DOUBT_SERVICES_MAX &&
        (oldest->asked_ms == 0 ||
         duration_since_ms(oldest->asked_ms, uv_now(doubt->options.loop)) > MIRROR_IDLE_MS)) {
        service_free(doubt, oldest);
    }
    if (doubt->service_count == DOUBT_SERVICES_MAX ||
        (service = calloc(1, sizeof(*service) + name.size)) == NULL) {
        return NULL;
    }
    char *to = service->text;
    const struct doubt_source source = doubt->options.source(doubt->options.context);

    service->name = doubt_copy_to(&to, name);
    LIST_INSERT_HEAD(&doubt->services, service, entry);
    doubt->service_count++;
    service_read(doubt, service, &source);
    return service;
}

static void doubt_on_lookups(void *context, struct slice list)
{
    struct doubt *doubt = context;
    struct mirror_request lookup;

    for (struct reader it = reader_from(list); mirror_requests_next(&it, &lookup);) {
        struct service *service = service_obtain(doubt, lookup.name);

        if (service != NULL) {
            service->asked_ms = uv_now(doubt->options.loop);
        }
    }
}

/* Follows the clusters that the agent has served before its restart. Otherwise the first answer of
 * a quiet host could be a former primary, hours into an outage. After an error, the next tick tries
 * again. */
static void doubt_follow_saved(struct doubt *doubt)
{
    const struct doubt_source source = doubt->options.source(doubt->options.context);
    struct buffer names = {0};
    struct slice name;

    if (source.store == NULL) {
        return;
    }
    doubt->follows_saved = !source.mirrored || mirror_list_patroni(source.store, &names) == 0;
    for (struct reader it = reader_from(buffer_slice(&names));
         doubt->follows_saved && doubt->service_count < DOUBT_SERVICES_MAX &&
         strings_next(&it, &name);) {
        (void)service_obtain(doubt, name); /* If memory runs out, the next lookup adds it. */
    }
    buffer_deinit(&names);
}

void doubt_tick(struct doubt *doubt)
{
    if (doubt == NULL) {
        return;
    }
    if (!doubt->follows_saved) {
        doubt_follow_saved(doubt);
    }
    if (doubt->service_count > 0 && !uv_is_active((uv_handle_t *)&doubt->timer)) {
        doubt_on_timer(&doubt->timer);
    }
}

void doubt_note_lookup(struct doubt *doubt, struct slice service)
{
    mirror_queue_add(doubt->lookups,
                     &(struct mirror_request){.datacenter = SLICE_EMPTY, .name = service});
}

struct doubt *doubt_new(const struct doubt_options *options)
{
    struct doubt *doubt = calloc(1, sizeof(*doubt));
    uint8_t ip[sizeof(struct in6_addr)];
    const size_t ip_size = address_parse_ip(slice_from_text(options->advertise_address), ip);

    if (doubt == NULL ||
        (doubt->lookups = mirror_queue_new(options->loop, doubt_on_lookups, doubt)) == NULL) {
        free(doubt);
        return NULL;
    }
    doubt->options = *options;
    doubt->poller.options = &doubt->options;
    doubt->on_loopback = ip_size > 0 && address_is_loopback(ip, ip_size);
    (void)uv_timer_init(options->loop, &doubt->timer); /* Cannot fail. */
    doubt->timer.data = doubt;
    uv_unref((uv_handle_t *)&doubt->timer);
    return doubt;
}

void doubt_free(struct doubt *doubt)
{
    if (doubt == NULL) {
        return;
    }
    for (struct service *service = LIST_FIRST(&doubt->services), *next; service != NULL;
         service = next) {
        next = LIST_NEXT(service, entry);
        service_free(doubt, service);
    }
    assert(doubt->poller.request_count == 0);
    buffer_deinit(&doubt->corrections);
    mirror_queue_free(doubt->lookups);
    uv_close((uv_handle_t *)&doubt->timer, handle_free_data);
}
