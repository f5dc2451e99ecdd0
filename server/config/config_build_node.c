/* Builds the node's identity: datacenter, name, ID and metadata. */

#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/ascii.h"
#include "kv/util/uuid.h"
#include "server/base/file.h"
#include "server/base/text.h"
#include "server/config/config_builder.h"
#include "server/config/metadata.h"

/* Returns an owned copy of a datacenter name in lower case, and checks that it contains only
 * [a-z0-9_-]. `key` names the setting in errors. */
static char *build_datacenter_name(struct config_builder *builder, const char *key,
                                   const char *text)
{
    char *datacenter = builder_copy(builder, text);

    if (text[0] == '\0') {
        builder_fail(builder, "%s cannot be empty", key);
    }
    for (char *c = datacenter; c != NULL && *c != '\0'; c++) {
        *c = slice_lower(*c);
        if (!((*c >= 'a' && *c <= 'z') || (*c >= '0' && *c <= '9') || *c == '_' || *c == '-')) {
            builder_fail(builder, "%s cannot be \"%.100s\". Please use only [a-z0-9-_]", key, text);
        }
    }
    if (strlen(text) > CONFIG_NAME_BYTES_MAX) {
        builder_fail(builder, "%s cannot be longer than %d bytes", key, CONFIG_NAME_BYTES_MAX);
    }
    return datacenter;
}

static void build_datacenter(struct config_builder *builder)
{
    struct config *config = builder->config;
    const char *key = builder_text(builder, "primary_datacenter", "")[0] != '\0'
                          ? "primary_datacenter"
                          : "acl_datacenter";
    const char *primary = builder_text(builder, key, "");

    config->datacenter =
        build_datacenter_name(builder, "datacenter", builder_text(builder, "datacenter", "dc1"));
    if (primary[0] != '\0') {
        config->primary_datacenter = build_datacenter_name(builder, key, primary);
    } else if (config->datacenter != NULL) {
        config->primary_datacenter = builder_copy(builder, config->datacenter);
    }
}

/* The file in data_dir that holds the name under which the agent has last run. */
#define NODE_NAME_FILE "node-name"

/* Appends the content of a file in data_dir to `out`. Returns 0, or an errno value. */
static int read_data_file(const char *data_dir, const char *name, struct buffer *out)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/%s", data_dir, name);
    return file_read(path, CONFIG_FILE_BYTES_MAX, out);
}

/* Returns whether the node has last run under `name`, which has blanks around it. */
static bool has_run_untrimmed(const char *data_dir, struct slice name)
{
    static const char consuls_line[] = "\nclock: ";
    struct buffer content = {0};
    bool found = false;

    if (read_data_file(data_dir, NODE_NAME_FILE, &content) == 0) {
        found = slice_equal(buffer_slice(&content), name);
    } else if (!ascii_has_control(name) && read_data_file(data_dir, "node-id", &content) == 0) {
        /* Versions before 1.3.0 neither trim nor save the name. Consul trims it. */
        (void)read_data_file(data_dir, "serf/local.snapshot", &content);
        found = memmem(buffer_slice(&content).data, content.size, consuls_line,
                       strlen(consuls_line)) == NULL;
    }
    buffer_deinit(&content);
    return found;
}

int config_save_node_name(const struct config *config)
{
    const struct slice name = slice_from_text(config->node_name);
    struct buffer saved = {0};
    const bool known = read_data_file(config->data_dir, NODE_NAME_FILE, &saved) == 0 &&
                       slice_equal(buffer_slice(&saved), name);

    buffer_deinit(&saved);
    return known ? 0 : file_replace(config->data_dir, NODE_NAME_FILE, name, true);
}

/* Returns `given` without the blanks around it, unless that would rename an existing node. Its
 * sessions, and with them Patroni's lock, belong to the name. */
static struct slice trim_node_name(const struct config_builder *builder, struct slice given)
{
    const char *data_dir = builder->dev ? "" : builder_text(builder, "data_dir", "");
    const struct slice trimmed = text_trim(given);

    if (trimmed.size == given.size || data_dir[0] == '\0' || !has_run_untrimmed(data_dir, given)) {
        return trimmed;
    }
    log_write(LOG_WARN, "agent",
              "node_name \"%s\" keeps its blanks, because this node has run under that name. "
              "Removing them renames the node, which ends its sessions",
              given.data);
    return given;
}

static void build_node_name(struct config_builder *builder)
{
    char host[HOST_NAME_MAX + 1] = "";
    const char *text = builder_text(builder, "node_name", "");

    if (text[0] == '\0') {
        /* On failure the name is empty and is rejected below. */
        (void)gethostname(host, sizeof(host) - 1);
        text = host;
    }
    const struct slice name = trim_node_name(builder, slice_from_text(text));

    builder->config->node_name = builder_copy(builder, name.data);
    if (builder->config->node_name == NULL) {
        return;
    }
    builder->config->node_name[name.size] = '\0';
    text = builder->config->node_name;
    if (text[0] == '\0') {
        builder_fail(builder, "node_name cannot be empty");
    }
    if (strlen(text) > CONFIG_NAME_BYTES_MAX) {
        builder_fail(builder, "node_name cannot be longer than %d bytes", CONFIG_NAME_BYTES_MAX);
    }
    if (ascii_has_control(slice_from_text(text))) {
        builder_fail(builder, "node_name cannot contain control characters");
    }
    if (!ascii_is_name(slice_from_text(text), "-.")) {
        log_write(LOG_WARN, "agent",
                  "Node name \"%s\" will not be discoverable via DNS due to invalid characters. "
                  "Valid characters include all alpha-numerics and dashes.",
                  text);
    }
}

static void build_node_id(struct config_builder *builder)
{
    const char *text = builder_text(builder, "node_id", "");
    struct uuid id;

    if (text[0] == '\0') {
        return;
    }
    if (!uuid_parse(slice_from_text(text), &id)) {
        builder_fail(builder,
                     "specified NodeID is invalid: \"%.100s\" is not of the form "
                     "01234567-89ab-cdef-0123-456789abcdef",
                     text);
        return;
    }
    builder->config->node_id = builder_copy(builder, uuid_text(&id).text);
}

static void build_node_meta(struct config_builder *builder)
{
    json_t *meta = builder_get(builder, "node_meta");
    struct errmsg reason;

    if (!metadata_check(meta, &reason)) {
        builder_fail(builder, "node_meta invalid: %s", reason.text);
    }
    builder->config->node_meta = json_incref(meta);
}

void config_build_node(struct config_builder *builder)
{
    build_datacenter(builder);
    build_node_name(builder);
    build_node_id(builder);
    build_node_meta(builder);
}
