"""The two clients, which bind the functions in `_calls` to a driver."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, TypeVar

from . import _asyncio, _blocking
from ._calls import alerts as _alerts
from ._calls import jobs as _jobs
from ._calls import placement as _placement
from ._calls import push as _push
from ._calls import queries as _queries
from ._calls import services as _services
from ._calls import streams as _streams
from ._session import Session
from ._steps import Call, Stream
from ._types import Duration

# Python 3.9 lacks these.
if TYPE_CHECKING:
    from typing import Concatenate, ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")


class BaseClient:
    def __init__(
        self,
        api: str | None = None,
        *,
        token: str | None = None,
        timeout: Duration = 65,
        ca_file: str | os.PathLike[str] | None = None,
        reconnect: Duration | None = None,
    ) -> None:
        """`api` is a socket path or URL, and defaults to `PEERMON_API` or the local daemon.

        `token` defaults to `PEERMON_TOKEN`. `timeout` limits each wait for a response. `ca_file`
        has the certificate of an HTTPS daemon or of its issuer, and replaces the system's.

        `reconnect` is how long a call waits for a daemon that is away. By default, calls fail at
        once until the client has reached the daemon, and from then on wait for a minute.
        """
        self._session = Session(api, token, timeout, ca_file, reconnect)


def blocking(
    call: Callable[Concatenate[Session, P], Call[T]],
) -> Callable[Concatenate[BaseClient, P], T]:
    def method(self: BaseClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _blocking.run(call(self._session, *args, **kwargs))

    document(method, call, "{}")
    return method


def blocking_stream(
    call: Callable[Concatenate[Session, P], Stream[T]],
) -> Callable[Concatenate[BaseClient, P], Generator[T, None, None]]:
    def method(self: BaseClient, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return _blocking.iterate(call(self._session, *args, **kwargs))

    document(method, call, "Generator[{}, None, None]")
    return method


def awaitable(
    call: Callable[Concatenate[Session, P], Call[T]],
) -> Callable[Concatenate[BaseClient, P], Coroutine[Any, Any, T]]:
    async def method(self: BaseClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _asyncio.run(call(self._session, *args, **kwargs))

    document(method, call, "{}")
    return method


def async_stream(
    call: Callable[Concatenate[Session, P], Stream[T]],
) -> Callable[Concatenate[BaseClient, P], AsyncGenerator[T, None]]:
    def method(self: BaseClient, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _asyncio.iterate(call(self._session, *args, **kwargs))

    document(method, call, "AsyncGenerator[{}, None]")
    return method


def document(method: Callable[..., object], call: Callable[..., object], returns: str) -> None:
    """Make `help` show the call's text and parameters, and the `T` of its result within `returns`."""
    functools.update_wrapper(method, call)
    signature = inspect.signature(call)
    _, *parameters = signature.parameters.values()
    receiver = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    result = signature.return_annotation.partition("[")[2].removesuffix("]")
    vars(method)["__signature__"] = inspect.Signature(
        [receiver, *parameters], return_annotation=returns.format(result)
    )


class Client(BaseClient):
    """A client of one daemon, which threads can share. Failed requests raise `peermon.Error`.

    A `nodes` argument is a name, a node set such as `n[1-8]`, or a group. A time is Unix seconds or
    a `datetime`, and a duration is seconds or a `timedelta`.
    """

    nodes = blocking(_placement.nodes)
    best = blocking(_placement.best)
    claims = blocking(_placement.claims)
    claim = blocking(_placement.claim)
    claim_best = blocking(_placement.claim_best)
    renew_claim = blocking(_placement.renew_claim)
    cancel_claim = blocking(_placement.cancel_claim)

    watch = blocking_stream(_streams.watch)
    wait = blocking(_streams.wait)

    push = blocking(_push.push)
    push_many = blocking(_push.push_many)

    query = blocking(_queries.query)
    query_range = blocking(_queries.query_range)
    history = blocking(_queries.history)

    jobs = blocking(_jobs.jobs)
    job_report = blocking(_jobs.job_report)
    wait_job = blocking(_jobs.wait_job)
    cancel_job = blocking(_jobs.cancel_job)

    services = blocking(_services.services)
    watch_services = blocking_stream(_services.watch_services)
    register_service = blocking(_services.register_service)
    deregister_service = blocking(_services.deregister_service)
    release_service = blocking(_services.release_service)

    alerts = blocking(_alerts.alerts)
    silences = blocking(_alerts.silences)
    silence = blocking(_alerts.silence)
    remove_silence = blocking(_alerts.remove_silence)


class AsyncClient(BaseClient):
    """`Client` for asyncio. Await its calls, and read its streams with `async for`."""

    nodes = awaitable(_placement.nodes)
    best = awaitable(_placement.best)
    claims = awaitable(_placement.claims)
    claim = awaitable(_placement.claim)
    claim_best = awaitable(_placement.claim_best)
    renew_claim = awaitable(_placement.renew_claim)
    cancel_claim = awaitable(_placement.cancel_claim)

    watch = async_stream(_streams.watch)
    wait = awaitable(_streams.wait)

    push = awaitable(_push.push)
    push_many = awaitable(_push.push_many)

    query = awaitable(_queries.query)
    query_range = awaitable(_queries.query_range)
    history = awaitable(_queries.history)

    jobs = awaitable(_jobs.jobs)
    job_report = awaitable(_jobs.job_report)
    wait_job = awaitable(_jobs.wait_job)
    cancel_job = awaitable(_jobs.cancel_job)

    services = awaitable(_services.services)
    watch_services = async_stream(_services.watch_services)
    register_service = awaitable(_services.register_service)
    deregister_service = awaitable(_services.deregister_service)
    release_service = awaitable(_services.release_service)

    alerts = awaitable(_alerts.alerts)
    silences = awaitable(_alerts.silences)
    silence = awaitable(_alerts.silence)
    remove_silence = awaitable(_alerts.remove_silence)
