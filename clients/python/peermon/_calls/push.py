"""Publishes a program's own metrics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Literal

from .._errors import Error, PushError
from .._session import Kind, Request, Session, encode_json
from .._steps import Call
from .._types import Duration, Point, encode_value, to_seconds

# The daemon takes a second for this many points of one series, and answers only then.
BATCH_POINTS_MAX = 1000
# Half of the daemon's limit for a request.
BATCH_BYTES_MAX = 512 * 1024
# With these errors, the daemon still publishes the valid points of a request.
PARTIAL_CODES = ("bad_request", "conflict", "too_many")


def push(
    session: Session,
    metric: str,
    value: float,
    labels: Mapping[str, str] | None = None,
    *,
    unit: str | None = None,
    kind: Literal["gauge", "counter"] = "gauge",
    help: str | None = None,
    ttl: Duration | None = None,
) -> Call[None]:
    """Publish a sample on the daemon's node. Its series expires after `ttl` (300 s).

    The sample gets the time at which it arrives, and from an unprivileged user the label
    `pushed_by`. It is never published twice. A failure raises `PushError`.
    """
    yield from push_many(session, [Point(metric, value, labels, unit, kind, help)], ttl=ttl)


def push_many(
    session: Session, points: Iterable[Point], *, ttl: Duration | None = None
) -> Call[None]:
    """Publish any number of points in order, like `push`, with up to 1,000 in one request.

    It stops at the first request that fails. `PushError` says which points are affected.
    """
    points = list(points)
    samples = [encode_point(point) for point in points]
    lifetime = encode_json(to_seconds(ttl))

    for start, end in batches(samples):
        body = b'{"samples":[%b],"ttl":%b}' % (b",".join(samples[start:end]), lifetime)
        try:
            yield from session.send(Request("push", Kind.PUSH, body=body))
        except Error as error:
            is_partial = error.code in PARTIAL_CODES and end - start > 1
            sent = end if error.outcome_unknown or is_partial else start
            message = str(error)
            if end - start < len(points):
                message += f" (of {len(points)} points, {start} were published before that, "
                message += f"and {len(points) - sent} were not sent)"
            raise PushError(message, error.code, points[start:sent], points[sent:]) from error


def batches(samples: list[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each range of `samples` that fits in a request."""
    start = 0
    size = 0
    for index, sample in enumerate(samples):
        is_full = index - start == BATCH_POINTS_MAX or size + len(sample) > BATCH_BYTES_MAX
        if is_full and index > start:
            yield start, index
            start = index
            size = 0
        size += len(sample)
    if samples:
        yield start, len(samples)


def encode_point(point: Point) -> bytes:
    value = encode_value(float(point.value))
    return encode_json({**vars(point), "value": value, "labels": dict(point.labels or {})})
