"""Performs the steps of a call with blocking sockets."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Generator
from contextlib import ExitStack, closing
from typing import Any, TypeVar, cast

from ._steps import RECEIVE_BYTES_MAX, Call, Connect, Emit, Send, Sleep, Step, Stream

T = TypeVar("T")


def run(call: Call[T]) -> T:
    with closing(call):
        return cast(T, advance(call))


def iterate(stream: Stream[T]) -> Generator[T, None, None]:
    with closing(stream):
        while emitted := advance(stream):
            yield emitted.item


def advance(call: Generator[Step | Emit[T], Any, object]) -> Any:
    """Perform steps until the call emits or returns. Return the `Emit` or its result."""
    try:
        step = next(call)
        while not isinstance(step, Emit):
            try:
                result = perform(step)
            # Before Python 3.10, this is not a TimeoutError.
            except socket.timeout:  # noqa: UP041
                step = call.throw(TimeoutError("timed out"))
            except OSError as error:
                step = call.throw(error)
            else:
                step = call.send(result)
    except StopIteration as end:
        return end.value
    return step


def perform(step: Step) -> object:
    if isinstance(step, Sleep):
        time.sleep(step.seconds)
        return None
    if isinstance(step, Connect):
        return connect(step)

    peer = cast(Socket, step.connection).peer
    peer.settimeout(step.timeout)
    if isinstance(step, Send):
        peer.sendall(step.data)
        return None
    return peer.recv(RECEIVE_BYTES_MAX)


def connect(step: Connect) -> Socket:
    address = step.address
    with ExitStack() as on_failure:
        if address.path is not None:
            peer = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            peer.settimeout(step.timeout)
            peer.connect(address.path)
        else:
            peer = socket.create_connection((address.host, address.port), step.timeout)
            on_failure.enter_context(peer)
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        if step.tls:
            peer = step.tls.wrap_socket(peer, server_hostname=address.host)
        on_failure.pop_all()
    return Socket(peer)


class Socket:
    def __init__(self, peer: socket.socket) -> None:
        self.peer = peer

    def certificate(self) -> bytes | None:
        return cast(ssl.SSLSocket, self.peer).getpeercert(binary_form=True)

    def close(self) -> None:
        self.peer.close()
