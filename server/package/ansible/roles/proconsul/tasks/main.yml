---
- name: Deploy Proconsul, and stop on all hosts if one fails
  any_errors_fatal: true
  block:
    - name: Check the site directory
      ansible.builtin.import_tasks: site.yml

    # The record comes first, so that it also covers the files of an interrupted run.
    - name: Record the revision of the site directory
      proconsul_revision:
        revision: "{{ proconsul_site.revision }}"
      when: proconsul_facts.revision != proconsul_site.revision

    - name: Install the package
      ansible.builtin.include_tasks: package.yml
      # proconsul_site has read only the first host's package.
      when:
        - proconsul_package | length > 0
        - proconsul_facts.package != proconsul_site.checksums.get(proconsul_package)

    - name: Examine the files
      ansible.builtin.import_tasks: files.yml

    # This comes before the starts, because the new files may be what admits a new host.
    - name: Install the files that a reload can apply
      ansible.builtin.include_tasks: reload.yml
      when: proconsul_installed.needs_reload

    - name: Do what a reload cannot
      ansible.builtin.include_tasks: agent.yml
      when: not proconsul_installed.done

    - name: Set up the programs that use the agent
      ansible.builtin.import_tasks: programs.yml
