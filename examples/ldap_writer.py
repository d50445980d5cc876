#!/usr/bin/env python3
"""Publishes the latest value of each series to an LDAP directory.

Usage: ldap_writer.py BASE [LDAPMODIFY OPTION...]

Run it as the `command` of an `[[export]]`; see docs/guides/outputs.md. Each series becomes the entry
`cn=METRIC,ou=NODE,BASE`, with its value in `description`. Only the core schema is needed.
"""

from __future__ import annotations

import base64
import json
import subprocess
import sys


def main() -> int:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    base, ldapmodify = sys.argv[1], ["ldapmodify", *sys.argv[2:]]

    # The points of a series arrive oldest first.
    latest: dict[tuple[str, str], float] = {}
    for sample in map(json.loads, sys.stdin):
        if sample["type"] == "sample" and sample["value"] is not None:
            labels = "".join(f" {key}={value}" for key, value in sorted(sample["labels"].items()))
            latest[sample["node"], sample["metric"] + labels] = sample["value"]

    additions, changes = [], []
    for node in {node for node, _ in latest}:
        dn = line("dn", f"ou={escape(node)},{base}")
        additions.append(f"{dn}objectClass: organizationalUnit\n{line('ou', node)}")
    for (node, series), value in latest.items():
        dn = line("dn", f"cn={escape(series)},ou={escape(node)},{base}")
        additions.append(f"{dn}objectClass: device\n{line('cn', series)}")
        changes.append(f"{dn}changetype: modify\nreplace: description\ndescription: {value}\n")

    # Most entries exist already. If adding one fails for another reason, so does changing it.
    add = [*ldapmodify, "-a", "-c"]
    subprocess.run(add, input="\n".join(additions), text=True, capture_output=True)
    return subprocess.run(ldapmodify, input="\n".join(changes), text=True).returncode


def line(attribute: str, value: str) -> str:
    """Returns a line of LDIF. Base64 allows any character in the value."""
    return f"{attribute}:: {base64.b64encode(value.encode()).decode()}\n"


def escape(value: str) -> str:
    """Escapes a value for use in a distinguished name."""
    return "".join(f"\\{byte:02x}" for byte in value.encode())


if __name__ == "__main__":
    sys.exit(main())
