#!/usr/bin/env bash
# Builds a made-up later version, by applying next-version.patch to a copy of the source. It prints the
# path of the binary. `make test-release PART=upgrade` runs this.
set -euo pipefail
cd "$(dirname "$0")/../.."

copy=$(realpath -m "${CARGO_TARGET_DIR:-target}")/next-version
mkdir -p "$copy"
# The times of the files are kept, so that a second run compiles only what the patch affects.
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$copy"
rm -f "$copy/crates/features/dashboards/src/notes.rs"
patch --quiet --strip 1 --directory "$copy" <dev/xtask/next-version.patch >&2 || {
    echo "error: dev/xtask/next-version.patch no longer applies; make the same additions again" >&2
    exit 1
}

cd "$copy"
# With these targets, the dependencies have the same features as in the tests.
CARGO_TARGET_DIR=target cargo build --quiet --locked --workspace --bin peermon --examples
echo "$copy/target/debug/peermon"
