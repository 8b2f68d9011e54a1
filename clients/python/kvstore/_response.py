"""Turns the bytes of a connection into responses."""

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser

# The headers of a scan's page hold a key twice.
HEAD_BYTES_MAX = 128 * 1024


class Response:
    """As much of a response as has arrived. The status is 0 until the head is complete."""

    __slots__ = ("chunks", "headers", "is_complete", "keeps_alive", "status")

    def __init__(self) -> None:
        self.status = 0
        # The names are in lower case.
        self.headers: dict[bytes, bytes] = {}
        self.chunks: list[bytes] = []
        self.is_complete = False
        self.keeps_alive = False

    def body(self) -> bytes:
        return b"".join(self.chunks)

    def version(self) -> str:
        return self.headers.get(b"x-kv-version", b"").decode()

    def seconds(self, header: bytes) -> int | None:
        text = self.headers.get(header, b"")
        return int(text) if text.isdigit() else None


class Reader:
    """Fills one response after the other. The parser calls the methods whose names begin with `on_`."""

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        self._response = Response()
        self._head_bytes = 0
        # True once bytes have followed a complete response. They belong to no request.
        self.has_surplus = False

    def expect(self) -> Response:
        """Returns the response that the next bytes will fill."""
        self._head_bytes = 0
        self._response = response = Response()
        return response

    def feed(self, data: bytes) -> None:
        """Takes the next bytes, or none at the end of the connection."""
        if not data:
            self._finish()
            return
        try:
            self._parser.feed_data(data)
        except HttpParserCallbackError as error:
            # A signal handler has raised its exception inside a callback.
            raise error.__context__ or error from None
        except (HttpParserError, HttpParserUpgrade) as error:
            if not self._response.is_complete and not self.has_surplus:
                raise ConnectionError(f"the response is not valid HTTP: {error}") from error
            self.has_surplus = True
        if not self._response.status:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                raise ConnectionError("the head of the response is too long")

    def _finish(self) -> None:
        response = self._response
        if not response.status or response.headers.keys() & {b"content-length", b"transfer-encoding"}:
            raise ConnectionError("the connection was closed before the end of the response")
        response.is_complete = True

    def on_message_begin(self) -> None:
        if self._response.is_complete:
            self.has_surplus = True
            self._response = Response()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._response.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200:
            self._response.headers.clear()
        else:
            self._response.status = status
            self._response.keeps_alive = self._parser.should_keep_alive()

    def on_body(self, chunk: bytes) -> None:
        self._response.chunks.append(chunk)

    def on_message_complete(self) -> None:
        self._response.is_complete = self._response.status != 0
