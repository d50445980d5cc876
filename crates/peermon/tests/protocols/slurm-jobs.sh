#!/usr/bin/env bash
# Runs a Slurm job on two nodes, and checks its report while it runs, and after it has ended and one
# node has died. Each node has its own namespaces, so that it sees only its part of the job.
#
# Usage, as root in new network, mount, PID and cgroup namespaces: slurm-jobs.sh PEERMON [oom]
# With `oom`, it also makes a job run out of memory.
set -euo pipefail
export PATH="$PATH:/usr/sbin:/sbin"

CGROUPS=/sys/fs/cgroup
V1_CONTROLLERS=$(awk -F: '$2 ~ /cpu|memory|freezer|devices/ { print $2 }' /proc/self/cgroup)
WAIT_SECONDS=${WAIT_SECONDS:-120}

mount_cgroups() {
    umount --lazy "$CGROUPS" 2>/dev/null || true
    if [ -z "$V1_CONTROLLERS" ]; then
        mount -t cgroup2 none "$CGROUPS"
        return
    fi
    mount -t tmpfs none "$CGROUPS"
    for controllers in $V1_CONTROLLERS; do
        mkdir "$CGROUPS/$controllers"
        mount -t cgroup -o "$controllers" none "$CGROUPS/$controllers"
        for controller in ${controllers//,/ }; do
            [ -e "$CGROUPS/$controller" ] || ln -s "$controllers" "$CGROUPS/$controller"
        done
    done
}

# Moves this shell to a new cgroup.
enter_cgroup() {
    for tree in ${V1_CONTROLLERS:-.}; do
        mkdir -p "$CGROUPS/$tree/$1"
        if [ "$tree" = cpuset ]; then
            cat "$CGROUPS/cpuset/cpuset.cpus" >"$CGROUPS/cpuset/$1/cpuset.cpus"
            cat "$CGROUPS/cpuset/cpuset.mems" >"$CGROUPS/cpuset/$1/cpuset.mems"
        fi
        echo "$BASHPID" >"$CGROUPS/$tree/$1/cgroup.procs"
    done
}

delegate() {
    # Slurm 22.05 overlooks the last controller, which must therefore be one that it does not need.
    echo "+cpu +cpuset +memory +pids" >"$CGROUPS/$1/cgroup.subtree_control"
}

if [ "$1" = enter ]; then
    enter_cgroup "$2"
    exec unshare --cgroup bash "$0" node "$3"
fi

# Process 1 of a node.
if [ "$1" = node ]; then
    name=$2
    mount_cgroups
    if [ -z "$V1_CONTROLLERS" ]; then
        enter_cgroup init.scope
        delegate .
        mkdir "$CGROUPS/system.slice"
        delegate system.slice
    fi
    (
        [ -n "$V1_CONTROLLERS" ] || enter_cgroup system.slice/slurmd.service
        exec slurmd -D -N "$name"
    ) >"$WORK/$name.slurmd.log" 2>&1 &
    "$PEERMON" daemon --name "$name" --listen "127.0.0.1:700${name#n}" --join 127.0.0.1:7001 \
        --http off --socket "$WORK/$name.sock" --state-dir "$WORK/$name" \
        --cluster-key-file "$WORK/key" --config "$WORK/peermon.toml" >"$WORK/$name.log" 2>&1
    exit
fi

PEERMON=$1
WORK=$(mktemp -d)
export PEERMON WORK SLURM_CONF="$WORK/slurm.conf"
chmod 777 "$WORK"
group=peermon-test-${WORK##*.}

clean_up() {
    status=$?
    [ "$status" = 0 ] || tail -n 15 "$WORK"/*.log "$WORK/last" >&2 || true
    for _ in $(seq 50); do
        find "$CGROUPS" -path "*/$group-*/cgroup.procs" -exec cat {} + | xargs -r kill -KILL || true
        find "$CGROUPS" -depth -type d -path "*/$group-*" -delete && break
        sleep 0.2
    done 2>/dev/null
    rm -rf "$WORK"
    exit "$status"
}
trap clean_up EXIT

await() { # DESCRIPTION COMMAND...
    local deadline=$((SECONDS + WAIT_SECONDS))
    until "${@:2}" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out waiting for $1" >&2 && exit 1; }
        sleep 1
    done
    echo "ok: $1"
}

peermon() {
    "$PEERMON" --api "$WORK/n1.sock" "$@"
}

report_matches() { # JOB CONDITION
    peermon job "$1" --json >"$WORK/last" 2>"$WORK/client.log" && jq -e "$2" "$WORK/last"
}

# Prints the CPU time of job 1 on a node, in seconds.
cgroup_seconds() {
    if [ -z "$V1_CONTROLLERS" ]; then
        awk '$1 == "usage_usec" { print $2 / 1e6 }' "$CGROUPS/$group-$1"/*/*.scope/job_1/cpu.stat
    else
        awk '{ print $1 / 1e9 }' "$CGROUPS/cpuacct/$group-$1"/slurm*/uid_*/job_1/cpuacct.usage
    fi
}

# Prints the condition that the CPU time of each node is within 2% and $1 seconds of the cgroup's.
cpu_time_matches() {
    echo "[.nodes[].cpu_seconds] as \$found | [$n1_seconds, $n2_seconds] as \$real
        | all(0, 1; (\$found[.] - \$real[.] | fabs) <= 0.02 * \$real[.] + $1)"
}

are_nodes_idle() {
    [ "$(sinfo --noheader --states idle --format %D)" = 2 ]
}

ip link set lo up
ip address add 127.0.0.2/8 dev lo # without a second address, Slurm cannot resolve names
mount_cgroups
[ -n "$V1_CONTROLLERS" ] || delegate .

cat >"$SLURM_CONF" <<END
ClusterName=test
SlurmctldHost=$(hostname)(127.0.0.1)
AuthType=auth/none
CredType=cred/none
MessageTimeout=100
StateSaveLocation=$WORK
SlurmdSpoolDir=$WORK/spool-%n
SlurmctldPidFile=$WORK/slurmctld.pid
SlurmdPidFile=$WORK/slurmd-%n.pid
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup
JobAcctGatherType=jobacct_gather/cgroup
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
NodeName=n1 NodeHostname=n1 NodeAddr=127.0.0.1 Port=6821 CPUs=1 RealMemory=500
NodeName=n2 NodeHostname=n2 NodeAddr=127.0.0.1 Port=6822 CPUs=1 RealMemory=500
PartitionName=main Nodes=n1,n2 Default=YES State=UP
END
cat >"$WORK/cgroup.conf" <<END
CgroupPlugin=cgroup/$([ -n "$V1_CONTROLLERS" ] && echo v1 || printf 'v2\nIgnoreSystemd=yes')
ConstrainCores=yes
ConstrainRAMSpace=yes
END
printf 'discovery.enabled = false\nprobes.without = ["all"]\n' >"$WORK/peermon.toml"
(umask 077 && printf '%064d\n' 7 >"$WORK/key")

# Uses 6 s of CPU time on n1 and 3 s on n2, and then waits for a line.
cat >"$WORK/task" <<END
#!/bin/bash
(ulimit -t \$((6 - 3 * SLURM_NODEID)) && while :; do :; done)
touch $WORK/\$SLURMD_NODENAME.done
read -r <$WORK/\$SLURMD_NODENAME.fifo
END
chmod 755 "$WORK/task"
mkfifo -m 666 "$WORK/n1.fifo" "$WORK/n2.fifo"

slurmctld -D >"$WORK/slurmctld.log" 2>&1 &
for name in n1 n2; do
    mkdir "$WORK/spool-$name"
    # `unshare` stays outside, because a cgroup with processes cannot delegate its controllers.
    unshare --pid --mount-proc --kill-child bash "$0" enter "$group-$name" "$name" &
done
n2_machine=$!
cd "$WORK"
await "Slurm's nodes" are_nodes_idle
await "both daemons" peermon status n2 --info

sbatch --uid nobody --gid nogroup --nodes 2 --mem 400M --output job.log --wrap "srun $WORK/task"
await "the job's work" test -e n1.done -a -e n2.done
n1_seconds=$(cgroup_seconds n1)
n2_seconds=$(cgroup_seconds n2)
await "the running job, within 2% of $n1_seconds s and $n2_seconds s" report_matches 1 "
    .state == \"running\" and .user == \"nobody\" and [.nodes[].node] == [\"n1\", \"n2\"]
    and .cpu_limit == 2 and .memory_limit == 800 * 1024 * 1024 and ($(cpu_time_matches 0))"

echo >n1.fifo
echo >n2.fifo
await "the end of the job" report_matches 1 '.state == "finished"'
# A holder gets an event within 2 s. While n2 runs, no query shows whether n1 has it.
sleep 10

if [ "${2:-}" = oom ]; then
    sbatch --uid nobody --gid nogroup --nodelist n1 --mem 50M --output oom.log \
        --wrap "tail /dev/zero; sleep 1000"
    await "the OOM kill" report_matches 2 '.oom_kills == 1 and (.advice | test("out of memory"))'
    scancel 2
    sbatch --uid nobody --gid nogroup --nodelist n1 --mem 50M --output oom.log \
        --wrap "sleep 15; exec tail /dev/zero"
    await "the fatal OOM kill" report_matches 3 '.state == "finished" and .oom_kills >= 1'
fi

kill -KILL "$n2_machine"
# The margin is one sampling interval.
await "the report without n2" report_matches 1 "
    .state == \"finished\" and .unanswered[0].node == \"n2\" and ($(cpu_time_matches 2))"
peermon job 1
echo "all checks passed"
