/* The `services register`, `services deregister` and `validate` commands. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"
#include "server/cli/core/cli_client.h"
#include "server/config/config.h"
#include "server/net/address.h"

/* Reads the definitions in all files that the arguments name, so that a bad file changes nothing.
 * Returns an owned array, or NULL after printing an error. */
static json_t *services_read_files(const struct cli_call *call)
{
    struct errmsg err = {"out of memory"};
    json_t *all = json_array();

    cli_show_warnings(true);
    for (int i = 0; all != NULL && i < call->argc; i++) {
        json_t *services = config_read_services(call->argv[i], &err);

        if (json_array_extend(all, services) != 0) {
            json_decref(all);
            all = NULL;
        }
        json_decref(services);
    }
    if (all == NULL) {
        (void)cli_fail("Error: %s", err.text);
    }
    return all;
}

/* Returns the ID that the agent gives a definition. It borrows from `definition`. */
static const char *services_id(const json_t *definition)
{
    const struct slice id = json_slice(json_find(definition, "id"));

    return id.size > 0 ? id.data : json_slice(json_find(definition, "name")).data;
}

/* --- register --- */

static int services_register_one(const struct cli_call *call, const json_t *definition)
{
    const char *name = json_slice(json_find(definition, "name")).data;
    char *body = json_dumps(definition, JSON_COMPACT);
    struct errmsg err = {""};
    int rc = -1;

    if (body == NULL) {
        (void)errmsg_set(&err, -1, "out of memory");
    } else {
        rc = cli_send_buffered(call, "PUT", "/v1/agent/service/register", slice_from_text(body),
                               NULL, &err);
    }
    free(body);
    if (rc != 0) {
        return cli_fail("Error registering service \"%s\": %s", name, err.text);
    }
    cli_printf("Registered service: %s\n", name);
    return 0;
}

/* Adds the -tagged-address options to `service`. Returns false after printing an error. */
static bool services_add_addresses(const struct cli_call *call, json_t *service)
{
    json_t *addresses = json_object();
    size_t position = 0;
    const char *pair;
    bool valid = true;

    while (valid && (pair = cli_option_next(call, "tagged-address", &position)) != NULL) {
        const size_t key_size = strcspn(pair, "=");
        char host[CONFIG_HOST_BYTES_MAX + 1];
        uint16_t port;

        valid = address_parse(pair + key_size + 1, 0, host, sizeof(host), &port) &&
                json_object_setn_new(addresses, pair, key_size,
                                     json_pack("{s:s, s:i}", "address", host, "port", port)) == 0;
        if (!valid) {
            (void)cli_fail("Invalid Tagged Address: \"%s\" is not NAME=HOST or NAME=HOST:PORT",
                           pair);
        }
    }
    if (json_object_size(addresses) > 0) {
        (void)json_object_set(service, "tagged_addresses", addresses);
    }
    json_decref(addresses);
    return valid;
}

/* Builds a service definition from the options. The caller owns the result. */
static json_t *services_from_options(const struct cli_call *call)
{
    static const char *const texts[] = {"name", "id", "address", "kind"};
    json_t *service = json_object();
    json_t *tags = json_array();
    json_t *meta = json_object();
    size_t position = 0;
    const char *value;

    for (size_t i = 0; i < ARRAY_COUNT(texts); i++) {
        if (cli_option_text(call, texts[i]) != NULL) {
            (void)json_object_set_new(service, texts[i], json_string(cli_option(call, texts[i])));
        }
    }
    (void)json_object_set_new(service, "port",
                              json_integer((json_int_t)cli_option_uint(call, "port", 0)));
    while ((value = cli_option_next(call, "tag", &position)) != NULL) {
        (void)json_array_append_new(tags, json_string(value));
    }
    position = 0;
    while ((value = cli_option_next(call, "meta", &position)) != NULL) {
        const size_t key_size = strcspn(value, "=");

        (void)json_object_setn_new(meta, value, key_size, json_string(value + key_size + 1));
    }
    (void)json_object_set_new(service, "tags", tags);
    (void)json_object_set_new(service, "meta", meta);
    return service;
}

/* Returns true if an option gives a part of a definition, which a file would override. */
static bool services_has_options(const struct cli_call *call)
{
    for (const struct cli_option *option = call->command->options; option->name != NULL; option++) {
        if (option->kind != CLI_SWITCH && cli_option_text(call, option->name) != NULL) {
            return true;
        }
    }
    return false;
}

/* Returns the definition in the options as an owned array, or NULL after printing an error. */
static json_t *services_read_options(const struct cli_call *call)
{
    json_t *service = services_from_options(call);

    if (!services_add_addresses(call, service)) {
        json_decref(service);
        return NULL;
    }
    return json_pack("[o]", service);
}

