"""Requests to one daemon, and the rules for repeating them while it restarts."""

from __future__ import annotations

import json
import logging
import math
import os
import ssl
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from . import _transport
from ._errors import Error
from ._http import Exchange, ProtocolError, encode_query
from ._steps import Call, Connect, Connection, Sleep
from ._transport import Address, Trust, find_daemon
from ._types import Duration, to_seconds

log = logging.getLogger("peermon")

# Enough for the daemon to be restarted or upgraded. The commands wait equally long.
RECONNECT_SECONDS = 60.0
RETRY_PAUSE_SECONDS = 0.25
# How long to repeat a request that the daemon refuses as it does while it stops or starts. Such an
# error can also be permanent.
SETTLE_SECONDS = 5.0
# The least time for a response, even if the call's own time limit is about to end.
RESPONSE_SECONDS_MIN = 5.0
# After this time, the daemon abandons a push as `unavailable`, perhaps having published it.
PUSH_TIMEOUT_SECONDS = 10.0
GATEWAY_STATUSES = (502, 503, 504)


class Kind(Enum):
    """Decides after which failures a request is sent again."""

    # Applying it twice does no harm.
    REPEATABLE = auto()
    # It must be applied at most once.
    CHANGE = auto()
    # A change that the daemon refuses as `unavailable` before it applies any of it.
    PUSH = auto()
    # It resumes a stream. A daemon that has just started may not know the selected nodes yet.
    RESUME = auto()
    # It must not go to a daemon that has just started.
    IMMEDIATE = auto()


class Cause(Enum):
    # The connection failed or broke, or a proxy has no daemon behind it.
    DISCONNECTED = auto()
    TIMED_OUT = auto()
    # The daemon answered with an error.
    REFUSED = auto()
    # The peer is not a trusted daemon.
    WRONG_PEER = auto()


class Failure(Exception):
    """A failed attempt at a request."""

    def __init__(self, cause: Cause, error: Error) -> None:
        super().__init__(cause, error)
        self.cause = cause
        self.error = error


@dataclass(frozen=True)
class Request:
    path: str
    kind: Kind
    query: Mapping[str, object] | None = None
    body: bytes | None = None
    is_stream: bool = False


class Session:
    """The settings of a client, and its means of sending requests. It holds no connection."""

    def __init__(
        self,
        api: str | None,
        token: str | None,
        timeout: Duration,
        ca_file: str | os.PathLike[str] | None,
        reconnect: Duration | None,
    ) -> None:
        self._timeout = to_seconds(timeout)
        self.reconnect = RECONNECT_SECONDS if reconnect is None else to_seconds(reconnect)
        if not (0 < self._timeout < math.inf and self.reconnect >= 0):
            raise ValueError("`timeout` must be positive and finite, and `reconnect` at least 0")

        self._token = (token or os.getenv("PEERMON_TOKEN") or "").strip()
        if not (self._token.isascii() and self._token.isprintable()):
            raise ValueError("the token has a line break or another invalid character")

        configured = api or os.getenv("PEERMON_API")
        self._api = configured or find_daemon()
        is_tls = self._api is not None and Address.parse(self._api).is_tls
        if ca_file is not None and not is_tls:
            raise ValueError("`ca_file` needs an https:// address")
        self._trust = Trust(ca_file) if is_tls else None

        # Until a daemon has been seen, a failure more likely means a wrong address than a restart.
        self._expects_daemon = reconnect is not None or (not configured and self._api is not None)

    def get(self, path: str, query: Mapping[str, object], deadline: float = math.inf) -> Call[Any]:
        return self.send(Request(path, Kind.REPEATABLE, query), deadline)

    def post(
        self, path: str, body: object, kind: Kind = Kind.CHANGE, deadline: float = math.inf
    ) -> Call[Any]:
        return self.send(Request(path, kind, body=encode_json(body)), deadline)

    def send(self, request: Request, deadline: float = math.inf) -> Call[Any]:
        """Return the response's JSON, or for a stream the open `Exchange`.

        No attempt starts after `deadline`, which is a time of `time.monotonic`.
        """
        first_failure = math.inf
        first_refusal = math.inf
        was_away = False
        while True:
            remaining = max(deadline - time.monotonic(), RESPONSE_SECONDS_MIN)
            try:
                return (yield from self._attempt(request, min(self._timeout, remaining)))
            except Failure as caught:
                failure = caught

            now = time.monotonic()
            is_first = first_failure == math.inf
            first_failure = min(first_failure, now)
            is_refused = failure.cause is Cause.REFUSED
            first_refusal = min(first_refusal, now) if is_refused else math.inf
            was_away = was_away or not is_refused

            end = min(deadline, first_failure + self.reconnect)
            if request.kind is Kind.REPEATABLE:
                end = min(end, first_refusal + SETTLE_SECONDS)
            if now >= end or not (self._expects_daemon and may_repeat(request, failure, was_away)):
                raise failure.error from failure.__cause__
            if is_first and request.kind is not Kind.RESUME:
                log.warning("waiting for the daemon: %s", failure.error)
            yield Sleep(min(RETRY_PAUSE_SECONDS, end - now))

    def _attempt(self, request: Request, timeout: float) -> Call[Any]:
        self._api = self._api or find_daemon()
        api = self._api or _transport.SYSTEM_SOCKET
        address = Address.parse(api)
        target = f"/api/v1/{request.path}"
        if request.query:
            target += f"?{encode_query(request.query)}"
        headers = {"Host": address.authority()}
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"

        try:
            exchange = Exchange((yield from self._connect(address, timeout)), timeout)
        except OSError as cause:
            raise describe(cause, api, outcome_unknown=False) from cause

        started = time.monotonic()
        with ExitStack() as unless_streaming:
            unless_streaming.callback(exchange.close)
            try:
                yield from exchange.start(target, headers, request.body)
                if exchange.status == 200 and request.is_stream:
                    self._expects_daemon = True
                    unless_streaming.pop_all()
                    return exchange
                response = decode_response(exchange.status, (yield from exchange.read_all()))
            except OSError as cause:
                is_unknown = exchange.has_sent_body and request.kind is not Kind.REPEATABLE
                raise describe(cause, api, is_unknown) from cause

        self._expects_daemon = True
        if not isinstance(response, Error):
            return response
        if response.code == "unavailable" and exchange.has_sent_body:
            is_late = time.monotonic() - started >= PUSH_TIMEOUT_SECONDS
            is_late_push = request.kind is Kind.PUSH and is_late
            response.outcome_unknown = request.kind is Kind.CHANGE or is_late_push
        raise Failure(Cause.REFUSED, response)

    def _connect(self, address: Address, timeout: float) -> Call[Connection]:
        trust = self._trust
        try:
            connection: Connection = yield Connect(
                address, trust.verifying if trust else None, timeout
            )
        except ssl.SSLCertVerificationError:
            if not trust or not trust.pinned:
                raise
            connection = yield Connect(address, trust.unverified, timeout)
            if connection.certificate() not in trust.pinned:
                connection.close()
                raise
        return connection


