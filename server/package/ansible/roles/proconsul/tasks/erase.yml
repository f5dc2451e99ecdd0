---
# These tasks follow a `site remove` of proconsul_removed. Ansible's inventory still has that host.
- name: Erase the removed host
  # After -offline, the host can still be a voter or run a primary.
  when: inventory_hostname == proconsul_removed and proconsul_command is not search('-offline')
  block:
    - name: Check that the address still leads to the removed host
      ansible.builtin.command:
        argv: [grep, -qxF, 'node_name = "{{ inventory_hostname }}"', /etc/proconsul.d/host.hcl]
      register: proconsul_identity
      changed_when: false
      failed_when: false

    - name: Stop the agent, and delete its keys, tokens and data
      vars:
        directory: "{{ proconsul_patroni_dir | split('SCOPE') | map('quote') | join('*') }}"
        settings: "{{ directory }}/patroni-*.yml {{ directory }}/0-config-*.yml"
      ansible.builtin.script: erase.sh {{ settings if proconsul_patroni_dir else '' }}
      register: proconsul_erasure
      ignore_errors: true
      when: proconsul_identity.rc | default(1) == 0

- name: Report on the removed host
  run_once: true  # noqa run-once[task]
  vars:
    erasure: "{{ hostvars[proconsul_removed].proconsul_erasure | default({}) }}"
    erased: "{{ erasure.rc | default(1) == 0 }}"
  block:
    - name: List what remains on the removed host
      vars:
        remains:
          - "{{ proconsul_removed }} was not erased. If it will not return, run /usr/share/proconsul/erase.sh there, or erase its disks."
          - "The script deletes Proconsul's configuration and data. The host still has:"
          - "/etc/proconsul.d: the gossip key and a revoked token. A server also has the CA's key, the management token and the site key."
          - "/var/lib/proconsul: the gossip key and a TLS key. A server also has all tokens and data of the site."
          - "/var/lib/proconsul-backups: a server's backups, with the same secrets. The script keeps them."
          - "Patroni's settings: a revoked token, the cluster's passwords, the fence's key and the member's TLS key, if the host ran Patroni."
      ansible.builtin.debug:
        msg: "{{ [proconsul_removed ~ ' is erased.'] + erasure.stdout_lines if erased else remains }}"

    # The running agent has contradicted this request of `site remove`.
    - name: Remove the stopped agent from the members
      vars:
        reports: "{{ ansible_play_batch | reject('eq', proconsul_removed) | map('extract', hostvars, 'proconsul_facts') | list }}"
        servers: "{{ reports | selectattr('serving', 'defined') | selectattr('serving') | map(attribute='name') | list }}"
      proconsul_request:
        method: PUT
        path: /v1/agent/force-leave/{{ proconsul_removed }}?prune
        token: "{{ lookup('file', proconsul_site_dir | realpath ~ '/operator.token') }}"
        body: ""
      delegate_to: "{{ servers | first | default(inventory_hostname) }}"
      # Only a server may see this token.
      when: erased and servers | length > 0
