#!/usr/bin/env bash
# Prepares a machine for run.sh. /tmp has the ssh key `key` and the file `hosts` of all machines.
set -euo pipefail

# The daemon's user must be able to read the cgroups.
chmod 755 /sys/fs/cgroup
systemctl start dbus
printf '127.0.0.1 localhost\n%s\n' "$(cat /tmp/hosts)" >/etc/hosts

chmod 600 /tmp/key
ssh-keygen -y -f /tmp/key >/tmp/authorized
cat >/etc/ssh/ssh_config <<'END'
IdentityFile /tmp/key
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel error
END
mkdir -p /run/sshd
systemd-run --quiet /usr/sbin/sshd -D -f /dev/null -h /tmp/key -o AuthorizedKeysFile=/tmp/authorized \
    -o StrictModes=no -o 'Subsystem=sftp internal-sftp'
until ss -ltn | grep -q ':22 '; do sleep 0.2; done
