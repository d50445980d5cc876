"""Starts and stops the programs of one trial."""

import random
from dataclasses import dataclass

from image import GPU_STATE, USERS
from machine import GuestError, Machine, wait_for

# Any program can have any of these names, so a name says nothing about its part in a trial.
NAMES = [
    "align", "blast", "compactor", "encode", "etl", "indexer", "ingest", "mesher", "notebook", "raytrace",
    "render", "sampler", "simulate", "solver", "sorter", "syncer", "tiler", "train", "tuner", "worker",
]  # fmt: skip
# Placement can refuse a node for some seconds, until it sees that the last trial has ended.
SUBMIT_SECONDS = 90


@dataclass(frozen=True)
class Program:
    """A running `load`, as the truth against which an answer is judged."""

    node: str
    command: str
    user: str
    # The name of its service, or the ID of its job.
    workload: str
    arguments: str
    pid: int
    # The index of the GPU that a job was granted.
    gpu: int | None = None

    @property
    def is_job(self) -> bool:
        return not self.workload.endswith(".service")


class Scene:
    """The machines, programs and random choices of a trial. `node` runs the job that the trial asks about."""

    def __init__(self, label: str, server: Machine, clients: list[Machine]) -> None:
        self.random = random.Random(label)
        self.server = server
        self.clients = clients
        self.node = clients[0]
        self.programs: list[Program] = []
        self._running: list[Program] = []
        self._machines = {machine.name: machine for machine in [server, *clients]}
        self._names = self.random.sample(NAMES, len(NAMES))
        self._users = self.random.sample(list(USERS), len(USERS))

    def start_service(self, machine: Machine, arguments: str) -> Program:
        """Runs `load` with these arguments in a system service of a user who has nothing else on that machine."""
        command, user = self._identity(machine)
        unit = f"{command}-{self.random.randrange(1000)}.service"
        pid = machine.run(f"""
            ln -f /usr/local/bin/load /usr/local/bin/{command}
            systemd-run --quiet --collect --unit {unit} --uid {user} --working-directory /scratch/output \
                /usr/local/bin/{command} {arguments.format(name=unit)}
            read -r pid </sys/fs/cgroup/system.slice/{unit}/cgroup.procs
            echo "$pid"
        """)
        return self._add(Program(machine.name, command, user, unit, arguments, int(pid)))

    def start_job(self, machine: Machine, request: str, arguments: str) -> Program:
        """Runs `load` with `peermon run`, and returns when it has made its first step."""
        command, user = self._identity(machine)
        machine.run(f"ln -f /usr/local/bin/load /usr/local/bin/{command}; rm -f /dev/shm/{command}")
        submit = (
            f"peermon run --quiet --detach --nodes {machine.name} {request} --chdir /scratch/output "
            f"--output /dev/shm/{command} -- /usr/local/bin/{command} log=1 {arguments.format(name=command)}"
        )
        ids: list[str] = []

        def is_submitted() -> bool:
            ids.append(machine.run(submit, user))
            return True

        wait_for("a node to take the job", is_submitted, SUBMIT_SECONDS)
        wait_for(f"job {ids[0]} to start", lambda: self._log(machine, command)[1:], SUBMIT_SECONDS)
        pid, _, gpu = self._log(machine, command)[0].partition(" ")
        # The job gets an index, or a UUID that ends with it.
        return self._add(Program(machine.name, command, user, ids[0], arguments, int(pid), int(gpu[-1]) if gpu else None))

    def start_either(self, machine: Machine, arguments: str) -> Program:
        """Starts a service or a job, at random."""
        if self.random.random() < 0.5:
            return self.start_service(machine, arguments)
        return self.start_job(machine, "--mem 16M", arguments)

    def step_times(self, job: Program) -> list[float]:
        return [float(line) for line in self._log(self._machines[job.node], job.command)[1:]]

    def set_gpus(self, first: str, second: str) -> None:
        """Sets the state of the node's imitated GPUs, in the format of testdata/nvml/nvml.c."""
        self.node.run(f"printf 'id=0 {first}\\nid=1 {second}\\n' >{GPU_STATE}.new; mv {GPU_STATE}.new {GPU_STATE}")

    def stop(self, program: Program) -> None:
        """Makes a program exit with 0, and waits until peermon knows that of a job."""
        if program not in self._running:
            return
        self._running.remove(program)
        machine = self._machines[program.node]
        # The OOM killer may have ended it.
        machine.attempt(f"kill {program.pid}")
        if program.is_job:
            reply = machine.attempt(f"timeout 60 peermon job wait {program.workload}", program.user)
            if reply.status == 124:
                raise GuestError(f"job {program.workload} did not end")

    def cut_power(self) -> None:
        self.node.power_off()
        self._running = [program for program in self._running if program.node != self.node.name]

    def clear(self) -> None:
        """Leaves the clients as they were before the trial."""
        self.set_gpus("", "")
        for program in list(self._running):
            self.stop(program)
        for client in self.clients:
            client.run("rm -f /scratch/output/*")

    def _identity(self, machine: Machine) -> tuple[str, str]:
        taken = {program.user for program in self.programs if program.node == machine.name}
        user = next(user for user in self._users if user not in taken)
        self._users.append(self._users.pop(self._users.index(user)))
        return self._names.pop(), user

    def _add(self, program: Program) -> Program:
        self.programs.append(program)
        self._running.append(program)
        return program

    def _log(self, machine: Machine, command: str) -> list[str]:
        return machine.run(f"cat /dev/shm/{command}").splitlines()
