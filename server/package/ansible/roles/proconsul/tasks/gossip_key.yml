---
# proconsul_files has applied the stage "install". Each task ends on all hosts before the next begins.
- name: Check that the new gossip key has reached every host
  vars:
    missed: "{{ groups.proconsul | difference(ansible_play_batch) | difference(proconsul_hosts_down) }}"
  ansible.builtin.assert:
    that: missed | length == 0
    quiet: true
    fail_msg: >-
      The new gossip key has not reached {{ missed | join(', ') }}.
      Run the role on all hosts at once, or list the hosts that are down in proconsul_hosts_down.

- name: Encrypt gossip with the new key
  proconsul_rotation:
    stage: use

- name: Remove the old gossip keys
  proconsul_rotation:
    stage: finish

# The agents accept key requests again when the rotation ends.
- name: Wait until gossip carries no request from a removed host
  ansible.builtin.wait_for:
    timeout: 30
