#!/usr/bin/env bash
# Usage: run.sh SECONDS [TARGET...]. Fuzzes each target, or all of them. See README.md.
set -euo pipefail

seconds=${1:?usage: dev/fuzz/run.sh SECONDS [TARGET...]}
shift
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/fuzz")
host=$(rustc --print host-tuple)

# Fuzz the versions of the dependencies that peermon ships with.
cp "$root/Cargo.lock" "$root/dev/fuzz/driver/"
# This is the instrumentation of cargo-fuzz without a sanitizer, which works on stable Rust.
# --target keeps it out of build scripts and macros.
flags=-Cpasses=sancov-module
for option in level=3 inline-8bit-counters pc-table trace-compares; do
    flags+=" -Cllvm-args=-sanitizer-coverage-$option"
done
RUSTFLAGS=$flags "${CARGO:-cargo}" build --target "$host" --target-dir "$work" \
    --manifest-path "$root/dev/fuzz/driver/Cargo.toml"

cd "$work"
driver=$work/$host/debug/peermon-fuzz-driver
all=$(env -u FUZZ_TARGET "$driver" 2> >(grep -v __sanitizer_ >&2))
status=0
for name in ${*:-$all}; do
    grep -qx -- "$name" <<<"$all" || { echo "unknown target $name; choose from:" $all >&2; exit 2; }
    mkdir -p "failures/$name"
    # With thousands of edges, the entropic schedule takes more time than the target.
    if FUZZ_TARGET=$name "$driver" "corpus/$name" -artifact_prefix="$work/failures/$name/" \
        -dict="$root/dev/fuzz/dictionary" -max_total_time="$seconds" -max_len=4096 \
        -entropic=0 -timeout=20 -rss_limit_mb=1024 >"$name.log" 2>&1; then
        awk -v name="$name" '$2 == "DONE" { printf "%-16s ok: %s runs, %s edges\n", name, substr($1, 2), $4 }' "$name.log"
    else
        status=1
        printf '%-16s FAILED: see %s\n' "$name" "$work/$name.log"
        grep -A1 -E 'panicked at|ERROR: libFuzzer|Test unit written' "$name.log" | sed 's/^/    /' || true
    fi
done
exit $status
