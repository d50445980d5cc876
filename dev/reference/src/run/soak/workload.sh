# The commands of the soak test. `bash workload.sh FUNCTION [ARGUMENT]` runs in the directory of a
# stable daemon. The argument of a check is the number of nodes that it must get data about.

set -eu -o pipefail
call=$*
trap 'status=$?; echo "$(date -u +%FT%TZ) $call: status $status after $SECONDS s" >&2' EXIT
repository=$(dirname "$0")/../../../../..
number=${PWD##*-}

peermon() { "$PEERMON" "$@"; }

# Succeeds if standard input names at least $1 nodes.
has_nodes() { (($(grep -o 'node-[0-9]*' | sort -u | wc -l) >= $1)); }

# Succeeds if at least $1 nodes have a sample of the metric $2.
has_metric() { peermon watch "$2" --timeout 2s --json | grep -v '"event"' | cut -d , -f 1 | has_nodes "$1"; }

# Succeeds if at least $1 daemons wrote the file $2 recently.
has_file() { find ../node-*/"$2" -newermt '45 seconds ago' | has_nodes "$1"; }

configure() {
    peermon alert rule add soak --when 'soak.alarm > 0'
    peermon alert rule add action --when 'soak_exec > 0' --run record --attempts 1000 --cooldown 20s
    # A flapping alert is neither resolved nor sent again, and nodes fail here every few minutes.
    peermon alert rule add node-down --flap-limit 0
    peermon alert rule add containers --when 'rate(peermon_workload_cpu_seconds_total[1m]) > 100'
    peermon watch channel add busy cpu.busy --interval 1s
    peermon module add "$repository/examples/modules/anomaly.wasm" --timeout 0
    peermon path mesh add soak --nodes all --interval 10s
}

client_mount() { exec "$PEERMON" mount cluster --idle-timeout 2s; }
client_follow() { exec "$PEERMON" history load.1 --last 10s --follow --json >>follow; }
client_subscribe() { exec "$PEERMON" watch --channel busy --json >>subscribe; }

# Raises and ends alerts whose labels never recur.
client_alarms() {
    for ((alarm = 2; ; alarm++)); do
        peermon push soak.alarm 1 --label "number=$alarm" --ttl 30s
        peermon push soak.alarm 0 --label "number=$((alarm - 2))" --ttl 30s
        sleep 8
    done >/dev/null
}

# Succeeds if the client that writes the file $2 gets new samples of at least $1 nodes.
has_output() {
    : >"$2"
    # A query waits up to 10 s for a node that has just failed.
    until sleep 1 && grep -v '"event"' "$2" | has_nodes "$1"; do
        ((SECONDS < 12))
    done
}

list_checks() { compgen -A function check_ | cut -d _ -f 2-; }

check_actions() { has_file "$1" action; }
check_aggregate() { (($(peermon watch 'count(load.1)' --count 2 --timeout 9s | awk 'END { print $NF }') >= $1)); }
check_channel() { has_output "$1" subscribe; }
check_compare() { peermon compare --last 5m --json | has_nodes "$1"; }
check_exec() { has_metric "$1" soak_exec; }
check_export() { has_file "$1" export; }
check_follow() { has_output "$1" follow; }
check_ganglia() { grep '<HOST' </dev/tcp/127.0.0.1/8649 | has_nodes "$1"; }
check_history() { peermon history mem.available --last 30s --csv | has_nodes "$1"; }
check_http() { curl -sSf http://127.0.0.1:19811/{metrics,metrics/cluster,api/v1/nodes} | has_nodes "$1"; }
check_https() { curl -sSfk https://127.0.0.1:19443/api/v1/nodes | has_nodes "$1"; }
check_mesh() { has_metric "$1" peermon_path_rtt_seconds; }
check_module() { has_metric "$1" module.anomaly.score; }
check_mount() { { grep -H . cluster/node-*/loadavg || true; } | has_nodes "$1"; }
check_path() { peermon path "node-$number" "node-$((SOAK_NODES - RANDOM % (SOAK_NODES - SOAK_STABLE)))" --quick --rate 10M; }
check_query() { peermon query 'sum by (instance) (rate(container_cpu_usage_seconds_total[1m]))' | has_nodes "$1"; }
check_scrape() { peermon query 'node_load1{scraped="yes"}' | has_nodes "$1"; }
check_shm() { grep -ao 'node-[0-9]*' sock.table | has_nodes "$1" && has_file "$1" sock.table; }
check_sql() { peermon sql --timeout 30s "SELECT DISTINCT node FROM samples WHERE metric = 'peermon_load_1' AND time > unixepoch() - 30" | has_nodes "$1"; }
check_why() { peermon why "node-$((1 + RANDOM % SOAK_NODES))"; }
check_workloads() { peermon workloads --kind container --json | has_nodes "$1"; }

check_dashboards() {
    local panel='{"type": "timeseries", "targets": [{"expr": "'$RANDOM'"}]}'
    echo '{"title": "Soak", "panels": ['"$panel"']}' >"soak-$number.json"
    peermon dashboard import "soak-$number.json"
    peermon dashboard list | grep "soak-$number"
}

check_dns() { (($(dig +short @127.0.0.1 $(seq -f node-%g.soak.example "$SOAK_NODES") | sort -u | grep -c '^10\.') >= $1)); }

check_services() {
    for socket in ../node-*/sock; do
        PEERMON_API=$PWD/$socket peermon service add gossip --port 19810 --check tcp --ttl 1m || true
    done
    peermon service list gossip --healthy | has_nodes "$1"
}

check_settings() {
    local value=$RANDOM
    peermon alert rule add "changing-$number" --when "load.1 > 1000 + $value"
    # This fails if any node is unreachable. A new label would change the series that are judged.
    { peermon config set forget_after "$((3000 + value % 1000))h" --json || true; } |
        grep -B 1 '"applied": true' | has_nodes "$1"
}

check_statsd() {
    for host in $(seq -f 10.77.0.%g "$SOAK_NODES"); do
        printf 'soak.requests:1|c\nsoak.latency:%d|ms' $RANDOM >"/dev/udp/$host/8125" || true
    done
    has_metric "$1" soak.requests
}

read_replicas() { # NODE
    peermon history load.1 --nodes "$1" --last 2m --csv | has_nodes 1
}

"$@"
