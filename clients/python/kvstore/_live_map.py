"""A map that a watch keeps current."""

import math
import time
from collections.abc import ItemsView, Iterator, Mapping, ValuesView

from ._arguments import Json, Key
from ._base import BaseClient
from ._cluster import LONGEST_PAUSE_SECONDS
from ._errors import Unavailable
from ._hooks import log
from ._rows import value_of
from ._watch import Watch


class LiveMap(Mapping[str, bytes]):
    """The values of the keys with a prefix. While no node can be reached, it keeps the last ones, and `age` grows."""

    def __init__(self, client: BaseClient, prefix: Key | None) -> None:
        self._client = client
        self._watch = Watch(client, prefix)
        self._values: dict[str, bytes] = {}
        # The state that is arriving. It replaces the values once it is complete.
        self._next_values: dict[str, bytes] | None = None
        self._confirmed_at = -math.inf
        self._has_started = client._runtime.flag()
        self._failure: Exception = Unavailable("no node has sent the values of the map")

    @property
    def age(self) -> float:
        """The seconds since a node last confirmed the values. It does so every second."""
        return time.monotonic() - self._confirmed_at

    def __getitem__(self, key: str) -> bytes:
        return self._values[key]

    def __len__(self) -> int:
        return len(self._values)

    # The values may change during a loop, so each goes over a copy.
    def __iter__(self) -> Iterator[str]:
        return iter(self._values.copy())

    def items(self) -> ItemsView[str, bytes]:
        return self._values.copy().items()

    def values(self) -> ValuesView[bytes]:
        return self._values.copy().values()

    async def _start(self) -> None:
        """Waits for the first values for as long as they keep coming, or a call would wait."""
        client = self._client
        client._runtime.spawn(self._follow())
        arrived = -1
        while arrived < len(self._next_values or ()):
            arrived = len(self._next_values or ())
            await self._has_started.wait_for(max(client._timeout, client._retry_for))
        if self._confirmed_at == -math.inf:
            raise self._failure

    def _stop(self) -> None:
        self._watch.end()

    async def _follow(self) -> None:
        try:
            while await self._take_line():
                pass
        finally:
            self._watch.close()
            self._has_started.set()

    async def _take_line(self) -> bool:
        """Returns whether to go on. Once the map is in use, even a refusal may pass, as when a token is replaced."""
        try:
            lines = await self._watch.next_items()
        except Exception as error:  # noqa: BLE001, because no failure may end the updates unnoticed.
            is_news, self._failure = str(error) != str(self._failure), error
            if not self._has_started.is_set():
                return False
            if is_news:
                log.warning("the map of %r tries again: %s", self._watch.query["prefix"], error)
            await self._client._runtime.sleep(LONGEST_PAUSE_SECONDS)
            return True
        for line in lines or ():
            self._apply(line)
        return lines is not None

    def _apply(self, line: Json) -> None:
        values = self._values if self._next_values is None else self._next_values
        if line.get("state") == "begin":
            self._next_values = {}
        elif line.get("state") == "end":
            self._values, self._next_values = values, None
        elif line.get("deleted"):
            values.pop(line["key"], None)
        elif "key" in line:
            values[line["key"]] = value_of(line)
        if "next" in line and self._next_values is None:
            self._confirmed_at = time.monotonic()
            self._has_started.set()
