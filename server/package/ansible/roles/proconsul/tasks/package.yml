---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ proconsul_package | realpath }}"
    dest: /var/cache/proconsul.deb
    mode: "0644"
  register: proconsul_copied

# needrestart would restart all servers at once.
- name: Install the copy
  ansible.builtin.apt:
    deb: /var/cache/proconsul.deb
  environment:
    NEEDRESTART_SUSPEND: "1"
  when: not (ansible_check_mode and proconsul_copied is changed)
