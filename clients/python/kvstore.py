"""A client for kvstore, to install or to copy. It needs Python 3.10 and only the standard library.

    kv = Client(["localhost:8081", "localhost:8082", "localhost:8083"])
    kv.put("greeting", "hello")
    print(kv.get("greeting"))

Requests use quorum consistency, and move on to the next node if one fails. A write is repeated only if it has certainly
not been applied; otherwise it raises UnknownOutcome. docs/recipes.md shows what to do then.
"""

import base64
import copy
import inspect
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
import traceback
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, TypeVar
from urllib.parse import SplitResult, quote_plus, urlencode, urlsplit
from uuid import UUID
from weakref import WeakSet, WeakValueDictionary

Json = dict[str, Any]
Query = Mapping[str, str | int | None]
# A key of bytes must be UTF-8. Other objects stand for their text, except None, containers, rows and those with none.
Key = str | bytes | int | UUID
AnyKey = TypeVar("AnyKey", bound=Key)
# A duration is a number of seconds, a timedelta, or a text such as "30m".
Duration = str | float | timedelta

# A watch asks for a line every second, so a silence of this length means that its connection is broken.
HEARTBEAT_SILENCE_SECONDS = 4.0
CONNECT_SECONDS = 3.0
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
# A silent node has this long to answer, because it may be distant and the only one that is left.
SILENT_PROBE_SECONDS = 2.0
# A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
ENCODED_KEYS_MAX = 16_000
# A cursor takes up to 5.4 KiB of a query.
ENCODED_RANGE_MAX = 10_000
# The packages in which the timeout of a socket is raised.
SOCKET_PACKAGES = ("socket", "ssl", "http", "gevent", "eventlet")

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
    """

    def __init__(
        self,
        nodes: Sequence[str],
        token: str | None = None,
        consistency: str = "quorum",
        timeout: float = 10,
        retry_for: float = 30,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._headers = {"Accept": "application/json"}
        if token:
            self._headers["Authorization"] = _authorization(token)
        self._cluster = _Cluster(nodes, tls, self._headers)
        self._consistency = consistency
        self._timeout = timeout
        self._retry_for = retry_for

    def __enter__(self) -> "Client":  # noqa: PYI034, because Python 3.10 lacks typing.Self.
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the watches and retries, and closes the idle connections. A later request opens a new one."""
        self._cluster.close()

    def with_options(
        self, *, consistency: str | None = None, timeout: float | None = None, retry_for: float | None = None
    ) -> "Client":
        """Returns a client with other options. It shares the nodes and connections, so closing either closes both."""
        if timeout is not None and timeout <= 0:
            raise ValueError("timeout must be above zero")
        client = copy.copy(self)
        client._consistency = self._consistency if consistency is None else consistency
        client._timeout = self._timeout if timeout is None else timeout
        client._retry_for = self._retry_for if retry_for is None else retry_for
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
        """Writes a value, and returns its version. A repeated call is recognised by its `idempotency_key`."""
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
    ) -> int:
        """Adds to a counter, and returns its new value. `ttl` applies only if this creates the counter."""
        query: Query = {"key": _key(key), "by": by, "min": minimum, "max": maximum, "ttl": _duration(ttl)}
        _, body = self._request("POST", "/incr", {**query, "if": condition, "consistency": self._at_least_quorum()})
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

    def transaction(self, *items: Json) -> list[Json]:
        """Applies all items or none, and returns their results. docs/transactions.md describes both."""
        encoded = [_transaction_item(item) for item in items]
        written = [item.get("key", "") for item in encoded if item.keys() - {"key", "if"}]
        _, body = self._request("POST", "/txn", {}, {"items": encoded}, locked_keys=written, only_reads=not written)
        results: list[Json] = json.loads(body)["items"]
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
                node = self._cluster.choose_node(self._timeout)
                try:
                    for line in watch.lines_from(node):
                        reported.clear()
                        yield line
                except Unavailable as error:
                    if watch.has_ended:
                        return
                    node.mark_failed()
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
    ) -> tuple[HTTPResponse, bytes]:
        data = None if body is None else json.dumps(body).encode()
        headers = self._headers if idempotency_key is None else {**self._headers, "Idempotency-Key": idempotency_key}
        is_write = method != "GET" and not only_reads
        request = _Request(method, _target(path, query), data, headers, is_write, locked_keys)
        return self._cluster.send(request, self._timeout, self._retry_for)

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


