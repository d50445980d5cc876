#!/usr/bin/env bash
# Prints the glibc version that a binary needs. With VERSION, also fails if the binary needs a newer
# one, or any other library.
#
# Usage: packaging/check-glibc.sh BINARY [VERSION]
set -euo pipefail
export LC_ALL=C

binary=${1:?usage: packaging/check-glibc.sh BINARY [VERSION]}
needed=$(readelf --version-info --wide "$binary" | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -V | tail -n 1)
echo "${needed:?$binary is not linked with glibc}"
[ $# -gt 1 ] || exit 0

if [ "$(printf '%s\n' "$needed" "$2" | sort -V | tail -n 1)" != "$2" ]; then
    echo "error: $binary needs glibc $needed, but must run on $2" >&2
    exit 1
fi
if readelf --dynamic "$binary" | grep NEEDED | grep -Ev '\[(lib(c|dl|m|pthread|rt|util)|ld-linux[^.]*)\.so' >&2; then
    echo "error: $binary needs the libraries above, which are not part of glibc" >&2
    exit 1
fi
