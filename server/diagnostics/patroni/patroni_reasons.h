/* The reasons for the answers of a prediction, in their order of precedence. This file has no
 * include guard, because each of its users defines
 *
 *     REASON(id, name, questions, outcome, problem, step, runbook, summary, advice)
 *
 * `step` says which other problems this one can explain (patroni_causes.c). `runbook` is the page
 * in docs/runbooks with the repair, or NULL if docs/reference/doctor.md has all the advice.
 *
 * The texts have the placeholders of patroni_text.c. {Subject} is the member concerned. An answer
 * needs evidence (patroni_text.c), so "maybe" precedes "no" for a failover. */

REASON(OUTDATED, "outdated", ALL, UNKNOWN, UNCLEAR, NONE, NULL, "This server has no current data.",
       "Make sure that it reaches a majority of the servers, and that their disks respond.")
REASON(HIDDEN, "hidden", ALL, UNKNOWN, HIDDEN, NONE, NULL,
       "This token may not read all of the keys and instances.", "Use a token that may read them.")
REASON(MALFORMED, "malformed", ALL, UNKNOWN, UNCLEAR, NONE, NULL,
       "One of Patroni's keys is malformed or too large.",
       "Inspect the keys with `proconsul kv get -recurse`.")
REASON(DUPLICATE_MEMBER, "duplicate-member", ALL, UNKNOWN, DUPLICATE_MEMBER, NONE, NULL,
       "Two addresses keep taking the key of {Subject} in turn.",
       "Both can become the primary at once. Stop one Patroni, and give it another name.")

REASON(STANDBY_CLUSTER, "standby-cluster", COMMITS, NO, NONE, NONE, NULL,
       "A standby cluster is read-only.", "")
REASON(UNLOCKED, "unlocked", COMMITS, MAYBE, NONE, NONE, NULL,
       "Nobody holds the leader lock, but a primary can keep running without it.", "")
REASON(PROMOTING, "promoting", COMMITS, NO, NO_COMMITS, DOWN, "no-commits",
       "{Holder} has not finished its promotion.[ It can wait {HookDelay} for the former primary's "
       "fence.]",
       "If this lasts or repeats, check its PostgreSQL log, and look for queries that block its "
       "replay of WAL.")
REASON(PRIMARY_DOWN, "primary-down", COMMITS, NO, NO_COMMITS, DOWN, "no-commits",
       "PostgreSQL is not running or not responding on {Holder}.", "Check its PostgreSQL log.")
REASON(READ_ONLY, "read-only", COMMITS, NO, NO_COMMITS, NONE, "no-commits",
       "default_transaction_read_only is on, so writes fail unless a session overrides it.",
       "Turn it off with `patronictl edit-config`.")
REASON(REPLICATION_LOST, "replication-lost", COMMITS, NO, NO_COMMITS, DOWN, "no-commits",
       "{Holder} does not respond to its checks, and too few synchronous standbys are known to "
       "stream from it.",
       "Check {Holder} first, and then its standbys.")
REASON(STRICT_MODE, "strict-mode", COMMITS, NO, NO_COMMITS, EFFECT, "no-commits",
       "synchronous_mode_strict makes commits wait, because no eligible replica is streaming.",
       "Start or repair a replica, or turn that setting off.")
REASON(STANDBY_NAMES, "standby-names", COMMITS, NO, NO_COMMITS, EFFECT, "no-commits",
       "Commits wait for a standby in synchronous_standby_names that is not streaming.",
       "Start that standby, or change the setting with `patronictl edit-config`.")
REASON(STANDBY_LOST, "standby-lost", COMMITS, NO, NO_COMMITS, EFFECT, "no-commits",
       "Commits wait until Patroni drops a synchronous standby that has stopped streaming.",
       "Check the standby and its link to {Holder}.")
REASON(REMOTE_APPLY, "remote-apply", COMMITS, NO, NO_COMMITS, NONE, "no-commits",
       "With remote_apply, commits wait for {Subject}, which has stopped replaying WAL.",
       "End the queries that block its replay, or resume a paused replay.")
REASON(STANDBY_UNREACHABLE, "standby-unreachable", COMMITS, MAYBE, DEGRADED, EFFECT, "replica-down",
       "Commits may be waiting for a synchronous standby that is unreachable or does not report.",
       "Check the standby's host and its Patroni.")
REASON(PRIMARY_UNREACHABLE, "primary-unreachable", COMMITS, UNKNOWN, NONE, NONE, NULL,
       "{Holder} does not respond to its checks. Its host, Patroni or PostgreSQL may be down or "
       "hung.",
       "")
