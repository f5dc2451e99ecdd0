/* Lists every metric that is known at compile time as METRIC(id, kind, name, label, help).
 * metrics.h builds an enum from the list, metrics.c builds the registry, and
 * tests/lint/check_docs.py generates the table in docs/reference/metrics.md.
 *
 * `name` excludes the prefix, and equals Consul's name if Consul has the same metric. `label` is
 * "" for no label, "node" or "datacenter" for this agent's, or a fixed pair such as "op=set". */

METRIC(ACL_REPLICATION_HEALTHY, GAUGE, "acl.replication.healthy", "",
       "1 if the last round of ACL replication succeeded; reported by a secondary's leader")
METRIC(ACL_REPLICATION_STOPPED, GAUGE, "acl.replication.stopped", "",
       "1 if ACL replication has stopped because the primary datacenter was rebuilt or migrated")
METRIC(ACL_RESOLVE_TOKEN, SAMPLE, "acl.ResolveToken", "",
       "Milliseconds to look up a request's token on this agent")
METRIC(AGENT_CHECKS_UNREPORTED, GAUGE, "agent.checks.unreported", "",
       "Critical checks of this agent whose status has not reached the catalog")
METRIC(AGENT_TLS_CERT_EXPIRY, GAUGE, "agent.tls.cert.expiry", "",
       "Seconds until this agent's certificate or its CA certificate expires")
METRIC(AGENT_TLS_CRITICAL, GAUGE, "agent.tls.critical", "",
       "Certificates that are missing or invalid, or in their last days")
METRIC(AGENT_TLS_FAULTS, GAUGE, "agent.tls.faults", "",
       "Certificates that are missing or invalid, fail to renew, or expire soon")
METRIC(AUTOPILOT_FAILURE_TOLERANCE, GAUGE, "autopilot.failure_tolerance", "",
       "Number of servers that can fail without loss of quorum")
METRIC(AUTOPILOT_HEALTHY, GAUGE, "autopilot.healthy", "",
       "1 if all servers are healthy, otherwise 0")
METRIC(BACKUP_AGE, GAUGE, "backup.age", "",
       "Seconds since this server's last scheduled backup; 0 if backups are disabled")
METRIC(BACKUP_FAILURES, COUNTER, "backup.failures", "", "Scheduled backups that failed")
METRIC(BACKUP_INTERVAL, GAUGE, "backup.interval", "",
       "The setting backup.interval in seconds; 0 if backups are disabled")
METRIC(CATALOG_DEREGISTER, SAMPLE, "catalog.deregister", "",
       "Milliseconds to complete a catalog deregistration")
METRIC(CATALOG_REGISTER, SAMPLE, "catalog.register", "",
       "Milliseconds to complete a catalog registration")
METRIC(CLIENT_RPC, COUNTER, "client.rpc", "", "Reads and writes requested by this agent's clients")
METRIC(CLIENT_RPC_EXCEEDED, COUNTER, "client.rpc.exceeded", "",
       "Requests rejected because they exceeded limits.rpc_rate")
METRIC(CLIENT_RPC_FAILED, COUNTER, "client.rpc.failed", "",
       "Client reads and writes that failed, for example because there was no leader")
METRIC(DNS_CONFIRMED, COUNTER, "dns.confirmed", "",
       "DNS queries that waited for the local data to be confirmed as current")
METRIC(DNS_DOMAIN_QUERIES, COUNTER, "dns.domain_queries", "",
       "DNS queries for names in the Consul domain")
METRIC(DNS_DOMAIN_QUERY, SAMPLE, "dns.domain_query", "node",
       "Milliseconds to answer a query in the Consul domain, excluding waits for recursors")
METRIC(DNS_DROPPED, COUNTER, "dns.dropped", "", "DNS queries dropped without a response")
METRIC(DNS_FORMERR, COUNTER, "dns.formerr", "", "DNS responses with the code FORMERR")
METRIC(DNS_MIRROR_FAILURE_TIME, GAUGE, "dns.mirror_failure_time", "",
       "Unix time at which the DNS mirror last dropped a name whose update it could not store")
