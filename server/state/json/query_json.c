/* Reads and writes the definitions of prepared queries as JSON. */

#include "server/state/json/query_json.h"

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/state/json/catalog_json.h"

struct members {
    struct query query;
    struct slice id, session, peer, sameness_group;
    struct slice target_datacenter, target_peer, target_partition, target_namespace;
    int64_t nearest_count;
    const json_t *template, *dns, *service, *failover, *targets;
    const json_t *tags, *ignored_checks, *node_meta, *service_meta, *datacenters;
};

#define FIELD(name, type, member) {name, JSON_FIELD_##type, offsetof(struct members, member)}
#define DECODE(json, type_name, fields)                                                            \
    ((json) == NULL ||                                                                             \
     json_decode(json, "structs." type_name, fields, ARRAY_COUNT(fields), out, err))

/* Unknown members are ignored, because newer clients send empty ones such as Namespace. */
static bool members_read(const json_t *json, struct members *out, struct errmsg *err)
{
    static const struct json_field top[] = {
        FIELD("ID", STRING, id),
        FIELD("Name", STRING, query.name),
        FIELD("Session", STRING, session),
        FIELD("Token", STRING, query.token),
        FIELD("Template", OBJECT, template),
        FIELD("Service", OBJECT, service),
        FIELD("DNS", OBJECT, dns),
        JSON_FIELD_OTHERS,
    };
    static const struct json_field template[] = {
        FIELD("Type", STRING, query.template_type),
        FIELD("Regexp", STRING, query.regexp),
        FIELD("RemoveEmptyTags", BOOL, query.remove_empty_tags),
        JSON_FIELD_OTHERS,
    };
    static const struct json_field service[] = {
        FIELD("Service", STRING, query.service),
        FIELD("Failover", OBJECT, failover),
        FIELD("OnlyPassing", BOOL, query.only_passing),
        FIELD("IgnoreCheckIDs", STRINGS, ignored_checks),
        FIELD("Near", STRING, query.near),
        FIELD("Tags", STRINGS, tags),
        FIELD("NodeMeta", STRING_MAP, node_meta),
        FIELD("ServiceMeta", STRING_MAP, service_meta),
        FIELD("Connect", BOOL, query.connect),
        FIELD("Peer", STRING, peer),
        FIELD("SamenessGroup", STRING, sameness_group),
        JSON_FIELD_OTHERS,
    };
    static const struct json_field failover[] = {
        FIELD("NearestN", INT, nearest_count),
        FIELD("Datacenters", STRINGS, datacenters),
        FIELD("Targets", ARRAY, targets),
        JSON_FIELD_OTHERS,
    };
    static const struct json_field dns[] = {FIELD("TTL", STRING, query.ttl), JSON_FIELD_OTHERS};

    return DECODE(json, "PreparedQuery", top) &&
           DECODE(out->template, "QueryTemplateOptions", template) &&
           DECODE(out->service, "ServiceQuery", service) &&
           DECODE(out->failover, "QueryDatacenterOptions", failover) &&
           DECODE(out->dns, "QueryDNSOptions", dns);
}

static bool is_default(struct slice name)
{
    return name.size == 0 || slice_equal(name, SLICE_LITERAL("default"));
}

/* Reads Failover.Targets as the list of failover datacenters. */
static bool targets_read(struct query_form *form, struct members *out, struct errmsg *err)
{
    static const struct json_field target[] = {
        FIELD("Datacenter", STRING, target_datacenter),
        FIELD("Peer", STRING, target_peer),
        FIELD("Partition", STRING, target_partition),
        FIELD("Namespace", STRING, target_namespace),
        JSON_FIELD_OTHERS,
    };
    const size_t count = json_array_size(out->targets);
    struct buffer *list = &form->lists[2];

    if (out->nearest_count != 0 || json_array_size(out->datacenters) > 0) {
        return errmsg_fail(err, "Targets cannot be populated with NearestN or Datacenters");
    }
    for (size_t i = 0; i < count; i++) {
        out->target_datacenter = SLICE_EMPTY;
        if (!DECODE(json_array_get(out->targets, i), "QueryFailoverTarget", target)) {
            return false;
        }
        if (out->target_peer.size > 0 || !is_default(out->target_partition) ||
            !is_default(out->target_namespace)) {
            form->unsupported = "Failover.Targets with a Peer, Partition or Namespace";
        }
        strings_pack_add(list, out->target_datacenter);
    }
    form->query.as_targets = true;
    form->query.datacenters =
        list->failed ? STRINGS_NULL : strings_from_packed(buffer_slice(list), (uint32_t)count);
    return true;
}

