#!/usr/bin/env bash
# Cross-compiles the client into DIRECTORY for the test under Wine.
#
# Needs gcc-mingw-w64-x86-64-win32 and Rust's x86_64-pc-windows-msvc target, either from rustup or
# in $WINDOWS_SYSROOT. MinGW replaces Microsoft's libraries here, so build releases on Windows.
set -euo pipefail

source=$(realpath "$(dirname "$0")/src/main.rs")
sysroot=$(rustc --print sysroot)
linker=$(rustc --print target-libdir)/../bin/rust-lld
cd "${1:?usage: build-for-wine.sh DIRECTORY}"
gcc=x86_64-w64-mingw32-gcc
mingw=$(dirname "$($gcc -print-file-name=crt2.o)")

for library in kernel32 ntdll userenv ws2_32 dbghelp msvcrt; do
    ln -sf "$mingw/lib$library.a" "$library.lib"
done
printf 'LIBRARY msvcrt.dll\nEXPORTS\n__CxxFrameHandler3\n' >unwind.def
x86_64-w64-mingw32-dlltool -d unwind.def -l unwind.a
$gcc -xc -c - -o symbols.o <<<'int _fltused; void *type_info[1];'

arguments=(
    -lldmingw "$mingw"/{crt2.o,libmingw32.a,libmingwex.a} unwind.a symbols.o
    "$($gcc -print-libgcc-file-name)"
    -alternatename:{__image_base__=__ImageBase,__chkstk=___chkstk_ms,'??_7type_info@@6B@=type_info'}
)
"$sysroot/bin/rustc" --edition 2024 --target x86_64-pc-windows-msvc -L . -L "$mingw" \
    -C linker="$linker" \
    --sysroot "${WINDOWS_SYSROOT:-$sysroot}" "${arguments[@]/#/-Clink-arg=}" \
    "$source" -o peermon-path.exe

# Wine 8 lacks the library from which Rust gets random numbers.
$gcc -xc - -shared -ladvapi32 -o bcryptprimitives.dll <<'C'
unsigned char SystemFunction036(void *, unsigned long);
__declspec(dllexport) int ProcessPrng(void *data, unsigned long long size) {
    return SystemFunction036(data, size);
}
C
