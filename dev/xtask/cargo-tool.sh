#!/usr/bin/env bash
# Runs `cargo deny` or `cargo nextest`, after installing it under target/tools if necessary.
set -euo pipefail

case ${1:-} in
deny) source=(cargo-deny@0.19.0) ;;
nextest) source=(cargo-nextest@0.9.128 --no-default-features --features default-no-update) ;;
*) echo "usage: dev/xtask/cargo-tool.sh deny|nextest [ARGUMENT...]" >&2 && exit 2 ;;
esac
package=cargo-$1
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/$package")
export PATH="$PATH:$HOME/.cargo/bin:$prefix/bin"

if ! command -v "$package" >/dev/null; then
    echo "installing $package into $prefix" >&2
    # Prefer a prebuilt binary: compiling it takes several minutes.
    { command -v micromamba >/dev/null && micromamba create -qy -p "$prefix" -c conda-forge "$package" >&2; } ||
        CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$prefix" "${source[@]}"
fi
exec cargo "$@"
