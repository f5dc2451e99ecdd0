---
proconsul_host_dir: "{{ proconsul_site_dir | realpath }}/hosts/{{ inventory_hostname }}"
proconsul_token: "{{ lookup('file', proconsul_site_dir | realpath ~ '/monitoring.token') }}"

# The result of proconsul_files on each host.
proconsul_agents: "{{ ansible_play_batch | map('extract', hostvars, 'proconsul_installed') | list }}"
proconsul_upgrading: "{{ proconsul_agents | map(attribute='outdated') is any }}"
