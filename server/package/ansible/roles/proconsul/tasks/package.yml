---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ proconsul_package | realpath }}"
    dest: /var/cache/proconsul.deb
    mode: "0644"
  register: proconsul_copied

# This task ends on all hosts before any of them installs the package.
- name: Check that the host can use an older package
  proconsul_downgrade:
  register: proconsul_downgrade
  when: not (ansible_check_mode and proconsul_copied is changed)

- name: Delete the settings that the older package may reject
  ansible.builtin.file:
    path: /etc/proconsul.d/since-0.8.hcl
    state: absent
  when: proconsul_downgrade.older | default(false)

# needrestart would restart all servers at once.
- name: Install the copy
  ansible.builtin.apt:
    deb: /var/cache/proconsul.deb
    allow_downgrade: true
  environment:
    NEEDRESTART_SUSPEND: "1"
  when: not (ansible_check_mode and proconsul_copied is changed)
