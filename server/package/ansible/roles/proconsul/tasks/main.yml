---
- name: Deploy Proconsul, and stop on all hosts if one fails
  any_errors_fatal: true
  block:
    - name: Examine the hosts
      ansible.builtin.import_tasks: scan.yml
      when: proconsul_apply | bool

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

    # A new host needs its rules, and so does a member whose file no longer has any.
    - name: Install Patroni and PostgreSQL, and update the dynamic configuration
      proconsul_database:
        step: prepare
        directory: "{{ proconsul_site.directory }}"
        patroni_dir: "{{ proconsul_patroni_dir }}"
        patroni_unit: "{{ proconsul_patroni_unit }}"
        patroni_instances: "{{ proconsul_patroni_instances }}"
        timeout: "{{ proconsul_timeout }}"
      when: proconsul_members.by is defined

    - name: Set up the programs that use the agent
      ansible.builtin.import_tasks: programs.yml

    - name: Start the databases, and check the site
      ansible.builtin.import_tasks: databases.yml
      when: proconsul_apply | bool
