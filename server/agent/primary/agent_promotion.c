/* Names a new holder of Patroni's leader lock as soon as its PostgreSQL has left recovery. Patroni
 * looks at its promotion only once a second, and registers the new role after that. The agent
 * therefore polls Patroni's REST API, with the settings of the service's check.
 *
 * A service that Patroni has registered as a replica has the primary's tags for as long as the
 * responses show a promoted holder. Its definition stays as it is, so that an abandoned promotion
 * or a restart of the agent leaves what Patroni has registered. A declared service has its tags
 * already, and only its check must pass. */

#include <stdlib.h>

#include "server/agent/agent_internal.h"
#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/state/patroni/patroni_api.h"

/* The pause between two requests during the first AGENT_HURRY_MS_MAX, and afterwards. */
enum { PROMOTION_POLL_MS = 50, PROMOTION_SLOW_POLL_MS = 500 };

#define REPLICA_PATH SLICE_LITERAL("/replica")

struct agent_promotion {
    struct agent *agent;
    struct agent_service *service;
    bool declared;
    uint64_t slow_from_ms;
    uv_timer_t timer;
    struct probe *probe; /* the request in progress, or NULL */
};

static void promotion_on_timer(uv_timer_t *timer);

/* Returns the HTTP check that depends on the promotion, or NULL. For a declared service, that is
 * one which does not pass yet. Otherwise it is Patroni's check of a replica. */
static struct agent_check *promotion_check(const struct agent_promotion *promotion)
{
    const struct agent_checks checks =
        agent_checks_of(promotion->agent, slice_from_text(promotion->service->id));

    for (size_t i = 0; i < checks.count; i++) {
        struct agent_check *check = checks.items[i];
        struct slice url = check->spec.http;

        if (check->deleted || check->type != AGENT_CHECK_HTTP) {
            continue;
        }
        if (promotion->declared ? check->status != PROBE_PASSING
                                : slice_take_suffix(&url, REPLICA_PATH)) {
            return check;
        }
    }
    return NULL;
}

/* Replaces the service's record as a registration does. Takes the memory of `encoded`. */
static void promotion_publish(const struct agent_promotion *promotion, struct buffer *encoded)
{
    agent_sync_note(promotion->agent, &promotion->service->sync, AGENT_SYNC_DIRTY);
    agent_tags_registered(promotion->service, encoded);
    agent_service_set_record(promotion->agent, promotion->service, encoded);
    agent_service_keep(promotion->agent, promotion->service);
    agent_sync_kick(promotion->agent);
}

/* Replaces the last tag, "replica", with the primary's tags. Returns false and changes nothing if
 * the last tag is another one, or if memory runs out. */
static bool promotion_add_tags(const struct agent_promotion *promotion)
{
    struct agent_service *service = promotion->service;
    struct catalog_service record = service->record;
    struct reader it = strings_begin(record.tags);
    struct buffer tags = {0}, encoded = {0};
    struct slice tag = SLICE_EMPTY;

    while (strings_next(&it, &tag) && !reader_done(&it)) {
        strings_pack_add(&tags, tag);
    }
    strings_pack_add(&tags, SLICE_LITERAL("primary"));
    strings_pack_add(&tags, SLICE_LITERAL("master"));
    record.tags = strings_from_packed(buffer_slice(&tags), record.tags.count + 1);
    catalog_service_encode(&encoded, &record);
    const bool added =
        slice_equal(tag, SLICE_LITERAL("replica")) && !tags.failed && !encoded.failed;

    if (added) {
        log_write(LOG_INFO, "agent",
                  "Tagging the lock holder as the primary, because PostgreSQL has left recovery: "
                  "service=%s",
                  service->id);
        service->registered = service->encoded;
        service->encoded = (struct buffer){0};
        promotion_publish(promotion, &encoded);
    }
    buffer_deinit(&encoded);
    buffer_deinit(&tags);
    return added;
}

