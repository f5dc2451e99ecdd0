---
- name: Install Patroni's settings for {{ proconsul_scope }}
  ansible.builtin.copy:
    src: "{{ proconsul_host_dir }}/patroni-{{ proconsul_scope }}.yml"
    dest: "{{ proconsul_patroni_dir | replace('SCOPE', proconsul_scope) }}/"
    owner: postgres
    mode: "0600"
  diff: false  # The file contains a token.
  register: proconsul_section

# The systemd module would start a Patroni that is stopped. A handler would not run after a failure.
- name: Reload a running Patroni of {{ proconsul_scope }}  # noqa no-handler
  ansible.builtin.shell: if systemctl is-active "$UNIT"; then systemctl reload "$UNIT"; fi
  environment:
    UNIT: "{{ proconsul_patroni_unit | replace('SCOPE', proconsul_scope) }}"
  when: proconsul_section is changed
  changed_when: true
