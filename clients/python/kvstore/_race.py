"""The exchanges of one request with one or more nodes. The caller serves all of them."""

import time
from typing import Self

from ._errors import SETTLING_CODES, Error, Unavailable, UnknownOutcome
from ._exchange import Exchange
from ._hooks import Hooks
from ._node import OVERDUE_SECONDS, Node
from ._nodes import Nodes
from ._request import Request
from ._runtime import Runtime


class Race:
    """At the end of its `with` block, it gives up the exchanges that are still under way."""

    def __init__(self, request: Request, timeout: float, nodes: Nodes, hooks: Hooks, runtime: Runtime) -> None:
        self._request = request
        self._timeout = timeout
        self._nodes = nodes
        self._hooks = hooks
        self._runtime = runtime
        # Those that are still under way.
        self.exchanges: list[Exchange] = []
        self.asked: list[Node] = []
        self._last_failure: Error | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        for exchange in self.exchanges:
            # A cancellation, KeyboardInterrupt and the timeouts of web frameworks give up a request too.
            exchange.give_up(is_interrupted=kind is not None and not issubclass(kind, Error))
        self._nodes.limit_idle_connections()

    def failure(self) -> Error:
        return self._last_failure or Unavailable("no node has answered")

    def add(self, node: Node) -> Exchange:
        if self.asked and self._request.repeats:
            self._request.repeats.is_in_doubt = True
        self.asked.append(node)
        exchange = Exchange(node, self._request, self._timeout, self._hooks, self._runtime)
        self.exchanges.append(exchange)
        return exchange

    async def wait(self) -> Exchange | None:
        """Returns the first exchange that succeeds, or None once one has failed or OVERDUE_SECONDS have passed."""
        until = time.monotonic() + OVERDUE_SECONDS
        while True:
            wake_at = until
            connections = []
            for exchange in self.exchanges:
                try:
                    if exchange.advance():
                        self.exchanges.remove(exchange)
                        return exchange
                except Error as error:
                    self.exchanges.remove(exchange)
                    self._note_failure(exchange.node, error)
                    return None
                if (due_at := exchange.wake_at()) < wake_at:
                    wake_at = due_at
                connections.append(exchange.connection)
            now = time.monotonic()
            if now >= until:
                return None
            await self._runtime.wait(connections, wake_at - now)

    def _note_failure(self, node: Node, error: Error) -> None:
        """Raises an error that every node would give. After any other, the remaining exchanges may still succeed."""
        if error.code in SETTLING_CODES:
            raise error
        if isinstance(error, UnknownOutcome) and self._request.repeats:
            error = self._request.repeats.as_retry(error)
        if self.exchanges:
            node.mark_failed()
        self._last_failure = error
