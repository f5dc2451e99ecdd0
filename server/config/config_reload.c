/* Finds the changed keys that a reload does not apply. A key needs a restart unless it is listed
 * here, so a new key cannot be ignored silently. */

#include <fnmatch.h>
#include <string.h>

#include "server/config/config_internal.h"

/* The keys that daemon_reload applies, as fnmatch patterns. The first match decides. A pattern that
 * starts with '!' is an exception from a later one. */
static const char *const reloadable[] = {
    /* Access control. tests/e2e/test_reload.py checks the effect of each of these keys. */
    "!acl.tokens.master",
    "!acl.tokens.initial_management",
    "acl.tokens.*",
    "acl_token",
    "acl_agent_token",
    "acl_agent_master_token",
    "acl_replication_token",
    "tls.*",
    "tls_*",
    "verify_*",
    "ca_file",
    "ca_path",
    "cert_file",
    "key_file",
    "rpc_allowed_cidrs",
    "consul_agent_cidrs",
    "http_config.allowed_hosts",
    "enable_script_checks",
    "enable_local_script_checks",
    /* Other settings. */
    "!limits.state_max_size",
    "limits.*",
    "!dns_config.threads",
    "dns_config.*",
    "http_config.*_timeout",
    "http_config.max_header_bytes",
    "recursors",
    "log_level",
    "raft_snapshot_*",
    "raft_trailing_logs",
    "check_update_interval",
    "check_output_max_size",
    "discard_check_output",
    "session_check_grace",
    "leave_ends_sessions",
};

static bool key_is_reloadable(const char *path)
{
    for (size_t i = 0; i < sizeof(reloadable) / sizeof(reloadable[0]); i++) {
        const bool exception = reloadable[i][0] == '!';

        if (fnmatch(reloadable[i] + exception, path, 0) == 0) {
            return !exception;
        }
    }
    return false;
}

void config_settings_compare(const struct config_settings *running,
                             const struct config_settings *reloaded, struct buffer *out)
{
    for (const struct config_key *key = config_keys; key < config_keys + config_key_count; key++) {
        const json_t *before = json_object_get(running->values, key->path);
        const json_t *after = json_object_get(reloaded->values, key->path);

        if (key->use == CONFIG_HONOURED && before != after && !json_equal(before, after) &&
            !key_is_reloadable(key->path)) {
            buffer_printf(out, " %s", key->path);
        }
    }
}
