/* Loads the configuration: reads the files and flags, merges them and builds a struct config. */

#include "server/config/config.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/json.h"
#include "server/config/config_generated.h"
#include "server/config/config_internal.h"

/* The arguments and merged settings from which a configuration was built. They are kept for
 * reloads, and because some of the configuration's strings point into them. */
struct config_sources {
    int argc;
    char **argv; /* borrowed */
    struct config_flags flags;
    struct config_settings settings;
};

/* If `rc` is nonzero, records the error in `err` from reading a configuration file or flag, and
 * marks the settings as incomplete. The caller continues, so that errors in the remaining sources
 * are reported too. */
static void config_note(struct config_settings *settings, int rc, const struct errmsg *err)
{
    if (rc != 0) {
        settings->incomplete = true;
        buffer_printf(&settings->problems, "%s\n", err->text);
    }
}

/* Returns 0 if there are no problems. Otherwise copies the first one to `err` and returns -1. */
static int config_first_problem(const struct buffer *problems, struct errmsg *err)
{
    if (problems->size > 0) {
        const struct slice line = slice_before(buffer_slice(problems), '\n');

        return errmsg_set(err, -1, "%.*s", (int)line.size, line.data);
    }
    return problems->failed ? errmsg_set(err, -1, "out of memory") : 0;
}

/* --- Files --- */

static bool config_has_suffix(const char *name, const char *suffix)
{
    struct slice rest = slice_from_text(name);

    return slice_take_suffix(&rest, slice_from_text(suffix));
}

static bool config_has_extension(const char *path)
{
    return config_has_suffix(path, ".json") || config_has_suffix(path, ".hcl");
}

int config_check_extension(const char *path, struct errmsg *err)
{
    struct stat status;

    /* Reading the file reports a missing one. */
    if (config_has_extension(path) || stat(path, &status) != 0 || S_ISDIR(status.st_mode)) {
        return 0;
    }
    return errmsg_set(err, -1, "file %.300s has an unknown extension; it must be .hcl or .json",
                      path);
}

/* Reads a whole file into `text`. Fails if the file exceeds CONFIG_FILE_BYTES_MAX. */
static int config_read_text(const char *path, struct buffer *text, struct errmsg *err)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC);

    if (fd < 0) {
        return errmsg_set_errno(err, -1, "config: Open failed on %.300s", path);
    }
    int rc = 0;

    errno = file_read_fd(fd, CONFIG_FILE_BYTES_MAX, text);
    if (errno == EFBIG) {
        rc = errmsg_set(err, -1, "config: %.300s is larger than %d bytes", path,
                        CONFIG_FILE_BYTES_MAX);
    } else if (errno != 0) {
        rc = errmsg_set_errno(err, -1, "config: Read failed on %.300s", path);
    }
    (void)close(fd); /* The file was only read. */
    return rc;
}

static int config_read_file(struct config_settings *settings, const char *path, struct errmsg *err)
{
    struct buffer text = {0};

    if (settings->format == CONFIG_BY_NAME && !config_has_extension(path)) {
        /* The guides keep certificates and keys next to the configuration. */
        if (!config_has_suffix(path, ".pem")) {
            buffer_printf(&settings->skipped, " %s", path);
        }
        return 0;
    }
    int rc = config_read_text(path, &text, err);
    if (rc == 0) {
        rc = config_settings_read(settings, path, buffer_slice(&text), err);
    }
    buffer_deinit(&text);
    return rc;
}

/* Sorts file names bytewise, so that the order does not depend on the locale. */
static int config_compare_names(const struct dirent **a, const struct dirent **b)
{
    return strcmp((*a)->d_name, (*b)->d_name);
}

/* This precedes the reading, so a file that is replaced meanwhile does not count as loaded. */
static void config_note_generated(struct config_settings *settings, const char *directory)
{
    char path[4096];

    (void)snprintf(path, sizeof(path), "%s/host.hcl", directory);
    if (settings->generated == NULL && access(path, F_OK) == 0) {
        settings->generated = config_scan_generated(directory);
        settings->generated_dir = directory;
    }
}

