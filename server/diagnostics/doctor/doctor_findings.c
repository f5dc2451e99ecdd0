/* Describes each kind of finding, and keeps, exchanges and formats sets of findings. */

#include "server/diagnostics/doctor/doctor_findings.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/placeholder.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/diagnostics/runbook/runbook.h"

enum {
    NODES_NAMED_MAX = 5, /* A summary names this many nodes, and counts the rest. */
    NEEDS_REPORTED_MAX = 4,
};

enum severity { CRITICAL, WARNING, INFO, SEVERITIES };
static const char *const severity_names[SEVERITIES] = {"critical", "warning", "info"};

enum {
    QUICK = 1 << 0,    /* The server finds it without asking any host. */
    PUBLIC = 1 << 1,   /* Unless it has needs, it names only servers, and operator:read sees it. */
    REPORTED = 1 << 2, /* A host finds it, and sends it in its report. */
    ASKED = 1 << 3,    /* The server finds it while it serves a host's requests. */
    BRIEF = 1 << 4,    /* It must last for DOCTOR_BRIEF_MS. */
    SWITCHOVER = 1 << 5, /* Like BRIEF, but during a switchover for DOCTOR_SETTLE_MS. */
    LEADERLESS = 1 << 6, /* Every host has it while there is no leader. */
    VARYING = 1 << 7,    /* Its detail changes while the problem lasts. */
};

