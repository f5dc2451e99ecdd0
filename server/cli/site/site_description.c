/* Reads description.hcl, derives names from it, completes it, and writes changes back into its
 * text. */

#include <ctype.h>

#include "kv/util/macros.h"
#include "server/base/hcl.h"
#include "server/cli/site/site_internal.h"
#include "server/state/patroni/patroni.h"

static const struct attribute {
    const char *block; /* empty at the top level */
    const char *key;
    json_type type;
    const char *example; /* At the top level, this is the default. */
} attributes[] = {
    {"", "datacenter", JSON_STRING, "dc1"},
    {"", "namespace", JSON_STRING, SITE_DEFAULT_NAMESPACE},
    {"", "config_dir", JSON_STRING, "/etc/proconsul.d"},
    {"", "data_dir", JSON_STRING, "/var/lib/proconsul"},
    {"", "authenticate_first", JSON_TRUE, "false"},
    {"host", "address", JSON_STRING, "10.0.0.1"},
    {"host", "server", JSON_TRUE, "true"},
    {"host", "services", JSON_ARRAY, "[\"web\"]"},
    {"host", "replica_ports", JSON_ARRAY, "[\"5432\"]"},
    {"host", "coordinator", JSON_TRUE, "true"},
    {"host", "uses", JSON_ARRAY, "[\"shop\"]"},
    {"cluster", "hosts", JSON_ARRAY, "[\"db-1\", \"db-2\"]"},
    {"cluster", "alias", JSON_STRING, "shop"},
    {"cluster", "port", JSON_INTEGER, "5432"},
    {"cluster", "databases", JSON_ARRAY, "[\"shop\"]"},
    {"cluster", "configure_patroni", JSON_TRUE, "true"},
    {"cluster", "pg_version", JSON_INTEGER, "17"},
    {"cluster", "pg_data_dir", JSON_STRING, "/var/lib/postgresql/shop"},
    {"cluster", "rest_port", JSON_INTEGER, "8008"},
    {"cluster", "early_failover", JSON_INTEGER, "19"},
    {"cluster", "tls_names", JSON_ARRAY, "[\"shop.example.com\"]"},
    {"cluster", "networks", JSON_ARRAY, "[\"10.0.5.0/24\"]"},
    {"cluster", "max_connections", JSON_INTEGER, "200"},
    /* site_choices.c has a row for each of these. */
    {"cluster", "pool_mode", JSON_STRING, "session"},
    {"cluster", "generate_roles", JSON_TRUE, "true"},
    {"cluster", "fence", JSON_TRUE, "true"},
    {"cluster", "tls", JSON_STRING, "required"},
    {"cluster", "pg_hba", JSON_STRING, "dynamic"},
    {"cluster", "admit", JSON_STRING, "named"},
    {"cluster", "member_suffix", JSON_STRING, "_dc2"},
    {"cluster", "retained_wal_mb", JSON_INTEGER, "2048"},
};

static const struct attribute *attribute_find(const char *block, const char *key)
{
    for (size_t i = 0; i < ARRAY_COUNT(attributes); i++) {
        if (strcmp(attributes[i].block, block) == 0 && strcmp(attributes[i].key, key) == 0) {
            return &attributes[i];
        }
    }
    return NULL;
}

const char *site_setting(struct site *site, const char *key)
{
    struct slice value = json_get_slice(site->settings, key);

    if (json_object_get(site->settings, key) == NULL) {
        return attribute_find("", key)->example;
    }
    if (strcmp(key, "namespace") == 0) {
        (void)slice_take_prefix(&value, SLICE_LITERAL("/"));
        while (slice_take_suffix(&value, SLICE_LITERAL("/"))) {
        }
    }
    return site_format(site, "%.*s", (int)value.size, value.data);
}

bool site_is_server(const json_t *host)
{
    return json_is_true(json_object_get(host, "server"));
}

