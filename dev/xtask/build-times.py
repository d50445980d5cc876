#!/usr/bin/env python3
"""Summarises a build: build-times.py TIMING_REPORT BINARY

TIMING_REPORT is the page that `cargo build --timings` writes. BINARY must have its symbols.
"""

import json
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

ROWS = 20


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    print_times(read_units(Path(sys.argv[1])))
    print_functions(sys.argv[2])


def read_units(report):
    match = re.search(r"const UNIT_DATA = (\[.*?\n\]);", report.read_text(), re.DOTALL)
    if not match:
        sys.exit(f"{report} is not a timing report of this version of Cargo; open it in a browser")
    return [unit for unit in json.loads(match[1]) if unit["duration"] > 0]


def print_times(units):
    elapsed = max(unit["start"] + unit["duration"] for unit in units)
    ours = [unit for unit in units if unit["name"].startswith("peermon")]
    others = [unit for unit in units if unit not in ours]
    print(f"Elapsed: {elapsed:.0f} s, of which {seconds_alone(units):.0f} s with only one unit")
    for title, group in (("peermon's crates", ours), ("Dependencies", others)):
        print(f"\n{title}: {sum(unit['duration'] for unit in group):.0f} s in {len(group)} units")
        for unit in sorted(group, key=lambda unit: -unit["duration"])[:ROWS]:
            print(f"  {unit['duration']:6.1f} s  {unit['name']}{unit['target']}")


def seconds_alone(units):
    """Returns the time during which Cargo could not start a second unit."""
    starts = [(unit["start"], 1) for unit in units]
    ends = [(unit["start"] + unit["duration"], -1) for unit in units]
    alone = running = previous = 0
    for time, change in sorted(starts + ends):
        if running == 1:
            alone += time - previous
        running += change
        previous = time
    return alone


def print_functions(binary):
    """Prints the functions with the most machine code, over all their instances."""
    command = ["nm", "--demangle", "--print-size", binary]
    sizes, copies = Counter(), Counter()
    for line in subprocess.check_output(command, text=True).splitlines():
        if match := re.fullmatch(r"\w+ (\w+) [tTwW] (.*)", line):
            name = re.sub(r"^(core::ptr::drop_in_place)<.*", r"\1", match[2])
            sizes[name] += int(match[1], 16)
            copies[name] += 1

    print(f"\nCode: {sizes.total() / 1e6:.1f} MB in {copies.total()} functions")
    for name, size in sizes.most_common(ROWS):
        print(f"  {size / 1e3:6.0f} kB in {copies[name]:5} copies  {name}")


if __name__ == "__main__":
    main()
