#!/usr/bin/env bash
# Links peermon so that the functions which a daemon runs are adjacent. dist.sh makes this rustc's linker.
#
# Usage: packaging/order-functions.sh LINKER_ARGUMENT...
#
# A daemon runs a sixth of its code. If that is scattered, the kernel's read-ahead brings in nearly all the rest.
# This script links once, runs two daemons on loopback under QEMU, which names each function that it translates,
# and links again.
set -euo pipefail

# Long enough for the first merge of the history, which comes after five minutes.
seconds=320

arguments=("$@")
for index in "${!arguments[@]}"; do
    if [ "${arguments[index]}" = -o ]; then binary=${arguments[index + 1]}; fi
done
[[ ${binary:?no output file} =~ .*/([a-z0-9_]+)-unknown-linux-gnu/ ]]
arch=${BASH_REMATCH[1]}
# cargo-zigbuild names its linker in this variable.
linker=CARGO_TARGET_${arch^^}_UNKNOWN_LINUX_GNU_LINKER
"${!linker}" "$@"

emulator=("qemu-$arch")
if [ "$arch" != "$(uname -m)" ]; then
    emulator+=(-L "/usr/$arch-linux-gnu")
fi
work=$(mktemp -d)
daemons=()
trap 'kill "${daemons[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# Several builds can run on one machine.
network=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$work/key")
echo 'discovery.enabled = false' >"$work/peermon.toml"
for node in 1 2; do
    "${emulator[@]}" -d in_asm -D "$work/$node.trace" "$binary" daemon --name "node-$node" \
        --listen "$network.$node:29810" --join "$network.1:29810" --http "$network.$node:29811" \
        --socket "$work/$node.sock" --state-dir "$work/$node" --cluster-key-file "$work/key" \
        --config "$work/peermon.toml" 2>>"$work/log" &
    daemons+=($!)
done
sleep "$seconds"
if ! "${emulator[@]}" "$binary" --api "$work/1.sock" nodes 2>>"$work/log" | grep -E '^node-2 +alive' >/dev/null; then
    cat "$work/log" >&2
    echo "error: the daemons did not form a cluster under ${emulator[*]}" >&2
    exit 1
fi

sed -n 's/^IN: \(..*\)/\1/p' "$work"/*.trace | LC_ALL=C sort -u >"$work/functions"
if [ ! -s "$work/functions" ]; then
    echo "error: ${emulator[0]} named no function; was $binary linked without symbols?" >&2
    exit 1
fi
# Zig has no --symbol-ordering-file. The data sections have the jump tables of the functions.
{
    echo 'SECTIONS { .text.hot : { *('
    sed 's/.*/.text.& .text.unlikely.&/' "$work/functions"
    echo ') } } INSERT BEFORE .text;'
    echo 'SECTIONS { .rodata.hot : { *('
    sed 's/.*/.rodata.&/' "$work/functions"
    echo ') } } INSERT BEFORE .rodata;'
} >"$work/order.ld"
"${!linker}" "$@" "-Wl,-T,$work/order.ld"
