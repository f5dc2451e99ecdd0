---
- name: Reload the agents
  ansible.builtin.import_tasks: rollout.yml
  vars:
    proconsul_step: reload

# Only an attempt shows whether a reload can apply the files.
- name: Find the agents that still need a restart
  ansible.builtin.import_tasks: files.yml
