#!/usr/bin/env bash
# Prepares a machine of a lab: sshd with logins through logind, cron, and the users ada and bob, whose homes all share.
# /people has the ssh key `key` and the file `hosts`.
set -euo pipefail

chmod 755 /sys/fs/cgroup
chmod 1777 /var/tmp
chmod 666 /dev/pts/ptmx
ln -s pts/ptmx /dev/ptmx
printf '127.0.0.1 localhost\n%s\n' "$(cat /people/hosts)" >/etc/hosts
uid=7001
for user in ada bob; do
    useradd --base-dir /people --uid "$uid" --no-create-home --shell /bin/sh --password '*' "$user"
    install -d -o "$user" -g "$user" -m 700 "/people/$user"
    install -o "$user" -m 600 /people/key "/etc/ssh/key-$user"
    uid=$((uid + 1))
done
ssh-keygen -y -f /people/key >/etc/ssh/authorized
printf '%s\n' 'IdentityFile /etc/ssh/key-%u' 'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' 'LogLevel error' \
    >/etc/ssh/ssh_config
printf '%s\n' 'account required pam_permit.so' 'auth required pam_permit.so' 'session required pam_systemd.so' >/etc/pam.d/sshd
rm -f /run/nologin

systemctl start dbus systemd-logind cron
mkdir -p /run/sshd
systemd-run --quiet /usr/sbin/sshd -D -f /dev/null -h /people/key -o AuthorizedKeysFile=/etc/ssh/authorized -o UsePAM=yes
until ss -ltn | grep -q ':22 '; do sleep 0.2; done