METRIC(DNS_NOERROR, COUNTER, "dns.noerror", "", "DNS responses with the code NOERROR")
METRIC(DNS_NOTIMP, COUNTER, "dns.notimp", "", "DNS responses with the code NOTIMP")
METRIC(DNS_NXDOMAIN, COUNTER, "dns.nxdomain", "", "DNS responses with the code NXDOMAIN")
METRIC(DNS_PTR_QUERIES, COUNTER, "dns.ptr_queries", "", "Reverse (PTR) DNS queries")
METRIC(DNS_PTR_QUERY, SAMPLE, "dns.ptr_query", "node",
       "Milliseconds to answer a reverse (PTR) query, excluding waits for recursors")
METRIC(DNS_QUERIES, COUNTER, "dns.queries", "", "DNS queries received")
METRIC(DNS_RECURSOR_FAILURES, COUNTER, "dns.recursor_failures", "",
       "Queries to recursors that failed or timed out")
METRIC(DNS_RECURSOR_QUERIES, COUNTER, "dns.recursor_queries", "", "Queries sent to recursors")
METRIC(DNS_RECURSOR_REFUSED, COUNTER, "dns.recursor_refused", "",
       "DNS queries not forwarded because of a full queue or a forwarding loop")
METRIC(DNS_REFUSED, COUNTER, "dns.refused", "", "DNS responses with the code REFUSED")
METRIC(DNS_SERVFAIL, COUNTER, "dns.servfail", "", "DNS responses with the code SERVFAIL")
METRIC(DNS_STALE_QUERIES, COUNTER, "dns.stale_queries", "",
       "DNS queries answered from data more than five seconds old")
METRIC(DNS_STALENESS, GAUGE, "dns.staleness", "",
       "Milliseconds by which this agent's DNS data may lag behind the leader")
METRIC(DNS_TCP_CONNECTIONS, COUNTER, "dns.tcp_connections", "", "DNS connections accepted over TCP")
METRIC(DNS_TCP_DROPPED, COUNTER, "dns.tcp_dropped", "",
       "DNS connections closed because they were idle or a new connection needed the slot")
METRIC(DNS_TCP_OPEN, GAUGE, "dns.tcp_open", "", "Open DNS connections")
METRIC(DNS_TCP_QUERIES, COUNTER, "dns.tcp_queries", "", "DNS queries over TCP")
METRIC(DNS_TCP_REFUSED, COUNTER, "dns.tcp_refused", "",
       "DNS connections refused because the client had too many open")
METRIC(DNS_TRUNCATED, COUNTER, "dns.truncated", "",
       "DNS responses with the truncation (TC) flag set")
METRIC(DNS_UDP_QUERIES, COUNTER, "dns.udp_queries", "", "DNS queries over UDP")
METRIC(DNS_UNCONFIRMED, COUNTER, "dns.unconfirmed", "",
       "DNS queries that failed because the local data could not be confirmed as current")
METRIC(EVENT_FIRE, COUNTER, "event.fire", "", "User events received")
METRIC(FSM_AUTOPILOT, SAMPLE, "fsm.autopilot", "",
       "Milliseconds to apply a change of the autopilot configuration")
METRIC(FSM_COORDINATES, SAMPLE, "fsm.coordinate.batch-update", "",
       "Milliseconds to apply a batch of network coordinates")
METRIC(FSM_DEREGISTER, SAMPLE, "fsm.deregister", "", "Milliseconds to apply a deregistration")
METRIC(FSM_KVS_CAS, SAMPLE, "fsm.kvs", "op=cas", "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_DELETE, SAMPLE, "fsm.kvs", "op=delete", "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_DELETE_CAS, SAMPLE, "fsm.kvs", "op=delete-cas",
       "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_DELETE_TREE, SAMPLE, "fsm.kvs", "op=delete-tree",
       "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_LOCK, SAMPLE, "fsm.kvs", "op=lock", "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_SET, SAMPLE, "fsm.kvs", "op=set", "Milliseconds to apply a key-value write")
