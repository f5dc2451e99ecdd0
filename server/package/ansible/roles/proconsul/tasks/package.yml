---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ proconsul_package | realpath }}"
    dest: /var/cache/proconsul.{{ proconsul_facts.format }}
    mode: "0644"
  register: proconsul_copied

# This task ends on all hosts before any of them installs the package.
- name: Check that the host can use this version
  proconsul_version:
  when: not (ansible_check_mode and proconsul_copied is changed)

- name: Install the copy
  when: not (ansible_check_mode and proconsul_copied is changed)
  block:
    - name: Install the Debian package
      proconsul_install:
      when: proconsul_facts.format == 'deb'

    # The RPM is not signed, and needs nothing from a repository.
    - name: Install the RPM
      ansible.builtin.dnf:
        name: /var/cache/proconsul.rpm
        allow_downgrade: true
        disable_gpg_check: true
        disablerepo: "*"
      when: proconsul_facts.format == 'rpm'
