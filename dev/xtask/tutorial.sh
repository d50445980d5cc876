#!/usr/bin/env bash
# Runs the commands of docs/tutorial.md in one shell, and stops at the first that fails.
#
# A command is a line that starts with "$ ". After a comment `<!-- until: REGEX -->`, the next
# command is repeated until it succeeds and its output matches.
set -euo pipefail

binary=$(realpath -e "${1:?usage: dev/xtask/tutorial.sh BINARY}")
tutorial=$(dirname "$(realpath "$0")")/../../docs/tutorial.md
readonly WAIT_SECONDS=60 # generous enough for a debug build on a loaded machine

scratch=$(mktemp -d)
finish() {
    local status=$?
    if [ "$status" != 0 ]; then
        tail -n 20 "$scratch"/*/*.log >&2 || true
        echo "error: the tutorial failed at: ${command:-the start}" >&2
    fi
    for pid in $(jobs -p); do kill -KILL "$pid" 2>/dev/null || true; done
    wait
    rm -rf "$scratch"
    exit "$status"
}
trap finish EXIT
trap 'exit 1' INT TERM

repeat_until() { # REGEX COMMAND
    local deadline=$((SECONDS + WAIT_SECONDS)) output
    until output=$(eval "$2" 2>&1) && [[ $output =~ $1 ]]; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            printf '%s\nerror: no success with output that matches: %s\n' "$output" "$1" >&2
            return 1
        fi
        sleep 0.3
    done
    printf '%s\n' "$output"
}

# Isolate the daemons from the user's configuration, the LAN and the health of this machine.
unset "${!PEERMON_@}" "${!XDG_@}"
export HOME=$scratch TMPDIR=$scratch PATH=$scratch/bin:$PATH
export PEERMON_DISCOVERY_ENABLED=false PEERMON_PROBES_WITHOUT=all
mkdir "$scratch/bin"
ln -s "$binary" "$scratch/bin/peermon"

# Join continued lines.
mapfile -t lines < <(sed -e ':a' -e '/\\$/{N;s/\\\n *//;ba}' "$tutorial")
cd "$scratch"
pattern=
count=0
for line in "${lines[@]}"; do
    if [[ $line =~ ^'<!-- until: '(.*)' -->'$ ]]; then
        pattern=${BASH_REMATCH[1]}
    elif [[ $line == '$ '* ]]; then
        echo "$line"
        command=${line#'$ '}
        if [ -n "$pattern" ]; then repeat_until "$pattern" "$command"; else eval "$command"; fi
        pattern=
        count=$((count + 1))
    fi
done
[ "$count" -gt 0 ]
echo "All $count commands succeeded."
