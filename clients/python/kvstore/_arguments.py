"""Checks the arguments of calls, and gives them the form that a node takes."""

import binascii
import inspect
import re
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, timedelta
from enum import Enum
from functools import lru_cache
from typing import Any, TypeVar
from urllib.parse import quote_plus
from uuid import UUID

from ._rows import Row

Json = dict[str, Any]
Query = Mapping[str, str | int | None]
# A key of bytes must be UTF-8. Other objects stand for their text, except None, containers, rows and those with none.
Key = str | bytes | int | UUID
AnyKey = TypeVar("AnyKey", bound=Key)
# A duration is a number of seconds, a timedelta, or a text such as "30m".
Duration = str | float | timedelta
# A moment is a datetime, milliseconds since 1970, a version, or a text such as "-10m" or "now".
Moment = datetime | int | str

_is_safe_in_query = re.compile(r"[\w.~:/,-]*", re.ASCII).fullmatch


def as_key(key: Key) -> str:
    if isinstance(key, str):
        # For a member of an Enum of strings, str() would give the name, but JSON the value.
        return str.__str__(key)
    if isinstance(key, bytes):
        return key.decode()
    # A Flag is an Enum that counts as a collection.
    is_container = isinstance(key, Collection | Iterator) and not isinstance(key, Enum)
    is_unevaluated = inspect.isawaitable(key) or inspect.isroutine(key)
    has_no_text = str(key) == object.__repr__(key)
    if key is None or isinstance(key, Row) or is_container or is_unevaluated or has_no_text:
        raise TypeError(f"a key cannot be of type {type(key).__name__}")
    return str(key)


def as_optional_key(key: Key | None) -> str | None:
    return None if key is None else as_key(key)


def as_duration(duration: Duration | None) -> str | int | None:
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, float):
        return f"{round(duration * 1000)}ms"
    return duration


def as_moment(moment: Moment | None) -> str | int | None:
    return round(moment.timestamp() * 1000) if isinstance(moment, datetime) else moment


def as_base64(value: str | bytes) -> str:
    return binascii.b2a_base64(value.encode() if isinstance(value, str) else value, newline=False).decode()


def as_item(item: Json) -> Json:
    encoded = dict(item)
    if "key" in item:
        encoded["key"] = as_key(item["key"])
    if "ttl" in item:
        encoded["ttl"] = as_duration(item["ttl"])
    if isinstance(item.get("if_value"), bytes):
        encoded["if_value"] = item["if_value"].decode()
    if isinstance(item.get("value"), bytes):
        encoded["base64"] = as_base64(encoded.pop("value"))
    return encoded


def quoted(text: str) -> str:
    return text if _is_safe_in_query(text) else quote_plus(text)


def as_query(query: Query) -> str:
    """Leaves out the parameters without a value."""
    return "&".join(
        [
            f"{name}={quoted(value.decode() if isinstance(value, bytes) else str(value))}"
            for name, value in query.items()
            if value is not None
        ]
    )


def as_target(path: str, query: Query) -> str:
    return f"{path}?{as_query(query)}"


@lru_cache(maxsize=256, typed=True)
def as_options(
    consistency: str,
    condition: str | None = None,
    ttl: Duration | None = None,
    by: int | None = None,
    minimum: int | None = None,
    maximum: int | None = None,
) -> str:
    """Returns the query of a call for one key, without that key. A program has few such queries, so they are cached."""
    query = {"by": by, "min": minimum, "max": maximum, "if": condition, "ttl": as_duration(ttl)}
    return as_query(query | {"consistency": consistency})
