"""PromQL, and stored values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._session import Session
from .._steps import Call
from .._types import (
    Duration,
    History,
    QueryResult,
    Series,
    Time,
    Unanswered,
    decode,
    decode_all,
    decode_value,
    to_seconds,
    to_unix,
)
from . import log_warnings


def query(
    session: Session, expression: str, *, time: Time | None = None, nodes: str | None = None
) -> Call[QueryResult]:
    """Evaluate PromQL over the whole cluster or `nodes`, at `time` or now."""
    return evaluate(session, expression, {"to": to_unix(time), "nodes": nodes})


def query_range(
    session: Session,
    expression: str,
    *,
    start: Time,
    end: Time | None = None,
    step: Duration,
    nodes: str | None = None,
) -> Call[QueryResult]:
    """Evaluate PromQL at each `step` from `start` up to and including `end`, or now."""
    request = {"from": to_unix(start), "to": to_unix(end), "step": to_seconds(step), "nodes": nodes}
    return evaluate(session, expression, request)


def history(
    session: Session,
    *selectors: str,
    nodes: str | None = None,
    last: Duration | None = None,
    start: Time | None = None,
    end: Time | None = None,
    step: Duration | None = None,
    raw: bool = False,
) -> Call[History]:
    """Return stored values of the `last` period (one hour), or from `start` to `end`.

    Counters are rates per second unless `raw` is set. An argument that is more than a selector,
    such as `sum by (zone) (mem.available)`, is evaluated as PromQL at each step.
    """
    step = to_seconds(step)
    request = {
        "last": to_seconds(last),
        "from": to_unix(start),
        "to": to_unix(end),
        "nodes": nodes,
        "chart": "raw" if raw else "means",
    }
    series: list[Series] = []
    unanswered: list[Unanswered] = []
    warnings: list[str] = []
    for selector in selectors:
        response = yield from session.get("query", {**request, "step": step, "query": selector})
        # The first answer sets the times of the others.
        step = response.get("step")
        request["to"] = response["time"]
        result = decode_result(response, selector)
        series += result.series
        unanswered += [node for node in result.unanswered if node not in unanswered]
        warnings += [text for text in result.warnings if text not in warnings]
    log_warnings(warnings)
    return History(to_seconds(step or 0), series, unanswered, warnings)


def evaluate(session: Session, expression: str, request: Mapping[str, object]) -> Call[QueryResult]:
    response = yield from session.get("query", {**request, "query": expression})
    log_warnings(response["warnings"])
    return decode_result(response, expression)


def decode_result(response: Mapping[str, Any], expression: str) -> QueryResult:
    series = [decode_series(item, expression) for item in response["series"]]
    unanswered = decode_all(Unanswered, response["unanswered"])
    return decode(QueryResult, response, series=series, unanswered=unanswered)


def decode_series(item: Mapping[str, Any], expression: str) -> Series:
    labels = dict(item["labels"])
    node = labels.pop("instance", "*")
    metric = labels.pop("__name__", expression)
    points = [[time, decode_value(value)] for time, value in item["points"]]
    return Series(node, metric, labels, item["unit"], points)
