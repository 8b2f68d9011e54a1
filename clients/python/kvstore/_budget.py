"""Bounds the retries and the hedges, so that they add little to an overload."""

import time


class Budget:
    """A token bucket.

    It has no lock, because a fork could copy one while it is held. Threads that race may miscount a token.
    """

    def __init__(self, burst: int, per_second: int) -> None:
        self._burst = burst
        self._per_second = per_second
        self._tokens = float(burst)
        self._filled_at = time.monotonic()

    def take(self, reserved: int = 0) -> bool:
        """Takes a token, unless fewer than `reserved` would remain."""
        now = time.monotonic()
        earned = max(0, now - self._filled_at) * self._per_second
        self._filled_at = now
        self._tokens = min(self._burst, self._tokens + earned)
        if self._tokens < reserved + 1:
            return False
        self._tokens -= 1
        return True

    def add(self, tokens: float) -> None:
        self._tokens += tokens
