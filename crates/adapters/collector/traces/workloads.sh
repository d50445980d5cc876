#!/bin/bash
# Records a replay trace of this host under a generated workload.
#
#   cargo build --release -p peermon-collector --example record
#   crates/adapters/collector/traces/workloads.sh NAME SECONDS FILE
#   crates/adapters/collector/traces/workloads.sh all SECONDS DIRECTORY
#
# Requires root, Rust, and these Debian packages:
# postgresql nginx-light apache2-utils fio stress-ng iperf3 python3
#
# The workload and the recorder run in a high-priority cgroup. CPU usage, load, running processes
# and pressure cover only that cgroup, so the host can do other work; memory and disk metrics are
# host-wide. Clients run in a separate cgroup and network namespace, connected by a veth pair.
# Everything is cleaned up on exit.
set -eu

root=$(cd "$(dirname "$0")/../../../.." && pwd)
recorder=$root/target/release/examples/record
name=${1:-}
server=peermon-$name client=peermon-$name-clients
scratch=
job=
# Locate the cgroup v2 hierarchy and the CPU controller, which is still v1 on hybrid systems.
groups=/sys/fs/cgroup shares=/sys/fs/cgroup weight=cpu.weight high_weight=10000
if [ -d /sys/fs/cgroup/unified ]; then
    groups=/sys/fs/cgroup/unified shares=/sys/fs/cgroup/cpu weight=cpu.shares high_weight=102400
fi

# Runs a command or function in a cgroup. Usage: enter GROUP COMMAND...
enter() (
    echo "$BASHPID" >"$groups/$1/cgroup.procs"
    echo "$BASHPID" >"$shares/$1/cgroup.procs"
    shift
    "$@"
)
on_server() { ip netns exec "$server" "$@"; }
on_client() { enter "$client" ip netns exec "$client" "$@"; }

# Sleeps for a random time. Usage: pause MIN MAX, in tenths of a second.
pause() { local t=$((RANDOM % ($2 - $1 + 1) + $1)); sleep $((t / 10)).$((t % 10)); }

# Each load_* function runs until killed. Optional before_* and after_* hooks set up and clean up.

load_idle() { # Light housekeeping about every 30 seconds.
    while :; do
        pause 150 450
        find /etc /var/lib -newer "$scratch" >/dev/null 2>&1
    done
}

load_interactive() { # Short terminal commands, a few seconds apart.
    while :; do
        pause 5 80
        case $((RANDOM % 4)) in
        0) git -C "$root" log --stat -n 200 >/dev/null ;;
        1) grep -r peermon "$root/crates" >/dev/null ;;
        2) python3 -c 'print(sum(i * i for i in range(3_000_000)))' >/dev/null ;;
        3) ls -lR /usr/share >/dev/null ;;
        esac
    done
}

load_compile() { # Repeated clean builds of a crate and its dependencies.
    while :; do
        CARGO_TARGET_DIR=$scratch/target cargo build -q --release --manifest-path "$root/Cargo.toml" -p peermon-node
        rm -rf "$scratch/target"
        pause 50 100
    done
}

load_database() { # PostgreSQL with 8 clients at 150 transactions/s, then a read-only phase.
    local bin=/usr/lib/postgresql/15/bin
    while :; do
        on_client "$bin/pgbench" -h 10.99.0.1 -U postgres -c 8 -j 1 -R 150 -T 40 bench >/dev/null 2>&1
        on_client "$bin/pgbench" -h 10.99.0.1 -U postgres -S -c 4 -j 1 -R 600 -T 15 bench >/dev/null 2>&1
    done
}
before_database() {
    local bin=/usr/lib/postgresql/15/bin
    chown postgres "$scratch"
    cd "$scratch"
    runuser -u postgres -- $bin/initdb -A trust -D "$scratch/db" >/dev/null
    echo "host all all 10.99.0.0/24 trust" >>"$scratch/db/pg_hba.conf"
    on_server runuser -u postgres -- $bin/pg_ctl -D "$scratch/db" -l "$scratch/log" \
        -o "-h 10.99.0.1 -k $scratch -c shared_buffers=512MB -c checkpoint_timeout=30s" -w start >/dev/null
    on_server $bin/createdb -h 10.99.0.1 -U postgres bench
    on_server $bin/pgbench -h 10.99.0.1 -U postgres -q -i -s 20 bench >/dev/null 2>&1
}
after_database() { runuser -u postgres -- /usr/lib/postgresql/15/bin/pg_ctl -D "$scratch/db" -m fast stop >/dev/null; }

