#!/usr/bin/env bash
# Boots an emulated machine with a failing NVMe drive and a healthy SATA disk, in which systemd runs
# the packaged units, and then hardware-checks.sh. The machine's /usr is this one's.
#
# Usage: hardware-guest.sh KERNEL_DIRECTORY PEERMON [QEMU OPTIONS]
# KERNEL_DIRECTORY is an unpacked Debian kernel package; see `dev/xtask/deps.sh long`.
set -euo pipefail

kernel=$1
peermon=$(realpath "$2")
shift 2
here=$(dirname "$(realpath "$0")")
packaging=$here/../../../../packaging
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

modules=$(find "$kernel" -type d -path '*/lib/modules/*' -prune)
version=${modules##*/}
mkdir -p "$work/initrd/"{bin,new,lib/modules/"$version"}
cp "$(command -v busybox)" "$work/initrd/bin/"
needed='9p[a-z_]*|netfs|fscache|virtio[a-z_]*|nvme(-core|-auth|-keyring)?|t10-pi|crc(64|-t10|t10)[a-z_-]*'
needed+='|scsi_(mod|common)|sd_mod|libata|(lib)?ahci'
find "$modules" -regextype egrep -regex ".*/($needed)\.ko.*" \
    -exec cp -t "$work/initrd/lib/modules/$version" {} +
busybox depmod -b "$work/initrd" "$version"

root=$work/initrd/files
units=$root/etc/systemd/system
mkdir -p "$root"/{usr,opt,proc,sys,dev,run,tmp,var/tmp,etc/{peermon,sysusers.d,systemd/system-generators}} "$units/peermon.service.d"
for directory in bin sbin lib lib64; do ln -s "usr/$directory" "$root/$directory"; done
echo 0123456789abcdef0123456789abcdef >"$root/etc/machine-id"
echo guest >"$root/etc/hostname"
cp "$packaging/peermon.sysusers" "$root/etc/sysusers.d/peermon.conf"
cp "$here/hardware-checks.sh" "$root/"
for unit in peermon.service peermon-hardware.service; do
    sed "s|=/usr/bin/peermon|=/opt/${peermon##*/}|" "$packaging/$unit" >"$units/$unit"
done
# Emulation is slow. The privileges stay as packaged.
printf '[Service]\nTimeoutStartSec=20min\nWatchdogSec=0\n' >"$units/peermon.service.d/slow.conf"
printf 'period = "10s"\nprobes.without = ["fork", "sockets", "write"]\n' >"$root/etc/peermon/peermon.toml"
cat >"$units/checks.service" <<END
[Unit]
Wants=peermon.service
After=peermon.service
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
ExecStart=/bin/bash /hardware-checks.sh /opt/${peermon##*/}
StandardOutput=file:/dev/console
END
for unit in /usr/lib/systemd/system/{sysinit,sockets,timers}.target.wants/*; do
    case $unit in
    *journald* | *sysusers*) ;;
    *) ln -sf /dev/null "$units/${unit##*/}" ;;
    esac
done
for generator in /usr/lib/systemd/system-generators/*; do
    ln -s /dev/null "$root/etc/systemd/system-generators/${generator##*/}"
done

cat >"$work/initrd/init" <<'END'
#!/bin/busybox sh
busybox modprobe -a virtio_pci 9pnet_virtio 9p crct10dif_generic crc64_rocksoft_generic nvme sd_mod ahci
busybox mount -t tmpfs -o mode=755 none /new
busybox cp -a /files/. /new
for share in usr opt; do
    busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=524288 $share /new/$share
done
exec /bin/busybox switch_root /new /usr/lib/systemd/systemd --unit=checks.service
END
chmod 755 "$work/initrd/init"
(cd "$work/initrd" && find . | busybox cpio -o -H newc >"$work/initrd.cpio" 2>/dev/null)

truncate -s 16M "$work/nvme" "$work/sata"
share=local,security_model=none,readonly=on,multidevs=remap
timeout 30m qemu-system-x86_64 -accel tcg -cpu max -M q35 -m 1536 -nographic -no-reboot \
    -nic none -kernel "$kernel/boot/vmlinuz-$version" -initrd "$work/initrd.cpio" \
    -append "console=ttyS0 loglevel=1 panic=-1 mitigations=off systemd.show_status=error" \
    -virtfs "$share,path=/usr,mount_tag=usr" -virtfs "$share,path=${peermon%/*},mount_tag=opt" \
    -drive "file=$work/nvme,if=none,id=nvme,format=raw" \
    -device nvme,serial=failing,drive=nvme,smart_critical_warning=4 \
    -drive "file=$work/sata,if=none,id=sata,format=raw" -device ide-hd,drive=sata \
    -device e1000,addr=9,romfile= "$@" </dev/null