class _Cluster:
    """Chooses a node for each attempt, and decides whether and when to try again."""

    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None, headers: Mapping[str, str]) -> None:
        self.watches: set[_Watch] = set()
        self._tls = tls
        self._probe = _Request("GET", "/ready", None, headers)
        self._nodes: list[_Node] = []
        self.set_nodes(addresses)
        self._preferred = self._nodes[0]
        self._budget = _RetryBudget()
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

    def send(self, request: _Request, timeout: float, retry_for: float) -> tuple[HTTPResponse, bytes]:
        """Sends a request until it succeeds, or until repeating it would be useless or unsafe."""
        called_at = time.monotonic()
        try:
            return self._retry(request, timeout, retry_for)
        except Error:
            raise
        except BaseException:
            # The timeouts of gevent and of signal handlers raise their exceptions inside the call.
            self._patience.record_interruption(called_at)
            raise

    def _retry(self, request: _Request, timeout: float, retry_for: float) -> tuple[HTTPResponse, bytes]:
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
            if self._budget.take(failure):
                try:
                    answer = self._attempt(request, timeout, started_at, queue_deadline)
                except Unavailable as error:
                    failure = error
                except Error:
                    self._budget.give_back()
                    raise
                else:
                    self._budget.give_back()
                    return answer

    def pause_after(self, failure: Unavailable, backoff: float) -> float:
        """Retry-After counts from the last failure of the next node, so one that has not refused is tried at once."""
        retry_at = self._best_node().failed_at + failure.retry_after
        # The random part keeps clients that have failed together from coming back together.
        return max(0, retry_at - time.monotonic()) + random.uniform(0, backoff)

    def _attempt(
        self, request: _Request, timeout: float, started_at: float, queue_deadline: float
    ) -> tuple[HTTPResponse, bytes]:
        while True:
            queued_at = time.monotonic()
            with self._turn(request, queue_deadline):
                delay = self._patience.delay(started_at, queued_at)
                if delay == 0:
                    return self._send_once(request, timeout)
            time.sleep(min(delay, max(0, queue_deadline - time.monotonic())))

    @contextmanager
    def _turn(self, request: _Request, queue_deadline: float) -> Iterator[None]:
        keys = sorted(set(request.locked_keys))
        limit = TRANSACTIONS_PER_KEY if request.target.startswith("/txn") else REQUESTS_PER_KEY
        queues = [_key_queues.setdefault((os.getpid(), id(self), key, limit), _KeyQueue(limit)) for key in keys]
        queues.sort(key=_KeyQueue.length, reverse=True)
        with ExitStack() as turns:
            # A request waits only in the longest of its queues, so it holds up no other key meanwhile.
            for queue in queues:
                turns.enter_context(queue.turn(queue_deadline if queue is queues[0] else None))
            yield

    def _send_once(self, request: _Request, timeout: float) -> tuple[HTTPResponse, bytes]:
        node = self.choose_node(timeout)
        try:
            return node.request(request, timeout)
        except (Unavailable, UnknownOutcome):
            node.mark_failed()
            raise
        finally:
            self._limit_idle_connections(node)

    def _limit_idle_connections(self, current: "_Node") -> None:
        nodes = self._nodes
        for node in nodes:
            while node is not current and node.idle and sum(len(other.idle) for other in nodes) > IDLE_CONNECTIONS_MAX:
                node.close_oldest()

    def rebalance(self, timeout: float) -> None:
        """Moves to a random node from time to time, and after a fork. It also closes the expired connections."""
        now = time.monotonic()
        if now < self._rebalanced_at + REBALANCE_SECONDS and self._rebalanced_in_pid == os.getpid():
            return
        self._rebalanced_at = now
        self._rebalanced_in_pid = os.getpid()
        for node in self._nodes:
            node.close_expired()
        # The module random may give all forks the same numbers.
        node = secrets.choice(self._nodes)
        if node is not self._best_node():
            self._move_if_ready(node, min(timeout, PROBE_SECONDS))

    def _move_if_ready(self, node: "_Node", timeout: float) -> bool:
        try:
            node.request(self._probe, timeout)
        except Error:
            node.mark_failed()
            return False
        node.failed_at = -math.inf
        self._preferred = node
        return True

    def choose_node(self, timeout: float) -> "_Node":
        """Returns the node for the next attempt. If even the best one is failing, a silent one may be ready again."""
        best = self._best_node()
        if not best.is_failing or len(self._nodes) == 1:
            return best
        for node in self._nodes:
            if node.is_silent and time.monotonic() > node.failed_at + PROBE_INTERVAL_SECONDS:
                # This keeps other threads from waiting for the same node.
                node.mark_failed()
                if self._move_if_ready(node, min(timeout, SILENT_PROBE_SECONDS)):
                    break
        return self._best_node()

    def _best_node(self) -> "_Node":
        return min(self._nodes, key=lambda node: (node.is_silent, node.failed_at, node is not self._preferred))

    def check_certificates(self) -> None:
        """Gives up if a certificate is untrusted, unless another node is still untried or has answered before."""
        if all(node.certificate_error or (node.is_silent and node.answers == 0) for node in self._nodes):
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


