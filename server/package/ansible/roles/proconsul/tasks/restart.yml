---
# Each host needs a task of its own, because a loop within a task continues after a failure.
- name: Restart the agent of {{ proconsul_delegate }}
  proconsul_agent:
    name: "{{ proconsul_delegate }}"
    state: restarted
    files: "{{ proconsul_agent_files }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  delegate_to: "{{ proconsul_delegate }}"
