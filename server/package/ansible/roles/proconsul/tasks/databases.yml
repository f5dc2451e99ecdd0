---
- name: Start new members, and create the roles
  proconsul_database:
    step: start
    directory: "{{ proconsul_site.directory }}"
    patroni_dir: "{{ proconsul_patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    patroni_instances: "{{ proconsul_patroni_instances }}"
    timeout: "{{ proconsul_timeout }}"
  register: proconsul_started
  when: proconsul_members.by is defined

- name: Wait until the site is healthy
  vars:
    servers: "{{ ansible_play_batch | map('extract', hostvars, 'proconsul_installed') | selectattr('server') | map(attribute='name') | list }}"
  proconsul_database:
    step: status
    directory: "{{ proconsul_site.directory }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  when: not ansible_check_mode and inventory_hostname == (servers + ansible_play_batch) | first

- name: Log in as an application would
  proconsul_database:
    step: login
    directory: "{{ proconsul_site.directory }}"
    timeout: "{{ proconsul_timeout }}"
  when: not ansible_check_mode
