---
# A new host has only the new key, so it cannot join before this step.
- name: Change the gossip key
  ansible.builtin.include_tasks: gossip_key.yml
  when: proconsul_installed.rotating

# The restarts below may need a new server for the quorum.
- name: Start the agent
  proconsul_agent: &agent
    name: "{{ inventory_hostname }}"
    state: "{{ proconsul_installed.needs_start | ternary('started', 'restarted') }}"
    files: "{{ proconsul_agent_files }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  when: proconsul_installed.needs_start

# An agent that was down has needed the last stage for its start.
- name: End the rotation of the gossip key
  proconsul_rotation:
    stage: none
  when: proconsul_installed.rotating

- name: Restart the agents
  vars:
    # A restart that fails endangers a primary on the same host, so those hosts come last.
    due: "{{ proconsul_agents | selectattr('needs_restart') | sort(attribute='leader') | sort(attribute='primary') | list }}"
    first_client: "{{ (due | rejectattr('server') | list)[:1] }}"
    singles: "{{ due | selectattr('server') | list + first_client }}"
    alone: "{{ (singles | sort(attribute='primary') if singles and singles[0].primary else singles) | map(attribute='name') | list }}"
  block:
    - name: Restart the servers and the first client agent, one at a time
      ansible.builtin.include_tasks: restart.yml
      loop: "{{ alone }}"
      loop_control:
        loop_var: proconsul_delegate
      when: inventory_hostname == proconsul_agents[0].name

    - name: Restart the other client agents, except beside a primary
      proconsul_agent: *agent
      when: proconsul_installed.needs_restart and not proconsul_installed.primary and inventory_hostname not in alone

    - name: Restart the other client agents beside a primary
      proconsul_agent: *agent
      when: proconsul_installed.needs_restart and proconsul_installed.primary and inventory_hostname not in alone

- name: Wait until the agent has joined
  proconsul_agent:
    name: "{{ inventory_hostname }}"
    state: ready
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