static int config_read_directory(struct config_settings *settings, const char *path,
                                 struct errmsg *err)
{
    struct dirent **entries = NULL;
    struct stat status;
    int rc = 0;

    config_note_generated(settings, path);
    const int count = scandir(path, &entries, NULL, config_compare_names);
    if (count < 0) {
        return errmsg_set_errno(err, -1, "config: Open failed on %.300s", path);
    }
    if (count > CONFIG_FILES_MAX) {
        rc = errmsg_set(err, -1, "config: %.300s contains more than %d files", path,
                        CONFIG_FILES_MAX);
    }
    for (int i = 0; i < count; i++) {
        char file[4096];

        (void)snprintf(file, sizeof(file), "%s/%s", path, entries[i]->d_name);
        free(entries[i]);
        if (rc == 0 && (stat(file, &status) != 0 || !S_ISDIR(status.st_mode))) {
            config_note(settings, config_read_file(settings, file, err), err);
        }
    }
    free(entries);
    return rc;
}

/* Reads a file or a directory. Both -config-file and -config-dir accept either. */
static int config_read_source(struct config_settings *settings, const char *path,
                              struct errmsg *err)
{
    struct stat status;

    if (stat(path, &status) != 0) {
        /* Consul prints Go's lower-case message for ENOENT, so use the same text. */
        return errmsg_set(err, -1, "config: Open failed on %.300s. open %.100s: %s", path, path,
                          errno == ENOENT ? "no such file or directory" : strerror(errno));
    }
    return S_ISDIR(status.st_mode) ? config_read_directory(settings, path, err)
                                   : config_read_file(settings, path, err);
}

/* --- Merging --- */

static void config_merge_flags(struct config_settings *settings, json_t *values)
{
    struct errmsg err;
    const char *path;
    json_t *value;

    json_object_foreach(values, path, value)
    {
        const struct config_key *key = config_key_find(config_keys, config_key_count, path);

        config_note(settings, config_settings_set(settings, "flags", key, json_incref(value), &err),
                    &err);
        /* The value now comes from a flag, so error messages must not point to this key's position
         * in a file. */
        (void)json_object_del(settings->origins, path);
    }
}

/* Merges all configuration sources in Consul's order: first the flags that hold lists (such as
 * -retry-join), then the files in order, then -hcl fragments, then all other flags. */
static void config_merge_sources(struct config_settings *settings, const struct config_flags *flags)
{
    struct errmsg err;

    settings->format = flags->format;
    config_merge_flags(settings, flags->lists);
    for (size_t i = 0; i < json_array_size(flags->files); i++) {
        config_note(
            settings,
            config_read_source(settings, json_string_value(json_array_get(flags->files, i)), &err),
            &err);
    }
    for (size_t i = 0; i < json_array_size(flags->hcl); i++) {
        config_note(settings,
                    config_settings_read(settings, "flag-hcl.hcl",
                                         json_slice(json_array_get(flags->hcl, i)), &err),
                    &err);
    }
    config_merge_flags(settings, flags->values);
    /* A later flag is the usual way to override the flags of a unit, so this is never an error. */
    for (size_t i = 0; i < json_array_size(flags->replaced); i++) {
        config_settings_warn(settings, "flags", "%s is set twice, and only the last value counts",
                             json_string_value(json_array_get(flags->replaced, i)));
    }
}

static void config_warn(const char *what, const struct buffer *names)
{
    if (names->size > 0) {
        log_write(LOG_WARN, "agent", "%s:%.*s", what, (int)names->size, names->data);
    }
}

/* Logs the flaws that were found while the sources were read. */
static void config_log_warnings(const struct config_settings *settings)
{
    for (struct slice rest = buffer_slice(&settings->warnings); rest.size > 0;) {
        const struct slice line = slice_take_field(&rest, '\n');

        log_write(LOG_WARN, "agent", "%.*s", (int)line.size, line.data);
    }
    config_warn_repeated_ids(settings);
    config_warn("skipping files, extension must be .hcl or .json, or config format must be set",
                &settings->skipped);
}