/* The texts have the placeholders {Detail}, {Nodes} and {Cluster} (placeholder.h). */
static const struct kind {
    const char *code;
    enum severity severity;
    unsigned flags;
    const char *summary, *advice;
} kinds[DOCTOR_KINDS] = {
    [DOCTOR_SECOND_CLUSTER] =
        {"second-cluster", CRITICAL, QUICK | PUBLIC | REPORTED,
         "{Detail} leads to a second set of servers for this datacenter, as seen from {Nodes}.",
         "Each set can grant the same leader lock. Stop the servers that were set up by mistake, "
         "or correct retry_join if both sets are intended. Follow "
         "docs/how-to/recovery.md#two-sets-of-servers."},
    [DOCTOR_NO_CLUSTER] = {"no-cluster", CRITICAL, QUICK | PUBLIC | BRIEF | VARYING,
                           "The servers have not bootstrapped yet.", "{Detail}"},
    [DOCTOR_NO_LEADER] = {"no-leader", WARNING, QUICK | PUBLIC | BRIEF,
                          "The server that responded knows no leader.",
                          "Unless only that server is cut off, all writes fail, and Patroni "
                          "demotes each primary without failsafe_mode. Make sure that more than "
                          "half of the servers are "
                          "running and can reach each other. If they are permanently lost, follow "
                          "docs/runbooks/majority-lost.md."},
    [DOCTOR_PATRONI_STATUS] = {"patroni-", CRITICAL, SWITCHOVER, NULL, NULL},
    [DOCTOR_PORT_SHARED] =
        {"port-shared", CRITICAL, REPORTED, "Another program shares the DNS port on {Nodes}.",
         "{Detail}. It can decide which address that host's clients get for a primary. Find it "
         "with `ss -uanp` and stop it. See docs/how-to/systemd.md#other-users-and-the-ports."},
    [DOCTOR_ADDRESS_CHANGED] =
        {"address-changed", CRITICAL, REPORTED | BRIEF, "The address of {Detail}.",
         "The other members may not reach that host. Correct its bind_addr and advertise_addr "
         "unless they are templates, and restart its agent."},
    [DOCTOR_SERVER_DOWN] =
        {"server-down", WARNING, QUICK | PUBLIC | BRIEF, "{Detail} is not responding.",
         "Start the server or fix its network. If it is permanently lost, remove it with "
         "`proconsul force-leave`, which deletes its vote and its services."},
    [DOCTOR_SERVER_LINK] = {"server-link", WARNING, QUICK | PUBLIC | BRIEF,
                            "{Detail} is running, but has no link to the leader.",
                            "It relays its requests through another server. Check the network and "
                            "the firewall between it and the leader."},
    [DOCTOR_FILES_UNUSABLE] =
        {"files-unusable", CRITICAL, QUICK | PUBLIC,
         "The Raft log or the snapshots on {Nodes} are damaged or cannot be written.",
         "The server does not vote. It keeps trying the files, and replaces damaged ones once the "
         "other servers have a leader. Check its log and its disk, and see "
         "docs/how-to/recovery.md#unusable-files."},
    [DOCTOR_LOG_CONFLICT] =
        {"log-conflict", CRITICAL, QUICK | PUBLIC,
         "The Raft log on {Nodes} contradicts that of a leader.",
         "A server's disk was probably restored from a snapshot. The leader's log may be the wrong "
         "one, so do not remove any server's data yet. Start all servers, which lets a majority "
         "decide, and follow docs/how-to/recovery.md#lost-writes."},
    [DOCTOR_WRITES_LOST] =
        {"writes-lost", CRITICAL, QUICK | PUBLIC,
         "Acknowledged writes were lost within the last hour, as the Raft log on {Nodes} showed.",
         "A server's disk was probably restored from a snapshot. Check that each cluster has one "
         "primary, and follow docs/how-to/recovery.md#lost-writes."},
    [DOCTOR_NO_TOLERANCE] = {"no-tolerance", CRITICAL, QUICK | PUBLIC | BRIEF,
                             "One more server failure would lose quorum.",
                             "Restart or replace the missing servers, or add a server. Do not stop "
                             "any server until then."},
    [DOCTOR_SERVERS_MISSING] = {"servers-missing", WARNING, QUICK | PUBLIC | BRIEF,
                                "The site has {Detail}.",
                                "Start or replace the servers that were removed. If the smaller "
                                "number is intended, lower bootstrap_expect."},
    /* A replacement looks like an enlargement, so no advice may offer the present number. */
    [DOCTOR_SIZE_UNKNOWN] =
        {"size-unknown", WARNING, REPORTED | PUBLIC,
         "The site's intended size is unknown, so leave_on_terminate has no effect on {Nodes}.",
         "Replacing the servers could lose quorum. Run `proconsul operator autopilot set-config "
         "-min-quorum=N`, where N is the number of servers that will stay. The intended size is "
         "the larger of autopilot's min_quorum and the servers' bootstrap_expect."},
    [DOCTOR_SIZE_OUTDATED] =
        {"size-outdated", WARNING, REPORTED | PUBLIC,
         "The site has had more voters than its intended size of {Detail} for 30 minutes, so a "
         "server with leave_on_terminate may lose its vote when it stops.",
         "If you are replacing servers, change nothing. Otherwise run `proconsul operator "
         "autopilot set-config -min-quorum=N`, where N is the number of servers that will stay. "
         "The intended size is the larger of autopilot's min_quorum and the servers' "
         "bootstrap_expect."},
    [DOCTOR_SIZE_EXCEEDED] =
        {"size-exceeded", INFO, REPORTED | PUBLIC,
         "The site has more voters than its intended size of {Detail}, so a server with "
         "leave_on_terminate may lose its vote when it stops.",
         "If you are replacing servers, change nothing. Otherwise run `proconsul operator "
         "autopilot set-config -min-quorum=N`, where N is the number of servers that will stay. "
         "The intended size is the larger of autopilot's min_quorum and the servers' "
         "bootstrap_expect."},
    [DOCTOR_BOOTSTRAP_SET] =
        {"bootstrap-set", WARNING, QUICK | PUBLIC,
         "The server on {Nodes} is in bootstrap mode, although there are several servers.",
         "With an empty data_dir and no retry_join, it would grant locks by itself. Remove "
         "bootstrap, set bootstrap_expect to the number of servers, and restart it."},
    [DOCTOR_AUTOPILOT_STRICT] =
        {"autopilot-too-strict", WARNING, QUICK | PUBLIC,
         "Autopilot may never promote a new server, because its configuration is too strict.",
         "Run `proconsul operator autopilot set-config -last-contact-threshold=200ms "
         "-max-trailing-logs=250`."},
    [DOCTOR_DISK_STALLED] = {"disk-stalled", WARNING, QUICK | PUBLIC | BRIEF,
                             "Disk writes on {Nodes} are stalled.",
                             "Check the kernel log and the storage of data_dir."},
    [DOCTOR_DISK_SPACE] = {"disk-space", CRITICAL, QUICK | PUBLIC,
                           "{Detail} is running out of space.",
                           "Free disk space, but delete no files in data_dir. If the state is too "
                           "large, delete unused keys or increase limits.state_max_size."},
    [DOCTOR_DISK_DAMAGE] =
        {"disk-damage", WARNING, QUICK | PUBLIC,
         "A snapshot or the Raft log on {Nodes} was damaged within the last hour.",
         "The server replaces the file by itself. Check its log and the storage of data_dir."},
    [DOCTOR_STATE_MISMATCH] =
        {"state-mismatch", CRITICAL, QUICK | PUBLIC,
         "The data on {Nodes} differed from that of other servers within the last hour.",
         "A server that differs from a majority fetches a new copy. Check its log and its "
         "machine's memory."},
    [DOCTOR_DISK_SLOW] = {"disk-slow", WARNING, QUICK | PUBLIC | BRIEF,
                          "Disk writes on {Nodes} are slow.",
                          "A sync takes more than 50 ms on average. Reduce other load on the disk, "
                          "or move data_dir to a dedicated one."},
    [DOCTOR_SERVER_BEHIND] = {"server-behind", WARNING, QUICK | PUBLIC | BRIEF,
                              "{Detail} has not caught up.",
                              "Do not stop another server until it has."},
    [DOCTOR_SERVER_UNFIT] = {"server-unfit", WARNING, REPORTED | PUBLIC | BRIEF | LEADERLESS,
                             "The data on {Nodes} is out of date, or cannot be written.",
                             "Agents and lookups use the other servers meanwhile. Check the "
                             "server's log, its disk and its connection to the leader."},
    [DOCTOR_SERVER_VERSIONS] = {"server-versions", WARNING, QUICK | PUBLIC,
                                "The servers run different versions.",
                                "Finish the upgrade. The versions are {Detail}."},
    [DOCTOR_AGENT_VERSIONS] = {"agent-versions", WARNING, 0,
                               "The agent on {Nodes} runs another version than this server.",
                               "Finish the upgrade. The agent's version is {Detail}."},
    [DOCTOR_SETTING_DIFFERS] = {"setting-differs", WARNING, PUBLIC,
                                "The servers disagree on {Detail}.",
                                "The behavior depends on which server leads or responds. Correct "
                                "the configuration of {Nodes}."},
    [DOCTOR_FILES_DIFFER] = {"site-files-differ", WARNING, 0,
                             "The generated file {Detail} is different on {Nodes}.",
                             "A rollout may be incomplete. Run `proconsul site status` to see "
                             "which hosts are out of date, and install their files."},
    [DOCTOR_DATACENTER_UNREACHABLE] =
        {"datacenter-unreachable", WARNING, QUICK | PUBLIC | BRIEF,
         "Datacenter {Detail} is unreachable.",
         "Check its servers and the WAN link. If it is permanently lost, remove its servers with "
         "`proconsul force-leave -wan`. Its names then stop resolving."},
    [DOCTOR_ACL_REPLICATION_STOPPED] =
        {"acl-replication-stopped", WARNING, QUICK | PUBLIC | VARYING,
         "ACL replication has stopped, because {Detail}.",
         "Revoked tokens keep working in this datacenter, and new ones do not. Follow "
         "docs/how-to/acl-replication.md#resume-replication."},
    [DOCTOR_ACL_REPLICATION_FAILING] =
        {"acl-replication-failing", WARNING, QUICK | PUBLIC | BRIEF | VARYING,
         "ACL replication keeps failing: {Detail}.",
         "Revoked tokens may keep working in this datacenter. Follow "
         "docs/how-to/acl-replication.md#replication-fails."},
    [DOCTOR_HOST_CLONED] =
        {"host-cloned", WARNING, QUICK | REPORTED | VARYING,
         "Two hosts run with the name or node ID of {Nodes}, at {Detail}.",
         "One is probably a clone, and can overwrite the other's services and checks. Find out by "
         "its address which one is the clone. Stop its agent before its Patroni, which could "
         "otherwise give up the original's lock."},
    [DOCTOR_MEMBER_FAILED] =
        {"member-failed", WARNING, QUICK | BRIEF, "The agent on {Nodes} is unreachable.",
         "Start the agent or fix its network. If the host is permanently lost, remove it with "
         "`proconsul force-leave`, which deletes its services."},
    [DOCTOR_HOST_REMOVED] =
        {"host-removed", WARNING, 0,
         "The agent on {Nodes} still runs, although its host was removed from the site.",
         "Stop it with `systemctl disable --now proconsul.socket proconsul.service`. If you "
         "cannot, change the gossip key to shut it out."},
    [DOCTOR_HOST_SILENT] = {"host-silent", WARNING, 0, "The agent on {Nodes} did not report.",
                            "Check that the agent is running and is not overloaded, and that UDP "
                            "on the gossip port is open between it and {Detail}."},
    [DOCTOR_HOST_CANNOT_CONNECT] = {"host-cannot-connect", CRITICAL, REPORTED | BRIEF | VARYING,
                                    "The agent on {Nodes} cannot open a connection to a server.",
                                    "Check the firewall for the server port, the path's MTU, and "
                                    "the certificates of both hosts. The error was: {Detail}"},
    [DOCTOR_NO_SERVER] = {"no-server", CRITICAL, REPORTED | BRIEF | LEADERLESS,
                          "The agent on {Nodes} is not connected to any server.",
                          "A Patroni that uses it demotes a primary without failsafe_mode. The "
                          "agent's log gives the reason."},
    [DOCTOR_PACKET_LOSS] = {"packet-loss", WARNING, REPORTED,
                            "Packets from {Detail} to {Nodes} are being lost.",
                            "Check the network between these hosts. The metric net.packet_loss "
                            "shows the rate."},
    [DOCTOR_HOST_STARVED] =
        {"host-starved", WARNING, REPORTED, "The agent on {Nodes} is paused again and again.",
         "Check the host's CPU load, CPU limits and swapping, and its hypervisor."},
    [DOCTOR_HOST_FILE] = {"host-file", WARNING, REPORTED | VARYING,
                          "The agent on {Nodes} cannot read or write a file in data_dir.",
                          "Repair the disk or the file before you restart the agent. {Detail}"},
    [DOCTOR_LIMIT_NEAR] = {"limit-near", WARNING, REPORTED,
                           "The agent on {Nodes} is near its limit on {Detail}.",
                           "Find the program that uses it up, or raise the limit. See "
                           "docs/reference/limits.md#limits-that-patroni-shares."},
    [DOCTOR_CLOCK_DIFFERS] =
        {"clock-differs", WARNING, 0, "The clock of {Nodes} differs from that of {Detail}.",
         "Certificates, tokens that expire and the journal depend on the time. "
         "Check NTP on these hosts."},
    [DOCTOR_RELOAD_FAILED] =
        {"reload-failed", WARNING, REPORTED, "The last reload on {Nodes} failed.",
         "The agent uses its previous configuration, and may not start again. Run `proconsul "
         "reload` on that host to see the error, and correct it."},
    [DOCTOR_RESTART_PENDING] =
        {"restart-pending", WARNING, REPORTED,
         "The configuration of {Nodes} has changes that need a restart.",
         "Restart one agent on a host without a primary first, because the changes may keep it "
         "from starting. Then restart the others one at a time, or undo the changes of{Detail}."},
    [DOCTOR_WATCH_FAILED] = {"watch-failed", WARNING, REPORTED,
                             "The handler of a watch on {Nodes} has failed.",
                             "It may not have applied the current value. Search the agent's log "
                             "for{Detail}, and correct "
                             "the cause. The agent keeps trying, but does not repeat an event."},
    [DOCTOR_CERTIFICATE_INVALID] = {"certificate-invalid", CRITICAL, REPORTED,
                                    "A certificate on {Nodes} cannot be used.", "{Detail}"},
    [DOCTOR_CERTIFICATE_EXPIRING] = {"certificate-expiring", WARNING, REPORTED,
                                     "A certificate on {Nodes} is about to expire.", "{Detail}"},
    [DOCTOR_KEYRING_DIFFERS] = {"keyring-differs", WARNING, 0,
                                "The gossip keys on {Nodes} differ from those of other members.",
                                "Repeat the last step of the rotation before you remove a key. See "
                                "docs/how-to/security.md#the-gossip-key."},
    [DOCTOR_KEYRING_ROTATION] =
        {"keyring-rotation", WARNING, REPORTED, "The gossip keyring on {Nodes} has {Detail} keys.",
         "Each of them admits a host to the site. Finish the rotation as in "
         "docs/how-to/security.md#the-gossip-key."},
    [DOCTOR_ENCRYPT_OUTDATED] =
        {"encrypt-outdated", WARNING, REPORTED,
         "The key in encrypt on {Nodes} is not in the gossip keyring.",
         "An agent that loses its saved keys cannot join again. Put the current key into encrypt "
         "and reload, or finish the rotation as in docs/how-to/security.md#the-gossip-key."},
    [DOCTOR_GOSSIP_UNVERIFIED] = {"gossip-unverified", WARNING, REPORTED,
                                  "Gossip on {Nodes} has a key, but does not require encryption.",
                                  "Finish turning on encryption: set {Detail} to true, and restart "
                                  "the agents one at a time."},
    [DOCTOR_BACKUP_OVERDUE] = {"backup-overdue", CRITICAL, REPORTED,
                               "The backup on {Nodes} is overdue.",
                               "Check backup.directory and its free space. {Detail}"},
    [DOCTOR_BACKUP_FAILED] =
        {"backup-failed", WARNING, REPORTED,
         "The last backup on {Nodes} failed, or fewer are kept than configured.",
         "Check backup.directory and its free space. {Detail}"},
    [DOCTOR_TOKEN_UNKNOWN] = {"token-unknown", CRITICAL, ASKED | BRIEF,
                              "The {Detail} token of {Nodes} does not exist or has expired.",
                              "Set a valid one in acl.tokens.{Detail} and reload, or use "
                              "`proconsul acl set-agent-token`."},
    [DOCTOR_TOKEN_DENIED] = {"token-denied", WARNING, ASKED | BRIEF,
                             "The agent token of {Nodes} may not write its own node.",
                             "Set acl.tokens.agent to a token with node:write on the node's name, "
                             "and reload."},
    [DOCTOR_TOKEN_EXPIRING] = {"token-expiring", WARNING, ASKED,
                               "The {Detail} token of {Nodes} expires soon.",
                               "Replace it with a new token, or one that does not expire."},
    [DOCTOR_REGISTRATION_REJECTED] =
        {"registration-rejected", CRITICAL, REPORTED | BRIEF,
         "The catalog rejects the service or check {Detail} of {Nodes}.",
         "DNS does not reflect its state. Give it a token with write "
         "access, for example in "
         "acl.tokens.config_file_service_registration. The agent's log "
         "gives the reason."},
    [DOCTOR_REGISTRATION_LOST] =
        {"registration-lost", WARNING, REPORTED,
         "The registration of {Detail} on {Nodes} is lost, so its instance is missing or "
         "unchecked. "
         "Maintenance mode and noloadbalance cannot take an unchecked instance out of DNS.",
         PATRONI_REGISTRATION_ADVICE},
    [DOCTOR_DNS_DENIED] = {"dns-denied", CRITICAL, ASKED | BRIEF | VARYING,
                           "DNS on {Nodes} does not resolve {Detail}.",
                           "The DNS token may not read the service or its node. Set acl.tokens.dns "
                           "to a token with service:read and node:read, and reload."},
    [DOCTOR_DNS_WRONG] =
        {"dns-wrong", CRITICAL, REPORTED | BRIEF, "DNS on {Nodes} answers {Detail}.",
         "Applications on that host may not reach the primary. Compare the agent's "
         "domain and dns_config with those of the servers, and check its log."},
    [DOCTOR_DNS_STALE] = {"dns-stale", CRITICAL, REPORTED | BRIEF | LEADERLESS,
                          "DNS on {Nodes} answers from data that is more than 10 seconds old.",
                          "It may name a former primary. Check that host's connection to the "
                          "servers."},
    [DOCTOR_DNS_DROPPED] = {"dns-dropped", WARNING, REPORTED,
                            "DNS on {Nodes} could not store an update within the last hour.",
                            "Lookups of that name fail until it has been fetched again. The host's "
                            "log has the name and the reason."},
    [DOCTOR_DNS_TTL] = {"dns-ttl", WARNING, REPORTED,
                        "DNS on {Nodes} lets resolvers cache {Detail}.",
                        "They can name the former primary for that long after a failover. Lower "
                        "dns_config.service_ttl for this service, and reload."},
    [DOCTOR_DNS_CANNOT_ASK] =
        {"dns-cannot-ask-patroni", INFO, REPORTED,
         "The agent on {Nodes} cannot reach Patroni's REST API for {Detail}.",
         "The agent asks that API who the primary is when its own host or the member's is cut off "
         "from the servers. Without a response, its DNS may then name a former primary. Open the "
         "API's port to this host. With TLS, the host must trust the API's CA."},
    [DOCTOR_PATRONI_REJECTED] =
        {"patroni-config-rejected", WARNING, 0,
         "Patroni cluster {Cluster} has a dynamic configuration that Patroni rejects, because of "
         "its value for {Detail}.",
         "The members keep their earlier timeouts and parameters, and ignore further edits of "
         "them. Correct it with `patronictl edit-config`. A setting such as ttl takes no unit."},
    [DOCTOR_PATRONI_FSYNC_OFF] =
        {"patroni-fsync-off", WARNING, 0,
         "The dynamic configuration of Patroni cluster {Cluster} turns fsync off.",
         "A power failure or a crash of a host can corrupt its database. Remove the setting with "
         "`patronictl edit-config`, and then run `sync` on each member."},
    [DOCTOR_PATRONI_SERF_HEALTH] =
        {"patroni-serf-health", WARNING, 0,
         "Patroni cluster {Cluster} has sessions that depend on serfHealth.",
         "A brief network outage or agent failure can then cause a failover. Set consul.checks to "
         "[] in Patroni on {Detail}. Then restart Patroni, on the primary after a switchover."},
    [DOCTOR_PATRONI_TIMING] =
        {"patroni-timing", WARNING, 0,
         "Patroni cluster {Cluster} has a ttl below loop_wait + 2 * retry_timeout.",
         "Patroni 3.2 and later shorten loop_wait and retry_timeout to fit. With an earlier "
         "release, the lock can expire while the primary is still running. Raise ttl to at least "
         "{Detail} with `patronictl edit-config`."},
    [DOCTOR_PATRONI_DENIED] = {"patroni-denied", WARNING, REPORTED,
                               "Requests that Patroni sends to the agent on {Detail} are denied.",
                               "That member may be unable to hold the lock or to register its "
                               "service. Correct consul.token in Patroni, or the token's policy. "
                               "The log of {Nodes} has the details."},
    [DOCTOR_PATRONI_OPEN_API] =
        {"patroni-open-api", WARNING, 0,
         "The REST API of Patroni cluster {Cluster} on {Nodes} accepts changes without a password.",
         "The server {Detail} has tested that. Whoever reaches the API can reconfigure the cluster "
         "and run commands on its hosts. Add a password, on the primary first, as in "
         "docs/how-to/patroni-settings.md#protect-the-rest-api."},
    [DOCTOR_PATRONI_HBA_LOCKOUT] =
        {"patroni-pg-hba-lockout", WARNING, 0,
         "The pg_hba in the dynamic configuration of Patroni cluster {Cluster} locks out {Detail}.",
         "Open connections continue, but the next restart or failover can fail. Add the rules with "
         "`patronictl edit-config`. If the members' files have their own list, delete this one."},
    [DOCTOR_PATRONI_HBA_IGNORED] =
        {"patroni-pg-hba-ignored", WARNING, 0,
         "Patroni cluster {Cluster} has a pg_hba in its dynamic configuration, which the member "
         "{Detail} ignores.",
         "The list in that member's file takes precedence. Put the rules into the site's local "
         "settings and delete the dynamic list, or follow "
         "docs/how-to/upgrade-cluster.md#move-pg_hba-to-the-dynamic-configuration."},
    [DOCTOR_PATRONI_ASYNCHRONOUS] =
        {"patroni-asynchronous", INFO, 0,
         "Patroni cluster {Cluster} does not use synchronous_mode.",
         "A failover can lose the last confirmed commits. To prevent that, run `patronictl "
         "edit-config -s synchronous_mode=true`. Each commit then waits for a replica."},
    [DOCTOR_PATRONI_PAUSED] = {"patroni-paused", INFO, 0, "Patroni cluster {Cluster} is paused.",
                               "Patroni does not fail over until you run `patronictl resume`."},
    [DOCTOR_PATRONI_NO_FAILSAFE] =
        {"patroni-no-failsafe", INFO, 0, "Patroni cluster {Cluster} does not use failsafe_mode.",
         "Patroni demotes a healthy primary that cannot use its agent or the servers. Run "
         "`patronictl edit-config -s failsafe_mode=true`. The price is that a primary which "
         "reaches only its replicas is not replaced. See docs/how-to/patroni-settings.md."},
    [DOCTOR_PATRONI_SLOW_DETECTION] =
        {"patroni-slow-standby-detection", INFO, 0,
         "The dynamic configuration of Patroni cluster {Cluster} lacks the recommended {Detail}.",
         "Commits may wait longer for a silent synchronous standby. The members' local settings "
         "were not checked. See docs/how-to/patroni-settings.md for the values and their price."},
    [DOCTOR_ALIAS_UNRESOLVED] =
        {"alias-unresolved", WARNING, QUICK | BRIEF, "The alias {Detail}, which has no address.",
         "Bring that name back, move the alias with `proconsul alias set`, or deregister it from "
         "the node {Nodes}. See docs/how-to/maintenance.md#create-an-alias."},
    [DOCTOR_CITUS_UNNAMED] =
        {"citus-no-coordinator-name", INFO, 0,
         "No service leads only to the Citus coordinator {Cluster}.",
         "The service {Detail} also leads to workers. Define a service on the coordinator's hosts "
         "alone. See docs/how-to/applications.md#citus."},
    [DOCTOR_READERS_UNFILTERED] =
        {"readers-unfiltered", INFO, 0,
         "The service {Detail} on {Nodes} does not omit replicas by the age of their data.",
         "Add patroni-readers = \"stale\" to its meta. See docs/reference/readers.md."},
    [DOCTOR_PATRONI_UNFENCED] =
        {"patroni-unfenced", WARNING, SWITCHOVER,
         "Patroni cluster {Cluster} is not fenced ({Detail}).",
         "If its primary's Patroni fails, two members can accept writes. Turn failsafe_mode on, "
         "and run `proconsul fence install` with Patroni's file on each member. For a generated "
         "cluster, follow docs/how-to/upgrade-cluster.md#add-the-fence instead. If you fence in "
         "another way, pass -ignore=patroni-unfenced."},
    [DOCTOR_EARLY_NOT_ARMED] =
        {"early-failover-not-armed", WARNING, SWITCHOVER,
         "Early failover is not armed for Patroni cluster {Cluster}: {Detail}.",
         "A failover may wait for the TTL. The web UI and docs/reference/fence.md explain this "
         "state."},
    [DOCTOR_EARLY_ARMED] = {"early-failover-armed", INFO, 0,
                            "Early failover is armed for Patroni cluster {Cluster}.",
                            "If the primary's host dies, the lock ends after the fence's delay."},
    [DOCTOR_CHECK_CRITICAL] = {"check-critical", WARNING, SWITCHOVER,
                               "The check {Detail} is critical on {Nodes}.",
                               "DNS normally omits instances with a critical check. Run `proconsul "
                               "explain node NAME`, or see the output in the web UI."},
    [DOCTOR_CHECK_WAITING] =
        {"check-without-service", WARNING, REPORTED | SWITCHOVER,
         "The check {Detail}, which is not registered on {Nodes}.",
         "The check does not run, so it cannot take an instance out of DNS. Correct its "
         "service_id and reload, or start the program that registers the service."},
    [DOCTOR_INCOMPLETE] = {"incomplete", WARNING, PUBLIC | BRIEF,
                           "The audit is incomplete: {Detail}.",
                           "Correct the other problems, and run it again."},
    [DOCTOR_NOT_CHECKED] = {"not-audited", INFO, 0,
                            "The agent on {Nodes} runs Consul and cannot be audited.",
                            "Its certificates, tokens and DNS answers were not checked. Upgrade it "
                            "to include it."},
    [DOCTOR_HIDDEN] = {"hidden", WARNING, PUBLIC,
                       "This token may not see {Detail} of the findings.",
                       "Use a token that may read all nodes, services and Patroni keys, such as "
                       "monitoring.token."},
};

