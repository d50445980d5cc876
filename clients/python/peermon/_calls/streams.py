"""Streams of samples, and conditions."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from .._errors import Error
from .._session import Session, deadline_after
from .._steps import Call, Emit, Stream
from .._subscription import Subscription, check_handler, log_notice
from .._types import (
    Duration,
    Notice,
    Sample,
    decode,
    decode_all,
    decode_value,
    to_seconds,
)


def watch(
    session: Session,
    /,
    *selectors: str,
    nodes: str | None = None,
    interval: Duration | None = None,
    count: int | None = None,
    duration: Duration | None = None,
    on_notice: Callable[[Notice], None] = log_notice,
    **options: str | float | Sequence[str],
) -> Stream[Sample]:
    """Yield the latest sample of each matching series, and then new samples.

    Each of `selectors` can be any PromQL query, such as `cpu.busy > 90%`.
    The subscription starts with the iteration. It ends after `count` samples, after `duration`,
    or when the generator is closed. Gaps and unreachable nodes go to `on_notice`, which logs them
    by default. After a restart of the daemon, it reports a `gap` and starts again with the latest
    samples. `options` are other parameters of `/api/v1/watch`, such as `deadband` or `channel`.
    """
    check_handler(on_notice)
    if "selector" in options:
        raise TypeError("pass selectors as positional arguments")
    left = math.inf if count is None else count
    if left < 0:
        raise ValueError("`count` cannot be negative")

    query: dict[str, object] = {"selector": selectors, "nodes": nodes}
    query.update(options, interval=to_seconds(interval))
    with closing(Subscription(session, "watch", query, deadline_after(duration))) as updates:
        while left > 0 and (update := (yield from updates.next())) is not None:
            if isinstance(update, Notice):
                on_notice(update)
                continue

            for notice in decode_all(Notice, update["notices"]):
                on_notice(notice)
            for sample in update["samples"]:
                yield Emit(decode(Sample, sample, value=decode_value(sample["value"])))
                left -= 1
                if left <= 0:
                    return


def wait(
    session: Session,
    condition: str,
    *,
    nodes: str | None = None,
    all_nodes: bool = False,
    hold: Duration | None = None,
    timeout: Duration | None = None,
    on_notice: Callable[[Notice], None] = log_notice,
) -> Call[list[str]]:
    """Wait until `condition` has held for `hold` on any node, or on `all_nodes`.

    The condition is a PromQL query, which holds where it returns a series. `nodes` defaults to the
    daemon's own. Returns the nodes on which the condition holds, or raises `TimeoutError` after
    `timeout`. After a restart of the daemon, it reports a `gap` and `hold` starts again. With
    `all_nodes` it fails instead, because a daemon that has just started knows too few nodes.
    """
    check_handler(on_notice)
    deadline = deadline_after(timeout)
    query = {"expr": condition, "nodes": nodes, "all": all_nodes, "for": to_seconds(hold)}
    expired = f"{condition!r} did not become true within {to_seconds(timeout)} s"

    with closing(Subscription(session, "wait", query, deadline, resumes=not all_nodes)) as updates:
        while True:
            try:
                update = yield from updates.next()
            except Error as error:
                if (
                    error.code == "unavailable"
                    and updates.has_opened
                    and time.monotonic() >= deadline
                ):
                    raise TimeoutError(f"{expired}, or the daemon was away: {error}") from error
                raise
            if update is None:
                raise TimeoutError(expired)
            if isinstance(update, Notice):
                on_notice(update)
                continue

            for notice in decode_all(Notice, update["notices"]):
                on_notice(notice)
            if update["met"]:
                return list(update["nodes"])
