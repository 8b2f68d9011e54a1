"""A client for kvstore, to install or to copy. It needs Python 3.10 and only the standard library.

    kv = Client(["localhost:8081", "localhost:8082", "localhost:8083"])
    kv.put("greeting", "hello")
    print(kv.get("greeting"))

Requests use quorum consistency, and move on to the next node if one fails. Increments, transactions and conditional
writes are repeated too, and take effect at most once. Other writes raise UnknownOutcome if their answer is lost.
"""

import base64
import copy
import errno
import inspect
import io
import json
import logging
import math
import os
import random
import re
import secrets
import selectors
import socket
import ssl
import struct
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from email.utils import mktime_tz, parsedate_tz
from enum import Enum
from functools import cache, partial
from http.client import HTTPException, HTTPResponse
from typing import Any, TypeVar, cast
from urllib.parse import SplitResult, quote_plus, urlencode, urlsplit
from uuid import UUID
from weakref import WeakSet, WeakValueDictionary

Json = dict[str, Any]
Answer = tuple[HTTPResponse, bytes]
Query = Mapping[str, str | int | None]
# A key of bytes must be UTF-8. Other objects stand for their text, except None, containers, rows and those with none.
Key = str | bytes | int | UUID
AnyKey = TypeVar("AnyKey", bound=Key)
# A duration is a number of seconds, a timedelta, or a text such as "30m".
Duration = str | float | timedelta

# A watch asks for a line every second, so a silence of this length means that its connection is broken.
HEARTBEAT_SILENCE_SECONDS = 4.0
# A call is overdue once it has had no response for this long. Other nodes are then preferred, and a read is hedged.
OVERDUE_SECONDS = 0.3
# A hedge sends a call to a further node. A client saves up to this many, and earns them by its calls and with time.
HEDGE_BURST = 100
CALLS_PER_HEDGE = 50
HEDGES_PER_SECOND = 1
# An address has this long to accept a connection, and the TLS handshake as long again.
CONNECT_SECONDS = 3.0
# If an address of a name has not accepted a connection after this time, the next is tried too.
NEXT_ADDRESS_SECONDS = 0.25
# A node refuses an X-KV-Until that is over a day ahead. This leaves a minute for the differences between the clocks.
UNTIL_SECONDS_MAX = 24 * 3600 - 60
FIRST_PAUSE_SECONDS = 0.02
LONGEST_PAUSE_SECONDS = 1.0
# A client may have this many failed retries at once, and then RETRIES_PER_SECOND.
RETRY_BURST = 100
RETRIES_PER_SECOND = 10
# The retries of unavailable keys leave this much of the budget, so that they do not hold up the calls for other keys.
RESERVED_RETRIES = 50
# With this many conditional writes of a key under way, the next is waiting at the node when the key becomes free.
REQUESTS_PER_KEY = 8
# A node commits the transactions that wait for a key together, so more of them are sent.
TRANSACTIONS_PER_KEY = 32
# A call that is interrupted sooner was not ended by its caller's deadline.
DEADLINE_SECONDS_MIN = 0.1
# A call may spend this share of its time in a queue. An overloaded node takes half of the deadline for its answers.
QUEUE_SHARE = 0.25
# A call that has lasted this many of the callers' deadlines has a longer one.
DEADLINES_OUTLASTED = 1.25
# The callers' deadline is forgotten once nobody has given up for this many deadlines.
DEADLINES_REMEMBERED = 2
IDLE_CONNECTIONS_PER_NODE = 64
# A client keeps this many idle connections to all its nodes together.
IDLE_CONNECTIONS_MAX = 128
# Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
IDLE_SECONDS = 50.0
# This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
REBALANCE_SECONDS = 10.0
# A client moves only to a node that says within this time that it is ready.
PROBE_SECONDS = 0.5
# While all other nodes fail, a silent one is asked this often whether it is ready.
PROBE_INTERVAL_SECONDS = 2.0
# A silent node has up to this long to answer, because it may be distant and the only one that is left.
SILENT_PROBE_SECONDS = 2.0
# A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
ENCODED_KEYS_MAX = 16_000
# A cursor takes up to 5.4 KiB of a query.
ENCODED_RANGE_MAX = 10_000
# The headers of a scan's page hold a key twice.
HEAD_BYTES_MAX = 128 * 1024
RECEIVE_BYTES = 64 * 1024
# The system call poll takes its timeout as 31 bits of milliseconds.
WAIT_SECONDS_MAX = 2_000_000

# The errors that all attempts of a write with an idempotency key get alike.
SETTLING_CODES = ("unmatched", "out_of_bounds", "not_found", "not_an_integer", "overflow")
# The errors with which a write's idempotency key is refused while a member runs 0.18.0.
NO_RECEIPT_CODES = ("no_receipts", "unknown_header", "bad_condition")

_log = logging.getLogger("kvstore")


class Error(Exception):
    """A request has failed. `code` is one of those in docs/errors.md, or empty if no node has given one.

    After a transaction, `items` has each item that cannot be applied, with what a read of its key has found.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.items: list[Json] = []


class ConditionFailed(Error):
    """A condition or a bound is false, so nothing was applied. After `incr`, `ttl` is the counter's seconds left."""

    def __init__(self, message: str, code: str = "", ttl: int | None = None) -> None:
        super().__init__(message, code)
        self.ttl = ttl


class Unavailable(Error):
    """No node could serve the request. Nothing was written."""

    def __init__(self, message: str, code: str = "", retry_after: float = 0) -> None:
        super().__init__(message, code)
        self.retry_after = retry_after


class UnknownOutcome(Error):
    """The write, or a part of a batch, may have been applied, or may still be applied later."""


@dataclass(frozen=True)
class Row:
    """`ttl` is the seconds that were left when the row was read, rounded up, or None if it does not expire."""

    key: str
    value: bytes
    version: str
    ttl: int | None = field(default=None, compare=False)


def unchanged(row: Row | None) -> str:
    """Returns the condition that a key is still as `get` has found it."""
    return "absent" if row is None else f"present,{row.version}"


