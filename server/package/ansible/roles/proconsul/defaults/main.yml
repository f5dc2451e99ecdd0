---
# docs/how-to/ansible.md describes these variables. `proconsul site apply` sets proconsul_apply,
# proconsul_found_package and proconsul_patroni_instances.
proconsul_apply: false
proconsul_site_dir: "{{ inventory_dir }}"
proconsul_package: "{{ proconsul_found_package | default('') }}"
proconsul_patroni_dir: "{{ proconsul_apply | bool | ternary('/etc/patroni/SCOPE.d', '') }}"
proconsul_patroni_unit: "{{ proconsul_apply | bool | ternary('', 'patroni') }}"
proconsul_patroni_instances: []
proconsul_dns: "{{ proconsul_dnsmasq | default(proconsul_apply) }}"  # Inventories may use either name.
proconsul_ordinary_names: [example.com]
# proconsul_pgbouncer has no default here, because only an explicit `true` replaces a foreign file.
proconsul_hosts_down: []
proconsul_timeout: 120
proconsul_restore: ""
