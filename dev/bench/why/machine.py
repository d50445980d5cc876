"""Starts and stops one QEMU guest, and runs commands in it."""

import contextlib
import json
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from image import Image
from switch import Switch

MEMORY_MIB = 1024
# The limits of the disk behind /scratch, which an emulated CPU can reach with little effort.
DATA_DISK_LIMITS = "throttling.bps-total=6000000,throttling.iops-total=400"
# The system disk fills a job's page cache in too few seconds for a saturation, but a job without that cache is slow.
SYSTEM_DISK_LIMITS = "throttling.bps-total=30000000"
# Other work on the host would look like a slow CPU in the guest.
NICE = "-10"
# Generous enough for an emulator on a loaded machine.
TIMEOUT_SECONDS = 300


class GuestError(Exception):
    """A guest did not do what the benchmark needs."""


@dataclass(frozen=True)
class Reply:
    status: int
    output: str
    errors: str
    seconds: float


def address(number: int) -> str:
    return f"10.77.0.{number}"


class Machine:
    def __init__(self, name: str, number: int, image: Image, switch: Switch, directory: Path) -> None:
        self.name = name
        self._number = number
        self._image = image
        self._switch = switch
        self._console = directory / f"{name}.log"
        self._disk = directory / f"{name}.img"
        self._lock = threading.Lock()
        self._qemu: subprocess.Popen[bytes] | None = None
        subprocess.run(["cp", "--sparse=always", image.system_disk, self._disk], check=True)

    def power_on(self) -> None:
        """Returns when the daemon has started. The system disk keeps what earlier boots wrote."""
        mac = bytes([0x52, 0x54, 0, 0, 0, self._number])
        control, serial = socket.socketpair()
        with control, serial, self._switch.connect(mac) as cable, self._console.open("a") as console:
            self._qemu = subprocess.Popen(
                self._command(mac, cable.fileno(), serial.fileno()),
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                pass_fds=[cable.fileno(), serial.fileno()],
                start_new_session=True,
            )
            # If the kernel groups processes by session, a nice value counts only within the group.
            with contextlib.suppress(OSError):
                Path(f"/proc/{self._qemu.pid}/autogroup").write_text(NICE)
            control.settimeout(TIMEOUT_SECONDS)
            self._agent = control.makefile("rw")
        self._receive()
        wait_for(f"the daemon of {self.name}", lambda: self.run("systemctl is-active peermon"))

    def power_off(self) -> None:
        """Stops the guest at once, as a power failure does."""
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait()

    def attempt(self, script: str, user: str = "root") -> Reply:
        """Runs a shell script, which stops at its first failing command."""
        with self._lock:
            try:
                print(json.dumps({"script": script, "user": user}), file=self._agent, flush=True)
            except OSError as error:
                raise GuestError(f"{self.name} is off: {error}") from error
            return Reply(**json.loads(self._receive()))

    def run(self, script: str, user: str = "root") -> str:
        """Returns the output of a shell script. Raises `GuestError` if it fails."""
        reply = self.attempt(script, user)
        if reply.status != 0:
            raise GuestError(f"`{script}` failed on {self.name}: {reply.errors.strip() or reply.status}")
        return reply.output.strip()

    def _receive(self) -> str:
        try:
            line = self._agent.readline()
        except OSError as error:
            raise GuestError(f"{self.name} does not answer: {error}") from error
        if not line:
            raise GuestError(f"{self.name} has stopped; see {self._console}")
        return line

    def _command(self, mac: bytes, cable: int, serial: int) -> list[str]:
        # Without `norandmaps`, each process has its code at new addresses, and QEMU translates all of it again.
        kernel_options = (
            "console=ttyS0 loglevel=4 panic=-1 mitigations=off norandmaps tsc=reliable cryptomgr.notests "
            f"node_name={self.name} node_address={address(self._number)}"
        )
        options = [
            # Emulation gives the same guests on every host, also where KVM is missing or cannot boot this kernel.
            ("-accel", "tcg"),
            ("-m", str(MEMORY_MIB)),
            ("-display", "none"),
            ("-serial", "stdio"),
            ("-kernel", str(self._image.kernel)),
            ("-initrd", str(self._image.initrd)),
            ("-append", kernel_options),
            ("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
            ("-drive", f"file={self._disk},format=raw,if=virtio,cache=unsafe,{SYSTEM_DISK_LIMITS}"),
            ("-drive", f"file={self._image.data_disk},format=raw,if=virtio,snapshot=on,{DATA_DISK_LIMITS}"),
            ("-netdev", f"socket,id=lan,fd={cable}"),
            ("-device", f"virtio-net,netdev=lan,mac={mac.hex(':')},romfile="),
            ("-chardev", f"socket,id=agent,fd={serial}"),
            ("-device", "virtio-serial"),
            ("-device", "virtserialport,chardev=agent"),
        ]
        qemu = ["nice", "-n", NICE, "qemu-system-x86_64", "-nodefaults", "-no-reboot"]
        return qemu + [word for option in options for word in option]


def wait_for(what: str, condition: Callable[[], object], seconds: float = TIMEOUT_SECONDS) -> None:
    """Repeats `condition` until it returns a true value. A failed command counts as false."""
    deadline = time.monotonic() + seconds
    problem = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
            problem = ""
        except GuestError as error:
            problem = f": {error}"
        # Each attempt takes CPU time that the guest's daemon sees.
        time.sleep(2)
    raise GuestError(f"timed out waiting for {what}{problem}")