METRIC(FSM_KVS_UNLOCK, SAMPLE, "fsm.kvs", "op=unlock", "Milliseconds to apply a key-value write")
METRIC(FSM_REGISTER, SAMPLE, "fsm.register", "", "Milliseconds to apply a registration")
METRIC(FSM_SESSION_CREATE, SAMPLE, "fsm.session", "op=create",
       "Milliseconds to apply the creation or destruction of a session")
METRIC(FSM_SESSION_DESTROY, SAMPLE, "fsm.session", "op=destroy",
       "Milliseconds to apply the creation or destruction of a session")
METRIC(FSM_TXN, SAMPLE, "fsm.txn", "", "Milliseconds to apply a transaction")
METRIC(HTTP_CLIENT_BYTES, GAUGE, "http.client_bytes", "",
       "Bytes of memory for the requests, responses and connections of all clients")
METRIC(HTTP_CONNECTIONS, GAUGE, "http.connections", "", "Open HTTP connections")
METRIC(GRPC_CONNECTIONS, GAUGE, "grpc.server.connections", "",
       "gRPC connections from Consul agents")
METRIC(GRPC_STREAMS, GAUGE, "grpc.server.streams", "", "Health subscriptions of Consul agents")
METRIC(KVS_APPLY, SAMPLE, "kvs.apply", "", "Milliseconds to complete a key-value write")
METRIC(LEADER_RECONCILE, SAMPLE, "leader.reconcile", "",
       "Milliseconds the leader takes to compare the member list with the catalog")
METRIC(LOOP_STALL, SAMPLE, "loop.stall", "", "Milliseconds by which the event loop was delayed")
METRIC(LOOP_STALL_MAX, GAUGE, "loop.stall_max", "",
       "Longest delay of the event loop since startup, in milliseconds")
METRIC(MEMBERS_ALIVE, GAUGE, "members.alive", "", "Members that this agent considers alive")
METRIC(MEMBERS_CLIENTS, GAUGE, "members.clients", "datacenter", "Client agents that are alive")
METRIC(MEMBERS_FAILED, GAUGE, "members.failed", "", "Members that this agent considers failed")
METRIC(MEMBERS_SERVERS, GAUGE, "members.servers", "datacenter", "Servers that are alive")
METRIC(MONITOR_CLIENTS, GAUGE, "monitor.clients", "", "Clients that are streaming the agent's log")
METRIC(PATRONI_CHANGE_OUTAGE, GAUGE, "patroni.change_outage_seconds", "",
       "Estimated time without a primary in each cluster's last change of primary")
METRIC(PATRONI_CHANGE_TIME, GAUGE, "patroni.change_time_seconds", "",
       "Unix time of each cluster's last change of primary, with its kind and cause")
METRIC(PATRONI_FENCE, GAUGE, "patroni.fence", "", "1 for each cluster, with the state of its fence")
METRIC(PATRONI_LAG, GAUGE, "patroni.lag_bytes", "",
       "Largest amount of WAL that a replica of each cluster has not received")
METRIC(PATRONI_PREDICTION, GAUGE, "patroni.prediction", "",
       "1 for each cluster, with the answers of its prediction")
METRIC(PATRONI_PRIMARY, GAUGE, "patroni.primary", "",
       "1 for the member that holds each cluster's leader lock")
METRIC(PATRONI_REPLICA_OMITTED, GAUGE, "patroni.replica_omitted_time_seconds", "",
       "For each replica that DNS omits for readers, the Unix time when it became out of date")
METRIC(PATRONI_STATUS, GAUGE, "patroni.status", "", "1 for each status that a cluster has")
METRIC(PATRONI_CLUSTERS, GAUGE, "patroni.clusters", "",
       "Patroni clusters, as counted by the leader")
METRIC(PATRONI_FORMER_PRIMARY, GAUGE, "patroni.former_primary", "",
       "Patroni clusters with a former primary that has not reported its demotion")
METRIC(PATRONI_NAME_MISMATCH, GAUGE, "patroni.name_mismatch", "",
       "Patroni clusters whose lock holder is not the only healthy primary in the catalog")
METRIC(PATRONI_NO_PRIMARY, GAUGE, "patroni.no_primary", "",
       "Patroni clusters in which nobody holds the leader lock")
