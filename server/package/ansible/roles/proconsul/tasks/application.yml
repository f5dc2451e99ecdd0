---
- name: Install {{ proconsul_program.name }}
  ansible.builtin.apt:
    name: "{{ proconsul_program.name }}"
  environment:
    NEEDRESTART_SUSPEND: "1"
  register: proconsul_program_package

- name: Configure {{ proconsul_program.name }}
  ansible.builtin.copy:
    src: "{{ proconsul_host_dir }}/{{ proconsul_program.file }}"
    dest: "{{ proconsul_program.dest }}"
    owner: "{{ proconsul_program.owner }}"
    mode: "0640"
    backup: true
  diff: false  # Local settings may contain passwords.
  register: proconsul_program_file

- name: Apply the configuration of {{ proconsul_program.name }}
  ansible.builtin.systemd:
    name: "{{ proconsul_program.name }}"
    enabled: true
    state: "{{ 'restarted' if proconsul_program_package.changed else action_needed }}"
  vars:
    action_needed: "{{ proconsul_program.apply if proconsul_program_file.changed else 'started' }}"
  when: not (ansible_check_mode and proconsul_program_package is changed)
