# Sets up and checks the features in a container. Usage: bash features.sh FUNCTION [ARGUMENT]

set -Eeu -o pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
plugins=/usr/lib/nagios/plugins
state=/var/lib/peermon

eventually() {
    until output=$(bash "$0" "$@" 2>&1); do
        ((SECONDS < 60)) || { echo "$output" && peermon source list && return 1; }
        sleep 1
    done
}

# Succeeds if the latest sample of the selector $1 matches the regular expression $2.
has_sample() { peermon watch "$1" --count 1 --timeout 3s --json | grep -E "\"value\":${2:-}"; }

as_nobody() { runuser --user nobody -- "$@"; }

start_postgres() {
    local programs=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
    install -d -o nobody /srv/postgres
    as_nobody "$programs/initdb" --no-sync --username peermon --auth trust /srv/postgres
    systemd-run --uid nobody "$programs/postgres" -D /srv/postgres -F -c unix_socket_directories=
}

start_slapd() {
    printf '%s\n' 'include /etc/ldap/schema/core.schema' 'database monitor' >/tmp/slapd.conf
    systemd-run /usr/sbin/slapd -d0 -f /tmp/slapd.conf -h ldap://127.0.0.1
}

start_slurm() {
    # Slurm resolves names with AI_ADDRCONFIG, which fails if 127.0.0.1 is the only address.
    ip address add 127.0.0.9/8 dev lo
    mkdir -p /etc/slurm /srv/slurm
    printf '%s\n' ClusterName=test SlurmctldHost=localhost AuthType=auth/none CredType=cred/none \
        StateSaveLocation=/srv/slurm ProctrackType=proctrack/linuxproc \
        'NodeName=worker NodeAddr=127.0.0.1 CPUs=1' 'PartitionName=main Nodes=worker' \
        >/etc/slurm/slurm.conf
    systemd-run --unit slurm /usr/sbin/slurmctld -D
}

set_up() {
    dpkg --install /tmp/1.deb
    mknod -m 666 /dev/fuse c 10 229
    mkdir -p /srv/textfile /run/sshd
    echo 'from_file 1' >/srv/textfile/a.prom
    install -m 640 -g adm <(echo error) /var/log/app.log

    useradd --shell /bin/sh --home-dir / --password '*' polled
    ssh-keygen -q -t ed25519 -N '' -f /etc/peermon/id
    chown peermon /etc/peermon/id
    ssh-keygen -q -t ed25519 -N '' -f /tmp/host-key
    systemd-run /usr/sbin/sshd -D -f /dev/null -h /tmp/host-key \
        -o AuthorizedKeysFile=/etc/peermon/id.pub -o StrictModes=no
    echo "localhost $(cat /tmp/host-key.pub)" >/etc/ssh/ssh_known_hosts
    systemd-run /usr/sbin/snmpd -f -C --rocommunity=public 127.0.0.1:161
    systemd-run iperf3 --server
    systemd-run --unit mail /usr/bin/python3 -um aiosmtpd --nosetuid --listen 127.0.0.1:25
    start_postgres
    start_slapd
    start_slurm
    systemd-run --unit webhook python3 -uc '
from http.server import *
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()'

    cat >/etc/peermon/peermon.toml <<END
cpu_budget = "off"
modules.ebpf = true
api.https = "127.0.0.1:19443"
dns = { listen = ["127.0.0.1:5353"], zone = "example.org" }
compat.ganglia_listen = "127.0.0.1:8649"
alerts.commands = { act = ["touch", "$state/acted"], notify = ["touch", "$state/notified"] }
export = [
  { command = ["tee", "$state/exported"], metrics = ["load.1"], interval = "2s" },
  { remote_write = "http://localhost:8000/write", metrics = ["load.1"], interval = "2s" },
  { store = "postgres://peermon@127.0.0.1/postgres", metrics = ["load.1"], interval = "2s" },
]
source = [
  { kind = "exec", target = "echo from_exec 1" },
  { kind = "exec", name = "ssh", target = "echo from_ssh 1", ssh = "polled@localhost", ssh_options = ["-i", "/etc/peermon/id"] },
  { kind = "exec", name = "file", target = "sh -c 'grep -q error /var/log/app.log && echo from_log 1'" },
  { kind = "exec", name = "journal", target = "sh -c 'journalctl -n 1 _PID=1 | grep -q systemd.1 && echo from_journal 1'" },
  { kind = "nagios", target = "$plugins/check_disk -w 1 -c 1 -p /" },
  { kind = "nagios", target = "$plugins/check_ping -H 127.0.0.1 -w 900,90% -c 999,99% -p 1" },
  { kind = "textfile", target = "/srv/textfile" },
  { kind = "snmp", name = "switch", target = "127.0.0.1", interval = "5s" },
  { kind = "http", name = "web", target = "http://localhost:19811/metrics", interval = "5s" },
  { kind = "ganglia", name = "gmond", target = "127.0.0.1:8649", interval = "5s" },
  { kind = "ldap", target = "ldap://127.0.0.1", base = "cn=Connections,cn=Monitor", interval = "5s" },
  { kind = "slurm", interval = "5s" },
  { kind = "snmptrap", target = "127.0.0.1:1162" },
  { kind = "statsd" },
]
END
    systemctl restart peermon
    systemctl start peermon-mount
    install -m 600 $state/cluster.keys /tmp/cluster.keys
    systemd-run peermon daemon --config /dev/null --name peer --listen 127.0.0.2:19820 --http off \
        --socket /tmp/peer.sock --state-dir /tmp/peer --cluster-key-file /tmp/cluster.keys \
        --join 127.0.0.1

    peermon alert receiver add hook --webhook http://localhost:8000/hook
    peermon alert receiver add mail --smtp smtp://127.0.0.1 --to ops@example.org
    peermon alert receiver add command --command notify --nodes node
    peermon alert rule add test --when 'from_exec > 0' --run act
    peermon module add /tmp/anomaly.wasm --nodes node --timeout 0
    peermon module add /tmp/syscalls.o --nodes node --timeout 0
    peermon path mesh add all --nodes all --interval 5s
    as_nobody peermon service add web --port 8000 --check tcp --ttl 1h
}

