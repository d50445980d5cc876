#!/usr/bin/env bash
# Runs a guide on the first of several machines, which can log in to each other as root.
#
# Usage: run.sh NAME NODE...
#
# The current directory has guide.sh, the guide NAME.md, the packages, and NAME.sh. That script
# creates what the guide assumes, and defines the functions that its hidden commands use.
set -euo pipefail
nodes=("${@:2}")
export WAIT_SECONDS=300 PAUSE_SECONDS=2 DEBIAN_FRONTEND=noninteractive
source ./guide.sh

finish() {
    local status=$?
    [ "$status" != 0 ] || return 0
    journalctl --no-pager --lines 40 >&2
    echo "error: the guide failed at: ${guide_command:-its preparation}" >&2
    exit "$status"
}
trap finish EXIT

# Installs the package on these machines, and joins them.
form_cluster() { # NODE...
    local node
    for node; do
        ssh "$node" 'cat >/tmp/peermon.deb && dpkg -i /tmp/peermon.deb' <peermon_*.deb
    done
    for node in "${@:2}"; do
        peermon invite | ssh "$node" peermon join --timeout 2m -
    done
}

# Receives the mail for mail.example.org in /var/mail/sink.
start_mail_server() {
    systemd-run --quiet /usr/bin/python3 -m aiosmtpd -n -l 0.0.0.0:25 \
        -c aiosmtpd.handlers.Mailbox /var/mail/sink
    repeat_until '' ': </dev/tcp/mail.example.org/25'
}

# This host is itself a container, which can neither raise limits nor count on cgroup controllers.
configure_podman() {
    cat >/etc/containers/storage.conf <<'END'
[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
    cat >/etc/containers/containers.conf <<'END'
[containers]
default_ulimits = []
default_sysctls = []
pids_limit = 0
[engine]
runtime = "runc"
END
}

# Drops all packets of a machine, a second after ssh has returned.
unplug() { # NODE
    ssh "$1" "cat >/tmp/unplug.nft && systemd-run --quiet sh -c 'sleep 1; nft -f /tmp/unplug.nft'" <<'END'
table inet unplugged {
    chain input { type filter hook input priority 0; iif != lo drop; }
    chain output { type filter hook output priority 0; oif != lo drop; }
}
END
}

# Checks that each query of a saved dashboard returns data, with its variables set to "All".
check_dashboard() { # NAME
    local queries query
    queries=$(peermon dashboard export "$1" | jq -er '.rows[].panels[].queries[].expr') || return
    while read -r query; do
        query=${query//'$__rate_interval'/2m}
        query=${query//'$node'/.+}
        curl -fsS --data-urlencode "query=$query" http://127.0.0.1:19811/prometheus/api/v1/query |
            jq -e '.data.result != []' >/dev/null || { echo "no data for $query" && return 1; }
    done <<<"$queries"
    echo "All panels have data."
}

source "./$1.sh"
run_guide "$1.md"
