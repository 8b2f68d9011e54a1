"""What the connections to one node share: its address, the lookup of its name, and its session of TLS."""

import os
import socket
import ssl
import threading
import time
from contextlib import suppress
from functools import cache
from ipaddress import ip_address
from typing import Any
from urllib.parse import SplitResult, urlsplit


class Lookup:
    """Finds the addresses of a host. A resolver takes no timeout, so a name is looked up in a thread."""

    def __init__(self, host: str, port: int) -> None:
        self.began_at = time.monotonic()
        self.pid = os.getpid()
        self.result: list[Any] | Exception | None = None
        if _is_name(host):
            # No thread can start while the interpreter exits.
            with suppress(RuntimeError):
                threading.Thread(target=self._run, args=(host, port), daemon=True).start()
                return
        self.result = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)

    def _run(self, host: str, port: int) -> None:
        try:
            self.result = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except Exception as error:  # noqa: BLE001, because the callers raise it.
            self.result = error


class Endpoint:
    def __init__(self, address: str, context: ssl.SSLContext | None) -> None:
        self.url = parse_address(address)
        self.has_tls = self.url.scheme == "https"
        if context is not None and not self.has_tls:
            raise ValueError(f"tls needs https:// URLs, but got {address}")
        self.host = self.url.hostname or ""
        self.port = self.url.port or (443 if self.has_tls else 80)
        self._context = context
        # The next connection resumes this.
        self.session: ssl.SSLSession | None = None
        self._lookup: Lookup | None = None

    def __getstate__(self) -> dict[str, Any]:
        """Leaves out what another process cannot use."""
        return {**vars(self), "session": None, "_lookup": None}

    def look_up(self) -> Lookup:
        """Joins the lookup that is under way, so that a resolver that hangs holds only one thread."""
        lookup = self._lookup
        if lookup is None or lookup.result is not None or lookup.pid != os.getpid():
            lookup = self._lookup = Lookup(self.host, self.port)
        return lookup

    def wrap(self, tcp: socket.socket) -> ssl.SSLSocket:
        context = self._context or _default_context()
        return context.wrap_socket(tcp, server_hostname=self.host, do_handshake_on_connect=False, session=self.session)


@cache
def _default_context() -> ssl.SSLContext:
    return ssl.create_default_context()


def _is_name(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return True
    return False


def parse_address(address: str) -> SplitResult:
    """Parses the address of a node. To ignore a part of it could send writes to another store."""
    if "@" in address:
        raise ValueError("the URL of a node cannot have a user or a password; pass a token instead")
    url = urlsplit(address if "://" in address else f"http://{address}")
    if url.scheme not in ("http", "https"):
        raise ValueError(f"the scheme of {address} must be http or https")
    if url.path not in ("", "/") or url.query or url.fragment:
        raise ValueError(f"the URL of a node cannot have a path, a query or a fragment, but got {address}")
    with suppress(ValueError):
        if url.hostname and url.port != 0:
            return url
    raise ValueError(f"{address!r} has no valid host and port")
