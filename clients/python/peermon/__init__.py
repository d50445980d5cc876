"""Client for the peermon cluster monitor.

    import peermon

    client = peermon.Client()
    print(client.best(cpus=4)[0].name)
    for sample in client.watch("cpu.busy", nodes="n[1-8]", count=16):
        print(sample.node, sample.value)

Values are in base units: bytes, seconds, and ratios from 0 to 1. Times are Unix seconds.
"""

from ._client import Client
from ._transport import Error
from ._types import Candidate, History, Node, Notice, Sample, Series, Unanswered

__all__ = [
    "Candidate",
    "Client",
    "Error",
    "History",
    "Node",
    "Notice",
    "Sample",
    "Series",
    "Unanswered",
]
