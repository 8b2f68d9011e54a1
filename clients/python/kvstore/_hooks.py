"""What an application adds to each attempt, and learns about it."""

import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ._errors import Error, is_callers_timeout

Token = str | Callable[[], str]
Headers = Mapping[str, str] | Callable[[], Mapping[str, str]]

# Another value for one of these would break the framing of requests, or the rules for repeating them.
OWN_HEADERS = {
    "accept",
    "accept-encoding",
    "content-length",
    "host",
    "idempotency-key",
    "transfer-encoding",
    "x-kv-until",
}

log = logging.getLogger("kvstore")


@dataclass(frozen=True)
class Attempt:
    """One request to one node. `error` is None for the status 200. `path` has no key, and is "/ready" for a probe."""

    node: str
    path: str
    seconds: float
    error: Error | None


class Hooks:
    def __init__(
        self, token: Token | None, headers: Headers | None, on_attempt: Callable[[Attempt], object] | None
    ) -> None:
        self._token = _authorization(token) if isinstance(token, str) and token else token or ""
        self._headers = headers if callable(headers) else _lines(headers or {})
        self.on_attempt = on_attempt
        self.fixed_lines = None if callable(token) or callable(headers) else self.header_lines()

    def header_lines(self) -> str:
        """If a function fails, so does the attempt. Only an Error lets the caller learn about earlier attempts."""
        token, headers = self._token, self._headers
        try:
            authorization = token if isinstance(token, str) else _authorization(token())
            return authorization + (headers if isinstance(headers, str) else _lines(headers()))
        except Exception as error:
            if is_callers_timeout(error):
                raise
            raise Error(f"the function for the token or the headers has failed: {error}") from error


def report(on_attempt: Callable[[Attempt], object], attempt: Attempt) -> None:
    """A fault in the callback must not hide that a write was applied."""
    try:
        on_attempt(attempt)
    except Exception:
        log.exception("on_attempt has failed")


def _authorization(token: str) -> str:
    stripped = token.strip()
    if not re.fullmatch("[!-~]+", stripped):
        raise ValueError("the token must consist of printable ASCII characters without spaces")
    return f"Authorization: Bearer {stripped}\r\n"


def _lines(headers: Mapping[str, str]) -> str:
    for name, value in headers.items():
        if not re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", name, re.ASCII) or not re.fullmatch("[ -~]*", value):
            raise ValueError(f"the header {name!r} must have a valid name, and a value of printable ASCII characters")
        if name.lower() in OWN_HEADERS:
            raise ValueError(f"the client sets the header {name} itself")
    return "".join(f"{name}: {value}\r\n" for name, value in headers.items())
