#!/usr/bin/env bash
# Unpacks OpenSSH from Debian unstable into target/tmp/openssh, for the tests of jobs. It does not change
# the system. Delete that directory to get a newer version.
set -euo pipefail

directory=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}/tmp/openssh")
[ ! -x "$directory/bin/sshd" ] || exit 0

rm -rf "$directory"
mkdir -p "$directory/bin"
"$(dirname "$0")/unpack-debian.sh" "$directory/root" sid install openssh-client openssh-server

# The programs need the C library of their own release. sshd comes last, because it marks success.
libraries=usr/lib/$(uname -m)-linux-gnu
loader=$(cd "$directory/root" && echo "$libraries"/ld-linux-*.so.?)
for program in usr/bin/ssh usr/lib/openssh/sshd-session usr/lib/openssh/sshd-auth usr/sbin/sshd; do
    wrapper=$directory/bin/${program##*/}
    cat >"$wrapper" <<END
#!/bin/sh
root=\${0%/bin/*}/root
exec "\$root/$loader" --library-path "\$root/$libraries" "\$root/$program" "\$@"
END
    chmod +x "$wrapper"
done
