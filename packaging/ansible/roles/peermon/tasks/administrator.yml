# The key on the control node can administer the cluster after the loss of any node.

- name: Look for the key
  ansible.builtin.stat:
    path: "{{ peermon_admin_key_file }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: peermon_admin_key_stat

- name: List the administrators
  ansible.builtin.command: peermon access admin list --json
  delegate_to: "{{ peermon_first_node }}"
  run_once: true
  register: peermon_administrators
  changed_when: false

- name: Add the first administrator
  when: peermon_administrators.stdout | from_json | rejectattr('revoked') | list | length == 0
  run_once: true
  block:
    - name: Refuse to overwrite a key
      ansible.builtin.fail:
        msg: >-
          {{ peermon_admin_key_file }} exists, but the cluster of {{ peermon_first_node }} has no
          administrator. If that node was reinstalled, set peermon_first_node to a member. For a new
          cluster, move the file away.
      when: peermon_admin_key_stat.stat.exists

    # The key is printed only once, so make sure that it can be stored.
    - name: Check that the key's directory is writable
      ansible.builtin.command:
        argv: [test, -w, "{{ peermon_admin_key_file | dirname }}"]
      delegate_to: localhost
      become: false
      changed_when: false

    - name: Create the key
      ansible.builtin.command:
        argv: [peermon, access, admin, add, "{{ peermon_admin_name }}"]
      delegate_to: "{{ peermon_first_node }}"
      register: peermon_new_admin_key
      changed_when: true
      no_log: true

    - name: Store the key on the control node
      ansible.builtin.copy:
        content: "{{ peermon_new_admin_key.stdout }}\n"
        dest: "{{ peermon_admin_key_file }}"
        mode: "0600"
      delegate_to: localhost
      become: false
      no_log: true
