"""Compares the structured fields of an answer with what was planted."""

from dataclasses import dataclass
from typing import Any

from causes import Truth
from image import USERS

Json = dict[str, Any]

# Stands for no cause, and for no finding.
NONE = "none"
# The right kind of cause, but with a culprit who is innocent, or without the one who was planted.
WRONG_CULPRIT = "wrong culprit"
NO_CULPRIT = "no culprit"
# The right cause comes first, but a further one blames somebody who is innocent.
EXTRA_CULPRIT = "extra culprit"
FAILED = "command failed"

# The benchmark's names for kinds and resources, where they differ.
NAMES = {"file_server": "nfs", "out_of_memory": "memory"}


@dataclass(frozen=True)
class Claim:
    """One thing that an answer reports."""

    kind: str
    culprit: Json | None


@dataclass(frozen=True)
class Verdict:
    is_right: bool
    # The column of the confusion matrix.
    reported: str
    blames_innocent: bool = False


def job_claims(answer: Json) -> list[Claim]:
    """Returns the causes in the answer of `why JOB`, other than the job itself."""
    return [Claim(cause["kind"], cause["culprit"]) for cause in answer["causes"] if cause["kind"] != "job_itself"]


def node_claims(answer: Json, since: float) -> list[Claim]:
    """Returns the outage and the saturations in the answer of `why NODE`.

    The answer also lists saturations of the preceding 15 minutes. Those that ended before `since` belong to other trials.
    """
    claims = [
        Claim(report["resource"], report["culprit"])
        for report in answer["resources"]
        if report["saturated"] and (report["saturated"]["until"] or since) >= since
    ]
    if answer["outage"]:
        return [Claim("crash", claims[0].culprit if claims else None), *claims]
    return claims


def judge_planted(claims: list[Claim], truth: Truth) -> Verdict:
    """The first claim must have the planted kind and culprit, and no claim may blame anybody else."""
    blames_innocent = any(claim.culprit and not is_culprit(claim.culprit, truth) for claim in claims)
    if not claims:
        return Verdict(False, NONE)

    first = claims[0]
    if first.kind not in truth.kinds:
        return Verdict(False, name(first), blames_innocent)
    if first.culprit and not is_culprit(first.culprit, truth):
        return Verdict(False, WRONG_CULPRIT, True)
    if truth.culprit and not (first.culprit and (truth.is_node_enough or names_somebody(first.culprit))):
        return Verdict(False, NO_CULPRIT, blames_innocent)
    if blames_innocent:
        return Verdict(False, EXTRA_CULPRIT, True)
    return Verdict(True, name(first))


def judge_calm(claims: list[Claim]) -> Verdict:
    """Nobody may be blamed. A claim without a culprit passes, but appears in the matrix."""
    blaming = [claim for claim in claims if claim.culprit]
    return Verdict(not blaming, name((blaming or claims)[0]) if claims else NONE, bool(blaming))


def is_culprit(named: Json, truth: Truth) -> bool:
    """Returns whether everything that `named` says is true of the planted program."""
    program = truth.culprit
    if program is None:
        return False
    workload = named["workload"]
    if workload:
        expected = str(USERS[program.user]) if workload["kind"] == "user" else program.workload
        if workload["id"] != expected or workload["user"] not in {None, program.user}:
            return False
    return named["node"] == program.node and named["command"] in {None, program.command} and named["user"] in {None, program.user}


def names_somebody(culprit: Json) -> bool:
    return any(culprit[field] for field in ("command", "user", "workload"))


def name(claim: Claim) -> str:
    return NAMES.get(claim.kind, claim.kind)
