/* Parses and validates the configuration file of a fence. */

#include "server/fence/fence_file.h"

#include <sys/un.h>

#include "kv/util/ascii.h"
#include "kv/util/decimal.h"
#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/spelling.h"
#include "server/base/text.h"
#include "server/net/address.h"

enum { FILE_BYTES_MAX = 64 * 1024, AGENT_PORT = 8500, REST_PORT = 8008, TYPO_EDITS_MAX = 2 };

bool fence_endpoint_equal(const struct fence_endpoint *a, const struct fence_endpoint *b)
{
    return strcmp(a->host, b->host) == 0 && a->port == b->port && a->tls == b->tls;
}

/* Each of these stores a value that is not empty, and returns NULL or what is wrong with it. */
typedef const char *value_reader(struct slice value, void *out);

static const char *read_name(struct slice value, void *out)
{
    return slice_copy_text(value, out, FENCE_NAME_BYTES) ? NULL : "is longer than 255 bytes";
}

static const char *read_prefix(struct slice value, void *out)
{
    /* Patroni's setting `namespace` is usually written with both slashes. */
    (void)slice_take_prefix(&value, SLICE_LITERAL("/"));
    (void)slice_take_suffix(&value, SLICE_LITERAL("/"));
    if (value.size == 0 || value.data[0] == '/' || value.data[value.size - 1] == '/' ||
        memmem(value.data, value.size, "//", 2) != NULL) {
        return "must be Patroni's namespace and scope, as in \"service/shop\"";
    }
    return read_name(value, out);
}

static const char *read_path(struct slice value, void *out)
{
    /* Leave room for the names of the files in a directory. */
    return value.data[0] == '/' && slice_copy_text(value, out, PATH_MAX - NAME_MAX - 2)
               ? NULL
               : "must be an absolute path";
}

static const char *read_switch(struct slice value, void *out)
{
    const bool on = slice_equal(value, SLICE_LITERAL("true"));

    *(bool *)out = on;
    return on || slice_equal(value, SLICE_LITERAL("false")) ? NULL : "must be true or false";
}

static const char *read_key(struct slice value, void *out)
{
    struct buffer bytes = {0};
    const bool valid =
        json_base64_decode(&bytes, value, &(struct errmsg){""}) && bytes.size == FENCE_KEY_BYTES;

    if (valid) {
        memcpy(out, bytes.data, bytes.size);
    }
    buffer_deinit(&bytes);
    return valid ? NULL : "must be 32 bytes in base64, as from `proconsul keygen`";
}

static bool parse_address(const char *text, uint16_t default_port, struct fence_endpoint *out)
{
    return address_parse(text, default_port, out->host, sizeof(out->host), &out->port) &&
           ascii_is_name(slice_from_text(out->host), "-._:%") &&
           /* A port alone would pass for a host name. */
           out->host[decimal_span(slice_from_text(out->host))] != '\0';
}

static const char *read_listen(struct slice value, void *out)
{
    char text[FENCE_NAME_BYTES + sizeof("[::]")] = "[::]";
    /* Patroni takes "*:8008" and ":8008" for every address of both families. */
    const bool any = slice_take_prefix(&value, SLICE_LITERAL("*")) ||
                     memrchr(value.data, ':', value.size) == value.data;

    return slice_copy_text(value, text + (any ? strlen(text) : 0), FENCE_NAME_BYTES) &&
                   parse_address(text, REST_PORT, out)
               ? NULL
               : "must be Patroni's restapi.listen, as in \"0.0.0.0:8008\" or \"[::]:8008\"";
}

static const char *read_agent(struct slice value, void *out)
{
    struct fence_endpoint *agent = out;
    char text[FENCE_NAME_BYTES];

    if (slice_take_prefix(&value, SLICE_LITERAL("unix://"))) {
        agent->port = 0;
        return slice_starts_with(value, SLICE_LITERAL("/")) &&
                       slice_copy_text(value, agent->host, sizeof((struct sockaddr_un){0}.sun_path))
                   ? NULL
                   : "must name a socket by an absolute path of at most 107 bytes";
    }
    agent->tls = slice_take_prefix(&value, SLICE_LITERAL("https://"));
    (void)(agent->tls || slice_take_prefix(&value, SLICE_LITERAL("http://")));
    (void)slice_take_suffix(&value, SLICE_LITERAL("/"));
    return slice_copy_text(value, text, sizeof(text)) && parse_address(text, AGENT_PORT, agent)
               ? NULL
               : "must be HOST:PORT, https://HOST:PORT or unix:///PATH";
}

