/* The tables of the commands that manage the servers and their snapshots. */

#include "server/cli/cli.h"

/* --- operator --- */

static const struct cli_option autopilot_options[] = {
    {"cleanup-dead-servers", CLI_SWITCH, NULL,
     "Removes failed servers automatically when replacements join."},
    {"last-contact-threshold", CLI_TEXT, "duration",
     "Time without contact after which a server is considered unhealthy."},
    {"max-trailing-logs", CLI_TEXT, "uint",
     "Number of log entries that a server can lag before it is considered unhealthy."},
    {"min-quorum", CLI_TEXT, "uint",
     "Minimum number of servers to keep when removing failed servers."},
    {"server-stabilization-time", CLI_TEXT, "duration",
     "Time that a new server must stay healthy before it becomes a voter."},
    {"redundancy-zone-tag", CLI_TEXT, NULL, "Stored, but has no effect (Consul Enterprise only)."},
    {"disable-upgrade-migration", CLI_SWITCH, NULL,
     "Stored, but has no effect (Consul Enterprise only)."},
    {"upgrade-version-tag", CLI_TEXT, NULL, "Stored, but has no effect (Consul Enterprise only)."},
    CLI_END,
};
static const struct cli_option table_options[] = {CLI_FORMAT, CLI_END};
static const struct cli_command autopilot_commands[] = {
    {.name = "get-config",
     .synopsis = "Shows the autopilot configuration",
     .examples = "operator autopilot get-config",
     .run = cli_autopilot_get},
    {.name = "set-config",
     .synopsis = "Changes the autopilot configuration",
     .options = autopilot_options,
     .examples = "operator autopilot set-config -min-quorum=5",
     .run = cli_autopilot_set},
    {.name = "state",
     .synopsis = "Shows the health and the role of each server",
     .options = table_options,
     .examples = "operator autopilot state",
     .run = cli_autopilot_state},
    CLI_END,
};
static const struct cli_option raft_remove_options[] = {
    {"address", CLI_TEXT, "host:port", "Address of the server to remove, as shown by list-peers."},
    {"id", CLI_TEXT, NULL, "Node ID of the server to remove. Use instead of -address."},
    CLI_END,
};
static const struct cli_option raft_transfer_options[] = {
    {"id", CLI_TEXT, NULL, "Node ID of the new leader. Default: the most up-to-date server."},
    CLI_END,
};
static const struct cli_command raft_commands[] = {
    {.name = "list-peers",
     .synopsis = "Lists the Raft peers with their state and voter status",
     .options = table_options,
     .examples = "operator raft list-peers -stale",
     .run = cli_raft_list_peers},
    {.name = "remove-peer",
     .synopsis = "Removes a permanently failed server from the Raft configuration",
     .about = "Check that the server is down and will not return, because it loses its vote.",
     .options = raft_remove_options,
     .examples = "operator raft remove-peer -address=10.0.0.3:8300",
     .run = cli_raft_remove_peer},
    {.name = "transfer-leader",
     .synopsis = "Transfers Raft leadership to another server",
     .options = raft_transfer_options,
     .examples = "operator raft transfer-leader",
     .run = cli_raft_transfer_leader},
    CLI_END,
};
static const struct cli_option directory_options[] = {
    {"data-dir", CLI_TEXT, "path", "The server's data directory (data_dir)."},
    CLI_END,
};
static const char directory_about[] =
    "Reads the data directory without contacting a server, and changes nothing. The exit status is "
    "0 if the data is intact, and 1 if anything is corrupt or missing.";
