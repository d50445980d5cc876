#!/bin/sh
# Compiles the examples with clang, lld and llvm-strip (Debian: clang lld llvm).
# The results are committed, so that the demo and the tests need no compiler.
set -eu
cd "$(dirname "$0")"

for name in anomaly stall; do
    clang --target=wasm32 -O2 -mbulk-memory -Wall -Werror -nostdlib \
        -Wl,--no-entry,--strip-all -o $name.wasm $name.c
    chmod -x $name.wasm
done

# -g emits the BTF that describes the maps. llvm-strip removes the rest of the debug information.
clang --target=bpfel -O2 -g -Wall -Werror -fdebug-compilation-dir=. -c -o syscalls.o syscalls.bpf.c
llvm-strip -g syscalls.o

sha256sum ./*.c ./*.h ./*.wasm ./*.o >SHA256SUMS
