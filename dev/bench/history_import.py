#!/usr/bin/env python3
"""Imports generated history from Prometheus, and prints the rate and the peak memory.

The rate covers the whole command, with its estimate and the rollups. Generating the history takes
longer than importing it, so --data can keep it for further runs on the same day.
"""

import argparse
import contextlib
import json
import os
import pathlib
import random
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request

sys.dont_write_bytecode = True
from targets import free_port, peak_mebibytes, start

BLOCK_SECONDS = 2 * 3600


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("peermon", type=os.path.abspath, help="the executable")
    parser.add_argument("--targets", type=int, default=10, help="targets")
    parser.add_argument("--series", type=int, default=500, help="series of each target")
    parser.add_argument("--blocks", type=int, default=6, help="blocks of two hours")
    parser.add_argument("--interval", type=int, default=15, help="seconds between samples")
    parser.add_argument("--data", type=pathlib.Path, help="directory for Prometheus, which is filled unless it exists")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        directory = pathlib.Path(name)
        data = options.data or directory / "data"
        if not data.exists():
            generate(options, directory, data)
        prometheus = start_prometheus(directory, data, stack)
        daemon, own = start_daemon(options, directory, stack)
        idle = peak_mebibytes(daemon)

        began = time.monotonic()
        command = [options.peermon, "--api", directory / "socket", "import", "--history", prometheus, "--json"]
        client = subprocess.Popen(command, stdout=subprocess.PIPE)
        output = client.stdout.read()
        _, status, usage = os.wait4(client.pid, 0)
        seconds = time.monotonic() - began
        if status:
            sys.exit("the import failed")

        report = json.loads(output)
        samples = report["imported"]["samples"]
        stored = sum(file.stat().st_size for file in (directory / "state/history").iterdir())
        print(f"{samples:,} samples in {seconds:.1f} s: {samples / seconds:,.0f} samples per second")
        print(f"peak memory of the daemon: {peak_mebibytes(daemon)} MiB, and {idle} MiB before the import")
        print(f"peak memory of the command: {usage.ru_maxrss // 1024} MiB")
        print(f"size with rollups: {stored / 2**20:.1f} MiB, estimated as {report['estimated_bytes'] / 2**20:.1f} MiB")

        query = f"sum(count_over_time(metric_0_total[{report['to'] - report['from'] + 1}s]))"
        theirs, ours = (ask(url, query, report["to"]) for url in (prometheus, own))
        if ours != theirs:
            sys.exit(f"{query} is {ours} instead of {theirs}")


def generate(options, directory, data):
    """Writes blocks of counters, gauges and constants. promtool reads its input once for each block."""
    random.seed(1)
    end = (int(time.time()) // BLOCK_SECONDS - 3) * BLOCK_SECONDS
    values = [[random.randrange(10**9) for _ in range(options.series)] for _ in range(options.targets)]
    for block in range(end - options.blocks * BLOCK_SECONDS, end, BLOCK_SECONDS):
        with open(directory / "samples", "w") as file:
            for target, latest in enumerate(values):
                offset = target * 1237 % (options.interval * 1000) / 1000
                times = [f"{block + offset + step:.3f}" for step in range(0, BLOCK_SECONDS, options.interval)]
                for index in range(options.series):
                    suffix, low, span = [("total", 0, 1500), ("bytes", -5000, 10001), ("info", 0, 0)][index // 10 % 3]
                    labels = f'job="bench",instance="host{target}:9100",device="dev{index % 10}"'
                    for moment in times:
                        latest[index] += low + int(random.random() * span)
                        file.write(f"metric_{index // 10}_{suffix}{{{labels}}} {latest[index] / 100} {moment}\n")
            file.write("# EOF\n")
        command = ["promtool", "tsdb", "create-blocks-from", "openmetrics", directory / "samples", data]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def start_prometheus(directory, data, stack):
    """Returns its URL."""
    address = f"127.0.0.1:{free_port()}"
    (directory / "prometheus.yml").touch()
    start(stack, [
        "prometheus", f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={data}",
        f"--web.listen-address={address}", "--storage.tsdb.retention.time=1y", "--storage.tsdb.max-block-duration=2h",
    ])
    return wait_until_ready(f"http://{address}")


def start_daemon(options, directory, stack):
    """Returns the process and the URL of its Prometheus API."""
    (directory / "key").touch(0o600)
    (directory / "key").write_text(os.urandom(32).hex())
    (directory / "peermon.toml").write_text(
        'discovery.enabled = false\nhistory.size_max = "20GiB"\nhistory.retention = { raw = "60d" }\n'
    )
    address = f"127.0.0.1:{free_port()}"
    daemon = start(stack, [
        options.peermon, "daemon", "--name", "n0", "--listen", f"127.0.0.1:{free_port()}", "--http", address,
        "--cluster-key-file", directory / "key", "--config", directory / "peermon.toml",
        "--state-dir", directory / "state", "--socket", directory / "socket", "--realtime=off",
    ])
    return daemon, wait_until_ready(f"http://{address}/prometheus")


def wait_until_ready(url):
    for _ in range(600):
        with contextlib.suppress(OSError):
            ask(url, "vector(1)", 0)
            return url
        time.sleep(0.1)
    sys.exit(f"{url} did not start")


def ask(url, query, moment):
    parameters = urllib.parse.urlencode({"query": query, "time": moment})
    with urllib.request.urlopen(f"{url}/api/v1/query?{parameters}") as response:
        return [float(one["value"][1]) for one in json.load(response)["data"]["result"]]


if __name__ == "__main__":
    main()
