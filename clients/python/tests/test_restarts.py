"""What calls do when their daemon stops or their connection breaks."""

from __future__ import annotations

import signal
import socket
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import peermon
from support import CLIENTS, PATIENCE, DaemonTest, eventually


class RestartTest(DaemonTest):
    def setUp(self) -> None:
        self.client = peermon.Client(self.daemon.socket)
        self.threads = ThreadPoolExecutor(max_workers=8)
        self.addCleanup(self.threads.shutdown)

    def await_subscriptions(self, metric: str, count: int) -> None:
        def listed() -> str:
            return self.daemon.command("watch", "channel", "list", "--json")

        eventually(lambda: all(f"{metric}{n}" in listed() for n in range(count)))

    def test_streams_resume_and_report_a_gap(self) -> None:
        for how in (signal.SIGTERM, signal.SIGKILL):
            with self.subTest(how):
                self.check_streams_resume(how)

    def check_streams_resume(self, how: signal.Signals) -> None:
        metric = f"s.{how.name}"
        notices: list[peermon.Notice] = []
        watches = []
        waits = []
        strict_waits = []
        for n, make in enumerate(CLIENTS):
            client = make(self.daemon.socket)
            samples = client.watch(
                f"{metric}.a{n}", count=1, duration=PATIENCE, on_notice=notices.append
            )
            watches.append(self.threads.submit(collect, samples))
            waits.append(
                self.threads.submit(
                    client.wait, f"{metric}.b{n}", timeout=PATIENCE, on_notice=notices.append
                )
            )
            strict_waits.append(
                self.threads.submit(client.wait, f"{metric}.c{n}", all_nodes=True, timeout=PATIENCE)
            )
        for letter in "abc":
            self.await_subscriptions(f"{metric}.{letter}", len(CLIENTS))

        self.daemon.stop(how)
        self.daemon.start()
        self.client.push_many(peermon.Point(f"{metric}.{x}{n}", 1) for x in "abc" for n in (0, 1))

        self.assertEqual([len(watch.result()) for watch in watches], [1, 1])
        self.assertEqual([wait.result() for wait in waits], [["solo"], ["solo"]])
        for wait in strict_waits:
            self.assertRaises(peermon.Error, wait.result)
        gaps = [notice for notice in notices if notice.event == "gap"]
        self.assertEqual([(gap.node, bool(gap.amount)) for gap in gaps], [("*", True)] * 4)

    def test_service_that_ends_in_a_gap_is_removed(self) -> None:
        self.client.register_service("db", 5432, ttl=600)
        events = self.client.watch_services("db", duration=PATIENCE)
        self.assertEqual(next(events).event, "added")

        self.daemon.stop()
        self.daemon.start()
        self.client.deregister_service("db", 5432)
        event = next(events)
        self.assertEqual((event.event, event.service.port), ("removed", 5432))

    def test_pushes_wait_out_a_restart_and_arrive_once(self) -> None:
        done = threading.Event()
        counts = [0, 0]

        def push_until_done(n: int) -> None:
            client = CLIENTS[n](self.daemon.socket)
            while not done.is_set():
                client.push(f"p.n{n}", counts[n])
                counts[n] += 1

        def await_progress() -> None:
            before = list(counts)
            eventually(
                lambda: (
                    all(new > old + 5 for new, old in zip(counts, before))
                    or any(worker.done() for worker in workers)
                )
            )

        workers = [self.threads.submit(push_until_done, n) for n in (0, 1)]
        try:
            await_progress()
            self.daemon.stop()
            self.daemon.start()
            await_progress()
        finally:
            done.set()

        for n, worker in enumerate(workers):
            worker.result()
            (series,) = self.client.query(f"p.n{n}[10m]").series
            self.assertEqual([value for _, value in series.points], list(range(counts[n])))

    def test_calls_end_if_the_daemon_stays_away(self) -> None:
        self.client.push("g.x", 1)
        impatient = peermon.Client(self.daemon.socket, reconnect=0.3)
        samples = impatient.watch("g.x")
        next(samples)
        self.daemon.stop()
        try:
            self.assertRaises(peermon.Error, list, samples)
            with self.assertRaises(peermon.PushError) as raised:
                impatient.push("g.x", 2)
            self.assertEqual(raised.exception.unsent, [peermon.Point("g.x", 2)])
            self.assertFalse(raised.exception.outcome_unknown)

            with self.assertLogs("peermon") as logs:
                nodes = self.threads.submit(
                    peermon.Client(self.daemon.socket, reconnect=PATIENCE).nodes
                )
                eventually(lambda: logs.records)
        finally:
            self.daemon.start()
        self.assertEqual(len(nodes.result()), 1)


def collect(samples: Iterator[peermon.Sample]) -> list[peermon.Sample]:
    return list(samples)


def response(status: int, body: bytes) -> bytes:
    return b"HTTP/1.1 %d X\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body)


ACCEPTED = response(200, b'{"accepted":1}')
STOPPING = response(503, b'{"error":{"code":"unavailable","message":"stopping"}}')


class BrokenConnectionTest(unittest.TestCase):
    def test_push_is_repeated_only_if_it_cannot_have_been_published(self) -> None:
        # The server's answers, and whether the push succeeds.
        cases: list[tuple[list[bytes | None], bool]] = [
            ([None, ACCEPTED], True),
            ([STOPPING, ACCEPTED], True),
            ([b""], False),
            ([ACCEPTED[:-3]], False),
            ([response(502, b"Bad Gateway")], False),
            ([response(200, b"<html>")], False),
        ]
        for make in CLIENTS:
            for answers, succeeds in cases:
                with self.subTest(answers), serve(answers) as api:
                    client = make(api, reconnect=PATIENCE)
                    if succeeds:
                        client.push("x", 1)
                        continue
                    with self.assertRaises(peermon.PushError) as raised:
                        client.push("x", 1)
                    self.assertEqual(raised.exception.uncertain, [peermon.Point("x", 1)])


@contextmanager
def serve(answers: list[bytes | None]) -> Iterator[str]:
    """Answer one push with each of `answers`. None closes the connection before the body."""

    def answer_all() -> None:
        for answer in answers:
            with listener.accept()[0] as peer, peer.makefile("rb") as request:
                head = dict(line.partition(b":")[::2] for line in iter(request.readline, b"\r\n"))
                if answer is not None:
                    peer.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
                    request.read(int(head[b"Content-Length"]))
                    peer.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(PATIENCE)
        server = threads.submit(answer_all)
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        server.result()
