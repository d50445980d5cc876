from __future__ import annotations

import logging
import os
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Literal

from ._transport import Transport, find_daemon
from ._types import Candidate, History, Node, Notice, Sample, Series, Unanswered
from ._types import decode, decode_value, encode_value


def log_notice(notice: Notice) -> None:
    level = logging.INFO if notice.event in ("no_match", "changed") else logging.WARNING
    logging.getLogger("peermon").log(level, "%s: %s", notice.node, notice.message)


class Client:
    """A client of one daemon, which threads can share. Failed requests raise `peermon.Error`.

    `api` is a socket path or URL, and defaults to `PEERMON_API` or the local daemon. `token`
    defaults to `PEERMON_TOKEN`. `timeout` limits each wait for a response, in seconds.

    A `nodes` argument is a name, a node set such as `n[1-8]`, or a group.
    """

    def __init__(
        self, api: str | None = None, *, token: str | None = None, timeout: float = 65
    ) -> None:
        api = api or os.getenv("PEERMON_API") or find_daemon()
        self._transport = Transport(api, token or os.getenv("PEERMON_TOKEN"), timeout)

    def nodes(
        self, *, where: str | None = None, state: str | None = None, order: str | None = None
    ) -> list[Node]:
        """Return the matching nodes, by name or in descending `order` of an expression."""
        query = {"where": where, "state": state, "order": order}
        return decode(Node, self._transport.get("nodes", query))

    def best(
        self,
        n: int = 1,
        *,
        by: Literal["cpu", "mem", "both"] = "both",
        cpus: int | None = None,
        mem: float | None = None,
        gpus: int | None = None,
        where: str | None = None,
        order: str | None = None,
    ) -> list[Candidate]:
        """Return up to `n` nodes with these idle CPUs, available bytes and GPUs, best first."""
        query = dict(n=n, by=by, cpus=cpus, mem=mem, gpus=gpus, where=where, order=order)
        return decode(Candidate, self._transport.get("best", query)["best"])

    def watch(
        self,
        *selectors: str,
        nodes: str | None = None,
        interval: float | None = None,
        count: int | None = None,
        duration: float | None = None,
        on_notice: Callable[[Notice], None] = log_notice,
        **options: str | float | Sequence[str],
    ) -> Generator[Sample, None, None]:
        """Yield the latest sample of each matching series, and then new samples.

        Each of `selectors` can be any PromQL query, such as `cpu.busy > 90%`.
        The subscription starts with the iteration. It ends after `count` samples, after `duration`
        seconds, or when the generator is closed. Gaps and unreachable nodes go to `on_notice`,
        which logs them by default. `options` are other parameters of `/api/v1/watch`, such as
        `deadband` or `channel`.
        """
        query = dict(options, selector=selectors, nodes=nodes, interval=interval)
        updates = self._transport.stream("watch", query, duration)

        def samples() -> Generator[Sample, None, None]:
            for update in updates:
                for notice in decode(Notice, update["notices"]):
                    on_notice(notice)
                for sample in update["samples"]:
                    sample["value"] = decode_value(sample["value"])
                yield from decode(Sample, update["samples"])

        with closing(updates):
            yield from islice(samples(), count)

    def wait(
        self,
        condition: str,
        *,
        nodes: str | None = None,
        all_nodes: bool = False,
        hold: float | None = None,
        timeout: float | None = None,
    ) -> list[str]:
        """Block until `condition` has held for `hold` seconds on any node, or on `all_nodes`.

        The condition is a PromQL query, which holds where it returns a series.
        `nodes` defaults to the daemon's own. Returns the nodes on which the condition holds, or
        raises `TimeoutError` after `timeout` seconds.
        """
        query = {"expr": condition, "nodes": nodes, "all": all_nodes, "for": hold}
        with closing(self._transport.stream("wait", query, timeout)) as updates:
            for update in updates:
                for notice in decode(Notice, update["notices"]):
                    log_notice(notice)
                if update["met"]:
                    return list(update["nodes"])
        raise TimeoutError(f"{condition!r} did not become true within {timeout} s")

    def push(
        self,
        metric: str,
        value: float,
        labels: Mapping[str, str] | None = None,
        *,
        unit: str | None = None,
        kind: Literal["gauge", "counter"] = "gauge",
        ttl: float | None = None,
    ) -> None:
        """Publish a sample on the daemon's node. Its series expires after `ttl` (300) seconds.

        The daemon adds the label `pushed_by` for an unprivileged user.
        """
        number = encode_value(float(value))
        sample = dict(metric=metric, value=number, labels=dict(labels or {}), unit=unit, kind=kind)
        self._transport.post("push", {"samples": [sample], "ttl": ttl})

    def history(
        self,
        *selectors: str,
        nodes: str | None = None,
        last: float | None = None,
        start: float | None = None,
        end: float | None = None,
        step: float | None = None,
        raw: bool = False,
    ) -> History:
        """Return stored values of the `last` seconds (one hour), or from `start` to `end`.

        Counters are rates per second unless `raw` is set. An argument that is more than a selector,
        such as `sum by (zone) (mem.available)`, is evaluated as PromQL at each step.
        """
        request = {"last": last, "from": start, "to": end, "step": step, "nodes": nodes}
        request["chart"] = "raw" if raw else "means"
        series: list[Series] = []
        unanswered: list[Unanswered] = []
        warnings: list[str] = []
        for query in selectors:
            response = self._transport.get("query", {**request, "query": query})
            # The first answer sets the times of the others.
            step = response.get("step")
            request.update(step=step, to=response["time"])
            for item in response["series"]:
                item["node"] = item["labels"].pop("instance", "*")
                item["metric"] = item["labels"].pop("__name__", query)
                item["points"] = [[time, decode_value(value)] for time, value in item["points"]]
            series += decode(Series, response["series"])
            missing = decode(Unanswered, response["unanswered"])
            unanswered += [node for node in missing if node not in unanswered]
            warnings += [text for text in response["warnings"] if text not in warnings]
        return History(step or 0, series, unanswered, warnings)
