---
# Ansible would use sudo even for root, and a new host need not have that.
- name: Log in
  ansible.builtin.raw: test "$(id -u)" = 0
  vars:
    ansible_become: false
  register: proconsul_login
  check_mode: false
  changed_when: false
  failed_when: false

- name: Work as root without sudo
  ansible.builtin.set_fact:
    ansible_become: false
  when: proconsul_login.rc == 0

- name: Use any Python 3 without a warning
  ansible.builtin.set_fact:
    ansible_python_interpreter: auto_silent
  when: ansible_python_interpreter is not defined and lookup('config', 'INTERPRETER_PYTHON') == 'auto'

- name: Examine the databases
  proconsul_database:
    step: scan
    directory: "{{ proconsul_site_dir | realpath }}"
    patroni_dir: "{{ proconsul_patroni_dir }}"
    patroni_unit: "{{ proconsul_patroni_unit }}"
    patroni_instances: "{{ proconsul_patroni_instances }}"
  register: proconsul_members
  when: proconsul_patroni_dir | length > 0
