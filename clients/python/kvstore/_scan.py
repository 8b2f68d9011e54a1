"""Reads a range of keys page by page."""

from dataclasses import dataclass, replace
from urllib.parse import quote_plus

from ._arguments import Json, Key, Moment, as_moment, as_optional_key, as_target
from ._base import BaseClient
from ._request import Request
from ._rows import Row, parse_rows

# A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
ENCODED_KEYS_MAX = 16_000
# A cursor takes up to 5.4 KiB of a query.
ENCODED_RANGE_MAX = 10_000


class Scan:
    """Yields up to `limit` rows with a prefix in key order, and fetches them one page at a time.

    `start` is the lowest key and `end` the highest, also with `reverse`. Both are included.
    `after` continues an earlier scan behind its last key, in either direction.
    With `at`, all pages show the same moment.
    """

    def __init__(
        self,
        client: BaseClient,
        prefix: Key | None,
        start: Key | None = None,
        page_rows: int = 1000,
        *,
        end: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: Key | None = None,
        at: Moment | None = None,
    ) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit cannot be negative")
        keys = _Range(as_optional_key(prefix) or "", as_optional_key(start) or "", as_optional_key(end) or "", reverse)
        self._after = as_optional_key(after)
        self._keys = keys.narrowed_to(self._after) if self._after else keys
        self._client = client
        self._page_rows = page_rows
        self._limit = limit
        self._at = as_moment(at)
        self._cursor: str | None = None

    async def next_items(self) -> list[Row] | None:
        if self._limit == 0:
            return None
        client, is_first = self._client, self._cursor is None
        # A node knows only bounds that are included, so the first page may begin with the key `after`.
        spare_rows = 1 if self._after and is_first else 0
        query = self._keys.query(self._cursor) | {
            "limit": self._page_rows if self._limit is None else min(self._page_rows, self._limit + spare_rows),
            "format": "ndjson",
            "consistency": client._consistency,
            # The cursor carries the moment on.
            "at": self._at if is_first else None,
        }
        response = await client._send(Request(as_target("/scan", query)))
        page = parse_rows(response.body())
        rows = [row for row in page if self._keys.contains(row.key) and row.key != self._after][: self._limit]
        cursor = response.headers.get(b"x-kv-cursor")
        if cursor is None or (page and not self._keys.contains(page[-1].key)):
            self.close()
            return rows
        self._cursor = cursor.decode()
        if self._limit is not None:
            self._limit -= len(rows)
        return rows

    def close(self) -> None:
        self._limit = 0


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


def _shortened(prefix: str, room: int) -> str:
    """Returns as much of a prefix as fits into this room in a query."""
    for index, character in enumerate(prefix):
        room -= len(quote_plus(character))
        if room < 0:
            return prefix[:index]
    return prefix
