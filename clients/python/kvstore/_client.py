"""The client whose calls block."""

from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import _calls, _locks
from ._arguments import Key
from ._base import BaseClient
from ._blocking_runtime import BlockingRuntime, run
from ._lease import Lease
from ._live_map import LiveMap
from ._scan import Scan
from ._source import Source
from ._watch import Watch

P = ParamSpec("P")
T = TypeVar("T")


def _blocking(
    call: Callable[Concatenate[BaseClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BaseClient, P], T]:
    @wraps(call)
    def method(self: BaseClient, /, *arguments: P.args, **options: P.kwargs) -> T:
        return run(call(self, *arguments, **options))

    # Pickle finds a function by these names.
    method.__module__, method.__qualname__ = __name__, f"Client.{call.__name__}"
    return method


def _iterating(
    kind: Callable[Concatenate[BaseClient, P], Source[T]],
) -> Callable[Concatenate[BaseClient, P], Iterator[T]]:
    def items(source: Source[T]) -> Iterator[T]:
        with closing(source):
            while (some := run(source.next_items())) is not None:
                yield from some

    def method(self: BaseClient, /, *arguments: P.args, **options: P.kwargs) -> Iterator[T]:
        return items(kind(self, *arguments, **options))

    method.__name__, method.__doc__ = kind.__name__.lower(), kind.__doc__
    return method


class Client(BaseClient):
    """A client that threads, forks and greenlets may share."""

    _runtime = BlockingRuntime()

    get = _blocking(_calls.get)
    mget = _blocking(_calls.mget)
    put = _blocking(_calls.put)
    delete = _blocking(_calls.delete)
    batch = _blocking(_calls.batch)
    incr = _blocking(_calls.incr)
    expire = _blocking(_calls.expire)
    transaction = _blocking(_calls.transaction)
    leader = _blocking(_locks.leader)
    scan = _iterating(Scan)
    watch = _iterating(Watch)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the watches, leases and retries, and closes the idle connections. A later request opens a new one."""
        self._cluster.close()

    @contextmanager
    def lock(
        self, key: Key, ttl: float | timedelta, *, name: str | None = None, wait: float | None = None
    ) -> Iterator[Lease]:
        """Holds a lock during a `with` block. If the process dies, the lock is free again after `ttl`.

        It raises ConditionFailed if somebody else still holds it after `wait` seconds. `leader` returns the `name`.
        Stop your work once `lease.is_held` is false. The end of the block then raises LeaseLost.
        """
        lease = run(_locks.Acquisition(self, key, ttl, name, wait).run())
        try:
            yield lease
        finally:
            loss = run(lease._release())
        if loss:
            raise loss

    @contextmanager
    def live_map(self, prefix: Key | None) -> Iterator[LiveMap]:
        """Fetches the values of the keys with a prefix, and keeps them current during a `with` block."""
        values = LiveMap(self, prefix)
        try:
            run(values._start())
            yield values
        finally:
            values._stop()
