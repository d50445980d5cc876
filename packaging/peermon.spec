# Packages the files that package.sh has staged. The scriptlets use no systemd macros, so that any
# distribution can build the package.

%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: peermon
Version: %{package_version}
Release: %{package_release}
Summary: Peer-to-peer cluster monitor
License: MIT OR Apache-2.0
Requires(post): systemd
Requires(preun): systemd
Recommends: ca-certificates, smartmontools

%description
peermon runs one daemon on each machine and needs no server. Every node holds
a live table of the whole cluster, keeps history and evaluates alerts.

%install
cp -a "%{staged}/." "%{buildroot}"

%post
systemd-sysusers peermon.conf
/usr/share/peermon/protect-config
if [ "$1" = 1 ]; then
    systemctl --no-reload preset peermon.service || :
fi

%preun
# Python writes bytecode next to the client when root imports it.
rm -rf /usr/share/peermon/python/peermon/__pycache__ /usr/share/peermon/python/peermon/*/__pycache__
if [ "$1" = 0 ]; then
    systemctl --no-reload disable peermon-mount.service peermon.service || :
    if [ -d /run/systemd/system ]; then
        systemctl stop peermon-mount.service peermon.service || :
    fi
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" != 0 ]; then
        systemctl try-restart peermon.service || :
    fi
fi

%files
%dir /etc/peermon
# The group peermon does not exist yet when the files are unpacked.
%config(noreplace) %verify(not group) /etc/peermon/peermon.toml
/usr/bin/peermon
/usr/include/peermon.h
/usr/include/peermon-module
/usr/lib/NetworkManager/dispatcher.d/pre-down.d/peermon
/usr/lib/systemd/system/*.service
/usr/lib/sysusers.d/peermon.conf
/usr/share/bash-completion/completions/peermon
/usr/share/fish/vendor_completions.d/peermon.fish
/usr/share/zsh/site-functions/_peermon
/usr/share/peermon
%doc /usr/share/doc/peermon
%doc /usr/share/man/man1/*
