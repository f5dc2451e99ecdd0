/* Chooses the server that receives the directory's management token. The operator has not named
 * that token, so the environment has no say: it may be left over from work on another site. */

#include <string.h>

#include "server/cli/site/site_internal.h"

enum { SERVER_PROBE_S = 10 }; /* How long a silent server delays the next one. */

const char *site_ca_name(struct site *site)
{
    const char *name;
    json_t *host;

    if (!site_has_file(site, "ca.pem")) {
        json_object_foreach(site->hosts, name, host)
        {
            const char *copy = site_format(site, "hosts/%s/ca.pem", name);

            if (site_has_file(site, copy)) {
                return copy;
            }
        }
    }
    return "ca.pem";
}

const char *site_server_name(struct site *site)
{
    const char *prefix = site_format(site, "server.%s.", site_setting(site, "datacenter"));
    const char *given = cli_option_text(site->call, "tls-server-name");

    if (given == NULL) {
        return site_format(site, "%sconsul", prefix);
    }
    if (!slice_starts_with(slice_from_text(given), slice_from_text(prefix))) {
        (void)site_error(site, "-tls-server-name must begin with \"%s\", or needs -token-file",
                         prefix);
        return NULL;
    }
    return given;
}

/* Chooses the server at `address` if it has a leader. Otherwise adds the reason to `reasons`. */
static bool server_try(struct site *site, const char *address, const char *name, json_t *reasons)
{
    const struct cli_server server = {.address = address,
                                      .ca_file = site_path(site, site_ca_name(site)),
                                      .name = name,
                                      .token = ""};
    const struct cli_request request = {.method = "GET",
                                        .path = "/v1/status/leader",
                                        .body_fd = -1,
                                        .response_fd = -1,
                                        .silence_s = SERVER_PROBE_S,
                                        .server = &server};
    struct cli_response response;
    struct errmsg err;
    const int rc = cli_send(site->call, &request, &response, &err);
    const char *text = json_string_value(site_keep_buffer(site, &response.body));

    if (rc != 0) {
        site_list_add(reasons, "list", err.text);
        return false;
    }
    if (json_string_length(site_keep(site, json_loads(text, JSON_DECODE_ANY, NULL))) == 0) {
        site_list_add(reasons, "list", site_format(site, "%s has no leader", address));
        return false;
    }
    site->server = server;
    site->server.token = json_get_text(site->secrets, "management_token");
    return true;
}

void site_server_addresses(struct site *site, json_t *out)
{
    const char *name;
    json_t *host;

    json_object_foreach(site->hosts, name, host)
    {
        const char *ip = json_get_text(host, "address");

        if (site_is_server(host) && strchr(ip, ':') != NULL) {
            site_list_add(out, "list", site_format(site, "[%s]:" SITE_HTTPS_PORT, ip));
        } else if (site_is_server(host)) {
            site_list_add(out, "list", site_format(site, "%s:" SITE_HTTPS_PORT, ip));
        }
    }
}

/* Adds "host:port" of each server to try to the list in `out`. A server that is being removed has
 * already left the description. */
static bool server_addresses(struct site *site, json_t *out)
{
    const json_t *options = site_options(site);
    const char *given;

    if (cli_option_text(site->call, "http-addr") == NULL) {
        site_server_addresses(site, out);
        return true;
    }
    for (size_t i = 0; (given = site_item(options, "http-addr", i)) != NULL; i++) {
        if (slice_starts_with(slice_from_text(given), SLICE_LITERAL("https://"))) {
            given += strlen("https://");
        }
        if (strstr(given, "://") != NULL) {
            return site_error(site, "The management token goes only to a server's HTTPS port, "
                                    "unless you name it with -token-file");
        }
        site_list_add(out, "list", given);
    }
    return true;
}

bool site_choose_server(struct site *site)
{
    if (site->server.address != NULL) {
        return true;
    }
    json_t *addresses = site_keep(site, json_object()), *reasons = site_keep(site, json_object());
    const char *name = site_server_name(site), *address;

    if (name == NULL || !server_addresses(site, addresses)) {
        return false;
    }
    for (size_t i = 0; (address = site_item(addresses, "list", i)) != NULL; i++) {
        if (server_try(site, address, name, reasons)) {
            return true;
        }
    }
    for (size_t i = 0; site_item(reasons, "list", i) != NULL; i++) {
        (void)cli_fail("%s", site_item(reasons, "list", i));
    }
    return site_error(
        site, "No server of this site is available over HTTPS. Run the command with Ansible "
              "(docs/how-to/ansible.md), or give it -token-file and the address of an agent");
}

bool site_request(struct site *site, const char *method, const char *path, const char *body,
                  int tolerated, json_t **result)
{
    struct cli_request sent = {
        .method = method,
        .path = path,
        .body = slice_from_text(body),
        .body_fd = -1,
        .response_fd = -1,
        .needs_management = true,
    };
    struct cli_response response = {0};
    struct errmsg err;

    if (result == NULL && cli_option_on(site->call, "dry-run")) {
        return true;
    }
    if (!cli_has_token(site->call)) {
        if (!site_choose_server(site)) {
            return false;
        }
        sent.server = &site->server;
    }
    const int rc = cli_send(site->call, &sent, &response, &err);
    const char *text = json_string_value(site_keep_buffer(site, &response.body));

    if (rc != 0 && response.status == 0) {
        return site_error(
            site,
            "%s %s has failed: %s. Check the address and repeat the command, or run it "
            "with Ansible (docs/how-to/ansible.md)",
            method, path, err.text);
    }
    if (rc != 0 && response.status != tolerated) {
        return site_error(site, "%s %s has failed: %s", method, path, err.text);
    }
    if (result != NULL && response.status == 404) {
        *result = NULL;
    } else if (result != NULL && (*result = site_keep(site, json_loads(text, 0, NULL))) == NULL) {
        return site_error(site, "%s %s has returned no JSON: %s", method, path, text);
    }
    return true;
}
