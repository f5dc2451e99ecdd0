/* Tells the web UI which DNS names Patroni clusters have, and what this server's resolver answers
 * for each. The request's body has one leader key in each line. */

#include "server/api/v1/ui_names.h"

#include "dns/dns.h"
#include "kv/catalog/instance_view.h"
#include "kv/catalog/readers.h"
#include "server/agent/doubt/doubt.h"
#include "server/api/v1/v1.h"
#include "server/base/json.h"
#include "server/cluster/readers/patroni_facts.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/patroni/patroni.h"
#include "server/state/readers/readers.h"

enum {
    STEP_CLUSTERS_MAX = 4,
    INSTANCES_MAX = 128, /* Further instances of a cluster add no names. */
    SEARCHED_MAX = 256,  /* the same for the services on the members' nodes */
    NAMES_MAX = 64,
};

struct names {
    const struct http_request *request;
    struct store_txn *txn;
    struct dns_peek *peek;
    struct buffer *out;
    json_t *seen; /* the set of the names in `out` */
    size_t instances, searched;
    struct slice own; /* the service that Patroni has registered, if any */
    bool led;         /* An instance has a leader's tag. */
    bool hidden;      /* The caller may not read one of the instances. */
};

/* Appends a name with its answer, unless it is listed already. `tag` may be empty. */
static void names_put(struct names *names, struct slice tag, struct slice service)
{
    char name[256];
    struct dns_peeked peeked;
    const int size = snprintf(name, sizeof(name), "%.*s%s%.*s.service.%s", (int)tag.size, tag.data,
                              tag.size > 0 ? "." : "", (int)service.size, service.data,
                              dns_peek_config(names->peek)->domain);

    if (size >= (int)sizeof(name) || json_object_size(names->seen) == NAMES_MAX ||
        json_object_get(names->seen, name) != NULL ||
        !store_require_memory(names->txn,
                              json_object_set_nocheck(names->seen, name, json_null()) == 0)) {
        return;
    }
    json_open(names->out, '{');
    json_member_string(names->out, "Service", service);
    json_member_string(names->out, "Tag", tag);
    if (dns_peek(names->peek, name, &peeked)) {
        json_member_text(names->out, peeked.found ? "Answer" : "Failure", peeked.text);
    }
    buffer_append_char(names->out, '}');
}

static void names_add(struct names *names, const struct catalog_service *service)
{
    struct slice tag;

    names->instances++;
    if (!caller_sees(&names->request->caller, service->node, service->name)) {
        names->hidden = true;
        return;
    }
    names_put(names, SLICE_LITERAL(""), service->name);
    for (struct reader it = strings_begin(service->tags); strings_next(&it, &tag);) {
        names_put(names, tag, service->name);
        names->led |= instance_is_leader_tag(tag);
    }
}

static void names_add_tie(struct names *names, const struct primary_tie *tie)
{
    struct catalog_service service;

    if (catalog_service_find(names->txn, tie->node, tie->service_id, &service)) {
        names_add(names, &service);
    }
}

/* Applications use Patroni's names for both roles, also while no instance has such a tag. */
static void names_add_roles(struct names *names)
{
    if (names->own.size > 0 && !names->hidden) {
        names_put(names, SLICE_LITERAL("replica"), names->own);
        if (!names->led) {
            names_put(names, SLICE_LITERAL("master"), names->own);
        }
    }
}

/* Adds the services for readers on a member's node that have no tie. They get one only from a
 * response of Patroni to their check. */
static void names_add_member(void *context, const struct patroni_member_key *member)
{
    struct names *names = context;
    struct catalog_service service;
    struct catalog_scan scan;
    struct primary_tie tie;

    catalog_services_begin(&scan, names->txn, member->session.node);
    for (; names->searched < SEARCHED_MAX && catalog_services_next(&scan, &service);
         names->searched++) {
        if (readers_mode_of(&service) != READERS_MODE_UNSET &&
            (!readers_tie_find(names->txn, service.node, service.id, &tie) ||
             tie.member.size == 0)) {
            names_add(names, &service);
        }
    }
    catalog_scan_end(&scan);
}

