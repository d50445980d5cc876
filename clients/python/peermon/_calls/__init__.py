"""The calls, each written once for both clients. See `_steps` for how they do I/O.

A public function here becomes a method of `Client` and `AsyncClient`, in `_client`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from .._session import log
from .._types import Listing

T = TypeVar("T")


def listing(items: Iterable[T], warnings: list[str]) -> Listing[T]:
    log_warnings(warnings)
    return Listing(items, warnings)


def log_warnings(warnings: list[str]) -> None:
    for warning in warnings:
        log.warning("%s", warning)


def describe_unanswered(response: Mapping[str, Any]) -> list[str]:
    return [f"{node['node']} did not answer: {node['error']}" for node in response["unanswered"]]
