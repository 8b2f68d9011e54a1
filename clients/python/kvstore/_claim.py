"""Writes the key of a lock for as long as it has the value of one acquisition."""

import random
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

from . import _calls
from ._base import BaseClient
from ._cluster import FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS
from ._errors import ConditionFailed, Error, LeaseLost, UnknownOutcome

# A lease has the schedule of the command "kvstore lock".
TTL_SECONDS_MIN = 2
# The node that computes an expiry may be behind the others by this much, and the one that grants the lock to the next
# holder may be ahead by as much.
CLOCK_SKEW_SECONDS_MAX = 0.5
STOP_MARGIN_SECONDS = 0.2
# The longest time that a holder gets to end its work.
GRACE_SECONDS_MAX = 10
# The value of a lock's key is the name of its holder, a space, and this many random bytes in hexadecimal.
HOLDER_ID_BYTES = 16


class Instant:
    """A reading of both clocks. The monotonic one misses a suspend, and the wall clock can be set back."""

    def __init__(self) -> None:
        self._monotonic = time.monotonic()
        self._wall = time.time()

    def age(self) -> float:
        return max(time.monotonic() - self._monotonic, time.time() - self._wall)


class Claim:
    def __init__(self, client: BaseClient, key: str, name: str, ttl: float | timedelta) -> None:
        self._ttl = float(ttl.total_seconds() if isinstance(ttl, timedelta) else ttl)
        if not TTL_SECONDS_MIN <= self._ttl < float("inf"):
            raise ValueError(f"a lease must last at least {TTL_SECONDS_MIN} s and must end, but got {ttl}")
        # A hundredth allows for a slow local clock.
        usable = 0.99 * self._ttl - 2 * CLOCK_SKEW_SECONDS_MAX - STOP_MARGIN_SECONDS
        # Both times count from sending the request that has set the expiry.
        self.renew_after = usable / 4
        self.lost_after = usable - min(GRACE_SECONDS_MAX, usable / 4)
        self.delete_for = min(self._ttl, max(client._timeout, client._retry_for))
        self.key = key
        self.value = f"{name} {secrets.token_hex(HOLDER_ID_BYTES)}"
        # The version with which the key was last written or read, or None if it is not known to have the value.
        self.version: str | None = None
        self.client = client.with_options(consistency=client._at_least_quorum())
        # A second attempt fits between `renew_after` and `lost_after`, even if the first meets silence.
        self._hasty = self.client.with_options(timeout=min(client._timeout, usable / 4), retry_for=0)
        self._hasty._skips_queues = True
        self._may_be_deleted = False

    async def put(self, client: BaseClient) -> Instant:
        """Takes or renews the key, and returns when the request was sent."""
        sent_at = Instant()
        condition = "absent" if self.version is None else f"present,{self.version}"
        self.version = await _calls.put(client, self.key, self.value, condition, self._ttl)
        return sent_at

    async def read(self, client: BaseClient) -> bool:
        """Finds the version, which a write with an unknown outcome may have changed. Returns whether the key exists."""
        row = await _calls.get(client, self.key)
        self.version = row.version if row and row.value == self.value.encode() else None
        return row is not None

    async def renew(self, is_wanted: Callable[[], bool]) -> Instant:
        return await self._while_held(lambda: self.put(self._hasty), is_wanted)

    async def delete(self) -> None:
        """Raises LeaseLost if the key is somebody else's. After any other failure, the key is left to expire."""
        began = Instant()
        try:
            await self._while_held(self._delete_once, lambda: began.age() < self.delete_for)
        except LeaseLost:
            if not self._may_be_deleted:
                raise
        except Error:
            pass

    async def abandon(self) -> None:
        self.version = None
        with suppress(LeaseLost):
            await self.delete()

    async def _delete_once(self) -> Instant:
        sent_at = Instant()
        try:
            await _calls.delete(self._hasty, self.key, f"present,{self.version}")
        except UnknownOutcome:
            self._may_be_deleted = True
            raise
        return sent_at

    async def _while_held(self, write: Callable[[], Awaitable[Instant]], is_wanted: Callable[[], bool]) -> Instant:
        """Repeats a write until it succeeds, is no longer wanted, or the key is somebody else's."""
        backoff = FIRST_PAUSE_SECONDS
        while True:
            try:
                if self.version is None:
                    await self.read(self._hasty)
                if self.version is None:
                    break
                return await write()
            except ConditionFailed:
                self.version = None
                if not is_wanted():
                    raise
            except Error:
                await self.client._runtime.sleep(random.uniform(0, backoff))
                backoff = min(2 * backoff, LONGEST_PAUSE_SECONDS, self.renew_after / 2)
                if not is_wanted():
                    raise
        raise LeaseLost(f"{self.key!r} has expired, or somebody else has written it")
