#ifndef SERVER_CLI_CLI_H
#define SERVER_CLI_CLI_H

/* The command-line interface. Commands are described by a tree of tables, which drives option
 * parsing, the -h output, the manual page and shell completion. */

#include "server/cli/core/cli_client.h"

/* Handles the calls with which Consul provides shell completion, and returns true if this is one.
 * The program must then exit with status 0. If COMP_LINE is set, as by bash's `complete -C`, the
 * function prints the matching words. -autocomplete-install and -autocomplete-uninstall only print
 * a hint. Unlike in Consul, they never edit the user's files, and never fail. */
bool cli_autocomplete(int argc, char **argv);

/* Acts as an init process if this is process 1 of a PID namespace, and otherwise does nothing. As
 * init, the function forks and returns only in the child. The parent forwards signals, reaps
 * orphans and exits with the child's status. Call this function before any thread starts. */
void cli_fork_if_init(void);

/* Loads the configuration with config_examine() and validates its service and check definitions.
 * Returns a configuration to free with config_free(). On failure, prints each problem to stderr
 * after `prefix` and returns NULL. If the caller `starts` an agent, the problems also go to the
 * configured log. Otherwise the function also runs preflight_check(). */
struct config *cli_load_config(int argc, char **argv, bool starts, const char *prefix);

/* The top-level commands, defined in cli_commands.c. */
extern const struct cli_command cli_commands[];
/* The options of `status`, which is also a subcommand of `operator patroni`. */
extern const struct cli_option cli_status_options[];

/* Ends a table of commands or options. */
#define CLI_END {0}

/* Subcommands, defined in cli_commands_data.c and cli_commands_operator.c. */
extern const struct cli_command cli_catalog_commands[];
extern const struct cli_command cli_kv_commands[];
extern const struct cli_command cli_services_commands[];
extern const struct cli_command cli_session_commands[];
extern const struct cli_command cli_operator_commands[];
extern const struct cli_command cli_snapshot_commands[];

/* The subcommands of `acl` and `tls`, defined in cli_acl.c and cli_tls.c. */
extern const struct cli_command cli_acl_commands[];
extern const struct cli_command cli_tls_commands[];

/* --- command handlers ---
 *
 * Each handler borrows `call`, prints its results to stdout and its errors to stderr, and returns
 * the exit status. The status is 0 on success and 1 on failure unless stated otherwise. */

/* `agent`: runs a server or a client agent until it shuts down. Returns 1 if the configuration is
 * invalid or startup fails. */
int cli_agent(const struct cli_call *call);
/* `alias set`: creates or moves an alias. Returns 1 if it is refused or a request fails. */
int cli_alias_set(const struct cli_call *call);
/* `operator autopilot get-config`: prints the autopilot configuration. Returns 1 if the request
 * fails. */
int cli_autopilot_get(const struct cli_call *call);
/* `operator autopilot set-config`: updates the given settings with check-and-set. Returns 1 if a
 * value is invalid, a request fails, or the configuration changed concurrently. */
int cli_autopilot_set(const struct cli_call *call);
/* `operator autopilot state`: prints autopilot's view of each server. Returns 1 if the request
 * fails. */
int cli_autopilot_state(const struct cli_call *call);
/* `catalog datacenters`: prints the known datacenters. Returns 1 if the request fails. */
int cli_catalog_datacenters(const struct cli_call *call);
/* `catalog nodes`: prints the matching nodes. Returns 1 if the request fails, but 0 if no node
 * matches. */
int cli_catalog_nodes(const struct cli_call *call);
/* `catalog services`: prints the matching services. Returns 1 if the request fails, but 0 if no
 * service matches. */
int cli_catalog_services(const struct cli_call *call);
/* `completion`: prints a completion script for bash, zsh or fish. Returns 1 for any other shell. */
int cli_completion(const struct cli_call *call);
/* `debug`: saves an agent's state, metrics and log to an archive or directory. Returns 1 if the
 * agent is unreachable at the start or the output cannot be created. If a single item cannot be
 * captured, the command prints an error and continues. */
int cli_debug(const struct cli_call *call);
/* `event`: fires a user event and prints its ID. Returns 1 if an argument is invalid or a request
 * fails. */
int cli_event(const struct cli_call *call);
/* `exec`: reports that remote execution is not supported. Always returns 1. */
int cli_exec(const struct cli_call *call);
/* `doctor`: checks the site and prints the findings. Returns 0 if there is no problem, 1 for
 * warnings, 2 for a critical problem, and 3 if it could not run. */