size_t site_server_count(const struct site *site)
{
    size_t count = 0;
    const char *name;
    json_t *host;

    json_object_foreach(site->hosts, name, host)
    {
        count += site_is_server(host);
    }
    return count;
}

/* Returns the blocks of a type, or NULL if there is no such type. */
static json_t *blocks_of(const struct site *site, const char *type)
{
    if (strcmp(type, "host") == 0) {
        return site->hosts;
    }
    return strcmp(type, "cluster") == 0 ? site->clusters : NULL;
}

/* --- positions --- */

static const char *position_key(struct site *site, const json_t *block, const char *key)
{
    return site_format(site, "%p %s", (const void *)block, key);
}

/* Returns the offset of an attribute in the text, or NULL if it is not in the text. */
static const json_t *position_get(struct site *site, const json_t *block, const char *key)
{
    return json_object_get(site->positions, position_key(site, block, key));
}

static void position_set(struct site *site, const json_t *block, const char *key, const char *at)
{
    (void)json_object_set_new_nocheck(site->positions, position_key(site, block, key),
                                      json_integer(at - site->description.data));
}

bool site_error_at(struct site *site, const json_t *block, const char *key, const char *format, ...)
{
    const json_t *offset = position_get(site, block, key);
    char text[ERRMSG_BYTES_MAX];
    va_list arguments;
    size_t line = 1;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    if (offset == NULL) {
        return site_error(site, "%s", text);
    }
    for (json_int_t i = 0; i < json_integer_value(offset); i++) {
        line += site->description.data[i] == '\n';
    }
    return site_error(site, "%s:%zu: %s", site_path(site, SITE_DESCRIPTION), line, text);
}

/* --- reading --- */

static void trim_string(struct site *site, json_t *value)
{
    if (json_is_string(value)) {
        (void)json_string_set(value, site_trim(site, json_slice(value)));
    }
}

/* Like hcl_next_item, but removes the blanks around names and addresses. A path can end in one. */
static bool next_item(struct site *site, struct slice *rest, struct hcl_item *item)
{
    if (site_keep(site, hcl_next_item(rest, item)) == NULL) {
        return false;
    }
    if (item->label != NULL) {
        item->label = site_trim(site, slice_from_text(item->label));
    }
    if (strstr(item->key, "_dir") == NULL) {
        trim_string(site, item->value);
    }
    for (size_t i = 0; i < json_array_size(item->value); i++) {
        trim_string(site, json_array_get(item->value, i));
    }
    return true;
}

/* Returns false for an assignment of an integer such as 05432, which is octal in HCL. */
static bool is_decimal(struct site *site, const struct hcl_item *item)
{
    struct slice rest = item->text;
    const char *digits = site_format(site, "%lld", json_integer_value(item->value));

    return slice_take_suffix(&rest, slice_from_text(digits)) &&
           !isalnum((unsigned char)rest.data[rest.size - 1]);
}

static bool read_attribute(struct site *site, const char *type, json_t *block,
                           const struct hcl_item *item)
{
    const char *key = item->key;
    const struct attribute *attribute = attribute_find(type, key);
    const json_type given = json_is_boolean(item->value) ? JSON_TRUE : json_typeof(item->value);
    json_t *seen = site_keep(site, json_object());

    position_set(site, block, key, item->text.data);
    if (attribute == NULL) {
        return site_error_at(site, block, key, "\"%s\" is not valid here. See %s", key,
                             "docs/reference/site.md");
    }
    if (json_object_get(block, key) != NULL) {
        return site_error_at(site, block, key, "%s is set twice", key);
    }
    if (given != attribute->type) {
        const char *quote = attribute->type == JSON_STRING ? "\"" : "";

        return site_error_at(site, block, key, "%s needs a value such as %s%s%s", key, quote,
                             attribute->example, quote);
    }
    if (json_integer_value(item->value) != 0 && !is_decimal(site, item)) {
        return site_error_at(
            site, block, key,
            "Write %s as a decimal number without a leading zero. HCL reads this one as %lld", key,
            json_integer_value(item->value));
    }
    for (size_t i = 0; i < json_array_size(item->value); i++) {
        const char *name = json_string_value(json_array_get(item->value, i));

        if (name == NULL || json_object_get(seen, name) != NULL) {
            return site_error_at(site, block, key, "%s must list quoted names, each once", key);
        }
        site_set(seen, name, "");
    }
    return json_object_set(block, key, item->value) == 0;
}

