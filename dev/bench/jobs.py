#!/usr/bin/env python3
"""Runs the same jobs under peermon and under Slurm with fair share, and compares who waits for how long.

Both get three nodes with two imitated GPUs each. Ada submits a sweep of jobs that need one GPU and sleep. While those
wait, Bob submits a few. Everything runs in new namespaces, so the machine's accounts and network stay as they are.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

NODES = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}
GPUS_PER_NODE = 2
USERS = {"ada": 61001, "bob": 61002}
BOB_JOBS = 6
SHORT_JOBS = 100
START_SECONDS = 120
PROGRAMS = ["ip", "sshd", "slurmctld", "slurmd", "slurmdbd", "sbatch", "mariadbd", "mariadb"]

# Arguments: the file of events, and the seconds to sleep. The third word of SSH_CONNECTION is the node's address.
JOB = """#!/bin/bash
read -r _ _ address _ <<<"${SSH_CONNECTION:-}"
log() { echo "$EPOCHREALTIME $1 $(id -un) ${SLURMD_NODENAME:-$address}/$CUDA_VISIBLE_DEVICES" >>"$2"; }
log start "$1"
sleep "$2"
log end "$1"
"""

Event = collections.namedtuple("Event", "time kind user gpu")


class Lab:
    """A directory, and the servers that run in it."""

    def __init__(self, directory):
        self.directory = directory
        self.servers = []
        self.environment = {"PATH": os.environ["PATH"], "LC_ALL": "C"}

    def write(self, name, text, mode=0o644):
        path = self.directory / name
        path.write_text(text)
        path.chmod(mode)
        return path

    def run(self, *command, user=None):
        """Returns a command's output. Raises RuntimeError if it fails."""
        account = {"user": USERS[user], "group": USERS[user], "extra_groups": []} if user else {}
        result = subprocess.run(command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL,
                                capture_output=True, text=True, **account)
        if result.returncode != 0:
            raise RuntimeError(f"{' '.join(map(str, command))} failed: {result.stderr.strip()}")
        return result.stdout

    def serve(self, name, *command):
        with open(self.directory / f"{name}.log", "w") as log:
            self.servers.append(subprocess.Popen(command, env=self.environment, stdout=log, stderr=log))

    def stop(self):
        while self.servers:
            server = self.servers.pop()
            server.kill()
            server.wait()


def wait_for(what, condition, seconds=START_SECONDS):
    """Repeats `condition` until it returns a true value. A failed command counts as false."""
    deadline = time.monotonic() + seconds
    problem = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
            problem = ""
        except RuntimeError as error:
            problem = f": {error}"
        time.sleep(0.5)
    raise RuntimeError(f"timed out waiting for {what}{problem}")


def prepare_machine(lab):
    """Adds the users and the nodes' addresses."""
    lab.run("ip", "link", "set", "lo", "up")
    for address in NODES.values():
        lab.run("ip", "address", "add", f"{address}/8", "dev", "lo")
    lab.run("mount", "-t", "tmpfs", "none", "/run")

    accounts = pathlib.Path("/etc/passwd").read_text()
    for user, number in USERS.items():
        home = lab.directory / user
        accounts += f"{user}:*:{number}:{number}::{home}:/bin/sh\n"
        home.mkdir()
        os.chown(home, number, number)
    lab.run("mount", "--bind", lab.write("passwd", accounts), "/etc/passwd")