int cli_doctor(const struct cli_call *call);
/* `explain`: prints the history of a key, node or service. Works without a leader. Returns 1 if an
 * argument is invalid or the request fails. */
int cli_explain(const struct cli_call *call);
/* `fence`: runs a fence until it is stopped, or checks its file. Returns 1 if it cannot start. */
int cli_fence(const struct cli_call *call);
/* `fence hook`: waits until this member may be promoted. Returns 1 only if it has lost the lock. */
int cli_fence_hook(const struct cli_call *call);
/* `fence install`: gives a Patroni member a fence and its hook. Returns 1 at the first failure. */
int cli_fence_install(const struct cli_call *call);
/* `fence remove`: takes the hook out, and then removes the fence. Returns 1 at the first failure.
 */
int cli_fence_remove(const struct cli_call *call);
/* `force-leave`: marks a failed member as left. Returns 1 if the request fails. */
int cli_force_leave(const struct cli_call *call);
/* `info`: prints the agent's statistics. Returns 1 if the request fails. */
int cli_info(const struct cli_call *call);
/* `join`: asks the agent to join each given address. Returns 1 only if no join succeeds. */
int cli_join(const struct cli_call *call);
/* `keygen`: prints a random 32-byte gossip key in base64. Fails only if out of memory. */
int cli_keygen(const struct cli_call *call);
/* `keyring`: lists, installs, activates or removes gossip keys. Returns 1 if the options are
 * invalid or the operation fails on any member. */
int cli_keyring(const struct cli_call *call);
/* `kv delete`: deletes a key or a prefix. Returns 1 if the request or the -cas condition fails. */
int cli_kv_delete(const struct cli_call *call);
/* `kv export`: prints all keys with a prefix as JSON. Returns 1 if the request fails. */
int cli_kv_export(const struct cli_call *call);
/* `kv get`: prints values or key names. Returns 1 if the request fails or a single requested key
 * does not exist. */
int cli_kv_get(const struct cli_call *call);
/* `kv history`: prints, restores or erases the earlier values of a key. Returns 1 if the key has no
 * history, if a request fails, or if the restore is refused. */
int cli_kv_history(const struct cli_call *call);
/* `kv import`: writes the keys from the output of `kv export`, one at a time. Returns 1 at the
 * first failure, and keeps the keys that were already written. */
int cli_kv_import(const struct cli_call *call);
/* `kv put`: writes a key. Returns 1 if the request fails, or if -cas, -acquire or -release is
 * refused. */
int cli_kv_put(const struct cli_call *call);
/* `leave`: makes the agent leave the cluster and shut down. Returns 1 if the request fails. */
int cli_leave(const struct cli_call *call);
/* `lock`: runs a child process while holding a lock or a semaphore slot. Returns 1 if the lock is
 * not acquired. If the child fails, returns 2 with -child-exit-code and 0 without it. */
int cli_lock(const struct cli_call *call);
/* `operator log verify` and `dump`: check the Raft log in a data directory without changing it.
 * `dump` also prints every record. Returns 1 if the log is corrupt or missing, and 2 if -data-dir
 * is missing or too long. */
int cli_log_inspect(const struct cli_call *call);
/* `login` and `logout`: reports that auth methods are not supported. Always returns 1. */
int cli_login(const struct cli_call *call);
/* `maint`: enables, disables or shows maintenance mode. Returns 1 if the options conflict or a
 * request fails. */
int cli_maint(const struct cli_call *call);
/* `manual`: prints the manual page in troff format. Always returns 0. */
int cli_manual(const struct cli_call *call);
/* `members`: prints the gossip members. Returns 1 if the request fails, and 2 if no member
 * matches. */
int cli_members(const struct cli_call *call);
/* `monitor`: streams the agent's log. SIGINT or SIGTERM exits the process with status 0. Returns 1
 * if the stream fails or ends. */
int cli_monitor(const struct cli_call *call);
/* `status`: prints the site or one cluster. Returns the same exit statuses as `doctor`. */
int cli_status(const struct cli_call *call);
/* Adds to the status `site` the clusters that it has only counted: those called `name`, or all for
 * "". They stay merely counted if a request fails. */
void cli_status_complete(const struct cli_call *call, const char *name, json_t *site);
/* These stand for the HTTP status of a request without a response. */
enum { CLI_AGENT_SILENT = -2, CLI_SERVERS_SILENT = -3 };
/* Sends a request that the agent answers without the servers. Returns true, with a message in
 * `err`, if no response arrives within a few seconds. */
