#!/usr/bin/env bash
# Writes a container image as an OCI archive. Needs no root, container engine or base image.
#
# Usage: image.sh BINARY ARCHITECTURE VERSION FILE [LICENCE...]
#
# ARCHITECTURE is amd64 or arm64. The C library and a shell come from the packages that this
# machine's apt offers for it.
set -euo pipefail
export LC_ALL=C
umask 022

binary=$1 arch=$2 version=$3 archive=$4
licences=("${@:5}")
name=localhost/peermon:$version
# The daemon's user. The DaemonSet has the same number.
user=19810

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root layout=$work/layout

# Runs apt-get with package lists of its own, so that it works for any user and architecture.
private_apt() {
    apt-get -qq -o "APT::Architecture=$arch" -o "APT::Architectures=$arch" \
        -o "Dir::State::Lists=$work/apt" -o Dir::State::Status=/dev/null -o "Dir::Cache=$work/apt" \
        -o "APT::Sandbox::User=$(id -un)" -o Acquire::Languages=none "$@"
}

unpack_packages() {
    mkdir -p "$work"/apt/partial "$work/packages" "$root"/{usr/{bin,lib,lib64},var/lib/dpkg/status.d}
    ln -s usr/{bin,lib,lib64} "$root"
    private_apt update
    cd "$work/packages"
    private_apt download libc6 libgcc-s1 busybox ca-certificates tzdata
    # This dependency has the licence of libgcc.
    private_apt download "$(dpkg-deb --field libgcc-s1_*.deb Depends | grep -o 'gcc-[0-9]*-base')"
    for package in *.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$root"
        # Vulnerability scanners read the versions here.
        dpkg-deb --field "$package" >"$root/var/lib/dpkg/status.d/${package%%_*}"
    done

    cd "$root"
    cat usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
    rm -rf usr/sbin usr/lib/*/gconv usr/share/{ca-certificates,gdb,initramfs-tools,lintian,man,zoneinfo/right}
    find usr/share/doc -type f ! -name copyright -delete
    for program in awk cat chmod chown df env grep ls ps sed sh sleep tar wget; do
        ln -s busybox "usr/bin/$program"
    done
}

add_peermon() {
    install -m 755 "$binary" "$root/usr/bin/peermon"
    install -d "$root/usr/share/doc/peermon" "$root/etc/peermon"
    [ ${#licences[@]} = 0 ] || install -m 644 "${licences[@]}" "$root/usr/share/doc/peermon"
    install -d -m 1777 "$root/tmp"
    install -d -m 700 "$root/var/lib/peermon"
    install -d "$root/run/peermon"
    printf '%s\n' root:x:0:0::/:/bin/sh "peermon:x:$user:$user::/var/lib/peermon:/bin/sh" >"$root/etc/passwd"
    printf '%s\n' root:x:0: "peermon:x:$user:" >"$root/etc/group"
}

digest() { # FILE
    sha256sum <"$1" | cut -d ' ' -f 1
}

# Adds a file to the blobs, and prints the fields of its descriptor.
add_blob() { # FILE MEDIA_TYPE
    cp "$1" "$layout/blobs/sha256/$(digest "$1")"
    printf '"mediaType": "application/vnd.oci.image.%s", "digest": "sha256:%s", "size": %s' \
        "$2" "$(digest "$1")" "$(stat -c %s "$1")"
}

write_layer() {
    local options=(--numeric-owner --sort name --directory "$root" --file "$work/layer.tar")
    local writable=(./run/peermon ./var/lib/peermon)
    tar --create "${options[@]}" --owner 0 --group 0 "${writable[@]/#/--exclude=}" .
    tar --append "${options[@]}" --owner "$user" --group "$user" "${writable[@]}"
    gzip -n "-${COMPRESSION_LEVEL:-9}" <"$work/layer.tar" >"$work/layer.tar.gz"
}

write_layout() {
    mkdir -p "$layout/blobs/sha256"
    cd "$work"
    cat >config.json <<END
{
  "created": "$(date -u +%FT%TZ)",
  "architecture": "$arch",
  "os": "linux",
  "config": {
    "User": "$user:$user",
    "Env": [
      "PATH=/usr/bin",
      "CONFIGURATION_DIRECTORY=/etc/peermon",
      "PEERMON_STATE_DIR=/var/lib/peermon",
      "PEERMON_API_SOCKET=/run/peermon/peermon.sock"
    ],
    "Entrypoint": ["peermon"],
    "Cmd": ["daemon"],
    "Volumes": { "/var/lib/peermon": {} },
    "Labels": {
      "org.opencontainers.image.title": "peermon",
      "org.opencontainers.image.version": "$version"
    }
  },
  "rootfs": { "type": "layers", "diff_ids": ["sha256:$(digest layer.tar)"] },
  "history": [{ "created_by": "packaging/container/image.sh" }]
}
END
    cat >manifest.json <<END
{
  "schemaVersion": 2,
  "mediaType": "application/vnd.oci.image.manifest.v1+json",
  "config": { $(add_blob config.json config.v1+json) },
  "layers": [{ $(add_blob layer.tar.gz layer.v1.tar+gzip) }]
}
END
    cat >"$layout/index.json" <<END
{
  "schemaVersion": 2,
  "manifests": [{
    $(add_blob manifest.json manifest.v1+json),
    "annotations": { "org.opencontainers.image.ref.name": "$name", "io.containerd.image.name": "$name" }
  }]
}
END
    echo '{ "imageLayoutVersion": "1.0.0" }' >"$layout/oci-layout"
    # `docker load` reads this file instead of the index.
    cat >"$layout/manifest.json" <<END
[{
  "Config": "blobs/sha256/$(digest config.json)",
  "RepoTags": ["$name"],
  "Layers": ["blobs/sha256/$(digest layer.tar.gz)"]
}]
END
}

(unpack_packages)
add_peermon
write_layer
(write_layout)
tar --create --owner 0 --group 0 --numeric-owner --sort name --directory "$layout" --file "$archive" \
    oci-layout index.json manifest.json blobs
