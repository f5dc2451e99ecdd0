---
# A new host has only the new key, so it cannot join before this step.
- name: Change the gossip key
  ansible.builtin.include_tasks: gossip_key.yml
  when: proconsul_installed.rotating

# The restarts below may need a new server for the quorum.
- name: Start the agent
  proconsul_agent:
    name: "{{ inventory_hostname }}"
    state: started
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
  ansible.builtin.import_tasks: rollout.yml
  vars:
    proconsul_step: restart

- name: Wait until the agent has joined
  proconsul_agent:
    name: "{{ inventory_hostname }}"
    state: ready
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  when: not ansible_check_mode
