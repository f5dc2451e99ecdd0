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
      when: proconsul_package | length > 0

    - name: Install the files that a reload can apply
      proconsul_files:
        name: "{{ inventory_hostname }}"
        files: "{{ proconsul_agent_files }}"
        token: "{{ proconsul_token }}"
      register: proconsul_installed

    - name: Do what a reload cannot
      ansible.builtin.include_tasks: agent.yml
      when: not proconsul_installed.done

    - name: Provide Patroni's settings
      ansible.builtin.include_tasks: patroni.yml
      loop: "{{ query('fileglob', proconsul_host_dir ~ '/patroni-*.yml') | map('regex_replace', '.*/patroni-(.*)[.]yml$', '\\1') | sort }}"
      loop_control:
        loop_var: proconsul_scope
      when: proconsul_patroni_dir | length > 0

    # dnsmasq does not read its configuration at a reload.
    - name: Set up the application host
      ansible.builtin.include_tasks: application.yml
      loop:
        - {name: dnsmasq, wanted: "{{ proconsul_dnsmasq }}", file: dnsmasq.conf, dest: /etc/dnsmasq.d/proconsul, owner: root, apply: restarted}
        - {name: pgbouncer, wanted: "{{ proconsul_pgbouncer }}", file: pgbouncer.ini, dest: /etc/pgbouncer/pgbouncer.ini, owner: postgres, apply: reloaded}
      loop_control:
        loop_var: proconsul_program
        label: "{{ proconsul_program.name }}"
      when: proconsul_program.wanted | bool and (proconsul_host_dir ~ '/' ~ proconsul_program.file) is file
