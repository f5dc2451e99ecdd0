# Builds docs/ as web pages in build/manual. Needs mkdocs-material and python3-markdown-it.
#   mkdocs build -f server/package/manual/mkdocs.yml
site_name: Proconsul manual
docs_dir: ../../../docs
site_dir: ../../../build/manual
strict: true
use_directory_urls: false # The links also work without a web server.
hooks: [hooks.py]
markdown_extensions: [attr_list]
extra_css: [manual.css]

theme:
  name: material
  custom_dir: theme
  font: false # The theme would load its fonts from Google.
  features: [content.code.copy, navigation.footer]

plugins:
  - search:
      # A search for state_max_size also finds limits.state_max_size.
      separator: '[\s\-.,:;/=?()\[\]{}"]+'

nav:
  - Overview: README.md
  - Try it: tutorial/demo.md
  - Deploy: how-to/deploy.md
  - Connect applications: how-to/applications.md
  - Handle an incident: how-to/troubleshooting.md
  - Runbooks:
      - runbooks/former-primary.md
      - runbooks/failover.md
      - runbooks/primary-restarted.md
      - runbooks/no-primary.md
      - runbooks/no-commits.md
      - runbooks/no-replica.md
      - runbooks/paused.md
      - runbooks/replica-down.md
      - runbooks/replica-late.md
      - runbooks/patroni-denied.md
      - runbooks/name-missing.md
      - runbooks/wrong-name.md
      - runbooks/resolver.md
      - runbooks/old-connections.md
      - runbooks/restore-key.md
      - runbooks/no-leader.md
      - runbooks/majority-lost.md
      - runbooks/server-down.md
      - runbooks/disk-full.md
      - runbooks/backup-failed.md
      - runbooks/slow-servers.md
      - runbooks/certificate.md
      - runbooks/agent-down.md
      - runbooks/no-server.md
      - runbooks/host-unreachable.md
      - runbooks/agent-token.md
  - Upgrade: how-to/upgrade.md
  - Tutorials:
      - tutorial/getting-started.md
      - tutorial/patroni.md
  - Set up:
      - how-to/install.md
      - how-to/by-hand.md
      - how-to/patroni-settings.md
      - how-to/systemd.md
      - how-to/container.md
      - how-to/cloud.md
      - how-to/ansible.md
      - how-to/dns-forwarding.md
      - how-to/security.md
      - how-to/certificates.md
      - how-to/standby-datacenter.md
      - how-to/acl-replication.md
  - Operate:
      - how-to/monitoring.md
      - how-to/web-ui.md
      - how-to/explain-failover.md
      - how-to/trace-name.md
      - how-to/early-failover.md
      - how-to/fencing.md
      - how-to/maintenance.md
      - how-to/servers.md
      - how-to/backup.md
      - how-to/recovery.md
  - Migrate:
      - how-to/migration.md
      - how-to/migrate-datacenters.md
      - how-to/from-etcd.md
  - Reference:
      - reference/guarantees.md
      - reference/configuration.md
      - reference/commands.md
      - reference/status.md
      - reference/doctor.md
      - reference/messages.md
      - reference/metrics.md
      - reference/limits.md
      - reference/site.md
      - reference/primary-name.md
      - reference/readers.md
      - reference/failure-detection.md
      - reference/early-failover.md
      - reference/patroni-status.md
      - reference/journal.md
      - reference/diagnostic-api.md
      - reference/cluster.md
      - reference/agent.md
      - reference/dns.md
      - reference/prepared-queries.md
      - reference/datacenters.md
      - reference/acl-replication.md
      - reference/streaming.md
      - reference/compatibility.md
      - reference/threat-model.md
      - reference/stability.md
      - reference/changes.md
      - reference/glossary.md
  - Internals:
      - internals/architecture.md
      - internals/contributing.md
      - internals/testing.md
      - internals/simulator.md
      - internals/swarm.md
      - internals/chaos.md
      - internals/performance.md
      - internals/releasing.md
      - internals/feature-level.md
      - internals/primary-name.md
      - internals/change-feed.md
      - internals/replica-levels.md
      - internals/diagnostics.md
      - internals/early-failover.md
      - internals/limits.md
      - internals/attacks.md
      - internals/differences.md
      - internals/prepared-queries.md
      - internals/streaming.md
      - internals/gossip.md
      - internals/federation.md
      - internals/migration.md
      - internals/packet-loss.md
      - internals/wal-format.md
      - internals/snapshot-format.md