class Client:
    """Talks to one of `nodes` at a time, each given as host:port or as a URL. Threads and forks may share it.

    `timeout` is the seconds to wait for one node, and `retry_for` the seconds after which no further attempt begins.
    `tls` is the context for https:// URLs, such as ssl.create_default_context(cafile="ca.pem").

    Increments, transactions and conditional writes get a random idempotency key, so that they can be repeated. With
    `receipts=False` they cost less, but raise UnknownOutcome if their answer is lost. A write with an `idempotency_key`
    of your own takes effect once even if you call it again within a day.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        token: str | None = None,
        consistency: str = "quorum",
        timeout: float = 10,
        retry_for: float = 30,
        tls: ssl.SSLContext | None = None,
        receipts: bool = True,
    ) -> None:
        self._headers = {"Accept": "application/json"}
        if token:
            self._headers["Authorization"] = _authorization(token)
        self._cluster = _Cluster(nodes, tls, self._headers)
        self._consistency = consistency
        self._timeout = timeout
        self._retry_for = retry_for
        self._receipts = receipts

    def __enter__(self) -> "Client":  # noqa: PYI034, because Python 3.10 lacks typing.Self.
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the watches and retries, and closes the idle connections. A later request opens a new one."""
        self._cluster.close()

    def with_options(
        self,
        *,
        consistency: str | None = None,
        timeout: float | None = None,
        retry_for: float | None = None,
        receipts: bool | None = None,
    ) -> "Client":
        """Returns a client with other options. It shares the nodes and connections, so closing either closes both."""
        if timeout is not None and timeout <= 0:
            raise ValueError("timeout must be above zero")
        client = copy.copy(self)
        client._consistency = self._consistency if consistency is None else consistency
        client._timeout = self._timeout if timeout is None else timeout
        client._retry_for = self._retry_for if retry_for is None else retry_for
        client._receipts = self._receipts if receipts is None else receipts
        return client

    def set_nodes(self, nodes: Sequence[str]) -> None:
        """Replaces the nodes. A call uses the new ones from its next attempt, and a watch when it reconnects."""
        self._cluster.set_nodes(nodes)

    def get(self, key: Key) -> Row | None:
        key = _key(key)
        try:
            response, value = self._request("GET", "/get", {"key": key, "consistency": self._consistency})
        except Error as error:
            if error.code == "not_found":
                return None
            raise
        return Row(key, value, response.headers["X-KV-Version"], _seconds(response, "X-KV-TTL"))

    def mget(self, keys: Iterable[AnyKey]) -> dict[AnyKey, Row]:
        """Reads up to 1,000 keys in one request, and returns the rows of those that have a value."""
        if isinstance(keys, str | bytes):
            raise TypeError('keys must be a list such as ["a", "b"]')
        wanted = {_key(key): key for key in keys}
        if not wanted:
            return {}
        query = {"format": "ndjson", "consistency": self._consistency}
        _, body = self._request("POST", "/mget", query, {"keys": list(wanted)}, only_reads=True)
        return {wanted[row.key]: row for row in _rows(body)}

    def put(
        self,
        key: Key,
        value: str | bytes,
        condition: str | None = None,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
    ) -> str:
        """Writes a value, and returns its version."""
        item = {"key": _key(key), "base64": _base64(value)}
        query = {"if": condition, "ttl": _duration(ttl), "consistency": self._consistency}
        locked_keys = [item["key"]] if condition is not None or ttl == "keep" else []
        response, _ = self._request("POST", "/put", query, item, idempotency_key, locked_keys)
        return response.headers["X-KV-Version"]

    def delete(self, key: Key, condition: str | None = None, idempotency_key: str | None = None) -> None:
        query = {"key": _key(key), "if": condition, "consistency": self._consistency}
        self._request("POST", "/delete", query, None, idempotency_key, [] if condition is None else [_key(key)])

    def batch(
        self,
        values: Mapping[AnyKey, str | bytes | None],
        ttl: Duration | None = None,
        ends: datetime | int | None = None,
    ) -> None:
        """Writes many keys, and deletes those whose value is None. Unlike a transaction, it is not atomic.

        The values expire after `ttl`, or at the time `ends`, which as a number is in milliseconds since 1970.
        """
        if isinstance(ends, datetime):
            ends = round(ends.timestamp() * 1000)
        items: list[Json] = []
        for key, value in values.items():
            action: Json = {"delete": True} if value is None else {"base64": _base64(value)}
            items.append({"key": _key(key), **action})
        query = {"ttl": _duration(ttl), "ends": ends, "consistency": self._consistency}
        self._request("POST", "/batch", query, {"items": items})

    def incr(
        self,
        key: Key,
        by: int = 1,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        condition: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Adds to a counter, and returns its new value. `ttl` applies only if this creates the counter."""
        query: Query = {"key": _key(key), "by": by, "min": minimum, "max": maximum, "ttl": _duration(ttl)}
        query = {**query, "if": condition, "consistency": self._at_least_quorum()}
        _, body = self._request("POST", "/incr", query, None, idempotency_key)
        return int(body)

    def expire(
        self, key: Key, ttl: Duration, condition: str | None = None, idempotency_key: str | None = None
    ) -> str | None:
        """Sets a new expiry, or removes it with "none". Returns the new version, or None if the key has no value."""
        query = {"key": _key(key), "ttl": _duration(ttl), "if": condition, "consistency": self._at_least_quorum()}
        try:
            response, _ = self._request("POST", "/expire", query, None, idempotency_key, [_key(key)])
        except Error as error:
            if error.code == "not_found":
                return None
            raise
        return response.headers["X-KV-Version"]

    def transaction(self, *items: Json, idempotency_key: str | None = None) -> list[Json]:
        """Applies all items or none, and returns their results. docs/transactions.md describes both."""
        encoded = [_transaction_item(item) for item in items]
        written = [item.get("key", "") for item in encoded if item.keys() - {"key", "if"}]
        _, body = self._request("POST", "/txn", {}, {"items": encoded}, idempotency_key, written, not written)
        results: list[Json] = json.loads(body)["items"]
        if any("bytes" in result for result in results):
            raise UnknownOutcome("the transaction was applied, but the values that it has read were lost")
        return results

    def scan(
        self,
        prefix: Key | None,
        start: Key | None = None,
        page_rows: int = 1000,
        *,
        end: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: Key | None = None,
    ) -> Iterator[Row]:
        """Yields up to `limit` rows with a prefix in key order, and fetches them one page at a time.

        `start` is the lowest key and `end` the highest, also with `reverse`. Both are included.
        `after` continues an earlier scan behind its last key, in either direction.
        """
        if limit is not None and limit < 0:
            raise ValueError("limit cannot be negative")
        keys = _Range(_optional_key(prefix) or "", _optional_key(start) or "", _optional_key(end) or "", reverse)
        after = _optional_key(after)
        if after:
            keys = keys.narrowed_to(after)
        cursor = None
        while limit != 0:
            # A node knows only bounds that are included, so the first page may begin with the key `after`.
            spare_rows = 1 if after and cursor is None else 0
            rows = page_rows if limit is None else min(page_rows, limit + spare_rows)
            query = {**keys.query(cursor), "limit": rows, "format": "ndjson", "consistency": self._consistency}
            response, body = self._request("GET", "/scan", query)
            for row in _rows(body):
                if limit == 0 or not keys.contains(row.key):
                    return
                if row.key == after:
                    continue
                yield row
                if limit is not None:
                    limit -= 1
            cursor = response.getheader("X-KV-Cursor")
            if cursor is None:
                return

    def watch(
        self,
        prefix: Key | None,
        after: str | None = None,
        failover: Duration | None = None,
        on_break: Callable[[], None] = lambda: None,
    ) -> Iterator[Json]:
        """Yields the lines of a watch (docs/watch.md) until the client is closed, and resumes it after a failure.

        The line {"state": "begin"} may come at any time. The whole state follows it, and replaces what came before.
        `on_break` is called before the watch goes back to its last token. The logger "kvstore" gets the reason.
        """
        query = {"prefix": _optional_key(prefix), "after": after, "failover": _duration(failover)}
        watch = _Watch(query, self._headers)
        self._cluster.watches.add(watch)
        return self._follow(watch, on_break)

    def _follow(self, watch: "_Watch", on_break: Callable[[], None]) -> Iterator[Json]:
        reported: set[str] = set()
        try:
            while not watch.has_ended:
                self._cluster.rebalance(self._timeout)
                try:
                    for line in watch.lines_from(self._cluster):
                        reported.clear()
                        yield line
                except Unavailable as error:
                    if watch.has_ended:
                        return
                    self._cluster.check_certificates()
                    if str(error) not in reported:
                        reported.add(str(error))
                        _log.warning("the watch of %r tries again: %s", watch.query["prefix"], error)
                    on_break()
                    time.sleep(self._cluster.pause_after(error, LONGEST_PAUSE_SECONDS))
        finally:
            self._cluster.watches.discard(watch)

    def _request(
        self,
        method: str,
        path: str,
        query: Query,
        body: Json | None = None,
        idempotency_key: str | None = None,
        locked_keys: Sequence[str] = (),
        only_reads: bool = False,
    ) -> Answer:
        if idempotency_key is not None and not idempotency_key.isprintable():
            raise ValueError("an idempotency key must consist of printable characters")
        data = None if body is None else json.dumps(body).encode()
        headers = self._headers if idempotency_key is None else {**self._headers, "Idempotency-Key": idempotency_key}
        is_write = method != "GET" and not only_reads
        request = _Request(method, _target(path, query), data, headers, is_write, locked_keys)
        send = partial(self._cluster.send, timeout=self._timeout, retry_for=self._retry_for)
        if is_write and self._receipts and (idempotency_key is not None or locked_keys or path == "/incr"):
            return _Repeats(idempotency_key, self._retry_for + self._timeout).run(request, send)
        return send(request)

    def _at_least_quorum(self) -> str:
        return "all" if self._consistency == "all" else "quorum"


@dataclass(frozen=True)
class _Request:
    method: str
    target: str
    data: bytes | None
    headers: Mapping[str, str]
    is_write: bool = False
    # The keys for which a node makes the request wait behind other transactions and conditional writes.
    locked_keys: Sequence[str] = ()
    # The caller reads the body of the response line by line. Such a request is never overdue.
    is_watch: bool = False
    repeats: "_Repeats | None" = None

    def encoded(self, node: "_Node") -> bytes:
        fields = {"Host": node.host_header, "Accept-Encoding": "identity", **self.headers}
        if self.repeats:
            fields |= self.repeats.headers(node)
        if self.method == "POST":
            fields["Content-Length"] = str(len(self.data or b""))
        lines = [f"{self.method} {self.target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        return "\r\n".join([*lines, "", ""]).encode("latin-1") + (self.data or b"")


class _Repeats:
    """The attempts of a write with an idempotency key. The nodes apply at most one, and give all the same answer."""

    def __init__(self, own_key: str | None, seconds: float) -> None:
        self._key = secrets.token_hex(16) if own_key is None else own_key
        self._seconds = min(seconds, UNTIL_SECONDS_MAX) if own_key is None else UNTIL_SECONDS_MAX
        self._until_ms = 0
        # True once an attempt may have been applied without the client's knowledge, or may still be.
        self.is_in_doubt = False

    def run(self, request: _Request, send: Callable[[_Request], Answer]) -> Answer:
        try:
            return send(replace(request, repeats=self))
        except Error as error:
            # Only an answer that the receipt holds says anything about the other attempts.
            if self.is_in_doubt and error.code not in SETTLING_CODES:
                raise UnknownOutcome(f"an attempt has an unknown outcome, and then: {error}", error.code) from error
            if error.code not in NO_RECEIPT_CODES:
                raise
        # A member runs a release without receipts, so the write must not be repeated.
        return send(request)

    def headers(self, node: "_Node") -> dict[str, str]:
        """The time limit stays fixed once an attempt is in doubt, so that none can outlast that one's receipt."""
        if not self.is_in_doubt:
            self._until_ms = round(1000 * (node.clock() + self._seconds))
        return {"Idempotency-Key": self._key, "X-KV-Until": str(self._until_ms)}

    def as_retry(self, error: UnknownOutcome) -> Unavailable:
        """Returns an error after which the write is sent again. An attempt that is too late is not applied itself."""
        self.is_in_doubt |= error.code != "too_late"
        return Unavailable(str(error), error.code)


class _Cluster:
    """Chooses a node for each attempt, and decides whether and when to try again."""

    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None, headers: Mapping[str, str]) -> None:
        self.watches: set[_Watch] = set()
        self._tls = tls
        self._probe = _Request("GET", "/ready", None, headers)
        self._nodes: list[_Node] = []
        self.set_nodes(addresses)
        self._preferred = self._nodes[0]
        self._retries = _Budget(RETRY_BURST, RETRIES_PER_SECOND)
        self._hedges = _Budget(HEDGE_BURST, HEDGES_PER_SECOND)
        self._patience = _Patience()
        self._rebalanced_at = time.monotonic()
        self._rebalanced_in_pid = os.getpid()
        self._times_closed = 0

    def set_nodes(self, addresses: Sequence[str]) -> None:
        """Replaces the nodes. Those that stay keep their connections and their health."""
        if isinstance(addresses, str) or not addresses:
            raise ValueError('nodes must be a list such as ["localhost:8081"]')
        previous = {node.origin: node for node in self._nodes}
        created = [_Node(address, self._tls) for address in addresses]
        nodes = [previous.pop(node.origin, node) for node in created]
        random.shuffle(nodes)
        self._nodes = nodes
        for removed in previous.values():
            removed.retire()

    def close(self) -> None:
        self._times_closed += 1
        for watch in list(self.watches):
            watch.end()
        for node in self._nodes:
            node.close_idle()

    def send(self, request: _Request, timeout: float, retry_for: float) -> Answer:
        """Sends a request until it succeeds, or until repeating it would be useless or unsafe."""
        called_at = time.monotonic()
        self._hedges.add(1 / CALLS_PER_HEDGE)
        try:
            return self._retry(request, timeout, retry_for)
        except Error:
            raise
        except BaseException:
            # The timeouts of gevent and of signal handlers raise their exceptions inside the call.
            self._patience.record_interruption(called_at)
            raise

    def _retry(self, request: _Request, timeout: float, retry_for: float) -> Answer:
        times_closed = self._times_closed
        self.rebalance(timeout)
        started_at = time.monotonic()
        deadline = started_at + retry_for
        queue_deadline = started_at + max(retry_for, timeout)
        try:
            return self._attempt(request, timeout, started_at, queue_deadline)
        except Unavailable as error:
            failure = error
        backoff = FIRST_PAUSE_SECONDS
        while True:
            self.check_certificates()
            pause = self.pause_after(failure, backoff)
            if time.monotonic() + pause > deadline or self._times_closed != times_closed:
                raise failure
            time.sleep(pause)
            if self._times_closed != times_closed:
                raise failure
            backoff = min(2 * backoff, LONGEST_PAUSE_SECONDS)
            # Each retry takes a token, and gives it back unless it finds the node unavailable.
            if self._retries.take(RESERVED_RETRIES if failure.code in ("damaged", "unavailable") else 0):
                try:
                    answer = self._attempt(request, timeout, started_at, queue_deadline)
                except Unavailable as error:
                    failure = error
                except Error:
                    self._retries.add(1)
                    raise
                else:
                    self._retries.add(1)
                    return answer

    def pause_after(self, failure: Unavailable, backoff: float) -> float:
        """Retry-After counts from the last failure of the next node, so one that has not refused is tried at once."""
        retry_at = self._best_node().failed_at + failure.retry_after
        # The random part keeps clients that have failed together from coming back together.
        return max(0, retry_at - time.monotonic()) + random.uniform(0, backoff)

    def _attempt(self, request: _Request, timeout: float, started_at: float, queue_deadline: float) -> Answer:
        while True:
            queued_at = time.monotonic()
            with self._turn(request, queue_deadline) as end_turn:
                delay = self._patience.delay(started_at, queued_at)
                if delay == 0:
                    self.probe_silent_nodes(timeout, started_at)
                    done = self._write(request, timeout, end_turn) if request.is_write else self.read(request, timeout)
                    return done.response, done.body
            time.sleep(min(delay, max(0, queue_deadline - time.monotonic())))

    @contextmanager
    def _turn(self, request: _Request, queue_deadline: float) -> Iterator[Callable[[], None]]:
        """Waits in the queues of the request's keys, and yields a function that ends the turn early."""
        keys = sorted(set(request.locked_keys))
        limit = TRANSACTIONS_PER_KEY if request.target.startswith("/txn") else REQUESTS_PER_KEY
        queues = [_key_queues.setdefault((os.getpid(), id(self), key, limit), _KeyQueue(limit)) for key in keys]
        queues.sort(key=_KeyQueue.length, reverse=True)
        with ExitStack() as turns:
            # A request waits only in the longest of its queues, so it holds up no other key meanwhile.
            for queue in queues:
                turns.enter_context(queue.turn(queue_deadline if queue is queues[0] else None))
            yield turns.close

    def read(self, request: _Request, timeout: float, is_wanted: Callable[[], bool] = lambda: True) -> "_Exchange":
        """Sends a read to the best node. While no answer comes, it asks the others too, as far as the budget allows."""
        with self._race(request, timeout) as race:
            race.add(self._best_node())
            while not (winner := race.wait()):
                if not race.exchanges or not is_wanted():
                    raise race.failure
                self._hedge(race)
            return winner

    def _hedge(self, race: "_Race") -> None:
        """Asks one more node, if all that were asked are overdue and the budget allows it."""
        untried = [node for node in self._ranked_nodes() if node not in race.asked]
        if untried and all(exchange.is_overdue() for exchange in race.exchanges) and self._hedges.take():
            race.add(untried[0])

    def _write(
        self, request: _Request, timeout: float, end_turn: Callable[[], None], may_move: bool = True
    ) -> "_Exchange":
        """Sends a write to a node that answers. If connecting is overdue, it chooses once more."""
        node = self._node_for_write(timeout, needs_clock=request.repeats is not None)
        with self._race(request, timeout) as race:
            exchange = race.add(node)
            while not (winner := race.wait()):
                if not race.exchanges:
                    raise race.failure
                if len(self._nodes) == 1:
                    continue
                if may_move and not exchange.was_sent:
                    break
                if node.is_quiet():
                    # The next writes of the key can go to another node.
                    end_turn()
                if request.repeats and all(self._ignores_probe(other.node, timeout) for other in race.exchanges):
                    self._hedge(race)
            else:
                return winner
        return self._write(request, timeout, end_turn, may_move=False)

    def _ignores_probe(self, node: "_Node", timeout: float) -> bool:
        """A second attempt competes with the first for its keys, so a node that is only slow keeps the write."""
        if node.is_quiet() and not node.is_silent:
            with self._race(self._probe, timeout) as race:
                race.add(node)
                race.wait()
        return node.is_quiet()

    def _node_for_write(self, timeout: float, needs_clock: bool) -> "_Node":
        """Returns the best node if it is known to answer. Otherwise, it probes one node after the other."""
        untried = self._ranked_nodes()
        is_only_choice = len(untried) == 1 and (untried[0].has_answered() or not needs_clock)
        if is_only_choice or self._is_answering(untried[0]):
            return untried[0]
        with self._race(self._probe, timeout) as race:
            while untried or race.exchanges:
                if untried:
                    race.add(untried.pop(0))
                winner = race.wait()
                # A node that is not ready may still serve the write, so it is the last resort.
                if winner or not untried:
                    answering = [node for node in self._ranked_nodes() if self._is_answering(node)]
                    if answering:
                        return answering[0]
                if winner:
                    return winner.node
            raise race.failure

    def _is_answering(self, node: "_Node") -> bool:
        """Says whether a node can be given a write without a probe.

        While any call is overdue, only a recent answer counts: that call may wait for this node, even at another one.
        """
        is_in_doubt = node.is_quiet() and any(other.is_overdue() for other in self._nodes)
        return node.has_answered() and not node.is_silent and not is_in_doubt

    @contextmanager
    def _race(self, request: _Request, timeout: float) -> Iterator["_Race"]:
        race = _Race(request, timeout)
        is_interrupted = False
        try:
            yield race
        except BaseException as error:
            # KeyboardInterrupt and the timeouts of web frameworks give up a request too.
            is_interrupted = not isinstance(error, Error)
            raise
        finally:
            for exchange in race.exchanges:
                exchange.give_up(is_interrupted)
            self._limit_idle_connections()

    def _limit_idle_connections(self) -> None:
        for _ in range(sum(len(node.idle) for node in self._nodes) - IDLE_CONNECTIONS_MAX):
            min(self._nodes, key=lambda node: (not node.idle, node.answered_at)).close_oldest()

    def rebalance(self, timeout: float) -> None:
        """Moves to a random node from time to time, and after a fork. It also closes the expired connections."""
        now = time.monotonic()
        if now < self._rebalanced_at + REBALANCE_SECONDS and self._rebalanced_in_pid == os.getpid():
            return
        if self._rebalanced_in_pid != os.getpid():
            for node in self._nodes:
                node.forget_parent()
        self._rebalanced_at = now
        self._rebalanced_in_pid = os.getpid()
        for node in self._nodes:
            node.close_expired()
        # The module random may give all forks the same numbers.
        node = secrets.choice(self._nodes)
        if node is not self._best_node():
            self._move_if_ready(node, min(timeout, PROBE_SECONDS))

    def _move_if_ready(self, node: "_Node", timeout: float) -> bool:
        with self._race(self._probe, timeout) as race:
            exchange = race.add(node)
            while race.exchanges:
                race.wait()
        if race.winner is None or exchange.response.status != 200:
            node.mark_failed()
            return False
        node.failed_at = -math.inf
        self._preferred = node
        return True

    def probe_silent_nodes(self, timeout: float, started_at: float) -> None:
        """If even the best node is failing or overdue, this finds out whether a silent one is ready again."""
        if len(self._nodes) == 1:
            return
        best = self._best_node()
        if best.is_silent or not (best.is_failing or best.is_overdue()):
            return
        # A call that has only just begun must not spend its caller's time on a node that may still be frozen.
        seconds = min(timeout, SILENT_PROBE_SECONDS, max(OVERDUE_SECONDS, time.monotonic() - started_at))
        for node in self._nodes:
            if node.is_silent and time.monotonic() > node.failed_at + PROBE_INTERVAL_SECONDS:
                # This keeps other threads from waiting for the same node.
                node.mark_failed()
                if self._move_if_ready(node, seconds):
                    break

    def _best_node(self) -> "_Node":
        return min(self._nodes, key=self._rank)

    def _ranked_nodes(self) -> list["_Node"]:
        return sorted(self._nodes, key=self._rank)

    def _rank(self, node: "_Node") -> tuple[float, ...]:
        return node.is_silent, node.is_overdue(), node.failed_at, not node.has_answered(), node is not self._preferred

    def check_certificates(self) -> None:
        """Gives up if a certificate is untrusted, unless another node is still untried or has answered before."""
        if all(node.certificate_error or (node.is_silent and not node.has_answered()) for node in self._nodes):
            for node in self._nodes:
                if error := node.certificate_error:
                    raise Unavailable(f"cannot connect to {node.name}: {error}") from error


