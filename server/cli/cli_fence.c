/* `proconsul fence` and its hook. */

#include "kv/util/units.h"
#include "server/cli/cli.h"
#include "server/fence/fence.h"

/* This exceeds the delay of any usual settings of Patroni. */
enum { HOOK_DELAY_MS_DEFAULT = 60 * 1000 };

int cli_fence(const struct cli_call *call)
{
    struct errmsg err;

    if (call->argc == 0) {
        return cli_misuse(call, "Name the fence's file.");
    }
    if (!cli_option_on(call, "check")) {
        return fence_run(call->argv[0], &err) ? 0 : cli_fail("Error: %s", err.text);
    }
    if (!fence_check(call->argv[0], &err)) {
        return cli_fail("Error: %s", err.text);
    }
    cli_printf("%s is valid.\n", call->argv[0]);
    return 0;
}

/* Patroni would never promote a member whose hook fails, so a wrong command line only makes the
 * hook wait. */
int cli_fence_hook(const struct cli_call *call)
{
    struct cli_call parsed = *call;
    struct errmsg err = {"expected -delay=DURATION FILE"};
    const bool valid = cli_parse(&parsed, call->command, call->argc, call->argv, &err);
    int64_t delay_ms = valid ? cli_option_duration(&parsed, "delay", 0) / (int64_t)NS_PER_MS : 0;
    const char *path = "";

    for (int i = 0; i < call->argc; i++) {
        if (call->argv[i][0] != '-' && path[0] != '/') {
            path = call->argv[i];
        }
    }
    if (delay_ms <= 0 || delay_ms > INT32_MAX || parsed.argc != 1) {
        (void)cli_fail("Warning: correct pre_promote in Patroni's file: %s", err.text);
    }
    if (delay_ms <= 0 || delay_ms > INT32_MAX) {
        delay_ms = HOOK_DELAY_MS_DEFAULT;
    }
    return fence_hook_run(path, (uint32_t)delay_ms) ? 0 : 1;
}