static void config_sources_free(struct config_sources *sources)
{
    if (sources == NULL) {
        return;
    }
    config_flags_deinit(&sources->flags);
    config_settings_deinit(&sources->settings);
    free(sources);
}

struct config *config_examine(int argc, char **argv, bool opens_log, struct buffer *problems)
{
    struct config *config = calloc(1, sizeof(*config));
    struct errmsg err = {"out of memory"};

    if (config == NULL || (config->sources = calloc(1, sizeof(*config->sources))) == NULL ||
        config_settings_init(&config->sources->settings) != 0 ||
        config_flags_parse(argc, argv, &config->sources->flags, &err) != 0) {
        buffer_printf(problems, "%s\n", err.text);
        config_free(config);
        return NULL;
    }
    struct config_settings *settings = &config->sources->settings;

    config->sources->argc = argc;
    config->sources->argv = argv;
    config_merge_sources(settings, &config->sources->flags);
    config_build_log(settings, opens_log);
    config_log_warnings(settings);
    config_warn("config keys without effect, docs/reference/configuration.md says why",
                &settings->ignored);
    /* Do not build and validate the configuration if a file could not be read, because the keys in
     * that file would be reported as missing. */
    if (!settings->incomplete) {
        config_build(settings, config->sources->flags.dev, config);
    }
    buffer_append_slice(problems, buffer_slice(&settings->problems));
    problems->failed = problems->failed || settings->problems.failed;
    if (settings->incomplete || problems->failed) {
        config_free(config);
        return NULL;
    }
    return config;
}

int config_load(int argc, char **argv, struct config **out, struct errmsg *err)
{
    struct buffer problems = {0};
    struct config *config = config_examine(argc, argv, false, &problems);
    const int rc = config_first_problem(&problems, err);

    buffer_deinit(&problems);
    if (rc == 0) {
        *out = config;
    } else {
        config_free(config);
    }
    return rc;
}

const char *config_origin(const struct config *config, const char *list, size_t position)
{
    char path[32];

    if (config->sources == NULL) {
        return "";
    }
    (void)snprintf(path, sizeof(path), "%s.%zu", list, position);
    return json_slice(json_object_get(config->sources->settings.origins, path)).data;
}

json_t *config_read_services(const char *path, struct errmsg *err)
{
    struct config_settings settings;
    json_t *services = NULL;

    if (config_settings_init(&settings) != 0) {
        (void)errmsg_set(err, -1, "out of memory");
        return NULL;
    }
    if (config_check_extension(path, err) == 0 && config_read_source(&settings, path, err) == 0 &&
        config_first_problem(&settings.problems, err) == 0) {
        config_log_warnings(&settings);
        services = json_incref(settings.services);
    }
    config_settings_deinit(&settings);
    return services;
}

int config_set_bind_addr(struct config *config, const char *ip, struct errmsg *err)
{
    const struct {
        char **address;
        bool follows;
    } uses[] = {
        {&config->wan.bind_addr, strcmp(config->wan.bind_addr, config->bind_addr) == 0},
        {&config->wan.advertise_addr, strcmp(config->wan.advertise_addr, config->bind_addr) == 0},
        {&config->serf_lan, true},
        {&config->advertise_addr, true},
        {&config->bind_addr, true},
    };

    assert(config->chooses_address);
    for (size_t i = 0; i < ARRAY_COUNT(uses); i++) {
        if (!uses[i].follows) {
            continue;
        }
        char *copy = strdup(ip);

        if (copy == NULL) {
            return errmsg_set(err, -1, "out of memory");
        }
        free(*uses[i].address);
        *uses[i].address = copy;
    }
    return 0;
}