METRIC(PATRONI_NO_REPLICA, GAUGE, "patroni.no_replica", "",
       "Patroni clusters that have no running replica left")
METRIC(PATRONI_PAUSED, GAUGE, "patroni.paused", "", "Patroni clusters that are paused")
METRIC(PATRONI_UNPROTECTED, GAUGE, "patroni.unprotected", "",
       "Patroni clusters whose primary's name does not follow the leader lock")
METRIC(PRIMARY_CORRECTIONS, COUNTER, "primary.corrections", "",
       "Corrections of a primary's name after asking Patroni")
METRIC(PRIMARY_FOLLOWS_LOCK, GAUGE, "primary.follows_lock", "",
       "1 while the primary's name follows the Patroni leader lock")
METRIC(PRIMARY_KEPT, GAUGE, "primary.kept", "",
       "Instances of Patroni members that stay in DNS although their node has failed")
METRIC(PRIMARY_OMITTED, GAUGE, "primary.omitted", "",
       "Instances omitted from the primary's name because another member holds the lock")
METRIC(PRIMARY_POLLS, COUNTER, "primary.polls", "", "Requests that ask Patroni who the primary is")
METRIC(NET_REPAIR_BYTES, COUNTER, "net.repair.bytes", "",
       "Bytes that repair datagrams delivered to this agent ahead of TCP")
METRIC(NET_REPAIR_LOST, COUNTER, "net.repair.lost", "",
       "Repair datagrams that were lost on their way to this agent")
METRIC(NET_REPAIR_SENT, COUNTER, "net.repair.sent", "",
       "Repair datagrams sent because a TCP connection stalled, including replies")
METRIC(RAFT_APPLIED_INDEX, GAUGE, "raft.applied_index", "",
       "Index of the last Raft log entry applied to the state")
METRIC(RAFT_APPLY, COUNTER, "raft.apply", "",
       "Commands that this server submitted to Raft as the leader")
METRIC(RAFT_COMMIT_NUM_LOGS, GAUGE, "raft.commitNumLogs", "",
       "Log entries in the last batch that the leader applied")
METRIC(RAFT_COMMIT_TIME, SAMPLE, "raft.commitTime", "",
       "Milliseconds from proposing an entry to applying it, on the leader")
METRIC(RAFT_COMMIT_INDEX, GAUGE, "raft.commit_index", "",
       "Index of the last committed Raft log entry")
METRIC(RAFT_COMPACT_LOGS, SAMPLE, "raft.compactLogs", "",
       "Milliseconds to trim the Raft log after a snapshot")
METRIC(RAFT_FSM_APPLY, SAMPLE, "raft.fsm.apply", "", "Milliseconds to apply one batch of commands")
METRIC(RAFT_FSM_BATCH, SAMPLE, "raft.fsm.batch", "", "Number of commands in each applied batch")
METRIC(RAFT_FSM_RESTORE, SAMPLE, "raft.fsm.restore", "",
       "Milliseconds to load a snapshot into the state")
METRIC(RAFT_LAST_INDEX, GAUGE, "raft.last_index", "", "Index of the last Raft log entry")
METRIC(RAFT_LEADER_DISPATCH_LOG, SAMPLE, "raft.leader.dispatchLog", "",
       "Milliseconds to sync the Raft log to disk, on the leader")
METRIC(RAFT_LEADER_DISPATCH_NUM_LOGS, GAUGE, "raft.leader.dispatchNumLogs", "",
       "Log entries in the last batch that the leader wrote")
METRIC(RAFT_LEADER_LAST_CONTACT, SAMPLE, "raft.leader.lastContact", "",
       "Milliseconds since the leader last heard from each follower")
METRIC(RAFT_PEERS, GAUGE, "raft.peers", "", "Servers in the Raft configuration")
METRIC(RAFT_RESTORE, COUNTER, "raft.restore", "", "Snapshot archives restored through this server")
METRIC(RAFT_RESTORE_USER_SNAPSHOT, SAMPLE, "raft.restoreUserSnapshot", "",
       "Milliseconds to restore a snapshot archive")
METRIC(RAFT_RPC_APPEND_ENTRIES, SAMPLE, "raft.rpc.appendEntries", "",
       "Milliseconds to process entries from the leader, excluding the disk sync")
