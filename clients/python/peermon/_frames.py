"""Converts results to pandas data frames."""

from __future__ import annotations

import importlib
from collections.abc import Container, Iterable, Iterator
from typing import Any

from ._types import History, QueryResult, Series

SERIES_COLUMNS = ["time", "node", "metric", "value", "unit"]
# The fields that hold Unix seconds.
TIME_FIELDS = ("time", "start", "end", "since", "window_start", "window_end")
# The fields whose entries become columns.
SPREAD_FIELDS = ("labels", "vitals", "facts")


def to_frame(result: History | QueryResult | Iterable[object]) -> Any:
    """Return a `pandas.DataFrame` with a row for each point of a result, or each item of a list.

    Times become UTC timestamps. Each label, vital and fact gets a column, with a prefix such as
    `labels.` if its name is taken. The result's warnings are in the frame's `attrs["warnings"]`.
    """
    try:
        pandas = importlib.import_module("pandas")
    except ImportError as cause:
        raise ImportError("to_frame needs pandas; run `pip install pandas`") from cause

    if isinstance(result, QueryResult) and result.text is not None:
        raise ValueError("the query's result is a string; read its `text`")
    if isinstance(result, (History, QueryResult)):
        items: Iterable[object] = result.series
        columns = dict.fromkeys(SERIES_COLUMNS)
    else:
        items = result
        columns = {}

    records = [record for item in items for record in to_records(item)]
    columns.update((name, None) for plain, _ in records for name in plain)
    rows = [{**plain, **spread(nested, columns)} for plain, nested in records]
    frame = pandas.DataFrame(rows, columns=None if rows else list(columns))

    for name in columns.keys() & TIME_FIELDS:
        microseconds = (frame[name].astype(float) * 1e6).round()
        frame[name] = pandas.to_datetime(microseconds, unit="us", utc=True)
    frame.attrs["warnings"] = list(getattr(result, "warnings", []))
    return frame


def to_records(item: object) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the plain fields of each row, and the fields whose entries become columns."""
    if isinstance(item, Series):
        for time, value in item.points:
            plain = dict(zip(SERIES_COLUMNS, (time, item.node, item.metric, value, item.unit)))
            yield plain, {"labels": item.labels}
    else:
        plain = dict(vars(item))
        nested = {name: plain.pop(name) or {} for name in SPREAD_FIELDS if name in plain}
        yield plain, nested


def spread(nested: dict[str, Any], taken: Container[str]) -> dict[str, Any]:
    row: dict[str, Any] = {}
    for field, entries in nested.items():
        for name, value in entries.items():
            is_taken = name in taken or name in row
            row[f"{field}.{name}" if is_taken else name] = value
    return row
