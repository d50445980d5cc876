# Path of the .deb or .rpm on the control node. Set it per group if the hosts need different ones.
peermon_package: ""

# The node that creates the cluster and invites the others. If it is lost, name any other member.
peermon_first_node: "{{ groups['peermon'][0] }}"

# The administrator whose key the role creates, and the key's file on the control node.
peermon_admin_name: ansible
peermon_admin_key_file: "{{ hostvars[peermon_first_node].inventory_dir | default(playbook_dir, true) }}/peermon-admin.key"

# Content of /etc/peermon/peermon.toml, or "" to leave the file alone.
peermon_config: ""

# Packaged drop-ins to enable, such as [process-io, ebpf]. The others are disabled.
peermon_drop_ins: []

# Lifetime of the invitation, in case the run is interrupted before it is revoked.
peermon_invitation_ttl: 1h