list_checks() { compgen -A function check_; }

check_action() { test -e $state/acted; }
check_command_receiver() { test -e $state/notified; }
check_dns() { dig +short -p 5353 @127.0.0.1 peer.example.org | grep 127.0.0.2; }
check_ebpf_module() { has_sample module.syscalls.calls; }
check_exec() { has_sample from_exec && has_sample from_ssh; }
check_export() { grep peermon_load_1 $state/exported && journalctl --unit webhook | grep 'POST /write'; }
check_ganglia() { has_sample ganglia.load_one; }
check_history() { as_nobody peermon sql 'SELECT DISTINCT metric FROM samples' | grep from_exec; }
check_http_source() { has_sample check.http.status 200; }
check_https() { curl -sSf --cacert $state/https.crt https://localhost:19443/api/v1/nodes; }
check_ldap() { has_sample ldap.entries; }
check_log_files() { has_sample from_log && has_sample from_journal; }
check_mail() { journalctl --unit mail | grep 'To: ops@example.org'; }
check_mesh() { has_sample 'peermon_path_rtt_seconds{peer=peer}'; }
check_mount() { as_nobody cat /cluster/{node,peer}/{loadavg,net/dev,metrics/mem.available}; }
check_nagios() { has_sample 'nagios.status{check=check_disk}' 0; }
check_path_iperf3() { peermon path node iperf3://127.0.0.1:5201 --quick --rate 10M; }
check_ping() { has_sample 'nagios.status{check=check_ping}' 0; }
check_postgres() { psql -h 127.0.0.1 -U peermon postgres -c 'SELECT metric FROM peermon.samples' | grep peermon_load_1; }
check_service() { peermon service list web --healthy | grep healthy; }
check_shared_memory() { as_nobody grep -a peer /run/peermon/peermon.sock.table; }
check_slurm() { has_sample batch.nodes; }
check_snmp() { has_sample port.rx.bytes; }
check_statsd() { echo 'from.statsd:1|c' >/dev/udp/127.0.0.1/8125 && has_sample from.statsd; }
check_textfile() { has_sample from_file; }
check_wasm_module() { has_sample module.anomaly.score; }
check_webhook() { journalctl --unit webhook | grep 'POST /hook'; }

check_path_test() {
    peermon path node peer --quick --rate 10M --disk --json >/tmp/path.json
    python3 -c '
import json
measurements = json.load(open("/tmp/path.json"))["measurements"]
assert measurements["a"]["disk_write_bits_per_second"]
assert all(measurements[way]["tcp"] and measurements[way]["route"] for way in ["forward", "reverse"])'
}

check_snmp_trap() {
    snmptrap -v 2c -c public 127.0.0.1:1162 '' 1.3.6.1.6.3.1.1.5.1
    peermon events --since 1h --kind snmp | grep snmp.trap
}

"$@"
