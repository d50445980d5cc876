# A Slurm controller and two compute nodes, which start once the guide has added its lines.

start_mail_server
form_cluster "${nodes[@]}"
mkdir -p /etc/slurm
: >/etc/slurm/cgroup.conf
cat >/etc/slurm/slurm.conf <<'END'
ClusterName=test
SlurmctldHost=head
AuthType=auth/none
CredType=cred/none
MessageTimeout=100
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
NodeName=node-[1-2] CPUs=1 RealMemory=500
PartitionName=main Nodes=node-[1-2] Default=YES State=UP
END

# Slurm refuses cgroup v2 if the host has v1. A prolog then creates a job's cgroup where Slurm would.
# `protocols/slurm-jobs.sh` tests Slurm's own cgroups in both versions.
imitate_cgroups() {
    sed -i '/^ProctrackType\|^TaskPlugin\|^PrologFlags/d' /etc/slurm/slurm.conf
    printf '%s\n' ProctrackType=proctrack/linuxproc TaskProlog=/etc/slurm/prolog >>/etc/slurm/slurm.conf
    echo CgroupPlugin=cgroup/v1 >/etc/slurm/cgroup.conf
    cat >/etc/slurm/prolog <<'END'
#!/bin/sh
cgroup=/sys/fs/cgroup/system.slice/slurmstepd.scope/job_$SLURM_JOB_ID/step_batch/user/task_0
mkdir -p "$cgroup" && echo "$SLURM_TASK_PID" >"$cgroup/cgroup.procs"
END
    chmod +x /etc/slurm/prolog
}

start_slurm() {
    grep -qw memory /sys/fs/cgroup/cgroup.controllers || imitate_cgroups
    systemctl start slurmctld
    for node in "${nodes[@]:1}"; do
        scp -r /etc/slurm "$node:/etc"
        ssh "$node" systemctl start slurmd
    done
    repeat_until '^2$' 'sinfo --noheader --states idle --format %D'
}
