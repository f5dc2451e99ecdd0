/* The table of built-in metrics, sorted by name. Each row is METRIC(number, kind, name, label,
 * help). metrics.h builds an enum from the table, metrics.c builds the registry, and
 * tests/check_docs.py builds the table in docs/reference/metrics.md.
 *
 * `name` excludes the prefix, and is Consul's name if Consul has an equivalent metric. `label` is
 * "" for no label, "node" for this server's name, or a pair such as "op=set". Samples are in
 * milliseconds unless the help text says otherwise. */

METRIC(AGENT_TLS_CERT_EXPIRY, GAUGE, "agent.tls.cert.expiry", "",
       "Seconds until this agent's certificate, or its authority, expires")
METRIC(AGENT_TLS_FAULTS, GAUGE, "agent.tls.faults", "",
       "Certificates that are missing, have a wrong name, or end within 30 days")
METRIC(AUTOPILOT_FAILURE_TOLERANCE, GAUGE, "autopilot.failure_tolerance", "",
       "Servers that may be lost without losing the quorum")
METRIC(AUTOPILOT_HEALTHY, GAUGE, "autopilot.healthy", "",
       "1 when all servers are healthy, on the leader")
METRIC(CATALOG_DEREGISTER, SAMPLE, "catalog.deregister", "",
       "Milliseconds of catalog deregistrations through the log")
METRIC(CATALOG_REGISTER, SAMPLE, "catalog.register", "",
       "Milliseconds of catalog registrations through the log")
METRIC(CLIENT_RPC, COUNTER, "client.rpc", "",
       "Reads and writes that this server's clients asked for")
METRIC(CLIENT_RPC_EXCEEDED, COUNTER, "client.rpc.exceeded", "",
       "Requests refused for limits.rpc_rate")
METRIC(CLIENT_RPC_FAILED, COUNTER, "client.rpc.failed", "",
       "Of these, those that failed (no leader, refused)")
METRIC(DNS_CONFIRMED, COUNTER, "dns.confirmed", "",
       "DNS queries that waited for a confirmation of the state")
METRIC(DNS_DOMAIN_QUERIES, COUNTER, "dns.domain_queries", "", "DNS queries for names of the domain")
METRIC(DNS_DOMAIN_QUERY, SAMPLE, "dns.domain_query", "node",
       "Milliseconds from receiving queries for names of the domain to answering them, without "
       "waits for recursors")
METRIC(DNS_DROPPED, COUNTER, "dns.dropped", "", "DNS queries that got no answer")
METRIC(DNS_FORMERR, COUNTER, "dns.formerr", "", "DNS answers FORMERR")
METRIC(DNS_NOERROR, COUNTER, "dns.noerror", "", "DNS answers NOERROR")
METRIC(DNS_NOTIMP, COUNTER, "dns.notimp", "", "DNS answers NOTIMP")
METRIC(DNS_NXDOMAIN, COUNTER, "dns.nxdomain", "", "DNS answers NXDOMAIN")
METRIC(DNS_PTR_QUERIES, COUNTER, "dns.ptr_queries", "", "DNS queries for addresses")
METRIC(DNS_PTR_QUERY, SAMPLE, "dns.ptr_query", "node", "The same of queries for addresses")
METRIC(DNS_QUERIES, COUNTER, "dns.queries", "", "DNS queries received")
METRIC(DNS_RECURSOR_FAILURES, COUNTER, "dns.recursor_failures", "",
       "Questions that recursors failed or left unanswered")
METRIC(DNS_RECURSOR_QUERIES, COUNTER, "dns.recursor_queries", "", "Questions to recursors")
METRIC(DNS_RECURSOR_REFUSED, COUNTER, "dns.recursor_refused", "",
       "DNS queries not forwarded for want of room, or as loops")
