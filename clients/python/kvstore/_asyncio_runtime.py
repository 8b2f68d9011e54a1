"""Waits in the running event loop of asyncio."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from selectors import EVENT_READ
from typing import Any

from ._connection import Connection

# An event loop has only weak references to its tasks.
_tasks: set[asyncio.Task[None]] = set()


class AsyncioFlag(asyncio.Event):
    async def wait_for(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wait()
        return self.is_set()


class _Subscription:
    """Leaves an open connection with the loop from one call to the next, which saves two system calls for each."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: Connection, waiter: asyncio.Future[None]) -> None:
        self.loop = loop
        self.waiter = waiter
        self._connection = connection
        self._descriptor = connection.sockets[0].fileno()
        loop.add_reader(self._descriptor, self._on_readable)

    def _on_readable(self) -> None:
        if self.waiter.done():
            self()
        else:
            # If the bytes stayed in the socket until the task runs, the loop would report them a second time.
            self._connection.prefetch()
            self.waiter.set_result(None)

    def __call__(self) -> None:
        """Ends the subscription."""
        self._connection.before_close = None
        if not self.loop.is_closed():
            self.loop.remove_reader(self._descriptor)


class AsyncioRuntime:
    # Each call needs a connection, and one `gather` can begin thousands.
    calls_max = 64

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait(self, connections: Sequence[Connection], seconds: float) -> None:
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        undo: list[Callable[[], object]] = [loop.call_later(seconds, _wake, waiter).cancel]
        try:
            for connection in connections:
                is_reading = connection.is_open and connection.event == EVENT_READ
                subscription = connection.before_close
                if is_reading and isinstance(subscription, _Subscription) and subscription.loop is loop:
                    subscription.waiter = waiter
                    continue
                if subscription:
                    subscription()
                if is_reading:
                    connection.before_close = _Subscription(loop, connection, waiter)
                else:
                    undo += [
                        _wake_at_event(loop, sock.fileno(), connection.event, waiter) for sock in connection.sockets
                    ]
            await waiter
        finally:
            for step in undo:
                step()

    def flag(self) -> AsyncioFlag:
        return AsyncioFlag()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        try:
            task = asyncio.create_task(work)
        except RuntimeError:
            work.close()
            raise
        _tasks.add(task)
        task.add_done_callback(_tasks.discard)


def _wake_at_event(
    loop: asyncio.AbstractEventLoop, descriptor: int, event: int, waiter: asyncio.Future[None]
) -> Callable[[], object]:
    """Returns the function that undoes this."""
    if event == EVENT_READ:
        loop.add_reader(descriptor, _wake, waiter)
        return partial(loop.remove_reader, descriptor)
    loop.add_writer(descriptor, _wake, waiter)
    return partial(loop.remove_writer, descriptor)


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