bool cli_agent_is_silent(const struct cli_call *call, struct errmsg *err);
/* Returns the HTTP status of the last request. If there was no response, it asks the
 * agent again, and returns one of the two values above. */
int cli_locate_failure(const struct cli_call *call);
/* Returns the static advice for a result of cli_locate_failure that shows an outage, or NULL. */
const char *cli_outage_advice(int status);
/* Reports that `doctor` or `status` has failed with such a result. Returns their exit status. */
int cli_fail_diagnosis(const struct cli_call *call, const char *action, int status,
                       const char *reason);
/* `operator patroni dismiss`: ends a warning. Returns 1 if there is none or the request fails. */
int cli_patroni_dismiss(const struct cli_call *call);
/* `operator patroni stopped`: returns 0 if no PostgreSQL process uses a data directory, 2 if one
 * does, and 1 if that cannot be told. */
int cli_patroni_stopped(const struct cli_call *call);
/* `operator raft list-peers`: prints the Raft configuration. Returns 1 if the request fails. */
int cli_raft_list_peers(const struct cli_call *call);
/* `operator raft remove-peer`: removes a server from the Raft configuration. Returns 1 if the
 * request fails, or unless exactly one of -address and -id is given. */
int cli_raft_remove_peer(const struct cli_call *call);
/* `operator raft transfer-leader`: transfers leadership to another server. Returns 1 if the request
 * fails. */
int cli_raft_transfer_leader(const struct cli_call *call);
/* `reload`: makes the agent reload its configuration. Returns 1 if the request fails. */
int cli_reload(const struct cli_call *call);
/* `rtt`: estimates the round-trip time between two nodes from their network coordinates. Returns 1
 * if a request fails or a node has no coordinate. */
int cli_rtt(const struct cli_call *call);
/* `runbook`: prints a runbook, the paragraph of a finding, or the index. Returns 1 for an unknown
 * name. */
int cli_runbook(const struct cli_call *call);
/* `services deregister`: deregisters the services given by -id or by files. Returns 1 at the first
 * failure. */
int cli_services_deregister(const struct cli_call *call);
/* `services register`: registers the services given by options or by files. Returns 1 at the first
 * failure. */
int cli_services_register(const struct cli_call *call);
/* `session destroy`: destroys one session. Returns 1 if the request fails. */
int cli_session_destroy(const struct cli_call *call);
/* `session list`: prints the active sessions. Returns 1 if the request fails. */
int cli_session_list(const struct cli_call *call);
/* `snapshot inspect` and `snapshot decode`: describe a snapshot file without contacting an agent.
 * Returns 1 if the file is unreadable or corrupt. */
int cli_snapshot_inspect(const struct cli_call *call);
/* `snapshot restore`: uploads a snapshot file to replace the cluster state. Returns 1 if the file
 * cannot be read or the request fails. */
int cli_snapshot_restore(const struct cli_call *call);
/* `snapshot save`: downloads and verifies a snapshot. On failure, returns 1 and leaves any existing
 * file unchanged. */
int cli_snapshot_save(const struct cli_call *call);
/* `operator snapshot verify` and `dump`: check the snapshots in a data directory without changing
 * them. `dump` prints every record of the newest or the named one. Returns 1 if a snapshot is
 * corrupt or missing, and 2 if -data-dir is missing or too long. */
int cli_state_inspect(const struct cli_call *call);
/* `troubleshoot ports`: prints which TCP ports of a host are open. Returns 1 if an option is
 * invalid or the host cannot be resolved, but 0 if a port is closed. */
int cli_troubleshoot_ports(const struct cli_call *call);
/* `operator usage instances`: prints the number of services and instances. Returns 1 if the options
 * conflict or the request fails. */
int cli_usage_instances(const struct cli_call *call);
/* `validate`: checks configuration files. Prints every problem and returns 1 if there is any. */
int cli_validate(const struct cli_call *call);
/* `version`: prints the emulated Consul version and the Proconsul version. Returns 1 for an unknown
 * -format. */
int cli_version(const struct cli_call *call);
/* `watch`: prints the watched data once, or runs a handler after each change. SIGINT or SIGTERM
 * exits the process with status 0. Returns 1 if the options are invalid or the handler fails. */
int cli_watch(const struct cli_call *call);

#endif