static const struct kind *kind_of(const json_t *finding)
{
    return &kinds[json_integer_value(json_object_get(finding, "Kind"))];
}

static struct slice problem_text(const json_t *finding, const char *name)
{
    return json_get_slice(json_object_get(finding, "Problem"), name);
}

static enum severity severity_of(const json_t *finding)
{
    if (json_object_get(finding, "Critical") != NULL) {
        return CRITICAL;
    }
    for (int i = 0; i < SEVERITIES; i++) {
        if (slice_equal(problem_text(finding, "Severity"), slice_from_text(severity_names[i]))) {
            return (enum severity)i;
        }
    }
    return kind_of(finding)->severity;
}

/* --- sets of findings --- */

void doctor_keep(struct doctor_findings *findings, const char *id, json_t *finding)
{
    if (findings->map == NULL) {
        findings->map = json_object();
    }
    if (json_object_size(findings->map) >= DOCTOR_FINDINGS_MAX ||
        json_object_set_nocheck(findings->map, id, finding) != 0) {
        findings->overflowed = true;
    }
}

/* A finding's texts come from names in the catalog, which need not be valid UTF-8. */
static void finding_set(json_t *finding, const char *name, const char *text)
{
    if (text != NULL) {
        (void)json_object_set_new(finding, name, json_string_nocheck(text));
    }
}

