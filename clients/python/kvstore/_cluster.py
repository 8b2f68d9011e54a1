"""The rules of failover: which node gets an attempt, and whether and when to try again."""

import os
import random
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from ._budget import Budget
from ._errors import Error, Unavailable
from ._exchange import Exchange
from ._hooks import Hooks
from ._node import OVERDUE_SECONDS, Node
from ._nodes import Nodes
from ._queues import Patience, Turn
from ._race import Race
from ._request import PROBE, Request
from ._response import Response
from ._runtime import Runtime

# A hedge sends a call to a further node. A client saves up to this many, and earns them by its calls and with time.
HEDGE_BURST = 100
CALLS_PER_HEDGE = 50
HEDGES_PER_SECOND = 1
FIRST_PAUSE_SECONDS = 0.02
LONGEST_PAUSE_SECONDS = 1.0
# A client may have this many failed retries at once, and then RETRIES_PER_SECOND.
RETRY_BURST = 100
RETRIES_PER_SECOND = 10
# The retries of unavailable keys leave this much of the budget, so that they do not hold up the calls for other keys.
RESERVED_RETRIES = 50
# This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
REBALANCE_SECONDS = 10.0
# A client moves only to a node that says within this time that it is ready.
PROBE_SECONDS = 0.5
# While all other nodes fail, a silent one is asked this often whether it is ready.
PROBE_INTERVAL_SECONDS = 2.0
# A silent node has up to this long to answer, because it may be distant and the only one that is left.
SILENT_PROBE_SECONDS = 2.0


class Ongoing(Protocol):
    """A watch or a lease, which ends when its client is closed."""

    def end(self) -> None: ...


