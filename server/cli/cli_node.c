/* The `info`, `maint`, `monitor` and `reload` commands, which act on a single agent. */

#include <signal.h>
#include <string.h>
#include <unistd.h>

#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"
#include "server/cli/core/cli_client.h"
#include "server/net/reload_socket.h"

/* inactivity timeout of `monitor`; long, because an agent's log may be quiet for days */
enum { NODE_MONITOR_SILENCE_S = 7 * 24 * 3600 };

/* --- info --- */

int cli_info(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *self = cli_fetch(call, "/v1/agent/self", &err);
    json_t *group;
    const char *name;

    if (self == NULL) {
        return cli_fail("Error querying agent: %s", err.text);
    }
    /* The agent returns the statistics already sorted. */
    json_object_foreach(json_object_get(self, "Stats"), name, group)
    {
        const char *key;
        json_t *value;

        cli_printf("%s:\n", name);
        json_object_foreach(group, key, value)
        {
            cli_printf("\t%s = %s\n", key, json_is_string(value) ? json_string_value(value) : "");
        }
    }
    json_decref(self);
    return 0;
}

/* --- maint --- */

static const char maint_service_prefix[] = "_service_maintenance:";

static int maint_list(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *checks;
    const char *id;
    json_t *check;

    /* This request only gives Consul's errors. The host's token may not make it. */
    if (!cli_uses_host_token(call) &&
        cli_send_buffered(call, "GET", "/v1/agent/self", SLICE_EMPTY, NULL, &err) != 0) {
        return cli_fail("Error querying Consul agent: %s", err.text);
    }
    checks = cli_fetch(call, "/v1/agent/checks", &err);
    if (checks == NULL) {
        return cli_fail("Error getting checks: %s", err.text);
    }
    json_object_foreach(checks, id, check)
    {
        const char *notes = json_get_text(check, "Notes");

        if (strcmp(id, "_node_maintenance") == 0) {
            cli_printf("Node:\n  Name:   %s\n  Reason: %s\n\n", json_get_text(check, "Node"),
                       notes);
        } else if (strncmp(id, maint_service_prefix, sizeof(maint_service_prefix) - 1) == 0) {
            cli_printf("Service:\n  ID:     %s\n  Reason: %s\n\n",
                       id + sizeof(maint_service_prefix) - 1, notes);
        }
    }
    json_decref(checks);
    return 0;
}

static int maint_set(const struct cli_call *call, bool enable, const char *service,
                     const char *reason)
{
    const char *what = service == NULL ? "node" : "service";
    struct buffer path = {0};
    struct errmsg err = {""};
    struct cli_guard guard = {.call = call};

    if (enable) {
        cli_guard_service(&guard, service, service != NULL);
    }
    if (!cli_guard_permits(&guard)) {
        return 1;
    }
    buffer_append_text(&path, service == NULL ? "/v1/agent/maintenance"
                                              : "/v1/agent/service/maintenance/");
    cli_put_escaped(&path, service == NULL ? "" : service);
    buffer_append_text(&path, enable ? "?enable=true&reason=" : "?enable=false");
    cli_put_escaped(&path, reason);
    if (cli_write(call, "PUT", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error %s %s maintenance: %s", enable ? "enabling" : "disabling", what,
                        err.text);
    }
    if (service == NULL) {
        cli_printf("Node maintenance is now %s\n", enable ? "enabled" : "disabled");
    } else {
        cli_printf("Service maintenance is now %s for \"%s\"\n", enable ? "enabled" : "disabled",
                   service);
    }
    return 0;
}

int cli_maint(const struct cli_call *call)
{
    const bool enable = cli_option_on(call, "enable");
    const bool disable = cli_option_on(call, "disable");
    const char *service = cli_option_text(call, "service");
    const char *reason = cli_option_text(call, "reason");

    if (enable && disable) {
        return cli_fail("Only one of -enable or -disable may be provided");
    }
    if (!enable && reason != NULL) {
        return cli_fail("Reason may only be provided with -enable");
    }
    if (!enable && !disable && service != NULL) {
        return cli_fail("Service requires either -enable or -disable");
    }
    return enable || disable ? maint_set(call, enable, service, reason == NULL ? "" : reason)
                             : maint_list(call);
}

/* --- monitor, reload --- */

/* Exits with status 0 on a signal, as Consul's CLI does. */
static void monitor_on_signal(int number)
{
    (void)number;
    _exit(0); /* The log is written unbuffered, so there is nothing to flush. */
}

int cli_monitor(const struct cli_call *call)
{
    const char *level = cli_option_text(call, "log-level");
    struct buffer path = {0};
    struct errmsg err = {""};

    buffer_append_text(&path, "/v1/agent/monitor?loglevel=");
    cli_put_escaped(&path, level == NULL ? "INFO" : level);
    buffer_append_text(&path, cli_option_on(call, "log-json") ? "&logjson=" : "");
    buffer_append_char(&path, 0);
    const struct cli_request request = {.method = "GET",
                                        .path = path.failed ? "/" : path.data,
                                        .body_fd = -1,
                                        .response_fd = STDOUT_FILENO,
                                        .silence_s = NODE_MONITOR_SILENCE_S};
    (void)signal(SIGINT, monitor_on_signal);
    (void)signal(SIGTERM, monitor_on_signal);
    const int rc = cli_send(call, &request, NULL, &err);

    buffer_deinit(&path);
    if (rc != 0) {
        return cli_fail("Error starting monitor: %s", err.text);
    }
    return cli_fail("Remote side ended the monitor! This usually means that the remote side has "
                    "exited or crashed.");
}

int cli_reload(const struct cli_call *call)
{
    struct errmsg err = {""};
    const char *path = cli_option(call, "socket");
    const int rc =
        path != NULL ? reload_socket_request(path, &err)
                     : cli_send_buffered(call, "PUT", "/v1/agent/reload", SLICE_EMPTY, NULL, &err);

    if (rc != 0) {
        return cli_fail("Error reloading: %s", err.text);
    }
    cli_printf("Configuration reload triggered\n");
    return 0;
}
