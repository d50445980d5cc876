"""Prints the confusion matrices and the targets."""

import statistics
from collections import Counter

from judge import NONE
from trial import Outcome

SUBJECTS = ["job", "node"]
RIGHT_SHARE = 0.95


def describe(outcome: Outcome) -> str:
    """Returns one line about a trial."""
    is_right = all(question.verdict.is_right for question in outcome.questions)
    speed = "" if outcome.speed is None else f", job at {outcome.speed:.0%} of its speed"
    reported = ", ".join(f"{question.subject}: {question.verdict.reported}" for question in outcome.questions)
    return f"{'right' if is_right else 'WRONG'}  {outcome.plan.label} on {outcome.job.node}{speed} => {reported}"


def summarise(outcomes: list[Outcome]) -> bool:
    """Returns whether all targets were met."""
    for subject in SUBJECTS:
        print_matrix(outcomes, subject)

    planted = [outcome for outcome in outcomes if not outcome.plan.is_calm]
    calm = [outcome for outcome in outcomes if outcome.plan.is_calm]
    results = [
        *(print_share(f"why {subject.upper()} names the planted cause", planted, subject, RIGHT_SHARE) for subject in SUBJECTS),
        *(print_share(f"why {subject.upper()} blames nobody without one", calm, subject, 1) for subject in SUBJECTS),
    ]
    blaming = sum(any(question.verdict.blames_innocent for question in outcome.questions) for outcome in outcomes)
    print(f"{blaming} of {len(outcomes)} trials had an answer that blamed somebody innocent.")

    for subject in SUBJECTS:
        seconds = [question.seconds for outcome in outcomes for question in outcome.questions if question.subject == subject]
        print(f"In the emulator, why {subject.upper()} took a median of {statistics.median(seconds or [0]):.2f} s,", end=" ")
        print(f"and at most {max(seconds, default=0):.2f} s.")
    return all(results)


def print_matrix(outcomes: list[Outcome], subject: str) -> None:
    counts = Counter(
        (NONE if outcome.plan.is_calm else outcome.plan.cause, verdict.reported)
        for outcome in outcomes
        if (verdict := outcome.verdict(subject))
    )
    names = sorted({name for cell in counts for name in cell})

    print(f"\nRows are planted causes, and columns are what `why {subject.upper()}` reported for them.\n")
    print(" " * 21 + "".join(f"{number:4}" for number in range(1, len(names) + 1)))
    for number, planted in enumerate(names, start=1):
        print(f"{number:2} {planted:18}" + "".join(f"{counts[planted, reported] or '.':>4}" for reported in names))
    print()


def print_share(title: str, outcomes: list[Outcome], subject: str, target: float) -> bool:
    verdicts = [verdict for outcome in outcomes if (verdict := outcome.verdict(subject))]
    right = sum(verdict.is_right for verdict in verdicts)
    is_met = right >= target * len(verdicts)
    if verdicts:
        print(f"{title:36} {right:3} of {len(verdicts):<3} target {target:.0%}: {'met' if is_met else 'missed'}")
    return is_met
