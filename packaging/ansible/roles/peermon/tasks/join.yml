- name: Read the node ID
  ansible.builtin.command: peermon status --json
  register: peermon_status
  changed_when: false

- name: List the members
  ansible.builtin.command: peermon nodes --members --json
  delegate_to: "{{ peermon_first_node }}"
  run_once: true
  register: peermon_members
  changed_when: false

- name: Check whether the node is a member
  ansible.builtin.set_fact:
    peermon_is_new: "{{ (peermon_status.stdout | from_json).id not in peermon_members.stdout }}"

# A first node that can administer is never given the key. Another one reads it from standard input.
- name: Admit the new nodes
  vars:
    peermon_needs_key: "{{ (peermon_members.stdout | from_json | selectattr('this') | first).role == 'member' }}"
    peermon_key_flag: "{{ '--admin-key /dev/stdin' if peermon_needs_key | bool else '' }}"
    peermon_key_input: "{{ lookup('file', peermon_admin_key_file) if peermon_needs_key | bool else '' }}"
  when: ansible_play_batch | map('extract', hostvars, 'peermon_is_new') | select | list | length > 0
  block:
    - name: Create an invitation
      ansible.builtin.command:
        cmd: peermon invite --reusable --ttl {{ peermon_invitation_ttl }} --json {{ peermon_key_flag }}
        stdin: "{{ peermon_key_input }}"
      delegate_to: "{{ peermon_first_node }}"
      run_once: true
      register: peermon_invitation
      changed_when: true
      no_log: true

    # Without --force, this fails on a node that has peers in another cluster.
    - name: Join with the invitation
      ansible.builtin.command:
        cmd: peermon join - --timeout 60s
        stdin: "{{ (peermon_invitation.stdout | from_json).token }}"
      when: peermon_is_new
      register: peermon_join
      changed_when: true
      failed_when: false
      no_log: true

    - name: Revoke the invitation
      ansible.builtin.command:
        cmd: peermon invite remove {{ (peermon_invitation.stdout | from_json).id }} {{ peermon_key_flag }}
        stdin: "{{ peermon_key_input }}"
      delegate_to: "{{ peermon_first_node }}"
      run_once: true
      changed_when: true
      no_log: true

    # no_log hides the token, but also the error.
    - name: Report a failure to join
      ansible.builtin.fail:
        msg: "{{ peermon_join.stderr | default(peermon_join.msg) }}"
      when: peermon_is_new and peermon_join.rc != 0