/* Undoes promotion_add_tags. The member is not named as a replica until its own check passes. */
static void promotion_restore_tags(const struct agent_promotion *promotion)
{
    struct agent_check *check = promotion_check(promotion);

    if (promotion->service->registered.size == 0) {
        return;
    }
    log_write(LOG_INFO, "agent", "Restoring the tags that Patroni has registered: service=%s",
              promotion->service->id);
    promotion_publish(promotion, &promotion->service->registered);
    if (check != NULL) {
        agent_check_update(check, PROBE_CRITICAL, SLICE_EMPTY);
        agent_check_hurry(check, uv_now(promotion->agent->loop) + AGENT_HURRY_MS_MAX);
    }
}

static void promotion_on_response(void *context, enum probe_status status, struct slice output)
{
    struct agent_promotion *promotion = context;
    struct agent_check *check = promotion_check(promotion);
    const uint64_t now_ms = uv_now(promotion->agent->loop);
    const bool promoted = check != NULL && status == PROBE_PASSING &&
                          patroni_api_is_promoted(probe_output_body(output)) &&
                          !agent_sender_is_other(check, output);
    const bool slow = promoted || now_ms >= promotion->slow_from_ms;

    promotion->probe = NULL;
    /* Starting an open timer cannot fail. */
    (void)uv_timer_start(&promotion->timer, promotion_on_timer,
                         slow ? PROMOTION_SLOW_POLL_MS : PROMOTION_POLL_MS, 0);
    /* A request that fails removes the name, as it would if Patroni's check of the primary had made
     * it. The next response or Patroni's registration brings the name back. */
    if (!promoted) {
        promotion_restore_tags(promotion);
    } else if (promotion->declared) {
        agent_check_hurry(check, now_ms + AGENT_HURRY_MS_MAX);
    } else if (promotion->service->registered.size > 0 || promotion_add_tags(promotion)) {
        agent_check_update(check, PROBE_PASSING, output);
    }
}

static void promotion_on_timer(uv_timer_t *timer)
{
    struct agent_promotion *promotion = timer->data;
    const struct agent_check *check = promotion_check(promotion);
    struct buffer url = {0};

    if (check != NULL) {
        struct probe_spec spec = agent_check_probe_spec(check);

        if (!promotion->declared && slice_take_suffix(&spec.http, REPLICA_PATH)) {
            buffer_append_slice(&url, spec.http);
            buffer_append_text(&url, "/primary");
            spec.http = buffer_slice(&url);
        }
        if (!url.failed) {
            promotion->probe = probe_start(timer->loop, &spec, promotion_on_response, promotion);
        }
    }
    buffer_deinit(&url);
    if (promotion->probe == NULL) {
        agent_promotion_abandon(promotion->service);
    }
}

void agent_promotion_start(struct agent *agent, struct agent_service *service, bool declared)
{
    const struct agent_promotion wanted = {.agent = agent,
                                           .service = service,
                                           .declared = declared,
                                           .slow_from_ms =
                                               uv_now(agent->loop) + AGENT_HURRY_MS_MAX};

    if (service->promotion != NULL || promotion_check(&wanted) == NULL) {
        return;
    }
    struct agent_promotion *promotion = malloc(sizeof(*promotion));

    if (promotion == NULL) {
        return;
    }
    *promotion = wanted;
    service->promotion = promotion;
    /* Neither call can fail for a new timer. */
    (void)uv_timer_init(agent->loop, &promotion->timer);
    promotion->timer.data = promotion;
    (void)uv_timer_start(&promotion->timer, promotion_on_timer, 0, 0);
}

void agent_promotion_abandon(struct agent_service *service)
{
    if (service->promotion != NULL) {
        promotion_restore_tags(service->promotion);
        agent_promotion_stop(service);
    }
}

void agent_promotion_stop(struct agent_service *service)
{
    struct agent_promotion *promotion = service->promotion;

    if (promotion == NULL) {
        return;
    }
    if (promotion->probe != NULL) {
        probe_cancel(promotion->probe);
    }
    uv_close((uv_handle_t *)&promotion->timer, handle_free_data);
    service->promotion = NULL;
    buffer_deinit(&service->registered);
}

bool agent_promotion_replaces(const struct agent_check *check)
{
    const struct agent_service *service = agent_service_find(check->agent, check->spec.service_id);

    return service != NULL && service->registered.size > 0 &&
           promotion_check(service->promotion) == check;
}