int config_reload(const struct config *old, struct config **out, struct errmsg *err)
{
    struct config *config;

    if (config_load(old->sources->argc, old->sources->argv, &config, err) != 0) {
        return -1;
    }
    /* A server's new certificate must name the address that is in use. */
    if (config->chooses_address && config_set_bind_addr(config, old->advertise_addr, err) != 0) {
        config_free(config);
        return -1;
    }
    *out = config;
    return 0;
}

json_t *config_generated(const struct config *config, const char **directory)
{
    *directory = config->sources == NULL ? NULL : config->sources->settings.generated_dir;
    return *directory == NULL ? NULL : config->sources->settings.generated;
}

void config_list_files(const struct config *config, struct buffer *out)
{
    const struct config_tls *const ports[] = {&config->tls_https, &config->tls_rpc};
    const json_t *files = config->sources->flags.files;

    for (size_t i = 0; i < json_array_size(files); i++) {
        buffer_printf(out, "%s%c", json_slice(json_array_get(files, i)).data, 0);
    }
    if (config->auto_encrypt.ca_key_file != NULL) {
        buffer_printf(out, "%s%c", config->auto_encrypt.ca_key_file, 0);
    }
    if (config->check_ca_file != NULL) {
        buffer_printf(out, "%s%c", config->check_ca_file, 0);
    }
    for (size_t i = 0; i < 2; i++) {
        const char *const paths[] = {ports[i]->ca_file, ports[i]->ca_path, ports[i]->cert_file,
                                     ports[i]->key_file};

        for (size_t j = 0; j < ARRAY_COUNT(paths); j++) {
            if (paths[j] != NULL) {
                buffer_printf(out, "%s%c", paths[j], 0);
            }
        }
    }
}

void config_list_unapplied(const struct config *running, const struct config *reloaded,
                           struct buffer *out)
{
    for (const struct config_key *key = config_keys; key < config_keys + config_key_count; key++) {
        const json_t *before = json_object_get(running->sources->settings.values, key->path);
        const json_t *after = json_object_get(reloaded->sources->settings.values, key->path);

        if (key->use == CONFIG_HONOURED && !key->reloads && before != after &&
            !json_equal(before, after)) {
            buffer_printf(out, " %s", key->path);
        }
    }
}

static void config_free_strings(char **strings, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        free(strings[i]);
    }
    free(strings);
}

void config_free(struct config *config)
{
    if (config == NULL) {
        return;
    }
    free(config->datacenter);
    free(config->primary_datacenter);
    free(config->node_name);
    free(config->node_id);
    json_decref(config->node_meta);
    free(config->ui_path);
    config_free_strings(config->metrics_filters, config->metrics_filter_count);
    free(config->bind_addr);
    free(config->client_addr);
    free(config->advertise_addr);
    free(config->advertise.ipv4);
    free(config->advertise.ipv6);
    config_free_strings(config->retry_join, config->retry_join_count);
    config_free_strings(config->revoked_tokens, config->revoked_token_count);
    free(config->serf_lan);
    config_free_strings(config->serf_lan_allowed, config->serf_lan_allowed_count);
    free(config->wan.bind_addr);
    free(config->wan.advertise_addr);
    free(config->wan.advertise.ipv4);
    free(config->wan.advertise.ipv6);
    config_free_strings(config->wan.join, config->wan.join_count);
    free(config->http_address);
    free(config->dns_address);
    config_free_strings(config->http_blocked_prefixes, config->http_blocked_count);
    json_decref(config->http_response_headers);
    json_decref(config->services);
    json_decref(config->checks);
    config_free_strings(config->auto_encrypt.dns_names, config->auto_encrypt.dns_name_count);
    config_free_strings(config->auto_encrypt.ips, config->auto_encrypt.ip_count);
    free(config->tls_server_name);
    free(config->https_address);
    free(config->dns_domain);
    free(config->dns_alt_domain);
    free(config->dns_recursors);
    config_sources_free(config->sources);
    free(config);
}
