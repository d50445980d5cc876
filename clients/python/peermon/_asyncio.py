"""Performs the steps of a call with asyncio."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Generator
from contextlib import closing
from typing import Any, TypeVar, cast

from ._steps import RECEIVE_BYTES_MAX, Call, Connect, Emit, Send, Sleep, Step, Stream

T = TypeVar("T")


async def run(call: Call[T]) -> T:
    with closing(call):
        return cast(T, await advance(call))


async def iterate(stream: Stream[T]) -> AsyncGenerator[T, None]:
    with closing(stream):
        while emitted := await advance(stream):
            yield emitted.item


async def advance(call: Generator[Step | Emit[T], Any, object]) -> Any:
    """Perform steps until the call emits or returns. Return the `Emit` or its result."""
    try:
        step = next(call)
        while not isinstance(step, Emit):
            try:
                result = await perform(step)
            except OSError as error:
                step = call.throw(error)
            else:
                step = call.send(result)
    except StopIteration as end:
        return end.value
    return step


async def perform(step: Step) -> object:
    if isinstance(step, Sleep):
        await asyncio.sleep(step.seconds)
        return None
    if isinstance(step, Connect):
        return await within(step.timeout, connect(step))

    streams = cast(Streams, step.connection)
    if isinstance(step, Send):
        streams.writer.write(step.data)
        await within(step.timeout, streams.writer.drain())
        return None
    return await within(step.timeout, streams.reader.read(RECEIVE_BYTES_MAX))


async def connect(step: Connect) -> Streams:
    address = step.address
    if address.path is not None:
        return Streams(*await asyncio.open_unix_connection(address.path))
    return Streams(*await asyncio.open_connection(address.host, address.port, ssl=step.tls))


async def within(seconds: float, work: Awaitable[T]) -> T:
    """Like `asyncio.wait_for`, which before Python 3.12 can lose a cancellation of its caller."""
    task = asyncio.ensure_future(work)
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        task.cancel()
    if not task.done():
        await asyncio.wait([task])
    if task.cancelled():
        raise TimeoutError("timed out")
    return task.result()


class Streams:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def certificate(self) -> bytes | None:
        tls: ssl.SSLObject = self.writer.get_extra_info("ssl_object")
        return tls.getpeercert(binary_form=True)

    def close(self) -> None:
        self.writer.transport.abort()
