#!/usr/bin/env bash
# Runs cargo-deny with the given arguments, installing it under target/tools if necessary.
set -euo pipefail

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
export PATH="$PATH:$tools/bin"

if ! command -v cargo-deny >/dev/null; then
    echo "installing cargo-deny into $tools"
    # Prefer a prebuilt binary: compiling it takes several minutes.
    { command -v micromamba >/dev/null && micromamba create -qy -p "$tools" -c conda-forge cargo-deny; } ||
        cargo install --quiet --locked --debug --root "$tools" cargo-deny@0.19.0
fi
exec cargo-deny "$@"
