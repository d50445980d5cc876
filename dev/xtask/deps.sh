#!/usr/bin/env bash
# Installs missing Debian packages when run as root, and otherwise prints the command to run.
#
#   build        needed to compile; a missing package is an error
#   dist         `build` plus the packaging tools
#   test         programs that the tests run against
#   long         `test` plus an emulator and its kernel, for `make test-release`
#   bench        `test` plus the other programs that benchmarks compare with
#   fuzz         `build` plus a C++ compiler for libFuzzer
#   scripts      `build` plus Python, which installs the tools of `make check-scripts`
#   shellcheck   `build` plus ShellCheck, where micromamba cannot install it
set -euo pipefail

level=${1:?usage: dev/xtask/deps.sh build|dist|test|long|bench|fuzz|scripts|shellcheck}
export PATH="$PATH:/usr/sbin:/sbin:$HOME/.cargo/bin"

missing=()
need() { # COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 || missing+=("$2")
}

# The tests of jobs also use a current OpenSSH.
unpack_current_openssh() {
    "$(dirname "$0")/current-openssh.sh" || echo "could not download a current OpenSSH; its tests will be skipped" >&2
}

# Downloads Debian's kernel for the tests that need cgroup v2. Installing it would change the host's.
unpack_guest_kernel() {
    local kernel="${CARGO_TARGET_DIR:-target}/tmp/guest-kernel" package
    [ ! -d "$kernel/boot" ] || return 0
    package=$(apt-cache depends linux-image-amd64 2>/dev/null | awk '/Depends:/ { print $2; exit }') || true
    mkdir -p "$kernel"
    (cd "$kernel" && apt-get download -qq "$package" && dpkg-deb -x ./*.deb . && rm ./*.deb) ||
        echo "could not download a kernel; the test of cgroup v2 will be skipped" >&2
}

command -v cargo >/dev/null 2>&1 || {
    echo "Rust is not installed. Install it from https://rustup.rs and try again." >&2
    exit 1
}
need cc "gcc libc6-dev" # ring contains C code
if [ "$level" = fuzz ]; then
    need c++ g++
fi
if [ "$level" = scripts ]; then
    python3 -c "import ensurepip" >/dev/null 2>&1 || missing+=(python3-venv)
fi
if [ "$level" = shellcheck ]; then
    need shellcheck shellcheck
fi
if [ "$level" = dist ]; then
    need dpkg-deb dpkg
    need rpmbuild rpm
    need readelf binutils
    need "qemu-$(uname -m)" qemu-user # finds the functions that a daemon runs
    python3 -c "import ensurepip" >/dev/null 2>&1 || missing+=(python3-venv) # for Zig from PyPI
fi
required=${#missing[@]}
if [ "$level" = dist ] && [ "$(uname -m)" != aarch64 ]; then
    need aarch64-linux-gnu-objcopy binutils-aarch64-linux-gnu # strips the aarch64 binary
    [ -d /usr/aarch64-linux-gnu/lib ] || missing+=(libc6-arm64-cross libgcc-s1-arm64-cross)
fi
if [ "$level" = test ] || [ "$level" = long ] || [ "$level" = bench ]; then
    need git git
    need openssl openssl
    need systemctl systemd # runs the packaged unit
    need rpmbuild rpm
    /usr/bin/python3 -c "import apt" >/dev/null 2>&1 || missing+=(python3-apt) # used by the Ansible role
    need ip iproute2
    need nft nftables
    need setpriv util-linux
    need prometheus prometheus
    need promtool prometheus
    need prometheus-alertmanager prometheus-alertmanager
    need prometheus-blackbox-exporter prometheus-blackbox-exporter
    need faketime faketime # gives a daemon a wrong clock
    /usr/bin/python3 -c "import aiosmtpd" >/dev/null 2>&1 || missing+=(python3-aiosmtpd)
    need prometheus-node-exporter prometheus-node-exporter
    need ssh openssh-client
    need sshd openssh-server
    need mpirun.openmpi openmpi-bin
    need mpiexec.mpich mpich
    need parallel parallel
    need snakemake snakemake
    need jq jq
    need tcsh tcsh
    need fish fish
    need clush clustershell
    need pdsh pdsh
    need scontrol slurm-client
    need slurmctld slurmctld
    need slurmd slurmd
    need podman "podman crun"
    need busybox busybox-static
    need dbus-daemon dbus
    [ -e /usr/share/pam-configs/systemd ] || missing+=(libpam-systemd)
    need snmpd snmpd
    need snmptrap snmp
    need gmond ganglia-monitor
    need gmetad gmetad
    need slapd slapd
    need ldapsearch ldap-utils
    need nslcd "nslcd libnss-ldapd"
    need ansible ansible-core
    need dask-ssh python3-distributed
    /usr/bin/python3 -c "import paramiko" >/dev/null 2>&1 || missing+=(python3-paramiko) # used by dask-ssh
    need named bind9
    need tsig-keygen bind9-utils
    need dig bind9-dnsutils
    need minisign minisign
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
    need pgbouncer pgbouncer
    need clickhouse-server clickhouse-server
    need victoria-metrics victoria-metrics
    python3 -c "import ensurepip" >/dev/null 2>&1 || missing+=(python3-venv) # for counterparts from PyPI
    need /usr/lib/nagios/plugins/check_disk monitoring-plugins-basic
    need ping iputils-ping
    need nginx nginx-light
    need icecast2 icecast2
    need iperf3 iperf3
    need scapy python3-scapy
    need sysctl procps
    need tmux tmux
    need wat2wasm wabt
    need bpftool bpftool
    need fusermount3 fuse3
    need vmstat procps
    need htop htop
    need iostat sysstat
    need curl curl
    need mypy mypy
    command -v micromamba >/dev/null || need shellcheck shellcheck # for `make check`
    /usr/bin/python3 -c "import pandas" >/dev/null 2>&1 || missing+=(python3-pandas) # for the Python client
    need flit flit # builds the Python client
    /usr/bin/python3 -c "import pip, psutil" >/dev/null 2>&1 || missing+=(python3-pip python3-psutil)
    need chromium chromium
fi
if [ "$level" = long ]; then
    need prometheus-nginx-exporter prometheus-nginx-exporter
    need prometheus-postgres-exporter prometheus-postgres-exporter
    need catatonit catatonit # for `podman kube play`
    need runc runc           # unlike crun, it works without the right to raise limits
    need podman-compose podman-compose
    need iptables iptables
    need /usr/lib/cni/dnsname golang-github-containernetworking-plugin-dnsname # resolves the names of services
    need qemu-system-x86_64 qemu-system-x86
    need sudo sudo
    need crontab cron
    need pkcheck polkitd
    need rpc.nfsd nfs-kernel-server # runs only in the emulator
    [ -e /usr/lib/systemd/user/dbus.socket ] || missing+=(dbus-user-session)
    need smartctl smartmontools
    need ipmitool ipmitool
    need ipmi_sim openipmi
    need busybox busybox-static
fi
if [ "$level" = bench ]; then
    need serf serf
    need netdata netdata-core
    need slurmdbd slurmdbd
    need mariadbd mariadb-server-core
    need mariadb mariadb-client-core
fi
if [ ${#missing[@]} = 0 ]; then
    [ "$level" != long ] || unpack_guest_kernel
    [ "$level" != test ] || unpack_current_openssh
    exit 0
fi

read -ra packages <<<"$(printf '%s\n' "${missing[@]}" | tr ' ' '\n' | sort -u | tr '\n' ' ')"
line="apt-get install --no-install-recommends ${packages[*]}"
problem=
if ! command -v apt-get >/dev/null 2>&1; then
    problem="missing: ${packages[*]} (these are Debian's names; install them with this system's tools)"
elif [ "$(id -u)" != 0 ]; then
    problem="missing: run  sudo $line"
else
    # Prevent Debian from starting the services it installs.
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod 755 "$policy"
        trap 'rm -f "$policy"' EXIT
    fi
    export DEBIAN_FRONTEND=noninteractive
    echo "installing ${packages[*]}"
    log=$(mktemp)
    if ! { apt-get update -q && apt-get install -qy --no-install-recommends "${packages[@]}"; } >"$log" 2>&1 </dev/null; then
        tail -n 5 "$log" >&2
        problem="could not install ${packages[*]}: see the lines above, then run  $line"
    fi
    rm -f "$log"
fi
[ "$level" != long ] || unpack_guest_kernel
[ "$level" != test ] || unpack_current_openssh
[ -n "$problem" ] || exit 0
echo "$problem" >&2
if [ "$required" -gt 0 ]; then exit 1; fi
echo "Tests that need these packages will be skipped, or fail under CI=true." >&2
