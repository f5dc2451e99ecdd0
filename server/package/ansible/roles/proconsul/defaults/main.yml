---
# docs/how-to/ansible.md describes these variables.
proconsul_site_dir: "{{ inventory_dir }}"
proconsul_package: ""
proconsul_patroni_dir: ""
proconsul_patroni_unit: patroni
proconsul_dns: "{{ proconsul_dnsmasq | default(false) }}"  # Inventories may use either name.
proconsul_ordinary_names: [example.com]
proconsul_pgbouncer: false
proconsul_hosts_down: []
proconsul_timeout: 120
proconsul_restore: ""
