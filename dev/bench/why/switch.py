"""An Ethernet switch for the guests. Its ports are socket pairs, so no frame reaches the host's network."""

import contextlib
import socket
import threading

FRAME_BYTES_MAX = 65536
# Holds several NFS replies of 1 MiB while a guest is not scheduled. Linux's `net.core.wmem_max` can lower it.
QUEUE_BYTES = 8 << 20


class Switch:
    def __init__(self) -> None:
        self._ports: dict[bytes, socket.socket] = {}

    def connect(self, mac: bytes) -> socket.socket:
        """Returns the guest's end of a new port, which replaces any earlier one with that address."""
        port, cable = socket.socketpair(type=socket.SOCK_DGRAM)
        for end in port, cable:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, QUEUE_BYTES)
        self._ports = self._ports | {mac: port}
        threading.Thread(target=self._forward, args=[port], daemon=True).start()
        return cable

    def _forward(self, source: socket.socket) -> None:
        while frame := source.recv(FRAME_BYTES_MAX):
            ports = self._ports
            known = ports.get(frame[:6])
            for port in [known] if known else ports.values():
                if port is not source:
                    # A guest that is off or has a full queue loses the frame.
                    with contextlib.suppress(OSError):
                        port.send(frame, socket.MSG_DONTWAIT)
