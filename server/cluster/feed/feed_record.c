/* Reads, encodes, decodes and stores the record of a service instance. */

#include "server/cluster/feed/feed_record.h"

#include "server/cluster/feed/feed_message.h"
#include "server/state/commands/command.h"
#include "server/state/tables/catalog_write.h"

enum {
    RECORD_START = 0, /* The first byte of a record. That of a command is never 0. */
    FIELD_FACTS = FEED_REQUIRED | 1,
};

void feed_record_read(struct store_txn *txn, struct catalog_health *health,
                      const struct catalog_node *node, const struct catalog_service *service,
                      bool brief, struct buffer *checks, struct feed_record *out)
{
    const struct catalog_check *check;

    *out = (struct feed_record){
        .registration = {.node = *node, .has_service = true, .service = *service}};
    buffer_clear(checks);
    catalog_health_begin(health, txn, node->name, service->id);
    while ((check = catalog_health_next(health)) != NULL) {
        const struct catalog_check for_dns = {
            .id = check->id, .status = check->status, .service_id = check->service_id};

        catalog_registration_add_check(&out->registration, checks, brief ? &for_dns : check);
    }
    store_require_memory(txn, !checks->failed);
    out->view = instance_view_get(txn, service);
}

void feed_record_encode(struct buffer *out, const struct feed_record *record)
{
    buffer_put_u8(out, RECORD_START);
    size_t start = buffer_string_begin(out);

    catalog_registration_encode(out, &record->registration);
    buffer_string_end(out, start);
    instance_view_encode(out, &record->view);
    if (record->has_facts) {
        buffer_put_u8(out, FIELD_FACTS);
        start = buffer_string_begin(out);
        tie_facts_encode(out, &record->facts);
        buffer_string_end(out, start);
    }
}

static bool record_decode(struct slice bytes, struct feed_record *out)
{
    const struct catalog_service *service = &out->registration.service;
    struct reader it = reader_from(bytes);

    *out = (struct feed_record){0};
    if (reader_u8(&it) != RECORD_START) {
        return command_registration(bytes, &out->registration);
    }
    if (!catalog_registration_decode(reader_string(&it), &out->registration)) {
        return false;
    }
    out->view = instance_view_decode(&it);
    while (!it.failed && it.at < it.end) {
        const uint8_t field = reader_u8(&it);
        const struct slice value = reader_string(&it);

        if (field == FIELD_FACTS && tie_facts_decode(value, &out->facts)) {
            out->has_facts = true;
        } else if ((field & FEED_REQUIRED) != 0) {
            return false;
        }
    }
    /* instance_view_get would overlook the view of any other instance. */
    return !it.failed && (instance_view_is_plain(&out->view) || primary_may_tie(service));
}

bool feed_record_next(struct reader *list, struct feed_record *out)
{
    if (list->failed || list->at == list->end) {
        return false;
    }
    const bool valid = record_decode(reader_string(list), out);

    list->failed |= !valid;
    return !list->failed;
}

/* --- in a DNS mirror --- */

/* Stores `value`, or deletes the record if that is empty. */
static void view_replace(struct store_txn *txn, struct slice node, struct slice service_id,
                         struct slice value)
{
    struct primary_key key;
    const struct slice at = primary_key_of_instance(&key, PRIMARY_RECORD_VIEW, node, service_id);

    if (value.size == 0) {
        store_delete(txn, STORE_PRIMARY, at);
    } else {
        store_put(txn, STORE_PRIMARY, at, value);
    }
}

void feed_record_forget(struct store_txn *txn, struct slice node, struct slice service_id)
{
    view_replace(txn, node, service_id, SLICE_EMPTY);
}

void feed_record_store(struct store_txn *txn, uint64_t index, const struct feed_record *record)
{
    const struct catalog_service *service = &record->registration.service;
    const struct slice node = record->registration.node.name;
    struct slice stored = SLICE_EMPTY;
    struct buffer value = {0};

    instance_view_find_stored(txn, node, service->id, &stored);
    if (record->has_facts || !instance_view_is_plain(&record->view)) {
        instance_view_encode(&value, &record->view);
    }
    if (record->has_facts) {
        tie_facts_encode(&value, &record->facts);
    }
    if (!slice_equal(stored, store_bytes(txn, &value))) {
        view_replace(txn, node, service->id, buffer_slice(&value));
        catalog_touch_instance(txn, index, node, service->name);
    }
    buffer_deinit(&value);
}
