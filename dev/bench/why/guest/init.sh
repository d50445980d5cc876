#!/bin/busybox sh
# shellcheck shell=dash
# The first process of a guest. It lays the guest's system disk over the host's files, and starts systemd there.
set -e

for module in /lib/modules/*/*.ko*; do
    module=${module##*/}
    busybox modprobe "${module%%.*}"
done

busybox mkdir -p /dev /host /system /new
busybox mount -t devtmpfs none /dev
busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=524288 host /host
busybox mount -t ext4 /dev/vda /system
busybox mount -t overlay -o lowerdir=/host,upperdir=/system/upper,workdir=/system/work overlay /new
busybox mount -t ext4 -o noatime /dev/vdb /new/scratch

# The kernel passes these two variables from its command line.
echo "${node_name:?}" >/new/etc/hostname
busybox ip address add "${node_address:?}/24" dev eth0
busybox ip link set eth0 mtu 9000 up

exec /bin/busybox switch_root /new /lib/systemd/systemd --unit=guest.target
