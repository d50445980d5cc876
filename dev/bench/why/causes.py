"""The causes that trials plant. Each comes with a job that it slows, and that runs undisturbed in a calm trial."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from enum import Enum, auto

from scene import Program, Scene

# The request of a job that needs no GPU. It makes `peermon run` place the job.
REQUEST = "--mem 16M"


class Token(Enum):
    """Something that only one trial can use at a time."""

    # The NFS server's disk.
    SERVER = auto()
    # A whole CPU of the host. Without this limit, the guests of a small host would slow each other.
    HOST_CPU = auto()


@dataclass(frozen=True)
class Truth:
    """What was planted."""

    # The kinds of `JobCause` that describe it.
    kinds: tuple[str, ...]
    # The resource that `why NODE` should find saturated, if any.
    resource: str | None
    culprit: Program | None
    # Whether it is enough to name the culprit's node.
    is_node_enough: bool = False


class Cause(ABC):
    clients = 1
    planted_tokens: frozenset[Token] = frozenset()
    calm_tokens: frozenset[Token] = frozenset()

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.between = scene.random.randint

    @abstractmethod
    def start_job(self) -> Program: ...

    @abstractmethod
    def plant(self) -> Truth: ...

    def remove(self, truth: Truth) -> None:
        if truth.culprit:
            self.scene.stop(truth.culprit)


class Memory(Cause):
    """A program grows until the job's data no longer fits in the page cache."""

    planted_tokens = frozenset({Token.HOST_CPU})

    def start_job(self) -> Program:
        arguments = f"read=/srv/samples span={8 * self.between(12, 16)} block=8192 warm=1 compute=20 pause=200"
        return self.scene.start_job(self.scene.node, REQUEST, arguments)

    def plant(self) -> Truth:
        return Truth(("memory", "out_of_memory"), "memory", start_memory_hog(self.scene))


class Cpu(Cause):
    """Several processes of one program compute without a pause."""

    planted_tokens = frozenset({Token.HOST_CPU})

    def start_job(self) -> Program:
        return self.scene.start_job(self.scene.node, REQUEST, f"compute={self.between(100, 160)} pause=200")

    def plant(self) -> Truth:
        return Truth(("cpu",), "cpu", self.scene.start_either(self.scene.node, f"compute=500 children={self.between(0, 3)}"))


class Disk(Cause):
    """Another user's service writes as fast as the disk allows."""

    def start_job(self) -> Program:
        arguments = f"write={{name}} block={self.between(32, 128)} compute=30 pause=300"
        return self.scene.start_job(self.scene.node, REQUEST, arguments)

    def plant(self) -> Truth:
        arguments = f"write={{name}} block={1024 * self.between(4, 12)} span=256 direct={self.between(0, 1)}"
        return Truth(("disk",), "disk", self.scene.start_service(self.scene.node, arguments))


class Gpu(Cause):
    """A service uses the GPU that the job was granted. A bystander uses the other GPU."""

    def start_job(self) -> Program:
        self.job = self.scene.start_job(self.scene.node, "--gpus 1", "compute=30 pause=300")
        self.neighbour = self.scene.start_service(self.scene.node, "compute=20 pause=1000")
        self.neighbour_use = self.between(10_000, 70_000), self.between(50, 92)
        self.job_use = self.between(10_000, 40_000), self.between(60, 92)
        self.show({self.job: self.job_use})
        return self.job

    def plant(self) -> Truth:
        intruder = self.scene.start_service(self.scene.node, "compute=20 pause=1000")
        percent = self.between(40, 60)
        self.show({self.job: (self.job_use[0], 100 - percent), intruder: (self.between(2_000, 30_000), percent)})
        # `why NODE` ranks a GPU's programs by memory, and cannot tell which of them has a right to it.
        return Truth(("gpu",), None, intruder)

    def remove(self, truth: Truth) -> None:
        self.show({self.job: self.job_use})
        super().remove(truth)

    def show(self, uses: dict[Program, tuple[int, int]]) -> None:
        """Puts these programs on the job's GPU, each with its MiB and its percentage of the time."""
        lines = [gpu_line(uses), gpu_line({self.neighbour: self.neighbour_use})]
        self.scene.set_gpus(*(lines if self.job.gpu == 0 else reversed(lines)))


class Crash(Cause):
    """The node loses power. In half of the trials, a program has filled its memory before."""

    planted_tokens = frozenset({Token.HOST_CPU})

    def start_job(self) -> Program:
        return self.scene.start_job(self.scene.node, REQUEST, f"hold={self.between(10, 60)} compute=30 pause=300")

    def plant(self) -> Truth:
        if self.scene.random.random() < 0.5:
            return Truth(("crash",), None, None)
        return Truth(("crash",), "memory", start_memory_hog(self.scene))

    def remove(self, truth: Truth) -> None:
        self.scene.cut_power()


class Nfs(Cause):
    """A program on another client reads from the job's file server as fast as the server's disk allows."""

    clients = 2
    planted_tokens = calm_tokens = frozenset({Token.SERVER})

    def start_job(self) -> Program:
        for machine, directory in (self.scene.server, "/scratch"), *((client, "/data") for client in self.scene.clients):
            machine.run(f"for name in samples archive index; do dd if={directory}/$name iflag=nocache count=0; done")
        self.light_reader = self.scene.start_service(
            self.scene.random.choice(self.scene.clients), f"read=/data/index span=32 direct=1 pause={self.between(1000, 3000)}"
        )
        # The server's read-ahead would hide a busy disk from smaller reads.
        arguments = f"read=/data/samples span=128 direct=1 block=512 compute=30 pause={self.between(400, 500)}"
        return self.scene.start_job(self.scene.node, REQUEST, arguments)

    def plant(self) -> Truth:
        # Large direct reads keep many requests in the server's queue.
        arguments = f"read=/data/archive span=384 direct=1 block={1024 * self.between(8, 12)}"
        reader = self.scene.start_either(self.scene.clients[1], arguments)
        # Linux does not count NFS traffic by process, so two readers on one client cannot be told apart.
        return Truth(("file_server",), "file_server", reader, is_node_enough=self.light_reader.node == reader.node)


CAUSES: dict[str, type[Cause]] = {"memory": Memory, "cpu": Cpu, "disk": Disk, "gpu": Gpu, "crash": Crash, "nfs": Nfs}


def start_memory_hog(scene: Scene) -> Program:
    between = scene.random.randint
    return scene.start_either(scene.node, f"grow=8 leave={between(15, 35)} pause={between(50, 150)}")


def gpu_line(uses: dict[Program, tuple[int, int]]) -> str:
    memory, busy = (sum(column) for column in zip(*uses.values(), strict=True))
    processes = (f"process={program.pid}:{mebibytes}:{percent}" for program, (mebibytes, percent) in uses.items())
    return f"used={memory} busy={busy} {' '.join(processes)}"