static bool read_block(struct site *site, const struct hcl_item *outer)
{
    json_t *blocks = blocks_of(site, outer->key);
    const bool repeated = json_object_get(blocks, outer->label) != NULL;
    json_t *block = site_child(blocks, outer->label);
    struct slice rest = outer->body;
    struct hcl_item item;

    position_set(site, block, "", outer->text.data);
    if (repeated) {
        return site_error_at(site, block, "", "The %s %s is described twice", outer->key,
                             outer->label);
    }
    while (next_item(site, &rest, &item)) {
        if (!read_attribute(site, outer->key, block, &item)) {
            return false;
        }
    }
    return rest.size == 0 || site_error_at(site, block, "", "Cannot parse this block");
}

bool site_description_read(struct site *site)
{
    struct slice rest = site->description;
    struct hcl_item item;
    struct errmsg err;
    bool good = true;

    if (site_keep(site, hcl_parse(rest, &err)) == NULL) {
        return site_error(site, "%s:%s", site_path(site, SITE_DESCRIPTION), err.text);
    }
    position_set(site, site->settings, "", rest.data);
    while (good && next_item(site, &rest, &item)) {
        if (item.label != NULL && blocks_of(site, item.key) != NULL) {
            good = read_block(site, &item);
        } else {
            good = read_attribute(site, "", site->settings, &item);
        }
    }
    return good && (rest.size == 0 || site_error(site, "Out of memory"));
}

/* --- writing --- */

static void put_attribute(struct buffer *out, const char *key, const json_t *value)
{
    buffer_printf(out, "%s = ", key);
    site_put_json(out, value);
}

/* Appends `text`, the former contents of `block`, with the changes that were made to the block. */
static void put_contents(struct site *site, struct buffer *out, struct slice text, json_t *block)
{
    const char *copied = text.data, *end = text.data + text.size, *key;
    struct hcl_item item;
    json_t *value;

    for (; next_item(site, &text, &item); copied = text.data) {
        buffer_append(out, copied, (size_t)(item.text.data - copied));
        if (item.label == NULL && json_equal(item.value, json_object_get(block, item.key))) {
            buffer_append_slice(out, item.text);
        } else if (item.label == NULL) {
            put_attribute(out, item.key, json_object_get(block, item.key));
        } else if ((value = json_object_get(blocks_of(site, item.key), item.label)) != NULL) {
            buffer_append(out, item.text.data, (size_t)(item.body.data - item.text.data));
            put_contents(site, out, item.body, value);
            buffer_append_char(out, '}');
        } else {
            /* The block has been removed, and the empty lines after it go with it. */
            while (slice_take_prefix(&text, SLICE_LITERAL("\n")) ||
                   slice_take_prefix(&text, SLICE_LITERAL("\r\n"))) {
            }
        }
    }
    buffer_append(out, copied, (size_t)(end - copied));
    json_object_foreach(block, key, value)
    {
        if (position_get(site, block, key) == NULL) {
            if (block != site->settings) {
                buffer_append_text(out, "  ");
            } else if (out->size > 0 && out->data[out->size - 1] != '\n') {
                buffer_append_char(out, '\n'); /* The last line may be a comment. */
            }
            put_attribute(out, key, value);
            buffer_append_char(out, '\n');
        }
    }
}

static void put_new_blocks(struct site *site, struct buffer *out, const char *type)
{
    const char *name;
    json_t *block;

    json_object_foreach(blocks_of(site, type), name, block)
    {
        if (position_get(site, block, "") == NULL) {
            buffer_printf(out, "\n%s \"%s\" {\n", type, name);
            put_contents(site, out, SLICE_EMPTY, block);
            buffer_append_text(out, "}\n");
        }
    }
}

