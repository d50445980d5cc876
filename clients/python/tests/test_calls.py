"""Each call against a real daemon."""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import math
import os
import re
import socket
import subprocess
import sys
import unittest
from datetime import datetime, timedelta, timezone
from pathlib import Path
from unittest import mock

import peermon
from peermon import Point, _blocking
from support import CLIENTS, PATIENCE, Daemon, DaemonTest, eventually, free_port

HAS_PANDAS = importlib.util.find_spec("pandas") is not None
GUIDE = Path(__file__).parents[3] / "docs/guides/python.md"

logging.getLogger("peermon").addHandler(logging.NullHandler())


class CallsTest(DaemonTest):
    def setUp(self) -> None:
        self.client = peermon.Client(self.daemon.socket)

    def test_both_clients_have_the_same_calls(self) -> None:
        self.assertEqual(dir(peermon.Client), dir(peermon.AsyncClient))

    def test_promql_has_all_result_types(self) -> None:
        self.client.push_many([Point("q.x", 2, {"k": "a"}), Point("q.x", 3, {"k": "b"})])
        for make in CLIENTS:
            client = make(self.daemon.socket)
            self.assertEqual(client.query("sum(q.x)").series[0].value, 5)
            (series,) = client.query('q.x{k="a"}').series
            self.assertEqual((series.node, series.metric, series.labels["k"]), ("solo", "q.x", "a"))
            self.assertEqual(client.query("1 / 0").series[0].value, math.inf)
            self.assertEqual(client.query('"text"').text, "text")

    def test_datetimes_and_timedeltas_mean_the_same_as_seconds(self) -> None:
        start = datetime(2020, 1, 1, 2, tzinfo=timezone(timedelta(hours=2)))
        local_end = datetime.fromtimestamp(1577836920)
        minute = timedelta(minutes=1)
        result = self.client.query_range("time()", start=start, end=local_end, step=minute)
        times = [1577836800, 1577836860, 1577836920]
        self.assertEqual(result.series[0].points, [[time, time] for time in times])
        self.assertEqual(self.client.query("time()", time=start).series[0].value, times[0])

        history = self.client.history("vector(1)", start=start, end=local_end, step=minute)
        self.assertEqual([time for time, _ in history.series[0].points], times[:2])

    def test_batch_beyond_the_size_of_a_request_arrives_whole(self) -> None:
        padding = {"padding": "\x01" * 400}
        self.client.push_many(Point("b.x", 1, {"n": str(n), **padding}) for n in range(1100))
        self.assertEqual(self.client.query("count(b.x)").series[0].value, 1100)

    def test_refused_batch_names_the_affected_points(self) -> None:
        points = [Point("r.x", 1, {"n": str(n % 500)}) for n in range(2001)]
        points[1500] = Point("", 1)
        with self.assertRaises(peermon.PushError) as raised:
            self.client.push_many(points)
        error = raised.exception
        self.assertEqual(error.code, "bad_request")
        self.assertEqual((error.uncertain, error.unsent), (points[1000:2000], points[2000:]))

    def test_claims_are_made_renewed_and_cancelled(self) -> None:
        claim = self.client.claim("solo", cpus=0.5, ttl=timedelta(seconds=100))
        self.assertEqual((claim.node, claim.cpus), ("solo", 0.5))
        renewed = self.client.renew_claim(claim, ttl=600)
        self.assertEqual((renewed.number, renewed.cpus), (claim.number, 0.5))
        self.assertGreater(renewed.left_seconds, 100)
        self.client.cancel_claim(claim)

        (best,) = eventually(lambda: self.client.claim_best(where='name == "solo"'))
        self.assertEqual([claim.number for claim in self.client.claims()], [best.number])
        self.client.cancel_claim(best)
        self.assertEqual(self.client.claim_best(where='name == "other"'), [])

    def test_services_are_registered_found_and_removed(self) -> None:
        self.client.register_service("web", 8001, labels={"tier": "a"}, ttl=600)
        self.client.register_service("web", 8002, problem="disk full", ttl=600)
        self.assertEqual([one.port for one in self.client.services("web")], [8001, 8002])
        self.assertEqual([one.port for one in self.client.services("web", healthy=True)], [8001])
        self.assertEqual([one.port for one in self.client.services(labels={"tier": "a"})], [8001])

        self.client.deregister_service("web", 8001)
        self.client.deregister_service("web", 8002)
        self.assertEqual(self.client.services("web"), [])
        self.client.release_service("web")

    def test_alert_is_listed_and_silenced(self) -> None:
        self.client.push("a.x", 7)
        self.daemon.command("alert", "rule", "add", "high", "--when=a.x > 5")
        (alert,) = eventually(lambda: [a for a in self.client.alerts() if a.name == "high"])
        self.assertEqual((alert.node, alert.value), ("solo", 7))

        silence = self.client.silence("alertname=high", duration=timedelta(hours=1), comment="c")
        self.assertAlmostEqual(silence.window_end - silence.window_start, 3600, delta=PATIENCE)
        self.assertEqual([one.id for one in self.client.silences()], [silence.id])
        eventually(lambda: [a for a in self.client.alerts() if a.name == "high" and a.suppressed])
        self.client.remove_silence(silence.id)
        self.assertEqual(self.client.silences(), [])

    def test_job_is_listed_awaited_and_cancelled(self) -> None:
        ids = ["run-00000001", "run-00000002"]
        for id in ids:
            body = {"id": id, "name": "train", "wait": True, "query": {"where": ["load.1 < 0"]}}
            _blocking.run(self.client._session.post("jobs/submit", body))
        self.assertEqual(sorted(job.id for job in self.client.jobs(state="waiting")), ids)
        self.assertIn("more jobs", self.client.jobs(limit=1).warnings[0])

        for make, id in zip(CLIENTS, ids):
            client = make(self.daemon.socket)
            self.assertEqual(client.job_report(id).name, "train")
            self.assertRaises(TimeoutError, client.wait_job, id, timeout=0.1)
            self.assertEqual(client.cancel_job(id).state, "cancelled")
            self.assertEqual(client.wait_job(id).state, "cancelled")
            self.assertRaisesRegex(peermon.Error, "no record", client.cancel_job, "run-0000000f")

    def test_cancelled_task_ends_its_subscription(self) -> None:
        def is_subscribed() -> bool:
            return "never.set" in self.daemon.command("watch", "channel", "list", "--json")

        async def main() -> None:
            client = peermon.AsyncClient(self.daemon.socket)
            waiting = asyncio.create_task(client.wait("never.set > 0"))
            await asyncio.to_thread(lambda: eventually(is_subscribed))
            waiting.cancel()
            await asyncio.to_thread(lambda: eventually(lambda: not is_subscribed()))

        asyncio.run(main())

    @unittest.skipUnless(HAS_PANDAS, "needs pandas")
    def test_frame_has_a_row_for_each_point_and_keeps_all_labels(self) -> None:
        self.client.push("f.x", 4, {"value": "label", "lane": "a"})
        result = self.client.query("f.x")
        (row,) = peermon.to_frame(result).to_dict("records")
        self.assertEqual((row["value"], row["labels.value"], row["lane"]), (4, "label", "a"))
        self.assertEqual((row["time"].timestamp(), row["time"].tzname()), (result.time, "UTC"))

        empty = peermon.to_frame(self.client.query("f.x < 0"))
        self.assertEqual(list(empty.columns), ["time", "node", "metric", "value", "unit"])
        self.assertIn("cpu.threads", peermon.to_frame(self.client.nodes()).columns)


