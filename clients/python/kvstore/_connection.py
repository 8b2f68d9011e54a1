"""A connection whose steps never block. A runtime waits between them."""

import errno
import math
import os
import select
import selectors
import socket
import ssl
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any
from weakref import WeakSet

from ._endpoint import Endpoint, Lookup
from ._errors import is_callers_timeout, timed_out
from ._response import Reader

# An address has this long to accept a connection, and the TLS handshake as long again.
CONNECT_SECONDS = 3.0
# If an address of a name has not accepted a connection after this time, the next is tried too.
NEXT_ADDRESS_SECONDS = 0.25
# Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
IDLE_SECONDS = 50.0
# The pauses between two looks at a lookup grow with its age, within these bounds.
LOOKUP_PAUSE_SECONDS_MIN = 0.001
LOOKUP_PAUSE_SECONDS_MAX = 0.05
RECEIVE_BYTES = 64 * 1024
# The system call poll takes its timeout as 31 bits of milliseconds.
WAIT_SECONDS_MAX = 2_000_000

WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class Connection:
    """One caller uses it at a time, and only in the process that made it."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._pid = os.getpid()
        self._lookup: Lookup | None = None
        # The addresses of the host that have not been tried, or None until the lookup has ended.
        self._addresses: list[Any] | None = None
        # One socket for each address that is being tried, and then only the one that has connected.
        self.sockets: list[socket.socket] = []
        # The next step waits for this event on any of the sockets.
        self.event = EVENT_WRITE
        # This waits for input on the socket that has connected, where the system has poll.
        self._poller: select.poll | None = None
        self._is_connected = False
        self.is_open = False
        self._owes_session = endpoint.has_tls
        # When the last address was tried, the handshake began, or a request was sent.
        self._active_at = time.monotonic()
        self.reader = Reader()
        self._has_prefetched = False
        self._prefetch_error: OSError | None = None
        # An event loop must let go of a socket before it is closed.
        self.before_close: Callable[[], None] | None = None

    def wake_at(self) -> float:
        """Returns when the next step is due even without an event."""
        if self.is_open:
            return math.inf
        if self._lookup and self._addresses is None:
            now = time.monotonic()
            return now + min(max((now - self._lookup.began_at) / 4, LOOKUP_PAUSE_SECONDS_MIN), LOOKUP_PAUSE_SECONDS_MAX)
        return self._active_at + (NEXT_ADDRESS_SECONDS if self._addresses else CONNECT_SECONDS)

    def open(self) -> bool:
        """Goes on connecting, and returns whether a request can be sent."""
        if self._addresses is None:
            self._lookup = self._lookup or self._endpoint.look_up()
            found = self._lookup.result
            if found is None:
                return False
            if isinstance(found, Exception):
                raise found
            self._addresses = list(found)
        if not self._is_connected:
            self._connect(self._addresses)
        if self._is_connected:
            try:
                if isinstance(self.sockets[0], ssl.SSLSocket):
                    self.sockets[0].do_handshake()
                self.is_open, self.event = True, EVENT_READ
            except WOULD_BLOCK as blocked:
                self._wait_after(blocked, EVENT_READ)
        if not self.is_open and not self._addresses and time.monotonic() >= self.wake_at():
            raise timed_out()
        return self.is_open

    def _connect(self, addresses: list[Any]) -> None:
        code = 0
        for tcp in list(self.sockets):
            if poll([(tcp, EVENT_WRITE)], 0):
                self.sockets.remove(tcp)
                code = tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if code == 0:
                    self._adopt(tcp)
                    return
                tcp.close()
        while addresses and (code or not self.sockets or time.monotonic() >= self.wake_at()):
            family, _, _, _, address = addresses.pop(0)
            code = self._try_address(family, address)
        if not self.sockets:
            raise OSError(code, os.strerror(code))

    def _try_address(self, family: int, address: Any) -> int:
        """Begins to connect, and returns the number of the error if that fails at once."""
        try:
            tcp = socket.socket(family)
        except OSError as error:
            if error.errno is None:
                raise
            return error.errno
        _sockets.add(tcp)
        tcp.setblocking(False)
        code = tcp.connect_ex(address)
        if code not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            tcp.close()
            return code
        self.sockets.append(tcp)
        self._active_at = time.monotonic()
        return 0

    def _adopt(self, tcp: socket.socket) -> None:
        self.close()
        self._addresses = []
        self.sockets = [tcp]
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._endpoint.has_tls:
            self.sockets = [self._endpoint.wrap(tcp)]
            _sockets.add(self.sockets[0])
        if hasattr(select, "poll"):
            self._poller = select.poll()
            self._poller.register(self.sockets[0], select.POLLIN)
        self._is_connected = True
        self._active_at = time.monotonic()

    def _wait_after(self, blocked: OSError, event: int) -> None:
        """Notes what a step that would block waits for. That is `event`, unless TLS needs another."""
        if isinstance(blocked, ssl.SSLError):
            event = EVENT_READ if isinstance(blocked, ssl.SSLWantReadError) else EVENT_WRITE
        self.event = event

    def send(self, data: bytes | memoryview) -> bytes | memoryview:
        """Sends what fits into the socket's buffer, and returns the rest."""
        self._active_at = time.monotonic()
        try:
            count = self.sockets[0].send(data)
        except WOULD_BLOCK as blocked:
            self._wait_after(blocked, EVENT_WRITE)
            return data
        if count < len(data):
            self.event = EVENT_WRITE
            return memoryview(data)[count:]
        self.event = EVENT_READ
        return b""

    def receive(self) -> bool:
        """Passes what has arrived to the reader, and returns whether there was anything."""
        if self._prefetch_error:
            raise self._prefetch_error
        if self._has_prefetched:
            self._has_prefetched = False
            return True
        sock = self.sockets[0]
        try:
            data = sock.recv(RECEIVE_BYTES)
        except WOULD_BLOCK as blocked:
            self._wait_after(blocked, EVENT_READ)
            return False
        self.event = EVENT_READ
        if self._owes_session and isinstance(sock, ssl.SSLSocket):
            self._owes_session = False
            self._endpoint.session = sock.session
        self.reader.feed(data)
        return True

    def prefetch(self) -> None:
        """Does the work of the next `receive`, which then only reports the result."""
        try:
            self._has_prefetched = self.receive()
        except OSError as error:
            self._prefetch_error = error

    def block(self, seconds: float) -> bool:
        """Waits for `event`, and returns whether it has come in time."""
        if self._poller and self.event == EVENT_READ and 0 <= seconds <= WAIT_SECONDS_MAX:
            return bool(self._poller.poll(seconds * 1000))
        return poll([(sock, self.event) for sock in self.sockets], seconds)

    def is_inherited(self) -> bool:
        # A server that forks in C, as uWSGI does, may not run the hooks of os.register_at_fork.
        return self._pid != os.getpid()

    def is_reusable(self) -> bool:
        if self.is_inherited() or self.reader.has_surplus or time.monotonic() > self._active_at + IDLE_SECONDS:
            return False
        # The node may have closed the connection. A write sent there would have an unknown outcome.
        try:
            return not (self.block(0) and self.receive())
        except OSError as error:
            if is_callers_timeout(error):
                raise
            return False

    def interrupt(self) -> None:
        """Wakes the caller that reads from the connection."""
        if not self.is_inherited():
            sock = self.sockets[0]
            with suppress(OSError):
                if isinstance(sock, ssl.SSLSocket):
                    # Its own shutdown would take the state of TLS away from that caller's thread.
                    super(ssl.SSLSocket, sock).shutdown(socket.SHUT_RDWR)
                else:
                    sock.shutdown(socket.SHUT_RDWR)

    def reset(self) -> None:
        """Closes the connection and discards unsent bytes, which the kernel would deliver when a partition ends."""
        for sock in self.sockets:
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def close(self) -> None:
        # A child shares the kernel's part of the event loop with its parent, and must leave that alone.
        if self.before_close and not self.is_inherited():
            self.before_close()
        for sock in self.sockets:
            sock.close()


def poll(awaited: Sequence[tuple[socket.socket, int]], seconds: float) -> bool:
    """Blocks until the first of the events, and returns whether one has come in time."""
    if not 0 <= seconds <= WAIT_SECONDS_MAX:
        seconds = 0 if seconds < 0 else WAIT_SECONDS_MAX
    # For a single wait, poll needs fewer system calls than epoll. Windows and eventlet lack it.
    if hasattr(select, "poll"):
        poller = select.poll()
        for sock, event in awaited:
            poller.register(sock, select.POLLIN if event == EVENT_READ else select.POLLOUT)
        return bool(poller.poll(seconds * 1000))
    with selectors.DefaultSelector() as selector:
        for sock, event in awaited:
            selector.register(sock, event)
        return bool(selector.select(seconds))


_sockets: WeakSet[socket.socket] = WeakSet()


def _close_inherited_sockets() -> None:
    """Closes a child's copies of the sockets, which would keep a connection open after its parent has reset it."""
    for inherited in list(_sockets):
        # socket.close would wait for the responses of threads that do not exist in the child.
        with suppress(OSError):
            os.close(inherited.detach())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_sockets)
