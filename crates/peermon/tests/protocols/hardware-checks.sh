#!/usr/bin/env bash
# Runs as root in the machine of hardware-guest.sh.
#
# Usage: hardware-checks.sh PEERMON
set -uo pipefail
peermon=$1

# Waits until the output of a command matches a pattern.
expect() { # PATTERN COMMAND...
    local pattern=$1 deadline=$((SECONDS + 400)) output
    shift
    until output=$("$@" 2>&1); grep -E "$pattern" <<<"$output"; do
        if ((SECONDS > deadline)); then
            printf 'no "%s" from %s:\n%s\n' "$pattern" "$*" "$output"
            journalctl --no-pager --lines 40
            exit 1
        fi
        sleep 3
    done
}

status() { cat "/proc/$(systemctl show --value -p MainPID "$1")/status"; }

expect 'CapBnd:.0{16}' status peermon
expect 'Seccomp:.2' status peermon-hardware

expect 'hardware-fault .*drive nvme0 is failing: its reliability' "$peermon" alert list
expect 'degraded' "$peermon" status --health
checks=$("$peermon" status --doctor)
expect 'drive health .* 2 of 2 drives read by the helper' echo "$checks"
expect 'kernel log .* read by the helper' echo "$checks"

# The kernel logs errors for a disk that goes offline while it is open.
exec 3</dev/sda
echo offline >/sys/block/sda/device/state
dd bs=4096 skip=1000 count=1 <&3 >/dev/null 2>&1
expect 'the kernel reported disk errors' "$peermon" status --health
expect 'kernel.warning .*I/O error.* dev sda' "$peermon" events --kind kernel
expect 'drive sda is offline' "$peermon" fault list

echo 1 >/sys/bus/pci/devices/0000:00:09.0/remove
expect 'network adapter 0000:00:09.0 has gone' "$peermon" fault list

expect 'Acknowledged .*nvme0' "$peermon" fault acknowledge guest nvme0
# Without the helper, the daemon says what it lacks, and remembers the rest.
systemctl stop peermon-hardware
ln -sf /dev/null /etc/systemd/system/peermon-hardware.service
systemctl daemon-reload
systemctl restart peermon
expect 'drive health .* not running for 2 of 2 drives: .*Permission denied' "$peermon" status --doctor
expect 'acknowledged by root' "$peermon" fault list
expect 'network adapter 0000:00:09.0 has gone' "$peermon" fault list

echo "all checks passed"