class HttpsTest(unittest.TestCase):
    def test_only_a_certificate_of_the_ca_file_is_trusted(self) -> None:
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        port = free_port()
        daemon.flags = [f"--https=127.0.0.1:{port}"]
        daemon.start()
        token = daemon.command("access", "token", "add", "test", "--role=user")
        own = daemon.path / "state/https.crt"
        other = own.rename(daemon.path / "other.crt")
        daemon.stop()
        daemon.start()

        loopback = socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM)
        for make in CLIENTS:
            make(f"https://127.0.0.1:{port}", token=token, ca_file=own).push("t.x", 1)
            with mock.patch("socket.getaddrinfo", return_value=loopback):
                make(f"https://not-its-name.test:{port}", token=token, ca_file=own).push("t.x", 1)
            for ca_file in (None, other):
                client = make(f"https://127.0.0.1:{port}", token=token, ca_file=ca_file)
                self.assertRaisesRegex(peermon.Error, "ca_file", client.nodes)
            with self.assertRaises(peermon.PushError) as raised:
                make(f"https://127.0.0.1:{port}", token="wrong", ca_file=own).push("t.x", 1)
            self.assertEqual(raised.exception.code, "unauthorised")
            self.assertRaises(ValueError, make, f"http://127.0.0.1:{port}", ca_file=own)


class GuideTest(DaemonTest):
    def test_examples_run(self) -> None:
        examples = re.findall(r"^```python\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
        # These need another machine, ssh or pandas.
        omitted = ["https://", "subprocess"] + ([] if HAS_PANDAS else ["to_frame"])
        script = "".join(text for text in examples if not any(word in text for word in omitted))
        self.assertIn("AsyncClient", script)

        eventually(peermon.Client(self.daemon.socket).best)
        environment = {**os.environ, "PEERMON_API": self.daemon.socket}
        command = [sys.executable, "-c", script]
        result = subprocess.run(
            command, env=environment, capture_output=True, text=True, check=False
        )
        self.assertEqual(result.returncode, 0, result.stderr)