/* Like the status, this assumes Patroni's own service for a cluster without ties. */
static void names_add_untied(struct names *names, struct slice leader_key)
{
    struct slice rest = patroni_name_of(leader_key), scope = rest;
    struct catalog_service service;
    struct catalog_scan scan;
    struct buffer name = {0};

    while (rest.size > 0) {
        scope = slice_take_field(&rest, '/');
    }
    patroni_service_name(&name, scope);
    catalog_instances_begin(&scan, names->txn, store_bytes(names->txn, &name));
    while (names->instances < INSTANCES_MAX && catalog_instances_next(&scan, &service, NULL)) {
        names_add(names, &service);
    }
    catalog_scan_end(&scan);
    buffer_deinit(&name);
}

static void names_put_cluster(struct names *names, struct slice leader_key, struct slice prefix)
{
    struct primary_scan ties;
    struct readers_scan readers;
    struct primary_tie tie;

    json_open(names->out, '{');
    json_member_string(names->out, "LeaderKey", leader_key);
    json_member_open(names->out, "Names", '[');
    primary_scan_cluster(&ties, names->txn, leader_key);
    while (names->instances < INSTANCES_MAX && primary_scan_next(&ties, &tie)) {
        names_add_tie(names, &tie);
        if ((tie.flags & PRIMARY_DECLARED) == 0) {
            names->own = tie.service;
        }
    }
    primary_scan_end(&ties);
    if (names->instances == 0) {
        names_add_untied(names, leader_key);
    }
    names_add_roles(names);
    readers_scan_begin(&readers, names->txn, leader_key);
    while (names->instances < INSTANCES_MAX && readers_scan_next(&readers, &tie)) {
        names_add_tie(names, &tie);
    }
    readers_scan_end(&readers);
    patroni_members_visit(names->txn, prefix, names_add_member, names, &(size_t){0});
    buffer_append_char(names->out, ']');
    json_member_bool(names->out, "Hidden", names->hidden);
    buffer_append_char(names->out, '}');
}

/* Returns a resolver with the caller's permissions, or NULL. */
static struct dns_peek *peek_for(const struct http_request *request)
{
    const struct v1 *v1 = v1_of(request);
    const struct permissions *permissions = request->caller.permissions;
    struct dns_config config = v1->config->dns;

    config.a_record_limit = 0;
    config.corrections = doubt_corrections(v1->doubt);
    config.restricted = !request->caller.unrestricted;
    config.permissions = permissions != NULL ? permissions->bytes : SLICE_EMPTY;
    return dns_peek_new(&config, v1->store, NULL);
}

static void names_chunk(struct http_request *request, struct store_txn *txn,
                        struct http_chunk *chunk)
{
    const struct caller *caller = &request->caller;
    struct slice rest = request->body;
    struct dns_peek *peek = chunk->out != NULL ? peek_for(request) : NULL;

    if (chunk->out == NULL || !store_require_memory(txn, peek != NULL)) {
        chunk->done = true; /* The response has no index. */
        return;
    }
    if (chunk->offset > 0) {
        rest = slice_from(rest.data + chunk->offset, rest.size - chunk->offset);
    }
    buffer_append_text(chunk->out, chunk->offset == 0 ? "[" : "");
    for (int i = 0; i < STEP_CLUSTERS_MAX && rest.size > 0; i++) {
        const struct slice key = slice_take_field(&rest, '\n');
        struct slice prefix;

        if (patroni_leader_key(key, &prefix) &&
            caller_may(caller, RESOURCE_KEY, key, ACCESS_READ)) {
            struct names names = {request, txn, peek, chunk->out, .seen = json_object()};

            buffer_append_text(chunk->out, chunk->begun ? "," : "");
            names_put_cluster(&names, key, prefix);
            json_decref(names.seen);
            chunk->begun = true;
        }
    }
    dns_peek_free(peek);
    chunk->offset = request->body.size - rest.size;
    chunk->done = rest.size == 0;
    buffer_append_text(chunk->out, chunk->done ? "]" : "");
}

void v1_ui_names(struct http_request *request)
{
    http_read_start(
        request, &(struct http_read_spec){.chunk = names_chunk, .flags = HTTP_READ_LEADER_HEADERS});
}
