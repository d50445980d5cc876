# Path of the .deb or .rpm on the control node. Set it per group if the hosts need different ones.
peermon_package: ""

# The administrator node that invites the others. It must be the same host in every run.
peermon_first_node: "{{ groups['peermon'][0] }}"

# Content of /etc/peermon/peermon.toml, or "" to leave the file alone.
peermon_config: ""

# Packaged drop-ins to enable, such as [kernel-log, ebpf]. The others are disabled.
peermon_drop_ins: []

# Lifetime of the invitation, in case the run is interrupted before it is revoked.
peermon_invitation_ttl: 1h