class _KeyQueue:
    """Lets the transactions or the conditional writes of one key wait in the client, in the order of their arrival.

    They take turns in the cluster. Sent all at once, they would time out there with an unknown outcome.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        # The first `limit` are under way, and their events are set.
        self._requests: list[threading.Event] = []

    def length(self) -> int:
        return len(self._requests)

    @contextmanager
    def turn(self, deadline: float | None) -> Iterator[None]:
        """Counts a request as under way. Without a deadline it does not wait, and counts only if there is room."""
        may_send = threading.Event()
        try:
            with self._lock:
                if deadline is not None or len(self._requests) < self._limit:
                    self._requests.append(may_send)
                    self._wake_first()
            if deadline is not None and not may_send.wait(min(deadline - time.monotonic(), threading.TIMEOUT_MAX)):
                raise Unavailable("the request has waited too long behind others of this client")
            yield
        finally:
            with self._lock:
                self._requests = [request for request in self._requests if request is not may_send]
                self._wake_first()

    def _wake_first(self) -> None:
        for may_send in self._requests[: self._limit]:
            may_send.set()


# The queues by process, cluster, key and limit. Each process has its own, because a fork copies locks and requests
# without their threads. They are not a part of the client, which could then not be pickled for a pool of processes.
_key_queues: WeakValueDictionary[tuple[int, int, str, int], _KeyQueue] = WeakValueDictionary()


class _Patience:
    """Learns the callers' deadline from those who give up, because a call is not told when it will be interrupted."""

    def __init__(self) -> None:
        self._deadline = 0.0
        self._learned_at = -math.inf

    def record_interruption(self, started_at: float) -> None:
        now = time.monotonic()
        if now - started_at >= DEADLINE_SECONDS_MIN:
            self._deadline = now - started_at
            self._learned_at = now

    def delay(self, started_at: float, queued_at: float) -> float:
        """Returns how long a call whose turn has come must stay unsent.

        If the queue has taken too much of its time, the node would work for a caller who leaves before the answer. The
        call then waits until it has proved patient.
        """
        now = time.monotonic()
        left = started_at + self._deadline - queued_at
        is_known = now < self._learned_at + DEADLINES_REMEMBERED * self._deadline
        is_late = is_known and left > 0 and now - queued_at > QUEUE_SHARE * left
        return max(0, started_at + DEADLINES_OUTLASTED * self._deadline - now) if is_late else 0