void doctor_add(struct doctor_findings *findings, enum doctor_kind kind,
                struct doctor_subject subject, const char *format, ...)
{
    char detail[DOCTOR_DETAIL_BYTES_MAX];
    struct buffer id = {0};
    va_list arguments;
    json_t *needs = subject.needs != NULL ? json_incref(subject.needs) : json_array();

    if (subject.about_node.data != NULL) {
        doctor_need(needs, RESOURCE_NODE, subject.about_node);
    }
    if (subject.about_service.size > 0) {
        doctor_need(needs, RESOURCE_SERVICE, subject.about_service);
    }
    json_t *finding =
        json_pack("{s:i,s:o*,s:O*}", "Kind", kind, "Needs", needs, "Problem", subject.problem);

    va_start(arguments, format);
    (void)vsnprintf(detail, sizeof(detail), format, arguments);
    va_end(arguments);
    finding_set(finding, "Node", subject.node);
    finding_set(finding, "LeaderKey", subject.leader_key);
    finding_set(finding, "Detail", detail);
    if (subject.is_server) {
        (void)json_object_set_new(finding, "Public", json_true());
    }
    if (subject.critical) {
        (void)json_object_set_new(finding, "Critical", json_true());
    }
    if (subject.confirmed) {
        (void)json_object_set_new(finding, "Confirmed", json_true());
    }
    buffer_printf(&id, "%d\n%s\n%s\n%s%c", kind, json_get_text(finding, "Node"),
                  json_get_text(finding, "LeaderKey"), kinds[kind].flags & VARYING ? "" : detail,
                  0);
    if (finding == NULL || id.failed) {
        findings->overflowed = true;
    } else if (json_object_get(findings->map, id.data) == NULL) {
        doctor_keep(findings, id.data, finding);
    }
    json_decref(finding);
    buffer_deinit(&id);
}

