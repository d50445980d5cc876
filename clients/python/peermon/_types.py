"""The results of requests."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

T = TypeVar("T")


@dataclass(frozen=True)
class Node:
    """A row of the cluster table. `vitals` omits unknown values."""

    name: str
    id: str
    zone: str
    addresses: list[str]
    state: Literal["alive", "suspect", "down", "stopped", "stale", "off"]
    age_seconds: float | None
    facts: dict[str, float | str]
    vitals: dict[str, float]


@dataclass(frozen=True)
class Candidate:
    """A node selected for a job. `busy` means that the job would compete for resources."""

    name: str
    id: str
    address: str
    score: float
    busy: bool
    reasons: list[str]


@dataclass(frozen=True)
class Sample:
    """One value of a series, with the time on its node's clock."""

    node: str
    metric: str
    labels: dict[str, str]
    time: float
    value: float
    unit: str


@dataclass(frozen=True)
class Notice:
    """A change in a subscription, such as the event `unavailable`, `gap` or `dropped`."""

    event: str
    node: str
    time: float
    message: str


@dataclass(frozen=True)
class Series:
    """Stored values as `[time, value]` pairs, oldest first."""

    node: str
    metric: str
    labels: dict[str, str]
    unit: str
    points: list[list[float]]


@dataclass(frozen=True)
class Unanswered:
    """A node whose store could not be read, and the replicas that answered instead."""

    node: str
    error: str
    covered_by: list[str]


@dataclass(frozen=True)
class History:
    """The result of a history query. `step` is the seconds between points, or 0 if raw."""

    step: float
    series: list[Series]
    unanswered: list[Unanswered]
    warnings: list[str]


def decode(cls: type[T], items: list[dict[str, Any]]) -> list[T]:
    """Convert JSON objects, ignoring fields that a newer daemon may have added."""
    return [cls(**{name: item[name] for name in cls.__annotations__}) for item in items]


def decode_value(value: float | str) -> float:
    """Convert a sample value, which JSON gives as a string if it is not finite."""
    return math.nan if value == "stale" else float(value)


def encode_value(value: float) -> float | str:
    """Convert a sample value to its JSON form."""
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return "NaN" if math.isnan(value) else value