class _Budget:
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


@dataclass(frozen=True)
class _Range:
    """The keys of a scan. An empty bound is no bound."""

    prefix: str
    start: str
    end: str
    reverse: bool

    def narrowed_to(self, key: str) -> "_Range":
        """Returns the part of the range that a scan reads from `key` on."""
        if self.reverse:
            return replace(self, end=min(self.end or key, key))
        return replace(self, start=max(self.start, key))

    def query(self, cursor: str | None) -> Json:
        """Returns the parameters of a page. If the keys are too long for a query, the page may run past the range."""
        query: Json = {"prefix": self.prefix, "start": self.start or None, "end": self.end or None}
        first, last = ("end", "start") if self.reverse else ("start", "end")
        if self.reverse:
            query["reverse"] = "true"
        if len(quote_plus(self.prefix + self.start + self.end)) > ENCODED_RANGE_MAX:
            query[last] = None
        if cursor is not None:
            query |= {"prefix": _shortened(self.prefix, ENCODED_RANGE_MAX), first: None, "cursor": cursor}
        elif self._begins_at_prefix(query[first]):
            query[first] = None
        else:
            query["prefix"] = _shortened(self.prefix, ENCODED_KEYS_MAX - len(quote_plus(query[first])))
        return query

    def _begins_at_prefix(self, first: str | None) -> bool:
        """Says whether the first bound excludes no key with the prefix."""
        return first is None or (not first.startswith(self.prefix) and (first < self.prefix) != self.reverse)

    def contains(self, key: str) -> bool:
        return key.startswith(self.prefix) and key >= self.start and (not self.end or key <= self.end)


