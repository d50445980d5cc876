# A host with Podman, and a cluster on node-1 for it to join.

ssh node-1 'cat >/tmp/peermon.deb && dpkg -i /tmp/peermon.deb' <peermon_*.deb
configure_podman

on_cluster() {
    ssh node-1 "peermon ${*@Q}"
}

# Checks the host's name, file systems and units, as node-1 sees them.
check_host_is_monitored() {
    repeat_until 'host +alive' 'on_cluster nodes'
    local query
    for query in 'node_filesystem_size_bytes{instance="host", mountpoint="/tmp"}' \
        'node_systemd_unit_state{instance="host", name="dbus.service", state="active"} == 1'; do
        repeat_until 'host' "on_cluster query ${query@Q} --json | jq -c ."
    done
    curl -fsS http://127.0.0.1:19811/readyz
}

# Lets the next container be the only node named host.
forget_host() {
    repeat_until '' 'on_cluster nodes remove host'
}

try_compose() {
    [ -e compose ] || { echo "COMPOSE is not set" && return; }
    forget_host
    systemctl start podman.socket
    sed -i /mem_limit/d peermon-compose.yaml
    DOCKER_HOST=unix:///run/podman/podman.sock ./compose -f peermon-compose.yaml up -d
    repeat_until Joined 'on_cluster invite | podman exec -i peermon peermon join -'
    check_host_is_monitored
    podman rm --force peermon
}

try_daemonset() {
    forget_host
    mkdir /tmp/invitation
    on_cluster invite --reusable >/tmp/invitation/token
    # Podman 4.3 knows no DaemonSet, mounts no secret, and would restart the init container forever.
    sed -e '1,/^---/d' -e 's/^kind: DaemonSet/kind: Deployment/' -e '/requests:\|limits:/d' \
        -e 's|secret: {.*|hostPath: { path: /tmp/invitation }|' \
        -e 's/^\( *\)hostNetwork: true/&\n\1restartPolicy: Never/' peermon-daemonset.yaml >pod.yaml
    podman kube play pod.yaml
    check_host_is_monitored

    # A new pod is the same node.
    local members='on_cluster nodes --members --json | jq -c "map(.id)"' before
    before=$(eval "$members")
    podman kube down pod.yaml
    podman kube play pod.yaml
    repeat_until '' 'curl -fsS http://127.0.0.1:19811/readyz'
    check_host_is_monitored
    [ "$(eval "$members")" = "$before" ]
}
