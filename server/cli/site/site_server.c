/* Chooses the server that receives the directory's management token. The operator has not named
 * that token, so the environment has no say: it may be left over from work on another site. */

#include <string.h>

#include "server/cli/site/site_internal.h"

enum { SERVER_PROBE_S = 10 }; /* How long a silent server delays the next one. */

/* The operator may keep the original elsewhere, but each host's directory has a copy. */
static const char *server_ca_file(struct site *site)
{
    const char *name;
    json_t *host;

    if (!site_has_file(site, "ca.pem")) {
        json_object_foreach(site->hosts, name, host)
        {
            const char *copy = site_format(site, "hosts/%s/ca.pem", name);

            if (site_has_file(site, copy)) {
                return site_path(site, copy);
            }
        }
    }
    return site_path(site, "ca.pem");
}

/* Returns the name that only the servers' certificates have, or NULL on failure. A site with
 * another domain needs -tls-server-name. */
static const char *server_name(struct site *site)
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
    const struct cli_server server = {
        .address = address, .ca_file = server_ca_file(site), .name = name, .token = ""};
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

/* Adds "host:port" of each server to try to the list in `out`. A server that is being removed has
 * already left the description. */
static bool server_addresses(struct site *site, json_t *out)
{
    const char *given = cli_option_text(site->call, "http-addr"), *name;
    json_t *host;

    if (given != NULL) {
        if (slice_starts_with(slice_from_text(given), SLICE_LITERAL("https://"))) {
            given += strlen("https://");
        }
        if (strstr(given, "://") != NULL) {
            return site_error(site, "The management token goes only to a server's HTTPS port, "
                                    "unless you name it with -token-file");
        }
        site_list_add(out, "list", given);
        return true;
    }
    json_object_foreach(site->hosts, name, host)
    {
        const char *ip = json_get_text(host, "address");

        if (site_is_server(host) && strchr(ip, ':') != NULL) {
            site_list_add(out, "list", site_format(site, "[%s]:" SITE_HTTPS_PORT, ip));
        } else if (site_is_server(host)) {
            site_list_add(out, "list", site_format(site, "%s:" SITE_HTTPS_PORT, ip));
        }
    }
    return true;
}

bool site_choose_server(struct site *site)
{
    if (site->server.address != NULL) {
        return true;
    }
    json_t *addresses = site_keep(site, json_object()), *reasons = site_keep(site, json_object());
    const char *name = server_name(site), *address;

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