void doctor_need(json_t *needs, enum caller_resource resource, struct slice name)
{
    (void)json_array_append_new(
        needs, json_pack("[i,o]", resource, json_stringn_nocheck(name.data, name.size)));
}

void doctor_findings_deinit(struct doctor_findings *findings)
{
    json_decref(findings->map);
    *findings = (struct doctor_findings){0};
}

uint64_t doctor_settle_ms(const json_t *finding, const json_t *switching)
{
    const unsigned flags = kind_of(finding)->flags;

    if (json_object_get(finding, "Confirmed") != NULL) {
        return 0;
    }
    if ((flags & SWITCHOVER) &&
        (json_object_get(switching, json_get_text(finding, "LeaderKey")) != NULL ||
         json_object_get(switching, json_get_text(finding, "Node")) != NULL)) {
        return DOCTOR_SETTLE_MS;
    }
    /* An alias can lead to any cluster. */
    if (kind_of(finding) == &kinds[DOCTOR_ALIAS_UNRESOLVED] && json_object_size(switching) > 0) {
        return DOCTOR_SETTLE_MS;
    }
    return flags & (BRIEF | SWITCHOVER) ? DOCTOR_BRIEF_MS : 0;
}

const char *doctor_reporter(const json_t *finding)
{
    return kind_of(finding)->flags & (REPORTED | ASKED) ? json_get_text(finding, "Node") : NULL;
}

