# Prometheus alert rules. They require the job name "proconsul" and the setting
# telemetry.disable_hostname; see monitoring.md. The annotation "page" leads to the remedy. The
# packages install those pages below /usr/share/doc/proconsul. In a summary's command, reReplaceAll
# escapes the scope for the shell.
groups:
  - name: proconsul
    interval: 15s # With the default of 1m, the rules would miss short outages.
    rules:
      - alert: ProconsulDown
        expr: up{job="proconsul"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot reach {{ $labels.instance }}."
          page: docs/runbooks/agent-down.md
      - alert: ProconsulAllServersDown
        expr: absent(consul_raft_term{job="proconsul"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot reach any server. If they are down, no cluster can fail over, and each primary is read-only unless its cluster has failsafe_mode or is paused."
          page: docs/runbooks/no-leader.md
      - alert: ProconsulNoLeaderMetrics
        expr: absent(consul_patroni_clusters{job="proconsul"}) and on (job) consul_raft_term
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No server reports the leader's metrics, so the alerts for Patroni cannot fire. There is no leader, or Prometheus does not reach it."
          page: docs/runbooks/no-leader.md
      - alert: ProconsulNoLeader
        expr: increase(consul_raft_time_without_leader[1m]) > 5000
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} had no leader for more than 5 s of the last minute. If this lasts, each primary becomes read-only unless its cluster has failsafe_mode or is paused."
          page: docs/runbooks/no-leader.md
      # The range bridges a change of the Raft leader, during which no server reports the series.
      - alert: ProconsulPatroniFailover
        expr: time() - max by (job, scope) (max_over_time(consul_patroni_change_time_seconds{kind="failover"}[15m])) < 900
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} had an unplanned failover. Run `proconsul explain {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/failover.md
      # A planned restart of Patroni has another cause, and one of PostgreSQL is no change at all.
      - alert: ProconsulPatroniRestart
        expr: time() - max by (job, scope) (max_over_time(consul_patroni_change_time_seconds{kind="restart", cause="primary-demoted"}[15m])) < 900
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} had its primary demoted and promoted again. Run `proconsul explain {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/primary-restarted.md
      - alert: ProconsulPatroniFormerPrimary
        expr: max by (job, scope) (consul_patroni_status{status="former-primary"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has a former primary that may still accept writes. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/former-primary.md
      - alert: ProconsulPatroniNoPrimary
        expr: max by (job, scope) (consul_patroni_status{status="no-primary"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no primary that holds the lock. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/no-primary.md
      # This rule covers every fault of the primary's name. The next two add its cause.
      - alert: ProconsulPatroniNameMismatch
        expr: max by (job, scope) (consul_patroni_status{status=~"wrong-name|shared-name|not-in-dns|stale-claim"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has a missing or wrong primary in DNS. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}` for the cause.'
          page: docs/runbooks/name-missing.md
      - alert: ProconsulPatroniWrongName
        expr: max by (job, scope) (consul_patroni_status{status=~"wrong-name|shared-name"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has a DNS name that disagrees with its leader lock. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/wrong-name.md
      - alert: ProconsulPatroniPrimaryDown
        expr: max by (job, scope) (consul_patroni_status{status="not-in-dns"}) and on (job, scope) consul_patroni_prediction{commits!="yes"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has no primary in DNS, and the lock''s holder may be down. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/no-commits.md
      - alert: ProconsulPatroniUnprotected
        expr: max by (job, scope) (consul_patroni_status{status="unprotected"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has a DNS name that can lead to a former primary. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/reference/patroni-status.md#unprotected-clusters
      - alert: ProconsulPatroniDuplicateMember
        expr: max by (job, scope) (consul_patroni_status{status="duplicate-member"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has two members with the same name. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/reference/doctor.md#patroni-duplicate-member
      - alert: ProconsulPatroniNoCommits
        expr: max by (job, scope) (consul_patroni_status{status="no-commits", severity="critical"})
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.scope }} does not commit. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/no-commits.md
      - alert: ProconsulPatroniNoReplica
        expr: max by (job, scope) (consul_patroni_status{status="no-replica"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} would not fail over. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/no-replica.md
      - alert: ProconsulPatroniLossyFailover
        expr: max by (job, scope) (consul_patroni_status{status="lossy-failover"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} would lose commits in a failover. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/no-replica.md
      - alert: ProconsulPatroniSharedSystemId
        expr: max by (job, scope) (consul_patroni_status{status="shared-system-id"})
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} has a primary beside another copy of its database. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/shared-system-id.md
      - alert: ProconsulPatroniDegraded
        expr: max by (job, scope) (consul_patroni_status{status=~"degraded|bare-cname|other-cluster"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} is degraded. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/replica-down.md
      # The second half covers a cluster that has lost its fence within the last day.
      - alert: ProconsulPatroniUnfenced
        expr: >-
          max by (job, scope) (consul_patroni_status{status="unfenced"})
          or max by (job, scope) (consul_patroni_fence{state=~"no-failsafe|malformed|other-owner|withdrawn|no-record"})
          and on (job, scope) max_over_time(consul_patroni_fence{state="fenced"}[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.scope }} is not fully fenced. Run `proconsul status {{ reReplaceAll `[^\w./-]` `\$0` $labels.scope }}`.'
          page: docs/runbooks/fence.md
      - alert: ProconsulPatroniPaused
        expr: max by (job, scope) (consul_patroni_status{status="paused"})
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has been paused for more than a day, and would not fail over. Run patronictl resume."
          page: docs/runbooks/paused.md
      # A server that is cut off reports 0 too, although it knows nothing about the others.
      - alert: ProconsulNoServerToSpare
        expr: consul_autopilot_failure_tolerance < 1 and consul_server_isLeader == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "One more server failure would lose quorum."
          page: docs/runbooks/server-down.md
      - alert: ProconsulServerUnhealthy
        expr: consul_autopilot_healthy == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A server is unreachable or has fallen behind. Run `proconsul doctor`."
          page: docs/runbooks/server-down.md
      - alert: ProconsulElections
        expr: sum by (job) (increase(consul_raft_unplanned_elections[15m])) > 3.5
        labels: {severity: warning}
        annotations:
          summary: "There were more than three unplanned elections in 15 minutes. Check the servers' disks and network."
          page: docs/runbooks/slow-servers.md
      - alert: ProconsulMemberFailed
        expr: max by (job) (consul_members_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} hosts have failed. List them with `proconsul members -status=failed`."
          page: docs/runbooks/host-unreachable.md
      - alert: ProconsulSlowDisk
        expr: consul_wal_fsync_mean > 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanize }} ms to sync its log to disk."
          page: docs/runbooks/slow-servers.md
      - alert: ProconsulDiskFilling
        expr: consul_state_disk_free_bytes < 4 * consul_state_disk_reserve_bytes or consul_wal_full == 1 or consul_state_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is running out of space in its data_dir."
          page: docs/runbooks/disk-full.md
      - alert: ProconsulStateLarge
        expr: consul_state_logical_bytes / consul_state_bytes_max > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The data on {{ $labels.instance }} has reached half of limits.state_max_size."
          page: docs/runbooks/disk-full.md
      - alert: ProconsulStateMismatch
        expr: consul_state_mismatch == 1
        labels: {severity: critical}
        annotations:
          summary: "The data on {{ $labels.instance }} has differed from that of other servers."
          page: docs/how-to/recovery.md#damaged-data
      - alert: ProconsulDamage
        expr: consul_state_damage == 1 or time() - consul_dns_mirror_failure_time < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file, or could not store an update for DNS."
          page: docs/how-to/recovery.md#damaged-data
      - alert: ProconsulStaleDNS
        expr: consul_dns_staleness > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is serving old DNS data and may return a former primary."
          page: docs/runbooks/no-server.md
      - alert: ProconsulCertificate
        expr: consul_agent_tls_faults > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate that is invalid, cannot be renewed, or expires soon."
          page: docs/runbooks/certificate.md
      - alert: ProconsulCertificate
        expr: consul_agent_tls_critical > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a certificate that is invalid, or is about to expire. Run `proconsul doctor`."
          page: docs/runbooks/certificate.md
      - alert: ProconsulBackupOverdue
        expr: consul_backup_age > 2 * consul_backup_interval
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has saved no backup for {{ $value | humanizeDuration }}."
          page: docs/runbooks/backup-failed.md
      - alert: ProconsulDatacenterUnreachable
        expr: consul_wan_datacenter_reachable == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach datacenter {{ $labels.datacenter }}."
          page: docs/how-to/standby-datacenter.md#when-the-link-fails
      - alert: ProconsulAclReplicationStopped
        expr: consul_acl_replication_stopped > 0
        labels: {severity: critical}
        annotations:
          summary: "ACL replication has stopped on {{ $labels.instance }}, because the primary datacenter was rebuilt, restored or migrated. Revoked tokens keep working."
          page: docs/how-to/acl-replication.md#resume-replication
      - alert: ProconsulAclReplicationFailing
        expr: consul_acl_replication_healthy == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot copy the ACLs of the primary datacenter."
          page: docs/how-to/acl-replication.md#replication-fails
