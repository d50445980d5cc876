"""Prints where the time, the wake-ups and the memory of running daemons go."""

import collections
import contextlib
import pathlib
import re
import signal
import subprocess
import tempfile
import time

SAMPLES_PER_SECOND = 10_000
# perf needs a moment to attach to all threads.
ATTACH_SECONDS = 1


@contextlib.contextmanager
def record(title, pids):
    """Profiles the processes during the block."""
    with tempfile.TemporaryDirectory() as directory:
        data = f"{directory}/perf.data"
        command = ["perf", "record", "--quiet", "-e", "cpu-clock", "-F", str(SAMPLES_PER_SECOND), "-o", data]
        perf = subprocess.Popen([*command, "-p", ",".join(map(str, pids))])
        time.sleep(ATTACH_SECONDS)
        before, began = wake_ups(pids), time.time()
        try:
            yield
            woken = wake_ups(pids) - before
            seconds = time.time() - began
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()

        print(f"Profile of {title}:")
        print("  wake-ups per second:", ", ".join(f"{name} {count / seconds:.1f}" for name, count in woken.most_common(6)))
        print_shares("threads", shares(data, "comm"), 6)
        print_shares("objects", shares(data, "dso"), 3)
        functions = shares(data, "sym")
        crates = collections.Counter()
        for name, share in functions.items():
            crates[owner(name)] += share
        print_shares("owners", crates, 10)
        print_shares("functions", functions, 8)


def print_memory(pid):
    """Divides the resident memory by the file that is mapped, and its permissions."""
    sizes = collections.Counter()
    for line in pathlib.Path(f"/proc/{pid}/smaps").read_text().splitlines():
        words = line.split()
        if not words[0].endswith(":"):
            name = f"{pathlib.Path(words[5]).name} {words[1]}" if len(words) > 5 and "/" in words[5] else "heap and stacks"
        elif words[0] == "Rss:":
            sizes[name] += int(words[1]) / 1024
    print("Resident memory:", ", ".join(f"{name} {size:.1f} MiB" for name, size in sizes.most_common(6)))


def wake_ups(pids):
    counts = collections.Counter()
    for pid in pids:
        for path in pathlib.Path(f"/proc/{pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                fields = dict(line.split(":", 1) for line in path.read_text().splitlines())
                counts[fields["Name"].strip()] += int(fields["voluntary_ctxt_switches"])
    return counts


def shares(data, key):
    """Returns the percentage of the samples for each value of one of perf's sort keys."""
    report = subprocess.run(["perf", "report", "-i", data, "--stdio", "--sort", key], capture_output=True, text=True, check=True)
    found = collections.Counter()
    for share, name in re.findall(r"^ +([\d.]+)% +(.+?)(?: {3,}.*)? *$", report.stdout, re.MULTILINE):
        found[name] += float(share)
    return found


def owner(function):
    """Returns the crate that a function is from, or the kind of code that it is."""
    if function.startswith("[k]"):
        return "kernel"
    if re.search(r"malloc|free|realloc|unlink_chunk", function) and "::" not in function:
        return "allocator"
    if re.search(r"ring_core_|fiat_|^\[.\] (fe_|ge_|x25519|sha\d+_)", function):
        return "ring"
    crates = re.findall(r"(?<![\w:])(\w+)::", function)
    named = [name for name in crates if name not in ("core", "alloc", "std")]
    return named[0] if named else "std" if crates else "C library"


def print_shares(title, found, count):
    print(f"  {title}:", ", ".join(f"{name:.70} {share:.0f}%" for name, share in found.most_common(count)), flush=True)
