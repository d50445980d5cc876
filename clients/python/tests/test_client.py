"""Tests on two nodes. As a script, this file also runs the other tests of its directory.

crates/peermon/tests/files runs it, and starts the nodes `local` and `remote`.
"""

import math
import os
import socket
import tempfile
import threading
import time
import unittest
from unittest import mock

import peermon
from peermon import _transport
from support import eventually

local = peermon.Client()
remote = peermon.Client(os.environ["REMOTE_API"])


class ClientTest(unittest.TestCase):
    def test_default_address_is_one_that_other_users_cannot_take(self) -> None:
        with (
            tempfile.TemporaryDirectory() as home,
            socket.socket(socket.AF_UNIX) as listener,
            mock.patch.dict(os.environ, XDG_RUNTIME_DIR=home),
            mock.patch.object(_transport, "SYSTEM_SOCKET", f"{home}/none"),
        ):
            self.assertIsNone(_transport.find_daemon())
            os.mkdir(f"{home}/peermon")
            listener.bind(f"{home}/peermon/peermon.sock")
            listener.listen()
            self.assertEqual(_transport.find_daemon(), listener.getsockname())
            os.chmod(f"{home}/peermon", 0o777)
            self.assertRaises(peermon.Error, _transport.find_daemon)

    def test_nodes_and_best_apply_conditions(self) -> None:
        self.assertEqual([node.name for node in local.nodes()], ["local", "remote"])
        (node,) = local.nodes(where='name == "remote"')
        self.assertEqual(node.facts["cpu.threads"], 64)
        self.assertEqual([node.name for node in local.best(2, where='name == "local"')], ["local"])

    def test_pushed_sample_reaches_watch_and_history(self) -> None:
        remote.push("app.depth", 1.5, {"queue": "a&b"})
        (sample,) = local.watch("app.depth", nodes="remote", count=1, duration=20)
        self.assertEqual((sample.value, sample.labels), (1.5, {"queue": "a&b"}))

        deadline = time.monotonic() + 20
        while not (found := local.history("app.depth", nodes="remote", last=60, raw=True).series):
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.1)
        self.assertEqual(found[0].points[0][1], 1.5)

    def test_infinite_value_stays_a_float(self) -> None:
        remote.push("app.limit", -math.inf)
        (sample,) = local.watch("app.limit", nodes="remote", count=1, duration=20)
        self.assertEqual(sample.value, -math.inf)

    def test_wait_times_out_and_then_wakes(self) -> None:
        remote.push("app.ready", 0)
        with self.assertRaises(TimeoutError):
            local.wait("app.ready > 0", nodes="remote", timeout=0.3)
        threading.Timer(0.2, remote.push, ("app.ready", 1)).start()
        self.assertEqual(local.wait("app.ready > 0", nodes="remote", timeout=20), ["remote"])

    def test_errors_have_a_code_and_a_reason(self) -> None:
        with self.assertRaises(peermon.Error) as raised:
            next(local.watch("cpu.busy{"))
        self.assertEqual(raised.exception.code, "bad_request")
        with self.assertRaisesRegex(peermon.Error, "/missing.sock"):
            peermon.Client("/missing.sock").nodes()

    def test_claim_is_cancelled_only_through_its_own_daemon(self) -> None:
        made = remote.claim("remote")
        (seen,) = eventually(local.claims)
        self.assertRaises(ValueError, local.cancel_claim, seen)
        remote.cancel_claim(made)


if __name__ == "__main__":
    unittest.main(module=None, argv=[__file__, "discover", os.path.dirname(__file__)])
