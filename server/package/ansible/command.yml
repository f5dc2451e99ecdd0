---
# See docs/how-to/ansible.md.
- name: Run a site command that needs the servers
  hosts: proconsul
  become: true
  gather_facts: false
  # The command may be the one that removes a dead host.
  ignore_unreachable: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run the command
      ansible.builtin.import_role:
        name: proconsul
        tasks_from: site.yml
      vars:
        proconsul_site_command: "{{ proconsul_command }}"

    - name: Show the output of the command
      ansible.builtin.debug:
        var: proconsul_site.report
      run_once: true  # noqa run-once[task]
