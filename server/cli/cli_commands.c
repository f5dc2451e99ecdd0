/* The table of top-level commands, with their options and help texts. The usage lines match
 * Consul's. The larger groups of subcommands have files of their own. */

#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"
#include "server/cli/migrate/cli_migrate.h"
#include "server/cli/site/cli_site.h"

/* --- fence --- */

static const struct cli_option fence_options[] = {
    {"check", CLI_SWITCH, NULL, "Only validates the file."},
    CLI_END,
};
static const struct cli_option fence_hook_options[] = {
    {"delay", CLI_DURATION, NULL,
     "Time to wait if neither the fence nor the servers can tell the delay. Use Patroni's ttl "
     "minus loop_wait. Default: 60s."},
    CLI_END,
};
#define FENCE_FILE_OPTION                                                                          \
    {"file", CLI_TEXT, "path",                                                                     \
     "The fence's file. systemd runs only one of the form of the default: "                        \
     "/etc/patroni/fence-SCOPE.conf."}
static const struct cli_option fence_install_options[] = {
    FENCE_FILE_OPTION,
    {"key", CLI_TEXT, "@FILE|-",
     "The cluster's key, or the primary's file with that key. Default: the present key, or a new "
     "one on the primary."},
    CLI_END,
};
static const struct cli_option fence_remove_options[] = {FENCE_FILE_OPTION, CLI_END};
static const struct cli_command fence_commands[] = {
    {.name = "hook",
     .synopsis = "Holds a promotion until the former primary has stopped",
     .arguments = "[options] FILE",
     .about =
         "Patroni runs this command as postgresql.pre_promote. It fails only if another "
         "member holds the lock. After any other problem, it waits for the delay and succeeds.",
     .examples = "fence hook -delay=37s /etc/patroni/fence-shop.conf",
     .options = fence_hook_options,
     .local = true,
     .raw = true,
     .arguments_max = 1,
     .run = cli_fence_hook},
    {.name = "install",
     .synopsis = "Gives a Patroni member a fence, without a restart",
     .arguments = "[options] PATRONI_FILE",
     .about = "Run it as root on each member, the primary first. It writes the fence's file, "
              "starts its unit, adds the hook to Patroni's file, and reloads Patroni. Repeat it "
              "after a change of Patroni's token, name or addresses.",
     .examples = "fence install /etc/patroni/config.yml\nfence install -key=@fence.key "
                 "/etc/patroni/config.yml",
     .options = fence_install_options,
     .local = true,
     .arguments_max = 1,
     .run = cli_fence_install},
    {.name = "remove",
     .synopsis = "Takes the hook and the fence off a Patroni member",
     .arguments = "[options] PATRONI_FILE",
     .about = "Run it as root on each member before you remove Proconsul or return to 1.3.0. "
              "Patroni never promotes a member on which the hook cannot run.",
     .examples = "fence remove /etc/patroni/config.yml",
     .options = fence_remove_options,
     .local = true,
     .arguments_max = 1,
     .run = cli_fence_remove},
    CLI_END,
};

/* --- top-level commands --- */

static const struct cli_option debug_options[] = {
    {"archive", CLI_SWITCH, NULL,
     "Writes a .tar.gz archive instead of a directory. Default: true."},
    {"capture", CLI_TEXT, NULL,
     "Captures only this target: agent, host, cluster, status, journal, doctor, metrics or logs. "
     "Can be repeated."},
    {"duration", CLI_DURATION, NULL, "Total time to capture. Default: 2m."},
    {"interval", CLI_DURATION, NULL, "Time between captures of the metrics. Default: 30s."},
    {"output", CLI_TEXT, "path", "Output path, without .tar.gz. Default: consul-debug-TIME."},
    CLI_END,
};
static const struct cli_option event_options[] = {
    {"name", CLI_TEXT, NULL, "Name of the event."},
    {"node", CLI_TEXT, "regexp", "Delivers the event only to nodes whose name matches."},
    {"service", CLI_TEXT, "regexp",
     "Delivers the event only to nodes that have a matching service."},
    {"tag", CLI_TEXT, "regexp", "Also requires a matching tag on the service. Requires -service."},
    CLI_END,
};
static const struct cli_option doctor_options[] = {
    CLI_FORMAT,
    {"ignore", CLI_TEXT, "code", "Omits the findings with this code. Can be repeated."},
    {"settle", CLI_DURATION, NULL,
     "How long a problem must last if a switchover also causes it. Default and maximum: 30s."},
    CLI_END,
};
static const struct cli_option explain_options[] = {
    {"verbose", CLI_SWITCH, NULL, "Also shows all events of a cluster, with their evidence."},
    {"since", CLI_TEXT, "time",
     "Start of the time range, as an age (90m) or a timestamp (2026-01-31T12:00:00Z)."},
    CLI_FORMAT,
    {0},
};