load_web() { # nginx serving bursts of requests for small and large files.
    while :; do
        on_client ab -q -c 8 -n $((RANDOM % 1500 + 50)) "http://10.99.0.1:8099/$((RANDOM % 3))" >/dev/null 2>&1
        pause 1 15
    done
}
before_web() {
    mkdir "$scratch/www"
    head -c 2000 /dev/urandom >"$scratch/www/0"
    head -c 30000 /dev/urandom >"$scratch/www/1"
    head -c 200000 /dev/urandom >"$scratch/www/2"
    cat >"$scratch/nginx.conf" <<CONF
worker_processes 2; pid $scratch/nginx.pid; error_log $scratch/error.log; user root;
events {}
http { access_log $scratch/access.log; server { listen 10.99.0.1:8099; root $scratch/www; } }
CONF
    on_server nginx -c "$scratch/nginx.conf"
}
after_web() { kill "$(cat "$scratch/nginx.pid")"; }

load_files() { # File server: random I/O, large synced writes and outgoing transfers.
    on_server iperf3 -s >/dev/null 2>&1 &
    sleep 1
    fio --name=mix --directory="$scratch" --size=1G --rw=randrw --bs=16k --direct=1 --rate=12m,4m --time_based --runtime=1d >/dev/null &
    while :; do
        on_client iperf3 -c 10.99.0.1 -R -b $((RANDOM % 400 + 50))M -t $((RANDOM % 6 + 1)) >/dev/null 2>&1
        pause 5 60
        dd if=/dev/zero of="$scratch/large" bs=1M count=$((RANDOM % 400 + 50)) conv=fsync 2>/dev/null
        pause 5 60
    done
}

load_memory() { # Fluctuating memory usage with swapping.
    while :; do
        stress-ng -q --vm 2 --vm-bytes $((RANDOM % 6 + 1))G --vm-keep --pageswap 1 -t $((RANDOM % 15 + 5))
        pause 10 60
    done
}
before_memory() {
    zramctl --find --size 1G >"$scratch/zram"
    mkswap -q "$(cat "$scratch/zram")" && swapon "$(cat "$scratch/zram")"
}
after_memory() { swapoff "$(cat "$scratch/zram")" && zramctl --reset "$(cat "$scratch/zram")"; }

load_batch() { # A sequence of CPU-bound jobs.
    while :; do
        stress-ng -q --cpu $((RANDOM % 2 + 1)) -t $((RANDOM % 30 + 20))
        pause 10 40
    done
}

load_mpi() { # Alternating computation and network exchange.
    on_server iperf3 -s >/dev/null 2>&1 &
    sleep 1
    while :; do
        stress-ng -q --cpu 2 -t 3
        on_client iperf3 -c 10.99.0.1 --bidir -b 1G -n 100M >/dev/null 2>&1
    done
}

load_processes() { # Many short-lived processes.
    while :; do
        for _ in $(seq $((RANDOM % 2000))); do /bin/true; done
        stress-ng -q --fork 1 -t $((RANDOM % 5 + 1))
        pause 1 40
    done
}

load_transfer() { # Long transfers in both directions at random rates.
    on_server iperf3 -s >/dev/null 2>&1 &
    sleep 1
    while :; do
        on_client iperf3 -c 10.99.0.1 -b $((RANDOM % 900 + 100))M -t $((RANDOM % 30 + 10)) >/dev/null 2>&1
        on_client iperf3 -c 10.99.0.1 -R -b $((RANDOM % 900 + 100))M -t $((RANDOM % 30 + 10)) >/dev/null 2>&1
        pause 10 80
    done
}

