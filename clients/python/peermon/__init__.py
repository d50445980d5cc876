"""Client for the peermon cluster monitor.

    import peermon

    client = peermon.Client()
    print(client.best(cpus=4)[0].name)
    for sample in client.watch("cpu.busy", nodes="n[1-8]", count=16):
        print(sample.node, sample.value)

Values are in base units: bytes, seconds, and ratios from 0 to 1. Results have times in Unix seconds.
"""

from ._client import AsyncClient, Client
from ._errors import Error, PushError
from ._frames import to_frame
from ._types import (
    Alert,
    Candidate,
    Claim,
    Gpu,
    History,
    Job,
    JobReport,
    Listing,
    Node,
    Notice,
    Point,
    QueryResult,
    Registration,
    Sample,
    Series,
    Service,
    ServiceEvent,
    Silence,
    Unanswered,
)

__all__ = [
    "Alert",
    "AsyncClient",
    "Candidate",
    "Claim",
    "Client",
    "Error",
    "Gpu",
    "History",
    "Job",
    "JobReport",
    "Listing",
    "Node",
    "Notice",
    "Point",
    "PushError",
    "QueryResult",
    "Registration",
    "Sample",
    "Series",
    "Service",
    "ServiceEvent",
    "Silence",
    "Unanswered",
    "to_frame",
]
