---
# One host runs the reloads and restarts of the others, and sets proconsul_delegate for each.
proconsul_host: "{{ proconsul_delegate | default(inventory_hostname) }}"
# In check mode, the files are generated in a copy of the site directory.
proconsul_host_dir: "{{ proconsul_site.directory }}/hosts/{{ proconsul_host }}"
proconsul_site_command: ""  # Only command.yml sets it.

proconsul_agent_paths: "{{ query('fileglob', proconsul_host_dir ~ '/*.hcl', proconsul_host_dir ~ '/*.pem') }}"
proconsul_agent_files: "{{ dict(proconsul_agent_paths | map('basename') | zip(query('file', *proconsul_agent_paths, rstrip=false))) }}"

# An agent sees every token that passes through it, so it gets none that permits more than its own files do.
# Only root can create server.hcl on a host, which is what proconsul_facts.server reports.
proconsul_token: >-
  {{ lookup('file', proconsul_site_dir | realpath ~ '/monitoring.token')
     if 'server.hcl' in proconsul_agent_files or hostvars[proconsul_host].proconsul_facts.server | default(false)
     else (proconsul_agent_files['host.hcl'] | default('') | regex_search('"site:.*"') or '""') | from_json }}

# The results of proconsul_files on the hosts that still have work to do.
proconsul_agents: "{{ ansible_play_batch | map('extract', hostvars, 'proconsul_installed') | rejectattr('done') | list }}"
