"""Runs the host's shell scripts inside a guest. Each request and reply is one line of JSON.

Unlike ssh, this starts no login session and takes little CPU time, so the daemon has less to see of the benchmark.
"""

import json
import os
import subprocess
import time
from pathlib import Path


def main() -> None:
    [port] = Path("/dev").glob("vport*")
    # A port can be opened only once.
    channel = os.open(port, os.O_RDWR)
    with open(channel) as requests, open(os.dup(channel), "w", buffering=1) as replies:
        print("{}", file=replies)
        for line in requests:
            request = json.loads(line)
            print(json.dumps(execute(request["script"], request["user"])), file=replies)


def execute(script: str, user: str) -> dict[str, object]:
    home = "/root" if user == "root" else f"/people/{user}"
    environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": home, "USER": user, "TZ": "UTC", "LANG": "C.UTF-8"}
    began = time.monotonic()
    result = subprocess.run(
        ["/bin/sh", "-ec", script],
        check=False,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        cwd=home,
        env=environment,
        user=user,
        group=user,
        extra_groups=[],
    )
    seconds = time.monotonic() - began
    return {"status": result.returncode, "output": result.stdout, "errors": result.stderr, "seconds": seconds}


if __name__ == "__main__":
    main()
