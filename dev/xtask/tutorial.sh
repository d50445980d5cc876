#!/usr/bin/env bash
# Runs the commands of docs/guides/tutorial.md in one shell, and stops at the first that fails.
set -euo pipefail

binary=$(realpath -e "${1:?usage: dev/xtask/tutorial.sh BINARY}")
here=$(dirname "$(realpath "$0")")
source "$here/guide.sh"

scratch=$(mktemp -d)
finish() {
    local status=$?
    if [ "$status" != 0 ]; then
        tail -n 20 "$scratch"/*/*.log >&2 || true
        echo "error: the tutorial failed at: ${guide_command:-the start}" >&2
    fi
    for pid in $(jobs -p); do kill -KILL "$pid" 2>/dev/null || true; done
    wait
    rm -rf "$scratch"
    exit "$status"
}
trap finish EXIT
trap 'exit 1' INT TERM

# Isolate the daemons from the user's configuration, the LAN and the health of this machine.
unset "${!PEERMON_@}" "${!XDG_@}"
export HOME=$scratch TMPDIR=$scratch PATH=$scratch/bin:$PATH
export PEERMON_DISCOVERY_ENABLED=false PEERMON_PROBES_WITHOUT=all
mkdir "$scratch/bin"
ln -s "$binary" "$scratch/bin/peermon"

cd "$scratch"
run_guide "$here/../../docs/guides/tutorial.md"
