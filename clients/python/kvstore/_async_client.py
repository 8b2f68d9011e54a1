"""The client for asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from datetime import timedelta
from typing import Concatenate, ParamSpec, Self, TypeVar

from . import _calls, _locks
from ._arguments import Key
from ._asyncio_runtime import AsyncioRuntime
from ._base import BaseClient
from ._errors import LeaseLost
from ._lease import Lease
from ._live_map import LiveMap
from ._scan import Scan
from ._source import Source
from ._watch import Watch

P = ParamSpec("P")
T = TypeVar("T")


def _iterating(
    kind: Callable[Concatenate[BaseClient, P], Source[T]],
) -> Callable[Concatenate[BaseClient, P], AsyncGenerator[T, None]]:
    async def items(source: Source[T]) -> AsyncGenerator[T, None]:
        with closing(source):
            while (some := await source.next_items()) is not None:
                for item in some:
                    yield item

    def method(self: BaseClient, /, *arguments: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        return items(kind(self, *arguments, **options))

    method.__name__, method.__doc__ = kind.__name__.lower(), kind.__doc__
    return method


class AsyncClient(BaseClient):
    """A client that the tasks of one event loop may share. A call that is cancelled sends nothing more."""

    _runtime = AsyncioRuntime()

    get = _calls.get
    mget = _calls.mget
    put = _calls.put
    delete = _calls.delete
    batch = _calls.batch
    incr = _calls.incr
    expire = _calls.expire
    transaction = _calls.transaction
    leader = _locks.leader
    scan = _iterating(Scan)
    watch = _iterating(Watch)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends the watches, leases and retries, and closes the idle connections. A later request opens a new one."""
        self._cluster.close()

    @asynccontextmanager
    async def lock(
        self, key: Key, ttl: float | timedelta, *, name: str | None = None, wait: float | None = None
    ) -> AsyncIterator[Lease]:
        """Holds a lock during an `async with` block. If the process dies, the lock is free again after `ttl`.

        It raises ConditionFailed if somebody else still holds it after `wait` seconds. `leader` returns the `name`.
        If the lease is lost, the block is cancelled and raises LeaseLost.
        """
        lease = await _locks.Acquisition(self, key, ttl, name, wait).run()
        term = asyncio.timeout(lease._seconds_left())

        def move_end_of_term() -> None:
            if not term.expired():
                term.reschedule(asyncio.get_running_loop().time() + lease._seconds_left())

        try:
            async with term:
                lease._on_change = move_end_of_term
                yield lease
        except TimeoutError:
            if not term.expired():
                raise
        finally:
            task = asyncio.current_task()
            loss = await lease._release(is_cancelled=task is not None and task.cancelling() > 0)
        if loss or term.expired():
            raise loss or LeaseLost(f"{key!r} was not renewed in time")

    @asynccontextmanager
    async def live_map(self, prefix: Key | None) -> AsyncIterator[LiveMap]:
        """Fetches the values of the keys with a prefix, and keeps them current during an `async with` block."""
        values = LiveMap(self, prefix)
        try:
            await values._start()
            yield values
        finally:
            values._stop()
