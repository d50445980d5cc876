- name: Restart peermon
  ansible.builtin.systemd:
    name: peermon
    state: restarted
    daemon_reload: true
