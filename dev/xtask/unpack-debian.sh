#!/usr/bin/env bash
# Unpacks packages of another Debian release into a new directory, and does not change the system.
#
#   dev/xtask/unpack-debian.sh DIRECTORY SUITE download|install PACKAGE...
#
# `download` takes only the named packages. `install` adds all their dependencies, as chroot(8) needs.
set -euo pipefail

directory=$(realpath -m "$1")
suite=$2
action=$3
shift 3

# shellcheck disable=SC2016 # apt expands this.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
if [ -z "$mirror" ]; then
    echo "error: apt knows no Debian mirror" >&2
    echo "hint: run apt-get update" >&2
    exit 1
fi

work=$directory.partial
rm -rf "$work"
mkdir -p "$work"/{lists/partial,cache,parts,partial}
cd "$work"
touch status
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >sources.list
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/parts"
    -o "Dir::State::Lists=$work/lists" -o "Dir::State::Status=$work/status" -o "Dir::Cache=$work/cache"
    -o "Dir::Cache::Archives=$work" -o "APT::Sandbox::User=$(id -un)")
# The system's hooks would update its own caches.
printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >apt.conf
"${apt[@]}" -c apt.conf update
"${apt[@]}" --download-only --no-install-recommends "$action" "$@"
for package in ./*.deb; do
    dpkg-deb -x "$package" root
done
mv root "$directory"
rm -rf "$work"