static const struct cli_option force_leave_options[] = {
    {"prune", CLI_SWITCH, NULL, "Also removes the member from the member list."},
    {"wan", CLI_SWITCH, NULL, "Removes the server NODE.DATACENTER from the WAN pool."},
    CLI_END,
};
static const struct cli_option join_options[] = {
    {"wan", CLI_SWITCH, NULL, "Joins the servers of another datacenter."},
    CLI_END,
};
static const struct cli_option keyring_options[] = {
    {"list", CLI_SWITCH, NULL,
     "Lists all installed keys and the number of members that have each key."},
    {"list-primary", CLI_SWITCH, NULL, "Lists the primary keys, which members use for encryption."},
    {"install", CLI_TEXT, "key", "Installs a key on all members, which can then decrypt with it."},
    {"use", CLI_TEXT, "key", "Makes this key the primary key. Install it on all members first."},
    {"remove", CLI_TEXT, "key",
     "Removes a key from all members. The primary key cannot be removed."},
    {"relay-factor", CLI_INT, NULL, "Accepted for compatibility. Must be between 0 and 5."},
    {"local-only", CLI_SWITCH, NULL,
     "With -list, queries only the LAN pool of the local datacenter."},
    CLI_END,
};
static const struct cli_option lock_options[] = {
    {"child-exit-code", CLI_SWITCH, NULL, "Exits with status 2 if the child process fails."},
    {"monitor-retry", CLI_UINT, NULL,
     "Number of times to retry a failed query before the lock is considered lost. Default: 3."},
    {"n", CLI_UINT, NULL,
     "Maximum number of concurrent holders. A value above 1 uses a semaphore. Default: 1."},
    {"name", CLI_TEXT, NULL, "Name of the session that holds the lock."},
    {"pass-stdin", CLI_SWITCH, NULL, "Passes standard input to the child process."},
    {"shell", CLI_SWITCH, NULL,
     "Runs the child command through $SHELL or /bin/sh. If false, executes it directly. Default: "
     "true."},
    {"timeout", CLI_DURATION, NULL, "Fails if the lock is not acquired within this time."},
    {"try", CLI_DURATION, NULL, "Former name of -timeout."},
    {"verbose", CLI_SWITCH, NULL, "Prints a message for each step."},
    CLI_END,
};
static const struct cli_option watch_options[] = {
    {"type", CLI_TEXT, NULL,
     "Type of the watch: key, keyprefix, services, nodes, service, checks or event."},
    {"key", CLI_TEXT, NULL, "Key to watch, for -type=key."},
    {"prefix", CLI_TEXT, NULL, "Key prefix to watch, for -type=keyprefix."},
    {"service", CLI_TEXT, "name", "Service to watch, for -type=service or -type=checks."},
    {"tag", CLI_TEXT, NULL, "With -type=service, watches only instances with this tag."},
    {"passingonly", CLI_TEXT, "bool",
     "With -type=service, watches only instances whose checks are passing."},
    {"state", CLI_TEXT, NULL,
     "Check state to watch, for -type=checks: passing, warning, critical or any."},
    {"filter", CLI_TEXT, "expression",
     "Filter expression, for -type=services, nodes, service or checks."},
    {"name", CLI_TEXT, NULL, "With -type=event, watches only events with this name."},
    {"plan", CLI_SWITCH, NULL,
     "Internal. An agent uses this option to run its configured `watches`."},
    {"shell", CLI_SWITCH, NULL,
     "Runs the child command through $SHELL or /bin/sh. If false, executes it directly. Default: "
     "true."},
    CLI_END,
};
static const struct cli_option maint_options[] = {
    {"enable", CLI_SWITCH, NULL,
     "Enables maintenance mode, which marks the node or service as critical and removes it from "
     "DNS."},
    {"disable", CLI_SWITCH, NULL, "Disables maintenance mode."},
    {"reason", CLI_TEXT, NULL, "Reason for the maintenance. Requires -enable."},
    {"service", CLI_TEXT, "id", "Applies to this service instead of the whole node."},
    CLI_GUARD_FORCE,
    CLI_END,
};
static const struct cli_option members_options[] = {
    CLI_FORMAT,
    {"detailed", CLI_SWITCH, NULL, "Prints all tags of each member."},
    {"filter", CLI_TEXT, "expression", "Lists only members that match the filter expression."},
    {"status", CLI_TEXT, "regexp",
     "Lists only members whose status (alive, leaving, left or failed) matches. The exit status is "
     "2 if no member matches."},
    {"wan", CLI_SWITCH, NULL, "Lists the servers of all datacenters."},
    {"segment", CLI_TEXT, NULL,
     "Accepted for compatibility. Only Consul Enterprise has network segments."},
    CLI_END,
};
static const struct cli_option migrate_options[] = {
    {"from", CLI_TEXT, "address",
     "HTTP address of Consul's leader, in the format of -http-addr. The same ACL token is sent to "
     "both clusters."},
    {"switch", CLI_SWITCH, NULL,
     "Performs the migration. The -from server, which must be the last Consul server, leaves the "
     "cluster, and the Proconsul servers take over its agents."},
    {"back", CLI_SWITCH, NULL,
     "Gives the data and the agents back to Consul. The -from server must belong to a new Consul "
     "cluster that has no data and no client agents."},
    {"accept-loss", CLI_TEXT, "kind",
     "Goes on despite one kind of loss, as named in the command's output. May be repeated."},
    CLI_END,
};
static const struct cli_option monitor_options[] = {
    {"log-level", CLI_TEXT, "level",
     "Minimum level to show: trace, debug, info, warn or err. Default: info."},
    {"log-json", CLI_SWITCH, NULL, "Prints each log line as JSON."},
    CLI_END,
};
static const struct cli_option rtt_options[] = {
    {"wan", CLI_SWITCH, NULL, "Uses WAN coordinates. Specify each server as NODE.DATACENTER."},
    CLI_END,
};
static const struct cli_option reload_options[] = {
    {"socket", CLI_TEXT, "path",
     "Uses the agent's PROCONSUL_RELOAD_SOCKET instead of HTTP. This needs no token."},
    CLI_END,
};
const struct cli_option cli_status_options[] = {
    CLI_FORMAT,
    {"wait", CLI_SWITCH, NULL,
     "Waits until the status is ok, or until the conditions of -until hold, and then exits with "
     "0."},
    {"timeout", CLI_DURATION, NULL, "Gives up waiting after this time. Default: 5m."},
    {"until", CLI_TEXT, "condition",
     "Waits for ok, leader, servers or level=N, or with CLUSTER for fenced, primary, "
     "primary=MEMBER, "
     "primary!=MEMBER, member=MEMBER or replica=MEMBER. May be repeated."},
    CLI_END,
};
static const struct cli_option ports_options[] = {
    {"host", CLI_TEXT, NULL, "Name or address of the host to test."},
    {"ports", CLI_TEXT, "list", "Comma-separated list of ports. Default: Consul's default ports."},
    CLI_END,
};
static const struct cli_command troubleshoot_commands[] = {
    {.name = "ports",
     .synopsis = "Tests which TCP ports of a host are open",
     .options = ports_options,
     .local = true,
     .examples = "troubleshoot ports -host 127.0.0.1 -ports 8300,8301",
     .run = cli_troubleshoot_ports},
    CLI_END,
};
static const struct cli_option validate_options[] = {
    {"quiet", CLI_SWITCH, NULL, "Prints nothing if the configuration is valid."},
    {"addresses", CLI_SWITCH, NULL,
     "Lists the IP addresses and ports of HTTP and DNS, which the socket unit must match."},
    {"config-format", CLI_TEXT, "json|hcl",
     "Parses all files in this format, regardless of their extension."},
    CLI_END,
};
static const struct cli_option version_options[] = {
    {"format", CLI_TEXT, "pretty|json", "Output format. Default: pretty."},
    CLI_END,
};

