"""Follows the changes of some keys across connections and nodes."""

import json
import math
import time
from collections.abc import Callable

from ._arguments import Duration, Json, Key, as_duration, as_optional_key, as_target
from ._base import BaseClient
from ._cluster import LONGEST_PAUSE_SECONDS
from ._errors import Unavailable, is_callers_timeout, timed_out
from ._exchange import Exchange
from ._hooks import log
from ._request import Request

# A watch asks for a line every second, so a silence of this length means that its connection is broken.
HEARTBEAT_SILENCE_SECONDS = 4.0


class Watch:
    """Yields the lines of a watch (docs/watch.md) until the client is closed, and resumes it after a failure.

    The line {"state": "begin"} may come at any time. The whole state follows it, and replaces what came before.
    `on_break` is called before the watch goes back to its last token. The logger "kvstore" gets the reason.
    """

    def __init__(
        self,
        client: BaseClient,
        prefix: Key | None,
        after: str | None = None,
        failover: Duration | None = None,
        on_break: Callable[[], None] = lambda: None,
    ) -> None:
        self.query = {"prefix": as_optional_key(prefix), "after": after, "failover": as_duration(failover)}
        # The watch ends at this time.
        self.deadline = math.inf
        self._cluster = client._cluster
        self._timeout = client._timeout
        self._on_break = on_break
        self._stream: _Stream | None = None
        self._failing_since: float | None = None
        self._reported: set[str] = set()
        self._cluster.ongoing.add(self)

    def end(self) -> None:
        """Any thread may call this."""
        self.deadline = -math.inf
        if stream := self._stream:
            stream.exchange.connection.interrupt()

    def close(self) -> None:
        self._cluster.ongoing.discard(self)
        self._disconnect()

    def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.exchange.connection.close()

    def _is_wanted(self) -> bool:
        return time.monotonic() < self.deadline

    async def next_items(self) -> list[Json] | None:
        """Returns one line at a time, so that none follows the closing of the client."""
        while self._is_wanted():
            try:
                stream = self._stream or await self._connect()
                if (line := await self._next_line(stream)) is not None:
                    self._reported.clear()
                    self.query["after"] = line.get("next", self.query["after"])
                    return [line]
            except Unavailable as error:
                self._disconnect()
                if self._is_wanted():
                    await self._pause_after(error)
            except BaseException:
                self._disconnect()
                raise
        return None

    async def _connect(self) -> "_Stream":
        cluster = self._cluster
        if cluster.must_rebalance():
            await cluster.rebalance(self._timeout)
        request = Request(as_target("/watch", {**self.query, "heartbeat": "1s"}), is_watch=True)
        self._failing_since = self._failing_since or time.monotonic()
        node = await cluster.probe_silent_nodes(HEARTBEAT_SILENCE_SECONDS, self._failing_since)
        self._stream = _Stream(await cluster.read(node, request, HEARTBEAT_SILENCE_SECONDS, is_wanted=self._is_wanted))
        self._failing_since = None
        return self._stream

    async def _next_line(self, stream: "_Stream") -> Json | None:
        """Returns None if the watch has ended, and raises Unavailable if only its connection has."""
        node, connection = stream.exchange.node, stream.exchange.connection
        silent_at = time.monotonic() + HEARTBEAT_SILENCE_SECONDS
        try:
            while self._is_wanted():
                line = stream.take_line()
                if connection.is_inherited() or (line is None and stream.exchange.response.is_complete):
                    node.mark_failed()
                    raise Unavailable(f"the stream from {node.name} has ended")
                if line is not None and "error" in line:
                    node.mark_failed()
                    raise Unavailable(f"{node.name}: {line.get('message')}", line["error"])
                if line is not None:
                    return line
                await self._cluster.runtime.wait([connection], min(silent_at, self.deadline) - time.monotonic())
                if connection.receive():
                    silent_at = time.monotonic() + HEARTBEAT_SILENCE_SECONDS
                elif time.monotonic() >= silent_at:
                    raise timed_out()
        except OSError as error:
            if is_callers_timeout(error):
                raise
            if self._is_wanted():
                node.mark_unanswered(error)
                raise Unavailable(f"no answer from {node.name}: {error}") from error
        return None

    async def _pause_after(self, error: Unavailable) -> None:
        self._cluster.nodes.check_certificates()
        if str(error) not in self._reported:
            self._reported.add(str(error))
            log.warning("the watch of %r tries again: %s", self.query.get("key", self.query["prefix"]), error)
        self._on_break()
        await self._cluster.runtime.sleep(self._cluster.pause_after(error, LONGEST_PAUSE_SECONDS))


class _Stream:
    """The lines of one response."""

    def __init__(self, exchange: Exchange) -> None:
        self.exchange = exchange
        self._unread = bytearray()

    def take_line(self) -> Json | None:
        """Returns the next line if all of it has arrived."""
        response = self.exchange.response
        self._unread += response.body()
        response.chunks.clear()
        end = self._unread.find(b"\n") + 1
        if not end:
            return None
        line: Json = json.loads(self._unread[:end])
        del self._unread[:end]
        return line
