"""Checks peermon's reflector with Scapy's STAMP packets, then acts as a stateless reflector."""

import socket
import time

from scapy.contrib.stamp import STAMPSessionReflectorTestUnauthenticated as Reply
from scapy.contrib.stamp import STAMPSessionSenderTestUnauthenticated as Request
from scapy.layers.inet import UDP


def now():
    return time.time() + 2208988800


def decode(kind, data):
    return kind(data, _parent=UDP(len=8 + len(data)))


udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 862))
udp.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 200)
udp.settimeout(60)

for count in range(3):
    sent = now()
    udp.sendto(b"too short for a reply", ("10.77.0.1", 19813))
    udp.sendto(bytes(Request(seq=70 + count, ssid=9, ts=sent)), ("10.77.0.1", 19813))
    reply = decode(Reply, udp.recv(2000))
    assert (reply.seq, reply.seq_sender, reply.ssid) == (count, 70 + count, 9)
    assert reply.ttl_sender == 199
    assert abs(float(reply.ts_sender) - sent) < 0.001
    assert sent - 0.001 < reply.ts_rx <= reply.ts < now() + 0.001
print("ready")

while True:
    data, sender = udp.recvfrom(2000)
    arrival, request = now(), decode(Request, data)
    assert abs(float(request.ts) - arrival) < 10 and request.err_estimate.multiplier > 0
    reply = Reply(
        seq=request.seq,
        ssid=request.ssid,
        ts_rx=arrival,
        ts=now(),
        seq_sender=request.seq,
        ts_sender=request.ts,
        ttl_sender=254,
    )
    udp.sendto(bytes(reply), sender)