int cli_services_register(const struct cli_call *call)
{
    const bool named = cli_option_text(call, "name") != NULL;
    struct cli_guard guard = {.call = call};
    json_t *service;
    size_t at;

    if (call->argc == 0 && !named) {
        return cli_fail("Service registration requires at least one argument or flags.");
    }
    if (call->argc > 0 && services_has_options(call)) {
        return cli_fail("Service registration requires arguments or -id, not both.");
    }
    json_t *services = named ? services_read_options(call) : services_read_files(call);

    json_array_foreach(services, at, service)
    {
        cli_guard_registration(&guard, services_id(service), service,
                               json_array_size(services) == 1);
    }
    int status = services == NULL || !cli_guard_permits(&guard);

    for (at = 0; status == 0 && at < json_array_size(services); at++) {
        status = services_register_one(call, json_array_get(services, at));
    }
    json_decref(services);
    return status;
}

/* --- deregister --- */

static int services_deregister_one(const struct cli_call *call, const char *id)
{
    struct errmsg err = {""};
    struct buffer path = {0};

    buffer_append_text(&path, "/v1/agent/service/deregister/");
    cli_put_escaped(&path, id);
    if (cli_write(call, "PUT", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error deregistering service \"%s\": %s", id, err.text);
    }
    cli_printf("Deregistered service: %s\n", id);
    return 0;
}

int cli_services_deregister(const struct cli_call *call)
{
    const char *id = cli_option_text(call, "id");
    struct cli_guard guard = {.call = call};
    json_t *service;
    size_t at;

    if (call->argc == 0 && id == NULL) {
        return cli_fail("Service deregistration requires at least one argument or -id.");
    }
    if (call->argc > 0 && id != NULL) {
        return cli_fail("Service deregistration requires arguments or -id, not both.");
    }
    if (id != NULL) {
        cli_guard_service(&guard, id, true);
        return cli_guard_permits(&guard) ? services_deregister_one(call, id) : 1;
    }
    json_t *services = services_read_files(call);

    json_array_foreach(services, at, service)
    {
        if (services_id(service)[0] != 0) {
            cli_guard_service(&guard, services_id(service), json_array_size(services) == 1);
        }
    }
    int status = services == NULL || !cli_guard_permits(&guard);

    for (at = 0; status == 0 && at < json_array_size(services); at++) {
        id = services_id(json_array_get(services, at));
        status = id[0] == 0 ? 0 : services_deregister_one(call, id);
    }
    json_decref(services);
    return status;
}

/* --- validate --- */

/* Prints a line for each IP address in the space-separated list `addresses`, unless the port is
 * disabled. The Ansible role reads these lines. */
static void validate_print_addresses(const char *protocol, const char *addresses, int port)
{
    const char *const blanks = " \t\n";

    if (port <= 0) {
        return;
    }
    for (const char *at = addresses + strspn(addresses, blanks); *at != '\0';) {
        const size_t size = strcspn(at, blanks);

        if (strncmp(at, "unix://", strlen("unix://")) != 0) {
            cli_printf("%s %.*s %d\n", protocol, (int)size, at, port);
        }
        at += size + strspn(at + size, blanks);
    }
}

int cli_validate(const struct cli_call *call)
{
    const char *format = cli_option_text(call, "config-format");
    const size_t count = (size_t)call->argc * 2 + 2;
    char file_flag[] = "-config-file";
    char format_flag[] = "-config-format";
    int argc = 0;

    if (call->argc == 0) {
        return cli_fail("Must specify at least one config file or directory");
    }
    for (int i = 0; format == NULL && i < call->argc; i++) {
        struct errmsg err;

        if (config_check_extension(call->argv[i], &err) != 0) {
            return cli_fail("Config validation failed: %s, unless -config-format is given",
                            err.text);
        }
    }
    char **argv = calloc(count, sizeof(argv[0]));

    if (argv == NULL) {
        return cli_fail("Config validation failed: out of memory");
    }
    if (format != NULL) {
        argv[argc++] = format_flag;
        argv[argc++] = (char *)(uintptr_t)format; /* It is only read. */
    }
    for (int i = 0; i < call->argc; i++) {
        argv[argc++] = file_flag;
        argv[argc++] = call->argv[i];
    }
    cli_show_warnings(!cli_option_on(call, "quiet"));
    struct config *config = cli_load_config(argc, argv, false, "Config validation failed: ");

    free(argv);
    if (config == NULL) {
        return 1;
    }
    if (cli_option_on(call, "addresses")) {
        validate_print_addresses("http", config->http_address, config->http_port);
        validate_print_addresses("dns", config->dns_address, config->dns_port);
    }
    config_free(config);
    if (!cli_option_on(call, "quiet")) {
        cli_printf("Configuration is valid!\n");
    }
    return 0;
}
