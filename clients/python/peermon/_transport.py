"""Finds the daemon, and decides which certificates to trust."""

from __future__ import annotations

import os
import re
import socket
import ssl
import stat
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from ._errors import Error

DEFAULT_PORT = 19811
SYSTEM_SOCKET = "/run/peermon/peermon.sock"
PEM_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True)
class Address:
    """A Unix socket if `path` is set, and otherwise a TCP port."""

    path: str | None = None
    host: str = "localhost"
    port: int = DEFAULT_PORT
    is_tls: bool = False

    @staticmethod
    def parse(api: str) -> Address:
        """Parse `http://HOST:PORT`, `https://HOST:PORT` or the path of a socket."""
        url = urlsplit(api)
        if url.scheme not in ("http", "https"):
            return Address(path=api.removeprefix("unix://").removeprefix("unix:"))
        if not url.hostname or url.username or url.path.strip("/") or url.query:
            raise ValueError(f"invalid daemon address; expected {url.scheme}://HOST:PORT")
        return Address(None, url.hostname, url.port or DEFAULT_PORT, url.scheme == "https")

    def authority(self) -> str:
        """Return the value of the `Host` header."""
        if self.path is not None:
            return self.host
        host = f"[{self.host}]" if ":" in self.host else self.host.encode("idna").decode()
        return f"{host}:{self.port}"


class Trust:
    """The certificates of a CA file, or else the system's authorities.

    Like the command line, it accepts a certificate that is itself in the file under any host name.
    """

    def __init__(self, ca_file: str | os.PathLike[str] | None) -> None:
        self.pinned: list[bytes] = []
        if ca_file is not None:
            text = Path(ca_file).read_text(encoding="ascii", errors="replace")
            self.pinned = [ssl.PEM_cert_to_DER_cert(pem) for pem in PEM_CERTIFICATE.findall(text)]
            if not self.pinned:
                raise ValueError(f"{ca_file} has no certificate in PEM format")
        self.verifying = ssl.create_default_context(cadata=b"".join(self.pinned) or None)

        # Whoever connects with this context must look for the peer's certificate in `pinned`.
        self.unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.unverified.check_hostname = False
        self.unverified.verify_mode = ssl.CERT_NONE


def find_daemon() -> str | None:
    """Return the first default socket at which a daemon listens, like the command line.

    The HTTP port is never a default: while the daemon is stopped, any local user can listen on it.
    """
    own = os.geteuid()
    by_hand = os.getenv("XDG_RUNTIME_DIR") or os.getenv("XDG_STATE_HOME") or "~/.local/state"
    owners = {
        SYSTEM_SOCKET: own,
        local_socket(own): own,
        f"{os.path.expanduser(by_hand)}/peermon/peermon.sock": own,
    }
    if (trusted := trusted_user()) is not None:
        owners[local_socket(trusted)] = trusted

    untrusted = None
    for path, owner in owners.items():
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(1)
            if probe.connect_ex(path) != 0:
                continue
        if path == SYSTEM_SOCKET or is_private(Path(path), owner):
            return path
        untrusted = untrusted or path
    if untrusted:
        hint = "set XDG_RUNTIME_DIR to a directory of your own, or set PEERMON_API"
        raise Error(f"another user can replace the socket {untrusted}; {hint}", "unauthorised")
    return None


def local_socket(uid: int) -> str:
    """Return the socket of the daemon that a user has deployed."""
    return f"/var/tmp/peermon-{uid}/peermon.sock"


def trusted_user() -> int | None:
    """Return the ID of the user that `peermon deploy trust` has named."""
    directory = os.getenv("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    file = Path(directory, "peermon/trusted-user")
    try:
        import pwd  # Windows has none.

        name = file.read_text("utf-8-sig").strip()
        return pwd.getpwnam(name).pw_uid if is_private(file, os.geteuid()) else None
    except (ImportError, OSError, KeyError, ValueError):
        return None


def is_private(path: Path, owner: int) -> bool:
    """Return whether only root, this user and `owner` can replace any part of `path`."""
    for form in (path.absolute(), path.resolve()):
        for part in (form, *form.parents):
            file = part.lstat()
            is_open = file.st_mode & (stat.S_IWOTH | stat.S_ISVTX) == stat.S_IWOTH
            if file.st_uid not in (0, os.geteuid(), owner) or (
                stat.S_ISDIR(file.st_mode) and is_open
            ):
                return False
    return True
