"""Nodes, their ranking, and claims on them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from .._session import Kind, Session
from .._steps import Call
from .._types import (
    Candidate,
    Claim,
    Duration,
    Gpu,
    Node,
    decode,
    decode_all,
    to_seconds,
)


def nodes(
    session: Session,
    *,
    where: str | None = None,
    state: str | None = None,
    order: str | None = None,
) -> Call[list[Node]]:
    """Return the matching nodes, by name or in descending `order` of an expression."""
    response = yield from session.get("nodes", {"where": where, "state": state, "order": order})
    return decode_all(Node, response)


def best(
    session: Session,
    n: int = 1,
    *,
    by: Literal["cpu", "mem", "both"] = "both",
    cpus: int | None = None,
    mem: float | None = None,
    gpus: int | None = None,
    where: str | None = None,
    order: str | None = None,
) -> Call[list[Candidate]]:
    """Return up to `n` nodes with these idle CPUs, available bytes and GPUs, best first."""
    response = yield from session.get("best", ranking(n, by, cpus, mem, gpus, where, order))
    return decode_all(Candidate, response["best"])


def claim_best(
    session: Session,
    n: int = 1,
    *,
    by: Literal["cpu", "mem", "both"] = "both",
    cpus: int | None = None,
    mem: float | None = None,
    gpus: int | None = None,
    where: str | None = None,
    order: str | None = None,
    ttl: Duration | None = None,
) -> Call[list[Claim]]:
    """Choose up to `n` nodes like `best`, and claim these resources on each for `ttl` (60 s)."""
    query = ranking(n, by, cpus, mem, gpus, where, order)
    response = yield from session.post(
        "best", {"query": query, "claim": {"seconds": to_seconds(ttl)}}
    )
    return [decode_claim(item) for item in response.get("claims", [])]


def claim(
    session: Session,
    node: str,
    *,
    cpus: float | None = None,
    mem: float | None = None,
    gpus: int | None = None,
    ttl: Duration | None = None,
) -> Call[Claim]:
    """Reserve resources on `node`, by default one CPU, for `ttl` (60 s, at most 600 s)."""
    terms = {"cpus": cpus, "mem": mem, "gpus": gpus, "seconds": to_seconds(ttl)}
    return decode_claim((yield from session.post("claims", {"node": node, "claim": terms})))


def claims(session: Session) -> Call[list[Claim]]:
    """Return the active claims of the whole cluster."""
    response = yield from session.get("claims", {})
    return [decode_claim(item) for item in response]


def renew_claim(session: Session, claim: Claim, *, ttl: Duration | None = None) -> Call[Claim]:
    """Make a claim last for `ttl` (60 s) from now."""
    body = {"number": own_number(claim), "claim": {"seconds": to_seconds(ttl)}}
    return decode_claim((yield from session.post("claims", body, Kind.REPEATABLE)))


def cancel_claim(session: Session, claim: Claim) -> Call[None]:
    """End a claim."""
    yield from session.post("claims/cancel", {"number": own_number(claim)})


def ranking(
    n: int,
    by: str,
    cpus: int | None,
    mem: float | None,
    gpus: int | None,
    where: str | None,
    order: str | None,
) -> dict[str, object]:
    query: dict[str, object] = {"n": n, "by": by, "cpus": cpus, "mem": mem, "gpus": gpus}
    for name, value in (("where", where), ("order", order)):
        if value is not None:
            query[name] = [value] if isinstance(value, str) else value
    return query


def own_number(claim: Claim) -> int:
    # Each daemon numbers its own claims, so this number could name another claim here.
    if not claim.own:
        raise ValueError(
            f"claim {claim.number} was made through {claim.by}; use that node's daemon"
        )
    return claim.number


def decode_claim(item: Mapping[str, Any]) -> Claim:
    return decode(Claim, item, devices=decode_all(Gpu, item.get("devices", [])))
