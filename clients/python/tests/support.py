"""A daemon that tests can restart. `PEERMON` names its executable."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from collections.abc import AsyncGenerator, Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar, cast

import peermon

T = TypeVar("T")

# Only a test that fails waits this long.
PATIENCE = 40
CONFIG = """
cpu_budget = "off"
discovery.enabled = false
probes.without = ["all"]
"""


def eventually(probe: Callable[[], T]) -> T:
    """Return the first true result of `probe`."""
    deadline = time.monotonic() + PATIENCE
    while not (result := probe()):
        assert time.monotonic() < deadline, "the state was not reached"
        time.sleep(0.05)
    return result


class Daemon:
    """The only node of a cluster, named `solo`."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory()
        self.path = Path(self._directory.name)
        self.socket = str(self.path / "api.sock")
        self.flags: list[str] = []
        self._process: subprocess.Popen[bytes] | None = None
        (self.path / "peermon.toml").write_text(CONFIG)

    def start(self) -> None:
        command = [os.environ["PEERMON"], "daemon", "--name=solo", "--log=error", *self.flags]
        command += ["--listen=127.0.0.1:0", "--http=off", f"--socket={self.socket}"]
        command += [f"--config={self.path}/peermon.toml", f"--state-dir={self.path}/state"]
        self._process = subprocess.Popen(command, env={"PATH": os.environ["PATH"]})
        eventually(self._answers)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self._process:
            self._process.send_signal(how)
            self._process.wait()

    def remove(self) -> None:
        self.stop(signal.SIGKILL)
        self._directory.cleanup()

    def command(self, *arguments: str) -> str:
        command = [os.environ["PEERMON"], "--api", self.socket, *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def _answers(self) -> bool:
        assert self._process and self._process.poll() is None, "the daemon has exited"
        try:
            return bool(peermon.Client(self.socket, reconnect=0).nodes())
        except peermon.Error:
            return False


class DaemonTest(unittest.TestCase):
    """Tests that share a daemon."""

    daemon: Daemon

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        cls.addClassCleanup(cls.daemon.remove)
        cls.daemon.start()


def through_asyncio(api: str, **options: Any) -> peermon.Client:
    """Return an `AsyncClient` that is called like a `Client`, so that one test covers both."""
    return cast(peermon.Client, Awaited(peermon.AsyncClient(api, **options)))


CLIENTS: tuple[Callable[..., peermon.Client], ...] = (peermon.Client, through_asyncio)


class Awaited:
    def __init__(self, client: peermon.AsyncClient) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Callable[..., object]:
        def call(*args: object, **kwargs: object) -> object:
            result = getattr(self._client, name)(*args, **kwargs)
            return iterate(result) if isinstance(result, AsyncGenerator) else asyncio.run(result)

        return call


def iterate(stream: AsyncGenerator[T, None]) -> Iterator[T]:
    loop = asyncio.new_event_loop()
    try:
        while True:
            yield loop.run_until_complete(stream.__anext__())
    except StopAsyncIteration:
        return
    finally:
        loop.run_until_complete(stream.aclose())
        loop.run_until_complete(asyncio.sleep(0))
        loop.close()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
