---
# Each host needs a task of its own, because a loop within a task continues after a failure.
- name: Try the {{ proconsul_step ~ ' of ' ~ proconsul_delegate }}
  proconsul_agent:
    name: "{{ proconsul_delegate }}"
    state: "{{ proconsul_step }}ed"
    files: "{{ proconsul_agent_files }}"
    hosts: "{{ groups.proconsul }}"
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  delegate_to: "{{ proconsul_delegate }}"