def start_peermon(lab, binary):
    """Starts sshd and the daemons. Returns the command that submits a job."""
    peermon = shutil.copy(binary, lab.directory / "peermon")
    for user in USERS:
        keys = lab.directory / user / ".ssh"
        lab.run("mkdir", keys, user=user)
        lab.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keys / "id_ed25519", user=user)
        lab.run("cp", keys / "id_ed25519.pub", keys / "authorized_keys", user=user)
    host_key = lab.directory / "host-key"
    lab.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", host_key)
    os.mkdir("/run/sshd")
    lab.serve("sshd", shutil.which("sshd"), "-D", "-e", "-f", "/dev/null", "-h", host_key, "-o", "StrictModes=no")

    trace = "peermon-trace 1\nfact cpu.threads 8\nfact mem.total 32e9\n"
    readings = {"device_busy_ratio": 0, "device_mem_used_bytes": 0, "device_mem_total_bytes": 8e9}
    for gpu in range(GPUS_PER_NODE):
        trace += f'sample peermon_gpu_info{{gpu="{gpu}",vendor="nvidia",visible_as="{gpu}"}} 1 0\n'
        trace += "".join(f'sample peermon_gpu_{name}{{gpu="{gpu}"}} {value} 0\n' for name, value in readings.items())
    trace = lab.write("idle.trace", trace + "vitals mem.available load.1 cpu.busy\n30e9 0 0\n")
    config = lab.write("peermon.toml", f'sample_source = "replay:{trace}"\n')
    key = lab.write("cluster-key", os.urandom(32).hex(), 0o600)
    for name, address in NODES.items():
        lab.serve(name, peermon, "daemon", "--name", name, "--listen", f"{address}:19810", "--join", f"{NODES['n1']}:19810",
                  "--http", "off", "--socket", lab.directory / f"{name}.sock", "--state-dir", lab.directory / name,
                  "--cluster-key-file", key, "--config", config)

    lab.environment["PEERMON_API"] = str(lab.directory / "n1.sock")
    best = [peermon, "best", "-n", str(len(NODES)), "--gpus", str(GPUS_PER_NODE)]
    wait_for("the GPUs", lambda: all(name in lab.run(*best) for name in NODES))
    return [peermon, "run", "--quiet", "--wait", "--detach", "--gpus", "1", "--addresses", "--output", "/dev/null",
            "--ssh-option=-oStrictHostKeyChecking=accept-new", "--"]


def start_slurm(lab):
    """Starts Slurm with its database, which fair share needs. Returns the command that submits a job."""
    directory = lab.directory
    database = ["--no-defaults", "--user=root", f"--datadir={directory}/database"]
    os.mkdir("/run/mysqld")
    lab.run("mariadb-install-db", *database, "--skip-test-db")
    lab.serve("mariadb", "mariadbd", *database, "--skip-grant-tables")
    wait_for("MariaDB", lambda: lab.run("mariadb", "--no-defaults", "-e", "SELECT 1"))

    settings = [
        "ClusterName=bench", "SlurmctldHost=localhost", "AuthType=auth/none", "CredType=cred/none",
        f"StateSaveLocation={directory}/controller", f"SlurmdSpoolDir={directory}/spool-%n", "SlurmdPidFile=/run/slurmd-%n.pid",
        "ProctrackType=proctrack/linuxproc", "SelectType=select/cons_tres", "GresTypes=gpu", "SlurmdParameters=config_overrides",
        # By default, a job that names no amount of memory gets all of its node's.
        "SelectTypeParameters=CR_CPU",
        "AccountingStorageType=accounting_storage/slurmdbd", "AccountingStorageEnforce=associations",
        # Usage is counted every minute, which is as often as Slurm can.
        "PriorityType=priority/multifactor", "PriorityWeightFairshare=10000", "PriorityWeightAge=1000", "PriorityCalcPeriod=1",
        "PartitionName=main Nodes=ALL Default=YES",
    ]
    for port, name in enumerate(NODES, start=6821):
        settings.append(f"NodeName={name} NodeAddr=127.0.0.1 Port={port} CPUs=8 Gres=gpu:{GPUS_PER_NODE}")
    lab.environment["SLURM_CONF"] = str(lab.write("slurm.conf", "\n".join(settings) + "\n"))
    lab.write("gres.conf", "Name=gpu File=/dev/null\nName=gpu File=/dev/zero\n")
    lab.write("cgroup.conf", "CgroupPlugin=cgroup/v1\n")
    lab.write("slurmdbd.conf", "AuthType=auth/none\nDbdHost=localhost\nStorageType=accounting_storage/mysql\n", 0o600)

    lab.serve("slurmdbd", "slurmdbd", "-D")
    wait_for("slurmdbd", lambda: lab.run("sacctmgr", "-i", "add", "cluster", "bench"))
    lab.run("sacctmgr", "-i", "add", "account", "group")
    lab.run("sacctmgr", "-i", "add", "user", ",".join(USERS), "account=group")
    lab.serve("slurmctld", "slurmctld", "-D")
    for name in NODES:
        lab.serve(f"slurmd-{name}", "slurmd", "-D", "-N", name)
    wait_for("Slurm's nodes", lambda: lab.run("sinfo", "-h", "-t", "idle", "-o", "%D").strip() == str(len(NODES)))
    return ["sbatch", "--quiet", "--gres=gpu:1", "--output=/dev/null"]


