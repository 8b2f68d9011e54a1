"""What `Client` and `AsyncClient` have in common: their options, and the methods that never wait."""

import copy
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import ClassVar, Self

from ._cluster import Cluster
from ._hooks import Attempt, Headers, Hooks, Token
from ._nodes import Nodes
from ._request import Request
from ._response import Response
from ._runtime import Runtime
from ._yields import Yields


class BaseClient:
    _runtime: ClassVar[Runtime]

    def __init__(
        self,
        nodes: Sequence[str],
        token: Token | None = None,
        consistency: str = "quorum",
        timeout: float = 10,
        retry_for: float = 30,
        tls: ssl.SSLContext | None = None,
        receipts: bool = True,
        *,
        headers: Headers | None = None,
        on_attempt: Callable[[Attempt], object] | None = None,
    ) -> None:
        """Talks to one of `nodes` at a time, each given as host:port or as a URL.

        `timeout` is the seconds to wait for one node, and `retry_for` those after which no further attempt begins.
        `tls` is the context for https:// URLs, such as ssl.create_default_context(cafile="ca.pem").

        Increments, transactions and conditional writes get a random idempotency key, so that they can be repeated. With
        `receipts=False` they cost less, but raise UnknownOutcome if their answer is lost. A write with an
        `idempotency_key` of your own takes effect once even if you call it again within a day.

        `token` and `headers` may be functions, which are called before each attempt. `on_attempt` is called after it.
        """
        self._cluster = Cluster(Nodes(nodes, tls), Hooks(token, headers, on_attempt), self._runtime)
        self._yields = Yields()
        self._consistency = consistency
        self._timeout = timeout
        self._retry_for = retry_for
        self._receipts = receipts
        self._skips_queues = False

    def with_options(
        self,
        *,
        consistency: str | None = None,
        timeout: float | None = None,
        retry_for: float | None = None,
        receipts: bool | None = None,
    ) -> Self:
        """Returns a client with other options. It shares the nodes and connections, so closing either closes both."""
        if timeout is not None and timeout <= 0:
            raise ValueError("timeout must be above zero")
        client = copy.copy(self)
        client._consistency = self._consistency if consistency is None else consistency
        client._timeout = self._timeout if timeout is None else timeout
        client._retry_for = self._retry_for if retry_for is None else retry_for
        client._receipts = self._receipts if receipts is None else receipts
        return client

    def set_nodes(self, nodes: Sequence[str]) -> None:
        """Replaces the nodes. A call uses the new ones from its next attempt, and a watch when it reconnects."""
        self._cluster.nodes.replace(nodes)

    def _send(self, request: Request) -> Awaitable[Response]:
        return self._cluster.send(request, self._timeout, self._retry_for, self._skips_queues)

    def _at_least_quorum(self) -> str:
        return "all" if self._consistency == "all" else "quorum"