METRIC(DNS_REFUSED, COUNTER, "dns.refused", "", "DNS answers REFUSED")
METRIC(DNS_SERVFAIL, COUNTER, "dns.servfail", "", "DNS answers SERVFAIL")
METRIC(DNS_STALE_QUERIES, COUNTER, "dns.stale_queries", "",
       "DNS queries answered from a state older than five seconds")
METRIC(DNS_STALENESS, GAUGE, "dns.staleness", "",
       "Milliseconds by which DNS answers may be older than the cluster")
METRIC(DNS_TCP_CONNECTIONS, COUNTER, "dns.tcp_connections", "", "DNS connections accepted")
METRIC(DNS_TCP_DROPPED, COUNTER, "dns.tcp_dropped", "",
       "DNS connections closed as idle or to make room")
METRIC(DNS_TCP_OPEN, GAUGE, "dns.tcp_open", "", "Open DNS connections")
METRIC(DNS_TCP_QUERIES, COUNTER, "dns.tcp_queries", "", "DNS queries over TCP")
METRIC(DNS_TCP_REFUSED, COUNTER, "dns.tcp_refused", "", "DNS connections above a client's limit")
METRIC(DNS_TRUNCATED, COUNTER, "dns.truncated", "", "DNS answers with TC")
METRIC(DNS_UDP_QUERIES, COUNTER, "dns.udp_queries", "", "DNS queries over UDP")
METRIC(DNS_UNCONFIRMED, COUNTER, "dns.unconfirmed", "", "DNS queries that failed for want of one")
METRIC(EVENT_FIRE, COUNTER, "event.fire", "", "User events received")
METRIC(FSM_AUTOPILOT, SAMPLE, "fsm.autopilot", "",
       "Milliseconds to apply a configuration of autopilot")
METRIC(FSM_COORDINATES, SAMPLE, "fsm.coordinate.batch-update", "",
       "Milliseconds to apply coordinates")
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
       "Milliseconds to apply a session's beginning or end")
METRIC(FSM_SESSION_DESTROY, SAMPLE, "fsm.session", "op=destroy",
       "Milliseconds to apply a session's beginning or end")
METRIC(FSM_TXN, SAMPLE, "fsm.txn", "", "Milliseconds to apply a transaction")
METRIC(HTTP_CONNECTIONS, GAUGE, "http.connections", "", "Open HTTP connections")
METRIC(HTTP_PARKED, GAUGE, "http.parked", "", "Blocking queries that wait")
METRIC(KVS_APPLY, SAMPLE, "kvs.apply", "", "Milliseconds of key-value writes through the log")
METRIC(LEADER_RECONCILE, SAMPLE, "leader.reconcile", "",
       "Milliseconds of the leader's comparisons of members and catalog")
METRIC(LOOP_STALL, SAMPLE, "loop.stall", "", "Milliseconds by which the event loop came late")
METRIC(LOOP_STALL_MAX, GAUGE, "loop.stall_max", "",
       "Longest stall of the event loop since the start, milliseconds")
METRIC(MEMBERS_ALIVE, GAUGE, "members.alive", "", "Members seen alive")
METRIC(MEMBERS_FAILED, GAUGE, "members.failed", "", "Members seen failed")
METRIC(MONITOR_CLIENTS, GAUGE, "monitor.clients", "", "Clients that follow the log")
METRIC(RAFT_APPLIED_INDEX, GAUGE, "raft.applied_index", "", "Raft applied index")
METRIC(RAFT_APPLY, COUNTER, "raft.apply", "", "Commands given to Raft by this leader")
METRIC(RAFT_COMMIT_NUM_LOGS, GAUGE, "raft.commitNumLogs", "",
       "Log entries that the leader applied together last")
METRIC(RAFT_COMMIT_TIME, SAMPLE, "raft.commitTime", "",
       "Milliseconds from proposal to application on the leader")
METRIC(RAFT_COMMIT_INDEX, GAUGE, "raft.commit_index", "", "Raft commit index")
METRIC(RAFT_COMPACT_LOGS, SAMPLE, "raft.compactLogs", "",
       "Milliseconds to trim the log behind a snapshot")
