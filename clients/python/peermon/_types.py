"""The arguments and results of calls."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, TypeVar, Union, overload

T = TypeVar("T")

# Aliases are evaluated, and Python 3.9 cannot evaluate `X | Y`.
# Unix seconds or a datetime. One without a time zone is in local time.
Time = Union[float, datetime]  # noqa: UP007
# Seconds or a timedelta.
Duration = Union[float, timedelta]  # noqa: UP007
JobState = Literal["waiting", "running", "unknown", "finished", "failed", "cancelled", "lost"]


class Listing(list[T]):
    """A list whose `warnings` say why items may be missing."""

    def __init__(self, items: Iterable[T] = (), warnings: Iterable[str] = ()) -> None:
        super().__init__(items)
        self.warnings = list(warnings)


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
class Gpu:
    """A claimed GPU. `visible_as` is its value for `CUDA_VISIBLE_DEVICES` or `ROCR_VISIBLE_DEVICES`."""

    index: int
    vendor: str
    visible_as: str


@dataclass(frozen=True)
class Claim:
    """A reservation on `node`. `own` means that it was made through this client's daemon."""

    number: int
    node: str
    cpus: float
    mem: float
    gpus: float
    left_seconds: float
    own: bool
    by: str | None = None
    owner: str | None = None
    devices: list[Gpu] = field(default_factory=list)


@dataclass(frozen=True)
class Point:
    """A value to push. The first point of a series sets its unit, kind and help text."""

    metric: str
    value: float
    labels: Mapping[str, str] | None = None
    unit: str | None = None
    kind: Literal["gauge", "counter"] = "gauge"
    help: str | None = None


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
    """A change in a subscription, such as the event `unavailable`, `gap` or `dropped`.

    `node` is `*` for all nodes. `amount` is the seconds of a gap, the number of dropped samples, or
    the factor by which a node is throttled.
    """

    event: str
    node: str
    time: float
    message: str
    amount: float | None = None


@dataclass(frozen=True)
class Series:
    """Stored values as `[time, value]` pairs, oldest first."""

    node: str
    metric: str
    labels: dict[str, str]
    unit: str
    points: list[list[float]]

    @property
    def value(self) -> float:
        """The last value, which is the only one of an instant query."""
        return self.points[-1][1]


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


@dataclass(frozen=True)
class QueryResult:
    """The result of PromQL. A scalar is one series without labels, and a string is in `text`.

    `warnings` say why the result may be wrong, and `infos` are other remarks.
    """

    result_type: Literal["scalar", "string", "vector", "matrix"]
    time: float
    series: list[Series]
    unanswered: list[Unanswered]
    warnings: list[str]
    infos: list[str]
    text: str | None = None


@dataclass(frozen=True)
class Job:
    """A job of `peermon run` or Slurm. `detail` is its outcome in words, or what it waits for.

    `nodes` is the number of its nodes. Only a job of `peermon run` has `node_set` and `exit_status`.
    """

    id: str
    name: str
    user: str
    state: JobState
    start: float
    end: float
    nodes: int
    detail: str = ""
    node_set: str | None = None
    exit_status: int | None = None
    place: int | None = None
    cpu_seconds: float | None = None
    unused_cpu_seconds: float | None = None
    memory_peak: float | None = None

    @property
    def has_ended(self) -> bool:
        """A job is `unknown` while its node does not answer, and has then not ended."""
        return self.state in ("finished", "failed", "cancelled", "lost")


@dataclass(frozen=True)
class JobReport:
    """What a job has used. `nodes` and `gpu_usage` have the fields of `/api/v1/jobs/report`."""

    id: str
    name: str
    user: str
    state: JobState
    start: float
    end: float
    advice: str
    nodes: list[dict[str, Any]]
    unanswered: list[Unanswered]
    warnings: list[str]
    gpu_usage: list[dict[str, Any]] = field(default_factory=list)
    cpu_seconds: float | None = None
    cpus: float | None = None
    cpu_limit: float | None = None
    memory_peak: float | None = None
    memory_limit: float | None = None
    oom_kills: float | None = None
    read: float | None = None
    written: float | None = None
    gpus: float | None = None
    imbalance: float | None = None


@dataclass(frozen=True)
class Registration:
    """An instance of a service on the daemon's node. `problem` says why it is failing."""

    name: str
    port: int
    labels: dict[str, str]
    owner: str
    health: Literal["healthy", "starting", "failing"]
    problem: str | None = None
    api_url: str | None = None


@dataclass(frozen=True)
class Service:
    """An instance of a service. `load` is its node's load average per CPU."""

    name: str
    node: str
    node_id: str
    address: str
    port: int
    labels: dict[str, str]
    owner: str
    health: Literal["healthy", "starting", "failing"]
    drained: bool
    load: float | None = None
    problem: str | None = None
    api_url: str | None = None


@dataclass(frozen=True)
class ServiceEvent:
    """A change of an instance. `reason` says why it was removed."""

    event: Literal["added", "changed", "removed"]
    service: Service
    reason: str | None = None


@dataclass(frozen=True)
class Alert:
    """An alert of the rule `name`. `suppressed` says why no notification is sent."""

    id: str
    name: str
    node: str
    state: Literal["pending", "firing", "flapping"]
    severity: Literal["info", "warning", "critical"]
    since: float
    message: str
    advice: str
    labels: dict[str, str]
    annotations: dict[str, str]
    value: float | None = None
    unit: str | None = None
    suppressed: str | None = None


@dataclass(frozen=True)
class Silence:
    """A period without notifications for the alerts that `match`. No `nodes` means all."""

    id: str
    match: list[str]
    nodes: list[str]
    author: str
    comment: str
    active: bool
    window_start: float
    window_end: float


def decode(cls: type[T], item: Mapping[str, Any], **replaced: object) -> T:
    """Convert a JSON object, ignoring fields that a newer daemon may have added."""
    fields = {**item, **replaced}
    return cls(**{name: fields[name] for name in cls.__annotations__ if name in fields})


def decode_all(cls: type[T], items: Iterable[Mapping[str, Any]]) -> list[T]:
    return [decode(cls, item) for item in items]


def decode_value(value: float | str) -> float:
    """Convert a sample value, which JSON gives as a string if it is not finite."""
    return math.nan if value == "stale" else float(value)


def encode_value(value: float) -> float | str:
    """Convert a sample value to its JSON form."""
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return "NaN" if math.isnan(value) else value


@overload
def to_seconds(duration: Duration) -> float: ...
@overload
def to_seconds(duration: None) -> None: ...
def to_seconds(duration: Duration | None) -> float | None:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def to_unix(time: Time | None) -> float | None:
    # The method of the base class, because pandas would read a time without a zone as UTC.
    return datetime.timestamp(time) if isinstance(time, datetime) else time