class _Watch:
    """The position of a watch, and its present connection."""

    def __init__(self, query: Json, headers: Mapping[str, str]) -> None:
        self.query = query
        self.has_ended = False
        self._headers = headers
        self._connection: _Connection | None = None
        self._failing_since: float | None = None

    def end(self) -> None:
        self.has_ended = True
        if self._connection is not None:
            self._connection.interrupt()

    def lines_from(self, cluster: _Cluster) -> Iterator[Json]:
        """Yields the lines of one connection, and raises an Error when it ends."""
        target = _target("/watch", {**self.query, "heartbeat": "1s"})
        request = _Request("GET", target, None, self._headers, is_watch=True)
        self._failing_since = self._failing_since or time.monotonic()
        cluster.probe_silent_nodes(HEARTBEAT_SILENCE_SECONDS, self._failing_since)
        exchange = cluster.read(request, HEARTBEAT_SILENCE_SECONDS, is_wanted=lambda: not self.has_ended)
        self._failing_since = None
        node = exchange.node
        connection = self._connection = exchange.connection
        failure = Unavailable(f"the stream from {node.name} has ended")
        try:
            with closing(connection):
                while not self.has_ended and not connection.is_inherited():
                    text = exchange.response.readline()
                    # A line without its end was cut off by a broken connection.
                    if not text.endswith(b"\n"):
                        break
                    line = json.loads(text)
                    if "error" in line:
                        failure = Unavailable(f"{node.name}: {line.get('message')}", line["error"])
                        break
                    self.query["after"] = line.get("next", self.query["after"])
                    yield line
        except (OSError, HTTPException) as error:
            if _is_callers_timeout(error):
                raise
            if not self.has_ended:
                node.mark_unanswered(error)
            raise Unavailable(f"no answer from {node.name}: {error}") from error
        if not self.has_ended:
            node.mark_failed()
        raise failure


class _Race:
    """The exchanges of one request with one or more nodes. The caller's thread serves all of them."""

    def __init__(self, request: _Request, timeout: float) -> None:
        self._request = request
        self._timeout = timeout
        # Those that are still under way.
        self.exchanges: list[_Exchange] = []
        self.asked: list[_Node] = []
        self.winner: _Exchange | None = None
        self.failure = Unavailable("no node has answered")

    def add(self, node: "_Node") -> "_Exchange":
        if self.asked and self._request.repeats:
            self._request.repeats.is_in_doubt = True
        self.asked.append(node)
        exchange = _Exchange(node, self._request, self._timeout)
        self.exchanges.append(exchange)
        return exchange

    def wait(self) -> "_Exchange | None":
        """Returns the first exchange that succeeds, or None once one is Unavailable or OVERDUE_SECONDS have passed."""
        until = time.monotonic() + OVERDUE_SECONDS
        while True:
            for exchange in self.exchanges:
                try:
                    if not exchange.advance():
                        continue
                    self.winner = exchange
                except Unavailable as error:
                    self.failure = error
                except UnknownOutcome as error:
                    if not self._request.repeats:
                        raise
                    self.failure = self._request.repeats.as_retry(error)
                self.exchanges.remove(exchange)
                return self.winner
            now = time.monotonic()
            if now >= until:
                return None
            awaited = [pair for exchange in self.exchanges for pair in exchange.connection.awaited()]
            _ready(awaited, min(until, *(exchange.wake_at() for exchange in self.exchanges)) - now)


