#!/usr/bin/env bash
# Runs the daemon of an aarch64 package under QEMU, in a cluster with a native one. `make dist` runs this.
#
# Usage: packaging/try-emulated.sh PACKAGE.deb NATIVE_BINARY
#
# It needs Debian's qemu-user, libc6-arm64-cross and libgcc-s1-arm64-cross, but not root.
set -euo pipefail

package=${1:?usage: packaging/try-emulated.sh PACKAGE.deb NATIVE_BINARY}
native=("$2")
work=$(mktemp -d)
emulated=(qemu-aarch64 -L /usr/aarch64-linux-gnu "$work/package/usr/bin/peermon")
daemons=()
trap 'kill "${daemons[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT

start() { # NAME ADDRESS COMMAND...
    "${@:3}" daemon --name "$1" --listen "$2:29810" --join 127.0.0.2:29810 --http off \
        --socket "$work/$1.sock" --state-dir "$work/$1" --cluster-key-file "$work/key" \
        --config /dev/null 2>>"$work/log" &
    daemons+=($!)
}

# Runs a command until its output matches a pattern.
expect() { # PATTERN COMMAND...
    local deadline=$((SECONDS + 120))
    until "${@:2}" >"$work/output" 2>&1 && grep -qE -- "$1" "$work/output"; do
        if ((SECONDS > deadline)); then
            cat "$work/log" "$work/output" >&2
            echo "error: no output of \`${*:2}\` matched $1" >&2
            exit 1
        fi
        sleep 1
    done
}

on_native() { "${native[@]}" "$@" --api "$work/native.sock"; }
on_emulated() { "${emulated[@]}" "$@" --api "$work/emulated.sock"; }

dpkg-deb --extract "$package" "$work/package"
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$work/key")
start native 127.0.0.2 "${native[@]}"
start emulated 127.0.0.3 "${emulated[@]}"

expect 'emulated +alive' on_native nodes
expect 'native +alive' on_emulated nodes
expect '^emulated ' on_native query 'rate(node_context_switches_total[1m]) > 0'
expect '^native ' on_emulated query 'rate(node_context_switches_total[1m]) > 0'
expect emulated on_emulated sql 'SELECT DISTINCT node FROM samples'
expect qemu-aarch64 on_native ps --nodes emulated
expect 'Added|Saved' on_emulated alert rule add always --when 'mem.available > 0'
expect 'firing .* always +emulated' on_native alert list
echo "$(basename "$package") works under QEMU: gossip, history, queries, SQL, settings and alerts"
