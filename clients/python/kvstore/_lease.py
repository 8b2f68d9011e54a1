"""A lock that is held, and its renewals."""

import time
from collections.abc import Callable

from ._arguments import Json
from ._claim import Claim, Instant
from ._errors import Error, LeaseLost

# Timers stand still while the machine is suspended, so a lease looks at the clocks this often.
CLOCK_CHECK_SECONDS = 0.2
# A holder that is cancelled waits only this long for the deletion of its key, because its caller's time is up.
CANCELLED_RELEASE_SECONDS = 1


class Lease:
    """A lock that is held, or one term of a leader. It is renewed until its block ends, or until it is lost.

    `token` is the fencing token. Later holders have greater ones, also when compared as text.
    """

    def __init__(self, claim: Claim, sent_at: Instant, run_began_at: float) -> None:
        self.token = claim.version or ""
        self._claim = claim
        self._renewed = sent_at
        self._run_began_at = run_began_at
        self._loss: LeaseLost | None = None
        runtime = claim.client._runtime
        self._is_released = runtime.flag()
        self._has_ended = runtime.flag()
        # This is called whenever `_seconds_left` has jumped.
        self._on_change: Callable[[], None] = lambda: None
        runtime.spawn(self._keep())
        claim.client._cluster.ongoing.add(self)

    @property
    def guard(self) -> Json:
        """An item that lets a transaction succeed only during this term."""
        return {"key": self._claim.key, "if_value": self._claim.value}

    @property
    def is_held(self) -> bool:
        """It becomes false before the lock can have expired, and stays so."""
        return not self._is_released.is_set() and self._seconds_left() > 0

    def end(self) -> None:
        """Gives the lease up, as closing its client does. End your work first."""
        self._lose(f"the lease of {self._claim.key!r} was ended")

    def _seconds_left(self) -> float:
        left = self._claim.lost_after - self._renewed.age()
        if left <= 0:
            self._loss = self._loss or LeaseLost(f"{self._claim.key!r} was not renewed in time")
        return 0 if self._loss else left

    def _lose(self, reason: str) -> None:
        self._loss = self._loss or LeaseLost(reason)
        self._on_change()

    async def _keep(self) -> None:
        claim = self._claim
        try:
            while self.is_held:
                pause = claim.renew_after - self._renewed.age()
                if pause > 0:
                    await self._is_released.wait_for(min(pause, CLOCK_CHECK_SECONDS))
                else:
                    await self._renew()
            self._on_change()
            # The key keeps others out until the holder has left its block, or it expires.
            await self._is_released.wait_for(float("inf"))
            began_at = time.monotonic()
            await claim.delete()
            claim.client._yields.note_release(claim.key, self._run_began_at, time.monotonic() - began_at)
        except LeaseLost as loss:
            self._lose(str(loss))
        finally:
            claim.client._cluster.ongoing.discard(self)
            self._has_ended.set()

    async def _renew(self) -> None:
        try:
            sent_at = await self._claim.renew(lambda: self.is_held)
        except LeaseLost:
            raise
        except Error as error:
            if not self._is_released.is_set():
                self._loss = LeaseLost(f"{self._claim.key!r} was not renewed in time: {error}")
        else:
            if self.is_held:
                self._renewed = sent_at
                self._on_change()

    async def _release(self, is_cancelled: bool = False) -> LeaseLost | None:
        """Returns the loss, if there was one. The deletion goes on in the background if the caller is interrupted."""
        self._on_change = lambda: None
        was_held = self.is_held
        self._is_released.set()
        if was_held:
            await self._has_ended.wait_for(CANCELLED_RELEASE_SECONDS if is_cancelled else self._claim.delete_for)
        return self._loss