class _Exchange:
    """One request to one node. It does not block until the response has arrived."""

    response: HTTPResponse

    def __init__(self, node: "_Node", request: _Request, timeout: float) -> None:
        self.node = node
        self.was_sent = False
        self.body = b""
        self._request = request
        self._unsent = memoryview(request.encoded(node))
        self._timeout = timeout
        # When the exchange began, or a part of its response last arrived.
        self.waiting_since = time.monotonic()
        self._deadline = self.waiting_since + timeout
        self._received_bytes = 0
        self._has_ended = False
        self.connection = node.take_connection()
        self._is_first = not self.connection.is_open

    def is_overdue(self) -> bool:
        return time.monotonic() >= self.waiting_since + OVERDUE_SECONDS

    def wake_at(self) -> float:
        return min(self._deadline, self.connection.wake_at())

    def advance(self) -> bool:
        """Does what is possible without waiting. Returns whether the request has succeeded, and raises if it fails."""
        try:
            if not (self._send() and self._receive()):
                if time.monotonic() < self._deadline:
                    return False
                raise _timed_out()
            self.node.pending.discard(self)
            self.response = self.connection.response(self._timeout)
            is_streaming = self._request.is_watch and self.response.status == 200
            if not is_streaming:
                self.body = self.response.read()
        except (OSError, HTTPException) as error:
            if _is_callers_timeout(error):
                self.connection.reset()
                raise
            raise self._fail(error) from error
        except BaseException:
            # The connection may be in the middle of a step.
            self.connection.reset()
            raise
        self._has_ended = True
        self.node.mark_answered(self.response.getheader("Date", ""))
        if not is_streaming:
            self.node.keep_idle(self.connection, self.response.will_close)
        return self._check_status()

    def _send(self) -> bool:
        """Returns true if an earlier step has sent the whole request, so that a response may be there."""
        if not self._unsent:
            return True
        if not self._request.is_watch:
            self.node.pending.add(self)
        if self.connection.open():
            self.was_sent = True
            self.node.certificate_error = None
            if count := self.connection.send(self._unsent):
                self._unsent = self._unsent[count:]
                self._deadline = time.monotonic() + self._timeout
        return False

    def _receive(self) -> bool:
        is_complete = self.connection.receive(with_body=not self._request.is_watch)
        if self.connection.response_bytes > self._received_bytes:
            self._received_bytes = self.connection.response_bytes
            self.waiting_since = time.monotonic()
            self._deadline = self.waiting_since + self._timeout
        return is_complete

    def _check_status(self) -> bool:
        if self.response.status == 200:
            return True
        error = _error(self.response, self.body, self._request.is_write)
        if isinstance(error, Unavailable | UnknownOutcome):
            self.node.mark_failed()
        elif self._request.target == "/ready":
            # A proxy may refuse the path of a probe, and still pass the other requests on.
            return True
        raise error

    def _fail(self, error: Exception) -> Error:
        self.node.mark_unanswered(error)
        self._end(is_out_of_time=time.monotonic() >= self._deadline)
        if not self.was_sent:
            self.node.certificate_error = error if isinstance(error, ssl.SSLCertVerificationError) else None
            return Unavailable(f"cannot connect to {self.node.name}: {error}")
        kind = UnknownOutcome if self._request.is_write else Unavailable
        return kind(f"no answer from {self.node.name}: {error}")

    def give_up(self, is_interrupted: bool) -> None:
        """Ends an exchange for which nobody waits any longer."""
        if self._has_ended:
            return
        is_overdue = self in self.node.pending and self.is_overdue()
        # Callers whose deadline is too short for a call to become overdue must get away from a frozen node too.
        if is_overdue or (is_interrupted and self.node.is_quiet()):
            self.node.mark_silent()
        self._end(is_out_of_time=is_interrupted)

    def _end(self, is_out_of_time: bool) -> None:
        self._has_ended = True
        self.node.pending.discard(self)
        self.connection.reset()
        # The callers' time may suffice for a request, but not for connecting as well.
        if is_out_of_time and self._is_first:
            self.node.open_spare()


class _Connection:
    """A connection that is opened step by step. One thread uses it at a time, and only in the process that made it."""

    def __init__(self, host: str, port: int, tls: "_Tls | None") -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._pid = os.getpid()
        # The addresses of the host that have not been tried, or None before the lookup.
        self._addresses: list[Any] | None = None
        # One socket for each address that is being tried, and then only the one that has connected.
        self._sockets: list[socket.socket] = []
        self._event = selectors.EVENT_WRITE
        self._is_connected = False
        self.is_open = False
        self._has_responded = False
        # When the last address was tried, the handshake began, or a request was sent.
        self._active_at = time.monotonic()
        self._received = bytearray()
        # How much of the final response has arrived, once that includes its head.
        self.response_bytes = 0

    def awaited(self) -> list[tuple[socket.socket, int]]:
        """Returns the events for which the next step waits."""
        return [(sock, self._event) for sock in self._sockets]

    def wake_at(self) -> float:
        """Returns when the next step is due even without an event."""
        if self.is_open:
            return math.inf
        return self._active_at + (NEXT_ADDRESS_SECONDS if self._addresses else CONNECT_SECONDS)

    def open(self) -> bool:
        """Goes on connecting, and returns whether a request can be sent."""
        if not self._is_connected:
            self._connect()
        if self._is_connected and not self.is_open:
            with self._until_blocked(selectors.EVENT_READ):
                if isinstance(self._sockets[0], ssl.SSLSocket):
                    self._sockets[0].do_handshake()
                self.is_open = True
        if not self.is_open and not self._addresses and time.monotonic() >= self.wake_at():
            raise _timed_out()
        return self.is_open

    def _connect(self) -> None:
        if self._addresses is None:
            self._addresses = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        code = 0
        for tcp in _ready(self.awaited(), 0):
            self._sockets.remove(tcp)
            code = tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code == 0:
                self._adopt(tcp)
                return
            tcp.close()
        while self._addresses and (code or not self._sockets or time.monotonic() >= self.wake_at()):
            family, _, _, _, address = self._addresses.pop(0)
            code = self._try_address(family, address)
        if not self._sockets:
            raise OSError(code, os.strerror(code))

    def _try_address(self, family: int, address: Any) -> int:
        """Begins to connect, and returns the number of the error if that fails at once."""
        try:
            tcp = socket.socket(family)
        except OSError as error:
            if error.errno is None:
                raise
            return error.errno
        _sockets.add(tcp)
        tcp.setblocking(False)
        code = tcp.connect_ex(address)
        if code not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            tcp.close()
            return code
        self._sockets.append(tcp)
        self._active_at = time.monotonic()
        return 0

    def _adopt(self, tcp: socket.socket) -> None:
        self.close()
        self._addresses = []
        self._sockets = [tcp]
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls:
            self._sockets = [self._tls.wrap(tcp, self._host)]
            _sockets.add(self._sockets[0])
        self._is_connected = True
        self._active_at = time.monotonic()

    @contextmanager
    def _until_blocked(self, event: int) -> Iterator[None]:
        """Ends a step that would block, and notes what it waits for. That is `event`, unless TLS needs another."""
        self._event = event
        try:
            yield
        except BlockingIOError:
            pass
        except ssl.SSLWantReadError:
            self._event = selectors.EVENT_READ
        except ssl.SSLWantWriteError:
            self._event = selectors.EVENT_WRITE

    def send(self, data: memoryview) -> int:
        """Sends what fits into the socket's buffer, and returns the number of bytes."""
        self._active_at = time.monotonic()
        self.response_bytes = count = 0
        with self._until_blocked(selectors.EVENT_WRITE):
            count = self._sockets[0].send(data)
        if count == len(data):
            self._event = selectors.EVENT_READ
        return count

    def receive(self, with_body: bool) -> bool:
        """Returns whether the final response has arrived, or at least its head."""
        while (data := self._receive(RECEIVE_BYTES)) is not None:
            if not data:
                raise HTTPException("the connection was closed before the end of the response")
            self._received += data
            if head := self._final_head():
                self.response_bytes = len(self._received)
                if not with_body or _has_body(head, self._received):
                    return True
        return False

    def _final_head(self) -> bytes | None:
        """Drops the responses with a status of 1xx, and returns the head that follows them if it is complete."""
        while end := re.search(rb"\n\r?\n", self._received):
            if not re.match(rb"\S+ +1", self._received):
                return bytes(self._received[: end.end()])
            del self._received[: end.end()]
        if len(self._received) > HEAD_BYTES_MAX:
            raise HTTPException("the head of the response is too long")
        return None

    def _receive(self, size: int) -> bytes | None:
        with self._until_blocked(selectors.EVENT_READ):
            return self._sockets[0].recv(size)
        return None

    def response(self, timeout: float) -> HTTPResponse:
        """Parses the head. A read beyond what has arrived fails after a silence of `timeout`."""
        if self._tls and not self._has_responded:
            self._tls.session = cast(ssl.SSLSocket, self._sockets[0]).session
        self._has_responded = True
        response = HTTPResponse(cast(socket.socket, _Input(self, timeout)))
        response.begin()
        return response

    def read(self, size: int, timeout: float) -> bytes:
        if self._received:
            first = bytes(self._received[:size])
            del self._received[:size]
            return first
        while (data := self._receive(size)) is None:
            if not _ready(self.awaited(), timeout):
                raise _timed_out()
        return data

    def is_inherited(self) -> bool:
        # A server that forks in C, as uWSGI does, may not run the hooks of os.register_at_fork.
        return self._pid != os.getpid()

    def is_reusable(self) -> bool:
        if self.is_inherited() or self._received or time.monotonic() > self._active_at + IDLE_SECONDS:
            return False
        # The node may have closed the connection. A write sent there would have an unknown outcome.
        try:
            return self._receive(1) is None
        except OSError as error:
            if _is_callers_timeout(error):
                raise
            return False

    def interrupt(self) -> None:
        """Wakes the thread that reads from the connection."""
        if not self.is_inherited():
            # SSLSocket.shutdown would take the state of TLS away from that thread.
            with suppress(OSError):
                socket.socket.shutdown(self._sockets[0], socket.SHUT_RDWR)

    def reset(self) -> None:
        """Closes the connection and discards unsent bytes, which the kernel would deliver when a partition ends."""
        for sock in self._sockets:
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def close(self) -> None:
        for sock in self._sockets:
            sock.close()


