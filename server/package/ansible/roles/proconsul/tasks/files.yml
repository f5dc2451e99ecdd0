---
- name: Validate the files, and find out what the agent needs
  proconsul_files:
    name: "{{ inventory_hostname }}"
    files: "{{ proconsul_agent_files }}"
    token: "{{ proconsul_token }}"
  register: proconsul_installed
