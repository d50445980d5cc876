#!/usr/bin/env python3
"""Plants causes beside jobs, and checks that `peermon why` names them.

Emulated machines run the packaged daemon under systemd, and one of them is an NFS server. A trial starts bystanders and a
job on a client, plants one cause, and asks about the job and its node. A calm trial plants nothing. A trial's cause and
seed fix its programs, users, sizes and durations, so `--causes disk --seed 3 --trials 1` repeats the trial disk-3.

Use an optimised binary. In the emulator, a debug build takes half of each guest's CPU, and disturbs the trials.
"""

import argparse
import dataclasses
import itertools
import json
import sys
from pathlib import Path

import cluster
import image
import schedule
import score
from causes import CAUSES
from machine import GuestError
from trial import Plan


def main() -> None:
    options = parse_options()
    image.require_host()
    if options.answers:
        options.answers.mkdir(parents=True, exist_ok=True)

    names = [cluster.SERVER, *(f"node-{number}" for number in range(1, options.clients + 1))]
    print(f"Booting {', '.join(names)}", file=sys.stderr)
    outcomes = []
    try:
        with cluster.boot(options.peermon, names) as (server, *clients):
            cluster.form(server, clients)
            for outcome in schedule.run_all(plans(options), server, clients):
                outcomes.append(outcome)
                print(score.describe(outcome), flush=True)
                if options.answers:
                    text = json.dumps(dataclasses.asdict(outcome), indent=2)
                    (options.answers / f"{outcome.plan.label}.json").write_text(text + "\n")
    except GuestError as error:
        sys.exit("\n".join([f"error: {error}", *getattr(error, "__notes__", [])]))

    if not score.summarise(outcomes):
        sys.exit("error: a target was missed")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="peermon-bench why", description=__doc__)
    parser.add_argument("--peermon", type=Path, required=True, metavar="BINARY", help="binary to measure")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first trial (default: %(default)s)")
    parser.add_argument("--trials", type=int, default=20, help="trials with a planted cause (default: %(default)s)")
    parser.add_argument("--calm-trials", type=int, default=20, help="trials without one (default: %(default)s)")
    parser.add_argument("--causes", default=",".join(CAUSES), help="causes to plant in turn (default: %(default)s)")
    parser.add_argument("--clients", type=int, default=3, help="machines that run trials (default: %(default)s)")
    parser.add_argument("--answers", type=Path, metavar="DIRECTORY", help="save each trial's facts and answers there")
    options = parser.parse_args()

    options.causes = options.causes.split(",")
    if unknown := [cause for cause in options.causes if cause not in CAUSES]:
        parser.error(f"unknown cause {unknown[0]!r}; choose from {', '.join(CAUSES)}")
    if min(options.trials, options.calm_trials) < 0 or options.trials + options.calm_trials == 0:
        parser.error("--trials and --calm-trials cannot be negative, or both 0")
    if options.clients < 2:
        parser.error("--clients must be at least 2")
    if not options.peermon.is_file():
        parser.error(f"{options.peermon} is not a file")
    return options


def plans(options: argparse.Namespace) -> list[Plan]:
    """Returns planted and calm trials in turns, so that they run beside each other."""
    causes = itertools.cycle(options.causes)
    return [
        Plan(cause, options.seed + index, is_calm)
        for index, cause in zip(range(max(options.trials, options.calm_trials)), causes, strict=False)
        for is_calm, count in [(False, options.trials), (True, options.calm_trials)]
        if index < count
    ]


if __name__ == "__main__":
    main()
