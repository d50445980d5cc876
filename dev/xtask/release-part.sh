#!/usr/bin/env bash
# Prepares and runs one part of the release tests. Use it through `make test-release PART=NAME`, which
# checks the name, and passes its variables in the environment.
set -euo pipefail
cd "$(dirname "$0")/../.."

part=$1
target=${CARGO_TARGET_DIR:-target}
xtask=$target/debug/xtask
binary=$(realpath -ms "${PEERMON:-$target/release/peermon}")
read -ra only <<<"${ONLY:-}"

run_make() {
    make --no-print-directory "$@"
}

build_binary() {
    [ -n "${PEERMON:-}" ] || run_make build
}

# Runs the tests that name this part. The arguments are added to their environment.
run_tests() {
    run_make test-build
    env ${PEERMON:+"PEERMON=$binary"} "$@" "$xtask" test "release/$part" "${only[@]}"
}

case $part in
daemons)
    dev/xtask/deps.sh long
    run_make web-if-possible
    build_binary
    run_tests ATTACK_PEERMON="$binary"
    ;;
network)
    dev/xtask/deps.sh long
    run_make web-if-possible
    run_tests
    ;;
hardware)
    dev/xtask/deps.sh long
    build_binary
    condor=$(realpath -m "$target/htcondor")
    [ -d "$condor" ] || dev/xtask/unpack-debian.sh "$condor" trixie install condor base-files bash dash coreutils
    run_tests GUEST_PEERMON="$binary" CONDOR_ROOT="$condor"
    dev/bench/why/job_cgroup.py --peermon "$binary"
    ;;
packages | recipes)
    dev/xtask/deps.sh long
    build_binary
    run_tests PACKAGED_BINARY="$binary"
    ;;
upgrade)
    run_make deps test-build
    next=$(dev/xtask/next-version.sh)
    previous=$(dev/xtask/previous-version.sh)
    run_tests NEXT_PEERMON="$next" PREVIOUS_PEERMON="$previous"
    ;;
reference | old-data)
    run_make deps
    run_tests
    ;;
soak)
    run_make deps
    build_binary
    # Without optimisation, judging a long run is too slow.
    cargo build --locked --profile simulate -p peermon-reference
    "$target/simulate/peermon-reference" soak --peermon "$binary" --keep "$target/soak" \
        --seed "${SEED:-$RANDOM}" ${DURATION:+--duration "$DURATION"} ${NODES:+--nodes "$NODES"}
    ;;
lab)
    # 50 daemons need the optimised build. LAB_DAY and LAB_NIGHT give the lengths in seconds.
    cargo test --locked --profile simulate --workspace --test simulated -- --ignored lab::fifty large::
    ;;
month)
    # The simulator keeps the log in memory, and the descriptors of daemons that have crashed.
    ulimit -n "$(ulimit -Hn)"
    SIMULATE_LOG=${SIMULATE_LOG:-error} cargo test --locked --profile simulate --workspace --test simulated -- --ignored month::
    ;;
builds)
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items --locked --quiet
    cargo clippy -p peermon --no-default-features --locked -- -D warnings
    build_binary
    run_make test-build
    PANIC_PEERMON=$binary "$xtask" test basic sources::panics
    ;;
fuzz)
    run_make fuzz
    ;;
scenarios)
    run_make simulate
    # These generated scenarios have each shown a fault that is now fixed.
    "$target/simulate/peermon-simulate" run dev/cluster/scenarios/fixed/*.toml
    ;;
current-system)
    run_make deps test-build
    [ ${#only[@]} != 0 ] || only=(Prometheus Alertmanager)
    dev/xtask/current-references.sh "$xtask" test system "${only[@]}"
    ;;
current-reference | current-old-data)
    run_make deps
    dev/xtask/current-references.sh dev/xtask/release-part.sh "${part#current-}"
    ;;
*)
    run_tests
    ;;
esac