class _RetryBudget:
    """A token bucket. Each retry takes a token, and gives it back unless it finds the node unavailable.

    It has no lock, because a fork could copy one while it is held. Threads that race may miscount a token.
    """

    def __init__(self) -> None:
        self._tokens = float(RETRY_BURST)
        self._filled_at = time.monotonic()

    def take(self, failure: Unavailable) -> bool:
        now = time.monotonic()
        earned = max(0, now - self._filled_at) * RETRIES_PER_SECOND
        self._filled_at = now
        self._tokens = min(RETRY_BURST, self._tokens + earned)
        reserved = RESERVED_RETRIES if failure.code in ("damaged", "unavailable") else 0
        if self._tokens < reserved + 1:
            return False
        self._tokens -= 1
        return True

    def give_back(self) -> None:
        self._tokens += 1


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

    def end(self) -> None:
        self.has_ended = True
        if self._connection is not None:
            self._connection.interrupt()

    def lines_from(self, node: "_Node") -> Iterator[Json]:
        """Yields the lines of one connection, and raises an Error when it ends."""
        request = _Request("GET", _target("/watch", {**self.query, "heartbeat": "1s"}), None, self._headers)
        connection = self._connection = node.connect(HEARTBEAT_SILENCE_SECONDS)
        try:
            with closing(connection):
                response = connection.send(request, HEARTBEAT_SILENCE_SECONDS)
                node.mark_answered()
                if response.status != 200:
                    raise _error(response, response.read(), is_write=False)
                while not self.has_ended and not connection.is_inherited():
                    text = response.readline()
                    # A line without its end was cut off by a broken connection.
                    if not text.endswith(b"\n"):
                        break
                    line = json.loads(text)
                    if "error" in line:
                        raise Unavailable(f"{node.name}: {line.get('message')}", line["error"])
                    self.query["after"] = line.get("next", self.query["after"])
                    yield line
        except (OSError, HTTPException) as error:
            if _is_callers_timeout(error):
                raise
            if not self.has_ended:
                node.mark_silent()
            raise Unavailable(f"no answer from {node.name}: {error}") from error
        raise Unavailable(f"the stream from {node.name} has ended")


class _Connection:
    """An open connection. One thread uses it at a time, and only in the process that has opened it."""

    def __init__(self, http: HTTPConnection) -> None:
        self._http = http
        self._socket: socket.socket = http.sock
        self._pid = os.getpid()
        self._used_at = time.monotonic()
        _sockets.add(self._socket)

    def send(self, request: _Request, timeout: float) -> HTTPResponse:
        self._used_at = time.monotonic()
        self._socket.settimeout(timeout)
        self._http.request(request.method, request.target, request.data, request.headers)
        return self._http.getresponse()

    def is_inherited(self) -> bool:
        # A server that forks in C, as uWSGI does, may not run the hooks of os.register_at_fork.
        return self._pid != os.getpid()

    def is_reusable(self) -> bool:
        if self.is_inherited() or self._http.sock is None or self._socket.fileno() < 0:
            return False
        if time.monotonic() > self._used_at + IDLE_SECONDS:
            return False
        # An idle connection is readable if the node has closed it. A write sent there would have an unknown outcome.
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return not selector.select(timeout=0)

    def interrupt(self) -> None:
        """Wakes the thread that reads from the connection."""
        if not self.is_inherited():
            # SSLSocket.shutdown would take the state of TLS away from that thread.
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def reset(self) -> None:
        """Closes the connection and discards unsent bytes, which the kernel would deliver when a partition ends."""
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def close(self) -> None:
        self._http.close()


