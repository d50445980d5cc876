#!/usr/bin/env bash
# Runs `cargo deny`, after installing it under target/tools if necessary.
set -euo pipefail

package=cargo-deny
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/$package")
export PATH="$PATH:$HOME/.cargo/bin:$prefix/bin"

if ! command -v "$package" >/dev/null; then
    echo "installing $package into $prefix" >&2
    # Prefer a prebuilt binary: compiling it takes several minutes.
    { command -v micromamba >/dev/null && micromamba create -qy -p "$prefix" -c conda-forge "$package" >&2; } ||
        CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$prefix" "$package@0.22.3"
fi
exec cargo deny "$@"
