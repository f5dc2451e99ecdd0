---
# See docs/how-to/ansible.md.
- name: Deploy a site directory
  hosts: proconsul
  become: true
  gather_facts: false
  vars:
    ansible_pipelining: true
  roles:
    - proconsul
