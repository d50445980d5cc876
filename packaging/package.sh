#!/usr/bin/env bash
# Packages a compiled binary. Needs no root.
set -euo pipefail
export LC_ALL=C
umask 022

usage() {
    cat >&2 <<'END'
Usage: packaging/package.sh [OPTIONS] BINARY DIRECTORY [deb] [rpm] [tar] [image] [wheel]

Writes the given formats (by default, all) and SHA256SUMS to DIRECTORY. The container image comes
with a Compose file and a DaemonSet, and needs apt to download its libraries. The Python wheel needs
the tools of packaging/wheel/requirements.txt on PATH. If BINARY has symbols, the packages get a
stripped copy, and the symbols go to a .debug file beside them.

  --release N       Package release, the part after the version [default: 1]
  --generator FILE  A peermon that runs on this machine, if BINARY does not
  --licences FILE   Licences of the libraries in BINARY
  --fast            Compress as little as possible, for tests

The maintainer of the .deb is $DEBFULLNAME <$DEBEMAIL>, or a placeholder if they are not set.
END
    exit 2
}

release=1 generator= licences= level=9
while [[ ${1:-} = -* ]]; do
    case $1 in
    --release) release=${2:?} && shift ;;
    --generator) generator=${2:?} && shift ;;
    --licences) licences=${2:?} && shift ;;
    --fast) level=0 ;;
    *) usage ;;
    esac
    shift
done
[ $# -ge 2 ] || usage
binary=$(realpath -e "$1") output=$(realpath -m "$2")
shift 2
[ $# -gt 0 ] || set -- deb rpm tar image wheel

here=$(dirname "$(realpath "$0")")
generator=$(realpath -e "${generator:-$binary}")
version=$("$generator" --version | cut -d ' ' -f 2)
version=${version/-/\~} # sorts a pre-release before the release
case $(readelf --file-header "$binary") in
*X86-64*) arch=x86_64 deb_arch=amd64 ;;
*AArch64*) arch=aarch64 deb_arch=arm64 ;;
*) echo "error: $binary is not an x86_64 or aarch64 executable" >&2 && exit 1 ;;
esac

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$output"

# Moves the symbols to a file of their own. The stripped binary has that file's name and checksum,
# by which debuggers and Rust's backtraces find it.
split_symbols() {
    local symbols=$output/peermon-${version/\~/-}-linux-$arch.debug objcopy=objcopy
    [ "$arch" = "$(uname -m)" ] || objcopy=$arch-linux-gnu-objcopy
    if ! command -v "$objcopy" >/dev/null; then
        echo "error: $objcopy not found: install binutils-${arch/_/-}-linux-gnu" >&2
        exit 1
    fi
    "$objcopy" --only-keep-debug "$binary" "$symbols"
    chmod 644 "$symbols"
    "$objcopy" --strip-all --add-gnu-debuglink="$symbols" "$binary" "$work/peermon"
    binary=$work/peermon
}

# Copies the Python client to DIRECTORY/peermon, without the bytecode that tests leave.
copy_python_client() { # DIRECTORY
    mkdir -p "$1"
    tar --create --exclude __pycache__ --directory "$here/../clients/python" peermon |
        tar --extract --no-same-owner --no-same-permissions --directory "$1"
}

