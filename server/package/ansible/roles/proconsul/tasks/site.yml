---
# These tasks install nothing. They fail if the site directory is out of date, and otherwise generate
# its files and run proconsul_site_command, if there is one.
- name: Read the revision of the host's files
  proconsul_facts:
    name: "{{ inventory_hostname }}"
    patroni_dir: "{{ proconsul_patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    patroni_instances: "{{ proconsul_patroni_instances }}"
    patroni_files: "{{ query('fileglob', proconsul_site_dir | realpath ~ '/hosts/' ~ inventory_hostname ~ '/patroni-*.yml') }}"
  register: proconsul_facts

# The hosts of a limited run may be new, and then know nothing about the site.
- name: Read the revisions on the servers that this run leaves out
  proconsul_facts:
    name: "{{ item }}"
    patroni_dir: "{{ proconsul_patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    patroni_instances: "{{ proconsul_patroni_instances }}"
    patroni_files: "{{ query('fileglob', proconsul_site_dir | realpath ~ '/hosts/' ~ item ~ '/patroni-*.yml') }}"
  loop: "{{ groups.proconsul | difference(ansible_play_batch) | difference(proconsul_hosts_down) }}"
  when: (proconsul_site_dir | realpath ~ '/hosts/' ~ item ~ '/server.hcl') is file
  delegate_to: "{{ item }}"
  run_once: true  # noqa run-once[task]
  ignore_errors: true
  ignore_unreachable: true
  register: proconsul_other_facts

- name: Compare the site directory with the site, and generate its files
  vars:
    reports: >-
      {{ (ansible_play_batch | map('extract', hostvars, 'proconsul_facts') | list + proconsul_other_facts.results)
         | selectattr('revision', 'defined') | list }}
    # A server cannot remove itself.
    servers: "{{ reports | selectattr('serving') | map(attribute='name') | reject('in', proconsul_site_command.split()) | list }}"
  proconsul_site:
    directory: "{{ proconsul_site_dir | realpath }}"
    reports: "{{ reports }}"
    serving: "{{ servers | length > 0 }}"
    hosts: "{{ ansible_play_batch }}"
    package: "{{ proconsul_package }}"
    versions: "{{ ansible_play_batch | map('extract', hostvars) | map(attribute='proconsul_members.versions', default=[]) | flatten }}"
    restore: "{{ proconsul_restore }}"
    command: "{{ proconsul_site_command }}"
  delegate_to: "{{ servers | first | default(inventory_hostname) }}"
  run_once: true  # noqa run-once[task]
  register: proconsul_site
