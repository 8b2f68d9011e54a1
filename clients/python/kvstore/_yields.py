"""Keeps a client that takes a lock in a loop from starving the waiters.

It would always be the first to write, because they have yet to learn of its release. So it yields for a moment.
"""

import time

# A waiter needs a notification and a write. It is given twice the duration of the release for them, and this besides.
YIELD_SECONDS_MIN = 0.02
YIELD_SECONDS_MAX = 1.0
# A client that has not had to wait for a lock yields only once in this many times the length of the yield.
YIELDS_PER_RUN = 10


class Yields:
    def __init__(self) -> None:
        # For each key: when it was released, the length of a yield, and since when it has been taken again and again.
        self._releases: dict[str, tuple[float, float, float]] = {}

    def note_release(self, key: str, run_began_at: float, took: float) -> None:
        now = time.monotonic()
        releases = {other: entry for other, entry in self._releases.copy().items() if now < entry[0] + entry[1]}
        self._releases = releases | {key: (now, min(YIELD_SECONDS_MIN + 2 * took, YIELD_SECONDS_MAX), run_began_at)}

    def before(self, key: str) -> tuple[float, float]:
        """Returns the seconds that an acquisition yields, and when its run began."""
        now = time.monotonic()
        released_at, seconds, run_began_at = self._releases.get(key, (now, 0, now))
        if now >= released_at + seconds:
            return 0, now
        return (0, run_began_at) if now < run_began_at + YIELDS_PER_RUN * seconds else (seconds, now)