/* --- the reports of hosts --- */

void doctor_put_reported(const struct doctor_findings *findings, struct buffer *out,
                         size_t bytes_max)
{
    const char *id;
    json_t *finding;

    json_object_foreach(findings->map, id, finding)
    {
        const json_t *needs = json_object_get(finding, "Needs");
        const size_t before = out->size;

        json_open(out, '{');
        json_member_text(out, "Code", kind_of(finding)->code);
        json_member_string(out, "Detail", json_get_slice(finding, "Detail"));
        if (json_object_get(finding, "Critical") != NULL) {
            json_member_bool(out, "Critical", true);
        }
        json_member_open(out, "Needs", '[');
        for (size_t i = 0; i < json_array_size(needs); i++) {
            const json_t *need = json_array_get(needs, i);

            json_open(out, '[');
            json_put_i64(out, json_integer_value(json_array_get(need, 0)));
            json_next(out);
            json_put_string(out, json_slice(json_array_get(need, 1)));
            buffer_append_char(out, ']');
        }
        buffer_append_text(out, "]}");
        if (out->size > bytes_max) {
            out->size = before;
            return;
        }
    }
}

void doctor_add_reported(struct doctor_findings *findings, const char *node, const json_t *reported,
                         bool current)
{
    const json_t *sent = json_object_get(reported, "Needs");
    int kind = 0;

    while (kind < DOCTOR_KINDS && strcmp(kinds[kind].code, json_get_text(reported, "Code")) != 0) {
        kind++;
    }
    if (kind == DOCTOR_KINDS || !(kinds[kind].flags & REPORTED) ||
        (!current && (kinds[kind].flags & LEADERLESS))) {
        return;
    }
    json_t *needs = json_array();

    for (size_t i = 0; i < json_array_size(sent) && i < NEEDS_REPORTED_MAX; i++) {
        const json_t *need = json_array_get(sent, i);
        const json_int_t resource = json_integer_value(json_array_get(need, 0));
        const struct slice name = json_slice(json_array_get(need, 1));

        if ((resource == RESOURCE_NODE || resource == RESOURCE_SERVICE) &&
            name.size < DOCTOR_DETAIL_BYTES_MAX) {
            doctor_need(needs, (enum caller_resource)resource, name);
        }
    }
    /* A host receives no pings from its own clone, so the other hosts report that. */
    if (kind == DOCTOR_HOST_CLONED && json_array_size(needs) > 0) {
        node = json_string_value(json_array_get(json_array_get(needs, 0), 1));
    }
    const struct doctor_subject subject = {
        .node = node, .needs = needs, .critical = json_object_get(reported, "Critical") != NULL};

    doctor_add(findings, (enum doctor_kind)kind, subject, "%s", json_get_text(reported, "Detail"));
    json_decref(needs);
}