static const struct cli_command log_commands[] = {
    {.name = "dump",
     .synopsis = "Verifies the Raft log and prints every record",
     .arguments = "-data-dir=DIR",
     .about = directory_about,
     .options = directory_options,
     .local = true,
     .examples = "operator log dump -data-dir=/var/lib/proconsul",
     .run = cli_log_inspect},
    {.name = "verify",
     .synopsis = "Verifies the Raft log with the checks that a server runs at startup",
     .arguments = "-data-dir=DIR",
     .about = directory_about,
     .options = directory_options,
     .local = true,
     .examples = "operator log verify -data-dir=/var/lib/proconsul",
     .run = cli_log_inspect},
    CLI_END,
};
static const struct cli_command state_commands[] = {
    {.name = "dump",
     .synopsis = "Prints every record of the newest snapshot, or of FILE",
     .arguments = "-data-dir=DIR [FILE]",
     .about = directory_about,
     .options = directory_options,
     .local = true,
     .arguments_max = 1,
     .examples = "operator snapshot dump -data-dir=/var/lib/proconsul",
     .run = cli_state_inspect},
    {.name = "verify",
     .synopsis = "Verifies every snapshot in the data directory, or only FILE",
     .arguments = "-data-dir=DIR [FILE]",
     .about = directory_about,
     .options = directory_options,
     .local = true,
     .arguments_max = 1,
     .examples = "operator snapshot verify -data-dir=/var/lib/proconsul",
     .run = cli_state_inspect},
    CLI_END,
};
static const struct cli_option usage_options[] = {
    {"billable", CLI_SWITCH, NULL, "Prints only the counts of ordinary services."},
    {"connect", CLI_SWITCH, NULL,
     "Prints only the counts of the service mesh, which are always 0."},
    {"all-datacenters", CLI_SWITCH, NULL,
     "Accepted for compatibility. Only one datacenter is counted."},
    CLI_END,
};
static const struct cli_command usage_commands[] = {
    {.name = "instances",
     .synopsis = "Counts services and their instances",
     .options = usage_options,
     .examples = "operator usage instances -billable",
     .run = cli_usage_instances},
    CLI_END,
};
static const struct cli_option patroni_dismiss_options[] = {
    {"clone", CLI_SWITCH, NULL,
     "Accepts that the cluster is a copy of another one that also has a primary. Use instead of "
     "MEMBER."},
    {"lost-member", CLI_SWITCH, NULL,
     "Accepts that MEMBER has left the cluster. Without it, MEMBER is a former primary."},
    {"no-replica", CLI_SWITCH, NULL,
     "Accepts that the cluster has no replica. Use instead of MEMBER."},
    {"no-service", CLI_SWITCH, NULL,
     "Accepts that the cluster has no service in DNS. Use instead of MEMBER."},
    CLI_END,
};
static const struct cli_command patroni_commands[] = {
    {.name = "dismiss",
     .synopsis = "Ends a warning about a member that will not report again",
     .arguments = "[options] CLUSTER [MEMBER]",
     .about = "CLUSTER is a scope, NAMESPACE/SCOPE or a leader key. "
              "First make sure that PostgreSQL on that member is stopped or read-only. The token "
              "needs write access to the cluster's keys. See docs/reference/patroni-status.md.",
     .options = patroni_dismiss_options,
     .arguments_max = 2,
     .examples = "operator patroni dismiss billing db-3",
     .run = cli_patroni_dismiss},
    {.name = "status",
     .synopsis = "Is another name for the command status",
     .arguments = "[options] [CLUSTER]",
     .options = cli_status_options,
     .arguments_max = 1,
     .examples = "operator patroni status",
     .everyday = true,
     .report = true,
     .monitors = true,
     .run = cli_status},
    {.name = "stopped",
     .synopsis = "Checks that no PostgreSQL process uses a data directory",
     .arguments = "DIRECTORY",
     .about = "Run it as root on the member's host. Other clusters of the host do not count. The "
              "exit status is 0 if there is no such process, 2 if there is one, and 1 if the "
              "command cannot tell.",
     .local = true,
     .arguments_max = 1,
     .examples = "operator patroni stopped /var/lib/postgresql/patroni",
     .run = cli_patroni_stopped},
    CLI_END,
};
const struct cli_command cli_operator_commands[] = {
    {.name = "autopilot",
     .synopsis = "Configures automatic server management (autopilot)",
     .arguments = "<subcommand> [options]",
     .commands = autopilot_commands},
    {.name = "log",
     .synopsis = "Inspects the Raft log in a server's data directory",
     .arguments = "<subcommand> [options]",
     .commands = log_commands},
    {.name = "patroni",
     .synopsis = "Shows the status of the Patroni clusters, and dismisses warnings",
     .arguments = "<subcommand> [options]",
     .native = true,
     .commands = patroni_commands},
    {.name = "raft",
     .synopsis = "Lists and removes Raft peers, and transfers leadership",
     .arguments = "<subcommand> [options]",
     .commands = raft_commands},
    {.name = "snapshot",
     .synopsis = "Inspects the snapshots in a server's data directory",
     .arguments = "<subcommand> [options]",
     .commands = state_commands},
    {.name = "usage",
     .synopsis = "Shows how much the catalog contains",
     .arguments = "<subcommand> [options]",
     .commands = usage_commands},
    CLI_END,
};

