"""All waiting that the rules of the client need.

The rules are written once, as coroutines that await nothing but a runtime. That of asyncio suspends them. The blocking
one never does, so `Client` runs each to its end in one step, without an event loop.
"""

from collections.abc import Coroutine, Sequence
from typing import Any, Protocol

from ._connection import Connection


class Flag(Protocol):
    """Once it is set, it stays so."""

    def set(self) -> None: ...

    def is_set(self) -> bool: ...

    async def wait_for(self, seconds: float) -> bool:
        """Returns whether the flag was set in time."""


class Runtime(Protocol):
    # A client has at most this many calls under way. 0 is no limit.
    calls_max: int

    async def sleep(self, seconds: float) -> None: ...

    async def wait(self, connections: Sequence[Connection], seconds: float) -> None:
        """Waits until one of the connections may take its next step, but no longer than `seconds`."""

    def flag(self) -> Flag: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Does some work in the background. It raises RuntimeError if the program is ending."""
