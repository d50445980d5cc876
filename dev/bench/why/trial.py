"""Runs one trial: starts bystanders and a job, plants a cause, and asks peermon."""

import json
import time
from dataclasses import dataclass, field

import bystanders
import cluster
import judge
from causes import CAUSES, Token, Truth
from machine import Machine, wait_for
from scene import Program, Scene

# Starting the programs can saturate an emulated CPU. That is not part of the period that a trial asks about.
SETTLE_SECONDS = 5
# The daemon keeps a list of processes every 15 s, and needs one from before the cause.
BEFORE_SECONDS = (12, 18)
# A saturation must last 10 s, and device counters are sampled every 15 s.
PLANTED_SECONDS = (30, 45)
AFTER_SECONDS = (0, 5)
CALM_SECONDS = (20, 30)
# Questions need no privileges.
ASKER = "lab"


@dataclass(frozen=True)
class Plan:
    cause: str
    seed: int
    # A calm trial runs the cause's job, and plants nothing.
    is_calm: bool

    @property
    def label(self) -> str:
        return f"{'calm-' if self.is_calm else ''}{self.cause}-{self.seed}"

    @property
    def clients(self) -> int:
        return 1 if self.is_calm else CAUSES[self.cause].clients

    @property
    def tokens(self) -> frozenset[Token]:
        cause = CAUSES[self.cause]
        return cause.calm_tokens if self.is_calm else cause.planted_tokens


@dataclass(frozen=True)
class Question:
    # Either "job" or "node".
    subject: str
    command: str
    seconds: float
    answer: judge.Json
    errors: str
    verdict: judge.Verdict


@dataclass
class Outcome:
    plan: Plan
    job: Program
    programs: list[Program]
    # When the examined period began, and when the cause began and ended, in Unix seconds.
    began: float
    planted: tuple[float, float] | None = None
    truth: Truth | None = None
    # The job's steps per second beside the cause, divided by those before. It shows that the cause had an effect.
    speed: float | None = None
    questions: list[Question] = field(default_factory=list)

    def verdict(self, subject: str) -> judge.Verdict | None:
        """Returns the first wrong verdict on that subject, or else the first right one."""
        verdicts = [question.verdict for question in self.questions if question.subject == subject]
        return min(verdicts, key=lambda verdict: verdict.is_right, default=None)


def run(plan: Plan, server: Machine, clients: list[Machine]) -> Outcome:
    scene = Scene(plan.label, server, clients)
    cause = CAUSES[plan.cause](scene)
    for client in clients:
        bystanders.start_steady(scene, client)
    job = cause.start_job()
    time.sleep(SETTLE_SECONDS)
    outcome = Outcome(plan, job, scene.programs, time.time())

    time.sleep(scene.random.uniform(*BEFORE_SECONDS))
    undisturbed = outcome.began, time.time()
    bystanders.start_decoy(scene)
    if plan.is_calm:
        time.sleep(scene.random.uniform(*CALM_SECONDS))
    else:
        outcome.truth = cause.plant()
        planted = time.time()
        time.sleep(scene.random.uniform(*PLANTED_SECONDS))
        outcome.planted = planted, time.time()
        steps = scene.step_times(job)
        outcome.speed = rate(steps, outcome.planted) / rate(steps, undisturbed)
        cause.remove(outcome.truth)

    if outcome.truth and "crash" in outcome.truth.kinds:
        ask_about_crash(scene, outcome)
    else:
        time.sleep(scene.random.uniform(*AFTER_SECONDS))
        scene.stop(job)
        ask_about_job(scene.node, outcome)
        if not outcome.truth or outcome.truth.resource:
            ask_about_node(scene.node, outcome)
    scene.clear()
    return outcome


def ask_about_crash(scene: Scene, outcome: Outcome) -> None:
    """Asks while the node is down, and about the job again when the node is back."""
    wait_for("the node to be down", lambda: cluster.state(scene.server, scene.node) == "down")
    ask_about_job(scene.server, outcome)
    ask_about_node(scene.server, outcome)

    scene.node.power_on()
    cluster.mount(scene.node)
    cluster.wait_until_alive(scene.server, scene.node)
    ask_about_job(scene.node, outcome)


def ask_about_job(machine: Machine, outcome: Outcome) -> None:
    ask(machine, outcome, "job", f"peermon why {outcome.job.workload} --json")


def ask_about_node(machine: Machine, outcome: Outcome) -> None:
    since, until = (time.strftime("%F %T", time.gmtime(moment)) for moment in (outcome.began, time.time()))
    ask(machine, outcome, "node", f"peermon why {outcome.job.node} --since '{since}' --until '{until}' --json")


def ask(machine: Machine, outcome: Outcome, subject: str, command: str) -> None:
    reply = machine.attempt(command, ASKER)
    answer = json.loads(reply.output) if reply.output else {}
    if answer:
        claims = judge.job_claims(answer) if subject == "job" else judge.node_claims(answer, outcome.began)
        verdict = judge.judge_planted(claims, outcome.truth) if outcome.truth else judge.judge_calm(claims)
    else:
        verdict = judge.Verdict(False, judge.FAILED)
    outcome.questions.append(Question(subject, command, reply.seconds, answer, reply.errors, verdict))


def rate(steps: list[float], period: tuple[float, float]) -> float:
    since, until = period
    return sum(since <= step < until for step in steps) / (until - since)
