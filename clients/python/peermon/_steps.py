"""The I/O that a call can ask for.

A call is a generator that does no I/O. It yields steps, and a driver performs each one and sends
back its result, or throws its `OSError` into the generator. `_blocking` and `_asyncio` are the drivers.
"""

from __future__ import annotations

import ssl
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar, Union

from ._transport import Address

T = TypeVar("T")

RECEIVE_BYTES_MAX = 256 * 1024


class Connection(Protocol):
    """A driver's connection. These methods do not block."""

    def certificate(self) -> bytes | None:
        """Return the peer's TLS certificate in DER format."""

    def close(self) -> None:
        """Close the connection at once."""


@dataclass(frozen=True)
class Connect:
    """Results in a `Connection`."""

    address: Address
    tls: ssl.SSLContext | None
    timeout: float


@dataclass(frozen=True)
class Send:
    connection: Connection
    data: bytes
    timeout: float


@dataclass(frozen=True)
class Receive:
    """Results in some bytes, or in none if the peer has closed. It can raise `TimeoutError`."""

    connection: Connection
    timeout: float


@dataclass(frozen=True)
class Sleep:
    seconds: float


@dataclass(frozen=True)
class Emit(Generic[T]):
    """Passes an item of a stream to the program."""

    item: T


# Aliases are evaluated, and Python 3.9 cannot evaluate `X | Y`.
Step = Union[Connect, Send, Receive, Sleep]  # noqa: UP007
# A call that returns a `T`.
Call = Generator[Step, Any, T]
# A call that emits any number of `T`.
Stream = Generator[Union[Step, Emit[T]], Any, None]  # noqa: UP007
