#ifndef TESTS_UNIT_SUPPORT_AUTOPILOT_DEFAULTS_H
#define TESTS_UNIT_SUPPORT_AUTOPILOT_DEFAULTS_H

/* The default settings of Autopilot, for tests that read no configuration. */

#include <string.h>

#include "server/state/tables/autopilot.h"

static inline void autopilot_config_init(struct autopilot_config *config)
{
    memset(config, 0, sizeof(*config));
    config->cleanup_dead_servers = true;
    config->last_contact_threshold_ns = AUTOPILOT_LAST_CONTACT_NS;
    config->max_trailing_logs = AUTOPILOT_TRAILING_LOGS;
    config->server_stabilization_time_ns = AUTOPILOT_STABILIZATION_NS;
}

#endif
