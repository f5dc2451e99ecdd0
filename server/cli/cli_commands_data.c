/* The tables of the commands for keys, the catalog, services and sessions. */

#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"

/* --- kv --- */

static const struct cli_option kv_get_options[] = {
    {"base64", CLI_SWITCH, NULL, "Prints values in base64."},
    {"detailed", CLI_SWITCH, NULL, "Also prints the flags, session and indexes."},
    {"keys", CLI_SWITCH, NULL, "Prints only key names, up to the next separator."},
    {"recurse", CLI_SWITCH, NULL, "Applies to all keys that begin with the prefix."},
    {"separator", CLI_TEXT, NULL,
     "Separator for -keys. An empty separator lists every key in full. Default: \"/\"."},
    CLI_END,
};
static const struct cli_option kv_put_options[] = {
    {"acquire", CLI_SWITCH, NULL, "Acquires the lock on the key. Requires -session."},
    {"base64", CLI_SWITCH, NULL, "Decodes DATA from base64."},
    {"cas", CLI_SWITCH, NULL,
     "Writes only if the key's ModifyIndex equals -modify-index. Without an index, or with 0, the "
     "key must not exist."},
    {"flags", CLI_UINT, NULL, "Application-defined number to store with the value."},
    {"modify-index", CLI_UINT, NULL, "Expected ModifyIndex of the key, for -cas."},
    {"release", CLI_SWITCH, NULL, "Releases the lock on the key. Requires -session."},
    {"session", CLI_TEXT, "id", "Session to use with -acquire or -release."},
    CLI_GUARD_FORCE,
    CLI_END,
};
static const struct cli_option kv_delete_options[] = {
    {"cas", CLI_SWITCH, NULL, "Deletes only if the key's ModifyIndex equals -modify-index."},
    {"modify-index", CLI_UINT, NULL, "Expected ModifyIndex of the key, for -cas."},
    {"recurse", CLI_SWITCH, NULL, "Applies to all keys that begin with the prefix."},
    CLI_GUARD_FORCE,
    CLI_END,
};
static const struct cli_option kv_history_options[] = {
    {"restore", CLI_UINT, "version", "Writes the value of this version, with a check-and-set."},
    {"dry-run", CLI_SWITCH, NULL, "Shows what -restore would change, and writes nothing."},
    {"modify-index", CLI_UINT, NULL, "Restores only if the key still has this ModifyIndex."},
    {"erase", CLI_SWITCH, NULL, "Erases the earlier values. The key keeps its present one."},
    CLI_FORMAT,
    CLI_GUARD_FORCE,
    CLI_END,
};
static const struct cli_option kv_import_options[] = {
    {"prefix", CLI_TEXT, NULL, "Imports the keys below this prefix."},
    CLI_GUARD_FORCE,
    CLI_END,
};
const struct cli_command cli_kv_commands[] = {
    {.name = "delete",
     .synopsis = "Deletes a key, or all keys with a prefix",
     .arguments = "[options] KEY_OR_PREFIX",
     .about = "The command refuses to harm a running Patroni cluster. Check that no "
              "other program uses the keys. Only a backup can bring them back.",
     .examples = "kv delete -recurse service/old-cluster/",
     .options = kv_delete_options,
     .arguments_max = 1,
     .run = cli_kv_delete},
    {.name = "export",
     .synopsis = "Exports all keys with a prefix as JSON",
     .arguments = "[options] [PREFIX]",
     .examples = "kv export service/ > backup.json",
     .arguments_max = 1,
     .run = cli_kv_export},
    {.name = "get",
     .synopsis = "Prints values or keys",
     .arguments = "[options] [KEY_OR_PREFIX]",
     .examples = "kv get service/pg-ha-cluster/leader\nkv get -recurse service/pg-ha-cluster",
     .options = kv_get_options,
     .arguments_max = 1,
     .run = cli_kv_get},
    {.name = "history",
     .synopsis = "Shows, restores or erases the earlier values of a cluster's settings",
     .arguments = "[options] KEY",
     .about = "The servers keep the last 20 values of each Patroni cluster's keys config and "
              "initialize. See docs/how-to/undo-setting.md.",
     .examples = "kv history service/shop/config\nkv history -restore=7 service/shop/config",
     .options = kv_history_options,
     .arguments_max = 1,
     .native = true,
     .run = cli_kv_history},
    {.name = "import",
     .synopsis = "Imports keys from the output of `kv export`",
     .arguments = "[options] [DATA]",
     .about = "DATA is a JSON string, @FILE to read a file, or - to read standard input. Of a "
              "running Patroni cluster's keys, the command changes only config.",
     .examples = "kv import @backup.json",
     .options = kv_import_options,
     .arguments_max = 1,
     .run = cli_kv_import},
    {.name = "put",
     .synopsis = "Writes a value, or acquires or releases a lock",
     .arguments = "[options] KEY [DATA]",
     .about =
         "DATA is the value, @FILE to read a file, or - to read standard input. If DATA is "
         "omitted, the value is empty. Of a running Patroni cluster's keys, the command changes "
         "only config.",
     .examples = "kv put config/limit 5\nkv put config/file @limits.json",
     .options = kv_put_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = cli_kv_put},
    CLI_END,
};