/* --- the result --- */

/* The members of a finding by which the result is sorted. */
struct row {
    const json_t *finding;
    const struct kind *kind;
    enum severity severity;
    struct slice leader_key, detail, node;
};

static bool may_read(const struct caller *caller, enum caller_resource resource, struct slice name)
{
    return caller_may(caller, resource, name,
                      resource == RESOURCE_KEY && caller->key_list ? ACCESS_LIST : ACCESS_READ);
}

static bool is_visible(const json_t *finding, const struct caller *caller)
{
    const json_t *needs = json_object_get(finding, "Needs");
    const struct slice node = json_get_slice(finding, "Node");

    if (caller->unrestricted ||
        ((kind_of(finding)->flags & PUBLIC) && json_array_size(needs) == 0) ||
        json_is_true(json_object_get(finding, "Public"))) {
        return true;
    }
    /* Of the other hosts, a host's token sees only what the catalog shows too. */
    if (caller_is_host(caller)) {
        return node.size == 0 || caller_reaches(caller, node) ||
               (kind_of(finding)->flags & QUICK) ||
               kind_of(finding) == &kinds[DOCTOR_CHECK_CRITICAL];
    }
    for (size_t i = 0; i < json_array_size(needs); i++) {
        const json_t *need = json_array_get(needs, i);
        const enum caller_resource resource =
            (enum caller_resource)json_integer_value(json_array_get(need, 0));

        if (!may_read(caller, resource, json_slice(json_array_get(need, 1)))) {
            return false;
        }
    }
    return node.size == 0 || caller_may(caller, RESOURCE_NODE, node, ACCESS_READ);
}

/* The detail of a denial can end with the name of a key or service (struct http_denied). A caller
 * who may not read that still sees the rest. */
static struct slice visible_detail(const json_t *finding, const struct caller *caller)
{
    const char *detail = json_get_text(finding, "Detail"), *on = strstr(detail, " on \"");

    if (kind_of(finding) == &kinds[DOCTOR_PATRONI_DENIED] && on != NULL) {
        struct slice name = slice_from_text(on + strlen(" on \""));

        (void)slice_take_suffix(&name, SLICE_LITERAL("\""));
        if ((strstr(detail, " key:") != NULL && !may_read(caller, RESOURCE_KEY, name)) ||
            (strstr(detail, " service:") != NULL && !may_read(caller, RESOURCE_SERVICE, name))) {
            return slice_from(detail, (size_t)(on - detail));
        }
    }
    return slice_from_text(detail);
}

/* Returns 0 if the two rows differ at most in their node. */
static int row_compare_problem(const struct row *a, const struct row *b)
{
    if (a->severity != b->severity) {
        return (int)a->severity - (int)b->severity;
    }
    if (a->kind != b->kind) {
        return (int)(a->kind - b->kind);
    }
    const int order = slice_compare(a->leader_key, b->leader_key);

    return order != 0 ? order : slice_compare(a->detail, b->detail);
}

static int row_compare(const void *a, const void *b)
{
    const struct row *left = a, *right = b;
    const int order = row_compare_problem(left, right);

    return order != 0 ? order : slice_compare(left->node, right->node);
}

/* Appends "a, b and c", or "a, b, c, d, e and 7 more". */
static void put_nodes(struct buffer *text, const struct row *rows, size_t count)
{
    for (size_t i = 0; i < count && i < NODES_NAMED_MAX; i++) {
        if (i > 0) {
            buffer_append_text(text, i + 1 == count ? " and " : ", ");
        }
        buffer_append_slice(text, rows[i].node);
    }
    if (count > NODES_NAMED_MAX) {
        buffer_printf(text, " and %zu more", count - NODES_NAMED_MAX);
    }
}