static const struct cli_option alias_set_options[] = {
    {"force", CLI_SWITCH, NULL, "Accepts a cluster that does not exist or has no primary."},
    CLI_END,
};
static const struct cli_command alias_commands[] = {
    {.name = "set",
     .synopsis = "Creates an alias for a cluster's primary, or moves it to another cluster",
     .arguments = "[options] ALIAS CLUSTER",
     .about = "master.ALIAS.service.consul then leads to the primary of CLUSTER, which is a scope "
              "or a service. Open connections do not follow, so fence the former cluster first. "
              "See docs/how-to/maintenance.md#create-an-alias.",
     .options = alias_set_options,
     .arguments_max = 2,
     .examples = "alias set shop green",
     .run = cli_alias_set},
    CLI_END,
};

const struct cli_command cli_commands[] = {
    {.name = "acl",
     .synopsis = "Manages ACL tokens, policies and roles",
     .commands = cli_acl_commands},
    {.name = "agent",
     .synopsis = "Runs a server or a client agent",
     .local = true,
     .raw = true,
     .examples = "agent -dev\nagent -config-dir /etc/proconsul.d",
     .run = cli_agent},
    {.name = "alias",
     .synopsis = "Gives a primary a name that can move to another cluster",
     .native = true,
     .commands = alias_commands},
    {.name = "catalog",
     .synopsis = "Lists datacenters, nodes and services",
     .arguments = "<subcommand> [options] [args]",
     .commands = cli_catalog_commands},
    {.name = "completion",
     .synopsis = "Prints a shell completion script",
     .arguments = "bash|zsh|fish",
     .examples = "completion bash > /etc/bash_completion.d/proconsul",
     .local = true,
     .arguments_max = 1,
     .run = cli_completion},
    {.name = "debug",
     .synopsis = "Captures an agent's state, metrics and log for troubleshooting",
     .examples = "debug -duration=30s -interval=10s",
     .options = debug_options,
     .run = cli_debug},
    {.name = "doctor",
     .synopsis = "Audits all servers, agents and Patroni clusters",
     .about = "For each problem, the output says what to do. The exit status is 0 if there is no "
              "problem, 1 for warnings, 2 for a critical problem, and 3 if the audit could not be "
              "run. See docs/reference/doctor.md.",
     .examples = "doctor\ndoctor -format=json -ignore=patroni-unprotected",
     .options = doctor_options,
     .native = true,
     .everyday = true,
     .monitors = true,
     .run = cli_doctor},
    {.name = "event",
     .synopsis = "Sends an event to all agents",
     .arguments = "[options] [payload]",
     .options = event_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "event -name=deploy -service=web v42",
     .run = cli_event},
    {.name = "exec",
     .synopsis = "Not supported: Proconsul has no remote execution",
     .arguments = "[options] [-|command...]",
     .local = true,
     .raw = true,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = cli_exec},
    {.name = "explain",
     .synopsis = "Shows why a primary changed, and how long that took",
     .arguments = "[options] [[node|service] NAME]",
     .about = "NAME is a key or the scope of a Patroni cluster, unless it follows the word node or "
              "service. The default is the site's only cluster. For each change, the "
              "output shows the cause, the evidence and the recommended action. See "
              "docs/how-to/explain-failover.md.",
     .examples = "explain shop\nexplain -since=2h node db-11\nexplain "
                 "-format=json service patroni",
     .options = explain_options,
     .arguments_max = 2,
     .native = true,
     .everyday = true,
     .run = cli_explain},
    {.name = "fence",
     .synopsis = "Stops a primary before another member is promoted",
     .arguments = "[options] FILE",
     .about = "Run one fence beside each Patroni, as PostgreSQL's user. SIGTERM withdraws the "
              "member and leaves PostgreSQL running. SIGHUP reads the token and the key again. See "
              "docs/reference/fence.md.",
     .examples = "fence /etc/patroni/fence-shop.conf\nfence -check /etc/patroni/fence-shop.conf",
     .options = fence_options,
     .local = true,
     .native = true,
     .arguments_max = 1,
     .run = cli_fence,
     .commands = fence_commands},
    {.name = "force-leave",
     .synopsis = "Marks a failed member as having left the site",
     .arguments = "[options] name",
     .about = "Check that the member is permanently lost. Its status changes to left, and its "
              "services are deleted. A member that is still running rejoins the site.",
     .options = force_leave_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "force-leave -prune db-3",
     .run = cli_force_leave},
    {.name = "info",
     .synopsis = "Shows an agent's statistics",
     .examples = "info",
     .run = cli_info},
    {.name = "join",
     .synopsis = "Makes an agent join a site",
     .arguments = "[options] address ...",
     .options = join_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "join 10.0.0.1 10.0.0.2",
     .run = cli_join},
    {.name = "keygen",
     .synopsis = "Generates a gossip encryption key",
     .arguments = "",
     .local = true,
     .examples = "keygen",
     .run = cli_keygen},
    {.name = "keyring",
     .synopsis = "Manages the gossip encryption keys",
     .about =
         "To rotate the key, run -install and then -use with the new key, and -remove with the old "
         "key. Give each key as @FILE, or as - for standard input, because other users can see a "
         "command's arguments. The exit status is 1 if any member does not respond or rejects the "
         "change.",
     .options = keyring_options,
     .examples = "keyring -list\nkeyring -install @new.key",
     .run = cli_keyring},
    {.name = "kv",
     .synopsis = "Reads and writes the key-value store",
     .arguments = "<subcommand> [options] [args]",
     .examples = "kv get -recurse service/pg-ha-cluster",
     .commands = cli_kv_commands},
    {.name = "leave",
     .synopsis = "Makes an agent leave the site and stop",
     .about =
         "Do not use it for a restart. The host's services leave DNS, and a server loses its vote. "
         "A server refuses, and keeps running, if the others would have no healthy majority.",
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "leave",
     .run = cli_leave},
    {.name = "lock",
     .synopsis = "Runs a command while holding a lock",
     .arguments = "[options] prefix child...",
     .about =
         "The lock is held until the child and all processes that it has started have ended, "
         "except daemons, which have their own session. If the lock is lost, or its session cannot "
         "be renewed for 15 seconds, these processes receive SIGTERM, and SIGKILL five seconds "
         "later. The exit status is then 1. SIGINT and SIGTERM are forwarded, and stop them in the "
         "same way.",
     .examples = "lock -try=10s jobs/backup /usr/local/bin/backup",
     .options = lock_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = cli_lock},
    {.name = "login",
     .synopsis = "Not supported: Proconsul has no auth methods",
     .local = true,
     .raw = true,
     .run = cli_login},
    {.name = "logout",
     .synopsis = "Not supported: Proconsul has no auth methods",
     .local = true,
     .raw = true,
     .run = cli_login},
    {.name = "maint",
     .synopsis = "Controls maintenance mode for a node or a service",
     .about = "Without -enable or -disable, the command shows whether the node or any of its "
              "services is in maintenance mode. It refuses to take the name of a running Patroni "
              "primary, so switch over first.",
     .examples = "maint -enable -reason \"new disk\"",
     .options = maint_options,
     .run = cli_maint},
    {.name = "manual",
     .synopsis = "Prints the manual page",
     .arguments = "",
     .examples = "manual | man -l -",
     .local = true,
     .run = cli_manual},
    {.name = "members",
     .synopsis = "Lists the members of the site",
     .options = members_options,
     .examples = "members -status=failed",
     .run = cli_members},
    {.name = "migrate",
     .synopsis = "Migrates the data and agents of a Consul cluster to Proconsul",
     .about = "Without -switch, the command performs a rehearsal that does not affect Consul or "
              "its agents. It checks the configuration, copies the data to the Proconsul servers, "
              "compares both copies, and prints the next steps. If a switch was interrupted, run "
              "the command again. See docs/how-to/migration.md.",
     .examples = "migrate -from http://10.0.0.1:8500\nmigrate -from http://10.0.0.1:8500 -switch",
     .options = migrate_options,
     .run = cli_migrate},
    {.name = "monitor",
     .synopsis = "Streams an agent's log",
     .options = monitor_options,
     .examples = "monitor -log-level=debug",
     .run = cli_monitor},
    {.name = "operator",
     .synopsis = "Provides tools for operators",
     .arguments = "<subcommand> [options]",
     .commands = cli_operator_commands},
    {.name = "reload",
     .synopsis = "Reloads an agent's configuration",
     .options = reload_options,
     .examples = "reload",
     .everyday = true,
     .run = cli_reload},
    {.name = "rtt",
     .synopsis = "Estimates the round-trip time between two nodes",
     .arguments = "[options] node1 [node2]",
     .about = "If node2 is omitted, the agent's own node is used.",
     .options = rtt_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "rtt db-1 db-2",
     .run = cli_rtt},
    {.name = "runbook",
     .synopsis = "Prints the steps that repair a problem",
     .arguments = "[NAME]",
     .about = "NAME is a runbook's name or path, or a code of doctor. Without it, the command "
              "prints the index. It needs no agent.",
     .examples = "runbook no-leader",
     .local = true,
     .everyday = true,
     .arguments_max = 1,
     .run = cli_runbook},
    {.name = "services",
     .synopsis = "Registers and deregisters services",
     .arguments = "<subcommand> [options] [args]",
     .commands = cli_services_commands},
    {.name = "session",
     .synopsis = "Lists and destroys sessions",
     .arguments = "<subcommand> [options] [args]",
     .native = true,
     .commands = cli_session_commands},
    {.name = "site",
     .synopsis = "Writes the configuration of a secured site and its hosts",
     .native = true,
     .commands = cli_site_commands},
    {.name = "snapshot",
     .synopsis = "Saves, restores and inspects snapshots of the servers' state",
     .arguments = "<subcommand> [options] [args]",
     .commands = cli_snapshot_commands},
    {.name = "status",
     .synopsis = "Shows the clusters, the servers and their problems",
     .arguments = "[options] [CLUSTER]",
     .about = "With CLUSTER, it also predicts what Patroni would do if the primary failed. The "
              "exit status is as for doctor. See docs/reference/status.md.",
     .options = cli_status_options,
     .arguments_max = 1,
     .examples = "status\nstatus shop\nstatus -wait -until=replica=db-12 shop",
     .native = true,
     .everyday = true,
     .report = true,
     .monitors = true,
     .run = cli_status},
    {.name = "tls",
     .synopsis = "Creates a certificate authority (CA) and TLS certificates",
     .commands = cli_tls_commands},
    {.name = "troubleshoot",
     .synopsis = "Tests the network between hosts",
     .commands = troubleshoot_commands},
    {.name = "validate",
     .synopsis = "Validates configuration files",
     .arguments = "[options] FILE_OR_DIRECTORY...",
     .options = validate_options,
     .local = true,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .examples = "validate /etc/proconsul.d",
     .run = cli_validate},
    {.name = "version",
     .synopsis = "Prints the version",
     .options = version_options,
     .local = true,
     .examples = "version -format=json",
     .run = cli_version},
    {.name = "watch",
     .synopsis = "Watches keys, services, nodes, checks or events for changes",
     .arguments = "[options] [child...]",
     .about = "The child command runs once at the start and again after each change, and receives "
              "the current data as JSON on standard input. Without a child command, the data is "
              "printed once.",
     .examples = "watch -type=key -key=service/pg-ha-cluster/leader /usr/local/bin/notify",
     .options = watch_options,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = cli_watch},
    CLI_END,
};
