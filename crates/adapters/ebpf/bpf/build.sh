#!/bin/sh
# Usage: build.sh [OUTPUT [el|eb]]. Compiles capture.bpf.c with clang 10 or newer.
# Without arguments, updates the prebuilt capture.o and the hash of its source.
set -eu
cd "$(dirname "$0")"
out=${1:-capture.o}
# -g emits the BTF that the loader needs. The DWARF is stripped below.
clang -target "bpf${2:-el}" -mcpu=v2 -O2 -g -Wall -Werror -fdebug-compilation-dir=. -c capture.bpf.c -o "$out"
strip=$(clang -print-prog-name=llvm-strip)
command -v "$strip" >/dev/null || strip=llvm-strip
"$strip" -g "$out"
if [ $# = 0 ]; then
    cat kernel.h capture.bpf.c build.sh | sha256sum | cut -d' ' -f1 >capture.o.source
fi
