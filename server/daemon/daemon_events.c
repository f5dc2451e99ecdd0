/* Passes gossip events to the components, and applies the filters of user events. */

#include "server/base/log.h"
#include "server/base/regex/regex.h"
#include "server/daemon/daemon_internal.h"
#include "server/gossip/wan.h"

static const struct slice event_new_leader = SLICE_LITERAL("consul:new-leader");

/* --- Event filters --- */

/* Returns whether any local service matches the service and tag filters. */
static bool event_service_matches(const struct agent *agent, struct regex *service,
                                  struct regex *tag)
{
    const struct agent_service *local;
    struct buffer scratch = {0};
    size_t position = 0;
    bool tagged = false;

    while (!tagged && (local = agent_service_next(agent, &position)) != NULL) {
        const struct catalog_service *record = agent_service_record(local);
        struct strings tags = record->tags;
        struct slice text;

        if (!regex_matches(service, record->name)) {
            continue;
        }
        agent_show_tags(agent, record->id, &tags, &scratch);
        tagged = tag == NULL;
        for (struct reader it = strings_begin(tags); !tagged && strings_next(&it, &text);) {
            tagged = regex_matches(tag, text);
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

static bool event_is_meant(void *context, const struct event *event)
{
    const struct daemon *daemon = context;
    const struct slice node_name = slice_from_text(daemon->config->node_name);
    struct regex *node = NULL;
    struct regex *service = NULL;
    struct regex *tag = NULL;
    const bool compiled = event_compile(event->node_filter, &node) &&
                          event_compile(event->service_filter, &service) &&
                          event_compile(event->tag_filter, &tag);
    const bool meant = compiled && (node == NULL || regex_matches(node, node_name)) &&
                       (service == NULL || (daemon->agent != NULL &&
                                            event_service_matches(daemon->agent, service, tag)));

    regex_free(node);
    regex_free(service);
    regex_free(tag);
    return meant;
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
