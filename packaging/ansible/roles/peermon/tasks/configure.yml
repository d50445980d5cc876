- name: Write the configuration file
  ansible.builtin.copy:
    content: "{{ peermon_config }}"
    dest: /etc/peermon/peermon.toml
    # It can have credentials.
    group: peermon
    mode: "0640"
    validate: peermon daemon --config %s --print-config
  when: peermon_config | length > 0
  notify: Restart peermon

- name: Create the drop-in directory
  ansible.builtin.file:
    path: /etc/systemd/system/peermon.service.d
    state: directory
    mode: "0755"

- name: Enable drop-ins
  ansible.builtin.file:
    src: "/usr/share/peermon/drop-ins/{{ item }}.conf"
    dest: "/etc/systemd/system/peermon.service.d/{{ item }}.conf"
    state: link
    follow: false
  loop: "{{ peermon_drop_ins }}"
  notify: Restart peermon

- name: List the enabled drop-ins
  ansible.builtin.command:
    cmd: find /etc/systemd/system/peermon.service.d -lname '/usr/share/peermon/*' -printf '%f\n'
  register: peermon_links
  changed_when: false

- name: Disable other drop-ins
  ansible.builtin.file:
    path: "/etc/systemd/system/peermon.service.d/{{ item }}"
    state: absent
  loop: "{{ peermon_links.stdout_lines | default([]) }}"
  when: (item | splitext | first) not in peermon_drop_ins
  notify: Restart peermon

- name: Apply the configuration before joining
  ansible.builtin.meta: flush_handlers

- name: Start the service
  ansible.builtin.systemd:
    name: peermon
    state: started
    enabled: true
