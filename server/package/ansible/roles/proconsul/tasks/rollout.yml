---
# proconsul_step is "reload" or "restart". Both reach the hosts in the same order.
- name: Change the running agents
  vars:
    # A step that fails endangers a primary on the same host, so those hosts come last.
    due: "{{ proconsul_agents | selectattr('needs_' ~ proconsul_step) | sort(attribute='leader') | sort(attribute='primary') | list }}"
    first_client: "{{ (due | rejectattr('server') | list)[:1] }}"
    singles: "{{ due | selectattr('server') | list + first_client }}"
    alone: "{{ (singles | sort(attribute='primary') if singles and singles[0].primary else singles) | map(attribute='name') | list }}"
    remaining: "{{ proconsul_installed['needs_' ~ proconsul_step] and inventory_hostname not in alone }}"
  block:
    - name: Change the servers and the first client agent, one at a time
      ansible.builtin.include_tasks: rollout_host.yml
      loop: "{{ alone }}"
      loop_control:
        loop_var: proconsul_delegate
      when: inventory_hostname == due[0].name

    - name: Change the other client agents, except beside a primary
      proconsul_agent: &agent
        name: "{{ inventory_hostname }}"
        state: "{{ proconsul_step }}ed"
        files: "{{ proconsul_agent_files }}"
        hosts: "{{ groups.proconsul }}"
        token: "{{ proconsul_token }}"
        timeout: "{{ proconsul_timeout }}"
      when: remaining and not proconsul_installed.primary

    - name: Change the other client agents beside a primary
      proconsul_agent: *agent
      when: remaining and proconsul_installed.primary
