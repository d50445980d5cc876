#!/usr/bin/env python3
"""Scrapes many targets with a cluster on loopback and then with Prometheus, and kills a poller.

nginx serves one file at a different loopback address for each target, and logs every request.
"""

import argparse
import base64
import collections
import contextlib
import json
import os
import pathlib
import socket
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("peermon", type=os.path.abspath, help="the executable")
    parser.add_argument("--targets", type=int, default=2000, help="targets")
    parser.add_argument("--series", type=int, default=500, help="series of each target")
    parser.add_argument("--nodes", type=int, default=5, help="daemons")
    parser.add_argument("--interval", type=int, default=30, help="seconds between scrapes")
    parser.add_argument("--seconds", type=int, default=120, help="length of each measurement")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        directory = pathlib.Path(name)
        directory.chmod(0o755)
        config = start_targets(options, directory, stack)
        with contextlib.ExitStack() as daemons:
            ours = measure_peermon(options, directory, config, daemons)
        theirs = measure_prometheus(options, directory, config, stack)
        print(f"CPU of all nodes / Prometheus: {ours / theirs:.2f}")


def start_targets(options, directory, stack):
    """Starts nginx, and returns the path of a configuration that scrapes it."""
    lines = (f'metric_{i % 50}_total{{device="dev{i // 50}",mode="a"}} {i}\n' for i in range(options.series))
    (directory / "metrics").write_text("".join(lines))
    port = free_port()
    (directory / "nginx.conf").write_text(f"""
        daemon off; pid {directory}/nginx.pid; error_log stderr; worker_rlimit_nofile 16384;
        events {{ worker_connections 8192; }}
        http {{
            log_format scrape '$server_addr $msec';
            server {{
                listen {port} backlog=4096; allow 127.0.0.0/8; deny all;
                root {directory}; default_type text/plain; access_log {directory}/scrapes scrape;
            }}
        }}""")
    start(stack, ["nginx", "-c", directory / "nginx.conf"])

    targets = [f"127.1.{i // 250}.{i % 250 + 1}:{port}" for i in range(options.targets)]
    (directory / "targets.json").write_text(json.dumps([{"targets": targets}]))
    job = {"job_name": "many", "file_sd_configs": [{"files": [str(directory / "targets.json")]}]}
    config = directory / "prometheus.yml"
    config.write_text(json.dumps({"global": {"scrape_interval": f"{options.interval}s"}, "scrape_configs": [job]}))
    return config


def measure_peermon(options, directory, config, stack):
    """Prints the figures of the cluster, and returns its CPU seconds."""
    key = directory / "key"
    key.touch(0o600)
    key.write_text(base64.b16encode(os.urandom(32)).decode().lower())
    gossip = [f"127.0.0.1:{free_port()}" for _ in range(options.nodes)]
    http = f"127.0.0.1:{free_port()}"
    daemons = []
    for index, address in enumerate(gossip):
        settings = directory / f"n{index}.toml"
        settings.write_text("discovery.enabled = false\n")
        daemons.append(start(stack, [
            options.peermon, "daemon", "--name", f"n{index}", "--listen", address, "--join", gossip[0],
            "--cluster-key-file", key, "--config", settings, "--state-dir", directory / f"n{index}",
            "--socket", directory / f"n{index}.sock", "--http", "off" if index else http, "--realtime=off",
        ]))

    def run(*words):
        command = [options.peermon, "--api", directory / "n0.sock", *words, "--json"]
        return json.loads(subprocess.run(command, capture_output=True, text=True).stdout or "[]")

    while sum(node["state"] == "alive" for node in run("nodes")) < options.nodes:
        time.sleep(0.5)
    run("import", config)
    seconds = measure("peermon", options, directory, daemons, f"http://{http}/prometheus")
    shares = collections.Counter(target["node"] for target in run("source", "targets"))
    print(f"  the busiest node has {max(shares.values()) * options.nodes / options.targets:.2f} times its share")

    since = time.time() - options.interval
    daemons[-1].kill()
    time.sleep(3 * options.interval)
    print(f"  after a poller was killed, a target missed up to {max(missed(options, directory, since))} scrapes")
    return seconds


def measure_prometheus(options, directory, config, stack):
    """Prints the figures of Prometheus, and returns its CPU seconds."""
    http = f"127.0.0.1:{free_port()}"
    flags = [f"--config.file={config}", f"--storage.tsdb.path={directory}/data", f"--web.listen-address={http}"]
    return measure("Prometheus", options, directory, [start(stack, ["prometheus", *flags])], f"http://{http}")


def measure(name, options, directory, processes, url):
    # The first scrapes create the series.
    time.sleep(2 * options.interval)
    since, before = time.time(), sum(map(cpu_seconds, processes))
    time.sleep(options.seconds)
    seconds = sum(map(cpu_seconds, processes)) - before
    peaks = [peak_mebibytes(process) for process in processes]
    print(f"{name}: {seconds / options.seconds:.1%} of a CPU, {sum(missed(options, directory, since))} scrapes missed")
    print(f"  peak memory {sum(peaks)} MiB, and {max(peaks)} MiB in the largest process")

    query = urllib.parse.quote('count(metric_49_total{job="many"})')
    with urllib.request.urlopen(f"{url}/api/v1/query?query={query}") as response:
        count = sum(int(one["value"][1]) for one in json.load(response)["data"]["result"])
    print(f"  one metric has {count} of {options.targets * (options.series // 50)} series")
    return seconds


def missed(options, directory, since):
    """Returns for each target how many scrapes are missing between `since` and now."""
    times = collections.defaultdict(lambda: [since])
    for line in (directory / "scrapes").read_text().splitlines():
        address, moment = line.split()
        if float(moment) > since:
            times[address].append(float(moment))
    assert len(times) == options.targets, f"only {len(times)} targets were scraped"
    now = time.time()
    gaps = (zip(moments, [*moments[1:], now]) for moments in times.values())
    return [sum(max(0, round((end - begin) / options.interval) - 1) for begin, end in pairs) for pairs in gaps]


def start(stack, command):
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    return process


def cpu_seconds(process):
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mebibytes(process):
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) // 1024


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


if __name__ == "__main__":
    main()
