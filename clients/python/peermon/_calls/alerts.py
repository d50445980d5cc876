"""Alerts and silences."""

from __future__ import annotations

from .._session import Session
from .._steps import Call
from .._types import (
    Alert,
    Duration,
    Listing,
    Silence,
    Time,
    decode,
    decode_all,
    to_seconds,
    to_unix,
)
from . import listing, log_warnings


def alerts(session: Session) -> Call[Listing[Alert]]:
    """Return the cluster's pending, firing and flapping alerts, most severe first."""
    response = yield from session.get("alerts", {})
    warnings = [f"{node} has alerts, but did not answer" for node in response["unreachable"]]
    warnings += [
        f"{node} is down or cut off, and may have alerts" for node in response.get("lost", [])
    ]
    if response.get("is_starting"):
        warnings.append("the daemon has just started, and may not know all alerts yet")
    return listing(decode_all(Alert, response["alerts"]), warnings)


def silences(session: Session) -> Call[list[Silence]]:
    """Return the silences that have not ended, including those that start later."""
    return decode_all(Silence, (yield from session.get("alerts/silences", {})))


def silence(
    session: Session,
    *matchers: str,
    duration: Duration,
    nodes: str | None = None,
    start: Time | None = None,
    comment: str = "",
) -> Call[Silence]:
    """Stop the notifications of the alerts that fit all `matchers`, such as `alertname=~"disk.*"`.

    It needs the admin role.
    """
    body = {
        "match": matchers,
        "for": to_seconds(duration),
        "nodes": nodes,
        "start": to_unix(start),
        "comment": comment,
    }
    return decode(Silence, (yield from session.post("alerts/silences/create", body)))


def remove_silence(session: Session, id: str) -> Call[None]:
    """End a silence. It needs the admin role."""
    response = yield from session.post("alerts/remove", {"kind": "silence", "name": id})
    log_warnings(response["warnings"])
