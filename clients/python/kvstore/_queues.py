"""Lets calls wait in the client, in the order of their arrival.

The transactions or the conditional writes of one key take turns in the cluster. Sent all at once, they would time out
there with an unknown outcome.
"""

import math
import os
import threading
import time
from functools import lru_cache
from weakref import WeakValueDictionary

from ._errors import Unavailable
from ._request import Request
from ._runtime import Flag, Runtime

# With this many conditional writes of a key under way, the next is waiting at the node when the key becomes free.
REQUESTS_PER_KEY = 8
# A node commits the transactions that wait for a key together, so more of them are sent.
TRANSACTIONS_PER_KEY = 32
# A call that is interrupted sooner was not ended by its caller's deadline.
DEADLINE_SECONDS_MIN = 0.1
# A call may spend this share of its time in a queue. An overloaded node takes half of the deadline for its answers.
QUEUE_SHARE = 0.25
# A call that has lasted this many of the callers' deadlines has a longer one.
DEADLINES_OUTLASTED = 1.25
# The callers' deadline is forgotten once nobody has given up for this many deadlines.
DEADLINES_REMEMBERED = 2


class _Queue:
    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._under_way: set[Turn] = set()
        self._waiting: dict[Turn, Flag] = {}

    def length(self) -> int:
        return len(self._under_way) + len(self._waiting)

    def join(self, turn: "Turn", runtime: Runtime | None) -> Flag | None:
        """Counts a turn as under way if there is room. Otherwise, given a runtime, it returns the flag to wait for."""
        with self._lock:
            if len(self._under_way) < self._limit:
                self._under_way.add(turn)
            elif runtime:
                return self._waiting.setdefault(turn, runtime.flag())
            return None

    def leave(self, turn: "Turn") -> None:
        with self._lock:
            self._under_way.discard(turn)
            self._waiting.pop(turn, None)
            if self._waiting and len(self._under_way) < self._limit:
                first = next(iter(self._waiting))
                self._under_way.add(first)
                self._waiting.pop(first).set()


# The queues by process, cluster, key and limit. Each process has its own, because a fork copies locks and requests
# without their threads. They are not a part of the client, which could then not be pickled for a pool of processes.
_queues: WeakValueDictionary[tuple[int, int, str | None, int], _Queue] = WeakValueDictionary()


class Turn:
    """The place of one attempt in the queues of its keys, and in that of all calls."""

    def __init__(self, request: Request, cluster: object, runtime: Runtime) -> None:
        self._runtime = runtime
        # Of the keys' queues, it waits only in the longest, and so holds up no other key meanwhile.
        self._awaited: list[_Queue] = []
        self._others: list[_Queue] = []
        pid = os.getpid()
        if request.locked_keys:
            limit = TRANSACTIONS_PER_KEY if request.target.startswith("/txn") else REQUESTS_PER_KEY
            queues = [_queue(pid, id(cluster), key, limit) for key in sorted(set(request.locked_keys))]
            queues.sort(key=_Queue.length, reverse=True)
            self._awaited, self._others = queues[:1], queues[1:]
        if runtime.calls_max:
            self._awaited.append(_queue(pid, id(cluster), None, runtime.calls_max))

    async def wait(self, deadline: float) -> None:
        for queue in self._awaited:
            may_send = queue.join(self, self._runtime)
            if may_send and not await may_send.wait_for(deadline - time.monotonic()):
                raise Unavailable("the request has waited too long behind others of this client")
        for queue in self._others:
            queue.join(self, None)

    def end(self) -> None:
        """It may be called more than once."""
        for queue in self._awaited + self._others:
            queue.leave(self)


@lru_cache(maxsize=64)
def _queue(pid: int, cluster_id: int, key: str | None, limit: int) -> _Queue:
    """The cache keeps the recent queues alive, which would otherwise be made anew for each call."""
    return _queues.setdefault((pid, cluster_id, key, limit), _Queue(limit))


class Patience:
    """Learns the callers' deadline from those who give up, because a call is not told when it will be interrupted."""

    def __init__(self) -> None:
        self._deadline = 0.0
        self._learned_at = -math.inf

    def record_interruption(self, started_at: float) -> None:
        now = time.monotonic()
        if now - started_at >= DEADLINE_SECONDS_MIN:
            self._deadline = now - started_at
            self._learned_at = now

    def delay(self, started_at: float, queued_at: float) -> float:
        """Returns how long a call whose turn has come must stay unsent.

        If the queue has taken too much of its time, the node would work for a caller who leaves before the answer. The
        call then waits until it has proved patient.
        """
        now = time.monotonic()
        if now >= self._learned_at + DEADLINES_REMEMBERED * self._deadline:
            return 0
        left = started_at + self._deadline - queued_at
        is_late = left > 0 and now - queued_at > QUEUE_SHARE * left
        return max(0, started_at + DEADLINES_OUTLASTED * self._deadline - now) if is_late else 0