METRIC(RAFT_FSM_APPLY, SAMPLE, "raft.fsm.apply", "", "Milliseconds to apply one batch of commands")
METRIC(RAFT_FSM_BATCH, SAMPLE, "raft.fsm.batch", "", "Commands in one applied batch")
METRIC(RAFT_FSM_RESTORE, SAMPLE, "raft.fsm.restore", "",
       "Milliseconds to make a snapshot the state")
METRIC(RAFT_LAST_INDEX, GAUGE, "raft.last_index", "", "Index of the last log entry")
METRIC(RAFT_LEADER_DISPATCH_LOG, SAMPLE, "raft.leader.dispatchLog", "",
       "Milliseconds of the syncs of the log, on the leader")
METRIC(RAFT_LEADER_DISPATCH_NUM_LOGS, GAUGE, "raft.leader.dispatchNumLogs", "",
       "Log entries that the leader wrote together last")
METRIC(RAFT_LEADER_LAST_CONTACT, SAMPLE, "raft.leader.lastContact", "",
       "Milliseconds since the leader heard from each follower")
METRIC(RAFT_PEERS, GAUGE, "raft.peers", "", "Servers in the Raft configuration")
METRIC(RAFT_RESTORE, COUNTER, "raft.restore", "", "Archives restored through this server")
METRIC(RAFT_RESTORE_USER_SNAPSHOT, SAMPLE, "raft.restoreUserSnapshot", "",
       "Milliseconds of these restores")
METRIC(RAFT_RPC_APPEND_ENTRIES, SAMPLE, "raft.rpc.appendEntries", "",
       "Milliseconds to take in entries from the leader, without the sync")
METRIC(RAFT_RPC_HEARTBEAT, SAMPLE, "raft.rpc.processHeartbeat", "",
       "Milliseconds to take in a heartbeat")
METRIC(RAFT_RPC_REQUEST_VOTE, SAMPLE, "raft.rpc.requestVote", "",
       "Milliseconds to take in a request for a vote")
METRIC(RAFT_SNAPSHOT_CREATE, SAMPLE, "raft.snapshot.create", "",
       "Milliseconds to begin a snapshot: a view of the state, a file")
METRIC(RAFT_SNAPSHOT_PERSIST, SAMPLE, "raft.snapshot.persist", "",
       "Milliseconds to write a snapshot to disk")
METRIC(RAFT_SNAPSHOT_TAKE, SAMPLE, "raft.snapshot.takeSnapshot", "",
       "Milliseconds from the beginning of a snapshot until the log is trimmed")
METRIC(RAFT_STATE_CANDIDATE, COUNTER, "raft.state.candidate", "",
       "Times that this server became a candidate")
METRIC(RAFT_STATE_FOLLOWER, COUNTER, "raft.state.follower", "",
       "Times that this server became a follower")
METRIC(RAFT_STATE_LEADER, COUNTER, "raft.state.leader", "",
       "Times that this server became the leader")
METRIC(RAFT_TERM, GAUGE, "raft.term", "", "Raft term")
METRIC(RAFT_TIME_WITHOUT_LEADER, COUNTER, "raft.time_without_leader", "",
       "Milliseconds during which no leader was known")
METRIC(RAFT_HEARTBEAT_TIMEOUT, COUNTER, "raft.transition.heartbeat_timeout", "",
       "Times that this server gave the leader up")
METRIC(RAFT_VERIFY_LEADER, COUNTER, "raft.verify_leader", "",
       "Times that a leader had a quorum confirm it, for consistent reads")
METRIC(RPC_CONSISTENT_READ, SAMPLE, "rpc.consistentRead", "",
       "Milliseconds that consistent reads waited for that")
