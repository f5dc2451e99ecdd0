---
# The members come first, because a client may need a new name in their certificates.
- name: Connect Patroni, and check the result
  vars:
    paths: "{{ query('fileglob', *(names | map('regex_replace', '^', proconsul_host_dir ~ '/'))) }}"
    names: [patroni-*.yml, config-*.yml, fence-*.conf, server-*.crt, server-*.key, database-ca.pem]
    patroni_dir: "{{ proconsul_patroni_dir }}"
  proconsul_programs: &arguments
    files: "{{ dict(paths | map('basename') | zip(query('file', *paths, rstrip=false))) }}"
    patroni_dir: "{{ patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    patroni_instances: "{{ proconsul_patroni_instances }}"
    links_patroni: "{{ not proconsul_apply | bool }}"
    replaces_pgbouncer: "{{ proconsul_pgbouncer is defined }}"
    foreign_scopes: "{{ proconsul_site.foreign_scopes | default([]) }}"
    ordinary_names: "{{ proconsul_ordinary_names }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  # A host that has left its last cluster has no such files, but still has the fence.
  when: paths | reject('search', '[.]pem$') | list | length > 0 or proconsul_facts.fenced | default(false)

- name: Connect the applications, and check the result
  vars:
    paths: "{{ query('fileglob', *(names | map('regex_replace', '^', proconsul_host_dir ~ '/'))) }}"
    names: >-
      {{ ['database-ca.pem']
         + proconsul_dns | bool | ternary(['dnsmasq.conf', 'primary-names'], [])
         + proconsul_pgbouncer | default(proconsul_apply) | bool
         | ternary(['pgbouncer.ini', 'pgbouncer-dns.conf', 'pgbouncer-users.txt'], []) }}
    patroni_dir: ""
  proconsul_programs: *arguments
  register: proconsul_applications
  when: paths | reject('search', '[.]pem$') | list | length > 0
