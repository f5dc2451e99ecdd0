---
# Each server needs a task of its own, because a loop within a task continues after a failure.
- name: Restart the server {{ proconsul_server }}
  proconsul_agent:
    name: "{{ proconsul_server }}"
    state: restarted
    token: "{{ proconsul_token }}"
    timeout: "{{ proconsul_timeout }}"
  delegate_to: "{{ proconsul_server }}"
