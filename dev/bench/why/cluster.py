"""Boots guests, and forms a cluster of them with an NFS server."""

import contextlib
import json
import os
import signal
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import image
from machine import GuestError, Machine, address, wait_for
from switch import Switch

SERVER = "nas"


@contextlib.contextmanager
def boot(peermon: Path, names: list[str]) -> Iterator[list[Machine]]:
    """Runs a guest for each name. A `GuestError` gets the ends of their consoles as notes."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    numbers = {name: number for number, name in enumerate(names, start=1)}
    with tempfile.TemporaryDirectory(prefix="peermon-why-") as scratch:
        directory = Path(scratch)
        files = image.build(directory, peermon, {name: address(number) for name, number in numbers.items()})
        switch = Switch()
        machines = [Machine(name, number, files, switch, directory) for name, number in numbers.items()]
        try:
            # A daemon that starts with too little CPU time is restarted by its watchdog.
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                list(pool.map(Machine.power_on, machines))
            yield machines
        except GuestError as error:
            for console in sorted(directory.glob("*.log")):
                last_lines = console.read_text(errors="replace").splitlines()[-10:]
                error.add_note("\n  ".join([f"The console of {console.stem} ends with:", *last_lines]))
            raise
        finally:
            for machine in machines:
                machine.power_off()


def form(server: Machine, clients: list[Machine]) -> None:
    """Joins the clients to the server's cluster, and mounts its /scratch on them as /data."""
    server.run("systemctl start nfs-server")
    token = server.run("peermon invite --reusable")
    for client in clients:
        client.run(f"echo {token} | peermon join -")
        mount(client)
    for machine in server, *clients:
        # A crash must not lose the node's keys.
        machine.run("sync")
        wait_until_alive(server, machine)


def mount(client: Machine) -> None:
    client.run(f"mkdir -p /data; mount -t nfs4 {SERVER}:/ /data")
    # This fails if the mount has not reached the daemon's namespace.
    client.run('grep -q " /data " "/proc/$(systemctl show --value --property MainPID peermon)/mounts"')


def wait_until_alive(observer: Machine, machine: Machine) -> None:
    wait_for(f"{machine.name} to be alive", lambda: state(observer, machine) == "alive")


def state(observer: Machine, machine: Machine) -> str | None:
    """Returns the state that `observer` knows of `machine`, such as `alive`."""
    nodes = json.loads(observer.run("peermon nodes --json"))
    return next((str(node["state"]) for node in nodes if node["name"] == machine.name), None)