# Installs the files that the .deb, the .rpm and the tarball have under a prefix such as /usr.
stage() { # PREFIX ZSH_DIRECTORY
    local share=$1/share
    install -D -m 755 "$binary" "$1/bin/peermon"
    install -D -m 644 -t "$1/lib/systemd/system" "$here"/*.service
    install -D -m 755 "$here/network-manager-pre-down" "$1/lib/NetworkManager/dispatcher.d/pre-down.d/peermon"
    install -D -m 644 "$here/peermon.sysusers" "$1/lib/sysusers.d/peermon.conf"
    install -D -m 644 -t "$share/doc/peermon" "$here"/../{README.md,CHANGELOG.md,LICENSE-*}
    cp -r "$here"/../{docs,SECURITY.md} "$share/doc/peermon"
    [ -z "$licences" ] || install -m 644 "$licences" "$share/doc/peermon/third-party-licences.md"

    mkdir -p "$share"/{peermon,bash-completion/completions,fish/vendor_completions.d,"zsh/$2"}
    cp -r "$here"/{ansible,bmc-sensors,clustershell,drop-ins,grafana,peermon.toml,protect-config} "$share/peermon"
    copy_python_client "$share/peermon/python"
    # Both headers keep their name, so that the examples compile unchanged.
    install -D -m 644 -t "$1/include" "$here/../clients/c/peermon.h"
    install -D -m 644 -t "$1/include/peermon-module" "$here/../examples/modules/peermon.h"

    "$generator" help --man "$share/man/man1" >/dev/null
    gzip -9n "$share"/man/man1/*
    "$generator" completions bash >"$share/bash-completion/completions/peermon"
    "$generator" completions fish >"$share/fish/vendor_completions.d/peermon.fish"
    # zsh runs this file for the first completion, so the file must also call the completer.
    { "$generator" completions zsh && echo '$_comps[peermon] "$@"'; } >"$share/zsh/$2/_peermon"
    chmod -R u=rwX,go=rX "$1"
}

maintainer() {
    local name=${DEBFULLNAME:-} email=${DEBEMAIL:-}
    if [[ $email =~ ^(.*[^\ ])\ *\<(.*)\>$ ]]; then # Debian's tools also accept "NAME <ADDRESS>"
        name=${name:-${BASH_REMATCH[1]}} email=${BASH_REMATCH[2]}
    fi
    # The top-level domain .invalid is reserved, so the placeholder is nobody's address.
    echo "${name:-peermon maintainers} <${email:-nobody@peermon.invalid}>"
}

build_deb() {
    local root=$work/deb compression=-Zxz # dpkg in Debian 10 and 11 cannot read zstd
    [ "$level" != 0 ] || compression=-Znone
    stage "$root/usr" vendor-completions
    install -D -m 640 "$here/peermon.toml" "$root/etc/peermon/peermon.toml"
    install -m 644 "$here/../LICENSE-MIT" "$root/usr/share/doc/peermon/copyright"
    # Unlike other distributions, Debian has one directory that every version of Python 3 searches.
    install -d "$root/usr/lib/python3/dist-packages"
    ln -s ../../../share/peermon/python/peermon "$root/usr/lib/python3/dist-packages"

    install -D -m 755 -t "$root/DEBIAN" "$here"/deb/{postinst,prerm,postrm}
    echo /etc/peermon/peermon.toml >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    sed -e "s/@VERSION@/$version-$release/" -e "s/@ARCH@/$deb_arch/" \
        -e "s/@MAINTAINER@/$(maintainer | sed 's|[/&\\]|\\&|g')/" \
        -e "s/@GLIBC@/$("$here/check-glibc.sh" "$binary")/" \
        -e "s/@SIZE@/$(du -sk "$root" | cut -f 1)/" "$here/deb/control" >"$root/DEBIAN/control"
    dpkg-deb --root-owner-group "$compression" --build "$root" \
        "$output/peermon_$version-${release}_$deb_arch.deb" >/dev/null
}

build_rpm() {
    local root=$work/rpm payload=w6.xzdio
    [ "$level" != 0 ] || payload=w0.gzdio
    stage "$root/usr" site-functions
    install -D -m 640 "$here/peermon.toml" "$root/etc/peermon/peermon.toml"

    rpmbuild -bb --quiet --target "$arch-linux" "$here/peermon.spec" \
        --define "package_version $version" --define "package_release $release" \
        --define "staged $root" --define "_binary_payload $payload" \
        --define "_topdir $work/rpmbuild" --define "_dbpath $work/rpmdb" --define "_tmppath $work" \
        --define "_rpmdir $output" --define "_rpmfilename peermon-$version-$release.$arch.rpm" >/dev/null
}

build_tar() {
    local name=peermon-${version/\~/-}-linux-$arch
    stage "$work/$name" site-functions
    sed -i -e 's|=/usr/bin/peermon|=/usr/local/bin/peermon|' -e 's|+/usr/share/|+/usr/local/share/|' \
        "$work/$name"/lib/systemd/system/*
    tar --create --owner 0 --group 0 --numeric-owner --sort name --directory "$work" "$name" |
        gzip -n "-$((level > 0 ? level : 1))" >"$output/$name.tar.gz"
}

build_image() {
    local tag=${version/\~/-} file
    if ! command -v apt-get >/dev/null; then
        echo "Skipping the container image: build it on Debian or Ubuntu." >&2
        return
    fi
    COMPRESSION_LEVEL=$((level > 0 ? level : 1)) "$here/container/image.sh" "$binary" "$deb_arch" "$tag" \
        "$output/peermon-$tag-linux-$arch.oci.tar" "$here"/../LICENSE-* ${licences:+"$licences"}
    for file in compose.yaml daemonset.yaml; do
        sed "s/@VERSION@/$tag/" "$here/container/$file" >"$output/peermon-$file"
    done
}

# Prints the version as Python spells it, such as 1.2.0rc1 for 1.2.0-rc.1.
pep440_version() {
    local -A phases=([alpha]=a [beta]=b [rc]=rc [dev]=.dev)
    if [[ $version =~ ^[0-9.]+$ ]]; then
        echo "$version"
    elif [[ $version =~ ^([0-9.]+)~(alpha|beta|rc|dev)\.?([0-9]*)$ ]]; then
        echo "${BASH_REMATCH[1]}${phases[${BASH_REMATCH[2]}]}${BASH_REMATCH[3]:-0}"
    else
        echo "error: a wheel cannot have the version ${version/\~/-}" >&2
        echo "hint: name a pre-release alpha, beta, rc or dev, as in 1.2.0-rc.1" >&2
        exit 1
    fi
}

build_wheel() {
    local root=$work/wheel python_version glibc
    if ! command -v hatchling >/dev/null || ! command -v wheel >/dev/null; then
        echo "error: hatchling or wheel not found" >&2
        echo "hint: in a virtual environment, run  pip install -r $here/wheel/requirements.txt" >&2
        exit 1
    fi
    python_version=$(pep440_version)
    glibc=$("$here/check-glibc.sh" "$binary")

    copy_python_client "$root"
    install -D -m 755 "$binary" "$root/bin/peermon"
    install -m 644 -t "$root" "$here"/../{clients/python/README.md,LICENSE-*}
    [ -z "$licences" ] || install -m 644 "$licences" "$root/LICENSE-THIRD-PARTY.md"
    sed "s/@VERSION@/$python_version/" "$here/wheel/pyproject.toml" >"$root/pyproject.toml"

    # Hatchling prints the file's name to standard error even when it succeeds.
    (cd "$root" && hatchling build --target wheel) 2>"$work/log" || { cat "$work/log" >&2 && exit 1; }
    wheel tags --remove --platform-tag "manylinux_${glibc/./_}_$arch" "$root"/dist/*.whl >/dev/null
    install -m 644 -t "$output" "$root"/dist/*.whl
}

if [[ $(readelf --section-headers --wide "$binary") = *' .symtab '* ]]; then
    split_symbols
fi
for format; do
    declare -F "build_$format" >/dev/null || usage
    "build_$format"
done
cd "$output"
sha256sum peermon[-_]* >SHA256SUMS
