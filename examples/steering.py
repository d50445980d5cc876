#!/usr/bin/env python3
"""Moves work away from a slowed worker, as in dproc's steering experiment.

Four workers start with equal shares of a job and push their progress. Worker 0 soon becomes five
times slower. The coordinator learns this only from its subscription. Tasks are simulated by
sleeping, so the result does not depend on the number of CPUs.
"""

from __future__ import annotations

import argparse
import os
import queue
import sys
import time
from multiprocessing import Process, Queue

import peermon

WORKERS = 4
TASK_SECONDS = 0.03
SLOWDOWN = 5
TASKS_BEFORE_SLOWDOWN = 3


class Worker:
    """The coordinator's view of a worker process."""

    def __init__(self, api: str | None, job: str, index: int, tasks: int) -> None:
        self.tasks: Queue[int] = Queue()
        for task in range(tasks):
            self.tasks.put(index * tasks + task)
        self.assigned = tasks
        self.done = 0
        self.task_seconds = TASK_SECONDS
        Process(target=work, args=(api, job, index, self.tasks), daemon=True).start()

    def seconds_left(self, extra_tasks: int = 0) -> float:
        return (self.assigned - self.done + extra_tasks) * self.task_seconds


def work(api: str | None, job: str, index: int, tasks: Queue[int]) -> None:
    client = peermon.Client(api)
    labels = {"run": job, "worker": str(index)}
    done = 0
    while True:
        tasks.get()
        started = time.monotonic()
        slowed = index == 0 and done >= TASKS_BEFORE_SLOWDOWN
        time.sleep(TASK_SECONDS * (SLOWDOWN if slowed else 1))

        done += 1
        client.push("steering.task_seconds", time.monotonic() - started, labels, unit="seconds")
        client.push("steering.done", done, labels)


def rebalance(workers: list[Worker]) -> None:
    """Move tasks from the worker that would finish last, while that shortens the job."""
    while True:
        last = max(workers, key=Worker.seconds_left)
        first = min(workers, key=lambda worker: worker.seconds_left(extra_tasks=1))
        if first.seconds_left(extra_tasks=1) >= last.seconds_left():
            return
        try:
            first.tasks.put(last.tasks.get_nowait())
        except queue.Empty:
            return
        last.assigned -= 1
        first.assigned += 1


def coordinate(apis: list[str | None], tasks: int, steer: bool) -> None:
    mode = "with" if steer else "without"
    job = f"{mode}-{os.getpid()}"
    started = time.monotonic()
    workers = [Worker(apis[i % len(apis)], job, i, tasks) for i in range(WORKERS)]

    time_limit = 30 + 2 * tasks * TASK_SECONDS * SLOWDOWN
    for sample in peermon.Client().watch(f'steering.*{{run="{job}"}}', duration=time_limit):
        worker = workers[int(sample.labels["worker"])]
        if sample.metric == "steering.done":
            worker.done = int(sample.value)
        else:
            worker.task_seconds = sample.value

        done = [worker.done for worker in workers]
        if sum(done) == WORKERS * tasks:
            print(f"{mode} steering: {time.monotonic() - started:.1f} s, tasks per worker {done}")
            return
        if steer:
            rebalance(workers)
    sys.exit("error: the workers did not finish; check that their daemons are in this cluster")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("api", nargs="*", help="the workers' daemons (default: the local one)")
    parser.add_argument("--tasks", type=int, default=40, help="tasks per worker (default: 40)")
    args = parser.parse_args()
    try:
        # Fail before starting any worker if there is no daemon.
        peermon.Client().nodes()
        for steer in (False, True):
            coordinate(args.api or [None], args.tasks, steer)
    except peermon.Error as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