REASON(COMMITS_UNREPORTED, "unreported", COMMITS, UNKNOWN, NONE, NONE, NULL,
       "Patroni has not reported enough.", "")
REASON(CONTRADICTED, "contradicted", ALL, UNKNOWN, UNCLEAR, NONE, NULL,
       "This server has asked Patroni, whose response does not confirm that {Holder} leads.",
       "Check the agent and the Patroni log of {Holder}.")
REASON(UNCONFIRMED, "unconfirmed", ALL, UNKNOWN, UNCLEAR, EFFECT, NULL,
       "{Subject} is not known to have reported since the servers restarted.",
       "If this lasts, check that its host, its agent and its Patroni have started.")
REASON(UNCLEAR_SETTING, "unclear-setting", ALL, UNKNOWN, UNCLEAR, NONE, NULL,
       "The dynamic configuration has an invalid or unknown value for {Subject}.",
       "Patroni may ignore it, or keep all of its earlier timeouts and parameters. Correct it with "
       "`patronictl edit-config`. A setting such as ttl takes no unit.")
REASON(UNCLEAR_MEMBER, "unclear-member", ALL, UNKNOWN, UNCLEAR, NONE, NULL,
       "{Subject} reports a role, a state or a priority that Proconsul does not know.",
       "Check its tags with `patronictl list`, and that its release of Patroni is supported.")
REASON(NO_OBSTACLE, "no-obstacle", COMMITS, YES, NONE, NONE, NULL,
       "No obstacle to commits is known.", "")

REASON(PAUSED, "paused", FAILS_OVER, NO, NONE, NONE, NULL, "The cluster is paused.",
       "Run `patronictl resume`.")
REASON(SINGLE_MEMBER, "single-member", FAILS_OVER, NO, NONE, NONE, NULL,
       "The cluster has one member.", "")
REASON(REPLICA_SILENT, "api-silent", FAILS_OVER, MAYBE, DEGRADED, DOWN, "replica-down",
       "{Subject} still has its session and may take over, but no check confirms that it runs.",
       "Check its host, its agent and its REST API.")
REASON(NEGATIVE_LAG_LIMIT, "negative-lag-limit", FAILS_OVER, MAYBE, DEGRADED, NONE, NULL,
       "maximum_lag_on_failover is negative, which excludes every replica of an idle primary.",
       "Set it to a number of bytes.")
REASON(SWITCHOVER_BLOCKS, "switchover-blocks", FAILS_OVER, NO, NO_REPLICA, NONE, "no-replica",
       "{Subject} would defer to a switchover's candidate, which may not lead.",
       "Cancel the switchover with `patronictl flush`.")
REASON(OUTRANKED, "outranked", FAILS_OVER, NO, NO_REPLICA, EFFECT, "no-replica",
       "{Subject} would defer to a member that is ahead of it, but may not lead.",
       "Stop that member. To rebuild it instead, first save the rows that only it has, because "
       "`patronictl reinit` deletes its data. Follow docs/runbooks/replica-down.md.")
REASON(NO_QUORUM, "no-quorum", FAILS_OVER, NO, NO_REPLICA, NONE, "no-replica",
       "{Subject} would lack the votes of other synchronous standbys.",
       "Start those standbys, and check their tags and watchdogs.")
REASON(OLD_TIMELINE, "old-timeline", FAILS_OVER, NO, NO_REPLICA, EFFECT, "no-replica",
       "check_timeline excludes {Subject}, which is not on the primary's timeline.",
       CHECK_REPLICATION)
REASON(LAGGING, "lagging", FAILS_OVER, NO, NO_REPLICA, EFFECT, "no-replica",
       "{Subject} is further behind than maximum_lag_on_failover.", CHECK_REPLICATION)
REASON(WATCHDOG, "watchdog", FAILS_OVER, NO, NO_REPLICA, NONE, "no-replica",
       "{Subject} cannot use its required watchdog.",
       "Make the device writable, and restart its Patroni.")
REASON(REPLICA_DOWN, "replica-down", FAILS_OVER, NO, NO_REPLICA, DOWN, "replica-down",
       "{Subject} does not report that it runs as a replica.",
       "Check its host, its agent and its Patroni log.")
REASON(NOT_SYNCHRONOUS, "not-synchronous", FAILS_OVER, NO, NO_REPLICA, EFFECT, "no-replica",
       "{Subject} is not a synchronous standby.",
       "Check that it streams from {Holder}, and does not have the tag nosync.")
REASON(NOFAILOVER, "nofailover", FAILS_OVER, NO, NO_REPLICA, NONE, "no-replica",
       "Only replicas with the tag nofailover or a failover_priority of 0 are left, such as "
       "{Subject}.",
       "Start or add a replica that may be promoted. Even the string \"false\" turns the tag on.")