/* --- snapshot --- */

static const struct cli_option snapshot_restore_options[] = {
    {"dry-run", CLI_SWITCH, NULL,
     "Shows the effect on each Patroni cluster, on the ACLs and on the locks, and restores "
     "nothing."},
    {"force", CLI_SWITCH, NULL,
     "Restores the snapshot even if the server fails to back up the current state first. With "
     "-key, proceeds even if that harms a Patroni cluster."},
    {"key", CLI_TEXT, "key",
     "Restores only this key, and leaves everything else alone. Can be repeated."},
    {"replace-acls", CLI_SWITCH, NULL,
     "Replaces the site's tokens, policies and roles with the snapshot's. Without it, only a new "
     "site gets those."},
    {"without-acls", CLI_SWITCH, NULL,
     "Restores the snapshot even if this site has weaker ACL settings than the one that saved "
     "it, or if the snapshot has no tokens to replace this site's."},
    CLI_END,
};
static const struct cli_option snapshot_save_options[] = {
    {"format", CLI_TEXT, "consul", "Saves in Consul's format, for migrating back to Consul."},
    {"append-filename", CLI_TEXT, "list",
     "Comma-separated list of fields to insert before the file extension. The fields are version, "
     "dc, node and status, and always appear in that order."},
    CLI_END,
};
static const struct cli_option snapshot_inspect_options[] = {
    {"format", CLI_TEXT, "pretty|json",
     "Also prints the number and size of the records of each type, in this format."},
    {"kvdetails", CLI_SWITCH, NULL,
     "Also prints the number and size of the records of each type and of each key prefix."},
    {"kvdepth", CLI_TEXT, "int",
     "Number of path segments by which -kvdetails groups keys. Default: 2."},
    {"kvfilter", CLI_TEXT, "prefix", "Limits -kvdetails to keys with this prefix."},
    CLI_END,
};
const struct cli_command cli_snapshot_commands[] = {
    {.name = "decode",
     .synopsis = "Prints the records of a snapshot file as JSON",
     .arguments = "FILE",
     .about = "Each line of the output is one key, session, catalog record or ACL record. The "
              "output includes the secrets of tokens.",
     .local = true,
     .arguments_max = 1,
     .examples = "snapshot decode backup.snap",
     .run = cli_snapshot_inspect},
    {.name = "inspect",
     .synopsis = "Shows the contents of a snapshot file without contacting a server",
     .arguments = "[options] FILE",
     .options = snapshot_inspect_options,
     .local = true,
     .arguments_max = 1,
     .examples = "snapshot inspect -kvdetails backup.snap",
     .run = cli_snapshot_inspect},
    {.name = "restore",
     .synopsis = "Replaces the servers' state with the contents of a snapshot file",
     .arguments = "[options] FILE",
     .about = "The keys that are newer than the snapshot are discarded. A server that has a backup "
              "directory saves them there first. Otherwise save the current state yourself. See "
              "docs/how-to/backup.md#restore-a-snapshot.",
     .arguments_max = 1,
     .examples = "snapshot restore -dry-run backup.snap\nsnapshot restore backup.snap\nsnapshot "
                 "restore -key=app/pool-size backup.snap",
     .options = snapshot_restore_options,
     .report = true,
     .run = cli_snapshot_restore},
    {.name = "save",
     .synopsis = "Saves a snapshot of the servers' state to a file",
     .arguments = "[options] FILE",
     .examples = "snapshot save backup.snap",
     .options = snapshot_save_options,
     .arguments_max = 1,
     .run = cli_snapshot_save},
    CLI_END,
};
