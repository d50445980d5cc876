"""Runs trials at the same time, on different clients."""

import random
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait

import trial
from machine import Machine
from trial import Outcome, Plan


def run_all(plans: list[Plan], server: Machine, clients: list[Machine]) -> Iterator[Outcome]:
    """Yields each outcome when its trial ends."""
    pending = list(plans)
    running: dict[Future[Outcome], tuple[Plan, list[Machine]]] = {}
    # After an error, the threads end only when the guests do, so nothing waits for them here.
    pool = ThreadPoolExecutor(len(clients))
    while pending or running:
        taken = {token for plan, _ in running.values() for token in plan.tokens}
        free = [client for client in clients if all(client not in used for _, used in running.values())]
        # A trial that needs two clients holds up later ones, or else it might never get both.
        plan = next((plan for plan in pending if taken.isdisjoint(plan.tokens)), None)
        if plan and plan.clients <= len(free):
            pending.remove(plan)
            chosen = random.Random(plan.label).sample(free, plan.clients)
            running[pool.submit(trial.run, plan, server, chosen)] = plan, chosen
            continue

        for future in wait(running, return_when=FIRST_COMPLETED).done:
            del running[future]
            yield future.result()
