"""Takes locks. An election is a lock whose holder has a name."""

import math
import os
import random
import re
import socket
import time
from contextlib import closing, suppress
from datetime import timedelta

from . import _calls
from ._arguments import Key, as_key
from ._base import BaseClient
from ._claim import HOLDER_ID_BYTES, Claim
from ._cluster import FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS
from ._errors import ConditionFailed, Error, Unavailable, UnknownOutcome
from ._lease import Lease
from ._watch import Watch

# An acquisition fails after this many writes that were confirmed too late to be of use.
LATE_GRANTS_MAX = 5


async def leader(self: BaseClient, key: Key) -> str | None:
    """Returns the name of the holder of a lock, or None if it is free."""
    row = await _calls.get(self.with_options(consistency=self._at_least_quorum()), key)
    if row is None:
        return None
    return re.sub(rf" [0-9a-f]{{{2 * HOLDER_ID_BYTES}}}\Z", "", row.value.decode(errors="replace"))


class Acquisition:
    """The work of taking a lock."""

    def __init__(
        self, client: BaseClient, key: Key, ttl: float | timedelta, name: str | None, wait: float | None
    ) -> None:
        name = f"{socket.gethostname()}:{os.getpid()}" if name is None else name
        self._claim = Claim(client, as_key(key), name, ttl)
        self._client = self._claim.client
        self._deadline = math.inf if wait is None else time.monotonic() + wait
        self._times_closed = client._cluster.times_closed
        self._yield_seconds, self._run_began_at = client._yields.before(self._claim.key)
        # True while a write may have been applied.
        self._may_hold = False
        self._late_grants = 0
        self._backoff = 0.0

    async def run(self) -> Lease:
        try:
            while not (lease := await self._try_unless_unavailable()):
                self._backoff = min(max(2 * self._backoff, FIRST_PAUSE_SECONDS), LONGEST_PAUSE_SECONDS)
            return lease
        except BaseException:
            if self._may_hold:
                with suppress(RuntimeError):
                    self._client._runtime.spawn(self._claim.abandon())
            raise

    async def _try_unless_unavailable(self) -> Lease | None:
        cluster = self._client._cluster
        may_yield = self._claim.version is None and time.monotonic() < self._deadline
        await cluster.runtime.sleep((self._yield_seconds if may_yield else 0) + random.uniform(0, self._backoff))
        if cluster.times_closed != self._times_closed:
            raise Unavailable("the client was closed")
        if self._late_grants == LATE_GRANTS_MAX:
            raise Unavailable("the nodes answer too slowly for the lease; use a longer one")
        try:
            return await self._try()
        except Unavailable:
            cluster.nodes.check_certificates()
            if time.monotonic() >= self._deadline:
                raise
            return None

    async def _try(self) -> Lease | None:
        claim, client = self._claim, self._client
        if time.monotonic() < self._deadline < math.inf:
            client = client.with_options(retry_for=min(client._retry_for, self._deadline - time.monotonic()))
        could_hold, self._may_hold = self._may_hold, True
        try:
            sent_at = await claim.put(client)
        except UnknownOutcome:
            is_taken = await claim.read(client)
        except ConditionFailed:
            self._may_hold = could_hold
            is_taken = not could_hold or await claim.read(client)
        except Error:
            self._may_hold = could_hold
            raise
        else:
            if sent_at.age() < claim.renew_after:
                return Lease(claim, sent_at, self._run_began_at)
            self._late_grants += 1
            return None
        # If an earlier attempt has taken the key, its time is unknown, so the key must be written again.
        if claim.version is None and is_taken:
            await self._wait_for_release()
        elif claim.version is None and time.monotonic() >= self._deadline:
            raise Unavailable(f"no node has confirmed the write of {claim.key!r}")
        return None

    async def _wait_for_release(self) -> None:
        # The yield shrinks with each wait, so the client that has waited longest is the first to write.
        self._yield_seconds, self._run_began_at = self._yield_seconds / 2, -math.inf
        with closing(Watch(self._client, None)) as watch:
            watch.query["key"], watch.deadline = self._claim.key, self._deadline
            is_present = False
            while self._client._cluster.times_closed == self._times_closed and (lines := await watch.next_items()):
                line = lines[0]
                if line.get("deleted") or (line.get("state") == "end" and not is_present):
                    return
                is_present = "key" in line or (is_present and line.get("state") != "begin")
                # Only a watch that ends at once, as on a replica that lacks the holder's write, is a reason to pause.
                if is_present:
                    self._backoff = 0
        if time.monotonic() >= self._deadline:
            raise ConditionFailed(f"somebody else holds {self._claim.key!r}")
