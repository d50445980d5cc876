"""One HTTP/1.1 request and its response, as steps."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from ._steps import Call, Connection, Receive, Send

# Limits the memory that a server which does not speak HTTP can take.
LINE_BYTES_MAX = 64 * 1024
# Some proxies never send `100 Continue`, so the body follows after this time in any case.
CONTINUE_SECONDS = 1.0


class ProtocolError(OSError):
    """The peer's response is not valid HTTP."""


class Exchange:
    """A connection for one request. Its methods raise `OSError`, also if the response is cut short."""

    def __init__(self, connection: Connection, timeout: float) -> None:
        self.status = 0
        # Whether the server may have received the request's body.
        self.has_sent_body = False
        self._connection = connection
        self._timeout = timeout
        self._buffer = bytearray()
        self._is_chunked = False
        # The bytes left in the chunk or body, or None if the body ends with the connection.
        self._remaining: int | None = None

    def close(self) -> None:
        self._connection.close()

    def start(self, target: str, headers: Mapping[str, str], body: bytes | None) -> Call[None]:
        """Send a GET request, or with `body` a POST request, and read the head of the response.

        The body is held back until the server asks for it. A connection that a stopping daemon
        drops without reading it is then known to have changed nothing.
        """
        lines = [f"{'GET' if body is None else 'POST'} {target} HTTP/1.1", "Connection: close"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if body is not None:
            lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
            lines += ["Expect: 100-continue"]
        head = "\r\n".join(lines) + "\r\n\r\n"
        yield Send(self._connection, head.encode(), self._timeout)

        if body is not None and (yield from self._wants_body()):
            self.has_sent_body = True
            yield Send(self._connection, body, self._timeout)
        while self.status < 200:
            yield from self._read_head()

    def read_all(self) -> Call[bytes]:
        """Return the body of the response."""
        parts = []
        while part := (yield from self.read(self._timeout)):
            parts.append(part)
        return b"".join(parts)

    def read(self, timeout: float) -> Call[bytes]:
        """Return the next part of the body, which is empty at the end."""
        if self._is_chunked and self._remaining == 0:
            # An empty line follows the previous chunk.
            while not (line := (yield from self._read_line(timeout))):
                pass
            self._remaining = parse_number(line.partition(";")[0], base=16)
            self._is_chunked = self._remaining > 0
        if self._remaining == 0:
            return b""

        if not self._buffer and self._remaining is None:
            self._buffer += yield Receive(self._connection, timeout)
        elif not self._buffer:
            yield from self._fill(timeout)
        part = bytes(self._buffer[: self._remaining])
        del self._buffer[: len(part)]
        if self._remaining is not None:
            self._remaining -= len(part)
        return part

    def _wants_body(self) -> Call[bool]:
        try:
            yield from self._fill(min(CONTINUE_SECONDS, self._timeout))
        except TimeoutError:
            return True
        yield from self._read_head()
        return self.status < 200

    def _read_head(self) -> Call[None]:
        line = yield from self._read_line(self._timeout)
        if not line.startswith("HTTP/1."):
            raise ProtocolError(f"unexpected response {line[:200]!r}")
        self.status = parse_number(line[9:12])

        headers = {}
        while line := (yield from self._read_line(self._timeout)):
            name, _, value = line.lower().partition(":")
            headers[name] = value.strip()
        self._is_chunked = headers.get("transfer-encoding") == "chunked"
        length = "0" if self._is_chunked else headers.get("content-length")
        self._remaining = None if length is None else parse_number(length)

    def _read_line(self, timeout: float) -> Call[str]:
        while (end := self._buffer.find(b"\n")) < 0:
            if len(self._buffer) > LINE_BYTES_MAX:
                raise ProtocolError("the response has too long a line")
            yield from self._fill(timeout)
        line = self._buffer[:end].decode("latin-1").strip()
        del self._buffer[: end + 1]
        return line

    def _fill(self, timeout: float) -> Call[None]:
        data = yield Receive(self._connection, timeout)
        if not data:
            raise ConnectionError("the connection was closed")
        self._buffer += data


class EventParser:
    """Splits a response into the daemon's server-sent events, which have one `data` line each."""

    def __init__(self) -> None:
        self._partial = bytearray()
        self._name = b""

    def feed(self, data: bytes) -> list[tuple[bytes, bytes]]:
        """Return the name and data of each event that `data` completes."""
        self._partial += data
        if b"\n" not in data:
            return []
        *lines, self._partial = self._partial.split(b"\n")

        events = []
        for line in lines:
            field, _, value = bytes(line).partition(b":")
            if field == b"event":
                self._name = value.strip()
            elif field == b"data":
                events.append((self._name, value))
                self._name = b""
        return events


def encode_query(query: Mapping[str, Any]) -> str:
    fields = {
        name: json.dumps(value) if isinstance(value, bool) else value
        for name, value in query.items()
        if value is not None
    }
    return urlencode(fields, doseq=True)


def parse_number(text: str, base: int = 10) -> int:
    try:
        number = int(text, base)
    except ValueError:
        number = -1
    if number < 0:
        raise ProtocolError(f"expected a number in the response, got {text[:200]!r}")
    return number
