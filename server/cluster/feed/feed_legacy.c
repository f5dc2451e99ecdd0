/* Converts between feed_record and the encoding of version 0.9.0. This file can be deleted once no
 * agent or datacenter runs that version.
 *
 * There, an instance is a registration command whose tags and own checks already show its view. The
 * rest of the view is a marker in the service's `extra`. The facts are the name of a last, passing
 * check. The feed sends no other check with a name, so a registration cannot forge them. A mirror
 * of 0.9.0 stores all of this as it arrives. */

#include "kv/util/macros.h"
#include "server/cluster/feed/feed_record.h"
#include "server/state/commands/command.h"

#define FACTS_ID_PREFIX "_patroni_tie:"
#define MARK_PREFIX SLICE_LITERAL("mirror ")

/* A node's checks cannot show that serfHealth is ignored, because its instances share them in a
 * mirror. A query for "!replica" must not take a lagging replica for the primary. */
static const struct {
    const char *text;
    bool kept, lagging;
} markers[] = {
    {"{\"HoldsLeaderLock\":true}", true, false},
    {"{\"LaggingReplica\":true}", false, true},
    {"{\"HoldsLeaderLock\":true,\"LaggingReplica\":true}", true, true},
};

struct facts_id {
    char text[sizeof(FACTS_ID_PREFIX) + PRIMARY_ID_BYTES_MAX];
};

/* primary_concerns must be true for `service`. */
static struct slice facts_id(struct facts_id *id, const struct catalog_service *service)
{
    const size_t head = strlen(FACTS_ID_PREFIX);

    assert(head + service->id.size <= sizeof(id->text));
    memcpy(id->text, FACTS_ID_PREFIX, head);
    memcpy(id->text + head, service->id.data, service->id.size);
    return slice_from(id->text, head + service->id.size);
}

/* --- for readers of 0.9.0 --- */

/* Replaces the checks of `sent`, which then borrows from `checks`. */
static void checks_show(const struct feed_record *record, struct catalog_registration *sent,
                        struct buffer *checks)
{
    struct reader it = reader_from(record->registration.checks);
    struct catalog_check check;
    struct view_check added;
    struct buffer facts = {0};
    struct facts_id id;

    sent->check_count = 0;
    while (catalog_registration_next_check(&it, &check)) {
        if (check.service_id.size > 0) {
            check = instance_view_show_check(&record->view, &sent->service, &check);
        }
        catalog_registration_add_check(sent, checks, &check);
    }
    if (instance_view_added_check(&record->view, &sent->service, &added) != NULL) {
        catalog_registration_add_check(sent, checks, &added.check);
    }
    if (record->has_facts) {
        struct tie_facts known = record->facts;

        /* Version 0.9.0 rejects optional fields. */
        known.tls_server_name = SLICE_EMPTY;
        known.timing.demotes = false;
        tie_facts_encode(&facts, &known);
        check = (struct catalog_check){.id = facts_id(&id, &sent->service),
                                       .name = buffer_slice(&facts),
                                       .status = SLICE_LITERAL("passing"),
                                       .service_id = sent->service.id};
        catalog_registration_add_check(sent, checks, &check);
    }
    checks->failed |= facts.failed;
    buffer_deinit(&facts);
}

void feed_legacy_encode(struct buffer *out, const struct feed_record *record)
{
    const struct instance_view *view = &record->view;
    const bool kept = view->ignores_node_failure && !view->hides_leader_tags;
    struct catalog_registration sent = record->registration;
    struct buffer checks = {0}, tags = {0};

    checks_show(record, &sent, &checks);
    /* An agent in doubt may name a critical instance, which then needs its tags. */
    if (!view->critical) {
        instance_view_show_tags(view, &sent.service.tags, &tags);
    }
    for (size_t i = 0; i < ARRAY_COUNT(markers); i++) {
        if (markers[i].kept == kept && markers[i].lagging == view->hides_replica_tag) {
            sent.service.extra = slice_from_text(markers[i].text);
        }
    }
    command_encode_register(out, &sent);
    out->failed |= checks.failed || tags.failed;
    buffer_deinit(&checks);
    buffer_deinit(&tags);
}

/* --- from writers of 0.9.0 --- */

/* Moves the marker into the view. */
static void marker_take(struct feed_record *record)
{
    struct catalog_service *service = &record->registration.service;

    for (size_t i = 0; i < ARRAY_COUNT(markers); i++) {
        if (slice_equal(service->extra, slice_from_text(markers[i].text))) {
            record->view.ignores_node_failure = markers[i].kept;
            record->view.hides_replica_tag = markers[i].lagging;
            service->extra = SLICE_EMPTY;
        }
    }
}

bool feed_legacy_decode(struct slice bytes, struct feed_record *out)
{
    struct catalog_registration *registration = &out->registration;
    struct catalog_check check;
    struct facts_id id;

    *out = (struct feed_record){0};
    if (!command_registration(bytes, registration)) {
        return false;
    }
    if (!primary_concerns(&registration->service)) {
        return true;
    }
    marker_take(out);
    const struct slice wanted = facts_id(&id, &registration->service);
    struct reader it = reader_from(registration->checks);

    for (const char *at = it.at; catalog_registration_next_check(&it, &check); at = it.at) {
        if (it.at == it.end && slice_equal(check.id, wanted) &&
            tie_facts_decode(check.name, &out->facts)) {
            out->has_facts = true;
            registration->checks.size -= (size_t)(it.end - at);
            registration->check_count--;
        }
    }
    return true;
}

/* --- a saved mirror --- */

/* Gives the marks of 0.9.0 the prefix of this version. */
static void marks_convert(struct store_txn *txn, struct slice mark_prefix)
{
    struct store_visit visit;
    struct buffer moved = {0};
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_SETTING, MARK_PREFIX);
    while (store_visit_next(&visit, &key, &value)) {
        buffer_clear(&moved);
        buffer_append_slice(&moved, mark_prefix);
        buffer_append(&moved, key.data + MARK_PREFIX.size, key.size - MARK_PREFIX.size);
        store_delete(txn, STORE_SETTING, key);
        store_put(txn, STORE_SETTING, store_bytes(txn, &moved), value);
    }
    store_visit_end(&visit);
    buffer_deinit(&moved);
}

/* The marker and the check stay without effect until a server's first response replaces them. */
static void service_convert(struct store_txn *txn, uint64_t index, struct slice value)
{
    struct feed_record record = {0};
    struct catalog_service *service = &record.registration.service;
    struct catalog_check check;
    struct facts_id id;

    if (!store_require(txn, catalog_service_decode(value, service)) || !primary_concerns(service)) {
        return;
    }
    record.registration.node.name = service->node;
    record.has_facts = catalog_check_find(txn, service->node, facts_id(&id, service), &check) &&
                       tie_facts_decode(check.name, &record.facts);
    marker_take(&record);
    feed_record_store(txn, index, &record);
}

void feed_legacy_convert_mirror(struct store_txn *txn, uint64_t index, struct slice mark_prefix)
{
    struct store_visit visit;
    struct slice key, value;

    marks_convert(txn, mark_prefix);
    store_visit_begin(&visit, txn, STORE_SERVICE, SLICE_EMPTY);
    while (store_visit_next(&visit, &key, &value)) {
        service_convert(txn, index, value);
    }
    store_visit_end(&visit);
}