json_t *site_description_write(struct site *site)
{
    struct buffer out = {0};

    if (site->description.size == 0) {
        buffer_append_text(&out,
                           "# The hosts and clusters of this site. This file has no secrets.\n"
                           "# Run `proconsul site generate` after you have changed it.\n");
    }
    put_contents(site, &out, site->description, site->settings);
    put_new_blocks(site, &out, "host");
    put_new_blocks(site, &out, "cluster");
    return site_keep_buffer(site, &out);
}

/* --- derived names --- */

const char *site_service_of(struct site *site, const char *scope)
{
    struct buffer name = {0};

    patroni_service_name(&name, slice_from_text(scope));
    return json_string_value(site_keep_buffer(site, &name));
}

const char *site_coordinator_service(struct site *site, const char *scope)
{
    return site_format(site, "%s-coordinator", site_service_of(site, scope));
}

bool site_has_coordinator(const struct site *site, const char *scope)
{
    const json_t *cluster = json_object_get(site->clusters, scope);
    const char *name;

    for (size_t i = 0; (name = site_item(cluster, "hosts", i)) != NULL; i++) {
        if (json_is_true(json_object_get(json_object_get(site->hosts, name), "coordinator"))) {
            return true;
        }
    }
    return false;
}

const char *site_only_cluster(const struct site *site, const char *host)
{
    const char *scope, *found = NULL;
    size_t count = 0;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_list_has(cluster, "hosts", host)) {
            found = scope;
            count++;
        }
    }
    if (count != 1) {
        return NULL;
    }
    return found;
}

const char *site_database_name(struct site *site, const char *item)
{
    return site_format(site, "%.*s", (int)strcspn(item, "="), item);
}

/* --- completing --- */

bool site_clusters_meet(const json_t *cluster, const json_t *other)
{
    const char *host;

    for (size_t i = 0; other != cluster && (host = site_item(cluster, "hosts", i)) != NULL; i++) {
        if (site_list_has(other, "hosts", host)) {
            return true;
        }
    }
    return false;
}

const char *site_port_rival(const struct site *site, const json_t *cluster, json_int_t port)
{
    const char *scope;
    json_t *other;

    json_object_foreach(site->clusters, scope, other)
    {
        if (site_number(other, "port", 0) == port && site_clusters_meet(cluster, other)) {
            return scope;
        }
    }
    return NULL;
}

/* Returns true if another cluster on a host of `cluster` has this REST port, or may have it. */
static bool rest_port_is_taken(const struct site *site, const json_t *cluster, int port)
{
    const char *scope;
    json_t *other;

    json_object_foreach(site->clusters, scope, other)
    {
        if (site_rest_port(other) == port && site_clusters_meet(cluster, other)) {
            return true;
        }
    }
    return false;
}

static void complete_rest_port(const struct site *site, json_t *cluster)
{
    int port = SITE_DEFAULT_REST_PORT;

    while (rest_port_is_taken(site, cluster, port)) {
        port++;
    }
    (void)json_object_update_missing_new(cluster, json_pack("{si}", "rest_port", port));
}

void site_use_all_clusters(struct site *site, json_t *host)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        site_list_add(host, "uses", scope);
    }
}

void site_complete_cluster(struct site *site, const char *scope)
{
    json_t *cluster = json_object_get(site->clusters, scope);

    if (json_object_get(cluster, "databases") == NULL) {
        site_list_add(cluster, "databases", scope);
    }
    if (json_object_get(cluster, "port") == NULL && site_port_rival(site, cluster, 0) == NULL &&
        site_port_rival(site, cluster, SITE_DEFAULT_PORT) == NULL) {
        (void)json_object_set_new(cluster, "port", json_integer(SITE_DEFAULT_PORT));
    }
    if (site_configures_patroni(cluster)) {
        complete_rest_port(site, cluster);
    }
}