REASON(NO_REPLICA, "no-replica", FAILS_OVER, NO, NO_REPLICA, NOT_REPLICATING, "replica-down",
       "No replica has a member key.",
       "Start or rebuild a replica. If one member is intended, run `proconsul operator patroni "
       "dismiss -no-replica {Key}`.")
REASON(CONNECTING, "connecting", FAILOVER, UNKNOWN, UNCLEAR, NONE, NULL,
       "{Subject} has not yet reported that it follows {Holder}.", "Wait a few seconds.")
REASON(UNREPORTED, "unreported", FAILOVER, UNKNOWN, NONE, NONE, NULL,
       "Patroni has not reported enough.", "")
REASON(NEWER_RELEASE, "newer-release", FAILOVER, UNKNOWN, NONE, NONE, NULL,
       "{Subject} runs a release of Patroni whose leader race Proconsul does not know.", "")
REASON(CANDIDATE_REPLAYING, "candidate-replaying", FAILS_OVER, YES, NONE, NONE, NULL,
       "{Subject} could take over, but would first have to replay the WAL that is waiting there.",
       "")
REASON(CANDIDATE, "candidate", FAILS_OVER, YES, NONE, NONE, NULL,
       "{Subject} could take over.[ If the host of {Holder} died, the fence would end the lock "
       "after {EarlyDelay}.]",
       "")

REASON(NO_FAILOVER, "no-failover", LOSES_COMMITS, NO, NONE, NONE, NULL,
       "Patroni would promote no member.", "")
REASON(DIVERGED, "diverged", LOSES_COMMITS, YES, LOSSY_FAILOVER, EFFECT, "replica-down",
       "Patroni could promote {Subject}, which is still on an old timeline.",
       "First save the rows that only it has, because `patronictl reinit` deletes its data. Then "
       "rebuild it as in docs/runbooks/replica-down.md, and consider use_pg_rewind.")
REASON(SWITCHOVER_IGNORES_LAG, "switchover-ignores-lag", LOSES_COMMITS, YES, LOSSY_FAILOVER, NONE,
       "no-replica",
       "A requested switchover lets {Subject} take over despite maximum_lag_on_failover.",
       "Cancel the switchover with `patronictl flush`.")
REASON(SWITCHOVER_IGNORES_SYNC, "switchover-ignores-sync", LOSES_COMMITS, MAYBE, LOSSY_FAILOVER,
       NONE, "no-replica",
       "A scheduled switchover lets {Subject} take over even if another standby has later commits.",
       "Cancel the switchover with `patronictl flush`.")
REASON(CANDIDATE_BEHIND, "candidate-behind", LOSES_COMMITS, YES, NONE, NONE, NULL,
       "Patroni could promote {Subject}, which does not follow {Holder}.", CHECK_REPLICATION)
REASON(LOCAL_COMMIT, "local-commit", LOSES_COMMITS, MAYBE, LOSSY_FAILOVER, NONE, "no-replica",
       "synchronous_commit keeps commits from waiting for the synchronous standbys.",
       "Set it to on, or turn synchronous_mode off.")
REASON(AMBIGUOUS_STANDBY, "ambiguous-standby", LOSES_COMMITS, MAYBE, LOSSY_FAILOVER, NONE,
       "no-replica",
       "Another host replicates from {Holder} under the name {Subject}, and can confirm commits in "
       "that standby's place.",
       "Find it in pg_stat_replication, and rename it as in "
       "docs/how-to/upgrade-cluster.md#rename-the-members.")
REASON(ASYNCHRONOUS, "asynchronous", LOSES_COMMITS, MAYBE, NONE, NONE, NULL,
       "Replication is asynchronous, so a failover can lose the latest commits.", "")
REASON(SYNCHRONOUS, "synchronous", LOSES_COMMITS, NO, NONE, NONE, NULL,
       "The new primary would have every commit that has waited for a synchronous standby.", "")

REASON(API_SILENT, "api-silent", NONE, UNKNOWN, DEGRADED, DOWN, "replica-down",
       "The check of {Subject} gets no response that confirms that it runs, but its session lasts.",
       "Check that its Patroni runs, that its PostgreSQL answers queries, and that the certificate "
       "of its REST API is valid.")
REASON(REGISTRATION_LOST, "registration-lost", NONE, UNKNOWN, DEGRADED, NONE, "name-missing",
       "The registration of {Subject} is lost, so its instance is missing or has no check. "
       "Maintenance mode and noloadbalance cannot take an unchecked instance out of DNS.",
       PATRONI_REGISTRATION_ADVICE)