class Cluster:
    def __init__(self, nodes: Nodes, hooks: Hooks, runtime: Runtime) -> None:
        self.nodes = nodes
        self.runtime = runtime
        self.ongoing: set[Ongoing] = set()
        self.times_closed = 0
        self._hooks = hooks
        self._retries = Budget(RETRY_BURST, RETRIES_PER_SECOND)
        self._hedges = Budget(HEDGE_BURST, HEDGES_PER_SECOND)
        self._patience = Patience()
        self._rebalanced_at = time.monotonic()
        self._rebalanced_in_pid = os.getpid()

    def __getstate__(self) -> dict[str, object]:
        """Leases and watches stay in their process."""
        return {**vars(self), "ongoing": set()}

    def close(self) -> None:
        self.times_closed += 1
        for work in list(self.ongoing):
            work.end()
        for node in self.nodes.all:
            node.close_idle()

    async def send(self, request: Request, timeout: float, retry_for: float, skips_queues: bool) -> Response:
        """Sends a request until it succeeds, or until repeating it would be useless or unsafe."""
        called_at = started_at = time.monotonic()
        times_closed = self.times_closed
        self._hedges.add(1 / CALLS_PER_HEDGE)
        attempt: Callable[[Request, float, float], Awaitable[Response]] = self._attempt
        if (request.locked_keys or self.runtime.calls_max) and not skips_queues:
            attempt = partial(self._attempt_in_turn, max(retry_for, timeout))
        try:
            if self.must_rebalance():
                await self.rebalance(timeout)
                started_at = time.monotonic()
            try:
                return await attempt(request, timeout, started_at)
            except Unavailable as error:
                failure = error
            backoff = FIRST_PAUSE_SECONDS
            while await self._pause(failure, backoff, started_at + retry_for, times_closed):
                backoff = min(2 * backoff, LONGEST_PAUSE_SECONDS)
                # Each retry takes a token, and gives it back unless it finds the node unavailable.
                if self._retries.take(RESERVED_RETRIES if failure.code in ("damaged", "unavailable") else 0):
                    try:
                        response = await attempt(request, timeout, started_at)
                    except Unavailable as error:
                        failure = error
                    except Error:
                        self._retries.add(1)
                        raise
                    else:
                        self._retries.add(1)
                        return response
            raise failure
        except Error:
            raise
        except BaseException:
            # The timeouts of asyncio, of gevent and of signal handlers raise their exceptions inside the call.
            self._patience.record_interruption(called_at)
            raise

    async def _pause(self, failure: Unavailable, backoff: float, deadline: float, times_closed: int) -> bool:
        """Waits before a retry, and returns whether there is to be one."""
        self.nodes.check_certificates()
        pause = self.pause_after(failure, backoff)
        if time.monotonic() + pause > deadline or self.times_closed != times_closed:
            return False
        await self.runtime.sleep(pause)
        return self.times_closed == times_closed

    def pause_after(self, failure: Unavailable, backoff: float) -> float:
        """Retry-After counts from the last failure of the next node, so one that has not refused is tried at once."""
        retry_at = self.nodes.best().failed_at + failure.retry_after
        # The random part keeps clients that have failed together from coming back together.
        return max(0, retry_at - time.monotonic()) + random.uniform(0, backoff)

    async def _attempt_in_turn(self, seconds: float, request: Request, timeout: float, started_at: float) -> Response:
        deadline = started_at + seconds
        while True:
            queued_at = time.monotonic()
            turn = Turn(request, self, self.runtime)
            try:
                await turn.wait(deadline)
                delay = self._patience.delay(started_at, queued_at)
                if delay == 0:
                    return await self._attempt(request, timeout, started_at, turn)
            finally:
                turn.end()
            await self.runtime.sleep(min(delay, max(0, deadline - time.monotonic())))

    async def _attempt(self, request: Request, timeout: float, started_at: float, turn: Turn | None = None) -> Response:
        node = self.nodes.best()
        if node.is_failing or node.is_overdue():
            node = await self.probe_silent_nodes(timeout, started_at)
        if request.is_write:
            return (await self._write(node, request, timeout, turn)).response
        return (await self.read(node, request, timeout, turn)).response

    def _race(self, request: Request, timeout: float) -> Race:
        return Race(request, timeout, self.nodes, self._hooks, self.runtime)

    async def read(
        self,
        node: Node,
        request: Request,
        timeout: float,
        turn: Turn | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> Exchange:
        """Sends a read to a node. While no answer comes, it asks the others too, as far as the budget allows."""
        with self._race(request, timeout) as race:
            race.add(node)
            while not (winner := await race.wait()):
                if not is_wanted():
                    raise race.failure()
                if turn and node.is_quiet() and self._has_alternative_to(node):
                    # The next calls can go to another node.
                    turn.end()
                # After the refusal of a proxy, there is no retry in which another node could answer.
                if race.exchanges or not (race.failure().code or isinstance(race.failure(), Unavailable)):
                    self._hedge(race)
                if not race.exchanges:
                    raise race.failure()
            return winner

    def _has_alternative_to(self, node: Node) -> bool:
        return any(not (other.is_silent or other.is_overdue()) for other in self.nodes.all if other is not node)

    def _hedge(self, race: Race) -> None:
        """Asks one more node, if all that were asked are overdue and the budget allows it."""
        untried = [node for node in self.nodes.ranked() if node not in race.asked]
        if untried and all(exchange.is_overdue() for exchange in race.exchanges) and self._hedges.take():
            race.add(untried[0])

    async def _write(
        self, node: Node, request: Request, timeout: float, turn: Turn | None, may_move: bool = True
    ) -> Exchange:
        """Sends a write to this node, or to another that answers. If connecting is overdue, it chooses once more."""
        if not self.nodes.is_answering(node):
            node = await self._find_answering(timeout, needs_clock=request.repeats is not None)
        with self._race(request, timeout) as race:
            exchange = race.add(node)
            while not (winner := await race.wait()):
                if not race.exchanges:
                    raise race.failure()
                if len(self.nodes.all) == 1:
                    continue
                if may_move and not exchange.was_sent:
                    break
                if turn and node.is_quiet() and self._has_alternative_to(node):
                    # The next writes of the key can go to another node.
                    turn.end()
                if request.repeats and await self._all_ignore_probes(race, timeout):
                    self._hedge(race)
            else:
                return winner
        return await self._write(self.nodes.best(), request, timeout, turn, may_move=False)

    async def _all_ignore_probes(self, writes: Race, timeout: float) -> bool:
        """A second attempt competes with the first for its keys, so a node that is only slow keeps the write."""
        for node in [exchange.node for exchange in writes.exchanges]:
            if node.is_quiet() and not node.is_silent:
                with self._race(PROBE, timeout) as race:
                    race.add(node)
                    await race.wait()
            if not node.is_quiet():
                return False
        return True

    async def _find_answering(self, timeout: float, needs_clock: bool) -> Node:
        """Probes one node after the other, unless there is no choice."""
        untried = self.nodes.ranked()
        if len(untried) == 1 and (untried[0].has_answered or not needs_clock):
            return untried[0]
        with self._race(PROBE, timeout) as race:
            while untried or race.exchanges:
                if untried:
                    race.add(untried.pop(0))
                winner = await race.wait()
                # A node that is not ready may still serve the write, so it is the last resort.
                if winner or not untried:
                    answering = [node for node in self.nodes.ranked() if self.nodes.is_answering(node)]
                    if answering:
                        return answering[0]
                if winner:
                    return winner.node
            raise race.failure()

    def must_rebalance(self) -> bool:
        return time.monotonic() >= self._rebalanced_at + REBALANCE_SECONDS or self._rebalanced_in_pid != os.getpid()

    async def rebalance(self, timeout: float) -> None:
        """Moves to a random node, and closes the expired connections."""
        if self._rebalanced_in_pid != os.getpid():
            for node in self.nodes.all:
                node.forget_parent()
        self._rebalanced_at = time.monotonic()
        self._rebalanced_in_pid = os.getpid()
        for node in self.nodes.all:
            node.close_expired()
        # The module random may give all forks the same numbers.
        node = secrets.choice(self.nodes.all)
        if node is not self.nodes.best():
            await self._move_if_ready(node, min(timeout, PROBE_SECONDS))

    async def _move_if_ready(self, node: Node, timeout: float) -> bool:
        winner = None
        with self._race(PROBE, timeout) as race:
            race.add(node)
            while race.exchanges:
                winner = await race.wait()
        if winner is None or winner.response.status != 200:
            node.mark_failed()
            return False
        self.nodes.prefer(node)
        return True

    async def probe_silent_nodes(self, timeout: float, started_at: float) -> Node:
        """Returns the best node. If even that is failing or overdue, it first asks whether a silent one is ready."""
        best = self.nodes.best()
        if best.is_silent or not (best.is_failing or best.is_overdue()):
            return best
        # A call that has only just begun must not spend its caller's time on a node that may still be frozen.
        seconds = min(timeout, SILENT_PROBE_SECONDS, max(OVERDUE_SECONDS, time.monotonic() - started_at))
        for node in self.nodes.all:
            if node.is_silent and time.monotonic() > node.failed_at + PROBE_INTERVAL_SECONDS:
                # This keeps other callers from waiting for the same node.
                node.mark_failed()
                if await self._move_if_ready(node, seconds):
                    break
        return self.nodes.best()
