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

# The pages in internals/ are built too, because other pages link to them.
nav:
  - Overview: README.md
  - Start:
      - concepts.md
      - tutorial/getting-started.md
      - faq.md
  - Set up a site:
      - how-to/install.md
      - tutorial/patroni.md
      - how-to/patroni-settings.md
      - how-to/applications.md
      - how-to/monitoring.md
      - how-to/backup.md
  - Run a site:
      - how-to/ansible.md
      - how-to/servers.md
      - how-to/maintenance.md
      - how-to/upgrade.md
  - When something fails:
      - how-to/troubleshooting.md
      - how-to/explain-failover.md
      - how-to/recovery.md
  - Runbooks:
      - runbooks/former-primary.md
      - runbooks/failover.md
      - runbooks/primary-restarted.md
      - runbooks/shared-system-id.md
      - runbooks/no-primary.md
      - runbooks/no-commits.md
      - runbooks/no-replica.md
      - runbooks/fence.md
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
  - Further guides:
      - how-to/README.md
      - how-to/web-ui.md
      - how-to/drivers.md
      - how-to/other-clients.md
      - how-to/point-in-time.md
      - how-to/undo-setting.md
      - how-to/trace-name.md
      - how-to/certificates.md
      - how-to/security.md
      - how-to/upgrade-cluster.md
      - how-to/migration.md
      - how-to/migrate-datacenters.md
      - how-to/from-etcd.md
      - how-to/deploy.md
      - how-to/ansible-role.md
      - how-to/by-hand.md
      - how-to/other-systems.md
      - how-to/systemd.md
      - how-to/container.md
      - how-to/cloud.md
      - how-to/dns-forwarding.md
      - how-to/standby-datacenter.md
      - how-to/acl-replication.md
  - Reference:
      - reference/README.md
      - reference/changes.md
      - reference/stability.md
      - reference/guarantees.md
      - reference/fence.md
      - reference/primary-name.md
      - reference/readers.md
      - reference/cluster.md
      - reference/limits.md
      - reference/threat-model.md
      - reference/commands.md
      - reference/status.md
      - reference/patroni-status.md
      - reference/doctor.md
      - reference/messages.md
      - reference/metrics.md
      - reference/site.md
      - reference/site-status.md
      - reference/grants.md
      - reference/configuration.md
      - reference/dns.md
      - reference/agent.md
      - reference/prepared-queries.md
      - reference/diagnostic-api.md
      - reference/compatibility.md
      - reference/differences.md