METRIC(RPC_QUERIES_BLOCKING, GAUGE, "rpc.queries_blocking", "", "Blocking queries that wait")
METRIC(RPC_QUERY, COUNTER, "rpc.query", "", "Reads")
METRIC(RPC_RATE_LIMIT_EXCEEDED, COUNTER, "rpc.rate_limit.exceeded", "",
       "Requests beyond limits.request_limits")
METRIC(RPC_REQUEST, COUNTER, "rpc.request", "", "Writes")
METRIC(RPC_REQUEST_ERROR, COUNTER, "rpc.request_error", "",
       "Reads and writes that failed (no leader, refused)")
METRIC(RUNTIME_ALLOC_BYTES, GAUGE, "runtime.alloc_bytes", "", "Bytes allocated on the heap")
METRIC(RUNTIME_CPU_SECONDS, GAUGE, "runtime.cpu_seconds", "",
       "Processor time used since the start, seconds")
METRIC(RUNTIME_NUM_THREADS, GAUGE, "runtime.num_threads", "", "Threads")
METRIC(RUNTIME_OPEN_FILES, GAUGE, "runtime.open_files", "", "Open file descriptors")
METRIC(RUNTIME_RSS_BYTES, GAUGE, "runtime.rss_bytes", "", "Resident memory, bytes")
METRIC(RUNTIME_SYS_BYTES, GAUGE, "runtime.sys_bytes", "", "Bytes of heap obtained from the system")
METRIC(SERF_MEMBER_FAILED, COUNTER, "serf.member.failed", "", "Members that this server saw fail")
METRIC(SERF_MEMBER_FLAP, COUNTER, "serf.member.flap", "",
       "Members that this server saw fail and come back within a minute")
METRIC(SERF_MEMBER_JOIN, COUNTER, "serf.member.join", "",
       "Members that this server saw appear or come back")
METRIC(SERF_MEMBER_LEFT, COUNTER, "serf.member.left", "", "Members that this server saw leave")
METRIC(SESSION_APPLY, SAMPLE, "session.apply", "",
       "Milliseconds of session creations and destructions")
METRIC(SESSION_RENEW, SAMPLE, "session.renew", "", "Milliseconds of session renewals")
METRIC(SESSION_TTL_ACTIVE, GAUGE, "session_ttl.active", "",
       "Sessions whose TTL this leader watches")
METRIC(SESSION_TTL_INVALIDATE, SAMPLE, "session_ttl.invalidate", "",
       "Milliseconds to end sessions whose TTL was over")
METRIC(STATE_BYTES, GAUGE, "state.bytes", "", "Bytes used by the state on disk")
METRIC(STATE_DISK_FREE, GAUGE, "state.disk_free_bytes", "", "Bytes left on the disk of the state")
METRIC(STATE_BYTES_MAX, GAUGE, "state.bytes_max", "", "Bytes that the state may use on disk")
METRIC(STATE_FULL, GAUGE, "state.full", "", "1 while committed writes wait for space for the state")
METRIC(STATE_SNAPSHOT_WAITING, GAUGE, "state.snapshot_waiting", "",
       "Bytes of a snapshot that waits for space to become the state, 0: none")
METRIC(TXN_APPLY, SAMPLE, "txn.apply", "", "Milliseconds of transactions that write")
METRIC(TXN_READ, SAMPLE, "txn.read", "", "Milliseconds of transactions that only read")
METRIC(WAL_BYTES, GAUGE, "wal.bytes", "", "Bytes of the log on disk")
METRIC(WAL_FSYNC, SAMPLE, "wal.fsync", "", "Milliseconds of the syncs of the log")
METRIC(WAL_FSYNC_MAX, GAUGE, "wal.fsync_max", "",
       "Longest sync of the log since the start, milliseconds")
METRIC(WAL_FULL, GAUGE, "wal.full", "", "1 while the disk of the log is full")
METRIC(WAL_PENDING_BYTES, GAUGE, "wal.pending_bytes", "",
       "Bytes queued for the log and not yet durable")