METRIC(RAFT_RPC_HEARTBEAT, SAMPLE, "raft.rpc.processHeartbeat", "",
       "Milliseconds to process a heartbeat")
METRIC(RAFT_RPC_REQUEST_VOTE, SAMPLE, "raft.rpc.requestVote", "",
       "Milliseconds to process a vote request")
METRIC(RAFT_SNAPSHOT_CREATE, SAMPLE, "raft.snapshot.create", "",
       "Milliseconds to open a view of the state and a file for a new snapshot")
METRIC(RAFT_SNAPSHOT_PERSIST, SAMPLE, "raft.snapshot.persist", "",
       "Milliseconds to write a snapshot to disk")
METRIC(RAFT_SNAPSHOT_TAKE, SAMPLE, "raft.snapshot.takeSnapshot", "",
       "Milliseconds from starting a snapshot until the Raft log is trimmed")
METRIC(RAFT_STATE_CANDIDATE, COUNTER, "raft.state.candidate", "",
       "Times that this server became a candidate")
METRIC(RAFT_STATE_FOLLOWER, COUNTER, "raft.state.follower", "",
       "Times that this server became a follower")
METRIC(RAFT_STATE_LEADER, COUNTER, "raft.state.leader", "",
       "Times that this server became the leader")
METRIC(RAFT_TERM, GAUGE, "raft.term", "", "Current Raft term")
METRIC(RAFT_TIME_WITHOUT_LEADER, COUNTER, "raft.time_without_leader", "",
       "Milliseconds during which this server knew of no leader, counting at most 600 ms for "
       "each time that its process was paused")
METRIC(RAFT_HEARTBEAT_TIMEOUT, COUNTER, "raft.transition.heartbeat_timeout", "",
       "Times that this server timed out waiting for the leader's heartbeat")
METRIC(RAFT_UNPLANNED_ELECTIONS, COUNTER, "raft.unplanned_elections", "",
       "Times that this server became the leader without a handover")
METRIC(RAFT_VERIFY_LEADER, COUNTER, "raft.verify_leader", "",
       "Times that this server confirmed its leadership with a quorum for consistent reads")
METRIC(RPC_CONSISTENT_READ, SAMPLE, "rpc.consistentRead", "",
       "Milliseconds that a consistent read waited for leadership to be confirmed")
METRIC(RPC_QUERIES_BLOCKING, GAUGE, "rpc.queries_blocking", "",
       "Blocking queries that are currently waiting")
METRIC(RPC_QUERY, COUNTER, "rpc.query", "", "Read requests")
METRIC(RPC_RATE_LIMIT_EXCEEDED, COUNTER, "rpc.rate_limit.exceeded", "",
       "Requests that exceeded limits.request_limits")
METRIC(RPC_REQUEST, COUNTER, "rpc.request", "", "Write requests")
METRIC(RPC_REQUEST_ERROR, COUNTER, "rpc.request_error", "",
       "Reads and writes that failed, for example because there was no leader")
METRIC(RUNTIME_ALLOC_BYTES, GAUGE, "runtime.alloc_bytes", "", "Bytes allocated on the heap")
METRIC(RUNTIME_CPU_SECONDS, GAUGE, "runtime.cpu_seconds", "",
       "CPU time used since startup, in seconds")
METRIC(RUNTIME_NUM_THREADS, GAUGE, "runtime.num_threads", "", "Number of threads")
METRIC(RUNTIME_OPEN_FILES, GAUGE, "runtime.open_files", "", "Open file descriptors")
METRIC(RUNTIME_RSS_BYTES, GAUGE, "runtime.rss_bytes", "", "Resident memory, in bytes")
METRIC(RUNTIME_SYS_BYTES, GAUGE, "runtime.sys_bytes", "",
       "Bytes of heap obtained from the operating system")
METRIC(SERF_MEMBER_FAILED, COUNTER, "serf.member.failed", "",
       "Times that this agent saw a member fail")
METRIC(SERF_MEMBER_FLAP, COUNTER, "serf.member.flap", "",
       "Times that this agent saw a member fail and return within a minute")
