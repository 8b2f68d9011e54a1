"""The exceptions, and which of them an answer stands for."""

import errno
import json
from typing import Any

from ._response import Response

# The errors that all attempts of a write with an idempotency key get alike.
SETTLING_CODES = ("unmatched", "out_of_bounds", "not_found", "not_an_integer", "overflow")
# The errors with which a write's idempotency key is refused while a member runs 0.18.0.
NO_RECEIPT_CODES = ("no_receipts", "unknown_header", "bad_condition")


class Error(Exception):
    """A request has failed. `code` is one of those in docs/errors.md, or empty if no node has given one.

    After a transaction, `items` has each item that cannot be applied, with what a read of its key has found.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.items: list[dict[str, Any]] = []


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


class LeaseLost(Error):
    """A lock was not held until the end of its block, so somebody else may have held it meanwhile."""


def error_of(response: Response, is_write: bool) -> Error:
    """Classifies the answer to a failed request. Those of a proxy, and a few of a node, are not JSON."""
    body = response.body()
    try:
        fields = dict(json.loads(body))
    except (TypeError, ValueError):
        fields = {}
    code = fields["error"] if isinstance(fields.get("error"), str) else ""
    message = f"{response.status}: {fields.get('message') or body.decode(errors='replace').strip()}"
    # A gateway's JSON may have the field "error" too, so only the outcome proves that a node has refused the write.
    is_plain_refusal = response.status == 503 and not fields and response.headers.get(b"server") == b"kvstore"
    is_refusal = is_plain_refusal or (fields.get("outcome") == "not_applied" and "failed_items" not in fields)
    if is_write and (fields.get("outcome") == "unknown" or (response.status >= 500 and not is_refusal)):
        return UnknownOutcome(message, code)
    if response.status in (429, 502, 503, 504):
        return Unavailable(message, code, response.seconds(b"retry-after") or 0)
    is_condition = response.status == 412
    error = ConditionFailed(message, code, response.seconds(b"x-kv-ttl")) if is_condition else Error(message, code)
    error.items = fields.get("items", [])
    return error


def timed_out() -> TimeoutError:
    return TimeoutError(errno.ETIMEDOUT, "timed out")


def is_callers_timeout(error: Exception) -> bool:
    """Tells a TimeoutError of the caller's signal handler from those of the client and the kernel."""
    return isinstance(error, TimeoutError) and error.errno is None
