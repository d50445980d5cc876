# A machine that runs Debian's PostgreSQL and nginx.

start_mail_server
form_cluster "${nodes[@]}"
version=$(ls /usr/lib/postgresql | tail -n 1)
[ -d "/etc/postgresql/$version/main" ] || pg_createcluster "$version" main
systemctl start nginx "postgresql@$version-main"
# The exporters are installed already, and there is no network for upgrades.
echo 'APT::Get::Upgrade "false";' >/etc/apt/apt.conf.d/no-upgrade