static void put_text(struct buffer *out, const char *name, const char *template,
                     const struct row *rows, size_t count)
{
    struct buffer text = {0}, nodes = {0};
    struct slice cluster = rows->leader_key;

    if (template == NULL) {
        json_member_string(out, name, problem_text(rows->finding, name));
        return;
    }
    (void)slice_take_suffix(&cluster, SLICE_LITERAL("/leader"));
    (void)slice_take_prefix(&cluster, SLICE_LITERAL("service/"));
    put_nodes(&nodes, rows, count);
    const struct placeholder values[] = {
        {"Detail", rows->detail}, {"Nodes", buffer_slice(&nodes)}, {"Cluster", cluster}};

    placeholder_expand(&text, template, values, ARRAY_COUNT(values));
    json_member_string(out, name, buffer_slice(&text));
    out->failed |= text.failed || nodes.failed;
    buffer_deinit(&nodes);
    buffer_deinit(&text);
}

static const char *source_of(const struct kind *kind)
{
    if (kind == &kinds[DOCTOR_PATRONI_STATUS]) {
        return "patroni";
    }
    return kind->flags & QUICK ? "quick" : "audit";
}

/* force-leave needs a quorum, so the advice omits it unless one is known. */
static const char *advice_of(const struct kind *kind, bool no_quorum)
{
    if (no_quorum && kind == &kinds[DOCTOR_SERVER_DOWN]) {
        return "Start the server or fix its network.";
    }
    if (no_quorum && kind == &kinds[DOCTOR_MEMBER_FAILED]) {
        return "Start the agent or fix its network.";
    }
    return kind->advice;
}

/* Appends the lines of configuration that belong to the advice, if there are any. */
static void put_lines(struct buffer *out, const json_t *finding)
{
    const json_t *lines = json_object_get(json_object_get(finding, "Problem"), "Lines");

    if (lines == NULL) {
        return;
    }
    json_member_open(out, "Lines", '[');
    for (size_t i = 0; i < json_array_size(lines); i++) {
        json_next(out);
        json_put_string(out, json_slice(json_array_get(lines, i)));
    }
    buffer_append_char(out, ']');
}

/* Appends one finding for `count` rows that differ only in their node. */
static void put_finding(struct buffer *out, const struct row *rows, size_t count, bool no_quorum)
{
    char code[64];

    (void)snprintf(code, sizeof(code), "%s%s", rows->kind->code,
                   problem_text(rows->finding, "Status").data);
    json_open(out, '{');
    json_member_text(out, "Code", code);
    json_member_text(out, "Severity", severity_names[rows->severity]);
    json_member_text(out, "Source", source_of(rows->kind));
    put_text(out, "Summary", rows->kind->summary, rows, count);
    put_text(out, "Advice", advice_of(rows->kind, no_quorum), rows, count);
    if (problem_text(rows->finding, "Runbook").size > 0) {
        json_member_string(out, "Runbook", problem_text(rows->finding, "Runbook"));
    } else {
        runbook_put(out, code, "", NULL);
    }
    put_lines(out, rows->finding);
    json_member_open(out, "Nodes", '[');
    for (size_t i = 0; i < count && rows[i].node.size > 0; i++) {
        json_next(out);
        json_put_string(out, rows[i].node);
    }
    buffer_append_char(out, ']');
    if (rows->leader_key.size > 0) {
        json_member_string(out, "LeaderKey", rows->leader_key);
    }
    buffer_append_char(out, '}');
}

static struct row row_of_note(enum doctor_kind kind, enum severity severity, const char *detail)
{
    return (struct row){NULL,       &kinds[kind], severity, SLICE_EMPTY, slice_from_text(detail),
                        SLICE_EMPTY};
}

static void put_rows(struct buffer *out, struct row *rows, size_t count, bool no_quorum)
{
    qsort(rows, count, sizeof(*rows), row_compare);
    json_member_text(out, "Status",
                     count > 0 && rows->severity != INFO ? severity_names[rows->severity] : "ok");
    json_member_open(out, "Findings", '[');
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count && row_compare_problem(&rows[first], &rows[end]) == 0) {
            end++;
        }
        put_finding(out, &rows[first], end - first, no_quorum);
    }
    buffer_append_char(out, ']');
}

void doctor_put_findings(const struct doctor_findings *findings, const struct caller *caller,
                         struct buffer *out)
{
    struct row *rows = calloc(json_object_size(findings->map) + 2, sizeof(*rows));
    enum severity hidden_severity = INFO;
    size_t count = 0, hidden = 0;
    char hidden_text[24];
    const char *id;
    json_t *finding;

    if (rows == NULL) {
        out->failed = true;
        return;
    }
    json_object_foreach(findings->map, id, finding)
    {
        const enum severity severity = severity_of(finding);

        if (is_visible(finding, caller)) {
            rows[count++] = (struct row){finding,
                                         kind_of(finding),
                                         severity,
                                         json_get_slice(finding, "LeaderKey"),
                                         visible_detail(finding, caller),
                                         json_get_slice(finding, "Node")};
        } else {
            hidden++;
            hidden_severity = severity < hidden_severity ? severity : hidden_severity;
        }
    }
    /* A monitor with too weak a token must not conclude that the site is healthy. */
    if (hidden > 0) {
        (void)snprintf(hidden_text, sizeof(hidden_text), "%zu", hidden);
        rows[count++] = row_of_note(DOCTOR_HIDDEN, hidden_severity, hidden_text);
    }
    if (findings->overflowed) {
        rows[count++] = row_of_note(DOCTOR_INCOMPLETE, WARNING, "there are too many findings");
    }
    put_rows(out, rows, count, findings->no_quorum);
    free(rows);
}