static const struct setting {
    const char *name;
    value_reader *read;
    size_t offset;
    bool required;
} settings[] = {
    {"prefix", read_prefix, offsetof(struct fence_file, prefix), true},
    {"member", read_name, offsetof(struct fence_file, member), true},
    {"data_dir", read_path, offsetof(struct fence_file, data_dir), true},
    {"listen", read_listen, offsetof(struct fence_file, listen), true},
    {"key", read_key, offsetof(struct fence_file, key), true},
    {"token", read_name, offsetof(struct fence_file, token), false},
    {"http_addr", read_agent, offsetof(struct fence_file, agent), false},
    {"ca_file", read_path, offsetof(struct fence_file, ca_file), false},
    {"cert_file", read_path, offsetof(struct fence_file, cert_file), false},
    {"key_file", read_path, offsetof(struct fence_file, key_file), false},
    {"tls_skip_verify", read_switch, offsetof(struct fence_file, tls_skip_verify), false},
    {"run_dir", read_path, offsetof(struct fence_file, run_dir), false},
};

static bool check_name(const char *name, struct errmsg *err)
{
    const char *nearest = settings[0].name;

    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        if (strcmp(name, settings[i].name) == 0) {
            return true;
        }
        if (spelling_distance(name, settings[i].name) < spelling_distance(name, nearest)) {
            nearest = settings[i].name;
        }
    }
    if (spelling_distance(name, nearest) <= TYPO_EDITS_MAX) {
        return errmsg_fail(err, "unknown setting \"%.40s\". Did you mean \"%s\"?", name, nearest);
    }
    return errmsg_fail(err, "unknown setting \"%.40s\". See docs/reference/fence.md", name);
}

static bool read_setting(const struct setting *setting, const json_t *json, struct fence_file *out,
                         struct errmsg *err)
{
    const struct slice value = text_trim(json_slice(json));
    const char *lookalike = text_find_lookalike(value);

    if (setting->read == read_switch && json_is_boolean(json)) {
        *(bool *)((char *)out + setting->offset) = json_is_true(json);
        return true;
    }
    if (json != NULL && !json_is_null(json) && !json_is_string(json)) {
        return errmsg_fail(err, "%s must be %s", setting->name,
                           setting->read == read_switch ? "true or false"
                                                        : "a string in double quotes");
    }
    if (value.size == 0) {
        return !setting->required || errmsg_fail(err, "%s is missing", setting->name);
    }
    if (ascii_has_control(value) || lookalike != NULL) {
        return errmsg_fail(err, "%s contains %s", setting->name,
                           lookalike != NULL ? lookalike : "a control character");
    }
    const char *problem = setting->read(value, (char *)out + setting->offset);

    return problem == NULL || errmsg_fail(err, "%s %s", setting->name, problem);
}

static bool read_settings(json_t *root, struct fence_file *out, struct errmsg *err)
{
    const char *name;
    json_t *value;

    *out = (struct fence_file){.agent = {.host = "127.0.0.1", .port = AGENT_PORT}};
    if (!json_is_object(root)) {
        return errmsg_fail(err, "the file must contain settings, such as member = \"db1\"");
    }
    json_object_foreach(root, name, value)
    {
        if (!check_name(name, err)) {
            return false;
        }
    }
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        if (!read_setting(&settings[i], json_object_get(root, settings[i].name), out, err)) {
            return false;
        }
    }
    if ((out->cert_file[0] == '\0') != (out->key_file[0] == '\0')) {
        return errmsg_fail(err, "cert_file and key_file must be set together");
    }
    if (!out->agent.tls && (out->ca_file[0] != '\0' || out->cert_file[0] != '\0')) {
        return errmsg_fail(err, "ca_file and cert_file need an http_addr with https://");
    }
    return !out->tls_skip_verify || out->ca_file[0] == '\0' ||
           errmsg_fail(err, "ca_file has no effect with tls_skip_verify. Remove one of them");
}

bool fence_file_parse(const char *name, struct slice bytes, struct fence_file *out,
                      struct errmsg *err)
{
    struct errmsg cause = {""};
    /* A comment may be in any encoding. The parser refuses such bytes elsewhere. */
    json_t *root = text_read(&bytes, &cause) == TEXT_DAMAGED
                       ? NULL
                       : hcl_parse_either(bytes, HCL_REPEATS_AGREE, &cause);

    if (root == NULL) {
        return errmsg_fail(err, "%s:%s", name, cause.text);
    }
    const bool valid = read_settings(root, out, &cause);

    json_decref(root);
    return valid || errmsg_fail(err, "%s: %s", name, cause.text);
}

bool fence_file_read(const char *path, struct fence_file *out, struct errmsg *err)
{
    struct buffer bytes = {0};
    const int error = file_read(path, FILE_BYTES_MAX, &bytes);
    const bool valid = error == 0 ? fence_file_parse(path, buffer_slice(&bytes), out, err)
                                  : errmsg_fail(err, "cannot read %s: %s", path, strerror(error));

    buffer_deinit(&bytes);
    return valid;
}