METRIC(SERF_MEMBER_JOIN, COUNTER, "serf.member.join", "",
       "Times that this agent saw a member join or return")
METRIC(SERF_MEMBER_LEFT, COUNTER, "serf.member.left", "",
       "Times that this agent saw a member leave")
METRIC(SESSION_APPLY, SAMPLE, "session.apply", "", "Milliseconds to create or destroy a session")
METRIC(SESSION_RENEW, SAMPLE, "session.renew", "", "Milliseconds to renew a session")
METRIC(SESSION_TTL_ACTIVE, GAUGE, "session_ttl.active", "",
       "Sessions whose TTL this server tracks as the leader")
METRIC(SESSION_TTL_INVALIDATE, SAMPLE, "session_ttl.invalidate", "",
       "Milliseconds to invalidate a session whose TTL expired")
METRIC(STATE_BYTES, GAUGE, "state.bytes", "", "Bytes used by the state in memory")
METRIC(STATE_DISK_FREE, GAUGE, "state.disk_free_bytes", "",
       "Free bytes on the disk that holds the state")
METRIC(STATE_DISK_RESERVE, GAUGE, "state.disk_reserve_bytes", "",
       "Free bytes below which a leader refuses writes that add data")
METRIC(STATE_BYTES_MAX, GAUGE, "state.bytes_max", "", "Size limit of the state, in bytes")
METRIC(STATE_LOGICAL_BYTES, GAUGE, "state.logical_bytes", "",
       "Bytes that count against the size limit of the state")
METRIC(SERVER_IS_LEADER, GAUGE, "server.isLeader", "", "1 on the Raft leader, 0 on other servers")
METRIC(SERVER_FEATURE_LEVEL, GAUGE, "server.feature_level", "",
       "The servers' feature level; servers can be downgraded in place until it rises")
METRIC(SERVER_FIT, GAUGE, "server.fit", "", "1 while this server has a leader and is up to date")
METRIC(STATE_KV_ENTRIES, GAUGE, "state.kv_entries", "datacenter", "Stored keys")
METRIC(STATE_NODES, GAUGE, "state.nodes", "datacenter", "Nodes in the catalog")
METRIC(STATE_SERVICES, GAUGE, "state.services", "datacenter", "Service names in the catalog")
METRIC(STATE_SERVICE_INSTANCES, GAUGE, "state.service_instances", "datacenter",
       "Instances in the catalog")
METRIC(STATE_DAMAGE, GAUGE, "state.damage", "",
       "1 for an hour after this server has found a damaged snapshot or Raft log")
METRIC(STATE_MISMATCH, GAUGE, "state.mismatch", "",
       "1 for an hour after this server's state has differed from that of other servers")
METRIC(STATE_FULL, GAUGE, "state.full", "",
       "1 while committed writes cannot be applied because the state has no space")
METRIC(STATE_SNAPSHOT_WAITING_BYTES, GAUGE, "state.snapshot_waiting_bytes", "",
       "Size in bytes of a snapshot that cannot be loaded for lack of space, or 0")
METRIC(TXN_APPLY, SAMPLE, "txn.apply", "", "Milliseconds to complete a transaction that writes")
METRIC(TXN_READ, SAMPLE, "txn.read", "", "Milliseconds to complete a read-only transaction")
METRIC(WAL_BYTES, GAUGE, "wal.bytes", "", "Size of the Raft log on disk, in bytes")
METRIC(WAL_FSYNC, SAMPLE, "wal.fsync", "", "Milliseconds to sync the Raft log to disk")
METRIC(WAL_FSYNC_MAX, GAUGE, "wal.fsync_max", "",
       "Longest sync of the Raft log since startup, in milliseconds")
METRIC(WAL_FSYNC_MEAN, GAUGE, "wal.fsync_mean", "",
       "Sync time of the Raft log over the last minute, in milliseconds, or 0 if it is unknown")
METRIC(WAL_FULL, GAUGE, "wal.full", "", "1 while the disk that holds the Raft log is full")
METRIC(WAL_PENDING_BYTES, GAUGE, "wal.pending_bytes", "",
       "Bytes queued for the Raft log that are not yet on disk")