class _Input(io.RawIOBase):
    """A connection in the form in which HTTPResponse reads it."""

    def __init__(self, connection: _Connection, timeout: float) -> None:
        self._connection = connection
        self._timeout = timeout

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._connection.read(min(len(buffer), RECEIVE_BYTES), self._timeout)
        buffer[: len(data)] = data
        return len(data)


@dataclass
class _Tls:
    """The context for a node, or None for the default one, and the session that its next connection resumes."""

    context: ssl.SSLContext | None
    session: ssl.SSLSession | None = None

    def wrap(self, tcp: socket.socket, host: str) -> ssl.SSLSocket:
        context = self.context or _default_context()
        return context.wrap_socket(tcp, server_hostname=host, do_handshake_on_connect=False, session=self.session)


@cache
def _default_context() -> ssl.SSLContext:
    return ssl.create_default_context()


class _Node:
    """A node and the idle connections to it. It has no lock, because a fork could copy one while it is held."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        url = _url(address)
        is_https = url.scheme == "https"
        if tls is not None and not is_https:
            raise ValueError(f"tls needs https:// URLs, but got {address}")
        self._host = url.hostname or ""
        self._port = url.port or (443 if is_https else 80)
        self._tls = _Tls(tls) if is_https else None
        self._is_retired = False
        self._is_opening_spare = False
        self.idle: deque[_Connection] = deque()
        # The exchanges that wait for their responses, except those of watches.
        self.pending: set[_Exchange] = set()
        self.name = url.netloc
        self.host_header = url.netloc if url.netloc.isascii() else f"{self._host.encode('idna').decode()}:{self._port}"
        self.origin = (url.scheme, url.netloc)
        self.answered_at = -math.inf
        # The header Date of the last answer.
        self._date = ""
        self.failed_at = -math.inf
        self.is_failing = False
        self.is_silent = False
        self.certificate_error: ssl.SSLCertVerificationError | None = None

    def __getstate__(self) -> Json:
        """Leaves out what another process cannot use."""
        return {**vars(self), "idle": deque(), "pending": set(), "_tls": self._tls and _Tls(self._tls.context)}

    def forget_parent(self) -> None:
        """Forgets the exchanges of the parent process, and that the node has answered it, perhaps long ago."""
        self.pending = set()
        self._is_opening_spare = False
        self.answered_at = -math.inf
        self._date = ""

    def has_answered(self) -> bool:
        return self.answered_at > -math.inf

    def is_overdue(self) -> bool:
        since = time.monotonic() - OVERDUE_SECONDS
        # Other threads change the set, so this takes a copy.
        return any(exchange.waiting_since <= since for exchange in self.pending.copy())

    def is_quiet(self) -> bool:
        return time.monotonic() >= self.answered_at + OVERDUE_SECONDS

    def clock(self) -> float:
        """Returns the node's time, up to a second ahead. Only if a proxy removes Date is it this machine's time."""
        date = parsedate_tz(self._date)
        return mktime_tz(date) + 1 + time.monotonic() - self.answered_at if date else time.time()

    def mark_answered(self, date: str) -> None:
        self.answered_at = time.monotonic()
        self._date = date
        self.is_failing = False
        self.is_silent = False

    def mark_failed(self) -> None:
        """Ranks the node behind those that have failed before."""
        self.failed_at = time.monotonic()
        self.is_failing = True

    def mark_silent(self) -> None:
        """Ranks the node last until it answers, even behind those that refuse requests."""
        self.mark_failed()
        self.is_silent = True

    def mark_unanswered(self, error: Exception) -> None:
        self.mark_silent()
        if not isinstance(error, TimeoutError):
            # After a reboot of the node's host, each idle connection would fail a write.
            self.close_idle()

    def take_connection(self) -> _Connection:
        return self._take_idle() or _Connection(self._host, self._port, self._tls)

    def open_spare(self) -> None:
        """Opens a connection in the background, unless one is idle or being opened."""
        if not self.idle and not self._is_opening_spare:
            self._is_opening_spare = True
            # No thread can start while the interpreter exits.
            with suppress(RuntimeError):
                threading.Thread(target=self._connect_spare, daemon=True).start()

    def _connect_spare(self) -> None:
        connection = _Connection(self._host, self._port, self._tls)
        try:
            while not connection.open():
                _ready(connection.awaited(), connection.wake_at() - time.monotonic())
            self.keep_idle(connection)
        except OSError:
            connection.close()
        finally:
            self._is_opening_spare = False

    def _take_idle(self) -> _Connection | None:
        while True:
            try:
                connection = self.idle.pop()
            except IndexError:
                return None
            if connection.is_reusable():
                return connection
            connection.close()

    def keep_idle(self, connection: _Connection, will_close: bool = False) -> None:
        if will_close or len(self.idle) >= IDLE_CONNECTIONS_PER_NODE:
            connection.close()
        else:
            self.idle.append(connection)
        if self._is_retired:
            self.close_idle()

    def close_expired(self) -> None:
        """Closes the connections that have been idle for too long. The oldest come first."""
        # Other threads may take the last connection at any moment.
        with suppress(IndexError):
            while not (oldest := self.idle.popleft()).is_reusable():
                oldest.close()
            self.idle.appendleft(oldest)

    def close_oldest(self) -> None:
        with suppress(IndexError):
            self.idle.popleft().close()

    def close_idle(self) -> None:
        while connection := self._take_idle():
            connection.close()

    def retire(self) -> None:
        """Closes the idle connections, and each of the others when its request has ended."""
        self._is_retired = True
        self.close_idle()


_sockets: WeakSet[socket.socket] = WeakSet()


def _close_inherited_sockets() -> None:
    """Closes a child's copies of the sockets, which would keep a connection open after its parent has reset it."""
    for inherited in list(_sockets):
        # socket.close would wait for the responses of threads that do not exist in the child.
        with suppress(OSError):
            os.close(inherited.detach())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_sockets)


