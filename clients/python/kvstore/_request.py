"""A request, and what makes it safe to repeat a write."""

import math
import os
from collections.abc import Sequence
from dataclasses import dataclass

from ._errors import Unavailable, UnknownOutcome
from ._node import Node

# A node refuses an X-KV-Until that is over a day ahead. This leaves a minute for the differences between the clocks.
UNTIL_SECONDS_MAX = 24 * 3600 - 60


class Repeats:
    """The attempts of a write with an idempotency key. The nodes apply at most one, and give all the same answer."""

    def __init__(self, own_key: str | None, seconds: float) -> None:
        self._key = os.urandom(16).hex() if own_key is None else own_key
        self._seconds = seconds if own_key is None and seconds < UNTIL_SECONDS_MAX else UNTIL_SECONDS_MAX
        self._until_ms = 0
        # True once an attempt may have been applied without the client's knowledge, or may still be.
        self.is_in_doubt = False

    def header_lines(self, node: Node) -> str:
        """The time limit stays fixed once an attempt is in doubt, so that none can outlast that one's receipt."""
        if not self.is_in_doubt:
            self._until_ms = math.ceil(1000 * (node.clock() + self._seconds))
        return f"Idempotency-Key: {self._key}\r\nX-KV-Until: {self._until_ms}\r\n"

    def as_retry(self, error: UnknownOutcome) -> Unavailable:
        """Returns an error after which the write is sent again. An attempt that is too late is not applied itself."""
        self.is_in_doubt |= error.code != "too_late"
        return Unavailable(str(error), error.code)


@dataclass(slots=True)
class Request:
    target: str
    # A request without a body is a GET.
    body: bytes | None = None
    is_write: bool = False
    # The keys for which a node makes the request wait behind other transactions and conditional writes.
    locked_keys: Sequence[str] = ()
    idempotency_key: str | None = None
    repeats: Repeats | None = None
    # The caller reads the body of the response line by line. Such a request is never overdue.
    is_watch: bool = False

    def encoded(self, node: Node, header_lines: str) -> bytes:
        if self.repeats:
            header_lines += self.repeats.header_lines(node)
        elif self.idempotency_key is not None:
            header_lines += f"Idempotency-Key: {self.idempotency_key}\r\n"
        head = (
            f"{self.target} HTTP/1.1\r\nHost: {node.host_header}\r\n"
            f"Accept: application/json\r\nAccept-Encoding: identity\r\n{header_lines}"
        )
        if self.body is None:
            return f"GET {head}\r\n".encode("latin-1")
        return f"POST {head}Content-Length: {len(self.body)}\r\n\r\n".encode("latin-1") + self.body


PROBE = Request("/ready")