LOADS="compile database web files memory batch mpi processes transfer interactive idle"

# Prints CPU seconds: busy on the host, total on the host, and used by the workload and clients.
times() {
    local all workload
    all=$(awk '/^cpu / { print ($2 + $3 + $4 + $7 + $8) / 100, ($2 + $3 + $4 + $5 + $6 + $7 + $8 + $9) / 100 }' /proc/stat)
    workload=$(awk '/^usage_usec/ { t += $2 } END { print t / 1e6 }' "$groups/$server/cpu.stat" "$groups/$client/cpu.stat")
    echo "$all $workload"
}

clean_up() {
    set +e
    [ -n "$job" ] && kill -- "-$job" 2>/dev/null
    if [ "$(type -t "after_$name")" = function ]; then "after_$name"; fi
    for g in "$server" "$client"; do
        echo 1 >"$groups/$g/cgroup.kill"
        ip netns delete "$g"
        for d in "$groups/$g" "$shares/$g"; do
            for _ in $(seq 50); do
                [ -d "$d" ] && ! rmdir "$d" 2>/dev/null || break
                sleep 0.1
            done
        done
    done
    rm -rf "$scratch"
}

record() { # SECONDS FILE
    scratch=$(mktemp -d)
    trap clean_up EXIT
    for g in "$server" "$client"; do
        mkdir -p "$groups/$g" "$shares/$g"
        echo $high_weight >"$shares/$g/$weight"
        ip netns add "$g"
    done
    ip -n "$server" link add eth0 type veth peer name eth0 netns "$client"
    for n in "$server" "$client"; do ip -n "$n" link set lo up; ip -n "$n" link set eth0 up; done
    ip -n "$server" address add 10.99.0.1/24 dev eth0
    ip -n "$client" address add 10.99.0.2/24 dev eth0
    if [ "$(type -t "before_$name")" = function ]; then enter "$server" "before_$name"; fi
    # Use a separate process group so that the whole workload can be killed.
    set -m
    set +e # Keep the workload running if one of its commands fails.
    enter "$server" "load_$name" &
    job=$!
    set -e
    set +m
    sleep 3
    local description before after others
    description="Workload \"$name\", recorded once per second by workloads.sh on a VM with $(nproc) CPUs."
    before=$(times)
    # `ip netns exec` would hide the cgroup file system.
    enter "$server" nsenter --net="/run/netns/$server" nice -n -5 "$recorder" "$1" "$scratch/raw" "$description" "$groups/$server"
    after=$(times)
    others=$(echo "$before $after" | awk '{ printf "%.0f", 100 * ($4 - $1 - $6 + $3) / ($5 - $2) }')
    # Keep only the facts needed to interpret the values.
    {
        grep -E '^#' "$scratch/raw"
        echo "# Values are unscaled. Unrelated processes used $others% of the host's CPU time."
        grep -E '^peermon-trace' "$scratch/raw"
        grep -E '^fact (cpu.threads|mem.total|swap.total) ' "$scratch/raw"
        grep -vE '^(#|fact|peermon-trace)' "$scratch/raw"
    } >"$2"
}

[ $# = 3 ] || { sed -n '2,16s/^# \{0,1\}//p' "$0"; echo "Workloads: $LOADS"; exit 2; }
[ -x "$recorder" ] || { echo "$recorder not found; run: cargo build --release -p peermon-collector --example record" >&2; exit 1; }
if [ "$1" = all ]; then
    for l in $LOADS; do "$0" "$l" "$2" "$3/$l.trace"; done
elif [[ " $LOADS " = *" $1 "* ]]; then
    record "$2" "$3"
else
    echo "unknown workload $1; choose from: $LOADS" >&2
    exit 2
fi
