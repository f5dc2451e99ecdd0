/* The `version` command. */

#include <stdio.h>
#include <string.h>

#include "server/base/version.h"
#include "server/cli/cli.h"

int cli_version(const struct cli_call *call)
{
    const char *format = cli_option(call, "format");

    format = format == NULL ? "pretty" : format;
    if (strcmp(format, "json") == 0) {
        (void)printf(
            "{\n   \"Version\": \"%s\",\n   \"Revision\": \"\",\n   \"Prerelease\": \"\",\n"
            "   \"BuildDate\": \"1970-01-01T00:00:01Z\",\n"
            "   \"RPC\": {\n      \"Default\": 2,\n      \"Min\": 2,\n      \"Max\": 3\n   },\n"
            "   \"Proconsul\": \"%s\"\n}\n",
            PROCONSUL_CONSUL_VERSION, PROCONSUL_VERSION);
        return 0;
    }
    if (strcmp(format, "pretty") != 0) {
        return cli_fail("Unknown format: %s", format);
    }
    /* Print Consul's version line first, because tools parse it. */
    (void)printf("Consul v%s\nProconsul v%s\n", PROCONSUL_CONSUL_VERSION, PROCONSUL_VERSION);
    return 0;
}