def measure(lab, submit, options):
    """Runs the jobs. Returns the figures as text, by their names."""
    log = lab.write("events", "", 0o666)
    command = [*submit, lab.write("job", JOB, 0o755), log, str(options.seconds)]

    def events(kind=None):
        rows = [line.split() for line in log.read_text().splitlines()]
        return sorted(Event(float(when), *rest) for when, *rest in rows if kind in (None, rest[0]))

    began = time.time()
    for _ in range(options.jobs):
        lab.run(*command, user="ada")
    wait_for("a sixth of the sweep", lambda: len(events("start")) >= options.jobs / 6, options.jobs * options.seconds)
    bob_asked = time.time()
    for _ in range(BOB_JOBS):
        lab.run(*command, user="bob")
    count = options.jobs + BOB_JOBS
    wait_for("the jobs to end", lambda: len(events("end")) == count, START_SECONDS + count * options.seconds)

    last, pauses = {}, []
    for event in events():
        previous = last.get(event.gpu)
        if previous and previous.kind == event.kind:
            raise RuntimeError(f"two jobs had the GPU {event.gpu} at once")
        if previous and event.kind == "start":
            pauses.append(event.time - previous.time)
        last[event.gpu] = event
    if len(last) != len(NODES) * GPUS_PER_NODE:
        raise RuntimeError(f"only these GPUs were used: {', '.join(last)}")

    starts = events("start")
    bob_starts = [event.time for event in starts if event.user == "bob"]
    passed = sum(event.user == "ada" and bob_asked < event.time < bob_starts[0] for event in starts)
    return {
        "Total time, s": f"{events()[-1].time - began:.0f}",
        "Median pause of a GPU between jobs, s": f"{statistics.median(pauses):.2f}",
        "Wait of Bob's first job, s": f"{bob_starts[0] - bob_asked:.1f}",
        "Wait of his last job, s": f"{bob_starts[-1] - bob_asked:.1f}",
        "Ada's jobs that started while his first one waited": str(passed),
    }


def time_short_job(lab: Lab) -> str:
    """Runs `true` as a job and through plain ssh, in turns. Returns a sentence with the median times."""
    job = [lab.directory / "peermon", "run", "--quiet", "--cpus", "1", "--addresses", "--nodes", "n2", "--", "true"]
    commands = {"job": job, "ssh": ["ssh", NODES["n2"], "true"]}
    times: dict[str, list[float]] = {name: [] for name in commands}
    for _ in range(SHORT_JOBS):
        for name, command in commands.items():
            began = time.monotonic()
            lab.run(*command, user="ada")
            times[name].append(1000 * (time.monotonic() - began))
    job_time, ssh_time = (statistics.median(times[name]) for name in commands)
    return f"A short job takes {job_time:.0f} ms, and the same command through ssh {ssh_time:.0f} ms."


def compare(lab, options):
    prepare_machine(lab)
    results = {}
    for name, start in ("peermon", lambda: start_peermon(lab, options.peermon)), ("Slurm", lambda: start_slurm(lab)):
        print(f"Running the jobs under {name}", file=sys.stderr)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(lab.stop)
            results[name] = measure(lab, start(), options)
            if name == "peermon":
                short_job = time_short_job(lab)

    print(f"| Measure | {' | '.join(results)} |\n|{' --- |' * (1 + len(results))}")
    for figure in results["peermon"]:
        print(f"| {figure} | {' | '.join(figures[figure] for figures in results.values())} |")
    print(f"\n{short_job}")


def main():
    parser = argparse.ArgumentParser(prog="peermon-bench jobs", description=__doc__)
    parser.add_argument("--peermon", type=pathlib.Path, required=True, help="binary to measure")
    parser.add_argument("--jobs", type=int, default=120, help="jobs of Ada's sweep (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=5, help="run time of each job (default: %(default)s)")
    options = parser.parse_args()
    if options.jobs < 12 or options.seconds <= 0:
        parser.error("--jobs must be at least 12, and --seconds above 0")

    os.environ["PATH"] += ":/usr/sbin:/sbin"
    missing = [program for program in PROGRAMS if not shutil.which(program)]
    if missing or os.geteuid() != 0:
        sys.exit(f"error: this needs {', '.join(missing) or 'root'}; run `sudo make bench NAME=jobs`")
    # Process 1 of a namespace takes all others with it when it ends.
    if os.getpid() != 1:
        namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *namespaces, sys.executable, *sys.argv])

    lab = Lab(pathlib.Path(tempfile.mkdtemp(prefix="peermon-jobs-")))
    lab.directory.chmod(0o755)
    try:
        compare(lab, options)
    except RuntimeError as error:
        sys.exit(f"error: {error}; the logs are in {lab.directory}")
    shutil.rmtree(lab.directory)


if __name__ == "__main__":
    main()
