---
# One task does all of this, because each task costs a run that changes nothing the same time.
- name: Connect Patroni and the applications, and check the result
  vars:
    names: >-
      {{ ['patroni-*.yml', 'config-*.yml']
         + proconsul_dns | bool | ternary(['dnsmasq.conf', 'primary-names'], [])
         + proconsul_pgbouncer | bool | ternary(['pgbouncer.ini', 'pgbouncer-dns.conf'], []) }}
    paths: "{{ query('fileglob', *(names | map('regex_replace', '^', proconsul_host_dir ~ '/'))) }}"
  proconsul_programs:
    files: "{{ dict(paths | map('basename') | zip(query('file', *paths, rstrip=false))) }}"
    patroni_dir: "{{ proconsul_patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    foreign_scopes: "{{ proconsul_site.foreign_scopes | default([]) }}"
    ordinary_names: "{{ proconsul_ordinary_names }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  when: paths | length > 0
