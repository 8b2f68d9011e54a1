"""A client for kvstore, to copy into your program. It needs Python 3.10 and only the standard library.

    kv = Client(["localhost:8081", "localhost:8082", "localhost:8083"])
    kv.put("greeting", "hello")
    print(kv.get("greeting"))

Requests use quorum consistency, and move on to the next node if one fails. A write is repeated only if it has certainly
not been applied; otherwise it raises UnknownOutcome. docs/recipes.md shows what to do then.
"""

import base64
import json
import random
import selectors
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any
from urllib.parse import urlencode, urlsplit

Json = dict[str, Any]
Query = Mapping[str, str | int | None]

# A watch gets a line at least every 15 s, so a longer silence means that its connection is broken.
WATCH_SILENCE_SECONDS = 20.0
FIRST_PAUSE_SECONDS = 0.02
LONGEST_PAUSE_SECONDS = 1.0


class Error(Exception):
    """A request has failed. `code` is one of those in docs/errors.md, or empty if no node has given one."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class ConditionFailed(Error):
    """A condition or a bound is false. Nothing was written."""


class Unavailable(Error):
    """No node could serve the request. Nothing was written."""

    def __init__(self, message: str, code: str = "", retry_after: float = 0) -> None:
        super().__init__(message, code)
        self.retry_after = retry_after


class UnknownOutcome(Error):
    """The write may have been applied, or may still be applied later."""


@dataclass(frozen=True)
class Row:
    key: str
    value: bytes
    version: str


def unchanged(row: Row | None) -> str:
    """Returns the condition that a key is still as `get` has found it."""
    return "absent" if row is None else f"present,{row.version}"


class Client:
    """Talks to one of `nodes` at a time, each given as host:port or as a URL. Use one client per thread.

    `timeout` is the seconds to wait for one node, and `retry_for` the seconds after which no further attempt begins.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        token: str | None = None,
        consistency: str = "quorum",
        timeout: float = 10,
        retry_for: float = 30,
    ) -> None:
        if isinstance(nodes, str) or not nodes:
            raise ValueError('nodes must be a list such as ["localhost:8081"]')
        self._nodes = [urlsplit(node if "://" in node else f"http://{node}") for node in nodes]
        random.shuffle(self._nodes)
        self._headers = {"Accept": "application/json"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"
        self._consistency = consistency
        self._timeout = timeout
        self._retry_for = retry_for
        self._connection = self._new_connection(timeout)

    def close(self) -> None:
        self._connection.close()

    def get(self, key: str) -> Row | None:
        try:
            response, value = self._request("GET", "/get", {"key": key, "consistency": self._consistency})
        except Error as error:
            if error.code == "not_found":
                return None
            raise
        return Row(key, value, response.headers["X-KV-Version"])

    def put(self, key: str, value: str | bytes, condition: str | None = None, ttl: str | None = None) -> str:
        """Writes a value, and returns its version."""
        data = value.encode() if isinstance(value, str) else value
        query = {"if": condition, "ttl": ttl, "consistency": self._consistency}
        response, _ = self._request("POST", "/put", query, {"key": key, "base64": base64.b64encode(data).decode()})
        return response.headers["X-KV-Version"]

    def delete(self, key: str, condition: str | None = None) -> None:
        self._request("POST", "/delete", {"key": key, "if": condition, "consistency": self._consistency})

    def transaction(self, *items: Json) -> list[Json]:
        """Applies all items or none, and returns their results. docs/transactions.md describes both."""
        _, body = self._request("POST", "/txn", {}, {"items": items})
        results: list[Json] = json.loads(body)["items"]
        return results

    def scan(self, prefix: str, start: str | None = None, page_rows: int = 1000) -> Iterator[Row]:
        """Yields the rows with a prefix in key order, and fetches them one page at a time."""
        query: Json = {"prefix": prefix, "start": start, "limit": page_rows}
        query |= {"format": "ndjson", "consistency": self._consistency}
        while True:
            response, body = self._request("GET", "/scan", query)
            for text in body.splitlines():
                line = json.loads(text)
                if "key" in line:
                    value = line["value"].encode() if "value" in line else base64.b64decode(line["base64"])
                    yield Row(line["key"], value, line["version"])
            query["cursor"] = response.getheader("X-KV-Cursor")
            if query["cursor"] is None:
                return

    def watch(
        self,
        prefix: str,
        after: str | None = None,
        failover: str | None = None,
        on_break: Callable[[], None] = lambda: None,
    ) -> Iterator[Json]:
        """Yields the lines of a watch (docs/watch.md) for ever, and resumes it after a failure.

        The line {"state": "begin"} may come at any time. The whole state follows it, and replaces what came before.
        `on_break` is called before the watch goes back to its last token.
        """
        while True:
            pause = random.uniform(0, LONGEST_PAUSE_SECONDS)
            try:
                for line in self._watch_one_node({"prefix": prefix, "after": after, "failover": failover}):
                    after = line.get("next", after)
                    yield line
            except Unavailable as error:
                pause += error.retry_after
            on_break()
            self._fail_over()
            time.sleep(pause)

    def _watch_one_node(self, query: Query) -> Iterator[Json]:
        try:
            with closing(self._new_connection(WATCH_SILENCE_SECONDS)) as connection:
                connection.request("GET", _target("/watch", query), None, self._headers)
                response = connection.getresponse()
                if response.status != 200:
                    raise _error(response, response.read(), is_write=False)
                # A line without its end was cut off by a broken connection.
                while (text := response.readline()).endswith(b"\n"):
                    line = json.loads(text)
                    if "error" in line:
                        return
                    yield line
        except (OSError, HTTPException) as error:
            raise Unavailable(str(error)) from error

    def _request(self, method: str, path: str, query: Query, body: Json | None = None) -> tuple[HTTPResponse, bytes]:
        """Sends a request until it succeeds, or until repeating it would be useless or unsafe."""
        data = None if body is None else json.dumps(body).encode()
        deadline = time.monotonic() + self._retry_for
        backoff = FIRST_PAUSE_SECONDS
        while True:
            try:
                return self._attempt(method, _target(path, query), data)
            except UnknownOutcome:
                self._fail_over()
                raise
            except Unavailable as error:
                self._fail_over()
                # The random part keeps clients that have failed together from coming back together.
                pause = error.retry_after + random.uniform(0, backoff)
                if time.monotonic() + pause > deadline:
                    raise
            time.sleep(pause)
            backoff = min(2 * backoff, LONGEST_PAUSE_SECONDS)

    def _attempt(self, method: str, target: str, data: bytes | None) -> tuple[HTTPResponse, bytes]:
        is_write = method != "GET"
        node = self._nodes[0].netloc
        try:
            self._connect()
        except OSError as error:
            raise Unavailable(f"cannot connect to {node}: {error}") from error
        try:
            self._connection.request(method, target, data, self._headers)
            response = self._connection.getresponse()
            body = response.read()
        except (OSError, HTTPException) as error:
            kind = UnknownOutcome if is_write else Unavailable
            raise kind(f"no answer from {node}: {error}") from error
        if response.status != 200:
            raise _error(response, body, is_write)
        return response, body

    def _connect(self) -> None:
        # An idle connection is readable if the node has closed it. A write sent there would have an unknown outcome.
        if self._connection.sock is not None:
            with selectors.DefaultSelector() as selector:
                selector.register(self._connection.sock, selectors.EVENT_READ)
                if not selector.select(timeout=0):
                    return
        self._connection.close()
        self._connection.connect()

    def _new_connection(self, timeout: float) -> HTTPConnection:
        node = self._nodes[0]
        kind = HTTPSConnection if node.scheme == "https" else HTTPConnection
        return kind(node.netloc, timeout=timeout)

    def _fail_over(self) -> None:
        self._connection.close()
        self._nodes.append(self._nodes.pop(0))
        self._connection = self._new_connection(self._timeout)


def _target(path: str, query: Query) -> str:
    given = {name: value for name, value in query.items() if value is not None}
    return f"{path}?{urlencode(given)}"


def _error(response: HTTPResponse, body: bytes, is_write: bool) -> Error:
    """Classifies the answer to a failed request. It may come from a proxy, and then is not JSON."""
    try:
        fields = dict(json.loads(body))
    except (TypeError, ValueError):
        fields = {}
    code = fields.get("error", "")
    message = f"{response.status}: {fields.get('message') or body.decode(errors='replace').strip()}"
    if response.status == 412:
        return ConditionFailed(message, code)
    is_unexplained = response.status >= 500 and not code
    if is_write and (fields.get("outcome") == "unknown" or is_unexplained):
        return UnknownOutcome(message, code)
    if response.status in (429, 502, 503, 504):
        seconds = response.getheader("Retry-After", "")
        return Unavailable(message, code, int(seconds) if seconds.isdecimal() else 0)
    return Error(message, code)
