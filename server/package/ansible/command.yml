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

    # A host that was deleted from the description has no files even after a dry run.
    - name: Erase a removed host
      ansible.builtin.include_role:
        name: proconsul
        tasks_from: erase.yml
      vars:
        proconsul_removed: "{{ proconsul_command.split() | reject('match', '-') | list | last }}"
      when:
        - proconsul_command.split()[:1] == ['remove']
        - (proconsul_site_dir | realpath ~ '/hosts/' ~ proconsul_removed ~ '/host.hcl') is not file
        - proconsul_command is not search('-dry-run')
        - not ansible_check_mode
