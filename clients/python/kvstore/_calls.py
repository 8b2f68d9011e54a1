"""The calls that are one request each. They are the methods of `AsyncClient`, and `Client` runs them to their end."""

import json
import re
from collections.abc import Awaitable, Iterable, Mapping
from datetime import datetime

from ._arguments import (
    AnyKey,
    Duration,
    Json,
    Key,
    Moment,
    as_base64,
    as_duration,
    as_item,
    as_key,
    as_moment,
    as_options,
    as_target,
    quoted,
)
from ._base import BaseClient
from ._errors import NO_RECEIPT_CODES, SETTLING_CODES, Error, UnknownOutcome
from ._request import Repeats, Request
from ._response import Response
from ._rows import Row, parse_rows

# An item of a transaction that has only these fields writes nothing.
READING_FIELDS = {"key", "if", "if_value"}
# From this size on, a value is sent as it is, because base64 would cost more than the rest of the call.
LARGE_VALUE_BYTES = 4096

# A proxy may rewrite a path with other characters, empty segments, or segments of dots.
_is_safe_in_path = re.compile(r"\w[\w.:-]*(/\w[\w.:-]*)*", re.ASCII).fullmatch


async def get(self: BaseClient, key: Key, *, at: Moment | None = None) -> Row | None:
    """Returns the row of a key, now or `at` an earlier moment, or None if it has no value."""
    key = as_key(key)
    target = f"/get?key={quoted(key)}&{as_options(self._consistency)}"
    if at is not None:
        target += f"&at={quoted(str(as_moment(at)))}"
    try:
        response = await self._send(Request(target))
    except Error as error:
        if error.code == "not_found":
            return None
        raise
    return Row(key, response.body(), response.version(), response.seconds(b"x-kv-ttl"))


async def mget(self: BaseClient, keys: Iterable[AnyKey], *, at: Moment | None = None) -> dict[AnyKey, Row]:
    """Reads up to 1,000 keys in one request, and returns the rows of those that have a value."""
    if isinstance(keys, str | bytes):
        raise TypeError('keys must be a list such as ["a", "b"]')
    wanted = {key if type(key) is str else as_key(key): key for key in keys}
    if not wanted:
        return {}
    target = as_target("/mget", {"format": "ndjson", "consistency": self._consistency, "at": as_moment(at)})
    request = Request(target, json.dumps({"keys": list(wanted)}).encode())
    response = await self._send(request)
    return {wanted[row.key]: row for row in parse_rows(response.body())}


async def put(
    self: BaseClient,
    key: Key,
    value: str | bytes,
    condition: str | None = None,
    ttl: Duration | None = None,
    idempotency_key: str | None = None,
) -> str:
    """Writes a value, and returns its version."""
    key = as_key(key)
    data = value.encode() if isinstance(value, str) else value
    if isinstance(data, bytes) and len(data) >= LARGE_VALUE_BYTES and _is_safe_in_path(key):
        path, body = f"/kv/{key}", data
    else:
        path, body = "/put", _write_item(key, data).encode()
    target = f"{path}?{as_options(self._consistency, condition, ttl)}"
    locked_keys = [key] if condition is not None or ttl == "keep" else []
    request = Request(target, body, True, locked_keys, idempotency_key)
    return (await _write(self, request)).version()


async def delete(self: BaseClient, key: Key, condition: str | None = None, idempotency_key: str | None = None) -> None:
    key = as_key(key)
    target = f"/delete?key={quoted(key)}&{as_options(self._consistency, condition)}"
    await _write(self, Request(target, b"", True, [] if condition is None else [key], idempotency_key))


async def batch(
    self: BaseClient,
    values: Mapping[AnyKey, str | bytes | None],
    ttl: Duration | None = None,
    ends: datetime | int | None = None,
) -> None:
    """Writes many keys, and deletes those whose value is None. Unlike a transaction, it is not atomic.

    The values expire after `ttl`, or at the time `ends`, which as a number is in milliseconds since 1970.
    """
    items = ",".join(
        [
            json.dumps({"key": as_key(key), "delete": True}) if value is None else _write_item(as_key(key), value)
            for key, value in values.items()
        ]
    )
    target = as_target("/batch", {"ttl": as_duration(ttl), "ends": as_moment(ends), "consistency": self._consistency})
    await _write(self, Request(target, f'{{"items":[{items}]}}'.encode(), True))


async def incr(
    self: BaseClient,
    key: Key,
    by: int = 1,
    minimum: int | None = None,
    maximum: int | None = None,
    ttl: Duration | None = None,
    condition: str | None = None,
    idempotency_key: str | None = None,
) -> int:
    """Adds to a counter, and returns its new value. `ttl` applies only if this creates the counter."""
    options = as_options(self._at_least_quorum(), condition, ttl, by, minimum, maximum)
    request = Request(f"/incr?key={quoted(as_key(key))}&{options}", b"", True, (), idempotency_key)
    return int((await _write(self, request, is_increment=True)).body())


async def expire(
    self: BaseClient, key: Key, ttl: Duration, condition: str | None = None, idempotency_key: str | None = None
) -> str | None:
    """Sets a new expiry, or removes it with "none". Returns the new version, or None if the key has no value."""
    key = as_key(key)
    target = f"/expire?key={quoted(key)}&{as_options(self._at_least_quorum(), condition, ttl)}"
    try:
        response = await _write(self, Request(target, b"", True, [key], idempotency_key))
    except Error as error:
        if error.code == "not_found":
            return None
        raise
    return response.version()


async def transaction(self: BaseClient, *items: Json, idempotency_key: str | None = None) -> list[Json]:
    """Applies all items or none, and returns their results. docs/transactions.md describes both."""
    encoded = [as_item(item) for item in items]
    written = [item.get("key", "") for item in encoded if item.keys() - READING_FIELDS]
    request = Request("/txn", json.dumps({"items": encoded}).encode(), bool(written), written, idempotency_key)
    results: list[Json] = json.loads((await _write(self, request)).body())["items"]
    if any("bytes" in result for result in results):
        raise UnknownOutcome("the transaction was applied, but the values that it has read were lost")
    return results


def _write_item(key: str, value: str | bytes) -> str:
    return f'{{"key":{json.encoder.encode_basestring_ascii(key)},"base64":"{as_base64(value)}"}}'


def _write(client: BaseClient, request: Request, is_increment: bool = False) -> Awaitable[Response]:
    """Sends a request that may write. If it can have a receipt, it is repeated after an unknown outcome too."""
    own_key = request.idempotency_key
    if own_key and not (own_key.isprintable() and max(own_key) <= "\xff"):
        raise ValueError("an idempotency key must consist of printable Latin-1 characters")
    if (is_increment or request.locked_keys or own_key is not None) and request.is_write and client._receipts:
        return _write_once(client, request)
    return client._send(request)


async def _write_once(client: BaseClient, request: Request) -> Response:
    repeats = request.repeats = Repeats(request.idempotency_key, client._retry_for + client._timeout)
    try:
        return await client._send(request)
    except Error as error:
        # Only an answer that the receipt holds says anything about the other attempts.
        if repeats.is_in_doubt and error.code not in SETTLING_CODES:
            raise UnknownOutcome(f"an attempt has an unknown outcome, and then: {error}", error.code) from error
        if error.code not in NO_RECEIPT_CODES:
            raise
    # A member runs a release without receipts, so the write must not be repeated.
    request.repeats = None
    return await client._send(request)
