#!/usr/bin/env bash
# Builds version 1.0.0 from the repository's history, and prints the path of the binary.
# `make test-release PART=upgrade` runs this.
set -euo pipefail
cd "$(dirname "$0")/../.."

commit=872a6c43
copy=$(realpath -m "${CARGO_TARGET_DIR:-target}")/previous-version
mkdir -p "$copy"
git archive "$commit" | tar -x -C "$copy"

cd "$copy"
CARGO_TARGET_DIR=target cargo build --quiet --locked --workspace --bin peermon --example promqltest
echo "$copy/target/debug/peermon"
