#!/usr/bin/env bash
# Runs the DaemonSet on a Kubernetes cluster of two nodes, with the commands of docs/guides/containers.md.
#
# Usage: try-kubernetes.sh DIST
#
# DIST is the output of `make dist`. It needs root, containerd, catatonit, Podman, and these in PATH:
# etcd, kube-apiserver, kube-controller-manager, kube-scheduler, kubelet and kubectl. Each node has
# its own network and mount namespaces, and all files are in a temporary directory.
set -euo pipefail

script=$(realpath "$0")
guide=$(dirname "$script")/../../docs/guides/containers.md

retry() {
    local until=$((SECONDS + 180))
    until "$@" >"$work/last.log" 2>&1; do
        ((SECONDS < until)) || { echo "error: timed out: $*" >&2; cat "$work/last.log" >&2; return 1; }
        sleep 2
    done
}

# Runs in the namespaces of node $1.
run_node() {
    local name=kube-$1 home=$work/kube-$1 path
    mkdir -p "$home"/{var/lib,var/log,run}
    hostname "$name"
    echo "$name" >"$home/hostname"
    mount --bind "$home/hostname" /etc/hostname
    for path in var/lib var/log run; do mount --bind "$home/$path" "/$path"; done
    # The kubelet would change these settings of the whole machine.
    for path in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max{keys,bytes}; do
        [ -e "/proc/sys/$path" ] || continue
        cat "/proc/sys/$path" >"$home/${path##*/}"
        mount --bind "$home/${path##*/}" "/proc/sys/$path"
    done
    mount --make-rshared /

    containerd --config "$work/containerd.toml" &
    retry ctr -n k8s.io images import "$work/pause.tar"
    ctr -n k8s.io images import "$dist"/peermon-*-linux-"$(uname -m)".oci.tar
    kubelet --config "$work/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "10.78.0.$1" --cgroup-root "/$prefix-$1" &
    wait
}

write_files() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:10.78.0.1 \
        -keyout "$work/key.pem" -out "$work/cert.pem" 2>/dev/null
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$work/tokens.csv"
    kubectl config set-cluster test --server https://10.78.0.1:6443 --certificate-authority "$work/cert.pem"
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context test --cluster test --user admin
    kubectl config use-context test

    cat >"$work/containerd.toml" <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
END
    cat >"$work/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
failSwapOn: false
makeIPTablesUtilChains: false
evictionHard: { memory.available: 10Mi }
imageGCHighThresholdPercent: 100
END

    # Each pod starts with a process that only waits.
    local podman=(podman --root "$work/podman" --runroot "$work/podman-run" --storage-driver vfs)
    tar -c -C "$(dirname "$(realpath "$(command -v catatonit)")")" catatonit |
        "${podman[@]}" import --quiet --change 'ENTRYPOINT ["/catatonit", "-P"]' - localhost/pause:1
    "${podman[@]}" save --quiet --output "$work/pause.tar" localhost/pause:1
}

in_node() { nsenter --net="/run/netns/$prefix-$1" "${@:2}"; }

start_cluster() {
    local node cgroup
    for node in 1 2; do ip netns add "$prefix-$node"; done
    ip link add eth0 netns "$prefix-1" type veth peer eth0 netns "$prefix-2"
    for node in 1 2; do
        ip -n "$prefix-$node" address add "10.78.0.$node/24" dev eth0
        ip -n "$prefix-$node" link set lo up
        ip -n "$prefix-$node" link set eth0 up
        ip -n "$prefix-$node" route add default dev eth0
        for cgroup in $(findmnt -n -t cgroup,cgroup2 -o TARGET); do mkdir "$cgroup/$prefix-$node"; done
    done

    in_node 1 etcd --data-dir "$work/etcd" >"$work/etcd.log" 2>&1 &
    in_node 1 kube-apiserver --etcd-servers http://127.0.0.1:2379 --token-auth-file "$work/tokens.csv" \
        --tls-cert-file "$work/cert.pem" --tls-private-key-file "$work/key.pem" --allow-privileged \
        --service-account-issuer test --service-account-key-file "$work/cert.pem" \
        --service-account-signing-key-file "$work/key.pem" --service-cluster-ip-range 10.79.0.0/24 \
        --kubelet-preferred-address-types InternalIP >"$work/apiserver.log" 2>&1 &
    retry in_node 1 kubectl get --raw /readyz
    in_node 1 kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false \
        --controllers daemonset,serviceaccount,garbagecollector >"$work/controllers.log" 2>&1 &
    in_node 1 kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false >"$work/scheduler.log" 2>&1 &
    for node in 1 2; do
        in_node "$node" unshare --mount --uts "$script" --node "$node" >"$work/node-$node.log" 2>&1 &
    done
    retry in_node 1 kubectl get node kube-1 kube-2
}

clean_up() {
    local status=$? node cgroup
    set +e
    [ "$status" = 0 ] || in_node 1 kubectl -n peermon describe pods >"$work/pods.log" 2>&1
    for node in 1 2; do ip netns pids "$prefix-$node" | xargs -r kill -KILL; done
    wait 2>/dev/null
    sleep 1
    for node in 1 2; do ip netns delete "$prefix-$node"; done
    for cgroup in $(findmnt -n -t cgroup,cgroup2 -o TARGET); do
        find "$cgroup/$prefix"-* -depth -type d -delete
    done
    if [ "$status" = 0 ]; then rm -rf "$work"; else echo "The logs are in $work." >&2; fi
}

pods() { in_node 1 kubectl -n peermon "$@"; }
peermon() { pods exec daemonset/peermon -c peermon -- peermon "$@"; }
is_ready() { pods rollout status daemonset/peermon --timeout 2s && [ "$(pods get pods --no-headers | grep -c '1/1 *Running')" = 2 ]; }
has_two_nodes() { [ "$(peermon nodes --members | grep -c '^kube-[12] ')" = 2 ] && peermon query 'count(up == 1) == 2' | grep -w 2; }
node_ids() { peermon nodes --json | python3 -c 'import json, sys; print(sorted(node["id"] for node in json.load(sys.stdin)))'; }

if [ "${1:-}" = --node ]; then
    run_node "$2"
    exit
fi

dist=$(realpath "${1:?usage: try-kubernetes.sh DIST}")
work=$(mktemp -d)
prefix=pmk$$
export dist work prefix KUBECONFIG=$work/kubeconfig
trap clean_up EXIT
write_files >/dev/null
start_cluster

cd "$dist"
commands=$(sed -n '/^## Kubernetes/,/^## What/p' "$guide" | awk '/^```/ { count++; next } count == 1')
in_node 1 bash -euxo pipefail -c "$commands"
retry is_ready
retry has_two_nodes
peermon nodes

# A node keeps its identity without the invitation.
before=$(node_ids)
pods delete secret invitation
pods delete pods --all
retry is_ready
retry has_two_nodes
[ "$(node_ids)" = "$before" ]
pods get pods -o wide
peermon status
echo "The DaemonSet works under $(kubelet --version)."
