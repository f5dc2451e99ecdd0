/* Fuzzes the configuration file parser and the duration parser. They must accept or reject any
 * input without a crash, leak or failed assertion. */

#include <stdint.h>
#include <stdlib.h>

#include "server/base/log.h"
#include "server/config/config_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice text = {(const char *)data, size};
    struct config_settings settings;
    struct errmsg err;
    int64_t ns;

    if (duration_parse(text, &ns, &err)) {
        char printed[64];

        duration_format(ns, printed, sizeof(printed));
    }
    if (config_settings_init(&settings) != 0) {
        abort();
    }
    log_level_set(LOG_ERROR); /* The warnings would slow the fuzzer down. */
    if (config_settings_read(&settings, size % 2 == 0 ? "fuzz.json" : "fuzz.hcl", text, &err) ==
        0) {
        struct config *config = calloc(1, sizeof(*config));

        if (config == NULL) {
            abort();
        }
        /* The settings may be valid or invalid; only a crash or a leak matters. */
        config_build(&settings, true, config);
        config_free(config);
    }
    config_settings_deinit(&settings);
    return 0;
}
