/* Decides whether a service with EnableTagOverride keeps its local tags or adopts those in the
 * catalog. The agent adopts tags that another program has set after the service's last
 * registration. It overwrites older tags, even if they reach the catalog later through a snapshot
 * restore or a delayed write. Otherwise, old tags could mark a former database primary as the
 * primary indefinitely. */

#include "kv/util/hash.h"
#include "server/agent/agent_internal.h"

static uint64_t tags_hash(struct strings tags)
{
    return hash_slice(HASH_INITIAL, tags.packed);
}

void agent_tags_registered(struct agent_service *service, const struct buffer *encoded)
{
    struct catalog_service record;

    service->unconfirmed = true;
    if (catalog_service_decode(buffer_slice(encoded), &record) &&
        !slice_equal(record.tags.packed, service->record.tags.packed)) {
        service->replaced_tags = tags_hash(service->record.tags);
    }
}

bool agent_tags_reloaded(struct agent_service *service, struct buffer *encoded)
{
    struct catalog_service record;
    struct buffer kept = {0};

    if (!catalog_service_decode(buffer_slice(encoded), &record)) {
        return false;
    }
    const bool edited = tags_hash(record.tags) != service->configured_tags;

    service->configured_tags = tags_hash(record.tags);
    if (edited || !service->from_config || service->deleted || !record.enable_tag_override ||
        !service->record.enable_tag_override) {
        return false;
    }
    record.tags = service->record.tags;
    catalog_service_encode(&kept, &record);
    if (kept.failed) {
        buffer_deinit(&kept);
        return false;
    }
    buffer_deinit(encoded);
    *encoded = kept;
    return true;
}

void agent_tags_confirmed(struct agent *agent, struct agent_service *service)
{
    const bool changed = service->unconfirmed;

    /* The catalog has tags that Patroni has not registered yet. They must not be adopted after a
     * restart of the agent, because the promotion may have been abandoned by then. */
    if (service->registered.size > 0) {
        return;
    }
    service->unconfirmed = false;
    if (changed && service->record.enable_tag_override) {
        agent_service_keep(agent, service);
    }
}

/* Returns whether the tags in the catalog's record `theirs`, which differ from the local tags, were
 * set after the service's last registration. */
static bool tags_are_newer(const struct agent *agent, const struct agent_service *service,
                           const struct catalog_service *theirs)
{
    const bool stray = uv_now(agent->loop) < service->stray_until_ms &&
                       tags_hash(theirs->tags) == service->replaced_tags;

    return !service->unconfirmed && !stray && theirs->modify_index > service->catalog_index;
}

/* Saves the tags that the agent has adopted from the catalog in the service's definition on disk.
 * After a restart, they then still take precedence over older tags from a snapshot restore. If
 * saving fails, the saved definition keeps its previous tags. */
static void tags_keep(struct agent *agent, struct agent_service *service)
{
    static const char *const own[] = {"Tags", NULL};
    json_t *definition = agent_definition_copy_without(service->definition, own);
    json_t *list = json_array();
    struct reader it = reader_from(service->record.tags.packed);
    bool whole = definition != NULL && list != NULL;

    for (uint32_t i = 0; whole && i < service->record.tags.count; i++) {
        const struct slice tag = reader_string(&it);

        whole = json_array_append_new(list, json_stringn(tag.data, tag.size)) == 0;
    }
    if (whole && json_object_set(definition, "Tags", list) == 0) {
        json_decref(service->definition);
        service->definition = json_incref(definition);
        agent_service_keep(agent, service);
    }
    json_decref(list);
    json_decref(definition);
}

bool agent_tags_compare(struct agent *agent, struct agent_service *service,
                        const struct catalog_service *theirs)
{
    struct catalog_service changed = service->record;
    struct buffer encoded = {0};

    if (!service->record.enable_tag_override) {
        return true;
    }
    if (slice_equal(service->record.tags.packed, theirs->tags.packed)) {
        service->catalog_index = theirs->modify_index;
        agent_tags_confirmed(agent, service);
        return true;
    }
    if (!tags_are_newer(agent, service, theirs)) {
        /* Forget the remembered ModifyIndex, because this may be a new cluster whose indexes have
         * started again from the beginning. */
        service->catalog_index = 0;
        if (!service->unconfirmed) {
            service->unconfirmed = true;
            agent_service_keep(agent, service);
        }
        return true;
    }
    changed.tags = theirs->tags;
    catalog_service_encode(&encoded, &changed);
    if (encoded.failed) {
        buffer_deinit(&encoded);
        return false;
    }
    agent_service_set_record(agent, service, &encoded);
    service->catalog_index = theirs->modify_index;
    tags_keep(agent, service);
    return true;
}
