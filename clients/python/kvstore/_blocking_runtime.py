"""Waits by blocking the caller's thread, or its greenlet."""

import threading
import time
from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

from ._connection import Connection, poll

T = TypeVar("T")


def run(work: Coroutine[Any, Any, T]) -> T:
    """Returns the result of a coroutine that awaits only a BlockingRuntime."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking call was suspended")


class BlockingFlag:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait_for(self, seconds: float) -> bool:
        return self._event.wait(min(seconds, threading.TIMEOUT_MAX))


class BlockingRuntime:
    # The application bounds its threads.
    calls_max = 0

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def wait(self, connections: Sequence[Connection], seconds: float) -> None:
        if len(connections) == 1 and connections[0].sockets:
            connections[0].block(seconds)
        elif awaited := [(sock, connection.event) for connection in connections for sock in connection.sockets]:
            poll(awaited, seconds)
        else:
            await self.sleep(max(0, seconds))

    def flag(self) -> BlockingFlag:
        return BlockingFlag()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        try:
            threading.Thread(target=run, args=[work], daemon=True).start()
        except RuntimeError:
            work.close()
            raise