class _Node:
    """A node and the idle connections to it. It has no lock, because a fork could copy one while it is held."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        url = _url(address)
        self._is_https = url.scheme == "https"
        if tls is not None and not self._is_https:
            raise ValueError(f"tls needs https:// URLs, but got {address}")
        self._tls = tls
        self._is_retired = False
        self.idle: deque[_Connection] = deque()
        self.name = url.netloc
        self.origin = (url.scheme, url.netloc)
        self.failed_at = -math.inf
        self.is_failing = False
        self.is_silent = False
        self.answers = 0
        self.certificate_error: ssl.SSLCertVerificationError | None = None

    def mark_answered(self) -> None:
        self.answers += 1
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
        # After a reboot of the node's host, each idle connection would fail a write.
        self.close_idle()

    def _mark_unanswered(self, error: Exception, answers_before: int) -> None:
        # An overloaded node leaves single requests unanswered while it serves others.
        if isinstance(error, TimeoutError) and self.answers > answers_before:
            self.mark_failed()
        else:
            self.mark_silent()

    def request(self, request: _Request, timeout: float) -> tuple[HTTPResponse, bytes]:
        connection = self._take_idle() or self.connect(timeout)
        answers_before = self.answers
        try:
            response = connection.send(request, timeout)
            body = response.read()
        except BaseException as error:
            # KeyboardInterrupt and the timeouts of web frameworks give up a request too.
            connection.reset()
            if not isinstance(error, OSError | HTTPException):
                raise
            self._mark_unanswered(error, answers_before)
            if _is_callers_timeout(error):
                raise
            kind = UnknownOutcome if request.is_write else Unavailable
            raise kind(f"no answer from {self.name}: {error}") from error
        self.mark_answered()
        self._keep_idle(connection)
        if response.status != 200:
            raise _error(response, body, request.is_write)
        return response, body

    def connect(self, timeout: float) -> _Connection:
        http = HTTPSConnection(self.name, context=self._tls) if self._is_https else HTTPConnection(self.name)
        http.timeout = min(timeout, CONNECT_SECONDS)
        answers_before = self.answers
        try:
            http.connect()
        except OSError as error:
            http.close()
            self._mark_unanswered(error, answers_before)
            if _is_callers_timeout(error):
                raise
            self.certificate_error = error if isinstance(error, ssl.SSLCertVerificationError) else None
            raise Unavailable(f"cannot connect to {self.name}: {error}") from error
        self.certificate_error = None
        return _Connection(http)

    def _take_idle(self) -> _Connection | None:
        while True:
            try:
                connection = self.idle.pop()
            except IndexError:
                return None
            if connection.is_reusable():
                return connection
            connection.close()

    def _keep_idle(self, connection: _Connection) -> None:
        if len(self.idle) < IDLE_CONNECTIONS_PER_NODE:
            self.idle.append(connection)
        else:
            connection.close()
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


def _is_callers_timeout(error: Exception) -> bool:
    """Tells a TimeoutError of the caller's signal handler from that of a socket, by where it was raised."""
    if not isinstance(error, TimeoutError) or error.errno is not None:
        return False
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    package = frames[-1].f_globals.get("__name__", "").partition(".")[0]
    return package not in SOCKET_PACKAGES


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
    code = fields.get("error", "")
    message = f"{response.status}: {fields.get('message') or body.decode(errors='replace').strip()}"
    is_declined_by_node = response.status == 503 and response.getheader("Server") == "kvstore"
    is_unexplained = response.status >= 500 and not code and not is_declined_by_node
    is_partial_batch = response.status >= 500 and "failed_items" in fields
    if is_write and (fields.get("outcome") == "unknown" or is_unexplained or is_partial_batch):
        return UnknownOutcome(message, code)
    if response.status in (429, 502, 503, 504):
        return Unavailable(message, code, _seconds(response, "Retry-After") or 0)
    is_condition = response.status == 412
    error = ConditionFailed(message, code, _seconds(response, "X-KV-TTL")) if is_condition else Error(message, code)
    error.items = fields.get("items", [])
    return error
