# Alert rules for Prometheus. They expect the settings of metrics.md: the job "proconsul", and disable_hostname.
groups:
  - name: proconsul
    rules:
      - alert: ProconsulDown
        expr: up{job="proconsul"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          page: docs/how-to/servers.md#dead-servers
      - alert: ProconsulNoLeader
        expr: increase(consul_raft_time_without_leader[1m]) > 5000
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} had no leader for 5 s of the last minute. Without one, Patroni demotes its primaries."
          page: docs/how-to/servers.md#a-majority-is-lost-for-good
      - alert: ProconsulNoServerToSpare
        expr: consul_autopilot_failure_tolerance < 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "If one more server fails, the majority is lost."
          page: docs/how-to/servers.md#adding-a-server
      - alert: ProconsulServerUnhealthy
        expr: consul_autopilot_healthy == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A server is away or behind. /v1/operator/autopilot/health says which."
          page: docs/how-to/servers.md#what-to-look-at
      - alert: ProconsulElections
        expr: max by (job) (changes(consul_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The servers elect again and again. Look at their disks and their network."
          page: docs/reference/metrics.md#what-to-watch
      - alert: ProconsulMemberFailed
        expr: max by (job) (consul_members_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} hosts have failed. `proconsul members -status=failed` names them."
          page: docs/how-to/servers.md#who-is-alive
      - alert: ProconsulSlowDisk
        expr: rate(consul_wal_fsync_sum[5m]) / rate(consul_wal_fsync_count[5m]) > 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanize }} ms to sync its log."
          page: docs/reference/metrics.md#what-to-watch
      - alert: ProconsulDiskFilling
        expr: consul_state_disk_free_bytes < 256 * 2^20 or consul_wal_full == 1 or consul_state_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs out of space in its data_dir."
          page: docs/how-to/servers.md#full-disks
      - alert: ProconsulStateLarge
        expr: consul_state_bytes / consul_state_bytes_max > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used half of limits.state_max_size."
          page: docs/how-to/servers.md#full-disks
      - alert: ProconsulStaleDNS
        expr: consul_dns_staleness > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} answers DNS from an old state, and may name a former primary."
          page: docs/reference/dns.md#how-old-an-answer-may-be
      - alert: ProconsulCertificate
        expr: consul_agent_tls_faults > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate that is wrong, or ends within 30 days."
          page: docs/how-to/security.md
