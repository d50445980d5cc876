# Monitors the host from a container. See docs/guides/containers.md.
#
#   docker compose -f peermon-compose.yaml up -d
#   ssh root@node-1 peermon invite | docker exec -i peermon peermon join -
name: peermon

services:
  peermon:
    image: localhost/peermon:@VERSION@
    container_name: peermon
    command: [daemon, --host-root, /host]
    restart: always
    # Peers reach the node at the host's addresses.
    network_mode: host
    # These two let the daemon match the host's processes to their workloads.
    pid: host
    cgroup: host
    volumes:
      # Docker applies rslave to this mount by itself. With that option, Podman 4.3 omits /proc.
      - /:/host:ro
      - state:/var/lib/peermon
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 256m

volumes:
  state:
