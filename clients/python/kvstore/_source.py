"""What `Client` iterates over with `for`, and `AsyncClient` with `async for`."""

from typing import Protocol, TypeVar

T = TypeVar("T")


class Source(Protocol[T]):
    async def next_items(self) -> list[T] | None:
        """Returns None at the end."""

    def close(self) -> None: ...