/* --- catalog, session --- */

static const struct cli_option catalog_nodes_options[] = {
    CLI_FORMAT,
    {"detailed", CLI_SWITCH, NULL, "Also prints full IDs, tagged addresses and metadata."},
    {"filter", CLI_TEXT, "expression", "Lists only nodes that match the filter expression."},
    {"near", CLI_TEXT, "node",
     "Sorts by round-trip time from this node. Use _agent for the agent's own node."},
    {"node-meta", CLI_PAIR, NULL, "Lists only nodes with this metadata. Can be repeated."},
    {"service", CLI_TEXT, "name", "Lists only nodes that provide this service."},
    CLI_END,
};
static const struct cli_option catalog_services_options[] = {
    {"node", CLI_TEXT, "id or name", "Lists only services on this node."},
    {"node-meta", CLI_PAIR, NULL,
     "Lists only services on nodes with this metadata. Can be repeated."},
    {"tags", CLI_SWITCH, NULL, "Also prints the tags of each service."},
    CLI_END,
};
const struct cli_command cli_catalog_commands[] = {
    {.name = "datacenters",
     .synopsis = "Lists the datacenters",
     .examples = "catalog datacenters",
     .run = cli_catalog_datacenters},
    {.name = "nodes",
     .synopsis = "Lists the nodes",
     .examples = "catalog nodes -service=patroni",
     .options = catalog_nodes_options,
     .run = cli_catalog_nodes},
    {.name = "services",
     .synopsis = "Lists the services",
     .examples = "catalog services -tags",
     .options = catalog_services_options,
     .run = cli_catalog_services},
    CLI_END,
};
static const struct cli_option session_list_options[] = {
    CLI_FORMAT,
    {"node", CLI_TEXT, "name", "Lists only the sessions of this node."},
    CLI_END,
};
static const struct cli_option services_register_options[] = {
    {"name", CLI_TEXT, NULL, "Name of the service."},
    {"id", CLI_TEXT, NULL, "ID of the service. Default: the service name."},
    {"address", CLI_TEXT, NULL, "Address of the service. Default: the node's address."},
    {"port", CLI_UINT, NULL, "Port of the service."},
    {"tag", CLI_TEXT, NULL, "Tag to add to the service. Can be repeated."},
    {"meta", CLI_PAIR, NULL, "Metadata to add to the service. Can be repeated."},
    {"tagged-address", CLI_PAIR, "name=host[:port]",
     "Additional address of the service. Can be repeated."},
    {"kind", CLI_TEXT, NULL, "Accepted for compatibility. Proconsul has no service mesh."},
    CLI_GUARD_FORCE,
    CLI_END,
};
static const struct cli_option services_deregister_options[] = {
    {"id", CLI_TEXT, NULL, "ID of the service to deregister. Use instead of FILE."},
    CLI_GUARD_FORCE,
    CLI_END,
};
const struct cli_command cli_services_commands[] = {
    {.name = "deregister",
     .synopsis = "Deregisters services from the local agent",
     .arguments = "[options] [FILE...]",
     .about = "The command refuses to take the name of a running Patroni primary. Check that no "
              "client needs the other instances, because they disappear from DNS.",
     .options = services_deregister_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "services deregister -id=web",
     .run = cli_services_deregister},
    {.name = "register",
     .synopsis = "Registers services with the local agent",
     .arguments = "[options] [FILE...]",
     .about = "FILE contains service definitions in JSON or HCL, in the same format as a "
              "configuration file.",
     .examples = "services register -name=web -port=80\nservices register web.json",
     .options = services_register_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = cli_services_register},
    CLI_END,
};
const struct cli_command cli_session_commands[] = {
    {.name = "destroy",
     .synopsis = "Destroys a session and releases its locks",
     .arguments = "[options] ID",
     .about = "Check whose session it is. A Patroni primary that loses its lock can be demoted.",
     .arguments_max = 1,
     .examples = "session destroy adf4238a-882b-9ddc-4a9d-5b6758e4159e",
     .run = cli_session_destroy},
    {.name = "list",
     .synopsis = "Lists the active sessions",
     .options = session_list_options,
     .examples = "session list -node=db-1",
     .run = cli_session_list},
    CLI_END,
};
