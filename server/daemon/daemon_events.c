/* Passes gossip events to the components, and applies the filters of user events. */

#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/base/regex/regex.h"
#include "server/daemon/daemon_internal.h"
#include "server/gossip/wan.h"

static const struct slice event_new_leader = SLICE_LITERAL("consul:new-leader");

/* --- Event filters --- */

/* The work of an event's filters, in the units of regex_matches_within. Gossip can deliver hundreds
 * of events at once, so only a few of them get more than the usual amount. An agent ignores an
 * event that needs more, and logs a warning. */
enum { EVENT_WORK_USUAL = 128 * 1024, EVENT_WORK_MAX = 2 * 1024 * 1024 };

/* The filters of an event. An empty one is NULL. */
struct event_filters {
    struct regex *node, *service, *tag;
    uint64_t budget;
};

/* Returns whether any local service matches the service and tag filters. */
static bool event_service_matches(const struct agent *agent, struct event_filters *filters)
{
    const struct agent_service *local;
    struct buffer scratch = {0};
    size_t position = 0;
    bool tagged = false;

    while (!tagged && filters->budget > 0 &&
           (local = agent_service_next(agent, &position)) != NULL) {
        const struct catalog_service *record = agent_service_record(local);
        struct strings tags = record->tags;
        struct slice text;

        if (!regex_matches_within(filters->service, record->name, &filters->budget)) {
            continue;
        }
        agent_show_tags(agent, record->id, &tags, &scratch);
        tagged = filters->tag == NULL;
        for (struct reader it = strings_begin(tags);
             !tagged && filters->budget > 0 && strings_next(&it, &text);) {
            tagged = regex_matches_within(filters->tag, text, &filters->budget);
        }
    }
    buffer_deinit(&scratch);
    return tagged;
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

/* Returns whether the filters select this agent. That means nothing if no budget is left. */
static bool event_selects(const struct daemon *daemon, struct event_filters *filters,
                          uint64_t budget)
{
    const struct slice node_name = slice_from_text(daemon->config->node_name);

    filters->budget = budget;
    return (filters->node == NULL ||
            regex_matches_within(filters->node, node_name, &filters->budget)) &&
           (filters->service == NULL ||
            (daemon->agent != NULL && event_service_matches(daemon->agent, filters)));
}

static bool event_is_meant(void *context, const struct event *event)
{
    static const struct rate costly = {.limited = true, .per_second = 16, .burst = 32};
    static struct rate_bucket costly_events;
    struct event_filters filters = {0};
    const bool compiled = event_compile(event->node_filter, &filters.node) &&
                          event_compile(event->service_filter, &filters.service) &&
                          event_compile(event->tag_filter, &filters.tag);
    bool meant = compiled && event_selects(context, &filters, EVENT_WORK_USUAL);

    if (compiled && filters.budget == 0 && rate_take(&costly_events, &costly, uv_hrtime())) {
        meant = event_selects(context, &filters, EVENT_WORK_MAX);
    }
    if (compiled && filters.budget == 0) {
        log_write(LOG_WARN, "agent",
                  "ignoring a user event, because its filters need too much work; simplify their "
                  "regular expressions: name=\"%.*s\"",
                  (int)event->name.size, event->name.data);
    }
    regex_free(filters.node);
    regex_free(filters.service);
    regex_free(filters.tag);
    return meant && filters.budget > 0;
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
