"""The nodes of a client, in the order in which it prefers them."""

import math
import random
import ssl
from collections.abc import Sequence

from ._errors import Unavailable
from ._node import Node

# A client keeps this many idle connections to all its nodes together.
IDLE_CONNECTIONS_MAX = 128


class Nodes:
    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self.all: list[Node] = []
        self._preferred: Node | None = None
        self.replace(addresses)

    def replace(self, addresses: Sequence[str]) -> None:
        """The nodes that stay keep their connections and their health."""
        if isinstance(addresses, str) or not addresses:
            raise ValueError('nodes must be a list such as ["localhost:8081"]')
        previous = {node.origin: node for node in self.all}
        created = [Node(address, self._tls) for address in addresses]
        nodes = [previous.pop(node.origin, node) for node in created]
        random.shuffle(nodes)
        self.all = nodes
        if self._preferred not in nodes:
            self._preferred = nodes[0]
        for removed in previous.values():
            removed.retire()

    def best(self) -> Node:
        node = self._preferred
        # No rank is better than this one. Most calls end here, and save the ranking.
        if node and node.failed_at == -math.inf and node.has_answered and not (node.is_silent or node.is_overdue()):
            return node
        return min(self.all, key=self._rank)

    def ranked(self) -> list[Node]:
        return sorted(self.all, key=self._rank)

    def _rank(self, node: Node) -> tuple[float, ...]:
        return node.is_silent, node.is_overdue(), node.failed_at, not node.has_answered, node is not self._preferred

    def is_answering(self, node: Node) -> bool:
        """Says whether a node can be given a write without a probe.

        While any call is overdue, only a recent answer counts: that call may wait for this node, even at another one.
        """
        if node.is_silent or not node.has_answered:
            return False
        return not (node.is_quiet() and any(map(Node.is_overdue, self.all)))

    def prefer(self, node: Node) -> None:
        node.failed_at = -math.inf
        # The nodes may have been replaced while this one was probed.
        if node in self.all:
            self._preferred = node

    def limit_idle_connections(self) -> None:
        for _ in range(sum(len(node.idle) for node in self.all) - IDLE_CONNECTIONS_MAX):
            min(self.all, key=lambda node: (not node.idle, node.answered_at)).close_oldest()

    def check_certificates(self) -> None:
        """Gives up if a certificate is untrusted, unless another node is still untried or has answered before."""
        if all(node.certificate_error or (node.is_silent and not node.has_answered) for node in self.all):
            for node in self.all:
                if error := node.certificate_error:
                    raise Unavailable(f"cannot connect to {node.name}: {error}") from error
