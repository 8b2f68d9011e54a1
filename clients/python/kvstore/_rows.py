"""The rows that reads return."""

import base64
import json
import math
import time
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, init=False)
class Row:
    """`ttl` is the seconds that were left when the row was read, rounded up, or None if it does not expire."""

    key: str
    value: bytes
    version: str
    ttl: int | None = field(default=None, compare=False)

    def __init__(self, key: str, value: bytes, version: str, ttl: int | None = None) -> None:
        # The constructor that a frozen dataclass generates takes twice as long.
        fields = self.__dict__
        fields["key"] = key
        fields["value"] = value
        fields["version"] = version
        fields["ttl"] = ttl


def unchanged(row: Row | None) -> str:
    """Returns the condition that a key is still as `get` has found it."""
    return "absent" if row is None else f"present,{row.version}"


def value_of(line: dict[str, Any]) -> bytes:
    text: str | None = line.get("value")
    return base64.b64decode(line["base64"]) if text is None else text.encode()


def parse_rows(ndjson: bytes) -> list[Row]:
    now = time.time()
    # One array is parsed several times as fast as its lines.
    lines = json.loads("[" + ndjson.decode().rstrip().replace("\n", ",") + "]")
    return [
        Row(
            line["key"],
            line["value"].encode() if "value" in line else value_of(line),
            line["version"],
            _ttl(line["ends"], now) if "ends" in line else None,
        )
        for line in lines
        if "key" in line
    ]


def _ttl(ends_ms: int, now: float) -> int:
    return max(0, math.ceil(ends_ms / 1000 - now))