def may_repeat(request: Request, failure: Failure, was_away: bool) -> bool:
    """Return whether another attempt is safe, and can succeed once the daemon is back."""
    if failure.error.outcome_unknown or request.kind is Kind.IMMEDIATE:
        return False
    if failure.cause is Cause.TIMED_OUT:
        return request.kind is Kind.RESUME
    if failure.cause is not Cause.REFUSED:
        return failure.cause is Cause.DISCONNECTED
    if failure.error.code == "not_found":
        return request.kind is Kind.RESUME or (request.kind is Kind.REPEATABLE and was_away)
    return failure.error.code == "unavailable"


def describe(cause: OSError, api: str, outcome_unknown: bool) -> Failure:
    kind = Cause.TIMED_OUT if isinstance(cause, TimeoutError) else Cause.DISCONNECTED
    hint = "check that the daemon is running, or set PEERMON_API"
    if isinstance(cause, ssl.SSLCertVerificationError):
        kind = Cause.WRONG_PEER
        hint = "pass the certificate of the daemon or of its issuer as `ca_file`"
    elif isinstance(cause, ProtocolError):
        kind = Cause.WRONG_PEER
        hint = "check the daemon's address"
    if outcome_unknown:
        hint = "the daemon may have applied it, so it was not sent again"
    message = f"request to {api} failed: {cause}; {hint}"
    return Failure(kind, Error(message, outcome_unknown=outcome_unknown))


def encode_json(value: object) -> bytes:
    return json.dumps(value, allow_nan=False, separators=(",", ":")).encode()


def decode_response(status: int, body: bytes) -> Any:
    """Return the daemon's JSON or its `Error`. Raises `OSError` for anything else."""
    if status != 200 and (error := decode_error(body)):
        return error
    if status in GATEWAY_STATUSES:
        raise ConnectionError(f"a proxy answered with the status {status}")
    problem = ProtocolError(f"unexpected response {status} {body[:200]!r}")
    if status != 200:
        raise problem
    try:
        return json.loads(body)
    except ValueError as cause:
        raise problem from cause


def decode_error(body: bytes) -> Error | None:
    """Return the daemon's error, or None if `body` is something else."""
    try:
        error = json.loads(body)["error"]
        return Error(error["message"], error["code"])
    except (ValueError, KeyError, TypeError):
        return None


def deadline_after(duration: Duration | None) -> float:
    """Return the time of `time.monotonic` at which `duration` ends."""
    seconds = math.inf if duration is None else to_seconds(duration)
    if math.isnan(seconds):
        raise ValueError("a time limit cannot be NaN")
    return time.monotonic() + seconds
