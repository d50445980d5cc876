"""Registers and finds services."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing

from .._session import Kind, Session, deadline_after
from .._steps import Call, Emit, Stream
from .._subscription import Subscription, check_handler, log_notice
from .._types import (
    Duration,
    Listing,
    Notice,
    Registration,
    Service,
    ServiceEvent,
    decode,
    decode_all,
    to_seconds,
)
from . import listing


def services(
    session: Session,
    name: str | None = None,
    *,
    labels: Mapping[str, str] | None = None,
    healthy: bool = False,
) -> Call[Listing[Service]]:
    """Return the instances of one or all services, with healthy and lightly loaded ones first."""
    response = yield from session.get("services", {**selection(name, labels), "healthy": healthy})
    return listing(decode_all(Service, response["instances"]), response["warnings"])


def watch_services(
    session: Session,
    name: str | None = None,
    *,
    labels: Mapping[str, str] | None = None,
    duration: Duration | None = None,
    on_notice: Callable[[Notice], None] = log_notice,
) -> Stream[ServiceEvent]:
    """Yield an `added` event for each instance, and then every change.

    After a restart of the daemon, `on_notice` gets a `gap`. The instances that the daemon no longer
    lists are then `removed`, and the others are `added` again.
    """
    check_handler(on_notice)
    query = selection(name, labels)
    deadline = deadline_after(duration)
    known: dict[tuple[str, str, int], Service] = {}

    with closing(Subscription(session, "services/watch", query, deadline)) as events:
        while (event := (yield from events.next())) is not None:
            if isinstance(event, Notice):
                on_notice(event)
                response = yield from session.get("services", query, deadline)
                listed = {key(service) for service in decode_all(Service, response["instances"])}
                for missing in sorted(known.keys() - listed):
                    reason = "it was not listed after a gap"
                    yield Emit(ServiceEvent("removed", known.pop(missing), reason))
                continue

            service = decode(Service, event)
            if event["event"] == "removed":
                known.pop(key(service), None)
            else:
                known[key(service)] = service
            yield Emit(decode(ServiceEvent, event, service=service))


def register_service(
    session: Session,
    name: str,
    port: int,
    *,
    labels: Mapping[str, str] | None = None,
    ttl: Duration | None = None,
    check: str | None = None,
    check_interval: Duration | None = None,
    problem: str | None = None,
    api_url: str | None = None,
) -> Call[Registration]:
    """Register an instance on the daemon's node. Repeat the call within `ttl` (30 s) to renew it.

    `check` is `tcp` or an HTTP path, which the daemon tries every `check_interval` (5 s). A
    `problem` marks the instance as failing.
    """
    body = {
        "name": name,
        "port": port,
        "labels": dict(labels or {}),
        "ttl_seconds": to_seconds(ttl),
        "check": check,
        "check_interval_seconds": to_seconds(check_interval),
        "problem": problem,
        "api_url": api_url,
    }
    return decode(
        Registration, (yield from session.post("services/register", body, Kind.REPEATABLE))
    )


def deregister_service(session: Session, name: str, port: int) -> Call[None]:
    """Remove an instance from the daemon's node."""
    yield from session.post("services/deregister", {"name": name, "port": port})


def release_service(session: Session, name: str) -> Call[None]:
    """Let other users register the name of a service that has no instances."""
    yield from session.post("services/release", {"name": name})


def selection(name: str | None, labels: Mapping[str, str] | None) -> dict[str, object]:
    return {"name": name, "label": [f"{label}={value}" for label, value in (labels or {}).items()]}


def key(service: Service) -> tuple[str, str, int]:
    return service.name, service.node_id, service.port