REASON(SUCCESSOR_NOT_IN_DNS, "successor-not-in-dns", NONE, UNKNOWN, DEGRADED, NONE, "name-missing",
       "Patroni could promote {Subject}, but DNS would not name it while it fails the check "
       "{SuccessorCheck}.",
       "Repair what that check tests, or end the maintenance mode. Until then, the tag nofailover "
       "prevents its promotion.")
REASON(SUCCESSOR_UNLISTED, "successor-not-in-dns", NONE, UNKNOWN, DEGRADED, NONE, "name-missing",
       "Patroni could promote {Subject}, but DNS would not name it, because it has no instance of "
       "{SuccessorService} with the primary's tags.",
       "Define that service on its host as on that of {Holder}, and check that its agent may "
       "register it. Until then, the tag nofailover prevents its promotion.")
REASON(READERS_NOT_IN_DNS, "readers-not-in-dns", NONE, UNKNOWN, DEGRADED, NONE, "name-missing",
       "A name for readers is empty, because {Subject} fails a check[ ({ReaderCheck})].",
       "Repair what that check tests, or end the maintenance mode. If the member should get no "
       "readers, give it the tag noloadbalance.")
REASON(API_ON_LOOPBACK, "api-on-loopback", NONE, UNKNOWN, DEGRADED, NONE, NULL,
       "{Subject} advertises its REST API on a loopback address, which other hosts cannot reach.",
       "Correct its restapi.connect_address. Switchovers and the leader race need it.")
REASON(NOT_REPLICATING, "not-replicating", NONE, UNKNOWN, DEGRADED, NOT_REPLICATING, "replica-down",
       "{Subject} does not report that it receives the current WAL of {Holder}.", CHECK_REPLICATION)
REASON(MEMBER_DOWN, "member-down", NONE, UNKNOWN, DEGRADED, DOWN, "replica-down",
       "{Subject} stays down, and a replication slot may retain WAL for it.",
       "Check its host, and its PostgreSQL and Patroni logs.")
REASON(MEMBER_LOST, "member-lost", NONE, UNKNOWN, DEGRADED, DOWN, "replica-down",
       "{Subject} no longer has a member key.",
       "Check its host and its Patroni log. If it was removed on purpose, run `proconsul operator "
       "patroni dismiss -lost-member {Key} {Subject}`.")
REASON(REPLAY_BLOCKED, "replay-blocked", NONE, UNKNOWN, DEGRADED, NONE, "replica-late",
       "{Subject} has stopped replaying WAL, and its promotion could wait without end.",
       "End the queries that block its replay, or limit max_standby_streaming_delay.")
REASON(REPLICA_LATE, "replica-late", NONE, UNKNOWN, DEGRADED, EFFECT, "replica-late", "{Subject}",
       "Check its load and its PostgreSQL log. If that is expected, raise "
       "proconsul.max_replica_lag.")
REASON(REPLICA_OMITTED, "replica-omitted", NONE, UNKNOWN, DEGRADED, EFFECT, "replica-late",
       "{Subject}",
       "Check its PostgreSQL log. If it is late on purpose, give it the tag noloadbalance.")
REASON(INVALID_REPLICA_LAG, "invalid-replica-lag", NONE, UNKNOWN, DEGRADED, NONE, "replica-late",
       "proconsul.max_replica_lag is invalid, so the default of 30 s applies.",
       "Set it to off, or to a time between 1s and 24h, with `patronictl edit-config`.")
REASON(TOKEN_EXPIRING, "token-expiring", NONE, UNKNOWN, DEGRADED, NONE, "patroni-denied",
       "The token of {Subject} expires soon, and its session will end then.",
       "Give its Patroni a new token, or one that does not expire.")
REASON(SOURCE_LOST, "source-lost", NONE, UNKNOWN, DEGRADED, EFFECT, NULL,
       "The standby leader {Holder} does not stream from its source.", "Check its PostgreSQL log.")
REASON(CANDIDATE_GONE, "candidate-gone", NONE, UNKNOWN, DEGRADED, NONE, NULL,
       "A scheduled switchover's candidate is down, unreachable or may not lead, so {Holder} could "
       "keep the lock if its PostgreSQL did not start.",
       "Cancel the switchover with `patronictl flush`.")
REASON(SLOTS_DROPPED, "slots-dropped", NONE, UNKNOWN, DEGRADED, NONE, NULL,
       "{Holder} has the tag nofailover, so Patroni drops its permanent slots.",
       "Remove the tag, and check the slots' consumers.")
