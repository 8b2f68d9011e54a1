"""What a client knows about one node, and its idle connections to it."""

import math
import ssl
import time
from collections import deque
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from functools import lru_cache
from typing import Any

from ._connection import Connection
from ._endpoint import Endpoint
from ._runtime import Runtime

# A call is overdue once it has had no response for this long. Other nodes are then preferred, and a read is hedged.
OVERDUE_SECONDS = 0.3
IDLE_CONNECTIONS_PER_NODE = 64


class Node:
    """It has no lock, because a fork could copy one while it is held."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        self._endpoint = endpoint = Endpoint(address, tls)
        self._is_retired = False
        self._is_opening_spare = False
        self.idle: deque[Connection] = deque()
        # Since when each exchange has waited for its response, except those of watches. The oldest comes first.
        self.pending: dict[object, float] = {}
        self.name = name = endpoint.url.netloc
        self.host_header = name if name.isascii() else f"{endpoint.host.encode('idna').decode()}:{endpoint.port}"
        self.origin = (endpoint.url.scheme, name)
        self.answered_at = -math.inf
        self.has_answered = False
        # The header Date of the last answer.
        self._date = b""
        self.failed_at = -math.inf
        self.is_failing = False
        self.is_silent = False
        self.certificate_error: ssl.SSLCertVerificationError | None = None

    def __getstate__(self) -> dict[str, Any]:
        """Leaves out what another process cannot use."""
        return {**vars(self), "idle": deque(), "pending": {}}

    def forget_parent(self) -> None:
        """Forgets the exchanges of the parent process, and that the node has answered it, perhaps long ago."""
        self.pending = {}
        self._is_opening_spare = False
        self.answered_at = -math.inf
        self.has_answered = False
        self._date = b""

    def is_overdue(self) -> bool:
        while self.pending:
            # Another thread may change the exchanges at this moment.
            with suppress(RuntimeError, StopIteration):
                return next(iter(self.pending.values())) + OVERDUE_SECONDS <= time.monotonic()
        return False

    def is_quiet(self) -> bool:
        return time.monotonic() >= self.answered_at + OVERDUE_SECONDS

    def clock(self) -> float:
        """Returns the node's time, up to a second ahead. Only if a proxy removes Date is it this machine's time."""
        date = _parse_date(self._date)
        return time.time() if date is None else date + 1 + time.monotonic() - self.answered_at

    def mark_answered(self, date: bytes) -> None:
        self.answered_at = time.monotonic()
        self.has_answered = True
        self._date = date
        self.is_failing = False
        self.is_silent = False

    def mark_failed(self) -> None:
        """Ranks the node behind those that have failed before."""
        self.failed_at = time.monotonic()
        self.is_failing = True

    def mark_silent(self) -> None:
        """Ranks the node last until it answers, even behind those that refuse requests."""
        self.mark_failed()
        self.is_silent = True

    def mark_unanswered(self, error: Exception) -> None:
        self.mark_silent()
        if not isinstance(error, TimeoutError):
            # After a reboot of the node's host, each idle connection would fail a write.
            self.close_idle()

    def take_connection(self) -> Connection:
        while True:
            try:
                connection = self.idle.pop()
            except IndexError:
                return Connection(self._endpoint)
            if connection.is_reusable():
                return connection
            connection.close()

    def open_spare(self, runtime: Runtime) -> None:
        """Opens a connection in the background, unless one is idle or being opened."""
        if not self.idle and not self._is_opening_spare:
            self._is_opening_spare = True
            with suppress(RuntimeError):
                runtime.spawn(self._connect_spare(runtime))

    async def _connect_spare(self, runtime: Runtime) -> None:
        connection = Connection(self._endpoint)
        try:
            with suppress(OSError):
                while not connection.open():
                    await runtime.wait([connection], connection.wake_at() - time.monotonic())
        finally:
            self.keep_idle(connection, connection.is_open)
            self._is_opening_spare = False

    def keep_idle(self, connection: Connection, is_usable: bool) -> None:
        if is_usable and len(self.idle) < IDLE_CONNECTIONS_PER_NODE:
            self.idle.append(connection)
        else:
            connection.close()
        if self._is_retired:
            self.close_idle()

    def close_expired(self) -> None:
        """Closes the connections that have been idle for too long. The oldest come first."""
        # Other threads may take the last connection at any moment.
        with suppress(IndexError):
            while not (oldest := self.idle.popleft()).is_reusable():
                oldest.close()
            self.idle.appendleft(oldest)

    def close_oldest(self) -> None:
        with suppress(IndexError):
            self.idle.popleft().close()

    def close_idle(self) -> None:
        with suppress(IndexError):
            while True:
                self.idle.pop().close()

    def retire(self) -> None:
        """Closes the idle connections, and each of the others when its request has ended."""
        self._is_retired = True
        self.close_idle()


@lru_cache(maxsize=4)
def _parse_date(header: bytes) -> int | None:
    date = parsedate_tz(header.decode("latin-1"))
    return mktime_tz(date) if date else None