bool query_form_read(struct query_form *form, const json_t *json, struct errmsg *err)
{
    struct query *query = &form->query;
    struct members in = {.id = SLICE_EMPTY,
                         .session = SLICE_EMPTY,
                         .query = {.name = SLICE_EMPTY,
                                   .token = SLICE_EMPTY,
                                   .template_type = SLICE_EMPTY,
                                   .regexp = SLICE_EMPTY,
                                   .ttl = SLICE_EMPTY,
                                   .service = SLICE_EMPTY,
                                   .near = SLICE_EMPTY}};

    if (!members_read(json, &in, err)) {
        return false;
    }
    *query = in.query;
    query->tags = catalog_json_pack_list(&form->lists[0], in.tags);
    query->ignored_checks = catalog_json_pack_list(&form->lists[1], in.ignored_checks);
    query->datacenters = catalog_json_pack_list(&form->lists[2], in.datacenters);
    query->node_meta = catalog_json_pack_map(&form->lists[3], in.node_meta);
    query->service_meta = catalog_json_pack_map(&form->lists[4], in.service_meta);
    query->nearest_count = in.nearest_count > 0 ? (uint64_t)in.nearest_count : 0;
    form->id = in.id;
    form->session = in.session;
    form->nearest_count = in.nearest_count;
    form->node_meta = in.node_meta;
    form->unsupported = in.sameness_group.size > 0 ? "SamenessGroup" : NULL;
    if (in.peer.size > 0) {
        form->unsupported = "Peer";
    }
    if (json_array_size(in.targets) > 0 && !targets_read(form, &in, err)) {
        return false;
    }
    for (size_t i = 0; i < ARRAY_COUNT(form->lists); i++) {
        if (form->lists[i].failed) {
            return errmsg_fail(err, "out of memory");
        }
    }
    return true;
}

void query_form_deinit(struct query_form *form)
{
    for (size_t i = 0; i < ARRAY_COUNT(form->lists); i++) {
        buffer_deinit(&form->lists[i]);
    }
}

/* --- output --- */

static void put_id(struct buffer *out, const char *name, const struct uuid *id)
{
    char text[UUID_TEXT_BYTES + 1];

    uuid_format(id, text);
    json_member_text(out, name, uuid_is_zero(id) ? "" : text);
}

static void put_failover(struct buffer *out, const struct query *query)
{
    struct reader it = strings_begin(query->datacenters);
    struct slice name;

    json_member_open(out, "Failover", '{');
    json_member_u64(out, "NearestN", query->nearest_count);
    json_member_strings(out, "Datacenters", query->as_targets ? STRINGS_NULL : query->datacenters);
    if (query->as_targets) {
        json_member_open(out, "Targets", '[');
        while (strings_next(&it, &name)) {
            json_open(out, '{');
            json_member_text(out, "Peer", "");
            json_member_string(out, "Datacenter", name);
            buffer_append_char(out, '}');
        }
        buffer_append_char(out, ']');
    }
    buffer_append_char(out, '}');
}

void query_put_json(struct buffer *out, const struct query *query)
{
    json_open(out, '{');
    put_id(out, "ID", &query->id);
    json_member_string(out, "Name", query->name);
    put_id(out, "Session", &query->session);
    json_member_string(out, "Token", query->token);
    json_member_open(out, "Template", '{');
    json_member_string(out, "Type", query->template_type);
    json_member_string(out, "Regexp", query->regexp);
    json_member_bool(out, "RemoveEmptyTags", query->remove_empty_tags);
    buffer_append_char(out, '}');
    json_member_open(out, "Service", '{');
    json_member_string(out, "Service", query->service);
    put_failover(out, query);
    json_member_bool(out, "OnlyPassing", query->only_passing);
    json_member_strings(out, "IgnoreCheckIDs", query->ignored_checks);
    json_member_string(out, "Near", query->near);
    json_member_strings(out, "Tags", query->tags);
    json_member_map(out, "NodeMeta", query->node_meta);
    json_member_map(out, "ServiceMeta", query->service_meta);
    json_member_bool(out, "Connect", query->connect);
    buffer_append_char(out, '}');
    json_member_open(out, "DNS", '{');
    json_member_string(out, "TTL", query->ttl);
    buffer_append_char(out, '}');
    json_member_u64(out, "CreateIndex", query->create_index);
    json_member_u64(out, "ModifyIndex", query->modify_index);
    buffer_append_char(out, '}');
}
