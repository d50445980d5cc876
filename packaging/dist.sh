#!/usr/bin/env bash
# Compiles peermon for glibc 2.28 and packages it in target/dist. `make dist` runs this.
#
# Usage: packaging/dist.sh [x86_64] [aarch64]
#        packaging/dist.sh --unstripped [RUSTC_FLAG...]
#
# The second form only compiles this machine's binary, with its symbols, for benchmarks and profiling.
#
# The default is every architecture for which Rust's standard library is installed. Zig is the C
# compiler and linker, because it can target any architecture and glibc version.
set -euo pipefail
cd "$(dirname "$0")/.."

glibc=2.28
tools=(ziglang==0.17.1 cargo-zigbuild==0.25.1)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(uname -m)
# Otherwise Cargo would put the build scripts of the `dist` profile in target/dist, among the packages.
export CARGO_TARGET_DIR=$target/dist-build

has_std() { [ -d "$(rustc --print target-libdir --target "$1-unknown-linux-gnu")" ]; }

# Prints the licence files of the crates that are compiled into the binary.
licences() {
    local name version licence file
    cargo tree --locked -p peermon --target "$1" -e normal,no-proc-macro --prefix none --format '{p} {l}' |
        sed 's/ (\*)$//' | grep -v ' (/' | sort -u |
        while read -r name version licence; do
            printf '\n## %s %s (%s)\n\n' "$name" "$version" "$licence"
            for file in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}"/{LICEN[CS]E,licen[cs]e,COPYING,NOTICE}*; do
                if [ -f "$file" ]; then cat "$file"; fi
            done
        done
}

install_tools() {
    [ -x "$target/zig/bin/pip" ] || python3 -m venv "$target/zig"
    "$target/zig/bin/pip" install --quiet "${tools[@]}" --requirement packaging/wheel/requirements.txt
    export PATH="$target/zig/bin:$PATH"
}

compile() { # ARCHITECTURE RUSTC_FLAG...
    cargo-zigbuild rustc --profile dist --locked -p peermon --bin peermon --target "$1-unknown-linux-gnu.$glibc" \
        -- "-Clinker=$PWD/packaging/order-functions.sh" "${@:2}"
}

if [ "${1:-}" = --unstripped ]; then
    install_tools
    compile "$host" "${@:2}"
    exit
fi
if [ $# = 0 ]; then
    for arch in x86_64 aarch64; do
        if has_std "$arch"; then
            set -- "$@" "$arch"
        else
            echo "Skipping $arch: it needs  rustup target add $arch-unknown-linux-gnu" >&2
        fi
    done
fi
for arch; do
    has_std "$arch" || {
        echo "error: cannot build for $arch: run  rustup target add $arch-unknown-linux-gnu" >&2
        exit 1
    }
    [ "$arch" = "$host" ] || [ -e "/usr/$arch-linux-gnu/lib/libgcc_s.so.1" ] || {
        echo "error: cannot run the $arch binary: install Debian's libc6 and libgcc-s1 cross packages for it" >&2
        exit 1
    }
done

install_tools

# The host's binary is always built, because it generates the manual pages and completions.
binary() { echo "$CARGO_TARGET_DIR/$1-unknown-linux-gnu/dist/peermon"; }
mapfile -t built < <(printf '%s\n' "$host" "$@" | sort -u)
for arch in "${built[@]}"; do
    compile "$arch"
    packaging/check-glibc.sh "$(binary "$arch")" "$glibc"
done

rm -rf "$target/dist"
mkdir -p "$target/dist"

# The small client for path tests is one file, which visitors run without installing it.
build_client() {
    cargo zigbuild --profile dist --locked -p peermon-path --target "$1" --config 'profile.dist.strip="symbols"'
}
for arch; do
    build_client "$arch-unknown-linux-gnu.$glibc"
    packaging/check-glibc.sh "$(binary "$arch")-path" "$glibc"
    cp "$(binary "$arch")-path" "$target/dist/peermon-path-linux-$arch"
done
windows=x86_64-pc-windows-gnu
if [ -d "$(rustc --print target-libdir --target "$windows")" ]; then
    build_client "$windows"
    cp "$CARGO_TARGET_DIR/$windows/dist/peermon-path.exe" "$target/dist/peermon-path-windows-x86_64.exe"
else
    echo "Skipping peermon-path for Windows: it needs  rustup target add $windows" >&2
fi

for arch; do
    licences "$arch-unknown-linux-gnu" >"$target/licences.md"
    packaging/package.sh --generator "$(binary "$host")" --licences "$target/licences.md" \
        "$(binary "$arch")" "$target/dist"
    if ! grep -q -- "-$arch\.debug\$" "$target/dist/SHA256SUMS"; then
        echo "error: $(binary "$arch") has no symbols" >&2
        exit 1
    fi
done
for package in "$target"/dist/*_arm64.deb; do
    if [ "$host" != aarch64 ] && [ -f "$package" ]; then
        packaging/try-emulated.sh "$package" "$(binary "$host")"
    fi
done
ls -lh "$target/dist"
