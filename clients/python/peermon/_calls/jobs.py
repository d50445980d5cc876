"""Jobs of `peermon run` and Slurm."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from .._errors import Error
from .._session import Kind, Session, deadline_after
from .._steps import Call, Sleep
from .._types import (
    Duration,
    Job,
    JobReport,
    Listing,
    Time,
    Unanswered,
    decode,
    decode_all,
    to_seconds,
    to_unix,
)
from . import describe_unanswered, listing, log_warnings

# The most jobs that a daemon lists.
LIMIT_MAX = 5000
# The pause between two looks at a job grows from the first to the second.
POLL_SECONDS_MIN = 0.25
POLL_SECONDS_MAX = 5.0
POLL_GROWTH = 1.2


def jobs(
    session: Session,
    *,
    user: str | None = None,
    name: str | None = None,
    state: str | None = None,
    nodes: str | None = None,
    last: Duration | None = None,
    start: Time | None = None,
    end: Time | None = None,
    limit: int = LIMIT_MAX,
) -> Call[Listing[Job]]:
    """Return the jobs of the `last` period (one day), or from `start` to `end`.

    `name` matches any part of a name or ID. `state` can list several, as in `failed,lost`.
    """
    period = {"last": to_seconds(last), "from": to_unix(start), "to": to_unix(end)}
    query = {"user": user, "name": name, "state": state, "nodes": nodes, "limit": limit}
    response = yield from session.get("jobs", {**query, **period})

    warnings = describe_unanswered(response)
    if response["truncated"]:
        warnings.append(f"more jobs match than the {len(response['jobs'])} that are listed")
    return listing(map(decode_job, response["jobs"]), warnings)


def job_report(session: Session, id: str, *, user: str | None = None) -> Call[JobReport]:
    """Return what a job has used on each of its nodes, and advice on its next run."""
    response = yield from session.get("jobs/report", {"id": id, "user": user})
    log_warnings(describe_unanswered(response) + response["warnings"])
    return decode(JobReport, response, unanswered=decode_all(Unanswered, response["unanswered"]))


def wait_job(session: Session, id: str, *, timeout: Duration | None = None) -> Call[Job]:
    """Return a job when it has ended. Its state is `finished` only if it has succeeded.

    Raises `TimeoutError` after `timeout`. A job whose node does not answer has not ended.
    """
    poll = Poll(session, id, deadline_after(timeout))
    while not ((job := (yield from poll.look())) and job.has_ended):
        yield from poll.pause(f"job {id} has not ended within {to_seconds(timeout)} s")
    return job


def cancel_job(session: Session, id: str, *, timeout: Duration | None = 30) -> Call[Job]:
    """End a waiting or running job of `peermon run`, and return it when it has ended.

    A running job gets SIGTERM, and SIGKILL 10 s later. One that had already ended keeps its state.
    Raises `TimeoutError` if the daemons cannot confirm the end within `timeout`.
    """
    poll = Poll(session, id, deadline_after(timeout))
    job = yield from poll.look()
    if job and job.node_set is None:
        raise Error(f"job {id} was not started by `peermon run`; use scancel", "bad_request")

    body = {"ids": [id], "running": True}
    is_saved = False
    while True:
        response = yield from session.post("jobs/cancel", body, Kind.REPEATABLE, poll.deadline)
        # A job that never had nodes could still start, unless its daemon has saved the cancellation.
        is_saved = is_saved or id in response["cancelled"] or not response.get("unanswered")
        job = yield from poll.look()
        if job and job.has_ended and (is_saved or job.state != "cancelled" or job.node_set):
            return job
        yield from poll.pause(f"job {id} may not have ended; try `peermon job cancel {id}`")


class Poll:
    """Looks at one job repeatedly."""

    def __init__(self, session: Session, id: str, deadline: float) -> None:
        self.deadline = deadline
        self._session = session
        self._id = id
        self._pause = POLL_SECONDS_MIN
        self._seen_at: float | None = None
        self._own_name: str | None = None

    def look(self) -> Call[Job | None]:
        """Return the job, or None if it has no record now but may still exist."""
        try:
            return (yield from self._find())
        except Error as error:
            is_expired = self._seen_at is not None and time.monotonic() >= self.deadline
            if error.code == "unavailable" and is_expired:
                raise TimeoutError(f"job {self._id} may not have ended: {error}") from error
            raise

    def pause(self, timeout_message: str) -> Call[None]:
        remaining = self.deadline - time.monotonic()
        if remaining <= 0:
            raise TimeoutError(timeout_message)
        yield Sleep(min(self._pause, remaining))
        self._pause = min(self._pause * POLL_GROWTH, POLL_SECONDS_MAX)

    def _find(self) -> Call[Job | None]:
        if self._own_name is None:
            caller = yield from self._session.get("whoami", {}, self.deadline)
            self._own_name = caller.get("job_owner") or caller["identity"]

        # Most jobs are recent, and reading all records takes longer.
        for start in (None, 0):
            query = {"ids": self._id, "from": start}
            response = yield from self._session.get("jobs", query, self.deadline)
            found = [decode_job(item) for item in response["jobs"] if item["id"] == self._id]
            # Another user can copy an ID, so the caller's own job comes first.
            own = [job for job in found if job.user == self._own_name]
            if own:
                break
        if found:
            self._seen_at = time.monotonic()
            return (own or found)[0]

        # A daemon that has just started may not know the job's nodes yet.
        was_just_seen = (
            self._seen_at is not None and time.monotonic() - self._seen_at < self._session.reconnect
        )
        if was_just_seen or response["unanswered"]:
            return None
        raise Error(f"no record of job {self._id}; see `peermon job list`", "not_found")


def decode_job(item: Mapping[str, Any]) -> Job:
    launch = item.get("launch") or {}
    outcome = launch.get("outcome") or {}
    return decode(Job, item, node_set=launch.get("nodes"), exit_status=outcome.get("exit_status"))
