---
- name: Deploy Proconsul, and stop on all hosts if one fails
  any_errors_fatal: true
  block:
    - name: Install the package
      ansible.builtin.include_tasks: package.yml
      when: proconsul_package | length > 0

    - name: Install the host's files, and reload its agent
      vars:
        paths: "{{ query('fileglob', proconsul_host_dir ~ '/*.hcl', proconsul_host_dir ~ '/*.pem') }}"
      proconsul_files:
        name: "{{ inventory_hostname }}"
        files: "{{ dict(paths | map('basename') | zip(query('file', *paths, rstrip=false))) }}"
        token: "{{ proconsul_token }}"
      register: proconsul_installed

    # A new host has only the new key, so it cannot join before this step.
    - name: Change the gossip key
      ansible.builtin.include_tasks: gossip_key.yml
      when: proconsul_installed.rotating and not proconsul_upgrading

    # The restarts below may need a new server for the quorum.
    - name: Enable and start the agent
      proconsul_agent:
        name: "{{ inventory_hostname }}"
        state: started
      when: proconsul_installed.needs_start

    # A restart that fails on a primary's host causes a failover, so those hosts come last.
    - name: Restart the servers
      ansible.builtin.include_tasks: restart_server.yml
      loop: >-
        {{ proconsul_agents | selectattr('server') | selectattr('needs_restart')
           | sort(attribute='leader') | sort(attribute='primary') | map(attribute='name') | list }}
      loop_control:
        loop_var: proconsul_server
      when: inventory_hostname == ansible_play_batch[0]

    - name: Restart the client agents, except beside a primary
      proconsul_agent: &restart
        name: "{{ inventory_hostname }}"
        state: restarted
        token: "{{ proconsul_token }}"
        timeout: "{{ proconsul_timeout }}"
      when: proconsul_installed.needs_restart and not proconsul_installed.server and not proconsul_installed.primary

    - name: Restart the client agents beside a primary
      proconsul_agent: *restart
      when: proconsul_installed.needs_restart and not proconsul_installed.server and proconsul_installed.primary

    # An agent that ran the previous program has received the new key only with its restart.
    - name: Change the gossip key after an upgrade
      ansible.builtin.include_tasks: gossip_key.yml
      when: proconsul_installed.rotating and proconsul_upgrading

    - name: End the rotation of the gossip key
      proconsul_rotation:
        stage: none
      when: proconsul_installed.rotating

    - name: Wait until the agent has joined
      proconsul_agent:
        name: "{{ inventory_hostname }}"
        state: ready
        token: "{{ proconsul_token }}"
        timeout: "{{ proconsul_timeout }}"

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