def _ready(awaited: Sequence[tuple[socket.socket, int]], seconds: float) -> list[socket.socket]:
    """Waits for the first of the events, and returns the sockets that have theirs."""
    # For a single wait, poll needs fewer system calls than epoll. Windows and eventlet lack it.
    with getattr(selectors, "PollSelector", selectors.DefaultSelector)() as selector:
        for sock, event in awaited:
            selector.register(sock, event, data=sock)
        return [key.data for key, _ in selector.select(min(seconds, WAIT_SECONDS_MAX))]


def _has_body(head: bytes, response: bytearray) -> bool:
    """Says whether the body seems complete. If more of it is to come, HTTPResponse notices that and waits."""
    if length := re.search(rb"(?i)\ncontent-length: *(\d{1,18})", head):
        return len(response) >= len(head) + int(length[1])
    if re.search(rb"(?i)\ntransfer-encoding: *chunked", head):
        return len(response) > len(head) and response.endswith(b"\r\n\r\n")
    return True


def _timed_out() -> TimeoutError:
    return TimeoutError(errno.ETIMEDOUT, "timed out")


def _is_callers_timeout(error: Exception) -> bool:
    """Tells a TimeoutError of the caller's signal handler from those of the client and the kernel."""
    return isinstance(error, TimeoutError) and error.errno is None


def _url(address: str) -> SplitResult:
    """Parses the address of a node. To ignore a part of it could send writes to another store."""
    if "@" in address:
        raise ValueError("the URL of a node cannot have a user or a password; pass a token instead")
    url = urlsplit(address if "://" in address else f"http://{address}")
    if url.scheme not in ("http", "https"):
        raise ValueError(f"the scheme of {address} must be http or https")
    if url.path not in ("", "/") or url.query or url.fragment:
        raise ValueError(f"the URL of a node cannot have a path, a query or a fragment, but got {address}")
    with suppress(ValueError):
        if url.hostname and url.port != 0:
            return url
    raise ValueError(f"{address!r} has no valid host and port")


def _authorization(token: str) -> str:
    stripped = token.strip()
    if not re.fullmatch("[!-~]+", stripped):
        raise ValueError("the token must consist of printable ASCII characters without spaces")
    return f"Bearer {stripped}"


def _key(key: Key) -> str:
    if isinstance(key, str):
        # For a member of an Enum of strings, str() would give the name, but JSON the value.
        return str.__str__(key)
    if isinstance(key, bytes):
        return key.decode()
    # A Flag is an Enum that Python 3.11 counts as a collection.
    is_container = isinstance(key, Collection | Iterator) and not isinstance(key, Enum)
    is_unevaluated = inspect.isawaitable(key) or inspect.isroutine(key)
    has_no_text = str(key) == object.__repr__(key)
    if key is None or isinstance(key, Row) or is_container or is_unevaluated or has_no_text:
        raise TypeError(f"a key cannot be of type {type(key).__name__}")
    return str(key)


def _optional_key(key: Key | None) -> str | None:
    return None if key is None else _key(key)


def _shortened(prefix: str, room: int) -> str:
    """Returns as much of a prefix as fits into this room in a query."""
    for index, character in enumerate(prefix):
        room -= len(quote_plus(character))
        if room < 0:
            return prefix[:index]
    return prefix


def _duration(duration: Duration | None) -> str | int | None:
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, float):
        return f"{round(duration * 1000)}ms"
    return duration


def _base64(value: str | bytes) -> str:
    data = value.encode() if isinstance(value, str) else value
    return base64.b64encode(data).decode()


def _transaction_item(item: Json) -> Json:
    encoded = dict(item)
    if "key" in item:
        encoded["key"] = _key(item["key"])
    if "ttl" in item:
        encoded["ttl"] = _duration(item["ttl"])
    if isinstance(item.get("value"), bytes):
        encoded["base64"] = _base64(encoded.pop("value"))
    return encoded


def _rows(ndjson: bytes) -> Iterator[Row]:
    now = time.time()
    for text in ndjson.splitlines():
        line = json.loads(text)
        if "key" in line:
            value = line["value"].encode() if "value" in line else base64.b64decode(line["base64"])
            ttl = max(0, math.ceil(line["ends"] / 1000 - now)) if "ends" in line else None
            yield Row(line["key"], value, line["version"], ttl)


def _seconds(response: HTTPResponse, header: str) -> int | None:
    text = response.getheader(header, "")
    return int(text) if text.isdecimal() else None


def _target(path: str, query: Query) -> str:
    given = {name: value for name, value in query.items() if value is not None}
    return f"{path}?{urlencode(given)}"


def _error(response: HTTPResponse, body: bytes, is_write: bool) -> Error:
    """Classifies the answer to a failed request. Those of a proxy, and a few of a node, are not JSON."""
    try:
        fields = dict(json.loads(body))
    except (TypeError, ValueError):
        fields = {}
    code = fields["error"] if isinstance(fields.get("error"), str) else ""
    message = f"{response.status}: {fields.get('message') or body.decode(errors='replace').strip()}"
    # A gateway's JSON may have the field "error" too, so only the outcome proves that a node has refused the write.
    is_plain_refusal = response.status == 503 and not fields and response.getheader("Server") == "kvstore"
    is_refusal = is_plain_refusal or (fields.get("outcome") == "not_applied" and "failed_items" not in fields)
    if is_write and (fields.get("outcome") == "unknown" or (response.status >= 500 and not is_refusal)):
        return UnknownOutcome(message, code)
    if response.status in (429, 502, 503, 504):
        return Unavailable(message, code, _seconds(response, "Retry-After") or 0)
    is_condition = response.status == 412
    error = ConditionFailed(message, code, _seconds(response, "X-KV-TTL")) if is_condition else Error(message, code)
    error.items = fields.get("items", [])
    return error
