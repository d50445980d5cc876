"""HTTP requests and server-sent events, over a Unix socket or TCP."""

from __future__ import annotations

import json
import math
import os
import socket
import stat
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

DEFAULT_PORT = 19811
SYSTEM_SOCKET = "/run/peermon/peermon.sock"
# The daemon sends a keep-alive every 15 s.
STREAM_IDLE_SECONDS = 45.0


class Error(Exception):
    """A failed request. `code` is the API's error code, such as `bad_request` or `unavailable`."""

    def __init__(self, message: str, code: str = "unavailable") -> None:
        super().__init__(message)
        self.code = code


class Transport:
    def __init__(self, api: str, token: str | None, timeout: float) -> None:
        self._api = api
        self._timeout = timeout
        self._headers = {"Content-Type": "application/json"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"

    def get(self, path: str, query: Mapping[str, object]) -> Any:
        with self._request(f"{path}?{encode_query(query)}") as (_, response):
            return json.load(response)

    def post(self, path: str, body: object) -> Any:
        with self._request(path, json.dumps(body, allow_nan=False)) as (_, response):
            return json.load(response)

    def stream(
        self, path: str, query: Mapping[str, object], seconds: float | None
    ) -> Generator[Any, None, None]:
        """Yield events until `seconds` have passed. Any other end of the stream is an error."""
        deadline = math.inf if seconds is None else time.monotonic() + seconds
        with self._request(f"{path}?{encode_query(query)}") as (connection, response):
            event = b""
            while (remaining := deadline - time.monotonic()) > 0:
                connection.settimeout(min(remaining, STREAM_IDLE_SECONDS))
                try:
                    line = response.readline()
                except socket.timeout:
                    if remaining <= STREAM_IDLE_SECONDS:
                        return
                    raise
                if not line:
                    raise Error("the daemon ended the subscription; check `peermon status`")

                field, _, value = line.partition(b":")
                if field == b"event":
                    event = value.strip()
                elif field == b"data" and event == b"error":
                    raise decode_error(value)
                elif field == b"data":
                    yield json.loads(value)

    @contextmanager
    def _request(
        self, target: str, body: str | None = None
    ) -> Iterator[tuple[socket.socket, HTTPResponse]]:
        try:
            with ExitStack() as stack:
                http = stack.enter_context(closing(self._connection()))
                http.request("POST" if body else "GET", f"/api/v1/{target}", body, self._headers)
                connection = http.sock
                response = stack.enter_context(http.getresponse())
                if response.status != 200:
                    raise decode_error(response.read())
                yield connection, response
        except (OSError, HTTPException, json.JSONDecodeError) as cause:
            hint = "check that the daemon is running, or set PEERMON_API"
            raise Error(f"request to {self._api} failed: {cause}; {hint}") from cause

    def _connection(self) -> HTTPConnection:
        url = urlsplit(self._api)
        if url.scheme not in ("http", "https"):
            return UnixConnection(self._api.removeprefix("unix:"), self._timeout)
        connect: type[HTTPConnection] = HTTPSConnection if url.scheme == "https" else HTTPConnection
        return connect(url.hostname or "", url.port or DEFAULT_PORT, timeout=self._timeout)


class UnixConnection(HTTPConnection):
    def __init__(self, path: str, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def find_daemon() -> str:
    """Return the system socket or the user's socket, like the command line.

    The HTTP port is never a default: while the daemon is stopped, any local user can listen on it.
    """
    user = os.getenv("XDG_RUNTIME_DIR") or os.getenv("XDG_STATE_HOME") or "~/.local/state"
    for path in (SYSTEM_SOCKET, f"{os.path.expanduser(user)}/peermon/peermon.sock"):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(1)
            if probe.connect_ex(path) != 0:
                continue
        if path != SYSTEM_SOCKET and not is_private(Path(path)):
            hint = "set XDG_RUNTIME_DIR to a directory of your own, or set PEERMON_API"
            raise Error(f"another user can replace the socket {path}; {hint}", "unauthorised")
        return path
    return SYSTEM_SOCKET


def is_private(path: Path) -> bool:
    """Return whether only root and this user can replace any part of `path`."""
    for form in (path.absolute(), path.resolve()):
        for part in (form, *form.parents):
            file = part.lstat()
            is_open = file.st_mode & (stat.S_IWOTH | stat.S_ISVTX) == stat.S_IWOTH
            if file.st_uid not in (0, os.geteuid()) or (stat.S_ISDIR(file.st_mode) and is_open):
                return False
    return True


def encode_query(query: Mapping[str, object]) -> str:
    fields = {
        name: json.dumps(value) if isinstance(value, bool) else value
        for name, value in query.items()
        if value is not None
    }
    return urlencode(fields, doseq=True)


def decode_error(body: bytes) -> Error:
    try:
        error = json.loads(body)["error"]
        return Error(error["message"], error["code"])
    except (ValueError, KeyError, TypeError):
        return Error(f"unexpected response {body[:200]!r}; check the daemon's address")
