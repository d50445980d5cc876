#!/usr/bin/env python3
"""Checks the cgroups of jobs, on an emulated machine with systemd, cgroup v2 and the packaged daemon."""

import argparse
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import cluster
import image
from machine import GuestError, Machine, wait_for

USER = "ada"
RUN = "peermon run --quiet --detach --mem 200M --enforce-mem --output /dev/null --"
MIB = 1 << 20
# logind stops a user's systemd 10 s after their last session.
LOGGED_OUT_SECONDS = 25


class CheckError(Exception):
    """peermon does not behave as documented."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--peermon", type=Path, required=True, metavar="BINARY", help="binary to check")
    options = parser.parse_args()
    image.require_host()

    checks = [job_over_its_limit_is_killed, short_peak_is_reported, writes_are_reported, detached_job_survives_logout]
    try:
        with cluster.boot(options.peermon, ["node"]) as [node]:
            wait_for("the node to take jobs", lambda: node.run("peermon best --mem 200M"))
            results = [passes(check, node) for check in checks]
    except GuestError as error:
        sys.exit("\n".join([f"error: {error}", *getattr(error, "__notes__", [])]))
    if not all(results):
        sys.exit("error: a check failed")


def passes(check: Callable[[Machine], None], node: Machine) -> bool:
    try:
        check(node)
    except CheckError as error:
        print(f"FAILED {check.__name__}: {error}\n", flush=True)
        return False
    print(f"ok {check.__name__}\n", flush=True)
    return True


def job_over_its_limit_is_killed(node: Machine) -> None:
    report, why = run_job(node, "load hold=400 steps=1")
    require(report["state"] == "failed", f"the state is {report['state']}")
    require("out of memory" in json.dumps(report), "the outcome does not say `out of memory`")
    require(report["oom_kills"], "no OOM kill was counted")
    causes = [(cause["kind"], cause["culprit"]) for cause in why["causes"]]
    require(causes[:1] == [("out_of_memory", None)], f"the causes are {causes}")


def short_peak_is_reported(node: Machine) -> None:
    report, _ = run_job(node, "'sleep 3; load hold=100 steps=1 pause=500; sleep 3'")
    require(report["state"] == "finished", f"the state is {report['state']}")
    peak = (report["memory_peak"] or 0) / MIB
    require(100 <= peak < 130, f"the peak is {peak:.0f} MiB")


def writes_are_reported(node: Machine) -> None:
    report, _ = run_job(node, "dd if=/dev/zero of=/scratch/output/zeros bs=1M count=50 conv=fsync")
    require(report["state"] == "finished", f"the state is {report['state']}")
    written = (report["written"] or 0) / MIB
    require(50 <= written < 55, f"{written:.0f} MiB were written")
    peak = (report["memory_peak"] or 0) / MIB
    require(peak < 25, f"the peak of {peak:.0f} MiB includes the page cache")


def detached_job_survives_logout(node: Machine) -> None:
    job = node.run(f"ssh {node.name} {RUN} load pause=1000", USER)
    wait_for("the job to start", lambda: node.run("pgrep -x load"))
    require(job in scopes(node), "the job has no scope")

    time.sleep(LOGGED_OUT_SECONDS)
    require(node.attempt("pgrep -x load").status == 0, "the job ended with the login")
    state = json.loads(node.run(f"peermon job {job} --json", USER))["state"]
    require(state == "running", f"the state is {state}")

    node.run(f"peermon job cancel {job}", USER)
    try:
        wait_for("the user's processes to end", lambda: not node.attempt(f"pgrep -u {USER}").output, 60)
    except GuestError as error:
        raise CheckError(f"these processes remain:\n{node.attempt(f'pgrep -au {USER}').output}") from error
    require(not scopes(node), "a scope remains")


def run_job(node: Machine, command: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Runs a job to its end. Prints what `peermon job` and `peermon why` say, and returns their JSON."""
    job = node.run(f"{RUN} {command}", USER)
    node.attempt(f"peermon job wait {job}", USER)
    print(node.run(f"peermon job {job}; peermon why {job}", USER))
    report, why = (json.loads(node.run(f"peermon {verb} {job} --json", USER)) for verb in ("job", "why"))
    require(job not in scopes(node), "the job's scope remains")
    return report, why


def scopes(node: Machine) -> str:
    return node.run("find /sys/fs/cgroup/user.slice -name 'peermon-*.scope'")


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise CheckError(problem)


if __name__ == "__main__":
    main()
