"""A stream of events that outlasts a restart of the daemon."""

from __future__ import annotations

import inspect
import json
import logging
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from ._errors import Error
from ._http import EventParser, Exchange
from ._session import RETRY_PAUSE_SECONDS, Kind, Request, Session, decode_error, log
from ._steps import Call, Sleep
from ._types import Notice

# The daemon sends a keep-alive every 15 s.
IDLE_SECONDS = 45.0
# A read that takes this long has waited for the daemon.
BLOCKED_SECONDS_MIN = 0.002


class Subscription:
    """Subscribes when it is first read, and again whenever the connection is lost.

    `deadline` is a time of `time.monotonic`. Without `resumes`, a lost connection is an error.
    """

    def __init__(
        self,
        session: Session,
        path: str,
        query: Mapping[str, object],
        deadline: float,
        resumes: bool = True,
    ) -> None:
        kind = Kind.REPEATABLE if resumes else Kind.IMMEDIATE
        self._request = Request(path, kind, query, is_stream=True)
        self._session = session
        self._deadline = deadline
        self._resumes = resumes and session.reconnect > 0
        self._exchange: Exchange | None = None
        self._parser = EventParser()
        self._events: deque[tuple[bytes, bytes]] = deque()
        self._heard_at = time.monotonic()

    @property
    def has_opened(self) -> bool:
        return self._exchange is not None

    def close(self) -> None:
        if self._exchange:
            self._exchange.close()

    def next(self) -> Call[dict[str, Any] | Notice | None]:
        """Return the next event, a notice of a gap after reconnecting, or None at the deadline."""
        if not self.has_opened:
            yield from self._open(self._request)
        try:
            return (yield from self._read())
        except Error as error:
            if error.code != "unavailable" or not self._resumes:
                raise
            log.warning("lost the connection to the daemon; reconnecting: %s", error)

        self.close()
        heard_at = self._heard_at
        yield Sleep(RETRY_PAUSE_SECONDS)
        yield from self._open(replace(self._request, kind=Kind.RESUME))
        seconds = time.monotonic() - heard_at
        message = f"the daemon resumed after a gap of up to {seconds:.1f} s"
        return Notice("gap", "*", time.time(), message, seconds)

    def _open(self, request: Request) -> Call[None]:
        self._exchange = yield from self._session.send(request, self._deadline)
        self._parser = EventParser()
        self._events.clear()
        self._heard_at = time.monotonic()

    def _read(self) -> Call[dict[str, Any] | None]:
        assert self._exchange, "the subscription is open"
        while (remaining := self._deadline - time.monotonic()) > 0:
            if self._events:
                return decode_event(*self._events.popleft())

            asked_at = time.monotonic()
            try:
                data = yield from self._exchange.read(min(remaining, IDLE_SECONDS))
            except OSError as cause:
                if isinstance(cause, TimeoutError) and time.monotonic() >= self._deadline:
                    break
                raise Error(f"the subscription failed: {cause}; check `peermon status`") from cause
            if not data:
                raise Error("the daemon ended the subscription; check `peermon status`")
            self._events += self._parser.feed(data)

            # Data that was already waiting for a slow program says nothing about the present.
            now = time.monotonic()
            if now - asked_at >= BLOCKED_SECONDS_MIN:
                self._heard_at = now
        return None


def decode_event(name: bytes, data: bytes) -> dict[str, Any]:
    problem = Error(f"unexpected event {data[:200]!r}; check the daemon's address", "bad_response")
    if name == b"error":
        raise decode_error(data) or problem
    try:
        event: dict[str, Any] = json.loads(data)
    except ValueError as cause:
        raise problem from cause
    return event


def log_notice(notice: Notice) -> None:
    level = logging.INFO if notice.event in ("no_match", "changed") else logging.WARNING
    log.log(level, "%s: %s", notice.node, notice.message)


def check_handler(on_notice: Callable[[Notice], None]) -> None:
    if inspect.iscoroutinefunction(on_notice):
        raise TypeError("`on_notice` is not awaited, so it must be an ordinary function")
