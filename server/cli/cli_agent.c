/* The `agent` command. It loads the configuration and runs a server or a client agent. */

#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "server/agent/agent.h"
#include "server/cli/cli.h"
#include "server/config/config.h"
#include "server/daemon/preflight.h"
#include "server/daemon/role.h"
#include "server/net/check/script.h"

static void cli_agent_usage(FILE *out)
{
    (void)fprintf(out,
                  "Usage: %s agent [options]\n\n  Runs a Proconsul server (with -server) "
                  "or a client agent until it is interrupted.\n  All Consul flags are "
                  "accepted. See docs/reference/configuration.md for their effects.\n\n",
                  cli_program());
    config_print_flags(out);
}

/* Returns true if -h or -help appears in any position, even as the value of another flag. In "-node
 * -h", Consul would take -h as the node name, but nobody is expected to rely on that. */
static bool cli_agent_wants_help(int argc, char **argv)
{
    for (int i = 0; i < argc; i++) {
        if (strcmp(argv[i], "-h") == 0 || strcmp(argv[i], "-help") == 0 ||
            strcmp(argv[i], "--help") == 0) {
            return true;
        }
    }
    return false;
}

struct config *cli_load_config(int argc, char **argv, bool starts, const char *prefix)
{
    struct buffer problems = {0};
    struct config *config = config_examine(argc, argv, starts, &problems);

    if (config != NULL) {
        agent_examine_config(config, &problems);
    }
    if (config != NULL && problems.size == 0 && !starts) {
        preflight_check(config, &problems);
    }
    for (const char *line = buffer_slice(&problems).data, *end = line + problems.size, *next;
         (next = memchr(line, '\n', (size_t)(end - line))) != NULL; line = next + 1) {
        (void)cli_fail("%s%.*s", prefix, (int)(next - line), line);
        if (starts && log_is_persisted()) {
            log_write(LOG_ERROR, "agent", "Error starting agent: error=\"%.*s\"",
                      (int)(next - line), line);
        }
    }
    if (problems.size > 0 || problems.failed) {
        config_free(config);
        config = NULL;
    }
    buffer_deinit(&problems);
    return config;
}

int cli_agent(const struct cli_call *call)
{
    if (cli_agent_wants_help(call->argc, call->argv)) {
        cli_agent_usage(stdout);
        return 0;
    }
    script_dedicate_thread();
    struct config *config = cli_load_config(call->argc, call->argv, true, "==> ");

    if (config == NULL) {
        return 1;
    }
    const int status = config->server ? server_run(config) : client_run(config);

    clearerr(stdout); /* The banner is no result, so its loss is no failure of the agent. */
    return status;
}
