/* Passes gossip events to the components, and applies the filters of user events. */

#include "server/base/log.h"
#include "server/base/regex/regex.h"
#include "server/daemon/daemon_internal.h"
#include "server/gossip/wan.h"

static const struct slice event_new_leader = SLICE_LITERAL("consul:new-leader");

/* --- Event filters --- */

/* The compiled filters of an event. An empty filter is NULL. */
struct event_filters {
    struct regex *node, *service, *tag;
    struct regex_budget budget;
    struct errmsg err;
};

static enum regex_result event_match(struct event_filters *filters, const struct regex *regex,
                                     struct slice text)
{
    if (regex == NULL) {
        return REGEX_MATCH;
    }
    return regex_match(regex, text, &filters->budget, &filters->err);
}

static enum regex_result event_match_service(struct event_filters *filters,
                                             const struct catalog_service *service)
{
    enum regex_result result = event_match(filters, filters->service, service->name);
    struct reader it = strings_begin(service->tags);
    struct slice tag;

    if (result != REGEX_MATCH || filters->tag == NULL) {
        return result;
    }
    result = REGEX_NO_MATCH;
    while (result == REGEX_NO_MATCH && strings_next(&it, &tag)) {
        result = event_match(filters, filters->tag, tag);
    }
    return result;
}

/* Matches this node's name, and then the local services until one of them matches. */
static enum regex_result event_match_agent(struct event_filters *filters,
                                           const struct daemon *daemon)
{
    enum regex_result result =
        event_match(filters, filters->node, slice_from_text(daemon->config->node_name));
    const struct agent_service *local;
    size_t position = 0;

    if (result != REGEX_MATCH || filters->service == NULL) {
        return result;
    }
    result = REGEX_NO_MATCH;
    while (result == REGEX_NO_MATCH && daemon->agent != NULL &&
           (local = agent_service_next(daemon->agent, &position)) != NULL) {
        result = event_match_service(filters, agent_service_record(local));
    }
    return result;
}

/* Compiles one of a received event's filters (node, service or tag) into a regular expression.
 * `*out` is NULL for an empty filter. Returns false if this agent cannot parse the filter, even
 * though the sender accepted it. This agent then ignores the event. */
static bool event_compile(struct slice pattern, struct regex **out)
{
    struct errmsg ignored;

    *out = pattern.size == 0 ? NULL : regex_new(pattern, &ignored);
    return *out != NULL || pattern.size == 0;
}

static bool event_is_meant(void *context, const struct event *event)
{
    struct event_filters filters = {0};
    enum regex_result result = REGEX_NO_MATCH;

    if (event_compile(event->node_filter, &filters.node) &&
        event_compile(event->service_filter, &filters.service) &&
        event_compile(event->tag_filter, &filters.tag)) {
        result = event_match_agent(&filters, context);
    }
    if (result == REGEX_ERROR) {
        log_write(LOG_WARN, "agent", "ignored an event, failed to apply its filters: error=\"%s\"",
                  filters.err.text);
    }
    regex_free(filters.node);
    regex_free(filters.service);
    regex_free(filters.tag);
    return result == REGEX_MATCH;
}

static void event_on_event(void *context)
{
    struct agent *agent = ((struct daemon *)context)->agent;

    if (agent != NULL) { /* The agent is NULL during startup and shutdown. */
        /* Wake the blocking queries on /v1/event/list in the next event loop iteration. This
         * callback is called from gossip code, and the queries must not run inside that code. */
        agent_wake_soon(agent);
    }
}

struct events *daemon_events_new(struct daemon *daemon)
{
    const struct events_handlers handlers = {
        .context = daemon, .is_meant = event_is_meant, .on_event = event_on_event};

    return events_new(&handlers);
}

/* --- Gossip callbacks --- */

void daemon_on_gossip(void *context, const struct gossip_event *event)
{
    struct daemon *daemon = context;

    if (event->type == GOSSIP_EVENT_RESPONSE) {
        v1_keyring_hear(&daemon->v1, false, event);
    } else if (event->type == GOSSIP_EVENT_DIRECT) {
        daemon_doctor_hear(daemon, event->name, event->payload);
    } else if (event->type == GOSSIP_EVENT_KEYRING && daemon->v1.wan != NULL) {
        wan_lan_keys_changed(daemon->v1.wan);
    }
    if (event->type != GOSSIP_EVENT_USER) {
        return;
    }
    if (!slice_equal(event->name, event_new_leader)) {
        events_receive(daemon->events, event->name, event->payload, event->ltime);
    } else if (daemon->agent != NULL) {
        log_write(LOG_INFO, "agent", "New leader elected: payload=%.*s", (int)event->payload.size,
                  event->payload.data == NULL ? "" : event->payload.data);
        agent_leader_changed(daemon->agent);
    }
}

void daemon_announce_leader(struct daemon *daemon)
{
    struct pool *pool = membership_pool(daemon->membership);

    /* gossip_fire fails only for an oversized event, and this event is always small enough. */
    (void)gossip_fire(pool_gossip(pool), pool_now_us(), event_new_leader,
                      slice_from_text(daemon->config->node_name));
    pool_wake(pool);
}
